//! The census: a job that lists the fragments on all disks, and compares them with the rows of the metadata.
//!
//! The metadata counts only the missing fragments that it knows of. A census also finds fragments that have vanished
//! unnoticed, and orphans, to which no row refers. So it is the proof that a cluster has healed. Missing fragments are
//! recorded in their shards, and rebuilt at once if possible. A census deletes nothing: at its end it has orphans
//! condemned, that is, scheduled for later destruction (`census/orphans.rs`).
//!
//! The map forgets which fragments a disk had once the disk is declared lost. If that disk returns, only its list tells. So the
//! census also copies the fragments of unreadable stripes back from wherever it finds them.
//!
//! # Batches
//!
//! A cluster may have more fragments than memory has room for. So the census goes through the ids of stripes in several
//! batches, each with at most [`CensusLimits::fragments_max`] fragments. Disks list fragments in the order of their ids, so
//! that all batches together read each list once. Shards find the rows of each batch by their index of stripes.
//!
//! A census of more than one batch is also divided into *parts*, which the gateways share (`census/parts.rs`).
//!
//! # Why a cluster that is being written to gives no false alarm
//!
//! Within a batch, the disks' lists are read first, then the rows, and every mismatch is checked a second time.
//!
//! - **A fragment that is not in its disk's list, but in a row:** it may be newer than the list. So the disk is asked again,
//!   and *after* that the row. Fragments are written before their row and deleted at least the retention period after it has
//!   gone. A row that still refers to the fragment now did so when the disk said that it is not there: it is missing.
//! - **A fragment in a list, but in no row:** its row may be gone, and the fragment with it. The disk is asked again whether
//!   it still has it. Or its row came after its kind of rows had been read. Only an unfenced writer's stripes get a new
//!   row, and the fence is read before the lists: fragments of fenced writers are orphans, the others may be uploads that
//!   are under way. Rows pass a stripe on only from objects and parts to deferred deletes, which are read last, so that no
//!   stripe slips through.
//! - **A disk that does not answer** is named in the report, and its fragments count as unknown, never as missing.

mod compare;
mod fragment_list;
mod losses;
pub mod offline;
mod orphans;
mod packs;
mod parts;
mod patience;
mod recovery;
mod report;
mod requests;
mod sample;
mod stripe_file;
mod worker;

pub use fragment_list::{FragmentList, ListedDisk, write_list};
pub use plinth_protocol::meta::{ACCEPT_LOSSES, ANY_ORPHANS};
pub use report::{CensusReport, FragmentCounts, LostObject, StripeCounts, Unclaimed, UncountedDisk};
pub use requests::RECOVERY_REASON;
pub use stripe_file::StripeFileWriter;
pub use worker::CensusWorker;

use compare::{Batch, Mark, Place, Seen, Verdict, judge, place_of};
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use orphans::{Orphans, Referred};
use patience::{META_TIMEOUT, RETRY_AFTER, patiently};
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{BucketsQuery, LIST_ENTRIES_MAX, Query, Reply, StripeHolder, StripesQuery, StripesRow};
use plinth_protocol::packs::{PACKS, PACKS_NAME};
use plinth_protocol::repair::renamed::BodyName;
use plinth_protocol::storage::{FragmentPage, LIST_FRAGMENTS_MAX};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::{BucketId, DiskId, Failure, FailureKind, FragmentId, GroupId, StripeId, WriterId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tokio::time::Instant;

/// Fragments that are read from all disks together at a time: they are sorted in one go.
const WINDOW_FRAGMENTS: usize = 64 << 10;
/// Disks that are asked at a time.
const DISKS_AT_A_TIME: usize = 32;
/// Fragments in a page when a disk is asked again for some.
const LOOK_FRAGMENTS: u32 = 256;
/// Fragments without a row that are looked at again at a time.
const LEFTOVERS_AT_A_TIME: usize = 16 << 10;
/// How often a stripe is looked at again whose fragments move about meanwhile.
const LOOKS_MAX: usize = 3;
/// Stripes whose damage is recorded at a time.
const RECORDS_AT_A_TIME: usize = 32;
/// Missing fragments that are written anew at a time: clients come first.
const HEALS_AT_A_TIME: usize = 4;

/// What a census may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CensusLimits {
    /// Most fragments in memory at a time, at 24 bytes each, but for one page of each disk.
    pub fragments_max: usize,
    /// Most objects that are named in the report.
    pub examples_max: usize,
    /// Most stripes that are condemned: the next census goes on with the others.
    pub condemned_max: usize,
    /// Largest share of all stripes, and of those of a shard, in percent, that may be orphans: if there are more, none
    /// is condemned.
    pub orphans_percent_max: u64,
    /// Lost stripes are written off, and a recovery counts as checked although the disks may have last copies.
    pub accepts_losses: bool,
}

