//! A model of garbage collection, which decides when a stripe may be destroyed: writer fences, the safe point, readers'
//! holds, and the audit of orphans.
//!
//! A stripe that has lost its row waits in a deferred delete until the safe point has passed it. The safe point stays
//! behind the time by the retention period; a read that takes longer holds its stripe.
//!
//! A stripe that never got a row, because its gateway crashed, is found by an audit. A first audit condemns it, which
//! keeps it but makes it unreadable, and a second one by another method destroys or restores it. Only stripes of fenced
//! writers are audited: nobody can refer to them any more, unless a row does already.
//!
//! The model has one key with an upload, one reader, and two stripes, each of a writer of its own. The second one may be
//! a copy of the first, made by a repack. The first audit is trusted with nothing: it may condemn any stripe of a fenced
//! writer. Times are ages, counted in steps up to a bound, so time never ends. `crates/state/src/gc/queues.rs` has the
//! deferred deletes, `condemned.rs` beside it the audits; `safe_point.rs` safe point and holds. DESIGN.md says what the
//! model adds to it.

use crate::explorer::{Property, Protocol};

/// Steps of time by which the safe point stays behind group 0's time, at least.
const RETENTION: u8 = 2;
/// Steps by which the shard's clock is behind group 0's: as far as the bound lets it be.
const CLOCK_BOUND: u8 = 1;
/// Steps of time after which the lease of a silent gateway ends, and its holds with it.
const LEASE: u8 = 1;
/// Longest read.
const READ_MAX: u8 = 3;
/// Where ages are no longer told apart.
const AGE_MAX: u8 = READ_MAX + CLOCK_BOUND + 1;

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A shard refuses commits of fenced writers.
    Fence,
    /// A writer's stripes are audited when the shard has raised its fence, not when group 0 has closed the writer.
    FenceFirst,
    /// A condemned stripe is destroyed after a second audit.
    SecondAudit,
    /// An audit looks for references in the order in which they move: uploads, objects, deferred deletes.
    LooksAhead,
    /// A repack changes a row only where it still refers to the old stripe.
    RepackCompares,
    /// Deferred deletes wait for the safe point.
    SafePoint,
    /// Group 0 publishes the safe point with the holds of that moment, and what is held stays.
    HoldCounts,
    /// A read without a hold ends by the clock bound before the retention period does.
    ShortReadsEndEarly,
    /// A hold begins at the shard's time of the read, not at group 0's.
    HoldByShardTime,
    /// A hold is refused where the safe point has passed its beginning.
    HoldChecked,
    /// A reader without a valid lease breaks off.
    LeaseChecked,
    /// A gateway that renews its lease learns which holds have ended meanwhile.
    RenewalTells,
    /// Stripes without a row are looked for.
    OrphansAudited,
    /// A shard that splits hands its fence down.
    SplitInherits,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy, Default)]
pub struct Garbage {
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// What storage nodes have of a stripe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Kept {
    #[default]
    Unwritten,
    Whole,
    /// Kept, but unreadable; whether the second audit has looked half-way.
    Condemned {
        looked: bool,
    },
    Destroyed,
}

