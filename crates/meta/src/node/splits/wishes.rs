//! When the leader of a shard asks for a split by itself: because of the size of its rows, or of its load.

use crate::node::voter::{Inner, OpenGroup};
use plinth_protocol::Failure;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::{PlanSplit, ShardRange};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Size and load are looked at once in this time.
const WINDOW: Duration = Duration::from_secs(10);
/// For how many windows a place must have parted the load.
const WINDOWS_MIN: u32 = 6;
/// After a search for the middle, the next one waits at least so many times as long.
const REST_FACTOR: u32 = 20;

/// A place that has had a quarter of the load on each side for some windows in a row. Ascending keys never give one: a split would
/// leave all their load in the new half.
#[derive(Default)]
struct Streak(Option<(ShardStart, u32)>);

impl Streak {
    /// Takes the places of a window's samples, which are none if it had little load. Returns where to split, if that is due.
    fn handle_window(&mut self, mut places: Vec<ShardStart>) -> Option<ShardStart> {
        places.sort_by(|one, other| one.place().cmp(&other.place()));
        let parts = |at: &ShardStart| {
            let left = places.partition_point(|place| place.place() < at.place());
            left > 0 && 4 * left.min(places.len() - left) >= places.len()
        };
        let median = || places.get(places.len() / 2).filter(|at| parts(at)).map(|at| (at.clone(), 1));
        self.0 = self.0.take().filter(|(at, _)| parts(at)).map(|(at, windows)| (at, windows + 1)).or_else(median);
        self.0.take_if(|(_, windows)| *windows >= WINDOWS_MIN).map(|(at, _)| at)
    }
}

/// What a shard's leader keeps between two looks.
#[derive(Default)]
pub(super) struct Wishes {
    window_began: Option<Instant>,
    rests_until: Option<Instant>,
    streak: Streak,
}

impl Wishes {
    /// Returns the split that is due, if a window has ended.
    pub(super) async fn due(
        &mut self,
        inner: &Arc<Inner>,
        open: &OpenGroup,
        range: ShardRange,
    ) -> Result<Option<PlanSplit>, Failure> {
        let (limits, reader, now) = (&inner.config.limits, open.raft.shard().reader(), Instant::now());
        let took = now - *self.window_began.get_or_insert(now);
        if took < WINDOW {
            return Ok(None);
        }
        self.window_began = Some(now);
        let (requests, mut samples) = open.load.take();
        let per_second = requests / took.as_secs();
        samples.retain(|_| (1..=per_second).contains(&limits.split_requests_per_s));
        let own = range.clone();
        let look = move || {
            let places: Result<Vec<_>, _> = samples.iter().map(|(bucket, key)| reader.place(*bucket, key)).collect();
            Ok((places?, reader.row_bytes(&own)?))
        };
        let (places, bytes) = inner.wires.env.blocking(look).await?;
        let (at, reason) = match self.streak.handle_window(places) {
            Some(at) => (Some(at), format!("{per_second} requests a second")),
            None if (1..=bytes).contains(&limits.split_bytes) && self.rests_until.is_none_or(|until| until <= now) => {
                let at = middle(inner, open, range).await?;
                self.rests_until = Some(now + now.elapsed() * REST_FACTOR);
                (at, format!("about {bytes} bytes of rows"))
            }
            None => return Ok(None),
        };
        Ok(at.map(|at| PlanSplit { at, reason }))
    }
}

/// Returns the place that halves the rows of a shard, by this node's replica.
pub(super) async fn middle(inner: &Inner, open: &OpenGroup, range: ShardRange) -> Result<Option<ShardStart>, Failure> {
    let reader = open.raft.shard().reader();
    Ok(inner.wires.env.blocking(move || Ok(reader.middle(&range)?)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::BucketId;

    fn window(keys: impl Iterator<Item = u32>) -> Vec<ShardStart> {
        keys.map(|key| ShardStart { bucket: BucketId(1), key: format!("{key:06}") }).collect()
    }

    fn first_split(keys_of: impl Fn(u32) -> Vec<ShardStart>) -> Option<(u32, String)> {
        let mut streak = Streak::default();
        (1..30).find_map(|number| Some((number, streak.handle_window(keys_of(number))?.key)))
    }

    #[test]
    fn a_load_that_is_spread_splits_after_a_minute() {
        assert_eq!(first_split(|_| window(0..100)), Some((6, "000050".into())));
    }

    #[test]
    fn a_quiet_window_begins_the_minute_anew() {
        assert_eq!(first_split(|number| window(0..if number == 4 { 0 } else { 100 })), Some((10, "000050".into())));
    }

    #[test]
    fn ascending_keys_and_one_hot_key_never_split() {
        assert_eq!(first_split(|number| window(number * 100..number * 100 + 100)), None);
        assert_eq!(first_split(|_| window((0..100).map(|key| if key < 10 { key } else { 7_000 }))), None);
    }
}
