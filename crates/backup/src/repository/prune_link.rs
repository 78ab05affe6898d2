//! The link of a prune: it drops backups, points the others away from wasteful packs, and condemns what nothing needs.
//!
//! Drafting it reads every manifest and lists every pack, which may take longer than the pause between two scheduled backups.
//! So a prune that has lost a link to a backup drafts it once more, and from then on only adds the backups that arrive.

use super::blob_table::{Selection, Table};
use super::chain::{BackupId, Chain, State, Step, Summary};
use super::error::{RepositoryError, Result};
use super::handle::Repository;
use super::keks::CONDEMNED_KEKS_MAX;
use super::limits::{CONDEMNED_ID_BYTES, Limit, Limits};
use super::manifest::{MANIFESTS, MANIFESTS_AT_ONCE, Manifest};
use super::pack::{self, Pack, PackId};
use super::retention::Keep;
use crate::contents::KekName;
use plinth_protocol::wire::Wire;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How many links of backups one draft may follow. Other prunes leave its manifests alone until the chain has come that far.
const LINKS_AHEAD_MAX: u64 = 1_000;

/// A link has room for one part in so many beyond a full list of backups, so a prune can always condemn some packs.
const LIST_SLACK_PARTS: u64 = 128;

pub(super) type Packs = BTreeMap<PackId, Arc<Pack>>;

/// Returns a state in which no writer uses these packs.
pub(super) fn without(state: &State, packs: &Packs) -> State {
    State { condemned: state.condemned.iter().chain(packs.keys()).copied().collect(), ..state.clone() }
}

/// A link that is being drafted.
pub(super) struct PruneLink<'a> {
    repository: &'a Repository,
    dropped: &'a BTreeSet<BackupId>,
    wasteful: &'a Packs,
    keep: &'a Keep,
    /// The chain that it is to follow.
    chain: Chain,
    /// The last number that it may get. Its manifests are named after that one.
    number_max: u64,
    /// The packs that were listed. Those that are written later are not condemned.
    listed: Vec<PackId>,
    /// The blobs outside the wasteful packs.
    others: Table,
    /// The kept backups, with their new manifests.
    backups: Vec<Summary>,
    /// The packs that any backup has used so far, and those that the kept ones need now.
    used: BTreeSet<PackId>,
    needed: BTreeSet<PackId>,
    needed_keks: BTreeSet<KekName>,
    /// The packs that manifests were pointed to, and until when those must be locked.
    copies: BTreeSet<PackId>,
    lock_ms: Option<u64>,
}

/// A link that has won.
pub(super) struct Linked {
    pub chain: Chain,
    /// The manifests that the link before it has named.
    pub replaced: BTreeSet<String>,
    /// Whether it had room for all unused files.
    pub is_complete: bool,
}

