//! A shard's range of keys, and its split into two shards.
//!
//! A split copies all rows, and narrows the range of each copy (`split.rs`). Until `trim.rs` has removed the rows of the other
//! half, the view of `own_rows.rs` hides them from all other code: otherwise one half would destroy data that a reader holds in the
//! other. `store/kinds.rs` says which half a row belongs to.
//! `middle.rs` finds where to split, and `plans.rs` is the system group's part.

pub(crate) mod middle;
pub(crate) mod own_rows;
pub(crate) mod owners;
pub(crate) mod plans;
pub(crate) mod sets;
pub(crate) mod split;
pub(crate) mod trim;

use crate::StateError;
use crate::bucket::point_in_time::derivation;
use crate::machine::apply::{Apply, Decided, refusal};
use crate::object::version_lookup::Rows;
use crate::store::{Family, View, row_keys};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::snapshots::Derivation;
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::meta::{Command, RefusalKind};

/// Most snapshots and clones between a bucket and its home. It only ends a circle in forged rows.
pub(crate) const DESCENT_MAX: usize = 10_000;

/// Returns the bucket that a snapshot or clone descends from, or any other bucket itself.
pub(crate) fn home(rows: &impl Rows, mut bucket: BucketId) -> Result<BucketId, StateError> {
    for _ in 0..DESCENT_MAX {
        let derived: Option<Derivation> = match derivation(rows, bucket)? {
            None => rows.record(Family::State, &row_keys::closed_derivation(bucket))?,
            open => open,
        };
        let Some(derived) = derived else { break };
        bucket = derived.origin.parent;
    }
    Ok(bucket)
}

impl<V: View> Apply<'_, V> {
    /// Returns the shard's range, unless it has every key.
    fn narrow_range(&self) -> Option<&ShardRange> {
        self.shard.record.range.as_deref().filter(|range| !range.is_whole())
    }

    /// Returns whether the shard has any key of a bucket.
    pub(crate) fn meets(&self, bucket: BucketId) -> Result<bool, StateError> {
        self.narrow_range().map_or(Ok(true), |range| Ok(range.meets(home(self, bucket)?)))
    }

    /// Returns whether the shard has some keys of a bucket, and another shard has others.
    pub(crate) fn is_cut(&self, bucket: BucketId) -> Result<bool, StateError> {
        self.narrow_range().map_or(Ok(false), |range| Ok(range.cuts(home(self, bucket)?)))
    }

    /// Refuses a command for keys of another shard, and holds one up whose bucket pauses for a snapshot.
    pub(crate) fn check_range(&mut self, command: &Command) -> Decided<()> {
        let Some(range) = self.narrow_range() else { return Ok(Ok(())) };
        let wrong = || Ok(Err(refusal(RefusalKind::WrongShard, "another shard has the key")));
        if let Some(bucket) = command.bucket_part()
            && !self.meets(bucket)?
        {
            return wrong();
        }
        let (mut keys, mut last, mut cut) = (Vec::new(), None, None);
        command.each_key(|bucket, key| keys.push((bucket, key)));
        for (bucket, key) in keys {
            let home = match last {
                Some((known, home)) if known == bucket => home,
                _ => last.insert((bucket, home(self, bucket)?)).1,
            };
            if !range.contains((home, key)) && !injected(InjectedFault::IgnoreRange) {
                return wrong();
            }
            cut = cut.or(range.cuts(home).then_some(bucket));
        }
        cut.map_or(Ok(Ok(())), |bucket| self.check_unpaused(bucket))
    }
}
