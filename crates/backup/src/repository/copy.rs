//! Copying backups to another repository. Each blob is opened, checked and sealed again, so damage is not copied.

use super::chain::{BackupId, State, Successor, Summary};
use super::error::{Damage, RepositoryError, Result};
use super::handle::Repository;
use super::manifest::Manifest;
use super::pack::{Pack, Slot};
use super::target::gather;
use super::writer::{Writer, Written};
use plinth_iam::secret::sha256;
use std::collections::{BTreeMap, BTreeSet};

/// Packs that are read at once.
const PACKS_AT_ONCE: usize = 3;

/// What a copy has done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copied {
    /// The backup as the other repository has it: with the same id and the same root.
    pub manifest: Manifest,
    /// What that one lacked.
    pub written: Written,
}

impl Repository {
    /// Copies what another repository lacks of a backup, or has in quarantine. Under another backup key,
    /// blobs keep their ids, which open nothing.
    ///
    /// It also learns of the successor, and destroys the KEKs that this one has destroyed.
    pub async fn copy(&self, id: BackupId, to: &Repository) -> Result<Copied> {
        let (manifest, reader, own) = (self.backup(id).await?, self.reader_of(id).await?, self.state().await?);
        let adopt = |state: &mut State| {
            state.check_cluster(manifest.contents.cluster)?;
            state.cluster = Some(manifest.contents.cluster);
            // A later backup shows that the source has lived on, so that restore was a rehearsal.
            let is_last = |successor: &Successor| state.backups.iter().all(|it| it.created_ms <= successor.time_ms);
            let learnt = own.successor.clone().filter(is_last);
            state.successor = state.successor.take().or(learnt);
            Ok(())
        };
        to.change(adopt).await?;
        if !own.forgotten.is_empty() {
            to.forget(&own.forgotten).await?;
        }
        let writer = to.writer_for(&to.state().await?, manifest.parent).await?;
        for name in &manifest.contents.keks {
            if !writer.has_kek(*name) {
                let kek = self.kek(&own.forgotten, *name).await?;
                writer.put_kek(*name, &kek.owner, &kek.key).await?;
            }
        }
        let table = reader.table();
        let selection = table.selection()?;
        let mut moves = Vec::new();
        for pack in &table.packs {
            let (writer, reader, selection) = (&writer, &reader, &selection);
            moves.push(async move {
                let lacking = writer.keep_or_lack(selection.slots(pack)?)?;
                if lacking.len() * 4 > pack.count {
                    match self.move_blobs(pack, &lacking, writer).await {
                        // The reader finds where a prune has moved them.
                        Err(error) if error.is_missing() => {}
                        other => return other,
                    }
                }
                for slot in &lacking {
                    put_checked(writer, pack, slot, &reader.get_key(&slot.key).await?).await?;
                }
                Ok(())
            });
        }
        gather(moves, PACKS_AT_ONCE).await?;
        let manifest = writer.publish(manifest.contents.clone(), Some(&manifest)).await?;
        Ok(Copied { manifest, written: writer.written() })
    }

    /// Points the damaged backups at sound packs that have their blobs, and returns those that are whole again.
    ///
    /// A copy brings only its own backups back, but the later ones share their packs.
    pub async fn mend(&self) -> Result<Vec<BackupId>> {
        let state = self.state().await?;
        let sound = BTreeSet::from_iter(self.undamaged(&state).await?.iter().map(|backup| backup.id));
        let mut mended = Vec::new();
        // By the start of their full backup: the newest sound backup so far, and whether one has stayed damaged since.
        let mut last_sound = BTreeMap::new();
        let mut hopeless = BTreeSet::new();
        for backup in &state.backups {
            if !sound.contains(&backup.id) {
                if hopeless.contains(&backup.earliest) {
                    continue;
                }
                match self.publish_again(backup, last_sound.get(&backup.earliest).copied()).await {
                    Ok(()) => mended.push(backup.id),
                    Err(RepositoryError::Damaged(problem)) if problem.file == backup.manifest => continue,
                    // Some of its blobs are nowhere, and the later backups of its chain need them too.
                    Err(RepositoryError::Damaged(_) | RepositoryError::NotFound(_) | RepositoryError::Conflict(_)) => {
                        hopeless.insert(backup.earliest);
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            hopeless.remove(&backup.earliest);
            last_sound.insert(backup.earliest, backup.id);
        }
        Ok(mended)
    }

    /// Gives a backup a manifest that names no pack in quarantine. It fails unless that has the same Merkle root.
    async fn publish_again(&self, backup: &Summary, earlier: Option<BackupId>) -> Result<()> {
        let (manifest, _) = self.one_manifest(backup).await?;
        let listing = self.pack_listing().await?;
        let packs = self.packs(&listing, manifest.selection.0.keys().copied().collect()).await?;
        let writer = self.writer_for(&self.state().await?, manifest.parent).await?;
        // Without its index, nothing says what a pack had. An incremental backup has all blobs of the earlier ones.
        if let Some(earlier) = earlier.filter(|_| packs.iter().any(Result::is_err)) {
            writer.keep_all_of(earlier).await?;
        }
        for pack in packs.iter().flatten() {
            let lacking = writer.keep_or_lack(manifest.selection.slots(pack)?)?;
            if !lacking.is_empty() {
                self.move_blobs(pack, &lacking, &writer).await?;
            }
        }
        writer.publish(manifest.contents.clone(), Some(&manifest)).await.map(drop)
    }

    /// Reads a whole pack, and gives some of its blobs to a writer.
    pub(super) async fn move_blobs(&self, pack: &Pack, slots: &[Slot], writer: &Writer) -> Result<()> {
        let file = match self.target().read(&pack.file, 0..pack.file.bytes).await {
            Err(error) if error.is_missing() => return Err(error),
            read => self.noting_damage(self.of_pack(&pack.id, read))?,
        };
        for slot in slots {
            writer.put(slot.key, slot.hash, &self.noting_damage(pack.open_checked(slot, &file))?).await?;
        }
        Ok(())
    }
}

async fn put_checked(writer: &Writer, pack: &Pack, slot: &Slot, blob: &[u8]) -> Result<()> {
    let (key, hash) = (slot.key, slot.hash);
    if sha256(blob) != hash {
        return Err(Damage::Corrupt("a blob has another hash").of(&pack.file.name));
    }
    writer.put(key, hash, blob).await
}
