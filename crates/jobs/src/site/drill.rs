//! Compares both sites of a pair while they work, when an operator has asked for it.
//!
//! A drill compares the accounts, then every version of each bucket, then the bucket's current objects, and reads some or all
//! bytes (`reading`) and the bucket's `tables`. Clients go on writing meanwhile, so a difference counts only if it is still there when it is checked again.

mod reading;
mod tables;

use super::current;
use super::peer::{Peer, with_retries};
use plinth_client::{CopyReader, ReadCopy};
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::{CATALOG_KEY, COPIES_MAX, Destination, Lane, is_table_commit};
use plinth_protocol::site::calls::{CopyTaken, Likeness, SiteCall, SiteCopy, VersionFacts};
use plinth_protocol::site::keys::{KEY_STEPS_MAX, KeyAction, KeyStep};
use plinth_protocol::site::state::{Drill, DrillContents, DrillTables, SiteReport};
use plinth_protocol::{Failure, HybridTime};
use reading::Sample;
use std::time::Duration;
use tokio::time::Instant;

/// How often the first gateway checks for a new drill, and reports the progress of a running one.
const STEP_EVERY: Duration = Duration::from_secs(2);
/// How many times accounts and current objects are compared before a difference counts: a change may be in flight.
const ATTEMPTS_MAX: u32 = 4;
/// Most buckets that a drill names.
const FAULTY_MAX: usize = 100;

/// Runs each drill that an operator starts, if this gateway is the first one. A drill that fails with an error starts
/// again.
pub(super) async fn run(peer: &Peer<'_>) {
    loop {
        tokio::time::sleep(STEP_EVERY).await;
        let checks_keys = *peer.checks_keys.borrow();
        if peer.is_first_gateway()
            && let Some(checks_keys) = checks_keys
            && let Ok(view) = peer.client.site(false).await
            && let Some(Drill { started_ms, ended_ms: None, reads_all, .. }) = view.state.drill
        {
            let contents = checks_keys.then(DrillContents::default);
            let tables = (checks_keys && peer.client.map().has(Feature::Rewinds)).then(DrillTables::default);
            let drill = Drill { started_ms, reads_all, contents, tables, ..Drill::default() };
            if let Err(failure) = (Run { peer, drill, reported: Instant::now() }).compare().await {
                tracing::info!(%failure, "the drill starts again");
            }
        }
    }
}

/// What a drill does with a version.
enum Task {
    Compare(Box<VersionFacts>),
    /// The version is still being replicated.
    Waiting,
    GivenUp,
    /// The standby is not meant to have it.
    Local,
}

fn task(key: &str, row: &ObjectRow, site: &Destination) -> Task {
    // Two sites can make one change at different times, and that is no difference.
    let facts = VersionFacts { changed: None, ..VersionFacts::of(key, row) };
    match row.copy_for(site).map(|copy| copy.lane) {
        // Below feature level 20 the markers of lifecycle rules are not sent, and hidden commits count as given up.
        None if row.marker && (!row.is_replica() || row.is_hiding_marker()) => Task::Local,
        Some(Lane::GivenUp) if is_table_commit(key) || key == CATALOG_KEY => Task::Local,
        Some(Lane::Hidden) => Task::Local,
        Some(Lane::GivenUp | Lane::Abandoned) if row.is_unsent(site) => Task::GivenUp,
        None | Some(Lane::Done | Lane::Failed | Lane::GivenUp | Lane::Stricter) => Task::Compare(Box::new(facts)),
        Some(_) => Task::Waiting,
    }
}

/// One drill.
struct Run<'a> {
    peer: &'a Peer<'a>,
    drill: Drill,
    reported: Instant,
}

