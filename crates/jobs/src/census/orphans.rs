//! The census's handling of orphans: stripes of fenced writers to which no row refers, such as those of failed uploads.
//!
//! The census asks to have them condemned, that is, scheduled for destruction in 14 days. The shard of their key agrees
//! only if it finds no use for them either. A mistake would lose data, so there are safeguards:
//!
//! - If orphans are too large a share of all stripes, or of one shard's, missing rows are more likely than so many
//!   failed uploads. Then none is condemned until an operator lifts the limit. Stripes that earlier censuses condemned
//!   count too, so several censuses condemn no more than one would.
//! - Nothing is condemned while garbage collection is paused, or while a recovery or a jump of time is unconfirmed.
//! - No orphan is condemned while its object has lost its data. It may be the result of a rewrite that a recovery has missed.
//! - Each census checks the stripes that earlier ones condemned, and releases any to which a row refers after all.
//!
//! A storage node may invent fragments. So stripes that two nodes list are condemned first, and a disk that lists too many
//! without a row is not asked for more.

use super::report::{CensusReport, LAST_COPIES, REMEDIES};
use crate::controls::Controls;
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_protocol::meta::{CONDEMNED_AT_A_TIME_MAX, JobKind, Orphan, Query, Reply, StripeHolder, StripesQuery};
use plinth_protocol::packs::PACKS;
use plinth_protocol::storage::DAMAGED_FRAGMENTS_MAX;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, GroupId, NodeId, StripeId, WriterId, record};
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
/// Most ranges of ids by which a census remembers where it has found orphans.
pub(super) const SPANS_MAX: usize = 16;
/// How long a request to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);

