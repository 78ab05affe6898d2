//! `plinth clock`: confirms a jump of the cluster's time, or corrects one that wrong clocks have caused.

use super::answers;
use super::feature::require;
use crate::operator::leader::unexpected_answer;
use crate::operator::{Operator, deadline, refused};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::cluster::calendar::{AHEAD_MS_MIN, Calendar, GAP_MS_MIN, hours_text};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ClusterCommand, Outcome, Query, Reply, ShardStat};
use plinth_protocol::{GROUP_SYSTEM, GroupId, HybridTime};
use std::time::Duration;

/// How far the operator's clock may be from the voters'. It is the only witness that theirs are right.
const WITNESS_MS_MAX: u64 = 5 * 60_000;
/// How often the command looks whether a shard has taken a correction, and the pause between two looks.
const LOOKS_MAX: usize = 100;
const LOOK_PAUSE: Duration = Duration::from_millis(200);

async fn commit(operator: &Operator, group: GroupId, command: ClusterCommand) -> Result<(), Error> {
    match operator.client.mutate(group, command.into(), None, deadline()).await? {
        Outcome::Refused(refusal) => Err(refused(&refusal)),
        _ => Ok(()),
    }
}

async fn stat(operator: &Operator, group: GroupId) -> Result<ShardStat, Error> {
    match operator.client.query(group, Query::ShardStat, deadline()).await? {
        Reply::ShardStat(stat) => Ok(stat),
        _ => Err(unexpected_answer()),
    }
}

/// Refuses if the time of any group is ahead of this machine's clock, which is the only witness while the voters' are wrong.
async fn check_not_ahead(operator: &Operator) -> Result<(), Error> {
    for group in std::iter::once(GROUP_SYSTEM).chain(operator.client.each_shard()) {
        stat(operator, group).await?;
        let date_ms = operator.client.group_date_ms(group).ok_or_else(unexpected_answer)?;
        let ahead_ms = date_ms.saturating_sub(operator.client.now().millis());
        if ahead_ms > GAP_MS_MIN {
            let text = format!(
                "the time of {group} is {} ahead of this machine's clock, so objects would expire too early. Set the wrong clocks, \
                 and run plinth clock correct. If that can't take the jump back, add --accept-ahead. Nothing was changed",
                hours_text(ahead_ms)
            );
            return Err(Error::new(ErrorCode::Conflict, text));
        }
    }
    Ok(())
}

/// Confirms the time of every group.
pub(crate) async fn confirm(operator: &Operator, accepts_ahead: bool) -> Result<Report<answers::ClockChange>, Error> {
    let map = operator.map().await?;
    if !accepts_ahead {
        check_not_ahead(operator).await?;
    }
    for group in std::iter::once(GROUP_SYSTEM).chain(operator.client.each_shard()) {
        commit(operator, group, ClusterCommand::ConfirmTime).await?;
    }
    let now = Time(operator.cluster_ms());
    let groups = 1 + map.shards.len();
    let text = format!("The cluster's time is {now}; expiry follows it again in {groups} groups");
    Ok(Report::done(answers::ClockChange { time: now, groups }, text))
}

/// Sets the cluster's dates back to the voters' clocks, as far as its time has jumped.
pub(crate) async fn correct(operator: &Operator, is_dry_run: bool) -> Result<Report<answers::ClockCorrection>, Error> {
    let map = operator.map().await?;
    require(&map, Feature::CorrectedTime)?;
    let jumps = operator.client.time_jumps().await?;
    let stamp = operator.client.in_stamps().group_time(GROUP_SYSTEM).ok_or_else(unexpected_answer)?;
    let wall_ms = operator.client.voters_wall_ms().ok_or_else(unexpected_answer)?;
    let ahead_ms = Some(operator.client.time_ahead_ms(wall_ms)).filter(|ms| *ms > 0);
    let own_ms = operator.client.now().millis();
    if own_ms.abs_diff(wall_ms) > WITNESS_MS_MAX {
        let text = format!(
            "the clocks of the metadata nodes say {}, but that of this machine says {}. Set the wrong clocks first. Nothing was \
             changed",
            Time(wall_ms),
            Time(own_ms)
        );
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let calendar = map.calendar.corrected(ahead_ms.unwrap_or(0), &jumps);
    let corrected_ms = calendar.offset_ms() - map.calendar.offset_ms();
    if let Some(ahead_ms) = ahead_ms.filter(|_| corrected_ms == 0) {
        let text = format!(
            "the cluster's time is {} ahead, but it has recorded no jump that could be taken back. See plinth explain M120",
            hours_text(ahead_ms)
        );
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    if !is_dry_run {
        if corrected_ms > 0 {
            commit(operator, GROUP_SYSTEM, ClusterCommand::CorrectTime(calendar.clone())).await?;
        }
        await_shards(operator, &calendar).await?;
    }
    let first = calendar.0.iter().find(|it| !map.calendar.0.contains(it));
    let answer = answers::ClockCorrection {
        time: Time(calendar.date_ms(stamp)),
        corrected_ms,
        since: first.map(|it| Time(calendar.date_ms(HybridTime::from_millis(it.from_ms)))),
        ahead_ms: Some(ahead_ms.unwrap_or(0) - corrected_ms).filter(|ms| *ms >= AHEAD_MS_MIN).unwrap_or(0),
        dry_run: is_dry_run,
    };
    let text = describe(&answer);
    Ok(Report::done(answer, text))
}

async fn await_shards(operator: &Operator, calendar: &Calendar) -> Result<(), Error> {
    for group in operator.client.each_shard() {
        let mut looks = 0;
        while stat(operator, group).await?.offset_ms.unwrap_or(0) < calendar.offset_ms() {
            looks += 1;
            if looks == LOOKS_MAX {
                let text = format!("the time is corrected, but {group} has not learned of it yet; see plinth status");
                return Err(Error::new(ErrorCode::Busy, text));
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }
    Ok(())
}

fn describe(answer: &answers::ClockCorrection) -> String {
    let time = answer.time;
    let amount = hours_text(answer.corrected_ms);
    let done = match answer.since {
        None => format!("The cluster's time, {time}, is not ahead. Nothing was changed"),
        Some(since) if answer.dry_run => format!(
            "The cluster's time would go back by {amount}, to {time}, and so would the dates since the metadata nodes' start \
             at {since}. Nothing was changed"
        ),
        Some(since) => format!(
            "The cluster's time has gone back by {amount}, to {time}, and so have the dates since the metadata nodes' start at \
             {since}.\nIf they have all been down again since, what was written before that is dated too late by the length of the outage"
        ),
    };
    match answer.ahead_ms {
        0 => done,
        ms => format!("{done}\nNo jump explains another {}. See plinth explain M120", hours_text(ms)),
    }
}
