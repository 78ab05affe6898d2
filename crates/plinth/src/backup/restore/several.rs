//! `plinth backup restore cluster` with the settings of several agents: one process runs all parts of a joint restore.
//!
//! It checks every repository before it writes from any, and ends with one verdict.

use super::{Part, RestoreArgs, Start, What, check_place, connect_target, report_joint};
use crate::backup::agent::{Agent, repository_error};
use crate::backup::answers;
use crate::backup::work::WorkFolder;
use plinth_admin::report::Report;
use plinth_backup::coverage::{Window, latest_common_ms, shards_at, windows};
use plinth_backup::restore::{RestoreRequest, When};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_protocol::HybridTime;
use plinth_protocol::backup::span::ShardSpan;
use plinth_remote::date_text;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// An agent, and the times that its repository restores.
struct Member<'a> {
    file: &'a Path,
    agent: &'a Agent,
    windows: Vec<Window>,
}

fn in_file(file: &Path) -> impl Fn(Error) -> Error {
    move |error| Error::new(error.code, format!("{}: {}", file.display(), error.text))
}

fn check_options(args: &RestoreArgs) -> Result<(), Error> {
    let is_for_one = args.only_lost || args.accept_missing || args.accept_data_loss > 0 || args.backup.is_some();
    if is_for_one || !matches!(args.what, What::Cluster { .. }) || args.at == Some(When::BeforeDeletes) {
        let text = "several --settings restore a whole cluster. For a bucket or an account, and for --only-lost, --backup, \
                    --accept-missing and --accept-data-loss, run the command with each agent's settings in turn";
        return Err(Error::new(ErrorCode::CommandLine, text));
    }
    Ok(())
}

/// Reads what each repository has. The agent whose backups end last comes last: it knows all erasures, and so can finish.
async fn members_of(agents: &[(PathBuf, Agent)]) -> Result<Vec<Member<'_>>, Error> {
    let mut members = Vec::new();
    let mut clusters = BTreeSet::new();
    for (file, agent) in agents {
        let read = async {
            let repository = agent.repository().await?;
            clusters.extend(repository.state().await.map_err(repository_error)?.cluster);
            windows(&repository).await.map_err(repository_error)
        };
        members.push(Member { file, agent, windows: read.await.map_err(in_file(file))? });
    }
    if clusters.len() > 1 {
        return Err(Error::new(ErrorCode::Conflict, "these repositories are of different clusters"));
    }
    members.sort_by_key(|member| member.windows.iter().map(|window| window.to_ms).max());
    Ok(members)
}

/// Returns the time that is restored, in milliseconds. The repositories have all shards at it.
fn common_time(members: &[Member], asked: Option<When>) -> Result<u64, Error> {
    let all = Vec::from_iter(members.iter().map(|member| member.windows.clone()));
    let latest_ms = latest_common_ms(&all);
    let advice = match latest_ms {
        Some(ms) => format!("The latest time with all shards: --at {}", date_text(ms)),
        None => "See plinth backup coverage, with the same --settings".into(),
    };
    let refuse = |text: String| Err(Error::new(ErrorCode::NoBackup, format!("{text}. {advice}")));
    let names = |gaps: Vec<ShardSpan>| Vec::from_iter(gaps.iter().map(ToString::to_string)).join(", ");
    if let Some(When::At(time)) = asked {
        let gaps = ShardSpan::WHOLE.gaps(all.iter().filter_map(|windows| shards_at(windows, time.millis())));
        return match gaps.is_empty() {
            true => Ok(time.millis()),
            false => refuse(format!("at that time, these repositories lack the shards {}", names(gaps))),
        };
    }
    // Without an agent, the latest common time would be an old one from before a handover.
    let gaps = ShardSpan::WHOLE.gaps(all.iter().filter_map(|windows| windows.last()).map(|window| &window.shards));
    match latest_ms {
        _ if !gaps.is_empty() => {
            refuse(format!("the newest backups lack the shards {}: name every agent", names(gaps)))
        }
        Some(ms) => Ok(ms),
        None => refuse("these repositories have no time in common".into()),
    }
}

/// Adds the counts and findings of one part to those of the others.
fn add(sum: &mut Report<answers::Restore>, part: Report<answers::Restore>) {
    let total = |one: Option<u64>, other: Option<u64>| one.zip(other).map(|(one, other)| one + other);
    let unite = |all: &mut Vec<String>, more: Vec<String>| {
        *all = Vec::from_iter(BTreeSet::from_iter(all.drain(..).chain(more)));
    };
    let answer = &mut sum.answer;
    answer.versions += part.answer.versions;
    answer.bytes += part.answer.bytes;
    answer.lost += part.answer.lost;
    answer.erased += part.answer.erased;
    answer.written = total(answer.written, part.answer.written);
    answer.removed = total(answer.removed, part.answer.removed);
    unite(&mut answer.lost_names, part.answer.lost_names);
    unite(&mut answer.notes, part.answer.notes);
    unite(&mut answer.tables, part.answer.tables);
    unite(&mut answer.tables_in_doubt, part.answer.tables_in_doubt);
    answer.shards = None;
    sum.text += &part.text;
    if sum.exit == Exit::Done {
        sum.exit = part.exit;
    }
}

/// Restores a cluster from the repositories of several agents, or says what that would do.
pub async fn run(agents: &[(PathBuf, Agent)], args: &RestoreArgs) -> Result<Report, Error> {
    let start = Start::now();
    check_options(args)?;
    agents.iter().try_for_each(|(file, agent)| check_place(agent, args).map_err(in_file(file)))?;
    let mut members = members_of(agents).await?;
    let time_ms = common_time(&members, args.at)?;
    members.retain(|member| shards_at(&member.windows, time_ms).is_some());
    // During a handover one agent may have all shards, and then restores alone.
    let has_all = |member: &Member| shards_at(&member.windows, time_ms).is_some_and(ShardSpan::is_whole);
    if let Some(position) = members.iter().rposition(has_all) {
        members = vec![members.swap_remove(position)];
    }
    let first = members[0].agent;
    let target = connect_target(first, args).await?;
    let work = WorkFolder::make(args.work.as_ref().unwrap_or(&first.settings.state))?;
    let scratch = work.scratch();
    let when = When::At(HybridTime(HybridTime::from_millis(time_ms + 1).0 - 1));
    let request = RestoreRequest { when, ..args.request() };

    let mut parts = Vec::new();
    for member in &members {
        let checked = async {
            let part = Part::prepare(member.agent, args, request.clone(), &target, &*scratch).await?;
            part.check_consent(args, &target).map(|()| part)
        };
        parts.push(checked.await.map_err(in_file(member.file))?);
    }
    let mut used = parts.len();
    for (position, part) in parts.iter().enumerate().filter(|_| !args.dry_run) {
        part.write().await.map_err(in_file(members[position].file))?;
        // Ranges may overlap, and an earlier run may have restored some.
        if part.progress.joint.get().is_none_or(|outcome| outcome.has_ended) {
            used = position + 1;
            break;
        }
    }

    let mut report = parts[0].report(args, &target);
    parts[1..used].iter().for_each(|part| add(&mut report, part.report(args, &target)));
    let last = &parts[used - 1];
    start.add_times(&last.restore, &mut report);
    if let Some(outcome) = last.progress.joint.get() {
        report_joint(outcome, &mut report);
    }
    Ok(report.untyped())
}
