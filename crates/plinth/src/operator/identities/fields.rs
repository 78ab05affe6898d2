//! An ordered list of named values, from which both the JSON and the text of a command's report are generated.

use crate::operator::report::{Report, table};
use serde_json::{Value, json};

pub(super) type Fields = Vec<(&'static str, Value)>;

fn cell(value: &Value) -> String {
    let text = match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        Value::Object(members) if members.is_empty() => String::new(),
        other => other.to_string(),
    };
    if text.is_empty() { "-".into() } else { text }
}

/// Reports one thing, with a line for each field.
pub(super) fn one(kind: &'static str, fields: Fields) -> Report {
    let rows: Vec<_> = fields.iter().map(|(name, value)| vec![name.replace('_', " "), cell(value)]).collect();
    Report::done(kind, Value::from_iter(fields), table(&["", ""], &rows).trim_start())
}

/// Reports a list. The table has some of the fields, the JSON all.
pub(super) fn many(kind: &'static str, columns: &[&str], items: impl Iterator<Item = Fields>) -> Report {
    let items: Vec<_> = items.map(Value::from_iter).collect();
    let rows: Vec<_> = items.iter().map(|item| columns.iter().map(|column| cell(&item[column])).collect()).collect();
    let header: Vec<_> = columns.iter().map(|column| column.replace('_', " ").to_uppercase()).collect();
    Report::done(kind, json!({"items": items}), table(&Vec::from_iter(header.iter().map(String::as_str)), &rows))
}
