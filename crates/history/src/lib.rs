//! A linearizability checker: decides whether a recorded history of S3 requests keeps Plinth's consistency promises.
//!
//! A client records each request that it sends: its start time, its end time and its response. [`History`] reads such
//! records, and [`check`] decides whether a correct object store could have given these responses. For each key there
//! must be one order of its requests that agrees with real time and with every response.
//!
//! - `model` defines the meaning of each response for a key, and thereby the promises.
//! - `order` searches for the order.
//! - `listing` turns LIST pages into statements about single keys, and `retries` groups attempts into requests.
//! - `explain` reduces a broken history to the few requests that contradict each other, and names the promise.
//!
//! `DESIGN.md` next to this crate documents the file format, for those who write histories or other checkers.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod check;
mod explain;
mod history;
mod history_line;
mod listing;
mod model;
mod order;
mod report;
mod retries;

pub use check::{Bounds, check};
pub use history::{Flaw, History};
pub use history_line::{Input, Operation, Outcome, Output, Source, Verb};
pub use report::{Breach, Evidence, Report, Verdict, Violation};
