//! Computes the quota updates that each object shard needs, from one voter's replicas, and from what the leaders of
//! the other shards have told.

use super::quotas::offset;
use super::quotas::usage;
use crate::StateError;
use crate::machine::Reader;
use crate::machine::paging::read;
use crate::ranges::plans::home_row;
use crate::store::row_keys;
use crate::store::rows::{self, AccountQuotaRow, BucketName, OpenBucketRow};
use crate::store::{Cursor, Family, KeyRange, Store, View};
use plinth_protocol::bucket::quotas::{LearnQuotas, QUOTA_BUCKETS_MAX, QuotaUsage};
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::cluster::ranges::{holding, range_of};
use plinth_protocol::iam::{AccountLimits, DirectoryRow, Entity};
use plinth_protocol::meta::{BucketsQuery, LIST_ENTRIES_MAX, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime};
use std::collections::{BTreeMap, BTreeSet};

/// The replicas that a voter can read.
pub type Replicas<S> = BTreeMap<GroupId, Reader<S>>;
/// Commands, each with its shard.
pub type Plan = Vec<(GroupId, LearnQuotas)>;

/// The accounts that have quotas, as of a change of the IAM directory.
#[derive(Default)]
pub struct QuotaPlanner {
    /// The directory's history, which a recovery replaces, and the last change of it that was read.
    history: u64,
    number: u64,
    as_of: Option<HybridTime>,
    accounts: BTreeMap<String, AccountLimits>,
    /// What the shards without a replica here have told last.
    pub told: BTreeMap<GroupId, ToldUsage>,
    /// The buckets whose usage the plans have needed from them. The caller takes these, and asks.
    pub wanted: BTreeMap<GroupId, BTreeSet<BucketId>>,
}

/// A shard's parts of the usage of some buckets.
pub struct ToldUsage {
    /// The last shard that was split from it.
    pub child: Option<GroupId>,
    /// As [`parts_of_usage`] returns them.
    pub parts: BTreeMap<BucketId, QuotaUsage>,
}

/// Returns a shard's part of the usage of each bucket. During a split it may have wrapped: only the sum over the shards counts.
pub fn parts_of_usage<S: Store>(shard: &Reader<S>, buckets: &[BucketId]) -> Result<Vec<QuotaUsage>, StateError> {
    let view = shard.view();
    let part =
        |bucket: &BucketId| match read::<_, OpenBucketRow>(&view, Family::State, &row_keys::open_bucket(*bucket))? {
            Some(row) => Ok(usage(&row).wrapping_plus(offset(&view, *bucket)?)),
            None => Ok(QuotaUsage::default()),
        };
    buckets.iter().map(part).collect()
}

fn unknown() -> Failure {
    Failure::new(FailureKind::Unavailable, "this voter's replicas don't tell the quotas yet")
}

fn scan<V: View>(
    view: &V,
    family: Family,
    range: &KeyRange,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut cursor = view.cursor(family, range)?;
    while let Some((place, row)) = cursor.item() {
        take(place, row)?;
        cursor.step()?;
    }
    Ok(())
}

impl QuotaPlanner {
    /// Reads what has changed in the directory. The row of an account is never removed.
    fn follow<S: Store>(&mut self, replicas: &Replicas<S>) -> Result<(), Failure> {
        let system = replicas.get(&GROUP_SYSTEM).ok_or_else(unknown)?;
        self.as_of = Some(system.applied()?.time);
        let view = system.view();
        let history = crate::iam::history(&view)?;
        if history != self.history {
            // The nodes of further sets outlive a recovery, which forgets changes and uses their numbers again.
            self.history = history;
            self.number = 0;
            self.accounts.clear();
        }
        let start = row_keys::directory_row(self.number.saturating_add(1));
        let range = KeyRange { start, ..KeyRange::of_prefix(&[row_keys::registry::DIRECTORY_ROW]) };
        Ok(scan(&view, Family::Registry, &range, |_, row| {
            let DirectoryRow { number, key, entity } = rows::decode(Family::Registry, row)?;
            match entity {
                Some(Entity::Account(row)) if row.limits.has_quotas() => self.accounts.insert(key.account, row.limits),
                Some(Entity::Account(_)) => self.accounts.remove(&key.account),
                _ => None,
            };
            self.number = number;
            Ok(())
        })?)
    }

    /// Plans for every account that has quotas, or had some that a shard still knows.
    pub fn plan_all<S: Store>(&mut self, replicas: &Replicas<S>) -> Result<Plan, Failure> {
        self.follow(replicas)?;
        let mut accounts: BTreeSet<String> = self.accounts.keys().cloned().collect();
        for replica in replicas.values() {
            scan(&replica.view(), Family::State, &KeyRange::of_prefix(&[row_keys::ACCOUNT_QUOTA]), |place, _| {
                accounts.insert(String::from_utf8_lossy(&place[1..]).into_owned());
                Ok(())
            })?;
        }
        // An account with a bucket in a shard whose usage is not known here waits, and the others go on.
        Ok(accounts.iter().filter_map(|account| self.plan(replicas, account).ok()).flatten().collect())
    }

