//! `plinth backup restore`: restores from a backup into a running cluster, or shows the plan for that, and reports its
//! progress.

mod reports;
pub(super) mod several;

use super::agent::{Agent, repository_error};
use super::answers;
use super::work::WorkFolder;
use clap::{Args, Subcommand};
use plinth_admin::health::requests::bytes_a_second;
use plinth_admin::report::Report;
use plinth_backup::replay::Keys;
use plinth_backup::repository::BackupId;
use plinth_backup::restore::{Forecast, Progress, Restore, RestoreError, RestoreRequest, Scope, When};
use plinth_client::Client;
use plinth_diagnostics::backup::restores::exact_text;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::bytes_text;
use plinth_local::quantities::moment;
use plinth_node::clock::wall_clock_ms;
use plinth_node::config::residency::LocationSection;
use plinth_node::config::residency::check_egress;
use plinth_protocol::bucket::names::is_name_for_new_bucket;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, State};
use plinth_protocol::{ClusterId, Role};
use reports::{forecast_joint, report, report_joint};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// How long a restore that replaces the source waits for an answer from it.
const SOURCE_TIME_MAX: Duration = Duration::from_secs(3);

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
    /// with the --settings of the others, or on an agent that has restored its own range. Exit 9.
    #[arg(long, global = true, conflicts_with = "only_lost")]
    accept_missing: bool,
    /// With several --settings that have no time in common: restores each range of shards to the last time that its
    /// repository has, up to --at. What spans ranges, such as a table, may not fit together. Exit 9.
    #[arg(long, global = true, conflicts_with = "only_lost")]
    mix_times: bool,
    /// Repeats a restore by several agents that has been completed, and so undoes what clients have changed since.
    #[arg(long, global = true)]
    again: bool,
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
    Ok(When::at_ms(milliseconds))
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
            is_again: self.again,
            is_dry_run: self.dry_run,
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
    if args.mix_times {
        return Err(Error::new(ErrorCode::CommandLine, "--mix-times needs the --settings of several agents"));
    }
    let target = connect_target(agent, args).await?;
    let work = WorkFolder::make(args.work.as_ref().unwrap_or(&agent.settings.state))?;
    let repository = agent.repository().await?;
    let progress = Arc::<Progress>::default();
    let scratch = work.scratch();
    let prepare = Restore::prepare(&repository, &target, &*scratch, args.request(), progress.clone());
    let prepare = async { Ok(tokio::join!(prepare, answering_source(agent, args))) };
    let (restore, answering) = watched(prepare, || checking_text(&[&progress])).await.map_err(unbegun)?;
    let restore = restore.map_err(restore_error)?;
    or_withdraw(&restore, check_target(&restore, &target, answering).await).await?;
    or_withdraw(&restore, check_named_time(args, &restore, &target).await).await?;
    let consent =
        check_time_is_meant(args, &restore, restore.at == restore.backup.contents.latest, target.map().cluster)
            .and_then(|()| restore.check_consent().map_err(restore_error))
            .and_then(|()| check_room(&target.map(), restore.forecast.new_stripe_bytes));
    if !args.dry_run {
        or_withdraw(&restore, consent.clone()).await?;
        announce_dropped(restore.forecast.dropped);
        watched(restore.run(), || writing_text(&[(&restore, &progress)])).await.map_err(resumable)?;
    }
    let mut report = report(&restore, &target.map().name, args.only_lost, (!args.dry_run).then_some(&*progress));
    start.add_times(&restore, &mut report);
    match (progress.joint.get(), &restore.forecast.joint) {
        (Some(outcome), _) => report_joint(outcome, &restore.keys_in(&outcome.record.missing()), &mut report),
        (None, Some(record)) => {
            forecast_joint(record, &mut report);
            forecast_shared_room(&target.map(), restore.forecast.new_stripe_bytes, &mut report);
        }
        (None, None) => {}
    }
    // Without --confirm, a dry run is how an operator learns that it is needed.
    if args.confirm.is_some() || restore.forecast.over.is_none() {
        forecast_refusal(consent, &mut report);
    }
    Ok(report.untyped())
}

/// Passes on the outcome of a check. A refusal leaves nothing of the restore in the target.
async fn or_withdraw(restore: &Restore, checked: Result<(), Error>) -> Result<(), Error> {
    if checked.is_err() {
        restore.withdraw().await;
    }
    checked
}

/// Returns how many bytes of objects the target can still take, if all its disks have reported their size.
fn room_of(map: &ClusterMap) -> Option<u64> {
    let disks = || map.disks.iter().filter(|disk| ![State::Failed, State::Retired].contains(&disk.state));
    let of_disk = |disk: &DiskRecord| {
        let code = map.striping(disk.pool).code;
        disk.write_stop().saturating_sub(disk.used_bytes.unwrap_or(0)) / u64::from(code.k + code.m) * u64::from(code.k)
    };
    disks().all(|disk| disk.size_bytes > 0).then(|| disks().map(of_disk).fold(0, u64::saturating_add))
}

/// Says that one agent's dry run has not checked whether all ranges fit.
fn forecast_shared_room(map: &ClusterMap, needed_bytes: u64, report: &mut Report<answers::Restore>) {
    let Some(room_bytes) = room_of(map).filter(|_| needed_bytes > 0) else { return };
    let [needed, room] = [needed_bytes, room_bytes].map(bytes_text);
    let text = format!(
        "this range needs at least {needed} of the {room} that {} has room for. The other ranges are NOT COUNTED: add up \
         what all agents need, or give one dry run the --settings of all",
        map.name
    );
    report.text += &format!("note: {text}\n");
    report.answer.notes.push(text);
}

