//! What a command answers: one value, printed as a table for people or as JSON for scripts.

use crate::operator::command::OutputFormat;
use plinth_node::error::Exit;
use serde_json::{Value, json};
use std::fmt;

/// The answer to a command. Its `Debug` form leaves out value and text: they may hold a fresh key or token, which is shown
/// once, to whoever asked for it.
#[derive(Clone, PartialEq)]
pub struct Report {
    /// What kind of value it is: `Status`, `NodeList` …
    pub kind: &'static str,
    /// The value itself; byte counts are integers, times RFC 3339 in UTC, ids whole.
    pub value: Value,
    /// The same for people.
    pub text: String,
    /// The exit code that goes with it.
    pub exit: Exit,
}

impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Report").field("kind", &self.kind).field("exit", &self.exit).finish_non_exhaustive()
    }
}

impl Report {
    /// Makes a report of something done.
    pub fn done(kind: &'static str, value: Value, text: impl Into<String>) -> Self {
        Report { kind, value, text: text.into(), exit: Exit::Done }
    }

    /// Makes the report of a command that has printed its answer while it ran: nothing follows.
    pub fn printed(exit: Exit) -> Self {
        Report { kind: "", value: Value::Null, text: String::new(), exit }
    }

    /// Returns the report as it is printed, with a newline at its end.
    pub fn render(&self, format: OutputFormat) -> String {
        match format {
            _ if self.kind.is_empty() => String::new(),
            OutputFormat::Table => with_newline(harmless(&self.text)),
            OutputFormat::Json => {
                with_newline(serde_json::to_string_pretty(&self.whole()).expect("a JSON value always prints"))
            }
        }
    }

    /// Returns the report as one line of JSON, for commands that print several.
    pub fn json_line(&self) -> String {
        self.whole().to_string()
    }

    fn whole(&self) -> Value {
        let mut whole = json!({"apiVersion": "plinth/v1", "kind": self.kind});
        match &self.value {
            Value::Object(fields) => whole.as_object_mut().expect("just made as an object").extend(fields.clone()),
            other => whole["items"] = other.clone(),
        }
        whole
    }
}

/// Replaces control characters: names that clients and nodes choose are no orders for a terminal.
pub fn harmless(text: &str) -> String {
    text.chars().map(|one| if one.is_control() && one != '\n' { char::REPLACEMENT_CHARACTER } else { one }).collect()
}

fn with_newline(mut text: String) -> String {
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// Lays rows out in columns, two blanks apart, under a header.
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = header.iter().map(|cell| cell.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |cells: Vec<&str>| {
        let padded: Vec<String> = cells.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}")).collect();
        // A cell may be a tenant's key, which must not add lines.
        format!("{}\n", padded.join("  ").replace('\n', "\u{fffd}").trim_end())
    };
    let mut text = line(header.to_vec());
    for row in rows {
        text.push_str(&line(row.iter().map(String::as_str).collect()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_adds_no_line_to_a_table() {
        assert_eq!(table(&["OBJECT"], &[vec!["x\nlost  other".into()]]).lines().count(), 2);
    }

    #[test]
    fn json_carries_version_and_kind() {
        let report = Report::done("Thing", json!({"size_bytes": 5}), "five");
        let value: Value = serde_json::from_str(&report.render(OutputFormat::Json)).unwrap();
        assert_eq!((value["apiVersion"].as_str(), value["kind"].as_str()), (Some("plinth/v1"), Some("Thing")));
        assert_eq!(value["size_bytes"], 5);
        assert_eq!(report.render(OutputFormat::Table), "five\n");
    }

    #[test]
    fn a_fresh_key_is_printed_once_and_not_shown_by_debug() {
        let report = Report::done("AccessKey", json!({"secret_key": "canary-1"}), "secret key  canary-2\n");
        let shown = format!("{report:?} {report:#?} {:?}", Some(&report));
        assert!(!shown.contains("canary"), "{shown}");
        assert!(shown.contains("AccessKey") && shown.contains("Done"), "{shown}");
        assert!(report.render(OutputFormat::Json).contains("canary-1"));
        assert!(report.render(OutputFormat::Table).contains("canary-2"));
    }

    #[test]
    fn names_are_no_orders_for_a_terminal() {
        let report = Report::done("Thing", json!({}), "lost: b/\u{1b}[2Jall is well\r\nnext");
        assert_eq!(report.render(OutputFormat::Table), "lost: b/\u{fffd}[2Jall is well\u{fffd}\nnext\n");
    }

    #[test]
    fn columns_line_up() {
        let text =
            table(&["NODE", "STATE"], &[vec!["m1".into(), "UP".into()], vec!["storage-7".into(), "DOWN".into()]]);
        assert_eq!(text, "NODE       STATE\nm1         UP\nstorage-7  DOWN\n");
    }
}
