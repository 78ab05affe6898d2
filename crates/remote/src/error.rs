//! The errors of requests to an S3 endpoint, and which of them are worth a retry.

use crate::xml;
use http::{HeaderMap, StatusCode};

/// Characters of an endpoint's code or message that are kept.
const TEXT_CHARACTERS_MAX: usize = 200;

/// Codes that ask for another try although their status does not.
const CODES_TRANSIENT: [&str; 6] =
    ["RequestTimeout", "SlowDown", "InternalError", "OperationAborted", "ConditionalRequestConflict", "IncompleteBody"];

/// Why a request has failed. The texts name no key of an object, unless the endpoint's message does.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The settings or the request can never work. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// There is no connection. Nothing was sent.
    #[error("the endpoint can't be reached: {0}")]
    Unreachable(String),
    /// The exchange broke off or stalled. The request may have taken effect.
    #[error("the exchange broke off: {0}")]
    Broken(String),
    /// The stream that was to be sent has failed, or has another length than it was said to have.
    #[error("the body can't be read: {0}")]
    Source(String),
    /// The answer is too long, or not what S3 answers.
    #[error("the answer is malformed: {0}")]
    Malformed(String),
    /// The endpoint has answered with an error.
    #[error("the endpoint answers {} {code}: {message}", status.as_u16())]
    Refused {
        /// The status; 200 if the error came in the body of a success.
        status: StatusCode,
        /// S3's code, such as `NoSuchKey`; empty if the endpoint names none, as most do after HEAD.
        code: String,
        /// The endpoint's words, shortened and without control characters.
        message: String,
        /// The answer's headers.
        headers: Box<HeaderMap>,
    },
}

impl RemoteError {
    pub(crate) fn refused(status: StatusCode, headers: HeaderMap, body: &[u8]) -> Self {
        let document = xml::parse(body).unwrap_or_default();
        // The IAM API wraps its errors.
        let document = document.child("Error").unwrap_or(&document);
        // The Iceberg catalog answers in JSON.
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |name, header: &str, pointers: [&str; 2]| {
            // The answer to a HEAD has no body. MinIO then says the same in headers.
            let found = document.text_of(name).or_else(|| headers.get(header)?.to_str().ok());
            let found = found.or_else(|| pointers.iter().find_map(|pointer| json.pointer(pointer)?.as_str()));
            found
                .unwrap_or_default()
                .chars()
                .filter(|one| !one.is_control())
                .take(TEXT_CHARACTERS_MAX)
                .collect::<String>()
        };
        let code = text("Code", "x-minio-error-code", ["/error/type", "/error"]);
        let mut message = text("Message", "x-minio-error-desc", ["/error/message", "/error_description"]);
        if code.is_empty() && message.is_empty() {
            message = "it gives no reason".into();
        }
        RemoteError::Refused { status, code, message, headers: Box::new(headers) }
    }

    /// Returns whether the same request may succeed soon, without anybody's help.
    pub fn is_transient(&self) -> bool {
        match self {
            RemoteError::Unreachable(_) | RemoteError::Broken(_) => true,
            RemoteError::Refused { status, code, .. } => {
                matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504) || CODES_TRANSIENT.contains(&code.as_str())
            }
            RemoteError::Invalid(_) | RemoteError::Source(_) | RemoteError::Malformed(_) => false,
        }
    }

    /// Returns the status, if the endpoint has answered.
    pub fn status(&self) -> Option<u16> {
        if let RemoteError::Refused { status, .. } = self { Some(status.as_u16()) } else { None }
    }

    /// Returns S3's code, if the endpoint has answered.
    pub fn code(&self) -> Option<&str> {
        if let RemoteError::Refused { code, .. } = self { Some(code) } else { None }
    }

    /// Returns a header of the refusal.
    pub fn header(&self, name: &str) -> Option<&str> {
        if let RemoteError::Refused { headers, .. } = self { headers.get(name)?.to_str().ok() } else { None }
    }
}
