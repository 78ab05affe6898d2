//! Tests of the history checker on valid histories with one wrong response injected: it must find the response and name
//! the promise that it breaks.

use crate::store::{self, BUCKET, Shape};
use crate::unbounded;
use plinth_history::{Breach, History, Input, Operation, Outcome, Output, Source, Verb, check};
use plinth_tests::seed;

const SHAPE: Shape = Shape { clients: 3, keys: 5, requests: 100, unanswered_percent: 2, lists: true };
/// Times that each fault is injected: more than 200 bad histories together.
const SEEDS: u64 = 7;
/// Runs in which a place for a fault is looked for.
const RUNS_MAX: u64 = 2_000;

/// A moment at which a history leaves no doubt of what a key held: no write of the key overlaps it or is unanswered, and
/// the last two writes that changed the key overlap no other.
struct Moment {
    /// The GET or LIST page of this moment, by its place among the operations.
    read: usize,
    key: String,
    /// The last write, and the last but one.
    last: usize,
    before: usize,
}

fn moments(operations: &[Operation]) -> Vec<Moment> {
    let mut moments = Vec::new();
    for (read, operation) in operations.iter().enumerate() {
        let keys: Vec<String> = match operation.verb {
            Verb::Get => vec![operation.key.clone()],
            Verb::List => (0..SHAPE.keys).map(store::key_name).collect(),
            _ => continue,
        };
        moments.extend(keys.into_iter().filter_map(|key| moment(operations, read, key)));
    }
    moments
}

fn moment(operations: &[Operation], read: usize, key: String) -> Option<Moment> {
    let read_ended = operations[read].ended_ns?;
    let mut writes: Vec<usize> = (0..operations.len())
        .filter(|&index| operations[index].key == key && operations[index].verb.writes())
        .filter(|&index| operations[index].began_ns <= read_ended && operations[index].outcome != Outcome::Fail)
        .collect();
    let is_over = |&write: &usize| operations[write].ended_ns.is_some_and(|ended| ended < operations[read].began_ns);
    if !writes.iter().all(is_over) || writes.iter().any(|&write| operations[write].input.token.is_some()) {
        return None;
    }
    writes.retain(|&write| matches!(operations[write].output.status, Some(200 | 204)));
    writes.sort_by_key(|&write| operations[write].ended_ns);
    let &[ref earlier @ .., before, last] = writes.as_slice() else { return None };
    let follows = |write: usize, other: usize| operations[other].ended_ns < Some(operations[write].began_ns);
    let alone = follows(last, before) && earlier.iter().all(|&other| follows(before, other));
    let same = operations[last].input.etag == operations[before].input.etag;
    (alone && !same).then_some(Moment { read, key, last, before })
}

/// A history and the moment at which a fault may be injected. Each injection returns none where it does not fit.
struct Injection {
    operations: Vec<Operation>,
    moment: Moment,
}

impl Injection {
    fn read(&mut self) -> &mut Operation {
        &mut self.operations[self.moment.read]
    }

    /// The object that the key holds.
    fn held(&self) -> Option<Input> {
        Some(self.operations[self.moment.last].input.clone()).filter(|held| held.etag.is_some())
    }

    /// The object that it held before.
    fn replaced(&self) -> Option<Input> {
        Some(self.operations[self.moment.before].input.clone()).filter(|replaced| replaced.etag.is_some())
    }

    fn is_deleted(&self) -> Option<()> {
        self.held().is_none().then_some(())
    }

    /// Lets the read answer that it found this.
    fn found(&mut self, verb: Verb, object: Option<Input>) -> Option<()> {
        let read = self.read();
        if read.verb != Verb::Get {
            return None;
        }
        read.verb = verb;
        read.output = match object {
            Some(Input { etag, size, sha, .. }) => {
                let sha = sha.filter(|_| verb == Verb::Get);
                Output { status: Some(200), etag, size, sha, ..Output::default() }
            }
            None => Output { status: Some(404), ..Output::default() },
        };
        Some(())
    }

