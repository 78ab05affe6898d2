//! Reads the log files of local nodes, and converts their times to the clock of a chaos run.

use crate::cluster::operator::text;
use serde_json::Value;
use std::path::Path;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const TEXT_CHARACTERS_MAX: usize = 200;
/// Fields that say what happened, in the order in which they are shown.
const FIELDS: [&str; 6] = ["msg", "code", "text", "error", "reason", "why"];

#[derive(Debug, Clone)]
pub(crate) struct Line {
    pub(crate) node: String,
    /// Seconds since the run began. A node with a wrong clock is misplaced.
    pub(crate) at: f64,
    /// `stderr` for a line that is no JSON, such as the last words of a process.
    pub(crate) level: String,
    pub(crate) text: String,
}

impl Line {
    /// What lines have in common that differ only in numbers and ids.
    pub(crate) fn kind(&self) -> String {
        self.text.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit())).take(6).collect()
    }

    pub(crate) fn is_panic(&self) -> bool {
        self.text.contains("panicked") || self.text.starts_with("panic")
    }
}

/// Returns the lines of one log since the run began.
pub(crate) fn read(file: &Path, began_unix_ms: u64) -> Vec<Line> {
    let node = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let (mut lines, mut at) = (Vec::new(), -1.0);
    for raw in String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).lines() {
        let json: Value = serde_json::from_str(raw).unwrap_or_default();
        let (mut level, mut whole) = ("stderr".to_string(), raw.to_string());
        if let Ok(time) = OffsetDateTime::parse(&text(&json["ts"]), &Rfc3339) {
            at = (time.unix_timestamp_nanos() / 1_000_000 - i128::from(began_unix_ms)) as f64 / 1e3;
            level = text(&json["level"]);
            whole = FIELDS.iter().filter_map(|field| json.get(field)).map(text).collect::<Vec<_>>().join(": ");
        }
        if at >= 0.0 {
            let shown = whole.chars().map(|c| if c.is_control() { ' ' } else { c });
            lines.push(Line { node: node.clone(), at, level, text: shown.take(TEXT_CHARACTERS_MAX).collect() });
        }
    }
    lines
}

/// Returns the lines of all logs in a folder since the run began.
pub(crate) fn read_all(folder: &Path, began_unix_ms: u64) -> Vec<Line> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    files.flat_map(|file| read(&file.path(), began_unix_ms)).collect()
}
