//! A joint restore: several agents restore to the same time, each from a repository that has one range of shards.
//!
//! Every repository has the system group, so every agent can create the accounts and buckets, and every agent can finish.
//! All agents run the same steps, in any order, and meet only in the target's record of the restore:
//!
//! 1. Begin the restore, or join it.
//! 2. Create the accounts and buckets, unless the record says that another agent has. Report that.
//! 3. Restore the objects of the own range. Report the range.
//! 4. If no range is missing now, restore the controls and the rules, and end the restore.
//!
//! No agent waits for another one, and each step may be repeated. So an agent that is killed blocks nobody, and the
//! restore stays unfinished until its command is run again.

use super::deletion::History;
use super::left_out::LeftOut;
use super::places::Needed;
use super::prepared::{BucketPlan, Restore};
use super::request::{JointOutcome, RestoreRequest, Scope};
use super::target_cluster::{accepted, commit, restores, unexpected};
use crate::contents::Contents;
use crate::coverage::last_whole_ms;
use crate::replay::Replayed;
use crate::repository::Summary;
use crate::restore_error::{RestoreError, Result, failed};
use plinth_protocol::backup::joint::{
    AgentRange, CLONES_MAX, JointRestore, LastErasure, Places, RangeReport, agents_text,
};
use plinth_protocol::backup::restored_ids::derived_id;
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::meta::{ImportCommand, Outcome, RestoreRow};
use plinth_protocol::object::BucketRow;
use plinth_protocol::{FailureKind, GROUP_SYSTEM, HybridTime};
use plinth_remote::date_text;

/// Returns the places that a scope needs, if some of them are outside the backup's range. Fails if all of them are.
pub(super) fn shared_places(contents: &Contents, system: &Replayed, scope: &Scope) -> Result<Option<Places>> {
    let Some(own) = &contents.shards else { return Ok(None) };
    let Some(needed) = Needed::of(system, scope)? else { return Ok(None) };
    if !needed.meet(own) {
        let holders = Vec::from_iter(contents.agents.iter().filter(|agent| needed.meet(&agent.shards)));
        return Err(held_elsewhere(own, &holders));
    }
    let is_shared = matches!(scope, Scope::Cluster { .. }) || !needed.outside(&ShardSpan::WHOLE, [own]).is_empty();
    Ok(is_shared.then_some(needed.places))
}

fn held_elsewhere(own: &ShardSpan, holders: &[&AgentRange]) -> RestoreError {
    let advice = match holders {
        [] => "No agent had its shards when this backup was made".into(),
        _ => format!("Run the command where its shards are backed up{}", agents_text(holders.iter().copied())),
    };
    let text = format!("this repository has the shards {own}, and nothing of what you have named is in them. {advice}");
    failed(FailureKind::NotFound, text)
}

/// Returns the error for a joint restore without `--at TIME`: the other ways to name a time mean another time in each
/// repository. `end` is the end of this repository, and `history` is what it knows about the keys of a bucket, and
/// `earlier` are its deletions before the time that follows from that.
pub(super) fn time_not_named(
    contents: &Contents,
    places: &Places,
    end: HybridTime,
    history: Option<History>,
    earlier: Option<LeftOut>,
    calendar: &Calendar,
) -> RestoreError {
    let holders = agents_text(contents.agents.iter().filter(|agent| places.meet(&agent.shards)));
    let mut text = format!(
        "this repository has only the shards {}, so several agents must restore together{holders}. Give one command the \
         --settings of all. Or run it on each of them to learn their times, and then on each with the same --at TIME.\n\
         For the latest state, use the earliest END of all agents, or see plinth backup coverage. END here: {}",
        contents.span(),
        date_text(last_whole_ms(calendar.date(end)))
    );
    if let Some(history) = history {
        let or_none = |time_ms: Option<u64>| time_ms.map_or("none".into(), date_text);
        text += &format!(
            "\nTo undo deletions, use the earliest BEFORE DELETIONS of all agents, or the latest LAST WRITE if that is \
             later. Keys that were deleted before that time are left out. BEFORE DELETIONS here: {}   LAST WRITE here: {}",
            or_none(history.deleted.map(|time| calendar.date_ms(time).saturating_sub(1))),
            or_none(history.written.map(|time| calendar.date_ms(time)))
        );
    }
    if let Some(earlier) = earlier {
        text += &format!(
            "\nLEFT OUT by those times: {} keys that were deleted here before the last write. To get them, use the earliest \
             such time of all agents, with --as NAME or --keep-new. BEFORE THOSE DELETIONS here: {}",
            earlier.keys,
            date_text(calendar.date_ms(earlier.time_before()))
        );
    }
    failed(FailureKind::Invalid, text)
}