    /// Puts a conditional write in the read's place, with this answer.
    fn write(&mut self, condition: Input, status: u16) -> Option<()> {
        let verb = if status == 204 { Verb::Del } else { Verb::Put };
        self.write_as(verb, condition, status)
    }

    fn write_as(&mut self, verb: Verb, condition: Input, status: u16) -> Option<()> {
        let read = self.read();
        if read.verb != Verb::Get {
            return None;
        }
        let object = if verb == Verb::Del { Input::default() } else { object("new") };
        let etag = object.etag.clone().filter(|_| status == 200);
        read.verb = verb;
        read.input = Input { if_match: condition.if_match, if_none_match: condition.if_none_match, ..object };
        read.output = Output { status: Some(status), etag, ..Output::default() };
        Some(())
    }

    /// The entries of the read, where it is a LIST page with the key among others, and the key's place.
    fn entries(&mut self) -> Option<(&mut Vec<(String, String)>, usize)> {
        let key = self.moment.key.clone();
        let entries = self.read().output.keys.as_mut()?;
        let place = entries.iter().position(|(listed, _)| *listed == key)?;
        (place > 0 && place + 1 < entries.len()).then_some((entries, place))
    }
}

fn object(name: &str) -> Input {
    Input { etag: Some(name.into()), size: Some(1), sha: Some(name.into()), ..Input::default() }
}

fn if_absent() -> Input {
    Input { if_none_match: Some("*".into()), ..Input::default() }
}

fn if_match(object: Input) -> Input {
    Input { if_match: object.etag, ..Input::default() }
}

fn if_any() -> Input {
    Input { if_match: Some("*".into()), ..Input::default() }
}

type Inject = fn(&mut Injection) -> Option<()>;

const READS: [(&str, Breach, Inject); 11] = [
    ("GET misses an object", Breach::LostWrite, |i| i.held().and_then(|_| i.found(Verb::Get, None))),
    ("HEAD misses an object", Breach::LostWrite, |i| i.held().and_then(|_| i.found(Verb::Head, None))),
    ("GET finds a deleted object", Breach::DeletedReturned, |i| {
        i.is_deleted()?;
        let deleted = i.replaced()?;
        i.found(Verb::Get, Some(deleted))
    }),
    ("HEAD finds a deleted object", Breach::DeletedReturned, |i| {
        i.is_deleted()?;
        let deleted = i.replaced()?;
        i.found(Verb::Head, Some(deleted))
    }),
    ("GET from a stale cache", Breach::StaleRead, |i| {
        i.held()?;
        let replaced = i.replaced()?;
        i.found(Verb::Get, Some(replaced))
    }),
    ("GET of another key's object", Breach::NeverWritten, |i| i.found(Verb::Get, Some(object("foreign")))),
    ("GET before the write", Breach::ReadBeforeWrite, |i| {
        let ended = i.read().ended_ns?;
        let later = |write: &&Operation| {
            let is_acknowledged = write.verb == Verb::Put && write.output.status == Some(200);
            write.key == i.moment.key && write.began_ns > ended && is_acknowledged
        };
        let later = i.operations.iter().find(later)?.input.clone();
        i.found(Verb::Get, Some(later))
    }),
    ("a refused write takes effect", Breach::RefusedTookEffect, |i| {
        i.found(Verb::Get, Some(object("refused")))?;
        let read = i.read().clone();
        let (input, output) = (object("refused"), Output::default());
        i.operations.push(Operation { verb: Verb::Put, input, output, outcome: Outcome::Fail, ..read });
        Some(())
    }),
    ("two reads during a write see the new object, then the old", Breach::StaleRead, |i| {
        let held = i.held()?;
        i.found(Verb::Get, Some(held))?;
        let read = i.read().clone();
        // Another read at this time would be the stale one.
        let overlaps =
            |other: &&Operation| other.began_ns <= read.ended_ns.unwrap() && other.ended_ns >= Some(read.began_ns);
        if i.operations.iter().filter(overlaps).count() > 1 {
            return None;
        }
        let (began, ended_ns) = (read.began_ns, read.ended_ns.filter(|ended| *ended > read.began_ns + 3));
        ended_ns?;
        i.read().began_ns = began + 3;
        let (input, output) = (object("new"), Output::default());
        let write =
            Operation { verb: Verb::Put, input, output, outcome: Outcome::Info, ended_ns: None, ..read.clone() };
        let Input { etag, size, sha, .. } = object("new");
        let output = Output { etag, size, sha, status: Some(200), ..Output::default() };
        i.operations.extend([write, Operation { ended_ns: Some(began + 1), output, ..read }]);
        Some(())
    }),
    ("a copy from a stale cache", Breach::StaleRead, |i| {
        i.held()?;
        let replaced = i.replaced()?;
        i.write(Input::default(), 200)?;
        let source = Source { key: i.moment.key.clone(), etag: replaced.etag.clone()? };
        let read = i.read();
        (read.verb, read.key) = (Verb::Copy, "copy".into());
        read.output.etag.clone_from(&replaced.etag);
        read.input = Input { source: Some(source), if_match: None, if_none_match: None, ..replaced };
        // No LIST knows the copy.
        let ended = read.ended_ns;
        i.operations.retain(|operation| operation.verb != Verb::List || operation.ended_ns < ended);
        Some(())
    }),
    ("the late attempt of a repeated write", Breach::RepeatedEffect, |i| {
        let replaced = i.replaced()?;
        i.found(Verb::Get, Some(replaced))?;
        let write = &mut i.operations[i.moment.before];
        write.input.token = Some("repeated".into());
        let late = Operation { ended_ns: None, outcome: Outcome::Info, output: Output::default(), ..write.clone() };
        i.operations.push(late);
        Some(())
    }),
];

