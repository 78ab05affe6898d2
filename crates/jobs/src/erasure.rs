//! Carries out erasures: deletes the uploads and versions of their keys, and reports what still holds a copy.
//!
//! Each step can be repeated. What a row tells of other copies is reported before the row is deleted, so a crash can make the
//! counts too low, but hides no copy.

use crate::first_gateway::await_turn;
use futures_util::future::try_join_all;
use plinth_client::Client;
use plinth_protocol::bucket::snapshots::OriginKind;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::erasure::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::object::{BucketRow, ObjectRow};
use plinth_protocol::replication::SOURCE_AHEAD_MS_MAX;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, VersionId};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks for erasures, and what each one that only waits adds to it.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const PAUSE_PER_ERASURE: Duration = Duration::from_millis(100);
/// Steps of one erasure before the others get their turn.
const STEPS_AT_A_TIME: usize = 500;
/// Versions of one page. The keys of a page are erased side by side.
const PAGE_VERSIONS: u32 = 64;
/// How long one commit may take.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn run(client: &Client) {
    loop {
        await_turn(client, Feature::Erasures, LOOK_EVERY).await;
        for row in client.erasures(true).await.unwrap_or_default() {
            let id = row.id;
            if let Err(failure) = advance(client, row).await {
                tracing::warn!(event = "erasure_waits", id, %failure, "an erasure goes on later");
            }
        }
    }
}

fn later(refusal: Refusal) -> Failure {
    Failure::new(FailureKind::Conflict, refusal.text)
}

async fn commit(client: &Client, group: GroupId, command: impl Into<Command>) -> Result<Result<(), Refusal>, Failure> {
    let outcome = client.mutate(group, command.into(), None, Instant::now() + COMMIT_TIMEOUT).await?;
    Ok(if let Outcome::Refused(refusal) = outcome { Err(refusal) } else { Ok(()) })
}

async fn advance(client: &Client, mut row: ErasureRow) -> Result<(), Failure> {
    for _ in 0..STEPS_AT_A_TIME {
        let Some((of, selector)) = row.turn() else {
            tokio::time::sleep(PAUSE_PER_ERASURE).await;
            return commit(client, GROUP_SYSTEM, ErasureCommand::AdvanceErasure(row.id)).await?.map_err(later);
        };
        // In any state: the deletion of a bucket can be taken back.
        let query = BucketsQuery { prefix: of.name.clone(), after: None, limit: 1, account: None };
        let (findings, after) = match client.buckets(query).await?.buckets.pop().filter(|it| it.bucket == of.bucket) {
            Some(bucket) => match fill_if_clone(client, &bucket).await? {
                Filling::Done => Turn { client, erasure: &row, bucket: &bucket, selector }.step().await?,
                Filling::GoesOn => continue,
                Filling::NotBegun => Default::default(),
            },
            None => Default::default(),
        };
        let to = ErasurePlace { turn: row.place.turn + u32::from(after.is_none()), after };
        report(client, &row, to.clone(), findings.clone()).await?;
        row.findings.add(findings);
        row.place = to;
    }
    Ok(())
}

/// Whether a bucket has all the rows that it takes from a snapshot.
enum Filling {
    Done,
    GoesOn,
    /// It is not bound to its snapshot, and has no object. The erasure of its source names that snapshot.
    NotBegun,
}

/// Gives an incomplete clone its next rows. It can't be listed before it has all, and its job may be cancelled or never made.
async fn fill_if_clone(client: &Client, bucket: &BucketRow) -> Result<Filling, Failure> {
    if bucket.rules().origin.is_none_or(|origin| origin.kind != OriginKind::Clone) {
        return Ok(Filling::Done);
    }
    match client.derivation(bucket.bucket).await? {
        Some(clone) if clone.moment.is_none() && clone.linked == 0 => Ok(Filling::NotBegun),
        Some(clone) if !clone.is_ready => {
            client.fill_clone(bucket.bucket).await?.map(|_| Filling::GoesOn).map_err(later)
        }
        _ => Ok(Filling::Done),
    }
}

async fn report(client: &Client, row: &ErasureRow, to: ErasurePlace, findings: Findings) -> Result<(), Failure> {
    let report = ReportErasure { id: row.id, from: row.place.clone(), to, findings };
    commit(client, GROUP_SYSTEM, ErasureCommand::ReportErasure(report)).await?.map_err(later)
}

/// The work on one selector in one bucket.
struct Turn<'a> {
    client: &'a Client,
    erasure: &'a ErasureRow,
    bucket: &'a BucketRow,
    selector: &'a Selector,
}

