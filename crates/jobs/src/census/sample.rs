//! The first and last steps of a census: each disk verifies a sample of its data, and at the end the counted disks lose
//! their `Incomplete` marks.
//!
//! A census only compares lists, and a disk lists a fragment until it has read it and found it damaged. The sample
//! exposes a disk that has lost its content unnoticed; such a disk then verifies all its data by itself.

use super::compare::Batch;
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_protocol::cluster::map::{DiskMark, Feature};
use plinth_protocol::{DiskId, StripeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes that each disk verifies: about two seconds of a rotating one.
const SAMPLE_BYTES: u64 = 256 << 20;
/// Longest wait for the disks. What they find later is recorded by the standing work.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Pause before the disks are asked again.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// The disks that were marked as incomplete when the lists began, each with what it had found by then.
#[derive(Default)]
pub(super) struct Sampled(BTreeMap<DiskId, u64>);

/// Has all disks verify their samples, and waits for them. So many disks are asked at a time.
pub(super) async fn verify(client: &Client, at_a_time: usize) -> Sampled {
    if !client.map().has(Feature::DamageRecords) {
        return Sampled::default();
    }
    let mut running: Vec<DiskId> =
        Batch::new(&client.map(), StripeId(0)).asked().iter().map(|(_, disk)| *disk).collect();
    let (mut done, mut bytes, until) = (BTreeMap::new(), SAMPLE_BYTES, Instant::now() + WAIT_MAX);
    while !running.is_empty() && Instant::now() < until {
        if bytes == 0 {
            tokio::time::sleep(ASK_EVERY).await;
        }
        for disks in std::mem::take(&mut running).chunks(at_a_time) {
            let answers = join_all(disks.iter().map(|disk| client.verify_disk(*disk, bytes))).await;
            // A disk that does not answer has its say when it is listed.
            for (disk, answer) in disks.iter().zip(answers).filter_map(|(disk, answer)| Some((*disk, answer.ok()?))) {
                running.extend(answer.is_running.then_some(disk));
                done.insert(disk, answer.found);
            }
        }
        bytes = 0;
    }
    if let Err(failure) = client.refresh_map().await {
        tracing::debug!(%failure, "map not refreshed");
    }
    let map = client.map();
    done.retain(|disk, _| map.disk(*disk).is_some_and(|disk| disk.marks.contains(&DiskMark::Incomplete)));
    Sampled(done)
}

impl Sampled {
    /// Returns each disk with the number of damaged fragments that it had found.
    pub(super) fn entries(&self) -> Vec<(DiskId, u64)> {
        self.0.iter().map(|(disk, found)| (*disk, *found)).collect()
    }

    /// Takes back what [`Sampled::entries`] has returned.
    pub(super) fn of(entries: impl IntoIterator<Item = (DiskId, u64)>) -> Sampled {
        Sampled(entries.into_iter().collect())
    }

    /// Removes the mark of each disk that was counted, and has found no further damage since the lists began.
    pub(super) async fn unmark(&self, client: &Client, was_counted: impl Fn(&DiskId) -> bool) {
        for (disk, before) in &self.0 {
            if was_counted(disk)
                && client.verify_disk(*disk, 0).await.is_ok_and(|now| now.found == *before)
                && let Err(failure) = client.mark_disk(*disk, DiskMark::Incomplete, false).await
            {
                tracing::info!(%disk, %failure, "the disk stays marked for another census");
            }
        }
    }
}
