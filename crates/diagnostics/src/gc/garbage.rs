//! The state of garbage collection over all shards, for `plinth gc status` and the metrics.

use crate::metrics::gauge;
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{GarbageStat, JobKind, JobRow, JobState, ShardStat};
use plinth_protocol::{DiskId, GroupId, HybridTime};
use prometheus::proto::MetricFamily;
use std::collections::{BTreeMap, BTreeSet};

/// What the shards tell of their garbage.
#[derive(Debug, Clone, Default)]
pub struct Garbage {
    /// Of those that have answered.
    pub shards: Vec<GarbageStat>,
    /// Those that have not.
    pub silent: Vec<GroupId>,
}

impl Garbage {
    /// Asks all shards at once; none before feature level 4.
    pub async fn ask(client: &Client) -> Garbage {
        let (map, mut garbage) = (client.map(), Garbage::default());
        if !map.has(Feature::SafePoint) {
            return garbage;
        }
        let groups: BTreeSet<GroupId> = map.shards.iter().map(|shard| shard.group).collect();
        let answers = futures_util::future::join_all(groups.iter().map(|group| client.garbage_stat(*group))).await;
        for (group, answer) in groups.into_iter().zip(answers) {
            match answer {
                Ok(stat) => garbage.shards.push(stat),
                Err(_) => garbage.silent.push(group),
            }
        }
        garbage
    }

    /// Returns the earliest safe point; nothing unless every shard has told one.
    pub fn safe_point(&self) -> Option<HybridTime> {
        self.shards.iter().map(|shard| shard.safe_point).min().flatten().filter(|_| self.silent.is_empty())
    }

    /// Returns a sum over the shards; nothing unless all have answered.
    pub fn total(&self, of: fn(&GarbageStat) -> u64) -> Option<u64> {
        self.shards.iter().map(of).reduce(u64::saturating_add).filter(|_| self.silent.is_empty())
    }

    /// Returns how many deletes wait for which disk.
    pub fn parked(&self) -> BTreeMap<DiskId, u64> {
        let mut parked = BTreeMap::new();
        for (disk, rows) in self.shards.iter().flat_map(|shard| &shard.parked) {
            let sum = parked.entry(*disk).or_insert(0u64);
            *sum = sum.saturating_add(*rows);
        }
        parked
    }

    /// Exports the values. What is not known has no sample.
    pub fn families(&self, shards: &[ShardStat], jobs: &[JobRow]) -> [MetricFamily; 6] {
        let job = jobs.iter().find(|job| job.kind == JobKind::Garbage);
        let is_recovered = shards.iter().any(|shard| shard.recovered.is_some());
        let stopped = job.map(|job| u64::from(job.state == JobState::Paused || is_recovered));
        let condemned = shards.iter().map(|shard| shard.condemned.unwrap_or(0)).reduce(u64::saturating_add);
        let parked = self.total(|shard| shard.parked.iter().map(|(_, rows)| *rows).fold(0, u64::saturating_add));
        let (bytes, holds) = (self.total(|shard| shard.pending_bytes), self.total(|shard| shard.holds));
        let seconds = self.safe_point().map(|time| time.millis() / 1000);
        [
            ("plinth_gc_pending_bytes", "Bytes of deleted objects that are still on some disk.", bytes),
            ("plinth_gc_condemned_stripes", "Leftovers of failed uploads that wait to be destroyed.", condemned),
            ("plinth_gc_safe_point_timestamp_seconds", "The earliest safe point of the shards.", seconds),
            ("plinth_gc_stopped", "1 while garbage collection is paused, or a recovery is not confirmed.", stopped),
            ("plinth_gc_reader_holds", "Slow reads that keep their objects from being destroyed.", holds),
            ("plinth_gc_parked_deletes", "Deletes that wait for a disk.", parked),
        ]
        .map(|(name, help, value)| gauge(name, help, value.map(|value| (vec![], value as f64)).into_iter().collect()))
    }
}
