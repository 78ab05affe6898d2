//! Builds the copy of a pair's accounts that the active site sends to the standby.
//!
//! The copy is complete each time, so there is no log of changes that could be lost or replayed. Whatever must be left
//! out of the copy is reported as a gap.

use super::entities::{FOLLOWED_DOCUMENTS, documents_of, entities_of};
use super::ids;
use crate::client::{Client, unexpected};
use plinth_iam::directory::Account;
use plinth_iam::keys::{KeyState, key_state};
use plinth_iam::secret::WrappingKey;
use plinth_protocol::bucket::{BucketDocument, Versioning};
use plinth_protocol::iam::{AccountState, Entity, Ownership};
use plinth_protocol::keys::destruction::{ShredRow, ShredState};
use plinth_protocol::keys::erasure::{ErasureRow, RemnantKind};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::calls::{AccountCopy, BucketCopy, SiteCopy};
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{Destruction, ORDERED_BY_PEER, WaitingChange};
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM, JobId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How often erasures and shreds are read. Their rows are kept for ever, so there may be many.
const ORDERS_EVERY: Duration = Duration::from_secs(10);
/// How long a page of shreds may take.
const SHREDS_TIME_MAX: Duration = Duration::from_secs(10);

/// Builds copies, and caches the parts that seldom change.
#[derive(Default)]
pub struct CopyReader {
    /// Each bucket's documents, with the revision that they belong to.
    documents: BTreeMap<BucketId, (u64, Vec<BucketDocument>)>,
    orders: Option<(Instant, Vec<WaitingChange>)>,
}

/// A copy of the accounts, together with the local rows from which it was made. Those rows are not sent.
pub struct ReadCopy {
    /// What is sent.
    pub copy: SiteCopy,
    /// The rows of its buckets.
    pub rows: Vec<BucketRow>,
    /// What is left out of it.
    pub gaps: Vec<Gap>,
}

impl CopyReader {
    /// Drops the cached erasures and shreds, so that the next copy reads them again.
    pub fn forget_orders(&mut self) {
        self.orders = None;
    }

    /// Builds a copy that has every change acknowledged before the call. `own_key` is as for [`Client::wrapping_key`].
    pub async fn read(
        &mut self,
        client: &Client,
        site: &SiteRow,
        own_key: Option<&WrappingKey>,
    ) -> Result<ReadCopy, Failure> {
        // The standby refuses a copy that was read before its last one, so this is a stamp: a date may go back.
        let read_ms = client.group_time(plinth_protocol::GROUP_SYSTEM).unwrap_or_else(|| client.now()).millis();
        let mut all = client.all_buckets(None).filter(|row| row.exists() && site.has(&row.owner)).await?;
        let directory = client.directory_now().await?;
        let mut accounts = Vec::new();
        let mut rows = Vec::new();
        let mut gaps = Vec::new();
        let mut cached = self.documents.clone();
        for name in &site.accounts {
            let Some(account) = directory.account(name) else { continue };

            // Choose the account's buckets. Their documents are read again only if the bucket's revision has changed.
            let mut own: Vec<BucketRow> = all.extract_if(.., |row| row.owner == *name).collect();
            let unfilled = unfilled_clones(client, &own).await?;
            own.retain(|row| is_in_copy(site, account, row, unfilled.contains(&row.bucket), &mut gaps));
            let mut buckets = Vec::new();
            for row in &own {
                let bucket = row.bucket;
                let rules = row.rules();
                let documents = match cached.remove(&bucket) {
                    Some((revision, documents)) if revision == rules.revision => documents,
                    _ => documents_of(client, row).await?,
                };
                self.documents.insert(bucket, (rules.revision, documents.clone()));
                buckets.push(BucketCopy {
                    bucket,
                    name: row.name.clone(),
                    location: row.location.clone(),
                    lock: rules.lock,
                    documents,
                    notifications: rules.notifications.as_deref().cloned(),
                    sender_id: client.checks_site_keys().then_some(bucket),
                    compared_with: rules.twin.filter(|twin| twin.is_compared).and_then(|twin| twin.peer_id),
                });
            }

            // Add the account's identities, and the policies, labels and shares of the chosen buckets.
            let ids: BTreeSet<BucketId> = own.iter().map(|row| row.bucket).collect();
            let mut entities = entities_of(client, account, &ids, own_key).await?;
            entities.retain_mut(|entity| adapt_for_standby(site, account, entity, client.system_ms(), &mut gaps));
            accounts.push(AccountCopy { name: name.clone(), entities, buckets });
            rows.extend(own);
        }

        // What is left in `cached` belongs to buckets that are no longer in the copy.
        self.documents.retain(|bucket, _| !cached.contains_key(bucket));
        if self.orders.as_ref().is_none_or(|(at, _)| at.elapsed() >= ORDERS_EVERY) {
            self.orders = Some((Instant::now(), orders(client, site).await?));
        }
        let orders = self.orders.as_ref().map(|(_, orders)| orders.clone()).unwrap_or_default();

        // The copy names buckets by their pair ids.
        let mut copy = SiteCopy { position: site.position, read_ms, accounts, orders, is_trial: false };
        ids::translate(&mut copy, &rows.iter().map(|row| (row.bucket, row.pair_id())).collect());
        Ok(ReadCopy { copy, rows, gaps })
    }
}

