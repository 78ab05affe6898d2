//! `plinth backup prune` and `forget`: the two commands that destroy something in a repository.

use super::agent::{Agent, repository_error};
use super::answers;
use super::create::{connect, pull_error};
use super::inspection::{DAMAGE_RECORDED, tell_source};
use super::settings::RepositorySection;
use super::work::WorkFolder;
use clap::{ArgGroup, Args, Subcommand};
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_backup::pull::report_prune;
use plinth_backup::repository::{Forgotten, Keep, KekOwner, Pruned, Repository};
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text, time_text};
use plinth_local::quantities::duration;
use plinth_protocol::BucketId;
use plinth_protocol::keys::encryption::KekScope;
use std::collections::BTreeMap;
use std::time::Duration;

/// What `plinth backup prune` is told.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("rule").required(true).multiple(true), group = ArgGroup::new("mode").required(true))]
pub struct PruneArgs {
    /// Keeps this many of the newest backups.
    #[arg(long, group = "rule", value_name = "COUNT")]
    keep_last: Option<usize>,
    /// Keeps the backups that are younger than this, such as 7d.
    #[arg(long, group = "rule", value_name = "TIME", value_parser = duration)]
    keep_within: Option<Duration>,
    /// Keeps the newest backup of each day, for this many days that have a backup.
    #[arg(long, group = "rule", value_name = "COUNT")]
    keep_daily: Option<usize>,
    /// Keeps the newest backup of each week, for this many weeks that have a backup.
    #[arg(long, group = "rule", value_name = "COUNT")]
    keep_weekly: Option<usize>,
    /// Keeps the newest backup of each month, for this many months that have a backup.
    #[arg(long, group = "rule", value_name = "COUNT")]
    keep_monthly: Option<usize>,
    /// Keeps the data that a running or interrupted backup has written within this time.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "7d")]
    keep_unfinished: Duration,
    /// Leaves no data and no KEK version that only dropped or unfinished backups have, as after an erasure, or exits with 9. Otherwise a volume stays
    /// while half of it is in use. A backup that is running meanwhile must be repeated.
    #[arg(long, conflicts_with = "keep_unfinished")]
    purge: bool,
    /// Says what would be dropped, and changes nothing.
    #[arg(long, group = "mode")]
    dry_run: bool,
    /// The name of the repository, typed again.
    #[arg(long, group = "mode", value_name = "NAME")]
    confirm: Option<String>,
}

/// What `plinth backup forget` destroys.
#[derive(Debug, Subcommand)]
pub enum ForgetCommand {
    /// Destroys a bucket's encryption keys in all backups. Without --confirm it only tells what would be lost.
    ///
    /// Exit 9: object lock keeps a key for now, or a repository can't be reached.
    ///
    /// Example: plinth backup forget bucket old-hr --confirm old-hr
    Bucket(ForgetArgs),
    /// Destroys, in all backups, the encryption keys of all buckets that an account has or had. Without --confirm it only tells what would be lost.
    Account(ForgetArgs),
}

/// What `plinth backup forget` is told.
#[derive(Debug, Args)]
pub struct ForgetArgs {
    /// Its name.
    name: String,
    /// The name, typed again.
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
}

fn check_confirmation(confirm: Option<&str>, name: &str) -> Result<(), Error> {
    if confirm.is_some_and(|confirm| confirm != name) {
        return Err(Error::new(ErrorCode::Invalid, format!("--confirm must repeat {name}. Nothing was changed")));
    }
    Ok(())
}

pub(super) async fn prune(agent: &Agent, args: &PruneArgs) -> Result<Report, Error> {
    check_confirmation(args.confirm.as_deref(), &agent.section.name)?;
    let keep = Keep {
        last: args.keep_last.unwrap_or(0),
        within: args.keep_within.unwrap_or_default(),
        daily: args.keep_daily.unwrap_or(0),
        weekly: args.keep_weekly.unwrap_or(0),
        monthly: args.keep_monthly.unwrap_or(0),
        purges: args.purge,
        unfinished: args.keep_unfinished,
        ..Keep::default()
    };
    if args.purge && !args.dry_run {
        // Making a work folder removes those of killed drills and restores, which have rows in plaintext.
        WorkFolder::make(&agent.settings.state)?;
    }
    prune_by(agent, &agent.section, &keep, args.dry_run).await
}

