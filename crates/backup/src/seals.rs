//! Verifies that the stripes in a backup belong to their rows, by decrypting each with the data key (DEK) of its row.
//!
//! The repository's own seals and hashes prove only that it holds the bytes that the source sent.

use crate::contents::{BlobId, Changes, KekName, Rows, StripeName};
use crate::referenced::{Named, RowReader};
use crate::repository::{Damage, KeySet, Manifest, Problem, Reader, Repository, RepositoryError, Verified};
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_client::StripeKey;
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::sha256;
use plinth_protocol::backup::archive::RowChange;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::wire::Wire;
use std::collections::{BTreeMap, BTreeSet};

type Result<T> = std::result::Result<T, RepositoryError>;

/// Stripes that are read at a time.
const STRIPES_AT_ONCE: usize = 8;
/// Most problems that are named.
const PROBLEMS_MAX: usize = 100;
const FORGED: Damage =
    Damage::Corrupt("it does not open under the key of its row, so the source has forged one of them");

/// How many stripes a verification has met.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Opened {
    /// Those whose seals it has tried.
    pub stripes: u64,
    /// Those in clear, of SSE-C, or under a KEK that is gone.
    pub unopened: u64,
}

struct Check {
    rows: RowReader,
    keks: BTreeMap<KekName, Option<SecretKey>>,
    /// Backups share blobs: each that is done, with its first problem.
    blobs: BTreeMap<BlobId, Option<Problem>>,
    /// Rows repeat stripes: a hash of each that was met, with what has opened it, and those of them that did not open.
    met: KeySet,
    unsound: BTreeSet<[u8; 16]>,
    opened: Opened,
    /// The KEKs that are gone on purpose: forgotten here, or shredded in the cluster.
    destroyed: BTreeSet<KekScope>,
}

/// Opens the stripes of the backups that [`Repository::verify`] has found sound, and adds what it finds to that verdict.
pub async fn verify_seals(repository: &Repository, verified: &mut Verified) -> Result<Opened> {
    let (rows, keks, blobs, unsound, opened) = Default::default();
    let destroyed = repository.state().await?.forgotten.iter().copied().collect();
    let mut check = Check { rows, destroyed, keks, blobs, met: repository.key_set(), unsound, opened };
    for (summary, is_sound) in verified.backups.iter_mut().filter(|(_, is_sound)| *is_sound) {
        let found = async { check.backup(repository, &repository.backup(summary.id).await?).await };
        let problems = match found.await {
            Ok(problems) => problems,
            Err(RepositoryError::Damaged(problem)) => vec![problem],
            // A prune has dropped it meanwhile.
            Err(RepositoryError::NotFound(_)) if repository.state().await?.backup(summary.id).is_err() => continue,
            Err(error) => return Err(error),
        };
        *is_sound = problems.is_empty();
        for problem in problems {
            if verified.problems.len() < PROBLEMS_MAX && !verified.problems.contains(&problem) {
                verified.problems.push(problem);
            }
        }
    }
    Ok(check.opened)
}

fn no_rows(manifest: &Manifest) -> RepositoryError {
    let damage = Damage::Corrupt("it has rows that this program can't read");
    Problem { file: format!("backup {}", manifest.id), damage }.into()
}

impl Check {
    async fn backup(&mut self, repository: &Repository, manifest: &Manifest) -> Result<Vec<Problem>> {
        let (reader, mut problems) = (repository.reader(manifest).await?, Vec::new());
        let lacking = manifest.contents.unreadable.iter().take(PROBLEMS_MAX);
        problems.extend(lacking.map(|id| Problem { file: format!("stripe {id}"), damage: Damage::NotCopied }));
        for group in &manifest.contents.groups {
            for (at, id) in group.rows.iter().chain(&group.changes).enumerate() {
                if let Some(known) = self.blobs.get(id) {
                    problems.extend(known.clone());
                    continue;
                }
                let bytes = reader.get(*id).await?;
                let rows = match at < group.rows.len() {
                    true => Rows::decode(&bytes).map(|run| run.rows),
                    false => {
                        Changes::decode(&bytes).map(|it| it.entries.into_iter().flat_map(|it| it.changes).collect())
                    }
                };
                let read = |rows: Vec<RowChange>| rows.iter().map(|row| self.rows.read(row).ok()).collect();
                let named: Vec<Named> = rows.ok().and_then(read).ok_or_else(|| no_rows(manifest))?;
                let problem = self.stripes(&reader, &named).await?.or(self.missing_kek(&reader, &named).await?);
                // A later backup may have a stripe that this one lacks.
                let held =
                    named.iter().flat_map(|it| &it.stripes).map(|(stripe, _)| reader.has(BlobId::of_stripe(stripe)));
                if !held.collect::<Result<Vec<bool>>>()?.contains(&false) {
                    self.blobs.insert(*id, problem.clone());
                }
                problems.extend(problem);
            }
        }
        Ok(problems)
    }

