//! A simulated correct object store with several clients, which generates valid histories.
//!
//! Each request takes effect at one moment between its beginning and its end. Where the client never learns the outcome,
//! that moment may also come much later, or never.

use plinth_history::{Input, Operation, Outcome, Output, Source, Verb};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

pub const BUCKET: &str = "b";
/// Nanoseconds that a request takes at most.
const DURATION_MAX: u64 = 1_000;
/// How much later than that a request without an answer may take effect.
const LATE_MAX: u64 = 20_000;

/// What the clients do.
#[derive(Clone, Copy)]
pub struct Shape {
    pub clients: u32,
    pub keys: usize,
    /// Requests of all clients together.
    pub requests: usize,
    /// Of a hundred requests, how many get no answer.
    pub unanswered_percent: u32,
    pub lists: bool,
}

/// Something that happens at its time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A request takes effect: its attempts, by their place among the operations.
    Effect(Vec<usize>),
    /// A client sends its next request.
    Send(u32),
}

pub struct Store {
    rng: StdRng,
    shape: Shape,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    objects: BTreeMap<String, Input>,
    operations: Vec<Operation>,
    requests_left: usize,
    written: u64,
    /// Where each client's listing goes on: prefix and token.
    listings: BTreeMap<u32, (Option<String>, String)>,
}

/// Runs a store; at the end every key is read back.
pub fn run(seed: u64, shape: Shape) -> Vec<Operation> {
    let mut store = Store {
        rng: StdRng::seed_from_u64(seed),
        shape,
        events: (0..shape.clients).map(|client| Reverse((u64::from(client), Event::Send(client)))).collect(),
        objects: BTreeMap::new(),
        operations: Vec::new(),
        requests_left: shape.requests,
        written: 0,
        listings: BTreeMap::new(),
    };
    let mut is_read_back = false;
    while let Some(Reverse((now, event))) = store.events.pop() {
        match event {
            Event::Send(client) => store.send(now, client),
            Event::Effect(attempts) => store.take_effect(&attempts),
        }
        if store.requests_left == 0 && !is_read_back {
            is_read_back = true;
            let ends = store.operations.iter().filter_map(|operation| operation.ended_ns);
            let now = ends.fold(now, u64::max);
            for key in 0..shape.keys {
                store.plan(now + 1, shape.clients, Verb::Get, key_name(key), Input::default());
            }
        }
    }
    store.operations
}

pub fn key_name(number: usize) -> String {
    // Two folders, so that prefixes select.
    format!("{}/{number}", ["x", "y"][number % 2])
}

