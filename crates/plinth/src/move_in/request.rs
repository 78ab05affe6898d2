//! The options of `plinth move-in`. The comment of a field is its help.

use clap::Args;
use std::path::PathBuf;

/// The request of `plinth move-in`.
#[derive(Debug, Args)]
pub struct MoveInArgs {
    /// The bucket's name, which is the same on both sides.
    pub bucket: String,
    /// A TOML file for the source, with url, access_key, secret_file and, for https, ca_certificate.
    #[arg(long, value_name = "FILE")]
    pub from: PathBuf,
    /// The same for Plinth, with a key that `plinth replication accept` has named.
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Only the keys that begin so.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Write nothing, and name every difference.
    #[arg(long, conflicts_with_all = ["remove", "properties"])]
    pub check: bool,
    /// With --check, read every object on both sides.
    #[arg(long, requires = "check")]
    pub bytes: bool,
    /// Read the tags and locks of moved versions again, and pass their changes on.
    #[arg(long)]
    pub properties: bool,
    /// Count the moved versions that the source no longer has. With --confirm, delete them for good.
    #[arg(long)]
    pub remove: bool,
    /// The bucket's name again, to let --remove delete.
    #[arg(long, value_name = "BUCKET", requires = "remove")]
    pub confirm: Option<String>,
    /// Most bytes of objects to read from the source in a second, such as 100MB.
    #[arg(long, value_parser = plinth_local::quantities::rate)]
    pub rate: Option<u64>,
    /// Write a line of JSON for each version into this file, with its old and its new id.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
}
