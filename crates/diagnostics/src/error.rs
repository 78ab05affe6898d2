//! The errors of Plinth's commands. Each has an exit code, an error code that never changes, and a message that says
//! what failed, why, and what to do. The table in this file lists all codes.

use crate::answer::Document;
use crate::answer::ERROR_CODE;
use plinth_keys::kms::OpenError;
use plinth_protocol::{Failure, FailureKind};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::path::Path;

/// Any command that fails, on standard error.
#[derive(Serialize, JsonSchema)]
#[allow(missing_docs)]
pub struct Failed {
    #[schemars(extend("pattern" = ERROR_CODE))]
    pub code: String,
    /// The exit code of the process.
    #[schemars(extend("enum" = [1, 2, 3, 4, 5, 6, 7, 8, 9, 130]))]
    pub exit: u8,
    pub message: String,
    /// The proposal that waits for a second person, if that is why the command was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposal: Option<u64>,
}

crate::kinds!(Failed as Error);

/// Exit codes of every command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Done = 0,
    /// Failed.
    Failed = 1,
    /// The command line or the configuration is wrong.
    Usage = 2,
    /// The cluster can't be reached, or time ran out.
    Unreachable = 3,
    /// Denied.
    Denied = 4,
    /// There is no such thing.
    NotFound = 5,
    /// The state is not what the command expected.
    Conflict = 6,
    /// This build or cluster can't do it.
    Unsupported = 7,
    /// A check found a problem.
    Problem = 8,
    /// Some of it was done.
    Partial = 9,
    /// Stopped by Ctrl-C.
    Interrupted = 130,
}

/// Makes the error codes of a table: documentation, name, code, exit code.
macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident: $code:ident, $exit:ident;)*) => {
        /// Every way in which a command can fail. Scripts know them by [`ErrorCode::text`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ErrorCode {
            $($(#[$doc])* $name,)*
        }

        impl ErrorCode {
            /// All of them.
            pub const ALL: &[ErrorCode] = &[$(ErrorCode::$name,)*];

            /// Returns the code as scripts know it: `E` and four digits, the first one the area.
            pub const fn text(self) -> &'static str {
                match self {
                    $(ErrorCode::$name => stringify!($code),)*
                }
            }

            /// Returns the exit code that goes with it.
            pub const fn exit(self) -> Exit {
                match self {
                    $(ErrorCode::$name => Exit::$exit,)*
                }
            }
        }
    };
}

