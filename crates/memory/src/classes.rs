//! A pool of stripe buffers, in size classes that are powers of two.
//!
//! A stripe's buffers live for milliseconds and have few sizes. Reuse spares a stream of 1 MiB objects from mapping,
//! touching and unmapping fresh pages for each object. Idle buffers are freed over time.

use crate::buffer::{AlignedBuf, Home};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Smallest buffer that is pooled: 8 KiB; smaller ones come cheaply from the allocator.
const CLASS_BITS_MIN: u32 = 13;
/// Largest buffer that is pooled: 4 MiB.
const CLASS_BITS_MAX: u32 = 22;
const CLASSES: usize = (CLASS_BITS_MAX - CLASS_BITS_MIN + 1) as usize;

/// Buffers by power-of-two capacity, kept for the next taker.
pub struct Pool {
    classes: [Mutex<Class>; CLASSES],
    /// Bytes of all pooled buffers, idle and out.
    bytes: AtomicUsize,
    /// Above this, idle buffers make room for new ones, and returned ones are freed.
    bytes_max: usize,
}

/// The idle buffers of one capacity.
#[derive(Default)]
struct Class {
    idle: Vec<AlignedBuf>,
    /// Fewest idle buffers since the last trim: so many were not needed.
    low: usize,
}

impl Class {
    fn pop(&mut self) -> Option<AlignedBuf> {
        let found = self.idle.pop();
        self.low = self.low.min(self.idle.len());
        found
    }
}

impl Pool {
    /// Makes an empty pool whose idle buffers and those in use take up to `bytes_max` bytes together, if there are idle ones.
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let classes = std::array::from_fn(|_| Mutex::default());
        Arc::new(Pool { classes, bytes: AtomicUsize::new(0), bytes_max })
    }

    /// Returns the class whose buffers hold `bytes`, where there is one.
    fn class(bytes: usize) -> Option<usize> {
        let bits = bytes.next_power_of_two().trailing_zeros();
        (CLASS_BITS_MIN..=CLASS_BITS_MAX).contains(&bits).then(|| (bits - CLASS_BITS_MIN) as usize)
    }

    /// Returns the memory that a buffer for `bytes` really takes.
    pub fn capacity(bytes: usize) -> usize {
        Self::class(bytes).map_or(bytes, |class| 1 << (class as u32 + CLASS_BITS_MIN))
    }

    /// Returns a buffer of `bytes`. **Its content is arbitrary**: whoever takes it writes all of it.
    pub fn take(self: &Arc<Self>, bytes: usize) -> AlignedBuf {
        let class = Self::class(bytes);
        let idle = class.and_then(|class| self.lock(class).pop());
        let mut memory = idle.unwrap_or_else(|| {
            let capacity = Self::capacity(bytes);
            if class.is_some() {
                self.make_room(capacity);
                self.bytes.fetch_add(capacity, Relaxed);
            }
            AlignedBuf::zeroed(capacity)
        });
        if class.is_some() {
            let home = Arc::downgrade(self);
            memory.set_home(home);
        }
        memory.set_len(bytes);
        memory
    }

    /// Frees idle buffers, large ones first, until `capacity` more bytes fit or none is idle.
    fn make_room(&self, capacity: usize) {
        for class in (0..CLASSES).rev() {
            while self.bytes.load(Relaxed) + capacity > self.bytes_max {
                let Some(freed) = self.lock(class).pop() else { break };
                self.bytes.fetch_sub(freed.capacity(), Relaxed);
            }
        }
    }

    /// Frees a quarter of the buffers that nobody needed since the last trim.
    pub fn trim(&self) {
        for class in 0..CLASSES {
            let freed: Vec<AlignedBuf> = {
                let mut class = self.lock(class);
                let count = class.low.div_ceil(4);
                let keep = class.idle.len() - count;
                let freed = class.idle.split_off(keep);
                class.low = class.idle.len();
                freed
            };
            self.bytes.fetch_sub(freed.iter().map(AlignedBuf::capacity).sum(), Relaxed);
        }
    }

    fn lock(&self, class: usize) -> MutexGuard<'_, Class> {
        self.classes[class].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Home for Pool {
    fn give(&self, memory: AlignedBuf) {
        let capacity = memory.capacity();
        let Some(class) = Self::class(capacity).filter(|_| capacity.is_power_of_two()) else { return };
        if self.bytes.load(Relaxed) > self.bytes_max {
            self.bytes.fetch_sub(capacity, Relaxed);
            return;
        }
        self.lock(class).idle.push(memory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn idle(pool: &Pool) -> usize {
        (0..CLASSES).map(|class| pool.lock(class).idle.iter().map(AlignedBuf::capacity).sum::<usize>()).sum()
    }

    #[test]
    fn buffers_come_back_and_are_bounded() {
        let pool = Pool::new(3 << 20);
        let first = pool.take(1_000_000);
        assert_eq!((first.len(), Pool::capacity(1_000_000)), (1_000_000, 1 << 20));
        let place = first.as_ptr();
        drop(first.freeze());
        assert_eq!(pool.take(600_000).as_ptr(), place);
        drop((0..5).map(|_| pool.take(1 << 20)).collect::<Vec<_>>());
        assert_eq!((idle(&pool), pool.bytes.load(Relaxed)), (3 << 20, 3 << 20));
        let small = pool.take(100_000);
        assert_eq!((idle(&pool), pool.bytes.load(Relaxed)), (2 << 20, (2 << 20) + (1 << 17)), "room was made");
        drop(small);
    }

    #[test]
    fn buffers_that_nobody_needs_are_freed_over_time() {
        let pool = Pool::new(8 << 20);
        drop((0..8).map(|_| pool.take(1 << 20)).collect::<Vec<_>>());
        pool.trim();
        assert_eq!(idle(&pool), 8 << 20, "they were needed since the last trim");
        (0..40).for_each(|_| pool.trim());
        assert_eq!((idle(&pool), pool.bytes.load(Relaxed)), (0, 0));
    }

    #[test]
    fn small_and_huge_buffers_are_not_kept() {
        let pool = Pool::new(64 << 20);
        drop((pool.take(4096), pool.take(5 << 20)));
        assert_eq!((idle(&pool), pool.bytes.load(Relaxed)), (0, 0));
    }
}
