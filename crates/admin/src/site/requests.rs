//! The argument types of the operators' commands for a pair of sites.
//!
//! The comment of a field is the help of its option.

use crate::reason;
use clap::{Args, ValueEnum};
use plinth_local::quantities::duration;
use std::path::PathBuf;
use std::time::Duration;

/// The side that a cluster takes when it is paired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PairSide {
    /// The cluster has the accounts, and accepts their writes.
    Source,
    /// The cluster keeps a read-only copy of the accounts.
    Standby,
}

/// The request of `plinth site pair`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PairSite {
    /// A name for the other site.
    pub peer: String,
    /// The side of this cluster. To change an existing pair, give the same side as at first.
    #[arg(long = "as", value_name = "SIDE")]
    pub side: PairSide,
    /// The URL of the other site's S3 endpoint. It must use TLS, unless it is a loopback address.
    #[arg(long)]
    pub url: String,
    /// The certificates of the CAs that may sign that endpoint's certificate, PEM.
    #[arg(long, value_name = "FILE")]
    pub ca_certificate: Option<PathBuf>,
    /// Where the other site stands, such as VN/saigon. Labels with places and location.allowed_places need it.
    #[arg(long)]
    pub place: Option<String>,
    /// An account that the standby follows. May be repeated.
    #[arg(long, value_name = "NAME", required = true)]
    pub account: Vec<String>,
    /// The file with the pair's secret. The standby creates it if it does not exist.
    #[arg(long, value_name = "FILE")]
    pub secret_file: PathBuf,
}

/// The request of `plinth site unpair`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct UnpairSite {
    /// The name of the other site.
    pub peer: String,
}

/// The request of `plinth site status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowSite {
    /// Also list object keys: those of waiting erasures, and those of the commits that were hidden after a failover.
    #[arg(long)]
    pub keys: bool,
}

/// The request of `plinth site accept`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AcceptSiteChange {
    /// The change's id in plinth site status.
    pub id: u64,
    /// The name of its bucket.
    #[arg(long, value_name = "BUCKET")]
    pub confirm: String,
    /// The reason for accepting. It is required for an erasure or a shred, whose certificate shows it.
    #[arg(long, value_parser = reason::required)]
    pub reason: Option<String>,
    /// For an erasure in a table: erase the files although the table may use them here. That destroys all their rows.
    #[arg(long)]
    pub allow_in_use: bool,
}

/// The request of `plinth site failover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct FailOverSite {
    /// Take over although this site has no complete copy, or has the gap conflict.
    #[arg(long)]
    pub incomplete: bool,
}

/// The request of `plinth site failback`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct FailBackSite {
    /// How long to wait for the handover, such as 30s or 10m. After that, the other site accepts writes again, even if
    /// this command was interrupted.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "2m")]
    pub wait: Duration,
    /// Fail back although some data is not replicated, or changes wait for acceptance.
    #[arg(long)]
    pub leave_gaps: bool,
}

/// The request of `plinth site drill`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DrillSite {
    /// The file for the signed report.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// How long to wait. The drill continues after that; repeat the command to wait for it again.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "12h")]
    pub wait: Duration,
    /// Read every byte of every version at both sites, and not only a sample.
    #[arg(long)]
    pub all_bytes: bool,
}

/// The request of `plinth site verify`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VerifySiteDrill {
    /// The report of a drill.
    pub file: PathBuf,
}
