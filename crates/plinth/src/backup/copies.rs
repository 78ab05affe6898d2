//! `plinth backup copy` and `copies`: copy backups to another repository, and list which repositories hold them.
//!
//! That list is not stored. Each repository is asked, so the list cannot claim a copy that is gone.

use super::agent::{Agent, AgentArgs, repository_error};
use super::answers;
use super::inspection::{chosen, record_damage};
use super::settings::{RepositorySection, invalid};
use clap::Args;
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_backup::repository::{BackupId, Keep, Repository, Summary};
use plinth_backup::routine::Routine;
use plinth_diagnostics::error::{Error, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text, time_text};
use plinth_local::quantities::duration;
use plinth_node::clock;
use plinth_protocol::object::lock::DAY_MS;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What `plinth backup copy` is told.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The backup [default: the newest]. If its agent has handed shards over, the last backup with those shards is copied too. The newest
    /// backup of a range comes with those that restore the last two midnights in UTC, which all agents have in common.
    id: Option<BackupId>,
    /// All backups.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// The repository that gets the copy.
    #[arg(long, value_name = "NAME")]
    to: String,
    /// The settings that have that repository. The copy is sealed under their backup key, which is how the key is rotated.
    #[arg(long, value_name = "FILE")]
    to_settings: Option<std::path::PathBuf>,
}

/// What `plinth backup copies` is told.
#[derive(Debug, Args)]
pub struct CopiesArgs {
    /// How old the newest backup that meets 3-2-1 may be.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "26h")]
    within: Duration,
}

pub(super) async fn copy(agent: &Agent, args: &CopyArgs) -> Result<Report, Error> {
    let named = AgentArgs {
        settings: Vec::from_iter(args.to_settings.clone()),
        repository: None,
        skip_damaged: agent.skip_damaged,
    };
    let other = args.to_settings.is_some().then(|| Agent::load(&named, &[])).transpose()?;
    let receiver = other.as_ref().unwrap_or(agent);
    let section = receiver.settings.repository(Some(&args.to))?;
    if section.location() == agent.section.location() {
        return Err(invalid(format!("{} is where the backups come from; name another with --repository", args.to)));
    }
    let (from, to) = (agent.repository().await?, receiver.open(section).await?);
    let state = from.state().await.map_err(repository_error)?;
    let backups = match (args.all, args.id) {
        (true, _) => state.backups.iter().map(|backup| backup.id).collect(),
        (false, id) => {
            let backup = chosen(&state, id)?;
            let with_midnights = Keep { step: Duration::from_millis(DAY_MS), ..Keep::default() };
            match id {
                None => with_midnights.wanted(&state.backups, clock::wall_clock_ms()),
                Some(_) => {
                    backup.before_handovers(&state.backups).into_iter().rev().chain([backup]).map(|it| it.id).collect()
                }
            }
        }
    };
    copy_these(agent, &from, section, &to, &backups).await
}

/// Copies the backups that a routine wants in a repository, and that it lacks.
pub(super) async fn copy_lacked(
    agent: &Agent,
    section: &RepositorySection,
    routine: &Routine,
) -> Result<Report, Error> {
    let from = agent.repository().await?;
    let to = agent.open(section).await?;
    let lacked = routine.lacked(&from, &to).await.map_err(repository_error)?;
    copy_these(agent, &from, section, &to, &lacked).await
}

/// Copies backups, which are given oldest first.
async fn copy_these(
    agent: &Agent,
    from: &Repository,
    section: &RepositorySection,
    to: &Repository,
    backups: &[BackupId],
) -> Result<Report, Error> {
    match copy_and_mend(agent, from, section, to, backups).await {
        Err(error) => Err(Error::new(error.code, error.text + &record_damage(agent, from).await)),
        copied => copied,
    }
}

async fn copy_and_mend(
    agent: &Agent,
    from: &Repository,
    section: &RepositorySection,
    to: &Repository,
    backups: &[BackupId],
) -> Result<Report, Error> {
    for &id in backups {
        section.check_place(from.backup(id).await.map_err(repository_error)?.contents.location.as_ref())?;
    }
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    let mut has_warned = false;
    // The newest first: it matters most if the rest fails.
    for &id in backups.iter().rev() {
        let copied = from.copy(id, to).await.map_err(repository_error)?;
        // The cluster does not know this repository, so `plinth status` can't warn of it.
        if !has_warned && let Some(warning) = to.fullness().and_then(|fullness| fullness.warning()) {
            eprintln!("backup: {}: {warning}", section.name);
            has_warned = true;
        }
        let (root, bytes) = (plinth_sigv4::hex(&copied.manifest.root), copied.written.stored_bytes);
        items.push(answers::CopiedBackup {
            id: copied.manifest.id.to_string(),
            root: root.clone(),
            moved_bytes: bytes,
        });
        rows.push(vec![copied.manifest.id.to_string(), bytes_text(bytes), root]);
    }
    let repaired = Vec::from_iter(to.mend().await.map_err(repository_error)?.iter().map(ToString::to_string));
    let mut text = table(&["BACKUP", "MOVED", "ROOT"], &rows);
    if !repaired.is_empty() {
        text += &format!("That has also repaired {} of {}.", count_text(repaired.len() as u64, "backup"), section.name);
    }
    Ok(Report::of(
        answers::BackupCopy { from: agent.section.name.clone(), to: section.name.clone(), items, repaired },
        text,
    ))
}

