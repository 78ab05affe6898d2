//! Support code that the crates' test suites share, and a reader of this repository's source for the style checks.
//!
//! [`seed`] gives every randomised suite its seed and its volume. [`catches()`] requires that a suite fails with an
//! injected fault. [`source`] turns a Rust file into lines whose comments and strings are told from code, knows
//! which lines belong to tests, and finds functions. [`tree`] walks the project's files and reads
//! the few facts of a `Cargo.toml` that the layers need. The rules themselves are in `tidy.rs`;
//! the suites against running clusters (`s3/`, `faults/`) are Python programs beside it.

mod catches;
pub mod imports;
mod own_process;
pub mod seed;
pub mod source;
pub mod tree;

pub use catches::{catches, note_caught};
pub use own_process::in_own_process;
pub use source::Source;
pub use tree::Tree;

/// Returns bytes in lower-case hexadecimal, as golden files have them.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// Reads lower-case hexadecimal. Panics on any other text.
pub fn from_hex(digits: &str) -> Vec<u8> {
    data_encoding::HEXLOWER.decode(digits.as_bytes()).expect("lower-case hexadecimal")
}
