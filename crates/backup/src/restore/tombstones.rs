//! Restores a bucket's tombstones, the records of deleted versions. Without them, a resync from another location would
//! bring those versions back.

use super::prepared::{BucketPlan, Restore};
use super::target_cluster::{accepted, commit};
use crate::restore_error::Result;
use plinth_protocol::meta::{IMPORTS_MAX, ImportCommand, ImportTombstones, Tombstone};
use plinth_protocol::{BucketId, GroupId};
use std::collections::BTreeMap;

/// Tombstones of all buckets that wait for their commits.
const WAITING_MAX: usize = 16 * IMPORTS_MAX;

type Waiting = BTreeMap<(GroupId, BucketId), Vec<Tombstone>>;

impl Restore {
    /// Gives each bucket, which has this id in the target, the tombstones of its source. A copy has no other location.
    pub(super) async fn copy_tombstones(&self, opened: Vec<(&BucketPlan, BucketId)>) -> Result<()> {
        let originals = opened.into_iter().filter(|(plan, _)| !plan.is_copy() && self.request.sample_seed.is_none());
        let buckets: BTreeMap<_, _> =
            originals.map(|(plan, id)| (plan.source.bucket, (&plan.selection.keys, id))).collect();
        let (mut tombstones, mut waiting, mut count) = (self.source.rows.tombstones(self.at), Waiting::new(), 0);
        while let Some((source, tombstone)) = tombstones.take()? {
            let Some(&(_, bucket)) = buckets.get(&source).filter(|(keys, _)| keys.contains(&tombstone.key)) else {
                continue;
            };
            waiting.entry((self.target.group_of(bucket, &tombstone.key), bucket)).or_default().push(tombstone);
            count += 1;
            if count % WAITING_MAX == 0 {
                self.import_tombstones(std::mem::take(&mut waiting)).await?;
            }
        }
        self.import_tombstones(waiting).await
    }

    async fn import_tombstones(&self, waiting: Waiting) -> Result<()> {
        for ((group, bucket), all) in waiting {
            for some in all.chunks(IMPORTS_MAX) {
                let import = ImportCommand::ImportTombstones(ImportTombstones { bucket, tombstones: some.to_vec() });
                accepted(commit(&self.target, group, import).await?)?;
            }
        }
        Ok(())
    }
}
