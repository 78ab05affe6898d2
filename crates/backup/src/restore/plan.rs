//! Plans a restore: its point in time, its accounts and buckets, and the existing data that it overwrites.

use super::deletion::{before_deletion, before_namesake};
use super::left_out::deleted_before;
use super::prepared::{BucketPlan, Restore, Rights};
use super::request::{Forecast, Progress, RestoreRequest, Scope, When};
use super::source::{Selection, Source};
use super::target_cluster::{ask, unexpected};
use crate::replay::{Keys, Replayed, Scratch, choose};
use crate::repository::{Manifest, Repository};
use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::backup::restored_ids::{derived_id, has_made};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{ACCOUNT_ROOT, AccountState};
use plinth_protocol::meta::{BucketsQuery, Query, Reply, RestoreRow};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::OPEN_DATA_BUCKET;
use plinth_protocol::{BucketId, Epoch, FailureKind, GROUP_SYSTEM, HybridTime};
use plinth_remote::date_text;
use std::sync::{Arc, OnceLock};

/// Describes a scope. The cluster shows that to operators, so it has no key. [`RestoreRow`] reads these words.
fn subject(scope: &Scope) -> String {
    match scope {
        Scope::Cluster { is_beside: false } => "the cluster".into(),
        Scope::Cluster { is_beside: true } => "a copy of the cluster".into(),
        Scope::Account(name) => format!("the account {name}"),
        Scope::Bucket { name, keys: None, .. } => format!("the bucket {name}"),
        Scope::Bucket { name, .. } => format!("keys of the bucket {name}"),
    }
}

/// Returns the id of a restore. It tells how the time was named, since `now` means another one after the next backup.
fn request_id(backup: &Manifest, scope: &Scope, when: When) -> u128 {
    let time = match when {
        When::Unsaid | When::At(_) => "",
        When::Latest => " to now",
        When::BeforeDeletes => " to before deletes",
    };
    let (cluster, subject) = (backup.contents.cluster.0.to_le_bytes(), subject(scope) + time);
    let Scope::Bucket { keys, new_name, new_owner, .. } = scope else {
        return derived_id(&[&cluster, subject.as_bytes()]);
    };
    let Keys { prefix, is_exact } = keys.clone().unwrap_or_default();
    let [name, owner] = [new_name, new_owner].map(|text| text.as_deref().unwrap_or_default().as_bytes());
    derived_id(&[&cluster, subject.as_bytes(), prefix.as_bytes(), &[is_exact.into()], name, owner])
}

async fn time_of(
    repository: &Repository,
    backups: &[Manifest],
    request: &RestoreRequest,
) -> Result<Option<HybridTime>> {
    let (name, keys) = match (request.when, &request.scope) {
        (When::At(at), _) => return Ok(Some(at)),
        (When::Unsaid | When::BeforeDeletes, Scope::Bucket { name, keys, .. }) => {
            (name, keys.clone().unwrap_or_default())
        }
        (When::BeforeDeletes, _) => {
            return Err(failed(FailureKind::Invalid, "before-deletes is for a bucket or its keys"));
        }
        (When::Unsaid | When::Latest, _) => return Ok(None),
    };
    let found = before_deletion(repository, backups, name, &keys).await?;
    found.map(Some).ok_or_else(|| failed(FailureKind::NotFound, format!("no backup has a bucket {name}")))
}

