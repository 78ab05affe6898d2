//! Restores buckets and their configuration. Settings that protect or describe objects are written before the objects,
//! and rules that act on objects are written last.

use super::accounts::Newer;
use super::prepared::{BucketPlan, Restore};
use super::request::Scope;
use super::target_cluster::{accepted, unexpected};
use crate::restore_error::{Result, failed};
use plinth_client::for_root_alone;
use plinth_iam::directory::{Account, Directory};
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::backup::restored_ids::{bucket_ids, has_made};
use plinth_protocol::bucket::{BucketChange, BucketRules, DocumentKind, DocumentName, DocumentsQuery, Versioning};
use plinth_protocol::events::Notifications;
use plinth_protocol::iam::{BucketAccess, Edit, Entity};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{CreateBucket, LIST_ENTRIES_MAX, Outcome, RefusalKind, RestoreRow};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::{Replication, ReplicationChange};
use plinth_protocol::sharing::{BucketLabel, Share};
use plinth_protocol::{BucketId, FailureKind};

/// Returns whether a document has the cluster do nothing by itself, and publishes nothing.
fn is_passive(kind: DocumentKind) -> bool {
    matches!(kind, DocumentKind::Tags | DocumentKind::Encryption | DocumentKind::Cors)
}

impl Restore {
    /// Returns whether the bucket gets the policy and all rules of the backup.
    fn configures(&self, plan: &BucketPlan) -> bool {
        let is_whole = !matches!(self.request.scope, Scope::Bucket { keys: Some(_), .. });
        !plan.is_copy() && (is_whole || !plan.is_over)
    }

    /// Returns whether the bucket is its source for those outside: the targets of events, and other locations.
    fn takes_place(&self, plan: &BucketPlan) -> bool {
        !plan.is_copy() && self.request.scope != (Scope::Cluster { is_beside: true })
    }

    /// Returns the bucket that takes the objects.
    pub(super) async fn open_bucket(&self, plan: &BucketPlan, record: &RestoreRow, newer: &Newer) -> Result<BucketRow> {
        let Some(living) = plan.living.clone() else { return self.create_bucket(plan, record).await };
        if plan.is_over && self.configures(plan) {
            let access = plan.rights.access.clone().unwrap_or(BucketAccess::private(living.bucket));
            let access = Entity::Bucket(BucketAccess { bucket: living.bucket, ..access });
            self.edit(&plan.owner, vec![Edit::Put(access)], newer).await?;
            // Its rules may be what has deleted the objects.
            let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
            if living.documents.contains(&name.kind) {
                self.configure(&living, BucketChange::DeleteDocument(name)).await?;
            }
            if self.rolls_back_first() {
                self.restore_rules(plan, |kind| kind != Some(DocumentKind::Lifecycle)).await?;
            }
        }
        Ok(living)
    }

    /// Gives a bucket the label and the shares of the backup before any object. What the target has of them stays.
    pub(super) async fn restore_sharing(&self, plan: &BucketPlan, bucket: BucketId) -> Result<()> {
        let label = plan.rights.label.iter().map(|it| Entity::Label(BucketLabel { bucket, ..it.clone() }));
        let shares = plan.rights.shares.iter().map(|it| Entity::Share(Share { bucket, ..it.clone() }));
        for entity in Vec::from_iter(label.chain(shares)) {
            let has_it = |account: &Account| match &entity {
                Entity::Share(share) => account.shares.get(&share.name()).is_some(),
                _ => account.label(bucket).is_some(),
            };
            let decide = |directory: &Directory| {
                let is_new = !directory.account(&plan.owner).is_some_and(has_it);
                Result::Ok((Vec::from_iter(is_new.then(|| Edit::Put(entity.clone()))), ()))
            };
            self.target.change_directory(&plan.owner, decide).await?;
        }
        Ok(())
    }

    async fn create_bucket(&self, plan: &BucketPlan, record: &RestoreRow) -> Result<BucketRow> {
        let rules = plan.source.rules();
        let mut changes: Vec<_> = rules.atomic.then_some(BucketChange::Atomic).into_iter().collect();
        changes.extend(rules.versioning.map(BucketChange::Versioning));
        changes.extend(rules.lock.map(BucketChange::Lock));
        // A standby stays one, and a generation never falls.
        if rules.standing.is_some() && rules.versioning == Some(Versioning::Enabled) && self.takes_place(plan) {
            changes.push(BucketChange::Replication(ReplicationChange::Stand((Default::default(), rules.standing()))));
        }
        let senders = rules.senders.as_deref().filter(|_| self.takes_place(plan)).cloned();
        changes.extend(senders.map(|senders| BucketChange::Replication(ReplicationChange::Accept(senders))));
        let documents = self.source.rows.documents(&plan.source)?.into_iter();
        changes.extend(documents.filter(|it| is_passive(it.name.kind)).map(BucketChange::PutDocument));
        for bucket in bucket_ids(record, &plan.name) {
            let create = CreateBucket {
                bucket,
                name: plan.name.clone(),
                owner: plan.owner.clone(),
                location: plan.source.location.clone(),
                numbered: true,
                access: match plan.is_copy() {
                    // The owner of audit trails is no account.
                    _ if plan.owner == AUDIT_BUCKET => None,
                    true => Some(for_root_alone(bucket, &plan.name, &plan.owner)),
                    false => plan.rights.access.clone(),
                },
                changes: changes.clone(),
            };
            match self.target.create_bucket_as(create).await? {
                Outcome::Bucket(row) if bucket_ids(record, &plan.name).contains(&row.bucket) => {
                    // A KEK outlives its bucket, and keeps the id from being used again.
                    self.target.kek(KekScope::Bucket(row.bucket), None).await?;
                    return Ok(row);
                }
                Outcome::Refused(refusal) if refusal.kind == RefusalKind::AlreadyExists => {}
                Outcome::Refused(refusal) if record.joint.is_some() => {
                    // Another agent may have created it since this one made its plan.
                    let found = self.target.bucket_now(&plan.name).await?;
                    let made = found.filter(|row| row.state == BucketState::Active && has_made(record, row));
                    let made = made.ok_or(refusal)?;
                    self.target.kek(KekScope::Bucket(made.bucket), None).await?;
                    return Ok(BucketRow::clone(&made));
                }
                Outcome::Refused(refusal) => return Err(refusal.into()),
                _ => break,
            }
        }
        Err(failed(FailureKind::Conflict, format!("somebody else creates or deletes the bucket {}", plan.name)))
    }