/// How a stripe gets its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// As the object.
    Object,
    /// As a part of the upload.
    Part,
    /// In place of the stripe that it is a copy of.
    Repack,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Commit {
    #[default]
    None,
    /// On its way, for as long as it likes.
    Sent(Purpose),
    Applied,
    Refused,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Stripe {
    kept: Kept,
    commit: Commit,
    /// The age of its deferred delete, by group 0's time.
    deferred: Option<u8>,
    /// Its bytes are those of the first stripe.
    copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Reader {
    stripe: usize,
    /// Since it read the row, by its own clock.
    age: u8,
    /// Group 0 has its hold.
    held: bool,
    /// Its gateway takes the hold for valid.
    trusts: bool,
    /// Since the gateway last renewed its lease.
    silent: u8,
    /// Its gateway watches the lease.
    checks: bool,
    /// How long its gateway reads without a hold.
    short_read_max: u8,
}

/// The shard, group 0, the storage nodes, and a reader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    stripes: [Stripe; 2],
    /// The stripe that the upload's part refers to.
    upload: Option<usize>,
    /// The stripe that the object refers to.
    object: Option<usize>,
    /// Contents that were deleted or replaced.
    replaced: [bool; 2],
    /// Group 0 has closed the writers below.
    closed: usize,
    /// The shard refuses commits of the writers below.
    fence: usize,
    split: bool,
    /// How far the published safe point is behind group 0's time.
    lag: u8,
    /// The stripe that was held when it was published.
    held: Option<usize>,
    reader: Option<Reader>,
}

/// What can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A writer has made its stripe durable and sends the commit.
    Write {
        /// The stripe, and its writer.
        stripe: usize,
        /// What the commit is for.
        purpose: Purpose,
    },
    /// The commit arrives at the shard.
    Commit {
        /// The stripe.
        stripe: usize,
    },
    /// The upload becomes the object.
    Complete,
    /// The upload is aborted.
    Abort,
    /// The object is deleted.
    Delete,
    /// Group 0 closes the next writer.
    CloseWriter,
    /// The shard raises its fence to the closed writers.
    RaiseFence,
    /// The shard splits, and the key belongs to the new one.
    Split,
    /// Time goes on.
    Tick,
    /// Group 0 publishes a new safe point.
    PublishSafePoint,
    /// Garbage collection carries a deferred delete out.
    Collect {
        /// The stripe.
        stripe: usize,
    },
    /// The first audit condemns a stripe, rightly or not.
    Condemn {
        /// The stripe.
        stripe: usize,
    },
    /// The second audit looks in the first place for a reference.
    Look {
        /// The stripe.
        stripe: usize,
    },
    /// It looks in the other places, and decides.
    LookAgain {
        /// The stripe.
        stripe: usize,
    },
    /// A gateway begins to read the object. Where the stripe is condemned, its row proves that wrong.
    StartRead,
    /// The gateway asks group 0 to hold the read.
    Hold,
    /// The gateway renews its lease.
    Renew,
    /// Group 0 lets a hold go whose lease or time has ended.
    DropHold,
    /// The read ends.
    EndRead,
}

impl Garbage {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn stripe_actions(&self, state: &State, at: usize) -> Vec<Action> {
        let Stripe { kept, commit, deferred, .. } = state.stripes[at];
        let mut actions = Vec::new();
        if kept == Kept::Unwritten {
            let repacks = at == 1 && state.object == Some(0);
            let purposes = [Some(Purpose::Object), Some(Purpose::Part), repacks.then_some(Purpose::Repack)];
            actions.extend(purposes.into_iter().flatten().map(|purpose| Action::Write { stripe: at, purpose }));
            return actions;
        }
        if matches!(commit, Commit::Sent(_)) {
            actions.push(Action::Commit { stripe: at });
        }
        let due = deferred.is_some_and(|age| age > state.lag || !self.has(Guard::SafePoint));
        if due && state.held != Some(at) {
            actions.push(Action::Collect { stripe: at });
        }
        let fenced = if self.has(Guard::FenceFirst) { state.fence } else { state.closed };
        match kept {
            Kept::Whole if at < fenced && self.has(Guard::OrphansAudited) => {
                actions.push(Action::Condemn { stripe: at })
            }
            Kept::Condemned { looked: false } => actions.push(Action::Look { stripe: at }),
            Kept::Condemned { looked: true } => actions.push(Action::LookAgain { stripe: at }),
            _ => {}
        }
        actions
    }

    fn reader_actions(&self, state: &State) -> Vec<Action> {
        let Some(reader) = state.reader else {
            return state.object.map(|_| Action::StartRead).into_iter().collect();
        };
        let mut actions = vec![Action::EndRead];
        let passed = self.held_age(&reader) > state.lag && self.has(Guard::HoldChecked);
        if !reader.held && reader.age <= READ_MAX && !passed {
            actions.push(Action::Hold);
        }
        if reader.trusts {
            actions.push(Action::Renew);
        }
        if reader.held && (reader.silent > LEASE || reader.age > READ_MAX) {
            actions.push(Action::DropHold);
        }
        actions
    }

    /// The age of a hold's beginning by group 0's time.
    fn held_age(&self, reader: &Reader) -> u8 {
        reader.age + if self.has(Guard::HoldByShardTime) { CLOCK_BOUND } else { 0 }
    }

