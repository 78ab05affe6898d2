//! The report of a census: its counts and findings, as text for operators and as JSON for programs.

use super::compare::{Judged, Verdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What an operator can do about stripes of which nothing can be found out.
pub(super) const VOUCH: &str = "If failed writes have left it: plinth census run --any-orphans";
/// Why stripes stay whose objects have lost their data.
pub(super) const LAST_COPIES: &str = "stripes without a row may be the last copies of lost objects";
/// What an operator can do about lost objects that may have a last copy.
pub(super) const REMEDIES: &str = "Restore the lost objects, rescue them with plinth recover scan, or delete them";

/// The result of a census.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CensusReport {
    /// When it began, in milliseconds since 1970.
    pub started_ms: u64,
    /// When it ended.
    pub finished_ms: u64,
    /// The stripes that objects and parts refer to, each in one of these counts.
    pub stripes: StripeCounts,
    /// Their fragments, each in one of these counts, and what was done about it.
    pub fragments: FragmentCounts,
    /// Fragments of deleted objects that wait for the end of the retention period.
    pub deleted: u64,
    /// Fragments of known stripes on disks where they do not belong.
    pub misplaced: u64,
    /// Fragments that nothing refers to and nothing ever will: their gateway may publish nothing any more.
    pub orphans: Unclaimed,
    /// The stripes that they are of.
    pub orphan_stripes: u64,
    /// How many of these were condemned: they are destroyed after 14 days.
    pub condemned: u64,
    /// Why the others were not, or none.
    pub not_condemned: Option<String>,
    /// Condemned stripes that were needed after all, and are kept: always a bug.
    pub restored: u64,
    /// Objects that a recovery had left unreadable, and that have got their bytes back from packs.
    pub rescued: u64,
    /// Why this census could not make sure that a recovery has left no last copy without a row.
    pub recovery_unchecked: Option<String>,
    /// Fragments that nothing refers to, but whose gateway may still run: uploads that are under way are among them.
    pub unpublished: Unclaimed,
    /// Some of the objects that can't be read.
    pub lost: Vec<LostObject>,
    /// Disks that have answered all the time.
    pub disks_counted: u64,
    /// Disks that have not: what is on them is unknown.
    pub disks_not_counted: Vec<UncountedDisk>,
}

/// Stripes by their state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct StripeCounts {
    /// All fragments are where they belong.
    pub whole: u64,
    /// They lack fragments that the metadata knows as missing; nothing else.
    pub owing: u64,
    /// They have fragments on disks that have not answered, and lack none that the others should have.
    pub unknown: u64,
    /// They lacked fragments that the metadata counts on.
    pub short: u64,
    /// They have too few fragments to be read.
    pub lost: u64,
}

/// Fragments by their state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FragmentCounts {
    /// Where they belong.
    pub there: u64,
    /// Known to be missing: background work writes them.
    pub owed: u64,
    /// On disks that have not answered.
    pub unknown: u64,
    /// Not there, although the metadata counts on them.
    pub missing: u64,
    /// How many of the missing ones the census has written anew.
    pub healed: u64,
}

/// Fragments that nothing refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Unclaimed {
    /// How many there are.
    pub fragments: u64,
    /// What they take on their disks.
    pub bytes: u64,
}

/// An object that can't be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostObject {
    /// The bucket's name, or its id where it has none any more.
    pub bucket: String,
    /// The object's key.
    pub key: String,
    /// The part of an upload, where it is one.
    pub part: Option<u16>,
    /// The first of its stripes that is lost.
    pub stripe: String,
    /// How many fragments of the stripe there are.
    pub found: u32,
    /// How many it takes to read it.
    pub needed: u32,
}

/// A disk that was not counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncountedDisk {
    /// The disk's name.
    pub name: String,
    /// What it answered last.
    pub why: String,
}

impl CensusReport {
    /// Returns whether every fragment is where the metadata has it, or was written anew.
    pub fn is_sound(&self) -> bool {
        self.stripes.lost == 0
            && self.fragments.missing == self.fragments.healed
            && self.fragments.unknown == 0
            && self.disks_not_counted.is_empty()
            && self.restored == 0
    }

