//! A model of slot moves: the slots of a placement group move from disk to disk while a stripe is written, read, copied
//! and rebuilt.
//!
//! When a disk is lost or is to be emptied, the system group gives its slots to other disks under a new generation of
//! the placement group, and lists which slots have moved, since when, and from which disk they are being copied.
//! Each shard learns the list, looks through its rows, and marks what a stripe of an earlier generation lacks on the
//! present disks: it is *missing* where its disk was lost, and *away* where that disk is being emptied. Workers write
//! it there. A write by an old map is refused only where it has no fragment to spare then.
//!
//! Moves end in two phases. When no row has anything away, the shard *settles* them: from then on it counts on no earlier
//! disk, and what comes late is missing. Only then the system group forgets the earlier disks, and emptied ones are retired.
//!
//! A slot that has lost its disk is settled by itself once it is rebuilt. If it was moving then, it may return to its source.
//!
//! The model has one stripe of one data and one parity fragment, a fragment in each of two slots, and five disks. One
//! fragment may go: with a disk, or because its gateway left it out. Requests to empty disks, or to take them back,
//! come at any time. The model proves:
//!
//! - A fragment that a row counts on is on some disk, unless it went with a lost one.
//! - A shard counts on no disk that the map has forgotten.
//! - While no more fragments are gone than the code bears, the stripe can be read where readers look.
//! - A stripe can always become whole again on the disks that the group has now.
//!
//! [`SlotMove::replace`], [`SlotMove::end`], [`SlotMove::commit`], [`SlotMove::judge`] and [`SlotMove::fill_in`] are what the
//! groups decide, for a code of any width. The simulator compares each entry of its clusters' logs with them
//! (`crates/sim/src/follow`).

use crate::explorer::{Property, Protocol};

/// Disks of the model.
const DISKS: u8 = 5;
/// Fragments that may be gone at a time: the parity of the model's code.
const PARITY: u32 = 1;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A shard marks what a stripe of an earlier generation lacks when it is committed.
    MarksAtCommit,
    /// A shard that learns of moves looks through the rows that it has.
    SearchesRows,
    /// A filled-in fragment stays missing where its slot has moved since the generation by which it was placed.
    FillInNamesGeneration,
    /// The same holds where the row is of a later generation than all that the shard knows.
    UnknownCountsAsMoved,
    /// A slot does not leave a disk that serves before all of the slot has been copied to it.
    CopiedFirst,
    /// Nor before the fragment that it lacks since a loss has been rebuilt there.
    RebuiltFirst,
    /// A disk from which a slot is being copied gets no other slot of the group, unless that slot's disk is lost.
    OwnDisk,
    /// A slot that moves on keeps the disk from which it is being copied.
    KeepsSource,
    /// A new row is refused where moves have left it no fragment to spare.
    SparesAtCommit,
    /// A shard settles moves only when no row has a fragment away.
    SettleWaits,
    /// Moves end only after the shard has settled them, not when it has nothing away at some time.
    SettlesFirst,
    /// The end of moves counts only if the shard has settled all moves that there are.
    EndNamesMoves,
    /// A slot counts as rebuilt only after the shard has looked through its rows for this generation.
    RebuiltAfterSearch,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy)]
pub struct SlotMove {
    /// Generations in which disks that serve are emptied; those after a loss come on top.
    pub changes: u8,
    /// Requests to empty a disk. It can always be taken back.
    pub requests: u8,
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// A slot that has moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Moved {
    /// The slot.
    pub slot: u8,
    /// The generation from which on its fragments are on the next disk.
    pub since: u8,
    /// The disk from which it is being copied; none where that was lost, or is empty.
    pub from: Option<u8>,
    /// The move has ended: the next disk has what belongs there.
    pub settled: bool,
}

/// A placement group as the map has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Group {
    /// Counts up with each change.
    pub generation: u8,
    /// The disk of each slot.
    pub disks: Vec<u8>,
    /// The slots that have moved.
    pub moved: Vec<Moved>,
}

/// What the map says of disks, a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Disks {
    /// Gone for good, with all that they had.
    pub lost: u32,
    /// To be emptied.
    pub leaving: u32,
}

/// What a shard knows of the moves in a placement group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Known {
    /// The group's generation then; 0 before the shard has heard of any.
    pub generation: u8,
    /// The slots that had moved. They name no earlier disks once the shard has settled these moves.
    pub moved: Vec<Moved>,
}

