//! The command line of `plinth kms`, `plinth rekey` and `plinth shred`.

use crate::operator::reason;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use plinth_local::quantities::duration;
use plinth_protocol::JobId;
use std::path::PathBuf;
use std::time::Duration;

/// Commands for the keys that data is encrypted under.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum KekCommand {
    /// The KMS and the keys of buckets: show them, veto their destruction.
    #[command(subcommand)]
    Kms(KmsCommand),
    /// Gives the KEKs of buckets a new version, and wraps the keys of their objects under it. No object is read or written.
    ///
    /// Example: plinth rekey --bucket sales --wait
    Rekey(RekeyArgs),
    /// Makes a bucket or an account unreadable for good, by destroying its keys.
    #[command(subcommand)]
    Shred(ShredCommand),
}

/// Which KEKs are meant.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = false)]
pub struct Target {
    /// That of one bucket.
    #[arg(long, value_name = "NAME")]
    pub bucket: Option<String>,
    /// Those of an account's buckets.
    #[arg(long, value_name = "NAME")]
    pub account: Option<String>,
    /// All of them.
    #[arg(long)]
    pub all: bool,
}

/// Options of `rekey`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RekeyArgs {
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
    /// Why: `job list` shows it.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// Commands for the KMS.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum KmsCommand {
    /// Has each metadata node call its KMS, and lists KEKs and vetoes. Exits 8 if a KMS is down.
    ///
    /// Example: plinth kms show --account sales
    Show {
        /// Only the KEKs of this account.
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
    },
    /// Gives the KEK of the secrets of access keys a new version, and wraps them all under it. The keys stay the same.
    ///
    /// Example: plinth kms rekey-secrets
    RekeySecrets,
    /// Keeps keys from being destroyed, by a shred or after a rotation, until the veto is lifted with its secret.
    ///
    /// Example: plinth kms veto weekly-backup --all --for 30d --secret-file veto.secret --reason "restore test"
    Veto {
        /// A name for it.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Whose keys.
        #[command(flatten)]
        target: Target,
        /// Ends it by itself after this time. Without it, a veto whose secret is lost stands for ever.
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        lasts: Option<Duration>,
        /// The new file that its secret is written to.
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
        /// Why.
        #[arg(long, value_parser = reason::required)]
        reason: String,
    },
    /// Ends a veto.
    Lift {
        /// Its name.
        name: String,
        /// The file that `kms veto` has written.
        #[arg(long, value_name = "FILE")]
        secret_file: PathBuf,
    },
}

/// Commands for shreds.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ShredCommand {
    /// Has the keys of a bucket destroyed in 7 days. Without --confirm it only checks, and tells what would be lost.
    ///
    /// Example: plinth shred bucket old-hr --confirm old-hr --reason "ticket 4711"
    Bucket(ShredArgs),
    /// The same for all buckets that an account has now, and for its deleted ones.
    Account(ShredArgs),
    /// Lists all shreds.
    List,
    /// Shows a shred with its buckets, and what it waits for.
    Show {
        /// Its id, such as j104.
        #[arg(value_parser = shred_id)]
        id: JobId,
    },
    /// Calls a shred off that has destroyed nothing yet.
    Cancel {
        /// Its id.
        #[arg(value_parser = shred_id)]
        id: JobId,
        /// Why.
        #[arg(long, value_parser = reason::required)]
        reason: String,
    },
    /// Writes the certificate of a shred that is done, and beside it, as FILE.sig, the signature of the cluster's CA.
    ///
    /// Example: plinth shred certificate j104 --to old-hr.json
    Certificate {
        /// Its id.
        #[arg(value_parser = shred_id)]
        id: JobId,
        /// Where to.
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
    },
}

/// Options of an order for a shred.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShredArgs {
    /// The name of the bucket or account.
    pub name: String,
    /// The name again.
    #[arg(long, value_name = "NAME", requires = "reason")]
    pub confirm: Option<String>,
    /// It answers a person's request for erasure: the waiting time is 72 hours.
    #[arg(long)]
    pub erasure_request: bool,
    /// Why. It stands in the certificate, and is kept for ever.
    #[arg(long, value_parser = reason::required)]
    pub reason: Option<String>,
}

fn shred_id(text: &str) -> Result<JobId, &'static str> {
    text.strip_prefix('j').unwrap_or(text).parse().map(JobId).map_err(|_| "wanted an id such as j104")
}
