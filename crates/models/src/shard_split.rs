//! A model of the split of a shard between two keys, while clients write, a reader holds a deleted object, and a writer is fenced.
//!
//! The parent commits `Split`. Its replicas then install a copy of its rows as the child, and narrow their own range to the
//! left key. Afterwards each half trims the rows of the other. Callers may go by the old map for any time, and repeat their
//! requests. One further replica is late: it may hear of the child before it applies `Split`, or skip `Split` by a snapshot.

use crate::explorer::{Property, Protocol};

const LEFT: usize = 0;
const RIGHT: usize = 1;
/// The key of each request. Each adds one object.
const REQUESTS: [usize; 3] = [LEFT, RIGHT, RIGHT];
/// Objects that the bucket's quota has room for at the start.
const ROOM: u8 = 2;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A shard refuses the keys outside its range.
    RangeChecked,
    /// A replica installs the child durably before it narrows its own range.
    InstallsFirst,
    /// The child gets the remembered requests.
    InheritsOutcomes,
    /// The child gets the writer fence.
    InheritsFence,
    /// The child gets the holds of its keys.
    InheritsHolds,
    /// Only `Trim` sees the rows of the other half.
    HidesForeignRows,
    /// Whoever asks all shards goes on until the ranges in the answers leave no gap.
    AsksForCover,
    /// Until the split is closed, each half's usage includes what it has trimmed.
    AddsTrimmedBack,
    /// Until then the child's usage leaves out the total at the split.
    SubtractsTotal,
    /// The halves divide what the quota has left.
    DividesRoom,
    /// `Split` leaves a replica of the child alone that is there already.
    KeepsChild,
    /// A request for a vote opens a replica of a planned group.
    OpensForVote,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy)]
pub struct ShardSplit {
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// The rows of one group. The parent's number is `LEFT`, the child's `RIGHT`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Shard {
    /// By key.
    owns: [bool; 2],
    objects: [u8; 2],
    /// What is added to the objects to give its usage.
    correction: i8,
    room: u8,
    remembered: [bool; 3],
    is_fenced: bool,
    /// A deferred delete of the right key, and a reader's hold on it.
    has_delete: bool,
    has_hold: bool,
}

/// The replica that is late.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Late {
    is_past_split: bool,
    /// Its replica of the child, with whether that has voted in the first term.
    child: Option<bool>,
    votes: u8,
}

/// The groups, the callers, and what has happened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    shards: [Option<Shard>; 2],
    /// The parent has committed `Split`.
    is_decided: bool,
    /// How often each request has taken effect.
    effects: [u8; 3],
    /// The keys for which the caller who fences counts on an answer.
    fenced: [bool; 2],
    has_fenced_commit: bool,
    is_read: bool,
    is_destroyed: bool,
    late: Late,
}

/// What can happen. A number is that of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The parent commits `Split`.
    Decide,
    /// The child is installed.
    Install,
    /// The parent narrows its range.
    Narrow,
    /// A half removes the rows of the other.
    Trim(usize),
    /// A group decides a request, given by its number second.
    Put(usize, usize),
    /// A half passes room for one object to the other.
    Lend(usize),
    /// A group raises its fence.
    Fence(usize),
    /// A reader asks a group for a hold.
    Hold(usize),
    /// Garbage collection carries out a group's deferred delete.
    Collect(usize),
    /// The late replica applies `Split`.
    LateApplies,
    /// It gets a snapshot of the parent from after `Split`.
    LateSkips,
    /// A candidate of the child asks it for its vote.
    LateVotes,
}

impl State {
    /// Returns whether the parent has applied all of `Split`.
    fn is_split(&self) -> bool {
        self.shards[RIGHT].is_some() && self.shards[LEFT].is_some_and(|parent| !parent.owns[RIGHT])
    }

    /// Returns how many objects a key should have: one from the start, and one for each effect.
    fn objects(&self, key: usize) -> u8 {
        1 + REQUESTS.iter().zip(self.effects).filter(|(of, _)| **of == key).map(|(_, effects)| effects).sum::<u8>()
    }
}

impl ShardSplit {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn child_of(&self, parent: &Shard) -> Shard {
        Shard {
            owns: [false, true],
            correction: if self.has(Guard::SubtractsTotal) {
                -parent.objects.iter().sum::<u8>().cast_signed()
            } else {
                0
            },
            room: if self.has(Guard::DividesRoom) { 0 } else { parent.room },
            remembered: parent.remembered.map(|known| known && self.has(Guard::InheritsOutcomes)),
            is_fenced: parent.is_fenced && self.has(Guard::InheritsFence),
            has_hold: parent.has_hold && self.has(Guard::InheritsHolds),
            ..*parent
        }
    }

    /// Returns what a group can do.
    fn actions_of(&self, state: &State, group: usize, shard: &Shard) -> Vec<(Action, bool)> {
        let accepts = |key: usize| shard.owns[key] || !self.has(Guard::RangeChecked);
        let sees_delete = shard.has_delete && (shard.owns[RIGHT] || !self.has(Guard::HidesForeignRows));
        let puts = REQUESTS.iter().enumerate().map(|(request, key)| {
            (
                Action::Put(group, request),
                accepts(*key) && !shard.remembered[request] && !shard.is_fenced && shard.room > 0,
            )
        });
        let others = [
            (Action::Trim(group), !shard.owns[1 - group]),
            (Action::Lend(group), state.is_split() && shard.room > 0),
            (Action::Fence(group), true),
            (Action::Hold(group), accepts(RIGHT) && shard.has_delete),
            (Action::Collect(group), sees_delete && !shard.has_hold),
        ];
        puts.chain(others).collect()
    }

