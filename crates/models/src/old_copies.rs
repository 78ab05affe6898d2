//! A model of the deletion of old copies: the fragments that stay on a disk after their slot in a placement group has
//! moved away. The slot may leave and return repeatedly while they are being deleted.
//!
//! The model has one fragment and one disk. [`slot_move`](crate::slot_move) has the other disks and the shard's marks. A delete
//! may take any time to arrive and to be carried out, and the disk's node may start again in between. The model proves that
//! the disk has the fragment whenever the row counts on it there. The slot's next disk may also die with the new copy, and no
//! delete is sent while the old copy is then the only one. A disk that dies after it has answered is not covered.

use crate::explorer::{Property, Protocol};

/// The last generation of the placement group: the slot leaves three times, and returns three times.
const GENERATION_MAX: u8 = 7;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// The node refuses a delete of an earlier generation than the one that it knows.
    MinGeneration,
    /// It asks the system group for the generation after the delete has arrived.
    MinGenerationIsCurrent,
    /// From before that question until the delete is done, repairs don't get at the fragment.
    HiddenMeanwhile,
    /// A copy that an earlier move has left is not deleted while the disk is the source of a later one.
    LaterSourceKept,
    /// A gateway sends a delete only after the slot's next disk has answered that it has the fragment.
    NextDiskConfirms,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy)]
pub struct OldCopies {
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// How far a delete is, with the generation by which it was sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Delete {
    #[default]
    None,
    Sent(u8),
    Arrived(u8),
    Queued(u8),
}

/// The map, the row, the disk, and who is at work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    generation: u8,
    /// The generation in the node's map.
    min_generation: u8,
    has_slot: bool,
    has_fragment: bool,
    /// The row counts on the disk, as the slot's present one or as its source.
    is_needed: bool,
    /// The slot's next disk has died with its copy, and no repair has written another.
    is_next_lost: bool,
    /// The generations in which a deferred delete of the copy was written, a bit for each.
    left: u32,
    delete: Delete,
    /// The generation by which a repair has found or written the fragment; the shard does not know it yet.
    repaired: Option<u8>,
}

/// What can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The slot leaves the disk, or returns to it.
    Move,
    /// The shard records that the fragment is on the next disk, and defers the delete of the old copy.
    Copied,
    /// The next disk dies.
    LoseNext,
    /// A repair writes the fragment on the disk that has taken the next one's place.
    RebuildNext,
    /// A repair finds the fragment on the disk, or writes it there.
    Repair,
    /// Its report arrives at the shard.
    CommitRepair,
    /// A gateway sends a deferred delete.
    Send,
    /// The delete arrives, is checked, or is carried out.
    Advance,
    /// The node starts again, and the gateway repeats its request.
    Restart,
}

impl OldCopies {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn advance(&self, state: &mut State) -> Delete {
        match state.delete {
            Delete::Sent(generation) => Delete::Arrived(generation),
            Delete::Arrived(generation) => {
                if self.has(Guard::MinGenerationIsCurrent) {
                    state.min_generation = state.generation;
                }
                if generation < state.min_generation && self.has(Guard::MinGeneration) {
                    Delete::None
                } else {
                    Delete::Queued(generation)
                }
            }
            Delete::Queued(_) => {
                state.has_fragment = false;
                Delete::None
            }
            Delete::None => Delete::None,
        }
    }
}

impl Protocol for OldCopies {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State {
            generation: 1,
            min_generation: 1,
            has_slot: true,
            has_fragment: true,
            is_needed: true,
            ..State::default()
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let is_hidden =
            matches!(state.delete, Delete::Arrived(_) | Delete::Queued(_)) && self.has(Guard::HiddenMeanwhile);
        let left = if self.has(Guard::LaterSourceKept) { state.left >> state.generation } else { state.left };
        let is_confirmed = !state.is_next_lost || !self.has(Guard::NextDiskConfirms);
        let may = [
            (Action::Move, state.generation < GENERATION_MAX && (state.is_needed || !state.has_slot)),
            (Action::Copied, !state.has_slot && state.is_needed),
            (Action::LoseNext, !state.has_slot && !state.is_needed && state.delete == Delete::None),
            (Action::RebuildNext, state.is_next_lost),
            (Action::Repair, state.has_slot && !is_hidden),
            (Action::CommitRepair, state.repaired.is_some()),
            (Action::Send, state.delete == Delete::None && !state.has_slot && left != 0 && is_confirmed),
            (Action::Advance, state.delete != Delete::None),
            (Action::Restart, true),
        ];
        may.into_iter().filter(|(_, can)| *can).map(|(action, _)| action).collect()
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Move => (state.generation, state.has_slot) = (state.generation + 1, !state.has_slot),
            Action::Copied => (state.is_needed, state.left) = (false, state.left | 1 << state.generation),
            Action::LoseNext => state.is_next_lost = true,
            Action::RebuildNext => state.is_next_lost = false,
            Action::Repair => (state.has_fragment, state.repaired) = (true, Some(state.generation)),
            Action::CommitRepair => state.is_needed |= state.repaired.take() == Some(state.generation),
            Action::Send => state.delete = Delete::Sent(state.generation),
            Action::Advance => state.delete = self.advance(state),
            Action::Restart => {
                state.min_generation = state.generation;
                if let Delete::Arrived(generation) | Delete::Queued(generation) = state.delete {
                    state.delete = Delete::Sent(generation);
                }
            }
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("a disk has the fragment that a row counts on", |state| {
                state.has_fragment || !state.is_needed
            }),
            Property::always("no delete is under way for the only copy", |state| {
                state.delete == Delete::None || !state.is_next_lost
            }),
            Property::sometimes("an old copy is deleted", |state| !state.has_fragment),
        ]
    }
}