    async fn kek(&mut self, reader: &Reader, name: KekName) -> Result<Option<SecretKey>> {
        if let Some(known) = self.keks.get(&name) {
            return Ok(known.clone());
        }
        let kek = match reader.kek(name).await {
            // The source may have destroyed it before it was copied. One that the manifest names has been verified.
            Err(RepositoryError::Forgotten(_) | RepositoryError::Damaged(_)) => None,
            other => Some(other?),
        };
        Ok(self.keks.entry(name).or_insert(kek).clone())
    }

    /// Returns the first KEK that some rows need and the repository lacks. The system group's shreds come before all such rows.
    async fn missing_kek(&mut self, reader: &Reader, rows: &[Named]) -> Result<Option<Problem>> {
        self.destroyed.extend(rows.iter().flat_map(|row| &row.shredded).copied().map(KekScope::Bucket));
        for name in BTreeSet::from_iter(rows.iter().filter_map(|row| row.needs)) {
            if let KekScope::Bucket(bucket) = name.scope
                && !self.destroyed.contains(&name.scope)
                && self.kek(reader, name).await?.is_none()
            {
                return Ok(Some(Problem { file: format!("keks/{bucket}-{}", name.number), damage: Damage::NotCopied }));
            }
        }
        Ok(None)
    }

    /// Opens the stripes of some rows, and returns the first problem.
    async fn stripes(&mut self, reader: &Reader, rows: &[Named]) -> Result<Option<Problem>> {
        let mut opens = Vec::new();
        for Named { stripes, dek, .. } in rows.iter().filter(|named| !named.stripes.is_empty()) {
            let kek = match dek {
                Some(dek) => self.kek(reader, dek.kek).await?.map(|kek| (dek, dek.open(kek))),
                None => None,
            };
            for (stripe, offset) in stripes {
                if !reader.has(BlobId::of_stripe(stripe))? {
                    continue;
                }
                let mut bytes = (StripeName::of(stripe), *offset).to_wire();
                kek.iter().for_each(|(dek, _)| (dek.part.unwrap_or(0), dek.envelope.clone()).encode(&mut bytes));
                let hash = *sha256(&bytes).first_chunk().expect("SHA-256 has 32 bytes");
                let is_new = self.met.insert_id(BlobId::Stripe(StripeName(u128::from_be_bytes(hash))))?;
                match &kek {
                    _ if !is_new && !self.unsound.remove(&hash) => {}
                    Some((dek, key)) => {
                        opens.push(open(reader, stripe, key.as_ref().map(|key| dek.at(key, *offset)), hash));
                    }
                    None => self.opened.unopened += 1,
                }
            }
        }
        self.opened.stripes += opens.len() as u64;
        let (mut results, mut first) = (stream::iter(opens).buffered(STRIPES_AT_ONCE), None);
        while let Some(result) = results.try_next().await? {
            if let Some((hash, problem)) = result {
                self.unsound.insert(hash);
                first = first.or(Some(problem));
            }
        }
        Ok(first)
    }
}

/// Returns the problem of a stripe with its hash, if it has one. `key` is absent if its DEK does not unwrap.
async fn open(
    reader: &Reader,
    stripe: &StripeRef,
    key: Option<StripeKey>,
    hash: [u8; 16],
) -> Result<Option<([u8; 16], Problem)>> {
    let opens = match key {
        Some(key) => key.opens(stripe, &reader.get(BlobId::of_stripe(stripe)).await?),
        None => false,
    };
    Ok((!opens).then(|| (hash, Problem { file: format!("stripe {}", stripe.stripe), damage: FORGED })))
}
