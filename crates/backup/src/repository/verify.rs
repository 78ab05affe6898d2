//! Verifying backups: every byte with the backup key, or the signatures with the public key alone.

use super::chain::{BackupId, Chain, State, Summary};
use super::error::{Damage, Problem, RepositoryError, Result, judged};
use super::handle::{Repository, Rotten, TRIES_MAX, contended, held, read_unnoted_chain};
use super::keks::prefix_of;
use super::keys::PublicKey;
use super::manifest::{self, MANIFESTS, MANIFESTS_AT_ONCE, Manifest};
use super::pack::{self, PackId, key_of};
use super::target::{KEKS, Listing, Target, gather};
use crate::contents::KekName;
use std::collections::{BTreeMap, BTreeSet};

/// Packs that are in memory at once.
const PACKS_AT_ONCE: usize = 4;
/// How often a pack must fail to be read before it counts as damaged.
const UNREADABLE_TRIES: usize = 3;

/// What a verification has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// Each backup, and whether all that it needs is sound.
    pub backups: Vec<(Summary, bool)>,
    /// The files that are refused, each once.
    pub problems: Vec<Problem>,
    /// Bytes of the packs that were read.
    pub bytes: u64,
}

impl Verified {
    fn add(&mut self, summary: &Summary, problems: Vec<Problem>) {
        self.backups.push((summary.clone(), problems.is_empty()));
        for problem in problems {
            if !self.problems.contains(&problem) {
                self.problems.push(problem);
            }
        }
    }
}

/// Verifies the chain and the manifests that it names. Packs can't be checked without the backup key.
pub async fn verify_signatures(target: &dyn Target, key: &PublicKey) -> Result<Verified> {
    let chain = read_unnoted_chain(target, key).await?;
    let listing = target.listing(MANIFESTS).await?;
    let mut verified = Verified { problems: chain.problems, ..Verified::default() };
    for summary in &chain.state.backups {
        let read = judged(manifest::read(target, key, &listing, summary).await)?;
        verified.add(summary, read.err().into_iter().collect());
    }
    Ok(verified)
}

/// The files that one verification has read: backups share them.
struct Checked {
    pack_files: Listing,
    kek_files: Listing,
    packs: BTreeMap<PackId, Option<Problem>>,
    keks: BTreeMap<KekName, Option<Problem>>,
    bytes: u64,
}

impl Repository {
    /// Returns the backups in which no damage is known. It reads manifests only while a pack is in quarantine.
    pub async fn undamaged(&self, state: &State) -> Result<Vec<Summary>> {
        let refused = BTreeSet::from_iter(&state.refused);
        let backups = || state.backups.iter().filter(|backup| !refused.contains(&backup.id));
        if state.quarantined.is_empty() {
            return Ok(backups().cloned().collect());
        }
        let mut rotten = std::mem::take(&mut *held(&self.0.rotten));
        if rotten.quarantined != state.quarantined {
            rotten = Rotten { quarantined: state.quarantined.clone(), ..Rotten::default() };
        }
        let is_new = |backup: &&Summary| !rotten.verdicts.contains_key(&backup.manifest);
        let unread = Vec::from_iter(backups().filter(is_new).cloned());
        let listing = self.target().listing(MANIFESTS).await?;
        for summaries in unread.chunks(MANIFESTS_AT_ONCE) {
            for (summary, read) in summaries.iter().zip(self.manifests(&listing, summaries).await?) {
                // A backup whose manifest is refused gets no verdict, and does not count.
                let Ok(manifest) = read else { continue };
                let is_rotten = state.quarantined.iter().any(|id| manifest.selection.0.contains_key(id));
                rotten.verdicts.insert(summary.manifest.clone(), is_rotten);
            }
        }
        let is_sound = |backup: &&Summary| rotten.verdicts.get(&backup.manifest) == Some(&false);
        let sound = backups().filter(is_sound).cloned().collect();
        *held(&self.0.rotten) = rotten;
        Ok(sound)
    }

    /// Reads all that one backup needs, or that all do: opens every seal, and recomputes every hash and the Merkle root.
    pub async fn verify(&self, only: Option<BackupId>) -> Result<Verified> {
        for _ in 0..TRIES_MAX {
            let chain = self.chain().await?;
            let verified = self.verify_once(&chain, only).await?;
            let misses = verified.problems.iter().any(|problem| problem.damage == Damage::Missing);
            // A prune may have taken what is missed. A new backup takes nothing.
            let now = self.state().await?;
            if !misses || verified.backups.iter().all(|(summary, _)| now.backups.contains(summary)) {
                return Ok(verified);
            }
        }
        Err(contended())
    }

