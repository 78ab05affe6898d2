//! Lets the active site's tables win over what a returning site had not sent.
//!
//! Two writers that don't know of each other give their commits the same names, and a table with commits of both is broken. So
//! if the active site has written in a table's folder of commits, the returning site hides its own unsent commits there. They
//! stay stored. If the active site has not gone on with the table, they stay current, and are sent after the failback. The
//! catalog is treated like one such folder. `clashes` finds the further cases in which unsent commits lose. An unsent delete marker is removed if it hides an object that the active site
//! serves, since a table there may still name that file.
//!
//! The active site may go on with a table at any time, so this is repeated until the writes come back. No clocks of different
//! sites are compared: a replica is the active site's later work if it has arrived here after the unsent commit was written.

mod clashes;
mod versions;

use super::queue::Queue;
use crate::bucket_scan::META_TIMEOUT;
use plinth_protocol::meta::{Command, DeleteObject, ErasureCommand, ObjectCommand, Outcome, RefusalKind};
use plinth_protocol::replication::{
    CATALOG_KEY, CopiesPage, CopyEnd, CopyEntry, CopyResult, Lane, Origin, Replica, commit_folder,
};
use plinth_protocol::site::keys::{HIDING_LOCATION, KeyAction, KeyResult, KeyStep};
use plinth_protocol::site::state::{SiteReport, unsent_name};
use plinth_protocol::{Failure, FailureKind, HybridTime, VersionId};
use std::collections::BTreeSet;
use tokio::time::Instant;
use versions::{Version, Whose, hiding_markers, list};

/// Versions that are hidden or removed at a time. Their names must fit into a report.
const VERSIONS_AT_A_TIME: usize = 64;

/// An unsent commit that must not stay current.
#[derive(Debug)]
struct Loser<'a> {
    version: &'a Version,
    /// The newest version of its key that the active site has.
    winner: Option<&'a Version>,
    /// It must stand before this time, so that the active site's versions win whatever the clocks say.
    below: HybridTime,
}

/// Returns the unsent commits that the active site has overtaken, among all versions of one folder in the order of a listing.
/// After a clash, those are all of them.
fn losers(versions: &[Version], has_clash: bool) -> Vec<Loser<'_>> {
    let theirs = || versions.iter().filter(|it| it.whose == Whose::Theirs);
    let last_arrival = theirs().map(|it| it.arrived).max();
    let is_overtaken = |it: &&Version| it.is_contender() && (has_clash || Some(it.arrived) < last_arrival);
    let Some(first) = versions.iter().filter(is_overtaken).map(|it| it.arrived).min() else { return Vec::new() };
    // Commits arrive in their order, so all that the active site has yet to send or to write is later than these.
    let gone_on_at = theirs().filter(|it| it.arrived > first).map(|it| it.modified).min();
    let mut all = Vec::new();
    for of_key in versions.chunk_by(|one, other| one.key == other.key) {
        let winner = of_key.iter().find(|it| it.is_shared());
        let limit = winner.map(|winner| winner.modified).or(gone_on_at);
        for (count, version) in (0..).zip(of_key.iter().filter(is_overtaken)) {
            // Each gets a place of its own, so that they keep their order. Without a limit it stays, below its marker's place.
            let below = limit.map_or(version.modified.next().next(), |limit| HybridTime(limit.0.saturating_sub(count)));
            all.push(Loser { version, winner, below });
        }
    }
    all
}

/// What one pass has done.
#[derive(Default)]
pub(super) struct Settled {
    /// Versions that it has hidden or removed. That may have uncovered others.
    pub changed: u64,
    /// Versions that are in the way, and that it could not move.
    pub blocked: u64,
}