    fn commit(&self, state: &mut State, at: usize) {
        let Commit::Sent(purpose) = state.stripes[at].commit else { return };
        state.stripes[at].commit = Commit::Refused;
        if at < state.fence && self.has(Guard::Fence) {
            return;
        }
        match purpose {
            Purpose::Object => state.publish(Some(at)),
            Purpose::Part => {
                let old = state.upload.replace(at);
                state.free(old);
            }
            Purpose::Repack => {
                if state.object != Some(0) && self.has(Guard::RepackCompares) {
                    return;
                }
                // The object's bytes stay the same.
                let old = state.object.replace(at);
                state.defer(old);
            }
        }
        state.stripes[at].commit = Commit::Applied;
    }

    fn start_read(&self, state: &mut State) {
        let Some(stripe) = state.object else { return };
        let kept = &mut state.stripes[stripe].kept;
        if matches!(kept, Kept::Condemned { .. }) {
            *kept = Kept::Whole;
        }
        state.reader = Some(Reader {
            stripe,
            age: 0,
            held: false,
            trusts: false,
            silent: 0,
            checks: self.has(Guard::LeaseChecked),
            short_read_max: if self.has(Guard::ShortReadsEndEarly) { RETENTION - CLOCK_BOUND } else { RETENTION },
        });
    }

    /// Looks for a reference in the first place, or in the others.
    fn refers(&self, state: &State, at: usize, first: bool) -> bool {
        match first == self.has(Guard::LooksAhead) {
            true => state.upload == Some(at),
            false => state.object == Some(at) || state.stripes[at].deferred.is_some(),
        }
    }

    fn look(&self, state: &mut State, at: usize, first: bool) {
        let found = self.refers(state, at, first);
        state.stripes[at].kept = match (found, first) {
            (true, _) => Kept::Whole,
            (false, true) => Kept::Condemned { looked: true },
            (false, false) => Kept::Destroyed,
        };
    }

    fn step_reader(&self, state: &mut State, action: Action) {
        let Some(reader) = &mut state.reader else { return };
        match action {
            Action::Hold => (reader.held, reader.trusts, reader.silent) = (true, true, 0),
            Action::Renew => {
                reader.trusts = reader.held || !self.has(Guard::RenewalTells);
                reader.silent = 0;
            }
            Action::DropHold => reader.held = false,
            _ => state.reader = None,
        }
    }
}

impl State {
    /// Returns whether the object or the upload refers to a stripe.
    pub fn is_referenced(&self, stripe: usize) -> bool {
        [self.upload, self.object].contains(&Some(stripe))
    }

    /// Queues a stripe that has lost its row.
    fn defer(&mut self, stripe: Option<usize>) {
        if let Some(at) = stripe {
            self.stripes[at].deferred = Some(CLOCK_BOUND);
        }
    }

    /// Queues a stripe whose content is deleted or replaced.
    fn free(&mut self, stripe: Option<usize>) {
        self.defer(stripe);
        if let Some(at) = stripe {
            self.replaced[self.content(at)] = true;
        }
    }

    fn publish(&mut self, stripe: Option<usize>) {
        let old = std::mem::replace(&mut self.object, stripe);
        self.free(old);
    }

    fn content(&self, stripe: usize) -> usize {
        if self.stripes[stripe].copy { 0 } else { stripe }
    }

    /// Returns whether the fragments of a stripe are deleted.
    pub fn is_destroyed(&self, stripe: usize) -> bool {
        self.stripes[stripe].kept == Kept::Destroyed
    }

    fn tick(&mut self) {
        let older = |age: u8| (age + 1).min(AGE_MAX);
        for stripe in &mut self.stripes {
            stripe.deferred = stripe.deferred.map(older);
        }
        if let Some(reader) = &mut self.reader {
            reader.age = older(reader.age);
            // Without a hold it has no lease to lose.
            let leased = reader.held || reader.trusts;
            reader.silent = if leased { (reader.silent + 1).min(LEASE + 1) } else { 0 };
        }
        self.lag = older(self.lag);
    }
}

