//! The phases of the pack job, and the choice of what a step does after it has visited the next packs. It does no I/O.

use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::packs::PackCursor;
use std::time::Duration;

/// Where a pack job stands. It follows from the cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It visits the packs of earlier jobs. Objects whose pack waits for its switch must not be packed a second time.
    CatchingUp,
    /// It searches the buckets for small objects, and switches its packs as they become old enough.
    Searching,
    /// A pool has lacked room. The job writes nothing, and switches its packs, which is what frees room.
    Postponed(PoolId),
    /// The search has ended, and the last packs wait for their switch.
    Finishing,
}

/// What a visit of the next packs has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Visit {
    /// It has gone on, and further packs may follow.
    Worked,
    /// The next pack may be switched after this time.
    TooYoung(Duration),
    /// No further pack exists.
    AllDone,
}

/// What a step does after its visit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Nothing: the next step visits further packs.
    GoOn,
    /// It notes that all earlier packs are visited.
    CatchUp,
    /// It searches for the objects of one more pack.
    Search,
    /// It waits until the next pack is old enough.
    AwaitAge(Duration),
    /// It goes back to the postponed work if the pool has room.
    AwaitRoom(PoolId),
    End,
}

impl Phase {
    pub(super) fn of(cursor: &PackCursor) -> Phase {
        match cursor {
            PackCursor { postponed: Some((_, pool)), .. } => Phase::Postponed(*pool),
            PackCursor { has_caught_up: false, .. } => Phase::CatchingUp,
            PackCursor { has_searched: false, .. } => Phase::Searching,
            _ => Phase::Finishing,
        }
    }

    pub(super) fn action(self, visit: Visit) -> Action {
        match (self, visit) {
            (_, Visit::Worked) => Action::GoOn,
            (Phase::Searching, _) => Action::Search,
            (_, Visit::TooYoung(time)) => Action::AwaitAge(time),
            (Phase::CatchingUp, Visit::AllDone) => Action::CatchUp,
            (Phase::Postponed(pool), Visit::AllDone) => Action::AwaitRoom(pool),
            (Phase::Finishing, Visit::AllDone) => Action::End,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cursor_and_visit_has_one_action() {
        let pool = PoolId::default();
        let time = Duration::from_secs(3);
        let (young, room) = (Action::AwaitAge(time), Action::AwaitRoom(pool));
        // Whether the job has caught up, has searched, and is postponed; then its actions before a young pack and after all.
        let table = [
            (false, false, false, young, Action::CatchUp),
            (false, true, false, young, Action::CatchUp),
            (true, false, false, Action::Search, Action::Search),
            (true, true, false, young, Action::End),
            (false, false, true, young, room),
            (false, true, true, young, room),
            (true, false, true, young, room),
            (true, true, true, young, room),
        ];
        for (has_caught_up, has_searched, is_postponed, before_young, after_all) in table {
            let postponed = is_postponed.then(|| (String::new(), pool));
            let cursor = PackCursor { has_caught_up, has_searched, postponed, ..PackCursor::default() };
            let actions =
                [Visit::Worked, Visit::TooYoung(time), Visit::AllDone].map(|it| Phase::of(&cursor).action(it));
            assert_eq!(actions, [Action::GoOn, before_young, after_all], "{cursor:?}");
        }
    }
}
