//! The argument types of the operators' commands for the cluster's CAs.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use std::path::PathBuf;

/// The request of `plinth ca status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowAuthorities {
    /// Writes all roots to this file, also the removed ones: for `--ca` of `audit verify` and `compliance verify`.
    #[arg(long, value_name = "FILE")]
    pub export: Option<PathBuf>,
}
