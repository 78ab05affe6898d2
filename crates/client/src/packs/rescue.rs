//! Takes members out of their packs, and deals with packs that have lost their row or their fragments.

use super::write::label_in;
use super::{META_TIMEOUT, digest};
use crate::client::Client;
use crate::rewrites::Permit;
use crate::write::send::Label;
use bytes::Bytes;
use plinth_protocol::bucket::lifecycle::Transition;
use plinth_protocol::meta::{ObjectQuery, Orphan, Query, Reply};
use plinth_protocol::object::Body;
use plinth_protocol::packs::{
    Member, PackEntry, PackTable, PackView, Release, SmallObject, SmallSelection, pack_owner,
};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, DiskId, Failure, FailureKind, FragmentId, HybridTime, StripeId, VersionId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// What the stripes of a pack are good for that no row refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowlessPack {
    /// No object needs them.
    Unneeded,
    /// So many objects needed it, and have stripes of their own now. Their reads may still be under way.
    Rescued(usize),
    /// The stripe with its table is not among them, so nothing tells who its members are.
    WithoutTable,
    /// It has other bytes of this key than the key's row names, and those can't be read. A recovery may have missed a rewrite.
    LastCopy(String),
}

/// The fragments that disks have listed for a census, by stripe.
pub type Listed = BTreeMap<StripeId, Vec<(DiskId, FragmentId)>>;

fn listed_of<'a>(listed: &'a Listed, stripe: &StripeRef) -> &'a [(DiskId, FragmentId)] {
    listed.get(&stripe.stripe).map_or(&[], Vec::as_slice)
}

impl Client {
    /// Writes a member as a stripe of its own in a pool, for a transition.
    pub(crate) async fn unpack_into(
        &self,
        permit: &Permit<'_>,
        (owner, member): (Owner, &Member),
        transition: &Transition,
    ) -> Result<(), Failure> {
        let label = match self.pack(&member.at.pack).await? {
            Some(pack) => label_in(&self.read_table(&pack).await?, member.at.entry),
            None => Label::default(),
        };
        let blocks = self.read_member(member).await?;
        let original = std::slice::from_ref(&member.original);
        let mut stored = self.write_stored(owner.clone(), original, None, false)?;
        permit.direct(&mut stored.writer);
        stored.writer.label = Some(label);
        stored.write(&blocks).await?;
        self.commit_rewrite(permit.group(), (owner, original), stored.writer, Some(transition)).await
    }

    /// Writes the blocks of an object in a table as a stripe of its own, and has its row refer to that. It is repair, so it
    /// needs no permit.
    async fn rescue(&self, table: &PackTable, number: u16, object: SmallObject, blocks: &[u8]) -> Result<(), Failure> {
        let original = object.body.stored_stripes();
        let owner = Owner { bucket: table.bucket, version: object.id, ..pack_owner(&object.key) };
        let mut stored = self.write_stored(owner.clone(), original, None, false)?;
        stored.writer.pool = Some(self.map().pool_of_body(&object.body).unwrap_or_default());
        stored.writer.label = Some(label_in(table, number));
        stored.writer.may_narrow = false;
        stored.write(blocks).await?;
        self.commit_rewrite(self.group_of(table.home, &object.key), (owner, original), stored.writer, None).await
    }

    /// Finds the objects whose bytes a pack holds, but whose rows name a place that is destroyed or released, because a recovery
    /// has missed their switch. They are switched again, or get stripes of their own. Returns how many they were.
    pub async fn rescue_from(&self, pack: &PackView) -> Result<usize, Failure> {
        let table = self.read_table(pack).await?;
        let entries = table.located(pack.row.facts.table_bytes);
        let by_stripe = BTreeMap::from_iter(entries.map(|it| (it.1.original.stripe, it)));
        let mut needy = Vec::new();
        for object in self.find_in_table(&table, SmallSelection::Any).await? {
            if let Some(found) = by_stripe.get(&object.body.stored_stripes()[0].stripe)
                && !self.has_sound_place(&object.body, pack).await?
            {
                needy.push((object, found));
            }
        }
        let count = needy.len();
        let is_sound = count > 0 && self.check_pack(pack).await.is_ok();
        let mut needs_switch = false;
        for (object, (number, entry, range)) in needy {
            // A switch needs no room.
            if is_sound && !pack.row.is_released(*number) && object.body.place().as_ref() == Some(&entry.place) {
                needs_switch = true;
                continue;
            }
            let copy = Member {
                at: PackEntry { pack: pack.key.clone(), entry: *number },
                offset: range.start,
                original: entry.original.clone(),
                digest: entry.digest,
                pool: pack.row.facts.pool,
                hint: pack.stripes.clone(),
                hint_offset: 0,
            };
            self.rescue(&table, *number, object, &self.read_member(&copy).await?).await?;
        }
        // The switch comes last, because it releases the entries of the other objects.
        if needs_switch {
            self.switch_pack(&[], pack, &table, HybridTime(0)).await?;
        }
        Ok(count)
    }

