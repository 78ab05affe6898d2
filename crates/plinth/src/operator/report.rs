//! `Report`: the result of a command, printed as a table for people or as JSON for scripts.

use crate::operator::command::OutputFormat;
use plinth_node::admin::error::{Error, Exit};
use plinth_protocol::text::{escape_json, is_deceptive};
use serde_json::{Value, json};
use std::fmt;
use std::io::Write;

/// The widest column that is padded. A longer cell pushes its row to the right.
const PADDING_MAX: usize = 1_024;
/// The fields that name an item of a list: the first one that it has counts.
const NAMES: [&str; 10] = ["name", "access_key", "plan", "serial", "object", "request_id", "id", "code", "key", "node"];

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
        let lines = |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
        let table = || with_newline(harmless(&self.text));
        match format {
            _ if self.kind.is_empty() => String::new(),
            OutputFormat::Table => table(),
            OutputFormat::Wide => self.items().and_then(wide).map_or_else(table, |text| harmless(&text)),
            OutputFormat::Name => self.names().map_or_else(table, lines),
            OutputFormat::Json => escape_json(&format!("{:#}\n", self.whole())).into_owned(),
            OutputFormat::Jsonl => match self.items() {
                Some(items) => lines(items.iter().map(json_line).collect()),
                None => lines(vec![self.json_line()]),
            },
            OutputFormat::Yaml => yaml(&self.whole()),
        }
    }

    /// Prints the report of a command that prints several. Returns whether anybody still reads them.
    pub fn print_one_of_many(&self, format: OutputFormat) -> bool {
        let text = match format {
            OutputFormat::Json | OutputFormat::Jsonl => with_newline(self.json_line()),
            OutputFormat::Yaml => format!("---\n{}", self.render(format)),
            _ => self.render(format),
        };
        let mut out = std::io::stdout();
        out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_ok()
    }

    fn items(&self) -> Option<&[Value]> {
        self.value.get("items").unwrap_or(&self.value).as_array().map(Vec::as_slice)
    }

    /// Returns the names of a list's items, if they have names.
    pub fn names(&self) -> Option<Vec<String>> {
        let name = |item: &Value| NAMES.iter().find_map(|field| item.get(field)).map(cell);
        self.items()?.iter().map(|item| Some(harmless(&name(item)?).replace('\n', "\u{fffd}"))).collect()
    }

    /// Returns the report as one line of JSON, for commands that print several.
    pub fn json_line(&self) -> String {
        json_line(&self.whole())
    }

    /// Returns the value with its version and kind.
    pub fn whole(&self) -> Value {
        let mut whole = json!({"apiVersion": "plinth/v1", "kind": self.kind});
        match &self.value {
            Value::Object(fields) => whole.as_object_mut().expect("just made as an object").extend(fields.clone()),
            other => whole["items"] = other.clone(),
        }
        whole
    }
}

/// Prints an error on standard error.
pub fn print_error(error: &Error, format: OutputFormat) {
    let text = match format {
        OutputFormat::Json | OutputFormat::Jsonl => json_line(&error.to_json()),
        OutputFormat::Yaml => yaml(&error.to_json()),
        _ => harmless(&error.to_string()),
    };
    let _ = std::io::stderr().write_all(with_newline(text).as_bytes());
}

fn yaml(value: &Value) -> String {
    let text = serde_norway::to_string(value).expect("a JSON value has a YAML form");
    // The library leaves bidirectional characters as they are. JSON is YAML too, and can escape them.
    if text.contains(|one| is_deceptive(one) && one != '\n') { with_newline(json_line(value)) } else { text }
}

fn json_line(value: &Value) -> String {
    escape_json(&value.to_string()).into_owned()
}

/// Returns a value as one cell of a table.
pub fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Lays out a list with a column for each field, its name first.
fn wide(items: &[Value]) -> Option<String> {
    let fields: std::collections::BTreeSet<&String> =
        items.iter().filter_map(Value::as_object).flat_map(|it| it.keys()).collect();
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(|field| NAMES.iter().position(|name| name == field).unwrap_or(NAMES.len()));
    let rows: Vec<Vec<String>> =
        items.iter().map(|item| fields.iter().map(|field| cell(&item[field])).collect()).collect();
    let header: Vec<String> = fields.iter().map(|field| field.to_uppercase()).collect();
    (!header.is_empty()).then(|| table(&header.iter().map(String::as_str).collect::<Vec<_>>(), &rows))
}

/// Replaces control and bidirectional characters: names that clients and nodes choose must not control a terminal.
pub fn harmless(text: &str) -> String {
    text.chars().map(|one| if is_deceptive(one) && one != '\n' { char::REPLACEMENT_CHARACTER } else { one }).collect()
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
            *width = (*width).max(cell.chars().count().min(PADDING_MAX));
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
    fn a_cell_of_any_length_is_printed() {
        assert!(table(&["NOTE", "MORE"], &[vec!["x".repeat(70_000), "y".into()]]).ends_with("x  y\n"));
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