record! {
    /// A range of stripe ids that begins and ends with an orphan.
    #[derive(Copy)]
    pub struct OrphanSpan {
        1 => first: StripeId,
        2 => last: StripeId,
        /// How many orphans were found in it.
        3 => count: u64,
    }
}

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
    /// Those of them that were still on their disks after all rows had been read.
    damaged_orphans: Vec<Orphan>,
    /// Where the orphans of the current batch are, and those of the earlier batches, in the order of their ids.
    batch_span: Option<OrphanSpan>,
    spans: Vec<OrphanSpan>,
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
            let span = self.batch_span.get_or_insert(OrphanSpan { first: stripe, last: stripe, count: 0 });
            span.last = stripe;
            span.count += 1;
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

    /// Remembers where the orphans of a batch were.
    pub(super) fn end_batch(&mut self) {
        if let Some(span) = self.batch_span.take() {
            self.add_span(span);
        }
    }

    /// Adds a span. Spans that overlap are merged, and so are the two closest ones if there are too many.
    fn add_span(&mut self, span: OrphanSpan) {
        let spans = &mut self.spans;
        spans.insert(spans.partition_point(|other| other.first < span.first), span);
        loop {
            let gaps = spans.windows(2).map(|pair| pair[1].first.0.saturating_sub(pair[0].last.0));
            let closest = gaps.enumerate().min_by_key(|(_, gap)| *gap);
            let Some((at, _)) = closest.filter(|(_, gap)| *gap == 0 || spans.len() > SPANS_MAX) else { return };
            let next = spans.remove(at + 1);
            spans[at].last = spans[at].last.max(next.last);
            spans[at].count += next.count;
        }
    }

    /// Returns ranges of ids that hold all orphans found so far.
    pub(super) fn spans(&self) -> &[OrphanSpan] {
        &self.spans
    }

    /// Returns how many stripes are orphans.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns how many orphans are kept for condemning that no single node can have invented.
    pub(super) fn confirmed(&self) -> usize {
        self.stripes.len() - self.lone.len()
    }

    /// Counts a fragment that a disk has listed and no row refers to.
    pub(super) fn count_unclaimed(&mut self, disk: DiskId) {
        *self.unclaimed.entry(disk).or_default() += 1;
    }

    /// Returns the disks that have listed as many of those as half a batch holds. What rows refer to is bounded by the
    /// rows, so a census ends without these disks.
    pub(super) fn doubted_disks(&self, fragments_max: usize) -> Vec<DiskId> {
        let bound = (fragments_max / 2).max(UNCLAIMED_MIN);
        self.unclaimed.iter().filter(|(_, count)| **count >= bound).map(|(disk, _)| *disk).collect()
    }

    /// Asks for the damaged fragments in a range of ids, which are in no list. It comes before any row of the range is read.
    pub(super) async fn list_damaged(
        &mut self,
        client: &Client,
        fence: WriterId,
        from: StripeId,
        end: Option<StripeId>,
    ) {
        let is_in_range = |stripe: &StripeId| *stripe >= from && end.is_none_or(|end| *stripe < end);
        let stripes = damaged(client).await.into_keys().filter(is_in_range);
        self.damaged = stripes.filter(|stripe| stripe.writer() < fence).collect();
    }

    /// Counts those of them that no row refers to. It comes after all rows of the range have been read.
    pub(super) async fn count_damaged(&mut self, client: &Client) {
        let unclaimed = std::mem::take(&mut self.damaged);
        if unclaimed.is_empty() {
            return;
        }
        // They are asked for again: what was deleted meanwhile has no row either.
        for (stripe, orphan) in damaged(client).await.into_iter().filter(|(stripe, _)| unclaimed.contains(stripe)) {
            self.count += 1;
            self.stripes.insert(stripe, Vec::new());
            self.damaged_orphans.push(orphan);
            self.add_span(OrphanSpan { first: stripe, last: stripe, count: 1 });
        }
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

    /// Takes the number of orphans in the whole cluster, of which only some were noted here.
    pub(super) fn set_count(&mut self, count: u64) {
        self.count = count;
    }

    /// Has the orphans condemned, unless they are more than this share of all stripes; or says in the report why not.
    /// `all` is what the rows of all shards refer to.
    pub(super) async fn condemn(mut self, client: &Client, percent_max: u64, all: Referred, found: &mut CensusReport) {
        if !may_condemn(percent_max, all, found) {
            return;
        }
        let mut controls = Controls::default();
        let mut described = self.describe(client).await;
        for orphan in std::mem::take(&mut self.damaged_orphans) {
            described.entry(client.group_of(orphan.owner.bucket, &orphan.owner.key)).or_default().push(orphan);
        }
        self.keep_needed(client, &mut described, percent_max >= 100, found).await;
        for (group, mut orphans) in described {
            for orphan in &mut orphans {
                let found = self.stripes.get(&orphan.stripe.stripe).map_or(&[][..], Vec::as_slice);
                client.widen_search(orphan, found);
            }
            let count = self.of_shard(orphans.len());
            match has_shard_too_many(client, group, count, percent_max).await {
                Ok(false) => {}
                Ok(true) => {
                    tracing::warn!(%group, count, "too many stripes of a shard without a row: none is condemned");
                    found.not_condemned = Some(too_many(&format!("the stripes of {group}"), percent_max));
                    continue;
                }
                Err(failure) => {
                    found.not_condemned = Some(format!("the stripes of {group} could not be counted: {failure}"));
                    continue;
                }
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

    /// Takes the orphans out that objects may need: packs that have members, and the stripes of objects that have lost their data.
    async fn keep_needed(
        &self,
        client: &Client,
        described: &mut BTreeMap<GroupId, Vec<Orphan>>,
        takes_any: bool,
        found: &mut CensusReport,
    ) {
        let all = described.values().flatten().collect();
        let packs = super::packs::rescue(client, all, &self.stripes, takes_any, found).await;
        if let Some((pack, why)) = packs.last_key_value() {
            found.not_condemned = Some(format!("the pack {pack} has no row, and stays: {why}"));
        }
        for orphans in described.values_mut() {
            orphans.retain(|orphan| orphan.owner.bucket != PACKS || !packs.contains_key(&orphan.owner.key));
            for some in std::mem::take(orphans).chunks(DESCRIBED_AT_A_TIME) {
                let asked = Vec::from_iter(some.iter().map(|orphan| client.has_lost_data(&orphan.owner)));
                for (orphan, has_lost_data) in some.iter().zip(join_all(asked).await) {
                    match has_lost_data {
                        Ok(false) => orphans.push(orphan.clone()),
                        Ok(true) => found.not_condemned = Some(format!("{LAST_COPIES}. {REMEDIES}")),
                        Err(failure) => found.not_condemned = Some(format!("objects may need some of them: {failure}")),
                    }
                }
            }
        }
    }

    /// Asks the disks whose the orphans are that were kept; returns them by the shards of their keys.
    async fn describe(&self, client: &Client) -> BTreeMap<GroupId, Vec<Orphan>> {
        let mut of_shards: BTreeMap<GroupId, Vec<Orphan>> = BTreeMap::new();
        let stripes: Vec<&Vec<(DiskId, FragmentId)>> = self.stripes.values().collect();
        for some in stripes.chunks(DESCRIBED_AT_A_TIME) {
            let described = join_all(some.iter().map(|fragments| describe_one(client, fragments))).await;
            for orphan in described.into_iter().flatten() {
                let group = client.group_of(orphan.owner.bucket, &orphan.owner.key);
                of_shards.entry(group).or_default().push(orphan);
            }
        }
        of_shards
    }
}

/// Returns whether a report has orphans that may be condemned, judged for the cluster as a whole. Otherwise the report says
/// why not. `all` is what the rows of all shards refer to.
pub(super) fn may_condemn(percent_max: u64, all: Referred, found: &mut CensusReport) -> bool {
    let orphans = found.orphan_stripes;
    if orphans == 0 {
        found.not_condemned = None;
    } else if found.not_condemned.is_none() && all.has_too_many(orphans, percent_max) {
        tracing::warn!(orphans, ?all, "too many stripes without a row: none is condemned");
        found.not_condemned = Some(too_many("all stripes", percent_max));
    }
    orphans > 0 && found.not_condemned.is_none()
}

/// Returns whether so many orphans are too large a share of a shard's stripes.
///
/// It counts the shard's stripes now, and only until there are enough. Counts from the census would be stale after a split.
async fn has_shard_too_many(client: &Client, group: GroupId, orphans: u64, percent_max: u64) -> Result<bool, Failure> {
    if percent_max >= 100 {
        return Ok(false);
    }
    let Reply::ShardStat(stat) = client.query(group, Query::ShardStat, Instant::now() + META_TIMEOUT).await? else {
        return Err(Failure::new(FailureKind::Internal, "unexpected answer: ShardStat"));
    };
    let mut shard = Referred { needed: 0, condemned: stat.condemned.unwrap_or(0) };
    // No stripe has the id 0. A query for a range is answered from the index, which skips objects without stripes.
    let mut query = StripesQuery { after: None, from: StripeId(1), to: None, groups: Vec::new() };
    loop {
        let page = client.stripes_page(group, query.clone()).await?;
        let needed = page.rows.iter().filter(|row| row.holder != StripeHolder::Deleted);
        shard.needed += needed.map(|row| row.stripes.len() as u64).sum::<u64>();
        query.after = page.next.filter(|next| next.holder != StripeHolder::Deleted);
        let has_too_many = shard.has_too_many(orphans, percent_max);
        if !has_too_many || query.after.is_none() {
            return Ok(has_too_many);
        }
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
///
/// A fragment that repair has written may lack the version id that the others have. Garbage collection keeps a stripe that was
/// condemned without that id, so such a fragment is believed last.
pub(super) async fn describe_one(client: &Client, fragments: &[(DiskId, FragmentId)]) -> Option<Orphan> {
    let mut without_id = None;
    for (disk, fragment) in fragments {
        match client.describe_orphan(*disk, *fragment).await {
            Ok(Some(orphan)) if orphan.owner.version.is_some() || orphan.owner.upload.is_some() => return Some(orphan),
            Ok(described) => without_id = without_id.or(described),
            Err(failure) => tracing::debug!(%fragment, %failure, "a fragment does not tell whose it is"),
        }
    }
    without_id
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
    fn spans_hold_all_orphans_however_many_batches_have_some() {
        let mut orphans = Orphans::default();
        let ids = Vec::from_iter((1..100).map(|number| StripeId(number * number)));
        for stripe in &ids {
            orphans.note(None, DiskId(1), FragmentId { stripe: *stripe, index: 0 }, 3);
            orphans.end_batch();
        }
        // A damaged orphan comes out of order.
        orphans.add_span(OrphanSpan { first: StripeId(2), last: StripeId(2), count: 1 });
        assert_eq!(orphans.spans().len(), SPANS_MAX);
        assert_eq!(orphans.spans().iter().map(|span| span.count).sum::<u64>(), 100);
        for span in orphans.spans() {
            let inside = ids.iter().chain([&StripeId(2)]).filter(|id| (span.first..=span.last).contains(*id));
            assert_eq!(inside.count() as u64, span.count, "{span:?}");
        }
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
