//! Writes a backup: collects blobs into packs, uploads several packs at once, and publishes them with a commit.

use super::blob_table::{Found, Table};
use super::chain::{BackupId, Chain, State, Step, Summary};
use super::error::{RepositoryError, Result, judged};
use super::handle::{Repository, TRIES_MAX, contended, held};
use super::keks::{KekOwner, prefix_of};
use super::key_set::KeySet;
use super::keys::SEAL_BYTES;
use super::limits::{CONDEMNED_ID_BYTES, Limit, Room, Space};
use super::manifest::{self, Manifest};
use super::pack::{
    self, BLOB_BYTES_MAX, BlobKey, OpenPack, Pack, SLOT_BYTES, SLOTS_MAX, Slot, blob_text, is_content, key_of,
};
use super::target::{Listing, Stored};
use crate::contents::{BlobId, Contents, KekName, StripeName};
use bytes::Bytes;
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::{draw, sha256};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::wire::Wire;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// The open pack and those being uploaded share a budget of memory: this many packs, but at least these bytes. A blob
/// counts with at most half of the budget, so it always fits beside the open pack.
const BUDGET_PACKS: usize = 4;
const BUDGET_BYTES_MIN: usize = 96 << 20;
/// The last blob of a pack may take it past its size by one part in so many.
const PACK_SLACK_PARTS: usize = 64;

/// What a writer has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Written {
    /// Blobs that the repository did not have.
    pub blobs: u64,
    /// Their bytes, before compression.
    pub bytes: u64,
    /// Bytes of the packs that are durable, and of the manifest.
    pub stored_bytes: u64,
}

/// The blobs of a backup.
struct Wanted {
    /// A bit for each blob that the repository had at the start, by its position.
    kept: Vec<u8>,
    /// Those that it did not have.
    added: KeySet,
}

impl Wanted {
    fn keep(&mut self, position: u64) {
        self.kept[position as usize / 8] |= 1 << (position % 8);
    }

    fn keeps(&self, position: u64) -> bool {
        self.kept[position as usize / 8] >> (position % 8) & 1 == 1
    }

    fn count(&self) -> u64 {
        self.added.count() + self.kept.iter().map(|bits| u64::from(bits.count_ones())).sum::<u64>()
    }
}

#[derive(Default)]
struct Work {
    keks: BTreeMap<KekName, SecretKey>,
    /// The owner that each scope was first stored with.
    owners: BTreeMap<KekScope, KekOwner>,
    /// The repository's packs: those that were listed at the start, and those that this writer has begun.
    packs: u64,
    /// The bytes that it may still add, if they are limited.
    left_bytes: Option<u64>,
    open: OpenPack,
    /// The budget that the open pack holds.
    permit: Option<OwnedSemaphorePermit>,
    uploads: JoinSet<Result<u64>>,
    /// Once a pack is lost, nothing succeeds any more.
    failure: Option<RepositoryError>,
    written: Written,
}

impl Work {
    fn handle_upload(&mut self, ended: Result<Result<u64>, tokio::task::JoinError>) {
        match ended.unwrap_or_else(|error| Err(RepositoryError::Unavailable(error.to_string()))) {
            Ok(bytes) => self.written.stored_bytes += bytes,
            Err(error) => self.failure = self.failure.take().or(Some(error)),
        }
    }

    /// Counts the bytes of a blob, or refuses it. The writer must then never commit, because the blob is wanted.
    fn take_space(&mut self, bytes: usize) -> Result<()> {
        match self.left_bytes.map(|left| left.checked_sub(bytes as u64)) {
            Some(None) => self.failure = Some(RepositoryError::Full(Limit::Space)),
            left => self.left_bytes = left.flatten(),
        }
        self.check()
    }

    fn check(&mut self) -> Result<()> {
        while let Some(ended) = self.uploads.try_join_next() {
            self.handle_upload(ended);
        }
        self.failure.clone().map_or(Ok(()), Err)
    }
}

