//! Invariant V11: deleted data stays readable for the whole retention period in true time, however wrong the clocks
//! are; and no row refers to a stripe that is queued for deletion.

use crate::World;
use crate::replica::Replica;
use plinth_protocol::GroupId;
use plinth_state::Family;
use plinth_state::store::row_keys::{condemned, parse_parked};
use plinth_state::store::rows::{CondemnedStripe, DeferredDelete};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How much earlier a group's time may end the retention: it is steered by 1 %, and looked at now and then.
const TOLERANCE: Duration = Duration::from_secs(1);
/// The retention counts from when a leader requests a change: so much later, at most, the change takes effect.
const COMMIT_MAX: Duration = Duration::from_secs(10);

/// Since when each deferred delete has been there.
#[derive(Default)]
pub(super) struct Retention {
    groups: BTreeMap<GroupId, Seen>,
    /// Over all groups: a split hands deletes on.
    since: BTreeMap<Vec<u8>, Duration>,
}

/// What the foremost replica of a group has shown.
#[derive(Default)]
struct Seen {
    applied: u64,
    child: Option<GroupId>,
    restorations: u64,
    /// The deletes that were those of condemned stripes.
    condemned: BTreeSet<Vec<u8>>,
    since: BTreeMap<Vec<u8>, Duration>,
}

impl Retention {
    pub(super) fn look(&mut self, world: &World) -> Result<(), String> {
        let mut result = Ok(());
        for (group, replica) in world.foremost() {
            let applied = replica.applied().map_or(0, |applied| applied.position.index);
            let seen = self.groups.entry(group).or_default();
            // Nothing new; or a replica that has just started, which shows the past.
            if applied <= seen.applied {
                continue;
            }
            seen.applied = applied;
            if let Some(kept) = seen.look(world, &replica, &mut self.since) {
                result = Err(format!("{group}: deleted data was destroyed after {:.1} s", kept.as_secs_f64()));
            }
        }
        result
    }
}

impl Seen {
    /// Returns how long something was kept that was destroyed too early.
    fn look(
        &mut self,
        world: &World,
        replica: &Replica,
        first_seen: &mut BTreeMap<Vec<u8>, Duration>,
    ) -> Option<Duration> {
        let now = world.elapsed();
        // A delete that is parked has been carried out on the other disks.
        let waiting = replica.keys(Family::Deletes).into_iter().filter(|key| parse_parked(key).is_none());
        let keys: BTreeSet<Vec<u8>> = waiting.collect();
        let child = replica.shard().and_then(|shard| shard.range?.child);
        if std::mem::replace(&mut self.child, child) != child {
            self.since.retain(|key, _| keys.contains(key));
        }
        // `gc condemned restore` removes the deletes of condemned stripes, and destroys nothing.
        let restorations = world.trace.restorations(replica.group);
        let has_restored = std::mem::replace(&mut self.restorations, restorations) != restorations;
        let is_taken_back = |key: &Vec<u8>| has_restored && self.condemned.contains(key);
        let mut early = None;
        self.since.retain(|key, since| {
            let stays = keys.contains(key);
            let kept = now.saturating_sub(*since);
            if !stays && kept + TOLERANCE < world.setup.retention() && !is_taken_back(key) {
                early = Some(kept);
            }
            stays
        });
        let is_condemned = |key: &&Vec<u8>| {
            let stripes =
                replica.row::<DeferredDelete>(Family::Deletes, key).map(|row| row.stripes).unwrap_or_default();
            stripes.iter().any(|it| replica.row::<CondemnedStripe>(Family::State, &condemned(it.stripe)).is_some())
        };
        self.condemned.extend(keys.iter().filter(|key| !self.since.contains_key(*key)).filter(is_condemned).cloned());
        for key in keys {
            self.since.entry(key).or_insert_with_key(|key| {
                let calendar = replica.shard().map(|shard| shard.calendar().clone()).unwrap_or_default();
                let ordered =
                    replica.row::<DeferredDelete>(Family::Deletes, key).map_or(0, |row| calendar.date_ms(row.at));
                let waited = Duration::from_millis(world.now_ms().saturating_sub(ordered));
                *first_seen.entry(key.clone()).or_insert(now.saturating_sub(waited.min(COMMIT_MAX)))
            });
        }
        early
    }
}

pub(super) fn judge(world: &World) -> Vec<String> {
    let mut broken = Vec::new();
    for replica in world.foremost().values() {
        // Copies that a slot has left behind go without their stripe.
        let deletes = replica.deletes().into_values().filter(|row| row.copies.is_none());
        let doomed: BTreeSet<_> = deletes.flat_map(|row| row.stripes).map(|stripe| stripe.stripe).collect();
        let named = replica.live_stripes().into_iter().filter(|stripe| doomed.contains(&stripe.stripe));
        broken.extend(named.map(|stripe| format!("a row names {}, which is to be deleted", stripe.stripe)));
    }
    broken
}