/// Prunes one repository of the agent.
pub(super) async fn prune_by(
    agent: &Agent,
    section: &RepositorySection,
    keep: &Keep,
    dry_run: bool,
) -> Result<Report, Error> {
    let repository = agent.open(section).await?;
    let pruned = repository.prune(keep, dry_run).await.map_err(repository_error)?;
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for (backup, reason) in &pruned.backups {
        let fate = reason.map_or("DROPPED".into(), |reason| format!("kept: {reason}"));
        rows.push(vec![backup.id.to_string(), time_text(backup.created_ms), fate]);
        items.push(answers::PrunedBackup { backup: backup.into(), kept: reason.as_ref().map(ToString::to_string) });
    }
    let (freed, locked) = (bytes_text(pruned.freed_bytes), bytes_text(pruned.locked_bytes));
    let end = match (dry_run, pruned.locked_bytes) {
        (true, _) => format!("Nothing was changed. Only the dropped backups need {freed}."),
        (false, 0) => format!("Removed {freed}."),
        (false, _) => format!("Removed {freed}. Object lock keeps {locked} for a later prune."),
    };
    let answer = answers::BackupPrune {
        repository: section.name.clone(),
        dry_run,
        items,
        repacked_packs: pruned.repacked,
        freed_bytes: pruned.freed_bytes,
        locked_bytes: pruned.locked_bytes,
        unpurged_packs: (keep.purges && !dry_run).then_some(pruned.unpurged),
        unpurged_keys: (keep.purges && !dry_run).then_some(pruned.unpurged_keks),
        damaged_files: pruned.damaged.iter().map(|problem| problem.file.clone()).collect(),
    };
    let mut report = Report::of(answer, format!("{}{end}", table(&["BACKUP", "CREATED", "FATE"], &rows)));
    if keep.purges {
        report.text += &purge_text(&pruned);
        report.exit = if pruned.unpurged + pruned.unpurged_keks > 0 { Exit::Partial } else { Exit::Done };
    }
    if !pruned.damaged.is_empty() {
        report.text.extend(pruned.damaged.iter().map(|problem| format!("\nrefused: {problem}")));
        report.text += &format!("\n{DAMAGE_RECORDED}.");
        report.text += &tell_source(agent, section, &repository).await;
        report.exit = Exit::Problem;
    }
    let all = Vec::from_iter(pruned.backups.iter().map(|(backup, _)| backup.clone()));
    if keep.drops_common_times(&all, plinth_node::clock::wall_clock_ms()) {
        report.text += "\nWARNING: the kept backups restore no midnight, so they may have no time in common with those of the \
                        other agents. Compare with plinth backup coverage, or add --keep-daily.";
    }
    // With ranges, the time to which the whole cluster can be restored may be in a backup that this prune has dropped.
    if !dry_run && *section == agent.section && pruned.backups.iter().any(|(backup, _)| backup.shards.is_some()) {
        let told = async { report_prune(&connect(agent).await?, &repository).await.map_err(pull_error) };
        report.text += &match told.await {
            Ok(()) => "\nplinth status shows whether the agents still have a time in common.".into(),
            Err(error) => format!(
                "\nWARNING: the cluster was not told of this prune ({error}). Until the next backup, plinth status may \
                 name a time that is gone: use plinth backup coverage."
            ),
        };
    }
    Ok(report)
}

/// Says what erased data a purge may have left. An incremental backup has all data of its full backup, however new it is.
fn purge_text(pruned: &Pruned) -> String {
    let kept = pruned.backups.iter().filter(|(_, reason)| reason.is_some());
    let mut text = kept.map(|(backup, _)| backup.calendar.date(backup.earliest)).min().map_or_else(String::new, |earliest| {
        format!(
            "\nThe oldest kept full backup restores from {}. It began earlier, and has whatever was erased after it began.",
            time_text(earliest.millis())
        )
    });
    if pruned.unpurged + pruned.unpurged_keks > 0 {
        text += &format!(
            "\nThe purge is INCOMPLETE: {} and {} may still have data of dropped backups. Repeat it while no backup or \
             prune runs, and after their locks have ended. If that does not help, see plinth backup verify.",
            count_text(pruned.unpurged as u64, "pack"),
            count_text(pruned.unpurged_keks as u64, "key file")
        );
    }
    text
}

/// Returns the buckets that a command means.
fn meant(
    command: &ForgetCommand,
    mut owners: BTreeMap<BucketId, KekOwner>,
) -> Result<BTreeMap<BucketId, KekOwner>, Error> {
    match command {
        ForgetCommand::Account(args) => owners.retain(|_, owner| owner.account == args.name),
        ForgetCommand::Bucket(args) => {
            owners.retain(|id, owner| owner.bucket == args.name || id.to_string() == args.name);
            if owners.len() > 1 {
                let ids: Vec<String> =
                    owners.iter().map(|(id, owner)| format!("{id} (of {})", owner.account)).collect();
                let text = format!("several buckets have had this name; name one by its id: {}", ids.join(", "));
                return Err(Error::new(ErrorCode::RepositoryConflict, text));
            }
        }
    }
    Ok(owners)
}