    /// Returns the backups in which no damage is known, that lack no stripe, and whose files are there. It reads no pack.
    pub async fn complete_backups(&self) -> Result<Vec<Summary>> {
        let state = self.state().await?;
        let listing = self.pack_listing().await?;
        let manifests = self.target().listing(MANIFESTS).await?;
        let is_there = |id: &PackId| listing.contains_key(&pack::name_of(id)) && !state.quarantined.contains(id);
        let kek_files = self.target().listing(KEKS).await?;
        let has_kek = |name: &KekName| {
            let prefix = prefix_of(*name);
            let next = kek_files.range(prefix.clone()..).next();
            state.forgotten.contains(&name.scope) || next.is_some_and(|(file, _)| file.starts_with(&prefix))
        };
        let is_whole = |Manifest { selection, contents, .. }: Manifest| {
            selection.0.keys().all(is_there) && contents.keks.iter().all(has_kek) && contents.unreadable.is_empty()
        };
        let mut complete = Vec::new();
        for summaries in state.backups.chunks(MANIFESTS_AT_ONCE) {
            for (summary, read) in summaries.iter().zip(self.manifests(&manifests, summaries).await?) {
                if read.is_ok_and(is_whole) && !state.refused.contains(&summary.id) {
                    complete.push(summary.clone());
                }
            }
        }
        Ok(complete)
    }

    /// Records which backups [`Repository::verify`] has found damaged, and which sound. Returns whether that is news.
    pub async fn record_verdicts(&self, verdicts: &[(Summary, bool)]) -> Result<bool> {
        let record = |state: &mut State| {
            let mut refused = BTreeSet::from_iter(state.refused.drain(..));
            // A backup that has another manifest by now was repaired or rewritten since it was read.
            let present = BTreeSet::from_iter(state.backups.iter().map(|backup| &backup.manifest));
            for (backup, is_sound) in verdicts.iter().filter(|(backup, _)| present.contains(&backup.manifest)) {
                let _ = if *is_sound { refused.remove(&backup.id) } else { refused.insert(backup.id) };
            }
            state.refused = refused.into_iter().collect();
            Ok(())
        };
        let chain = self.chain().await?;
        // A new link would accept for good what an operator has only skipped.
        Ok(chain.problems.is_empty() && self.change(record).await?.state.refused != chain.state.refused)
    }

    /// Bars the damaged packs among these problems from later backups and copies, which then store their blobs again.
    pub async fn quarantine(&self, problems: &[Problem]) -> Result<usize> {
        let packs: BTreeSet<PackId> = problems.iter().filter_map(|problem| pack::id_of(&problem.file)).collect();
        if packs.is_empty() {
            return Ok(0);
        }
        self.change(|state| {
            state.quarantined =
                state.quarantined.iter().chain(&packs).copied().collect::<BTreeSet<_>>().into_iter().collect();
            Ok(())
        })
        .await?;
        Ok(packs.len())
    }

    /// Returns those of some backups whose manifests can be read, and pass a test.
    pub(super) async fn backups_where(
        &self,
        backups: &[Summary],
        is_meant: impl Fn(&Manifest) -> bool,
    ) -> Result<BTreeSet<BackupId>> {
        let listing = self.target().listing(MANIFESTS).await?;
        let mut meant = BTreeSet::new();
        for summaries in backups.chunks(MANIFESTS_AT_ONCE) {
            let manifests = self.manifests(&listing, summaries).await?;
            meant.extend(manifests.into_iter().flatten().filter(&is_meant).map(|manifest| manifest.id));
        }
        Ok(meant)
    }

    /// Records the damage that a drill, a copy or a prune has met as a verification would, and returns it.
    pub async fn record_damage(&self) -> Result<Vec<Problem>> {
        let mut met = Vec::from_iter(std::mem::take(&mut *held(&self.0.met)).into_values());
        self.quarantine(&met).await?;
        if met.iter().all(|problem| problem.file.starts_with(pack::PACKS)) {
            return Ok(met);
        }
        let backups = self.state().await?.backups;
        // A prune may have replaced a manifest that was missed.
        met.retain(|it| !it.file.starts_with(MANIFESTS) || backups.iter().any(|backup| backup.manifest == it.file));
        let is_met = |name: &KekName| met.iter().any(|it| format!("{}-", it.file).starts_with(&prefix_of(*name)));
        let without_kek = self.backups_where(&backups, |manifest| manifest.contents.keks.iter().any(is_met)).await?;
        let is_damaged = |it: &Summary| without_kek.contains(&it.id) || met.iter().any(|met| met.file == it.manifest);
        self.record_verdicts(&Vec::from_iter(backups.into_iter().filter(is_damaged).map(|it| (it, false)))).await?;
        Ok(met)
    }