/// Refuses a restore that would fill the target, which would stop its clients' writes too.
fn check_room(map: &ClusterMap, needed_bytes: u64) -> Result<(), Error> {
    let Some(room_bytes) = room_of(map).filter(|room_bytes| needed_bytes > *room_bytes) else { return Ok(()) };
    let [needed, room] = [needed_bytes, room_bytes].map(bytes_text);
    let text = format!("the restore needs at least {needed}, and {} has room for {room}: add disks first", map.name);
    Err(Error::new(ErrorCode::Conflict, text))
}

/// Has a dry run fail if the real run would be refused.
fn forecast_refusal(consent: Result<(), Error>, report: &mut Report<answers::Restore>) {
    let Err(refusal) = consent else { return };
    report.text += &format!("The real run would be REFUSED: {}\n", refusal.text.lines().next().unwrap_or_default());
    if report.exit == Exit::Done {
        report.exit = refusal.exit();
    }
    report.answer.refusal = Some(refusal.text);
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

/// Refuses a target to which the source's data may not go, or that would replace a source which answers.
async fn check_target(restore: &Restore, target: &Client, answering: Option<ClusterId>) -> Result<(), Error> {
    if let Some(source) = &restore.backup.contents.location {
        let cluster = format!("the cluster {}", target.map().name);
        let advice = "A cluster states its place with location.place in the settings of its nodes";
        check_egress(source, &cluster, target.location().await?.place.as_deref())
            .map_err(|error| Error::new(error.code, format!("{}. {advice}", error.text)))?;
    }
    check_source_is_gone(restore, answering)
}

/// Refuses a time in `--at` that means another state to the backups than to the operator, because the source's time has jumped.
async fn check_named_time(args: &RestoreArgs, restore: &Restore, target: &Client) -> Result<(), Error> {
    let is_source = restore.backup.contents.cluster == target.map().cluster;
    let (Some(When::At(date)), true) = (args.at, is_source) else { return Ok(()) };
    if let Some(warning) = target.check_named_date(date).await? {
        eprintln!("WARNING: {warning}.");
    }
    let corrected = &target.map().calendar;
    if corrected.includes(&restore.calendar) && corrected.stamp(date) != restore.calendar.stamp(date) {
        let text = "the cluster's time has been corrected since the last backup, so this time would give an earlier state than it \
                    means. Run plinth backup create first";
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    Ok(())
}

fn checking_text(parts: &[&Arc<Progress>]) -> String {
    format!("checking the backup: {} versions", parts.iter().map(|part| part.checked.get()).sum::<u64>())
}

fn writing_text(parts: &[(&Restore, &Arc<Progress>)]) -> String {
    let sum = |count: fn(&Progress) -> u64| parts.iter().map(|(_, progress)| count(progress)).sum::<u64>();
    let all: u64 = parts.iter().map(|(restore, _)| restore.forecast.versions).sum();
    let done = sum(|progress| progress.done.get());
    let bytes = bytes_text(sum(|progress| progress.bytes.get()));
    let date = parts.last().map(|(restore, _)| exact_text(restore.date())).unwrap_or_default();
    match sum(|progress| progress.searched.get()) {
        searched if searched > done => format!("looking for lost data: {searched} of {all} versions, {bytes} written"),
        _ => format!("restoring to {date}: {done} of {all} versions, {bytes} written"),
    }
}

/// Says what a restore leaves out while the operator can still interrupt it.
fn announce_dropped(dropped: u64) {
    if dropped > 0 {
        eprintln!(
            "{dropped} old versions and delete markers are left out, because an existing bucket has no versioning"
        );
    }
}

fn unbegun(error: Error) -> Error {
    Error::new(error.code, format!("{}. Nothing has been restored yet: repeat the command", error.text))
}

fn resumable(error: Error) -> Error {
    Error::new(error.code, format!("{}. The same command resumes the restore", error.text))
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

/// Refuses to write the end of the newest backup over a bucket of its own cluster unless `--at` says so: the backup may well
/// have the damage that the operator wants to undo.
fn check_time_is_meant(args: &RestoreArgs, restore: &Restore, is_latest: bool, target: ClusterId) -> Result<(), Error> {
    let (Forecast { over, resumes, notes, .. }, contents) = (&restore.forecast, &restore.backup.contents);
    let is_said = args.at.is_some() || args.backup.is_some() || *resumes || !is_latest;
    let Some(name) = over.as_ref().filter(|_| !is_said && contents.cluster == target) else { return Ok(()) };
    let notes: String = notes.iter().map(|note| format!("\nnote: {note}")).collect();
    let text = format!(
        "{name} exists: say to which time it goes back, by --at TIME, --at before-deletes or --at now ({}). Restore over it with \
         --confirm {name}, or beside it with --as NAME{notes}",
        exact_text(restore.date())
    );
    Err(Error::new(ErrorCode::Conflict, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::HybridTime;

    #[test]
    fn a_time_that_is_printed_is_read_as_all_of_its_millisecond() {
        let time = HybridTime(HybridTime::from_millis(1_935_653_400_007).0 | 0xffff);
        assert_eq!(exact_text(time), "2031-05-04T09:30:00.007Z");
        assert_eq!(when("2031-05-04T16:30:00.007+07:00"), Ok(When::At(time)));
        assert!(when("2031-05-04 09:30").is_err() && when("1969-01-01T00:00:00Z").is_err());
    }
}
