//! `Spill`: bytes that stay in memory while they are few, and move to a file beyond that. All that grows with a repository's
//! blobs is kept in one.
//!
//! The file has no name, so it goes with the process, however that ends.

use super::error::{RepositoryError, Result};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Bytes that stay in memory; few in unit tests, so that they meet both ways.
const MEMORY_BYTES_MAX: u64 = if cfg!(test) { 2 << 10 } else { 8 << 20 };

pub(super) struct Spill {
    folder: PathBuf,
    memory: Vec<u8>,
    file: Option<std::fs::File>,
    bytes: u64,
}

impl Spill {
    /// Makes an empty one, whose file will be in a folder.
    pub fn new(folder: &Path) -> Spill {
        Spill { folder: folder.into(), memory: Vec::new(), file: None, bytes: 0 }
    }

    /// Returns the folder of its file.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the offset after the last byte that was written.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes at the end, and returns where that was.
    pub fn append(&mut self, bytes: &[u8]) -> Result<u64> {
        let offset = self.bytes;
        self.write(offset, bytes).map(|()| offset)
    }

    /// Writes at any offset.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        let end = offset + bytes.len() as u64;
        if self.file.is_none() && end > MEMORY_BYTES_MAX {
            self.file = Some(self.moved_to_file().map_err(|error| self.failed(error))?);
            self.memory = Vec::new();
        }
        match &self.file {
            Some(file) => file.write_all_at(bytes, offset).map_err(|error| self.failed(error))?,
            None => {
                self.memory.resize(self.memory.len().max(end as usize), 0);
                self.memory[offset as usize..end as usize].copy_from_slice(bytes);
            }
        }
        self.bytes = self.bytes.max(end);
        Ok(())
    }

    /// Reads so many bytes. Those that were never written are zeros.
    pub fn read(&self, offset: u64, count: usize) -> Result<Vec<u8>> {
        let mut out = vec![0; count];
        let written = &mut out[..count.min(self.bytes.saturating_sub(offset) as usize)];
        match &self.file {
            _ if written.is_empty() => {}
            Some(file) => file.read_exact_at(written, offset).map_err(|error| self.failed(error))?,
            None => written.copy_from_slice(&self.memory[offset as usize..][..written.len()]),
        }
        Ok(out)
    }

    // The agent's own machine is never simulated.
    #[allow(clippy::disallowed_methods)]
    fn moved_to_file(&self) -> std::io::Result<std::fs::File> {
        std::fs::create_dir_all(&self.folder)?;
        let file = tempfile::tempfile_in(&self.folder)?;
        file.write_all_at(&self.memory, 0).map(|()| file)
    }

    /// Returns the error for a file that fails.
    pub fn failed(&self, why: impl std::fmt::Display) -> RepositoryError {
        RepositoryError::Unavailable(format!("its index on this machine, in {}: {why}", self.folder.display()))
    }
}
