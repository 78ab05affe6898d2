//! The shadow history of one key: all states that it can be in, and has been in, by what clients and the operator were told.
//!
//! A request without an answer, a job in progress and a lifecycle rule leave several states possible. Each answer removes those
//! that contradict it, and an answer that contradicts all of them is a fault. Nothing here uses the product's code.

use std::collections::{BTreeMap, BTreeSet};

/// How far the cluster's time may be from the true one.
pub(crate) const CLOCK_SLACK_MS: u64 = 1_500;
/// A request without an answer has had its effect or never will, once a request that began so much later has succeeded.
const DOUBT_MS: u64 = 15_000;

/// More states of one key are a fault of the workload: each further change would take minutes to follow.
const STATES_MAX: usize = 50_000;

/// Returns the true times that a time of the cluster's clock may stand for.
pub(crate) fn around(at_ms: u64) -> (u64, u64) {
    (at_ms - CLOCK_SLACK_MS, at_ms + CLOCK_SLACK_MS)
}

/// The bytes of an object, by their length and their checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Content {
    pub(crate) bytes: u64,
    crc: u32,
}

impl Content {
    pub(crate) fn of(bytes: &[u8]) -> Content {
        Content { bytes: bytes.len() as u64, crc: crc32fast::hash(bytes) }
    }

    fn followed_by(self, more: Content) -> Content {
        let mut hasher = crc32fast::Hasher::new_with_initial_len(self.crc, self.bytes);
        hasher.combine(&crc32fast::Hasher::new_with_initial_len(more.crc, more.bytes));
        Content { bytes: self.bytes + more.bytes, crc: hasher.finalize() }
    }
}

/// A version of an object, or a delete marker.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    /// Tells it from the key's other versions. It is the number of the change that has made it.
    pub(crate) serial: u64,
    /// Its version id, once an answer has named it.
    pub(crate) id: Option<String>,
    /// None for a delete marker.
    pub(crate) content: Option<Content>,
    /// It was not written before this time.
    pub(crate) written_ms: u64,
    pub(crate) is_held: bool,
    pub(crate) retained_until_ms: u64,
}

impl Version {
    /// Returns its bytes alone, as a new object of another bucket has them.
    pub(crate) fn unlocked(&self) -> Version {
        Version { content: self.content, ..Version::default() }
    }

    pub(crate) fn is_locked(&self, now_ms: u64) -> bool {
        self.is_held || self.retained_until_ms > now_ms + CLOCK_SLACK_MS
    }
}

/// The versions of a key, the oldest first. Without versioning there is at most one, and no delete marker.
pub(crate) type Stack = Vec<Version>;

/// Returns what a plain GET of a key gets.
pub(crate) fn current(stack: &[Version]) -> Option<Content> {
    stack.last()?.content
}

/// Something that changes a key.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// A new object, or a DELETE if the version has no content.
    Write(Version),
    /// A DELETE of the version with this id.
    Destroy(String),
    /// A legal hold on the version with this id, or its end.
    Hold(String, bool),
    /// More bytes at an offset.
    Append(u64, Content),
    /// A recovery or a restore to one of these earlier states.
    RollBack(BTreeSet<Stack>),
    /// An erasure, of which it is not known how far it has come.
    Erase,
}

/// How a change has ended.
pub(crate) enum Ending {
    /// It has had its effect. A new version has this id.
    Done(Option<String>),
    /// It has had none.
    Refused,
    /// Nobody knows.
    Unknown,
}

struct Pending {
    change: Change,
    began_ms: u64,
    /// Since when it has been known that no answer will come.
    unknown_since_ms: Option<u64>,
    /// For a roll-back: writes that begin after this time stay.
    yields_after_ms: Option<u64>,
}

/// One state that a key may be in.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Possible {
    stack: Stack,
    /// The changes that have begun, and have had no effect so far.
    pending: BTreeSet<u64>,
}

/// The history of one key.
pub(crate) struct Key {
    is_versioned: bool,
    /// The age from which lifecycle rules may expire its objects and its noncurrent versions.
    expires_after_ms: Option<u64>,
    possible: BTreeSet<Possible>,
    changes: BTreeMap<u64, Pending>,
    next_serial: u64,
    /// Whether an erasure has been ordered. A roll-back then leaves the key alone, unless it was written since.
    is_erased: bool,
    /// Each entry has the states that the key can have been in between the time of the entry before it and its own.
    past: Vec<(u64, BTreeSet<Stack>)>,
}