/// How a row refers to a stripe. Its fragments are named by their slots, a bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Row {
    /// The slots in which the stripe has fragments.
    pub stored: u32,
    /// The generation that the bits below are of.
    pub generation: u8,
    /// Fragments that are missing.
    pub missing: u32,
    /// Fragments that are on the disk before.
    pub away: u32,
}

/// Where a fragment is, as far as moves of its slot tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Present,
    Earlier(u8),
    Lost,
}

/// What a gateway or a worker has read of the map.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Seen {
    generation: u8,
    disks: Vec<u8>,
}

/// The stripe's gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Writer {
    #[default]
    Idle,
    /// Knows where to write.
    Aims(Seen),
    /// Has written by the map of this generation, and left these fragments out.
    Wrote {
        generation: u8,
        missing: u32,
    },
    Done,
}

/// The worker that writes what is missing or away.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Filler {
    #[default]
    Idle,
    /// Knows where fragments belong.
    Aims(Seen),
    /// These fragments are durable; the shard does not know it yet.
    Wrote { generation: u8, fragments: u32 },
}

/// The map, the shard, the disks, and who is at work.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    group: Group,
    disks: Disks,
    /// Disks that were emptied and taken away.
    retired: u32,
    requests: u8,
    known: Known,
    /// The shard has yet to look through its rows.
    searches: bool,
    row: Option<Row>,
    /// The fragments on each disk.
    held: [u32; DISKS as usize],
    writer: Writer,
    filler: Filler,
    /// The fragment that may go has gone.
    is_spent: bool,
}

/// What can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A disk is lost for good.
    Fail(u8),
    /// An operator has a disk emptied.
    Empty(u8),
    /// An operator takes it back.
    TakeBack(u8),
    /// The system group gives the slots of lost and leaving disks to others.
    Replace,
    /// The same where no other disk is free than the source of a slot.
    Return,
    /// The system group notes that a slot is rebuilt.
    SettleRebuilt(u8),
    /// The shard learns which slots have moved.
    Learn,
    /// The shard looks through its rows.
    Search,
    /// The shard confirms that it has nothing left to copy, and counts on no earlier disk from then on.
    Settle,
    /// The system group notes that moves have ended, and retires emptied disks.
    End,
    /// The gateway reads the map.
    Aim,
    /// Its fragments are durable.
    Write,
    /// All but one are, and it does without that.
    LeaveOut,
    /// Its commit arrives at the shard.
    Commit,
    /// A worker reads the map.
    AimFillIn,
    /// It reads the row, and writes these of the fragments that it lacks.
    WriteFillIn(u32),
    /// Its report arrives at the shard.
    CommitFillIn,
    /// The worker dies.
    StopFillIn,
}

fn has_bit(bits: u32, number: u8) -> bool {
    bits >> number & 1 == 1
}

/// Forgets the earlier disks that `is_over` names. Of moves of a slot that follow one another without one, the last tells
/// all.
fn forget_sources(moved: &mut Vec<Moved>, is_over: impl Fn(u8) -> bool) {
    moved.sort_by_key(|one| (one.slot, one.since));
    moved.iter_mut().for_each(|one| one.from = one.from.filter(|disk| !is_over(*disk)));
    moved.dedup_by(|later, earlier| {
        let is_one = later.slot == earlier.slot && later.from.is_none() && earlier.from.is_none();
        if is_one {
            *earlier = Moved { settled: earlier.settled && later.settled, ..*later };
        }
        is_one
    });
}

impl Known {
    /// Takes note that the earlier disks of slots don't count any more.
    pub fn settle(&mut self) {
        self.moved.iter_mut().for_each(|moved| moved.from = None);
    }
}

impl SlotMove {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    /// Returns whether a disk may get a slot of a group. `lost` has a bit for each lost disk.
    pub fn may_take(&self, group: &Group, slot: u8, disk: u8, lost: u32) -> bool {
        let is_source = |moved: &Moved| moved.from == Some(disk) && moved.slot != slot && self.has(Guard::OwnDisk);
        let is_rebuilt = has_bit(lost, group.disks[usize::from(slot)]);
        !group.disks.contains(&disk) && (is_rebuilt || !group.moved.iter().any(is_source))
    }

