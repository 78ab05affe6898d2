//! Invariant V16: the usage counters of a shard equal the sums over its rows, and its index has the stripes of its rows.

use crate::World;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::object::{ObjectRow, UploadRow};
use plinth_state::Family;
use plinth_state::store::row_keys;
use plinth_state::store::rows::{MissingFragments, OpenBucketRow, ShardRow};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn judge(world: &World) -> Vec<String> {
    let mut broken = Vec::new();
    for (group, replica) in world.foremost().into_iter().filter(|(group, _)| *group != GROUP_SYSTEM) {
        let Some(shard) = replica.row::<ShardRow>(Family::State, row_keys::SHARD) else { continue };
        let mut objects = replica.family::<ObjectRow>(Family::Objects);
        let history = replica.rows_from::<ObjectRow>(Family::Versions, &[row_keys::HISTORY]).into_iter();
        objects.extend(history.filter(|(_, row)| !row.marker).map(|(key, row)| (key[1..].to_vec(), row)));
        let bytes = objects.iter().map(|(_, row)| row.size_bytes).sum();
        let uploads = replica.family::<UploadRow>(Family::Uploads).len() as u64;
        let narrow = replica.keys(Family::State).iter().filter(|key| key[0] == row_keys::NARROW).count() as u64;
        let owes = |row: &&MissingFragments| row.stripe.missing.is_some_and(|missing| missing != 0);
        let counted = [
            ("rows with narrow stripes", shard.narrow.map_or(0, |count| count.rows), narrow),
            ("objects", shard.objects, objects.len() as u64),
            ("bytes", shard.object_bytes, bytes),
            ("uploads", shard.uploads, uploads),
            ("deferred deletes", shard.deferred_deletes, replica.deletes().len() as u64),
            ("stripes that owe fragments", shard.fill_ins, replica.degraded().iter().filter(owes).count() as u64),
        ];
        let wrong = counted.iter().filter(|(_, says, is)| says != is);
        broken.extend(wrong.map(|(what, says, is)| format!("{group} counts {says} {what} and has {is}")));
        if narrow > 0 && !replica.live_stripes().iter().any(|stripe| stripe.is_narrow) {
            broken.push(format!("{group} queues {narrow} rows for widening, and has no narrow stripe"));
        }
        let entered = replica.keys(Family::Registry).into_iter().map(|key| key[1..21].to_vec());
        let held = replica
            .live_stripes()
            .into_iter()
            .map(|it| [&it.pg.0.to_be_bytes()[..], &it.stripe.0.to_be_bytes()].concat());
        if shard.is_indexed != Some(true) || BTreeSet::from_iter(entered) != BTreeSet::from_iter(held) {
            broken.push(format!("the index of {group} is not complete, or differs from its rows"));
        }
        let mut buckets: BTreeMap<_, (u64, u64)> = BTreeMap::new();
        for (key, row) in &objects {
            let bucket = row_keys::parse(key).expect("a replica reads its own keys").bucket;
            let usage = buckets.entry(bucket).or_default();
            *usage = (usage.0 + 1, usage.1 + row.size_bytes);
        }
        for (bucket, usage) in buckets {
            let row = replica.row::<OpenBucketRow>(Family::State, &row_keys::open_bucket(bucket));
            if row.as_ref().map(|row| (row.objects, row.bytes)) != Some(usage) {
                broken.push(format!("{group} has {usage:?} objects and bytes of {bucket}, and its row says {row:?}"));
            }
        }
    }
    broken
}
