//! How far a pull has come, and how it has ended.

use crate::repository::{Manifest, RepositoryError};
use plinth_protocol::Failure;

/// Why there is no new backup.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The cluster has failed or refused.
    #[error("{}", .0.text)]
    Cluster(#[from] Failure),
    /// The repository has.
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    /// The cluster has gone back in time. Trying again does not help.
    #[error("{0}")]
    Refused(String),
}

/// What a backup has done so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Rows and changes of rows that were read.
    pub rows: u64,
    /// Their bytes. The repository stores only those that it lacks.
    pub row_bytes: u64,
    /// Stripes that were copied.
    pub stripes: u64,
    /// Their bytes.
    pub stripe_bytes: u64,
    /// Bytes of the stripes that rows name and that the repository had already.
    pub kept_bytes: u64,
}

/// A backup that is durable.
#[derive(Debug, Clone)]
pub struct Pulled {
    /// Its manifest.
    pub manifest: Manifest,
    /// Why it is a full backup, if it is one.
    pub why_full: Option<String>,
    /// What it took.
    pub progress: Progress,
}
