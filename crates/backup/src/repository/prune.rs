//! Pruning: drops the backups that no retention rule keeps, and removes the files that no remaining backup needs.
//!
//! One link of the chain first drops backups and condemns the unused packs, which needs almost no room. Then each step copies
//! the live blobs out of some wasteful packs, and a link points the kept backups at the copies. Only condemned packs are
//! removed, so a kill or a race at any step loses nothing. A purge condemns and removes the files of unused KEK versions in the same way.

use super::blob_table::Selection;
use super::chain::{self, BackupId, Chain, State, Summary};
use super::error::{Damage, Problem, RepositoryError, Result};
use super::handle::{Repository, TRIES_MAX, contended};
use super::limits::{Limit, PACK_BYTES_DEFAULT};
use super::manifest::{self, MANIFESTS, MANIFESTS_AT_ONCE};
use super::pack::{self, PACKS, Pack};
use super::prune_link::{Packs, PruneLink, without};
use super::retention::Keep;
use super::target::{DRAFTS, REQUESTS_MAX, Removal, Stored, gather};
use crate::contents::KekName;
use plinth_protocol::wire::Wire;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Small packs are merged once there are so many.
const SMALL_PACKS_MAX: usize = 16;
/// A pack is small if so many of its size fit into a full one of at most the default size. With a threshold that grew with
/// `pack_bytes`, raising that setting would have the next prune rewrite every older pack.
const SMALL_SHARE: u64 = 16;

/// Most links that one prune tries to add. They suffice for the most packs that can be listed.
const ROUNDS_MAX: usize = 16 * TRIES_MAX;

/// Most bytes that a prune copies before it removes their old packs. Each step writes the changed manifests again.
const STEP_BYTES_MAX: u64 = 64 << 30;
/// A step takes at most one part in so many of the free space, and leaves the rest to manifests and backups.
const STEP_ROOM_PARTS: u64 = 2;

/// The folder of the file without content that holds room for a prune, and that file's least size.
const RESERVE: &str = "reserve/";
const RESERVE_BYTES_MIN: u64 = 32 << 10;

/// What a prune has done, or would do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Every backup that it found, with why it is kept.
    pub backups: Vec<(Summary, Option<&'static str>)>,
    /// Packs whose live blobs are copied.
    pub repacked: usize,
    /// Bytes of the files that are removed. A dry run counts the blobs that only the dropped backups have.
    pub freed_bytes: u64,
    /// Bytes of the files that nothing needs and that object lock keeps. A later prune removes them.
    pub locked_bytes: u64,
    /// After a purge, the packs that may still have blobs which no backup uses.
    pub unpurged: usize,
    /// After a purge, the remaining files of KEK versions that no backup uses.
    pub unpurged_keks: usize,
    /// The files that it has found damaged. The backups that need them no longer count.
    pub damaged: Vec<Problem>,
}

impl Pruned {
    /// Returns the backups that were kept only because of object lock. Their data is not wanted.
    fn only_locked(&self, keep: &Keep, now_ms: u64) -> BTreeSet<BackupId> {
        let kept = || self.backups.iter().filter_map(|(backup, reason)| reason.map(|_| backup));
        &BTreeSet::from_iter(kept().map(|backup| backup.id)) - &BTreeSet::from_iter(keep.wanted(kept(), now_ms))
    }
}

/// The blobs and KEK versions that backups use.
#[derive(Default)]
struct Use {
    kept: Selection,
    kept_keks: BTreeSet<KekName>,
    dropped: Selection,
}

impl Repository {
    /// Drops the backups that no rule keeps, and removes what no other one needs.
    ///
    /// It fails if the manifest of a kept backup is refused; if the options skip damage, that backup is dropped.
    pub async fn prune(&self, keep: &Keep, dry_run: bool) -> Result<Pruned> {
        match self.prune_in_free_space(keep, dry_run).await {
            Err(RepositoryError::Full(Limit::Space)) => {}
            pruned => return pruned,
        }
        // Only a prune that has something to write gets here, so one that frees nothing leaves the reserve alone.
        let held = self.target().list(RESERVE).await?;
        for file in &held {
            self.target().remove(file).await?;
        }
        let pruned = self.prune_in_free_space(keep, dry_run).await?;
        self.hold_reserve(held.iter().map(|file| file.bytes / 2).max().unwrap_or(0)).await?;
        Ok(pruned)
    }

