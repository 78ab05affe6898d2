//! `plinth table clean`: expires snapshots, and deletes the files that nothing uses any more.
//!
//! A file goes only if it was old enough before the pointer was read, and that pointer does not reach it. A later commit can name
//! only files that are younger, or that a retained snapshot has: the catalog refuses a snapshot that builds on an expired one.
//!
//! Another table may take a file over just before its owner gives it up. So the command first expires all chosen tables and notes
//! their unused files. Only then does it read every table of the warehouse, and it deletes the noted files that none of them uses.

use super::check::state_text;
use super::inspection::{Borrowers, Inspected, of_one_table, require_same_table};
use super::listing::{Version, foreign_object};
use super::warehouse::{S3Options, Second, Warehouse};
use crate::answers::{CleaningState, TableCleanList, TableCleaning};
use crate::commands::invocation::{Invocation, Run};
use futures_util::{StreamExt, stream};
use plinth_admin::columns;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::wording::{bytes_text, count_text, shell_word};
use plinth_local::quantities::duration;
use plinth_protocol::keys::erasure::SELECTORS_MAX;
use plinth_protocol::replication::commit_folder;
use plinth_tables::{EXPIRE_ACTION, Entry, Expiry, FILES_MAX, Name, NamedFile, Pointer};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Objects that are deleted at a time.
const DELETES_AT_A_TIME: usize = 16;
/// Files outside the location that a warning names.
const OUTSIDE_NAMED_MAX: usize = 20;

/// The options of `plinth table clean`.
#[derive(Debug, clap::Args)]
pub struct CleanTables {
    /// The warehouse's bucket.
    bucket: String,
    /// The table with its namespace, such as sales.orders [default: all].
    table: Option<String>,
    /// Keeps unused files that are younger than this. It must be longer than the longest write to the table.
    #[arg(long, value_name = "DURATION", default_value = "3d", value_parser = duration)]
    older_than: Duration,
    /// Keeps only this many snapshots of each branch, whatever the table's history.expire properties say.
    #[arg(long, value_name = "COUNT", requires = "table", value_parser = clap::value_parser!(u32).range(1..))]
    keep_snapshots: Option<u32>,
    /// Deletes no file, but writes the keys of the unused ones for plinth erasure start --file. It includes those that have only
    /// noncurrent versions.
    #[arg(long, value_name = "FILE", requires = "table")]
    erasure_list: Option<PathBuf>,
    /// Goes on although a table of the warehouse can't be read. Files of other tables that it uses are then lost.
    #[arg(long)]
    ignore_unreadable: bool,
    /// The bucket's name again. Without it, the command shows its plan and changes nothing.
    #[arg(long, value_name = "BUCKET")]
    confirm: Option<String>,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for CleanTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        if self.confirm.as_ref().is_some_and(|name| *name != self.bucket) {
            return Err(Error::new(
                ErrorCode::Invalid,
                format!("--confirm must repeat {}. Nothing was changed", self.bucket),
            ));
        }
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let index = warehouse.index().await?;
            let tables = warehouse.choose(&index, self.table.as_deref())?;
            // A standby takes no commits, and its own unused files must be listed all the same.
            let may_expire = self.erasure_list.is_none() || {
                let row = session.operator.client.bucket_now(&self.bucket).await?;
                row.is_none_or(|row| !row.rules().refuses_clients())
            };
            if self.older_than.is_zero() {
                // S3's times are whole seconds, so a file of this second would not count as older.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let mut items = Vec::new();
            let mut expired = Vec::new();
            let mut room = FILES_MAX;
            for (name, entry) in tables {
                warehouse.progress(|| format!("{} expired", count_text(items.len() as u64, "table")));
                let mut item = TableCleaning { name: name.to_string(), ..TableCleaning::default() };
                let outcome = self.expire(&warehouse, (name, entry), may_expire, room, &mut item).await;
                let table = self.handle_outcome(outcome, &mut item)?;
                room -= table.as_ref().map_or(0, |table| table.due.len());
                expired.push(table);
                items.push(item);
            }
            let mut borrowers = warehouse.borrowers(&warehouse.index().await?).await?;
            if self.confirm.is_none() {
                // The real run reads these tables after their expiry, which may remove the damage.
                borrowers.unreadable.retain(|(name, _)| expired.iter().flatten().all(|table| table.name != *name));
            }
            for (table, item) in expired.into_iter().zip(&mut items) {
                if let Some(table) = table {
                    let outcome = self.clean(&warehouse, &borrowers, table, item).await;
                    self.handle_outcome(outcome, item)?;
                }
            }
            Ok(self.report(items))
        })
    }
}

