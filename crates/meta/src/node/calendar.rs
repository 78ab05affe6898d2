//! Tells the groups that this voter leads of the corrections of the cluster's time, and of how far that is still ahead.

use super::voter::{Inner, OpenGroup};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::calendar::{AHEAD_MS_MIN, Calendar, ClockNote};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ClusterCommand, Query, Reply};
use std::time::Duration;

/// How long the command may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);

/// Returns the calendar in this voter's replica of the system group.
fn own_calendar(inner: &Inner) -> Option<Calendar> {
    let note = inner.group(GROUP_SYSTEM).ok()?.raft.shard().reader().clock_note().ok()?;
    Some(note.unwrap_or_default().calendar)
}

/// Returns whether `plinth clock correct` could take back some of the time that the system group is ahead.
fn is_correctable(system: &OpenGroup, calendar: &Calendar, ahead_ms: u64) -> bool {
    let Ok(Reply::ShardStat(mut stat)) = system.raft.shard().reader().query(&Query::ShardStat) else { return false };
    stat.gaps.retain(|gap| gap.from_ms > 0);
    let corrected_ms = calendar.corrected(ahead_ms, &stat.gaps).offset_ms() - calendar.offset_ms();
    corrected_ms > 0
}

/// Writes a note into the log of a group that this voter leads, if the last one is outdated.
pub(super) async fn tend(inner: &Inner, open: &OpenGroup) {
    if inner.level() < Feature::CorrectedTime.level() {
        return;
    }
    let group = open.raft.group;
    let (Ok(noted), Some(calendar)) = (open.raft.shard().reader().clock_note(), own_calendar(inner)) else { return };
    let known = noted.clone().unwrap_or_default();
    let skipped_ms = calendar.offset_ms().saturating_sub(known.calendar.offset_ms());
    let explained_ms = known.calendar.offset_ms() + skipped_ms + AHEAD_MS_MIN;
    let lead_ms = match open.proposer.lead_ms() {
        Some(lead_ms) => u64::try_from(lead_ms).ok().filter(|lead_ms| *lead_ms >= explained_ms),
        None => known.lead_ms,
    };
    if group == GROUP_SYSTEM {
        let ahead_ms = lead_ms.map(|lead_ms| lead_ms.saturating_sub(calendar.offset_ms()));
        inner.wires.clock.await_correction(ahead_ms.is_some_and(|ahead_ms| is_correctable(open, &calendar, ahead_ms)));
    }
    // Steering shortens a lead all the time, and a lead that is noted too long only prolongs locks.
    let is_lead_noted = match (known.lead_ms, lead_ms) {
        (Some(known_ms), Some(lead_ms)) => known_ms.abs_diff(lead_ms) < AHEAD_MS_MIN,
        (known_ms, lead_ms) => known_ms == lead_ms,
    };
    if noted.is_some() && skipped_ms == 0 && is_lead_noted {
        return;
    }
    inner.wires.clock.catch_up(group, skipped_ms);
    let command = ClusterCommand::NoteClock(ClockNote { calendar, lead_ms });
    if let Err(failure) = inner.command(group, command.into(), COMMAND_MAX).await {
        tracing::debug!(%group, %failure, "the state of the clock is not noted yet; retrying");
    }
}
