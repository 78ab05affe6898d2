//! The census's handling of orphans: stripes of fenced writers to which no row refers, such as those of failed uploads.
//!
//! The census asks to have them condemned, that is, scheduled for destruction in 14 days. The shard of their key agrees
//! only if it finds no use for them either. A mistake would lose data, so there are safeguards:
//!
//! - If orphans are too large a share of all stripes, or of one shard's, missing rows are more likely than so many
//!   failed uploads. Then none is condemned until an operator lifts the limit. Stripes that earlier censuses condemned
//!   count too, so several censuses condemn no more than one would.
//! - Nothing is condemned while garbage collection is paused, or while a recovery or a jump of time is unconfirmed.
//! - Each census checks the stripes that earlier ones condemned, and releases any to which a row refers after all.
//!
//! A storage node may invent fragments. So stripes that two nodes list are condemned first, and a disk that lists too many
//! without a row is not asked for more.

use super::report::CensusReport;
use crate::controls::Controls;
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_protocol::meta::{CONDEMNED_AT_A_TIME_MAX, JobKind, Orphan};
use plinth_protocol::storage::DAMAGED_FRAGMENTS_MAX;
use plinth_protocol::{DiskId, FragmentId, GroupId, NodeId, StripeId, WriterId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Orphans whose disks are asked at a time.
const DESCRIBED_AT_A_TIME: usize = 100;
/// Pages of damaged fragments, of 32 each, that are read from one node, and how long that may take.
const DAMAGED_PAGES_MAX: usize = 32;
const DAMAGED_TIME_MAX: Duration = Duration::from_secs(60);
/// Fragments without a row that a disk may list, however little memory a census has.
const UNCLAIMED_MIN: usize = 10_000;

/// What the rows of a shard, or of several, refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Referred {
    /// Stripes of objects and parts.
    pub(super) needed: u64,
    /// Stripes that were condemned before.
    pub(super) condemned: u64,
}

impl Referred {
    /// Returns whether so many orphans beside these stripes look as if rows were missing.
    fn has_too_many(self, orphans: u64, percent_max: u64) -> bool {
        let unused = u128::from(orphans) + u128::from(self.condemned);
        unused * 100 > (unused + u128::from(self.needed)) * u128::from(percent_max)
    }
}

/// The orphans that a census has found so far.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// How many stripes they are.
    count: u64,
    last: Option<StripeId>,
    /// The first of them, each with some of its fragments: as many as one census has condemned.
    stripes: BTreeMap<StripeId, Vec<(DiskId, FragmentId)>>,
    /// Those of them that only one node lists, and the first node that has listed the last one.
    lone: BTreeSet<StripeId>,
    last_node: Option<NodeId>,
    /// Stripes of fenced writers with a damaged fragment, as long as neither a row nor a list has shown them.
    damaged: BTreeSet<StripeId>,
    /// How many fragments without a row each disk has listed.
    unclaimed: BTreeMap<DiskId, usize>,
}

impl Orphans {
    /// Notes a fragment. They come in the order of their stripes.
    pub(super) fn note(&mut self, node: Option<NodeId>, disk: DiskId, fragment: FragmentId, condemned_max: usize) {
        let stripe = fragment.stripe;
        if self.last != Some(stripe) {
            (self.last, self.last_node, self.count) = (Some(stripe), node, self.count + 1);
            self.damaged.remove(&stripe);
            if self.stripes.len() < condemned_max {
                self.stripes.insert(stripe, Vec::new());
                self.lone.insert(stripe);
            }
        } else if node != self.last_node {
            self.lone.remove(&stripe);
            if !self.stripes.contains_key(&stripe)
                && let Some(lone) = self.lone.pop_last()
            {
                self.stripes.remove(&lone);
                self.stripes.insert(stripe, Vec::new());
            }
        }
        if let Some(fragments) = self.stripes.get_mut(&stripe) {
            fragments.push((disk, fragment));
        }
    }

    /// Counts a fragment that a disk has listed and no row refers to.
    pub(super) fn count_unclaimed(&mut self, disk: DiskId) {
        *self.unclaimed.entry(disk).or_default() += 1;
    }