/// Returns the error for a table that must not be cleaned.
fn excluded(why: impl Into<String>) -> Error {
    Error::new(ErrorCode::Conflict, why.into().trim_end_matches('.').to_owned())
}

/// A table after the expiry of its snapshots.
struct Expired {
    name: Name,
    entry: Entry,
    began: Second,
    pointer: Pointer,
    /// The files that this pointer does not reach, and that are old enough, with their sizes.
    due: Vec<(String, u64)>,
    /// The whole table, if a list for an erasure is wanted.
    whole: Option<Inspected>,
}

impl CleanTables {
    /// Records in `item` an error that concerns only its table.
    fn handle_outcome<T>(&self, outcome: Result<T, Error>, item: &mut TableCleaning) -> Result<Option<T>, Error> {
        let error = match of_one_table(outcome)? {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        let is_excluded = error.code == ErrorCode::Conflict;
        if is_excluded && self.table.is_some() {
            return Err(Error::new(error.code, format!("{} is not cleaned: {}", item.name, error.text)));
        }
        item.state = if is_excluded { CleaningState::Skipped } else { CleaningState::Failed };
        item.notes.push(error.text);
        Ok(None)
    }

    /// Expires a table's snapshots, and notes up to `files_max` of its unused files.
    async fn expire(
        &self,
        warehouse: &Warehouse,
        (name, entry): (Name, Entry),
        may_expire: bool,
        files_max: usize,
        item: &mut TableCleaning,
    ) -> Result<Expired, Error> {
        if !entry.has_own_folder() && self.erasure_list.is_none() {
            return Err(excluded("its location does not end in its UUID, so it may hold other data"));
        }
        let began = warehouse.second().await?;
        // The table is first checked as it will be, so that a damaged one stays untouched, unless the damage expires.
        let (mut table, expiry) = self.inspect(warehouse, &entry, may_expire.then_some(began)).await?;
        item.expired_snapshots = expiry.snapshots.len() as u64;
        item.expired_references = expiry.references.clone();
        if self.confirm.is_some() && !expiry.is_empty() {
            drop(table);
            let update = json!({ "action": EXPIRE_ACTION, "keep": self.keep_snapshots });
            if let Err(error) = warehouse.commit(&name, &entry, update).await {
                (item.expired_snapshots, item.expired_references) = Default::default();
                return Err(error);
            }
            (table, _) = self.inspect(warehouse, &entry, None).await?;
        }
        let prefix = entry.location.prefix();
        let mut unused = table.files.iter().filter(|(key, stored)| {
            !table.references.uses(key) && !self.is_spared(began, &key[prefix.len()..], stored.modified_ms)
        });
        let due = Vec::from_iter(unused.by_ref().take(files_max).map(|(key, stored)| (key.clone(), stored.bytes)));
        if unused.next().is_some() {
            item.notes.push(format!("one run deletes at most {FILES_MAX} files: run the command again"));
        }
        let pointer = table.head.pointer.clone();
        Ok(Expired { name, entry, began, pointer, due, whole: self.erasure_list.is_some().then_some(table) })
    }

    /// Returns whether a file at a path within its location stays although nothing uses it.
    fn is_spared(&self, began: Second, path: &str, modified_ms: u64) -> bool {
        !began.is_after(modified_ms, self.older_than) || is_hidden(path)
    }

    /// Deletes or lists the unused files of a table that no other one uses, and counts in `item` what is done so far.
    async fn clean(
        &self,
        warehouse: &Warehouse,
        borrowers: &Borrowers,
        table: Expired,
        item: &mut TableCleaning,
    ) -> Result<(), Error> {
        let Expired { name, entry, began, pointer, mut due, whole } = table;
        if let Some((other, error)) = borrowers.unreadable.first().filter(|_| !self.ignore_unreadable) {
            let text = format!(
                "no file is deleted or listed, because the table {other} can't be read, and may use some: {}. Repair or drop that \
                 table, or add --ignore-unreadable",
                error.text
            );
            return Err(Error::new(ErrorCode::Invalid, text));
        }
        let borrower_of = |key: &str| borrowers.of(key, Some(&name));
        if let Some(other) = due.iter().find_map(|(key, _)| borrower_of(key)) {
            item.notes.push(format!(
                "WARNING: the table {other} uses files with the names of some here, which therefore stay"
            ));
        }
        // The other tables may have taken hours, and the owner may have added one of its old files again.
        let has_changed = warehouse.head(entry.kind, &entry.location, None).await?.pointer != pointer;
        let expires_at = self.confirm.is_none().then_some(began);
        let now = if has_changed { Some(self.inspect(warehouse, &entry, expires_at).await?.0) } else { None };
        let is_used_again = |key: &str| now.as_ref().is_some_and(|now| now.references.uses(key));
        let prefix = entry.location.prefix();
        if let Some((file, table)) = self.erasure_list.as_ref().zip(whole) {
            let is_unused = |key: &str| !table.references.uses(key) && !is_used_again(key);
            let is_spared = |key: &str, modified_ms: u64| {
                self.is_spared(began, &key[prefix.len()..], modified_ms) || borrower_of(key).is_some()
            };
            list_for_erasure(warehouse, &prefix, is_unused, is_spared, file, item).await?;
            item.notes.extend(what_keeps_rows(&table));
            item.notes.extend((!entry.has_own_folder()).then(|| {
                "its location does not end in its UUID, so the list may have other data: read it before you erase"
                    .into()
            }));
            return Ok(());
        }
        due.retain(|(key, _)| !is_used_again(key) && borrower_of(key).is_none());
        let delete = async |(key, bytes): (&str, u64)| match self.confirm {
            Some(_) => warehouse.delete(key).await.map(|()| bytes),
            None => Ok(bytes),
        };
        let files = due.iter().map(|(key, bytes)| (key.as_str(), *bytes));
        let mut deletes = stream::iter(files).map(delete).buffer_unordered(DELETES_AT_A_TIME);
        while let Some(deleted) = deletes.next().await {
            item.bytes += deleted?;
            item.files += 1;
            warehouse.progress(|| format!("{} of {} files deleted in {prefix:?}", item.files, due.len()));
        }
        item.state = if self.confirm.is_some() { CleaningState::Cleaned } else { CleaningState::Planned };
        Ok(())
    }

    /// Reads a table, without what expires at `expires_at`. Fails unless it is whole, and allows a clean-up.
    async fn inspect(
        &self,
        warehouse: &Warehouse,
        entry: &Entry,
        expires_at: Option<Second>,
    ) -> Result<(Inspected, Expiry), Error> {
        let mut expiry = Expiry::default();
        let inspected = warehouse.inspect_now(entry.kind, &entry.location, |head| {
            require_same_table(entry, head)?;
            if !head.metadata.allows_garbage_collection() {
                return Err(excluded("it has gc.enabled=false, so other tables may use its files"));
            }
            if let Some(second) = expires_at {
                let decided = Expiry::of(&head.metadata, self.keep_snapshots, second.last_ms());
                expiry =
                    decided.map_err(|error| Error::new(ErrorCode::Invalid, error.to_string().trim_end_matches('.')))?;
                expiry.apply(&mut head.metadata);
            }
            Ok(())
        });
        let inspected = inspected.await?;
        inspected.require_whole(&entry.location)?;
        // What the table uses and what is hidden stays anyway, and gets older than the metadata that is kept.
        let prefix = entry.location.prefix();
        let at_stake = inspected.files.iter().filter(|(key, _)| {
            let path = &key[prefix.len()..];
            path.starts_with("metadata/") || !(is_hidden(path) || inspected.references.uses(key))
        });
        if let Some(key) = foreign_object(at_stake, &prefix).filter(|_| entry.has_own_folder()) {
            return Err(excluded(format!(
                "{key:?} is older than all its metadata, and may be other data: move it away, or delete it"
            )));
        }
        let own_commits = format!("{prefix}metadata/");
        let unused = inspected.files.keys().filter(|key| !inspected.references.uses(key));
        if let Some(folder) = unused.filter_map(|key| commit_folder(key)).find(|folder| *folder != own_commits) {
            return Err(excluded(format!("{folder:?} shows that another table uses its files")));
        }
        Ok((inspected, expiry))
    }

    fn report(&self, items: Vec<TableCleaning>) -> Report {
        let row = |it: &TableCleaning| {
            let counts =
                [it.expired_snapshots, it.expired_references.len() as u64, it.files].map(|count| count.to_string());
            [[it.name.clone(), state_text(it.state)].as_slice(), &counts, &[bytes_text(it.bytes)]].concat()
        };
        let header = ["NAME", "STATE", "EXPIRED SNAPSHOTS", "EXPIRED BRANCHES AND TAGS", "UNUSED FILES", "BYTES"];
        let mut text = columns::table(&header, &Vec::from_iter(items.iter().map(row)));
        text.extend(items.iter().flat_map(|it| it.notes.iter().map(|note| format!("{}: {note}.\n", it.name))));
        let listed = items.iter().find(|it| it.state == CleaningState::Listed).zip(self.erasure_list.as_ref());
        match listed {
            _ if self.confirm.is_none() => {
                text += &format!(
                    "This is the plan: the tables are unchanged. To carry it out, add: --confirm {}\n",
                    self.bucket
                );
            }
            Some((item, file)) if item.files > 0 => text += &next_step(&self.bucket, file, item.files),
            _ => {}
        }
        let exit = if items.iter().any(|it| it.state == CleaningState::Failed) { Exit::Problem } else { Exit::Done };
        Report { exit, ..Report::of(TableCleanList { confirmed: self.confirm.is_some(), items }, text) }
    }
}

/// Returns whether a path within a location is a folder's marker, or hidden as Hadoop's tools hide files.
pub(super) fn is_hidden(path: &str) -> bool {
    path.is_empty() || path.ends_with('/') || path.starts_with(['_', '.'])
}

/// Writes the keys of the unused files that have a version or an open upload, one on each line.
async fn list_for_erasure(
    warehouse: &Warehouse,
    prefix: &str,
    is_unused: impl Fn(&str) -> bool,
    is_spared: impl Fn(&str, u64) -> bool,
    file: &Path,
    item: &mut TableCleaning,
) -> Result<(), Error> {
    let mut lines = String::new();
    let mut spared = 0;
    let versions = warehouse.versions(prefix).await?;
    item.notes.extend(files_elsewhere(warehouse, prefix, &versions).await?);
    for of_key in versions.chunk_by(|one, next| one.key == next.key) {
        let key = &of_key[0].key;
        let objects = || of_key.iter().filter_map(|version| version.stored.as_ref());
        if !is_unused(key) || objects().next().is_none() {
            continue;
        }
        if objects().any(|stored| is_spared(key, stored.modified_ms)) {
            spared += u64::from(objects().any(|stored| stored.bytes > 0));
            continue;
        }
        lines += &line_of(key)?;
        item.files += 1;
        item.bytes += objects().map(|stored| stored.bytes).sum::<u64>();
    }
    // A writer that has crashed may have left rows in parts.
    let has_version = |key: &String| {
        let of_key = &versions[versions.partition_point(|it| it.key < *key)..];
        of_key.iter().take_while(|it| it.key == *key).any(|it| it.stored.is_some())
    };
    for key in warehouse.uploads(prefix).await?.iter().filter(|key| !has_version(key)) {
        lines += &line_of(key)?;
        item.files += 1;
    }
    if spared > 0 {
        let files = count_text(spared, "unused file");
        item.notes
            .push(format!("WARNING: {files} not listed: younger than --older-than, hidden by a leading _ or dot, or named like a file of another table"));
    }
    plinth_local::files::write_secret(file, lines.as_bytes()).map_err(|error| file_error(file, error))?;
    item.state = CleaningState::Listed;
    Ok(())
}

fn line_of(key: &str) -> Result<String, Error> {
    if key.contains(char::is_control) {
        // A line break would make two keys of one, and the second could be anybody's.
        return Err(Error::new(
            ErrorCode::Invalid,
            format!("{key:?} has a control character: erase it with --key first"),
        ));
    }
    let needs_quotes = key.contains([',', ';', '"']) || key.trim() != key;
    Ok(if needs_quotes { format!("\"{}\"\n", key.replace('"', "\"\"")) } else { format!("{key}\n") })
}

/// Warns of the data files outside a location that its manifests name or have named. Once those are erased, nothing tells of them.
async fn files_elsewhere(warehouse: &Warehouse, prefix: &str, versions: &[Version]) -> Result<Option<String>, Error> {
    let inside = format!("://{}/{prefix}", warehouse.bucket);
    let mut urls = BTreeSet::new();
    let visit = |_: &str, file: NamedFile| {
        if !file.url().trim_start_matches(char::is_alphanumeric).starts_with(&inside) && urls.len() < OUTSIDE_NAMED_MAX
        {
            urls.insert(file.url().to_owned());
        }
    };
    Ok(match of_one_table(warehouse.visit_all_manifests(prefix, versions, visit).await)? {
        Err(error) => {
            Some(format!("WARNING: it is not known whether rows were in files outside the location: {}", error.text))
        }
        Ok(_) if urls.is_empty() => None,
        Ok(_) => Some(format!(
            "WARNING: rows are or were in files outside the location, which are not listed, such as {urls:?}"
        )),
    })
}

/// Says where the table still has rows or values that a person has deleted, whatever is erased of its unused files.
fn what_keeps_rows(table: &Inspected) -> impl Iterator<Item = String> {
    let older = table.head.metadata.snapshots().saturating_sub(1) as u64;
    let described = table.references.still_described().count() as u64;
    [
        (
            older,
            "snapshot",
            "beside the current one may have deleted rows: see --keep-snapshots, and drop branches and tags",
        ),
        (
            table.references.delete_files(),
            "delete file",
            "may hide rows that data files still have: rewrite the data files",
        ),
        (
            described,
            "removed file",
            "still described by manifests in use, with least and greatest values: rewrite the manifests",
        ),
    ]
    .into_iter()
    .filter(|(count, ..)| *count > 0)
    .map(|(count, noun, advice)| format!("WARNING: {} {advice}", count_text(count, noun)))
}

fn next_step(bucket: &str, file: &Path, keys: u64) -> String {
    let file = shell_word(&file.display().to_string());
    match keys > SELECTORS_MAX as u64 {
        true => format!(
            "No file was deleted. One erasure takes {SELECTORS_MAX} keys, so divide the list: split -l {SELECTORS_MAX} {file}\n"
        ),
        false => format!("No file was deleted. Next: plinth erasure start {bucket} --file {file}\n"),
    }
}
