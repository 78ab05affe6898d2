//! Reads and writes history files. Reading is strict, so that a misspelt field is an error instead of an unchecked
//! request.

use crate::history_line::{Operation, Outcome, Verb};
use crate::listing;
use crate::model::Meaning;
use serde::{Deserialize, Serialize};
use std::io::BufRead;

/// The name and version that the first line of a history gives.
const FORMAT: &str = "plinth-history";
const VERSION: u32 = 1;

/// The first line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    format: String,
    version: u32,
}

/// What one or several clients did to a store, by one monotonic clock. All keys are absent when it begins.
#[derive(Debug, Clone)]
pub struct History {
    operations: Vec<Operation>,
    /// The pages of each listing, by their place among the operations.
    listings: Vec<Vec<usize>>,
}

/// Why a file is no history.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Flaw {
    /// The line, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub problem: String,
}

impl Flaw {
    fn new(line: usize, problem: impl ToString) -> Self {
        Flaw { line, problem: problem.to_string() }
    }
}

impl History {
    /// Reads the JSON Lines that `DESIGN.md` describes.
    ///
    /// # Errors
    /// The first line that cannot be read, has an unknown field, or contradicts itself.
    pub fn read(lines: impl BufRead) -> Result<Self, Flaw> {
        let mut lines = (1..).zip(lines.lines());
        let (_, first) = lines.next().ok_or_else(|| Flaw::new(1, "the file is empty"))?;
        let first = first.map_err(|error| Flaw::new(1, error))?;
        let header: Header = parse(1, &first)?;
        if (header.format.as_str(), header.version) != (FORMAT, VERSION) {
            return Err(Flaw::new(1, format!("this program reads {FORMAT} version {VERSION}")));
        }
        let operation = |(number, line): (usize, std::io::Result<String>)| {
            let line = line.map_err(|error| Flaw::new(number, error))?;
            parse(number, &line)
        };
        Self::new(lines.map(operation).collect::<Result<_, _>>()?)
    }

    /// Makes a history of operations, in any order.
    ///
    /// # Errors
    /// The first operation that contradicts itself; its line is the one that it has in a file.
    pub fn new(operations: Vec<Operation>) -> Result<Self, Flaw> {
        for (index, operation) in operations.iter().enumerate() {
            let is_answer = operation.outcome == Outcome::Ok && operation.verb != Verb::List;
            let no_meaning = is_answer && Meaning::of(operation).is_none();
            let no_meaning = no_meaning.then_some("this answer says nothing about the key: `res` is fail or info");
            if let Some(problem) = operation.flaw().or(no_meaning) {
                return Err(Flaw::new(line_of(index), problem));
            }
        }
        let listings = listing::join(&operations).map_err(|index| {
            Flaw::new(line_of(index), "no earlier page of this client, bucket and prefix gave the token `page`")
        })?;
        Ok(History { operations, listings })
    }

    /// Returns the history as the text that [`History::read`] reads.
    pub fn to_lines(&self) -> String {
        let header = Header { format: FORMAT.to_string(), version: VERSION };
        let mut text = serde_json::to_string(&header).expect("plain fields become JSON");
        for operation in &self.operations {
            text.push('\n');
            text.push_str(&serde_json::to_string(operation).expect("plain fields become JSON"));
        }
        text.push('\n');
        text
    }

    /// Returns the operations.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub(crate) fn listings(&self) -> &[Vec<usize>] {
        &self.listings
    }
}

fn parse<'l, T: Deserialize<'l>>(number: usize, line: &'l str) -> Result<T, Flaw> {
    serde_json::from_str(line).map_err(|error| {
        // The parser takes each line for the first.
        let text = error.to_string();
        let problem = text.split(" at line ").next().unwrap_or_default();
        Flaw::new(number, format!("{problem} (column {})", error.column()))
    })
}

/// The line of an operation in a file; the first line is the header.
pub(crate) fn line_of(index: usize) -> usize {
    index + 2
}
