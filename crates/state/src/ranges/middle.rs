//! The size of a shard's rows, and the place that halves them.

use super::home;
use crate::StateError;
use crate::machine::paging::read;
use crate::store::rows::{self, OpenBucketRow, ShardRow};
use crate::store::{Cursor, Family, KeyRange, View, row_keys};
use plinth_protocol::BucketId;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::ShardRange;
use plinth_protocol::packs::PACKS;
use plinth_protocol::replication::outside_commit_folder;
use std::collections::BTreeMap;

/// Bytes of the rows of an object of one stripe.
const OBJECT_ROW_BYTES: u64 = 440;
/// Bytes of the rows of a pack.
const PACK_ROW_BYTES: u64 = 600;
/// Objects up to this size are stored in their rows.
const INLINE_BYTES_MAX: u64 = 4 << 10;
/// Keys that are kept while a bucket is read.
const SAMPLES_MAX: usize = 1024;

/// Estimates the bytes of each home's rows from the counters. The size of the files would count deleted rows too.
pub(crate) fn weights<V: View>(view: &V, range: &ShardRange) -> Result<BTreeMap<BucketId, u64>, StateError> {
    let (mut weights, mut cursor) =
        (BTreeMap::new(), view.cursor(Family::State, &KeyRange::of_prefix(row_keys::OPEN_BUCKETS))?);
    while let Some((place, row)) = cursor.item() {
        let OpenBucketRow { objects, bytes, markers, .. } = rows::decode(Family::State, row)?;
        let inline_bytes = if bytes <= objects.saturating_mul(INLINE_BYTES_MAX) { bytes } else { 0 };
        let versions = objects.saturating_add(markers.unwrap_or(0));
        if versions > 0 {
            let home = home(view, row_keys::parse_open_bucket(place).map_err(rows::unreadable(Family::State))?)?;
            let sum: &mut u64 = weights.entry(home).or_default();
            *sum = sum.saturating_add(versions.saturating_mul(OBJECT_ROW_BYTES)).saturating_add(inline_bytes);
        }
        cursor.step()?;
    }
    let counting = read::<V, ShardRow>(view, Family::State, row_keys::SHARD)?.and_then(|shard| shard.packing);
    let packs = counting.map_or(0, |counting| counting.counts.packs.count);
    weights.extend((packs > 0).then(|| (PACKS, packs.saturating_mul(PACK_ROW_BYTES))));
    weights.retain(|home, _| range.meets(*home));
    Ok(weights)
}

/// Returns the place of a key as far as splits go: all keys of an atomic bucket have one, and so have a table's commits.
pub(crate) fn place<V: View>(view: &V, bucket: BucketId, key: &str) -> Result<ShardStart, StateError> {
    let rules: Option<BucketRules> = read(view, Family::State, &row_keys::bucket_rules(bucket))?;
    let key = if rules.is_some_and(|rules| rules.atomic) { "" } else { outside_commit_folder(key) };
    Ok(ShardStart { bucket: home(view, bucket)?, key: key.into() })
}

/// Returns a place with about half of the rows on each side; nothing if they can't be parted.
///
/// It lies between two buckets if that leaves a quarter on each side, since a bucket that is not cut costs less. Otherwise all
/// keys of one bucket are read.
pub(crate) fn middle<V: View>(view: &V, range: &ShardRange) -> Result<Option<ShardStart>, StateError> {
    let weights = weights(view, range)?;
    let total: u128 = weights.values().copied().map(u128::from).sum();
    let (mut before, mut border, mut central) = (0, None::<(u128, BucketId)>, None);
    for (&home, &weight) in &weights {
        let smaller = before.min(total - before);
        border = border.max((smaller > 0).then_some((smaller, home)));
        if before <= total / 2 {
            central = Some((home, (total / 2 - before) * SAMPLES_MAX as u128 / u128::from(weight)));
        }
        before += u128::from(weight);
    }
    let between = border.map(|(_, bucket)| ShardStart { bucket, key: String::new() });
    let Some((home, share)) = central.filter(|_| border.is_none_or(|(smaller, _)| smaller * 4 < total)) else {
        return Ok(between);
    };
    let samples = sample_keys(view, home)?;
    // The first key would leave nothing of the bucket on its left.
    let mut later = samples.iter().skip((share as usize * samples.len() / SAMPLES_MAX).max(1));
    let Some(key) = later.find(|key| outside_commit_folder(key) > samples[0].as_str()) else { return Ok(between) };
    let inside = place(view, home, key)?;
    Ok(if inside.key.is_empty() { between } else { Some(inside) })
}

/// Returns keys of a bucket at equal distances: those of its current objects, or of its history if that is longer.
fn sample_keys<V: View>(view: &V, bucket: BucketId) -> Result<Vec<String>, StateError> {
    let all = row_keys::prefix(bucket, "");
    let history = KeyRange::of_prefix(&row_keys::in_history(&all.start));
    let mut longest = (0, Vec::new());
    let packs = (bucket == PACKS).then(|| (Family::State, crate::packs::all_rows(), 1));
    for (family, range, head) in [(Family::Objects, all, 0), (Family::Versions, history, 1)].into_iter().chain(packs) {
        let (mut cursor, mut samples, mut count, mut every) = (view.cursor(family, &range)?, Vec::new(), 0u64, 1);
        while let Some((place, _)) = cursor.item() {
            if count.is_multiple_of(every) {
                samples.push(row_keys::parse(&place[head..]).map_err(rows::unreadable(family))?.key);
                if samples.len() == SAMPLES_MAX {
                    (samples, every) = (samples.into_iter().step_by(2).collect(), every * 2);
                }
            }
            count += 1;
            cursor.step()?;
        }
        samples.dedup();
        if count > longest.0 && samples.len() > 1 {
            longest = (count, samples);
        }
    }
    Ok(longest.1)
}
