//! The router of the test network: a thread that reads packets from a TUN device, applies network faults, and writes
//! the packets back.

use super::impairment::{Impairment, RouterCounters, Wires};
use crate::kernel;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long the thread may take to notice that it is to end.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Packets read before those that are due get their turn.
const BURST_PACKETS_MAX: usize = 64;

#[derive(Default)]
struct Shared {
    wires: Wires,
    ends: bool,
}

/// Ends when it is dropped. The device and its route go with it.
pub(super) struct Router {
    shared: Arc<Mutex<Shared>>,
    thread: Option<JoinHandle<()>>,
}

impl Router {
    pub(super) fn start(device: File) -> io::Result<Router> {
        let shared = Arc::<Mutex<Shared>>::default();
        let theirs = shared.clone();
        let thread = std::thread::Builder::new().name("router".into()).spawn(move || route(&device, &theirs))?;
        Ok(Router { shared, thread: Some(thread) })
    }

    pub(super) fn impair(&self, links: &[(Ipv4Addr, Ipv4Addr)], impairment: Impairment, seed: u64) {
        let mut shared = lock(&self.shared);
        links.iter().for_each(|link| shared.wires.impair(*link, impairment, seed));
    }

    pub(super) fn counters(&self) -> RouterCounters {
        lock(&self.shared).wires.counters
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        lock(&self.shared).ends = true;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn route(mut device: &File, shared: &Mutex<Shared>) {
    let (origin, mut buffer) = (Instant::now(), vec![0; 1 << 16]);
    loop {
        let mut shared = lock(shared);
        if shared.ends {
            return;
        }
        for _ in 0..BURST_PACKETS_MAX {
            match device.read(&mut buffer) {
                Ok(length) => shared.wires.handle_packet(origin.elapsed(), buffer[..length].to_vec()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                // The device was removed.
                Err(_) => return,
            }
        }
        while let Some(packet) = shared.wires.poll_packet(origin.elapsed()) {
            // A packet that the kernel refuses is lost, as on any network.
            let _ = device.write(&packet);
        }
        let wait = shared.wires.next_arrival().map_or(WAIT_MAX, |arrival| arrival.saturating_sub(origin.elapsed()));
        drop(shared);
        kernel::wait_readable(device, wait.min(WAIT_MAX));
    }
}