/// Settles a standby's queue. `is_last`: the active site has stopped, and has sent everything.
pub(super) async fn settle(queue: Queue<'_>, is_last: bool) -> Result<Settled, Failure> {
    let mut settled = Settled::default();
    let can_move = queue.peer.client.checks_site_keys();
    // Without moving versions down, the outcome is certain only when no further replica can come.
    if queue.row.holds().is_resyncing || !(can_move || is_last) {
        return Ok(settled);
    }
    let mut done = BTreeSet::new();
    for lane in Lane::UNSENT {
        let mut after = None;
        while let CopiesPage { entries, last: Some(last) } = queue.page(lane, after).await? {
            for entry in &entries {
                let versions = match table_scope(entry) {
                    Some(scope) if done.insert(scope.to_owned()) => {
                        let versions = list(queue, scope, scope != CATALOG_KEY).await?;
                        let has_clash = clashes::exists(queue, scope, &versions).await?;
                        let blocked_before = settled.blocked;
                        hide(queue, &losers(&versions, has_clash), &mut settled).await?;
                        // The markers may be the only sign of the clash, so they stay as long as its commits do.
                        if has_clash && settled.blocked > blocked_before {
                            continue;
                        }
                        versions
                    }
                    None if entry.size_bytes == 0 => list(queue, &entry.key, false).await?,
                    _ => continue,
                };
                remove(queue, &hiding_markers(&versions), &mut settled).await?;
            }
            after = Some(last);
        }
    }
    Ok(settled)
}

/// Settles the queue of a site that has failed over before it had done so as a standby. It can't ask the peer any more. So it
/// hides only commits that were queued again, which a standby does after it has asked.
pub(super) async fn settle_alone(queue: Queue<'_>) -> Result<(), Failure> {
    let mut scopes = BTreeSet::new();
    let mut asked = BTreeSet::new();
    for lane in [Lane::Commits, Lane::Trailing].into_iter().filter(|_| queue.peer.client.checks_site_keys()) {
        let mut after = None;
        while let CopiesPage { entries, last: Some(last) } = queue.page(lane, after).await? {
            for entry in entries.iter().filter(|entry| queue.is_stale(entry) && entry.from == Some(Lane::Old)) {
                scopes.extend(table_scope(entry).map(str::to_owned));
                asked.insert((entry.key.clone(), entry.version));
            }
            after = Some(last);
        }
    }
    for scope in scopes {
        let versions = list(queue, &scope, scope != CATALOG_KEY).await?;
        let mut losers = losers(&versions, clashes::exists(queue, &scope, &versions).await?);
        losers.retain(|loser| asked.contains(&(loser.version.key.clone(), loser.version.id)));
        hide(queue, &losers, &mut Settled::default()).await?;
    }
    Ok(())
}

/// Returns the folder of a commit, or the key of the catalog.
fn table_scope(entry: &CopyEntry) -> Option<&str> {
    commit_folder(&entry.key).or((entry.key == CATALOG_KEY).then_some(CATALOG_KEY))
}

/// Lists versions for `plinth site status`.
async fn report(queue: Queue<'_>, versions: &[&Version]) -> Result<(), Failure> {
    let name = |it: &&Version| unsent_name(&queue.row.bucket, &it.key, it.id, it.marker);
    match versions {
        [] => Ok(()),
        _ => queue.peer.client.report_site(SiteReport::Unsent(versions.iter().map(name).collect())).await,
    }
}

async fn hide(queue: Queue<'_>, losers: &[Loser<'_>], settled: &mut Settled) -> Result<(), Failure> {
    let client = queue.peer.client;
    for some in losers.chunks(VERSIONS_AT_A_TIME) {
        let results = match client.checks_site_keys() {
            true => {
                let step = |it: &Loser<'_>| KeyStep {
                    key: it.version.key.clone(),
                    action: KeyAction::Hide((it.version.id, it.below)),
                };
                client.settle_keys(queue.row.name.bucket, some.iter().map(step).collect()).await?
            }
            false => cover(queue, some).await?,
        };
        let hidden = some.iter().zip(results).filter(|(_, result)| *result == KeyResult::Done);
        let hidden: Vec<&Version> = hidden.map(|(loser, _)| loser.version).collect();
        settled.changed += hidden.len() as u64;
        settled.blocked += (some.len() - hidden.len()) as u64;
        report(queue, &hidden).await?;
    }
    Ok(())
}