    async fn prune_in_free_space(&self, keep: &Keep, dry_run: bool) -> Result<Pruned> {
        for _ in 0..TRIES_MAX {
            let chain = self.chain().await?;
            match self.prune_from(&chain, keep, dry_run).await {
                // Another prune may have taken it.
                Err(error) if error.is_missing() && self.has_moved(&chain).await? => {}
                Ok(pruned) if keep.purges && !dry_run => return self.with_unpurged(pruned, keep).await,
                other => return other,
            }
        }
        Err(contended())
    }

    /// Holds room for a prune's first link of about this size, because other files may fill the file system to the last byte.
    pub(super) async fn hold_reserve(&self, link_bytes: u64) -> Result<()> {
        let target = self.target();
        let Some(room) = target.room().await? else { return Ok(()) };
        let bytes = (2 * link_bytes).max(RESERVE_BYTES_MIN).next_power_of_two();
        let held = target.list(RESERVE).await?;
        if held.iter().all(|file| file.bytes < bytes) && room.free_bytes >= bytes {
            target.create(&format!("{RESERVE}{bytes}"), vec![0; bytes as usize].into(), None).await?;
            for file in &held {
                target.remove(file).await?;
            }
        }
        Ok(())
    }

    /// Counts the packs and KEK files that a purge has missed: other processes may have used or written them meanwhile, a manifest may have
    /// had no room for their copies, or they may be damaged or locked.
    async fn with_unpurged(&self, pruned: Pruned, keep: &Keep) -> Result<Pruned> {
        let state = self.chain().await?.state;
        let used = self.used(&state, &pruned.only_locked(keep, self.now_ms())).await?;
        let mut clean = BTreeSet::new();
        for pack in self.usable_packs(&state).await? {
            clean.extend((live_bytes(&pack, &used.kept)? == pack.blobs_bytes).then_some(pack.id));
        }
        let listing = self.pack_listing().await?;
        let unpurged = listing.keys().filter_map(|name| pack::id_of(name)).filter(|id| !clean.contains(id)).count();
        Ok(Pruned { unpurged, unpurged_keks: self.unneeded_keks(&used.kept_keks).await?.len(), ..pruned })
    }

    async fn prune_from(&self, chain: &Chain, keep: &Keep, dry_run: bool) -> Result<Pruned> {
        // A damaged backup is kept for its repair, but it does not take the place of one that can be restored.
        let mut undamaged = self.undamaged(&chain.state).await?;
        // Nor does one that lacks data which the source had lost, unless that data is to go too.
        if !keep.purges {
            let lacking = self.backups_where(&undamaged, |manifest| !manifest.contents.unreadable.is_empty()).await?;
            undamaged.retain(|backup| !lacking.contains(&backup.id));
        }
        let ids = undamaged.iter().map(|backup| backup.id);
        let substitutes = BTreeMap::from_iter(ids.zip(keep.reasons(&undamaged, self.now_ms())));
        let judged = chain.state.backups.iter().zip(keep.reasons(&chain.state.backups, self.now_ms()));
        let or_substitute = |(backup, reason): (&Summary, Option<_>)| {
            (backup.clone(), reason.or(substitutes.get(&backup.id).copied().flatten()))
        };
        let mut backups: Vec<_> = judged.map(or_substitute).collect();
        if self.0.options.skip_damaged {
            let sound = self.sound_backups(chain).await?;
            // The rules count only backups that can be restored.
            let (counted, damaged): (Vec<_>, Vec<_>) =
                chain.state.backups.iter().cloned().partition(|backup| sound.contains(&backup.id));
            let reasons = keep.reasons(&counted, self.now_ms());
            backups =
                damaged.into_iter().map(|backup| (backup, None)).chain(counted.into_iter().zip(reasons)).collect();
        }
        let dropped = backups.iter().filter(|(_, reason)| reason.is_none()).map(|(backup, _)| backup.id).collect();
        let used = self.used(&chain.state, &dropped).await?;
        let packs = self.usable_packs(&chain.state).await?;
        let wasteful = wasteful(&packs, &used.kept, self.pack_bytes().min(PACK_BYTES_DEFAULT) as u64, keep.purges)?;
        let repacked = wasteful.keys().filter(|id| used.kept.0.contains_key(*id)).count();
        let mut pruned = Pruned { backups, repacked, ..Pruned::default() };
        if dry_run {
            let mut all = used.dropped;
            all.unite(&used.kept);
            for pack in &packs {
                pruned.freed_bytes += live_bytes(pack, &all)? - live_bytes(pack, &used.kept)?;
            }
            return Ok(pruned);
        }
        let (mut left, unused): (Packs, Packs) = wasteful.into_iter().partition(|(id, _)| used.kept.0.contains_key(id));
        self.let_go(&dropped, &unused, keep, &mut pruned).await?;
        while !left.is_empty() {
            // Earlier steps may have pointed backups at further blobs of the packs that are left.
            let state = self.chain().await?.state;
            let live = self.used(&state, &dropped).await?.kept;
            let step = self.next_step(&state, &mut left, &live).await?;
            // What does not fit stays for a later prune, and a purge counts it.
            if step.is_empty() {
                break;
            }
            self.repack(&state, &step, &live).await?;
            pruned.damaged.extend(self.record_damage().await?);
            self.let_go(&dropped, &step, keep, &mut pruned).await?;
        }
        Ok(pruned)
    }

