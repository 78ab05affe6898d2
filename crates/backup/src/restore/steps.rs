//! The steps of a restore in their order: preparing it, checking the operator's consent, and writing.

use super::accounts::Newer;
use super::plan;
use super::prepared::{BucketPlan, Restore};
use super::request::{Forecast, Progress, RestoreRequest, Scope};
use super::start::Start;
use super::target_cluster::{accepted, commit, with_tries};
use crate::replay::Scratch;
use crate::repository::{Repository, RepositoryError};
use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_protocol::meta::{ImportCommand, Outcome, RestoreRow};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{FailureKind, GROUP_SYSTEM, HybridTime};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Fails with `Damaged` if more or less is lost than a request accepts.
pub(super) fn check_losses(lost: u64, names: &[String], request: &RestoreRequest) -> Result<()> {
    if lost == 0 || lost == request.accepted_loss {
        return Ok(());
    }
    let advice = format!("Nothing was changed. --accept-data-loss={lost} restores the rest");
    Err(RestoreError::Damaged(format!("{lost} can't be restored: {}. {advice}", names.join("; "))))
}

impl Restore {
    /// Decides what to do and checks the backup. `target` has [`Role::Restore`](plinth_protocol::Role::Restore). It gets
    /// no more than the announcement of a restore over existing data, so follow this with [`Restore::run`] or [`Restore::withdraw`].
    pub async fn prepare(
        repository: &Repository,
        target: &Client,
        scratch: &Scratch,
        request: RestoreRequest,
        progress: Arc<Progress>,
    ) -> Result<Restore> {
        let start = Start::note(target, &request).await?;
        let prepared = Restore::prepare_since(&start, repository, target, scratch, request, progress).await;
        if let Err(error) = &prepared {
            start.handle_error(target, error).await;
        }
        prepared
    }

    /// As [`Restore::prepare`], for one part of a command that has begun earlier.
    pub(super) async fn prepare_since(
        start: &Arc<Start>,
        repository: &Repository,
        target: &Client,
        scratch: &Scratch,
        request: RestoreRequest,
        progress: Arc<Progress>,
    ) -> Result<Restore> {
        let mut restore = plan::plan(repository, target, scratch, request, start, progress).await?;
        if !restore.only_finishes {
            restore.check().await?;
        }
        restore.plan_older(scratch).await?;
        Ok(restore)
    }

    /// Fails with `Conflict` if something living would be written over without its name, and with `Damaged` if more or
    /// less is lost than the request accepts.
    pub fn check_consent(&self) -> Result<()> {
        let Forecast { lost, lost_names, over, notes, .. } = &self.forecast;
        // An agent that was killed after its last report can't tell that the others have finished.
        if let Some(ended) = self.last_ended.filter(|_| self.is_repeated && over.is_some() && !self.request.is_again) {
            let text = format!(
                "this joint restore was completed on {}. Repeating it would undo what clients have changed since: if you \
                 mean that, add --again",
                self.date_text(ended)
            );
            return Err(failed(FailureKind::Conflict, text));
        }
        if let Some(name) = over.as_ref().filter(|name| self.request.confirm.as_ref() != Some(name)) {
            let beside =
                if matches!(self.request.scope, Scope::Bucket { .. }) { ", or beside it with --as NAME" } else { "" };
            let notes = String::from_iter(notes.iter().map(|note| format!("\nnote: {note}")));
            let target = &self.target.map().name;
            let text = format!("{name} exists in {target}: restore over it with --confirm {name}{beside}{notes}");
            return Err(failed(FailureKind::Conflict, text));
        }
        check_losses(*lost, lost_names, &self.request)
    }

    /// Writes. After a failure the same order goes on where this one has stopped.
    ///
    /// In a joint restore, success means that this agent has done its part. [`Progress::joint`] tells the rest.
    pub async fn run(&self) -> Result<()> {
        if self.request.only_lost {
            self.check_consent()?;
            return self.repair_all().await;
        }
        let target = &self.target;
        let started = self.started().time;
        let record = match self.begin(started).await {
            Ok(record) => record,
            Err(error) => {
                self.start.handle_error(target, &error).await;
                return Err(error);
            }
        };
        if let Some(announcement) = &self.start.announcement {
            announcement.end(target).await?;
        }
        if record.succeeds.is_some() {
            self.record_successor().await?;
        }
        self.newer_from.get_or_init(|| match () {
            // What clients have changed since the first try stays.
            () if self.forecast.resumes => record.began,
            // Another agent may have begun while this one checked its backup.
            () if record.joint.is_some() => started.min(record.began.after(1)),
            () => started,
        });
        if record.joint.is_some() {
            return self.run_jointly(&record).await;
        }
        let opened = self.open(&record, record.is_opened).await?;
        if record.directory.is_some() && !record.is_opened && self.buckets.iter().any(|plan| plan.is_over) {
            let opened = ImportCommand::BeginRestore(RestoreRow { is_opened: true, ..RestoreRow::clone(&record) });
            accepted(commit(target, GROUP_SYSTEM, opened).await?)?;
        }
        self.copy_all(&opened, record.began).await?;
        self.finish_alone(&record, &opened).await
    }

