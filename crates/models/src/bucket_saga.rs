//! A model of the creation and deletion of a bucket, across the system group (group 0) and the object shards.
//!
//! A change of a bucket has a number from group 0, and steps in every shard. The model has no gateways or jobs, only
//! the replies that they have received: once a step's preconditions are known, it may be sent now, later, again, or
//! after later steps. That covers any number of gateways that work on one change and pause in between. If all of them
//! have died, a job continues.
//!
//! The model has one bucket name, two shards, and one key in each. `crates/client/src/bucket/saga.rs` sends the steps,
//! `crates/state/src/bucket/names_and_tokens.rs` and `open_buckets.rs` beside it decide them, and
//! `crates/state/src/tests/models/bucket_saga.rs` checks them against the model.

use crate::explorer::{Property, Protocol};

/// Object shards.
pub const SHARDS: usize = 2;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A shard refuses to open a bucket for a change that is older than the last one there.
    LateOpenRefused,
    /// A shard refuses to close a bucket for a change that is older than the last one there.
    LateCloseRefused,
    /// Group 0 refuses to finish a change that another one has overtaken.
    LateFinishRefused,
    /// A shard closes a bucket only where no object is left.
    EmptyFirst,
    /// A bucket is shown when every shard has opened it.
    OpenEverywhere,
    /// A bucket's row goes when every shard has closed it.
    ClosedEverywhere,
    /// A deletion that turns round is a new change.
    TurningIsNew,
    /// A job takes up what was left half-way.
    JobResumes,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy)]
pub struct BucketSaga {
    /// Buckets that are created under the name.
    pub creations: usize,
    /// Deletions that are begun.
    pub deletions: usize,
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// How far a bucket's row has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// Being created.
    Opening,
    /// There for everybody.
    Active,
    /// Being deleted.
    Closing,
    /// A deletion has found objects, and turns round.
    Reopening,
}

/// Group 0's row of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Row {
    /// The bucket that has the name; buckets are numbered in the order of their creation.
    pub bucket: usize,
    /// How far it has come.
    pub stage: Stage,
    /// The latest change.
    pub change: usize,
}

/// A change, and what the shards have answered to its steps, whoever asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Change {
    /// Whose change it is.
    pub bucket: usize,
    /// Shards open the bucket for it.
    pub opens: bool,
    /// Shards close the bucket for it.
    pub closes: bool,
    /// The shards that have opened it.
    opened: [bool; SHARDS],
    /// The shards that have closed it.
    closed: [bool; SHARDS],
    /// A shard has refused to close: it has objects.
    found_objects: bool,
}

/// A bucket in one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Place {
    /// Whether the shard serves it.
    pub open: bool,
    /// The last change that opened or closed it here, counted from 1; 0 before the first.
    pub change: usize,
    /// An acknowledged object is here.
    pub object: bool,
}

/// Group 0, the shards, and what has been told.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// Group 0's row of the name.
    pub row: Option<Row>,
    /// All changes so far. The first has the number 1.
    pub changes: Vec<Change>,
    /// Each bucket in each shard.
    pub buckets: Vec<[Place; SHARDS]>,
    deletions: usize,
    /// Everybody who was at work on the change has died.
    abandoned: bool,
}

/// A step that reaches group 0 or a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Somebody creates a bucket of the name.
    Create,
    /// Somebody deletes the bucket.
    BeginDelete {
        /// The bucket.
        bucket: usize,
    },
    /// A shard is told to open the bucket of a change.
    Open {
        /// The change.
        change: usize,
        /// The shard.
        shard: usize,
    },
    /// A shard is told to close it.
    Close {
        /// The change.
        change: usize,
        /// The shard.
        shard: usize,
    },
    /// Group 0 is told that all shards have opened it.
    Activate {
        /// The change.
        change: usize,
    },
    /// Group 0 is told that all shards have closed it.
    Remove {
        /// The change.
        change: usize,
    },
    /// Group 0 is told that a shard has objects.
    Reopen {
        /// The change.
        change: usize,
    },
    /// Everybody who is at work on the latest change dies.
    Crash,
    /// A job finds the bucket half-way, and goes on.
    Resume,
    /// An object is written by a gateway that has seen the bucket active, however long ago.
    Put {
        /// The bucket.
        bucket: usize,
        /// The shard.
        shard: usize,
    },
    /// The object is deleted.
    DeleteObject {
        /// The bucket.
        bucket: usize,
        /// The shard.
        shard: usize,
    },
}