impl Turn<'_> {
    /// Erases the next keys. Returns the last of them, unless none was left.
    async fn step(&self) -> Result<(Findings, Option<String>), Failure> {
        let (mut findings, after) = (Findings::default(), self.erasure.place.after.as_deref());
        if after.is_none() {
            // Uploads go first: one that is completed meanwhile is then found as a version.
            findings.uploads = self.abort_uploads().await?;
        }
        let mut page = self.versions(self.selector, after, None).await?;
        page.dedup_by(|one, other| one.key == other.key);
        for of_key in try_join_all(page.iter().map(|entry| self.erase_key(&entry.key))).await? {
            findings.add(of_key);
        }
        if page.is_empty() {
            self.find_snapshots(&mut findings).await?;
            self.find_spellings(&mut findings).await?;
        }
        Ok((findings, page.pop().map(|last| last.key)))
    }

    async fn versions(
        &self,
        of: &Selector,
        after: Option<&str>,
        after_modified: Option<HybridTime>,
    ) -> Result<Vec<VersionEntry>, Failure> {
        let (bucket, prefix, after, limit) = (self.bucket.bucket, of.key.clone(), after.map(Into::into), PAGE_VERSIONS);
        let query =
            VersionsQuery { bucket, prefix, delimiter: None, after, after_version: None, after_modified, limit };
        Ok(self.client.versions(query).await?.entries.into_iter().filter(|entry| of.selects(&entry.key)).collect())
    }

    async fn abort_uploads(&self) -> Result<u64, Failure> {
        let (bucket, prefix, mut count) = (self.bucket.bucket, self.selector.key.clone(), 0);
        let mut query = UploadsQuery {
            bucket,
            prefix,
            delimiter: None,
            after_key: None,
            after_upload: None,
            limit: LIST_ENTRIES_MAX,
        };
        loop {
            let mut page = self.client.uploads(query.clone()).await?.uploads;
            page.retain(|entry| self.selector.selects(&entry.key));
            let Some(last) = page.last() else { return Ok(count) };
            (query.after_key, query.after_upload) = (Some(last.key.clone()), Some(last.upload));
            if page.iter().any(|entry| entry.row.envelope.is_none()) {
                self.report_copies(vec![self.in_clear()]).await?;
            }
            for UploadEntry { key, upload, .. } in page {
                let group = self.client.group_of(bucket, &key);
                match commit(self.client, group, ObjectCommand::AbortUpload(AbortUpload { bucket, key, upload }))
                    .await?
                {
                    Err(refusal) if refusal.kind != RefusalKind::NoSuchUpload => return Err(later(refusal)),
                    aborted => count += u64::from(aborted.is_ok()),
                }
            }
        }
    }

    /// Deletes the objects of a key, and its delete markers only if no object is left for them to hide.
    async fn erase_key(&self, key: &str) -> Result<Findings, Failure> {
        let (mut findings, only) = (Findings::default(), Selector { key: key.into(), is_prefix: false });
        for of_markers in [false, true] {
            let mut last = None;
            while let page @ [.., end] = &self.versions(&only, last.map(|_| key), last).await?[..] {
                let covered = || page.iter().filter(|entry| self.covers(&entry.row));
                self.report_copies(covered().flat_map(|entry| self.copies_of(&entry.row)).collect()).await?;
                for entry in covered() {
                    if entry.row.marker == of_markers {
                        self.erase_version(entry, &mut findings).await?;
                    }
                }
                if !of_markers {
                    page.iter().filter_map(|entry| self.doubt_of(entry)).for_each(|doubt| findings.note(doubt));
                }
                last = Some(end.row.modified);
            }
            if !findings.remnants.is_empty() {
                self.hide(&only).await?;
                break;
            }
        }
        Ok(findings)
    }

    /// Returns whether the erasure is meant for a version. A standby keeps what its source has written since its own erasure.
    fn covers(&self, row: &ObjectRow) -> bool {
        let Some(until) = self.erasure.until else { return true };
        let rules = self.bucket.rules();
        let written = row.origin_time();
        // The bound is a time of the other site's clock. A version of this site has a time of its own, which may be ahead or behind.
        match rules.site_rule().filter(|_| !row.is_replica()) {
            None => written <= until,
            Some(site) if rules.is_site_standby() => {
                // What it has sent is from before the other site took the writes.
                written <= until.after(if row.is_unsent(&site.destination) { 0 } else { SOURCE_AHEAD_MS_MAX })
            }
            Some(_) => {
                // This site has taken the writes since. A generation is the second of a failover.
                let is_before_failover = self.client.calendar().date_ms(written) / 1000 < rules.standing().generation;
                written.after(if is_before_failover { 0 } else { SOURCE_AHEAD_MS_MAX }) <= until
            }
        }
    }

    /// Names an object that is spared only because the sites' clocks may differ. A person must decide whether it is meant.
    fn doubt_of(&self, VersionEntry { key, row, .. }: &VersionEntry) -> Option<Remnant> {
        let is_doubtful = !row.marker && !self.covers(row) && Some(row.origin_time()) <= self.erasure.until;
        let why = "this site wrote it shortly before the other site's order, or after it if the clocks differ. If the order means it, \
            erase the key here";
        let name = || Remnant::version_name(&self.bucket.name, key, row.version);
        is_doubtful.then(|| Remnant::new(RemnantKind::Version, name(), why))
    }

    fn deletion(&self, key: &str, version: Option<VersionId>) -> (GroupId, DeleteObject) {
        let bucket = self.bucket.bucket;
        let delete = DeleteObject { bucket, key: key.into(), expectation: None, version, bypass: false, replica: None };
        (self.client.group_of(bucket, key), delete)
    }

    async fn erase_version(
        &self,
        VersionEntry { key, row, .. }: &VersionEntry,
        findings: &mut Findings,
    ) -> Result<(), Failure> {
        let (group, delete) = self.deletion(key, Some(row.version_id()));
        match commit(self.client, group, ErasureCommand::EraseVersion(delete)).await? {
            Ok(()) => {
                findings.add(Findings { versions: (!row.marker).into(), bytes: row.size_bytes, ..Findings::default() })
            }
            Err(Refusal { kind: RefusalKind::ObjectLocked | RefusalKind::VersionInUse, text }) => {
                findings.note(Remnant::new(
                    RemnantKind::Version,
                    Remnant::version_name(&self.bucket.name, key, row.version),
                    text,
                ));
            }
            Err(refusal) => return Err(later(refusal)),
        }
        Ok(())
    }

    /// Puts a delete marker over a version that must stay, so that shares and plain reads no longer get it. A standby takes
    /// markers only from its source.
    async fn hide(&self, only: &Selector) -> Result<(), Failure> {
        if self
            .versions(only, None, None)
            .await?
            .first()
            .is_none_or(|latest| latest.row.marker || !self.covers(&latest.row))
        {
            return Ok(());
        }
        let (group, delete) = self.deletion(&only.key, None);
        match commit(self.client, group, ObjectCommand::DeleteObject(delete)).await? {
            Err(refusal) if refusal.kind != RefusalKind::Standby => Err(later(refusal)),
            _ => Ok(()),
        }
    }

    fn in_clear(&self) -> Remnant {
        let why = "some data was not encrypted, so its bytes can stay in the free space of disks";
        Remnant::new(RemnantKind::Disks, &self.bucket.name, why)
    }

    /// Returns the copies that a version's row tells of.
    fn copies_of(&self, row: &ObjectRow) -> Vec<Remnant> {
        let mut all = Vec::from_iter((row.encryption.is_none() && row.size_bytes > 0).then(|| self.in_clear()));
        if let Some(it) = row.replicated.as_ref().filter(|_| !row.marker) {
            let replica = |name: String, why| Remnant::new(RemnantKind::Replica, name, why);
            all.extend(it.copies.iter().map(|copy| replica(copy.destination.to_string(), "versions were sent there")));
            all.extend(
                it.origin.iter().map(|origin| replica(origin.location.clone(), "versions have come from there")),
            );
        }
        all
    }

    async fn report_copies(&self, copies: Vec<Remnant>) -> Result<(), Failure> {
        let mut findings = Findings::default();
        let is_new = |copy: &Remnant| self.erasure.findings.remnants.iter().all(|known| known.id() != copy.id());
        copies.into_iter().filter(is_new).for_each(|copy| findings.note(copy));
        if findings.remnants.is_empty() {
            return Ok(());
        }
        report(self.client, self.erasure, self.erasure.place.clone(), findings).await
    }

    async fn find_spellings(&self, findings: &mut Findings) -> Result<(), Failure> {
        if self.erasure.counts.is_empty() {
            return Ok(());
        }
        for (key, difference) in
            self.client.other_spellings(&[self.bucket.bucket], self.selector, &self.erasure.selectors).await?
        {
            let why =
                format!("objects have this name {difference}: erase that too, or confirm that it is another person's");
            findings.note(Remnant::new(RemnantKind::Spelling, format!("{}/{key}", self.bucket.name), why));
        }
        Ok(())
    }

    /// Notes the bucket's snapshots that show a selected key, and the snapshot that it is a clone of.
    async fn find_snapshots(&self, findings: &mut Findings) -> Result<(), Failure> {
        let origin = self.bucket.rules().origin.filter(|origin| origin.kind == OriginKind::Clone);
        let kind_of = |row: &BucketRow| match row.labelled_id() {
            _ if !row.rules().is_snapshot() => None,
            source if source == self.bucket.bucket => Some(RemnantKind::Snapshot),
            source if self.erasure.buckets.iter().any(|erased| erased.bucket == source) => None,
            _ => origin.filter(|origin| origin.parent == row.bucket).map(|_| RemnantKind::Source),
        };
        let mut buckets = self.client.all_buckets(Some(self.bucket.owner.clone()));
        while let Some(row) = buckets.next().await? {
            let Some(kind) = kind_of(&row) else { continue };
            // An unfinished snapshot can't be listed. If it keeps a version, that version is named.
            if !self.client.derivation(row.bucket).await?.is_some_and(|it| it.is_ready) {
                continue;
            }
            let (bucket, prefix) = (row.bucket, self.selector.key.clone());
            let first = ListQuery { bucket, prefix, delimiter: None, after: None, after_prefix: false, limit: 1 };
            if self.client.list_snapshot(first).await?.entries.iter().any(|(key, _)| self.selector.selects(key)) {
                findings.note(Remnant::new(
                    kind,
                    row.name,
                    "the snapshot shows the data: delete it, and erase its source again",
                ));
            }
        }
        Ok(())
    }
}