    /// Gives the slots of lost and leaving disks to those that `choose` names, given the group so far and the slot. Returns
    /// the group as it is where nothing changes.
    pub fn replace(&self, group: &Group, disks: Disks, mut choose: impl FnMut(&Group, u8) -> Option<u8>) -> Group {
        let mut next = Group { generation: group.generation + 1, ..group.clone() };
        forget_sources(&mut next.moved, |disk| has_bit(disks.lost, disk));
        for (slot, before) in (0..).zip(group.disks.iter().copied()) {
            let is_lost = has_bit(disks.lost, before);
            let of_slot = || next.moved.iter().filter(|moved| moved.slot == slot);
            let is_copied = of_slot().all(|moved| moved.from.is_none()) || !self.has(Guard::CopiedFirst);
            let is_rebuilt =
                of_slot().all(|moved| moved.from.is_some() || moved.settled) || !self.has(Guard::RebuiltFirst);
            let may_leave = has_bit(disks.leaving, before) && is_copied && is_rebuilt;
            if !is_lost && !may_leave {
                continue;
            }
            let Some(disk) = choose(&next, slot) else { continue };
            next.disks[usize::from(slot)] = disk;
            if !self.has(Guard::KeepsSource) {
                next.moved.retain(|moved| moved.slot != slot);
            }
            let from = (!is_lost).then_some(before);
            next.moved.push(Moved { slot, since: next.generation, from, settled: false });
        }
        forget_sources(&mut next.moved, |_| false);
        match next.disks == group.disks && next.moved == group.moved {
            true => group.clone(),
            false => next,
        }
    }

    /// Ends the moves of a group: its disks have all that belongs there.
    pub fn end(&self, group: &Group) -> Group {
        let mut next = group.clone();
        next.moved.iter_mut().for_each(|moved| moved.settled = true);
        forget_sources(&mut next.moved, |_| true);
        next
    }

    /// Settles the moves after a loss of these slots, a bit for each.
    pub fn settle_rebuilt(&self, group: &Group, slots: u32) -> Group {
        let mut next = group.clone();
        next.moved.iter_mut().for_each(|moved| moved.settled |= moved.from.is_none() && has_bit(slots, moved.slot));
        next
    }

    fn is_rebuilt(&self, state: &State, slot: u8) -> bool {
        let has_searched = state.known.generation == state.group.generation && !state.searches;
        (has_searched || !self.has(Guard::RebuiltAfterSearch))
            && state.row.is_none_or(|row| !has_bit(row.missing, slot))
            && self.settle_rebuilt(&state.group, 1 << slot) != state.group
    }

    /// Returns where the fragment of a slot is, given the slots that have moved.
    fn place(&self, moved: &[Moved], row: &Row, slot: u8) -> Place {
        let mut moves = moved.iter().filter(|moved| moved.slot == slot);
        if has_bit(row.away, slot) {
            return moves.find_map(|moved| moved.from).map_or(Place::Lost, Place::Earlier);
        }
        let first = moves.filter(|moved| moved.since > row.generation).min_by_key(|moved| moved.since);
        first.map_or(Place::Present, |moved| moved.from.map_or(Place::Lost, Place::Earlier))
    }

    /// Returns how a row must refer to a stripe since slots have moved, whether its code bears that or not.
    fn catch_up(&self, moved: &[Moved], row: Row) -> Row {
        let (mut missing, mut away) = (row.missing, 0);
        for slot in (0..32).filter(|slot| has_bit(row.stored & !row.missing, *slot)) {
            match self.place(moved, &row, slot) {
                Place::Present => {}
                Place::Earlier(_) => away |= 1 << slot,
                Place::Lost => missing |= 1 << slot,
            }
        }
        let generation = moved.iter().map(|moved| moved.since).fold(row.generation, u8::max);
        Row { generation, missing, away, ..row }
    }

    /// Returns how a shard must refer to a stripe that it has, since slots have moved. None where more fragments are gone than
    /// its code bears, `parity` of them: its row stays as it is.
    pub fn judge(&self, moved: &[Moved], row: Row, parity: u32) -> Option<Row> {
        let after = self.catch_up(moved, row);
        let is_later = |moved: &Moved| moved.since > row.generation && has_bit(row.stored, moved.slot);
        if !moved.iter().any(is_later) && after.away == row.away {
            return Some(row);
        }
        (after.missing.count_ones() <= parity).then_some(after)
    }

    /// Returns how a shard must refer to a new stripe. None where fragments went with moves, and the code bears no further
    /// loss: the commit is refused.
    pub fn commit(&self, moved: &[Moved], row: Row, parity: u32) -> Option<Row> {
        let after = self.judge(moved, row, parity)?;
        let has_spare = after.missing == row.missing || after.missing.count_ones() < parity;
        (has_spare || !self.has(Guard::SparesAtCommit)).then_some(after)
    }

