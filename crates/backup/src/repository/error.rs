//! The errors of a backup repository, sorted by how the caller reacts.

use super::limits::Limit;
use plinth_protocol::ClusterId;
use plinth_remote::{RemoteError, date_text};

pub(super) type Result<T, E = RepositoryError> = std::result::Result<T, E>;

/// Why a repository has not done what it was asked for. The texts hold no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RepositoryError {
    /// The target does not answer, or fails. Asking again may help.
    #[error("the repository is not available: {0}")]
    Unavailable(String),
    /// The target refuses the credentials, or this use of them.
    #[error("the repository denies access: {0}")]
    Denied(String),
    /// There is no such repository, backup or blob.
    #[error("{0}")]
    NotFound(String),
    /// Another process has changed the repository, or it is not as the caller expects. Nothing is lost.
    #[error("{0}")]
    Conflict(String),
    /// It can never work as it was asked for.
    #[error("{0}")]
    Invalid(String),
    /// A backup or a copy would take the repository past a limit.
    #[error("the repository is full: {0}")]
    Full(Limit),
    /// More files have this prefix than one listing may hold.
    #[error("{0} holds too many files to be listed")]
    LongListing(String),
    /// A file is refused.
    #[error(transparent)]
    Damaged(#[from] Problem),
    /// The backup agent has destroyed this KEK.
    #[error("the KEK {0} was destroyed by plinth backup forget")]
    Forgotten(String),
    /// The cluster has been restored as another one, and is backed up no more.
    #[error(
        "this cluster was restored as {name} ({cluster}) at {}; it is no longer backed up. If that was a rehearsal, run \
         plinth backup create --not-replaced",
        date_text(*time_ms)
    )]
    Succeeded {
        /// The successor.
        cluster: ClusterId,
        /// Its name.
        name: String,
        /// When that was recorded.
        time_ms: u64,
    },
}

/// A file that is refused, and why.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file} {damage}")]
pub struct Problem {
    /// Its name in the repository.
    pub file: String,
    /// What is wrong with it.
    pub damage: Damage,
}

/// What is wrong with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// It is not there.
    #[error("is missing")]
    Missing,
    /// The cluster no longer had it when the backup was made.
    #[error("was gone before it was copied, so the versions that need it can't be restored")]
    NotCopied,
    /// It has not the length that it was written with.
    #[error("is truncated, or has bytes added")]
    Truncated,
    /// The target fails whenever it is read, as a store does that has found its own checksum wrong.
    #[error("can't be read, although other files of the repository can")]
    Unreadable,
    /// Its signature, a seal or a checksum fails.
    #[error("is corrupt: {0}")]
    Corrupt(&'static str),
    /// It is of another key or repository.
    #[error("is foreign: {0}")]
    Foreign(&'static str),
    /// It was written under another name.
    #[error("is swapped or reordered: it was written under another name")]
    Swapped,
    /// It claims a format before the first one that is accepted.
    #[error("is downgraded: it has the older format {0}")]
    OlderFormat(u16),
    /// A later version has written it.
    #[error("has the newer format {0}: use a newer plinth")]
    NewerFormat(u16),
    /// The link before it is not the one that it names.
    #[error("does not follow the link before it: links are missing or reordered")]
    Unchained,
    /// This machine has seen the link, and the target does not show it.
    #[error("is withheld: this machine has seen it, and the repository shows an older or another state")]
    Withheld,
}

impl Damage {
    pub(super) fn of(self, file: &str) -> RepositoryError {
        Problem { file: file.into(), damage: self }.into()
    }
}

impl RepositoryError {
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, RepositoryError::Damaged(Problem { damage: Damage::Missing, .. }))
    }
}

/// Sets damage apart from the errors that end the work.
pub(super) fn judged<T>(result: Result<T>) -> Result<Result<T, Problem>> {
    match result {
        Err(RepositoryError::Damaged(problem)) => Ok(Err(problem)),
        other => other.map(Ok),
    }
}

impl From<RemoteError> for RepositoryError {
    fn from(error: RemoteError) -> Self {
        let text = error.to_string();
        match (&error, error.status()) {
            (_, Some(401 | 403)) => RepositoryError::Denied(text),
            (_, Some(404)) => RepositoryError::NotFound(text),
            (RemoteError::Invalid(_), _) | (_, Some(300..=499 | 501)) if !error.is_transient() => {
                RepositoryError::Invalid(text)
            }
            _ => RepositoryError::Unavailable(text),
        }
    }
}
