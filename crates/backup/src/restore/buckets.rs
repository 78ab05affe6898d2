//! Restores buckets and their configuration. Settings that protect or describe objects are written before the objects,
//! and rules that act on objects are written last.

use super::accounts::Newer;
use super::prepared::{BucketPlan, Restore};
use super::request::Scope;
use super::start::{LIFECYCLE, documents_of, owners_replication};
use super::target_cluster::{accepted, unexpected};
use crate::restore_error::{Result, failed};
use plinth_client::for_root_alone;
use plinth_iam::directory::{Account, Directory};
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::backup::restored_ids::{bucket_ids, has_made};
use plinth_protocol::bucket::{BucketChange, DocumentKind, DocumentName, Setting, Versioning};
use plinth_protocol::events::Notifications;
use plinth_protocol::iam::{BucketAccess, Edit, Entity};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::meta::{CreateBucket, Outcome, RefusalKind, RestoreRow};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::ReplicationChange;
use plinth_protocol::sharing::{BucketLabel, Share};
use plinth_protocol::{BucketId, FailureKind};

/// Returns whether a document has the cluster do nothing by itself, and publishes nothing.
fn is_passive(kind: DocumentKind) -> bool {
    matches!(kind, DocumentKind::Tags | DocumentKind::Encryption | DocumentKind::Cors)
}

impl Restore {
    /// Returns whether the bucket gets the policy and all rules of the backup.
    pub(super) fn configures(&self, plan: &BucketPlan) -> bool {
        let is_whole = !matches!(self.request.scope, Scope::Bucket { keys: Some(_), .. });
        !plan.is_copy() && (is_whole || !plan.is_over)
    }

    /// Returns whether the bucket is its source for those outside: the targets of events, and other locations.
    fn takes_place(&self, plan: &BucketPlan) -> bool {
        !plan.is_copy() && self.request.scope != (Scope::Cluster { is_beside: true })
    }

    /// Refuses a new bucket for an account that has as many as it may. The restore of an account or a cluster lifts that limit.
    pub(super) async fn check_bucket_quota(&self, owner: &str) -> Result<()> {
        if !matches!(self.request.scope, Scope::Bucket { .. }) {
            return Ok(());
        }
        let directory = self.target.directory_now().await?;
        let Some(max) = directory.account(owner).and_then(|account| account.row.limits.buckets) else { return Ok(()) };
        let mut buckets = self.target.all_buckets(Some(owner.into()));
        let mut count = 0;
        while let Some(bucket) = buckets.next().await? {
            count += u64::from(bucket.owner == owner && bucket.state == BucketState::Active);
        }
        if count < max {
            return Ok(());
        }
        let advice = format!("plinth quota set --account {owner} --buckets {}", count + 1);
        Err(failed(
            FailureKind::Conflict,
            format!("the account {owner} may have {max} buckets, and has {count}: {advice}"),
        ))
    }

    /// Returns the bucket that takes the objects.
    pub(super) async fn open_bucket(&self, plan: &BucketPlan, record: &RestoreRow, newer: &Newer) -> Result<BucketRow> {
        let Some(living) = plan.living.clone() else { return self.create_bucket(plan, record).await };
        if plan.is_over && self.configures(plan) {
            let access = plan.rights.access.clone().unwrap_or(BucketAccess::private(living.bucket));
            let access = Entity::Bucket(BucketAccess { bucket: living.bucket, ..access });
            self.edit(&plan.owner, vec![Edit::Put(access)], newer).await?;
            let now = self.target.bucket_now(&plan.name).await?.ok_or_else(unexpected)?;
            self.start.compare(&self.target, &now, record.joint.is_some() && self.request.company.is_none()).await?;
            // Its rules may be what has deleted the objects.
            let name = DocumentName { kind: DocumentKind::Lifecycle, id: String::new() };
            if now.documents.contains(&name.kind) && !self.start.has_changed(now.bucket, LIFECYCLE) {
                self.configure(&living, BucketChange::DeleteDocument(name)).await?;
            }
            if self.rolls_back_first() {
                self.restore_rules(plan, |setting| setting != LIFECYCLE).await?;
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

    /// Changes a setting, unless the target knows of a newer change.
    async fn configure(&self, bucket: &BucketRow, change: BucketChange) -> Result<()> {
        match self.target.roll_back_bucket(bucket, change, self.newer_from()).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::PreconditionFailed => Ok(()),
            outcome => accepted(outcome).map(drop),
        }
    }

    /// Returns whether an existing bucket's configuration is rolled back at the start, so that later changes stay. An older
    /// target can't record that this was done.
    fn rolls_back_first(&self) -> bool {
        self.record.directory.is_some()
    }

    /// Gives a bucket the rest of its configuration.
    pub(super) async fn finish_bucket(&self, plan: &BucketPlan) -> Result<()> {
        let is_rolled_back = plan.is_over && self.rolls_back_first();
        self.restore_rules(plan, |setting| !is_rolled_back || setting == LIFECYCLE).await
    }

    /// Gives a bucket the chosen settings of the backup. Versioning and object lock of a living one stay as they are. So does
    /// what clients have set since the command began, or since the restore has deleted the bucket's lifecycle rules.
    async fn restore_rules(&self, plan: &BucketPlan, is_chosen: impl Fn(Setting) -> bool) -> Result<()> {
        if !self.configures(plan) || self.request.sample_seed.is_some() {
            return Ok(());
        }
        let bucket = self.target.bucket_now(&plan.name).await?.ok_or_else(unexpected)?;
        let is_due = |setting| is_chosen(setting) && !self.start.has_changed(bucket.bucket, setting);
        let mut wanted = self.source.rows.documents(&plan.source)?;
        wanted.retain(|it| is_due(Setting::Documents(it.name.kind)) && (plan.is_over || !is_passive(it.name.kind)));
        let present = documents_of(&self.target, &bucket).await?;
        for has in present.into_iter().filter(|has| is_due(Setting::Documents(has.name.kind))) {
            let is_newer = !plan.is_over || has.name.kind == DocumentKind::Lifecycle;
            match wanted.iter().position(|it| it.name == has.name) {
                Some(at) if wanted[at] == has || is_newer => drop(wanted.swap_remove(at)),
                Some(_) => {}
                None if is_newer => {}
                None => self.configure(&bucket, BucketChange::DeleteDocument(has.name)).await?,
            }
        }
        for document in wanted {
            self.configure(&bucket, BucketChange::PutDocument(document)).await?;
        }
        if !self.takes_place(plan) {
            return Ok(());
        }
        let (old, now) = (plan.source.rules(), bucket.rules());
        let may_replace = |setting, is_set: bool| is_due(setting) && (plan.is_over || !is_set);
        if old.notifications != now.notifications && may_replace(Setting::Notifications, now.notifications.is_some()) {
            let none = || Notifications { bucket: plan.name.clone(), account: plan.owner.clone(), rules: Vec::new() };
            let notifications = old.notifications.as_deref().cloned().unwrap_or_else(none);
            self.configure(&bucket, BucketChange::Notifications(notifications)).await?;
        }
        let replication = owners_replication(old);
        let present = owners_replication(now);
        if replication != present
            && may_replace(Setting::Replication, present.is_some())
            && now.versioning == Some(Versioning::Enabled)
        {
            let change = replication.map_or(ReplicationChange::Remove, ReplicationChange::Configure);
            self.configure(&bucket, BucketChange::Replication(change)).await?;
        }
        Ok(())
    }
}