impl Store {
    fn percent(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// The input of a write: a new object that no other write shares.
    fn new_object(&mut self) -> Input {
        self.written += 1;
        let serial = self.written;
        Input {
            etag: Some(format!("e{serial}")),
            size: Some(serial),
            sha: Some(format!("s{serial}")),
            ..Input::default()
        }
    }

    fn send(&mut self, now: u64, client: u32) {
        let Some(left) = self.requests_left.checked_sub(1) else { return };
        self.requests_left = left;
        let key = key_name(self.rng.random_range(0..self.shape.keys));
        let object = self.new_object();
        let held = self.objects.get(&key).and_then(|held| held.etag.clone());
        let busy_until = match self.rng.random_range(0..100) {
            0..25 => self.plan(now, client, Verb::Get, key, Input::default()),
            25..30 => self.plan(now, client, Verb::Head, key, Input::default()),
            30..50 => self.plan(now, client, Verb::Put, key, object),
            50..55 => self.plan(now, client, Verb::MpuComplete, key, object),
            55..65 => self.plan(now, client, Verb::Put, key, Input { if_none_match: Some("*".into()), ..object }),
            // The ETag of this moment; another writer may be faster.
            65..73 => self.plan(now, client, Verb::Put, key, Input { if_match: held, ..object }),
            73..83 => self.plan(now, client, Verb::Del, key, Input::default()),
            83..86 => self.plan(now, client, Verb::Del, key, Input { if_match: Some("*".into()), ..Input::default() }),
            86..90 => self.copy(now, client, key),
            _ if self.shape.lists => self.list(now, client),
            _ => now,
        };
        let rest = self.rng.random_range(1..DURATION_MAX);
        self.events.push(Reverse((busy_until + rest, Event::Send(client))));
    }

    fn copy(&mut self, now: u64, client: u32, key: String) -> u64 {
        let Some((from, object)) = self.objects.iter().next().map(|(key, object)| (key.clone(), object.clone())) else {
            return now;
        };
        let source = Source { key: from, etag: object.etag.clone().expect("objects have ETags") };
        let input = Input { if_match: None, if_none_match: None, token: None, source: Some(source), ..object };
        self.plan(now, client, Verb::Copy, key, input)
    }

    fn list(&mut self, now: u64, client: u32) -> u64 {
        let (prefix, page) = match self.listings.remove(&client) {
            Some((prefix, token)) => (prefix, Some(token)),
            None => (self.percent(50).then(|| "x/".to_string()), None),
        };
        self.plan(now, client, Verb::List, String::new(), Input { prefix, page, ..Input::default() })
    }

    /// Records the attempts of a request and when it takes effect; returns when its client is free again.
    fn plan(&mut self, now: u64, client: u32, verb: Verb, key: String, mut input: Input) -> u64 {
        let repeats = if verb.writes() && self.percent(10) { self.rng.random_range(1..3) } else { 0 };
        if repeats > 0 {
            input.token = Some(format!("t{}", self.operations.len()));
        }
        let mut began_ns = now;
        let mut attempts = Vec::new();
        let mut answered = None;
        for attempt in 0..=repeats {
            let ended = began_ns + self.rng.random_range(1..DURATION_MAX);
            let unanswered_percent = if attempt < repeats { 70 } else { self.shape.unanswered_percent };
            // A listing must go on, and the last client reads everything back.
            let is_answered = verb == Verb::List || client == self.shape.clients || !self.percent(unanswered_percent);
            let (ended_ns, outcome) = if is_answered { (Some(ended), Outcome::Ok) } else { (None, Outcome::Info) };
            answered = answered.or(ended_ns);
            attempts.push(self.operations.len());
            let (key, input, output) = (key.clone(), input.clone(), Output::default());
            let bucket = BUCKET.to_string();
            self.operations.push(Operation { began_ns, ended_ns, client, verb, bucket, key, input, output, outcome });
            began_ns = ended + 1;
        }
        let latest = answered.unwrap_or(began_ns + LATE_MAX);
        if answered.is_some() || self.percent(60) {
            let effect = self.rng.random_range(now..=latest);
            self.events.push(Reverse((effect, Event::Effect(attempts))));
        }
        began_ns
    }

    /// Executes a request once and gives its answer to every attempt that gets one.
    fn take_effect(&mut self, attempts: &[usize]) {
        let operation = self.operations[attempts[0]].clone();
        let (outcome, output) = self.execute(&operation);
        for &attempt in attempts {
            let operation = &mut self.operations[attempt];
            if operation.outcome == Outcome::Ok {
                operation.outcome = outcome;
                operation.output = output.clone();
            }
        }
    }

    fn execute(&mut self, operation: &Operation) -> (Outcome, Output) {
        let Operation { verb, key, input, .. } = operation;
        let status = |status| (Outcome::Ok, Output { status: Some(status), ..Output::default() });
        let held = self.objects.get(key).cloned();
        let etag = held.as_ref().and_then(|held| held.etag.clone());
        match verb {
            Verb::List => return (Outcome::Ok, self.page(operation)),
            Verb::Get | Verb::Head => {
                let Some(Input { etag, size, sha, .. }) = held else { return status(404) };
                let sha = sha.filter(|_| *verb == Verb::Get);
                return (Outcome::Ok, Output { status: Some(200), etag, size, sha, ..Output::default() });
            }
            Verb::Copy => {
                let source = input.source.as_ref().expect("a copy has a source");
                let there = self.objects.get(&source.key).and_then(|object| object.etag.as_ref());
                if there != Some(&source.etag) {
                    return (Outcome::Fail, Output { error: Some("412".into()), ..Output::default() });
                }
            }
            Verb::Put | Verb::MpuComplete | Verb::Del => {}
        }
        if input.if_none_match.is_some() && held.is_some() {
            return status(412);
        }
        if let Some(wanted) = &input.if_match {
            if held.is_none() {
                return status(404);
            }
            if wanted != "*" && Some(wanted) != etag.as_ref() {
                return status(412);
            }
        }
        if *verb == Verb::Del {
            self.objects.remove(key);
            return status(204);
        }
        self.objects.insert(key.clone(), input.clone());
        (Outcome::Ok, Output { status: Some(200), etag: input.etag.clone(), ..Output::default() })
    }

    /// A LIST page of a few keys; its token is the last of them.
    fn page(&mut self, operation: &Operation) -> Output {
        let Input { prefix, page, .. } = &operation.input;
        let prefix_text = prefix.as_deref().unwrap_or_default();
        let listed = self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(prefix_text) && page.as_ref().is_none_or(|after| *key > after));
        let mut keys: Vec<(String, String)> =
            listed.map(|(key, object)| (key.clone(), object.etag.clone().expect("objects have ETags"))).collect();
        let page_max = self.rng.random_range(1..8);
        let next = (keys.len() > page_max).then(|| keys[page_max - 1].0.clone());
        keys.truncate(page_max);
        if let Some(token) = &next {
            self.listings.insert(operation.client, (prefix.clone(), token.clone()));
        }
        Output { status: Some(200), keys: Some(keys), next, ..Output::default() }
    }
}
