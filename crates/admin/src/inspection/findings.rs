//! The results of a list of checks, each with its fix: what `doctor` and `upgrade check` print.

use crate::report::Report;
use plinth_diagnostics::error::Exit;
use schemars::JsonSchema;
use serde::Serialize;

/// How bad a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// It must be fixed.
    Problem,
    /// It is worth knowing.
    Advice,
    /// The check has found nothing.
    Ok,
}

/// What a check has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Finding {
    /// The check's name.
    pub check: &'static str,
    /// How bad it is.
    pub severity: Severity,
    /// The nodes that it holds for.
    pub nodes: Vec<String>,
    /// What was found.
    pub text: String,
    /// What to do.
    pub fix: String,
}

/// All findings. One that holds for several nodes is there once.
#[derive(Debug, Default)]
pub struct Findings(pub Vec<Finding>);

impl Findings {
    /// Notes that a check has run: it is shown as passed unless it finds something.
    pub fn ran(&mut self, check: &'static str) {
        if self.0.iter().all(|found| found.check != check) {
            self.0.push(Finding {
                check,
                severity: Severity::Ok,
                nodes: vec![],
                text: String::new(),
                fix: String::new(),
            });
        }
    }

    /// Adds a finding; `node` is empty for one about the cluster.
    pub fn add(&mut self, severity: Severity, check: &'static str, node: &str, text: String, fix: &str) {
        self.0.retain(|found| (found.check, found.severity) != (check, Severity::Ok));
        let nodes = (!node.is_empty()).then(|| node.to_owned());
        match self.0.iter_mut().find(|found| found.check == check && found.text == text) {
            Some(found) => found.nodes.extend(nodes),
            None => self.0.push(Finding { check, severity, nodes: nodes.into_iter().collect(), text, fix: fix.into() }),
        }
    }

    /// Returns them, the worst first, with exit code 8 if one is a problem. `answer` is told whether none is.
    pub fn report<A>(mut self, answer: fn(bool, Vec<Finding>) -> A) -> Report<A> {
        self.0.sort_by_key(|found| found.severity);
        let mut text = String::new();
        for Finding { check, severity, nodes, text: what, fix } in
            self.0.iter().filter(|it| it.severity != Severity::Ok)
        {
            let nodes = if nodes.is_empty() { String::new() } else { format!("{}: ", nodes.join(", ")) };
            text +=
                &format!("{:<8} {check}: {nodes}{what}\n         fix: {fix}\n", format!("{severity:?}").to_uppercase());
        }
        let passed: Vec<&str> = self.0.iter().filter(|it| it.severity == Severity::Ok).map(|it| it.check).collect();
        if !passed.is_empty() {
            text += &format!("OK       {}\n", passed.join(", "));
        }
        let is_sound = self.0.iter().all(|found| found.severity != Severity::Problem);
        let exit = if is_sound { Exit::Done } else { Exit::Problem };
        Report { exit, ..Report::done(answer(is_sound, self.0), text) }
    }
}
