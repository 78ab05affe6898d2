//! `plinth table check` and `plinth table repair`: whether tables can be read, and the remedy for one whose time is in the future.

use super::inspection::{of_one_table, require_same_table};
use super::warehouse::{S3Options, Warehouse};
use crate::answers::{TableCheck, TableCheckList, TableRepair, TableState};
use crate::commands::invocation::{Invocation, Run};
use plinth_admin::columns;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text, shell_word, span_text};
use plinth_tables::{Entry, Name, POINTER_PATH, REPAIR_TIMES_ACTION};
use serde_json::json;

/// Missing files that an answer names.
const MISSING_NAMED_MAX: usize = 100;

/// The options of `plinth table check`.
#[derive(Debug, clap::Args)]
pub struct CheckTables {
    /// The warehouse's bucket.
    bucket: String,
    /// The table with its namespace, such as sales.orders [default: all].
    table: Option<String>,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for CheckTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let index = warehouse.index().await?;
            let mut items = Vec::new();
            let mut notes = String::new();
            for (name, entry) in warehouse.choose(&index, self.table.as_deref())? {
                warehouse.progress(|| format!("{} checked", count_text(items.len() as u64, "table")));
                let item = check(&warehouse, &name, &entry).await?;
                notes.extend(item.problem.iter().chain(&item.notes).map(|text| format!("{name}: {text}.\n")));
                notes.extend(warehouse.namespace_warning(&index, &name, &entry).map(|it| format!("{name}: {it}.\n")));
                items.push(item);
            }
            let warnings = warehouse.lifecycle_warnings(&index).await;
            notes.extend(warnings.iter().map(|line| format!("{line}\n")));
            let has = |state| items.iter().any(|it| it.state == state);
            let exit = match () {
                () if has(TableState::Broken) || has(TableState::Unknown) => Exit::Problem,
                () if has(TableState::PartlyChecked) => Exit::Partial,
                () => Exit::Done,
            };
            let rows = Vec::from_iter(items.iter().map(row));
            let text = columns::table(&["NAME", "STATE", "SNAPSHOTS", "FILES", "MISSING", "UNUSED"], &rows) + &notes;
            Ok(Report { exit, ..Report::of(TableCheckList { items, warnings }, text) })
        })
    }
}

/// Returns a state as the JSON has it.
pub(super) fn state_text(state: impl serde::Serialize) -> String {
    json!(state).as_str().unwrap_or_default().into()
}

fn row(it: &TableCheck) -> Vec<String> {
    let unused = it.unused_files.zip(it.unused_bytes);
    let unused = unused.map(|(files, bytes)| format!("{} in {}", bytes_text(bytes), count_text(files, "file")));
    let counts = [it.snapshots, it.files, it.missing_files].map(|count| count.map(|count| count.to_string()));
    let cells = counts.into_iter().chain([unused]).map(|cell| cell.unwrap_or_else(|| "-".into()));
    [it.name.clone(), state_text(it.state)].into_iter().chain(cells).collect()
}

/// Checks one table or view.
pub(super) async fn check(warehouse: &Warehouse, name: &Name, entry: &Entry) -> Result<TableCheck, Error> {
    let location = &entry.location;
    let words = format!("{} {}", warehouse.bucket, shell_word(&name.to_string()));
    let with_remedy = |error: Error| {
        let recovery = format!(
            "restore it from a backup, or with versioning go back in time: plinth table recover {words} --at TIME"
        );
        let has_head = !error.text.contains(POINTER_PATH) && !error.text.contains(".metadata.json");
        Some(match (has_head, entry.has_own_folder()) {
            (false, _) => format!("{}. To get it again, {recovery}", error.text),
            (_, false) => format!(
                "{}. If only old snapshots are affected, have an engine expire them. Otherwise {recovery}",
                error.text
            ),
            _ => format!(
                "{}. If only old snapshots are affected, expire them: plinth table clean {words} --keep-snapshots 1. Otherwise {recovery}",
                error.text
            ),
        })
    };
    let mut item = TableCheck { name: name.to_string(), ..TableCheck::default() };
    let inspected = warehouse.inspect_now(entry.kind, location, |head| require_same_table(entry, head)).await;
    let inspected = match of_one_table(inspected)? {
        Ok(inspected) => inspected,
        Err(error) if error.code == ErrorCode::NotFound => {
            return Ok(TableCheck { state: TableState::Broken, problem: with_remedy(error), ..item });
        }
        Err(error) => return Ok(TableCheck { problem: Some(error.text), ..item }),
    };
    let missing = inspected.missing(location);
    let unused = || inspected.files.iter().filter(|(key, _)| !inspected.references.uses(key));
    item.snapshots = Some(inspected.head.metadata.snapshots() as u64);
    item.files = Some(inspected.references.needed().count() as u64);
    item.missing_files = Some(missing.len() as u64);
    item.missing = missing.iter().take(MISSING_NAMED_MAX).map(ToString::to_string).collect();
    item.unused_files = Some(unused().count() as u64);
    item.unused_bytes = Some(unused().map(|(_, stored)| stored.bytes).sum());
    item.notes.extend(
        inspected.head.metadata.paths_outside_location().map(|property| {
            format!("its {property} is outside its location, so writes with vended credentials get 403")
        }),
    );
    let ahead_ms = inspected.head.metadata.ahead_ms(warehouse.second().await?.last_ms());
    let whole = inspected.require_whole(location).and_then(|()| inspected.require_sizes());
    (item.state, item.problem) = match (whole, ahead_ms, inspected.references.outside()) {
        (Err(error), ..) => (TableState::Broken, with_remedy(error)),
        (_, Some(ahead_ms), _) => {
            let span = span_text(ahead_ms.unsigned_abs() / 1000);
            let text = format!(
                "its time is {span} ahead, so engines read old rows or can't commit. Run plinth table repair {words}"
            );
            (TableState::Broken, Some(text))
        }
        (.., 0) => (TableState::Whole, None),
        (.., outside) => (
            TableState::PartlyChecked,
            Some(format!("not checked: {} outside its location", count_text(outside, "file"))),
        ),
    };
    Ok(item)
}

/// The options of `plinth table repair`.
#[derive(Debug, clap::Args)]
pub struct RepairTable {
    /// The warehouse's bucket.
    bucket: String,
    /// The table with its namespace, such as sales.orders.
    table: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for RepairTable {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let (name, entry) = warehouse.find(&warehouse.index().await?, &self.table)?;
            let head = warehouse.head(entry.kind, &entry.location, None).await?;
            let ahead_ms = head.metadata.ahead_ms(warehouse.second().await?.last_ms());
            let text = match ahead_ms {
                None => format!("{name} has no time in the future. Nothing was changed."),
                Some(ahead_ms) => {
                    warehouse.commit(&name, &entry, json!({ "action": REPAIR_TIMES_ACTION })).await?;
                    format!(
                        "The time of {name} was {} ahead, and is right now.",
                        span_text(ahead_ms.unsigned_abs() / 1000)
                    )
                }
            };
            Ok(Report::of(TableRepair { name: name.to_string(), repaired: ahead_ms.is_some() }, text))
        })
    }
}
