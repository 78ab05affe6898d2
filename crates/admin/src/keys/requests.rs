//! The argument types of the operators' commands for the KMS, key rotation and shreds.
//!
//! The comment of a field is the help of its option.

#![allow(missing_docs, reason = "a comment on a flattened field would change the help")]

use crate::reason;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use plinth_local::quantities::duration;
use plinth_protocol::JobId;
use std::path::PathBuf;
use std::time::Duration;

/// Which KEKs are meant.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = false)]
pub struct Target {
    /// Only the KEK of this bucket.
    #[arg(long, value_name = "NAME")]
    pub bucket: Option<String>,
    /// Only the KEKs of this account's buckets.
    #[arg(long, value_name = "NAME")]
    pub account: Option<String>,
    /// All of them.
    #[arg(long)]
    pub all: bool,
}

/// The request of `plinth rekey`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RotateKeks {
    /// Whose KEKs.
    #[command(flatten)]
    pub target: Target,
    /// Only KEKs whose newest version is older, such as 90d.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub older_than: Option<Duration>,
    /// Says which buckets would get a new version, and does nothing.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Follows the job until it ends.
    #[arg(long)]
    pub wait: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth kms show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowKms {
    /// Only the KEKs of this account.
    #[arg(long, value_name = "NAME")]
    pub account: Option<String>,
}

/// The request of `plinth kms rekey-secrets`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RekeySecrets;

/// The request of `plinth kms veto`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PlaceVeto {
    /// A name for it.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub name: String,
    /// Whose keys.
    #[command(flatten)]
    pub target: Target,
    /// The veto expires after this time. Without this option, a veto whose secret is lost lasts for ever.
    #[arg(long = "for", value_name = "TIME", value_parser = duration)]
    pub lasts: Option<Duration>,
    /// The new file that its secret is written to.
    #[arg(long, value_name = "FILE")]
    pub secret_file: PathBuf,
    /// Why.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth kms lift`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LiftVeto {
    /// Its name.
    pub name: String,
    /// The file that `kms veto` has written.
    #[arg(long, value_name = "FILE")]
    pub secret_file: PathBuf,
}

/// The request of `plinth shred bucket`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShredBucket {
    #[command(flatten)]
    pub shred: ShredArgs,
}

/// The request of `plinth shred account`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShredAccount {
    #[command(flatten)]
    pub shred: ShredArgs,
}

/// The request of `plinth shred list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListShreds;

/// The request of `plinth shred show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowShred {
    /// Its id, such as j104.
    #[arg(value_parser = shred_id)]
    pub id: JobId,
}

/// The request of `plinth shred cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CancelShred {
    /// Its id.
    #[arg(value_parser = shred_id)]
    pub id: JobId,
    /// Why.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth shred certificate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CertifyShred {
    /// Its id.
    #[arg(value_parser = shred_id)]
    pub id: JobId,
    /// Where to.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
}

/// The request of `plinth erasure start`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
pub struct StartErasure {
    /// The bucket. Its clones are erased too.
    pub bucket: String,
    /// An object's key. It can be given several times.
    #[arg(long, group = "what")]
    pub key: Vec<String>,
    /// All keys that begin with this. It can be given several times.
    #[arg(long, group = "what")]
    pub prefix: Vec<String>,
    /// A file with one key on each line, as an editor or a spreadsheet saves it.
    #[arg(long, group = "what")]
    pub file: Option<PathBuf>,
    /// A file with one prefix on each line.
    #[arg(long, group = "what", value_name = "FILE")]
    pub prefix_file: Option<PathBuf>,
    /// The bucket's name again.
    #[arg(long, value_name = "BUCKET", requires = "reason")]
    pub confirm: Option<String>,
    /// The request or the decision behind it. The certificate shows it.
    #[arg(long, value_parser = reason::required)]
    pub reason: Option<String>,
    /// Also erases files that an Iceberg or Delta table may still use. That destroys all rows in them, and breaks the table.
    #[arg(long)]
    pub allow_in_use: bool,
}

/// The request of `plinth erasure list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListErasures;

/// The request of `plinth erasure show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowErasure {
    /// Its id.
    pub id: u64,
}

/// The request of `plinth erasure verify`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VerifyErasure {
    /// Its id.
    pub id: u64,
}

/// The request of `plinth erasure confirm`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ConfirmErasure {
    /// The erasure's id.
    pub id: u64,
    /// The copy, as `plinth erasure show` names it.
    pub copy: String,
    /// The evidence. The certificate shows it.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth erasure certificate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CertifyErasure {
    /// Its id.
    pub id: u64,
    /// Where to.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
}

/// What a shred is of, and why.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShredArgs {
    /// The name of the bucket or account.
    pub name: String,
    /// The name again.
    #[arg(long, value_name = "NAME", requires = "reason")]
    pub confirm: Option<String>,
    /// The shred fulfils a person's request for erasure: the waiting time is 72 hours, or 24 once roles are enforced.
    #[arg(long)]
    pub erasure_request: bool,
    /// The reason. It appears in the certificate, and is kept for ever.
    #[arg(long, value_parser = reason::required)]
    pub reason: Option<String>,
}

fn shred_id(text: &str) -> Result<JobId, &'static str> {
    text.strip_prefix('j').unwrap_or(text).parse().map(JobId).map_err(|_| "expected an id such as j104")
}
