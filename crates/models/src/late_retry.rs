//! A model of request deduplication, for retries that arrive after their outcome may have been forgotten.
//!
//! A shard remembers the outcome of each request, and answers a retry with it. The table is bounded in time and in
//! size, so outcomes are forgotten while copies of their requests are still in transit. Forgetting an outcome raises a
//! watermark to its request's issue time. A request that was issued at or below the watermark, and is not remembered,
//! is refused.
//!
//! The model has one key and four requests for it. Each may arrive any number of times, at any time after it was issued;
//! a gateway may issue it with a time that is old, or that has not come yet.
//! `crates/state/src/machine/deduplication.rs` is the code, and `crates/state/src/tests/models/late_retry.rs` holds the
//! two together. The simulator also asks [`LateRetry::look_up`] about each request in its clusters' logs
//! (`crates/sim/src/follow`).

use crate::explorer::{Property, Protocol};

/// What each request asks of the key.
pub const COMMANDS: [Command; 4] = [Command::Put, Command::Delete, Command::Create, Command::Put];
/// How many steps of time an outcome is remembered.
pub const RETENTION: u8 = 1;
/// How many outcomes are remembered at most after some have been forgotten.
pub const OUTCOMES_MAX: usize = 2;
/// The last step of time.
const TIME_MAX: u8 = 3;

/// What a request asks of the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Command {
    /// Writes a new version, whatever is there.
    Put,
    /// Writes a new version where there is none.
    Create,
    /// Removes the version that is there.
    Delete,
}

/// What a shard answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The request's own version is stored.
    Stored,
    /// Deleted; whether there was something.
    Deleted(bool),
    /// The key exists.
    Exists,
    /// Refused: the request may have been decided and forgotten.
    TooOld,
    /// Refused: the request claims to come from the future.
    FromFuture,
}

/// What a shard says to a request before it looks at the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known<A> {
    /// It was decided before: this was its outcome.
    First(A),
    /// It may have been decided and forgotten.
    TooOld,
    /// It claims to come from the future.
    FromFuture,
    /// It is to be decided now.
    New,
}

/// A rule of the protocol, which a test can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// What was issued at or below the watermark is refused.
    Watermark,
    /// An outcome counts until it is removed, also after its time: only its removal raises the watermark.
    CountsUntilRemoved,
    /// What is removed for want of room raises the watermark, too.
    EveryRemovalCounts,
    /// A request with an issue time that has not come is refused.
    NoFuture,
}

/// The protocol, whole or without one of its rules.
#[derive(Debug, Clone, Copy, Default)]
pub struct LateRetry {
    /// The rule that is left out.
    pub without: Option<Guard>,
}

/// One request and what became of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Request {
    /// When its gateway says that it issued it.
    pub issued: Option<u8>,
    /// Its row in the table: the outcome, and when it expires.
    pub remembered: Option<(Answer, u8)>,
    /// What it was answered first, refusals for its issue time apart.
    first: Option<Answer>,
    /// How often it changed the key, up to two times.
    effects: u8,
    /// Its version was replaced or deleted.
    displaced: bool,
}

/// A shard, its key, and the requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The group's time.
    pub now: u8,
    /// The watermark.
    pub forgotten: Option<u8>,
    /// The request whose version the key has.
    pub stored: Option<usize>,
    /// The requests, as [`COMMANDS`] has them.
    pub requests: [Request; COMMANDS.len()],
    /// A repetition was answered otherwise than the first time.
    contradicted: bool,
}

/// What can happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A gateway issues a request at what it takes for the group's time.
    Issue {
        /// The request.
        request: usize,
        /// The issue time.
        at: u8,
    },
    /// The request, or one more copy of it, reaches the shard.
    Arrive(usize),
    /// The shard removes outcomes that have expired, and those that are too many.
    Forget,
    /// Time goes on.
    Tick,
}

impl LateRetry {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    /// Looks a copy of a request up: its outcome where that is remembered, with its expiry, its issue time, the watermark,
    /// and the group's time. A sender of unknown age gives no issue time.
    pub fn look_up<A, T: Ord + Copy>(
        &self,
        remembered: Option<(A, T)>,
        issued: Option<T>,
        forgotten: Option<T>,
        now: T,
    ) -> Known<A> {
        let counts = |expires: &T| *expires > now || self.has(Guard::CountsUntilRemoved);
        match (remembered, issued) {
            (Some((first, expires)), _) if counts(&expires) => Known::First(first),
            (_, None) => Known::New,
            (_, issued) if self.has(Guard::Watermark) && forgotten.is_some() && issued <= forgotten => Known::TooOld,
            (_, issued) if self.has(Guard::NoFuture) && issued > Some(now) => Known::FromFuture,
            _ => Known::New,
        }
    }

