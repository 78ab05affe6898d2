//! Prints answers and errors in the format that `--output` chooses, and shows the progress of commands that take long.

use clap::ValueEnum;
use plinth_admin::columns::{csv_cell, table};
use plinth_admin::operator::Observer;
use plinth_admin::report::Report;
use plinth_diagnostics::error::Error;
use plinth_protocol::text::{escape_json, is_deceptive};
use serde_json::Value;
use std::io::{IsTerminal, Write};
use std::sync::{Mutex, PoisonError};

/// The fields that name an item of a list: the first one that it has counts.
const NAMES: [&str; 10] = ["name", "access_key", "plan", "serial", "object", "request_id", "id", "code", "key", "node"];

/// Prints a line. Unlike `println!`, it does not panic when the reader has gone (`| head`).
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// How answers are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Columns for people.
    Table,
    /// As table, but lists have a column for every field.
    Wide,
    /// As table, but lists have only the names, one a line.
    Name,
    /// JSON for scripts; errors too, on standard error.
    Json,
    /// As json, but each item of a list on a line of its own.
    Jsonl,
    /// The same values as json, in YAML.
    Yaml,
    /// A row for each item of a list, for spreadsheets.
    Csv,
}

impl OutputFormat {
    /// Returns whether what is no list, and each error, is printed as text.
    pub fn is_for_people(self) -> bool {
        matches!(self, OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name)
    }
}

/// Returns a report as it is printed, with a newline at its end.
pub fn render(report: &Report, format: OutputFormat) -> String {
    let lines = |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let table = || with_newline(harmless(&report.text));
    match format {
        _ if report.is_shown => String::new(),
        OutputFormat::Table => table(),
        OutputFormat::Wide => items(report).and_then(wide).map_or_else(table, |text| harmless(&text)),
        OutputFormat::Name => names(report).map_or_else(table, lines),
        OutputFormat::Json => escape_json(&format!("{:#}\n", report.answer.0)).into_owned(),
        OutputFormat::Jsonl => match items(report) {
            Some(items) => lines(items.iter().map(json_line).collect()),
            None => lines(vec![json_line(&report.answer.0)]),
        },
        OutputFormat::Yaml => yaml(&report.answer.0),
        OutputFormat::Csv => csv(report),
    }
}

/// Prints a report of a command that prints several. Returns whether anybody still reads them.
pub fn print_one_of_many(report: &Report, format: OutputFormat) -> bool {
    print(&match format {
        OutputFormat::Json | OutputFormat::Jsonl => with_newline(json_line(&report.answer.0)),
        OutputFormat::Yaml => format!("---\n{}", render(report, format)),
        _ => render(report, format),
    })
}

fn print(text: &str) -> bool {
    let mut out = std::io::stdout();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_ok()
}

fn items(report: &Report) -> Option<&[Value]> {
    report.answer.0["items"].as_array().map(Vec::as_slice)
}

/// Returns the names of a list's items, if they have names.
pub fn names(report: &Report) -> Option<Vec<String>> {
    let name = |item: &Value| NAMES.iter().find_map(|field| item.get(field)).map(cell);
    items(report)?.iter().map(|item| Some(harmless(&name(item)?).replace('\n', "\u{fffd}"))).collect()
}

/// The standard streams of this process, as the observer of an operation.
pub struct Terminal {
    format: OutputFormat,
    /// The last line of progress, which is not printed twice.
    last: Mutex<String>,
}

impl Terminal {
    /// Makes one that prints in a format.
    pub fn new(format: OutputFormat) -> Self {
        Terminal { format, last: Mutex::default() }
    }

    fn is_screen(&self) -> bool {
        self.format.is_for_people() && std::io::stdout().is_terminal()
    }
}

impl Observer for Terminal {
    fn is_person(&self) -> bool {
        self.format.is_for_people()
    }

    fn append(&self, report: &Report) -> bool {
        print_one_of_many(report, self.format)
    }

    fn replace(&self, report: &Report) -> bool {
        (!self.is_screen() || print("\x1b[H\x1b[2J")) && self.append(report)
    }

    fn progress(&self, report: &Report, is_last: bool) -> bool {
        let line = if self.is_person() { harmless(&report.text) } else { json_line(&report.answer.0) };
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        // On a screen the line is written over.
        let (before, after) = if self.is_screen() { ("\r\x1b[K", "") } else { ("", "\n") };
        let is_read = line == *last || print(&format!("{before}{line}{after}"));
        *last = line;
        is_read && (!is_last || !self.is_screen() || print("\n"))
    }

    fn step(&self, text: &str) {
        if self.is_person() {
            print(&format!("{}\n", harmless(text)));
        }
    }

    fn confirm(&self, question: &str) -> bool {
        if !self.is_person() || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            return true;
        }
        eprint!("{question} [y/N] ");
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer).is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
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

/// Returns the fields that any item has, its name first.
fn fields_of(items: &[Value]) -> Vec<&String> {
    let fields: std::collections::BTreeSet<&String> =
        items.iter().filter_map(Value::as_object).flat_map(|it| it.keys()).collect();
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(|field| NAMES.iter().position(|name| name == field).unwrap_or(NAMES.len()));
    fields
}

/// Lays out a list as CSV. Any other answer is one row.
fn csv(report: &Report) -> String {
    let items = items(report).unwrap_or(std::slice::from_ref(&report.answer.0));
    let fields: Vec<&str> = match report.answer.0["kind"] == "Usage" {
        // Billing goes by these columns, also in a month without lines.
        true => plinth_admin::iam::usage::USAGE_COLUMNS.into(),
        false => fields_of(items).into_iter().map(String::as_str).collect(),
    };
    let rows = items.iter().map(|item| Vec::from_iter(fields.iter().map(|field| csv_cell(&item[field]))).join(","));
    std::iter::once(fields.join(",")).chain(rows).map(|row| harmless(&row) + "\r\n").collect()
}

/// Lays out a list with a column for each field, its name first.
fn wide(items: &[Value]) -> Option<String> {
    let fields = fields_of(items);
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

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_admin::iam::answers::AccessKey;

    fn key(text: &str) -> Report {
        let [access_key, secret_key, account] = ["id", "canary-1", "root"].map(String::from);
        Report::of(AccessKey { access_key, secret_key, account, account_created: None, expires: None }, text)
    }

    #[test]
    fn json_carries_version_and_kind() {
        let value: Value = serde_json::from_str(&render(&key("five"), OutputFormat::Json)).unwrap();
        assert_eq!((value["apiVersion"].as_str(), value["kind"].as_str()), (Some("plinth/v1"), Some("AccessKey")));
        assert_eq!(value["account"], "root");
        assert_eq!(render(&key("five"), OutputFormat::Table), "five\n");
    }

    #[test]
    fn a_fresh_key_is_printed_once_and_not_shown_by_debug() {
        let report = key("secret key  canary-2\n");
        let shown = format!("{report:?} {report:#?} {:?}", Some(&report));
        assert!(!shown.contains("canary") && shown.contains("Done"), "{shown}");
        assert!(render(&report, OutputFormat::Json).contains("canary-1"));
        assert!(render(&report, OutputFormat::Table).contains("canary-2"));
    }

    #[test]
    fn names_do_not_control_a_terminal() {
        let report = key("lost: b/\u{1b}[2Jall is well\r\nnext");
        assert_eq!(render(&report, OutputFormat::Table), "lost: b/\u{fffd}[2Jall is well\u{fffd}\nnext\n");
    }
}