impl Default for CensusLimits {
    /// 96 MiB of fragments.
    fn default() -> Self {
        CensusLimits {
            fragments_max: 4 << 20,
            examples_max: 20,
            condemned_max: 10_000,
            orphans_percent_max: 5,
            accepts_losses: false,
        }
    }
}

/// Counts the fragments of all disks, compares them with the rows of all shards, writes anew what is missing, and has
/// condemned what nothing refers to.
///
/// `report` is told how many fragments have been accounted for, and how many the disks say that they have. The future may
/// be dropped at any time: what is under way then is repeated by the next census. Fails where a shard does not answer for
/// minutes, since without its rows nothing can be said.
pub fn run<'a>(
    client: &'a Client,
    report: &'a mut (dyn FnMut(u64, Option<u64>) + Send),
    limits: CensusLimits,
) -> BoxFuture<'a, Result<CensusReport, Failure>> {
    Box::pin(async move {
        if !client.map().has(Feature::Jobs) {
            let text =
                "a census needs feature level 3, which the cluster reaches once all metadata nodes run this version";
            return Err(Failure::new(FailureKind::Unavailable, text));
        }
        let mut census = Census::new(client, limits);
        census.total = fragment_counts(client).await.into_iter().map(|(_, count)| count).fold(0, u64::saturating_add);
        let sampled = sample::verify(client, DISKS_AT_A_TIME).await;
        let recovered_ms = census.count_and_check(StripeId(0), None, report).await?;
        sampled.unmark(client, |disk| !census.silent.contains_key(disk)).await;
        census.name_silent_disks();
        recovery::settle(client, recovered_ms, limits.accepts_losses, &mut census.found).await?;
        let orphans = std::mem::take(&mut census.orphans);
        orphans.condemn(client, limits.orphans_percent_max, census.referred, &mut census.found).await;
        census.finish().await
    })
}

/// Asks the disks how many fragments they have. A disk that does not answer is left out; its listing will fail too.
async fn fragment_counts(client: &Client) -> Vec<(DiskId, u64)> {
    let asked = Batch::new(&client.map(), StripeId(0)).asked();
    let mut counts = Vec::new();
    for disks in asked.chunks(DISKS_AT_A_TIME) {
        let answers = join_all(disks.iter().map(|(_, disk)| client.count_fragments(*disk))).await;
        counts.extend(disks.iter().zip(answers).filter_map(|((_, disk), answer)| Some((*disk, answer.ok()?))));
    }
    counts
}

/// A census that is under way.
struct Census<'a> {
    client: &'a Client,
    limits: CensusLimits,
    found: CensusReport,
    /// Disks that have not answered at some time, each with its last failure.
    silent: BTreeMap<DiskId, String>,
    /// Disks that are not asked for their lists.
    left_out: Vec<DiskId>,
    /// The buckets and bodies of the lost objects that the report names.
    bodies_of_lost: Vec<(BucketId, BodyName)>,
    orphans: Orphans,
    /// Present while it checks a recovery.
    check: Option<recovery::Check>,
    /// The condemned stripes of a batch, each with its shard.
    condemned: Vec<(GroupId, StripeId)>,
    /// What the rows of all shards refer to.
    referred: Referred,
    /// Fragments of the batches that are done, and of all disks when the census began.
    done: u64,
    total: u64,
}

