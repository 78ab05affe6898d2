//! `Report`: the result of one run, as it passes from the run's process to the one that has started it.

use super::variant::Variant;
use plinth_sim::processes::run_alone;
use plinth_swarm::{Finding, Oracle, Outcome};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of one run.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) outcome: Outcome,
    pub(super) cpu_ms: u64,
}

impl Report {
    /// Runs a seed in a process of its own.
    pub(super) fn of_seed(seed: u64, variant: &Variant) -> Report {
        run_alone(seed, &variant.options()).unwrap_or_else(Report::of_crash)
    }

    /// Returns the result of a run that has panicked, or has not ended.
    pub(super) fn of_crash(why: String) -> Report {
        let finding = Finding { oracle: Oracle::Invariants, at_s: 0, text: format!("V15: {why}"), known: None };
        Report { outcome: Outcome { findings: vec![finding], ..Outcome::default() }, cpu_ms: 0 }
    }

    /// Returns its first finding that is no known failure.
    pub(super) fn broken(&self) -> Option<&Finding> {
        self.outcome.findings.iter().find(|finding| finding.known.is_none())
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a report has only text and numbers")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Outcome { findings, exemptions, kinds, pairs, events, restores, seconds, trace } = &self.outcome;
        findings.iter().try_for_each(|finding| writeln!(out, "{finding}"))?;
        exemptions
            .iter()
            .try_for_each(|(exemption, count)| writeln!(out, "exemption {exemption:?}: used {count} times"))?;
        events.iter().try_for_each(|(event, count)| writeln!(out, "{event}: {count}"))?;
        if events.is_empty() {
            let reached = format!("{} kinds of command, {} pairs of features", kinds.len(), pairs.len());
            writeln!(out, "{reached}, {restores} restores into new clusters")?;
        }
        write!(out, "{seconds} simulated seconds in {:.1} s of CPU time; trace {trace:016x}", self.cpu_ms as f64 / 1e3)
    }
}
