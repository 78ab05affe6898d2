//! A commit: requirements that must hold, and updates that make the next metadata.

use crate::error::{Error, Result, ensure};
use crate::json::{self, field, members};
use crate::metadata::{Metadata, SNAPSHOTS, TABLE_FORMAT_DEFAULT};
use crate::names::Kind;
use crate::requirements::{self, ASSERT_CREATE};
use crate::updates::Draft;
use serde_json::{Value, json};

/// Bounds the time of a commit: its updates times the members of the metadata's lists, which each may search.
const STEPS_MAX: usize = 10_000_000;
/// The earlier metadata files that a table's log names, unless its property says otherwise.
const FILES_LOGGED: (&str, usize) = ("write.metadata.previous-versions-max", 100);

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
        let (requirements, mut updates) = (take("requirements"), take("updates"));
        // Java expires snapshots with one update for each.
        updates.dedup_by(|next, first| {
            let both_remove = [&*next, &*first].iter().all(|update| update["action"] == "remove-snapshots");
            let lists =
                both_remove.then(|| first["snapshot-ids"].as_array_mut().zip(next["snapshot-ids"].as_array_mut()));
            lists.flatten().map(|(all, more)| all.append(more)).is_some()
        });
        Ok(Commit { requirements, updates })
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
        self.update(blank, now_ms)
    }

    /// Returns the metadata that follows the current one, which is in the file at `url`.
    ///
    /// # Errors
    /// `Conflict` if a requirement fails; `Repeated` if its snapshot is there already; `Invalid`.
    pub fn apply(&self, mut current: Metadata, url: &str, now_ms: i64) -> Result<Metadata> {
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
        if self.is_empty() {
            return Ok(current);
        }
        if current.kind == Kind::View {
            return self.update(current, now_ms);
        }
        let entry = json!({ "metadata-file": url, "timestamp-ms": current.number("last-updated-ms") });
        current.list_mut("metadata-log").push(entry);
        let mut next = self.update(current, now_ms)?;
        let kept = next.count_property(FILES_LOGGED.0, FILES_LOGGED.1);
        let log = next.list_mut("metadata-log");
        log.drain(..log.len().saturating_sub(kept));
        Ok(next)
    }

    fn check_steps(&self, metadata: &Metadata) -> Result<()> {
        let fields = metadata.root.as_object().into_iter().flat_map(|root| root.values());
        let listed: usize = fields.map(|it| it.as_object().map_or(members(it).len(), |map| map.len())).sum();
        let steps = (listed + self.updates.len()).saturating_mul(self.updates.len());
        ensure!(steps <= STEPS_MAX, "The commit has too many updates for this table. Make several commits.");
        Ok(())
    }

    fn update(&self, metadata: Metadata, now_ms: i64) -> Result<Metadata> {
        let mut draft = Draft::new(metadata, now_ms);
        self.updates.iter().try_for_each(|update| draft.apply(update))?;
        draft.finish()
    }
}