fn outcome_text(outcome: &Result<Forgotten, Error>) -> String {
    match outcome {
        Ok(Forgotten { destroyed, lock_ms: None, .. }) => format!("destroyed {destroyed} key files"),
        Ok(Forgotten { locked, lock_ms: Some(until_ms), .. }) => format!(
            "NOT DESTROYED: object lock keeps {locked} key files until {}; the first prune after that destroys them",
            time_text(*until_ms)
        ),
        Err(error) => format!("NOT DESTROYED: {error}; run this command again"),
    }
}

pub(super) async fn forget(agent: &Agent, command: &ForgetCommand) -> Result<Report, Error> {
    let (ForgetCommand::Bucket(args) | ForgetCommand::Account(args)) = command;
    check_confirmation(args.confirm.as_deref(), &args.name)?;
    let mut owners = BTreeMap::new();
    let mut has_ranges = false;
    let mut opened: Vec<Result<Repository, Error>> = Vec::new();
    for section in &agent.settings.repositories {
        let open = async {
            let repository = agent.open(section).await?;
            owners.extend(repository.kek_owners().await.map_err(repository_error)?);
            let state = repository.state().await.map_err(repository_error)?;
            has_ranges |= state.backups.iter().any(|backup| backup.shards.is_some());
            Ok(repository)
        };
        opened.push(open.await);
    }
    let buckets = meant(command, owners)?;
    if buckets.is_empty() {
        let none = Error::new(ErrorCode::NoBackup, format!("no repository has a key of {}", args.name));
        return Err(opened.into_iter().find_map(Result::err).unwrap_or(none));
    }
    let row = |(id, owner): (&BucketId, &KekOwner)| vec![owner.bucket.clone(), owner.account.clone(), id.to_string()];
    let mut text = table(&["BUCKET", "ACCOUNT", "ID"], &buckets.iter().map(row).collect::<Vec<_>>());
    if has_ranges {
        text.push_str("\nEvery backup agent has these keys, whatever its range: run this command on each of them.\n");
    }
    let named = buckets.iter().map(|(id, owner)| answers::ForgottenBucket {
        id: id.to_string(),
        bucket: owner.bucket.clone(),
        account: owner.account.clone(),
    });
    let answer =
        answers::BackupForget { buckets: named.collect(), dry_run: args.confirm.is_none(), repositories: None };
    if args.confirm.is_none() {
        text.push_str(
            "\nNo backup, also no later one, would restore the objects of these buckets. Nothing was changed.\n",
        );
        text.push_str(&format!("To destroy their keys, add: --confirm {}", args.name));
        return Ok(Report::of(answer, text));
    }
    let scopes: Vec<KekScope> = buckets.into_keys().map(KekScope::Bucket).collect();
    let (mut items, mut exit) = (Vec::new(), Exit::Done);
    for (section, repository) in agent.settings.repositories.iter().zip(opened) {
        let outcome = async { repository?.forget(&scopes).await.map_err(repository_error) }.await;
        let done = outcome.as_ref().ok();
        if done.is_none_or(|done| done.locked > 0) {
            exit = Exit::Partial;
        }
        text.push_str(&format!("\n{}: {}", section.name, outcome_text(&outcome)));
        items.push(answers::ForgottenKeys {
            name: section.name.clone(),
            destroyed: done.map(|done| done.destroyed),
            locked: done.map(|done| done.locked),
            locked_until: done.and_then(|done| done.lock_ms).map(Time),
            error: outcome.as_ref().err().map(ToString::to_string),
        });
    }
    Ok(Report { exit, ..Report::of(answers::BackupForget { repositories: Some(items), ..answer }, text) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_two_buckets_have_had_means_neither() {
        let owner = |account: &str, bucket: &str| KekOwner { account: account.into(), bucket: bucket.into() };
        let owners = [(1, owner("a", "hr")), (2, owner("b", "hr")), (3, owner("a", "sales"))];
        let ids = |command| {
            let owners = owners.iter().map(|(id, owner)| (BucketId(*id), owner.clone())).collect();
            meant(&command, owners).map(|buckets| buckets.into_keys().map(|id| id.0).collect::<Vec<_>>())
        };
        let args = |name: &str| ForgetArgs { name: name.into(), confirm: None };
        assert_eq!(ids(ForgetCommand::Bucket(args("hr"))).unwrap_err().exit(), Exit::Conflict);
        assert_eq!(ids(ForgetCommand::Bucket(args("0000000000000002"))).unwrap(), [2]);
        assert_eq!(ids(ForgetCommand::Account(args("a"))).unwrap(), [1, 3]);
    }
}
