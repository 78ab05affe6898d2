//! `plinth backup create`: makes one backup of the source cluster.

use super::agent::{Agent, repository_error};
use super::answers;
use super::settings::invalid;
use clap::Args;
use plinth_admin::health::requests::bytes_a_second;
use plinth_admin::report::Report;
use plinth_backup::pull::{Progress, PullError, PullOptions, Pulled, pull_with_progress, report_failure};
use plinth_backup::repository::{Fullness, Repository};
use plinth_client::Client;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_protocol::Role;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Pause between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// Pause between two looks at the lock of another backup.
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// What `plinth backup create` is told.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Take all rows again, instead of the changes since the last backup.
    #[arg(long)]
    full: bool,
    /// Make a full backup although the cluster does not know of the last one, because that one was forged.
    #[arg(long)]
    anew: bool,
    /// Make a full backup without saving the changes since the last backup, because the repository has no room for them. The times
    /// between the two backups can't be restored.
    #[arg(long)]
    skip_changes: bool,
    /// Back the cluster up again although a restore has replaced it, because that was a rehearsal.
    #[arg(long)]
    not_replaced: bool,
    /// Most bytes a second to read from the cluster, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = bytes_a_second)]
    rate: Option<u64>,
}

pub(super) fn pull_error(error: PullError) -> Error {
    match error {
        PullError::Cluster(failure) => failure.into(),
        PullError::Repository(error) => repository_error(error),
        PullError::Refused(why) => Error::new(ErrorCode::SourceWentBack, why),
    }
}

/// Connects to the source with the agent's grant.
pub(super) async fn connect(agent: &Agent) -> Result<Client, Error> {
    let absent = || invalid("the settings name no source: set it to the profile that plinth backup grant has written");
    crate::grants::connect(agent.settings.source.as_ref().ok_or_else(absent)?, Role::Backup).await
}

/// Refuses a repository that stands where the source's data may not go, and tells the source.
pub(super) async fn check_place(agent: &Agent, client: &Client) -> Result<(), Error> {
    let judged = agent.section.check_place(Some(&client.location().await?));
    if judged.is_err() {
        // The error below says more than this one could.
        let _ = report_failure(client, "its repository is outside the allowed places").await;
    }
    judged
}

/// Opens the repository, or tells the source that there will be no backup.
pub(super) async fn open(agent: &Agent, client: &Client) -> Result<Repository, Error> {
    let opened = agent.repository().await;
    if let Err(error) = &opened {
        // The error below says more than this one could.
        let _ = report_failure(client, &format!("its repository does not open ({})", error.code.text())).await;
    }
    opened
}

/// Waits until no other process of this domain pulls: each would confirm what the other still needs. The lock ends with the file.
// A lock needs the open file.
#[allow(clippy::disallowed_methods, clippy::disallowed_types)]
pub(super) async fn alone(agent: &Agent) -> Result<std::fs::File, Error> {
    let (folder, path) = (&agent.settings.state, agent.settings.state.join("pull.lock"));
    let file = std::fs::create_dir_all(folder).and_then(|()| std::fs::File::create(&path));
    let (file, mut is_told) = (file.map_err(|error| file_error(&path, error))?, false);
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(std::fs::TryLockError::Error(error)) => return Err(file_error(&path, error)),
            Err(std::fs::TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
        }
        if !std::mem::replace(&mut is_told, true) {
            eprintln!("backup: waiting for another backup of this agent to end");
        }
    }
}

/// Removes the mark of a rehearsal from the agent's other repositories, because a copy from them would bring it back.
async fn forget_successor_in_copies(agent: &Agent, client: &Client) {
    for section in agent.settings.repositories.iter().filter(|section| **section != agent.section) {
        let forget =
            async { agent.open(section).await?.forget_successor(client.map().cluster).await.map_err(repository_error) };
        if let Err(error) = forget.await {
            eprintln!("backup: {} may still say that the cluster was replaced: {error}", section.name);
        }
    }
}

/// Makes one backup.
pub async fn create(agent: &Agent, args: &CreateArgs) -> Result<Report, Error> {
    let _alone = alone(agent).await?;
    let client = connect(agent).await?;
    check_place(agent, &client).await?;
    let options = PullOptions {
        is_full: args.full,
        is_anew: args.anew,
        skips_changes: args.skip_changes,
        bytes_per_s: args.rate,
        ..PullOptions::default()
    };
    let repository = open(agent, &client).await?;
    if args.not_replaced {
        repository.forget_successor(client.map().cluster).await.map_err(repository_error)?;
        forget_successor_in_copies(agent, &client).await;
    }
    Ok(back_up(agent, &client, &repository, options).await?.untyped())
}

