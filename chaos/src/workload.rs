//! The S3 load of a chaos run: clients in closed loops, half of them with the retries of an SDK and half without any.
//!
//! A client mostly writes keys of its own, few of which it touches again: a lost write then stays lost until the end.
//! All clients also write, delete and list a few shared keys, with conditions: that is where stale answers show.

mod client;
mod recorder;

pub(crate) use client::{Client, Manner, PART_BYTES};
pub(crate) use recorder::{Recorder, Sample};

use crate::body::Object;
use crate::error::{Doing, Result};
use crate::s3::Access;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Sizes around the limits inside the server (rows, frames, split stripes), each with its share in percent.
const SIZES: [(u32, u32); 7] =
    [(100, 15), (4096, 10), (5000, 35), (20_000, 25), (65_492, 8), (70_000, 5), (300_000, 2)];
/// Shared keys are replaced by new ones this often, so that writes of unknown outcome don't pile up on a key.
const SHARED_KEYS_SECONDS: f64 = 5.0;
/// So few that writes fall between the pages of a listing.
const SHARED_PAGE_KEYS_MAX: u32 = 3;
/// A program does not spin on errors either.
const REST_AFTER_FAILURE: Duration = Duration::from_millis(100);

/// How much load there is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, clap::Args)]
pub struct Load {
    /// Clients, each with one connection. Every second one repeats failed requests as an AWS SDK does
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..=256))]
    pub clients: u32,
    /// Requests a second of all clients together, at most
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: u32,
    /// Keys that all clients write at the same time
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub keys: u32,
    /// Bytes of every object; without it, sizes from 100 bytes to 300 KB
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(32..=64 << 20))]
    pub object_size: Option<u32>,
}

/// Clients that run until they are dropped.
pub(crate) struct Clients {
    ends: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts clients with the numbers from `first` on.
    pub(crate) fn start(recorder: &Arc<Recorder>, access: &Access, load: &Load, first: u32, seed: u64) -> Result<Self> {
        let mut clients = Clients { ends: Arc::default(), threads: Vec::new() };
        for number in first..first + load.clients {
            let manner = [Manner::Retries, Manner::Once, Manner::RetriesWithToken, Manner::Once][number as usize % 4];
            let client = Client::new(recorder, access, number, manner, seed);
            let (own, shared) = Default::default();
            let user = User { client, load: load.clone(), recorder: recorder.clone(), own, shared };
            let ends = clients.ends.clone();
            let thread = std::thread::Builder::new().name(format!("client-{number}")).spawn(move || user.run(&ends));
            clients.threads.push(thread.doing("start a client")?);
        }
        Ok(clients)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A client that has panicked must not look like a quiet one.
            assert!(thread.join().is_ok() || std::thread::panicking(), "a client has panicked");
        }
    }
}

/// Chooses the requests of one client.
struct User {
    client: Client,
    load: Load,
    recorder: Arc<Recorder>,
    /// For each of its own keys, the object if it is surely there and was written in one piece.
    own: Vec<Option<Object>>,
    /// The ETags that shared keys had when it last read them.
    shared: BTreeMap<u32, String>,
}

impl User {
    fn run(mut self, ends: &AtomicBool) {
        let period = Duration::from_secs_f64(f64::from(self.load.clients) / f64::from(self.load.rate));
        for turn in 1.. {
            if ends.load(Ordering::Relaxed) {
                return;
            }
            let began = Instant::now();
            // Back to its own gateway, which a fault may have made it leave.
            if turn % 50 == 0 {
                self.client.s3.move_to(self.client.number as usize / 2);
            }
            self.step();
            let rest = period.mul_f64(self.client.rng.random_range(0.5..1.5)).saturating_sub(began.elapsed());
            std::thread::sleep(if self.client.has_failed { rest.max(REST_AFTER_FAILURE) } else { rest });
        }
    }

    fn size(&mut self) -> u32 {
        let mut dice = self.client.rng.random_range(0..100);
        let drawn = SIZES.iter().find(|(_, share)| {
            let is_hit = dice < *share;
            dice = dice.saturating_sub(*share);
            is_hit
        });
        self.load.object_size.unwrap_or(drawn.expect("the shares add up to 100").0)
    }

    fn step(&mut self) {
        let (size, number) = (self.size(), self.client.number);
        let key = |index: usize| format!("own/{number}/{index:06}");
        let (new, old) = (key(self.own.len()), self.client.rng.random_range(0..self.own.len().max(1)));
        let dice = if self.own.is_empty() { 0 } else { self.client.rng.random_range(0..100) };
        match dice {
            0..28 => self.own.push(self.client.put(&new, size)),
            28..30 => {
                self.client.put_parts(&new, size, drop);
                self.own.push(None);
            }
            30..32 => {
                if let Some(object) = &self.own[old] {
                    self.client.copy(&key(old), object, &new);
                    self.own.push(None);
                }
            }
            32..38 => self.own[old] = self.client.put(&key(old), size),
            38..44 => {
                self.own[old] = None;
                self.client.delete(&key(old));
            }
            44..48 => drop(self.client.head(&key(old))),
            48..75 => drop(self.client.get(&key(old))),
            _ => self.share(size),
        }
    }

    /// One request to a key that all clients write. Any answer may be right: the checker decides.
    fn share(&mut self, size: u32) {
        let prefix = format!("shared/{:05}/", (self.recorder.clock.seconds() / SHARED_KEYS_SECONDS) as u64);
        let index = self.client.rng.random_range(0..self.load.keys);
        let key = format!("{prefix}{index}");
        match self.client.rng.random_range(0..16) {
            0..3 => drop(self.client.put(&key, size)),
            3..5 => drop(self.client.put_if(&key, size, Some(None))),
            5..7 => drop(self.client.put_if(&key, size, Some(self.shared.get(&index).cloned()))),
            7..9 => drop(self.client.delete(&key)),
            9..11 => drop(self.client.list(&prefix, SHARED_PAGE_KEYS_MAX)),
            _ => self.shared.extend(self.client.get(&key).and_then(|output| Some((index, output.etag?)))),
        }
    }
}
