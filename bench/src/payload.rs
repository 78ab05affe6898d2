//! The bodies of the bench's objects: slices of one pool of random bytes, which cost the load generator nothing.
//!
//! The body of a key is the pool from an offset that the key's number decides, repeated as long as needed.
//! Whoever knows the number can check every byte that comes back.

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Bytes of the pool.
const POOL_BYTES: usize = 16 << 20;

/// The longest slice handed out at once, in bytes.
const SLICE_BYTES_MAX: usize = 1 << 20;

/// The bytes that a slow client sends at once.
const PACED_BYTES: usize = 32 << 10;

/// Random bytes, made once.
#[derive(Clone)]
pub struct Pool {
    bytes: Bytes,
}

/// A stretch of the endless body of one key.
#[derive(Clone)]
pub struct Stretch {
    pool: Bytes,
    at: usize,
    left: u64,
}

impl Pool {
    /// Fills the pool from a seed.
    pub fn new(seed: u64) -> Pool {
        let mut bytes = vec![0; POOL_BYTES];
        StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        Pool { bytes: bytes.into() }
    }

    /// Returns bytes `from..from + length` of the body of key `number`.
    pub fn stretch(&self, number: u64, from: u64, length: u64) -> Stretch {
        // A prime step spreads neighbours over the pool.
        let start = number.wrapping_mul(1_048_573).wrapping_add(from) % POOL_BYTES as u64;
        Stretch { pool: self.bytes.clone(), at: start as usize, left: length }
    }
}

impl Iterator for Stretch {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let length = self.left.min(SLICE_BYTES_MAX as u64).min((POOL_BYTES - self.at) as u64) as usize;
        if length == 0 {
            return None;
        }
        let slice = self.pool.slice(self.at..self.at + length);
        self.at = (self.at + length) % POOL_BYTES;
        self.left -= length as u64;
        Some(slice)
    }
}

impl Stretch {
    /// Takes what the peer sent next and tells whether it is what was expected.
    pub fn matches(&mut self, mut received: &[u8]) -> bool {
        while !received.is_empty() {
            let length = received.len().min(POOL_BYTES - self.at).min(self.left.min(usize::MAX as u64) as usize);
            if length == 0 || received[..length] != self.pool[self.at..self.at + length] {
                return false;
            }
            received = &received[length..];
            self.at = (self.at + length) % POOL_BYTES;
            self.left -= length as u64;
        }
        true
    }

    /// Hands the bytes out at a rate. Time that is lost to a waiting server is not made up, as on a slow link.
    pub fn paced(self, bytes_per_second: u64) -> impl Stream<Item = Bytes> + Send + 'static {
        let pieces = self.flat_map(|slice| {
            (0..slice.len()).step_by(PACED_BYTES).map(move |at| slice.slice(at..slice.len().min(at + PACED_BYTES)))
        });
        let mut due = Instant::now();
        stream::iter(pieces).then(move |piece| {
            let takes = Duration::from_secs_f64(piece.len() as f64 / bytes_per_second as f64);
            due = (due + takes).max(Instant::now());
            sleep_until(due).map(|()| piece)
        })
    }

    /// Bytes not yet handed out or compared.
    pub fn left(&self) -> u64 {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_paced_stretch_has_the_same_bytes_and_takes_its_time() {
        let stretch = Pool::new(1).stretch(7, 0, 100_000);
        let began = Instant::now();
        let pieces: Vec<Bytes> = stretch.clone().paced(1_000_000).collect().await;
        assert!(began.elapsed() >= Duration::from_millis(99));
        assert_eq!(pieces.concat(), Vec::from_iter(stretch).concat());
    }

    #[test]
    fn a_stretch_is_told_from_any_other() {
        let pool = Pool::new(1);
        let length = (POOL_BYTES + 12345) as u64;
        let body: Vec<u8> = pool.stretch(7, 100, length).flatten().collect();
        assert_eq!(body.len() as u64, length);
        let mut expected = pool.stretch(7, 100, length);
        assert!(body.chunks(77_777).all(|part| expected.matches(part)));
        assert_eq!(expected.left(), 0);
        assert!(!expected.matches(&body[..1]), "more than the object's bytes is a mismatch");
        assert!(!pool.stretch(8, 100, length).matches(&body[..64]));
        assert!(!pool.stretch(7, 101, length).matches(&body[..64]));
    }
}
