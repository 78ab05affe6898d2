//! Counts what a run has done with each version, writes the file of `--report`, and words the progress and the result.

use super::version::Version;
use crate::answers::{MoveIn, MoveInProblem};
use crate::output::harmless;
use plinth_diagnostics::wording::bytes_text;
use std::io::{self, Write};

/// Most problems that the answer holds. People see all on standard error, and the report has all.
const PROBLEMS_MAX: usize = 1000;
/// What a version weighs in the progress beside its bytes, for its requests.
pub(super) const VERSION_WEIGHT_BYTES: u64 = 64 << 10;
const BAR_WIDTH: usize = 30;

/// What has become of a version.
pub(super) enum End {
    Moved,
    Present,
    Updated,
    /// The source has deleted or replaced it during the run.
    Changed,
    /// Only Plinth has it, and it stays.
    Kept,
    /// It was moved in, and the source says that it is gone.
    Removable,
    Removed,
    Problem(String),
}

/// The counts of a run.
pub(super) struct Tally<'a> {
    pub answer: MoveIn,
    /// The weight of the source's versions that are done, without the bytes that were moved: the meter counts those.
    pub weight_bytes: u64,
    pub report: Option<&'a mut dyn Write>,
    pub is_for_people: bool,
    pub has_bar: bool,
}

impl Tally<'_> {
    /// Counts a version of the source, or one that only Plinth has.
    pub fn note(&mut self, version: &Version, is_of_source: bool, end: &End) -> io::Result<()> {
        let answer = &mut self.answer;
        let (count, state) = match end {
            End::Moved => (&mut answer.moved, "moved"),
            End::Present => (&mut answer.present, "present"),
            End::Updated => (&mut answer.updated, "updated"),
            End::Changed => (&mut answer.changed_meanwhile, "changed meanwhile"),
            End::Kept => (&mut answer.only_in_plinth, "only in Plinth"),
            End::Removable => (&mut answer.to_remove, "to remove"),
            End::Removed => (&mut answer.removed, "removed"),
            End::Problem(_) => (&mut answer.problem_count, "problem"),
        };
        *count += 1;
        if is_of_source {
            answer.source_versions += 1;
            let bytes = if matches!(end, End::Moved) { 0 } else { version.size_bytes };
            self.weight_bytes = self.weight_bytes.saturating_add(bytes).saturating_add(VERSION_WEIGHT_BYTES);
        }
        let problem = if let End::Problem(text) = end { Some(text) } else { None };
        if let Some(reason) = problem {
            if self.is_for_people {
                let line = harmless(&format!("{:?}, version {}: {reason}", version.key, version.listed_id));
                let _ = writeln!(io::stderr(), "{}{line}", if self.has_bar { "\r\x1b[K" } else { "" });
            }
            if answer.problems.len() < PROBLEMS_MAX {
                let (key, version) = (version.key.clone(), version.listed_id.clone());
                answer.problems.push(MoveInProblem { key, version, reason: reason.clone() });
            }
        }
        let Some(report) = &mut self.report else { return Ok(()) };
        let line = serde_json::json!({
            "key": version.key,
            "source_version": is_of_source.then_some(&version.listed_id),
            "version": version.id.to_string(),
            "state": state,
            "problem": problem,
        });
        writeln!(report, "{line}")
    }

    /// Returns the line of progress. `total` is the weight of the source, once it has been counted.
    pub fn progress(&self, read_bytes: u64, total: Option<u64>, seconds: f64) -> String {
        let done = self.weight_bytes.saturating_add(read_bytes) as f64;
        let bar = match total.map(|total| (done / total.max(1) as f64).min(1.0)) {
            Some(share) => {
                let full = (share * BAR_WIDTH as f64) as usize;
                format!("[{}{}] {:3.0} %", "#".repeat(full), "-".repeat(BAR_WIDTH - full), (share * 100.0).floor())
            }
            None => format!("[{}]   - %", "?".repeat(BAR_WIDTH)),
        };
        let rate = bytes_text((read_bytes as f64 / seconds) as u64);
        format!("{bar}  {} versions, {}, {rate}/s", self.answer.source_versions, bytes_text(read_bytes))
    }
}

/// Returns the result for people.
pub(super) fn text(answer: &MoveIn) -> String {
    let (bucket, versions, read) = (&answer.bucket, answer.source_versions, bytes_text(answer.read_bytes));
    let verb = if answer.check { "checked" } else { "gone through" };
    let mut text = format!("{bucket}: {versions} versions {verb} in {:.1} s; {read} read.\n", answer.seconds);
    for (count, what) in [
        (answer.moved, "moved"),
        (answer.present, if answer.check { "equal" } else { "there already" }),
        (answer.updated, "given new tags or locks"),
        (answer.changed_meanwhile, "changed at the source meanwhile: run it again"),
        (answer.only_in_plinth, "only in Plinth, and kept"),
        (answer.to_remove, "gone from the source: run it with --remove and --confirm to delete them permanently"),
        (answer.removed, "removed"),
        (answer.problem_count, if answer.check { "differ, as named above" } else { "have problems, as named above" }),
    ] {
        if count > 0 {
            text += &format!("{count:>12}  {what}\n");
        }
    }
    text
}
