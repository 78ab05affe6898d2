//! The errors of the catalog's documents, sorted by what a client does about them.

/// Why a document can't be read or changed. Nothing has been changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request or a stored document is malformed, or beyond a limit.
    #[error("{0}")]
    Invalid(String),
    /// The commit was made for an earlier state. The client loads the table and tries again.
    #[error("{0}")]
    Conflict(String),
    /// An earlier request has made this commit, so the client must keep its files.
    #[error("An earlier request has made this commit. Load the table to see its state.")]
    Repeated,
    /// The name is taken.
    #[error("{0} already exists.")]
    Exists(String),
    /// The namespace has tables, views or namespaces.
    #[error("The namespace {0} is not empty.")]
    NotEmpty(String),
    /// The namespace does not exist.
    #[error("The namespace {0} does not exist.")]
    NoNamespace(String),
    /// No table has the name.
    #[error("The table {0} does not exist.")]
    NoTable(String),
    /// No view has the name.
    #[error("The view {0} does not exist.")]
    NoView(String),
}

/// The result of reading or changing a document.
pub type Result<T> = std::result::Result<T, Error>;

/// Returns `Invalid` with a text, unless a condition holds.
macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        let holds: bool = $holds;
        if !holds {
            return Err($crate::error::Error::Invalid(format!($($text)*)));
        }
    };
}
pub(crate) use ensure;
