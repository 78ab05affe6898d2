//! The argument types of the operators' commands for the audit trail.
//!
//! The comment of a field is the help of its option.

use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// What records must have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct Wanted {
    /// The whole resource: BUCKET/KEY, BUCKET, user:NAME, policy:NAME, key:ID.
    #[arg(long, allow_hyphen_values = true)]
    pub resource: Option<String>,
    /// The beginning of the resource, such as BUCKET/ for all its objects.
    #[arg(long, allow_hyphen_values = true)]
    pub prefix: Option<String>,
    /// A part of the name of the actor, the person acted for or the approver, or an access key.
    #[arg(long)]
    pub actor: Option<String>,
    /// The account that has acted, or that owns the resource.
    #[arg(long)]
    pub account: Option<String>,
    /// A part of the action, such as GetObject or policy, in either case.
    #[arg(long)]
    pub action: Option<String>,
    /// How the act has ended.
    #[arg(long, value_parser = ["done", "begun", "denied", "failed", "unknown"])]
    pub outcome: Option<String>,
    /// The id of an S3 or IAM request.
    #[arg(long)]
    pub request_id: Option<String>,
    /// The id of a share: its creation, its use and its end.
    #[arg(long, value_name = "ID")]
    pub share: Option<String>,
    /// From this time on: 2031-05-04, 2031-05-04T09:30Z, or an age such as 7d.
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Up to this time.
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
}

/// The request of `plinth audit search`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SearchAudit {
    /// What records must have.
    #[command(flatten)]
    pub wanted: Wanted,
    /// The maximum number of records; the latest are shown. `plinth audit export` writes any number.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub limit: u32,
}

/// The request of `plinth audit tail`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TailAudit {
    /// What records must have.
    #[command(flatten)]
    pub wanted: Wanted,
    /// The maximum number of past records to show.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub limit: u32,
    /// Keeps printing new records until Ctrl-C.
    #[arg(long)]
    pub follow: bool,
}

/// The request of `plinth audit status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowAudit;

/// The request of `plinth audit verify` for a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyAudit;

/// The request of `plinth audit archive`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ArchiveAudit;

/// The request of `plinth audit exempt`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ExemptReads {
    /// The bucket.
    pub bucket: String,
    /// Resumes recording the bucket's reads.
    #[arg(long)]
    pub undo: bool,
}

/// The request of `plinth audit acknowledge`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AcknowledgeFlaws {
    /// What the investigation has found.
    #[arg(long, value_parser = crate::reason::required)]
    pub reason: String,
}

/// The form of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    /// All records and checkpoints, compressed, with a signed manifest: `plinth audit verify` checks it offline.
    Trail,
    /// One JSON object a line.
    Jsonl,
    /// For spreadsheets.
    Csv,
}

/// The request of `plinth audit export`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ExportAudit {
    /// The file to write. It must not exist.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Its form. Only jsonl and csv can be filtered.
    #[arg(long, value_enum, default_value_t = ExportFormat::Trail)]
    pub format: ExportFormat,
    /// What records must have.
    #[command(flatten)]
    pub wanted: Wanted,
}
