//! `plinth backup restore` with the settings of several agents: one process runs all parts, and ends with one verdict.

use super::reports::{report, report_joint, report_missing_keys};
use super::{
    RestoreArgs, Start, announce_dropped, answering_source, check_named_time, check_place, check_room, check_target,
    check_time_is_meant, checking_text, connect_target, forecast_refusal, or_withdraw, restore_error, resumable,
    unbegun, watched, writing_text,
};
use crate::backup::agent::Agent;
use crate::backup::answers;
use crate::backup::work::WorkFolder;
use futures_util::future::join_all;
use plinth_admin::report::Report;
use plinth_backup::restore::{PartError, Progress, Several};
use plinth_diagnostics::backup::restores::exact_text;
use plinth_diagnostics::error::{Error, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text};
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn in_file(file: &Path) -> impl Fn(Error) -> Error {
    move |error| Error::new(error.code, format!("{}: {}", file.display(), error.text))
}

/// Adds the counts and findings of one part to those of the others.
fn add(sum: &mut answers::Restore, part: answers::Restore) {
    let total = |one: Option<u64>, other: Option<u64>| one.zip(other).map(|(one, other)| one + other);
    let unite = |all: &mut Vec<String>, more: Vec<String>| {
        let new = Vec::from_iter(more.into_iter().filter(|text| !all.contains(text)));
        all.extend(new);
    };
    sum.versions += part.versions;
    sum.bytes += part.bytes;
    sum.lost += part.lost;
    sum.erased += part.erased;
    sum.dropped += part.dropped;
    sum.written = total(sum.written, part.written);
    sum.removed = total(sum.removed, part.removed);
    sum.repaired = total(sum.repaired, part.repaired);
    sum.unrepaired = total(sum.unrepaired, part.unrepaired);
    if let Some((all, more)) = sum.unrepaired_names.as_mut().zip(part.unrepaired_names) {
        unite(all, more);
    }
    unite(&mut sum.lost_names, part.lost_names);
    unite(&mut sum.notes, part.notes);
    unite(&mut sum.tables, part.tables);
    unite(&mut sum.tables_in_doubt, part.tables_in_doubt);
    sum.over = sum.over.take().or(part.over);
    sum.shards = None;
}

/// Returns one report of all parts. The leader's comes last, so that what concerns the whole stands at the end.
fn report_parts(
    several: &Several<'_>,
    agents: &[(PathBuf, Agent)],
    progress: Option<&[Arc<Progress>]>,
    of_part: impl Fn(&plinth_backup::restore::Restore, Option<&Progress>) -> Report<answers::Restore>,
) -> Report<answers::Restore> {
    let mut reports = Vec::new();
    let mut parts = Vec::new();
    for part in &several.parts {
        let restore = &part.restore;
        reports.push(of_part(restore, progress.map(|all| &*all[part.repository])));
        parts.push(answers::RestorePart {
            settings: agents[part.repository].0.clone(),
            shards: restore.backup.contents.span().to_string(),
            backup: restore.backup.id.to_string(),
            at: exact_text(restore.date()),
            versions: restore.forecast.versions,
        });
    }
    let mut sum = reports.pop().expect("a restore has a part");
    let mut text = String::new();
    for part in reports {
        // Every part has the notes about accounts and buckets.
        let is_own =
            |line: &&str| !line.starts_with("note: ") && !line.starts_with("Not restored") || !sum.text.contains(line);
        text.extend(part.text.lines().filter(is_own).map(|line| format!("{line}\n")));
        sum.exit = if sum.exit == Exit::Done { part.exit } else { sum.exit };
        add(&mut sum.answer, part.answer);
    }
    let total = format!("In all: {} ({}).\n", count_text(sum.answer.versions, "version"), bytes_text(sum.answer.bytes));
    sum.text = text + &sum.text + &total;
    sum.answer.parts = parts;
    sum
}

/// Restores from the repositories of several agents, or says what that would do.
pub async fn run(agents: &[(PathBuf, Agent)], args: &RestoreArgs) -> Result<Report, Error> {
    let start = Start::now();
    let mut repositories = Vec::new();
    for (file, agent) in agents {
        check_place(agent, args).map_err(in_file(file))?;
        repositories.push(agent.repository().await.map_err(in_file(file))?);
    }
    let part_error = |PartError { repository, error }| match repository {
        Some(position) => in_file(&agents[position].0)(restore_error(error)),
        None => restore_error(error),
    };
    let first = &agents[0].1;
    let target = connect_target(first, args).await?;
    let work = WorkFolder::make(args.work.as_ref().unwrap_or(&first.settings.state))?;
    let scratch = work.scratch();
    let progress = Vec::from_iter(agents.iter().map(|_| Arc::<Progress>::default()));
    let prepare = Several::prepare(&repositories, &target, &*scratch, args.request(), args.mix_times, &progress);
    let answering = join_all(agents.iter().map(|(_, agent)| answering_source(agent, args)));
    let prepare = async { Ok(tokio::join!(prepare, answering)) };
    let (several, answering) = watched(prepare, || checking_text(&Vec::from_iter(&progress))).await.map_err(unbegun)?;
    let several = several.map_err(part_error)?;
    let leader = several.leader();
    or_withdraw(leader, check_target(leader, &target, answering.into_iter().flatten().next()).await).await?;
    for part in &several.parts {
        let checked = check_named_time(args, &part.restore, &target).await;
        or_withdraw(leader, checked).await.map_err(in_file(&agents[part.repository].0))?;
    }
    let consent = check_time_is_meant(args, leader, several.is_time_latest, target.map().cluster)
        .and_then(|()| several.check_consent().map_err(part_error))
        .and_then(|()| {
            check_room(&target.map(), several.parts.iter().map(|part| part.restore.forecast.new_stripe_bytes).sum())
        });

    let mut outcome = None;
    if !args.dry_run {
        or_withdraw(leader, consent.clone()).await?;
        announce_dropped(several.parts.iter().map(|part| part.restore.forecast.dropped).sum());
        let parts = Vec::from_iter(several.parts.iter().map(|part| (&part.restore, &progress[part.repository])));
        let written = watched(async { Ok(several.run().await) }, || writing_text(&parts)).await;
        outcome = written.and_then(|done| done.map_err(part_error)).map_err(resumable)?;
    }

    let name = &target.map().name;
    let of_part = |restore: &_, progress: Option<&Progress>| report(restore, name, args.only_lost, progress);
    let mut report = report_parts(&several, agents, (!args.dry_run).then_some(&progress), of_part);
    start.add_times(leader, &mut report);
    match &outcome {
        Some(outcome) => report_joint(outcome, &leader.keys_in(&outcome.record.missing()), &mut report),
        None => report_missing_keys(&several.missing_keys(), &mut report),
    }
    if several.is_mixed() {
        let text = "the ranges have DIFFERENT TIMES, so what spans them may not fit together: check tables with plinth table check";
        report.text += &format!("WARNING: {text}.\n");
        report.answer.notes.push(text.into());
        report.exit = if args.dry_run { report.exit } else { Exit::Partial };
    }
    forecast_refusal(consent, &mut report);
    Ok(report.untyped())
}
