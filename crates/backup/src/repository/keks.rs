//! The key-encryption keys (KEKs) in a repository. Each version has a file of its own, so that one bucket's keys can be
//! destroyed alone.
//!
//! `keks/SCOPE-VERSION-RANDOM` is a signed file that holds the 32 bytes of the key and a [`KekOwner`], sealed with the
//! number 0. The scope is the id of a bucket, or `secrets`.

use super::chain::State;
use super::error::{RepositoryError, Result, judged};
use super::handle::Repository;
use super::keys::Keys;
use super::signed::{self, NO_RECORD, SEAL_FAILS};
use super::target::{DRAFTS, KEKS, Listing, REQUESTS_MAX, Removal, Stored, first_sound, gather};
use crate::contents::KekName;
use bytes::Bytes;
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::draw;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, record};
use plinth_sigv4::hex;
use std::collections::{BTreeMap, BTreeSet};
use zeroize::Zeroizing;

/// Most KEK files that one link condemns, so that their names fit beside a full list of backups.
pub(super) const CONDEMNED_KEKS_MAX: usize = 5_000;

record! {
    /// Whose a KEK is: `forget` finds it by these names. Both are empty for the KEK of the secrets.
    #[derive(Default)]
    pub struct KekOwner {
        1 => account: String,
        2 => bucket: String,
    }
}

/// An opened KEK file.
pub(super) struct KekFile {
    pub key: SecretKey,
    pub owner: KekOwner,
    pub file: Stored,
}

/// What destroying KEKs has achieved in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forgotten {
    /// Files that are gone.
    pub destroyed: u64,
    /// Files that object lock keeps. The repository does not open them any more, but the backup key does.
    pub locked: u64,
    /// When the last of these locks ends.
    pub lock_ms: Option<u64>,
}

fn scope_prefix(scope: KekScope) -> String {
    match scope {
        KekScope::Bucket(id) => format!("{KEKS}{id}-"),
        KekScope::Secrets => format!("{KEKS}secrets-"),
    }
}

pub(super) fn prefix_of(name: KekName) -> String {
    format!("{}{}-", scope_prefix(name.scope), name.number)
}

fn parse(file: &str) -> Option<KekName> {
    let mut parts = file.strip_prefix(KEKS)?.split('-');
    let scope = match parts.next()? {
        "secrets" => KekScope::Secrets,
        id => KekScope::Bucket(BucketId(u64::from_str_radix(id, 16).ok()?)),
    };
    Some(KekName { scope, number: parts.next()?.parse().ok()? })
}

pub(super) fn encode(keys: &Keys, file: &str, owner: &KekOwner, key: &SecretKey) -> Vec<u8> {
    let plain = Zeroizing::new([&key.expose()[..], &owner.to_wire()].concat());
    signed::sign(keys, file, &Bytes::from(keys.of_file(file).sealed(0, &[], &plain)), signed::FORMAT)
}

impl Repository {
    /// Returns the buckets that it has KEKs of.
    pub async fn kek_owners(&self) -> Result<BTreeMap<BucketId, KekOwner>> {
        let owner = |(name, kek): (KekName, KekFile)| match name.scope {
            KekScope::Bucket(id) => Some((id, kek.owner)),
            KekScope::Secrets => None,
        };
        Ok(self.keks(&[]).await?.into_iter().filter_map(owner).collect())
    }

    /// Destroys every version of these KEKs, and never stores one again. A prune removes what locks keep for now.
    pub async fn forget(&self, scopes: &[KekScope]) -> Result<Forgotten> {
        self.change(|state| {
            state.forgotten.extend(scopes);
            state.forgotten.sort_unstable();
            state.forgotten.dedup();
            Ok(())
        })
        .await?;
        for draft in self.target().list(DRAFTS).await? {
            self.target().remove(&draft).await?;
        }
        self.destroy_keks(scopes).await
    }

    pub(super) async fn destroy_keks(&self, scopes: &[KekScope]) -> Result<Forgotten> {
        let mut done = Forgotten::default();
        let files = if scopes.is_empty() { Vec::new() } else { self.target().list(KEKS).await? };
        for file in files {
            if parse(&file.name).is_some_and(|name| scopes.contains(&name.scope)) {
                match self.target().remove(&file).await? {
                    Removal::Gone => done.destroyed += 1,
                    Removal::Locked(until_ms) => {
                        done.locked += 1;
                        done.lock_ms = done.lock_ms.max(Some(until_ms));
                    }
                }
            }
        }
        Ok(done)
    }

