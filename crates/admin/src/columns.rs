//! Lays out answers for people: tables, and one line for each field.

use crate::report::Report;
use plinth_diagnostics::answer::Answer;
use serde::Serialize;
use serde::de::{Deserializer, MapAccess};
use serde_json::Value;

/// The widest column that is padded. A longer cell pushes its row to the right.
const PADDING_MAX: usize = 1_024;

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

/// Returns a value as a cell of CSV. A text that a spreadsheet would compute gets an apostrophe before it.
pub fn csv_cell(value: &Value) -> String {
    let text = match value {
        Value::Null => return String::new(),
        // Without an exponent.
        Value::Number(number) if number.is_f64() => return number.as_f64().unwrap_or_default().to_string(),
        Value::Number(_) | Value::Bool(_) => return value.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => String::new(),
        _ => cell(value),
    };
    let is_formula = text.starts_with(['\t', '\r', '\n', '\'']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

/// Reports one thing, with a line for each field.
pub fn one<A: Answer>(answer: A) -> Report<A> {
    let text = field_lines(&serde_json::to_string(&answer).expect("an answer has a JSON form"));
    Report::done(answer, text)
}

/// Takes JSON as text, because a [`Value`] loses the order of its fields.
fn field_lines(json: &str) -> String {
    struct Rows;

    impl<'de> serde::de::Visitor<'de> for Rows {
        type Value = Vec<Vec<String>>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut fields: M) -> Result<Self::Value, M::Error> {
            let mut rows = Vec::new();
            while let Some((name, value)) = fields.next_entry::<String, Value>()? {
                rows.push(vec![name.replace('_', " "), cell(&value)]);
            }
            Ok(rows)
        }
    }

    let rows = serde_json::Deserializer::from_str(json).deserialize_map(Rows).expect("an answer is an object");
    table(&["", ""], &rows).trim_start().to_owned()
}

/// Lays out a list, with a column for each of the named fields.
pub fn many(columns: &[&str], items: &[impl Serialize]) -> String {
    let items = items.iter().map(|item| serde_json::to_value(item).expect("an answer has a JSON form"));
    let rows: Vec<_> = items.map(|item| columns.iter().map(|column| cell(&item[column])).collect()).collect();
    let header: Vec<_> = columns.iter().map(|column| column.replace('_', " ").to_uppercase()).collect();
    table(&Vec::from_iter(header.iter().map(String::as_str)), &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order() {
        assert_eq!(field_lines(r#"{"name": "a", "last_used": null}"#), "name       a\nlast used  -\n");
    }

    #[test]
    fn a_cell_adds_no_line_to_a_table() {
        assert_eq!(table(&["OBJECT"], &[vec!["x\nlost  other".into()]]).lines().count(), 2);
    }

    #[test]
    fn a_cell_of_any_length_is_printed() {
        assert!(table(&["NOTE", "MORE"], &[vec!["x".repeat(70_000), "y".into()]]).ends_with("x  y\n"));
    }

    #[test]
    fn columns_line_up() {
        let text =
            table(&["NODE", "STATE"], &[vec!["m1".into(), "UP".into()], vec!["storage-7".into(), "DOWN".into()]]);
        assert_eq!(text, "NODE       STATE\nm1         UP\nstorage-7  DOWN\n");
    }
}
