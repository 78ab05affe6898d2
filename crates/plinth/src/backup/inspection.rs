//! `plinth backup list`, `show` and `verify`: inspect and verify the backups in a repository.

use super::agent::{Agent, AgentArgs, repository_error};
use super::answers;
use super::create::{connect, pull_error};
use super::settings::RepositorySection;
use clap::Args;
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_backup::pull::report_quarantine;
use plinth_backup::repository::calendar_of;
use plinth_backup::repository::{BackupId, Folder, PublicKey, Repository, State, Summary, Verified, verify_signatures};
use plinth_backup::seals::verify_seals;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_sigv4::hex;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) const DAMAGE_RECORDED: &str =
    "The backups that need the damaged files no longer count: plinth backup verify names them, and the remedy";

/// What `plinth backup verify` is told.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Only this backup [default: all].
    #[arg(conflicts_with = "public_key")]
    id: Option<BackupId>,
    /// Checks only the signatures of links and manifests, which needs no backup key.
    #[arg(long, value_name = "HEX", value_parser = public_key)]
    public_key: Option<PublicKey>,
    /// With --public-key: a repository's folder, so that no settings are needed either.
    #[arg(long, requires = "public_key")]
    folder: Option<PathBuf>,
}

fn public_key(text: &str) -> Result<PublicKey, String> {
    let key = plinth_local::typed_text::hexadecimal::<32>(text)?;
    Ok(PublicKey::parse(&hex(&*key)).expect("32 bytes have 64 digits"))
}

/// Returns the backup that is named, or the newest one.
pub(super) fn chosen(state: &State, id: Option<BackupId>) -> Result<&Summary, Error> {
    let none =
        || Error::new(ErrorCode::NoBackup, "the repository has no backup yet; make one with plinth backup create");
    id.map_or_else(|| state.backups.last().ok_or_else(none), |id| state.backup(id).map_err(repository_error))
}

/// Replaces the source's stamps by their dates.
fn dated(state: State) -> State {
    calendar_of(&state.backups).dated(state)
}

pub(super) async fn list(agent: &Agent) -> Result<Report, Error> {
    let repository = agent.repository().await?;
    let state = dated(repository.state().await.map_err(repository_error)?);
    let has_ranges = state.backups.iter().any(|backup| backup.shards.is_some());
    let row = |backup: &Summary| {
        // Both as `--at` takes them, unless the backup covers no whole millisecond.
        let (earliest, latest) = (backup.earliest.millis(), backup.latest.millis().saturating_sub(1));
        let window = [earliest, latest.max(earliest)].map(plinth_remote::date_text);
        let (size, lock) = (bytes_text(backup.bytes), backup.lock_ms.map_or("-".into(), time_text));
        let mut row = [[backup.id.to_string(), time_text(backup.created_ms)], window, [size, lock]].concat();
        row.extend(has_ranges.then(|| backup.shards.unwrap_or_default().to_string()));
        row
    };
    let rows: Vec<Vec<String>> = state.backups.iter().map(row).collect();
    let mut headings = vec!["BACKUP", "CREATED", "RESTORES FROM", "TO", "SIZE", "LOCKED UNTIL"];
    headings.extend(has_ranges.then_some("SHARDS"));
    let mut text = table(&headings, &rows);
    if let Some(successor) = &state.successor {
        let (name, at) = (&successor.name, time_text(successor.time_ms));
        text.push_str(&format!("\nThe cluster was restored as {name} at {at}. It is no longer backed up.\n"));
    }
    if !state.quarantined.is_empty() {
        text.push_str(&format!(
            "\nDamaged volumes in quarantine: {}. See plinth backup verify.\n",
            state.quarantined.len()
        ));
    }
    let successor = state.successor.as_ref().map(|successor| answers::Successor {
        cluster: successor.cluster.to_string(),
        name: successor.name.clone(),
        backup: successor.backup.to_string(),
        at: Time(successor.time_ms),
    });
    let answer = answers::BackupList {
        repository: agent.section.name.clone(),
        cluster: state.cluster.map(|cluster| cluster.to_string()),
        public_key: repository.public_key().to_string(),
        successor,
        quarantined_packs: state.quarantined.len(),
        items: state.backups.iter().map(Into::into).collect(),
    };
    Ok(Report::of(answer, text))
}

pub(super) async fn show(agent: &Agent, id: Option<BackupId>) -> Result<Report, Error> {
    let repository = agent.repository().await?;
    let state = dated(repository.state().await.map_err(repository_error)?);
    let summary = chosen(&state, id)?;
    let manifest = repository.backup(summary.id).await.map_err(repository_error)?;
    let contents = &manifest.contents;
    let forgotten = contents.keks.iter().filter(|name| state.forgotten.contains(&name.scope)).count();
    let (parent, signer) = (manifest.parent.map(|parent| parent.to_string()), repository.public_key().to_string());
    let lines = [
        ("backup", summary.id.to_string()),
        ("cluster", format!("{} ({})", contents.cluster_name, contents.cluster)),
        ("created", time_text(summary.created_ms)),
        ("after", parent.clone().unwrap_or_else(|| "-".into())),
        ("restores", format!("{} to {}", time_text(summary.earliest.millis()), time_text(summary.latest.millis()))),
        ("shards", contents.span().to_string()),
        ("size", format!("{} in {} blobs and {} volumes", bytes_text(summary.bytes), summary.blobs, manifest.packs())),
        ("keys", format!("{} KEK versions, {forgotten} of them forgotten", contents.keks.len())),
        ("lacks", format!("{} stripes that the cluster could not read", contents.unreadable.len())),
        ("locked", summary.lock_ms.map_or("no".into(), |until_ms| format!("until {}", time_text(until_ms)))),
        ("root", hex(&summary.root)),
        ("signed by", signer.clone()),
    ];
    let text: String = lines.iter().map(|(name, value)| format!("{name:<11}{value}\n")).collect();
    let answer = answers::Backup {
        backup: summary.into(),
        repository: agent.section.name.clone(),
        cluster: contents.cluster.to_string(),
        cluster_name: contents.cluster_name.clone(),
        parent,
        packs: manifest.packs(),
        groups: contents.groups.len(),
        keks: contents.keks.len(),
        forgotten_keks: forgotten,
        public_key: signer,
        unreadable_stripes: contents.unreadable.iter().map(ToString::to_string).collect(),
    };
    Ok(Report::of(answer, text))
}

