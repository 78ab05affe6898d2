//! Divides an inventory job among gateways. A part is a scan of consecutive buckets, or a *piece*: the data files of one report
//! for a range of keys. Whoever directs the job writes the manifests of the pieces at the end.
//!
//! Pieces keep keys, never shards: a later split or move changes nothing for them.

use super::report::{Report, documents, give_up, next_document};
use crate::bucket_scan::{self, counts_by_shard};
use crate::configured::next;
use crate::runner::{Next, Parts, Progress};
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::bucket::inventory::{InventoryCursor, ReportPiece, ReportPlace};
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::bucket::{BucketDocument, DocumentKind};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::ranges::holding;
use plinth_protocol::meta::{JOB_PARTS_MAX, JobProgress};
use plinth_protocol::object::BucketRow;
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, HybridTime};
use std::sync::Arc;

/// Most reports of a job that are written in pieces. Further ones keep the gateways busy anyway.
const CUT_REPORTS_MAX: usize = 16;
/// Most pieces of a job.
const PIECES_MAX: usize = JOB_PARTS_MAX / 2;
/// Most scans of a job, beside the one that each bucket in pieces adds by interrupting a scan.
const SCANS_MAX: usize = JOB_PARTS_MAX - PIECES_MAX - CUT_REPORTS_MAX;

/// A bucket with an inventory configuration.
struct Listed {
    name: String,
    /// For each of its shards, the key at which that starts, and its count of objects.
    shards: Vec<(String, u64)>,
    /// Its due reports, if they are written in pieces.
    reports: Vec<ReportPlace>,
}

fn objects(shards: &[(String, u64)]) -> u64 {
    shards.iter().map(|(_, count)| *count).fold(0, u64::saturating_add)
}

/// Returns the parts of a job over all buckets, or over the one that is named.
pub(super) async fn divide(client: &Client, day_ms: u64, only: Option<&str>) -> Result<Parts, Failure> {
    let map = client.map();
    let counts = counts_by_shard(client, &map.shards).await?;
    let (mut buckets, mut cut) = (Vec::<Listed>::new(), 0);
    while let Some(row) =
        next(client, Some(DocumentKind::Inventory), only, buckets.last().map(|it| it.name.clone())).await?
    {
        let home = if row.rules().origin.is_some() { client.home(row.bucket).await? } else { row.bucket };
        let count = |group| counts.get(&(group, row.bucket)).copied().unwrap_or(0);
        let shards =
            Vec::from_iter(holding(&map.shards, home).iter().map(|it| (it.start.key.clone(), count(it.group))));
        let mut reports = Vec::new();
        if shards.len() > 1 && map.has(Feature::ReportPieces) {
            // A scan meets the same failure, and tells of it.
            reports = due(client, day_ms, &row, only.is_some(), CUT_REPORTS_MAX - cut).await.unwrap_or_default();
        }
        cut += reports.len();
        buckets.push(Listed { name: row.name, shards, reports });
    }
    let mut parts = scans(&buckets, only);
    for bucket in &buckets {
        parts.extend(bucket.reports.iter().flat_map(|report| pieces(client, bucket, report, PIECES_MAX / cut)));
    }
    let progress =
        |part: &InventoryCursor| JobProgress { done: 0, total: part.bucket_scan.total, unit: "objects".into() };
    Ok(parts.iter().map(|part| (part.to_bytes(), progress(part))).collect())
}

/// Begins all due reports of a bucket, or none if they are more than `most`.
async fn due(
    client: &Client,
    day_ms: u64,
    bucket: &BucketRow,
    is_for_one: bool,
    most: usize,
) -> Result<Vec<ReportPlace>, Failure> {
    let (mut reports, mut after) = (Vec::new(), None);
    while let Some(document) = next_document(client, bucket.bucket, after.as_deref()).await? {
        reports.extend(Report::new(client, day_ms, bucket, &document)?.begin(is_for_one).await?);
        if reports.len() > most {
            return Ok(Vec::new());
        }
        after = Some(document.name.id);
    }
    Ok(reports)
}

/// Returns scans of all buckets whose reports are not written in pieces.
fn scans(buckets: &[Listed], only: Option<&str>) -> Vec<InventoryCursor> {
    let (mut parts, mut before) = (Vec::new(), None);
    let chunks = buckets.chunks(buckets.len().div_ceil(SCANS_MAX).max(1));
    let mut shares =
        chunks.flat_map(|chunk| chunk.chunk_by(|a, b| a.reports.is_empty() == b.reports.is_empty())).peekable();
    while let Some(share) = shares.next() {
        let total = Some(share.iter().map(|bucket| objects(&bucket.shards)).fold(0, u64::saturating_add));
        // The last scan has no end, for buckets that are made meanwhile.
        let last = shares.peek().and(share.last()).map(|bucket| bucket.name.clone());
        let (bucket, only) = (std::mem::replace(&mut before, last.clone()), only.map(str::to_owned));
        if share[0].reports.is_empty() {
            let bucket_scan = BucketScanCursor { only, bucket, total, last, ..BucketScanCursor::default() };
            parts.push(InventoryCursor { bucket_scan, ..InventoryCursor::default() });
        }
    }
    parts
}

