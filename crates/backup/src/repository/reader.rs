//! Reads the blobs of a backup. A large blob is read by its range. Where small blobs are requested close together, a
//! whole window of their pack is read, and the next window is read ahead.

use super::blob_table::{Found, Table};
use super::chain::BackupId;
use super::error::{RepositoryError, Result};
use super::handle::{Repository, TRIES_MAX, contended, held};
use super::manifest::Manifest;
use super::pack::{BlobKey, PACKS, Pack, PackId, blob_text, id_of, key_of};
use super::target::Listing;
use crate::contents::{BlobId, KekName};
use bytes::Bytes;
use plinth_iam::kms::SecretKey;
use plinth_protocol::keys::encryption::KekScope;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use tokio::sync::OnceCell;

/// A window holds the small blobs that begin in so many bytes of a pack.
const WINDOW_BYTES: u32 = 1 << 20;
/// A blob of so many bytes is worth a request of its own.
const LARGE_BYTES: u32 = 128 << 10;
/// Windows that a reader keeps.
const WINDOWS_MAX: usize = 64;
/// A window is read if so many of the last `MISSES_MAX` single reads were in it: random reads stay single.
const MISSES_CLOSE: usize = 3;
const MISSES_MAX: usize = 24;

type WindowId = (PackId, u32);

struct Window {
    id: WindowId,
    range: Range<u64>,
    bytes: OnceCell<Bytes>,
}

impl Window {
    fn of(pack: &Pack, number: u32) -> Result<Option<Arc<Window>>> {
        let slots = pack.slots()?;
        let within = slots.iter().filter(|slot| slot.offset / WINDOW_BYTES == number);
        let small = within.filter(|slot| slot.stored_bytes < LARGE_BYTES).map(|slot| slot.range());
        let range = small.reduce(|first, last| first.start..last.end);
        Ok(range.map(|range| Arc::new(Window { id: (pack.id, number), range, bytes: OnceCell::new() })))
    }

    async fn bytes(&self, repository: &Repository, pack: &Pack) -> Result<&Bytes> {
        self.bytes.get_or_try_init(|| repository.target().read(&pack.file, self.range.clone())).await
    }
}

#[derive(Default)]
struct Windows {
    /// The one that was used last is at the back.
    kept: VecDeque<Arc<Window>>,
    misses: VecDeque<WindowId>,
}

impl Windows {
    fn add(&mut self, window: Arc<Window>) -> Arc<Window> {
        if self.kept.len() == WINDOWS_MAX {
            self.kept.pop_front();
        }
        self.kept.push_back(window.clone());
        window
    }

    /// Returns the window that a small blob is to be read from, and one that is to be read ahead.
    fn handle_read(&mut self, pack: &Pack, offset: u32) -> Result<[Option<Arc<Window>>; 2]> {
        let (id, number) = ((pack.id, offset / WINDOW_BYTES), offset / WINDOW_BYTES);
        let kept = self.kept.iter().rposition(|window| window.id == id).and_then(|at| self.kept.remove(at));
        if kept.is_none() && self.misses.iter().filter(|miss| **miss == id).count() < MISSES_CLOSE {
            self.misses.truncate(MISSES_MAX - 1);
            self.misses.push_front(id);
            return Ok([None, None]);
        }
        let window = if kept.is_some() { kept } else { Window::of(pack, number)? }.map(|window| self.add(window));
        // Only a reader that came from the window before, or began here, is likely to go on.
        let has = |number: u32| self.kept.iter().any(|window| window.id == (pack.id, number));
        let goes_on = (number == 0 || has(number - 1)) && !has(number + 1);
        let has_more = pack.last_offset / WINDOW_BYTES > number;
        let ahead = if goes_on && has_more { Window::of(pack, number + 1)? } else { None };
        Ok([window, ahead.map(|ahead| self.add(ahead))])
    }
}

/// Reads one backup. Tasks may share it, and should: it keeps at most 72 MiB of windows.
pub struct Reader {
    repository: Repository,
    id: BackupId,
    forgotten: Vec<KekScope>,
    table: Mutex<Arc<Table>>,
    windows: Mutex<Windows>,
}