/// Returns what these repositories lack to make 3-2-1. The cluster is the first copy; its medium is not counted.
fn lacks(holders: &[&RepositorySection]) -> Vec<&'static str> {
    let media: BTreeSet<&str> = holders.iter().map(|section| section.medium.as_str()).collect();
    let rules = [
        (holders.len() + 1 >= 3, "a third copy"),
        (media.len() >= 2, "a second medium"),
        (holders.iter().any(|section| section.offsite), "an offsite copy"),
    ];
    rules.into_iter().filter(|(holds, _)| !holds).map(|(_, lack)| lack).collect()
}

async fn backups_of(agent: &Agent, section: &RepositorySection) -> Result<Vec<Summary>, Error> {
    agent.open(section).await?.complete_backups().await.map_err(repository_error)
}

pub(super) async fn catalogue(agent: &Agent, args: &CopiesArgs) -> Result<Report, Error> {
    let mut found: BTreeMap<_, (Summary, Vec<&RepositorySection>)> = BTreeMap::new();
    let (mut rows, mut repositories, mut errors) = (Vec::new(), Vec::new(), String::new());
    for section in &agent.settings.repositories {
        let RepositorySection { name, medium, place, offsite, lock_days, .. } = section;
        let backups = backups_of(agent, section).await;
        let (count, error) = (backups.as_ref().ok().map(Vec::len), backups.as_ref().err().map(ToString::to_string));
        for backup in backups.into_iter().flatten() {
            found.entry((backup.id, backup.root)).or_insert((backup, Vec::new())).1.push(section);
        }
        let cells = [
            Some(name.clone()),
            Some(medium.clone()),
            place.clone(),
            Some(if *offsite { "yes" } else { "no" }.into()),
            lock_days.map(|days| format!("{days} d")),
            count.map(|count| count.to_string()),
        ];
        rows.push(cells.map(|cell| cell.unwrap_or_else(|| "-".into())).into());
        errors.extend(error.iter().map(|error| format!("not counted: {error}\n")));
        repositories.push(answers::RepositoryItem {
            name: name.clone(),
            location: section.location(),
            medium: medium.to_string(),
            place: place.clone(),
            offsite: offsite.to_owned(),
            lock_days: lock_days.map(Into::into),
            backups: count,
            error: error.clone(),
        });
    }
    let mut found: Vec<_> = found.into_values().collect();
    found.sort_by_key(|(backup, _)| backup.created_ms);
    let (mut lines, mut items) = (Vec::new(), Vec::new());
    for (backup, holders) in &found {
        let (names, lacks) = (holders.iter().map(|section| section.name.as_str()).collect::<Vec<_>>(), lacks(holders));
        let verdict = if lacks.is_empty() { "met".into() } else { format!("lacks {}", lacks.join(", ")) };
        lines.push(vec![backup.id.to_string(), time_text(backup.created_ms), names.join(" "), verdict]);
        items.push(answers::CountedBackup {
            backup: backup.into(),
            repositories: names.iter().map(ToString::to_string).collect(),
            lacks: lacks.iter().map(ToString::to_string).collect(),
        });
    }
    let safe = found.iter().rev().find(|(_, holders)| lacks(holders).is_empty()).map(|(backup, _)| backup);
    let age = |backup: &Summary| Duration::from_millis(clock::wall_clock_ms().saturating_sub(backup.created_ms));
    let is_met = safe.is_some_and(|backup| age(backup) <= args.within);
    let verdict = match safe {
        Some(backup @ Summary { shards: Some(shards), .. }) if is_met => format!(
            "3-2-1 is met for the shards {shards} by {} of {}. To check the whole cluster, compare the copies of all agents \
             with plinth backup coverage.",
            backup.id,
            time_text(backup.created_ms)
        ),
        Some(backup) if is_met => format!("3-2-1 is met by {} of {}.", backup.id, time_text(backup.created_ms)),
        Some(backup) => format!("3-2-1 is NOT met since {}. See plinth backup copy.", time_text(backup.created_ms)),
        None => "3-2-1 is NOT met by any backup. See plinth backup init and plinth backup copy.".into(),
    };
    let text = format!(
        "{}{errors}\n{}\n{verdict}",
        table(&["REPOSITORY", "MEDIUM", "PLACE", "OFFSITE", "LOCK", "BACKUPS"], &rows),
        table(&["BACKUP", "CREATED", "COPIES IN", "3-2-1"], &lines)
    );
    let answer =
        answers::BackupCatalogue { met: is_met, met_by: safe.map(|backup| backup.id.to_string()), repositories, items };
    Ok(Report { exit: if is_met { Exit::Done } else { Exit::Problem }, ..Report::of(answer, text) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_two_one_needs_two_repositories_on_two_media_and_one_offsite() {
        let section = |medium: &str, offsite| {
            let (name, medium) = (String::new(), medium.into());
            RepositorySection {
                name,
                medium,
                place: None,
                offsite,
                lock_days: None,
                pack_bytes: None,
                folder: None,
                s3: None,
            }
        };
        let (disk, far_disk, tape) = (section("disk", false), section("disk", true), section("tape", false));
        assert_eq!(lacks(&[&far_disk]), ["a third copy", "a second medium"]);
        assert_eq!(lacks(&[&disk, &far_disk]), ["a second medium"]);
        assert_eq!(lacks(&[&disk, &tape]), ["an offsite copy"]);
        assert!(lacks(&[&far_disk, &tape]).is_empty());
    }
}