    async fn configure(&self, bucket: &BucketRow, change: BucketChange) -> Result<()> {
        accepted(self.target.configure_bucket(bucket, change).await?).map(drop)
    }

    /// Returns whether an existing bucket's configuration is rolled back at the start, so that later changes stay. An older
    /// target can't record that this was done.
    fn rolls_back_first(&self) -> bool {
        self.record.directory.is_some()
    }

    /// Gives a bucket the rest of its configuration.
    pub(super) async fn finish_bucket(&self, plan: &BucketPlan) -> Result<()> {
        let is_rolled_back = plan.is_over && self.rolls_back_first();
        self.restore_rules(plan, |kind| !is_rolled_back || kind == Some(DocumentKind::Lifecycle)).await
    }

    /// Gives a bucket the due kinds of document, and its notifications and replication if `None` is due. Versioning and object
    /// lock of a living one stay as they are, and so does what clients have set since the restore has created the bucket, or
    /// has deleted its lifecycle rules.
    async fn restore_rules(&self, plan: &BucketPlan, is_due: impl Fn(Option<DocumentKind>) -> bool) -> Result<()> {
        if !self.configures(plan) || self.request.sample_seed.is_some() {
            return Ok(());
        }
        let bucket = self.target.bucket_now(&plan.name).await?.ok_or_else(unexpected)?;
        let mut wanted = self.source.rows.documents(&plan.source)?;
        wanted.retain(|it| is_due(Some(it.name.kind)) && (plan.is_over || !is_passive(it.name.kind)));
        let is_newer = |kind| !plan.is_over || kind == DocumentKind::Lifecycle;
        for &kind in bucket.documents.iter().filter(|kind| is_due(Some(**kind))) {
            let mut from = Some(DocumentName { kind, id: String::new() });
            while let Some(first) = from.take() {
                let query = DocumentsQuery { bucket: bucket.bucket, from: first, limit: LIST_ENTRIES_MAX };
                let page = self.target.documents(query).await?;
                let last = page.documents.last().filter(|_| page.more);
                from = last.map(|last| DocumentName { kind, id: format!("{}\0", last.name.id) });
                for has in page.documents {
                    match wanted.iter().position(|it| it.name == has.name) {
                        Some(at) if wanted[at] == has || is_newer(kind) => drop(wanted.swap_remove(at)),
                        Some(_) => {}
                        None if is_newer(kind) => {}
                        None => self.configure(&bucket, BucketChange::DeleteDocument(has.name)).await?,
                    }
                }
            }
        }
        for document in wanted {
            self.configure(&bucket, BucketChange::PutDocument(document)).await?;
        }
        if !self.takes_place(plan) || !is_due(None) {
            return Ok(());
        }
        let (old, now) = (plan.source.rules(), bucket.rules());
        if old.notifications != now.notifications && (plan.is_over || now.notifications.is_none()) {
            let none = || Notifications { bucket: plan.name.clone(), account: plan.owner.clone(), rules: Vec::new() };
            let notifications = old.notifications.as_deref().cloned().unwrap_or_else(none);
            self.configure(&bucket, BucketChange::Notifications(notifications)).await?;
        }
        let replication = owners_replication(old);
        let present = owners_replication(now);
        if replication != present && (plan.is_over || present.is_none()) && now.versioning == Some(Versioning::Enabled)
        {
            let change = replication.map_or(ReplicationChange::Remove, ReplicationChange::Configure);
            self.configure(&bucket, BucketChange::Replication(change)).await?;
        }
        Ok(())
    }
}

/// Returns a bucket's replication without the rule for the other site: a restore neither joins a pair nor leaves one.
fn owners_replication(rules: &BucketRules) -> Option<Replication> {
    let mut replication = rules.replication.as_deref()?.clone();
    replication.rules.retain(|rule| !rule.destination.is_site());
    Some(replication).filter(|it| !it.rules.is_empty())
}
