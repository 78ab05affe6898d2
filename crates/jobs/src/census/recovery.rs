//! The check of what a recovery from one voter has missed.
//!
//! A recovered shard may not know of some rewrites. Its rows then name places that were destroyed since, while the bytes are in
//! a pack, or in stripes to which no row refers. So the shard remembers the recovery until a census has looked at all packs and
//! at all such stripes, however young. Until then the status warns, no orphan is condemned, rewrites wait, and no disk is emptied.
//!
//! The census gives objects their bytes back from packs. Any object that is still lost keeps the recovery unchecked, because its
//! last copy may be anywhere, even on disks that the recovered map lacks. An operator restores or deletes it, or accepts the loss.

use super::orphans::describe_one;
use super::packs;
use super::patience::{META_TIMEOUT, patiently};
use super::report::{CensusReport, REMEDIES, VOUCH};
use crate::bucket_scan::shard_stat;
use futures_util::future::join_all;
use plinth_client::{Client, Listed};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{JobCommand, Orphan};
use plinth_protocol::packs::PACKS;
use plinth_protocol::{DiskId, Failure, FragmentId, HybridTime};
use tokio::time::Instant;

/// Packs that are asked for at a time.
const PACKS_AT_A_TIME: u32 = 64;
/// Stripes that are looked at at a time.
const STRIPES_AT_A_TIME: usize = 32;

/// The check of a recovery within a census, or within one of its parts.
pub(super) struct Check {
    /// The latest recovery that no census had checked when this one began. Shards below feature level 22 remember none.
    pub(super) recovered_ms: Option<u64>,
    /// An operator vouches for the stripes of which nothing can be found out.
    is_vouched_for: bool,
    /// The fragments without a row in the current batch.
    unclaimed: Listed,
    /// The stripes of packs without a row in all batches so far, and their fragments.
    of_packs: Vec<Orphan>,
    pack_fragments: Listed,
}

impl Check {
    /// Returns a check if some shard has a recovery that is not confirmed, or not checked.
    pub(super) async fn begin(client: &Client, is_vouched_for: bool) -> Result<Option<Check>, Failure> {
        let mut recovered_ms = None;
        let mut is_due = false;
        for group in client.each_shard() {
            let stat = patiently(|| shard_stat(client, group)).await?;
            recovered_ms = recovered_ms.max(stat.unchecked_recovery_ms);
            is_due |= stat.recovered.is_some() || stat.unchecked_recovery_ms.is_some();
        }
        let unclaimed = Listed::new();
        let of_packs = Vec::new();
        let pack_fragments = Listed::new();
        Ok(is_due.then_some(Check { recovered_ms, is_vouched_for, unclaimed, of_packs, pack_fragments }))
    }

    /// Gives objects their bytes back from the packs that have rows.
    pub(super) async fn search_packs(&self, client: &Client, found: &mut CensusReport) -> Result<(), Failure> {
        let mut next = client.map().has(Feature::Packs).then(String::new);
        while let Some(from) = next {
            let page = patiently(|| client.packs(&from, PACKS_AT_A_TIME)).await?;
            for pack in &page.packs {
                match client.rescue_from(pack).await {
                    Ok(count) => found.rescued += count as u64,
                    // The recovery may have brought back the row of a destroyed pack, and the pack job waits for this check.
                    // If objects name the pack, it stays, and the count of stripes finds it lost.
                    Err(_) if client.abandon_if_lost(pack, HybridTime(0)).await == Ok(true) => {}
                    Err(failure) => found.note_unchecked(format!("objects may need the pack {}: {failure}", pack.key)),
                }
            }
            tracing::info!(from, packs = page.packs.len(), "packs are checked after a recovery");
            next = page.next;
        }
        Ok(())
    }

    /// Notes a fragment to which no row refers.
    pub(super) fn note(&mut self, disk: DiskId, fragment: FragmentId) {
        self.unclaimed.entry(fragment.stripe).or_default().push((disk, fragment));
    }

    /// Looks at the stripes of a batch that have no row. Returns those whose object has lost its data.
    pub(super) async fn end_batch(&mut self, client: &Client, found: &mut CensusReport) -> Vec<Orphan> {
        let mut last_copies = Vec::new();
        for some in Vec::from_iter(std::mem::take(&mut self.unclaimed)).chunks(STRIPES_AT_A_TIME) {
            let judged = join_all(Vec::from_iter(some.iter().map(|(_, fragments)| judge(client, fragments)))).await;
            for ((stripe, fragments), judged) in some.iter().zip(judged) {
                match judged {
                    Ok(Some((orphan, _))) if orphan.owner.bucket == PACKS => {
                        self.of_packs.push(orphan);
                        self.pack_fragments.insert(*stripe, fragments.clone());
                    }
                    Ok(Some((orphan, true))) => last_copies.push(orphan),
                    Ok(Some((_, false))) => {}
                    Ok(None) if self.is_vouched_for => {}
                    Ok(None) => found.note_unchecked(format!("no disk tells whose the stripe {stripe} is. {VOUCH}")),
                    Err(failure) => found.note_unchecked(format!("the stripe {stripe} may be needed: {failure}")),
                }
            }
        }
        if !last_copies.is_empty() {
            found.note_unchecked(lost_objects());
        }
        last_copies
    }

    /// Gives objects their bytes back from the packs that have no rows.
    pub(super) async fn end(&self, client: &Client, found: &mut CensusReport) {
        let needed =
            packs::rescue(client, self.of_packs.iter().collect(), &self.pack_fragments, self.is_vouched_for, found)
                .await;
        for (pack, why) in needed {
            found.note_unchecked(format!("the pack {pack} has no row: {why}"));
        }
    }
}

/// Returns whose a stripe is, and whether that object has lost its data. Returns nothing if no disk tells.
async fn judge(client: &Client, fragments: &[(DiskId, FragmentId)]) -> Result<Option<(Orphan, bool)>, Failure> {
    let Some(orphan) = describe_one(client, fragments).await else { return Ok(None) };
    let has_lost_data = orphan.owner.bucket != PACKS && client.has_lost_data(&orphan.owner).await?;
    Ok(Some((orphan, has_lost_data)))
}

fn lost_objects() -> String {
    format!(
        "the last copies of lost objects may be on the disks, also on those of nodes that the recovery has forgotten. {REMEDIES}. \
         To go on without that: plinth census run --accept-losses"
    )
}

/// Tells the shards that the recoveries up to a time are checked, unless the finished report has something against that.
/// Accepted losses are written off first, also without a recovery.
pub(super) async fn settle(
    client: &Client,
    recovered_ms: Option<u64>,
    accepts_losses: bool,
    found: &mut CensusReport,
) -> Result<(), Failure> {
    if accepts_losses {
        super::losses::write_off(client).await?;
    }
    let Some(recovered_ms) = recovered_ms else { return Ok(()) };
    if found.stripes.lost > 0 {
        found.note_unchecked(lost_objects());
    }
    if accepts_losses {
        found.recovery_unchecked = None;
    }
    if let Some(disk) = found.disks_not_counted.first() {
        found.note_unchecked(format!("the disk {} has not answered. Bring it back, or declare it lost", disk.name));
    }
    if found.rescued > 0 {
        found.note_unchecked("objects were rescued while it counted. The next census checks them".into());
    }
    for group in client.each_shard().filter(|_| found.recovery_unchecked.is_none()) {
        let settle = || {
            client.mutate(group, JobCommand::SettleRecovery(recovered_ms).into(), None, Instant::now() + META_TIMEOUT)
        };
        patiently(settle).await?;
    }
    Ok(())
}