    /// Returns a row after fragments were filled in that a worker has placed by this generation. It stays as it is where more
    /// fragments would be gone than its code bears.
    pub fn fill_in(&self, known: &Known, row: Row, parity: u32, fragments: u32, generation: u8) -> Row {
        let is_late = |moved: &&Moved| moved.since > generation && self.has(Guard::FillInNamesGeneration);
        let mut late = known.moved.iter().filter(is_late).fold(0, |bits, moved| bits | 1 << moved.slot);
        if generation < row.generation && known.generation < row.generation && self.has(Guard::UnknownCountsAsMoved) {
            late = u32::MAX;
        }
        let after = self.catch_up(&known.moved, row);
        let left = |bits: u32| bits & !(fragments & !late);
        let after = Row { missing: left(after.missing), away: left(after.away), ..after };
        if after.missing.count_ones() <= parity { after } else { row }
    }

    /// The system group's next change of the group. Of several disks that may take a slot the first one does: one that was
    /// taken back, and still has old fragments, comes before a new one.
    fn next_group(&self, state: &State, action: Action) -> Group {
        let barred = state.gone() | state.disks.leaving;
        self.replace(&state.group, state.disks, |group, slot| {
            let is_source = |disk| group.moved.iter().any(|moved| moved.slot == slot && moved.from == Some(disk));
            let mut free = (0..DISKS).filter(|disk| is_source(*disk) == (action == Action::Return));
            free.find(|disk| !has_bit(barred, *disk) && self.may_take(group, slot, *disk, state.disks.lost))
        })
    }

    fn can_replace(&self, state: &State, action: Action) -> bool {
        let is_lost = state.group.disks.iter().any(|disk| has_bit(state.disks.lost, *disk));
        (state.group.generation <= self.changes || is_lost) && self.next_group(state, action) != state.group
    }

    /// Whether the shard counts on earlier disks, and does not need them any more.
    fn can_settle(&self, state: &State) -> bool {
        !state.searches && state.known.moved.iter().any(|moved| moved.from.is_some()) && self.is_copied(state)
    }

    fn is_copied(&self, state: &State) -> bool {
        state.row.is_none_or(|row| row.away == 0) || !self.has(Guard::SettleWaits)
    }

    /// Whether somebody waits for the end of moves, and it can come now.
    fn can_end(&self, state: &State) -> bool {
        let is_awaited = state.emptied() != 0 || state.group.moved.iter().any(|moved| !moved.settled);
        let is_known = state.known.generation >= state.group.generation || !self.has(Guard::EndNamesMoves);
        let is_settled = match self.has(Guard::SettlesFirst) {
            true => state.known.moved.iter().all(|moved| moved.from.is_none()),
            false => self.is_copied(state),
        };
        is_awaited && is_known && !state.searches && is_settled
    }

    /// Returns the disk on which readers look for a fragment; none where they know that there is none.
    fn reads_from(&self, state: &State, row: &Row, slot: u8) -> Option<u8> {
        match self.place(&state.group.moved, row, slot) {
            _ if has_bit(row.missing, slot) => None,
            Place::Present => Some(state.group.disks[usize::from(slot)]),
            Place::Earlier(disk) => Some(disk),
            Place::Lost => None,
        }
    }
}

impl State {
    fn seen(&self) -> Seen {
        Seen { generation: self.group.generation, disks: self.group.disks.clone() }
    }

    /// Disks that don't answer any more.
    fn gone(&self) -> u32 {
        self.disks.lost | self.retired
    }

    /// Disks that are to be emptied and have no slot any more.
    fn emptied(&self) -> u32 {
        self.group.disks.iter().fold(self.disks.leaving & !self.gone(), |bits, disk| bits & !(1 << disk))
    }

    fn has_fragment(&self, disk: u8, slot: u8) -> bool {
        has_bit(self.held[usize::from(disk)], slot)
    }

    /// Whether a worker can write these fragments by its map: their disks answer, and there is any other to rebuild from.
    fn can_fill_in(&self, seen: &Seen, fragments: u32) -> bool {
        let mut disks = (0..).zip(&seen.disks).filter(|(slot, _)| has_bit(fragments, *slot));
        disks.all(|(_, disk)| !has_bit(self.gone(), *disk)) && self.held.iter().any(|held| *held != 0)
    }

