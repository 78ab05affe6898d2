//! Finds the files that a table's metadata reaches: statistics, manifest lists, manifests, data files and delete files.
//!
//! The caller reads what [`References::poll_read`] names, and passes it to [`References::handle_file`], until nothing is left.
//! After any error the files of the table are unknown, and nothing may be deleted or certified.

use crate::avro::{NamedFile, named_files};
use crate::error::{Error, Result, ensure};
use crate::json::{field, members};
use crate::location::{Location, Pointer, split_url};
use crate::metadata::{Metadata, SNAPSHOTS};
use std::collections::{BTreeMap, BTreeSet};

/// Most files of one table that are kept in memory. Each takes about 400 bytes.
pub const FILES_MAX: usize = 10_000_000;

/// A manifest list or a manifest that has to be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// Its key, which is within the table's location.
    pub key: String,
    role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// `has_files` is what the snapshot's summary says.
    List { has_files: bool },
    /// `bytes` is what the manifest list says.
    Manifest { bytes: Option<u64> },
}

/// The files of one table or view, as far as they are known yet.
#[derive(Debug)]
pub struct References {
    /// The bucket that the metadata names. A clone of a warehouse has its source's name there.
    bucket: String,
    prefix: String,
    /// With the sizes that manifests state for data files and delete files.
    needed: BTreeMap<String, Option<u64>>,
    /// The earlier metadata files that the log names.
    logged: BTreeSet<String>,
    /// The last parts of URLs outside the location.
    outside_names: BTreeSet<String>,
    removed: BTreeSet<String>,
    delete_files: u64,
    unread: Vec<Wanted>,
}

impl References {
    /// Begins with the metadata file that the pointer of a location names.
    ///
    /// # Errors
    /// `Invalid` if the metadata is of another location, or names a manifest list outside it.
    pub fn of(metadata: &Metadata, location: &Location, pointer: &Pointer) -> Result<Self> {
        let url: &str = field(&metadata.root, "location")?;
        let bucket = split_url(url).map_or("", |(bucket, _)| bucket);
        ensure!(metadata.location(bucket).as_ref() == Ok(location), "It names another location than its own.");
        let mut all = References {
            bucket: bucket.into(),
            prefix: location.prefix(),
            needed: BTreeMap::from([(location.pointer_key(), None), (location.file_key(pointer), None)]),
            logged: BTreeSet::new(),
            outside_names: BTreeSet::new(),
            removed: BTreeSet::new(),
            delete_files: 0,
            unread: Vec::new(),
        };
        for entry in metadata.list("metadata-log") {
            let key = all.key_of(field(entry, "metadata-file")?).map(String::from);
            all.logged.extend(key);
        }
        for file in metadata.list("statistics").iter().chain(metadata.list("partition-statistics")) {
            all.need(field(file, "statistics-path")?, None)?;
        }
        for snapshot in metadata.list(SNAPSHOTS.list) {
            // The earliest writers named the manifests in the snapshot itself.
            if snapshot["manifest-list"].is_null() && snapshot["manifests"].is_array() {
                for url in members(&snapshot["manifests"]) {
                    all.want(url.as_str().unwrap_or_default(), Role::Manifest { bytes: None })?;
                }
                continue;
            }
            let has_files = snapshot["summary"]["total-data-files"].as_str().is_some_and(|count| count != "0");
            all.want(field(snapshot, "manifest-list")?, Role::List { has_files })?;
        }
        Ok(all)
    }

    /// Returns the next file to read.
    pub fn poll_read(&mut self) -> Option<Wanted> {
        self.unread.pop()
    }