    /// Returns the disks that have listed as many of those as half a part holds. What rows refer to is bounded by the
    /// rows, so a census ends without these disks.
    pub(super) fn doubted_disks(&self, fragments_max: usize) -> Vec<DiskId> {
        let bound = (fragments_max / 2).max(UNCLAIMED_MIN);
        self.unclaimed.iter().filter(|(_, count)| **count >= bound).map(|(disk, _)| *disk).collect()
    }

    /// Asks for damaged fragments, which are in no list. It comes before any row is read.
    pub(super) async fn list_damaged(&mut self, client: &Client, fence: WriterId) {
        self.damaged = damaged(client).await.into_keys().filter(|stripe| stripe.writer() < fence).collect();
    }

    /// Notes that a row refers to a stripe.
    pub(super) fn claim(&mut self, stripe: StripeId) {
        self.damaged.remove(&stripe);
    }

    /// Returns how many orphans a shard has, by those that were kept.
    fn of_shard(&self, kept: usize) -> u64 {
        let all = u128::from(self.count) * kept as u128;
        u64::try_from(all.div_ceil(self.stripes.len().max(1) as u128)).unwrap_or(u64::MAX)
    }

    /// Has the orphans condemned, unless they are more than this share of all stripes; or says in the report why not.
    pub(super) async fn condemn(
        mut self,
        client: &Client,
        percent_max: u64,
        shards: &BTreeMap<GroupId, Referred>,
        found: &mut CensusReport,
    ) {
        // They are asked for again: what was deleted meanwhile has no row either.
        let mut damaged = if self.damaged.is_empty() { BTreeMap::new() } else { damaged(client).await };
        damaged.retain(|stripe, _| self.damaged.contains(stripe));
        self.count += damaged.len() as u64;
        self.stripes.extend(damaged.keys().map(|stripe| (*stripe, Vec::new())));
        found.orphan_stripes = self.count;
        if self.count == 0 {
            found.not_condemned = None;
        }
        if self.count == 0 || found.not_condemned.is_some() {
            return;
        }
        let sum = |of: fn(&Referred) -> u64| shards.values().map(of).fold(0, u64::saturating_add);
        let all = Referred { needed: sum(|shard| shard.needed), condemned: sum(|shard| shard.condemned) };
        if all.has_too_many(self.count, percent_max) {
            tracing::warn!(orphans = self.count, ?all, "too many stripes without a row: none is condemned");
            found.not_condemned = Some(too_many("all stripes", percent_max));
            return;
        }
        let mut controls = Controls::default();
        let mut described = self.describe(client).await;
        for orphan in damaged.into_values() {
            described.entry(client.group_of(orphan.owner.bucket, &orphan.owner.key)).or_default().push(orphan);
        }
        for (group, orphans) in described {
            let (count, shard) = (self.of_shard(orphans.len()), shards.get(&group).copied().unwrap_or_default());
            if shard.has_too_many(count, percent_max) {
                tracing::warn!(%group, count, ?shard, "too many stripes of a shard without a row: none is condemned");
                found.not_condemned = Some(too_many(&format!("the stripes of {group}"), percent_max));
                continue;
            }
            for some in orphans.chunks(CONDEMNED_AT_A_TIME_MAX) {
                if !controls.allow(client, JobKind::Garbage).await {
                    found.not_condemned = Some("garbage collection is paused, or its orders are not known".into());
                    return;
                }
                match client.condemn(group, some.to_vec()).await {
                    Ok(condemned) => found.condemned += condemned,
                    Err(failure) => found.not_condemned = Some(format!("{group} has not condemned all: {failure}")),
                }
            }
        }
    }

    /// Asks the disks whose the orphans are that were kept; returns them by the shards of their keys.
    async fn describe(&self, client: &Client) -> BTreeMap<GroupId, Vec<Orphan>> {
        let mut of_shards: BTreeMap<GroupId, Vec<Orphan>> = BTreeMap::new();
        let stripes: Vec<&Vec<(DiskId, FragmentId)>> = self.stripes.values().collect();
        for some in stripes.chunks(DESCRIBED_AT_A_TIME) {
            let described = join_all(some.iter().map(|fragments| describe(client, fragments))).await;
            for orphan in described.into_iter().flatten() {
                let group = client.group_of(orphan.owner.bucket, &orphan.owner.key);
                of_shards.entry(group).or_default().push(orphan);
            }
        }
        of_shards
    }
}