    /// Takes as many packs as there is room to rewrite. Any step may also have to write every manifest again, and a link.
    async fn next_step(&self, state: &State, left: &mut Packs, live: &Selection) -> Result<Packs> {
        let mut free_bytes = u64::MAX;
        if let Some(room) = self.target().room().await? {
            let manifest_bytes: u64 = self.target().list(MANIFESTS).await?.iter().map(|file| file.bytes).sum();
            free_bytes = room.free_bytes.saturating_sub(manifest_bytes + 2 * state.to_wire().len() as u64);
        }
        let bytes_max = (free_bytes / STEP_ROOM_PARTS).min(STEP_BYTES_MAX);
        let mut step = Packs::new();
        let mut bytes = 0;
        while let Some(next) = left.first_entry() {
            bytes += live_bytes(next.get(), live)?;
            if bytes > if step.is_empty() { free_bytes } else { bytes_max } {
                break;
            }
            step.extend([next.remove_entry()]);
        }
        Ok(step)
    }

    /// Drops backups, points the others away from some packs, and removes what nothing needs then.
    async fn let_go(
        &self,
        dropped: &BTreeSet<BackupId>,
        wasteful: &Packs,
        keep: &Keep,
        pruned: &mut Pruned,
    ) -> Result<()> {
        let mut is_contended = false;
        // A round is repeated if another process has won the link, or if the link had no room for all unused files.
        for _ in 0..ROUNDS_MAX {
            let link = PruneLink::draft(self, dropped, wasteful, keep, is_contended).await?;
            let Some(linked) = link.commit().await? else {
                is_contended = true;
                continue;
            };
            let (freed_bytes, locked_bytes) = self.remove_unneeded(&linked.chain, &linked.replaced).await?;
            pruned.freed_bytes += freed_bytes;
            pruned.locked_bytes = locked_bytes;
            if linked.is_complete || freed_bytes == 0 {
                return Ok(());
            }
        }
        Err(contended())
    }

    /// Returns the backups whose manifests are sound.
    async fn sound_backups(&self, chain: &Chain) -> Result<BTreeSet<BackupId>> {
        let listing = self.target().listing(MANIFESTS).await?;
        let mut sound = BTreeSet::new();
        for summaries in chain.state.backups.chunks(MANIFESTS_AT_ONCE) {
            for read in self.manifests(&listing, summaries).await? {
                match read {
                    Ok(manifest) => _ = sound.insert(manifest.id),
                    // Another prune may have replaced the manifest. Such a backup must not be dropped as damaged.
                    Err(problem) if problem.damage == Damage::Missing && self.has_moved(chain).await? => {
                        return Err(problem.into());
                    }
                    Err(_) => {}
                }
            }
        }
        Ok(sound)
    }