    /// Returns the names of the KEK files whose versions are not among `needed`.
    pub(super) async fn unneeded_keks(&self, needed: &BTreeSet<KekName>) -> Result<Vec<String>> {
        let files = self.target().listing(KEKS).await?.into_keys();
        Ok(files.filter(|file| parse(file).is_some_and(|name| !needed.contains(&name))).collect())
    }

    /// Returns the condemned KEK files for the next link. Those of `state` stay condemned while they exist, because a
    /// prune may be removing them. A purge adds the files of all versions that are not `needed`.
    pub(super) async fn condemn_keks(&self, state: &State, needed: Option<&BTreeSet<KekName>>) -> Result<Vec<String>> {
        let mut condemned = BTreeSet::from_iter(self.condemned_kek_files(state).await?.into_keys());
        if let Some(needed) = needed {
            let room = CONDEMNED_KEKS_MAX.saturating_sub(condemned.len());
            let mut unneeded = self.unneeded_keks(needed).await?;
            unneeded.retain(|file| !condemned.contains(file));
            condemned.extend(unneeded.into_iter().take(room));
        }
        Ok(condemned.into_iter().collect())
    }

    /// Lists the condemned KEK files that still exist.
    pub(super) async fn condemned_kek_files(&self, state: &State) -> Result<Listing> {
        let condemned = BTreeSet::from_iter(state.condemned_keks.iter().map(String::as_str));
        let mut listing = if condemned.is_empty() { Listing::new() } else { self.target().listing(KEKS).await? };
        listing.retain(|file, _| condemned.contains(file.as_str()));
        Ok(listing)
    }

    pub(super) async fn write_kek(&self, name: KekName, owner: &KekOwner, key: &SecretKey) -> Result<()> {
        let file = format!("{}{}", prefix_of(name), hex(&draw::<16>()));
        self.target().create_small(&file, encode(&self.0.keys, &file, owner, key), self.lock_ms()).await.map(drop)
    }

    async fn open_kek(&self, file: Stored) -> Result<KekFile> {
        let (keys, name) = (&self.0.keys, &file.name);
        let sealed: Bytes = signed::open(&keys.public, name, &self.target().read_small(&file).await?)?;
        let plain = Zeroizing::new(keys.of_file(name).open(0, &[], sealed.into()).ok_or_else(|| SEAL_FAILS.of(name))?);
        let parts = plain.split_at_checked(32);
        let parts = parts.and_then(|(key, owner)| Some((SecretKey::new(key).ok()?, KekOwner::decode(owner).ok()?)));
        let (key, owner) = parts.ok_or_else(|| NO_RECORD.of(name))?;
        Ok(KekFile { key, owner, file })
    }

    /// Opens a KEK version from any of its files in a listing.
    pub(super) async fn kek_in(&self, listing: &Listing, name: KekName) -> Result<KekFile> {
        let prefix = prefix_of(name);
        let named = listing.range(prefix.clone()..).take_while(|(file, _)| file.starts_with(&prefix));
        let files: Vec<Stored> = named.flat_map(|(_, versions)| versions.clone()).collect();
        first_sound(prefix.trim_end_matches('-'), files, |file| self.open_kek(file)).await
    }

    pub(super) async fn kek(&self, forgotten: &[KekScope], name: KekName) -> Result<KekFile> {
        let prefix = prefix_of(name);
        if forgotten.contains(&name.scope) {
            return Err(RepositoryError::Forgotten(prefix[KEKS.len()..prefix.len() - 1].into()));
        }
        self.noting_damage(self.kek_in(&self.target().listing(&prefix).await?, name).await)
    }

    /// Opens every KEK version that has a sound file, without the `condemned` files.
    pub(super) async fn keks(&self, condemned: &[String]) -> Result<BTreeMap<KekName, KekFile>> {
        let mut listing = self.target().listing(KEKS).await?;
        for file in condemned {
            listing.remove(file);
        }
        let listing = &listing;
        let mut names: Vec<KekName> = listing.keys().filter_map(|file| parse(file)).collect();
        names.dedup();
        let mut reads = Vec::new();
        for name in names {
            reads.push(async move { Ok(judged(self.kek_in(listing, name).await)?.ok().map(|kek| (name, kek))) });
        }
        Ok(gather(reads, REQUESTS_MAX).await?.into_iter().flatten().collect())
    }
}
