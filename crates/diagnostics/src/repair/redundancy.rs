//! Counts stripes by their remaining redundancy, from their rows, their damage records and the slots of the cluster
//! map.
//!
//! The shards' counters reflect a disk's failure only once the disk is declared lost. Before that, and to predict the
//! effect of losing some disks, the rows are read page by page. Nothing is written.

use plinth_client::Client;
use plinth_protocol::cluster::map::{ClusterMap, FragmentPlace, PlacementGroup, place_fragment};
use plinth_protocol::meta::{Query, Reply, ShardStat, StripeHolder, StripesQuery, StripesRow};
use plinth_protocol::packs::PACKS;
use plinth_protocol::repair::damage::BadFragment;
use plinth_protocol::repair::renamed::BodyName;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{BucketId, DiskId, GroupId, PgId, StripeId};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a shard may take for one page of a count that has no end in time.
const PAGE_TIME_MAX: Duration = Duration::from_secs(30);

/// Stripes by what they lack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Redundancy {
    /// Stripes with all fragments; absent if no rows had to be read: then it is all the others.
    pub full: Option<u64>,
    /// Readable stripes that lack fragments, by how many they lack.
    #[schemars(with = "BTreeMap<String, u64>")]
    pub lacking: BTreeMap<u8, u64>,
    /// The same stripes by how many further losses they bear.
    #[schemars(with = "BTreeMap<String, u64>")]
    pub remaining: BTreeMap<u8, u64>,
    /// Stripes with too few whole fragments on disks that serve.
    pub lost: u64,
    /// Whether all stripes are counted. Otherwise the figures are those of the rows that were read.
    pub complete: bool,
    /// Lost stripes of packs that no object uses. They hold no data, and are in none of the other figures.
    #[serde(skip)]
    pub unused: u64,
}

impl Redundancy {
    fn add(&mut self, parity: u8, lacks: u8, stripes: u64) {
        match parity.checked_sub(lacks) {
            _ if stripes == 0 => {}
            _ if lacks == 0 => *self.full.get_or_insert(0) += stripes,
            None => self.lost += stripes,
            Some(remaining) => {
                *self.lacking.entry(lacks).or_default() += stripes;
                *self.remaining.entry(remaining).or_default() += stripes;
            }
        }
    }

    /// Returns the figures if the shards' counters tell them all.
    pub fn of_counters(map: &ClusterMap, gone: &BTreeSet<DiskId>, shards: &[ShardStat]) -> Option<Redundancy> {
        let total = |of: fn(&ShardStat) -> u64| shards.iter().map(of).fold(0, u64::saturating_add);
        let (degraded, exposed, moves) =
            (total(|shard| shard.fill_ins), total(|shard| shard.exposed.unwrap_or(0)), map.slot_moves());
        let is_told = gone.iter().all(|disk| map.groups_of(*disk) == 0)
            && shards.iter().all(|shard| shard.moves.unwrap_or(0) >= moves && shard.lost.unwrap_or(0) == 0)
            && shards.iter().all(|shard| shard.damaged.is_none())
            // Two counters tell two degrees apart.
            && (degraded == 0 || map.pgs.iter().all(|pg| pg.code.m == 2));
        let mut counts = Redundancy { complete: shards.len() >= map.shards.len(), ..Redundancy::default() };
        counts.add(2, 1, degraded.saturating_sub(exposed));
        counts.add(2, 2, exposed);
        is_told.then_some(counts)
    }

    /// Returns the stripes that lack fragments, the lost ones included.
    pub fn hurt(&self) -> u64 {
        self.lacking.values().copied().fold(self.lost, u64::saturating_add)
    }

    /// Returns the figures in one line.
    pub fn text(&self) -> String {
        let full = match self.full {
            Some(full) => format!("full {full}"),
            None if self.hurt() == 0 => "all full".into(),
            None => "full except for".into(),
        };
        let lacking: String = self.lacking.iter().map(|(lacks, count)| format!("   -{lacks} {count}")).collect();
        let part = if self.complete { "" } else { "   (a part of all stripes; plinth repair queue reads them all)" };
        format!("{full}{lacking}   lost {}{part}", self.lost)
    }
}

/// An object, or an open upload of its key, with its worst stripe. The worst objects sort first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HurtObject {
    /// Further losses that the stripe bears; negative if it is lost.
    pub remaining: i16,
    /// The bucket.
    pub bucket: BucketId,
    /// The name under which its bytes are stored. [`Client::present_keys`] finds its key.
    pub body: BodyName,
    /// The part, if the stripe belongs to one.
    pub part: Option<u16>,
}

/// What a pass over the rows has found.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The figures.
    pub counts: Redundancy,
    /// Objects and parts that are worse off than was asked for.
    pub hurt: u64,
    /// How many of them are packs, each of which holds many objects.
    pub hurt_packs: u64,
    /// The worst of them.
    pub worst: BTreeSet<HurtObject>,
}

/// What a pass over the rows looks for.
pub struct Question<'a> {
    /// The cluster map.
    pub map: &'a ClusterMap,
    /// Disks whose fragments don't count.
    pub gone: BTreeSet<DiskId>,
    /// If there are any: only stripes with a fragment on one of these disks are counted.
    pub touching: BTreeSet<DiskId>,
    /// Objects are named that lack fragments and bear fewer further losses than this.
    pub below: i16,
    /// Most objects that are named.
    pub names_max: usize,
}

