//! The temporary folder of a restore or a drill. It holds metadata rows without the backup's encryption, so it is
//! private, and is removed afterwards.

use plinth_backup::replay::Scratch;
use plinth_diagnostics::error::{Error, file_error};
use plinth_local::files;
use plinth_state::{Databases, RocksDatabases};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// What the names of work folders begin with. The id of the process follows.
const PREFIX: &str = "plinth-work-";
/// Bytes of the cache and of the write buffers of all scratch databases.
const CACHE_BYTES: usize = 64 << 20;
const BUFFERS_BYTES: usize = 128 << 20;

/// A folder that goes when this is dropped.
pub struct WorkFolder(pub PathBuf);

impl WorkFolder {
    /// Makes one in a folder, and removes those there whose processes were killed.
    pub fn make(within: &Path) -> Result<WorkFolder, Error> {
        let (failed, own) = (|error| file_error(within, error), std::process::id());
        files::make_folder(within).map_err(failed)?;
        let within = files::real_path(within).map_err(failed)?;
        for old in files::list(&within).map_err(failed)? {
            let process = old.file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX)?.parse::<u32>().ok());
            if process.is_some_and(|id| id == own || !files::exists(&Path::new("/proc").join(id.to_string()))) {
                files::remove_tree(&old).map_err(|error| file_error(&old, error))?;
            }
        }
        let folder = within.join(format!("{PREFIX}{own}"));
        files::make_own_folder(&folder).map_err(|error| file_error(&folder, error))?;
        Ok(WorkFolder(folder))
    }

    /// Returns what opens databases in it.
    pub fn scratch(&self) -> Box<Scratch> {
        let (folder, databases, count) =
            (self.0.clone(), RocksDatabases::new(CACHE_BYTES, BUFFERS_BYTES), AtomicU64::new(0));
        Box::new(move |group| {
            databases.open(&folder.join(format!("{group}-{}", count.fetch_add(1, Ordering::Relaxed))))
        })
    }
}

impl Drop for WorkFolder {
    fn drop(&mut self) {
        if let Err(error) = files::remove_tree(&self.0) {
            eprintln!("note: the work folder {} is left: {error}", self.0.display());
        }
    }
}