pub(super) async fn verify(
    named: &AgentArgs,
    args: &VerifyArgs,
    environment: &[(String, String)],
) -> Result<Report, Error> {
    if let Some(key) = &args.public_key {
        let target = match &args.folder {
            Some(folder) => Arc::new(Folder::new(folder)),
            None => named.read(environment)?.repository(named.repository.as_deref())?.target()?,
        };
        let verified = verify_signatures(&*target, key).await.map_err(repository_error)?;
        return Ok(verdict(
            &verified,
            "signatures",
            "Only links and manifests were checked; volumes need the backup key.",
        )
        .untyped());
    }
    let agent = Agent::load(named, environment)?;
    verify_all(&agent, &agent.section, args.id).await
}

/// Reads all that one backup of a repository needs, or that all do, and puts damaged packs into quarantine.
pub(super) async fn verify_all(
    agent: &Agent,
    section: &RepositorySection,
    id: Option<BackupId>,
) -> Result<Report, Error> {
    let repository = agent.open(section).await?;
    // A repository without a backup does not pass.
    chosen(&repository.state().await.map_err(repository_error)?, id)?;
    let mut verified = repository.verify(id).await.map_err(repository_error)?;
    // Stripes that the cluster had lost are no damage of the repository, so the seals don't count here.
    let of_files = verified.backups.clone();
    let opened = verify_seals(&repository, &mut verified).await.map_err(repository_error)?;
    let remedy = "Repair them from a sound copy with plinth backup copy --all, or make a new backup.";
    let recorded = repository.record_verdicts(&of_files).await;
    let quarantined = repository.quarantine(&verified.problems).await;
    let is_news = matches!(recorded, Ok(true)) || matches!(quarantined, Ok(1..));
    let mut end = match quarantined {
        Ok(0) => format!(
            "Read {}. Opened {} stripes with the keys of their rows; {} have no key here.",
            bytes_text(verified.bytes),
            opened.stripes,
            opened.unopened
        ),
        Ok(packs) => format!("Volumes in quarantine: {packs}. {remedy}"),
        Err(error) => format!("The damaged volumes are not in quarantine, so later backups may use them: {error}"),
    };
    if let Err(error) = recorded {
        end += &format!("\nWARNING: the repository has not recorded which backups are damaged: {error}");
    }
    if is_news {
        end += &tell_source(agent, section, &repository).await;
    }
    let mut report = verdict(&verified, "everything", &end);
    (report.answer.opened_stripes, report.answer.unopened_stripes) = (Some(opened.stripes), Some(opened.unopened));
    Ok(report.untyped())
}

/// Records the damaged files that a failed drill or copy has met. Returns sentences about them, or nothing.
pub(super) async fn record_damage(agent: &Agent, repository: &Repository) -> String {
    match repository.record_damage().await {
        Ok(files) if files.is_empty() => String::new(),
        Ok(_) => format!(". {DAMAGE_RECORDED}{}", tell_source(agent, &agent.section, repository).await),
        Err(error) => format!(". The repository has not recorded the damage, so those backups still count: {error}"),
    }
}

/// Tells the cluster that backups are damaged, unless they are copies. Returns a warning if that fails.
pub(super) async fn tell_source(agent: &Agent, section: &RepositorySection, repository: &Repository) -> String {
    if agent.settings.source.is_none() || agent.settings.repositories.first() != Some(section) {
        return String::new();
    }
    let told = async { report_quarantine(&connect(agent).await?, repository).await.map_err(pull_error) };
    told.await.err().map_or_else(String::new, |error| {
        format!("\nWARNING: the cluster was not told ({error}). Until the next backup, plinth status counts the damaged ones.")
    })
}

fn verdict(verified: &Verified, checked: &'static str, end: &str) -> Report<answers::BackupVerification> {
    let row = |(backup, is_sound): &(Summary, bool)| {
        let state = if *is_sound { "SOUND" } else { "DAMAGED" };
        vec![backup.id.to_string(), time_text(backup.created_ms), state.into(), hex(&backup.root)]
    };
    let mut text =
        table(&["BACKUP", "CREATED", "STATE", "ROOT"], &verified.backups.iter().map(row).collect::<Vec<_>>());
    text.extend(verified.problems.iter().map(|problem| format!("refused: {problem}\n")));
    text.push_str(end);
    let items = verified
        .backups
        .iter()
        .map(|(backup, is_sound)| answers::VerifiedBackup { backup: backup.into(), sound: *is_sound });
    let problems = verified
        .problems
        .iter()
        .map(|problem| answers::DamagedFile { file: problem.file.clone(), reason: problem.damage.to_string() });
    let answer = answers::BackupVerification {
        checked,
        ok: verified.problems.is_empty(),
        read_bytes: verified.bytes,
        items: items.collect(),
        problems: problems.collect(),
        opened_stripes: None,
        unopened_stripes: None,
    };
    let exit = if verified.problems.is_empty() { Exit::Done } else { Exit::Problem };
    Report { exit, ..Report::done(answer, text) }
}
