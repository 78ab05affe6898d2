//! `plinth quota`: sets and shows the storage quotas of accounts and buckets, and the rate limits of accounts.

use super::answers;
use super::requests::Target;
use crate::bucket::requests::Limit;
use crate::bucket::requests::Limits;
use crate::columns::table;
use crate::iam::calls;
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::bucket::quota_usage::{self, used_ratio};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::bytes_text;
use plinth_iam::directory::Directory;
use plinth_protocol::BucketId;
use plinth_protocol::bucket::quotas::{Quota, QuotaUsage};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::cluster::ranges::holding;
use plinth_protocol::iam::{AccountLimits, AccountRow, AccountState, Edit, Entity};
use plinth_protocol::object::{BucketRow, BucketState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How often shards are asked whether a change has reached them.
const POLL_EVERY: Duration = Duration::from_millis(100);
const COLUMNS: [&str; 8] = ["ACCOUNT", "BUCKET", "BYTES", "OBJECTS", "USED", "BUCKETS", "REQUESTS/S", "BYTES/S"];

/// Sets limits.
pub(crate) async fn set(
    operator: &Operator,
    target: &Target,
    limits: &Limits,
) -> Result<Report<answers::Quota>, Error> {
    change_and_show(operator, target, Some(limits), true).await
}

/// Removes all limits.
pub(crate) async fn clear(operator: &Operator, target: &Target) -> Result<Report<answers::Quota>, Error> {
    let none = Some(Limit(None));
    let cleared =
        Limits { bytes: none, objects: none, buckets: none, requests_per_second: none, bytes_per_second: none };
    change_and_show(operator, target, Some(&cleared), false).await
}

/// Shows limits and usage.
pub(crate) async fn show(operator: &Operator, target: &Target) -> Result<Report<answers::Quota>, Error> {
    change_and_show(operator, target, None, false).await
}

/// Waits until a change is in force. With `must_own`, an account that is named must own the bucket, if that exists.
async fn change_and_show(
    operator: &Operator,
    target: &Target,
    change: Option<&Limits>,
    must_own: bool,
) -> Result<Report<answers::Quota>, Error> {
    let mut usage = Usage::ask(operator).await?;
    let (account, bucket) = (usage.account_of(target, must_own)?, target.bucket.as_deref());
    if let Some(change) = change {
        let decide = |directory: &Directory| {
            let mut row = account_row(directory, &account)?;
            apply(&mut row.limits, bucket, change);
            Ok((vec![Edit::Put(Entity::Account(row))], ()))
        };
        calls::change(operator, &account, decide).await?;
    }
    let end = deadline();
    loop {
        let limits = account_row(&*operator.client.directory_now().await?, &account)?.limits;
        let in_force = usage.is_in_force(&account, &limits);
        if in_force || change.is_none() || Instant::now() >= end {
            let exit = if in_force || change.is_none() { Exit::Done } else { Exit::Partial };
            return Ok(Report { exit, ..report(&usage, &account, bucket, &limits) });
        }
        tokio::time::sleep(POLL_EVERY).await;
        usage = Usage::ask(operator).await?;
    }
}

fn account_row(directory: &Directory, name: &str) -> Result<AccountRow, Error> {
    let row =
        directory.account(name).map(|account| account.row.clone()).filter(|row| row.state != AccountState::Closed);
    row.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no account {name}")))
}

fn quota_of(limits: &AccountLimits, bucket: Option<&str>) -> Quota {
    bucket.map_or(limits.quota, |name| limits.bucket_quotas.get(name).copied()).unwrap_or_default()
}

fn apply(limits: &mut AccountLimits, bucket: Option<&str>, change: &Limits) {
    let set = |old: Option<u64>, new: Option<Limit>| new.map_or(old, |limit| limit.0);
    let old = quota_of(limits, bucket);
    let quota = Quota { bytes: set(old.bytes, change.bytes), objects: set(old.objects, change.objects) };
    let quota = (quota != Quota::default()).then_some(quota);
    if let Some(name) = bucket {
        limits.bucket_quotas.remove(name);
        limits.bucket_quotas.extend(quota.map(|quota| (name.to_owned(), quota)));
    } else {
        limits.quota = quota;
        limits.buckets = set(limits.buckets, change.buckets);
        limits.requests_per_s = set(limits.requests_per_s, change.requests_per_second);
        limits.bytes_per_s = set(limits.bytes_per_s, change.bytes_per_second);
    }
}

fn report(usage: &Usage, account: &str, bucket: Option<&str>, limits: &AccountLimits) -> Report<answers::Quota> {
    let (value, cells) = usage.line(account, bucket, limits);
    let mut text = table(&COLUMNS, &[cells]);
    text.extend(value.overshoot.as_ref().map(|bound| format!("\nOvershoot: {bound}.\n")));
    if bucket.is_some_and(|name| !usage.buckets.iter().any(|row| row.name == name && row.owner == account)) {
        text.push_str("The account has no bucket of this name. The quota applies once it creates one.\n");
    }
    if !usage.is_in_force(account, limits) {
        text.push_str("The latest change has not reached every shard yet: plinth status\n");
    }
    Report::done(value, text)
}

/// Lists the accounts and buckets that have limits.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::QuotaList>, Error> {
    let (usage, directory) = (Usage::ask(operator).await?, operator.client.directory_now().await?);
    let mut lines = Vec::new();
    for account in directory.accounts().filter(|account| account.row.state != AccountState::Closed) {
        let limits = &account.row.limits;
        if limits.quota.is_some() || limits.buckets.or(limits.requests_per_s).or(limits.bytes_per_s).is_some() {
            lines.push(usage.line(&account.name, None, limits));
        }
        lines.extend(limits.bucket_quotas.keys().map(|bucket| usage.line(&account.name, Some(bucket), limits)));
    }
    let (items, rows): (Vec<_>, Vec<_>) = lines.into_iter().unzip();
    Ok(Report::done(answers::QuotaList { items }, table(&COLUMNS, &rows)))
}