/// Makes one backup. It holds exactly the blobs that are put, kept or inherited, and those that its contents name.
///
/// Tasks may share a writer. If it is dropped or its process is killed, the next writer has the packs that were complete.
pub struct Writer {
    repository: Repository,
    parent: Option<BackupId>,
    /// Whether it uses the repository's kept listing of packs.
    keeps_listing: bool,
    /// What the repository had at the start.
    found: Table,
    wanted: Mutex<Wanted>,
    forgotten: Vec<KekScope>,
    /// The number of packs from which no further one is begun.
    packs_max: u64,
    budget_bytes: usize,
    budget: Arc<Semaphore>,
    work: Mutex<Work>,
}

impl Repository {
    /// Begins a backup. The parent is only recorded, unless [`Writer::inherit`] is called.
    pub async fn writer(&self, parent: Option<&Manifest>) -> Result<Writer> {
        self.writer_for(&self.state().await?, parent.map(|parent| parent.id)).await
    }

    /// As [`Repository::writer`], but it lists the packs only if it has to. One such writer works at a time.
    pub(crate) async fn writer_keeping_listing(&self, parent: Option<&Manifest>) -> Result<Writer> {
        let chain = self.chain().await?;
        let listing = self.kept_listing(&chain).await?;
        let writer = self.writer_in(&listing, &chain.state, parent.map(|parent| parent.id)).await?;
        Ok(Writer { keeps_listing: true, ..writer })
    }

    pub(super) async fn writer_for(&self, state: &State, parent: Option<BackupId>) -> Result<Writer> {
        self.writer_in(&self.pack_listing().await?, state, parent).await
    }

    async fn writer_in(&self, listing: &Listing, state: &State, parent: Option<BackupId>) -> Result<Writer> {
        let (usable, packs) = self.usable_in(listing, state).await?;
        let found = Table::new(usable, None, self.index_folder())?;
        let wanted = Mutex::new(Wanted { kept: vec![0; found.count.div_ceil(8) as usize], added: self.key_set() });
        let left_bytes = self.target().room().await?.map(Room::bytes_for_backups);
        let mut work = Work { packs, left_bytes, ..Work::default() };
        for (name, kek) in self.keks(&state.condemned_keks).await? {
            work.keks.insert(name, kek.key);
            work.owners.entry(name.scope).or_insert(kek.owner);
        }
        let budget_bytes = BUDGET_BYTES_MIN.max(BUDGET_PACKS * self.pack_bytes());
        Ok(Writer {
            repository: self.clone(),
            parent,
            keeps_listing: false,
            found,
            wanted,
            forgotten: state.forgotten.clone(),
            packs_max: self.0.options.limits.packs_max,
            budget_bytes,
            budget: Arc::new(Semaphore::new(budget_bytes)),
            work: Mutex::new(work),
        })
    }

    /// Returns a writer for the packs that a prune rewrites. It has no limit, because a full repository must be able to shrink.
    pub(super) async fn repacking_writer(&self, state: &State) -> Result<Writer> {
        let writer = self.writer_for(state, None).await?;
        held(&writer.work).left_bytes = None;
        Ok(Writer { packs_max: u64::MAX, ..writer })
    }

    /// Returns an empty set for as many blobs as the repository may have.
    pub(crate) fn key_set(&self) -> KeySet {
        KeySet::new(self.index_folder())
    }

    /// Writes a manifest for the link with a number, and returns its size too. Fails with `Full` if it is too large.
    pub(super) async fn write_manifest(
        &self,
        link: u64,
        manifest: &Manifest,
        lock_ms: Option<u64>,
    ) -> Result<(Summary, u64)> {
        let name = manifest::name_of(link, draw());
        let file = manifest.encode(&self.0.keys, &name);
        let bytes_max = self.0.options.limits.manifest_bytes_max;
        if file.len() as u64 > bytes_max {
            return Err(RepositoryError::Full(Limit::ManifestBytes(bytes_max)));
        }
        let written = (manifest.summary(name.clone(), &file, lock_ms), file.len() as u64);
        self.target().create_small(&name, file, lock_ms.filter(|until_ms| *until_ms > self.now_ms())).await?;
        Ok(written)
    }
}

impl Writer {
    /// Returns whether a blob need not be put. It belongs to the backup only once it is kept.
    pub fn has(&self, id: BlobId) -> Result<bool> {
        let key = key_of(id);
        Ok(self.found.find(&key)?.is_some() || held(&self.wanted).added.contains(&key)?)
    }

