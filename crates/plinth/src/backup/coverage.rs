//! `plinth backup coverage`: says which shards a repository can restore at which times, and finds the latest time that
//! several repositories can restore together. It does not need the cluster.

use super::agent::{Agent, AgentArgs, repository_error};
use super::answers::{BackupCoverage, CoveredRepository, CoveredWindow};
use clap::Args;
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_backup::coverage::{Window, latest_common_ms, windows};
use plinth_backup::repository::from_hex;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::wire::Wire;
use plinth_remote::{date_text, parse_date};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// What `plinth backup coverage` is told.
#[derive(Debug, Args)]
pub struct CoverageArgs {
    /// Files with this command's JSON output, one from each agent [default: describes this agent's repository].
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// Describes the agent's own repository, or compares the descriptions in some files.
pub async fn run(named: &AgentArgs, args: &CoverageArgs, environment: &[(String, String)]) -> Result<Report, Error> {
    let mut repositories = Vec::new();
    let has_several = named.settings.len() > 1;
    if has_several {
        for (file, agent) in Agent::load_each(named, environment)? {
            repositories.push(CoveredRepository { repository: file.display().to_string(), ..describe(&agent).await? });
        }
    } else if args.files.is_empty() {
        repositories.push(describe(&Agent::load(named, environment)?).await?);
    }
    for file in &args.files {
        // Most agents have the default name for their repository, so the file tells them apart.
        let named = |it: CoveredRepository| CoveredRepository { repository: file.display().to_string(), ..it };
        repositories.extend(read(file)?.into_iter().map(named));
    }
    compare(repositories, args.files.is_empty() && !has_several)
}

async fn describe(agent: &Agent) -> Result<CoveredRepository, Error> {
    let repository = agent.repository().await?;
    let none = || Error::new(ErrorCode::NoBackup, "the repository has no backup yet");
    let newest = repository.latest().await.map_err(repository_error)?.ok_or_else(none)?.contents;
    let described = |window: &Window| CoveredWindow {
        shards: window.shards.to_string(),
        from: date_text(window.from_ms),
        to: date_text(window.to_ms),
        bounds: plinth_sigv4::hex(&window.shards.to_wire()),
    };
    Ok(CoveredRepository {
        repository: agent.section.name.clone(),
        cluster: newest.cluster.to_string(),
        cluster_name: newest.cluster_name,
        agents: newest.agents.iter().map(|it| format!("{} with {}", it.name.escape_debug(), it.shards)).collect(),
        windows: windows(&repository).await.map_err(repository_error)?.iter().map(described).collect(),
    })
}

fn read(file: &Path) -> Result<Vec<CoveredRepository>, Error> {
    let text = plinth_local::files::read_text(file).map_err(|error| file_error(file, error))?;
    let answer = serde_json::from_str::<BackupCoverage>(&text).ok();
    let repositories = answer.map(|it| it.repositories).filter(|all| all.iter().all(|it| parsed(it).is_some()));
    repositories.ok_or_else(|| {
        let text = format!("{} is not the output of plinth backup coverage --output json", file.display());
        Error::new(ErrorCode::CommandLine, text)
    })
}

fn parsed(repository: &CoveredRepository) -> Option<Vec<Window>> {
    let parse = |window: &CoveredWindow| {
        let byte = |at: usize| from_hex::<1>(window.bounds.get(at..at + 2)?).map(|[byte]| byte);
        let bytes: Vec<u8> = (0..window.bounds.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        let shards = ShardSpan::decode(&bytes).ok()?;
        Some(Window { shards, from_ms: parse_date(&window.from)?, to_ms: parse_date(&window.to)? })
    };
    repository.windows.iter().map(parse).collect()
}

fn compare(repositories: Vec<CoveredRepository>, is_own: bool) -> Result<Report, Error> {
    if BTreeSet::from_iter(repositories.iter().map(|it| &it.cluster)).len() > 1 {
        let named = BTreeSet::from_iter(repositories.iter().map(|it| format!("{} ({})", it.cluster_name, it.cluster)));
        let text = format!("these repositories are of different clusters: {}", Vec::from_iter(named).join(", "));
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let all = Vec::from_iter(repositories.iter().filter_map(parsed));
    let latest = latest_common_ms(&all).map(date_text);
    let newest_ranges = all.iter().filter_map(|windows| windows.last()).map(|window| &window.shards);
    let missing = Vec::from_iter(ShardSpan::WHOLE.gaps(newest_ranges).iter().map(ToString::to_string));

    let mut rows = Vec::new();
    for repository in &repositories {
        for CoveredWindow { shards, from, to, .. } in &repository.windows {
            rows.push(vec![repository.repository.clone(), shards.clone(), from.clone(), to.clone()]);
        }
    }
    let mut text = table(&["REPOSITORY", "SHARDS", "RESTORES FROM", "TO"], &rows) + "\n";
    if !missing.is_empty() {
        let agents = Vec::from_iter(BTreeSet::from_iter(repositories.iter().flat_map(|it| it.agents.clone())));
        text += &format!("The newest backups here lack these shards: {}\n", missing.join(", "));
        text += &format!("The cluster's agents were: {}\n", agents.join(", "));
        text += "On each agent, run: plinth backup coverage --output json > NAME.json\n";
        text += "Then compare the files, on any machine: plinth backup coverage *.json\n";
    }
    match &latest {
        Some(time) => text += &format!("The latest time with all shards: --at {time}\n"),
        None if is_own => {}
        None => text += "There is no time at which these repositories have all shards.\n",
    }
    // One agent's repository is expected to lack shards. Files that are compared are expected to have them all.
    let exit = if is_own || latest.is_some() && missing.is_empty() { Exit::Done } else { Exit::Problem };
    Ok(Report { exit, ..Report::of(BackupCoverage { latest, missing, repositories }, text) })
}