const WRITES: [(&str, Breach, Inject); 12] = [
    ("If-None-Match: * replaces an object", Breach::ConditionIgnored, |i| {
        i.held()?;
        i.write(if_absent(), 200)
    }),
    ("If-Match loses an update", Breach::ConditionIgnored, |i| {
        i.held()?;
        let replaced = i.replaced()?;
        i.write(if_match(replaced), 200)
    }),
    ("If-Match writes where nothing is", Breach::ConditionIgnored, |i| {
        i.is_deleted()?;
        let deleted = i.replaced()?;
        i.write(if_match(deleted), 200)
    }),
    ("DELETE with If-Match removes another object", Breach::ConditionIgnored, |i| {
        i.held()?;
        let replaced = i.replaced()?;
        i.write(if_match(replaced), 204)
    }),
    ("DELETE with If-Match: * removes nothing", Breach::ConditionIgnored, |i| {
        i.is_deleted()?;
        i.write(if_any(), 204)
    }),
    ("two creators win", Breach::ConditionIgnored, |i| {
        i.is_deleted()?;
        i.write(if_absent(), 200)?;
        let mut second = i.read().clone();
        second.input = Input { if_none_match: Some("*".into()), ..object("second") };
        second.output.etag = Some("second".into());
        i.operations.push(second);
        Some(())
    }),
    ("If-None-Match: * is refused where nothing is", Breach::WrongRefusal, |i| {
        i.is_deleted()?;
        i.write_as(Verb::Put, if_absent(), 412)
    }),
    ("If-Match is refused although it matches", Breach::WrongRefusal, |i| {
        let held = i.held()?;
        i.write_as(Verb::Put, if_match(held), 412)
    }),
    ("If-Match finds nothing where an object is", Breach::WrongRefusal, |i| {
        let held = i.held()?;
        i.write_as(Verb::MpuComplete, if_match(held), 404)
    }),
    ("DELETE with If-Match: * finds nothing where an object is", Breach::WrongRefusal, |i| {
        i.held()?;
        i.write_as(Verb::Del, if_any(), 404)
    }),
    ("the retry of one's own creation is refused", Breach::RetryAnsweredDifferently, |i| {
        let write = &mut i.operations[i.moment.last];
        write.input.if_none_match.as_ref()?;
        write.input.token = Some("repeated".into());
        let output = Output { status: Some(412), ..Output::default() };
        let retry = Operation { ended_ns: write.ended_ns.map(|ended| ended + 1), output, ..write.clone() };
        i.operations.push(retry);
        Some(())
    }),
    ("a write is acknowledged with another ETag", Breach::WrongEtag, |i| {
        i.held()?;
        i.operations[i.moment.last].output.etag = Some("other".into());
        Some(())
    }),
];

