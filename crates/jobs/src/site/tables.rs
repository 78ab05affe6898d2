//! Keeps tables readable when a site returns after a failover with table commits that it never sent.
//!
//! Two writers that don't know of each other give their commits the same names, and a table with commits of both is
//! broken. So the active site's commits win:
//!
//! - If the active site has written in a table's folder of commits, the returning site hides its own unsent commits
//!   there. The hidden commits stay stored. The catalog is treated like one such folder.
//! - If the active site has not written to the table, the unsent commits stay current, and are sent after the failback.
//!   `clashes` finds the exceptions.
//! - An unsent delete marker is removed if it hides an object that the active site serves, because a table there may
//!   still name that file.
//! - At a site whose time has been corrected, an unsent version of any key is hidden if it covers one that the active site has
//!   written since. An outage before the correction makes the dates of such versions too late, by a time that nobody knows.
//!
//! The active site may write to a table at any time, so the check is repeated until the failback. It never compares the
//! clocks of different sites. A replica counts as the active site's later work if it arrived here after the unsent
//! commit was written.

mod clashes;
mod versions;

use super::queue::Queue;
use crate::bucket_scan::META_TIMEOUT;
use futures_util::future::try_join_all;
use plinth_protocol::meta::{Command, DeleteObject, ErasureCommand, ObjectCommand, Outcome, RefusalKind};
use plinth_protocol::replication::{CATALOG_KEY, CopiesPage, CopyEnd, CopyEntry, CopyResult, Lane, Origin, Replica};
use plinth_protocol::site::keys::{HIDING_LOCATION, KeyAction, KeyResult, KeyStep};
use plinth_protocol::site::state::{SiteReport, unsent_name};
use plinth_protocol::{Failure, FailureKind, HybridTime, VersionId};
use std::collections::BTreeSet;
use tokio::time::Instant;
use versions::{Version, Whose, list, unsent_deletions};

/// Versions that are hidden or removed at a time. Their names must fit into a report.
const VERSIONS_AT_A_TIME: usize = 64;

/// An unsent commit that must not stay current.
#[derive(Debug)]
struct Loser<'a> {
    version: &'a Version,
    /// The newest version of its key that the active site has.
    winner: Option<&'a Version>,
    /// The commit is placed before this time in its key's history, so that the active site's versions win whatever the
    /// clocks say.
    below: HybridTime,
}

/// Returns the unsent commits that must be hidden: those that were written before a replica from the active site
/// arrived, or all of them if `has_clash` is set. `versions` has all versions of one folder, in the order of a listing.
fn losers(versions: &[Version], has_clash: bool) -> Vec<Loser<'_>> {
    let theirs = || versions.iter().filter(|it| it.whose == Whose::Theirs);
    let last_arrival = theirs().map(|it| it.arrived).max();
    let is_overtaken = |it: &&Version| it.is_contender() && (has_clash || Some(it.arrived) < last_arrival);
    let Some(first) = versions.iter().filter(is_overtaken).map(|it| it.arrived).min() else { return Vec::new() };
    // The time at which the active site continued the table. Commits arrive in order, so whatever that site sends or
    // writes from now on has a later time.
    let continued_at = theirs().filter(|it| it.arrived > first).map(|it| it.modified).min();
    let mut all = Vec::new();
    for of_key in versions.chunk_by(|one, other| one.key == other.key) {
        let winner = of_key.iter().find(|it| it.is_shared());
        let limit = winner.map(|winner| winner.modified).or(continued_at);
        for (count, version) in (0..).zip(of_key.iter().filter(is_overtaken)) {
            // `below` is the time before which the losing commit is placed in its key's history. Each loser gets its
            // own time, so that the losers keep their order. Without a limit, the commit stays where it is, and a
            // delete marker just after it will hide it.
            let below = limit.map_or(version.modified.next().next(), |limit| HybridTime(limit.0.saturating_sub(count)));
            all.push(Loser { version, winner, below });
        }
    }
    all
}

/// Returns the unsent versions of one key that cover what the active site has written since.
fn covering(versions: &[Version]) -> Vec<Loser<'_>> {
    let mut all = losers(versions, false);
    all.retain(|it| it.winner.is_some_and(|winner| winner.modified < it.version.modified));
    all
}

