//! The errors of the catalog, with the statuses and types of Iceberg's specification.
//!
//! Clients delete their files after a 409. So no error of S3 becomes one, and every unknown outcome is a 5xx.

use http::StatusCode;
use plinth_protocol::Failure;
use plinth_tables::Error;

use crate::error::{Code, S3Error, echo};

/// An error as a client of the catalog sees it.
pub(super) struct CatalogError {
    pub status: StatusCode,
    /// The name of Java's exception, or an error code of OAuth2.
    pub kind: &'static str,
    pub message: String,
    /// The error of the gateway's other parts, for the log and the audit trail.
    pub cause: Option<S3Error>,
    /// Whether it is the error of a write that may have taken effect.
    pub may_have_written: bool,
}

/// What an endpoint answers.
pub(super) type CatalogResult<T> = Result<T, CatalogError>;

impl CatalogError {
    /// Makes an error. The message is cut, since it may quote the request.
    pub fn new(status: StatusCode, kind: &'static str, message: &str) -> Self {
        CatalogError { status, kind, message: echo(message).to_owned(), cause: None, may_have_written: false }
    }

    /// The request or a stored document is at fault.
    pub fn invalid(message: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequestException", message)
    }

    /// Returns whether the request or a stored document is at fault.
    pub fn is_invalid(&self) -> bool {
        self.status == StatusCode::BAD_REQUEST
    }

    /// The sender has no token that works.
    pub fn unauthorised(message: &str) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "NotAuthorizedException", message)
    }

    /// The request can't be served now, or its outcome is not known.
    pub fn unavailable(message: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailableException", message)
    }

    /// Makes it an error after which the client keeps its files.
    pub fn of_unknown_outcome(self) -> Self {
        Self::unavailable(&self.message)
    }

    /// Makes the error of a write. Only a refusal proves that nothing was written.
    pub fn of_write(error: S3Error) -> Self {
        CatalogError { may_have_written: error.status().is_server_error(), ..error.into() }
    }

    /// The bucket does not exist, or has no index.
    pub fn no_warehouse() -> Self {
        let message = "There is no such warehouse. `plinth table enable BUCKET` makes a bucket one.";
        Self::new(StatusCode::NOT_FOUND, "NoSuchWarehouseException", message)
    }
}

impl From<Error> for CatalogError {
    fn from(error: Error) -> Self {
        let (status, kind) = match error {
            Error::Invalid(_) => (StatusCode::BAD_REQUEST, "BadRequestException"),
            Error::Conflict(_) => (StatusCode::CONFLICT, "CommitFailedException"),
            Error::Repeated => (StatusCode::SERVICE_UNAVAILABLE, "CommitStateUnknownException"),
            Error::Exists(_) => (StatusCode::CONFLICT, "AlreadyExistsException"),
            Error::NotEmpty(_) => (StatusCode::CONFLICT, "NamespaceNotEmptyException"),
            Error::NoNamespace(_) => (StatusCode::NOT_FOUND, "NoSuchNamespaceException"),
            Error::NoTable(_) => (StatusCode::NOT_FOUND, "NoSuchTableException"),
            Error::NoView(_) => (StatusCode::NOT_FOUND, "NoSuchViewException"),
        };
        CatalogError::new(status, kind, &error.to_string())
    }
}

impl From<S3Error> for CatalogError {
    fn from(error: S3Error) -> Self {
        let (code, message) = (error.code(), error.message());
        let spelled = match code {
            Code::InvalidAccessKeyId | Code::SignatureDoesNotMatch | Code::InvalidToken | Code::ExpiredToken => {
                Self::unauthorised(message)
            }
            Code::NoSuchBucket | Code::InvalidBucketName => Self::no_warehouse(),
            Code::InternalError => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "InternalServerError", message),
            // S3's own sentence recommends a client token.
            Code::ServiceUnavailable => Self::unavailable("The service is unavailable. A change may have been made."),
            _ if code.status() == 403 || code == Code::InvalidBucketState => {
                Self::new(StatusCode::FORBIDDEN, "ForbiddenException", message)
            }
            _ if matches!(code.status(), 400 | 411) => Self::invalid(message),
            _ => Self::unavailable(message),
        };
        CatalogError { cause: Some(error), ..spelled }
    }
}

impl From<Failure> for CatalogError {
    fn from(failure: Failure) -> Self {
        S3Error::from(failure).into()
    }
}