/// Adds to a failure to find something that another agent may have it.
pub(super) fn with_other_agents(error: RestoreError, backups: &[Summary]) -> RestoreError {
    let advice = "Another agent may have it from before a handover, or have an earlier bucket of that name: try the \
        command on each agent";
    if has_ranges(backups) { with_advice(error, advice) } else { error }
}

/// Adds advice to a failure to find something.
pub(super) fn with_advice(error: RestoreError, advice: &str) -> RestoreError {
    match error {
        RestoreError::Failed(failure) if failure.kind == FailureKind::NotFound => {
            failed(FailureKind::NotFound, format!("{}. {advice}", failure.text))
        }
        other => other,
    }
}

/// Returns whether any of some backups lacks shards.
pub(super) fn has_ranges(backups: &[Summary]) -> bool {
    backups.iter().any(|backup| backup.shards.is_some())
}

/// Returns whether an agent that joins this restore has no objects to write, and can only finish it.
pub(super) fn only_finishes(unfinished: Option<&RestoreRow>, request: &RestoreRequest) -> bool {
    let joint = unfinished.and_then(|row| row.joint.as_ref());
    joint.is_some_and(|joint| request.accepts_missing || joint.missing().is_empty())
}

fn has_restored(joint: &JointRestore, span: &ShardSpan) -> bool {
    joint.restored.iter().any(|restored| restored.includes(span))
}

impl Restore {
    /// Refuses a request that does not fit the restores which the target has recorded.
    pub(super) fn check_joint(&self, known: &[RestoreRow]) -> Result<()> {
        if let Some(other) = known.iter().find(|row| row.excludes(&self.record) && !self.request.only_lost) {
            let text = format!(
                "the joint restore of {}, from the cluster {} ({}), is unfinished. This command would restore {}, from \
                 the cluster {} ({}): check the repository and the options",
                other.subject.escape_debug(),
                other.source_name.escape_debug(),
                other.source,
                self.record.subject,
                self.record.source_name.escape_debug(),
                self.record.source
            );
            return Err(failed(FailureKind::Conflict, text));
        }
        let superseded = known.iter().find(|row| Some(row.id) == self.superseded && row.joint.is_some());
        if let Some(other) = superseded {
            let text = format!(
                "the agents are restoring this to another time. Join them with --at {}, or have the target's operator \
                 abandon that restore (see plinth status)",
                self.date_text(other.at)
            );
            return Err(failed(FailureKind::Conflict, text));
        }
        let has_finished = self.record.joint.as_ref().is_some_and(|it| has_restored(it, self.backup.contents.span()));
        if self.request.accepts_missing && !has_finished {
            let text = "--accept-missing ends an unfinished joint restore, on an agent that has restored its own range. \
                        Run the command without it first";
            return Err(failed(FailureKind::Invalid, text));
        }
        Ok(())
    }

    /// Enters the time of the last erasure that this agent knows into the record with which it joins.
    pub(super) fn offer_last_erasure(&mut self, ordered: Option<HybridTime>) {
        let known_by = self.backup.contents.span().name();
        let last = ordered.map(|ordered| LastErasure { ordered, known_by });
        if let Some(joint) = &mut self.record.joint {
            joint.last_erasure = last;
        }
    }

    /// Fails if the restore has ended while this agent checked its backup. To join now would begin another restore
    /// below feature level 22. From then on the target refuses that itself.
    pub(super) async fn check_still_open(&self) -> Result<()> {
        if self.record.joint.is_some() && self.ended_at().await? > self.last_ended {
            let text =
                "the joint restore has ended while this agent checked its backup. This agent has written nothing";
            return Err(failed(FailureKind::Conflict, text));
        }
        Ok(())
    }

    async fn ended_at(&self) -> Result<Option<HybridTime>> {
        Ok(restores(&self.target).await?.iter().find(|row| row.id == self.record.id).and_then(|row| row.ended))
    }