/// Hides those versions of the entries' keys that are [`covering`]. Commits are left to the rules for tables.
async fn hide_covering(queue: Queue<'_>, entries: &[CopyEntry], settled: &mut Settled) -> Result<(), Failure> {
    let plain = entries.iter().filter(|entry| entry.table_scope().is_none());
    let keys = Vec::from_iter(BTreeSet::from_iter(plain.map(|entry| &entry.key)));
    for some in keys.chunks(VERSIONS_AT_A_TIME) {
        for versions in try_join_all(some.iter().map(|key| list(queue, key, false))).await? {
            hide(queue, &covering(&versions), settled).await?;
        }
    }
    Ok(())
}

/// What one pass has done.
#[derive(Default)]
pub(super) struct Settled {
    /// Versions that it has hidden or removed. That may have uncovered others.
    pub changed: u64,
    /// Versions that are in the way, and that it could not move.
    pub blocked: u64,
}

/// Hides the losing commits, and removes the harmful delete markers, among the unsent entries of a standby's queue.
/// `is_last` says that the active site has stopped its writes and has sent everything.
pub(super) async fn settle(queue: Queue<'_>, is_last: bool) -> Result<Settled, Failure> {
    let mut settled = Settled::default();
    let can_move = queue.peer.client.checks_site_keys();
    // Below feature level 20, a version can't be moved in its key's history. The outcome is then certain only once no
    // further replica can arrive.
    if queue.row.holds().is_resyncing || !(can_move || is_last) {
        return Ok(settled);
    }
    let mut handled = BTreeSet::new();
    let are_dates_doubtful = queue.peer.client.calendar().offset_ms() > 0;
    for lane in Lane::UNSENT {
        let mut after = None;
        while let CopiesPage { entries, last: Some(last) } = queue.page(lane, after).await? {
            if are_dates_doubtful {
                hide_covering(queue, &entries, &mut settled).await?;
            }
            for entry in &entries {
                let versions = match entry.table_scope() {
                    // Each folder of commits, and the catalog, is handled as a whole, at its first entry.
                    Some(scope) if handled.insert(scope.to_owned()) => {
                        let versions = list(queue, scope, scope != CATALOG_KEY).await?;
                        let has_clash = clashes::exists(queue, scope, &versions).await?;
                        let blocked_before = settled.blocked;
                        hide(queue, &losers(&versions, has_clash), &mut settled).await?;
                        // Some commits could not be hidden. The next pass may recognise the clash only by these delete
                        // markers, so they are kept.
                        if has_clash && settled.blocked > blocked_before {
                            continue;
                        }
                        versions
                    }
                    // Any other entry matters only if it is a delete marker, and those have no bytes.
                    None if entry.size_bytes == 0 => list(queue, &entry.key, false).await?,
                    _ => continue,
                };
                remove(queue, &unsent_deletions(&versions), &mut settled).await?;
            }
            after = Some(last);
        }
    }
    Ok(settled)
}

/// Hides losing commits at a site that has failed over before it finished [`settle`] as a standby. The site can no
/// longer ask its peer which commits have arrived, so it hides only those that it knows to be unsent.
pub(super) async fn settle_alone(queue: Queue<'_>) -> Result<(), Failure> {
    let contested = queue.peer.client.contested_commits(queue.peer.site, queue.group, queue.row).await?;
    let asked = BTreeSet::from_iter(contested.iter().map(|entry| (entry.key.as_str(), entry.version)));
    for scope in BTreeSet::from_iter(contested.iter().filter_map(CopyEntry::table_scope)) {
        let versions = list(queue, scope, scope != CATALOG_KEY).await?;
        let losers = losers(&versions, clashes::exists(queue, scope, &versions).await?);
        let losers = known_unsent(losers, |version| asked.contains(&(version.key.as_str(), version.id)));
        hide(queue, &losers, &mut Settled::default()).await?;
    }
    Ok(())
}

/// Returns the losers that the peer lacks. Commits are sent in order, so it also lacks those after one that it was asked about.
fn known_unsent<'a>(mut losers: Vec<Loser<'a>>, is_asked: impl Fn(&Version) -> bool) -> Vec<Loser<'a>> {
    let first = losers.iter().filter(|it| is_asked(it.version)).map(|it| it.version.arrived).min();
    losers.retain(|it| first.is_some_and(|first| it.version.arrived >= first));
    losers
}