    /// Whether each fragment is on the disk where it belongs now, and the row says so.
    fn is_whole(&self) -> bool {
        let is_there = |(slot, disk): (u8, &u8)| self.has_fragment(*disk, slot);
        self.row.is_some_and(|row| row.missing | row.away == 0) && (0..).zip(&self.group.disks).all(is_there)
    }
}

impl Protocol for SlotMove {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State {
            group: Group { generation: 1, disks: vec![0, 1], moved: Vec::new() },
            disks: Disks::default(),
            retired: 0,
            requests: self.requests,
            known: Known { generation: 1, moved: Vec::new() },
            searches: false,
            row: None,
            held: [0; DISKS as usize],
            writer: Writer::Idle,
            filler: Filler::Idle,
            is_spent: false,
        }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let there = (0..DISKS).filter(|disk| !has_bit(state.gone(), *disk));
        let mut actions = Vec::new();
        for disk in there {
            match has_bit(state.disks.leaving, disk) {
                true => actions.push(Action::TakeBack(disk)),
                false => actions.extend((state.requests > 0).then_some(Action::Empty(disk))),
            }
            actions.extend((!state.is_spent).then_some(Action::Fail(disk)));
        }
        let may = [
            (Action::Replace, self.can_replace(state, Action::Replace)),
            (Action::Return, self.can_replace(state, Action::Return)),
            (Action::SettleRebuilt(0), self.is_rebuilt(state, 0)),
            (Action::SettleRebuilt(1), self.is_rebuilt(state, 1)),
            (Action::Learn, state.known.generation < state.group.generation),
            (Action::Search, state.searches),
            (Action::Settle, self.can_settle(state)),
            (Action::End, self.can_end(state)),
        ];
        actions.extend(may.into_iter().filter(|(_, can)| *can).map(|(action, _)| action));
        let reaches = |seen: &Seen| seen.disks.iter().all(|disk| !has_bit(state.gone(), *disk));
        match &state.writer {
            Writer::Idle => actions.push(Action::Aim),
            Writer::Aims(seen) if !reaches(seen) => actions.push(Action::Aim),
            Writer::Aims(_) if state.is_spent => actions.push(Action::Write),
            Writer::Aims(_) => actions.extend([Action::Write, Action::LeaveOut]),
            Writer::Wrote { .. } => actions.push(Action::Commit),
            Writer::Done => {}
        }
        let lacks = state.row.map_or(0, |row| row.missing | row.away);
        match &state.filler {
            Filler::Idle if state.row.is_none() || lacks != 0 => actions.push(Action::AimFillIn),
            Filler::Idle => {}
            Filler::Aims(seen) => {
                let written = (1..=lacks).filter(|fragments| fragments & !lacks == 0);
                actions
                    .extend(written.filter(|fragments| state.can_fill_in(seen, *fragments)).map(Action::WriteFillIn));
                actions.push(Action::StopFillIn);
            }
            Filler::Wrote { .. } => actions.extend([Action::CommitFillIn, Action::StopFillIn]),
        }
        actions
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Fail(disk) => {
                state.disks.lost |= 1 << disk;
                state.held[usize::from(disk)] = 0;
                state.is_spent = true;
            }
            Action::Empty(disk) => {
                state.disks.leaving |= 1 << disk;
                state.requests -= 1;
            }
            Action::TakeBack(disk) => state.disks.leaving &= !(1 << disk),
            Action::Replace | Action::Return => state.group = self.next_group(state, action),
            Action::SettleRebuilt(slot) => state.group = self.settle_rebuilt(&state.group, 1 << slot),
            Action::Learn => {
                state.known = Known { generation: state.group.generation, moved: state.group.moved.clone() };
                state.searches = state.row.is_some() && self.has(Guard::SearchesRows);
            }
            Action::Search => {
                state.searches = false;
                state.row = state.row.map(|row| self.judge(&state.known.moved, row, PARITY).unwrap_or(row));
            }
            Action::Settle => state.known.settle(),
            Action::End => {
                let emptied = state.emptied();
                state.retired |= emptied;
                (0..DISKS).filter(|disk| has_bit(emptied, *disk)).for_each(|disk| state.held[usize::from(disk)] = 0);
                state.group = self.end(&state.group);
            }
            Action::Aim | Action::Write | Action::LeaveOut | Action::Commit => self.step_writer(state, action),
            Action::AimFillIn | Action::WriteFillIn(_) | Action::CommitFillIn | Action::StopFillIn => {
                self.step_filler(state, action);
            }
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        // What readers see does not depend on the rule that is left out, but for where they look.
        const WHOLE: SlotMove = SlotMove { changes: 0, requests: 0, without: None };
        vec![
            Property::always("a fragment that a row counts on is on some disk, unless that was lost", |state| {
                let Some(row) = state.row else { return true };
                (0..).zip(&state.group.disks).all(|(slot, present)| {
                    let expected = WHOLE.reads_from(state, &row, slot);
                    let is_there = |disk| has_bit(state.gone(), disk) || state.has_fragment(disk, slot);
                    expected.is_none_or(|disk| is_there(disk) || state.has_fragment(*present, slot))
                })
            }),
            Property::always("a shard counts on no disk that the map has forgotten", |state| {
                let Some(row) = state.row else { return true };
                let is_told = state.known.generation == state.group.generation && !state.searches;
                let is_source = |slot| matches!(WHOLE.place(&state.group.moved, &row, slot), Place::Earlier(_));
                !is_told || (0..state.group.disks.len() as u8).all(|slot| !has_bit(row.away, slot) || is_source(slot))
            }),
            Property::always("a stripe can be read while one fragment is gone", |state| {
                let Some(row) = state.row else { return true };
                let is_read =
                    |slot| WHOLE.reads_from(state, &row, slot).is_some_and(|disk| state.has_fragment(disk, slot));
                (0..state.group.disks.len() as u8).any(is_read)
            }),
            Property::always_possible("a stripe can become whole on the disks that its group has", State::is_whole),
            Property::always("a settled slot has its fragment, or the row says that it is owed", |state| {
                let is_settled = |slot| state.group.moved.iter().all(|moved| moved.slot != slot || moved.settled);
                let is_told =
                    |row: &Row, slot| has_bit(row.missing, slot) || WHOLE.reads_from(state, row, slot).is_some();
                state.row.is_none_or(|row| (0..2).all(|slot| !is_settled(slot) || is_told(&row, slot)))
            }),
            Property::sometimes("a slot has returned to its source, and its stripe is whole", |state| {
                let has_returned = |moved: &Moved| moved.from == Some(state.group.disks[usize::from(moved.slot)]);
                state.group.moved.iter().any(has_returned) && state.is_whole()
            }),
            Property::sometimes("a fragment is away", |state| state.row.is_some_and(|row| row.away != 0)),
            Property::sometimes("an emptied disk is retired, and its stripe whole", |state| {
                state.retired != 0 && state.is_whole()
            }),
        ]
    }
}