/// Whether a gateway still sends what it reads: for a while without a hold, then with one.
fn goes_on(reader: &Reader) -> bool {
    let leased = reader.silent <= LEASE && reader.age <= READ_MAX || !reader.checks;
    reader.age <= reader.short_read_max || reader.trusts && leased
}

impl Protocol for Garbage {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State { lag: RETENTION, ..State::default() }
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = vec![Action::Tick, Action::PublishSafePoint];
        for at in 0..state.stripes.len() {
            actions.extend(self.stripe_actions(state, at));
        }
        actions.extend(self.reader_actions(state));
        if state.upload.is_some() {
            actions.extend([Action::Complete, Action::Abort]);
        }
        if state.object.is_some() {
            actions.push(Action::Delete);
        }
        if state.closed < state.stripes.len() {
            actions.push(Action::CloseWriter);
        }
        if state.fence < state.closed {
            actions.push(Action::RaiseFence);
        }
        // Before there is a fence, a split changes nothing here.
        if !state.split && state.fence > 0 {
            actions.push(Action::Split);
        }
        actions
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Write { stripe, purpose } => {
                let copy = purpose == Purpose::Repack;
                state.stripes[stripe] =
                    Stripe { kept: Kept::Whole, commit: Commit::Sent(purpose), deferred: None, copy };
            }
            Action::Commit { stripe } => self.commit(state, stripe),
            Action::Complete => {
                let stripe = state.upload.take();
                state.publish(stripe);
            }
            Action::Abort => {
                let stripe = state.upload.take();
                state.free(stripe);
            }
            Action::Delete => state.publish(None),
            Action::CloseWriter => state.closed += 1,
            Action::RaiseFence => state.fence = state.closed,
            Action::Split => {
                state.split = true;
                state.fence = if self.has(Guard::SplitInherits) { state.fence } else { 0 };
            }
            Action::Tick => state.tick(),
            Action::PublishSafePoint => {
                let held = state.reader.filter(|reader| reader.held && self.has(Guard::HoldCounts));
                (state.lag, state.held) = (RETENTION, held.map(|reader| reader.stripe));
            }
            Action::Collect { stripe } => {
                state.stripes[stripe].kept = Kept::Destroyed;
                state.stripes[stripe].deferred = None;
            }
            Action::Condemn { stripe } => {
                let looked = false;
                state.stripes[stripe].kept =
                    if self.has(Guard::SecondAudit) { Kept::Condemned { looked } } else { Kept::Destroyed };
            }
            Action::Look { stripe } => self.look(state, stripe, true),
            Action::LookAgain { stripe } => self.look(state, stripe, false),
            Action::StartRead => self.start_read(state),
            Action::Hold | Action::Renew | Action::DropHold | Action::EndRead => self.step_reader(state, action),
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("no row refers to a destroyed stripe", |state| {
                [state.upload, state.object].into_iter().flatten().all(|stripe| !state.is_destroyed(stripe))
            }),
            Property::always("a deleted or replaced version never returns", |state| {
                state.object.is_none_or(|stripe| !state.replaced[state.content(stripe)])
            }),
            Property::always("a read that goes on has its stripe", |state| {
                state.reader.is_none_or(|reader| !goes_on(&reader) || !state.is_destroyed(reader.stripe))
            }),
            Property::always_possible("every stripe can end with a row or destroyed", |state| {
                let settled = |at: usize| match state.stripes[at].kept {
                    Kept::Unwritten | Kept::Destroyed => true,
                    Kept::Whole => state.is_referenced(at),
                    Kept::Condemned { .. } => false,
                };
                (0..state.stripes.len()).all(settled)
            }),
            Property::sometimes("an orphan is destroyed", |state| {
                let orphan = |stripe: &Stripe| stripe.commit == Commit::Refused && stripe.kept == Kept::Destroyed;
                state.stripes.iter().any(orphan)
            }),
            Property::sometimes("a long read goes on after its object was deleted", |state| {
                let old = |reader: &Reader| state.stripes[reader.stripe].deferred > Some(RETENTION);
                state.reader.is_some_and(|reader| goes_on(&reader) && old(&reader))
            }),
            Property::sometimes("a repack that comes late is refused", |state| {
                state.stripes[1].copy && state.stripes[1].commit == Commit::Refused && state.fence < 2
            }),
        ]
    }
}