    /// Plans for the owner of a new bucket. Fails if some account has quotas and the bucket is not known here yet.
    pub fn plan_bucket<S: Store>(&mut self, replicas: &Replicas<S>, bucket: BucketId) -> Result<Plan, Failure> {
        let followed = self.follow(replicas);
        if self.accounts.is_empty() {
            return Ok(Plan::new());
        }
        followed?;
        let view = replicas.get(&GROUP_SYSTEM).ok_or_else(unknown)?.view();
        let name: BucketName = read(&view, Family::Registry, &row_keys::bucket_id(bucket))?.ok_or_else(unknown)?;
        let row: BucketRow = read(&view, Family::Registry, &row_keys::bucket_name(&name.name))?.ok_or_else(unknown)?;
        if self.accounts.contains_key(&row.owner) { self.plan(replicas, &row.owner) } else { Ok(Plan::new()) }
    }

    /// Returns the usage of buckets in shards that have no replica here, and notes that it is wanted.
    fn told_usage(
        &mut self,
        records: &[ShardRecord],
        shards: &BTreeMap<GroupId, Vec<BucketRow>>,
    ) -> Result<QuotaUsage, Failure> {
        for (group, buckets) in shards {
            self.wanted.entry(*group).or_default().extend(buckets.iter().map(|row| row.bucket));
        }
        let mut total = QuotaUsage::default();
        for (group, buckets) in shards {
            let child = range_of(records, *group).and_then(|range| range.child);
            let told = self.told.get(group).filter(|told| told.child == child).ok_or_else(unknown)?;
            for row in buckets {
                total = total.wrapping_plus(*told.parts.get(&row.bucket).ok_or_else(unknown)?);
            }
        }
        Ok(total)
    }

    fn plan<S: Store>(&mut self, replicas: &Replicas<S>, account: &str) -> Result<Plan, Failure> {
        let as_of = self.as_of.ok_or_else(unknown)?;
        let account_quota = self.accounts.get(account).and_then(|limits| limits.quota);
        let (mut shards, mut total) = (Vec::new(), QuotaUsage::default());
        let system = replicas.get(&GROUP_SYSTEM).ok_or_else(unknown)?;
        let records = system.shards()?;
        let all = buckets_by_shard(system, &records, account)?;
        let (here, elsewhere): (BTreeMap<_, _>, _) = all.into_iter().partition(|(it, _)| replicas.contains_key(it));
        if account_quota.is_some() && !here.is_empty() {
            total = self.told_usage(&records, &elsewhere)?;
        }
        let limits = self.accounts.get(account);
        for (group, buckets) in here {
            let replica = replicas.get(&group).ok_or_else(unknown)?;
            let view = replica.view();
            // In the middle of a split, the replicas and the map would count some buckets twice or not at all.
            if replica.child() != range_of(&records, group).and_then(|range| range.child) {
                return Err(unknown());
            }
            let (mut used, mut changes) = (QuotaUsage::default(), Vec::new());
            for bucket in buckets {
                let row: Option<OpenBucketRow> = read(&view, Family::State, &row_keys::open_bucket(bucket.bucket))?;
                let Some(row) = row else { continue };
                used = used.plus(usage(&row));
                total = total.wrapping_plus(usage(&row)).wrapping_plus(offset(&view, bucket.bucket)?);
                let wanted = limits.map(|limits| limits.bucket_quotas.get(&bucket.name).copied().unwrap_or_default());
                if row.quota.map(|own| own.quota) != wanted {
                    changes.push((bucket.bucket, wanted));
                }
            }
            let known: Option<AccountQuotaRow> = read(&view, Family::State, &row_keys::account_quota(account))?;
            shards.push((group, used, changes, known));
        }
        let total = total.not_negative();
        let (quota, mut plan) = (account_quota.unwrap_or_default(), Plan::new());
        for (group, used, changes, known) in shards {
            let elsewhere = account_quota.map(|_| total.minus(used)).unwrap_or_default();
            let is_outdated = known.is_some_and(|known| (known.quota, known.elsewhere) != (quota, elsewhere));
            for part in changes.chunks(QUOTA_BUCKETS_MAX).chain((is_outdated && changes.is_empty()).then_some(&[][..]))
            {
                let counted = part.iter().filter_map(|(bucket, wanted)| Some((*bucket, (*wanted)?))).collect();
                let released = part.iter().filter(|(_, wanted)| wanted.is_none()).map(|(bucket, _)| *bucket).collect();
                plan.push((
                    group,
                    LearnQuotas { account: account.to_owned(), quota, elsewhere, counted, released, as_of },
                ));
            }
        }
        Ok(plan)
    }
}

/// Returns the buckets of an account by the shards that hold their keys.
fn buckets_by_shard<S: Store>(
    system: &Reader<S>,
    shards: &[ShardRecord],
    account: &str,
) -> Result<BTreeMap<GroupId, Vec<BucketRow>>, Failure> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut query =
        BucketsQuery { prefix: String::new(), after: None, limit: LIST_ENTRIES_MAX, account: Some(account.to_owned()) };
    loop {
        let Reply::Buckets(page) = system.query(&Query::Buckets(query.clone()))? else { return Err(unknown()) };
        query.after = page.buckets.last().map(|row| row.name.clone());
        for row in page.buckets.into_iter().filter(|row| row.owner == account) {
            let home = match row.rules().origin {
                Some(origin) => home_row(&system.view(), origin.parent)?.ok_or_else(unknown)?.bucket,
                None => row.bucket,
            };
            for shard in holding(shards, home) {
                found.entry(shard.group).or_default().push(row.clone());
            }
        }
        if !page.more || query.after.is_none() {
            return Ok(found);
        }
    }
}
