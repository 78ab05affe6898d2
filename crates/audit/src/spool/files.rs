//! The files of a spool. Each holds whole lines, and is named after the number of its first record.
// The spool is a seam: it alone meets these files.
#![allow(clippy::disallowed_methods)]

use crate::chain::{self, Link};
use crate::entry::RECORD_BYTES_MAX;
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const EXTENSION: &str = "jsonl";
/// The file with the name of the stream.
const STREAM_FILE: &str = "stream";
/// Bytes of records in one answer, and the stretch of a file that is read instead of halved.
const PAGE_BYTES: u64 = 512 << 10;
const SCAN_BYTES: u64 = 2 * RECORD_BYTES_MAX as u64;

/// One file.
#[derive(Clone)]
pub struct Part {
    pub first: u64,
    /// Bytes that are durable.
    pub bytes: u64,
    /// Open while it is written, or has no name.
    handle: Option<Arc<File>>,
}

/// The files, the oldest first. The last one is never removed: it has the head of the stream.
pub struct Files {
    /// Absent: the files are in memory.
    folder: Option<PathBuf>,
    pub parts: VecDeque<Part>,
}

/// Returns the name of the stream in a folder, which is `fresh` in a new one.
pub fn stream_name(folder: &Path, fresh: &str) -> io::Result<String> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let file = folder.join(STREAM_FILE);
    if !file.try_exists()? {
        let draft = file.with_extension("draft");
        fs::write(&draft, fresh)?;
        File::open(&draft)?.sync_all()?;
        fs::rename(&draft, &file)?;
        folder.ancestors().take(3).try_for_each(|folder| File::open(folder)?.sync_all())?;
    }
    Ok(fs::read_to_string(file)?.trim().to_owned())
}

fn read_at(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (end - start) as usize];
    file.read_exact_at(&mut bytes, start).map(|()| bytes)
}

impl Files {
    /// Finds the files of a folder, and returns them with the end of the last one. It cuts a line that a crash has torn.
    pub fn open(folder: Option<&Path>) -> io::Result<(Files, Vec<u8>)> {
        let mut parts = Vec::new();
        for entry in folder.map(fs::read_dir).transpose()?.into_iter().flatten() {
            let path = entry?.path();
            let stem = path.file_stem().filter(|_| path.extension().is_some_and(|it| it == EXTENSION));
            if let Some(first) = stem.and_then(|stem| stem.to_str()?.parse().ok()) {
                parts.push(Part { first, bytes: path.metadata()?.len(), handle: None });
            }
        }
        parts.sort_by_key(|part| part.first);
        let mut files = Files { folder: folder.map(Into::into), parts: parts.into() };
        while let Some(mut last) = files.parts.pop_back() {
            let file = OpenOptions::new().read(true).write(true).open(files.path(last.first))?;
            let mut text = read_at(&file, 0, last.bytes)?;
            text.truncate(memchr::memrchr(b'\n', &text).map_or(0, |end| end + 1));
            if text.is_empty() {
                fs::remove_file(files.path(last.first))?;
                continue;
            }
            last.bytes = text.len() as u64;
            file.set_len(last.bytes)?;
            // A killed process may have left lines that are not durable yet.
            file.sync_data()?;
            files.parts.push_back(Part { handle: Some(file.into()), ..last });
            return Ok((files, text));
        }
        Ok((files, Vec::new()))
    }

    fn path(&self, first: u64) -> PathBuf {
        self.folder.clone().unwrap_or_default().join(format!("{first:020}.{EXTENSION}"))
    }

    /// Returns the last file if it is below a size, else a new one that begins with a record. It is not listed yet.
    pub fn for_writing(&self, first: u64, bytes_max: u64) -> io::Result<Part> {
        if let Some(last) = self.parts.back().filter(|last| last.bytes < bytes_max) {
            return Ok(last.clone());
        }
        let file = match &self.folder {
            None => File::from(rustix::fs::memfd_create("audit", rustix::fs::MemfdFlags::CLOEXEC)?),
            Some(_) => OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(self.path(first))?,
        };
        Ok(Part { first, bytes: 0, handle: Some(file.into()) })
    }

    /// Takes note of a file that has grown.
    pub fn handle_written(&mut self, part: Part) {
        self.parts.pop_back_if(|last| last.first == part.first);
        if let Some(closed) = self.parts.back_mut().filter(|_| self.folder.is_some()) {
            closed.handle = None;
        }
        self.parts.push_back(part);
    }

    /// Removes the files whose records are all at or below a number.
    pub fn trim(&mut self, number: u64) -> io::Result<()> {
        while self.parts.get(1).is_some_and(|next| next.first <= number.saturating_add(1)) {
            match self.folder.as_ref().map(|_| fs::remove_file(self.path(self.parts[0].first))) {
                Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => drop(self.parts.pop_front()),
            }
        }
        Ok(())
    }

    /// Opens the file that has the record after a number, or else the first later one. `skip` files are passed over.
    pub fn for_reading(&self, after: u64, skip: usize) -> io::Result<Option<Part>> {
        let at = self.parts.partition_point(|part| part.first <= after.saturating_add(1)).saturating_sub(1);
        let Some(mut part) = self.parts.get(at + skip).cloned() else { return Ok(None) };
        if part.handle.is_none() {
            match File::open(self.path(part.first)) {
                Ok(file) => part.handle = Some(file.into()),
                // Readers find a gap, which is the truth.
                Err(error) if error.kind() == io::ErrorKind::NotFound => part.bytes = 0,
                Err(error) => return Err(error),
            }
        }
        Ok(Some(part))
    }
}

impl Part {
    /// Appends lines durably. A failed try leaves the size as it was, so the next one writes the same place again.
    pub fn append(&mut self, lines: &[u8], folder: Option<&Path>) -> io::Result<()> {
        let file = self.handle.as_ref().expect("the last file is open");
        file.write_all_at(lines, self.bytes)?;
        file.sync_data()?;
        if let Some(folder) = folder.filter(|_| self.bytes == 0) {
            File::open(folder)?.sync_all()?;
        }
        self.bytes += lines.len() as u64;
        Ok(())
    }

    /// Returns a page of the lines after a record.
    pub fn read(&self, after: u64) -> io::Result<Vec<u8>> {
        let Some(file) = &self.handle else { return Ok(Vec::new()) };
        let end = self.bytes.min(file.metadata()?.len());
        let (mut low, mut high) = (0, end);
        while high - low > 2 * SCAN_BYTES {
            let middle = low.midpoint(high);
            let text = read_at(file, middle, middle + SCAN_BYTES)?;
            let start = memchr::memchr(b'\n', &text).map_or(text.len(), |end| end + 1);
            match chain::lines(&text[start..]).next().and_then(Link::read) {
                Some(link) if link.head.number <= after => low = middle + start as u64,
                _ => high = middle,
            }
        }
        while low < end {
            let mut text = read_at(file, low, end.min(low + PAGE_BYTES))?;
            low += memchr::memrchr(b'\n', &text).map_or(text.len(), |end| end + 1) as u64;
            text.truncate(memchr::memrchr(b'\n', &text).map_or(0, |end| end + 1));
            let is_wanted =
                |line: &[u8]| Link::read(&line[..line.len() - 1]).is_some_and(|link| link.head.number > after);
            let skipped =
                text.split_inclusive(|byte| *byte == b'\n').take_while(|line| !is_wanted(line)).map(<[u8]>::len);
            text.drain(..skipped.sum::<usize>());
            if !text.is_empty() {
                return Ok(text);
            }
        }
        Ok(Vec::new())
    }
}