impl<'a> PruneLink<'a> {
    /// Writes the manifests that change. With `follows_backups`, the link may come after further ones that add backups.
    pub(super) async fn draft(
        repository: &'a Repository,
        dropped: &'a BTreeSet<BackupId>,
        wasteful: &'a Packs,
        keep: &'a Keep,
        follows_backups: bool,
    ) -> Result<PruneLink<'a>> {
        let chain = repository.chain().await?;
        let listing = repository.pack_listing().await?;
        let manifests = repository.target().listing(MANIFESTS).await?;
        let (others, _) = repository.usable_in(&listing, &without(&chain.state, wasteful)).await?;
        let summaries = chain.state.backups.clone();
        let mut link = PruneLink {
            repository,
            dropped,
            wasteful,
            keep,
            number_max: chain.next_number() + if follows_backups { LINKS_AHEAD_MAX } else { 0 },
            chain,
            listed: listing.keys().filter_map(|name| pack::id_of(name)).collect(),
            others: Table::new(others, None, repository.index_folder())?,
            backups: Vec::new(),
            used: BTreeSet::new(),
            needed: BTreeSet::new(),
            needed_keks: BTreeSet::new(),
            copies: BTreeSet::new(),
            lock_ms: None,
        };
        for some in summaries.chunks(MANIFESTS_AT_ONCE) {
            for (summary, read) in some.iter().zip(repository.manifests(&manifests, some).await?) {
                link.add(summary, read.map_err(Into::into)).await?;
            }
        }
        Ok(link)
    }

    /// Takes a backup into account. The manifest of a dropped one may be refused.
    async fn add(&mut self, summary: &Summary, read: Result<Manifest>) -> Result<()> {
        self.used.extend(read.iter().flat_map(|manifest| manifest.selection.0.keys().copied()));
        if self.dropped.contains(&summary.id) {
            return Ok(());
        }
        let mut manifest = read?;
        let mut summary = summary.clone();
        let selection = moved(&manifest.selection, self.wasteful, &self.others)?;
        if selection != manifest.selection {
            let old = std::mem::replace(&mut manifest.selection, selection);
            match self.repository.write_manifest(self.number_max, &manifest, summary.lock_ms).await {
                // The copies would take the manifest past its limit, so the backup keeps its old packs.
                Err(RepositoryError::Full(Limit::ManifestBytes(_))) => manifest.selection = old,
                written => {
                    self.copies.extend(manifest.selection.0.keys().filter(|id| !old.0.contains_key(*id)).copied());
                    self.lock_ms = self.lock_ms.max(summary.lock_ms);
                    summary = written?.0;
                }
            }
        }
        self.needed.extend(manifest.selection.0.keys().copied());
        self.needed_keks.extend(manifest.contents.keks);
        self.backups.push(summary);
        Ok(())
    }

    /// Locks the copies, and returns the state for the link.
    async fn state(&self) -> Result<State> {
        let repository = self.repository;
        let copies = self.others.packs.iter().filter(|pack| self.copies.contains(&pack.id));
        let lock_ms = self.lock_ms.filter(|until_ms| *until_ms > repository.now_ms());
        repository.lock(&Vec::from_iter(copies.map(|pack| pack.file.clone())), lock_ms).await?;
        let age = |pack: &Pack| Duration::from_millis(repository.now_ms().saturating_sub(pack.created_ms));
        let young = self.others.packs.iter().filter(|pack| age(pack) < self.keep.unfinished);
        let unfinished = BTreeSet::from_iter(young.map(|pack| pack.id).filter(|id| !self.used.contains(id)));
        let is_needed = |id: &PackId| self.needed.contains(id) || unfinished.contains(id);
        let mut state = State { backups: self.backups.clone(), ..self.chain.state.clone() };
        state.condemned = self.listed.iter().copied().filter(|id| !is_needed(id)).collect();
        state.quarantined.retain(is_needed);
        state.refused.retain(|id| !self.dropped.contains(id));
        let needed_keks = self.keep.purges.then_some(&self.needed_keks);
        state.condemned_keks = repository.condemn_keks(&self.chain.state, needed_keks).await?;
        Ok(state)
    }

    /// Moves on to the chain's present end. Returns false if the draft is not true there.
    async fn follow_backups(&mut self) -> Result<bool> {
        let chain = self.repository.chain().await?;
        let Some(added) = added_backups(&self.chain, &chain).filter(|_| chain.next_number() <= self.number_max) else {
            return Ok(false);
        };
        for summary in added {
            let read = self.repository.one_manifest(summary).await;
            self.add(summary, read.map(|(manifest, _)| manifest)).await?;
        }
        self.chain = chain;
        Ok(true)
    }

    /// Adds the link, unless it would change nothing. Returns nothing if another draft is needed.
    pub(super) async fn commit(mut self) -> Result<Option<Linked>> {
        loop {
            let mut state = self.state().await?;
            let is_complete = limit_condemned(&mut state, &self.chain.state, &self.repository.0.options.limits)
                && state.condemned_keks.len() < CONDEMNED_KEKS_MAX;
            let replaced = BTreeSet::from_iter(self.chain.state.backups.iter().map(|backup| backup.manifest.clone()));
            if state == self.chain.state && self.chain.problems.is_empty() {
                return Ok(Some(Linked { chain: self.chain, replaced, is_complete }));
            }
            if let Some(chain) = self.repository.append(&self.chain, Step::Whole(state)).await? {
                return Ok(Some(Linked { chain, replaced, is_complete }));
            }
            if !self.follow_backups().await? {
                return Ok(None);
            }
        }
    }
}

/// Returns the backups that a later chain has added, if each of its new links has added one and has done nothing else.
fn added_backups<'c>(earlier: &Chain, later: &'c Chain) -> Option<&'c [Summary]> {
    let added = later.state.backups.strip_prefix(&earlier.state.backups[..]).filter(|added| !added.is_empty())?;
    let rest = |chain: &Chain| State { backups: Vec::new(), ..chain.state.clone() };
    let is_sound = earlier.problems.is_empty() && later.problems.is_empty();
    let has_no_other_link = earlier.head().number + added.len() as u64 == later.head().number;
    (is_sound && has_no_other_link && rest(earlier) == rest(later)).then_some(added)
}

/// Limits the condemned packs to half of the room that the list of backups leaves in a link, so that later backups fit too,
/// and to three quarters of the limit on packs. Returns whether all of them fit. Packs that were condemned before always
/// stay condemned, because a prune may be removing them.
fn limit_condemned(state: &mut State, before: &State, limits: &Limits) -> bool {
    let earlier: BTreeSet<&PackId> = before.condemned.iter().collect();
    let count = state.condemned.len();
    let earlier_count = state.condemned.iter().filter(|id| earlier.contains(id)).count();
    let link_bytes_max = limits.list_bytes_max + limits.list_bytes_max / LIST_SLACK_PARTS;
    let free_bytes = link_bytes_max.saturating_sub(state.backups.to_wire().len() as u64);
    let condemned_max = (free_bytes / 2 / CONDEMNED_ID_BYTES).min(limits.packs_max - limits.packs_max / 4);
    let mut room = condemned_max.saturating_sub(earlier_count as u64);
    state.condemned.retain(|id| {
        let is_new = !earlier.contains(id);
        let fits = !is_new || room > 0;
        room = room.saturating_sub(u64::from(is_new));
        fits
    });
    state.condemned.len() == count
}

/// Returns a selection of the same blobs that avoids some packs as far as others have the blobs too.
fn moved(selection: &Selection, from: &Packs, others: &Table) -> Result<Selection> {
    let mut moved = selection.clone();
    moved.0.retain(|id, _| !from.contains_key(id));
    for pack in from.values() {
        for slot in selection.slots(pack)? {
            match others.find(&slot.key)?.filter(|other| other.slot.hash == slot.hash) {
                Some(other) => moved.add(other.pack.id, &other.slot),
                None => moved.add(pack.id, &slot),
            }
        }
    }
    Ok(moved)
}
