//! The quotas and their usage over all shards, for `plinth quota` and the metrics.

use crate::metrics::gauge;
use plinth_client::Client;
use plinth_protocol::bucket::quotas::{CountedBucket, Quota, QuotaUsage};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::{BucketId, Failure, FailureKind};
use prometheus::proto::MetricFamily;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Quotas with a sample of their own: the fullest ones.
const SAMPLES_MAX: usize = 100;

/// The buckets that shards count for quotas.
pub type Counted = BTreeMap<BucketId, CountedBucket>;

/// Asks all shards; none before feature level 5.
pub async fn ask(client: &Client, deadline: Instant) -> Result<Counted, Failure> {
    let (map, mut counted) = (client.map(), Counted::new());
    for group in client.each_shard().filter(|_| map.has(Feature::Quotas)) {
        let mut next = Some(0);
        while let Some(from) = next {
            let Reply::Quotas(page) = client.query(group, Query::Quotas(BucketId(from)), deadline).await? else {
                return Err(Failure::new(FailureKind::Internal, "unexpected answer: Quotas"));
            };
            next = page.buckets.last().filter(|_| page.more).and_then(|last| last.bucket.0.checked_add(1));
            for row in page.buckets {
                let part = row.used;
                counted
                    .entry(row.bucket)
                    .and_modify(|whole| whole.used = whole.used.wrapping_plus(part))
                    .or_insert(row);
            }
        }
    }
    counted.values_mut().for_each(|row| row.used = row.used.not_negative());
    Ok(counted)
}

/// Returns how full a quota is, in bytes or in objects, whichever is fuller. A limit of zero is full.
pub fn used_ratio(quota: Quota, used: QuotaUsage) -> Option<f64> {
    let ratio = |(used, max): (u64, Option<u64>)| max.map(|max| if max == 0 { 1.0 } else { used as f64 / max as f64 });
    [(used.bytes, quota.bytes), (used.objects, quota.objects)].into_iter().filter_map(ratio).reduce(f64::max)
}

/// Exports the ratios. That of an account has an empty bucket.
pub fn family(counted: &Counted, names: &BTreeMap<BucketId, String>) -> MetricFamily {
    let mut quotas = BTreeMap::new();
    for row in counted.values() {
        let name = names.get(&row.bucket).cloned().unwrap_or_else(|| row.bucket.to_string());
        quotas.insert((&row.account, name), (row.quota, row.used));
        let (_, used) =
            quotas.entry((&row.account, String::new())).or_insert((row.account_quota, QuotaUsage::default()));
        *used = used.plus(row.used);
    }
    let samples = quotas.into_iter().filter_map(|((account, bucket), (quota, used))| {
        Some((vec![("account", account.clone()), ("bucket", bucket)], used_ratio(quota, used)?))
    });
    let mut samples: Vec<_> = samples.collect();
    samples.sort_by(|one, other| other.1.total_cmp(&one.1));
    samples.truncate(SAMPLES_MAX);
    gauge("plinth_quota_used_ratio", "Used fraction of the quota of an account or a bucket.", samples)
}