/// Adds versions to the list that `plinth site status --keys` shows.
async fn report(queue: Queue<'_>, versions: &[&Version]) -> Result<(), Failure> {
    let name = |it: &&Version| unsent_name(&queue.row.bucket, &it.key, it.id, it.marker);
    match versions {
        [] => Ok(()),
        _ => queue.peer.client.report_site(SiteReport::Unsent(versions.iter().map(name).collect())).await,
    }
}

/// Hides losing commits, and counts the results in `settled`.
async fn hide(queue: Queue<'_>, losers: &[Loser<'_>], settled: &mut Settled) -> Result<(), Failure> {
    let client = queue.peer.client;
    for some in losers.chunks(VERSIONS_AT_A_TIME) {
        let can_move = client.checks_site_keys();
        let results = match can_move {
            true => {
                // List the commits first: after a crash or a change of role, no later pass would find a hidden one again.
                report(queue, &Vec::from_iter(some.iter().map(|it| it.version))).await?;
                let step = |it: &Loser<'_>| KeyStep {
                    key: it.version.key.clone(),
                    action: KeyAction::Hide((it.version.id, it.below)),
                };
                client.settle_keys(queue.row.name.bucket, some.iter().map(step).collect()).await?
            }
            false => hide_with_markers(queue, some).await?,
        };
        let hidden = some.iter().zip(results).filter(|(_, result)| *result == KeyResult::Done);
        let hidden: Vec<&Version> = hidden.map(|(loser, _)| loser.version).collect();
        settled.changed += hidden.len() as u64;
        settled.blocked += (some.len() - hidden.len()) as u64;
        if !can_move {
            report(queue, &hidden).await?;
        }
    }
    Ok(())
}

/// Hides commits below feature level 20, where versions can't be moved. A commit whose key the active site lacks gets a
/// delete marker. A commit that is newer than the active site's version of its key can't be hidden, and is blocked.
async fn hide_with_markers(queue: Queue<'_>, losers: &[Loser<'_>]) -> Result<Vec<KeyResult>, Failure> {
    let mut results = Vec::new();
    let mut discarded = Vec::new();
    for Loser { version, winner, .. } in losers {
        if winner.is_some_and(|winner| winner.modified < version.modified) {
            results.push(KeyResult::Blocked);
            continue;
        }
        if winner.is_none() {
            // The marker is written as a replica, so that it is placed by the given time and is not sent to the peer.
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
                offset_ms: None,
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

/// Removes unsent delete markers, and counts the results in `settled`.
async fn remove(queue: Queue<'_>, markers: &[&Version], settled: &mut Settled) -> Result<(), Failure> {
    for some in markers.chunks(VERSIONS_AT_A_TIME) {
        // Report the markers first, because after a crash a removed marker could not be found again.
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

/// Commits a change of a version's key. Returns false if the change is refused because a snapshot needs the version.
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
    fn a_site_that_is_alone_keeps_no_commit_on_top_of_one_that_it_hides() {
        let all = [
            ("0.json", Unsent, 10, 10),
            ("1.json", Unsent, 20, 20),
            ("1.json", Theirs, 15, 50),
            ("2.json", Unsent, 30, 30),
        ];
        let all = versions(&all);
        let hidden = |asked: &str| {
            let known = known_unsent(losers(&all, false), |version| version.key == asked);
            Vec::from_iter(known.iter().map(|loser| loser.version.key.as_str()))
        };
        assert_eq!(hidden("1.json"), ["1.json", "2.json"]);
        assert!(hidden("none").is_empty());
    }

    #[test]
    fn only_a_version_above_the_active_sites_later_work_covers_it() {
        let covers = |all| covering(&versions(all)).len();
        assert_eq!(covers(&[("k", Unsent, 90, 90), ("k", Theirs, 50, 100)]), 1);
        assert_eq!(covers(&[("k", Theirs, 95, 100), ("k", Unsent, 90, 90)]), 0);
        assert_eq!(covers(&[("k", Unsent, 90, 90), ("k", Theirs, 50, 60)]), 0);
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
        assert_eq!(Vec::from_iter(unsent_deletions(&versions(&all)).iter().map(|it| it.id.0)), [0]);
    }
}