    /// Has the target record the restore, and returns the record that is in effect.
    async fn begin(&self, started: HybridTime) -> Result<Box<RestoreRow>> {
        self.check_consent()?;
        self.check_still_open().await?;
        if let Some(other) = self.superseded {
            accepted(commit(&self.target, GROUP_SYSTEM, ImportCommand::EndRestore(other)).await?)?;
        }
        // The target keeps this time for a later try, and refuses a joint restore that has ended since.
        let began = started.max(self.last_ended.unwrap_or(HybridTime(0)).next());
        let begin = ImportCommand::BeginRestore(RestoreRow { began, ..self.record.clone() });
        match accepted(commit(&self.target, GROUP_SYSTEM, begin).await?)? {
            Outcome::Restore(record) if record.at == self.record.at => Ok(record),
            _ => Err(failed(FailureKind::Conflict, "another process has begun the same restore to another time")),
        }
    }

    /// Returns the time from which changes in the target win over the backup.
    pub(super) fn newer_from(&self) -> HybridTime {
        *self.newer_from.get().expect("nothing is written before the restore has begun")
    }

    /// Records in the repository that the target replaces its cluster. A repository that is full or read-only stops no restore.
    async fn record_successor(&self) -> Result<()> {
        let map = self.target.map();
        match self.repository.record_successor(map.cluster, &map.name, self.backup.id).await {
            Err(error @ (RepositoryError::Denied(_) | RepositoryError::Unavailable(_) | RepositoryError::Full(_))) => {
                self.progress.unrecorded.get_or_init(|| error.to_string());
                Ok(())
            }
            recorded => Ok(recorded?),
        }
    }

    /// Writes the accounts and opens the buckets. Returns each bucket's row in the target. With `is_opened`, another
    /// agent or an earlier run has done that, and what exists is left as it is: clients may have changed it since.
    pub(super) async fn open(&self, record: &RestoreRow, is_opened: bool) -> Result<Vec<(&BucketPlan, BucketRow)>> {
        let newer = &Newer::since(record.directory.unwrap_or(self.started().directory));
        if !is_opened && !self.forecast.resumes {
            self.note_spared(newer).await?;
        }
        for account in self.accounts.iter().filter(|_| !is_opened) {
            with_tries(&self.target, |_| self.open_account(account, newer)).await?;
        }
        let mut opened = Vec::new();
        for plan in &self.buckets {
            if let Some(living) = plan.living.clone().filter(|_| is_opened) {
                opened.push((plan, living));
                continue;
            }
            if self.request.is_follower() {
                let absent =
                    || failed(FailureKind::Conflict, format!("the bucket {} was deleted meanwhile", plan.name));
                opened.push((plan, BucketRow::clone(&*self.target.bucket_now(&plan.name).await?.ok_or_else(absent)?)));
                continue;
            }
            let bucket = self.open_bucket(plan, record, newer).await?;
            self.restore_sharing(plan, bucket.bucket).await?;
            opened.push((plan, bucket));
        }
        Ok(opened)
    }

    /// Writes the objects and the tombstones.
    pub(super) async fn copy_all(&self, opened: &[(&BucketPlan, BucketRow)], began: HybridTime) -> Result<()> {
        for (plan, bucket) in opened.iter().filter(|(plan, _)| !plan.is_incomplete) {
            if plan.is_over {
                self.repair_objects(plan).await?;
            }
            self.copy_objects(plan, bucket.clone(), began, plan.is_over.then(|| self.newer_from())).await?;
        }
        self.copy_tombstones(opened.iter().map(|(plan, bucket)| (*plan, bucket.bucket)).collect()).await
    }

    /// Restores the controls and the rules, and ends the restore.
    pub(super) async fn finish(&self, opened: &[(&BucketPlan, BucketRow)]) -> Result<()> {
        let new_ids = BTreeMap::from_iter(opened.iter().map(|(plan, bucket)| (plan.source.bucket, bucket.bucket)));
        self.restore_controls(&new_ids).await?;
        self.finish_rules().await?;
        accepted(commit(&self.target, GROUP_SYSTEM, ImportCommand::EndRestore(self.record.id)).await?).map(drop)
    }

    /// Gives the buckets the rules that act on objects, and the accounts their limits.
    pub(super) async fn finish_rules(&self) -> Result<()> {
        for plan in &self.buckets {
            self.finish_bucket(plan).await?;
        }
        for account in &self.accounts {
            self.finish_account(account).await?;
        }
        Ok(())
    }
}