    /// Returns the report in one line.
    pub fn summary(&self) -> String {
        let StripeCounts { owing, lost, .. } = self.stripes;
        let count = self.stripes.sum();
        match self.is_sound() {
            true if self.fragments.healed > 0 => {
                let (short, healed) = (self.stripes.short, self.fragments.healed);
                format!("{short} of {count} stripes were short; all {healed} missing fragments were rebuilt")
            }
            true if owing == 0 => format!("all {count} stripes are whole"),
            true => format!("{owing} of {count} stripes are being repaired, nothing is missing beyond that"),
            false => {
                let (missing, healed) = (self.fragments.missing, self.fragments.healed);
                let disks = self.disks_not_counted.len();
                format!(
                    "of {count} stripes {lost} are lost; {missing} fragments were missing, of which {healed} were \
                     rebuilt; {disks} disks did not answer"
                )
            }
        }
    }

    /// Adds the counts of another range of stripes, and as many of its lost objects as keep them within `examples_max`.
    /// Times and disks are left as they are.
    pub(super) fn add(&mut self, other: &CensusReport, examples_max: usize) {
        let counts = [
            (&mut self.stripes.whole, other.stripes.whole),
            (&mut self.stripes.owing, other.stripes.owing),
            (&mut self.stripes.unknown, other.stripes.unknown),
            (&mut self.stripes.short, other.stripes.short),
            (&mut self.stripes.lost, other.stripes.lost),
            (&mut self.fragments.there, other.fragments.there),
            (&mut self.fragments.owed, other.fragments.owed),
            (&mut self.fragments.unknown, other.fragments.unknown),
            (&mut self.fragments.missing, other.fragments.missing),
            (&mut self.fragments.healed, other.fragments.healed),
            (&mut self.deleted, other.deleted),
            (&mut self.misplaced, other.misplaced),
            (&mut self.orphans.fragments, other.orphans.fragments),
            (&mut self.orphans.bytes, other.orphans.bytes),
            (&mut self.orphan_stripes, other.orphan_stripes),
            (&mut self.condemned, other.condemned),
            (&mut self.restored, other.restored),
            (&mut self.rescued, other.rescued),
            (&mut self.unpublished.fragments, other.unpublished.fragments),
            (&mut self.unpublished.bytes, other.unpublished.bytes),
        ];
        for (sum, count) in counts {
            *sum = sum.saturating_add(count);
        }
        self.not_condemned = self.not_condemned.take().or_else(|| other.not_condemned.clone());
        self.recovery_unchecked = self.recovery_unchecked.take().or_else(|| other.recovery_unchecked.clone());
        for lost in &other.lost {
            let is_named = self.lost.iter().any(|named| named.bucket == lost.bucket && named.key == lost.key);
            if !is_named && self.lost.len() < examples_max {
                self.lost.push(lost.clone());
            }
        }
    }

    /// Returns the report as JSON of at most so many bytes. It drops the names of objects and disks that don't fit.
    pub(super) fn into_json(mut self, bytes_max: usize) -> String {
        loop {
            let text = serde_json::to_string(&self).expect("a report has a JSON form");
            // Names are as long as clients make them.
            if text.len() <= bytes_max || self.lost.pop().is_none() && self.disks_not_counted.pop().is_none() {
                return text;
            }
        }
    }

    /// Notes why a recovery stays unchecked, unless there is a reason already. No orphan is condemned then.
    pub(super) fn note_unchecked(&mut self, why: String) {
        self.not_condemned.get_or_insert_with(|| "a recovery is not checked yet".into());
        self.recovery_unchecked.get_or_insert(why);
    }

    /// Counts a stripe.
    pub(super) fn count(&mut self, judged: &Judged) {
        let stripes = &mut self.stripes;
        *match judged.verdict() {
            Verdict::Whole => &mut stripes.whole,
            Verdict::Degraded => &mut stripes.owing,
            Verdict::Unknown => &mut stripes.unknown,
            Verdict::Short => &mut stripes.short,
            Verdict::Lost => &mut stripes.lost,
        } += 1;
        let fragments = &mut self.fragments;
        fragments.there += u64::from(judged.there.count_ones());
        fragments.owed += u64::from(judged.owed.count_ones());
        fragments.unknown += u64::from(judged.unknown.count_ones());
        fragments.missing += u64::from(judged.missing.count_ones());
    }
}

impl StripeCounts {
    /// Returns how many stripes there are.
    pub fn sum(&self) -> u64 {
        self.whole + self.owing + self.unknown + self.short + self.lost
    }
}

impl Unclaimed {
    /// Counts a fragment.
    pub(super) fn count(&mut self, bytes: u32) {
        self.fragments += 1;
        self.bytes += u64::from(bytes);
    }
}

