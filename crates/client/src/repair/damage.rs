//! Repairs the fragments that a disk has quarantined as damaged, after a scrub, a read or a start found the damage.
//!
//! Each is rebuilt in place from the other fragments of its stripe. The metadata decides whether a fragment is still
//! needed; the fragment itself only names the row to look up.

use crate::client::Client;
use crate::cluster::view::ClusterView;
use futures_util::StreamExt;
use futures_util::future::join_all;
use plinth_protocol::storage::DamagedFragment;
use plinth_protocol::stripe::{FragmentHeader, Owner, StripeRef};
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, StripeId};
use std::collections::BTreeSet;

/// Fragments that are written anew at a time: a small share of disks and network, clients come first.
const MENDS_AT_A_TIME: usize = 4;

/// What has come of one page of a disk's damaged fragments.
#[derive(Debug, Clone, Copy)]
pub struct MendedPage {
    /// Its last fragment, if another page follows.
    pub next: Option<FragmentId>,
    /// Whether each fragment is recorded in its shard, or is needed by no row.
    pub is_recorded: bool,
}

impl Client {
    /// Returns the disks that serve and have reported damage, as the map has it.
    pub fn damaged_disks(&self) -> Vec<DiskId> {
        let view = self.view();
        let damaged = view.map.disks.iter().filter(|disk| disk.quarantined.is_some_and(|count| count > 0));
        damaged.map(|disk| disk.disk).filter(|disk| view.location(*disk).is_some_and(|location| location.up)).collect()
    }

    /// Records one page of the fragments that a disk keeps as damaged, after the given one. With `may_mend`, also writes
    /// them anew.
    ///
    /// What no row refers to stays as it is: its object may not be published yet, or its deletion waits for its time.
    pub async fn mend_disk(
        &self,
        disk: DiskId,
        after: Option<FragmentId>,
        may_mend: bool,
    ) -> Result<MendedPage, Failure> {
        let view = self.view();
        let nowhere = || Failure::new(FailureKind::Unavailable, "the disk does not serve");
        let location = view.location(disk).filter(|location| location.up).ok_or_else(nowhere)?;
        let page = self.damaged_fragments(location, after).await?;
        let next = page.fragments.last().map(|damaged| damaged.fragment).filter(|_| page.more);
        let mend = |damaged: DamagedFragment| async move {
            let fragment = damaged.fragment;
            let traced = self.mend_damaged(disk, damaged, may_mend).await;
            traced.inspect_err(|failure| tracing::debug!(%fragment, %disk, %failure, "damage not recorded")).is_ok()
        };
        let traced: Vec<bool> =
            futures_util::stream::iter(page.fragments).map(mend).buffered(MENDS_AT_A_TIME).collect().await;
        Ok(MendedPage { next, is_recorded: !traced.contains(&false) })
    }

    /// Records a damaged fragment if a row needs it on this disk, and tries to write it anew. Fails if it may be needed
    /// and is not recorded.
    async fn mend_damaged(&self, disk: DiskId, damaged: DamagedFragment, may_mend: bool) -> Result<(), Failure> {
        let DamagedFragment { fragment, header } = damaged;
        let header = match header {
            Some(header) => Some(header),
            None => self.header_of_neighbour(&self.view(), disk, fragment).await,
        };
        let nameless = || Failure::new(FailureKind::NotFound, "no fragment of the stripe names its owner");
        let owner = header.and_then(|header| header.owner).ok_or_else(nameless)?;
        let Some(stripe) = self.stripe_of(owner.clone(), fragment.stripe).await? else { return Ok(()) };
        let view = self.view_for(&stripe).await?;
        let is_here = stripe.indexes().any(|index| index == fragment.index)
            && view.fragment_location(&stripe, fragment.index).is_some_and(|location| location.disk == disk);
        if is_here {
            self.record_damage(&owner, &stripe).await?;
        }
        if is_here
            && may_mend
            && let Err(failure) = self.mend_missing(&stripe, fragment.index).await
        {
            tracing::debug!(%fragment, %disk, %failure, "damaged fragment not rebuilt");
        }
        Ok(())
    }

    /// Asks the owner's row for a stripe; none where it doesn't refer to it, or no more.
    pub(crate) async fn stripe_of(&self, owner: Owner, stripe: StripeId) -> Result<Option<StripeRef>, Failure> {
        let stripes = self.stripes_of(self.group_of(owner.bucket, &owner.key), owner).await?;
        Ok(stripes.into_iter().find(|known| known.stripe == stripe))
    }

    /// Looks for the header of another fragment of the stripe, where the damaged one has lost its own. Only the row knows the
    /// stripe's placement group and the slots that it skips, so every disk that shares a group with this one is asked.
    async fn header_of_neighbour(
        &self,
        view: &ClusterView,
        disk: DiskId,
        fragment: FragmentId,
    ) -> Option<FragmentHeader> {
        let mut asked = BTreeSet::new();
        for pg in view.map.pgs.iter().filter(|pg| pg.disks.contains(&disk)) {
            // Every stripe has its first data fragment, and all of parity.
            let certain = std::iter::once(0).chain(pg.code.k..pg.code.k.saturating_add(pg.code.m));
            let mut questions = Vec::new();
            for index in certain.filter(|index| *index != fragment.index) {
                let others = pg.disks.iter().filter(|other| **other != disk && asked.insert((**other, index)));
                for location in others.filter_map(|other| view.location(*other)).filter(|place| place.readable) {
                    questions.push(self.fragment_header(location, FragmentId { index, ..fragment }));
                }
            }
            if let Some(header) = join_all(questions).await.into_iter().find_map(|answer| answer.ok().flatten()) {
                return Some(header);
            }
        }
        None
    }
}
