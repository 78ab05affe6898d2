//! A commit: requirements that must hold, and updates that make the next metadata.

use crate::error::{Error, Result, ensure};
use crate::expiry::EXPIRE_ACTION;
use crate::json::{self, field, members};
use crate::metadata::{Metadata, SNAPSHOTS, TABLE_FORMAT_DEFAULT};
use crate::names::Kind;
use crate::requirements::{self, ASSERT_CREATE};
use crate::updates::Draft;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Bounds the time of a commit: its updates times the members of the metadata's lists, which each may search.
const STEPS_MAX: usize = 10_000_000;
/// The earlier metadata files that a table's log names, unless its property says otherwise.
const FILES_LOGGED: (&str, usize) = ("write.metadata.previous-versions-max", 100);
/// The property that has the files deleted which leave that log.
const DELETE_AFTER_COMMIT: &str = "write.metadata.delete-after-commit.enabled";

/// What a commit has made.
#[derive(Debug)]
pub struct Committed {
    /// The next metadata.
    pub metadata: Metadata,
    /// Whether it has removed snapshots, branches or tags, and added nothing. That is the way to get back under a quota.
    pub only_expires: bool,
    /// The URLs of the earlier metadata files that the table wants deleted once the commit is made.
    pub obsolete_files: Vec<String>,
}

/// The request of a commit.
pub struct Commit {
    requirements: Vec<Value>,
    updates: Vec<Value>,
}

impl Commit {
    /// Reads a request.
    ///
    /// # Errors
    /// `Invalid` unless it has a list of updates.
    pub fn read(mut request: Value) -> Result<Self> {
        json::objects(&request, "updates")?;
        if !request["requirements"].is_null() {
            json::objects(&request, "requirements")?;
        }
        let mut take = |name: &str| if let Value::Array(list) = request[name].take() { list } else { Vec::new() };
        let requirements = take("requirements");
        Ok(Commit { requirements, updates: merge_removals(take("updates")) })
    }

    /// Returns whether it ends the staged creation of a table.
    pub fn creates(&self) -> bool {
        self.requirements.iter().any(|requirement| requirement["type"] == ASSERT_CREATE)
    }

    /// Returns whether it has no updates.
    pub fn is_empty(&self) -> bool {
        self.updates.is_empty()
    }

    /// Returns the first metadata of a staged table.
    ///
    /// # Errors
    /// `Invalid` unless the updates make a whole table.
    pub fn create(&self, now_ms: i64) -> Result<Metadata> {
        let is_alone = self.requirements.iter().all(|requirement| requirement["type"] == ASSERT_CREATE);
        ensure!(is_alone, "{ASSERT_CREATE} goes with no other requirement.");
        let upgrade = self.updates.iter().find(|update| update["action"] == "upgrade-format-version");
        let format = upgrade.map_or(Ok(TABLE_FORMAT_DEFAULT), |update| field(update, "format-version"))?;
        let blank = Metadata::blank(Kind::Table, format)?;
        self.check_steps(&blank)?;
        self.update(Draft::new(blank, now_ms))
    }

    /// Returns the metadata that follows the current one, which is in the file at `url`.
    ///
    /// # Errors
    /// `Conflict` if a requirement fails; `Repeated` if its snapshot is there already; `Invalid`.
    pub fn apply(&self, mut current: Metadata, url: &str, now_ms: i64) -> Result<Committed> {
        self.check_steps(&current)?;
        // A proxy may send a request twice. A conflict would make its client delete the files of a live snapshot.
        let is_there = |new: &Value| {
            let known = new["snapshot-id"].as_i64().and_then(|id| current.member(SNAPSHOTS, id));
            known.is_some_and(|known| known["manifest-list"] == new["manifest-list"])
        };
        if self.updates.iter().any(|update| update["action"] == "add-snapshot" && is_there(&update["snapshot"])) {
            return Err(Error::Repeated);
        }
        self.requirements.iter().try_for_each(|requirement| requirements::check(requirement, &current))?;
        let plain = |metadata| Committed { metadata, only_expires: false, obsolete_files: Vec::new() };
        if self.is_empty() {
            return Ok(plain(current));
        }
        if current.kind == Kind::View {
            return self.update(Draft::new(current, now_ms)).map(plain);
        }
        let entry = json!({ "metadata-file": url, "timestamp-ms": current.number("last-updated-ms") });
        current.list_mut("metadata-log").push(entry);
        let retained_before = current.snapshots() + current.branches_and_tags();
        let mut next = self.update(Draft::new(current, now_ms))?;
        let only_expires =
            self.updates.iter().all(is_removal) && next.snapshots() + next.branches_and_tags() < retained_before;
        let kept = next.count_property(FILES_LOGGED.0, FILES_LOGGED.1);
        let deletes = next.flag(DELETE_AFTER_COMMIT, false);
        let log = next.list_mut("metadata-log");
        let unlogged = log.drain(..log.len().saturating_sub(kept)).filter(|_| deletes);
        let obsolete_files = unlogged.filter_map(|entry| entry["metadata-file"].as_str().map(String::from)).collect();
        Ok(Committed { metadata: next, only_expires, obsolete_files })
    }

    fn check_steps(&self, metadata: &Metadata) -> Result<()> {
        let expiries = self.updates.iter().filter(|update| update["action"] == EXPIRE_ACTION);
        ensure!(expiries.count() <= 1, "A commit has at most one {EXPIRE_ACTION}.");
        let fields = metadata.root.as_object().into_iter().flat_map(|root| root.values());
        let listed: usize = fields.map(|it| it.as_object().map_or(members(it).len(), |map| map.len())).sum();
        let steps = (listed + self.updates.len()).saturating_mul(self.updates.len());
        ensure!(steps <= STEPS_MAX, "The commit has too many updates for this table. Make several commits.");
        Ok(())
    }

    fn update(&self, mut draft: Draft) -> Result<Metadata> {
        self.updates.iter().try_for_each(|update| draft.apply(update))?;
        draft.finish()
    }
}

fn is_removal(update: &Value) -> bool {
    update["action"].as_str().is_some_and(|action| action.starts_with("remove-") || action == EXPIRE_ACTION)
}

/// Makes one update of each run that removes snapshots and statistics. Java sends up to three for each snapshot that expires.
fn merge_removals(updates: Vec<Value>) -> Vec<Value> {
    let removed_ids = |update: &Value| field::<Vec<i64>>(update, "snapshot-ids").ok();
    let removes_snapshots = |update: &Value| update["action"] == "remove-snapshots" && removed_ids(update).is_some();
    let is_part = |update: &Value| {
        removes_snapshots(update)
            || ["remove-statistics", "remove-partition-statistics"].iter().any(|action| update["action"] == *action)
    };
    let mut merged = Vec::new();
    let mut rest = updates.into_iter().peekable();
    while rest.peek().is_some() {
        let (of_snapshots, of_statistics): (Vec<Value>, Vec<Value>) =
            std::iter::from_fn(|| rest.next_if(is_part)).partition(removes_snapshots);
        let ids: BTreeSet<i64> = of_snapshots.iter().filter_map(removed_ids).flatten().collect();
        // The statistics of a snapshot go with it.
        merged.extend(
            of_statistics.into_iter().filter(|it| it["snapshot-id"].as_i64().is_none_or(|id| !ids.contains(&id))),
        );
        merged.extend((!of_snapshots.is_empty()).then(|| json!({ "action": "remove-snapshots", "snapshot-ids": ids })));
        merged.extend(rest.next());
    }
    merged
}
