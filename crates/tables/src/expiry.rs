//! Decides which snapshots, branches and tags a table's retention lets go, by the rules of Iceberg's specification.

use crate::error::{Error, Result, ensure};
use crate::json::field;
use crate::metadata::{MAIN, Metadata, SNAPSHOTS};
use crate::snapshots;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Plinth's own update, which expires snapshots. It is decided on the metadata that it changes, so it neither conflicts with
/// writers nor removes a snapshot that one has just tagged. Its optional field `keep` is that of [`Expiry::of`].
pub const EXPIRE_ACTION: &str = "plinth-expire-snapshots";
/// The properties of the retention, with their defaults.
const SNAPSHOT_AGE_MS_MAX: (&str, i64) = ("history.expire.max-snapshot-age-ms", 5 * 24 * 3600 * 1000);
const SNAPSHOTS_MIN: (&str, i64) = ("history.expire.min-snapshots-to-keep", 1);
const REFERENCE_AGE_MS_MAX: (&str, i64) = ("history.expire.max-ref-age-ms", i64::MAX);
/// Bounds the time of an expiry: the branches times the snapshots that each may descend from.
const STEPS_MAX: usize = 10_000_000;

/// What an expiry removes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The ids of snapshots.
    pub snapshots: BTreeSet<i64>,
    /// The names of branches and tags.
    pub references: Vec<String>,
}

impl Metadata {
    /// Returns whether its snapshots may expire, and its unused files be deleted.
    pub fn allows_garbage_collection(&self) -> bool {
        self.flag("gc.enabled", true)
    }
}

struct Snapshot {
    parent: Option<i64>,
    age_ms: i64,
}

impl Expiry {
    /// Decides what expires now. With `keep`, each branch keeps only so many snapshots, however young the others are.
    ///
    /// # Errors
    /// `Invalid` if the table forbids garbage collection, or a setting of its retention is no number.
    pub fn of(table: &Metadata, keep: Option<u32>, now_ms: i64) -> Result<Self> {
        ensure!(table.allows_garbage_collection(), "The table has gc.enabled=false: other tables may use its files.");
        let [snapshot_age_ms, snapshots_min, reference_age_ms] =
            [SNAPSHOT_AGE_MS_MAX, SNAPSHOTS_MIN, REFERENCE_AGE_MS_MAX].map(|it| setting(table, it));
        let mut all = BTreeMap::new();
        for snapshot in table.list(SNAPSHOTS.list) {
            let age_ms = now_ms.saturating_sub(field(snapshot, "timestamp-ms")?);
            let parent = field(snapshot, "parent-snapshot-id")?;
            all.insert(field::<i64>(snapshot, "snapshot-id")?, Snapshot { parent, age_ms });
        }
        let mut expiry = Expiry::default();
        let mut kept = BTreeSet::new();
        let mut reached = BTreeSet::new();
        let mut steps = 0;
        for (name, reference) in table.root["refs"].as_object().into_iter().flatten() {
            let own = |name: &str, default: &Result<i64>| reference[name].as_i64().map_or(default.clone(), Ok);
            let head: i64 = field(reference, "snapshot-id")?;
            let age_ms_max = own("max-ref-age-ms", &reference_age_ms)?;
            if name != MAIN && all.get(&head).is_none_or(|head| head.age_ms > age_ms_max) {
                expiry.references.push(name.clone());
                continue;
            }
            let (count, age_ms_max) = match keep {
                Some(count) => (count.into(), i64::MIN),
                None => (own("min-snapshots-to-keep", &snapshots_min)?, own("max-snapshot-age-ms", &snapshot_age_ms)?),
            };
            let length_max = if reference["type"] == "tag" { 1 } else { all.len() };
            let ancestors = std::iter::successors(Some(head), |id| all.get(id)?.parent).take(length_max);
            let mut is_kept = true;
            for (position, id) in (0..).zip(ancestors) {
                steps += 1;
                ensure!(steps <= STEPS_MAX, "The table has too many branches and snapshots for one expiry.");
                is_kept &= position < count.max(1) || all.get(&id).is_some_and(|it| it.age_ms <= age_ms_max);
                kept.extend(is_kept.then_some(id));
                reached.insert(id);
            }
        }
        // A snapshot that no branch reaches may be staged, and wait for its publication.
        let age_ms_max = if keep.is_some() { i64::MIN } else { snapshot_age_ms? };
        let goes = |id: &i64, it: &Snapshot| !kept.contains(id) && (reached.contains(id) || it.age_ms > age_ms_max);
        expiry.snapshots.extend(all.iter().filter(|(id, it)| goes(id, it)).map(|(id, _)| id));
        Ok(expiry)
    }

    /// Returns whether nothing expires.
    pub fn is_empty(&self) -> bool {
        *self == Expiry::default()
    }

    /// Removes what expires from the metadata.
    pub fn apply(&self, table: &mut Metadata) {
        for name in &self.references {
            table.map_mut("refs").remove(name);
        }
        snapshots::remove(table, &self.snapshots);
    }
}

fn setting(table: &Metadata, (name, default): (&str, i64)) -> Result<i64> {
    match &table.root["properties"][name] {
        Value::String(text) => text.parse().ok().filter(|number| *number >= 0),
        _ => Some(default),
    }
    .ok_or_else(|| Error::Invalid(format!("The table's property {name} is not a whole number of 0 or more.")))
}
