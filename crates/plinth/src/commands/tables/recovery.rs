//! `plinth table recover`, and the check of tables before `plinth bucket recover`.
//!
//! A recovery gives each key the version that it had at a time, if that still exists. So the versions tell beforehand what a table
//! will be.

use super::check::check;
use super::inspection::{Inspected, of_one_table, require_same_table};
use super::listing::{Files, Version, foreign_object};
use super::warehouse::{S3Options, Warehouse};
use crate::answers::TableState;
use crate::commands::invocation::{Invocation, Run};
use plinth_admin::bucket::moment_of;
use plinth_admin::bucket::requests::{RecoverBucket, milliseconds};
use plinth_admin::operations::AnyOperation;
use plinth_admin::operator::Operator;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{count_text, shell_word};
use plinth_protocol::HybridTime;
use plinth_remote::date_text;
use plinth_tables::{Entry, INDEX_KEY, Index, Name};

/// How the keys of a table's metadata end.
const METADATA_ENDINGS: [&str; 5] = [".metadata.json", ".avro", ".stats", ".puffin", "version-hint.text"];
/// Later than every version.
const NOW: HybridTime = HybridTime(u64::MAX);

/// Returns the objects that a recovery of the keys with a prefix to a time leaves.
fn files_after(versions: &[Version], prefix: &str, at: HybridTime) -> Files {
    let recovered = |of_key: &[Version]| {
        let at = if of_key[0].key.starts_with(prefix) { at } else { NOW };
        let then = of_key.iter().find(|version| version.time <= at)?;
        // A key keeps what it has, if its version of that time is erased.
        let left = if then.is_erased && then.stored.is_some() { &of_key[0] } else { then };
        Some((left.key.clone(), left.stored.clone()?))
    };
    versions.chunk_by(|one, next| one.key == next.key).filter_map(recovered).collect()
}

async fn inspect(warehouse: &Warehouse, entry: &Entry, files: Files) -> Result<Inspected, Error> {
    let head = warehouse.head(entry.kind, &entry.location, Some(&files)).await?;
    require_same_table(entry, &head)?;
    warehouse.inspect(&entry.location, head, files).await
}

/// Checks that a table can be read from some files. Returns how many files it has outside its location, which are not checked.
async fn verify(warehouse: &Warehouse, entry: &Entry, files: Files) -> Result<Result<u64, Error>, Error> {
    if !files.contains_key(&entry.location.pointer_key()) {
        let text = "no version of its pointer from that time exists: it is younger, or its old versions were not kept";
        return Ok(Err(Error::new(ErrorCode::NotFound, text)));
    }
    let checked = async {
        let inspected = inspect(warehouse, entry, files).await?;
        inspected.require_whole(&entry.location).map(|()| inspected.references.outside())
    };
    match of_one_table(checked.await)? {
        Err(error) if error.code == ErrorCode::Denied => Err(error),
        verdict => Ok(verdict),
    }
}

fn warn_of_outside_files(name: &Name, count: u64) {
    let files = count_text(count, "file");
    eprintln!(
        "WARNING: the table {name} names {files} outside its location. Those are not checked, and may be gone or hidden."
    );
}

/// Fails if a recovery of a location would change an object that is not the table's.
async fn require_only_the_table(warehouse: &Warehouse, entry: &Entry, now: &Files, then: &Files) -> Result<(), Error> {
    let prefix = entry.location.prefix();
    if entry.has_own_folder() && foreign_object(now, &prefix).is_none() {
        return Ok(());
    }
    let mut states = Vec::new();
    for files in [now, then] {
        states.extend(of_one_table(inspect(warehouse, entry, files.clone()).await)?.ok().map(|it| it.references));
    }
    let is_metadata = |key: &str| {
        key[prefix.len()..].starts_with("metadata/") && METADATA_ENDINGS.iter().any(|ending| key.ends_with(ending))
    };
    let is_other = |key: &&String| !is_metadata(key) && !states.iter().any(|references| references.uses(key));
    let changed = now.keys().chain(then.keys()).filter(is_other).find(|key| now.get(*key) != then.get(*key));
    let Some(key) = changed else { return Ok(()) };
    let text = format!(
        "its location may hold other data, and {key:?} would go back too. Nothing was changed. To accept that, run plinth bucket \
         recover with --prefix {}",
        shell_word(&prefix)
    );
    Err(Error::new(ErrorCode::Conflict, text))
}

