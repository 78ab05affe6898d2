//! Copying backups to another repository. Each blob is opened, checked and sealed again, so damage is not copied.

use super::chain::{BackupId, State};
use super::error::{Damage, Result};
use super::handle::Repository;
use super::manifest::Manifest;
use super::pack::{Pack, Slot};
use super::target::gather;
use super::writer::{Writer, Written};
use plinth_iam::secret::sha256;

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
            state.successor = state.successor.take().or_else(|| own.successor.clone());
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

    /// Reads a whole pack, and gives some of its blobs to a writer.
    pub(super) async fn move_blobs(&self, pack: &Pack, slots: &[Slot], writer: &Writer) -> Result<()> {
        let file = self.target().read(&pack.file, 0..pack.file.bytes).await?;
        for slot in slots {
            writer.put(slot.key, slot.hash, &pack.open_checked(slot, &file)?).await?;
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
