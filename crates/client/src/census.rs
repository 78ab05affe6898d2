//! The queries of a census, the job that compares disks with the metadata: they list the fragments on a disk, and the
//! rows of a shard that refer to stripes.
//!
//! Replies are validated here, so that no reply can make a census loop forever.

use crate::client::{Client, unexpected};
use crate::read::check_stripe;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    Command, Condemn, JobCommand, ObjectQuery, Orphan, Outcome, PartsQuery, Query, Reply, Restore, StripeHolder,
    StripesPage, StripesPlace, StripesQuery, StripesRow,
};
use plinth_protocol::object::{Body, PART_NUMBER_MAX, check_key};
use plinth_protocol::storage::{
    DAMAGED_FRAGMENTS_MAX, DiskStat, FragmentPage, IoClass, ListFragments, StorageAction, StorageReply, StorageRequest,
};
use plinth_protocol::stripe::Owner;
use plinth_protocol::stripe::{FragmentHeader, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, GroupId, Method, StripeId};
use plinth_transport::Call;
use std::time::Duration;
use tokio::time::Instant;

/// Longest wait for a disk's answer.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a page of rows.
const META_TIMEOUT: Duration = Duration::from_secs(10);

/// A placement group that no map has. A condemned stripe of an unknown group is deleted on every disk.
const NO_GROUP: plinth_protocol::PgId = plinth_protocol::PgId(u32::MAX);

impl Client {
    /// Returns the fragments of a disk from `first` on, in the order of their ids, `limit` at most. Damaged ones that the
    /// disk keeps aside are not among them.
    pub async fn list_fragments(&self, disk: DiskId, first: FragmentId, limit: u32) -> Result<FragmentPage, Failure> {
        let list = ListFragments { after: before(first), limit };
        let StorageReply::Fragments(page) = self.inquire(disk, StorageAction::List(list)).await? else {
            return Err(unexpected("List"));
        };
        let ids = || page.fragments.iter().map(|entry| entry.fragment);
        let is_full = page.fragments.len() == limit as usize;
        if ids().next().is_some_and(|id| id < first)
            || !ids().is_sorted_by(|one, next| one < next)
            || page.fragments.len() > limit as usize
            || (page.more && !is_full)
        {
            return Err(unexpected("List, whose pages do not follow one another"));
        }
        Ok(page)
    }

    /// Returns how many fragments a disk says it has.
    pub async fn count_fragments(&self, disk: DiskId) -> Result<u64, Failure> {
        Ok(self.disk_stat(disk).await?.fragments)
    }

    /// Asks a disk for its sizes and counters. Those in the map are as old as its node's last report.
    pub async fn disk_stat(&self, disk: DiskId) -> Result<DiskStat, Failure> {
        match self.inquire(disk, StorageAction::Disk).await? {
            StorageReply::Disk(stat) => Ok(stat),
            _ => Err(unexpected("Disk")),
        }
    }

    /// Asks a disk something that no client waits for. Other than on the way of data, a failure says nothing about the
    /// disk's health: a storage node of an older version refuses lists.
    pub(crate) async fn inquire(&self, disk: DiskId, action: StorageAction) -> Result<StorageReply, Failure> {
        let view = self.view();
        let unknown = || Failure::new(FailureKind::NotFound, "the disk is not on the map");
        let location = view.location(disk).ok_or_else(unknown)?;
        let request = StorageRequest { disk, incarnation: location.incarnation, class: IoClass::Background, action };
        let call =
            Call { method: Method::Storage, header: request.to_bytes(), payload: Vec::new(), deadline: DISK_TIMEOUT };
        let reply = self.inner.link.call(&location.peer, call).await?;
        Ok(StorageReply::decode(&reply.header)?)
    }

    /// Returns a page of the rows of a shard that refer to stripes.
    pub async fn stripes_page(&self, group: GroupId, query: StripesQuery) -> Result<StripesPage, Failure> {
        let place = |place: &StripesPlace| (place.holder, place.row.clone());
        let after = query.after.as_ref().map(place);
        match self.query(group, Query::Stripes(query), Instant::now() + META_TIMEOUT).await? {
            Reply::Stripes(page) if page.next.is_some() && page.next.as_ref().map(place) <= after => {
                Err(unexpected("Stripes, whose pages do not follow one another"))
            }
            Reply::Stripes(page) => Ok(page),
            _ => Err(unexpected("Stripes")),
        }
    }

    /// Returns the stripes that an object or a part refers to now: none where it is gone.
    pub async fn stripes_now(&self, group: GroupId, row: &StripesRow) -> Result<Vec<StripeRef>, Failure> {
        match row.holder {
            StripeHolder::Object | StripeHolder::Part => self.stripes_of(group, row.owner()).await,
            StripeHolder::Deleted => Ok(Vec::new()),
        }
    }

