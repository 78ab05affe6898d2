//! Words what a restore has done, or what it would do.

use crate::backup::answers;
use plinth_admin::report::Report;
use plinth_backup::restore::{Forecast, JointOutcome, MissingKeys, Progress, Restore};
use plinth_diagnostics::backup::restores::exact_text;
use plinth_diagnostics::error::Exit;
use plinth_diagnostics::wording::{bytes_text, count_text};
use plinth_protocol::backup::joint::JointRestore;
use std::collections::BTreeSet;

/// Tables, and ranges of missing keys, that the text names. The JSON has all.
const TABLES_NAMED_MAX: usize = 10;
const RANGES_NAMED_MAX: usize = 50;

fn verb(only_lost: bool, progress: Option<&Progress>, forecast: &Forecast) -> String {
    let verb = match (progress, forecast.resumes && forecast.joint.is_none()) {
        (None, _) if only_lost => "Would look for lost data of",
        (Some(_), _) if only_lost => "Looked for lost data of",
        (None, _) => "Would restore",
        (Some(_), true) => "Resumed and restored",
        (Some(_), false) => "Restored",
    };
    match forecast.shards.as_ref().filter(|_| forecast.joint.is_some()) {
        Some(shards) => format!("{verb} the shards {shards} of"),
        None => verb.into(),
    }
}

/// Tells what has been done, or without `progress` what would be.
pub(super) fn report(
    restore: &Restore,
    target: &str,
    only_lost: bool,
    progress: Option<&Progress>,
) -> Report<answers::Restore> {
    let Forecast { accounts, buckets, versions, bytes, lost, lost_names, left_out, notes, over, resumes, .. } =
        &restore.forecast;
    let Forecast { erased, not_restored, .. } = &restore.forecast;
    let at = exact_text(restore.date());
    let backup = restore.backup.id;
    let source = &restore.backup.contents.cluster_name;
    let verb = verb(only_lost, progress, &restore.forecast);
    let mut text = format!(
        "{verb} {}, {}, {} ({}) {} {target}\n\
         as {source} had them at {at} (backup {backup}).\n",
        count_text(*accounts, "account"),
        count_text(*buckets, "bucket"),
        count_text(*versions, "version"),
        bytes_text(*bytes),
        if only_lost { "in" } else { "into" }
    );
    let (left_out, earlier) = left_out.map_or((0, None), |(keys, time)| (keys, Some(exact_text(time))));
    let mut answer = answers::Restore {
        source: source.to_string(),
        target: target.into(),
        backup: backup.to_string(),
        at: at.clone(),
        accounts: *accounts,
        buckets: *buckets,
        versions: *versions,
        bytes: *bytes,
        lost: *lost,
        erased: *erased,
        dropped: restore.forecast.dropped,
        not_restored: not_restored.clone(),
        lost_names: lost_names.clone(),
        notes: notes.clone(),
        over: over.clone(),
        resumed: *resumes,
        dry_run: progress.is_none(),
        left_out,
        left_out_at: earlier.clone(),
        time_in_doubt: restore.forecast.is_time_in_doubt,
        shards: restore.forecast.shards.as_ref().map(ToString::to_string),
        ..Default::default()
    };
    report_changes(over.as_deref(), progress, &mut answer, &mut text);
    answer.notes.extend(progress.into_iter().flat_map(notes_of_spared));
    answer.notes.extend(progress.and_then(|progress| progress.unrecorded.get()).map(|why| {
        format!("the repository has not recorded that {target} replaces {source}, and still takes its backups: {why}")
    }));
    text.extend(answer.notes.iter().map(|note| format!("note: {note}\n")));
    text.extend((!not_restored.is_empty()).then(|| format!("Not restored: {}.\n", not_restored.join("; "))));
    text.extend((*lost > 0).then(|| format!("LOST: {lost}, among them:\n  {}\n", lost_names.join("\n  "))));
    let unrepaired = progress.map_or(0, |progress| report_repairs(progress, &mut answer, &mut text));
    let in_doubt = report_tables(&restore.forecast, progress, &mut answer, &mut text);
    let exit = match (*lost + unrepaired + in_doubt, progress) {
        (0, Some(_)) if left_out + answer.dropped > 0 || answer.time_in_doubt => Exit::Partial,
        (0, _) => Exit::Done,
        (_, Some(_)) => Exit::Partial,
        (_, None) => Exit::Problem,
    };
    Report { exit, ..Report::done(answer, text) }
}