impl<'a> Census<'a> {
    fn new(client: &'a Client, limits: CensusLimits) -> Self {
        let found = CensusReport { started_ms: client.now().millis(), ..CensusReport::default() };
        Census {
            client,
            limits,
            found,
            silent: BTreeMap::new(),
            left_out: Vec::new(),
            bodies_of_lost: Vec::new(),
            orphans: Orphans::default(),
            check: None,
            condemned: Vec::new(),
            referred: Referred::default(),
            done: 0,
            total: 0,
        }
    }

    /// As [`Census::count`], and checks what a recovery has missed if there was one. Returns the time of that recovery.
    async fn count_and_check(
        &mut self,
        from: StripeId,
        end: Option<StripeId>,
        report: &mut (dyn FnMut(u64, Option<u64>) + Send),
    ) -> Result<Option<u64>, Failure> {
        self.check = recovery::Check::begin(self.client, self.limits.orphans_percent_max >= 100).await?;
        if let Some(check) = self.check.as_ref().filter(|_| from == StripeId(0)) {
            check.search_packs(self.client, &mut self.found).await?;
        }
        self.count(from, end, report).await?;
        let Some(check) = self.check.take() else { return Ok(None) };
        check.end(self.client, &mut self.found).await;
        Ok(check.recovered_ms)
    }

    /// Counts and heals the stripes with ids from `from` up to `end`, which is excluded. It notes orphans, and condemns none.
    async fn count(
        &mut self,
        from: StripeId,
        end: Option<StripeId>,
        report: &mut (dyn FnMut(u64, Option<u64>) + Send),
    ) -> Result<(), Failure> {
        let client = self.client;
        let mut next = from;
        loop {
            // Before the lists: from now on nothing of older writers is published.
            let fence = self.fence().await?;
            if next == from {
                self.orphans.list_damaged(client, fence, from, end).await;
            }
            let mut batch = self.lists(next, end).await;
            for group in client.each_shard() {
                self.rows(group, &mut batch, report).await?;
            }
            self.restore_needed(&batch).await?;
            self.leftovers(&batch, fence).await;
            self.orphans.end_batch();
            if let Some(check) = &mut self.check {
                for orphan in check.end_batch(client, &mut self.found).await {
                    self.name_lost(&orphan.owner, &orphan.stripe, 0);
                }
            }
            self.done += batch.len() as u64;
            match batch.to.filter(|to| Some(*to) != end) {
                Some(to) => next = to,
                None => break,
            }
        }
        self.orphans.count_damaged(client).await;
        self.found.orphan_stripes = self.orphans.count();
        Ok(())
    }

    /// Returns the writer below which no shard publishes anything any more.
    async fn fence(&mut self) -> Result<WriterId, Failure> {
        let client = self.client;
        let mut lowest = None;
        for group in client.each_shard() {
            let ask = || client.query(group, Query::ShardStat, Instant::now() + META_TIMEOUT);
            let fence = match patiently(ask).await? {
                Reply::ShardStat(stat) => {
                    if stat.recovered.is_some() || stat.expiry_held_ms.is_some() {
                        let text = "a recovery or a jump of time is not confirmed: plinth clock confirm";
                        self.found.not_condemned = Some(text.into());
                    }
                    stat.fence
                }
                _ => return Err(Failure::new(FailureKind::Internal, "unexpected answer: ShardStat")),
            };
            lowest = Some(lowest.map_or(fence, |lowest: WriterId| lowest.min(fence)));
        }
        Ok(lowest.unwrap_or(WriterId(0)))
    }