/// All buckets, with what their shards say of them.
struct Usage {
    map: ClusterMap,
    buckets: Vec<BucketRow>,
    used: BTreeMap<BucketId, QuotaUsage>,
    counted: quota_usage::Counted,
}

impl Usage {
    async fn ask(operator: &Operator) -> Result<Usage, Error> {
        let (map, client) = (operator.map().await?, &operator.client);
        client.refresh_map().await?;
        let buckets = client.all_buckets(None).filter(|row| row.state == BucketState::Active).await?;
        let usage = client.bucket_usage(deadline()).await?.into_iter();
        let mut used: BTreeMap<_, _> =
            usage.map(|(id, it)| (id, QuotaUsage { bytes: it.bytes, objects: it.objects })).collect();
        let counted = quota_usage::ask(client, deadline()).await?;
        used.extend(counted.values().map(|row| (row.bucket, row.used)));
        Ok(Usage { map, buckets, used, counted })
    }

    /// Returns the account in whose row the target's limits stand.
    fn account_of(&self, target: &Target, must_own: bool) -> Result<String, Error> {
        let name = target.bucket.as_deref().unwrap_or_default();
        match (&target.account, self.buckets.iter().find(|row| row.name == name).map(|row| &row.owner)) {
            (Some(account), Some(owner)) if must_own && account != owner => {
                Err(Error::new(ErrorCode::Conflict, format!("the bucket {name} belongs to the account {owner}")))
            }
            (Some(account), _) | (None, Some(account)) => Ok(account.clone()),
            (None, None) => Err(Error::new(
                ErrorCode::NotFound,
                format!("there is no bucket {name}; for a past or future one add --account"),
            )),
        }
    }

    fn is_in_force(&self, account: &str, limits: &AccountLimits) -> bool {
        self.buckets.iter().filter(|row| row.owner == account).all(|row| {
            let wanted = limits.has_quotas().then(|| (quota_of(limits, None), quota_of(limits, Some(&row.name))));
            self.counted.get(&row.bucket).map(|known| (known.account_quota, known.quota)) == wanted
        })
    }

    /// Returns the answer and the cells of an account or a bucket.
    fn line(&self, account: &str, bucket: Option<&str>, limits: &AccountLimits) -> (answers::Quota, Vec<String>) {
        let own = self.buckets.iter().filter(|row| row.owner == account && bucket.is_none_or(|name| name == row.name));
        let used = own
            .clone()
            .filter_map(|row| self.used.get(&row.bucket).copied())
            .fold(QuotaUsage::default(), QuotaUsage::plus);
        let shards: BTreeSet<_> =
            own.clone().flat_map(|row| holding(&self.map.shards, row.bucket)).map(|it| it.group).collect();
        let (quota, count) = (quota_of(limits, bucket), own.count() as u64);
        let ratio = used_ratio(quota, used);
        let overshoot = ratio.map(|_| match shards.len() {
            0 | 1 => "none, because one shard decides every write".to_owned(),
            _ if bucket.is_some() => "none, because its shards share the quota out".to_owned(),
            all => {
                let seconds = if self.map.sets.is_empty() { 0.5 } else { 1.0 };
                format!("at most what the account writes to {} of its {all} shards in about {seconds} s", all - 1)
            }
        });
        let [buckets, requests, bandwidth] =
            [limits.buckets, limits.requests_per_s, limits.bytes_per_s].map(|max| max.filter(|_| bucket.is_none()));
        let value = answers::Quota {
            account: account.into(),
            bucket: bucket.map(str::to_owned),
            used_ratio: ratio,
            overshoot,
            shards: shards.len(),
            bytes: used.bytes,
            bytes_max: quota.bytes,
            objects: used.objects,
            objects_max: quota.objects,
            buckets: count,
            buckets_max: buckets,
            requests_per_second: requests,
            bytes_per_second: bandwidth,
            in_force: self.is_in_force(account, limits),
        };
        let number = |count: u64| count.to_string();
        let of = |used, max: Option<u64>, text: fn(u64) -> String| {
            Some(max.map_or_else(|| text(used), |max| format!("{} of {}", text(used), text(max))))
        };
        let cells = [
            Some(account.to_owned()),
            bucket.map(str::to_owned),
            of(used.bytes, quota.bytes, bytes_text),
            of(used.objects, quota.objects, number),
            ratio.map(|ratio| format!("{:.0} %", ratio * 100.0)),
            of(count, buckets, number).filter(|_| bucket.is_none()),
            requests.map(number),
            bandwidth.map(bytes_text),
        ];
        (value, cells.map(|cell| cell.unwrap_or_else(|| "-".into())).into())
    }
}