/// Returns the clones that are still being filled. They must not join the pair yet, because the objects that a clone
/// gets from its origin are not queued for replication.
async fn unfilled_clones(client: &Client, rows: &[BucketRow]) -> Result<BTreeSet<BucketId>, Failure> {
    let mut unfilled = BTreeSet::new();
    for row in rows {
        let rules = row.rules();
        let may_join = rules.versioning == Some(Versioning::Enabled) && rules.site_rule().is_none();
        if may_join && rules.origin.is_some() && !client.derivation(row.bucket).await?.is_some_and(|it| it.is_ready) {
            unfilled.insert(row.bucket);
        }
    }
    Ok(unfilled)
}

/// Returns whether a bucket is part of the copy. Adds a gap for the bucket, or for each of its settings, that is not
/// replicated.
fn is_in_copy(site: &SiteRow, account: &Account, row: &BucketRow, is_unfilled: bool, gaps: &mut Vec<Gap>) -> bool {
    let rules = row.rules();
    let name = &row.name;
    let has_joined = rules.site_rule().is_some();
    let why_not = match account.label(row.bucket) {
        _ if rules.is_snapshot() => Some("it is a snapshot".to_owned()),
        _ if rules.versioning != Some(Versioning::Enabled) => Some("its versioning is not enabled".into()),
        _ if is_unfilled => Some("it is a clone that is not complete yet".into()),
        _ if !has_joined && rules.standing().is_standby => Some("it is the standby of another bucket".into()),
        Some(label) if !label.allows_place(site.place.as_deref()) => {
            Some(format!("its label keeps its data in {}", label.places.join(", ")))
        }
        _ => None,
    };
    if let Some(why_not) = why_not {
        // A snapshot has no data of its own: it shows versions of a bucket that is replicated or listed itself.
        gaps.push(Gap { is_loss: !rules.is_snapshot(), ..Gap::new(GapKind::Bucket, name, why_not) });
        // A bucket that has joined stays in the copy, so that its current policy protects the versions that the standby
        // already has.
        return has_joined;
    }
    let left_out = row.documents.iter().filter(|kind| !FOLLOWED_DOCUMENTS.contains(kind));
    gaps.extend(left_out.map(|kind| Gap::setting(name, format!("its configuration {kind:?} is not replicated"))));
    let others = rules.replication.iter().flat_map(|all| all.destinations()).filter(|to| !to.is_site());
    gaps.extend(others.map(|to| Gap::setting(name, format!("its replication rule for {to} is not copied"))));
    if account.bucket(row.bucket).is_some_and(|it| it.row.ownership != Some(Ownership::BucketOwnerEnforced)) {
        gaps.push(Gap::setting(name, "the ACLs and the owners of its objects are not replicated"));
    }
    true
}