/// Adds what has been written and deleted, or for a dry run, what it would overwrite.
fn report_changes(over: Option<&str>, progress: Option<&Progress>, answer: &mut answers::Restore, text: &mut String) {
    match (progress, over) {
        (Some(Progress { written, removed, .. }), _) => {
            (answer.written, answer.removed) = (Some(written.get()), Some(removed.get()));
            let (written, removed) = (count_text(written.get(), "version"), count_text(removed.get(), "newer object"));
            *text += &format!("{written} written, {removed} deleted or marked.\n");
        }
        (None, Some(name)) => {
            *text += &format!("It overwrites existing data, and needs --confirm {name}. ");
            *text += "Objects that were added since are deleted or marked, unless --keep-new is given.\n";
        }
        (None, None) => {}
    }
}

/// Adds the Iceberg tables that the restore touches; returns how many it may leave unreadable.
fn report_tables(
    forecast: &Forecast,
    progress: Option<&Progress>,
    answer: &mut answers::Restore,
    text: &mut String,
) -> u64 {
    answer.tables = forecast.tables.clone();
    answer.tables_in_doubt = forecast.tables_in_doubt.clone();
    if let Some(progress) = progress {
        let removed = progress.removed_tables.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        answer.tables.extend_from_slice(&removed);
        answer.tables_in_doubt.extend_from_slice(&removed);
    }
    let mut list = |heading: &str, tables: &[String]| {
        text.extend(tables.first().map(|_| format!("{heading} ({}):\n", tables.len())));
        text.extend(tables.iter().take(TABLES_NAMED_MAX).map(|table| format!("  {table:?}\n")));
    };
    list("Iceberg tables", &answer.tables);
    list(
        "WARNING: tables that may be unreadable, because files were erased or only a part goes back",
        &answer.tables_in_doubt,
    );
    let buckets = BTreeSet::from_iter(answer.tables.iter().filter_map(|table| table.split('/').next()));
    text.extend(buckets.iter().map(|bucket| format!("To check them: plinth table check {bucket}\n")));
    answer.tables_in_doubt.len() as u64
}

/// Adds what has become of living versions whose data was lost; returns how many of them still lack it.
fn report_repairs(progress: &Progress, answer: &mut answers::Restore, text: &mut String) -> u64 {
    let (repaired, unrepaired) = (progress.repaired.get(), progress.unrepaired.get());
    let names = progress.unrepaired_names.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    (answer.repaired, answer.unrepaired, answer.unrepaired_names) =
        (Some(repaired), Some(unrepaired), Some(names.clone()));
    text.extend(
        (repaired > 0).then(|| format!("{repaired} existing versions had lost their data, and have it again.\n")),
    );
    text.extend(
        (unrepaired > 0).then(|| format!("NOT REPAIRED: {unrepaired}, among them:\n  {}\n", names.join("\n  "))),
    );
    unrepaired
}

fn joint_answer(record: &JointRestore) -> answers::JointRestore {
    answers::JointRestore {
        complete: false,
        ended: false,
        missing: record.missing().iter().map(ToString::to_string).collect(),
        awaited: record.awaited().iter().map(|agent| agent.name.clone()).collect(),
        incomplete_clones: record.incomplete_clones.clone(),
        has_losses: record.has_losses,
        may_have_erased: false,
    }
}

/// Adds to a dry run which agents the joint restore still needs.
pub(super) fn forecast_joint(record: &JointRestore, report: &mut Report<answers::Restore>) {
    report.text += &match record.missing_text() {
        Some(missing) => format!("This is one part of a joint restore, which needs {missing}.\n"),
        None => "All ranges of the joint restore are restored. This command would finish it.\n".into(),
    };
    report.answer.joint = Some(joint_answer(record));
}

