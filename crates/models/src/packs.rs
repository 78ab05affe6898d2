//! A model of packs: the switch of objects to a pack, the release of its entries, its rewrite, and a split of the shard.
//!
//! It has two objects and two packs. A pack copies whatever the rows name when it is written, so the second pack is either a
//! rival of the first or its rewrite. A switch may be lost, be repeated, or arrive after its job has ended. The model proves
//! that rows and readers find their bytes, and that no entry stays for ever which no row names.

use crate::explorer::{Property, Protocol};

const OBJECTS: usize = 2;
const PACKS: usize = 2;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A switch whose row names its entry already has not lost.
    RepeatIsNotLost,
    /// A switch compares the row's place, not the id of the original stripe, which survives rewrites.
    ComparesPlaces,
    /// A switch that has lost queues the release of its entry.
    LostIsReleased,
    /// A shard refuses a switch for a key that a split has given away.
    RangeChecked,
    /// A release waits for the safe point, which readers hold back.
    WaitsForReaders,
    /// The deferred delete is finished only after the pack's row has the release.
    BitBeforeFinish,
    /// Only the last release deletes a pack.
    AllReleased,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy)]
pub struct Packs {
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// Where the bytes of an object are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Place {
    /// In the stripe of its first or second write.
    Stripe(u8),
    /// In its entry of a pack.
    Entry(usize),
}

/// A body's row, or a copy of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Row {
    place: Place,
    /// Which write its bytes are of. That is also the id of its original stripe.
    write: u8,
}

/// The entry of one object in one pack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Entry {
    /// The row that the pack has copied; absent if the object did not exist then.
    copied: Option<Row>,
    /// The job knows that a switch has decided it.
    is_decided: bool,
    /// A deferred delete names it.
    is_queued: bool,
    is_released: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Pack {
    is_written: bool,
    is_deleted: bool,
    entries: [Entry; OBJECTS],
    /// The late copy of its switch has arrived.
    has_had_late_switch: bool,
}

/// The rows, the packs and a reader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    rows: [Option<Row>; OBJECTS],
    packs: [Pack; PACKS],
    /// The second object is in a shard of its own.
    is_split: bool,
    /// The row of the first object, as a reader has it.
    reader: Option<Row>,
}

/// What can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A client replaces the first object.
    Overwrite,
    /// A client deletes an object.
    Delete(usize),
    /// A client begins to read the first object, or ends that.
    Read,
    /// The job writes a pack of what the rows name.
    Write(usize),
    /// The switch of a pack arrives at a shard. The job hears the outcome unless the reply is lost.
    Switch {
        /// The pack.
        pack: usize,
        /// The shard that had both objects is 0.
        shard: usize,
        /// Whether the reply arrives.
        is_heard: bool,
    },
    /// The collector has the pack's shard release an object's entry.
    Release(usize, usize),
    /// The collector finishes that deferred delete.
    Finish(usize, usize),
    /// The shard splits between the two objects.
    Split,
}

impl State {
    fn has_bytes(&self, object: usize, row: Row) -> bool {
        let Place::Entry(pack) = row.place else { return true };
        let pack = &self.packs[pack];
        !pack.is_deleted && pack.entries[object].copied.is_some_and(|copied| copied.write == row.write)
    }

    fn names(&self, pack: usize, object: usize) -> bool {
        self.rows[object].is_some_and(|row| row.place == Place::Entry(pack))
    }

    /// Returns the entries that were written, each with its pack and its object.
    fn entries(&self) -> impl Iterator<Item = (usize, usize, Entry)> {
        let all = (0..PACKS).flat_map(|pack| (0..OBJECTS).map(move |object| (pack, object)));
        all.map(|(pack, object)| (pack, object, self.packs[pack].entries[object])).filter(|it| it.2.copied.is_some())
    }

    /// Gives an object another row, and queues the release of the entry that it leaves.
    fn replace(&mut self, object: usize, new: Option<Row>) {
        if let Some(Row { place: Place::Entry(pack), .. }) = std::mem::replace(&mut self.rows[object], new) {
            self.packs[pack].entries[object].is_queued = true;
        }
    }
}

impl Pack {
    fn is_switched(&self) -> bool {
        self.entries.iter().all(|entry| entry.copied.is_none() || entry.is_decided)
    }
}

