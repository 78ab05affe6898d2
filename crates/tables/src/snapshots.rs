//! The updates of a table's snapshots, of its branches and tags, and of the statistics of snapshots.

use crate::error::{Error, Result, ensure};
use crate::json::{self, field};
use crate::metadata::{MAIN, Metadata, SNAPSHOTS};
use crate::times;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// By how much one snapshot may raise the table's sequence number or its next row id. Neither can be lowered, so a number near
/// the end of the range would lock all later writers out.
const COUNTER_STEP_MAX: i64 = 1 << 44;
const RETENTION_FIELDS: [&str; 3] = ["max-ref-age-ms", "max-snapshot-age-ms", "min-snapshots-to-keep"];

/// Adds a snapshot, and returns its id.
pub(crate) fn add(table: &mut Metadata, snapshot: &Value, now_ms: i64) -> Result<i64> {
    let id: i64 = field(snapshot, "snapshot-id")?;
    let parent: Option<i64> = field(snapshot, "parent-snapshot-id")?;
    field::<&str>(snapshot, "manifest-list")?;
    field::<Option<i32>>(snapshot, "schema-id")?;
    if table.format() > 1 || !snapshot["summary"].is_null() {
        field::<BTreeMap<&str, &str>>(snapshot, "summary")?;
        json::word(&snapshot["summary"], "operation", &["append", "replace", "overwrite", "delete"])?;
    }
    ensure!(table.member(SNAPSHOTS, id).is_none(), "The snapshot {id} already exists.");
    let mut snapshot = json::without_nulls(snapshot);
    times::admit(&mut snapshot, now_ms)?;
    if table.format() == 1 {
        snapshot.as_object_mut().and_then(|fields| fields.remove("sequence-number"));
    } else {
        let (sequence, last) = (field::<i64>(&snapshot, "sequence-number")?, table.number("last-sequence-number"));
        // A commit to another branch has taken the number, which no requirement notices.
        if sequence <= last && parent.is_some() {
            return Err(Error::Conflict(format!("The sequence number {sequence} is not after the table's {last}.")));
        }
        ensure!(
            sequence.saturating_sub(last) <= COUNTER_STEP_MAX,
            "The sequence number is far beyond the table's {last}."
        );
        table.root["last-sequence-number"] = sequence.max(last).into();
    }
    if table.format() >= 3 {
        let (first, rows): (i64, i64) = (field(&snapshot, "first-row-id")?, field(&snapshot, "added-rows")?);
        if first < table.number("next-row-id") {
            return Err(Error::Conflict(format!("The row id {first} has been given to another snapshot.")));
        }
        let is_near = |next: &i64| rows >= 0 && next.saturating_sub(table.number("next-row-id")) <= COUNTER_STEP_MAX;
        let next = first.checked_add(rows).filter(is_near);
        let out_of_range = || Error::Invalid("first-row-id or added-rows is out of range.".into());
        table.root["next-row-id"] = next.ok_or_else(out_of_range)?.into();
    }
    table.list_mut(SNAPSHOTS.list).push(snapshot);
    Ok(id)
}

/// Checks that the snapshots which a new one takes files from have not expired: a clean-up may have deleted those files.
pub(crate) fn check_origins(table: &Metadata, snapshot: &Value) -> Result<()> {
    // A cherry-pick names its source in the summary.
    let source = snapshot["summary"]["source-snapshot-id"].as_str().and_then(|id| id.parse().ok());
    let mut origins = [snapshot["parent-snapshot-id"].as_i64(), source].into_iter().flatten();
    match origins.find(|id| *id > 0 && table.member(SNAPSHOTS, *id).is_none()) {
        Some(id) => Err(Error::Conflict(format!("The snapshot {id}, which the new one builds on, has expired."))),
        None => Ok(()),
    }
}

