//! Checks streams against their hash chains and signed checkpoints, and names each record that is not as it was written.
//!
//! A hash shows the edit of a single record. Whoever also computes all later hashes anew is caught by the next
//! checkpoint. A checkpoint beyond the last record shows that the end was cut off.

use crate::chain::{self, CHECKPOINT_START, Claim, Link, RECORD_START};
use plinth_protocol::audit::{Head, Writer};
use std::collections::{BTreeMap, VecDeque};

/// Findings that are kept.
pub const FINDINGS_MAX: usize = 1_000;
/// Hashes of the latest records that are kept for each stream, to check the repetitions in a copy from syslog.
const REMEMBERED_MAX: usize = 1 << 20;

/// What is wrong with some records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// The record does not match its hash.
    Edited,
    /// The records are absent, and later ones are there.
    Missing,
    /// The record stands after a later one.
    Reordered,
    /// The records are absent at the end.
    Cut,
    /// The chain is intact, but it is not the one that was signed: one of the records was replaced.
    Rewritten,
    /// The record stands twice, and the two differ or can't be compared.
    Repeated,
    /// The checkpoint of this record is not signed by the stream's writer.
    Forged,
    /// A line after this record is neither a record nor a checkpoint.
    Unreadable,
}

/// A flaw, and the records that have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Their stream.
    pub stream: String,
    /// The first of them.
    pub first: u64,
    /// The last of them.
    pub last: u64,
    /// What is wrong.
    pub flaw: Flaw,
}

/// What has been seen of a stream.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of its first record; 0 without any.
    pub first: u64,
    /// Its last record.
    pub head: Head,
    /// The number of its records, without repetitions.
    pub records: u64,
    /// The last record that a valid checkpoint covers.
    pub signed: u64,
    /// The hash that the last record should have stated, if it states another.
    computed: Option<[u8; 32]>,
    /// The records that must be there: after the first number, up to the second.
    expected: Option<(u64, u64)>,
    /// The checkpoints of records that have not come yet.
    due: BTreeMap<u64, [u8; 32]>,
    /// The hashes of a run of records that ends with the head.
    remembered: VecDeque<[u8; 32]>,
}

impl Progress {
    /// Returns whether no valid checkpoint covers the last record that was expected.
    pub fn lacks_checkpoint(&self) -> bool {
        self.expected.is_some_and(|(after, last)| last > after.max(self.signed))
    }
}

/// Returns whether a checkpoint is signed by the writer of its stream.
pub type Judge<'a> = Box<dyn Fn(&Claim<'_>, Writer) -> bool + Send + 'a>;

/// Checks any number of streams. Give it the checkpoints before the records that they cover.
pub struct Verifier<'a> {
    is_signed: Judge<'a>,
    /// Whether records may be repeated, as they are in a copy from syslog.
    remembers: bool,
    streams: BTreeMap<String, Progress>,
    findings: Vec<Finding>,
    /// The last record that was read.
    place: (String, u64),
}

/// Returns a line without the header that a syslog server has put before it.
fn without_header(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    &line[memchr::memchr(b'{', line).unwrap_or(0)..]
}

impl<'a> Verifier<'a> {
    /// Makes one. With `remembers`, it accepts exact repetitions of recent records.
    pub fn new(is_signed: Judge<'a>, remembers: bool) -> Self {
        Verifier { is_signed, remembers, streams: BTreeMap::new(), findings: Vec::new(), place: Default::default() }
    }

    /// Says that a stream must have the records after one number, up to another.
    pub fn expect_records(&mut self, stream: &str, after: u64, last: u64) {
        self.streams.entry(stream.into()).or_default().expected = Some((after, last));
    }

    /// Names the checked record that a stream goes on from.
    pub fn follow(&mut self, stream: &str, head: Head) {
        let progress = self.streams.entry(stream.into()).or_default();
        (progress.head, progress.signed) = (head, head.number);
    }

    /// Says that the rest of a stream can't be read, so that its end is not taken for cut off.
    pub fn abandon(&mut self, stream: &str) {
        let progress = self.streams.entry(stream.into()).or_default();
        (progress.expected, progress.due) = (None, BTreeMap::new());
    }

    /// Takes the checkpoints among whole lines.
    pub fn handle_checkpoints(&mut self, text: &[u8]) {
        for claim in chain::lines(text).map(without_header).filter_map(Claim::read) {
            let (stream, Head { number, hash }) = (claim.stream, claim.head);
            if !Writer::of(stream).is_some_and(|writer| (self.is_signed)(&claim, writer)) {
                self.add(stream, number, number, Flaw::Forged);
                continue;
            }
            let progress = self.streams.entry(stream.into()).or_default();
            if number > progress.head.number && progress.due.insert(number, hash).is_some_and(|other| other != hash) {
                self.add(stream, number, number, Flaw::Rewritten);
            }
        }
    }

