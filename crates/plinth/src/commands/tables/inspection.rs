//! Reads a table's metadata and manifests, to learn which files it uses and whether they exist.

use super::listing::{Files, Version};
use super::warehouse::{Stored, Warehouse};
use futures_util::future::try_join_all;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_tables::{AVRO_BYTES_MAX, Entry, Index, Kind, Location, METADATA_BYTES_MAX, Metadata};
use plinth_tables::{Name, NamedFile, POINTER_BYTES_MAX, Pointer, References, TABLE_FOLDERS, named_files};

/// Manifests that are read at a time, and the bytes after which no further one is added to them.
const READS_AT_A_TIME: usize = 16;
const READ_BYTES_AT_A_TIME: u64 = 16 << 20;
/// How often a table is read again because it was changed while a file seemed to be missing.
const TRIES_MAX: u32 = 3;

/// A table's pointer, and the metadata that it names.
pub(super) struct Head {
    pub pointer: Pointer,
    pub metadata: Metadata,
}

/// A table with all that it references, and the objects in its folder.
pub(super) struct Inspected {
    pub head: Head,
    pub files: Files,
    pub references: References,
}

/// The tables that use files outside their locations, such as those of another table.
#[derive(Default)]
pub(super) struct Borrowers {
    pub known: Vec<(Name, References)>,
    /// These may use any file.
    pub unreadable: Vec<(Name, Error)>,
}

impl Borrowers {
    /// Returns a table that uses a key, or a file with its name, and is not its owner.
    pub fn of(&self, key: &str, owner: Option<&Name>) -> Option<&Name> {
        let found = self.known.iter().find(|(name, references)| Some(name) != owner && references.needs(key));
        found.map(|(name, _)| name)
    }

    /// Says on stderr which tables but the owner were not checked.
    pub fn warn_of_unreadable(&self, owner: Option<&Name>) {
        for (name, error) in self.unreadable.iter().filter(|(name, _)| Some(name) != owner) {
            eprintln!("WARNING: the table {name} can't be read, and may use these files: {}.", error.text);
        }
    }
}

impl Inspected {
    /// Fails with `NotFound` if a data file or a delete file does not have the size that its manifest states.
    pub fn require_sizes(&self) -> Result<(), Error> {
        for (key, stated) in self.references.stated_sizes() {
            if let Some(stored) = self.files.get(key).filter(|stored| stored.bytes != stated) {
                let text = format!("{key:?} has {} bytes, and its manifest says {stated}", stored.bytes);
                return Err(Error::new(ErrorCode::NotFound, text));
            }
        }
        Ok(())
    }

    /// Returns the keys that a snapshot needs and the folder lacks.
    pub fn missing(&self, location: &Location) -> Vec<&str> {
        // This one was read, but a later commit may have deleted it before the listing.
        let read = location.file_key(&self.head.pointer);
        self.references.needed().filter(|key| *key != read && !self.files.contains_key(*key)).collect()
    }

    /// Fails with `NotFound` unless every snapshot has its files.
    pub fn require_whole(&self, location: &Location) -> Result<(), Error> {
        match self.missing(location)[..] {
            [] => Ok(()),
            [only] => Err(missing(only)),
            [first, ref others @ ..] => {
                Err(Error::new(ErrorCode::NotFound, format!("{first:?} and {} more files are missing", others.len())))
            }
        }
    }
}

fn missing(key: &str) -> Error {
    Error::new(ErrorCode::NotFound, format!("{key:?} is missing"))
}

/// Returns the error for a file that is damaged or beyond a limit.
fn unreadable(key: &str, error: &plinth_tables::Error) -> Error {
    Error::new(ErrorCode::Invalid, format!("{key:?} can't be read. {}", error.to_string().trim_end_matches('.')))
}

/// Parts the errors that are about one table from those that end a command: the endpoint does not answer, or not as it should.
pub(super) fn of_one_table<T>(result: Result<T, Error>) -> Result<Result<T, Error>, Error> {
    match result {
        Err(error) if matches!(error.code, ErrorCode::Unreachable | ErrorCode::UnexpectedAnswer) => Err(error),
        other => Ok(other),
    }
}

/// Fails unless metadata is that of the table which the index names.
pub(super) fn require_same_table(entry: &Entry, head: &Head) -> Result<(), Error> {
    if head.metadata.uuid().eq_ignore_ascii_case(&entry.uuid) {
        return Ok(());
    }
    Err(Error::new(ErrorCode::Invalid, "the pointer leads to another table that has had this location"))
}

impl Warehouse {
    /// Reads the pointer and the metadata of a location: the current ones, or those among `files`.
    pub async fn head(&self, kind: Kind, location: &Location, files: Option<&Files>) -> Result<Head, Error> {
        let read = async |key: &str, bytes_max| {
            let stored = files.map(|files| files.get(key).ok_or_else(|| missing(key))).transpose()?;
            self.read(key, stored, bytes_max).await
        };
        let key = location.pointer_key();
        let pointer =
            Pointer::parse(&read(&key, POINTER_BYTES_MAX).await?).map_err(|error| unreadable(&key, &error))?;
        let key = location.file_key(&pointer);
        let document = read(&key, METADATA_BYTES_MAX).await?;
        Ok(Head { pointer, metadata: Metadata::parse(kind, &document).map_err(|error| unreadable(&key, &error))? })
    }