    fn step_shard(&self, state: &mut State, group: usize, action: Action) {
        let mut shard = state.shards[group].expect("only groups that exist act");
        match action {
            Action::Narrow => shard.owns[RIGHT] = false,
            Action::Trim(_) => {
                let trimmed = std::mem::take(&mut shard.objects[1 - group]);
                shard.correction += if self.has(Guard::AddsTrimmedBack) { trimmed.cast_signed() } else { 0 };
                shard.has_delete &= shard.owns[RIGHT];
                shard.has_hold &= shard.owns[RIGHT];
            }
            Action::Put(_, request) => {
                shard.objects[REQUESTS[request]] += 1;
                (shard.room, shard.remembered[request]) = (shard.room - 1, true);
                state.effects[request] += 1;
                state.has_fenced_commit |= state.fenced == [true; 2];
            }
            Action::Lend(_) => {
                shard.room -= 1;
                state.shards[1 - group].iter_mut().for_each(|other| other.room += 1);
            }
            Action::Fence(_) => {
                shard.is_fenced = true;
                // By the old map, the parent is all shards.
                let is_taken_for_all = group == LEFT && !self.has(Guard::AsksForCover);
                state.fenced = [LEFT, RIGHT].map(|key| state.fenced[key] || shard.owns[key] || is_taken_for_all);
            }
            Action::Hold(_) => (shard.has_hold, state.is_read) = (true, true),
            _ => (shard.has_delete, state.is_destroyed) = (false, true),
        }
        state.shards[group] = Some(shard);
    }
}

impl Protocol for ShardSplit {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let parent = Shard { owns: [true; 2], objects: [1; 2], room: ROOM, has_delete: true, ..Shard::default() };
        State { shards: [Some(parent), None], ..State::default() }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let (has_child, is_wide) = (state.shards[RIGHT].is_some(), state.shards[LEFT].is_some_and(|it| it.owns[RIGHT]));
        let may_vote = state.late.child.map_or(self.has(Guard::OpensForVote), |has_voted| !has_voted);
        let mut may = vec![
            (Action::Decide, !state.is_decided),
            (Action::Install, state.is_decided && !has_child),
            (Action::Narrow, state.is_decided && is_wide && (has_child || !self.has(Guard::InstallsFirst))),
            (Action::LateApplies, state.is_decided && !state.late.is_past_split),
            (Action::LateSkips, state.is_split() && !state.late.is_past_split),
            (Action::LateVotes, has_child && may_vote),
        ];
        // The parent applies later entries only after all of `Split`.
        for group in [LEFT, RIGHT].into_iter().filter(|group| *group == RIGHT || !(state.is_decided && is_wide)) {
            may.extend(state.shards[group].iter().flat_map(|shard| self.actions_of(state, group, shard)));
        }
        may.into_iter().filter(|(_, can)| *can).map(|(action, _)| action).collect()
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Decide => state.is_decided = true,
            Action::Install => state.shards[RIGHT] = state.shards[LEFT].map(|parent| self.child_of(&parent)),
            Action::Narrow => self.step_shard(state, LEFT, action),
            Action::LateApplies => {
                let kept = state.late.child.filter(|_| self.has(Guard::KeepsChild));
                (state.late.is_past_split, state.late.child) = (true, kept.or(Some(false)));
            }
            Action::LateSkips => state.late.is_past_split = true,
            Action::LateVotes => (state.late.child, state.late.votes) = (Some(true), state.late.votes + 1),
            Action::Trim(group)
            | Action::Put(group, _)
            | Action::Lend(group)
            | Action::Fence(group)
            | Action::Hold(group)
            | Action::Collect(group) => self.step_shard(state, group, action),
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("the owner of a key has all its objects", |state: &State| {
                let owner = |key: usize| state.shards.iter().flatten().rev().find(|shard| shard.owns[key]);
                [LEFT, RIGHT].iter().all(|&key| owner(key).is_none_or(|shard| shard.objects[key] == state.objects(key)))
            }),
            Property::always("a request takes effect at most once", |state| {
                state.effects.iter().all(|count| *count <= 1)
            }),
            Property::always("a writer commits nothing once all shards have fenced it", |state| {
                !state.has_fenced_commit
            }),
            Property::always("a stripe that is held is not destroyed", |state| !(state.is_read && state.is_destroyed)),
            Property::always("the usage of the halves adds up to the objects", |state| {
                let usage = |shard: &Shard| shard.objects.iter().sum::<u8>().cast_signed() + shard.correction;
                state.shards.iter().flatten().map(usage).sum::<i8>()
                    == (state.objects(LEFT) + state.objects(RIGHT)).cast_signed()
            }),
            Property::always("the quota holds", |state| state.effects.iter().sum::<u8>() <= ROOM),
            Property::always("a replica votes once in a term", |state| state.late.votes <= 1),
            Property::always_possible("a late replica can take part in the child", |state| state.late.votes > 0),
            Property::sometimes("both halves are trimmed, and the child has taken a write", |state| {
                state.shards.map(|shard| shard.map(|it| it.objects)) == [Some([1, 0]), Some([0, 2])]
            }),
        ]
    }
}
