//! The steps of a restore in their order: preparing it, checking the operator's consent, and writing.

use super::plan;
use super::prepared::Restore;
use super::request::{Forecast, Progress, RestoreRequest, Scope};
use super::target_cluster::{accepted, ask, commit, unexpected};
use crate::replay::Scratch;
use crate::repository::Repository;
use crate::restore_error::{RestoreError, Result, failed};
use plinth_client::Client;
use plinth_protocol::meta::{ImportCommand, Outcome, Query};
use plinth_protocol::{FailureKind, GROUP_SYSTEM, HybridTime};
use std::sync::Arc;

impl Restore {
    /// Decides what to do and checks the backup. `target` has [`Role::Restore`](plinth_protocol::Role::Restore), and is
    /// only read.
    pub async fn prepare(
        repository: &Repository,
        target: &Client,
        scratch: &Scratch,
        request: RestoreRequest,
        progress: Arc<Progress>,
    ) -> Result<Restore> {
        let mut restore = plan::plan(repository, target, scratch, request, progress).await?;
        restore.check().await?;
        restore.plan_older(scratch).await?;
        Ok(restore)
    }

    /// Fails with `Conflict` if something living would be written over without its name, and with `Damaged` if more or
    /// less is lost than the request accepts.
    pub fn check_consent(&self) -> Result<()> {
        let Forecast { lost, lost_names, over, .. } = &self.forecast;
        if let Some(name) = over.as_ref().filter(|name| self.request.confirm.as_ref() != Some(name)) {
            let beside =
                if matches!(self.request.scope, Scope::Bucket { .. }) { ", or beside it with --as NAME" } else { "" };
            let text =
                format!("{name} exists in {}: restore over it with --confirm {name}{beside}", self.target.map().name);
            return Err(failed(FailureKind::Conflict, text));
        }
        if *lost > 0 && *lost != self.request.accepted_loss {
            let advice = format!("Nothing was changed. --accept-data-loss={lost} restores the rest");
            return Err(RestoreError::Damaged(format!(
                "{lost} can't be restored: {}. {advice}",
                lost_names.join("; ")
            )));
        }
        Ok(())
    }

    /// Writes. After a failure the same order goes on where this one has stopped.
    pub async fn run(&self) -> Result<()> {
        self.check_consent()?;
        if self.request.only_lost {
            return self.repair_all().await;
        }
        let (target, id) = (&self.target, self.record.id);
        if let Some(other) = self.superseded {
            accepted(commit(target, GROUP_SYSTEM, ImportCommand::EndRestore(other)).await?)?;
        }
        // Before the record, whose time is then no earlier than that of any shard.
        let now = self.target_time().await?;
        let begun = accepted(commit(target, GROUP_SYSTEM, ImportCommand::BeginRestore(self.record.clone())).await?)?;
        let record = match begun {
            Outcome::Restore(record) if record.at == self.at => record,
            _ => {
                return Err(failed(
                    FailureKind::Conflict,
                    "another process has begun the same restore to another time",
                ));
            }
        };
        if record.succeeds.is_some() {
            let map = target.map();
            self.repository.record_successor(map.cluster, &map.name, self.backup.id).await?;
        }
        // What clients have written since the first try stays.
        let began = if self.forecast.resumes { record.began } else { now };
        for account in &self.accounts {
            self.open_account(account).await?;
        }
        let mut opened = Vec::new();
        for plan in &self.buckets {
            let bucket = self.open_bucket(plan, &record).await?;
            self.restore_sharing(plan, bucket.bucket).await?;
            opened.push((plan, bucket.bucket));
            if plan.is_over {
                self.repair_objects(plan).await?;
            }
            self.copy_objects(plan, bucket, record.began, plan.is_over.then_some(began)).await?;
        }
        self.restore_controls(&opened.iter().map(|(plan, id)| (plan.source.bucket, *id)).collect()).await?;
        self.copy_tombstones(opened).await?;
        for plan in &self.buckets {
            self.finish_bucket(plan).await?;
        }
        for account in &self.accounts {
            self.finish_account(account).await?;
        }
        accepted(commit(target, GROUP_SYSTEM, ImportCommand::EndRestore(id)).await?).map(drop)
    }

    /// Returns a time after that of every write which the target has acknowledged.
    async fn target_time(&self) -> Result<HybridTime> {
        let mut latest = None;
        for group in self.target.each_shard() {
            ask(&self.target, group, Query::ShardStat).await?;
            latest = latest.max(self.target.group_time(group));
        }
        latest.map(|time| time.after(1)).ok_or_else(unexpected)
    }
}