/// Fails if another table uses one of the keys that a table's recovery would hide.
async fn require_unborrowed(
    warehouse: &Warehouse,
    index: &Index,
    name: &Name,
    hidden: &[&String],
) -> Result<(), Error> {
    let borrowers = warehouse.borrowers(index).await?;
    borrowers.warn_of_unreadable(Some(name));
    for key in hidden {
        if let Some(other) = borrowers.of(key, Some(name)) {
            let text = format!(
                "the recovery would hide {key:?}, and the table {other} uses a file with that name. Nothing was changed. To accept \
                 that, run plinth bucket recover with the table's location as --prefix"
            );
            return Err(Error::new(ErrorCode::Conflict, text));
        }
    }
    Ok(())
}

/// Returns the first commit after a time to which a table can go back.
///
/// Expiry and erasure take the files of early commits, and the newest may be the damage that is to be undone. So the search goes
/// forward in growing steps, and then halves the last one.
async fn earliest_whole(
    warehouse: &Warehouse,
    entry: &Entry,
    versions: &[Version],
    after: HybridTime,
) -> Result<Option<HybridTime>, Error> {
    let pointer_key = entry.location.pointer_key();
    let commits = versions.iter().rev().filter(|it| it.key == pointer_key && it.stored.is_some() && it.time > after);
    // `--at` takes whole milliseconds.
    let times = Vec::from_iter(commits.map(|it| HybridTime::from_millis(it.time.millis() + 1)));
    let works =
        async |at: usize| Ok::<_, Error>(verify(warehouse, entry, files_after(versions, "", times[at])).await?.is_ok());
    let mut first = 0;
    let mut last = 0;
    while last < times.len() && !works(last).await? {
        first = last + 1;
        last = (2 * last + 1).min(times.len() - 1).max(first);
    }
    if last == times.len() {
        return Ok(None);
    }
    while first < last {
        let middle = first.midpoint(last);
        if works(middle).await? { last = middle } else { first = middle + 1 }
    }
    Ok(Some(times[last]))
}

/// The options of `plinth table recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverTable {
    /// The warehouse's bucket. It must have versioning enabled.
    bucket: String,
    /// The table with its namespace, such as sales.orders.
    table: String,
    /// The time to go back to, such as 2026-03-01T12:00:00Z or "5m ago".
    #[arg(long, value_name = "TIME", value_parser = milliseconds, required_unless_present = "snapshot")]
    at: Option<u64>,
    /// Go back to the time of this snapshot of the bucket.
    #[arg(long, value_name = "NAME", conflicts_with = "at")]
    snapshot: Option<String>,
    /// Count what would change, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Follow the job until it ends.
    #[arg(long)]
    wait: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = plinth_admin::reason::any)]
    reason: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for RecoverTable {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let index = warehouse.index().await?;
            let (name, entry) = warehouse.find(&index, &self.table)?;
            let mut recovery = RecoverBucket {
                bucket: self.bucket.clone(),
                at: self.at,
                snapshot: self.snapshot.clone(),
                prefix: entry.location.prefix(),
                dry_run: self.dry_run,
                wait: self.wait,
                reason: self.reason.clone(),
                are_tables_checked: true,
            };
            let at = time_of(&session.operator, &recovery).await?;
            let versions = warehouse.versions(&recovery.prefix).await?;
            let then = files_after(&versions, "", at);
            let outside = match verify(&warehouse, &entry, then.clone()).await? {
                Ok(outside) => outside,
                Err(flaw) => {
                    let advice = match earliest_whole(&warehouse, &entry, &versions, at).await? {
                        Some(time) => {
                            format!("The earliest later time that works is --at {}", date_text(time.millis()))
                        }
                        None => {
                            "No later time was found to work. Try an earlier one, or restore it from a backup".into()
                        }
                    };
                    let text =
                        format!("{name} can't go back to that time: {}. Nothing was changed. {advice}", flaw.text);
                    return Err(Error::new(ErrorCode::Conflict, text));
                }
            };
            let now = files_after(&versions, "", NOW);
            require_only_the_table(&warehouse, &entry, &now, &then).await?;
            let hidden = Vec::from_iter(now.keys().filter(|key| !then.contains_key(*key)));
            require_unborrowed(&warehouse, &index, &name, &hidden).await?;
            if outside > 0 {
                warn_of_outside_files(&name, outside);
                recovery.are_tables_checked = false;
            }
            let mut report = recovery.run_untyped(&session.operator).await?;
            if report.exit == Exit::Done && outside > 0 {
                report.exit = Exit::Partial;
            }
            // A lifecycle rule may have deleted a version since the check, or a writer has not stopped.
            if self.wait && !self.dry_run && report.exit == Exit::Done {
                let after = check(&warehouse, &name, &entry).await?;
                if let (TableState::Broken | TableState::Unknown, Some(problem)) = (after.state, after.problem) {
                    eprintln!("WARNING: {name} after the recovery: {problem}.");
                    report.exit = Exit::Problem;
                }
            }
            Ok(report)
        })
    }
}