const BYTES: [(&str, Breach, Inject); 3] = [
    ("GET returns damaged bytes", Breach::WrongBytes, |i| {
        let held = i.held()?;
        i.found(Verb::Get, Some(Input { sha: Some("damaged".into()), ..held }))
    }),
    ("GET ends early", Breach::WrongBytes, |i| {
        let held = i.held()?;
        i.found(Verb::Get, Some(Input { size: Some(0), ..held }))
    }),
    ("HEAD tells another length", Breach::WrongBytes, |i| {
        let held = i.held()?;
        i.found(Verb::Head, Some(Input { size: Some(0), ..held }))
    }),
];

const LISTS: [(&str, Breach, Inject); 7] = [
    ("LIST misses an object", Breach::ListMissesObject, |i| {
        let (entries, place) = i.entries()?;
        entries.remove(place);
        Some(())
    }),
    ("LIST shows a replaced object", Breach::ListOutdated, |i| {
        let replaced = i.replaced()?.etag?;
        let (entries, place) = i.entries()?;
        entries[place].1 = replaced;
        Some(())
    }),
    ("LIST shows a deleted object", Breach::ListOutdated, |i| {
        i.is_deleted()?;
        let (key, deleted) = (i.moment.key.clone(), i.replaced()?.etag?);
        let entries = i.read().output.keys.as_mut()?;
        let place = entries.partition_point(|(listed, _)| *listed < key);
        (place > 0 && place < entries.len()).then(|| entries.insert(place, (key, deleted)))
    }),
    ("LIST shows two keys in the wrong order", Breach::ListDisorder, |i| {
        let (entries, place) = i.entries()?;
        entries.swap(place, place + 1);
        Some(())
    }),
    ("LIST shows a key twice", Breach::ListDuplicate, |i| {
        let (entries, place) = i.entries()?;
        entries.insert(place, entries[place].clone());
        Some(())
    }),
    ("a LIST page repeats the end of the one before", Breach::ListDuplicate, |i| {
        let (page, client) = (i.read().input.page.clone()?, i.read().client);
        let before = |other: &&Operation| other.client == client && other.output.next.as_ref() == Some(&page);
        let repeated = i.operations.iter().find(before)?.output.keys.as_ref()?.last()?.clone();
        i.read().output.keys.as_mut()?.insert(0, repeated);
        Some(())
    }),
    ("LIST shows a key without the prefix", Breach::ListOutsidePrefix, |i| {
        i.read().input.prefix.as_ref()?;
        i.read().output.keys.as_mut()?.push(("z".into(), "e".into()));
        Some(())
    }),
];

/// Injects a fault into the first run, from a seed on, that has a place for it.
fn broken(seed: u64, inject: Inject) -> Vec<Operation> {
    for seed in (0..RUNS_MAX).map(|run| seed.wrapping_mul(RUNS_MAX).wrapping_add(run)) {
        let operations = store::run(seed, SHAPE);
        for moment in moments(&operations) {
            let mut injection = Injection { operations: operations.clone(), moment };
            if inject(&mut injection).is_some() {
                return injection.operations;
            }
        }
    }
    panic!("no run has a place for this fault");
}

#[test]
fn every_injected_fault_is_found_and_named() {
    seed::each(SEEDS, |seed| {
        for (fault, breach, inject) in READS.into_iter().chain(WRITES).chain(BYTES).chain(LISTS) {
            let history = History::new(broken(seed, inject)).unwrap_or_else(|flaw| panic!("{fault}: {flaw}"));
            let report = check(&history, &unbounded());
            let found: Vec<Breach> = report.violations.iter().map(|violation| violation.breach).collect();
            assert_eq!(found, [breach], "{fault}:\n{report}");
            assert!(report.violations[0].evidence.len() <= 4, "{fault} in few requests:\n{report}");
            assert_eq!(report.violations[0].bucket, BUCKET);
        }
    });
}