    /// As [`Repository::key_set`].
    pub(crate) fn key_set(&self) -> KeySet {
        self.repository.key_set()
    }

    /// Returns the size at which packs are closed.
    pub(crate) fn pack_bytes(&self) -> usize {
        self.repository.pack_bytes()
    }

    /// Returns whether the repository had any blob when this writer began.
    pub(crate) fn has_found_any(&self) -> bool {
        self.found.count > 0
    }

    /// Returns the SHA-256 of a blob that the repository had when this writer began.
    pub(crate) fn found_hash(&self, id: BlobId) -> Result<Option<[u8; 32]>> {
        Ok(self.found.find(&key_of(id))?.map(|found| found.slot.hash))
    }

    /// Reads the rows or changes with this SHA-256, if the repository had them when this writer began.
    ///
    /// If their pack is damaged, it goes into quarantine, and this fails: the next writer stores them again.
    pub(crate) async fn found_content(&self, hash: &[u8; 32]) -> Result<Option<(BlobId, Bytes)>> {
        let id = BlobId::Content(self.repository.0.keys.content_id(hash));
        let Some(Found { pack, slot, .. }) = self.found.find(&key_of(id))? else { return Ok(None) };
        let stored = self.repository.target().read(&pack.file, slot.range()).await;
        match stored.and_then(|stored| pack.open(&slot, stored.into())) {
            // A prune may have moved it.
            Err(error) if error.is_missing() => Ok(None),
            Err(RepositoryError::Damaged(problem)) => {
                self.repository.quarantine(std::slice::from_ref(&problem)).await?;
                Err(RepositoryError::Conflict(format!("{problem}. It is in quarantine now: run the backup again")))
            }
            other => other.map(|bytes| Some((id, bytes))),
        }
    }

    /// Makes a blob that is there already part of this backup too.
    pub fn keep(&self, id: BlobId) -> Result<()> {
        let key = key_of(id);
        if self.keep_key(&key)? {
            Ok(())
        } else {
            Err(RepositoryError::NotFound(format!("there is no {}", blob_text(&key))))
        }
    }

    fn keep_key(&self, key: &BlobKey) -> Result<bool> {
        let Some(found) = self.found.find(key)? else { return held(&self.wanted).added.contains(key) };
        held(&self.wanted).keep(found.position);
        Ok(true)
    }

    /// Keeps those of another pack's blobs that are there already, and returns the others.
    pub(super) fn keep_or_lack(&self, slots: Vec<Slot>) -> Result<Vec<Slot>> {
        slots
            .into_iter()
            .filter_map(|slot| self.keep_key(&slot.key).map(|is_kept| (!is_kept).then_some(slot)).transpose())
            .collect()
    }

    /// Keeps all blobs of the parent. Returns false, and keeps none, if it is gone or lacks one: the backup must be a full one.
    pub async fn inherit(&self) -> Result<bool> {
        let Some(parent) = self.parent else { return Ok(false) };
        self.keep_all_of(parent).await
    }

    /// As [`Writer::inherit`], for any backup.
    pub(super) async fn keep_all_of(&self, backup: BackupId) -> Result<bool> {
        let reader = match self.repository.reader_in(backup, self.keeps_listing).await {
            Err(RepositoryError::NotFound(_) | RepositoryError::Damaged(_)) => return Ok(false),
            other => other?,
        };
        let (table, mut find, mut wanted) = (reader.table(), self.found.finder(), held(&self.wanted));
        let before = wanted.kept.clone();
        for blob in table.blobs() {
            let Some(position) = find(&blob?.slot.key)? else {
                wanted.kept = before;
                return Ok(false);
            };
            wanted.keep(position);
        }
        Ok(true)
    }

    /// Adds rows or changes, compressed. Bytes that the repository has are not written again.
    pub async fn put_content(&self, bytes: Bytes) -> Result<BlobId> {
        let hash = sha256(&bytes);
        let id = BlobId::Content(self.repository.0.keys.content_id(&hash));
        self.put(key_of(id), hash, &bytes).await.map(|()| id)
    }

    /// Adds a stripe. If the repository has it, that one is kept: a stripe never changes.
    pub async fn put_stripe(&self, name: StripeName, bytes: Bytes) -> Result<()> {
        self.put(key_of(BlobId::Stripe(name)), sha256(&bytes), &bytes).await
    }

