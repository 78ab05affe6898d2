//! The console's interfaces to its environment: the cluster, files, the clock, and the keys of its identity provider.

use plinth_admin::operations::AnyOperation;
use plinth_diagnostics::error::Error;
use plinth_env::WallClock;
use plinth_iam::oidc::Issuers;
use plinth_protocol::access::OperatorRole;
use plinth_protocol::audit::ConsoleEvent;
use plinth_transport::BoxFuture;
use serde_json::Value;
use std::io;
use std::path::Path;
use std::sync::Arc;
use zeroize::Zeroizing;

/// What the cluster makes of a person. It decides only what pages offer: the cluster checks each request itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The cluster enforces no roles, or is not known to.
    Unchecked,
    /// The person is an operator in office.
    Holds(OperatorRole),
    /// Roles are enforced, and the person has none.
    Outsider,
}

/// Runs operators' commands.
pub trait Commands: Send + Sync + 'static {
    /// Carries out a request for a user, and returns its answer as `--output json` prints it. `change` is the command
    /// line that does the same, for the cluster's history, if the request changes something. `because` is for a second person.
    fn run<'a>(
        &'a self,
        user: &'a str,
        request: &'a dyn AnyOperation,
        change: Option<String>,
        because: Option<String>,
    ) -> BoxFuture<'a, Result<Value, Error>>;

    /// Fails if the console's access key does not serve a user now, or the cluster can't tell.
    fn check_user<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<(), Error>>;

    /// Returns whether the cluster is known to check each user's role itself.
    fn has_roles(&self) -> bool;

    /// Returns a user's standing by the last known map. It works without a majority.
    fn standing<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Standing>;

    /// Keeps an event for the audit trail, durably. Blocks.
    fn record(&self, event: ConsoleEvent) -> std::io::Result<()>;
}

/// Small files. The calls block.
pub trait Files: Send + Sync + 'static {
    /// Reads a text.
    fn read(&self, file: &Path) -> io::Result<String>;
    /// Reads a text that only its owner may read.
    fn read_secret(&self, file: &Path) -> io::Result<Zeroizing<String>>;
    /// Shows `change` a secret text, empty if there is no file yet, and durably replaces it with what that returns, if
    /// anything. No other update of the file runs meanwhile, in any process.
    fn update(&self, file: &Path, change: &mut dyn FnMut(&str) -> Option<String>) -> io::Result<()>;
}

/// All of it.
#[derive(Clone)]
pub struct World {
    /// The cluster.
    pub commands: Arc<dyn Commands>,
    /// The files that the settings name.
    pub files: Arc<dyn Files>,
    /// Milliseconds since 1970.
    pub clock: WallClock,
    /// The keys of the OpenID Connect provider in the settings.
    pub issuers: Arc<dyn Issuers>,
}

/// Returns a time as the API tells it.
pub(crate) fn time_text(milliseconds: u64) -> String {
    let time = time::OffsetDateTime::from_unix_timestamp((milliseconds / 1000) as i64).ok();
    time.and_then(|time| time.format(&time::format_description::well_known::Rfc3339).ok()).unwrap_or_default()
}
