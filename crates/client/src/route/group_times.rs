//! The client's record of each Raft group's time, and of whether the group is full. Both come with the group's replies.
//!
//! Requests are stamped with the group's time, never with this machine's clock.

use plinth_protocol::{GroupId, HybridTime};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// What was last seen of each group's time.
#[derive(Default)]
pub(crate) struct GroupTimes {
    seen: Mutex<Seen>,
    highest: AtomicU64,
    /// By how many milliseconds the voters' wall clocks are ahead of the system group's time.
    stray_ms: AtomicI64,
}

#[derive(Default)]
struct Seen {
    /// Nothing where the group has answered without telling its time: its voters are older than that.
    groups: HashMap<GroupId, Option<(HybridTime, Instant)>>,
    /// Groups that took no growth when they answered last.
    full: BTreeSet<GroupId>,
}

impl GroupTimes {
    /// Takes the time that came with a group's answer, and whether the group takes no growth.
    pub(crate) fn note(&self, group: GroupId, time: Option<HybridTime>, no_room: bool) {
        self.highest.fetch_max(time.map_or(0, |time| time.0), Ordering::AcqRel);
        let mut seen = self.lock();
        match no_room {
            true => drop(seen.full.insert(group)),
            false if !seen.full.is_empty() => drop(seen.full.remove(&group)),
            false => {}
        }
        seen.groups.insert(group, time.map(|time| (time, Instant::now())));
    }

    /// Takes what an answer of the system group says of its voters' wall clocks.
    pub(crate) fn note_wall(&self, time: HybridTime, wall_ms: Option<u64>) {
        let stray_ms = wall_ms.map_or(0, |wall_ms| (wall_ms as i64).saturating_sub(time.millis() as i64));
        self.stray_ms.store(stray_ms, Ordering::Relaxed);
    }

    /// Returns by how many milliseconds the voters' wall clocks are ahead of the system group's time.
    pub(crate) fn stray_ms(&self) -> i64 {
        self.stray_ms.load(Ordering::Relaxed)
    }

    /// Returns whether the group has answered at all.
    pub(crate) fn knows(&self, group: GroupId) -> bool {
        self.lock().groups.contains_key(&group)
    }

    /// Returns whether any group took no growth when it answered last.
    pub(crate) fn is_any_full(&self) -> bool {
        !self.lock().full.is_empty()
    }

    /// Returns the full group with the highest id.
    pub(crate) fn last_full(&self) -> Option<GroupId> {
        self.lock().full.last().copied()
    }

    /// Returns the group's time now: what it was when last seen, and what has gone by since.
    pub(crate) fn now(&self, group: GroupId) -> Option<HybridTime> {
        let (time, at) = (*self.lock().groups.get(&group)?)?;
        Some(time.after(at.elapsed().as_millis() as u64))
    }

    /// Returns the highest time seen in any group, 0 before the first.
    pub(crate) fn highest(&self) -> HybridTime {
        HybridTime(self.highest.load(Ordering::Acquire))
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_groups_time_goes_on_from_where_it_was_seen() {
        let times = GroupTimes::default();
        let (group, other) = (GroupId(1), GroupId(2));
        assert!(times.now(group).is_none() && !times.knows(group));
        times.note(group, Some(HybridTime::from_millis(1_000)), false);
        times.note(other, Some(HybridTime::from_millis(400)), true);
        assert!(times.is_any_full());
        tokio::time::advance(Duration::from_millis(250)).await;
        assert_eq!(times.now(group), Some(HybridTime::from_millis(1_250)));
        assert_eq!(times.now(other), Some(HybridTime::from_millis(650)), "each group has its own");
        assert_eq!(times.highest(), HybridTime::from_millis(1_000));
        times.note(group, None, false);
        assert!(times.is_any_full(), "the other has said nothing since");
        times.note(other, None, false);
        assert!(!times.is_any_full());
        assert!(times.now(group).is_none() && times.knows(group), "a voter of an older version");
    }
}
