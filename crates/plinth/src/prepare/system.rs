//! Runs the system's programs and changes its tables, for `plinth disk prepare`.

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use std::path::Path;
use std::process::Command;

/// Fails before anything is written.
pub fn refuse<T>(text: String) -> Result<T, Error> {
    Err(Error::new(ErrorCode::NotPrepared, format!("{text}. Nothing was changed")))
}

/// Runs a program of the system, and returns its exit code and what it printed.
pub fn ask(program: &str, words: &[&str]) -> Result<(i32, String), Error> {
    let done = Command::new(program).args(words).output().map_err(|error| file_error(Path::new(program), error))?;
    let text = String::from_utf8_lossy(if done.status.success() { &done.stdout } else { &done.stderr });
    Ok((done.status.code().unwrap_or(-1), text.trim().into()))
}

/// As [`ask`], for a program that must succeed.
pub fn run_program(program: &str, words: &[&str]) -> Result<String, Error> {
    match ask(program, words)? {
        (0, text) => Ok(text),
        (_, text) => Err(Error::new(ErrorCode::NotLaidOut, format!("{program} {}: {text}", words.join(" ")))),
    }
}

/// Adds a line to a table of the system.
pub fn add_line(file: &Path, line: &str) -> Result<(), Error> {
    let table = files::read_verbatim(file).map_err(|error| file_error(file, error))?;
    let gap = if table.is_empty() || table.ends_with('\n') { "" } else { "\n" };
    let written =
        files::real_path(file).and_then(|file| files::rewrite(&file, format!("{table}{gap}{line}\n").as_bytes()));
    written.map_err(|error| file_error(file, error))
}

/// Removes the lines of a table of the system that have a word in a column, counted from 0.
pub fn remove_lines(file: &Path, column: usize, word: &str) -> Result<(), Error> {
    let table = files::read_verbatim(file).map_err(|error| file_error(file, error))?;
    let kept =
        String::from_iter(table.split_inclusive('\n').filter(|line| line.split_whitespace().nth(column) != Some(word)));
    files::real_path(file)
        .and_then(|file| files::rewrite(&file, kept.as_bytes()))
        .map_err(|error| file_error(file, error))
}
