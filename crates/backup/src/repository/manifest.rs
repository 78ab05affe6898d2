//! The manifest of a backup. `manifests/NUMBER-RANDOM` is a signed file with a `ManifestFile`; the number is that of the link
//! for which it was written.

use super::blob_table::Selection;
use super::chain::{BackupId, Summary};
use super::error::{Damage, Result};
use super::keys::{Keys, PublicKey, from_hex};
use super::signed::{self, NO_RECORD, SEAL_FAILS};
use super::target::{Listing, Stored, Target, first_sound};
use crate::contents::Contents;
use bytes::Bytes;
use plinth_iam::secret::sha256;
use plinth_protocol::record;
use plinth_protocol::wire::Wire;
use plinth_sigv4::hex;

pub(super) const MANIFESTS: &str = "manifests/";
/// Manifests that are in memory at once while all are gone through.
pub(super) const MANIFESTS_AT_ONCE: usize = 16;

record! {
    /// A manifest as it is signed.
    pub struct ManifestFile {
        1 => id: BackupId,
        2 => parent: Option<BackupId>,
        3 => root: [u8; 32],
        4 => created_ms: u64,
        5 => blobs: u64,
        6 => bytes: u64,
        /// A zstd frame of a `Sealed`, sealed with the number 0.
        7 => sealed: Bytes,
    }
}

record! {
    /// The part of a manifest that needs the backup key.
    pub struct Sealed {
        1 => contents: Contents,
        /// Each pack with a bit for each of its slots.
        2 => packs: Vec<([u8; 16], Bytes)>,
    }
}

/// A backup whose signature has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// Its name.
    pub id: BackupId,
    /// The backup that it was made after. It needs nothing of that one.
    pub parent: Option<BackupId>,
    /// The Merkle root of its blobs.
    pub root: [u8; 32],
    /// When it was made, by the backup agent's clock.
    pub created_ms: u64,
    /// How many blobs it has.
    pub blobs: u64,
    /// Their bytes, before compression.
    pub bytes: u64,
    /// What it restores.
    pub contents: Contents,
    pub(super) selection: Selection,
}

pub(super) fn id_of(root: &[u8; 32], contents: &Contents) -> BackupId {
    BackupId(*sha256(&[&root[..], &contents.to_wire()].concat()).first_chunk().expect("SHA-256 has 32 bytes"))
}

pub(super) fn name_of(link: u64, random: [u8; 16]) -> String {
    format!("{MANIFESTS}{link:016x}-{}", hex(&random))
}

pub(super) fn link_of(name: &str) -> Option<u64> {
    from_hex(name.strip_prefix(MANIFESTS)?.split_once('-')?.0).map(u64::from_be_bytes)
}

impl Manifest {
    /// Returns in how many packs its blobs lie.
    pub fn packs(&self) -> usize {
        self.selection.0.len()
    }

    pub(super) fn encode(&self, keys: &Keys, name: &str) -> Vec<u8> {
        let packs = self.selection.0.iter().map(|(pack, bits)| (*pack, bits.clone().into())).collect();
        let plain = Sealed { contents: self.contents.clone(), packs }.to_wire();
        let frame = zstd::bulk::compress(&plain, zstd::DEFAULT_COMPRESSION_LEVEL).expect("the level exists");
        let Manifest { id, parent, root, created_ms, blobs, bytes, .. } = *self;
        let sealed = keys.of_file(name).sealed(0, &[], &frame).into();
        signed::sign(
            keys,
            name,
            &ManifestFile { id, parent, root, created_ms, blobs, bytes, sealed },
            signed::format_of(self.contents.shards.is_some(), &self.contents.calendar),
        )
    }

    pub(super) fn open(keys: &Keys, name: &str, file: ManifestFile) -> Result<Manifest> {
        let ManifestFile { id, parent, root, created_ms, blobs, bytes, sealed } = file;
        let frame = keys.of_file(name).open(0, &[], sealed.into()).ok_or_else(|| SEAL_FAILS.of(name))?;
        let sealed = zstd::decode_all(&frame[..]).ok().and_then(|plain| Sealed::decode(&plain).ok());
        let Sealed { contents, packs } = sealed.ok_or_else(|| NO_RECORD.of(name))?;
        let selection = Selection(packs.into_iter().map(|(pack, bits)| (pack, bits.into())).collect());
        Ok(Manifest { id, parent, root, created_ms, blobs, bytes, contents, selection })
    }

    pub(super) fn summary(&self, manifest: String, file: &[u8], lock_ms: Option<u64>) -> Summary {
        let Manifest { id, root, created_ms, blobs, bytes, contents: Contents { earliest, latest, .. }, .. } = *self;
        let manifest_hash = sha256(file);
        let shards = self.contents.shards.as_ref().map(|span| span.name());
        let calendar = self.contents.calendar.clone();
        Summary {
            id,
            root,
            created_ms,
            earliest,
            latest,
            blobs,
            bytes,
            manifest,
            manifest_hash,
            lock_ms,
            shards,
            calendar,
        }
    }
}

/// Reads the manifest that the chain names, as far as the public key allows.
pub(super) async fn read(
    target: &dyn Target,
    key: &PublicKey,
    listing: &Listing,
    summary: &Summary,
) -> Result<(ManifestFile, Stored)> {
    let name = &summary.manifest;
    let open = |file: Stored| async move {
        let bytes = target.read_small(&file).await?;
        let manifest = signed::open(key, name, &bytes)?;
        if sha256(&bytes) == summary.manifest_hash { Ok((manifest, file)) } else { Err(Damage::Swapped.of(name)) }
    };
    first_sound(name, listing.get(name).cloned().unwrap_or_default(), open).await
}