impl Packs {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    /// Decides one entry. `row` is the object's row as the shard sees it.
    fn switch_entry(&self, state: &mut State, pack: usize, object: usize, row: Option<Row>) {
        let Some(copied) = state.packs[pack].entries[object].copied else { return };
        let is_repeated = row.is_some_and(|row| row.place == Place::Entry(pack));
        let is_same = |row: Row| match self.has(Guard::ComparesPlaces) {
            true => row.place == copied.place,
            false => row.write == copied.write,
        };
        if is_repeated && self.has(Guard::RepeatIsNotLost) {
            return;
        }
        match row.filter(|row| !is_repeated && is_same(*row)) {
            Some(row) => state.replace(object, Some(Row { place: Place::Entry(pack), ..row })),
            None => state.packs[pack].entries[object].is_queued |= self.has(Guard::LostIsReleased),
        }
    }

    fn switch(&self, state: &mut State, pack: usize, shard: usize, is_heard: bool) {
        state.packs[pack].has_had_late_switch = state.packs[pack].is_switched();
        for object in 0..OBJECTS {
            let is_own = shard == if state.is_split { object } else { 0 };
            if is_own || !self.has(Guard::RangeChecked) {
                let row = state.rows[object].filter(|_| is_own);
                self.switch_entry(state, pack, object, row);
                state.packs[pack].entries[object].is_decided |= is_heard;
            }
        }
    }

    fn release(&self, pack: &mut Pack, object: usize) {
        pack.entries[object].is_released = true;
        let is_empty = pack.entries.iter().all(|entry| entry.copied.is_none() || entry.is_released);
        pack.is_deleted |= is_empty || !self.has(Guard::AllReleased);
    }
}

impl Protocol for Packs {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let rows = [Some(Row { place: Place::Stripe(0), write: 0 }); OBJECTS];
        State { rows, packs: Default::default(), is_split: false, reader: None }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = vec![Action::Read];
        actions.extend(state.rows[0].is_some_and(|row| row.write == 0).then_some(Action::Overwrite));
        actions.extend((0..OBJECTS).filter(|object| state.rows[*object].is_some()).map(Action::Delete));
        actions.extend((!state.is_split).then_some(Action::Split));
        let unwritten = state.packs.iter().position(|pack| !pack.is_written);
        actions.extend(unwritten.filter(|_| state.rows.iter().any(Option::is_some)).map(Action::Write));
        for pack in (0..PACKS).filter(|at| state.packs[*at].is_written && !state.packs[*at].has_had_late_switch) {
            for shard in 0..=usize::from(state.is_split) {
                actions.extend([true, false].map(|is_heard| Action::Switch { pack, shard, is_heard }));
            }
        }
        for (pack, object, entry) in state.entries().filter(|(.., entry)| entry.is_queued) {
            let is_held = object == 0 && state.reader.is_some_and(|row| row.place == Place::Entry(pack));
            if !is_held || !self.has(Guard::WaitsForReaders) {
                actions.push(Action::Release(pack, object));
                let may_finish = entry.is_released || !self.has(Guard::BitBeforeFinish);
                actions.extend(may_finish.then_some(Action::Finish(pack, object)));
            }
        }
        actions
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Overwrite => state.replace(0, Some(Row { place: Place::Stripe(1), write: 1 })),
            Action::Delete(object) => state.replace(object, None),
            Action::Read => state.reader = state.rows[0].filter(|_| state.reader.is_none()),
            Action::Write(pack) => {
                let entries = state.rows.map(|copied| Entry { copied, ..Entry::default() });
                state.packs[pack] = Pack { is_written: true, entries, ..Pack::default() };
            }
            Action::Switch { pack, shard, is_heard } => self.switch(state, pack, shard, is_heard),
            Action::Release(pack, object) => self.release(&mut state.packs[pack], object),
            Action::Finish(pack, object) => state.packs[pack].entries[object].is_queued = false,
            Action::Split => state.is_split = true,
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("a row finds its bytes", |state: &State| {
                (0..OBJECTS).all(|object| state.rows[object].is_none_or(|row| state.has_bytes(object, row)))
            }),
            Property::always("no row names a released entry", |state: &State| {
                state.entries().all(|(pack, object, entry)| !entry.is_released || !state.names(pack, object))
            }),
            Property::always("a reader finds its bytes", |state: &State| {
                state.reader.is_none_or(|row| state.has_bytes(0, row))
            }),
            Property::always_possible("no pack without members stays", |state: &State| {
                state.rows.iter().all(Option::is_none) && state.packs.iter().all(|it| it.is_deleted || !it.is_written)
            }),
            Property::sometimes("a pack is rewritten and deleted", |state: &State| {
                let is_rewrite = state.packs[1].entries[0].copied.is_some_and(|row| row.place == Place::Entry(0));
                is_rewrite && state.names(1, 0) && state.packs[0].is_deleted
            }),
        ]
    }
}
