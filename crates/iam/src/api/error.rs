//! The errors of the IAM and STS APIs.

use plinth_protocol::meta::{Refusal, RefusalKind};
use plinth_protocol::{Failure, FailureKind};

use crate::policy::{POLICY_BYTES_MAX, PolicyError};

/// Longest message, in characters. Messages quote what the client has sent.
const MESSAGE_CHARS_MAX: usize = 2000;

/// An error as the Query protocol reports it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct ApiError {
    /// The HTTP status.
    pub status: u16,
    /// AWS's name of the error.
    pub code: &'static str,
    /// What is wrong, for the client.
    pub message: String,
    /// The cluster's error, for operators and logs only.
    pub failure: Option<Box<Failure>>,
}

/// The result of a call, or of a part of it.
pub type ApiResult<T> = Result<T, ApiError>;

impl ApiError {
    /// Makes an error. The message is shortened, and characters that XML cannot carry are replaced.
    pub fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        let shown = |c: char| {
            if plinth_protocol::text::is_deceptive(c) || matches!(c, '\u{fffe}' | '\u{ffff}') { '\u{fffd}' } else { c }
        };
        let message = message.into().chars().take(MESSAGE_CHARS_MAX).map(shown).collect();
        ApiError { status, code, message, failure: None }
    }

    /// A parameter is missing, unknown, or outside its type.
    pub fn validation(message: impl Into<String>) -> Self {
        Self::new(400, "ValidationError", message)
    }

    /// A well-formed value cannot be used.
    pub fn invalid_input(message: impl Into<String>) -> Self {
        Self::new(400, "InvalidInput", message)
    }

    /// The service has no such action.
    pub fn invalid_action(action: &str) -> Self {
        Self::new(400, "InvalidAction", format!("The action {action} is not valid for this web service."))
    }

    /// A policy document cannot be read.
    pub fn malformed_policy(reason: impl ToString) -> Self {
        Self::new(400, "MalformedPolicyDocument", reason.to_string())
    }

    /// The action needs a signature, and the request has none.
    pub fn unsigned() -> Self {
        Self::new(403, "MissingAuthenticationToken", "Request is missing Authentication Token")
    }

    /// The caller may not do this.
    pub fn access_denied(message: impl Into<String>) -> Self {
        Self::new(403, "AccessDenied", message)
    }

    /// There is no such user, group, policy or other thing.
    pub fn no_such(what: &str, name: &str) -> Self {
        Self::new(404, "NoSuchEntity", format!("The {what} with name {name} cannot be found."))
    }

    /// The name is taken.
    pub fn exists(what: &str, name: &str) -> Self {
        Self::new(409, "EntityAlreadyExists", format!("The {what} with name {name} already exists."))
    }

    /// Something must be removed before the entity can be deleted.
    pub fn delete_conflict(message: impl Into<String>) -> Self {
        Self::new(409, "DeleteConflict", message)
    }

    /// A quota would be exceeded.
    pub fn limit(quota: &str, max: usize) -> Self {
        Self::new(409, "LimitExceeded", format!("Cannot exceed quota for {quota}: {max}"))
    }
}

impl From<PolicyError> for ApiError {
    fn from(error: PolicyError) -> Self {
        match error {
            PolicyError::TooLarge => Self::limit("PolicySize", POLICY_BYTES_MAX),
            PolicyError::Malformed(reason) => Self::malformed_policy(reason),
        }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let error = match failure.kind {
            FailureKind::Internal => Self::new(500, "ServiceFailure", "The request has failed. Please try again."),
            _ => Self::new(503, "ServiceUnavailable", "The service is unable to handle the request. Please try again."),
        };
        ApiError { failure: Some(Box::new(failure)), ..error }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        match refusal.kind {
            RefusalKind::LimitExceeded => Self::new(409, "LimitExceeded", refusal.text),
            RefusalKind::NoSuchAccount => Self::new(404, "NoSuchEntity", refusal.text),
            RefusalKind::StaleEpoch => Self::new(409, "ConcurrentModification", "The account is being changed."),
            _ => Failure::new(FailureKind::Internal, refusal.text).into(),
        }
    }
}
