//! Finds the Iceberg tables that a restore touches, and those that it may leave unreadable.
//!
//! A backup has each table as it was at one moment. So the names of keys tell: a table is whole unless the restore leaves some of
//! its files out, or sets it back apart from the index that names it.

use super::prepared::{BucketPlan, Restore};
use super::target_cluster::{ask, unexpected};
use crate::replay::Version;
use crate::restore_error::Result;
use plinth_client::Client;
use plinth_protocol::BucketId;
use plinth_protocol::meta::{ObjectQuery, Query, Reply};
use plinth_protocol::object::check_key;
use plinth_tables::{INDEX_KEY, Location, POINTER_PATH, folders_above};
use std::collections::BTreeSet;

/// Most folders of each kind that are kept for one bucket. Beyond it, the whole bucket is in doubt.
const FOLDERS_MAX: usize = 100_000;

/// Returns the folder of the table whose pointer a key is.
pub(super) fn folder_of_pointer(key: &str) -> Option<&str> {
    key.strip_suffix(POINTER_PATH).filter(|folder| folder.is_empty() || folder.ends_with('/'))
}

/// What the restored versions of one bucket tell of its tables.
#[derive(Default)]
pub(super) struct Sightings {
    tables: BTreeSet<String>,
    /// The folders of current objects that were erased since.
    gaps: BTreeSet<String>,
}

impl Sightings {
    /// Takes note of a version that the restore selects.
    pub(super) fn handle_version(&mut self, version: &Version, is_erased: bool) {
        if !version.is_latest || version.row.marker {
            return;
        }
        if self.tables.len() < FOLDERS_MAX {
            self.tables.extend(folder_of_pointer(&version.key).map(String::from));
        }
        if is_erased && self.gaps.len() < FOLDERS_MAX {
            self.gaps.extend(folders_above(&version.key).last().map(String::from));
        }
    }

    fn has_gap(&self, table: &str) -> bool {
        self.gaps.len() >= FOLDERS_MAX
            || self.gaps.range(table.to_owned()..).next().is_some_and(|it| it.starts_with(table))
    }
}

/// Returns whether a living bucket has an object.
pub(super) async fn has_object(target: &Client, bucket: BucketId, key: &str) -> Result<bool> {
    if check_key(key).is_err() {
        return Ok(false);
    }
    let query = ObjectQuery { bucket, key: key.into(), body: false, version: None };
    match ask(target, target.group_of(bucket, key), Query::Object(query)).await? {
        Reply::Object(_) => Ok(true),
        Reply::Marker(_) | Reply::Absent(_) => Ok(false),
        _ => Err(unexpected()),
    }
}

impl Restore {
    /// Returns the tables of a bucket that the restore touches, each as `BUCKET/FOLDER/`, and whether it may be left unreadable.
    pub(super) async fn judge_tables(&self, plan: &BucketPlan, seen: &Sightings) -> Result<Vec<(String, bool)>> {
        if self.request.only_lost {
            return Ok(Vec::new());
        }
        let keys = &plan.selection.keys;
        let named = |folder: &str| format!("{}/{folder}", plan.name);
        let living = plan.living.as_ref().filter(|_| plan.is_over).map(|row| row.bucket);
        let keeps_index = match living {
            Some(bucket) => !keys.contains(INDEX_KEY) && has_object(&self.target, bucket, INDEX_KEY).await?,
            None => false,
        };
        // Another table may have taken a location since, unless that ends in the UUID of one.
        let is_reusable = |folder: &str| {
            Location::try_from(folder.trim_end_matches('/').to_owned()).is_ok_and(|location| location.uuid().is_none())
        };
        let is_part = |folder: &str| keys.is_exact || !folder.starts_with(&keys.prefix);
        let is_in_doubt = |folder: &str| seen.has_gap(folder) || is_part(folder) || keeps_index && is_reusable(folder);
        let mut all = Vec::from_iter(seen.tables.iter().map(|folder| (named(folder), is_in_doubt(folder))));
        if seen.tables.len() >= FOLDERS_MAX || (keys.contains(INDEX_KEY) && !keys.prefix.is_empty() && living.is_some())
        {
            all.push((named(""), true));
        }
        // The living pointer names newer files, which the restore removes from a part of the table.
        if let Some(bucket) = living.filter(|_| !keys.is_exact && !self.request.keeps_new) {
            let around =
                Vec::from_iter(folders_above(&keys.prefix).filter(|it| is_part(it) && !seen.tables.contains(*it)));
            for folder in around {
                if has_object(&self.target, bucket, &format!("{folder}{POINTER_PATH}")).await? {
                    all.push((named(folder), true));
                }
            }
        }
        Ok(all)
    }
}