/// Returns a time for people: RFC 3339 in UTC, whole seconds.
fn time_text(milliseconds: u64) -> String {
    let seconds = i64::try_from(milliseconds / 1000).unwrap_or(i64::MAX);
    let moment = time::OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    moment.format(&time::format_description::well_known::Rfc3339).unwrap_or_default()
}

impl fmt::Display for CensusReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.finished_ms.saturating_sub(self.started_ms).div_ceil(1000);
        writeln!(f, "census of {}, which took {seconds} s", time_text(self.started_ms))?;
        let StripeCounts { whole, owing, unknown, short, lost } = self.stripes;
        let fragments = &self.fragments;
        let unpublished = &self.unpublished;
        let lines = [
            ("stripes", self.stripes.sum(), "that objects and parts refer to"),
            ("  whole", whole, "all their fragments are in place"),
            ("  owing", owing, "lack fragments that are being written"),
            ("  unknown", unknown, "have fragments on disks that did not answer"),
            ("  short", short, "lacked fragments that should have been there"),
            ("  lost", lost, "have too few fragments to be read"),
            ("fragments", fragments.there, "in place"),
            ("  owed", fragments.owed, "known to be missing, and being written"),
            ("  unknown", fragments.unknown, "on disks that did not answer"),
            ("  missing", fragments.missing, "not there, although they should be"),
            ("  healed", fragments.healed, "of the missing ones were rebuilt"),
            ("  misplaced", self.misplaced, "on disks where they do not belong"),
            ("  deleted", self.deleted, "wait for the end of the retention period"),
            ("  orphans", self.orphans.fragments, "belong to nothing"),
            ("  condemned", self.condemned, "stripes of these will be destroyed after 14 days: plinth gc condemned"),
            ("  unpublished", unpublished.fragments, "belong to nothing yet; uploads in progress are among them"),
            ("disks", self.disks_counted, "counted"),
        ];
        for (label, count, meaning) in lines {
            writeln!(f, "{label:<14}{count:>12}  {meaning}")?;
        }
        if let Some(why) = &self.not_condemned {
            writeln!(f, "orphans were left: {why}")?;
        }
        if self.rescued > 0 {
            writeln!(f, "rescued: {} objects have got their bytes back from packs", self.rescued)?;
        }
        if let Some(why) = &self.recovery_unchecked {
            writeln!(f, "the recovery is not checked yet: {why}")?;
        }
        if self.restored > 0 {
            writeln!(
                f,
                "kept: {} condemned stripes that rows refer to. This is a bug: please report it",
                self.restored
            )?;
        }
        for disk in &self.disks_not_counted {
            writeln!(f, "not counted: {}: {}", disk.name, disk.why)?;
        }
        for lost in &self.lost {
            let part = lost.part.map(|part| format!(", part {part}")).unwrap_or_default();
            let LostObject { bucket, key, found, needed, .. } = lost;
            writeln!(f, "lost: {bucket}/{key}{part}: {found} of the {needed} fragments that it takes")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_aligned_and_names_what_is_wrong() {
        let lost =
            LostObject { bucket: "b".into(), key: "k".into(), part: Some(3), stripe: "s".into(), found: 1, needed: 3 };
        let report = CensusReport {
            started_ms: 1_700_000_000_000,
            finished_ms: 1_700_000_001_500,
            stripes: StripeCounts { whole: 1_000_000, lost: 1, ..StripeCounts::default() },
            lost: vec![lost],
            disks_not_counted: vec![UncountedDisk { name: "s1/d0".into(), why: "no answer".into() }],
            ..CensusReport::default()
        };
        let text = report.to_string();
        assert!(text.starts_with("census of 2023-11-14T22:13:20Z, which took 2 s\nstripes            1000001  that"));
        assert!(text.contains("\nlost: b/k, part 3: 1 of the 3 fragments that it takes\n"), "{text}");
        assert!(text.contains("\nnot counted: s1/d0: no answer\n"), "{text}");
        let columns: Vec<usize> = text.lines().skip(1).take(16).map(|line| line.rfind("  ").unwrap()).collect();
        assert!(columns.windows(2).all(|pair| pair[0] == pair[1]), "{text}");
        let json = serde_json::to_string(&report).unwrap();
        assert_eq!(serde_json::from_str::<CensusReport>(&json).unwrap(), report);
        assert!(!report.is_sound() && CensusReport::default().is_sound());
    }
}
