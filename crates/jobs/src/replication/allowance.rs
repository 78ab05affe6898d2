//! Limits on the replication traffic from one gateway to one target: objects and bytes in flight, and bytes per second.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Largest object that counts as small, in bytes.
pub(super) const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Small objects that are sent at a time.
const SMALL_AT_A_TIME: usize = 64;
/// Larger ones.
const LARGE_AT_A_TIME: usize = 8;
/// Most bytes of an object that are in memory: what its reader fetches ahead, and what its connection has taken.
const WINDOW_BYTES: u64 = 6 << 20;
/// What a version counts beside its bytes, for its row and its request.
const REQUEST_BYTES: u64 = 16 << 10;
/// Values of [`Limits::in_flight_bytes_max`]. Half of the least one has room for any object.
const IN_FLIGHT_BYTES: RangeInclusive<u64> = 16 << 20..=1 << 30;
/// Least [`Limits::bytes_per_second_max`]. Below it, targets would give up on the bodies.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Bytes that a sender books at a time.
const STEP_BYTES: usize = 16 << 10;
/// For how long a bandwidth that was not used may be made up for.
const BURST: Duration = Duration::from_millis(100);

/// What operators allow one gateway to send to one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most bytes of objects that are in memory on their way.
    pub in_flight_bytes_max: u64,
    /// Most bytes of objects in a second, if there is a limit.
    pub bytes_per_second_max: Option<u64>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { in_flight_bytes_max: 64 << 20, bytes_per_second_max: None }
    }
}

/// Permits for objects and for their bytes.
struct Room {
    small: Semaphore,
    large: Semaphore,
    bytes: Semaphore,
}

impl Room {
    fn new(bytes: u64, divisor: usize) -> Self {
        let [small, large, bytes] =
            [SMALL_AT_A_TIME, LARGE_AT_A_TIME, bytes as usize].map(|permits| Semaphore::new(permits / divisor));
        Room { small, large, bytes }
    }

    async fn enter(&self, size_bytes: u64) -> [SemaphorePermit<'_>; 2] {
        let object = if size_bytes <= SMALL_BYTES_MAX { &self.small } else { &self.large }.acquire().await;
        let bytes = self.bytes.acquire_many((size_bytes.min(WINDOW_BYTES) + REQUEST_BYTES) as u32).await;
        [object, bytes].map(|permit| permit.expect("nobody closes it"))
    }
}

/// A bandwidth, which senders book in turns.
struct Bandwidth {
    bytes_per_second: u64,
    booked_until: Mutex<Instant>,
    /// Small objects book one after the other. So the streams, whose target waits for them, keep a share.
    small: Semaphore,
}

impl Bandwidth {
    async fn book(&self, bytes: usize) {
        let (now, takes) = (Instant::now(), (bytes as u64 * 1_000_000_000).div_ceil(self.bytes_per_second));
        let end = {
            let mut until = self.booked_until.lock().unwrap_or_else(PoisonError::into_inner);
            *until = now.checked_sub(BURST).unwrap_or(now).max(*until) + Duration::from_nanos(takes);
            *until
        };
        if end > now {
            tokio::time::sleep_until(end).await;
        }
    }
}

/// Keeps the senders of one target within its [`Limits`].
pub(super) struct Allowance {
    all: Room,
    /// Deferred versions take at most half: they may all hang.
    deferred: Room,
    bandwidth: Option<Arc<Bandwidth>>,
}

