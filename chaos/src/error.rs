//! The errors of the chaos tool's commands, sorted by exit code.

use std::fmt::Display;

/// What ends a command or a scenario early.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum Error {
    /// The cluster broke a promise.
    #[error("{0}")]
    Broken(String),
    /// The run proves nothing: a fault was not seen, or the run was aborted.
    #[error("{0}")]
    Unproved(String),
    /// The run did not begin: the cluster is unhealthy, in use, or does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The tool, its arguments or its machine are at fault.
    #[error("{0}")]
    Tool(String),
}

/// The result of everything in this crate that does not only pass on an error of the system.
pub type Result<T> = std::result::Result<T, Error>;

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Tool(error.to_string())
    }
}

/// Turns a foreign error into one of the tool that says what was being done.
pub(crate) trait Doing<T> {
    fn doing(self, what: impl Display) -> Result<T>;
}

impl<T, E: Display> Doing<T> for std::result::Result<T, E> {
    fn doing(self, what: impl Display) -> Result<T> {
        self.map_err(|error| Error::Tool(format!("cannot {what}: {error}")))
    }
}