    /// Lists the fragments of all disks from a stripe on, until memory is taken, the lists end, or `end` is reached.
    async fn lists(&mut self, from: StripeId, end: Option<StripeId>) -> Batch {
        let mut batch = Batch::new(&self.client.map(), from);
        self.left_out.iter().for_each(|disk| batch.leave_out(*disk));
        for disk in self.orphans.doubted_disks(self.limits.fragments_max) {
            batch.leave_out(disk);
            self.silent.insert(disk, "it lists too many fragments that no row refers to".into());
        }
        let fragments_max = self.limits.fragments_max.max(1);
        let each = fragments_max.min(WINDOW_FRAGMENTS) / batch.asked().len().max(1);
        let mut limit = u32::try_from(each).unwrap_or(u32::MAX).clamp(1, LIST_FRAGMENTS_MAX);
        while let Some(begin) = batch.to.filter(|to| Some(*to) != end && batch.len() < fragments_max) {
            let pages = self.pages(&batch, FragmentId { stripe: begin, index: 0 }, limit).await;
            batch.extend(pages);
            if let Some(end) = end {
                batch.end_at(end);
            }
            if batch.to == Some(begin) {
                // A page ended within its first stripe. One of the longest has room for more than a stripe can have.
                limit = limit.saturating_mul(2).min(LIST_FRAGMENTS_MAX);
            }
        }
        batch
    }

    /// Asks the disks of a batch for one page each.
    async fn pages(&mut self, batch: &Batch, first: FragmentId, limit: u32) -> Vec<(u16, Option<FragmentPage>)> {
        let mut pages = Vec::new();
        for disks in batch.asked().chunks(DISKS_AT_A_TIME) {
            let answers = join_all(disks.iter().map(|(_, disk)| list(self.client, *disk, first, limit))).await;
            for ((number, disk), answer) in disks.iter().zip(answers) {
                pages.push((*number, self.heard(*disk, answer)));
            }
        }
        pages
    }

    /// Notes a disk that has not answered.
    fn heard<T>(&mut self, disk: DiskId, answer: Result<T, Failure>) -> Option<T> {
        answer.map_err(|failure| self.silent.insert(disk, failure.to_string())).ok()
    }

    /// Compares the rows of a shard with the lists.
    async fn rows(
        &mut self,
        group: GroupId,
        batch: &mut Batch,
        report: &mut (dyn FnMut(u64, Option<u64>) + Send),
    ) -> Result<(), Failure> {
        let client = self.client;
        let mut query = StripesQuery { after: None, from: batch.from, to: batch.to, groups: Vec::new() };
        loop {
            let page = patiently(|| client.stripes_page(group, query.clone())).await?;
            let map = client.map();
            let mut doubtful = Vec::new();
            let mut copies = Vec::new();
            for row in page.rows {
                let owner = row.owner();
                let mut stripes = Vec::new();
                for stripe in row.stripes {
                    batch.claim(&map, &stripe, row.holder);
                    self.orphans.claim(stripe.stripe);
                    if row.condemned.is_some() {
                        self.referred.condemned += 1;
                        self.condemned.push((group, stripe.stripe));
                    }
                    if row.holder == StripeHolder::Deleted {
                        continue;
                    }
                    self.referred.needed += 1;
                    let judged = judge(&map, &stripe, |disk, fragment| batch.seen(disk, fragment));
                    let found = batch.copies_to_salvage(stripe.stripe, &judged);
                    copies.extend((!found.is_empty()).then(|| (owner.clone(), stripe.clone(), found.clone())));
                    match !found.is_empty() || judged.is_doubtful() || batch.is_open(&map, &stripe, &judged) {
                        true => stripes.push(stripe),
                        false => self.found.count(&judged),
                    }
                }
                if !stripes.is_empty() {
                    doubtful.push(StripesRow { stripes, ..row });
                }
            }
            salvage(client, &copies).await;
            for look in 1..=LOOKS_MAX {
                if !doubtful.is_empty() {
                    doubtful = self.look_again_at(group, batch, doubtful, look == LOOKS_MAX).await?;
                }
            }
            let done = self.done + batch.claimed;
            report(done, Some(self.total.max(done)));
            match page.next {
                Some(next) => query.after = Some(next),
                None => return Ok(()),
            }
        }
    }