impl Key {
    /// Returns a key that is in one of these states.
    pub(crate) fn new(is_versioned: bool, expires_after_ms: Option<u64>, stacks: BTreeSet<Stack>) -> Key {
        let next_serial = 1 + stacks.iter().flatten().map(|version| version.serial).max().unwrap_or(0);
        let possible = stacks.into_iter().map(|stack| Possible { stack, pending: BTreeSet::new() }).collect();
        Key {
            is_versioned,
            expires_after_ms,
            possible,
            changes: BTreeMap::new(),
            next_serial,
            is_erased: false,
            past: Vec::new(),
        }
    }

    /// Returns the states that it can be in now.
    pub(crate) fn stacks(&mut self, now_ms: u64) -> BTreeSet<Stack> {
        self.advance(now_ms);
        self.possible.iter().map(|state| state.stack.clone()).collect()
    }

    /// Returns the states that it can have been in at a time that the cluster names, by its own clock.
    pub(crate) fn stacks_at(&mut self, at_ms: u64, now_ms: u64) -> BTreeSet<Stack> {
        let (from_ms, to_ms) = around(at_ms);
        self.stacks_between(from_ms, to_ms, now_ms)
    }

    /// Returns the states that it can have been in between two true times.
    pub(crate) fn stacks_between(&mut self, from_ms: u64, to_ms: u64, now_ms: u64) -> BTreeSet<Stack> {
        self.advance(now_ms);
        let first = self.past.partition_point(|(until_ms, _)| *until_ms < from_ms);
        let last = self.past.partition_point(|(until_ms, _)| *until_ms <= to_ms);
        let entries = self.past.iter().take(last + 1).skip(first.min(self.past.len() - 1));
        entries.flat_map(|(_, stacks)| stacks.iter().cloned()).collect()
    }

    /// Returns whether an object that it can have had at one time can have been gone by a later one.
    pub(crate) fn may_have_deleted(&mut self, from_ms: u64, to_ms: u64, now_ms: u64) -> bool {
        let stacks = self.stacks_between(from_ms, to_ms, now_ms);
        let is_in_all = |old: &Version| stacks.iter().all(|stack| stack.iter().any(|it| it.content == old.content));
        let earlier = self.stacks_between(from_ms, from_ms + 2 * CLOCK_SLACK_MS, now_ms);
        earlier.iter().flatten().any(|old| old.content.is_some() && !is_in_all(old))
    }

    /// Returns the most bytes that its versions can have now.
    pub(crate) fn bytes_max(&mut self, now_ms: u64) -> u64 {
        let bytes =
            |stack: &Stack| stack.iter().filter_map(|version| version.content).map(|content| content.bytes).sum();
        self.stacks(now_ms).iter().map(bytes).max().unwrap_or(0)
    }

    /// Returns how many changes have not ended for certain.
    pub(crate) fn open_changes(&self) -> usize {
        self.changes.len()
    }

    /// Notes that a change may have its effect from now on. Returns its number.
    pub(crate) fn begin(&mut self, change: Change, now_ms: u64) -> u64 {
        self.advance(now_ms);
        self.is_erased |= matches!(change, Change::Erase);
        let number = self.next_serial;
        self.next_serial += 1;
        self.changes
            .insert(number, Pending { change, began_ms: now_ms, unknown_since_ms: None, yields_after_ms: None });
        self.keep(|state| state.pending.insert(number));
        number
    }

    /// Notes that an erasure may delete versions from now on. Two at once can do no more than one.
    pub(crate) fn begin_erasure(&mut self, now_ms: u64) {
        let mut erasures = self.changes.values_mut().filter(|it| matches!(it.change, Change::Erase));
        match erasures.next() {
            Some(pending) => pending.unknown_since_ms = None,
            None => _ = self.begin(Change::Erase, now_ms),
        }
    }

    /// Notes that no erasure is deleting any more.
    pub(crate) fn end_erasure(&mut self, now_ms: u64) {
        let erasures = self.changes.values_mut().filter(|it| matches!(it.change, Change::Erase));
        erasures.for_each(|pending| pending.unknown_since_ms = Some(now_ms));
    }

    /// Notes that a roll-back keeps whatever clients write from now on.
    pub(crate) fn yield_to_writes(&mut self, number: u64, now_ms: u64) {
        self.changes.entry(number).and_modify(|pending| _ = pending.yields_after_ms.get_or_insert(now_ms));
    }