    /// Takes the records among whole lines. Those up to the number `after` are left out.
    pub fn handle_records(&mut self, text: &[u8], after: u64) {
        for line in chain::lines(text).map(without_header) {
            match Link::read(line) {
                Some(link) if link.head.number <= after => {}
                Some(link) => self.handle_record(link),
                None if line == chain::MARK => {}
                None if line.starts_with(CHECKPOINT_START.as_bytes()) && Claim::read(line).is_some() => {}
                None => {
                    let (stream, number) = self.place.clone();
                    let named =
                        line.strip_prefix(RECORD_START.as_bytes()).and_then(|rest| rest.split(|it| *it == b'"').next());
                    let named = named.map(String::from_utf8_lossy).filter(|name| self.streams.contains_key(&**name));
                    let number = named.as_ref().map_or(number, |name| self.streams[&**name].head.number);
                    self.add(named.as_deref().unwrap_or(&stream), number, number, Flaw::Unreadable);
                }
            }
        }
    }

    fn handle_record(&mut self, link: Link<'_>) {
        let (stream, Head { number, hash }) = (link.stream, link.head);
        if self.place.0 != stream {
            self.place.0 = stream.into();
            self.streams.entry(stream.into()).or_default();
        }
        self.place.1 = number;
        let progress = self.streams.entry(self.place.0.clone()).or_default();
        if number <= progress.head.number {
            return self.handle_earlier(link);
        }
        let mut found = Vec::new();
        let follows = number == progress.head.number + 1;
        let computed = chain::hash(&progress.head.hash, link.covered);
        let is_right = computed == hash || progress.computed.is_some_and(|it| chain::hash(&it, link.covered) == hash);
        // A copy may begin anywhere, unless its beginning is known.
        let before = if progress.records > 0 { Some(progress.head.number) } else { progress.expected.map(|it| it.0) };
        found.extend((follows && !is_right).then_some((number, Flaw::Edited)).map(|(at, flaw)| (at, at, flaw)));
        found.extend(before.filter(|before| before + 1 < number).map(|before| (before + 1, number - 1, Flaw::Missing)));
        while let Some(due) = progress.due.first_entry().filter(|due| *due.key() <= number) {
            match due.remove_entry() {
                (at, _) if at < number => {}
                (_, signed) if signed == hash || (follows && signed == computed) => progress.signed = number,
                _ => found.push((progress.signed.max(progress.first.saturating_sub(1)) + 1, number, Flaw::Rewritten)),
            }
        }
        if !follows {
            progress.remembered.clear();
        }
        if self.remembers {
            progress.remembered.push_back(hash);
            progress.remembered.drain(..progress.remembered.len().saturating_sub(REMEMBERED_MAX));
        }
        progress.first = if progress.records == 0 { number } else { progress.first };
        (progress.head, progress.computed) = (link.head, (follows && !is_right).then_some(computed));
        progress.records += 1;
        found.into_iter().for_each(|(first, last, flaw)| self.add(stream, first, last, flaw));
    }

    /// Takes a record that stands after a later one, or after itself.
    fn handle_earlier(&mut self, link: Link<'_>) {
        let (stream, number) = (link.stream, link.head.number);
        let lacks =
            |it: &Finding| it.flaw == Flaw::Missing && it.stream == stream && (it.first..=it.last).contains(&number);
        if let Some(at) = self.findings.iter().position(lacks) {
            let gap = self.findings.remove(at);
            for (first, last) in [(gap.first, number - 1), (number + 1, gap.last)] {
                if first <= last {
                    self.add(stream, first, last, Flaw::Missing);
                }
            }
            return self.add(stream, number, number, Flaw::Reordered);
        }
        let progress = &self.streams[stream];
        let remembered = |number: u64| {
            let back = usize::try_from(progress.head.number - number).ok()?;
            progress.remembered.get(progress.remembered.len().checked_sub(back + 1)?).copied()
        };
        let before = if number <= 1 { Some([0; 32]) } else { remembered(number - 1) };
        // The first record of a copy has no hash before it to be checked by.
        let is_intact =
            before.map_or(number == progress.first, |before| chain::hash(&before, link.covered) == link.head.hash);
        if remembered(number) != Some(link.head.hash) || !is_intact {
            self.add(stream, number, number, Flaw::Repeated);
        }
    }