/// Hides commits below feature level 20, where no version can be moved. One that stands above the active site's version stays.
async fn cover(queue: Queue<'_>, losers: &[Loser<'_>]) -> Result<Vec<KeyResult>, Failure> {
    let mut results = Vec::new();
    let mut discarded = Vec::new();
    for Loser { version, winner, .. } in losers {
        if winner.is_some_and(|winner| winner.modified < version.modified) {
            results.push(KeyResult::Blocked);
            continue;
        }
        if winner.is_none() {
            // As a replica the marker takes its place by its time, and is not sent.
            let replica = Replica {
                version: VersionId(!(version.id.0 ^ u128::from(version.modified.0))),
                origin: Origin { time: version.modified.next(), location: HIDING_LOCATION.into() },
                // The bucket's own generation may be above the pair's fence.
                generation: u64::MAX,
                changed: Default::default(),
                here: String::new(),
                bypass: false,
                announces: true,
                is_from_outside: false,
            };
            let marker = DeleteObject { replica: Some(Box::new(replica)), ..deletion(queue, version, None) };
            if !commit(queue, version, ObjectCommand::DeleteObject(marker).into()).await? {
                results.push(KeyResult::Blocked);
                continue;
            }
        }
        results.push(KeyResult::Done);
        let key = version.key.clone();
        discarded.push(CopyResult { key, version: version.id, changed: Default::default(), end: CopyEnd::Discarded });
    }
    queue.report(discarded).await.map(|()| results)
}

async fn remove(queue: Queue<'_>, markers: &[&Version], settled: &mut Settled) -> Result<(), Failure> {
    for some in markers.chunks(VERSIONS_AT_A_TIME) {
        // A marker that has gone can't be listed any more.
        report(queue, some).await?;
        for marker in some {
            let erase = ErasureCommand::EraseVersion(deletion(queue, marker, Some(marker.id)));
            let is_removed = commit(queue, marker, erase.into()).await?;
            settled.changed += u64::from(is_removed);
            settled.blocked += u64::from(!is_removed);
        }
    }
    Ok(())
}

fn deletion(queue: Queue<'_>, of: &Version, version: Option<VersionId>) -> DeleteObject {
    let bucket = queue.row.name.bucket;
    DeleteObject { bucket, key: of.key.clone(), expectation: None, version, bypass: false, replica: None }
}

/// Returns false if a snapshot needs the version as it is.
async fn commit(queue: Queue<'_>, of: &Version, command: Command) -> Result<bool, Failure> {
    let client = queue.peer.client;
    let group = client.group_of(queue.row.name.bucket, &of.key);
    match client.mutate(group, command, None, Instant::now() + META_TIMEOUT).await? {
        Outcome::Refused(refusal) if refusal.kind == RefusalKind::VersionInUse => Ok(false),
        Outcome::Refused(refusal) => {
            Err(Failure::new(FailureKind::Conflict, format!("{}: {}", queue.row.bucket, refusal.text)))
        }
        _ => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use super::Whose::*;
    use super::versions::tests::versions;
    use super::*;

    fn hidden(all: &[(&str, Whose, u64, u64)]) -> Vec<(u128, u64)> {
        losers(&versions(all), false).iter().map(|loser| (loser.version.id.0, loser.below.0)).collect()
    }

    #[test]
    fn commits_stay_unless_the_active_site_has_gone_on_with_their_table() {
        assert_eq!(hidden(&[("0.json", Unsent, 10, 10), ("1.json", Unsent, 20, 20)]), []);
        assert_eq!(
            hidden(&[("0.json", Theirs, 5, 6), ("1.json", Unsent, 20, 20)]),
            [],
            "it was written on top of theirs"
        );
    }

    #[test]
    fn the_active_sites_commit_wins_although_its_time_is_earlier() {
        let all = [
            ("0.json", Sent, 10, 10),
            ("1.json", Unsent, 90, 90),
            ("1.json", Theirs, 50, 100),
            ("2.json", Unsent, 95, 95),
        ];
        assert_eq!(hidden(&all), [(1, 50), (3, 50)]);
    }

    #[test]
    fn a_metadata_file_with_a_random_name_is_never_hidden() {
        assert_eq!(hidden(&[("1-a.metadata.json", Unsent, 10, 10), ("1-b.metadata.json", Theirs, 20, 30)]), []);
    }

    #[test]
    fn only_markers_over_the_active_sites_objects_are_removed() {
        let all = [
            ("a!", Unsent, 20, 20),
            ("a", Sent, 10, 10),
            ("b!", Unsent, 20, 20),
            ("b", Unsent, 10, 10),
            ("c", Unsent, 30, 30),
            ("c!", Unsent, 20, 20),
            ("c", Sent, 10, 10),
        ];
        assert_eq!(Vec::from_iter(hiding_markers(&versions(&all)).iter().map(|it| it.id.0)), [0]);
    }
}