/// Returns at most so many pieces of a report, in the order of their keys.
fn pieces(client: &Client, bucket: &Listed, report: &ReportPlace, most: usize) -> Vec<InventoryCursor> {
    let (mut parts, mut before) = (Vec::new(), None);
    let mut shares = bucket.shards.chunks(bucket.shards.len().div_ceil(most)).peekable();
    while let Some(share) = shares.next() {
        let (upto, left) = (shares.peek().map(|next| next[0].0.clone()), objects(share));
        let after = std::mem::replace(&mut before, upto.clone()).map(|key| (key, HybridTime(0)));
        let bucket = Some(bucket.name.clone());
        parts.push(InventoryCursor {
            bucket_scan: BucketScanCursor { bucket, total: Some(left), left, ..BucketScanCursor::default() },
            report: Some(ReportPlace { name: client.draw() as u64, after, ..report.clone() }),
            piece: Some(ReportPiece { upto }),
            ..InventoryCursor::default()
        });
    }
    parts
}

/// Returns a bucket and one of its configurations as they are now.
async fn source(client: &Client, bucket: &str, id: &str) -> Result<(Arc<BucketRow>, BucketDocument), Failure> {
    let gone = || Failure::new(FailureKind::NotFound, "the bucket or the configuration has been deleted meanwhile");
    let row = client.bucket_now(bucket).await?.ok_or_else(gone)?;
    let document = documents(client, row.bucket, id).await?.into_iter().find(|it| it.name.id == id).ok_or_else(gone)?;
    Ok((row, document))
}

/// Writes the next file of a piece.
pub(super) async fn write_piece(
    client: &Client,
    day_ms: u64,
    file_rows: usize,
    mut cursor: InventoryCursor,
    progress: &Progress,
) -> Result<Next, Failure> {
    let Some(place) = cursor.report.clone().filter(|place| !place.is_listed && cursor.obstacle.is_none()) else {
        bucket_scan::leave(&mut cursor.bucket_scan, progress);
        return Ok(Next::Done(String::new()));
    };
    let (name, id) = (cursor.bucket_scan.bucket.clone().unwrap_or_default(), place.id.clone());
    let written = async {
        let (bucket, document) = source(client, &name, &id).await?;
        let upto = cursor.piece.as_ref().and_then(|piece| piece.upto.as_deref());
        let report = Report::new(client, day_ms, &bucket, &document)?;
        report.write_file(place, upto, file_rows, &mut cursor.bucket_scan, progress).await
    };
    match written.await {
        Ok(place) => cursor.report = Some(place),
        Err(failure) => give_up(&mut cursor, &name, &id, failure)?,
    }
    Ok(Next::GoOn(cursor.to_bytes()))
}

/// Writes the manifest of each report whose pieces are all written, and adds up the figures of the parts.
pub(super) async fn finish(client: &Client, day_ms: u64, cursors: &[Bytes]) -> Result<InventoryCursor, Failure> {
    let parts = cursors.iter().map(|cursor| InventoryCursor::decode(cursor)).collect::<Result<Vec<_>, _>>()?;
    let report_of = |part: &InventoryCursor| {
        let place = part.piece.as_ref().and(part.report.as_ref())?;
        Some((part.bucket_scan.bucket.clone()?, place.id.clone()))
    };
    let mut all = InventoryCursor::default();
    for parts in parts.chunk_by(|a, b| report_of(a).is_some() && report_of(a) == report_of(b)) {
        // A scan has figures of its own, and a failed piece stands for its report.
        let first = parts.iter().find(|part| part.obstacle.is_some()).unwrap_or(&parts[0]);
        (all.written, all.failed) =
            (all.written.saturating_add(first.written), all.failed.saturating_add(first.failed));
        all.obstacle = first.obstacle.clone().or(all.obstacle);
        let Some((name, id)) = report_of(first).filter(|_| first.obstacle.is_none()) else { continue };
        let written = async {
            let (bucket, document) = source(client, &name, &id).await?;
            let places = Vec::from_iter(parts.iter().filter_map(|part| part.report.clone()));
            Report::new(client, day_ms, &bucket, &document)?.write_manifest(&places).await
        };
        match written.await {
            Ok(()) => all.written = all.written.saturating_add(1),
            Err(failure) => give_up(&mut all, &name, &id, failure)?,
        }
    }
    Ok(all)
}
