//! Compares both sites of a pair while they work, when an operator has asked for it.

use super::peer::Peer;
use super::unsent::DISCARDED;
use plinth_client::{CopyReader, ReadCopy};
use plinth_protocol::Failure;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::{COPIES_MAX, Lane};
use plinth_protocol::site::calls::{CopyTaken, Likeness, SiteCall, SiteCopy, VersionFacts};
use plinth_protocol::site::state::{Drill, SiteReport};
use std::time::Duration;
use tokio::time::Instant;

/// How often the first gateway looks for a drill, reports one, and tries a step again.
const STEP_EVERY: Duration = Duration::from_secs(2);
/// How often the accounts are compared before a difference counts: a change may be on its way.
const TRIALS_MAX: u32 = 4;
/// How often a page is sent over a link that fails, before the drill begins anew.
const TRIES_MAX: u32 = 30;
/// Most buckets that a drill names.
const FAULTY_MAX: usize = 100;

pub(super) async fn run(peer: &Peer<'_>) {
    loop {
        tokio::time::sleep(STEP_EVERY).await;
        if peer.is_first_gateway()
            && let Ok(view) = peer.client.site(false).await
            && let Some(Drill { started_ms, ended_ms: None, .. }) = view.state.drill
            && let Err(failure) = compare(peer, Drill { started_ms, ..Drill::default() }).await
        {
            tracing::info!(%failure, "the drill begins anew");
        }
    }
}

async fn compare(peer: &Peer<'_>, mut drill: Drill) -> Result<(), Failure> {
    let (mut reader, mut buckets) = (CopyReader::default(), Vec::new());
    for _ in 0..TRIALS_MAX {
        let ReadCopy { copy, rows, .. } = reader.read(peer.client, peer.site, peer.own_key).await?;
        let taken: CopyTaken = peer.call(SiteCall::Copy(SiteCopy { is_trial: true, ..copy })).await?;
        (drill.settings, buckets) = (taken.differences, rows);
        if drill.settings == 0 {
            break;
        }
        tokio::time::sleep(STEP_EVERY).await;
    }
    let mut reported = Instant::now();
    for row in &buckets {
        let (faults, mut after) = (drill.missing + drill.different, None);
        loop {
            after = page(peer, row, after, &mut drill).await?;
            if reported.elapsed() >= STEP_EVERY {
                peer.client.report_site(SiteReport::Drill(drill.clone())).await?;
                reported = Instant::now();
            }
            if after.is_none() {
                break;
            }
        }
        drill.buckets += 1;
        if drill.missing + drill.different > faults && drill.faulty.len() < FAULTY_MAX {
            drill.faulty.push(row.name.clone());
        }
    }
    peer.client.report_site(SiteReport::Drill(Drill { ended_ms: Some(peer.client.system_ms()), ..drill })).await
}

/// The key and the time of the last version that is done.
type Place = Option<(String, plinth_protocol::HybridTime)>;

/// Compares the next versions of a bucket. Returns where the page after them begins.
async fn page(peer: &Peer<'_>, row: &BucketRow, after: Place, drill: &mut Drill) -> Result<Place, Failure> {
    let (bucket, (after, after_modified)) = (row.bucket, after.unzip());
    let (prefix, limit) = (String::new(), COPIES_MAX as u32);
    let query = VersionsQuery { bucket, prefix, delimiter: None, after, after_version: None, after_modified, limit };
    let (page, mut facts) = (peer.client.versions(query).await?, Vec::new());
    let target = peer.site.target();
    for entry in &page.entries {
        match lane_of(&entry.row, &target) {
            None if is_local_marker(&entry.row) => {}
            Some(Lane::GivenUp) => drill.given_up += 1,
            None | Some(Lane::Done | Lane::Failed) => facts.push(VersionFacts::of(&entry.key, &entry.row)),
            Some(_) => drill.waiting += 1,
        }
    }
    let mut tries = 1;
    let found = loop {
        match peer.compare(&row.name, facts.clone()).await {
            Err(_) if tries < TRIES_MAX => tries += 1,
            found => break found?,
        }
        tokio::time::sleep(STEP_EVERY).await;
    };
    for likeness in found {
        drill.versions += 1;
        drill.missing += u64::from(likeness == Likeness::Missing);
        drill.different += u64::from(likeness == Likeness::Different);
    }
    Ok(page.entries.last().filter(|_| page.more).map(|last| (last.key.clone(), last.row.modified)))
}

fn lane_of(row: &ObjectRow, target: &str) -> Option<Lane> {
    row.replicated.as_ref()?.copies.iter().find(|copy| copy.destination.target == target).map(|copy| copy.lane)
}

/// Returns whether a lifecycle rule or a discarded commit has made a delete marker. Neither kind is sent.
fn is_local_marker(row: &ObjectRow) -> bool {
    let origin = row.replicated.as_ref().and_then(|all| all.origin.as_ref());
    row.marker && origin.is_none_or(|origin| origin.location == DISCARDED)
}