    /// Notes how a change has ended. Returns whether some state allows that.
    pub(crate) fn end(&mut self, number: u64, ending: Ending, now_ms: u64) -> bool {
        self.advance(now_ms);
        let Some(pending) = self.changes.get_mut(&number) else { return true };
        let began_ms = pending.began_ms;
        let is_allowed = match ending {
            Ending::Unknown => {
                pending.unknown_since_ms = Some(now_ms);
                return true;
            }
            Ending::Refused => self.keep(|state| state.pending.remove(&number)),
            Ending::Done(id) => {
                self.end_doubts(began_ms);
                self.keep(|state| {
                    let made =
                        state.stack.iter_mut().filter(|version| version.serial == number && version.id.is_none());
                    made.for_each(|version| version.id.clone_from(&id));
                    !state.pending.contains(&number)
                })
            }
        };
        self.forget(number);
        is_allowed
    }

    /// Keeps the states that agree with a read, which may also fill in version ids. Returns whether any does.
    pub(crate) fn observe(&mut self, began_ms: u64, now_ms: u64, mut agrees: impl FnMut(&mut Stack) -> bool) -> bool {
        self.advance(now_ms);
        self.end_doubts(began_ms);
        self.keep(|state| agrees(&mut state.stack))
    }

    /// Notes that the cluster may have forgotten everything since a time.
    pub(crate) fn forget_since(&mut self, since_ms: u64, now_ms: u64) {
        let pending = BTreeSet::from_iter(self.changes.keys().copied());
        let earlier = self.stacks_between(since_ms, now_ms, now_ms);
        // A version that comes back has the id that was only learned later, unless its job makes it anew.
        let ids = BTreeMap::from_iter(earlier.iter().flatten().filter_map(|it| Some((it.serial, it.id.clone()?))));
        let named = |it: &Version| Version { id: it.id.clone().or(ids.get(&it.serial).cloned()), ..it.clone() };
        let with_ids = Vec::from_iter(earlier.iter().map(|stack| stack.iter().map(named).collect()));
        let stacks = earlier.into_iter().chain(with_ids);
        self.possible.extend(stacks.map(|stack| Possible { stack, pending: pending.clone() }));
    }

    /// Changes all states, and keeps those for which `change` says so. If there is none, all stay as they were.
    fn keep(&mut self, mut change: impl FnMut(&mut Possible) -> bool) -> bool {
        let kept =
            BTreeSet::from_iter(self.possible.iter().cloned().filter_map(|mut it| change(&mut it).then_some(it)));
        let has_any = !kept.is_empty();
        if has_any {
            self.possible = kept;
        }
        has_any
    }

    fn forget(&mut self, number: u64) {
        self.changes.remove(&number);
        self.keep(|state| {
            state.pending.remove(&number);
            true
        });
    }

    /// Forgets the unanswered changes that can no longer have an effect, since a request from this time has succeeded.
    fn end_doubts(&mut self, began_ms: u64) {
        let is_over = |pending: &Pending| pending.unknown_since_ms.is_some_and(|since| since + DOUBT_MS <= began_ms);
        let over = Vec::from_iter(self.changes.iter().filter(|(_, it)| is_over(it)).map(|(number, _)| *number));
        over.into_iter().for_each(|number| self.forget(number));
    }

    /// Adds the states that pending changes and lifecycle rules can have led to by now.
    fn advance(&mut self, now_ms: u64) {
        let mut open = Vec::from_iter(self.possible.iter().cloned());
        while let Some(state) = open.pop() {
            let changed = state.pending.iter().flat_map(|number| self.apply(&state, *number, now_ms));
            let expired =
                self.expire(&state.stack, now_ms).into_iter().map(|stack| Possible { stack, ..state.clone() });
            let next = Vec::from_iter(changed.chain(expired));
            open.extend(next.into_iter().filter(|state| self.possible.insert(state.clone())));
            assert!(self.possible.len() < STATES_MAX, "a key has too many states, such as {:?}", state.stack);
        }
        let stacks = BTreeSet::from_iter(self.possible.iter().map(|state| state.stack.clone()));
        match self.past.last_mut() {
            Some((until_ms, last)) if *last == stacks => *until_ms = now_ms,
            _ => self.past.push((now_ms, stacks)),
        }
    }