/// Takes the snapshots out of the log that `main` has only passed within one commit: a query by time must not read half of a
/// transaction.
pub(crate) fn unlog_intermediate(table: &mut Metadata, added: &BTreeSet<i64>) {
    let current = table.root["refs"][MAIN]["snapshot-id"].as_i64();
    let is_intermediate = |id: i64| added.contains(&id) && Some(id) != current;
    table.list_mut("snapshot-log").retain(|entry| !entry["snapshot-id"].as_i64().is_some_and(is_intermediate));
}

/// Sets a branch or a tag. `added` has the snapshots of this commit, which enter the log with their own times.
pub(crate) fn set_reference(table: &mut Metadata, update: &Value, added: &BTreeSet<i64>, now_ms: i64) -> Result<()> {
    let (name, id): (&str, i64) = (field(update, "ref-name")?, field(update, "snapshot-id")?);
    let kind = json::word(update, "type", if name == MAIN { &["branch"] } else { &["branch", "tag"] })?;
    let snapshot = table.member(SNAPSHOTS, id);
    let snapshot = snapshot.ok_or_else(|| Error::Invalid(format!("The snapshot {id} does not exist.")))?;
    let time_ms = snapshot["timestamp-ms"].as_i64().filter(|_| added.contains(&id)).unwrap_or(now_ms);
    let mut reference = json!({ "type": kind, "snapshot-id": id });
    for limit in RETENTION_FIELDS {
        if let Some(value) = field::<Option<i64>>(update, limit)? {
            ensure!(value > 0 && (kind == "branch" || limit == "max-ref-age-ms"), "{limit} is not valid here.");
            reference[limit] = value.into();
        }
    }
    let is_changed = table.map_mut("refs").insert(name.into(), reference.clone()) != Some(reference);
    if name == MAIN && is_changed {
        // Java refuses a log that goes back in time, as it would after a writer whose clock is late.
        let time_ms = time_ms.max(last_logged_ms(table));
        table.list_mut("snapshot-log").push(json!({ "snapshot-id": id, "timestamp-ms": time_ms }));
    }
    Ok(())
}

/// Returns when the current snapshot last changed.
pub(crate) fn last_logged_ms(table: &Metadata) -> i64 {
    table.list("snapshot-log").last().and_then(|entry| entry["timestamp-ms"].as_i64()).unwrap_or(0)
}

/// Removes snapshots with all that names them.
pub(crate) fn remove(table: &mut Metadata, ids: &BTreeSet<i64>) {
    let is_removed = |item: &Value| item["snapshot-id"].as_i64().is_some_and(|id| ids.contains(&id));
    for list in [SNAPSHOTS.list, "statistics", "partition-statistics"] {
        table.list_mut(list).retain(|item| !is_removed(item));
    }
    table.map_mut("refs").retain(|_, reference| !is_removed(reference));
    // With a gap in the log, a query for a time in it would read the snapshot before.
    let log = table.list_mut("snapshot-log");
    if let Some(last) = log.iter().rposition(is_removed) {
        log.drain(..=last);
    }
}

/// Replaces a snapshot's file in `statistics` or `partition-statistics`.
pub(crate) fn set_statistics(table: &mut Metadata, list: &str, update: &Value) -> Result<()> {
    let file = json::object(update, list)?;
    let id: i64 = field(file, "snapshot-id")?;
    field::<&str>(file, "statistics-path")?;
    field::<i64>(file, "file-size-in-bytes")?;
    if list == "statistics" {
        field::<i64>(file, "file-footer-size-in-bytes")?;
        for blob in json::objects(file, "blob-metadata")? {
            field::<&str>(blob, "type")?;
            field::<i64>(blob, "snapshot-id")?;
            field::<i64>(blob, "sequence-number")?;
            field::<Vec<i32>>(blob, "fields")?;
        }
    }
    remove_statistics(table, list, id);
    table.list_mut(list).push(json::without_nulls(file));
    Ok(())
}

/// Removes a snapshot's file from one of those lists.
pub(crate) fn remove_statistics(table: &mut Metadata, list: &str, id: i64) {
    table.list_mut(list).retain(|file| file["snapshot-id"] != id);
}
