//! The enforced profile, and the compliance report: what a cluster shows of each control, for an assessor.
//!
//! The report is evidence for an appraisal. It gives no level, and what it has not observed never passes.

mod accounts_and_data;
pub mod answers;
mod checks;
mod equipment;
mod observation;
mod page;
mod probes;
pub mod profile;
pub mod report;
pub mod requests;

pub use page::{CAVEAT, words};
