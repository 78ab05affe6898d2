//! `plinth backup restore`: restores from a backup into a running cluster, or shows the plan for that, and reports its
//! progress.

pub(super) mod several;

use super::agent::{Agent, repository_error};
use super::answers;
use super::work::WorkFolder;
use clap::{Args, Subcommand};
use plinth_admin::health::requests::bytes_a_second;
use plinth_admin::report::Report;
use plinth_backup::replay::{Keys, Scratch};
use plinth_backup::repository::BackupId;
use plinth_backup::restore::{Forecast, JointOutcome, Progress, Restore, RestoreError, RestoreRequest, Scope, When};
use plinth_client::Client;
use plinth_diagnostics::backup::restores::exact_text;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text};
use plinth_local::quantities::moment;
use plinth_node::clock::wall_clock_ms;
use plinth_node::config::residency::LocationSection;
use plinth_node::config::residency::check_egress;
use plinth_protocol::backup::joint::JointRestore;
use plinth_protocol::bucket::names::is_name_for_new_bucket;
use plinth_protocol::{ClusterId, HybridTime, Role};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How long a restore that replaces the source waits for an answer from it.
const SOURCE_TIME_MAX: Duration = Duration::from_secs(3);
/// Tables that the text names. The JSON has all.
const TABLES_NAMED_MAX: usize = 10;

/// What `plinth backup restore` is told.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(subcommand)]
    what: What,
    /// The profile that `plinth backup grant NAME --restore` has written in the cluster that is written to.
    #[arg(long, global = true, env = "PLINTH_RESTORE_TO", value_name = "PROFILE")]
    to: Option<PathBuf>,
    /// Where that cluster stands, such as VN/hanoi. Required if the settings have allowed_places.
    #[arg(long, global = true, value_name = "PLACE")]
    place: Option<String>,
    /// 2031-05-04T09:30:00Z or "5m ago"; now: the end of the newest backup; before-deletes: before the deletions that followed the last
    /// write [default: now, or before-deletes for what is gone by then].
    #[arg(long, global = true, value_name = "TIME", value_parser = when)]
    at: Option<When>,
    /// Uses only this backup [default: the oldest one that covers the time].
    #[arg(long, global = true, value_name = "ID")]
    backup: Option<BackupId>,
    /// Overwrites the existing bucket or account of this name. Without versioning, all later changes are destroyed.
    #[arg(long, global = true, value_name = "NAME")]
    confirm: Option<String>,
    /// Keeps the existing objects and identities that did not exist at that time.
    #[arg(long, global = true)]
    keep_new: bool,
    /// Only restores the data that existing versions have lost with their disks. Nothing is rolled back, and nothing
    /// needs --confirm.
    #[arg(long, global = true, conflicts_with_all = ["confirm", "keep_new"])]
    only_lost: bool,
    /// Does not read the stripes before the target is touched. Damage to them then stops the restore half-way.
    #[arg(long, global = true)]
    no_read_first: bool,
    /// Restores the rest, although this many versions and access keys can't be restored. Exit 9.
    #[arg(long, global = true, value_name = "COUNT", default_value_t = 0)]
    accept_data_loss: u64,
    /// Ends a restore by several agents without the ranges that are missing, because their repositories are lost. Use it
    /// on an agent that has restored its own range. Exit 9.
    #[arg(long, global = true, conflicts_with = "only_lost")]
    accept_missing: bool,
    /// Also brings back versions that were erased since, by mistake or by an intruder. Their erasures become incomplete.
    #[arg(long, global = true)]
    include_erased: bool,
    /// Most bytes a second that are read from the repository, such as 100MiB.
    #[arg(long, global = true, value_name = "BYTES", value_parser = bytes_a_second)]
    rate: Option<u64>,
    /// Where the rows are replayed. It needs space for the metadata of what is restored [default: the settings' state folder].
    #[arg(long, global = true, value_name = "DIR")]
    work: Option<PathBuf>,
    /// Checks the backup, says what would be restored, and changes nothing.
    #[arg(long, global = true)]
    dry_run: bool,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Restores a bucket with all versions and its configuration, also one that was deleted.
    Bucket {
        /// Its name in the backup.
        name: String,
        #[command(flatten)]
        naming: Naming,
    },
    /// Restores the keys of a bucket that begin with a prefix.
    Prefix {
        /// BUCKET/PREFIX
        #[arg(value_parser = path)]
        path: (String, String),
        #[command(flatten)]
        naming: Naming,
    },
    /// Restores one key with all its versions.
    Object {
        /// BUCKET/KEY
        #[arg(value_parser = path)]
        path: (String, String),
        #[command(flatten)]
        naming: Naming,
    },
    /// Restores an account with its identities, access keys, limits and buckets.
    Account {
        /// Its name.
        name: String,
    },
    /// Restores everything, into a newly created cluster. That cluster replaces the source, which is no longer backed
    /// up.
    Cluster {
        /// Use it if the source stays in service: creates a copy that does not replace the source, replicates nothing
        /// and sends no events.
        #[arg(long)]
        beside: bool,
        /// Replaces the source although it still answers. Its backups end.
        #[arg(long, conflicts_with = "beside")]
        replace_source: bool,
    },
}