    /// Judges stripes that seem to lack fragments by what disks and rows say now, in this order. Returns those whose
    /// fragments have come to belong on disks that were not asked, unless this look is the last one.
    async fn look_again_at(
        &mut self,
        group: GroupId,
        batch: &Batch,
        rows: Vec<StripesRow>,
        is_last: bool,
    ) -> Result<Vec<StripesRow>, Failure> {
        let client = self.client;
        if let Err(failure) = client.refresh_map().await {
            tracing::debug!(%failure, "map not refreshed");
        }
        let map = client.map();
        let mut wanted: BTreeMap<DiskId, BTreeSet<FragmentId>> = BTreeMap::new();
        for stripe in rows.iter().flat_map(|row| &row.stripes) {
            for index in stripe.indexes() {
                if let Place::On(disk) = place_of(&map, stripe, index)
                    && batch.seen(disk, stripe.fragment(index)) == Seen::Absent
                {
                    wanted.entry(disk).or_default().insert(stripe.fragment(index));
                }
            }
        }
        let looked = self.look_again(wanted).await;
        let seen = |disk, fragment| match (batch.seen(disk, fragment), looked.get(&(disk, fragment))) {
            (Seen::Absent, Some(true)) => Seen::There,
            (Seen::Absent, Some(false)) => Seen::Absent,
            // It was not asked for: it has come to belong there since.
            (Seen::Absent, None) => Seen::Unknown,
            (listed, _) => listed,
        };
        let (mut damaged, mut missing, mut open) = (Vec::new(), Vec::new(), Vec::new());
        for row in rows {
            let now = patiently(|| client.stripes_now(group, &row)).await?;
            let mut again = Vec::new();
            // What the row does not refer to any more has been deleted or replaced.
            for stripe in now.iter().filter(|now| row.stripes.iter().any(|before| before.stripe == now.stripe)) {
                let judged = judge(&map, stripe, seen);
                if !is_last && batch.is_open(&map, stripe, &judged) {
                    again.push(stripe.clone());
                    continue;
                }
                self.found.count(&judged);
                if judged.missing != 0 {
                    damaged.push((row.owner(), stripe.clone()));
                }
                if judged.verdict() == Verdict::Lost {
                    tracing::warn!(stripe = %stripe.stripe, "too few fragments are left of a stripe");
                    self.name_lost(&row.owner(), stripe, judged.there.count_ones());
                } else {
                    let absent = stripe.indexes().filter(|index| judged.missing >> index & 1 == 1);
                    missing.extend(absent.map(|index| (stripe.clone(), index)));
                }
            }
            if !again.is_empty() {
                open.push(StripesRow { stripes: again, ..row });
            }
        }
        for some in damaged.chunks(RECORDS_AT_A_TIME) {
            let recorded = some.iter().map(|(owner, stripe)| patiently(|| client.record_damage(owner, stripe)));
            join_all(Vec::from_iter(recorded)).await.into_iter().collect::<Result<(), Failure>>()?;
        }
        self.heal(missing).await;
        Ok(open)
    }

    /// Asks disks whether they have these fragments now. Nothing is known of those whose disk does not answer.
    async fn look_again(
        &mut self,
        wanted: BTreeMap<DiskId, BTreeSet<FragmentId>>,
    ) -> HashMap<(DiskId, FragmentId), bool> {
        let wanted: Vec<(DiskId, Vec<FragmentId>)> =
            wanted.into_iter().map(|(disk, fragments)| (disk, fragments.into_iter().collect())).collect();
        let mut looked = HashMap::new();
        for disks in wanted.chunks(DISKS_AT_A_TIME) {
            let answers =
                join_all(disks.iter().map(|(disk, fragments)| still_there(self.client, *disk, fragments))).await;
            for ((disk, fragments), answer) in disks.iter().zip(answers) {
                if let Some(there) = self.heard(*disk, answer) {
                    looked.extend(fragments.iter().map(|fragment| ((*disk, *fragment), there.contains(fragment))));
                }
            }
        }
        looked
    }