    /// Returns the states that one pending change can lead to.
    fn apply(&self, state: &Possible, number: u64, now_ms: u64) -> Vec<Possible> {
        let Pending { change, began_ms, yields_after_ms, .. } = &self.changes[&number];
        let mut pending = state.pending.clone();
        pending.remove(&number);
        let mut outlooks = vec![pending.clone()];
        if matches!(change, Change::Erase) {
            // An erasure deletes one version after the other, so it stays pending.
            outlooks = vec![state.pending.clone()];
        }
        if let Change::Write(version) = change {
            // A roll-back leaves a key alone that was written since its start. A DELETE without versioning leaves no trace.
            // A version may yet be deleted for good, so the roll-back looks for those itself.
            let leaves_trace = !self.is_versioned && version.content.is_some();
            let has_begun = |other: &u64| self.changes[other].yields_after_ms.is_some_and(|after| after <= *began_ms);
            outlooks[0].retain(|other| !(leaves_trace && has_begun(other)));
            pending.retain(|other| !matches!(self.changes[other].change, Change::RollBack(_)));
            outlooks.push(pending);
        }
        let new = Version { serial: number, written_ms: *began_ms, ..Version::default() };
        let has_newer = yields_after_ms.zip(state.stack.last()).is_some_and(|(after, last)| after <= last.written_ms);
        let stacks = match self.is_versioned && has_newer {
            true => vec![state.stack.clone()],
            false => self.changed(&state.stack, change, new, now_ms),
        };
        let states =
            |stack: Stack| outlooks.iter().map(move |it| Possible { stack: stack.clone(), pending: it.clone() });
        stacks.into_iter().flat_map(states).collect()
    }

    /// Returns what a change can make of a key's versions; nothing if it must be refused. `new` is the version that it may add.
    fn changed(&self, stack: &Stack, change: &Change, new: Version, now_ms: u64) -> Vec<Stack> {
        let with = |content| self.written(stack, Version { content, ..new.clone() });
        let has_id = |version: &Version, id: &String| version.id.as_ref() == Some(id);
        match change {
            Change::Write(version) => {
                vec![self.written(stack, Version { serial: new.serial, written_ms: new.written_ms, ..version.clone() })]
            }
            Change::Destroy(id) if stack.iter().any(|it| has_id(it, id) && it.is_locked(now_ms)) => Vec::new(),
            Change::Destroy(id) => vec![stack.iter().filter(|it| !has_id(it, id)).cloned().collect()],
            Change::Hold(id, is_held) => {
                let hold = |it: &Version| Version {
                    is_held: if has_id(it, id) { *is_held } else { it.is_held },
                    ..it.clone()
                };
                vec![stack.iter().map(hold).collect()]
            }
            Change::Append(offset, more) => {
                let before = current(stack).unwrap_or(Content::of(&[]));
                Vec::from_iter((before.bytes == *offset).then(|| with(Some(before.followed_by(*more)))))
            }
            Change::RollBack(earlier) => {
                let (mut all_wanted, mut may_stay) = (BTreeSet::new(), self.is_erased);
                for then in earlier {
                    // A recovery knows only the versions that still exist. It leaves a key alone whose version was erased.
                    let exists = |old: &&Version| !self.is_versioned || stack.iter().any(|it| it.serial == old.serial);
                    let wanted = then.iter().rfind(exists).and_then(|version| version.content);
                    may_stay |= wanted == current(stack) || then.last().is_some_and(|last| !exists(&last));
                    all_wanted.insert(wanted);
                }
                all_wanted.into_iter().map(with).chain(may_stay.then(|| stack.clone())).collect()
            }
            Change::Erase => {
                let mut stacks = vec![Stack::new()];
                for version in stack {
                    let kept =
                        Vec::from_iter(stacks.iter().map(|it| [&it[..], std::slice::from_ref(version)].concat()));
                    stacks = if version.is_locked(now_ms) { kept } else { [stacks, kept].concat() };
                }
                // Only a change that races it can make it hide the key a second time.
                let may_hide =
                    |it: &&Stack| current(it).is_some() && it.iter().filter(|it| it.serial == new.serial).count() < 2;
                let hidden = Vec::from_iter(stacks.iter().filter(may_hide).map(|it| self.written(it, new.clone())));
                [stacks, hidden].concat()
            }
        }
    }

    fn written(&self, stack: &[Version], new: Version) -> Stack {
        match self.is_versioned {
            true => stack.iter().cloned().chain([new]).collect(),
            false => Vec::from_iter(new.content.is_some().then_some(new)),
        }
    }

