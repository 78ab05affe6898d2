//! `plinth fsck`: checks the data of a disk or a metadata node while no node uses it.

use crate::census_files::CensusKey;
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::answer::Document;
use plinth_diagnostics::error::{Error, Exit};
use plinth_meta::Env;
use plinth_node::clock::wall_clock_ms;
use plinth_node::fsck::{self, Checked};
use std::path::PathBuf;
use std::sync::Arc;

/// Bytes of rows that a check of a metadata node keeps in memory: it reads each row once.
const CACHE_BYTES: usize = 16 << 20;

/// Options of `fsck`.
#[derive(Debug, Args)]
pub struct FsckArgs {
    /// The folder of a disk, or the data folder of a metadata node. The node that uses it must be stopped.
    path: PathBuf,
    /// Writes the disk's fragments to this file, which must not be on the disk.
    #[arg(long, value_name = "FILE", group = "census")]
    fragments: Option<PathBuf>,
    /// Writes the metadata node's stripes to this file. `plinth census compare` takes both kinds of files.
    #[arg(long, value_name = "FILE", group = "census")]
    stripes: Option<PathBuf>,
    /// Signs the file with the secret in this one, 32 bytes or more. The signature is written beside it, as FILE.hmac.
    #[arg(long, value_name = "SECRET", requires = "census")]
    key_file: Option<PathBuf>,
}

/// Returns the system as a command sees it that reads the files of stopped nodes.
pub fn env() -> Env {
    Env::system(Arc::new(wall_clock_ms), CACHE_BYTES)
}

/// Checks a folder. Exits with 1 where something is wrong with it.
pub fn run(args: &FsckArgs) -> Result<Report, Error> {
    let key = args.key_file.as_deref().map(CensusKey::load).transpose()?;
    let Checked { kind, value, text, is_sound } = match &args.stripes {
        Some(file) => fsck::check_with_stripes(&args.path, file, &env())?,
        None => fsck::check(&args.path, args.fragments.as_deref(), &env())?,
    };
    // Of a folder that can't be read at all no file is written: one of an earlier run must not be signed.
    let written = args.stripes.as_ref().or(args.fragments.as_ref()).filter(|_| value["cluster"].is_string());
    if let Some((key, file)) = key.zip(written) {
        key.sign(file)?;
    }
    let exit = if is_sound { Exit::Done } else { Exit::Failed };
    Ok(Report { exit, ..Report::done(Document::new(kind, value), text) })
}