fn progress_text(done: &Progress) -> String {
    if let Some(group) = done.trimming {
        return format!(
            "waiting until {group} has removed the rows of the other half of its split; see plinth shard list"
        );
    }
    let [rows, copied, kept] =
        [done.row_bytes, done.stripe_bytes, done.kept_bytes.saturating_add(done.kept_row_bytes)].map(bytes_text);
    format!("{} rows ({rows}) read, {} stripes ({copied}) copied, {kept} were there already", done.rows, done.stripes)
}

pub(super) async fn back_up(
    agent: &Agent,
    client: &Client,
    repository: &Repository,
    options: PullOptions,
) -> Result<Report<answers::BackupCreated>, Error> {
    let keys = [&agent.settings.key_file].into_iter().chain(&agent.settings.source);
    let options = PullOptions { is_encrypted: Some(plinth_node::compliance::are_encrypted(keys)), ..options };
    let (progress, began) = (watch::Sender::default(), Instant::now());
    let mut pull = std::pin::pin!(pull_with_progress(client, repository, options, &progress));
    loop {
        match tokio::time::timeout(PROGRESS_EVERY, &mut pull).await {
            Ok(pulled) => return Ok(report(&pulled.map_err(pull_error)?, repository.fullness(), began.elapsed())),
            Err(_) => eprintln!("backup: {}", progress_text(&progress.borrow())),
        }
    }
}

/// Returns a line for each unusual thing that a backup has met.
fn notes(done: &Progress) -> String {
    let mut text = String::new();
    if done.kept_row_bytes > 0 {
        text.push_str(&format!(
            "{} of unchanged rows were read from the repository.\n",
            bytes_text(done.kept_row_bytes)
        ));
    }
    if done.unchecked_stripes > 0 {
        let count = done.unchecked_stripes;
        text.push_str(&format!("{count} stripes had neither a key nor a spare fragment to check them by.\n"));
    }
    if let Some(altered) = done.alterations() {
        let count = done.altered_stripes;
        text.push_str(&format!("ALTERED: {altered}. Stripes that were rebuilt from the others: {count}.\n"));
    }
    text
}

fn report(pulled: &Pulled, fullness: Option<Fullness>, took: Duration) -> Report<answers::BackupCreated> {
    let Pulled { manifest, why_full, gap_from, progress: done } = pulled;
    let (contents, seconds) = (&manifest.contents, took.as_secs_f64());
    let earliest = contents.calendar.date_ms(contents.earliest);
    let latest = contents.calendar.date_ms(contents.latest);
    let kind = why_full.as_ref().map_or_else(|| "incremental".into(), |why| format!("full: {why}"));
    let mut text = format!(
        "Backup {} ({kind}) restores {} to {}.\n{} in {seconds:.1} s.\n",
        manifest.id,
        time_text(earliest),
        time_text(latest),
        progress_text(done)
    );
    let [read, written, whole] = [done.read_bytes, done.written_bytes, manifest.bytes].map(bytes_text);
    text.push_str(&format!(
        "Moved {read} from the cluster and {written} into the repository. The backup holds {whole}.\n"
    ));
    text.extend(contents.shards.iter().map(|span| format!("It has only these shards: {span}\n")));
    if let Some(end) = gap_from {
        let from = time_text(contents.calendar.date_ms(*end));
        text.push_str(&format!("No backup in this repository has the times from {from} until this one begins.\n"));
    }
    text.push_str(&notes(done));
    text.extend(fullness.and_then(|fullness| fullness.warning()).map(|warning| format!("{warning}\n")));
    let lost = contents.unreadable.len();
    if lost > 0 {
        text.push_str(&format!("It LACKS {lost} stripes that the cluster has lost: plinth repair queue --below 0\n"));
    }
    let answer = answers::BackupCreated {
        id: manifest.id.to_string(),
        root: plinth_sigv4::hex(&manifest.root),
        full: why_full.is_some(),
        why_full: why_full.as_ref().map(ToString::to_string),
        earliest_ms: earliest,
        latest_ms: latest,
        rows: done.rows,
        row_bytes: done.row_bytes,
        stripes: done.stripes,
        stripe_bytes: done.stripe_bytes,
        kept_bytes: done.kept_bytes,
        lost_stripes: lost,
        kept_row_bytes: done.kept_row_bytes,
        read_bytes: done.read_bytes,
        written_bytes: done.written_bytes,
        bytes: manifest.bytes,
        unchecked_stripes: done.unchecked_stripes,
        altered_stripes: done.altered_stripes,
        altered_on: done.altered_on.map(|disk| disk.to_string()),
        shards: contents.shards.as_ref().map(ToString::to_string),
        repository_used_percent: fullness.map(|fullness| fullness.percent()),
        seconds,
    };
    Report { exit: if lost > 0 { Exit::Partial } else { Exit::Done }, ..Report::done(answer, text) }
}