/// Adds the state of the whole joint restore. The exit code is 0 only if that is complete, and has left nothing out.
pub(super) fn report_joint(outcome: &JointOutcome, missing: &[MissingKeys], report: &mut Report<answers::Restore>) {
    let record = &outcome.record;
    let mut warnings = Vec::new();
    for name in record.incomplete_clones.iter().map(|name| name.escape_debug()) {
        warnings.push(format!("the clone {name} was still being filled at that time, and lacks objects"));
    }
    if record.has_losses {
        warnings.push("an agent has left out versions that its backup has lost, and has named them".into());
    }
    if outcome.may_have_erased {
        let text = "some agents did not know the latest erasures, and may have restored erased versions. After the \
                    restore, erase those keys again (see plinth erasure list on the source or on a restored cluster)";
        warnings.push(text.into());
    }
    let informed = record.last_erasure.map(|last| last.known_by).unwrap_or_default();
    if outcome.lacks_erasures && outcome.has_ended {
        warnings.push(format!("the erasures that only the agent with the shards {informed} knew are not recorded"));
    }
    report.text.extend(warnings.iter().map(|warning| format!("WARNING: {warning}.\n")));
    let giving_up = match outcome.lacks_erasures {
        true => format!("the agent with the shards {informed}, which knows the latest erasures, or else on this one"),
        false => "this agent".into(),
    };
    report.text += &match (record.missing_text(), outcome.has_ended) {
        (None, true) => "The joint restore is complete: all ranges are restored.\n".into(),
        (Some(missing), true) => format!("The joint restore has ended INCOMPLETE, without {missing}.\n"),
        (Some(missing), false) => format!(
            "The joint restore is NOT COMPLETE yet: it lacks {missing}.\n\
             Run the same command there, unless it is running. The last agent to finish completes the restore.\n\
             If a repository is lost, wait for the other agents, and then add --accept-missing on {giving_up}.\n"
        ),
        (None, false) => format!(
            "The joint restore is NOT COMPLETE yet. All ranges are restored, but only the agent with the shards \
             {informed} knows the latest erasures.\n\
             Run the same command there again, to finish. If that repository is lost, add --accept-missing here.\n"
        ),
    };
    if outcome.has_ended {
        report_missing_keys(missing, report);
    }
    if !outcome.is_complete() || !warnings.is_empty() {
        report.exit = Exit::Partial;
    }
    report.answer.joint = Some(answers::JointRestore {
        complete: outcome.is_complete(),
        ended: outcome.has_ended,
        may_have_erased: outcome.may_have_erased,
        ..joint_answer(record)
    });
}

/// Adds the buckets and keys that a restore does without.
pub(super) fn report_missing_keys(missing: &[MissingKeys], report: &mut Report<answers::Restore>) {
    report.text.extend(missing.iter().take(RANGES_NAMED_MAX).map(|keys| format!("MISSING  {keys}\n")));
    if let more @ 1.. = missing.len().saturating_sub(RANGES_NAMED_MAX) {
        report.text += &format!("and {more} more: see --output json\n");
    }
    let item = |MissingKeys { bucket, from, before }| answers::MissingKeys { bucket, from, before };
    report.answer.missing_keys = missing.iter().cloned().map(item).collect();
}

/// Says what the restore has not rolled back, because it was or may have been decided later.
fn notes_of_spared(progress: &Progress) -> Vec<String> {
    let mut notes = Vec::new();
    if let count @ 1.. = progress.spared.get() {
        let names = progress.spared_names.lock().unwrap_or_else(std::sync::PoisonError::into_inner).join("; ");
        notes.push(format!(
            "{count} changed since the start of this command, and so NOT ROLLED BACK in any part: {names}. Check them, or restore again"
        ));
    }
    if let count @ 1.. = progress.kept_private.get() {
        let objects = count_text(count, "object");
        notes.push(format!("the present ACL stays on {objects}, because public access has been withdrawn since"));
    }
    notes
}
