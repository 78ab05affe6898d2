//! Tells the operator what a restore's time may leave out, and what the other agents may have.

use super::choice::time_in;
use super::deletion::{before_deletion, before_namesake};
use super::joint::has_ranges;
use super::left_out::{LeftOut, WINDOW_MS, deleted_before};
use super::prepared::Restore;
use super::request::{Scope, When};
use crate::contents::Contents;
use crate::repository::Summary;
use crate::restore_error::Result;
use plinth_protocol::HybridTime;
use plinth_protocol::backup::joint::{Places, agents_text};
use plinth_protocol::backup::span::ShardSpan;

/// Returns the time since which the backups have had the shards of one of them without a gap.
fn covered_since(backups: &[Summary], contents: &Contents) -> HybridTime {
    let range = contents.shards.as_ref().map(ShardSpan::name);
    let alike = backups.iter().rev().filter(|backup| backup.shards.is_none() || backup.shards == range);
    alike.fold(
        contents.earliest,
        |since, backup| if backup.latest >= since { since.min(backup.earliest) } else { since },
    )
}

impl Restore {
    /// Names the other agents that a repair needs. `shared` are its places, if this backup has only some of them.
    pub(super) fn note_other_repairs(&mut self, shared: Option<&Places>) {
        if let Some(places) = shared.filter(|_| self.request.only_lost && self.request.company.is_none()) {
            let contents = &self.backup.contents;
            let others = contents.agents.iter().filter(|it| it.shards != *contents.span() && places.meet(&it.shards));
            self.forecast.notes.push(format!(
                "only the shards {} are repaired here. Run the command on the other agents too{}",
                contents.span(),
                agents_text(others)
            ));
        }
    }

    /// Notes the other times that the operator may have meant. `is_handed_over` says that the repository's newest backup
    /// lacks some of the restored keys.
    pub(super) async fn note_times(&mut self, backups: &[Summary], asked: When, is_handed_over: bool) -> Result<()> {
        // With several repositories at hand, one search covers them all.
        if self.request.company.is_some() {
            return Ok(());
        }
        // The time of a joint restore was named by the operator, also if this agent has taken it from the record.
        if self.record.joint.is_some() {
            return self.note_late_joint_time(backups).await;
        }
        let is_found = self.is_time_found(backups, asked).await?;
        if (self.backup.contents.agents.len() > 1 || has_ranges(backups)) && self.request.is_joint_if_shared() {
            self.forecast.is_time_in_doubt = is_found && (is_handed_over || self.lacks_earlier_deletions(backups));
            self.note_other_agents(backups)?;
        }
        self.note_other_times(backups).await?;
        match is_found {
            true => self.note_left_out(backups, false).await,
            false => Ok(()),
        }
    }

    /// Returns whether the restored time was found as `before-deletes`.
    async fn is_time_found(&self, backups: &[Summary], asked: When) -> Result<bool> {
        let (Scope::Bucket { name, .. }, [plan]) = (&self.request.scope, &self.buckets[..]) else { return Ok(false) };
        Ok(match asked {
            _ if self.request.only_lost => false,
            When::At(_) | When::Latest => false,
            When::BeforeDeletes => true,
            // Its first try may have named the time.
            When::Unsaid if self.forecast.resumes => {
                let history = before_deletion(&self.repository, backups, name, &plan.selection.keys);
                self.at != self.backup.contents.latest && history.await?.is_some_and(|it| it.time == self.at)
            }
            When::Unsaid => self.at != time_in(backups, None)?,
        })
    }

    /// Returns whether the search for left-out keys reaches into times at which another agent may have had the shards.
    fn lacks_earlier_deletions(&self, backups: &[Summary]) -> bool {
        let searched_since = HybridTime::from_millis(self.at.millis().saturating_sub(WINDOW_MS));
        let covered_since = covered_since(backups, &self.backup.contents);
        let mut several_keys = self.buckets.iter().filter(|plan| !plan.selection.keys.is_exact);
        several_keys.any(|plan| covered_since > searched_since.max(plan.source.created))
    }

