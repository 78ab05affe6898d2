//! Adds to each finding of a report the events around its time: faults, steps of the scenario, and the nodes' warnings.

use super::Report;
use crate::cluster::logs;
use crate::error::{Error, Result};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// Seconds before and after a finding that belong to it.
const MARGIN_SECONDS: f64 = 2.0;
/// Kinds of log lines that are shown.
const LOG_LINES_MAX: usize = 30;

/// Explains the finding with a number, from 1.
pub(crate) fn explain(report: &Report, folder: &Path, number: usize) -> Result<String> {
    let count = report.findings.len();
    if count == 0 {
        return Ok(format!("{}: the run has passed, and there is nothing to explain", report.headline()));
    }
    let finding = report.findings.get(number.wrapping_sub(1));
    let finding = finding.ok_or_else(|| Error::Tool(format!("the report has findings 1 to {count}")))?;
    let mut text = format!("{}\n\nFinding {number} of {count}. ", report.headline());
    let _ = writeln!(text, "{}: {}", finding.verdict.word(), finding.text);
    text.extend(finding.evidence.iter().map(|line| format!("  {line}\n")));
    let (from, to) = ((finding.between.0 - MARGIN_SECONDS).max(0.0), finding.between.1 + MARGIN_SECONDS);
    let faults = report.faults.iter().filter(|span| span.began <= to && span.ended >= from);
    let mut events: Vec<(f64, String)> =
        faults.map(|span| (span.began, format!("FAULT {}, until {:.3}", span.what, span.ended))).collect();
    let notes = report.notes.iter().filter(|note| (from..=to).contains(&note.at));
    events.extend(notes.map(|note| (note.at, note.text.clone())));
    events.sort_by(|one, other| one.0.total_cmp(&other.0));
    let _ = writeln!(text, "\nWhat the run did and saw from {from:.1} s to {to:.1} s:");
    text.extend(events.iter().map(|(at, what)| format!("  {at:9.3}  {what}\n")));
    text += "\nWhat the nodes warned of, each kind once:\n";
    text += &warnings(report, &folder.join("logs"), from, to);
    Ok(text + &format!("\nThe same faults again: plinth-chaos replay {}", folder.display()))
}

fn warnings(report: &Report, folder: &Path, from: f64, to: f64) -> String {
    let lines = logs::read_all(folder, report.began_unix_ms);
    if lines.is_empty() {
        return "  (the report has no logs: only the driver local collects them)\n".into();
    }
    let mut kinds: BTreeMap<String, (&logs::Line, usize)> = BTreeMap::new();
    for line in lines.iter().filter(|line| line.level != "info" && (from..=to).contains(&line.at)) {
        let (first, count) = kinds.entry(line.kind()).or_insert((line, 0));
        (*first, *count) = (if line.at < first.at { line } else { *first }, *count + 1);
    }
    let mut shown: Vec<(&logs::Line, usize)> = kinds.into_values().collect();
    // What is rare says more than what every fault causes.
    shown.sort_by_key(|(line, count)| (line.level == "warn", *count));
    let left_out = shown.len().saturating_sub(LOG_LINES_MAX);
    shown.truncate(LOG_LINES_MAX);
    shown.sort_by(|one, other| one.0.at.total_cmp(&other.0.at));
    let mut text = String::new();
    for (line, count) in shown {
        let times = if count > 1 { format!(" ({count} times on all nodes)") } else { String::new() };
        let _ = writeln!(text, "  {:9.3}  {}  {}  {}{times}", line.at, line.node, line.level, line.text);
    }
    if left_out > 0 {
        let _ = writeln!(text, "  and {left_out} more kinds in {}", folder.display());
    }
    text
}
