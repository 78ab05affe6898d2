//! Reads a list of object keys from a file, as an editor or a spreadsheet saves one column.

use crate::iam::calls::invalid;
use plinth_diagnostics::error::{Error, file_error};
use std::path::Path;

/// Returns the keys of a file.
pub(super) fn read(file: &Path) -> Result<Vec<String>, Error> {
    let text = plinth_local::files::read_text(file).map_err(|error| file_error(file, error))?;
    parse(&text).map_err(|why| invalid(format!("{}: {why}. Nothing was changed", file.display())))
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
    fn a_column_is_read_and_a_table_is_refused() {
        assert_eq!(parse(" a/1\n\n\"\"\n\"b,\"\"2\"\" \"\n").unwrap(), ["a/1", "b,\"2\" "]);
        for second in ["a,", "a;b", "a\tb", "\"a\",\"b\"", "\"a", "a\u{200b}"] {
            assert!(parse(&format!("k\n{second}")).unwrap_err().starts_with("line 2 has"), "{second}");
        }
        assert!(parse("\n").is_err());
    }
}