#[derive(Debug, Args)]
struct Naming {
    /// Restores into a bucket of this name, beside the existing one. A new bucket is private, and has no active rules.
    #[arg(long = "as", value_name = "NAME", value_parser = bucket_name)]
    new_name: Option<String>,
    /// Gives the bucket to this account. As with --as, a new bucket is private and has no active rules.
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<String>,
}

fn bucket_name(text: &str) -> Result<String, &'static str> {
    is_name_for_new_bucket(text).then(|| text.into()).ok_or("S3 allows no bucket of this name")
}

fn path(text: &str) -> Result<(String, String), &'static str> {
    let (bucket, key) = text.strip_prefix("s3://").unwrap_or(text).split_once('/').ok_or("it is written BUCKET/KEY")?;
    Ok((bucket.into(), key.into()))
}

fn when(text: &str) -> Result<When, String> {
    let milliseconds = match text {
        "now" => return Ok(When::Latest),
        "before-deletes" => return Ok(When::BeforeDeletes),
        _ => moment(text, wall_clock_ms()).map_err(|why| format!("{why}; now and before-deletes are times too"))?,
    };
    // With all of that millisecond: within one, the times of two shards have no order.
    Ok(When::At(HybridTime(HybridTime::from_millis(milliseconds + 1).0 - 1)))
}

impl RestoreArgs {
    fn request(&self) -> RestoreRequest {
        let of_bucket = |name: &String, keys, naming: &Naming| Scope::Bucket {
            name: name.clone(),
            keys,
            new_name: naming.new_name.clone(),
            new_owner: naming.owner.clone(),
        };
        let keys = |prefix: &String, is_exact| Some(Keys { prefix: prefix.clone(), is_exact });
        let scope = match &self.what {
            What::Bucket { name, naming } => of_bucket(name, None, naming),
            What::Prefix { path, naming } => of_bucket(&path.0, keys(&path.1, false), naming),
            What::Object { path, naming } => of_bucket(&path.0, keys(&path.1, true), naming),
            What::Account { name } => Scope::Account(name.clone()),
            What::Cluster { beside, .. } => Scope::Cluster { is_beside: *beside },
        };
        RestoreRequest {
            when: self.at.unwrap_or_default(),
            backup: self.backup,
            confirm: self.confirm.clone(),
            keeps_new: self.keep_new,
            only_lost: self.only_lost,
            includes_erased: self.include_erased,
            reads_first: !self.no_read_first,
            accepted_loss: self.accept_data_loss,
            accepts_missing: self.accept_missing,
            bytes_per_s: self.rate,
            ..RestoreRequest::new(scope)
        }
    }
}

pub(super) fn restore_error(error: RestoreError) -> Error {
    match error {
        RestoreError::Repository(error) => repository_error(error),
        RestoreError::Damaged(text) => Error::new(ErrorCode::NotRestorable, text),
        RestoreError::Failed(failure) => failure.into(),
    }
}

/// Does some work, and prints a line on stderr every few seconds. Ctrl-C ends it.
pub(super) async fn watched<T>(
    work: impl Future<Output = Result<T, RestoreError>>,
    line: impl Fn() -> String,
) -> Result<T, Error> {
    let (mut work, mut interrupt) = (Box::pin(work), Box::pin(tokio::signal::ctrl_c()));
    loop {
        tokio::select! {
            done = &mut work => return done.map_err(restore_error),
            _ = &mut interrupt => return Err(Error::new(ErrorCode::Interrupted, "interrupted")),
            () = tokio::time::sleep(PROGRESS_EVERY) => eprintln!("{}", line()),
        }
    }
}

/// Restores, or says what that would do.
pub async fn run(agent: &Agent, args: &RestoreArgs) -> Result<Report, Error> {
    let start = Start::now();
    let target = connect_target(agent, args).await?;
    let work = WorkFolder::make(args.work.as_ref().unwrap_or(&agent.settings.state))?;
    let part = Part::prepare(agent, args, args.request(), &target, &*work.scratch()).await?;
    if !args.dry_run {
        part.check_consent(args, &target)?;
        part.write().await?;
    }
    let mut report = part.report(args, &target);
    start.add_times(&part.restore, &mut report);
    match (part.progress.joint.get(), &part.restore.forecast.joint) {
        (Some(outcome), _) => report_joint(outcome, &mut report),
        (None, Some(record)) => forecast_joint(record, &mut report),
        (None, None) => {}
    }
    Ok(report.untyped())
}