    /// Names an object of whose stripe only so many fragments are found.
    fn name_lost(&mut self, row: &Owner, stripe: &StripeRef, found: u32) {
        let body = (row.bucket, BodyName::of(row));
        if self.found.lost.len() >= self.limits.examples_max || self.bodies_of_lost.contains(&body) {
            return;
        }
        self.bodies_of_lost.push(body);
        self.found.lost.push(LostObject {
            bucket: row.bucket.to_string(),
            key: row.key.clone(),
            part: row.part,
            stripe: stripe.stripe.to_string(),
            found,
            needed: stripe.data_count().into(),
        });
    }

    /// Writes missing fragments anew.
    async fn heal(&mut self, missing: Vec<(StripeRef, u8)>) {
        for some in missing.chunks(HEALS_AT_A_TIME) {
            let healed = join_all(some.iter().map(|(stripe, index)| self.client.mend_missing(stripe, *index))).await;
            for ((stripe, index), outcome) in some.iter().zip(healed) {
                match outcome {
                    Ok(()) => self.found.fragments.healed += 1,
                    Err(failure) => {
                        tracing::info!(fragment = %stripe.fragment(*index), %failure, "missing fragment not rebuilt");
                    }
                }
            }
        }
    }

    /// Takes condemned stripes back that an object or a part refers to. None ever does: this would be a bug, and the
    /// last moment to notice it.
    async fn restore_needed(&mut self, batch: &Batch) -> Result<(), Failure> {
        let client = self.client;
        for (group, stripe) in std::mem::take(&mut self.condemned) {
            if batch.is_needed(stripe) {
                tracing::error!(event = "condemned_stripe_needed", %stripe, "a row refers to a condemned stripe: it is kept");
                self.found.restored += patiently(|| client.restore(group, vec![stripe])).await?;
            }
        }
        Ok(())
    }

    /// Counts what the lists of a batch have and no row wants there, as far as it is still there.
    async fn leftovers(&mut self, batch: &Batch, fence: WriterId) {
        self.found.deleted += batch.deleted();
        let map = self.client.map();
        for begin in (0..batch.len()).step_by(LEFTOVERS_AT_A_TIME) {
            let leftovers = batch.leftovers(begin..batch.len().min(begin + LEFTOVERS_AT_A_TIME));
            let mut wanted: BTreeMap<DiskId, BTreeSet<FragmentId>> = BTreeMap::new();
            for leftover in &leftovers {
                if leftover.mark == Mark::Unclaimed {
                    self.orphans.count_unclaimed(leftover.disk);
                }
                wanted.entry(leftover.disk).or_default().insert(leftover.fragment);
            }
            let looked = self.look_again(wanted).await;
            let is_there =
                |leftover: &&compare::Leftover| looked.get(&(leftover.disk, leftover.fragment)) == Some(&true);
            for leftover in leftovers.iter().filter(is_there) {
                if let Some(check) = self.check.as_mut().filter(|_| leftover.mark != Mark::Misplaced) {
                    check.note(leftover.disk, leftover.fragment);
                }
                match leftover.mark {
                    Mark::Misplaced => self.found.misplaced += 1,
                    _ if leftover.fragment.stripe.writer() < fence => {
                        self.found.orphans.count(leftover.bytes);
                        let node = map.disk(leftover.disk).map(|disk| disk.node);
                        self.orphans.note(node, leftover.disk, leftover.fragment, self.limits.condemned_max);
                    }
                    _ => self.found.unpublished.count(leftover.bytes),
                }
            }
        }
    }

    fn name_silent_disks(&mut self) {
        let map = self.client.map();
        let name = |disk: &DiskId| map.disk(*disk).map_or_else(|| disk.to_string(), |disk| disk.name.clone());
        let not_counted = self.silent.iter().map(|(disk, why)| UncountedDisk { name: name(disk), why: why.clone() });
        self.found.disks_not_counted = not_counted.collect();
    }

