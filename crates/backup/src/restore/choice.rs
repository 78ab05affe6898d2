//! Chooses the backup for a point in time by the summaries in the repository's chain.
//!
//! A repository may hold thousands of backups, and a manifest may have tens of megabytes. So only the manifests that can
//! change the choice are read. Normally that is one.

use crate::replay::{choose, covered_time};
use crate::repository::calendar_of;
use crate::repository::{Manifest, Repository, Summary};
use crate::restore_error::Result;
use plinth_protocol::HybridTime;

/// Returns the time `at`, or without it the latest time of the backups. Fails unless a backup covers that time.
pub(super) fn time_in(backups: &[Summary], at: Option<HybridTime>) -> Result<HybridTime> {
    covered_time(backups.iter().map(|backup| (backup.earliest, backup.latest)).collect(), at, &calendar_of(backups))
}

/// Returns the backup that [`choose`] would choose among those with the widest range of shards. One of `backups` must
/// cover the time.
pub(super) async fn backup_at(repository: &Repository, backups: &[Summary], at: HybridTime) -> Result<Manifest> {
    let mut covering = Vec::from_iter(backups.iter().filter(|backup| (backup.earliest..=backup.latest).contains(&at)));
    // A damaged backup is used only if no other has its shards at that time. It may still restore a part.
    let undamaged = repository.undamaged(&repository.state().await?).await?;
    let undamaged = std::collections::BTreeSet::from_iter(undamaged.iter().map(|backup| backup.id));
    let whole = Vec::from_iter(covering.iter().filter(|it| undamaged.contains(&it.id)).map(|it| it.shards));
    covering.retain(|backup| undamaged.contains(&backup.id) || !whole.contains(&backup.shards));
    let oldest = oldest_of_widest(repository, &covering).await?;
    if oldest.contents.unreadable.is_empty() {
        return Ok(oldest);
    }
    let after_oldest = covering.iter().copied().skip_while(|backup| backup.id != oldest.id).skip(1);
    let later = Vec::from_iter(after_oldest.filter(|backup| backup.earliest == oldest.contents.earliest));
    with_fewest_losses(repository, oldest, &later, at).await
}

/// Backups from before and after a change of the agent's range can cover the same time. The wider range is preferred.
async fn oldest_of_widest(repository: &Repository, covering: &[&Summary]) -> Result<Manifest> {
    let (first, others) = covering.split_first().expect("a backup covers the time");
    let mut widest = repository.backup(first.id).await?;
    let mut seen = vec![first.shards];
    for summary in others {
        if widest.contents.shards.is_none() || seen.contains(&summary.shards) {
            continue;
        }
        seen.push(summary.shards);
        let other = repository.backup(summary.id).await?;
        if other.contents.span().includes(widest.contents.span()) {
            widest = other;
        }
    }
    Ok(widest)
}

/// Looks among the later backups for one that has the stripes which the oldest one lacks.
async fn with_fewest_losses(
    repository: &Repository,
    oldest: Manifest,
    later: &[&Summary],
    at: HybridTime,
) -> Result<Manifest> {
    let lost = std::collections::BTreeSet::from_iter(oldest.contents.unreadable.clone());
    let still_lost = |backup: &Manifest| backup.contents.unreadable.iter().filter(|id| lost.contains(id)).count();
    let Some(last) = later.last() else { return Ok(oldest) };
    // A backup inherits the stripes of the one before it. So if the last one lacks them all, every one does.
    if still_lost(&repository.backup(last.id).await?) == lost.len() {
        return Ok(oldest);
    }
    let oldest_id = oldest.id;
    let mut candidates = vec![oldest];
    for summary in later {
        candidates.push(repository.backup(summary.id).await?);
        let best = choose(&candidates, Some(at))?.0.id;
        candidates.retain(|backup| backup.id == oldest_id || backup.id == best);
        if candidates.iter().any(|backup| still_lost(backup) == 0) {
            break;
        }
    }
    Ok(candidates.pop().expect("the oldest backup is always kept"))
}