    pub(super) async fn put(&self, key: BlobKey, hash: [u8; 32], plain: &[u8]) -> Result<()> {
        if plain.len() > BLOB_BYTES_MAX {
            return Err(RepositoryError::Invalid(format!("{} has more than {BLOB_BYTES_MAX} bytes", blob_text(&key))));
        }
        if self.keep_key(&key)? {
            return Ok(());
        }
        // Stripes are sealed or compressed already.
        let frame = is_content(&key).then(|| zstd::bulk::compress(plain, 1).expect("the level exists"));
        let stored = frame.as_deref().filter(|frame| frame.len() < plain.len()).unwrap_or(plain);
        let share = (stored.len() + SEAL_BYTES + SLOT_BYTES + size_of::<Slot>()).min(self.budget_bytes / 2) as u32;
        let permit = self.budget.clone().acquire_many_owned(share).await.expect("the budget is never closed");
        let pack_bytes = self.pack_bytes();
        let mut work = held(&self.work);
        work.check()?;
        if !held(&self.wanted).added.insert(&key)? {
            return Ok(());
        }
        work.take_space(stored.len() + SEAL_BYTES + SLOT_BYTES)?;
        // A stripe is a little larger than its data. Without the slack, two stripes of 8 MiB would not share a pack of 16 MiB.
        let bytes_max = pack_bytes + pack_bytes / PACK_SLACK_PARTS;
        if work.open.bytes.len() + stored.len() > bytes_max || work.open.slots.len() == SLOTS_MAX {
            self.close_pack(&mut work);
        }
        if work.open.slots.is_empty() {
            self.count_new_pack(&mut work)?;
            // With room for an index. Pages that are not touched cost nothing.
            work.open.bytes.reserve(pack_bytes.max(stored.len()) + pack_bytes / 8);
        }
        work.open.add(key, hash, stored, plain.len());
        match &mut work.permit {
            Some(others) => others.merge(permit),
            none => *none = Some(permit),
        }
        work.written.blobs += 1;
        work.written.bytes += plain.len() as u64;
        if work.open.bytes.len() >= pack_bytes {
            self.close_pack(&mut work);
        }
        Ok(())
    }

    /// Counts a pack that is about to be begun, or refuses it if the repository is full.
    fn count_new_pack(&self, work: &mut Work) -> Result<()> {
        if work.packs >= self.packs_max {
            self.repository.note_fullness(work.packs, 0, 0, None);
            // The blob is wanted and will not be stored, so this writer must never commit.
            work.failure = Some(RepositoryError::Full(Limit::Packs(self.packs_max)));
            return work.check();
        }
        work.packs += 1;
        Ok(())
    }

    fn close_pack(&self, work: &mut Work) {
        let Some(permit) = work.permit.take() else { return };
        let (open, repository) = (std::mem::take(&mut work.open), self.repository.clone());
        work.uploads.spawn(async move {
            let id = draw();
            let file = open.close(&repository.0.keys, &id, repository.now_ms());
            let bytes = file.len() as u64;
            // If the name is taken, an earlier try has succeeded. The commit reads the index back.
            repository.target().create(&pack::name_of(&id), file.into(), repository.lock_ms()).await?;
            repository.note_written(id);
            drop(permit);
            Ok(bytes)
        });
    }

    /// Returns whether the repository has destroyed all versions of this KEK, and takes none.
    pub fn has_forgotten(&self, name: KekName) -> bool {
        self.forgotten.contains(&name.scope)
    }

    /// Returns whether a KEK version need not be put: the repository has it, or has destroyed it.
    pub fn has_kek(&self, name: KekName) -> bool {
        self.forgotten.contains(&name.scope) || held(&self.work).keks.contains_key(&name)
    }

    /// Returns a KEK version that the repository has.
    pub(crate) fn kek(&self, name: KekName) -> Option<SecretKey> {
        held(&self.work).keks.get(&name).cloned()
    }