/// What group 0 or a shard answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// Done.
    Done,
    /// The bucket's row as it is now.
    Row(Row),
    /// The name is taken.
    Taken,
    /// There is no such bucket, or it is closed.
    NoBucket,
    /// A later change has overtaken the step.
    Overtaken,
    /// Objects are left.
    NotEmpty,
    /// The step does not fit the row.
    Unfit,
}

impl BucketSaga {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    /// Decides a step.
    pub fn decide(&self, state: &mut State, action: Action) -> Answer {
        match action {
            Action::Create => create(state),
            Action::BeginDelete { bucket } => begin_delete(state, bucket),
            Action::Open { change, shard } => self.open(state, change, shard),
            Action::Close { change, shard } => self.close(state, change, shard),
            Action::Activate { change } | Action::Remove { change } | Action::Reopen { change } => {
                match state.row.filter(|row| row.bucket == state.changes[change - 1].bucket) {
                    None => Answer::NoBucket,
                    Some(row) if row.change != change && self.has(Guard::LateFinishRefused) => Answer::Overtaken,
                    Some(row) => self.finish(state, action, row),
                }
            }
            Action::Crash | Action::Resume => {
                state.abandoned = action == Action::Crash;
                Answer::Done
            }
            Action::Put { bucket, shard } => set_object(&mut state.buckets[bucket][shard], true),
            Action::DeleteObject { bucket, shard } => set_object(&mut state.buckets[bucket][shard], false),
        }
    }

    fn open(&self, state: &mut State, change: usize, shard: usize) -> Answer {
        let place = &mut state.buckets[state.changes[change - 1].bucket][shard];
        if change < place.change && self.has(Guard::LateOpenRefused) {
            return Answer::Overtaken;
        }
        (place.open, place.change) = (true, change);
        state.changes[change - 1].opened[shard] = true;
        Answer::Done
    }

    fn close(&self, state: &mut State, change: usize, shard: usize) -> Answer {
        let place = &mut state.buckets[state.changes[change - 1].bucket][shard];
        if change < place.change && self.has(Guard::LateCloseRefused) {
            return Answer::Overtaken;
        }
        if place.open && place.object && self.has(Guard::EmptyFirst) {
            state.changes[change - 1].found_objects = true;
            return Answer::NotEmpty;
        }
        (place.open, place.change) = (false, change);
        state.changes[change - 1].closed[shard] = true;
        Answer::Done
    }

    /// Takes a bucket's row on, or away.
    fn finish(&self, state: &mut State, action: Action, row: Row) -> Answer {
        let next = match (action, row.stage) {
            (Action::Activate { .. }, Stage::Closing) => return Answer::NoBucket,
            (Action::Activate { .. }, _) => Row { stage: Stage::Active, ..row },
            (Action::Remove { .. }, Stage::Closing) => {
                state.row = None;
                return Answer::Done;
            }
            (Action::Reopen { .. }, Stage::Reopening) => row,
            (Action::Reopen { .. }, Stage::Closing) if self.has(Guard::TurningIsNew) => {
                Row { stage: Stage::Reopening, change: begin(state, row.bucket, true), ..row }
            }
            (Action::Reopen { .. }, Stage::Closing) => {
                state.changes[row.change - 1].opens = true;
                Row { stage: Stage::Reopening, ..row }
            }
            _ => return Answer::Unfit,
        };
        state.row = Some(next);
        Answer::Row(next)
    }
}

/// Writes or deletes the object of an open bucket.
fn set_object(place: &mut Place, object: bool) -> Answer {
    if !place.open {
        return Answer::NoBucket;
    }
    place.object = object;
    Answer::Done
}

/// Numbers a change that begins.
fn begin(state: &mut State, bucket: usize, opens: bool) -> usize {
    let (opened, closed) = ([false; SHARDS], [false; SHARDS]);
    state.changes.push(Change { bucket, opens, closes: !opens, opened, closed, found_objects: false });
    state.changes.len()
}