    /// Decides one copy of a request.
    pub fn arrive(&self, state: &mut State, request: usize) -> Answer {
        let Request { issued, remembered, .. } = state.requests[request];
        match self.look_up(remembered, issued, state.forgotten, state.now) {
            Known::First(answer) => return answer,
            Known::TooOld => return Answer::TooOld,
            Known::FromFuture => return Answer::FromFuture,
            Known::New => {}
        }
        let answer = execute(state, request);
        let row = &mut state.requests[request];
        row.remembered = Some((answer, state.now + RETENTION));
        state.contradicted |= *row.first.get_or_insert(answer) != answer;
        answer
    }

    fn forget(&self, state: &mut State) {
        let mut rows: Vec<(u8, usize)> = (0..COMMANDS.len())
            .filter_map(|request| state.requests[request].remembered.map(|(_, expires)| (expires, request)))
            .collect();
        rows.sort_unstable();
        let surplus = rows.len().saturating_sub(OUTCOMES_MAX);
        for (at, (expires, request)) in rows.into_iter().enumerate() {
            let expired = expires <= state.now;
            if !expired && at >= surplus {
                return;
            }
            state.requests[request].remembered = None;
            if expired || self.has(Guard::EveryRemovalCounts) {
                state.forgotten = state.forgotten.max(state.requests[request].issued);
            }
        }
    }
}

fn execute(state: &mut State, request: usize) -> Answer {
    let own = state.stored == Some(request);
    let (stored, answer) = match COMMANDS[request] {
        // A version knows its request.
        Command::Put | Command::Create if own => return Answer::Stored,
        Command::Create if state.stored.is_some() => return Answer::Exists,
        Command::Delete if state.stored.is_none() => return Answer::Deleted(false),
        Command::Put | Command::Create => (Some(request), Answer::Stored),
        Command::Delete => (None, Answer::Deleted(true)),
    };
    if let Some(old) = state.stored {
        state.requests[old].displaced = true;
    }
    state.stored = stored;
    let effects = &mut state.requests[request].effects;
    *effects = (*effects + 1).min(2);
    answer
}

impl Protocol for LateRetry {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        State::default()
    }

    fn actions(&self, state: &State) -> Vec<Action> {
        let mut actions = vec![Action::Forget];
        if state.now < TIME_MAX {
            actions.push(Action::Tick);
        }
        for (request, known) in state.requests.iter().enumerate() {
            match known.issued {
                Some(_) => actions.push(Action::Arrive(request)),
                None => {
                    let times = state.now.saturating_sub(1)..=state.now + 1;
                    actions.extend(times.map(|at| Action::Issue { request, at }));
                }
            }
        }
        actions
    }

    fn step(&self, state: &mut State, action: Action) {
        match action {
            Action::Issue { request, at } => state.requests[request].issued = Some(at),
            Action::Arrive(request) => drop(self.arrive(state, request)),
            Action::Forget => self.forget(state),
            Action::Tick => state.now += 1,
        }
    }

    fn properties(&self) -> Vec<Property<State>> {
        vec![
            Property::always("a request takes effect at most once", |state| {
                state.requests.iter().all(|request| request.effects < 2)
            }),
            Property::always("a replaced or deleted version never returns", |state| {
                state.stored.is_none_or(|request| !state.requests[request].displaced)
            }),
            Property::always("a retry gets the first answer or none", |state| !state.contradicted),
            Property::always("the watermark never passes the group's time", |state| state.forgotten <= Some(state.now)),
            Property::sometimes("a late retry is refused", |state| {
                let late = |request: &Request| {
                    request.first.is_some() && request.remembered.is_none() && request.issued <= state.forgotten
                };
                state.requests.iter().any(late)
            }),
            Property::sometimes("a request is decided after others were forgotten", |state| {
                let stored = state.stored.and_then(|request| state.requests[request].issued);
                state.forgotten.is_some() && stored > state.forgotten
            }),
        ]
    }
}