/// The options of `plinth bucket recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverBucketWithTables {
    #[command(flatten)]
    recovery: RecoverBucket,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for RecoverBucketWithTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let at = time_of(&session.operator, &self.recovery).await?;
            let foreseen = async {
                let warehouse = Warehouse::open(&self.recovery.bucket, &self.s3, invocation, session).await?;
                unreadable_after(&warehouse, &self.recovery.prefix, at).await
            };
            // Without a key that can check the tables, the job's result names those that it has changed.
            let unreadable = foreseen.await.inspect_err(|error| {
                if Warehouse::has_key() {
                    eprintln!("The bucket is not checked for Iceberg tables: {}.", error.text);
                }
            });
            let unreadable = unreadable.ok();
            let recovery = RecoverBucket { are_tables_checked: unreadable == Some(0), ..self.recovery.clone() };
            let mut report = recovery.run_untyped(&session.operator).await?;
            if report.exit == Exit::Done && unreadable.is_some_and(|count| count > 0) {
                report.exit = Exit::Partial;
            }
            Ok(report)
        })
    }
}

/// Returns the time that a recovery goes back to, and warns if the cluster's dates may not mean what the operator does.
async fn time_of(operator: &Operator, recovery: &RecoverBucket) -> Result<HybridTime, Error> {
    let at = moment_of(operator, recovery).await?.at;
    if recovery.snapshot.is_none()
        && let Some(warning) = operator.client.check_named_date(at).await?
    {
        eprintln!("WARNING: {warning}.");
    }
    Ok(at)
}

/// Names the tables that a recovery changes, and returns how many of them it may leave unreadable.
async fn unreadable_after(warehouse: &Warehouse, prefix: &str, at: HybridTime) -> Result<u64, Error> {
    let indexes = warehouse.versions(INDEX_KEY).await?;
    let now = files_after(&indexes, "", NOW).remove(INDEX_KEY);
    let Some(stored) = files_after(&indexes, prefix, at).remove(INDEX_KEY) else {
        if now.is_some() {
            eprintln!(
                "WARNING: no version of {INDEX_KEY} from that time exists, so this recovery hides all names of tables."
            );
        }
        return Ok(now.is_some().into());
    };
    let has_index_changed = now.as_ref() != Some(&stored);
    let index = warehouse.index_in(Some(&stored)).await?;
    // The recovery can change their files without touching their locations.
    let borrowers = warehouse.borrowers(&index).await?.known;
    borrowers.iter().for_each(|(name, references)| warn_of_outside_files(name, references.outside()));
    let mut count = borrowers.len() as u64;
    for (name, entry) in index.named() {
        let folder = entry.location.prefix();
        if !has_index_changed && !folder.starts_with(prefix) && !prefix.starts_with(&folder) {
            continue;
        }
        let versions = warehouse.versions(&folder).await?;
        let files = files_after(&versions, prefix, at);
        if !has_index_changed && files == files_after(&versions, "", NOW) {
            continue;
        }
        match verify(warehouse, entry, files).await? {
            Ok(0) => {
                eprintln!("The table {name} has all its files at that time.");
                continue;
            }
            Ok(outside) => warn_of_outside_files(&name, outside),
            Err(flaw) => eprintln!("WARNING: the table {name} can't be read after this recovery: {}.", flaw.text),
        }
        count += 1;
    }
    Ok(count)
}