/// Returns whether the rows lack the bucket that is asked for, or all the objects that are.
fn is_gone(rows: &Replayed, scope: &Scope) -> Result<bool> {
    let Scope::Bucket { name, keys, .. } = scope else { return Ok(false) };
    let Some(bucket) = rows.buckets()?.into_iter().find(|row| row.name == *name) else { return Ok(true) };
    let mut versions = rows.versions(bucket.bucket, &keys.clone().unwrap_or_default());
    while let Some(version) = versions.take()? {
        if version.is_latest && !version.row.marker {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the keys of a bucket whose rows a scope needs.
fn needed_keys(scope: &Scope, bucket: &BucketRow) -> Option<Keys> {
    match scope {
        Scope::Cluster { .. } => Some(Keys::default()),
        Scope::Account(name) => (bucket.owner == *name).then(Keys::default),
        Scope::Bucket { name, keys, .. } => (bucket.name == *name).then(|| keys.clone().unwrap_or_default()),
    }
}

/// Replays the time that a request means.
async fn replay(
    repository: &Repository,
    backups: &[Manifest],
    scratch: &Scratch,
    request: &RestoreRequest,
) -> Result<(Manifest, HybridTime, Source)> {
    let mut at = if request.when == When::Unsaid { None } else { time_of(repository, backups, request).await? };
    loop {
        let (backup, time) = choose(backups, at)?;
        let reader = repository.reader(backup).await?;
        let rows = Replayed::load(&reader, backup, time, scratch, &|row| needed_keys(&request.scope, row)).await?;
        if at.is_some() || request.when != When::Unsaid || !is_gone(&rows, &request.scope)? {
            return Ok((backup.clone(), time, Source::new(rows, reader, request.bytes_per_s)));
        }
        at = time_of(repository, backups, request).await?;
    }
}

pub(super) async fn plan(
    repository: &Repository,
    target: &Client,
    scratch: &Scratch,
    mut request: RestoreRequest,
    progress: Arc<Progress>,
) -> Result<Restore> {
    if !target.map().has(Feature::Backups) {
        return Err(failed(FailureKind::Conflict, "the target is at an older version: see plinth upgrade status"));
    }
    let backups = match request.backup {
        Some(id) => vec![repository.backup(id).await?],
        None => repository.backups().await?,
    };
    let newest = choose(&backups, None)?.0;
    let id = request_id(newest, &request.scope, request.when);
    let ids = [When::Unsaid, When::Latest, When::BeforeDeletes].map(|when| request_id(newest, &request.scope, when));
    let Reply::Restores(known) = ask(target, GROUP_SYSTEM, Query::Restores).await? else { return Err(unexpected()) };
    let (succession, asked) = (known.iter().find(|row| row.succeeds.is_some()).cloned(), request.when);
    let unfinished = known.into_iter().find(|row| ids.contains(&row.id) && row.ended.is_none() && !request.only_lost);
    match (&unfinished, request.when) {
        (Some(row), When::Unsaid) => request.when = When::At(row.at),
        (Some(row), When::Latest | When::BeforeDeletes) if row.id == id => request.when = When::At(row.at),
        _ => {}
    }
    let (backup, at, source) = replay(repository, &backups, scratch, &request).await?;
    let superseded = unfinished.as_ref().filter(|row| row.at != at).map(|row| row.id);
    let resumed = unfinished.filter(|row| row.at == at);
    let forecast = Forecast { resumes: resumed.is_some(), ..Forecast::default() };
    let record = resumed.unwrap_or_else(|| RestoreRow {
        id,
        source: backup.contents.cluster,
        source_name: backup.contents.cluster_name.clone(),
        subject: match &request.scope {
            Scope::Bucket { new_name: Some(name), .. } => format!("{} as {name}", subject(&request.scope)),
            scope => subject(scope),
        },
        at,
        began: HybridTime(0),
        ended: None,
        succeeds: (request.scope == Scope::Cluster { is_beside: false })
            .then_some(backup.contents.epoch.unwrap_or(Epoch(0))),
        erased_until: None,
        unsettled: Vec::new(),
    });
    let (repository, target, source) = (repository.clone(), target.clone(), Arc::new(source));
    let (buckets, accounts, erasures, older) = Default::default();
    let mut restore = Restore {
        backup,
        at,
        forecast,
        source,
        buckets,
        accounts,
        request,
        erasures,
        older,
        record,
        superseded,
        repository,
        target,
        progress,
    };
    restore.plan_contents(scratch, succession).await?;
    restore.note_other_times(&backups).await?;
    restore.note_left_out(&backups, asked).await?;
    Ok(restore)
}

impl Restore {
    async fn plan_contents(&mut self, scratch: &Scratch, succession: Option<RestoreRow>) -> Result<()> {
        if self.request.only_lost {
            return self.plan_buckets(Default::default()).await;
        }
        if matches!(self.request.scope, Scope::Cluster { .. }) && !self.forecast.resumes {
            self.check_empty(succession).await?;
        }
        let accesses = self.plan_accounts().await?;
        self.plan_buckets(accesses).await?;
        self.plan_controls(scratch).await
    }

    pub(super) fn absent(&self, what: String) -> RestoreError {
        failed(FailureKind::NotFound, format!("there was no {what} at {}; see --at", date_text(self.at.millis())))
    }

    /// Notes what an operator who has named no time may have meant instead.
    async fn note_other_times(&mut self, backups: &[Manifest]) -> Result<()> {
        let (Scope::Bucket { .. }, [plan]) = (&self.request.scope, &self.buckets[..]) else { return Ok(()) };
        if matches!(self.request.when, When::At(_)) || self.request.only_lost {
            return Ok(());
        }
        if let Some(time) = before_namesake(&self.repository, backups, &plan.source).await? {
            // `--at` takes all of a millisecond, and the deletions may have begun in this one.
            let (name, at) = (&plan.source.name, date_text(time.millis() - 1));
            self.forecast.notes.push(format!("an earlier bucket {name} was deleted: --at {at} restores that one"));
        }
        let contents = &self.backup.contents;
        if (self.at, self.target.map().cluster) == (contents.latest, contents.cluster) {
            let text = "this is the end of the newest backup; plinth backup create saves what has happened since";
            self.forecast.notes.push(text.into());
        }
        Ok(())
    }

    /// Notes the deletions before a time that was found as `before-deletes`: a write in their midst makes it too late.
    async fn note_left_out(&mut self, backups: &[Manifest], asked: When) -> Result<()> {
        let (Scope::Bucket { name, .. }, [plan]) = (&self.request.scope, &self.buckets[..]) else { return Ok(()) };
        let (repository, keys) = (&self.repository, &plan.selection.keys);
        let is_found = match asked {
            _ if self.request.only_lost => false,
            When::At(_) | When::Latest => false,
            When::BeforeDeletes => true,
            // Its first try may have named the time.
            When::Unsaid if self.forecast.resumes => {
                self.at != self.backup.contents.latest
                    && before_deletion(repository, backups, name, keys).await? == Some(self.at)
            }
            When::Unsaid => self.at != choose(backups, None)?.1,
        };
        if is_found && let Some(found) = deleted_before(repository, backups, plan.source.bucket, keys, self.at).await? {
            self.forecast.notes.push(found.text(self.at));
            self.forecast.left_out = Some((found.keys, found.time_before()));
        }
        Ok(())
    }

    async fn check_empty(&self, succession: Option<RestoreRow>) -> Result<()> {
        let buckets = self.target.buckets(BucketsQuery { prefix: String::new(), after: None, limit: 2, account: None });
        let (buckets, directory, map) = (buckets.await?, self.target.directory_now().await?, self.target.map());
        let has_accounts = directory.accounts().any(|account| &*account.name != ACCOUNT_ROOT);
        // A new cluster makes the bucket of its audit trail by itself.
        let has_buckets = buckets.buckets.iter().any(|row| ![AUDIT_BUCKET, OPEN_DATA_BUCKET].contains(&&*row.name));
        let has_succeeded = succession.is_some();
        if map.cluster == self.backup.contents.cluster || has_succeeded || has_accounts || has_buckets {
            let advice = match succession {
                Some(RestoreRow { source_name, ended: Some(ended), .. }) => {
                    format!(
                        "the restore of the cluster {source_name} into it has ended on {}",
                        date_text(ended.millis())
                    )
                }
                Some(RestoreRow { source_name, at, .. }) => format!(
                    "the restore of the cluster {source_name} to {} is unfinished. It resumes with the same --at or none",
                    date_text(at.millis())
                ),
                None => "a cluster is restored into one that was just created".into(),
            };
            return Err(failed(FailureKind::Conflict, format!("{} is in use: {advice}", map.name)));
        }
        Ok(())
    }

    async fn plan_buckets(&mut self, mut accesses: std::collections::BTreeMap<BucketId, Rights>) -> Result<()> {
        let (scope, mut rows) = (self.request.scope.clone(), self.source.rows.buckets()?);
        let (mut keys, mut new_name, mut new_owner) = (None, None, None);
        match &scope {
            Scope::Cluster { .. } => {}
            Scope::Account(name) => rows.retain(|row| row.owner == *name),
            Scope::Bucket { name, keys: some, new_name: other_name, new_owner: other_owner } => {
                rows.retain(|row| row.name == *name);
                rows.first().ok_or_else(|| self.absent(format!("bucket {name}")))?;
                (keys, new_name, new_owner) = (some.clone(), other_name.clone(), other_owner.clone());
            }
        }
        for source in rows {
            if let Some(why) = self.why_left_out(&source)? {
                let text = format!("the bucket {} is not restored: {why}", source.name);
                if matches!(scope, Scope::Bucket { .. }) {
                    return Err(failed(FailureKind::NotFound, text));
                }
                self.forecast.notes.push(text);
                continue;
            }
            let mut plan = BucketPlan {
                selection: Selection {
                    bucket: source.bucket,
                    keys: keys.clone().unwrap_or_default(),
                    sample: None,
                    erased: Arc::default(),
                },
                name: new_name.clone().unwrap_or_else(|| source.name.clone()),
                owner: new_owner.clone().unwrap_or_else(|| source.owner.clone()),
                rights: accesses.remove(&source.bucket).unwrap_or_default(),
                source,
                living: None,
                is_over: false,
                has_snapshots: false,
                lost: OnceLock::new(),
            };
            if self.request.only_lost {
                plan.living = self.target.bucket_now(&plan.name).await?.as_deref().cloned();
                self.buckets.extend(plan.living.is_some().then_some(plan));
                continue;
            }
            if plan.name == AUDIT_BUCKET && matches!(scope, Scope::Cluster { .. }) {
                // The target has a trail of its own.
                plan.name = format!("{AUDIT_BUCKET}-{}", self.backup.contents.cluster);
            }
            self.look_at_target(&mut plan).await?;
            if !plan.is_copy() && plan.source.documents.contains(&DocumentKind::Lifecycle) {
                let text =
                    "has lifecycle rules: unless they are changed, they expire what is old enough at their next run";
                self.forecast.notes.push(format!("{} {text}", plan.name));
            }
            self.buckets.push(plan);
        }
        if self.request.only_lost && self.buckets.is_empty() {
            let text = format!("{} has none of these buckets, so there is nothing to repair", self.target.map().name);
            return Err(failed(FailureKind::NotFound, text));
        }
        self.forecast.buckets = self.buckets.len() as u64;
        Ok(())
    }

    fn why_left_out(&self, bucket: &BucketRow) -> Result<Option<&'static str>> {
        Ok(match () {
            () if bucket.rules().is_snapshot() => Some("it is a snapshot, whose objects are versions of its source"),
            () if bucket.name == OPEN_DATA_BUCKET => {
                Some("it is the catalogue of open data, which must be published again")
            }
            () if self.source.rows.is_incomplete(bucket.bucket)? => Some("it is a clone that was not complete"),
            () => self.source.rows.is_shredded(bucket.bucket)?.then_some("it had been shredded"),
        })
    }

    async fn has_snapshots(&self, bucket: &BucketRow) -> Result<bool> {
        let is_of_it = |row: &BucketRow| row.rules().origin.is_some_and(|origin| origin.parent == bucket.bucket);
        let buckets = self.target.all_buckets(Some(bucket.owner.clone()));
        Ok(buckets.find(|row| row.rules().is_snapshot() && is_of_it(row)).await?.is_some())
    }

    async fn look_at_target(&mut self, plan: &mut BucketPlan) -> Result<()> {
        let conflict = |text: String| Err(failed(FailureKind::Conflict, text));
        let (name, owner) = (&plan.name, &plan.owner);
        if matches!(self.request.scope, Scope::Bucket { .. }) {
            let directory = self.target.directory_now().await?;
            if directory.account(owner).is_none_or(|account| account.row.state == AccountState::Closed) {
                return conflict(format!(
                    "the target has no account {owner}: restore that, or name another with --owner"
                ));
            }
        }
        // The creation of the bucket finishes a deletion that has stopped half-way.
        let living =
            self.target.bucket_now(name).await?.filter(|row| row.state == plinth_protocol::object::BucketState::Active);
        let Some(living) = living else { return Ok(()) };
        // Anybody can take the name of a deleted bucket.
        if living.owner != *owner {
            return conflict(format!("the bucket {name} belongs to {} now, not to {owner}: use --as", living.owner));
        }
        if living.rules().is_snapshot() {
            return conflict(format!("the existing bucket {name} is a snapshot: use --as"));
        }
        if plan.source.rules().lock.is_some() && living.rules().lock.is_none() {
            return conflict(format!("the existing bucket {name} has no object lock, and the backup's has: use --as"));
        }
        plan.is_over = !(self.forecast.resumes && has_made(&self.record, &living));
        if plan.is_over {
            self.forecast.over = Some(match &self.request.scope {
                Scope::Account(account) => account.clone(),
                // Clients have made it between two tries, and there may be several.
                Scope::Cluster { .. } => self.target.map().name.clone(),
                Scope::Bucket { .. } => name.clone(),
            });
        }
        if plan.is_over && living.rules().standing().is_standby {
            return conflict(format!(
                "the existing bucket {name} is a standby, and takes only replicas: use --as, or --only-lost"
            ));
        }
        plan.has_snapshots = plan.is_over && self.has_snapshots(&living).await?;
        if plan.has_snapshots {
            self.forecast
                .notes
                .push(format!("the existing bucket {name} has snapshots: only current objects come back"));
        }
        plan.living = Some(BucketRow::clone(&living));
        Ok(())
    }
}
