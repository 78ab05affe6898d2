//! Keeps a census from condemning a pack that objects still need.
//!
//! The members of a pack are in other shards than its row. So a recovery from one metadata node can lose the row, while
//! members that name the pack remain.

use super::report::{CensusReport, REMEDIES, VOUCH};
use plinth_client::{Client, Listed, RowlessPack};
use plinth_protocol::meta::Orphan;
use plinth_protocol::packs::PACKS;
use std::collections::BTreeMap;

/// Gives the objects that need packs without rows stripes of their own. `listed` has the fragments of each orphan.
/// `takes_any` says that an operator vouches for the stripes whose members can't be looked up. Returns the packs that have to
/// stay, each with the reason.
pub(super) async fn rescue(
    client: &Client,
    orphans: Vec<&Orphan>,
    listed: &Listed,
    takes_any: bool,
    found: &mut CensusReport,
) -> BTreeMap<String, String> {
    let mut by_pack: BTreeMap<&str, Vec<&Orphan>> = BTreeMap::new();
    for orphan in orphans.into_iter().filter(|orphan| orphan.owner.bucket == PACKS) {
        by_pack.entry(&orphan.owner.key).or_default().push(orphan);
    }
    let mut kept = BTreeMap::new();
    for (pack, stripes) in by_pack {
        let why = match client.rescue_rowless(pack, &stripes, listed, takes_any).await {
            Ok(RowlessPack::Unneeded) => continue,
            Ok(RowlessPack::WithoutTable) => format!("its table can't be read, so objects may need it. {VOUCH}"),
            Ok(RowlessPack::Rescued(count)) => {
                tracing::warn!(
                    event = "pack_rescued",
                    pack,
                    count,
                    "members of a pack without a row were written anew"
                );
                found.rescued += count as u64;
                format!("{count} objects needed it, and have stripes of their own now. The next census condemns it")
            }
            Ok(RowlessPack::LastCopy(key)) => {
                format!("it may have the last copy of the lost object {key:?}. {REMEDIES}")
            }
            Err(failure) => format!("objects may need it: {failure}"),
        };
        kept.insert(pack.to_owned(), why);
    }
    kept
}