    async fn verify_once(&self, chain: &Chain, only: Option<BackupId>) -> Result<Verified> {
        self.forget_packs();
        let summaries = match only {
            Some(id) => std::slice::from_ref(chain.state.backup(id)?),
            None => &chain.state.backups,
        };
        let manifests = self.target().listing(MANIFESTS).await?;
        let pack_files = self.pack_listing().await?;
        let kek_files = self.target().listing(KEKS).await?;
        let mut checked = Checked { pack_files, kek_files, packs: BTreeMap::new(), keks: BTreeMap::new(), bytes: 0 };
        let mut verified = Verified { problems: chain.problems.clone(), ..Verified::default() };
        for summary in summaries {
            let problems = match judged(self.manifest(&manifests, summary).await)? {
                Ok((manifest, _)) => self.check_backup(chain, &manifest, &mut checked).await?,
                Err(problem) => vec![problem],
            };
            verified.add(summary, problems);
        }
        Ok(Verified { bytes: checked.bytes, ..verified })
    }

    async fn check_backup(&self, chain: &Chain, manifest: &Manifest, checked: &mut Checked) -> Result<Vec<Problem>> {
        let new: Vec<PackId> =
            manifest.selection.0.keys().filter(|id| !checked.packs.contains_key(*id)).copied().collect();
        let mut reads = Vec::new();
        for id in &new {
            let listing = &checked.pack_files;
            reads.push(async move { judged(self.judge_pack(listing, *id).await) });
        }
        let reads = gather(reads, PACKS_AT_ONCE).await?;
        for (id, read) in new.into_iter().zip(reads) {
            checked.bytes += read.as_ref().map_or(0, |bytes| *bytes);
            checked.packs.insert(id, read.err());
        }
        let mut problems: Vec<Problem> =
            manifest.selection.0.keys().filter_map(|id| checked.packs[id].clone()).collect();
        let table = match problems.iter().find(|problem| problem.damage == Damage::Unreadable) {
            Some(problem) => Err(problem.clone()),
            None => judged(self.table(&checked.pack_files, manifest).await)?,
        };
        match table {
            Ok(table) => {
                let named = manifest.contents.groups.iter().flat_map(|group| group.rows.iter().chain(&group.changes));
                let found: Result<Vec<bool>> = named.map(|id| Ok(table.find(&key_of(*id))?.is_some())).collect();
                if found?.contains(&false) {
                    let damage = Damage::Corrupt("it lacks rows that it names");
                    problems.push(Problem { file: format!("backup {}", manifest.id), damage });
                }
            }
            Err(problem) => problems.push(problem),
        }
        for name in &manifest.contents.keks {
            if !chain.state.forgotten.contains(&name.scope) && !checked.keks.contains_key(name) {
                checked.keks.insert(*name, judged(self.kek_in(&checked.kek_files, *name).await)?.err());
            }
            problems.extend(checked.keks.get(name).cloned().flatten());
        }
        Ok(problems)
    }

    /// Checks a pack. One that fails again and again while the chain can be read is damaged, and not just out of reach.
    async fn judge_pack(&self, listing: &Listing, id: PackId) -> Result<u64> {
        let name = pack::name_of(&id);
        let checked = self.check_pack(listing, id).await;
        let (Err(RepositoryError::Unavailable(_)), Some(file)) =
            (&checked, listing.get(&name).and_then(|all| all.first()))
        else {
            return checked;
        };
        for _ in 0..UNREADABLE_TRIES {
            self.chain().await?;
            // The failure may have passed, or be one of this machine's own disk.
            if !matches!(self.target().read(file, 0..file.bytes).await, Err(RepositoryError::Unavailable(_))) {
                return self.check_pack(listing, id).await;
            }
        }
        Err(Damage::Unreadable.of(&name))
    }

    async fn check_pack(&self, listing: &Listing, id: PackId) -> Result<u64> {
        let pack = self.pack(listing, id).await?;
        let file = self.target().read(&pack.file, 0..pack.file.bytes).await?;
        pack.slots()?.iter().try_for_each(|slot| pack.open_checked(slot, &file).map(drop))?;
        Ok(pack.file.bytes)
    }
}