/// Connects to the cluster that is written to, unless the agent's data may not go there.
async fn connect_target(agent: &Agent, args: &RestoreArgs) -> Result<Client, Error> {
    let advice =
        "name the cluster to write to: --to DIR/profile.toml, from plinth backup grant NAME --restore --out DIR";
    let profile = args.to.as_ref().ok_or_else(|| Error::new(ErrorCode::CommandLine, advice))?;
    check_place(agent, args)?;
    crate::grants::connect(profile, Role::Restore).await
}

fn check_place(agent: &Agent, args: &RestoreArgs) -> Result<(), Error> {
    let rule = LocationSection { allowed_places: agent.settings.allowed_places.clone(), ..LocationSection::default() };
    let refuse = |why| Error::new(ErrorCode::Denied, format!("the target is refused: {why}; see --place"));
    rule.judge(args.place.as_deref()).map_err(refuse)
}

/// When the command began.
struct Start {
    instant: Instant,
    wall_ms: u64,
}

impl Start {
    fn now() -> Start {
        Start { instant: Instant::now(), wall_ms: wall_clock_ms() }
    }

    fn add_times(&self, restore: &Restore, report: &mut Report<answers::Restore>) {
        let rpo_s = self.wall_ms.saturating_sub(restore.date().millis()) as f64 / 1000.0;
        let rto_s = self.instant.elapsed().as_millis() as f64 / 1000.0;
        report.answer.rpo_seconds = rpo_s;
        if !report.answer.dry_run {
            report.answer.rto_seconds = Some(rto_s);
            report.text +=
                &format!("RPO {rpo_s:.1} s (from that time to the start of this command)   RTO {rto_s:.1} s\n");
        }
    }
}

/// What one agent's repository contributes to a restore.
struct Part {
    restore: Restore,
    progress: Arc<Progress>,
}

impl Part {
    /// Plans it, and checks the backup. Nothing is changed.
    async fn prepare(
        agent: &Agent,
        args: &RestoreArgs,
        request: RestoreRequest,
        target: &Client,
        scratch: &Scratch,
    ) -> Result<Part, Error> {
        let repository = agent.repository().await?;
        let progress = Arc::<Progress>::default();
        let prepare = Restore::prepare(&repository, target, scratch, request, progress.clone());
        let prepare = async { Ok(tokio::join!(prepare, answering_source(agent, args))) };
        let line = || format!("checking the backup: {} versions", progress.checked.get());
        let (restore, answering) = watched(prepare, line).await?;
        let restore = restore.map_err(restore_error)?;
        if let Some(source) = &restore.backup.contents.location {
            let cluster = format!("the cluster {}", target.map().name);
            let advice = "A cluster states its place with location.place in the settings of its nodes";
            check_egress(source, &cluster, target.location().await?.place.as_deref())
                .map_err(|error| Error::new(error.code, format!("{}. {advice}", error.text)))?;
        }
        check_source_is_gone(&restore, answering)?;
        Ok(Part { restore, progress })
    }

    fn check_consent(&self, args: &RestoreArgs, target: &Client) -> Result<(), Error> {
        check_time_is_meant(args, &self.restore, target.map().cluster)?;
        self.restore.check_consent().map_err(restore_error)
    }

    async fn write(&self) -> Result<(), Error> {
        let Part { restore, progress } = self;
        let line = || {
            let (done, all, bytes) = (progress.done.get(), restore.forecast.versions, bytes_text(progress.bytes.get()));
            match progress.searched.get() {
                searched if searched > done => {
                    format!("looking for lost data: {searched} of {all} versions, {bytes} written")
                }
                _ => format!("restoring to {}: {done} of {all} versions, {bytes} written", exact_text(restore.date())),
            }
        };
        let resume =
            |error: Error| Error::new(error.code, format!("{}. The same command resumes the restore", error.text));
        watched(restore.run(), line).await.map_err(resume)
    }

    fn report(&self, args: &RestoreArgs, target: &Client) -> Report<answers::Restore> {
        report(&self.restore, &target.map().name, args.only_lost, (!args.dry_run).then_some(&*self.progress))
    }
}

/// Returns the agent's source if it answers, and the restore would replace it without the operator saying so.
async fn answering_source(agent: &Agent, args: &RestoreArgs) -> Option<ClusterId> {
    if args.only_lost || !matches!(args.what, What::Cluster { beside: false, replace_source: false }) {
        return None;
    }
    let client = tokio::time::timeout(SOURCE_TIME_MAX, super::create::connect(agent)).await.ok()?.ok()?;
    Some(client.map().cluster)
}

