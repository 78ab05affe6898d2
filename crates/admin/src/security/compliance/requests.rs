//! The argument types of the operators' commands for the profile and the compliance report.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use std::path::PathBuf;

/// The request of `plinth compliance enforce`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EnforceProfile {
    /// The profile.
    #[arg(value_parser = ["vn-l3", "vn-l4", "vn-l5", "none"])]
    pub name: String,
}

/// Where the probes go, and with what.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ProbeTarget {
    /// The S3 address to probe. Without it, no probe runs.
    #[arg(long, value_name = "URL")]
    pub s3: Option<String>,
    /// The CA of its certificate.
    #[arg(long, value_name = "FILE", requires = "s3")]
    pub s3_ca: Option<PathBuf>,
    /// An object under a compliance lock that was made for the probes. They try to read and to delete it.
    #[arg(long, value_name = "BUCKET/KEY", requires_all = ["s3", "owner_key"])]
    pub canary: Option<String>,
    /// A file with ACCESS_KEY:SECRET of the canary's account.
    #[arg(long, value_name = "FILE", requires = "canary")]
    pub owner_key: Option<PathBuf>,
    /// A file with ACCESS_KEY:SECRET of another account.
    #[arg(long, value_name = "FILE", requires = "canary")]
    pub other_key: Option<PathBuf>,
}

/// The request of `plinth compliance report`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MakeReport {
    /// The folder for report.json and report.html. Files of these names are replaced.
    #[arg(long, value_name = "FOLDER")]
    pub out: PathBuf,
    /// The folder that `plinth compliance attest` has written to.
    #[arg(long, value_name = "FOLDER")]
    pub attestations: Option<PathBuf>,
    /// Where the probes go.
    #[command(flatten)]
    pub target: ProbeTarget,
}

/// The request of the console for the present results, without probes, attestations, signature or files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckControls;

/// The request of `plinth compliance attest`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AttestControl {
    /// The control, such as C40.
    pub control: String,
    /// The document that shows it. Its SHA-256 is signed.
    #[arg(long)]
    pub file: PathBuf,
    /// When the attestation expires: a day such as 2031-05-04, a time, or a duration such as 180d.
    #[arg(long, value_name = "TIME")]
    pub until: String,
    /// The folder of the attestations.
    #[arg(long, value_name = "FOLDER")]
    pub out: PathBuf,
}