impl Repository {
    /// Opens a backup. It fails unless all its packs are there, and their indexes give its Merkle root.
    pub async fn reader(&self, manifest: &Manifest) -> Result<Reader> {
        self.reader_of(manifest.id).await
    }

    /// Lists the packs of a backup, and those whose indexes this process keeps. So the memory of a restore does not
    /// depend on the other packs, however many there are.
    async fn listing_for(&self, manifest: &Manifest) -> Result<Listing> {
        let is_wanted = |id: PackId| manifest.selection.0.contains_key(&id) || self.has_read_pack(&id);
        self.target().listing_of(PACKS, |name| id_of(name).is_some_and(is_wanted)).await
    }

    pub(super) async fn reader_of(&self, id: BackupId) -> Result<Reader> {
        self.reader_in(id, false).await
    }

    /// As [`Repository::reader_of`]. With `keeps_listing`, it uses the kept listing of packs.
    pub(super) async fn reader_in(&self, id: BackupId, keeps_listing: bool) -> Result<Reader> {
        for _ in 0..TRIES_MAX {
            let chain = self.chain().await?;
            let table = async {
                let (manifest, _) = self.one_manifest(chain.state.backup(id)?).await?;
                let listing = match keeps_listing {
                    true => self.kept_listing(&chain).await?,
                    false => Arc::new(self.listing_for(&manifest).await?),
                };
                self.table(&listing, &manifest).await
            };
            let table = match table.await {
                Err(error) if error.is_missing() && self.has_moved(&chain).await? => continue,
                other => Mutex::new(Arc::new(self.noting_damage(other)?)),
            };
            let (repository, forgotten) = (self.clone(), chain.state.forgotten);
            return Ok(Reader { repository, id, forgotten, table, windows: Mutex::default() });
        }
        Err(contended())
    }
}

impl Reader {
    pub(super) fn table(&self) -> Arc<Table> {
        held(&self.table).clone()
    }

    /// Returns whether the backup has a blob.
    pub fn has(&self, id: BlobId) -> Result<bool> {
        Ok(self.table().find(&key_of(id))?.is_some())
    }

    /// Returns exactly the bytes of a blob, or an error.
    pub async fn get(&self, id: BlobId) -> Result<Bytes> {
        self.get_key(&key_of(id)).await
    }

    /// Returns a KEK version; `Forgotten` if the backup agent has destroyed it.
    pub async fn kek(&self, name: KekName) -> Result<SecretKey> {
        Ok(self.repository.kek(&self.forgotten, name).await?.key)
    }

    pub(super) async fn get_key(&self, key: &BlobKey) -> Result<Bytes> {
        let table = self.table();
        match self.read(&table, key).await {
            Err(error) if error.is_missing() => {
                // A prune may have moved the blob.
                if Arc::ptr_eq(&table, &self.table()) {
                    let moved = self.repository.reader_of(self.id).await?.table();
                    *held(&self.table) = moved;
                }
                self.read(&self.table(), key).await
            }
            other => self.repository.noting_damage(other),
        }
    }

    async fn read(&self, table: &Table, key: &BlobKey) -> Result<Bytes> {
        let absent = || RepositoryError::NotFound(format!("the backup {} has no {}", self.id, blob_text(key)));
        let Found { pack, slot, .. } = table.find(key)?.ok_or_else(absent)?;
        let [window, ahead] = match slot.stored_bytes < LARGE_BYTES {
            true => held(&self.windows).handle_read(pack, slot.offset)?,
            false => [None, None],
        };
        if let Some(ahead) = ahead {
            let (repository, pack) = (self.repository.clone(), pack.clone());
            // Whoever needs the window reads it again if this fails.
            tokio::spawn(async move { ahead.bytes(&repository, &pack).await.map(drop) });
        }
        let stored = match window {
            Some(window) => {
                let start = (slot.range().start - window.range.start) as usize;
                let bytes = window.bytes(&self.repository, pack).await;
                bytes.map(|bytes| bytes[start..][..slot.stored_bytes as usize].to_vec())
            }
            None => self.repository.target().read(&pack.file, slot.range()).await.map(Into::into),
        };
        pack.open(&slot, self.repository.of_pack(&pack.id, stored)?)
    }
}
