//! How the calls of one lane to one peer are spread over connections.
//!
//! One task does a connection's TLS or GMAC, so a connection uses one core at most. A caller with many threads may
//! therefore have more connections. It uses them only while many calls are in flight, and idle ones close, so the peers of a
//! large cluster do not keep them all.

use crate::framing::Lane;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Threads of the caller for each connection that a lane may have.
const THREADS_PER_CONNECTION: usize = 8;

/// The bounds of a lane's connections to one peer.
struct Width {
    connections_min: usize,
    connections_max: usize,
    /// Calls in flight for each connection beyond the fewest. Calls on one connection share system calls.
    calls_per_connection: usize,
}

const SMALL: Width = Width { connections_min: 1, connections_max: 4, calls_per_connection: 32 };
const BULK: Width = Width { connections_min: 2, connections_max: 8, calls_per_connection: 8 };

/// The places of a lane's connections.
pub(crate) struct Spread<T> {
    width: &'static Width,
    slots: Vec<T>,
    in_flight: AtomicUsize,
    turn: AtomicUsize,
}

/// Counts a call as in flight until it is dropped.
pub(crate) struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl<T> Spread<T> {
    /// Makes the places for a caller whose runtime has so many threads.
    pub(crate) fn new(lane: Lane, threads: usize, slot: impl FnMut() -> T) -> Self {
        let width = if lane == Lane::Bulk { &BULK } else { &SMALL };
        let count = (threads / THREADS_PER_CONNECTION).clamp(width.connections_min, width.connections_max);
        let slots = std::iter::repeat_with(slot).take(count).collect();
        Spread { width, slots, in_flight: AtomicUsize::new(0), turn: AtomicUsize::new(0) }
    }

    pub(crate) fn all(&self) -> &[T] {
        &self.slots
    }

    /// Returns the least loaded of the places in use. Equals take turns.
    pub(crate) fn choose(&self, load: impl Fn(&T) -> usize) -> (&T, InFlight<'_>) {
        let others = self.in_flight.fetch_add(1, Relaxed);
        let in_flight = InFlight(&self.in_flight);
        let in_use = (1 + others / self.width.calls_per_connection).clamp(self.width.connections_min, self.slots.len());
        if in_use == 1 {
            return (&self.slots[0], in_flight);
        }
        let turn = self.turn.fetch_add(1, Relaxed);
        let slots = (0..in_use).map(|offset| &self.slots[(turn + offset) % in_use]);
        (slots.min_by_key(|slot| load(slot)).expect("a lane has a connection"), in_flight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn numbered(lane: Lane, threads: usize) -> Spread<usize> {
        let mut numbers = 0..;
        Spread::new(lane, threads, || numbers.next().unwrap())
    }

    /// Returns how many connections so many calls at a time use.
    fn used(spread: &Spread<usize>, calls: usize) -> usize {
        let chosen: Vec<_> = (0..calls).map(|_| spread.choose(|_| 0)).collect();
        chosen.iter().map(|(slot, _)| **slot).collect::<BTreeSet<_>>().len()
    }

    #[test]
    fn connections_follow_threads_and_calls_in_flight() {
        for (threads, small, bulk) in [(1, 1, 2), (2, 1, 2), (32, 4, 4), (128, 4, 8)] {
            assert_eq!(used(&numbered(Lane::Small, threads), 500), small, "{threads} threads");
            assert_eq!(used(&numbered(Lane::Bulk, threads), 500), bulk, "{threads} threads");
        }
        let (small, bulk) = (numbered(Lane::Small, 128), numbered(Lane::Bulk, 128));
        assert_eq!((used(&small, 500), used(&bulk, 500)), (4, 8));
        assert_eq!((used(&small, 32), used(&bulk, 16)), (1, 2), "the calls before have ended");
    }

    #[test]
    fn the_least_loaded_connection_is_chosen() {
        let bulk = numbered(Lane::Bulk, 2);
        assert!((0..4).all(|_| *bulk.choose(|slot| 9 - slot).0 == 1));
    }
}
