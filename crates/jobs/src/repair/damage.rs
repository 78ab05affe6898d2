//! Continuous repair of damaged fragments: the damage that reads and disks have found is recorded in the shards, and
//! the fragments are then rebuilt in place.
//!
//! Recording goes on while repair is paused, because `plinth status` counts from the records. Fragments of a failing disk
//! are not written in place: its slots move, and repair rebuilds them on other disks.

use crate::controls::Controls;
use futures_util::StreamExt;
use plinth_client::Client;
use plinth_protocol::cluster::map::{DiskMark, Feature};
use plinth_protocol::meta::{JobKind, StripesPlace, StripesRow};
use plinth_protocol::{DiskId, Failure, FragmentId, GroupId};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::Instant;

/// How often disks without a mark are asked what they keep as damaged.
const ASK_EVERY: Duration = Duration::from_secs(60);
/// Pages of damaged fragments, each of at most 32, that are read at such a time, or of one marked disk in a round.
const PAGES_MAX: usize = 8;
/// Damage records that are checked at a time.
const RECORDS_AT_A_TIME: usize = 4;

/// Rounds of this work, and where the next one goes on.
pub(crate) struct Damage {
    client: Client,
    controls: Controls,
    /// Of each disk that keeps more damaged fragments than one time takes.
    fragments: HashMap<DiskId, FragmentId>,
    /// When disks were last asked for them.
    asked: Option<Instant>,
    /// Of each shard that has more records than one page.
    records: HashMap<GroupId, StripesPlace>,
}

impl Damage {
    pub(crate) fn new(client: &Client) -> Damage {
        let (fragments, records) = (HashMap::new(), HashMap::new());
        Damage { client: client.clone(), controls: Controls::default(), fragments, asked: None, records }
    }

    /// Does rounds for ever.
    pub(crate) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.client.jitter(self.client.config().maintenance_every)).await;
            self.round().await;
        }
    }

    pub(crate) async fn round(&mut self) {
        let may_mend = self.controls.allow(&self.client, JobKind::Repair).await;
        let map = self.client.map();
        for disk in map.disks.iter().filter(|disk| disk.marks.contains(&DiskMark::Damaged)) {
            if let Err(failure) = self.record_disk(disk.disk, disk.is_failing(), may_mend).await {
                tracing::debug!(disk = %disk.disk, %failure, "a disk's damage is recorded in the next round");
            }
        }
        self.client.handle_noted(may_mend).await;
        self.ask_disks(may_mend).await;
        let groups: BTreeSet<GroupId> = map.shards.iter().map(|shard| shard.group).collect();
        for group in groups.into_iter().filter(|_| map.has(Feature::DamageRecords)) {
            if let Err(failure) = self.check_records(group, may_mend).await {
                tracing::debug!(%group, %failure, "damage records are checked in the next round");
            }
        }
    }

    /// Records the damage of a disk that is marked as damaged, and removes the mark. If the damage is too much for that, or
    /// names no owner, the disk is marked for a census instead.
    async fn record_disk(&self, disk: DiskId, is_failing: bool, may_mend: bool) -> Result<(), Failure> {
        let client = &self.client;
        let before = client.verify_disk(disk, 0).await?;
        let (mut after, mut is_recorded) = (None, false);
        for _ in (0..PAGES_MAX).filter(|_| !is_failing) {
            let page = client.mend_disk(disk, after, may_mend).await?;
            (after, is_recorded) = (page.next, page.is_recorded && page.next.is_none());
            if !page.is_recorded || after.is_none() {
                break;
            }
        }
        if !is_recorded {
            client.mark_disk(disk, DiskMark::Incomplete, true).await?;
        }
        if !before.is_running && client.verify_disk(disk, 0).await? == before {
            client.mark_disk(disk, DiskMark::Damaged, false).await?;
        }
        Ok(())
    }

    /// Goes through what disks keep as damaged, a bounded number of fragments in each interval. Below feature level 11
    /// there are no marks, and this is the only way.
    async fn ask_disks(&mut self, may_mend: bool) {
        let (is_early, map) = (self.asked.is_some_and(|at| at.elapsed() < ASK_EVERY), self.client.map());
        // Disks of older versions don't know the question.
        if is_early || !may_mend || !map.has(Feature::DamagedLists) {
            return;
        }
        self.asked = Some(Instant::now());
        let mut disks = self.client.damaged_disks();
        disks.retain(|disk| map.disk(*disk).is_some_and(|disk| !disk.is_failing()));
        // Gateways begin at different disks, and none at the same one every time.
        let first = (self.client.draw() % disks.len().max(1) as u128) as usize;
        disks.rotate_left(first);
        let mut pages = 0;
        for disk in disks {
            while pages < PAGES_MAX {
                pages += 1;
                match self.client.mend_disk(disk, self.fragments.remove(&disk), true).await.map(|page| page.next) {
                    Ok(Some(last)) => drop(self.fragments.insert(disk, last)),
                    Ok(None) => break,
                    Err(failure) => {
                        tracing::info!(%disk, %failure, "damaged fragments are asked for again later");
                        break;
                    }
                }
            }
        }
    }

    /// Checks the next page of a shard's records against the disks, and writes anew what can be.
    async fn check_records(&mut self, group: GroupId, may_mend: bool) -> Result<(), Failure> {
        let client = &self.client;
        let page = client.damaged_stripes(group, self.records.remove(&group)).await?;
        self.records.extend(page.next.map(|next| (group, next)));
        let check = |row: StripesRow| async move {
            if let Err(failure) = check_record(client, &row, may_mend).await {
                tracing::debug!(%failure, "a damaged stripe stays as it is");
            }
        };
        futures_util::stream::iter(page.rows).for_each_concurrent(RECORDS_AT_A_TIME, check).await;
        Ok(())
    }
}

async fn check_record(client: &Client, row: &StripesRow, may_mend: bool) -> Result<(), Failure> {
    let Some(stripe) = row.stripes.first() else { return Ok(()) };
    let examined = client.check_damage(row, stripe).await?;
    // What is away is rebuilt on its next disk.
    let in_place = examined.bad.iter().filter(|bad| !stripe.is_away(bad.index));
    let mut outcome = Ok(());
    for index in Vec::from_iter(in_place.map(|bad| bad.index)) {
        if may_mend && examined.can_be_rebuilt(stripe) {
            outcome = outcome.and(client.mend_missing(stripe, index).await);
        }
    }
    outcome
}