    /// Runs the steps after the first one.
    pub(super) async fn run_jointly(&self, record: &RestoreRow) -> Result<()> {
        let is_opened = record.joint.as_ref().is_some_and(|joint| joint.buckets.is_some());
        if self.request.is_follower() && !is_opened {
            return Err(failed(FailureKind::Conflict, "the restore was abandoned, and has begun anew"));
        }
        let opened = self.open(record, is_opened).await?;
        // If this agent was so slow that the others have finished, it has just undone their limits and lifecycle rules.
        let (mut row, mut joint) = self.report(record, &opened, None).await?;
        let is_covered_by_others = joint.missing().is_empty();
        if row.ended.is_some() && is_covered_by_others && !is_opened {
            self.finish_rules().await?;
        }
        if row.ended.is_none() && !is_covered_by_others && !self.only_finishes {
            self.copy_all(&opened, record.began).await?;
            (row, joint) = self.report(record, &opened, Some(self.backup.contents.span())).await?;
        }
        self.conclude(&row, joint, &opened).await
    }

    /// Finishes a restore that this agent has begun alone, because it has all the keys. An agent with some of them may have
    /// joined meanwhile.
    pub(super) async fn finish_alone(&self, record: &RestoreRow, opened: &[(&BucketPlan, BucketRow)]) -> Result<()> {
        let is_joined = |row: &RestoreRow| row.id == record.id && row.joint.is_some();
        if self.backup.contents.agents.is_empty() || !restores(&self.target).await?.iter().any(is_joined) {
            return self.finish(opened).await;
        }
        let (row, joint) = self.report(record, opened, Some(self.backup.contents.span())).await?;
        self.conclude(&row, joint, opened).await
    }

    /// Ends the restore if this agent may, and records the outcome. `row` and `joint` are the answer to its last report.
    async fn conclude(&self, row: &RestoreRow, joint: JointRestore, opened: &[(&BucketPlan, BucketRow)]) -> Result<()> {
        if row.ended.is_some() && !joint.missing().is_empty() {
            let text = "the joint restore was abandoned, or ended without some ranges, before this agent had finished";
            return Err(failed(FailureKind::Conflict, text));
        }

        // Only an agent that knows all erasures may bring them back, unless the operator has given up on the others.
        let last_erasure = joint.last_erasure.map(|last| last.ordered);
        let lacks_erasures =
            self.takes_controls() && last_erasure > self.erasures.last().map(|known| known.row.ordered.at);
        let may_end = match self.request.accepts_missing {
            _ if self.request.is_follower() => false,
            true => has_restored(&joint, self.backup.contents.span()),
            false => joint.missing().is_empty() && !lacks_erasures,
        };
        if may_end && row.ended.is_none() {
            self.finish_jointly(opened).await?;
        }
        self.progress.joint.get_or_init(|| JointOutcome {
            has_ended: may_end || row.ended.is_some(),
            lacks_erasures: lacks_erasures && row.ended.is_none(),
            may_have_erased: row.erased_until < last_erasure && !self.request.includes_erased,
            record: joint,
        });
        Ok(())
    }

    async fn finish_jointly(&self, opened: &[(&BucketPlan, BucketRow)]) -> Result<()> {
        match self.finish(opened).await {
            // Two agents with overlapping ranges can both finish. The cluster refuses controls after the first has ended.
            Err(RestoreError::Failed(failure))
                if failure.kind == FailureKind::Conflict && self.ended_at().await? > self.last_ended =>
            {
                self.finish_rules().await
            }
            finished => finished,
        }
    }

    /// Reports that the buckets exist, and perhaps that a range is restored. Returns the record after the report.
    async fn report(
        &self,
        record: &RestoreRow,
        opened: &[(&BucketPlan, BucketRow)],
        restored: Option<&ShardSpan>,
    ) -> Result<(RestoreRow, JointRestore)> {
        let ids = Vec::from_iter(opened.iter().flat_map(|(_, bucket)| bucket.bucket.0.to_le_bytes()));
        let incomplete = self.buckets.iter().filter(|plan| plan.is_incomplete).map(|plan| plan.name.clone());
        // A follower's time may lack some of the buckets.
        let of_leader = record.joint.as_ref().filter(|_| self.request.is_follower()).and_then(|joint| joint.buckets);
        let report = RangeReport {
            restore: record.id,
            began: record.began,
            buckets: of_leader.unwrap_or_else(|| derived_id(&[&ids])),
            restored: restored.cloned(),
            incomplete_clones: incomplete.take(CLONES_MAX).collect(),
            has_losses: restored.is_some() && self.forecast.lost > 0,
        };
        let command = ImportCommand::ReportRange(Box::new(report));
        let Outcome::Restore(mut row) = accepted(commit(&self.target, GROUP_SYSTEM, command).await?)? else {
            return Err(unexpected());
        };
        let joint = row.joint.take().ok_or_else(unexpected)?;
        Ok((*row, *joint))
    }
}
