//! Keeps a census from condemning a pack that objects still need.
//!
//! The members of a pack are in other shards than its row. So a recovery from one metadata node can lose the row, while
//! members that name the pack remain.

use super::report::CensusReport;
use plinth_client::{Client, Listed, RowlessPack};
use plinth_protocol::GroupId;
use plinth_protocol::meta::Orphan;
use plinth_protocol::packs::PACKS;
use std::collections::{BTreeMap, BTreeSet};

/// Removes the stripes of such packs from the orphans, and gives their members stripes of their own. `listed` has the
/// fragments of each orphan. `takes_any` says that an operator vouches for the stripes whose members can't be looked up.
pub(super) async fn keep_needed(
    client: &Client,
    orphans: &mut BTreeMap<GroupId, Vec<Orphan>>,
    listed: &Listed,
    takes_any: bool,
    found: &mut CensusReport,
) {
    let mut by_pack: BTreeMap<&str, Vec<&Orphan>> = BTreeMap::new();
    for orphan in orphans.values().flatten().filter(|orphan| orphan.owner.bucket == PACKS) {
        by_pack.entry(&orphan.owner.key).or_default().push(orphan);
    }
    let mut kept = BTreeSet::new();
    for (pack, stripes) in by_pack {
        let why = match client.rescue_rowless(pack, &stripes, listed, takes_any).await {
            Ok(RowlessPack::Unneeded) => continue,
            Ok(RowlessPack::WithoutTable) if takes_any && stripes.iter().all(|it| it.owner.offset > 0) => continue,
            Ok(RowlessPack::WithoutTable) => "its table can't be read, so objects may need it".into(),
            Ok(RowlessPack::Rescued(count)) => {
                tracing::warn!(
                    event = "pack_rescued",
                    pack,
                    count,
                    "members of a pack without a row were written anew"
                );
                format!("{count} objects needed it, and have stripes of their own now. The next census condemns it")
            }
            Err(failure) => format!("objects may need it: {failure}"),
        };
        found.not_condemned = Some(format!("the pack {pack} has no row, and stays: {why}"));
        kept.insert(pack.to_owned());
    }
    for of_shard in orphans.values_mut() {
        of_shard.retain(|orphan| orphan.owner.bucket != PACKS || !kept.contains(&orphan.owner.key));
    }
}