// E1: the cluster said no. E2: this machine did.
error_codes! {
    /// No node of the cluster can be reached, or none of those that answer can decide.
    Unreachable: E1001, Unreachable;
    /// The profile names no metadata node.
    NoNodeNamed: E1001, Usage;
    /// A queue of the cluster is full.
    Busy: E1002, Unreachable;
    /// The caller may not do this.
    Denied: E1003, Denied;
    /// There is no such thing in the cluster.
    NotFound: E1004, NotFound;
    /// The cluster's state is not what the command expected.
    Conflict: E1005, Conflict;
    /// The request can never succeed as it is.
    Invalid: E1006, Usage;
    /// There is no space left.
    Full: E1007, Failed;
    /// Bytes fail their checksum.
    Corrupt: E1008, Failed;
    /// A bug on the cluster's side.
    Internal: E1009, Failed;
    /// A node gave an answer that this program does not know.
    UnexpectedAnswer: E1010, Unsupported;
    /// The cluster refused a change for another reason.
    Refused: E1011, Failed;
    /// A secret can't be wrapped.
    NotWrapped: E1012, Failed;
    /// The command writes files, which the caller of this function does itself.
    FilesElsewhere: E1012, Unsupported;
    /// A demo's nodes and disks are fixed.
    FixedInDemo: E1013, Unsupported;
    /// The metadata nodes have no leader with a majority.
    NoMajority: E1014, Unreachable;
    /// A certificate's serial number can't be read.
    SerialNumber: E1015, Usage;
    /// The cluster does not accept the profile's certificate.
    CertificateRefused: E1016, Denied;
    /// The metadata nodes' certificates have ended.
    CertificatesEnded: E1017, Unreachable;
    /// The command line can't be read.
    CommandLine: E2000, Usage;
    /// The operator's profile can't be read.
    NoProfile: E2001, Usage;
    /// A configuration or profile can't be used.
    Configuration: E2002, Usage;
    /// Logging does not start.
    Logging: E2002, Failed;
    /// The async runtime does not start.
    Runtime: E2003, Failed;
    /// A certificate or key can't be used.
    Secrets: E2004, Usage;
    /// What a configuration points at is missing or wrong.
    Unsound: E2004, Problem;
    /// A folder that is to be new holds something.
    Occupied: E2005, Conflict;
    /// The founding record can't be read.
    FoundingDamaged: E2006, Failed;
    /// The founding record is of another version.
    FoundingVersion: E2006, Unsupported;
    /// A cluster can't be laid out as the command line asks for.
    Plan: E2007, Usage;
    /// Certificates, disks or files of a node can't be made.
    NotLaidOut: E2008, Failed;
    /// A file or folder can't be read or written.
    File: E2009, Failed;
    /// The arguments of `plinth join` do not go together.
    JoinArguments: E2010, Usage;
    /// A part of a node does not start.
    Start: E2011, Failed;
    /// An address can't be listened on.
    Listen: E2012, Failed;
    /// A demo finds no free port.
    NoFreePort: E2013, Failed;
    /// A node runs already, or does not run.
    NodeRuns: E2014, Conflict;
    /// A cluster's answer to `plinth join` is not vouched for by the token.
    Untrusted: E2014, Denied;
    /// A demo takes no requests for its disks.
    DemoDisks: E2015, Unsupported;
    /// The node's list of its disks can't be read.
    DiskList: E2016, Failed;
    /// The demo's self-test found a problem.
    SelfTest: E2016, Problem;
    /// A folder that held a disk is empty.
    DiskGone: E2017, Failed;
    /// A folder holds files that are no disk's.
    ForeignFolder: E2018, Conflict;
    /// A disk's folder does not exist.
    NoFolder: E2019, NotFound;
    /// The cluster has refused a disk: an old image or a copy.
    DiskRefused: E2020, Conflict;
    /// A path can't be checked: it is in use, or neither a disk nor a metadata node.
    NotChecked: E2021, Usage;
    /// A file for an offline census is damaged, of another cluster, or not signed with the key.
    CensusFile: E2040, Usage;
    /// A cluster can't go on from this metadata node, or not as requested.
    NotRecovered: E2025, Conflict;
    /// The program is older than the cluster's feature level.
    TooOld: E2026, Usage;
    /// A drive or folder is not made a disk: a guard has refused it.
    NotPrepared: E2027, Conflict;
    /// The console's settings or accounts can't be used.
    Console: E2028, Usage;
    /// Core dumps can't be forbidden.
    CoreDumps: E2031, Failed;
    /// The cluster does not know of the last backup in the repository: it has gone back in time.
    SourceWentBack: E2050, Conflict;
    /// A backup repository does not answer, or fails.
    RepositoryUnreachable: E2060, Unreachable;
    /// A repository refuses the credentials.
    RepositoryDenied: E2061, Denied;
    /// There is no such repository, or no such backup in it.
    NoBackup: E2062, NotFound;
    /// A repository is not as the command expected.
    RepositoryConflict: E2063, Conflict;
    /// A target can't do what a repository needs.
    RepositoryUnfit: E2064, Unsupported;
    /// A file of a repository is corrupt, truncated, foreign, downgraded, reordered or withheld.
    BackupRefused: E2065, Problem;
    /// The backup agent has destroyed a KEK that is needed.
    KekForgotten: E2066, NotFound;
    /// The cluster has been restored as another one.
    ClusterSucceeded: E2067, Conflict;
    /// A backup would take a repository past one of its limits.
    RepositoryFull: E2068, Conflict;
    /// A backup lacks something that is to be restored, or what a drill has restored differs from it.
    NotRestorable: E2070, Problem;
    /// A restore, a drill or an upgrade was ended by Ctrl-C.
    Interrupted: E2071, Interrupted;
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {text}", code.text())]
pub struct Error {
    /// Which failure it is.
    pub code: ErrorCode,
    /// What failed, why, and what to do.
    pub text: String,
}

impl Error {
    /// Makes an error.
    pub fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Error { code, text: text.into() }
    }

    /// Returns the exit code.
    pub fn exit(&self) -> Exit {
        self.code.exit()
    }

    /// Returns the error as scripts read it.
    pub fn to_json(&self) -> Value {
        // The wording is replicated state, so it is the same in every release.
        let waiting = self.text.strip_prefix("proposal ").and_then(|rest| rest.split_once(" waits for "));
        Document::of(&Failed {
            proposal: waiting.and_then(|(id, _)| id.parse().ok()),
            code: self.code.text().into(),
            exit: self.exit() as u8,
            message: self.text.clone(),
        })
        .0
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let code = match failure.kind {
            FailureKind::Unavailable | FailureKind::Unknown | FailureKind::NotLeader => ErrorCode::Unreachable,
            FailureKind::Busy => ErrorCode::Busy,
            FailureKind::Denied => ErrorCode::Denied,
            FailureKind::NotFound => ErrorCode::NotFound,
            FailureKind::Conflict | FailureKind::Fenced => ErrorCode::Conflict,
            FailureKind::Invalid => ErrorCode::Invalid,
            FailureKind::Full => ErrorCode::Full,
            FailureKind::Corrupt => ErrorCode::Corrupt,
            FailureKind::Internal => ErrorCode::Internal,
        };
        Error::new(code, failure.text)
    }
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Self {
        Error::new(ErrorCode::Configuration, error.0)
    }
}

/// Returns the error of a file.
pub fn file_error(file: &Path, error: std::io::Error) -> Error {
    Error::new(ErrorCode::File, format!("{}: {error}", file.display()))
}