impl SlotMove {
    fn step_writer(&self, state: &mut State, action: Action) {
        let writer = std::mem::take(&mut state.writer);
        state.writer = match (action, writer) {
            (Action::Aim, _) => Writer::Aims(state.seen()),
            (Action::Write | Action::LeaveOut, Writer::Aims(seen)) => {
                let missing = if action == Action::LeaveOut { 1 } else { 0 };
                for (slot, disk) in (0..).zip(&seen.disks).filter(|(slot, _)| !has_bit(missing, *slot)) {
                    state.held[usize::from(*disk)] |= 1 << slot;
                }
                state.is_spent |= missing != 0;
                Writer::Wrote { generation: seen.generation, missing }
            }
            (Action::Commit, Writer::Wrote { generation, missing }) => {
                let row = Row { stored: 0b11, generation, missing, away: 0 };
                state.row = match self.has(Guard::MarksAtCommit) {
                    true => self.commit(&state.known.moved, row, PARITY),
                    false => Some(row),
                };
                // A refused stripe is written again.
                if state.row.is_some() { Writer::Done } else { Writer::Idle }
            }
            (_, writer) => writer,
        };
    }

    fn step_filler(&self, state: &mut State, action: Action) {
        let filler = std::mem::take(&mut state.filler);
        state.filler = match (action, filler, state.row) {
            (Action::AimFillIn, ..) => Filler::Aims(state.seen()),
            (Action::WriteFillIn(fragments), Filler::Aims(seen), _) => {
                for (slot, disk) in (0..).zip(&seen.disks).filter(|(slot, _)| has_bit(fragments, *slot)) {
                    state.held[usize::from(*disk)] |= 1 << slot;
                }
                Filler::Wrote { generation: seen.generation, fragments }
            }
            (Action::CommitFillIn, Filler::Wrote { generation, fragments }, Some(row)) => {
                state.row = Some(self.fill_in(&state.known, row, PARITY, fragments, generation));
                Filler::Idle
            }
            _ => Filler::Idle,
        };
    }
}