    /// Returns the stripes of the row that fragments with this owner belong to, if it still exists.
    pub(crate) async fn stripes_of(&self, group: GroupId, owner: Owner) -> Result<Vec<StripeRef>, Failure> {
        match self.body_of(group, owner).await? {
            Some(Body::Stripes(stripes)) => Ok(stripes),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns the body of that row.
    pub(crate) async fn body_of(&self, group: GroupId, owner: Owner) -> Result<Option<Body>, Failure> {
        let (bucket, key, part) = (owner.bucket, owner.key.clone(), owner.part);
        let query = match owner.upload.zip(part) {
            Some((upload, from)) => Query::Parts(PartsQuery { bucket, key, upload, from, limit: 1 }),
            None if self.has_feature(Feature::Versions) => Query::Body(owner),
            None => Query::Object(ObjectQuery { bucket, key, body: true, version: None }),
        };
        let body = match self.query(group, query, Instant::now() + META_TIMEOUT).await? {
            Reply::Object(view) => view.body.map(|body| body.body),
            Reply::Body(body) => Some(body),
            Reply::Parts(page) => {
                page.parts.into_iter().find(|(number, _)| Some(*number) == part).map(|(_, part)| part.body)
            }
            Reply::Absent(_) => None,
            _ => return Err(unexpected("Object or Parts")),
        };
        Ok(body)
    }

    /// Writes a fragment anew that its disk does not have, although a row says so.
    pub async fn mend_missing(&self, stripe: &StripeRef, index: u8) -> Result<(), Failure> {
        check_stripe(stripe)?;
        self.mend_fragment(stripe, index).await?;
        self.inner.counters.fragments_mended.add(1);
        Ok(())
    }
}

/// What a census does about stripes that nothing refers to.
impl Client {
    /// Asks a fragment's disk which stripe it is of and whose. None where the disk does not have it any more, or the
    /// fragment names no owner.
    pub async fn describe_orphan(&self, disk: DiskId, fragment: FragmentId) -> Result<Option<Orphan>, Failure> {
        let header = match self.inquire(disk, StorageAction::Stat(fragment)).await {
            Ok(StorageReply::Header(header)) => header,
            Ok(_) => return Err(unexpected("Stat")),
            Err(failure) if failure.kind == FailureKind::NotFound => return Ok(None),
            Err(failure) => return Err(failure),
        };
        Self::orphan_of(fragment, header)
    }

    /// Returns the stripes of which a disk keeps a damaged fragment whose header is whole, from so many pages at most.
    pub async fn describe_damaged(&self, disk: DiskId, pages_max: usize) -> Result<Vec<Orphan>, Failure> {
        let view = self.view();
        let (mut described, mut after) = (Vec::new(), None);
        let Some(location) = view.location(disk) else { return Ok(described) };
        for _ in 0..pages_max {
            let mut page = self.damaged_fragments(location, after).await?;
            page.fragments.truncate(DAMAGED_FRAGMENTS_MAX as usize);
            after = page.fragments.last().map(|damaged| damaged.fragment);
            let fragments = page.fragments.into_iter();
            described.extend(fragments.filter_map(|damaged| Self::orphan_of(damaged.fragment, damaged.header?).ok()?));
            if !page.more {
                break;
            }
        }
        Ok(described)
    }

    fn orphan_of(fragment: FragmentId, header: FragmentHeader) -> Result<Option<Orphan>, Failure> {
        if header.fragment != fragment || header.stripe.stripe != fragment.stripe {
            return Err(unexpected("Stat, which describes another fragment"));
        }
        check_stripe(&header.stripe)?;
        let Some(owner) = header.owner else { return Ok(None) };
        check_key(&owner.key)?;
        // A shard would refuse all that is condemned together with it.
        if owner.upload.is_some() != owner.part.is_some()
            || owner.part.is_some_and(|part| !(1..=PART_NUMBER_MAX).contains(&part))
        {
            return Err(unexpected("Stat, which names an impossible part"));
        }
        Ok(Some(Orphan { owner, stripe: header.stripe }))
    }

    /// Makes garbage collection look on all disks for an orphan of which a disk has a fragment that the map does not expect there.
    /// A recovery of the metadata that has missed a move leaves such fragments. The orphan can't be read afterwards.
    pub fn widen_search(&self, orphan: &mut Orphan, found: &[(DiskId, FragmentId)]) {
        let view = self.view();
        let is_expected = |(disk, fragment): &(DiskId, FragmentId)| {
            let places = view.fragment_places(&orphan.stripe, fragment.index);
            places.is_none_or(|places| places.iter().any(|place| place.disk == *disk))
        };
        if !found.iter().all(is_expected) {
            orphan.stripe.pg = NO_GROUP;
        }
    }

    /// Has a shard condemn stripes of its keys, at most [`CONDEMNED_AT_A_TIME_MAX`]; returns how many it has.
    ///
    /// [`CONDEMNED_AT_A_TIME_MAX`]: plinth_protocol::meta::CONDEMNED_AT_A_TIME_MAX
    pub async fn condemn(&self, group: GroupId, orphans: Vec<Orphan>) -> Result<u64, Failure> {
        self.change_condemned(group, JobCommand::Condemn(Condemn { orphans })).await
    }

    /// Takes back condemned stripes of a shard, at most as many at a time; returns how many there were.
    pub async fn restore(&self, group: GroupId, stripes: Vec<StripeId>) -> Result<u64, Failure> {
        self.change_condemned(group, JobCommand::Restore(Restore { stripes })).await
    }

    async fn change_condemned(&self, group: GroupId, command: JobCommand) -> Result<u64, Failure> {
        match self.mutate(group, Command::Job(command), None, Instant::now() + META_TIMEOUT).await? {
            Outcome::Changed(count) => Ok(count),
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Err(unexpected("Condemn or Restore")),
        }
    }
}

/// Returns the id before one; none before the first.
fn before(fragment: FragmentId) -> Option<FragmentId> {
    match (fragment.index.checked_sub(1), fragment.stripe.0.checked_sub(1)) {
        (Some(index), _) => Some(FragmentId { index, ..fragment }),
        (None, Some(stripe)) => Some(FragmentId { stripe: StripeId(stripe), index: u8::MAX }),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_before_is_the_next_smaller_one() {
        let id = |stripe, index| FragmentId { stripe: StripeId(stripe), index };
        assert_eq!(before(id(7, 3)), Some(id(7, 2)));
        assert_eq!(before(id(7, 0)), Some(id(6, 255)));
        assert_eq!(before(id(0, 0)), None);
    }
}