    /// Puts names to ids, and ends the report.
    async fn finish(mut self) -> Result<CensusReport, Failure> {
        let names = self.bucket_names().await?;
        let keys = patiently(|| self.client.present_keys(&self.bodies_of_lost, None)).await?;
        for (((bucket, _), key), lost) in self.bodies_of_lost.iter().zip(keys).zip(&mut self.found.lost) {
            lost.key = key;
            if let Some(name) = names.get(bucket) {
                lost.bucket.clone_from(name);
            }
        }
        let mut named = BTreeSet::new();
        self.found.lost.retain(|lost| named.insert((lost.bucket.clone(), lost.key.clone())));
        self.name_silent_disks();
        let map = self.client.map();
        let counted =
            Batch::new(&map, StripeId(0)).asked().iter().filter(|(_, disk)| !self.silent.contains_key(disk)).count();
        self.found.disks_counted = counted as u64;
        self.found.finished_ms = self.client.now().millis();
        Ok(self.found)
    }

    /// Returns the names of the buckets of lost objects.
    async fn bucket_names(&self) -> Result<HashMap<BucketId, String>, Failure> {
        let client = self.client;
        let mut names = HashMap::from([(PACKS, PACKS_NAME.to_owned())]);
        let mut query = BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account: None };
        let wanted = BTreeSet::from_iter(self.bodies_of_lost.iter().map(|(bucket, _)| *bucket));
        while wanted.iter().any(|bucket| !names.contains_key(bucket)) {
            let page = patiently(|| client.buckets(query.clone())).await?;
            query.after = page.buckets.last().map(|row| row.name.clone());
            let of_lost = page.buckets.into_iter().filter(|row| wanted.contains(&row.bucket));
            names.extend(of_lost.map(|row| (row.bucket, row.name)));
            if !page.more || query.after.is_none() {
                break;
            }
        }
        Ok(names)
    }
}

/// Copies fragments of unreadable stripes back from the disks that still have them.
async fn salvage(client: &Client, copies: &[(Owner, StripeRef, BTreeMap<u8, DiskId>)]) {
    for some in copies.chunks(HEALS_AT_A_TIME) {
        let each = some.iter().map(|(owner, stripe, found)| client.salvage(owner, stripe, found));
        for ((_, stripe, _), outcome) in some.iter().zip(join_all(Vec::from_iter(each)).await) {
            if let Err(failure) = outcome {
                tracing::warn!(stripe = %stripe.stripe, %failure, "fragment not copied back");
            }
        }
    }
}

/// Asks a disk for a page of its fragments, and once more where nobody answers: its node may be restarting.
async fn list(client: &Client, disk: DiskId, first: FragmentId, limit: u32) -> Result<FragmentPage, Failure> {
    match client.list_fragments(disk, first, limit).await {
        Err(failure) if matches!(failure.kind, FailureKind::Unavailable | FailureKind::Busy) => {
            tokio::time::sleep(RETRY_AFTER).await;
            client.list_fragments(disk, first, limit).await
        }
        answer => answer,
    }
}

/// Returns which of some fragments, in ascending order, a disk has.
async fn still_there(client: &Client, disk: DiskId, wanted: &[FragmentId]) -> Result<BTreeSet<FragmentId>, Failure> {
    let mut there = BTreeSet::new();
    let mut rest = wanted;
    while let Some(&first) = rest.first() {
        let page = list(client, disk, first, LOOK_FRAGMENTS).await?;
        let known = match page.fragments.last() {
            Some(last) if page.more => rest.partition_point(|fragment| *fragment <= last.fragment),
            _ => rest.len(),
        };
        let has =
            |fragment: &&FragmentId| page.fragments.binary_search_by_key(*fragment, |entry| entry.fragment).is_ok();
        there.extend(rest[..known].iter().filter(has));
        rest = &rest[known..];
    }
    Ok(there)
}