/// Refuses to begin what is probably a rehearsal, because it would end the backups of a cluster that is in service.
fn check_source_is_gone(restore: &Restore, answering: Option<ClusterId>) -> Result<(), Error> {
    let contents = &restore.backup.contents;
    if restore.forecast.resumes || answering != Some(contents.cluster) {
        return Ok(());
    }
    let text = format!(
        "the cluster {} still answers, and this restore would end its backups. For a rehearsal, add --beside. To replace \
         it, add --replace-source",
        contents.cluster_name.escape_debug()
    );
    Err(Error::new(ErrorCode::Conflict, text))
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
fn forecast_joint(record: &JointRestore, report: &mut Report<answers::Restore>) {
    report.text += &match record.missing_text() {
        Some(missing) => format!("This is one part of a joint restore, which needs {missing}.\n"),
        None => "All ranges of the joint restore are restored. This command would finish it.\n".into(),
    };
    report.answer.joint = Some(joint_answer(record));
}

/// Adds the state of the whole joint restore. The exit code is 0 only if that is complete, and has left nothing out.
fn report_joint(outcome: &JointOutcome, report: &mut Report<answers::Restore>) {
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

/// Refuses to write the end of the newest backup over a bucket of its own cluster unless `--at` says so: the backup may well
/// have the damage that the operator wants to undo.
fn check_time_is_meant(args: &RestoreArgs, restore: &Restore, target: ClusterId) -> Result<(), Error> {
    let (Forecast { over, resumes, notes, .. }, contents) = (&restore.forecast, &restore.backup.contents);
    let is_said = args.at.is_some() || args.backup.is_some() || *resumes || restore.at != contents.latest;
    let Some(name) = over.as_ref().filter(|_| !is_said && contents.cluster == target) else { return Ok(()) };
    let notes: String = notes.iter().map(|note| format!("\nnote: {note}")).collect();
    let text = format!(
        "{name} exists: say to which time it goes back, by --at TIME, --at before-deletes or --at now ({}). Restore over it with \
         --confirm {name}, or beside it with --as NAME{notes}",
        exact_text(restore.date())
    );
    Err(Error::new(ErrorCode::Conflict, text))
}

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
fn report(restore: &Restore, target: &str, only_lost: bool, progress: Option<&Progress>) -> Report<answers::Restore> {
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
    match (progress, over) {
        (Some(Progress { written, removed, .. }), _) => {
            (answer.written, answer.removed) = (Some(written.get()), Some(removed.get()));
            let (written, removed) = (count_text(written.get(), "version"), count_text(removed.get(), "newer object"));
            text += &format!("{written} written, {removed} deleted or marked.\n");
        }
        (None, Some(name)) => {
            text += &format!("It overwrites existing data, and needs --confirm {name}. ");
            text += "Objects that were added since are deleted or marked, unless --keep-new is given.\n";
        }
        (None, None) => {}
    }
    answer.notes.extend(progress.and_then(|progress| progress.unrecorded.get()).map(|why| {
        format!("the repository has not recorded that {target} replaces {source}, and still takes its backups: {why}")
    }));
    text.extend(answer.notes.iter().map(|note| format!("note: {note}\n")));
    text.extend((!not_restored.is_empty()).then(|| format!("Not restored: {}.\n", not_restored.join("; "))));
    text.extend((*lost > 0).then(|| format!("LOST: {lost}, among them:\n  {}\n", lost_names.join("\n  "))));
    let unrepaired = progress.map_or(0, |progress| report_repairs(progress, &mut answer, &mut text));
    let in_doubt = report_tables(&restore.forecast, progress, &mut answer, &mut text);
    let exit = match (*lost + unrepaired + in_doubt, progress) {
        (0, Some(_)) if left_out > 0 || answer.time_in_doubt => Exit::Partial,
        (0, _) => Exit::Done,
        (_, Some(_)) => Exit::Partial,
        (_, None) => Exit::Problem,
    };
    Report { exit, ..Report::done(answer, text) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_that_is_printed_is_read_as_all_of_its_millisecond() {
        let time = HybridTime(HybridTime::from_millis(1_935_653_400_007).0 | 0xffff);
        assert_eq!(exact_text(time), "2031-05-04T09:30:00.007Z");
        assert_eq!(when("2031-05-04T16:30:00.007+07:00"), Ok(When::At(time)));
        assert!(when("2031-05-04 09:30").is_err() && when("1969-01-01T00:00:00Z").is_err());
    }
}
