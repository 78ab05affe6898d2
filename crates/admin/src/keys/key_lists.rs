//! Reads a list of object keys from a file, as an editor or a spreadsheet saves it.

use crate::iam::calls::invalid;
use plinth_diagnostics::error::{Error, file_error};
use std::path::Path;

/// What spreadsheets put between columns.
const SEPARATORS: [char; 3] = ['\t', ';', ','];

/// Returns the keys of a file. `heading` names their column in a table: `key` or `prefix`.
pub(super) fn read(file: &Path, heading: &str) -> Result<Vec<String>, Error> {
    let text = plinth_local::files::read_text(file).map_err(|error| file_error(file, error))?;
    // In any other file, a separator may be a part of a key.
    let is_table = file.extension().is_some_and(|end| ["csv", "tsv"].iter().any(|it| end.eq_ignore_ascii_case(it)));
    let text = if is_table { column(&text, heading) } else { Ok(text) };
    text.and_then(|text| parse(&text)).map_err(|why| invalid(format!("{}: {why}. Nothing was changed", file.display())))
}

/// Splits a row at the separators outside quotes.
fn cells(row: &str, separator: char) -> Vec<&str> {
    let mut is_quoted = false;
    let is_end = |letter| {
        is_quoted ^= letter == '"';
        letter == separator && !is_quoted
    };
    row.split(is_end).map(str::trim).collect()
}

/// Returns the lines of the column with a heading, or else of the first one. Text that is no table of several columns stays as it is.
fn column(text: &str, heading: &str) -> Result<String, String> {
    let mut rows = text.lines().filter(|row| !row.trim().is_empty());
    let Some(first) = rows.next() else { return Ok(String::new()) };
    let splits_evenly = |separator: &char| {
        let width = cells(first, *separator).len();
        width > 1 && rows.clone().all(|row| cells(row, *separator).len() == width)
    };
    let Some(separator) = SEPARATORS.into_iter().find(splits_evenly) else { return Ok(text.into()) };
    let named = cells(first, separator).iter().position(|cell| cell.trim_matches('"').eq_ignore_ascii_case(heading));
    // A wrong column of keys matches nothing, but one of row numbers would be prefixes of other people's objects.
    if named.is_none() && heading != "key" {
        return Err(format!("it has several columns, and none has the heading {heading}"));
    }
    let cell = |row| cells(row, separator).get(named.unwrap_or(0)).copied().unwrap_or_default();
    let wanted = text.lines().map(|row| if named.is_some() && std::ptr::eq(row, first) { "" } else { cell(row) });
    Ok(Vec::from_iter(wanted).join("\n"))
}

fn parse(text: &str) -> Result<Vec<String>, String> {
    // A CSV file of one column has two quotes for an empty row.
    let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !matches!(*line, "" | "\"\""));
    let key = |(number, line): (u64, &str)| cell(line).map_err(|why| format!("line {number} {why}"));
    let keys: Vec<String> = lines.map(key).collect::<Result<_, _>>()?;
    if keys.is_empty() { Err("it has no keys".into()) } else { Ok(keys) }
}

/// Refuses what may be a key or not: a guess could erase another person's objects.
fn cell(line: &str) -> Result<String, &'static str> {
    if line.contains(|it: char| it.is_control() || matches!(it, '\u{200b}'..='\u{200f}' | '\u{feff}' | '\u{a0}')) {
        return Err("has a tab or an invisible character: save one plain column");
    }
    match line.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) if !inner.replace("\"\"", "").contains('"') => Ok(inner.replace("\"\"", "\"")),
        _ if line.contains([',', ';', '"']) => {
            Err("has a comma, a semicolon or a quote: save one column, or quote the key as CSV does")
        }
        _ => Ok(line.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_table_are_in_the_named_column_or_the_first() {
        let read = |text, heading| column(text, heading).and_then(|text| parse(&text));
        assert_eq!(read("a/1,An\r\n\"b,2\",\"Lê, B\"\r\n,\r\n", "key").unwrap(), ["a/1", "b,2"]);
        assert_eq!(read("No;Prefix\n1;a/\n2;b/\n", "prefix").unwrap(), ["a/", "b/"]);
        assert!(read("1;a/\n2;b/\n", "prefix").unwrap_err().contains("the heading prefix"));
        assert!(read("a/1,An\nb/2\n", "key").unwrap_err().starts_with("line 1 has a comma"));
    }

    #[test]
    fn a_column_is_read_and_a_table_is_refused() {
        assert_eq!(parse(" a/1\n\n\"\"\n\"b,\"\"2\"\" \"\n").unwrap(), ["a/1", "b,\"2\" "]);
        for second in ["a,", "a;b", "a\tb", "\"a\",\"b\"", "\"a", "a\u{200b}"] {
            assert!(parse(&format!("k\n{second}")).unwrap_err().starts_with("line 2 has"), "{second}");
        }
        assert!(parse("\n").is_err());
    }
}
