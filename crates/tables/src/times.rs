//! Keeps the times in metadata from running ahead of the cluster's clock.
//!
//! A table's times never go back. So one time in the future would stay in every later metadata file: DuckDB then reads an old
//! snapshot, and Java refuses to commit.

use crate::error::{Result, ensure};
use crate::json::field;
use crate::metadata::{Metadata, SNAPSHOTS};
use serde_json::Value;
use std::collections::BTreeMap;

/// Plinth's own update, which moves a table's future times back. No other commit does that, because a gateway whose clock is
/// late would rewrite the whole history.
pub const REPAIR_TIMES_ACTION: &str = "plinth-repair-times";
/// How far a writer's clock may be ahead. S3 signatures allow the same.
const WRITER_AHEAD_MS_MAX: i64 = 15 * 60 * 1000;
/// How far the clocks of two machines may differ before a table's time counts as wrong.
const CLOCKS_APART_MS_MAX: i64 = 2000;
const TIME: &str = "timestamp-ms";

/// Checks the time of a new snapshot or version of a view. One that is slightly ahead becomes the present.
pub(crate) fn admit(new: &mut Value, now_ms: i64) -> Result<()> {
    let time_ms: i64 = field(new, TIME)?;
    let ahead_ms = time_ms.saturating_sub(now_ms);
    ensure!(
        ahead_ms <= WRITER_AHEAD_MS_MAX,
        "The {TIME} is {} s ahead of the cluster's time. Set the writer's clock.",
        ahead_ms / 1000
    );
    new[TIME] = time_ms.min(now_ms).into();
    Ok(())
}

impl Metadata {
    /// Returns by how many milliseconds a table's latest time is in the future, if it is.
    pub fn ahead_ms(&self, now_ms: i64) -> Option<i64> {
        let lists = [SNAPSHOTS.list, "snapshot-log", "metadata-log"].into_iter().flat_map(|name| self.list(name));
        let latest_ms = lists.filter_map(|it| it[TIME].as_i64()).fold(self.number("last-updated-ms"), i64::max);
        Some(latest_ms.saturating_sub(now_ms)).filter(|ahead_ms| *ahead_ms > CLOCKS_APART_MS_MAX)
    }

    /// Moves the future times of a table that is being registered back.
    pub fn repair_times(&mut self, now_ms: i64) {
        repair(self, now_ms);
    }
}

/// Gives each snapshot from the future the time of the next one, or the present, and fits the logs to that.
pub(crate) fn repair(table: &mut Metadata, now_ms: i64) {
    let is_ahead = |entry: &Value| entry[TIME].as_i64().is_some_and(|time_ms| time_ms > now_ms);
    let mut times_ms = BTreeMap::new();
    let mut next_ms = now_ms;
    for snapshot in table.list_mut(SNAPSHOTS.list).iter_mut().rev() {
        if is_ahead(snapshot) {
            snapshot[TIME] = next_ms.into();
        }
        next_ms = snapshot[TIME].as_i64().unwrap_or(next_ms);
        times_ms.insert(snapshot[SNAPSHOTS.id].as_i64(), next_ms);
    }
    let mut previous_ms = 0;
    for entry in table.list_mut("snapshot-log") {
        if is_ahead(entry) {
            entry[TIME] = times_ms.get(&entry[SNAPSHOTS.id].as_i64()).map_or(now_ms, |it| previous_ms.max(*it)).into();
        }
        previous_ms = entry[TIME].as_i64().unwrap_or(previous_ms);
    }
    for entry in table.list_mut("metadata-log").iter_mut().filter(|entry| is_ahead(entry)) {
        entry[TIME] = now_ms.into();
    }
    table.root["last-updated-ms"] = now_ms.into();
}