/// Adapts an entity so that it allows and denies the same requests at the standby as here. Returns whether it is sent.
fn adapt_for_standby(site: &SiteRow, account: &Account, entity: &mut Entity, now_ms: u64, gaps: &mut Vec<Gap>) -> bool {
    match entity {
        Entity::Account(row) if row.state == AccountState::Closed => row.state = AccountState::Suspended,
        Entity::Key(key) if key.wrapped_secret.is_empty() => {
            let text = format!("the secret of its key {} can't be decrypted", key.id);
            gaps.push(Gap::of_account(&account.name, text));
            return false;
        }
        Entity::Key(key) => {
            // A key that is idle here is sent as inactive, so that using it at the standby can't revive it. The time of
            // last use is rounded down to the day, so that using a key here changes the copy at most once a day.
            key.inactive |= key_state(account, key, now_ms) == KeyState::Idle;
            let used_ms = account.activity.get(&key.id).and_then(|it| it.row.used_ms);
            key.activated_ms = key.activated_ms.max(used_ms.map(|ms| ms - ms % DAY_MS));
        }
        Entity::Share(share) if share.is_active(now_ms) && !site.has(&share.receiver) => {
            let text =
                format!("its share with {} does not apply at the standby, which lacks that account", share.receiver);
            gaps.push(Gap::setting(&share.bucket_name, text));
        }
        _ => {}
    }
    true
}

/// Returns whether a destination is a bucket at the other site. The time of pairing in its name may be that of an earlier pair.
fn is_at_peer(site: &SiteRow, destination: &str, bucket: &str) -> bool {
    let without_time = |target: &str| target.trim_end_matches(|it: char| it.is_ascii_digit()).to_owned();
    let target = destination.strip_suffix(bucket).and_then(|rest| rest.strip_suffix('/'));
    target.is_some_and(|target| without_time(target) == without_time(&site.target()))
}

/// Returns whether the peer may still have versions that an erasure has deleted in a bucket.
fn has_copy_at_peer(site: &SiteRow, erasure: &ErasureRow, bucket: &str) -> bool {
    let replicas = || erasure.findings.remnants.iter().filter(|it| it.kind == RemnantKind::Replica);
    match replicas().any(|it| is_at_peer(site, &it.name, bucket)) {
        true => replicas().any(|it| is_at_peer(site, &it.name, bucket) && it.confirmed.is_none()),
        // An erasure between two pairings knows the peer only as the location from which versions have come.
        false => replicas().any(|it| !it.name.contains('/') && it.confirmed.is_none()),
    }
}

/// Returns the orders that the peer must repeat: the shreds of the pair's buckets, and the erasures for which nobody
/// has confirmed yet that the peer's replicas are gone.
async fn orders(client: &Client, site: &SiteRow) -> Result<Vec<WaitingChange>, Failure> {
    let mut all = Vec::new();
    for row in client.erasures(false).await? {
        for of in row.buckets.iter().filter(|_| !row.ordered.reason.starts_with(ORDERED_BY_PEER)) {
            if has_copy_at_peer(site, &row, &of.name) {
                let what = Destruction::Erasure((row.id, row.selectors.clone()));
                let until = Some(row.deleted.unwrap_or(row.ordered.at));
                all.push(WaitingChange { until, ..WaitingChange::new(of.bucket, &of.name, what) });
            }
        }
    }
    for row in own_shreds(client, site).await? {
        all.extend(row.buckets.iter().map(|of| WaitingChange::new(of.bucket, &of.name, Destruction::Shred(row.job.0))));
    }
    Ok(all)
}

/// Returns this site's shreds in the pair's accounts that were neither cancelled nor refused. Shreds that were accepted
/// from the other site are included, because each site can cancel its own shred independently.
pub(super) async fn own_shreds(client: &Client, site: &SiteRow) -> Result<Vec<ShredRow>, Failure> {
    let is_in_force =
        |row: &ShredRow| site.has(&row.account) && !matches!(row.state, ShredState::Cancelled | ShredState::Refused);
    let mut all = Vec::new();
    let mut from = Some(JobId(0));
    while let Some(first) = from {
        let reply = client.query(GROUP_SYSTEM, Query::Shreds(first), Instant::now() + SHREDS_TIME_MAX).await?;
        let Reply::Shreds(page) = reply else { return Err(unexpected("Shreds")) };
        from = page.shreds.last().filter(|_| page.more).map(|last| JobId(last.job.0.saturating_add(1)));
        all.extend(page.shreds.into_iter().filter(is_in_force));
    }
    Ok(all)
}