impl Run<'_> {
    async fn compare(mut self) -> Result<(), Failure> {
        let peer = self.peer;
        for row in &self.compare_accounts().await? {
            let faults_before = self.faults();
            let mut folders = tables::Folders::default();
            self.compare_versions(row, &mut folders).await?;
            if self.drill.contents.is_some() {
                self.compare_current(row).await?;
            }
            if let Some(found) = &mut self.drill.tables {
                tables::check(peer, row, folders, found).await?;
                self.report_progress().await?;
            }
            self.drill.buckets += 1;
            if self.faults() > faults_before && self.drill.faulty.len() < FAULTY_MAX {
                self.drill.faulty.push(row.name.clone());
            }
        }
        if let Some(contents) = &mut self.drill.contents {
            contents.lost_stripes = with_retries(|| peer.call(SiteCall::LostStripes)).await?;
        }
        peer.client
            .report_site(SiteReport::Drill(Drill { ended_ms: Some(peer.client.system_ms()), ..self.drill }))
            .await
    }

    fn faults(&self) -> u64 {
        let contents = self.drill.contents.unwrap_or_default();
        self.drill.missing
            + self.drill.different
            + contents.different_current
            + contents.unreadable
            + contents.different_bytes
    }

    async fn report_progress(&mut self) -> Result<(), Failure> {
        if self.reported.elapsed() >= STEP_EVERY {
            self.peer.client.report_site(SiteReport::Drill(self.drill.clone())).await?;
            self.reported = Instant::now();
        }
        Ok(())
    }

    /// Counts the identities and settings that differ. Returns the buckets that the standby holds; the others are gaps.
    async fn compare_accounts(&mut self) -> Result<Vec<BucketRow>, Failure> {
        let Peer { client, site, own_key, .. } = *self.peer;
        let mut reader = CopyReader::default();
        let mut attempts = 1;
        loop {
            let ReadCopy { copy, mut rows, .. } = reader.read(client, site, own_key).await?;
            let taken: CopyTaken = self.peer.call(SiteCall::Copy(SiteCopy { is_trial: true, ..copy })).await?;
            if taken.differences == 0 || attempts == ATTEMPTS_MAX {
                self.drill.settings = taken.differences;
                rows.retain(|row| taken.held.contains(&row.pair_id()));
                return Ok(rows);
            }
            attempts += 1;
            tokio::time::sleep(STEP_EVERY).await;
        }
    }

    /// Compares all versions of a bucket, and reads those that both sites have, or a sample of them. It notes the
    /// `folders` of the tables that it passes.
    async fn compare_versions(&mut self, row: &BucketRow, folders: &mut tables::Folders) -> Result<(), Failure> {
        let peer = self.peer;
        let site = peer.site.bucket(&row.name, &row.owner).destination;
        let mut sample = Sample::new(self.drill.reads_all);
        let mut cursor: Option<(String, HybridTime)> = None;
        loop {
            let (after, after_modified) = cursor.unzip();
            let limit = COPIES_MAX as u32;
            let bucket = row.bucket;
            let query = VersionsQuery {
                bucket,
                prefix: String::new(),
                delimiter: None,
                after,
                after_version: None,
                after_modified,
                limit,
            };
            let page = peer.client.versions(query).await?;
            page.entries.iter().filter(|it| it.latest && !it.row.marker).for_each(|it| folders.handle_key(&it.key));

            // Ask the standby about the page's versions. Those that agree are candidates for reading.
            let facts = Vec::from_iter(page.entries.iter().filter_map(|it| self.count(task(&it.key, &it.row, &site))));
            let found = with_retries(|| peer.compare(&row.name, facts.clone())).await?;
            for (facts, likeness) in facts.into_iter().zip(found) {
                if likeness == Likeness::Same {
                    self.drill.versions += 1;
                    sample.offer(facts, peer.client.draw());
                } else {
                    self.recheck(row, &facts, &site).await?;
                }
            }
            cursor = page.entries.last().filter(|_| page.more).map(|last| (last.key.clone(), last.row.modified));

            // Read bytes. A full drill reads after each page, whereas a sample is complete only after the last page.
            while let Some(mut contents) = self.drill.contents
                && (self.drill.reads_all || cursor.is_none())
                && sample.read_some(peer, row, &mut contents).await?
            {
                self.drill.contents = Some(contents);
                self.report_progress().await?;
            }
            self.report_progress().await?;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Counts a version that is not compared, and returns the facts of any other.
    fn count(&mut self, task: Task) -> Option<VersionFacts> {
        match task {
            Task::Compare(facts) => return Some(*facts),
            Task::Waiting => self.drill.waiting += 1,
            Task::GivenUp => self.drill.given_up += 1,
            Task::Local => {}
        }
        None
    }

    /// Compares a version again that seemed to differ, and counts the result. A client may have changed or deleted the
    /// version since it was listed.
    async fn recheck(&mut self, row: &BucketRow, listed: &VersionFacts, site: &Destination) -> Result<(), Failure> {
        let peer = self.peer;
        let Some(now) = peer.client.replicated_row(row.bucket, &listed.key, listed.version).await? else {
            return Ok(());
        };
        let Some(facts) = self.count(task(&listed.key, &now, site)) else { return Ok(()) };
        let found = with_retries(|| peer.compare(&row.name, vec![facts.clone()])).await?;
        self.drill.versions += 1;
        if found == [Likeness::Missing] && self.may_be_deleted_there(row, &listed.key, &now, site).await? {
            self.drill.contents.iter_mut().for_each(|contents| contents.surplus_here += 1);
            return Ok(());
        }
        self.drill.missing += u64::from(found == [Likeness::Missing]);
        self.drill.different += u64::from(found == [Likeness::Different]);
        Ok(())
    }

    /// Returns whether the standby may have deleted a missing noncurrent version legitimately: while it was the active
    /// site, or because its lifecycle rules ran before this site's. Such deletions are not replicated.
    async fn may_be_deleted_there(
        &self,
        bucket: &BucketRow,
        key: &str,
        version: &ObjectRow,
        site: &Destination,
    ) -> Result<bool, Failure> {
        let is_from_there = version.copy_for(site).is_none() && version.is_replica();
        let has_rules = bucket.documents.contains(&DocumentKind::Lifecycle);
        let had_reason = is_from_there || has_rules || self.peer.site.position.generation > 0;
        if self.drill.contents.is_none() || version.is_unsent(site) || !had_reason {
            return Ok(false);
        }
        // A missing delete marker is no fault in itself. If it leaves an object visible at the standby, the comparison
        // of current objects finds that key.
        let latest = self.peer.client.latest_rows(bucket.bucket, &[key.to_owned()]).await?.pop().flatten();
        Ok(version.marker || latest.is_none_or(|latest| latest.version_id() != version.version_id()))
    }

    /// Counts the keys for which the sites serve different versions.
    async fn compare_current(&mut self, row: &BucketRow) -> Result<(), Failure> {
        let peer = self.peer;
        let mut next = Some(String::new());
        while let Some(after) = next {
            let step = with_retries(|| current::step(peer, row, &after)).await?;
            let mut keys: Vec<String> = step.suspects.into_iter().map(|(key, _)| key).collect();
            for attempt in 0..ATTEMPTS_MAX {
                // The pause lets changes in flight arrive. Once the drill has found a fault, it fails anyway, so the
                // pause is skipped.
                if attempt > 0 && !keys.is_empty() && self.faults() == 0 {
                    tokio::time::sleep(STEP_EVERY).await;
                }
                keys = self.still_different(row, &keys).await?;
            }
            self.drill.contents.iter_mut().for_each(|contents| contents.different_current += keys.len() as u64);
            // Whatever the cause was, the rounds repair these keys or list them as gaps.
            let doubts = keys.into_iter().map(|key| KeyStep { key, action: KeyAction::Doubt }).collect();
            peer.client.settle_keys(row.bucket, doubts).await?;
            self.report_progress().await?;
            next = step.next;
        }
        Ok(())
    }

    /// Returns those of the keys whose current versions still differ, except keys whose latest version is in flight.
    async fn still_different(&self, row: &BucketRow, keys: &[String]) -> Result<Vec<String>, Failure> {
        let peer = self.peer;
        let site = peer.site.bucket(&row.name, &row.owner).destination;
        let mut different = Vec::new();
        for some in keys.chunks(KEY_STEPS_MAX) {
            let their_latest = with_retries(|| peer.latest(&row.name, some)).await?;
            for (key, own) in some.iter().zip(peer.client.latest_rows(row.bucket, some).await?) {
                let theirs = their_latest.get(key);
                let facts = own.as_ref().map(|own| VersionFacts::of(key, own));
                let is_in_flight = own.as_ref().is_some_and(|own| own.is_pending(&site));
                // The tags and locks of each version have been compared before.
                let is_same_version =
                    facts.as_ref().zip(theirs).is_some_and(|(own, theirs)| own.version == theirs.version);
                if !is_in_flight
                    && !is_same_version
                    && !VersionFacts::answer_alike(facts.as_ref(), theirs, peer.client.system_ms())
                {
                    different.push(key.clone());
                }
            }
        }
        Ok(different)
    }
}
