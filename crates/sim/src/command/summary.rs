//! The result of a simulated run, in the form in which its process passes it to the parent process.

use plinth_env::RarePath;
use plinth_history::Verdict;
use plinth_sim::Run;
use plinth_sim::processes::{EXIT_BROKEN, EXIT_NOT_PROVED, cpu_ms};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// What one run, or several together, did and found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) runs: u64,
    pub(crate) simulated_ms: u64,
    pub(crate) cpu_ms: u64,
    pub(crate) answered: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
    pub(crate) events: u64,
    pub(crate) is_meaningful: bool,
    /// Hash of everything that happened, in hexadecimal.
    pub(crate) trace: String,
    pub(crate) broken: Vec<String>,
    pub(crate) coverage: BTreeMap<String, u64>,
    pub(crate) rare_paths: BTreeMap<String, u64>,
}

/// Returns the name of the promise that a line of a report is about: what stands before the first colon.
fn promise(broken: &str) -> &str {
    broken.split(':').next().unwrap_or(broken)
}

impl Summary {
    pub(crate) fn of(run: &Run) -> Summary {
        let (hash, events) = run.trace;
        Summary {
            runs: 1,
            simulated_ms: run.lasted.as_millis() as u64,
            cpu_ms: cpu_ms(),
            answered: run.report.answered,
            refused: run.report.refused,
            unknown: run.report.unknown,
            events,
            is_meaningful: run.report.verdict != Verdict::NotMeaningful,
            trace: format!("{hash:016x}"),
            broken: run.broken.clone(),
            coverage: run.coverage.counts().clone(),
            rare_paths: RarePath::ALL.iter().map(|path| (format!("{path:?}"), path.visits())).collect(),
        }
    }

    /// Returns the result of a run that told nothing but what went wrong.
    pub(crate) fn of_failure(text: String) -> Summary {
        Summary { runs: 1, broken: vec![text], ..Summary::default() }
    }

    /// Returns in one line why the run proves nothing good, if so.
    pub(crate) fn failure(&self) -> Option<String> {
        match (self.broken.as_slice(), self.is_meaningful) {
            ([first], _) => Some(first.clone()),
            ([first, others @ ..], _) => Some(format!("{first} (and {} more)", others.len())),
            ([], false) => Some("too few requests were answered to prove anything".to_string()),
            ([], true) => None,
        }
    }

    /// Returns the promise that the run broke first, if any.
    pub(crate) fn first_promise(&self) -> Option<&str> {
        self.broken.first().map(|line| promise(line))
    }

    /// Returns how the run fails as another one did, which broke this promise first, or answered too few requests.
    pub(crate) fn failure_of(&self, first: Option<&str>) -> Option<String> {
        match first {
            Some(first) => self.broken.iter().find(|line| promise(line) == first).cloned(),
            None => self.failure().filter(|_| self.broken.is_empty()),
        }
    }

    /// Adds another run.
    pub(crate) fn add(&mut self, other: &Summary) {
        self.runs += other.runs;
        self.simulated_ms += other.simulated_ms;
        self.cpu_ms += other.cpu_ms;
        self.answered += other.answered;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.events += other.events;
        for (sum, counts) in [(&mut self.coverage, &other.coverage), (&mut self.rare_paths, &other.rare_paths)] {
            for (name, count) in counts {
                *sum.entry(name.clone()).or_default() += count;
            }
        }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a summary has plain fields")
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match (self.broken.is_empty(), self.is_meaningful) {
            (false, _) => EXIT_BROKEN,
            (true, false) => EXIT_NOT_PROVED,
            (true, true) => 0,
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let (simulated, cpu) = (self.simulated_ms as f64 / 1000.0, self.cpu_ms as f64 / 1000.0);
        let Summary { runs, answered, refused, unknown, events, .. } = self;
        write!(out, "{runs} runs, {simulated:.0} simulated seconds in {cpu:.1} s of CPU time")?;
        writeln!(out, " ({:.0} to 1), {events} events", simulated / cpu.max(0.001))?;
        write!(out, "{answered} requests answered, {refused} refused, {unknown} of unknown outcome")?;
        if !self.trace.is_empty() {
            write!(out, "\ntrace {}", self.trace)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_broken_promise_is_another_failure() {
        let broken = |lines: &[&str]| Summary {
            is_meaningful: true,
            broken: lines.iter().map(|line| line.to_string()).collect(),
            ..Summary::default()
        };
        let first =
            broken(&["V11: g1: deleted data was destroyed after 0.9 s (at 14.7 s)", "V6: a fragment is missing"]);
        assert_eq!(first.first_promise(), Some("V11"));
        let same = broken(&["V6: a fragment is missing", "V11: g2: deleted data was destroyed after 2.0 s (at 3.1 s)"]);
        assert!(same.failure_of(Some("V11")).is_some_and(|line| line.starts_with("V11: g2")));
        assert_eq!(broken(&["V1: k: lost"]).failure_of(Some("V11")), None);
        let too_little = Summary::default();
        assert!(too_little.failure_of(too_little.first_promise()).is_some());
        assert_eq!((first.failure_of(None), broken(&[]).failure_of(None)), (None, None));
    }
}