/// Returns stripes of which disks keep damaged fragments. Each node has one share of them and of the time, however many
/// disks it claims to have.
async fn damaged(client: &Client) -> BTreeMap<StripeId, Orphan> {
    let (map, mut stripes) = (client.map(), BTreeMap::new());
    let mut shares: BTreeMap<Option<NodeId>, (usize, Duration)> = BTreeMap::new();
    for disk in client.damaged_disks() {
        let node = map.disk(disk).map(|disk| disk.node);
        let (pages, time) = shares.entry(node).or_insert((DAMAGED_PAGES_MAX, DAMAGED_TIME_MAX));
        let begun = Instant::now();
        match tokio::time::timeout(*time, client.describe_damaged(disk, *pages)).await {
            Ok(Ok(found)) => {
                *pages = pages.saturating_sub(found.len().div_ceil(DAMAGED_FRAGMENTS_MAX as usize));
                stripes.extend(found.into_iter().map(|orphan| (orphan.stripe.stripe, orphan)));
            }
            failed => tracing::debug!(%disk, ?failed, "damaged fragments are left to the next census"),
        }
        *time = time.saturating_sub(begun.elapsed());
    }
    stripes
}

/// Says why nothing was condemned, and what to do about it.
fn too_many(of: &str, percent_max: u64) -> String {
    format!(
        "with those condemned before they are more than {percent_max} % of {of}, as if rows were missing. If failed uploads \
         have left them: plinth census run --any-orphans"
    )
}

/// Asks the disks of an orphan's fragments, one after the other, whose it is. One that none of them tells of is left to
/// the next census.
async fn describe(client: &Client, fragments: &[(DiskId, FragmentId)]) -> Option<Orphan> {
    for (disk, fragment) in fragments {
        match client.describe_orphan(*disk, *fragment).await {
            Ok(Some(orphan)) => return Some(orphan),
            Ok(None) => {}
            Err(failure) => tracing::debug!(%fragment, %failure, "a fragment does not tell whose it is"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orphans(stripes: u64) -> Orphans {
        let mut orphans = Orphans::default();
        for number in 0..stripes {
            for index in 0..5 {
                let fragment = FragmentId { stripe: StripeId::new(WriterId(1), number, 0), index };
                orphans.note(Some(NodeId(index.into())), DiskId(index.into()), fragment, 3);
            }
        }
        orphans
    }

    #[test]
    fn all_stripes_are_counted_and_the_first_ones_kept() {
        let orphans = orphans(7);
        assert_eq!((orphans.count, orphans.stripes.len()), (7, 3));
        assert!(orphans.stripes.values().all(|fragments| fragments.len() == 5));
    }

    #[test]
    fn more_than_a_share_of_all_stripes_is_too_many() {
        let has_too_many =
            |needed, condemned, orphans, percent_max| Referred { needed, condemned }.has_too_many(orphans, percent_max);
        assert!(!has_too_many(95, 0, 5, 5));
        assert!(has_too_many(95, 0, 6, 5));
        assert!(has_too_many(95, 3, 3, 5), "three censuses condemn no more than one");
        assert!(has_too_many(0, 0, 1, 5), "nothing has a row");
        assert!(!has_too_many(0, 0, 1, 100));
        assert!(!has_too_many(u64::MAX, u64::MAX, u64::MAX, 100));
    }

    #[test]
    fn a_shard_has_its_share_of_the_orphans_that_were_not_kept() {
        assert_eq!(orphans(3).of_shard(2), 2);
        assert_eq!(orphans(300).of_shard(2), 200);
        assert_eq!(orphans(7).of_shard(1), 3, "rounded up");
        assert_eq!(Orphans::default().of_shard(0), 0);
    }
}