    /// Stores a KEK version, unless it is there or has been destroyed. Another key under a known name is refused.
    ///
    /// A scope keeps its first owner: by naming another, a hostile source could aim `forget` at it.
    pub async fn put_kek(&self, name: KekName, owner: &KekOwner, key: &SecretKey) -> Result<()> {
        let is_same = held(&self.work).keks.get(&name).map(|known| known.expose() == key.expose());
        match is_same {
            _ if self.forgotten.contains(&name.scope) => Ok(()),
            Some(true) => Ok(()),
            Some(false) => Err(RepositoryError::Conflict(format!(
                "{}* holds another key than the cluster has now: one of them is forged. Back up into a new repository",
                prefix_of(name)
            ))),
            None => {
                let owner = held(&self.work).owners.entry(name.scope).or_insert_with(|| owner.clone()).clone();
                self.repository.write_kek(name, &owner, key).await?;
                held(&self.work).keks.insert(name, key.clone());
                Ok(())
            }
        }
    }

    /// Returns what has been done so far.
    pub fn written(&self) -> Written {
        held(&self.work).written
    }

    /// Makes durable all that has been put. It is no backup yet.
    pub async fn flush(&self) -> Result<()> {
        self.close_pack(&mut held(&self.work));
        while let Some(ended) = std::future::poll_fn(|context| held(&self.work).uploads.poll_join_next(context)).await {
            held(&self.work).handle_upload(ended);
        }
        held(&self.work).check()
    }

    /// Publishes the backup, once all that it needs is durable and locked. Committing the same again adds nothing.
    ///
    /// It fails with `Conflict` if a prune has meanwhile removed a blob that no backup needed; the next writer puts it again.
    pub async fn commit(&self, contents: Contents) -> Result<Manifest> {
        self.publish(contents, None).await
    }

    /// As [`Writer::commit`]; a copy keeps the time of its original, and must have its root.
    pub(super) async fn publish(&self, contents: Contents, original: Option<&Manifest>) -> Result<Manifest> {
        for id in contents.groups.iter().flat_map(|group| group.rows.iter().chain(&group.changes)) {
            self.keep(*id)?;
        }
        self.flush().await?;
        let repository = &self.repository;
        if original.is_none() {
            repository.admit(contents.cluster).await?;
        }
        for _ in 0..TRIES_MAX {
            let chain = repository.chain().await?;
            if original.is_none() {
                chain.state.check_source(contents.cluster)?;
            }
            let published = match self.try_publish(&chain, &contents, original).await {
                Err(RepositoryError::Conflict(_) | RepositoryError::Damaged(_))
                    if repository.has_moved(&chain).await? =>
                {
                    None
                }
                other => other?,
            };
            if let Some(manifest) = published {
                // `forget` may have missed a file that was on its way.
                let late: Vec<_> =
                    chain.state.forgotten.iter().filter(|scope| !self.forgotten.contains(scope)).copied().collect();
                repository.destroy_keks(&late).await?;
                return Ok(manifest);
            }
        }
        Err(contended())
    }

    /// Returns the manifest as it would be after this chain, and the files that it needs.
    async fn assemble(
        &self,
        chain: &Chain,
        packs: Vec<Arc<Pack>>,
        contents: &Contents,
    ) -> Result<(Manifest, Vec<Stored>)> {
        let repository = &self.repository;
        let table = {
            let (wanted, mut find) = (held(&self.wanted), self.found.finder());
            let is_wanted = |key: &BlobKey| {
                find(key)?.map_or_else(|| wanted.added.contains(key), |position| Ok(wanted.keeps(position)))
            };
            let table = Table::filtered(packs, None, repository.index_folder(), is_wanted)?;
            let lost = wanted.count() - table.count;
            if lost > 0 {
                let text = format!("{lost} blobs of this backup were pruned or damaged meanwhile; run it again");
                return Err(RepositoryError::Conflict(text));
            }
            table
        };
        let (root, selection) = (table.root()?, table.selection()?);
        let used = table.packs.iter().filter(|pack| selection.0.contains_key(&pack.id));
        let mut files: Vec<Stored> = used.map(|pack| pack.file.clone()).collect();
        files.extend(chain.links.iter().map(|link| link.file.clone()));
        let keks = repository.keks(&chain.state.condemned_keks).await?;
        for name in contents.keks.iter().filter(|name| !chain.state.forgotten.contains(&name.scope)) {
            let absent = || match self.has_kek(*name) {
                true => RepositoryError::Conflict(format!(
                    "{}* was purged or damaged during this backup; run it again",
                    prefix_of(*name)
                )),
                false => RepositoryError::NotFound(format!("there is no {}*", prefix_of(*name))),
            };
            files.push(keks.get(name).ok_or_else(absent)?.file.clone());
        }
        let after_ms = chain.state.backups.last().map_or(0, |newest| newest.created_ms + 1);
        let manifest = Manifest {
            id: manifest::id_of(&root, contents),
            parent: self.parent,
            root,
            created_ms: repository.now_ms().max(after_ms),
            blobs: table.count,
            bytes: table.plain_bytes,
            contents: contents.clone(),
            selection,
        };
        Ok((manifest, files))
    }

