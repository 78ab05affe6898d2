//! How long the client waits for a disk, by the disk's class and by the recent latency of that class.
//!
//! One figure for all disks would follow the flash drives, which answer most requests, and strike every rotating one.

use crate::cluster::health::Percentile95;
use plinth_protocol::storage::DeviceClass;
use std::ops::RangeInclusive;
use std::time::Duration;

/// A read has stalled after so many times the 95th percentile of reads.
const READ_STALL_FACTOR: u32 = 8;
/// A stripe is answered without its slowest fragment after so many times the 95th percentile of writes.
const WRITE_HEDGE_FACTOR: u32 = 3;

/// The times that hold for a class of disks, in milliseconds.
struct Times {
    /// The 95th percentiles before anything is known.
    read_first: u64,
    write_first: u64,
    /// Shortest time before a read is hedged.
    read_hedge_min: u64,
    /// When a read counts as stalled.
    read_stall: RangeInclusive<u64>,
    /// When a stripe is answered without its slowest fragment. Until that is rebuilt, the stripe survives one loss less.
    write_hedge: RangeInclusive<u64>,
    /// When a stripe that some of its disks have taken is sent elsewhere, because two are silent.
    write_stall: u64,
    /// Longest waits for frames, for a fragment to be durable, and in all for room in a disk's queue.
    read_timeout: u64,
    put_timeout: u64,
    busy_max: u64,
}

const FLASH: Times = Times {
    read_first: 50,
    write_first: 200,
    read_hedge_min: 10,
    read_stall: 200..=2_000,
    write_hedge: 250..=2_000,
    write_stall: 4_000,
    read_timeout: 5_000,
    put_timeout: 10_000,
    busy_max: 2_000,
};

/// A healthy rotating disk with full queues takes most of a second to work them off.
const ROTATING: Times = Times {
    read_first: 200,
    write_first: 400,
    read_hedge_min: 50,
    read_stall: 1_500..=5_000,
    write_hedge: 1_500..=4_000,
    write_stall: 8_000,
    read_timeout: 10_000,
    put_timeout: 20_000,
    busy_max: 4_000,
};

fn within(time: Duration, range_ms: &RangeInclusive<u64>) -> Duration {
    time.clamp(Duration::from_millis(*range_ms.start()), Duration::from_millis(*range_ms.end()))
}

/// The client's patience with one class of disks.
pub(crate) struct Patience {
    times: &'static Times,
    pub(crate) reads: Percentile95,
    pub(crate) writes: Percentile95,
}

impl Patience {
    pub(crate) fn new(class: DeviceClass) -> Patience {
        let times = if class == DeviceClass::Hdd { &ROTATING } else { &FLASH };
        let [reads, writes] = [times.read_first, times.write_first].map(Duration::from_millis).map(Percentile95::new);
        Patience { times, reads, writes }
    }

    pub(crate) fn read_hedge(&self) -> Duration {
        self.reads.get().clamp(Duration::from_millis(self.times.read_hedge_min), self.read_stall())
    }

    pub(crate) fn read_stall(&self) -> Duration {
        within(self.reads.get() * READ_STALL_FACTOR, &self.times.read_stall)
    }

    pub(crate) fn write_hedge(&self) -> Duration {
        within(self.writes.get() * WRITE_HEDGE_FACTOR, &self.times.write_hedge)
    }

    pub(crate) fn write_stall(&self) -> Duration {
        Duration::from_millis(self.times.write_stall)
    }

    pub(crate) fn read_timeout(&self) -> Duration {
        Duration::from_millis(self.times.read_timeout)
    }

    pub(crate) fn put_timeout(&self) -> Duration {
        Duration::from_millis(self.times.put_timeout)
    }

    pub(crate) fn busy_max(&self) -> Duration {
        Duration::from_millis(self.times.busy_max)
    }

    /// Returns the time within which an answer shows that a disk is not slow.
    pub(crate) fn prompt(&self) -> Duration {
        Duration::from_millis(*self.times.read_stall.start())
    }
}