    /// Returns whether a small object can be read, and will stay so. `known` is a pack that it may be a member of.
    async fn has_sound_place(&self, body: &Body, known: &PackView) -> Result<bool, Failure> {
        let Some(Member { at, .. }) = body.member() else {
            return Ok(self.read_stored(body, &body.stored_stripes()[0]).await.is_ok());
        };
        if at.pack == known.key {
            return Ok(!known.row.is_released(at.entry));
        }
        Ok(self.pack(&at.pack).await?.is_some_and(|pack| !pack.row.is_released(at.entry)))
    }

    /// Returns whether the row that an orphan's fragments name exists, and has lost its data. The orphan may then be the result
    /// of a rewrite that a recovery has missed, and the last copy.
    pub async fn has_lost_data(&self, owner: &Owner) -> Result<bool, Failure> {
        let body = self.body_of(self.group_of(owner.bucket, &owner.key), owner.clone()).await?;
        let Some(body) = body else { return Ok(false) };
        if let Some(member) = body.member() {
            return match self.pack(&member.at.pack).await? {
                Some(pack) => self.is_pack_lost(&pack).await,
                None => Ok(true),
            };
        }
        for stripe in body.stripes() {
            if self.is_destroyed(stripe).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds out whether objects need the stripes of one pack that a census has found without a row, as they do if a
    /// recovery has lost that row. Such objects get stripes of their own again. They are its members, and those whose
    /// switch the recovery has lost too, so that their rows name a place that has been destroyed since.
    ///
    /// With `is_vouched_for`, a stripe is read although no spare fragment confirms it, as after a write that has failed.
    pub async fn rescue_rowless(
        &self,
        key: &str,
        orphans: &[&Orphan],
        listed: &Listed,
        is_vouched_for: bool,
    ) -> Result<RowlessPack, Failure> {
        // These are the stripes of a failed repack, unless a recovery has missed that it succeeded. Members that have hints
        // to them find the pack by its row.
        if let Some(pack) = self.pack(key).await?
            && !self.is_pack_lost(&pack).await?
        {
            return Ok(RowlessPack::Unneeded);
        }
        self.refresh_map().await?;
        let bytes = self.read_rowless(orphans, listed, is_vouched_for).await;
        let Ok((table, table_bytes)) = PackTable::from_head(&bytes) else {
            // The table goes on in the stripes that were not read. Without those it is gone for good, but objects may
            // still name the other stripes, so an operator has to vouch for that.
            let may_matter = |orphan: &&&Orphan| !is_vouched_for || orphan.owner.offset == bytes.len() as u64;
            for Orphan { stripe, .. } in orphans.iter().filter(may_matter) {
                if !self.is_rowless_destroyed(stripe, listed_of(listed, stripe), is_vouched_for).await? {
                    return Ok(RowlessPack::WithoutTable);
                }
            }
            return Ok(RowlessPack::Unneeded);
        };
        let by_stripe = BTreeMap::from_iter(table.located(table_bytes).map(|it| (it.1.original.stripe, it)));
        let keys = BTreeSet::from_iter(table.entries.iter().map(|entry| &entry.key));
        let mut rescued = 0;
        let mut last_copy = None;
        for object in self.find_in_table(&table, SmallSelection::Any).await? {
            let body = &object.body;
            let original = &body.stored_stripes()[0];
            let Some((number, entry, range)) = by_stripe.get(&original.stripe) else {
                if keys.contains(&object.key) && self.read_stored(body, original).await.is_err() {
                    last_copy = Some(RowlessPack::LastCopy(object.key));
                }
                continue;
            };
            let is_member = body.member().is_some_and(|member| member.at.pack == key);
            if !is_member && self.read_stored(body, original).await.is_ok() {
                continue;
            }
            let found = bytes.get(range.start as usize..range.end as usize).filter(|it| digest(it) == entry.digest);
            let blocks = match found {
                Some(blocks) => Bytes::copy_from_slice(blocks),
                None => self.read_stored(body, original).await?,
            };
            self.rescue(&table, *number, object, &blocks).await?;
            rescued += 1;
        }
        Ok(if rescued == 0 { last_copy.unwrap_or(RowlessPack::Unneeded) } else { RowlessPack::Rescued(rescued) })
    }

    /// Returns references to where the map expects a stripe that a fragment's header describes: the disks that it was written to,
    /// and those that have its slots now. After a recovery, the header may name a generation or a group that the map lacks.
    fn references_to(&self, stripe: &StripeRef) -> Vec<StripeRef> {
        let Some(generation) = self.map().pg(stripe.pg).map(|pg| pg.generation) else { return Vec::new() };
        let written = StripeRef { generation: generation.min(stripe.generation), ..stripe.clone() };
        vec![written, StripeRef { generation, missing: None, away: None, ..stripe.clone() }]
    }

    /// Returns the beginning of a pack, as far as some of its stripes hold it and can be read.
    async fn read_rowless(&self, orphans: &[&Orphan], listed: &Listed, is_vouched_for: bool) -> Vec<u8> {
        let mut in_order = orphans.to_vec();
        in_order.sort_by_key(|orphan| orphan.owner.offset);
        let mut bytes = Vec::new();
        for Orphan { owner, stripe } in in_order {
            if owner.offset != bytes.len() as u64 {
                continue;
            }
            // No move takes a stripe without a row along, so the map may not lead to its fragments.
            let mut places = listed_of(listed, stripe).to_vec();
            let view = self.view();
            for known in self.references_to(stripe) {
                let place = |index| Some((view.fragment_location(&known, index)?.disk, stripe.fragment(index)));
                places.extend(stripe.indexes().filter_map(place));
            }
            let needs_spare = stripe.code.m > 0 && !is_vouched_for;
            bytes.extend(self.read_listed(stripe, &places, needs_spare).await.unwrap_or_default());
        }
        bytes
    }

    /// Returns whether too few fragments of a stripe without a row exist, both by the disks' lists and where the map expects them.
    /// If the map has never had its placement group, a disk that has listed nothing may have them, so an operator must vouch.
    async fn is_rowless_destroyed(
        &self,
        stripe: &StripeRef,
        listed: &[(DiskId, FragmentId)],
        is_vouched_for: bool,
    ) -> Result<bool, Failure> {
        let indexes = BTreeSet::from_iter(listed.iter().map(|(_, fragment)| fragment.index));
        if indexes.len() >= usize::from(stripe.data_count()) {
            return Ok(false);
        }
        let references = self.references_to(stripe);
        for known in &references {
            if !self.is_destroyed(known).await? {
                return Ok(false);
            }
        }
        Ok(!references.is_empty() || is_vouched_for || self.map().has_removed(stripe.pg))
    }

    /// Returns the entry of a version, if that can't be read because its pack has lost too many fragments.
    pub async fn lost_entry(
        &self,
        bucket: BucketId,
        key: &str,
        version: VersionId,
    ) -> Result<Option<PackEntry>, Failure> {
        let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version: Some(version) });
        let group = self.group_of(self.home(bucket).await?, key);
        let Reply::Object(view) = self.query(group, query, Instant::now() + META_TIMEOUT).await? else {
            return Ok(None);
        };
        let Some(member) = view.body.as_ref().and_then(|body| body.body.member()) else { return Ok(None) };
        let Some(pack) = self.pack(&member.at.pack).await? else { return Ok(None) };
        let is_lost = self.read_member(member).await.is_err() && self.is_pack_lost(&pack).await?;
        Ok(is_lost.then(|| member.at.clone()))
    }