    async fn used(&self, state: &State, dropped: &BTreeSet<BackupId>) -> Result<Use> {
        let mut used = Use::default();
        let listing = self.target().listing(MANIFESTS).await?;
        for summaries in state.backups.chunks(MANIFESTS_AT_ONCE) {
            for (summary, read) in summaries.iter().zip(self.manifests(&listing, summaries).await?) {
                match (dropped.contains(&summary.id), read) {
                    (false, read) => {
                        let manifest = read?;
                        used.kept.unite(&manifest.selection);
                        used.kept_keks.extend(manifest.contents.keks);
                    }
                    (true, Ok(manifest)) => used.dropped.unite(&manifest.selection),
                    (true, Err(_)) => {}
                }
            }
        }
        Ok(used)
    }

    async fn repack(&self, state: &State, wasteful: &Packs, live: &Selection) -> Result<()> {
        let writer = self.repacking_writer(&without(state, wasteful)).await?;
        for pack in wasteful.values() {
            let lacking = writer.keep_or_lack(live.slots(pack)?)?;
            if lacking.is_empty() {
                continue;
            }
            match self.move_blobs(pack, &lacking, &writer).await {
                // A rotten pack must not keep the others from being freed. Another prune may have taken a missing one.
                Err(RepositoryError::Damaged(problem)) if problem.damage != Damage::Missing => {}
                moved => moved?,
            }
        }
        writer.flush().await
    }

    /// Returns the bytes that it has removed, and those that are locked. `replaced` are manifests that an earlier link has named.
    async fn remove_unneeded(&self, chain: &Chain, replaced: &BTreeSet<String>) -> Result<(u64, u64)> {
        let (target, state) = (self.target(), &chain.state);
        let condemned: BTreeSet<String> = state.condemned.iter().map(pack::name_of).collect();
        let named: BTreeSet<&String> = state.backups.iter().map(|backup| &backup.manifest).collect();
        // A manifest for a later link may be a writer's that is about to commit.
        let is_past = |file: &Stored| {
            replaced.contains(&file.name)
                || manifest::link_of(&file.name).is_some_and(|link| link <= chain.head().number)
        };
        let is_early = |file: &Stored| chain::number_of(&file.name).is_some_and(|link| link < chain.links[0].number);
        let mut files = target.list(DRAFTS).await?;
        files.extend(
            target.list(MANIFESTS).await?.into_iter().filter(|file| is_past(file) && !named.contains(&file.name)),
        );
        files.extend(target.listing_of(PACKS, |name| condemned.contains(name)).await?.into_values().flatten());
        files.extend(self.condemned_kek_files(state).await?.into_values().flatten());
        files.extend(chain.listing.values().flatten().filter(|file| is_early(file)).cloned());
        let mut removals = Vec::new();
        for file in &files {
            // One file that can't be removed does not keep the others.
            removals.push(async move { Ok::<_, RepositoryError>(target.remove(file).await) });
        }
        let removals = gather(removals, REQUESTS_MAX).await?;
        self.destroy_keks(&state.forgotten).await?;
        let (mut freed_bytes, mut locked_bytes) = (0, 0);
        for (file, removal) in files.iter().zip(removals) {
            *(if removal? == Removal::Gone { &mut freed_bytes } else { &mut locked_bytes }) += file.bytes;
        }
        Ok((freed_bytes, locked_bytes))
    }
}

fn live_bytes(pack: &Pack, live: &Selection) -> Result<u64> {
    Ok(live.slots(pack)?.iter().map(|slot| u64::from(slot.stored_bytes)).sum())
}

/// Returns the packs that are used and less than half live, and the small ones if there are many. With `purges`, it
/// returns every pack that is not wholly live. Even an unused one counts then, or live blobs could be moved onto it.
fn wasteful(packs: &[Arc<Pack>], live: &Selection, pack_bytes: u64, purges: bool) -> Result<Packs> {
    let used = || packs.iter().filter(|pack| live.0.contains_key(&pack.id));
    let is_small = |pack: &Pack| pack.file.bytes * SMALL_SHARE < pack_bytes;
    let merges = used().filter(|pack| is_small(pack)).count() >= SMALL_PACKS_MAX;
    let mut wasteful = BTreeMap::new();
    for pack in packs.iter().filter(|pack| purges || live.0.contains_key(&pack.id)) {
        let live_bytes = live_bytes(pack, live)?;
        let live_bytes_min = if purges { pack.blobs_bytes } else { pack.blobs_bytes.div_ceil(2) };
        if live_bytes < live_bytes_min || merges && is_small(pack) {
            wasteful.insert(pack.id, pack.clone());
        }
    }
    Ok(wasteful)
}