    /// Says what an agent that restores alone can't know.
    fn note_other_agents(&mut self, backups: &[Summary]) -> Result<()> {
        let text = match self.forecast.is_time_in_doubt {
            true => {
                "THE TIME IS IN DOUBT: it was found in this repository alone, which has had these shards only for a part \
                 of the time. Another agent may have earlier deletions or later writes. Compare the times of a --dry-run \
                 with --at before-deletes on each agent, and name the right one with --at"
            }
            false => "this repository has all of it at that time. Do not run the command on the other agents",
        };
        self.forecast.notes.push(text.into());
        if self.target.map().cluster != self.record.source {
            self.forecast.notes.push(format!(
                "this repository knows the source's erasures only until {}. If another agent has a later backup, later \
                 erasures are NOT honoured: repeat them after the restore",
                self.date_text(time_in(backups, None)?)
            ));
        }
        Ok(())
    }

    /// Notes what an operator who has named no time may have meant instead.
    async fn note_other_times(&mut self, backups: &[Summary]) -> Result<()> {
        let (Scope::Bucket { .. }, [plan]) = (&self.request.scope, &self.buckets[..]) else { return Ok(()) };
        if matches!(self.request.when, When::At(_)) || self.request.only_lost {
            return Ok(());
        }
        if let Some(time) = before_namesake(&self.repository, backups, &plan.source).await? {
            // `--at` takes all of a millisecond, and the deletions may have begun in this one.
            let at = self.date_text(time.before(1));
            let name = &plan.source.name;
            let mut text = format!("an earlier bucket {name} was deleted: --at {at} restores that one");
            if has_ranges(backups) {
                text += " in this agent's shards. Keys that were deleted earlier in other agents' shards need an earlier time";
            }
            self.forecast.notes.push(text);
        }
        let contents = &self.backup.contents;
        if (self.at, self.target.map().cluster) == (contents.latest, contents.cluster) {
            let text = "this is the end of the newest backup; plinth backup create saves what has happened since";
            self.forecast.notes.push(text.into());
        }
        Ok(())
    }

    /// Notes the deletions before the time of a joint restore, if the operator has taken that time from the advice for undoing
    /// deletions: it is this agent's last write, or this agent's shards of a deleted bucket were already being emptied.
    async fn note_late_joint_time(&mut self, backups: &[Summary]) -> Result<()> {
        let (Scope::Bucket { name, .. }, [plan], false) = (&self.request.scope, &self.buckets[..], self.only_finishes)
        else {
            return Ok(());
        };
        let history = before_deletion(&self.repository, backups, name, &plan.selection.keys).await?;
        let is_last_write = history.and_then(|it| it.written).is_some_and(|it| it.millis() == self.at.millis());
        match is_last_write || plan.is_deleted_since {
            true => self.note_left_out(backups, !is_last_write).await,
            false => Ok(()),
        }
    }

    /// Notes the deletions before the restored time. With `only_in_midst`, they count only if they lead up to that time.
    async fn note_left_out(&mut self, backups: &[Summary], only_in_midst: bool) -> Result<()> {
        let (Scope::Bucket { .. }, [plan]) = (&self.request.scope, &self.buckets[..]) else { return Ok(()) };
        let found = deleted_before(&self.repository, backups, plan.source.bucket, &plan.selection.keys, self.at);
        if let Some(found) = found.await?.left_out().filter(|found| !only_in_midst || found.leads_up_to(self.at)) {
            self.note_keys_left_out(&found);
        }
        Ok(())
    }

    pub(super) fn note_keys_left_out(&mut self, found: &LeftOut) {
        self.forecast.notes.push(found.text(self.at, &self.calendar));
        self.forecast.left_out = Some((found.keys, self.calendar.date(found.time_before())));
    }
}