    /// Returns whether a stripe of a pack has lost more fragments than its code tolerates.
    pub async fn is_pack_lost(&self, pack: &PackView) -> Result<bool, Failure> {
        for stripe in &pack.stripes {
            if self.is_destroyed(stripe).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Releases the entries that no row names, if a pack has lost too many fragments for its table to be read. Otherwise a
    /// pack that was lost before its switch would stay for ever. Returns whether the pack is lost.
    pub async fn abandon_if_lost(&self, pack: &PackView, since: HybridTime) -> Result<bool, Failure> {
        if !self.is_pack_lost(pack).await? {
            return Ok(false);
        }
        let members = self.members_in_range(pack).await?;
        let named = BTreeSet::from_iter(members.iter().filter_map(|object| Some(object.body.member()?.at.entry)));
        let unnamed = (0..pack.row.facts.entries).filter(|entry| !named.contains(entry));
        let releases = unnamed.map(|entry| Release { at: PackEntry { pack: pack.key.clone(), entry }, bytes: 0 });
        if !self.release_entries(releases.collect()).await.is_empty() {
            return Err(Failure::new(FailureKind::Unavailable, "the shard of a pack does not answer"));
        }
        self.note_switched(pack, since).await.map(|()| true)
    }

    /// Returns whether a stripe has lost more fragments than its code tolerates. A disk that does not answer counts as
    /// having its fragment.
    async fn is_destroyed(&self, stripe: &StripeRef) -> Result<bool, Failure> {
        if self.map().has_removed(stripe.pg) {
            return Ok(true);
        }
        let examined = self.examine(stripe).await?;
        let view = self.view();
        let is_gone = |index: &u8| {
            stripe.is_missing(*index)
                || examined.bad.iter().any(|bad| bad.index == *index)
                || view.fragment_location(stripe, *index).is_none_or(|location| location.declared_lost)
        };
        Ok(stripe.indexes().filter(is_gone).count() > usize::from(stripe.code.m))
    }
}