impl Allowance {
    /// Refuses limits under which nothing could be sent.
    pub fn new(Limits { in_flight_bytes_max, bytes_per_second_max }: Limits) -> Result<Self, String> {
        if !IN_FLIGHT_BYTES.contains(&in_flight_bytes_max) {
            let (least, most) = IN_FLIGHT_BYTES.into_inner();
            return Err(format!("in_flight_bytes_max is from {least} to {most}"));
        }
        if bytes_per_second_max.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
            return Err(format!("bytes_per_second_max is at least {BYTES_PER_SECOND_MIN}"));
        }
        let bandwidth = bytes_per_second_max.map(|bytes_per_second| {
            Arc::new(Bandwidth { bytes_per_second, booked_until: Mutex::new(Instant::now()), small: Semaphore::new(1) })
        });
        Ok(Allowance { all: Room::new(in_flight_bytes_max, 1), deferred: Room::new(in_flight_bytes_max, 2), bandwidth })
    }

    /// Waits until there is room for a version, and keeps it until the result is dropped.
    pub async fn enter(&self, size_bytes: u64, is_deferred: bool) -> impl Sized + Send {
        let half = if is_deferred { Some(self.deferred.enter(size_bytes).await) } else { None };
        (half, self.all.enter(size_bytes).await)
    }

    /// Returns a body that keeps to the bandwidth. A small one waits here, before it has a connection.
    pub async fn pace<S>(&self, size_bytes: u64, body: S) -> stream::BoxStream<'static, Result<Bytes, String>>
    where
        S: Stream<Item = Result<Bytes, String>> + Send + 'static,
    {
        let Some(bandwidth) = self.bandwidth.clone() else { return body.boxed() };
        if size_bytes <= SMALL_BYTES_MAX {
            let _turn = bandwidth.small.acquire().await;
            for start in (0..size_bytes as usize).step_by(STEP_BYTES) {
                bandwidth.book(STEP_BYTES.min(size_bytes as usize - start)).await;
            }
            return body.boxed();
        }
        let steps = body.flat_map(|piece| {
            stream::iter(match piece {
                Ok(bytes) => bytes.chunks(STEP_BYTES).map(|step| Ok(bytes.slice_ref(step))).collect(),
                Err(error) => vec![Err(error)],
            })
        });
        let booked = move |step: Result<Bytes, String>| {
            let bandwidth = bandwidth.clone();
            async move {
                bandwidth.book(step.as_ref().map_or(0, Bytes::len)).await;
                step
            }
        };
        steps.then(booked).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    #[tokio::test]
    async fn what_is_in_flight_is_bounded_in_bytes_and_deferred_versions_leave_half() {
        let allowance = Allowance::new(Limits { in_flight_bytes_max: 16 << 20, ..Limits::default() }).unwrap();
        let fill = |size_bytes, is_deferred| {
            let enter = || tokio::task::unconstrained(allowance.enter(size_bytes, is_deferred)).now_or_never();
            Vec::from_iter(std::iter::from_fn(enter))
        };
        assert_eq!([0, 1 << 20, 1 << 40].map(|size_bytes| fill(size_bytes, false).len()), [64, 15, 2]);
        let deferred = fill(1 << 20, true);
        assert_eq!((deferred.len(), fill(1 << 20, false).len()), (7, 8));
        assert!(Allowance::new(Limits { in_flight_bytes_max: 1 << 20, ..Limits::default() }).is_err());
        assert!(Allowance::new(Limits { bytes_per_second_max: Some(0), ..Limits::default() }).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn all_bodies_together_keep_to_the_bandwidth_and_no_stream_falls_silent() {
        let limits = Limits { bytes_per_second_max: Some(BYTES_PER_SECOND_MIN), ..Limits::default() };
        let (allowance, began) = (Allowance::new(limits).unwrap(), Instant::now());
        let send = async |size_bytes: usize| {
            let body = stream::iter([Ok(Bytes::from(vec![0; size_bytes]))]);
            let mut body = allowance.pace(size_bytes as u64, body).await;
            let (mut sent, mut last) = (0, Instant::now());
            while let Some(piece) = body.next().await {
                assert!(last.elapsed() < Duration::from_secs(3));
                (sent, last) = (sent + piece.unwrap().len(), Instant::now());
            }
            assert_eq!(sent, size_bytes);
        };
        let sizes = [2 << 20; LARGE_AT_A_TIME].into_iter().chain([128 << 10; SMALL_AT_A_TIME]);
        join_all(sizes.map(&send)).await;
        assert_eq!(began.elapsed().as_secs(), (24 << 20) / BYTES_PER_SECOND_MIN);
    }
}
