//! The errors of a replay, a restore or a drill.

use crate::repository::RepositoryError;
use plinth_protocol::meta::Refusal;
use plinth_protocol::{Failure, FailureKind};

/// Why a restore or a drill has not been done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The repository has failed, or a file of it is refused.
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    /// The backup lacks something, or what was restored differs from it.
    #[error("{0}")]
    Damaged(String),
    /// The target has failed, or the request does not fit it.
    #[error("{}", .0.text)]
    Failed(Failure),
}

impl From<Failure> for RestoreError {
    fn from(failure: Failure) -> Self {
        RestoreError::Failed(failure)
    }
}

impl From<Refusal> for RestoreError {
    fn from(refusal: Refusal) -> Self {
        failed(FailureKind::Conflict, format!("the cluster refuses: {}", refusal.text))
    }
}

pub(crate) type Result<T> = std::result::Result<T, RestoreError>;

pub(crate) fn failed(kind: FailureKind, text: impl Into<String>) -> RestoreError {
    Failure::new(kind, text).into()
}

pub(crate) fn damaged(text: impl std::fmt::Display) -> RestoreError {
    RestoreError::Damaged(format!("the backup is damaged: {text}"))
}