    /// Adds a finding.
    pub fn add(&mut self, stream: &str, first: u64, last: u64, flaw: Flaw) {
        let finding = Finding { stream: stream.into(), first, last, flaw };
        if self.findings.len() < FINDINGS_MAX && !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    /// Returns the number of the last record of a stream so far.
    pub fn reached(&self, stream: &str) -> u64 {
        self.streams.get(stream).map_or(0, |progress| progress.head.number)
    }

    /// Ends the check.
    pub fn finish(mut self) -> (BTreeMap<String, Progress>, Vec<Finding>) {
        let streams = std::mem::take(&mut self.streams);
        for (stream, progress) in &streams {
            let (after, last) = progress.expected.unwrap_or_default();
            let last = last.max(progress.due.last_key_value().map_or(0, |(number, _)| *number));
            let reached = progress.head.number.max(after);
            if last > reached {
                self.add(stream, reached + 1, last, Flaw::Cut);
            }
        }
        (streams, self.findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;
    use plinth_protocol::ClusterId;

    /// Ten records of these actors, and a checkpoint of the last.
    fn stream(actor: impl Fn(u64) -> &'static str) -> Vec<String> {
        let (mut head, mut text) = (Head::default(), Vec::new());
        for number in 1..=10 {
            let mut fields = Vec::new();
            Entry { actor: actor(number), ..Entry::default() }.write(&mut fields);
            chain::append("group-0", &mut head, &fields, &mut text);
        }
        let checkpoint = chain::checkpoint(&chain::statement(ClusterId(1), "group-0", &head, 0), "good", "c");
        String::from_utf8(text).unwrap().lines().map(String::from).chain([checkpoint]).collect()
    }

    fn findings(change: impl FnOnce(&mut Vec<String>)) -> Vec<(Flaw, u64, u64)> {
        let mut lines = stream(|_| "mai");
        change(&mut lines);
        let (text, mut verifier) =
            (lines.join("\n"), Verifier::new(Box::new(|claim, _| claim.signature == "good"), true));
        verifier.expect_records("group-0", 0, 0);
        verifier.handle_checkpoints(text.as_bytes());
        verifier.handle_records(text.as_bytes(), 0);
        verifier.finish().1.iter().map(|it| (it.flaw, it.first, it.last)).collect()
    }

    #[test]
    fn each_change_of_each_record_is_named() {
        assert_eq!(findings(|_| {}), []);
        for number in 1..=10 {
            let at = number as usize - 1;
            assert_eq!(findings(|lines| lines[at] = lines[at].replace("mai", "lan")), [(Flaw::Edited, number, number)]);
            let other_hash = |lines: &mut Vec<String>| {
                let end = lines[at].len() - 2;
                lines[at].replace_range(end - 8..end, "00000000");
            };
            assert_eq!(findings(other_hash), [(Flaw::Edited, number, number)]);
            let gone = if number == 10 { Flaw::Cut } else { Flaw::Missing };
            assert_eq!(findings(|lines| drop(lines.remove(at))), [(gone, number, number)]);
            assert_eq!(findings(|lines| drop(lines.drain(at..10))), [(Flaw::Cut, number, 10)]);
            let forged = |lines: &mut Vec<String>| lines.insert(at + 1, lines[at].replace("mai", "lan"));
            assert_eq!(findings(forged), [(Flaw::Repeated, number, number)]);
            if number < 10 {
                assert_eq!(findings(|lines| lines.swap(at, at + 1)), [(Flaw::Reordered, number, number)]);
            }
        }
    }

    #[test]
    fn a_chain_that_is_computed_anew_lacks_its_signature() {
        let other = stream(|number| if number == 4 { "lan" } else { "mai" });
        assert_eq!(findings(|lines| lines[..10].clone_from_slice(&other[..10])), [(Flaw::Rewritten, 1, 10)]);
        assert_eq!(
            findings(|lines| *lines = other.iter().map(|it| it.replace("good", "bad")).collect()),
            [(Flaw::Forged, 10, 10)]
        );
        assert_eq!(findings(|lines| lines.insert(3, "noise".into())), [(Flaw::Unreadable, 3, 3)]);
    }

    #[test]
    fn a_copy_from_syslog_has_headers_and_repetitions() {
        let copy = |lines: &mut Vec<String>| {
            *lines = lines[..7].iter().chain(&lines[2..]).map(|line| format!("Dec 29 g1 plinth: {line}")).collect();
        };
        assert_eq!(findings(copy), []);
    }
}
