//! `Refusal`: an error of the admin API. It has the codes and the JSON form of the command line's errors.

use http::StatusCode;
use plinth_diagnostics::error::Error;
use serde_json::{Value, json};

/// An error of the API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code} {message}")]
pub struct Refusal {
    /// The status of the answer.
    pub status: StatusCode,
    /// What `plinth explain` knows it by.
    pub code: String,
    exit: u64,
    /// What failed, why, and what to do.
    pub message: String,
}

impl Refusal {
    fn new(status: StatusCode, code: &str, exit: u64, message: impl ToString) -> Self {
        Refusal { status, code: code.into(), exit, message: message.to_string() }
    }

    /// The caller has not proved who it is.
    pub fn unknown_caller(message: impl ToString) -> Self {
        Refusal::new(StatusCode::UNAUTHORIZED, "E1003", 4, message)
    }

    /// The caller may not do this.
    pub fn denied(message: impl ToString) -> Self {
        Refusal::new(StatusCode::FORBIDDEN, "E1003", 4, message)
    }

    /// The request can never succeed as it is.
    pub fn invalid(message: impl ToString) -> Self {
        Refusal::new(StatusCode::BAD_REQUEST, "E1006", 2, message)
    }

    /// There is no such thing.
    pub fn not_found(message: impl ToString) -> Self {
        Refusal::new(StatusCode::NOT_FOUND, "E1004", 5, message)
    }

    /// The present state does not allow it.
    pub fn conflict(message: impl ToString) -> Self {
        Refusal::new(StatusCode::CONFLICT, plinth_diagnostics::error::ErrorCode::Conflict.text(), 6, message)
    }

    /// Something that the console needs does not answer.
    pub fn unavailable(message: impl ToString) -> Self {
        Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "E1001", 3, message)
    }

    /// Turns the error of an operation into a refusal.
    pub fn of_command(error: Error) -> Self {
        let exit = error.exit() as u64;
        let status = match exit {
            2 => StatusCode::BAD_REQUEST,
            3 => StatusCode::SERVICE_UNAVAILABLE,
            4 => StatusCode::FORBIDDEN,
            5 => StatusCode::NOT_FOUND,
            6 => StatusCode::CONFLICT,
            7 => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Refusal::new(status, error.code.text(), exit, error.text)
    }

    /// Returns the same with a status that tells a script more.
    pub fn with_status(self, status: StatusCode) -> Self {
        Refusal { status, ..self }
    }

    /// Returns the body of the answer.
    pub fn to_json(&self) -> Value {
        json!({"apiVersion": "plinth/v1", "kind": "Error", "code": self.code, "exit": self.exit, "message": self.message})
    }
}
