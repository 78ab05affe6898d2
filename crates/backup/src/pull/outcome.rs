//! The progress, the result and the errors of a pull, the run that makes one backup.

use crate::repository::{Manifest, RepositoryError};
use plinth_protocol::{DiskId, Failure, FailureKind, GroupId, HybridTime};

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

pub(super) fn unexpected(what: &str) -> PullError {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {what}")).into()
}

/// What a backup has done so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that the cluster has sent: rows, digests of rows, changes, stripes and parity.
    pub read_bytes: u64,
    /// Bytes of the packs and manifests that were written. It is counted when a manifest is.
    pub written_bytes: u64,
    /// Rows and changes of rows that the cluster has sent.
    pub rows: u64,
    /// Their bytes.
    pub row_bytes: u64,
    /// Bytes of the rows that the cluster has named by digests, and that were read from the repository.
    pub kept_row_bytes: u64,
    /// Stripes that were copied.
    pub stripes: u64,
    /// Their bytes.
    pub stripe_bytes: u64,
    /// Bytes of the stripes that rows name and that the repository had already.
    pub kept_bytes: u64,
    /// Stripes that were copied although neither seals nor parity could confirm them.
    pub unchecked_stripes: u64,
    /// Stripes that had an altered fragment, and were rebuilt from the others.
    pub altered_stripes: u64,
    /// The disk of the last such fragment.
    pub altered_on: Option<DiskId>,
    /// The shard for which the backup waits, because it still has rows of the other half of a split.
    pub trimming: Option<GroupId>,
}

impl Progress {
    /// Says which disk has sent altered fragments, if any has.
    pub fn alterations(&self) -> Option<String> {
        let disk = self.altered_on.map_or("some disk".into(), |disk| format!("disk {disk}"));
        (self.altered_stripes > 0).then(|| format!("{disk} has sent altered fragments"))
    }
}

/// A backup that is durable.
#[derive(Debug, Clone)]
pub struct Pulled {
    /// Its manifest.
    pub manifest: Manifest,
    /// Why it is a full backup, if it is one.
    pub why_full: Option<String>,
    /// The end of the earlier backups, if no backup has the times from then until this one begins.
    pub gap_from: Option<HybridTime>,
    /// What it took.
    pub progress: Progress,
}
