//! A restore from the repositories of several agents by one process.
//!
//! It runs the same parts as the agents would, one after the other. It checks every repository before it writes from any.

use super::agreement::{Agreement, Members, PartError, in_repository};
use super::left_out::{Deletions, deleted_before};
use super::places::MissingKeys;
use super::prepared::Restore;
use super::request::{Company, JointOutcome, Progress, RestoreRequest, Scope, When};
use super::start::Start;
use crate::replay::Scratch;
use crate::repository::Repository;
use crate::restore_error::{RestoreError, failed};
use plinth_client::Client;
use plinth_protocol::FailureKind;
use plinth_protocol::backup::span::ShardSpan;
use std::sync::Arc;

/// What one repository contributes.
pub struct Part {
    /// The repository's position among those that were given.
    pub repository: usize,
    /// Its restore.
    pub restore: Restore,
}

/// A restore from several repositories that has been checked.
pub struct Several<'a> {
    /// The parts. The last one leads, and ends the restore.
    pub parts: Vec<Part>,
    /// The ranges that the operator does without.
    pub gaps: Vec<ShardSpan>,
    /// The time is the end of the backups, and not one that was named or found.
    pub is_time_latest: bool,
    request: RestoreRequest,
    target: &'a Client,
    scratch: &'a Scratch,
}

impl<'a> Several<'a> {
    /// Chooses the time, and checks the backups. `progress` has one entry for each repository. With `mixes_times`, each
    /// range gets a time of its own if need be.
    pub async fn prepare(
        repositories: &[Repository],
        target: &'a Client,
        scratch: &'a Scratch,
        request: RestoreRequest,
        mixes_times: bool,
        progress: &[Arc<Progress>],
    ) -> Result<Several<'a>, PartError> {
        if request.backup.is_some() {
            return Err(failed(FailureKind::Invalid, "--backup is for one repository: name a time with --at").into());
        }
        let start = Start::note(target, &request).await?;
        let prepared =
            Several::prepare_since(&start, repositories, target, scratch, request, mixes_times, progress).await;
        if let Err(PartError { error, .. }) = &prepared {
            start.handle_error(target, error).await;
        }
        prepared
    }

    async fn prepare_since(
        start: &Arc<Start>,
        repositories: &[Repository],
        target: &'a Client,
        scratch: &'a Scratch,
        request: RestoreRequest,
        mixes_times: bool,
        progress: &[Arc<Progress>],
    ) -> Result<Several<'a>, PartError> {
        let members = Members::read(repositories, scratch, &request).await?;
        let Agreement { parts: chosen, is_found, gaps } = match () {
            () if request.only_lost => members.for_repairs().await?,
            () if mixes_times => members.mix().await?,
            () => members.agree(target).await?,
        };
        let mut parts: Vec<Part> = Vec::new();
        for (position, when) in chosen.into_iter().rev() {
            let company = match parts.first().map(|leader| &leader.restore) {
                Some(leader) if mixes_times && !request.only_lost => Company::Follower {
                    at: leader.at,
                    buckets: leader.buckets.iter().map(|it| it.source.bucket).collect(),
                },
                _ => Company::Equal,
            };
            let own = RestoreRequest { when, company: Some(company), accepts_missing: false, ..request.clone() };
            let progress = progress[position].clone();
            let prepared = Restore::prepare_since(start, &repositories[position], target, scratch, own, progress);
            let mut restore = prepared.await.map_err(in_repository(position))?;
            // The operator accepts the sum, which `check_consent` compares.
            restore.request.accepted_loss = restore.forecast.lost;
            parts.push(Part { repository: position, restore });
        }
        parts.reverse();
        let is_time_latest = !is_found && !matches!(request.when, When::At(_));
        let mut several = Several { parts, gaps, is_time_latest, request: request.clone(), target, scratch };
        several.note_left_out(&members, is_found).await?;
        Ok(several)
    }

    /// Returns the part that writes the accounts and the rules.
    pub fn leader(&self) -> &Restore {
        &self.parts.last().expect("an agreement has a part").restore
    }

    /// Returns whether the ranges get different times.
    pub fn is_mixed(&self) -> bool {
        !self.request.only_lost && self.parts.iter().any(|part| part.restore.at != self.leader().at)
    }

    /// Returns the keys that none of the repositories has.
    pub fn missing_keys(&self) -> Vec<MissingKeys> {
        self.leader().keys_in(&self.gaps)
    }

    /// Notes the keys that any repository has seen deleted shortly before a time that the restore has found itself.
    async fn note_left_out(&mut self, members: &Members<'_>, is_found: bool) -> Result<(), PartError> {
        let leader = self.leader();
        let (Scope::Bucket { .. }, [plan], true) = (&self.request.scope, &leader.buckets[..], is_found) else {
            return Ok(());
        };
        let mut all = Deletions::default();
        for member in &members.all {
            let keys = &plan.selection.keys;
            let found = deleted_before(member.repository, &member.backups, plan.source.bucket, keys, leader.at).await;
            all.unite(found.map_err(in_repository(member.position))?);
        }
        if let Some((found, leader)) = all.left_out().zip(self.parts.last_mut()) {
            leader.restore.note_keys_left_out(&found);
        }
        Ok(())
    }

    /// As [`Restore::check_consent`], for all parts.
    pub fn check_consent(&self) -> Result<(), PartError> {
        let forecasts = || self.parts.iter().map(|part| &part.restore.forecast);
        self.parts.iter().try_for_each(|part| part.restore.check_consent())?;
        let names = Vec::from_iter(forecasts().flat_map(|forecast| forecast.lost_names.clone()));
        Ok(super::steps::check_losses(forecasts().map(|forecast| forecast.lost).sum(), &names, &self.request)?)
    }

    /// Writes all parts. Returns how the joint restore has ended, unless one repository has sufficed or data was only repaired.
    pub async fn run(&self) -> Result<Option<JointOutcome>, PartError> {
        if let Err(refusal) = self.check_consent() {
            self.leader().withdraw().await;
            return Err(refusal);
        }
        let (leader, others) = self.parts.split_last().expect("an agreement has a part");
        let has_followers = others.iter().any(|part| part.restore.request.is_follower());
        // Followers need the leader's buckets. Otherwise the leader comes last, and ends the restore.
        let order = if has_followers {
            Vec::from_iter([leader].into_iter().chain(others))
        } else {
            self.parts.iter().collect()
        };
        let mut outcome = None;
        for part in order {
            part.restore.run().await.map_err(in_repository(part.repository))?;
            outcome = part.restore.progress.joint.get().cloned();
            // Ranges may overlap, and an earlier run may have restored some.
            if outcome.as_ref().is_some_and(|outcome| outcome.has_ended) {
                return Ok(outcome);
            }
        }
        match outcome {
            Some(_) => self.finish(&leader.restore).await.map_err(in_repository(leader.repository)),
            None => Ok(None),
        }
    }

    /// Has the leader end a restore whose other parts came after its own, or are given up.
    async fn finish(&self, leader: &Restore) -> Result<Option<JointOutcome>, RestoreError> {
        let when = When::At(leader.date());
        let request = RestoreRequest { when, accepts_missing: self.request.accepts_missing, ..leader.request.clone() };
        let Restore { start, repository, .. } = leader;
        let mut last =
            Restore::prepare_since(start, repository, self.target, self.scratch, request, Arc::default()).await?;
        if !last.forecast.resumes {
            return Err(failed(FailureKind::Conflict, "the restore was abandoned before it had finished"));
        }
        last.request.accepted_loss = last.forecast.lost;
        last.run().await?;
        Ok(last.progress.joint.get().cloned())
    }
}