    /// Returns the states that one action of the lifecycle rules can lead to.
    fn expire(&self, stack: &Stack, now_ms: u64) -> Vec<Stack> {
        let Some((age_ms, last)) = self.expires_after_ms.zip(stack.last()) else { return Vec::new() };
        let is_due = |version: &Version| version.written_ms + age_ms <= now_ms + CLOCK_SLACK_MS;
        let mut stacks = Vec::new();
        if last.content.is_some() && is_due(last) {
            let marker = Version { serial: !last.serial, written_ms: last.written_ms, ..Version::default() };
            stacks.push(self.written(stack, marker));
        } else if last.content.is_none() && stack.len() == 1 {
            stacks.push(Stack::new());
        }
        for (place, version) in stack[..stack.len() - 1].iter().enumerate() {
            if is_due(version) && !version.is_locked(now_ms) {
                stacks.push([&stack[..place], &stack[place + 1..]].concat());
            }
        }
        stacks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(text: &str) -> Version {
        Version { content: Some(Content::of(text.as_bytes())), ..Version::default() }
    }

    fn empty(is_versioned: bool, expires_after_ms: Option<u64>) -> Key {
        Key::new(is_versioned, expires_after_ms, BTreeSet::from([Stack::new()]))
    }

    fn write(key: &mut Key, version: Version, ending: Ending, at_ms: u64) {
        let number = key.begin(Change::Write(version), at_ms);
        assert!(key.end(number, ending, at_ms + 10));
    }

    fn reads(key: &mut Key, text: Option<&str>, at_ms: u64) -> bool {
        key.observe(at_ms, at_ms, |stack| current(stack) == text.map(|text| Content::of(text.as_bytes())))
    }

    #[test]
    fn an_acknowledged_write_must_be_read_and_a_refused_one_must_not() {
        let mut key = empty(false, None);
        write(&mut key, object("a"), Ending::Done(None), 0);
        write(&mut key, object("b"), Ending::Refused, 100);
        assert!(!reads(&mut key, None, 200) && !reads(&mut key, Some("b"), 200) && reads(&mut key, Some("a"), 200));
    }

    #[test]
    fn an_unanswered_write_may_take_effect_late_but_neither_twice_nor_for_ever() {
        let mut key = empty(false, None);
        write(&mut key, object("a"), Ending::Unknown, 0);
        assert!(reads(&mut key, None, 100) && reads(&mut key, Some("a"), 200) && !reads(&mut key, None, 300));
        write(&mut key, object("b"), Ending::Unknown, 1_000);
        assert!(reads(&mut key, Some("a"), 20_000) && !reads(&mut key, Some("b"), 21_000));
    }

    #[test]
    fn nothing_removes_a_locked_version() {
        let mut key = empty(true, Some(1_000));
        write(&mut key, Version { is_held: true, ..object("a") }, Ending::Done(Some("v".into())), 0);
        key.begin(Change::Erase, 100);
        let destroy = key.begin(Change::Destroy("v".into()), 60_000);
        assert!(!key.end(destroy, Ending::Done(None), 60_010));
        assert!(key.stacks(90_000).iter().all(|stack| stack[0].is_held));
    }

    #[test]
    fn an_object_expires_only_when_it_is_due() {
        let mut key = empty(false, Some(10_000));
        write(&mut key, object("a"), Ending::Done(None), 0);
        assert!(!reads(&mut key, None, 5_000) && reads(&mut key, None, 10_000));
    }

    #[test]
    fn a_roll_back_brings_the_old_state_back_but_keeps_a_later_write() {
        for writes_later in [false, true] {
            let mut key = empty(true, None);
            write(&mut key, object("old"), Ending::Done(None), 0);
            write(&mut key, object("new"), Ending::Done(None), 10_000);
            let earlier = key.stacks_at(5_000, 20_000);
            let number = key.begin(Change::RollBack(earlier), 20_000);
            key.yield_to_writes(number, 20_100);
            if writes_later {
                write(&mut key, object("later"), Ending::Done(None), 21_000);
            }
            assert!(key.end(number, Ending::Done(None), 22_000));
            let contents = BTreeSet::from_iter(key.stacks(23_000).iter().map(|stack| current(stack)));
            assert_eq!(contents, BTreeSet::from([object(if writes_later { "later" } else { "old" }).content]));
        }
    }
}