impl<'a> Question<'a> {
    /// Asks for the figures of all stripes, and for no names.
    pub fn new(map: &'a ClusterMap, gone: BTreeSet<DiskId>) -> Self {
        Question { map, gone, touching: BTreeSet::new(), below: i16::MAX, names_max: 0 }
    }

    /// Returns the disk that has a fragment.
    pub fn holder(&self, stripe: &StripeRef, index: u8) -> Option<DiskId> {
        let pg = self.map.pg(stripe.pg).filter(|_| !stripe.is_missing(index))?;
        match place_fragment(&pg.moved, stripe, index) {
            FragmentPlace::Present => pg.disks.get(stripe.slot(index)).copied(),
            FragmentPlace::Earlier(disk) => Some(disk),
            FragmentPlace::Lost => None,
        }
    }

    /// Counts the stripes of a row.
    pub(crate) fn take(&self, row: StripesRow, survey: &mut Survey) {
        let mut least = i16::MAX;
        for stripe in row.stripes.iter().filter(|_| row.holder != StripeHolder::Deleted) {
            let is_newer = self.map.pg(stripe.pg).is_none_or(|pg| pg.generation < stripe.generation);
            // The rows are read after the map, so a stripe in a group that has left it is lost.
            if is_newer && !self.map.has_removed(stripe.pg) {
                survey.counts.complete = false;
                continue;
            }
            let record = row.damage.iter().find(|damage| damage.stripe == stripe.stripe);
            let is_bad = |index, disk| record.is_some_and(|record| record.bad.contains(&BadFragment { index, disk }));
            let holders =
                || stripe.indexes().map(|index| self.holder(stripe, index).filter(|disk| !is_bad(index, *disk)));
            if !self.touching.is_empty() && !holders().flatten().any(|disk| self.touching.contains(&disk)) {
                continue;
            }
            let lacks = holders().filter(|disk| disk.is_none_or(|disk| self.gone.contains(&disk))).count() as u8;
            survey.counts.add(stripe.code.m, lacks, 1);
            if lacks > 0 {
                least = least.min(i16::from(stripe.code.m) - i16::from(lacks));
            }
        }
        if least < self.below {
            survey.hurt += 1;
            survey.hurt_packs += u64::from(row.bucket == PACKS);
            let body = BodyName::of(&row.owner());
            survey.worst.insert(HurtObject { remaining: least, bucket: row.bucket, body, part: row.part });
            if survey.worst.len() > self.names_max {
                survey.worst.pop_last();
            }
        }
    }

    /// Reads the rows of all shards at the same time: to their end, or for as long as there is time.
    pub async fn ask(&self, client: &Client, time: Option<Duration>) -> Survey {
        let counts = Redundancy { full: Some(0), complete: true, ..Redundancy::default() };
        let survey = tokio::sync::Mutex::new(Survey { counts, ..Survey::default() });
        let until = time.map(|time| Instant::now() + time);
        let asked = self.map.shards.iter().map(|shard| self.read_shard(client, shard.group, until, &survey));
        let ended = futures_util::future::join_all(asked).await;
        let mut survey = survey.into_inner();
        survey.counts.complete &= !ended.contains(&false);
        survey
    }

    /// Returns whether the last row was read.
    async fn read_shard(
        &self,
        client: &Client,
        group: GroupId,
        until: Option<Instant>,
        survey: &tokio::sync::Mutex<Survey>,
    ) -> bool {
        let has_part = |pg: &&PlacementGroup| {
            pg.disks
                .iter()
                .copied()
                .chain(pg.moved.iter().filter_map(|moved| moved.from))
                .any(|disk| self.touching.contains(&disk))
        };
        let groups: BTreeSet<PgId> = self.map.pgs.iter().filter(has_part).map(|pg| pg.pg).collect();
        let mut after = None;
        while until.is_none_or(|until| Instant::now() < until) {
            let query = Query::Stripes(StripesQuery {
                after,
                from: StripeId(0),
                to: None,
                groups: groups.iter().copied().collect(),
            });
            let deadline = until.unwrap_or_else(|| Instant::now() + PAGE_TIME_MAX);
            let Ok(Reply::Stripes(page)) = client.query(group, query, deadline).await else { break };
            for row in page.rows {
                match self.lost_stripes_of_unused_pack(client, &row, deadline).await {
                    0 => self.take(row, &mut *survey.lock().await),
                    unused => survey.lock().await.counts.unused += unused,
                }
            }
            after = page.next.filter(|next| next.holder < StripeHolder::Deleted);
            if after.is_none() {
                return true;
            }
        }
        false
    }

    /// Counts the lost stripes of a row if it is a pack that no object names, such as one before its switch. It has only copies.
    async fn lost_stripes_of_unused_pack(&self, client: &Client, row: &StripesRow, deadline: Instant) -> u64 {
        let mut alone = Survey::default();
        if row.bucket == PACKS {
            self.take(row.clone(), &mut alone);
        }
        let is_unused = async {
            let Ok(Some(pack)) = client.pack(&row.key).await else { return false };
            client.members_in_range(&pack).await.is_ok_and(|members| members.is_empty())
        };
        let is_spare = alone.counts.lost > 0 && tokio::time::timeout_at(deadline, is_unused).await == Ok(true);
        if is_spare { alone.counts.lost } else { 0 }
    }

    /// Returns the figures: from the counters if they tell them, or else from the rows that can be read in time.
    pub async fn count(&self, client: &Client, shards: &[ShardStat], time: Duration) -> Redundancy {
        match Redundancy::of_counters(self.map, &self.gone, shards) {
            Some(counts) => counts,
            None => self.ask(client, Some(time)).await.counts,
        }
    }
}