    async fn try_publish(
        &self,
        chain: &Chain,
        contents: &Contents,
        original: Option<&Manifest>,
    ) -> Result<Option<Manifest>> {
        let repository = &self.repository;
        let listing = match self.keeps_listing {
            true => repository.kept_listing(chain).await?,
            false => Arc::new(repository.pack_listing().await?),
        };
        let (usable, packs) = repository.usable_in(&listing, &chain.state).await?;
        let used_bytes = usable.iter().map(|pack| pack.file.bytes).sum();
        let room = repository.target().room().await?;
        let space = room.map(|room| Space { used_bytes, left_bytes: room.bytes_for_backups() });
        let (mut manifest, files) = self.assemble(chain, usable, contents).await?;
        if let Some(original) = original {
            if original.root != manifest.root {
                let text = format!("the copy of {} would have another Merkle root", original.id);
                return Err(RepositoryError::Conflict(text));
            }
            manifest.created_ms = original.created_ms;
        }
        // The list shares a link with the condemned packs, which the next prune forgets.
        let list_bytes = (chain.state.backups.to_wire().len() + chain.state.condemned.to_wire().len()) as u64;
        let mut lock_ms = repository.lock_ms();
        if let Ok(known) = chain.state.backup(manifest.id) {
            manifest.created_ms = known.created_ms;
            if let Ok((same, file)) = judged(repository.one_manifest(known).await)? {
                manifest.parent = same.parent;
                let is_sound = chain.problems.is_empty() && !chain.state.refused.contains(&known.id);
                if same == manifest && known.lock_ms >= lock_ms && is_sound {
                    repository.note_fullness(packs, file.bytes, list_bytes, space);
                    return Ok(Some(manifest));
                }
            }
            lock_ms = lock_ms.max(known.lock_ms.filter(|until_ms| *until_ms > repository.now_ms()));
        }
        let list_bytes_max = repository.0.options.limits.list_bytes_max;
        if list_bytes >= list_bytes_max {
            repository.note_fullness(packs, 0, list_bytes, space);
            return Err(RepositoryError::Full(Limit::ListBytes(list_bytes_max)));
        }
        // Even a backup without new blobs must leave the room of a prune alone.
        if space.is_some_and(|space| space.left_bytes == 0) {
            repository.note_fullness(packs, 0, list_bytes, space);
            return Err(RepositoryError::Full(Limit::Space));
        }
        let written = repository.write_manifest(chain.next_number(), &manifest, lock_ms).await;
        if let Ok((_, bytes)) | Err(RepositoryError::Full(Limit::ManifestBytes(bytes))) = &written {
            repository.note_fullness(packs, *bytes, list_bytes, space);
        }
        let (summary, bytes) = written?;
        held(&self.work).written.stored_bytes += bytes;
        repository.hold_reserve(list_bytes + packs * CONDEMNED_ID_BYTES).await?;
        Ok(self.link(chain, summary, files).await?.then_some(manifest))
    }

    /// Locks the files of a backup, and adds it to the chain. Returns whether its link has won.
    async fn link(&self, chain: &Chain, summary: Summary, files: Vec<Stored>) -> Result<bool> {
        let repository = &self.repository;
        repository.lock(&[repository.one_manifest(&summary).await?.1], summary.lock_ms).await?;
        repository.lock(&files, summary.lock_ms).await?;
        repository.note_needed(files);
        let after = repository.append(chain, Step::Add(summary)).await?;
        Ok(after.inspect(|after| repository.note_published(chain, after)).is_some())
    }
}
