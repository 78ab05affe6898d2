//! The state of the target when the command began.
//!
//! Checking a backup can take hours, and clients and operators go on meanwhile. So the start is noted first, once for all parts
//! of a restore, and whatever has changed in the target since then wins over the backup.

use super::announcement::{Announcement, Mark};
use super::request::{RestoreRequest, Scope};
use super::target_cluster::{ask, unexpected};
use crate::restore_error::{RestoreError, Result};
use plinth_client::Client;
use plinth_protocol::bucket::{BucketDocument, BucketRules, DocumentKind, DocumentName, DocumentsQuery, Setting};
use plinth_protocol::events::Notifications;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Query};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::Replication;
use plinth_protocol::{BucketId, GROUP_SYSTEM, HybridTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(super) const LIFECYCLE: Setting = Setting::Documents(DocumentKind::Lifecycle);

/// What a restore would roll back of an existing bucket, apart from its access rules, which are in the IAM directory.
#[derive(Default)]
struct Configuration {
    documents: Vec<BucketDocument>,
    notifications: Option<Notifications>,
    replication: Option<Replication>,
}

impl Configuration {
    async fn read(target: &Client, bucket: &BucketRow) -> Result<Configuration> {
        let rules = bucket.rules();
        Ok(Configuration {
            documents: documents_of(target, bucket).await?,
            notifications: rules.notifications.as_deref().cloned(),
            replication: owners_replication(rules),
        })
    }

    fn differences(&self, other: &Configuration) -> BTreeSet<Setting> {
        let in_both =
            |document: &&BucketDocument| self.documents.contains(document) && other.documents.contains(document);
        let documents = self.documents.iter().chain(&other.documents).filter(|document| !in_both(document));
        let mut settings = BTreeSet::from_iter(documents.map(|document| Setting::Documents(document.name.kind)));
        settings.extend((self.notifications != other.notifications).then_some(Setting::Notifications));
        settings.extend((self.replication != other.replication).then_some(Setting::Replication));
        settings
    }
}

/// The target at the start of the command. The default serves a repair, which rolls nothing back.
#[derive(Default)]
pub(super) struct Start {
    pub(super) own: Option<Mark>,
    pub(super) announcement: Option<Announcement>,
    /// The existing buckets that the restore may write over. Below feature level 22, only these show what has changed.
    configurations: BTreeMap<BucketId, Configuration>,
    /// The settings that others had changed by the time at which the restore opened each bucket.
    changed: Mutex<BTreeMap<BucketId, BTreeSet<Setting>>>,
}

impl Start {
    pub(super) async fn note(target: &Client, request: &RestoreRequest) -> Result<Arc<Start>> {
        if request.only_lost {
            return Ok(Arc::default());
        }
        let time = time_of(&target.in_stamps()).await?;
        let own = Mark { time, directory: target.directory_now().await?.epoch().number };
        let mut configurations = BTreeMap::new();
        for bucket in existing_buckets(target, &request.scope).await? {
            configurations.insert(bucket.bucket, Configuration::read(target, &bucket).await?);
        }
        let announcement = Announcement::find_or_make(&target.in_stamps(), request, own).await?;
        Ok(Arc::new(Start { own: Some(own), announcement, configurations, changed: Mutex::default() }))
    }

    /// Handles an error that ends the command before the restore has begun.
    pub(super) async fn handle_error(&self, target: &Client, error: &RestoreError) {
        if let Some(announcement) = &self.announcement {
            announcement.withdraw_after(target, error).await;
        }
    }

    fn changed(&self) -> MutexGuard<'_, BTreeMap<BucketId, BTreeSet<Setting>>> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the settings of a bucket that have changed. Only the first call looks, because later changes are the restore's own.
    ///
    /// With `has_other_processes`, missing lifecycle rules are no change: another agent deletes them when it opens the bucket.
    pub(super) async fn compare(&self, target: &Client, bucket: &BucketRow, has_other_processes: bool) -> Result<()> {
        let now = Configuration::read(target, bucket).await?;
        let mut changed = now.differences(self.configurations.get(&bucket.bucket).unwrap_or(&Configuration::default()));
        if has_other_processes && !bucket.documents.contains(&DocumentKind::Lifecycle) {
            changed.remove(&LIFECYCLE);
        }
        self.changed().entry(bucket.bucket).or_insert(changed);
        Ok(())
    }

    /// Returns whether [`Start::compare`] has found a setting changed.
    pub(super) fn has_changed(&self, bucket: BucketId, setting: Setting) -> bool {
        self.changed().get(&bucket).is_some_and(|changed| changed.contains(&setting))
    }
}

async fn time_of(target: &Client) -> Result<HybridTime> {
    ask(target, GROUP_SYSTEM, Query::Restores).await?;
    let mut latest = target.group_time(GROUP_SYSTEM);
    for group in target.each_shard() {
        ask(target, group, Query::ShardStat).await?;
        latest = latest.max(target.group_time(group));
    }
    latest.map(|time| time.after(1)).ok_or_else(unexpected)
}

async fn existing_buckets(target: &Client, scope: &Scope) -> Result<Vec<BucketRow>> {
    let mut buckets = Vec::new();
    match scope {
        Scope::Cluster { .. } => {}
        Scope::Bucket { name, new_name, .. } => {
            buckets.extend(target.bucket_now(new_name.as_ref().unwrap_or(name)).await?.as_deref().cloned());
        }
        Scope::Account(name) => {
            let mut all = target.all_buckets(Some(name.clone()));
            while let Some(bucket) = all.next().await? {
                buckets.extend((bucket.owner == *name).then_some(bucket));
            }
        }
    }
    Ok(buckets)
}

/// Returns all documents that a bucket has in the target.
pub(super) async fn documents_of(target: &Client, bucket: &BucketRow) -> Result<Vec<BucketDocument>> {
    let mut all = Vec::new();
    for &kind in &bucket.documents {
        let mut from = Some(DocumentName { kind, id: String::new() });
        while let Some(first) = from.take() {
            let query = DocumentsQuery { bucket: bucket.bucket, from: first, limit: LIST_ENTRIES_MAX };
            let page = target.documents(query).await?;
            let last = page.documents.last().filter(|_| page.more);
            from = last.map(|last| DocumentName { kind, id: format!("{}\0", last.name.id) });
            all.extend(page.documents);
        }
    }
    Ok(all)
}

/// Returns a bucket's replication without the rule for the other site: a restore neither joins a pair nor leaves one.
pub(super) fn owners_replication(rules: &BucketRules) -> Option<Replication> {
    let mut replication = rules.replication.as_deref()?.clone();
    replication.rules.retain(|rule| !rule.destination.is_site());
    Some(replication).filter(|it| !it.rules.is_empty())
}