fn create(state: &mut State) -> Answer {
    if let Some(row) = state.row {
        // Whoever finds a creation half-way may go on with it.
        return if row.stage == Stage::Opening { Answer::Row(row) } else { Answer::Taken };
    }
    let bucket = state.buckets.len();
    state.buckets.push(Default::default());
    let row = Row { bucket, stage: Stage::Opening, change: begin(state, bucket, true) };
    state.row = Some(row);
    Answer::Row(row)
}

fn begin_delete(state: &mut State, bucket: usize) -> Answer {
    let Some(row) = state.row.filter(|row| row.bucket == bucket) else { return Answer::NoBucket };
    match row.stage {
        Stage::Opening => Answer::NoBucket,
        // Any number of gateways share one deletion.
        Stage::Closing | Stage::Reopening => Answer::Row(row),
        Stage::Active => {
            state.deletions += 1;
            let row = Row { stage: Stage::Closing, change: begin(state, bucket, false), ..row };
            state.row = Some(row);
            Answer::Row(row)
        }
    }
}

impl Protocol for BucketSaga {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        if state.abandoned {
            return self.has(Guard::JobResumes).then_some(Action::Resume).into_iter().collect();
        }
        let mut actions = Vec::new();
        if state.row.is_some_and(|row| row.stage != Stage::Active) {
            actions.push(Action::Crash);
        }
        if state.buckets.len() < self.creations || state.row.is_some() {
            actions.push(Action::Create);
        }
        for bucket in 0..state.buckets.len() {
            let active = state.row.is_some_and(|row| row.bucket == bucket && row.stage == Stage::Active);
            // A bucket that was deleted has been active.
            let seen = active || was_deleted(state, bucket);
            if seen && (state.deletions < self.deletions || !active) {
                actions.push(Action::BeginDelete { bucket });
            }
            for shard in (0..SHARDS).filter(|_| seen) {
                actions.extend([Action::Put { bucket, shard }, Action::DeleteObject { bucket, shard }]);
            }
        }
        for (at, known) in state.changes.iter().enumerate() {
            let change = at + 1;
            let done = |shards: [bool; SHARDS], everywhere: Guard| match self.has(everywhere) {
                true => shards == [true; SHARDS],
                false => shards.contains(&true),
            };
            if known.opens {
                actions.extend((0..SHARDS).map(|shard| Action::Open { change, shard }));
                actions.extend(done(known.opened, Guard::OpenEverywhere).then_some(Action::Activate { change }));
            }
            if known.closes {
                actions.extend((0..SHARDS).map(|shard| Action::Close { change, shard }));
                actions.extend(done(known.closed, Guard::ClosedEverywhere).then_some(Action::Remove { change }));
                actions.extend(known.found_objects.then_some(Action::Reopen { change }));
            }
        }
        actions
    }

    fn step(&self, state: &mut State, action: Action) {
        self.decide(state, action);
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("an active bucket is open in every shard", |state| {
                let active = state.row.filter(|row| row.stage == Stage::Active);
                active.is_none_or(|row| state.buckets[row.bucket].iter().all(|place| place.open))
            }),
            Property::always("a removed bucket is open in no shard", |state| {
                removed(state).all(|places| places.iter().all(|place| !place.open))
            }),
            Property::always("a removed bucket has no acknowledged object", |state| {
                removed(state).all(|places| places.iter().all(|place| !place.object))
            }),
            Property::always("an acknowledged object can be read", |state| {
                state.buckets.iter().flatten().all(|place| place.open || !place.object)
            }),
            Property::always_possible("a change that was begun can be finished", |state| {
                state.row.is_none_or(|row| row.stage == Stage::Active)
            }),
            Property::sometimes("a deletion finds an object and turns round", |state| {
                state.row.is_some_and(|row| row.stage == Stage::Active && was_deleted(state, row.bucket))
            }),
            Property::sometimes("a name gets a second bucket", |state| {
                state.row.is_some_and(|row| row.bucket == 1 && row.stage == Stage::Active)
            }),
        ]
    }
}

/// Whether a deletion of the bucket was begun.
fn was_deleted(state: &State, bucket: usize) -> bool {
    state.changes.iter().any(|change| change.bucket == bucket && change.closes)
}

/// The buckets whose row has gone, in their shards.
fn removed(state: &State) -> impl Iterator<Item = &[Place; SHARDS]> {
    let named = state.row.map(|row| row.bucket);
    state.buckets.iter().enumerate().filter(move |(bucket, _)| Some(*bucket) != named).map(|(_, places)| places)
}