    /// Takes the content of a file that was wanted.
    ///
    /// # Errors
    /// `Invalid` if it is damaged or beyond a limit, or names a manifest outside the location.
    pub fn handle_file(&mut self, wanted: &Wanted, content: &[u8]) -> Result<()> {
        if let Role::Manifest { bytes: Some(bytes) } = wanted.role {
            ensure!(
                content.len() as u64 == bytes,
                "It has {} bytes, and its manifest list says {bytes}. It is damaged, or Spark's rewrite_table_path has moved the \
                 table and kept the old length. In that case, have Spark run rewrite_manifests, and expire the older snapshots.",
                content.len()
            );
        }
        let mut is_empty = true;
        named_files(content, |file| {
            is_empty = false;
            match (wanted.role, file) {
                (Role::List { .. }, NamedFile::Manifest { url, bytes }) => {
                    self.want(&url, Role::Manifest { bytes: Some(bytes) })
                }
                (Role::Manifest { .. }, NamedFile::Content { url, is_removed: true, .. }) => {
                    self.removed.extend(self.key_of(&url).map(String::from));
                    self.check_count()
                }
                (Role::Manifest { .. }, NamedFile::Content { url, bytes, is_delete_file, .. }) => {
                    let is_new = self.need(&url, bytes)?;
                    self.delete_files += u64::from(is_new && is_delete_file);
                    Ok(())
                }
                _ => Err(Error::Invalid("A manifest and a manifest list have changed places.".into())),
            }
        })?;
        let must_have_files = wanted.role == Role::List { has_files: true };
        ensure!(!(is_empty && must_have_files), "It names no manifest, although its snapshot has data files.");
        Ok(())
    }

    /// Returns the key of a URL within the location.
    fn key_of<'a>(&self, url: &'a str) -> Option<&'a str> {
        let (bucket, key) = split_url(url)?;
        (bucket == self.bucket && key.starts_with(&self.prefix)).then_some(key)
    }

    /// Notes that a snapshot needs a file. Returns whether it is new.
    fn need(&mut self, url: &str, bytes: Option<u64>) -> Result<bool> {
        let is_new = match self.key_of(url) {
            Some(key) => !self.needed.contains_key(key) && self.needed.insert(key.into(), bytes).is_none(),
            None => self.outside_names.insert(name_of(url).into()),
        };
        self.check_count().map(|()| is_new)
    }

    fn want(&mut self, url: &str, role: Role) -> Result<()> {
        let outside = || Error::Invalid("It names a manifest or a manifest list outside the table's location.".into());
        let key = self.key_of(url).ok_or_else(outside)?;
        if self.need(url, None)? {
            self.unread.push(Wanted { key: key.into(), role });
        }
        Ok(())
    }

    fn check_count(&self) -> Result<()> {
        let count = self.needed.len() + self.outside_names.len() + self.removed.len();
        ensure!(count <= FILES_MAX, "The table has more than {FILES_MAX} files.");
        Ok(())
    }

    /// Returns the keys of the files that the table needs for reading every snapshot.
    pub fn needed(&self) -> impl Iterator<Item = &str> {
        self.needed.keys().map(String::as_str)
    }

    /// Returns the keys of the needed files whose size a manifest states, with that size.
    pub fn stated_sizes(&self) -> impl Iterator<Item = (&str, u64)> {
        self.needed.iter().filter_map(|(key, bytes)| Some((key.as_str(), (*bytes)?)))
    }

    /// Returns whether a snapshot may need a key. A URL outside the location may be another spelling of one within it, so a file
    /// with the same name counts too.
    pub fn needs(&self, key: &str) -> bool {
        self.needed.contains_key(key) || self.outside_names.contains(name_of(key))
    }

    /// Returns whether a snapshot may need a key, or the log of metadata files names it.
    pub fn uses(&self, key: &str) -> bool {
        self.needs(key) || self.logged.contains(key)
    }

    /// Returns the keys of the files that no snapshot needs, but whose least and greatest values a manifest still has.
    pub fn still_described(&self) -> impl Iterator<Item = &str> {
        self.removed.iter().map(String::as_str).filter(|key| !self.needed.contains_key(*key))
    }

    /// Returns the number of files outside the location.
    pub fn outside(&self) -> u64 {
        self.outside_names.len() as u64
    }

    /// Returns the number of delete files. The rows that they hide are still in the data files.
    pub fn delete_files(&self) -> u64 {
        self.delete_files
    }
}

fn name_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