    /// Reads all manifests that some metadata reaches, as `files` has them.
    pub async fn inspect(&self, location: &Location, head: Head, files: Files) -> Result<Inspected, Error> {
        let references = References::of(&head.metadata, location, &head.pointer);
        let mut references = references.map_err(|error| unreadable(&location.file_key(&head.pointer), &error))?;
        let mut count = 0;
        loop {
            let mut batch: Vec<(_, &Stored)> = Vec::new();
            while batch.len() < READS_AT_A_TIME && batch.iter().map(|it| it.1.bytes).sum::<u64>() < READ_BYTES_AT_A_TIME
            {
                let Some(wanted) = references.poll_read() else { break };
                let stored = files.get(&wanted.key).ok_or_else(|| missing(&wanted.key))?;
                batch.push((wanted, stored));
            }
            if batch.is_empty() {
                return Ok(Inspected { head, files, references });
            }
            let reads = batch.iter().map(|(wanted, stored)| self.read(&wanted.key, Some(stored), AVRO_BYTES_MAX));
            for ((wanted, _), content) in batch.iter().zip(try_join_all(reads).await?) {
                references.handle_file(wanted, &content).map_err(|error| unreadable(&wanted.key, &error))?;
                count += 1;
                self.progress(|| format!("{count} manifests read in {:?}", location.prefix()));
            }
        }
    }

    /// Passes each file that any version of a manifest or a manifest list in a folder names to `visit`, with that one's key. It
    /// does not matter whether the table still uses them. Returns how many were read. Fails if a metadata file names a
    /// manifest list outside the folder.
    pub async fn visit_all_manifests(
        &self,
        folder: &str,
        versions: &[Version],
        mut visit: impl FnMut(&str, NamedFile),
    ) -> Result<u64, Error> {
        let is_manifest = |key: &str| key.ends_with(".avro") && !key[folder.len()..].starts_with(TABLE_FOLDERS[0]);
        let location = Location::try_from(folder.trim_end_matches('/').to_owned()).ok();
        for Version { key, stored, .. } in versions.iter().filter(|it| it.stored.is_some()) {
            // An earlier state of the table may have had its manifests elsewhere.
            if let Some(location) = location.as_ref().filter(|_| key.ends_with(".metadata.json")) {
                let metadata =
                    Metadata::parse(Kind::Table, &self.read(key, stored.as_ref(), METADATA_BYTES_MAX).await?);
                let checked = metadata.and_then(|it| References::of(&it, location, &Pointer::after(None, 0)));
                checked.map_err(|error| unreadable(key, &error))?;
                self.progress(|| format!("reading the metadata files in {folder:?}"));
            }
        }
        let mut count = 0;
        for Version { key, stored, .. } in versions.iter().filter(|it| it.stored.is_some() && is_manifest(&it.key)) {
            let read = named_files(&self.read(key, stored.as_ref(), AVRO_BYTES_MAX).await?, |file| {
                visit(key, file);
                Ok(())
            });
            read.map_err(|error| unreadable(key, &error))?;
            count += 1;
            self.progress(|| format!("{count} manifests read in {folder:?}"));
        }
        Ok(count)
    }

    /// Reads all tables of an index, to find those that use data files outside their locations.
    pub async fn borrowers(&self, index: &Index) -> Result<Borrowers, Error> {
        let mut all = Borrowers::default();
        for (name, entry) in index.named().filter(|(_, entry)| entry.kind == Kind::Table) {
            match of_one_table(self.inspect_now(entry.kind, &entry.location, |_| Ok(())).await)? {
                Ok(table) if table.references.outside() > 0 => all.known.push((name, table.references)),
                Ok(_) => {}
                // It may have been purged since the index was read.
                Err(_) if self.index().await.is_ok_and(|now| now.named().all(|(_, it)| it.uuid != entry.uuid)) => {}
                Err(error) => all.unreadable.push((name, error)),
            }
        }
        Ok(all)
    }

    /// Inspects a table as it is now, after `adjust` has changed its metadata in memory.
    ///
    /// The pointer is read before the listing, which therefore has every file that the metadata names, unless somebody has expired
    /// a snapshot in between.
    pub async fn inspect_now(
        &self,
        kind: Kind,
        location: &Location,
        mut adjust: impl FnMut(&mut Head) -> Result<(), Error>,
    ) -> Result<Inspected, Error> {
        let mut tries = 0;
        loop {
            tries += 1;
            let attempt = async {
                let mut head = self.head(kind, location, None).await?;
                adjust(&mut head)?;
                self.inspect(location, head, self.files(&location.prefix()).await?).await
            };
            let pointer_key = location.pointer_key();
            let before = self.read(&pointer_key, None, POINTER_BYTES_MAX).await?;
            let inspected = attempt.await;
            let lacks_files = match &inspected {
                Ok(inspected) => !inspected.missing(location).is_empty(),
                Err(error) => error.code == ErrorCode::NotFound,
            };
            if !lacks_files || tries == TRIES_MAX || self.read(&pointer_key, None, POINTER_BYTES_MAX).await? == before {
                return inspected;
            }
        }
    }
}
