//! Divides a lifecycle job by the ranges of the shards, so that several gateways work on one large bucket.
//!
//! The parts keep keys, never shards: a later split or move changes nothing for them.

use crate::bucket_scan::counts_by_shard;
use crate::configured::next;
use crate::runner::Parts;
use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::lifecycle::{BucketScanCursor, LifecycleCursor, PartBound};
use plinth_protocol::cluster::ranges::holding;
use plinth_protocol::meta::{JOB_PARTS_MAX, JobProgress};
use plinth_protocol::wire::Wire;

/// The keys of a bucket after one and up to another.
struct Piece {
    bucket: String,
    after: Option<String>,
    upto: Option<String>,
    objects: u64,
}

/// Returns the parts of a job over all buckets, or over the one that is named.
pub(super) async fn divide(client: &Client, only: Option<&str>) -> Result<Parts, Failure> {
    let map = client.map();
    let counts = counts_by_shard(client, &map.shards).await?;
    let mut pieces = Vec::<Piece>::new();
    while let Some(row) =
        next(client, Some(DocumentKind::Lifecycle), only, pieces.last().map(|it| it.bucket.clone())).await?
    {
        let home = if row.rules().origin.is_some() { client.home(row.bucket).await? } else { row.bucket };
        let (shards, mut after) = (holding(&map.shards, home), None);
        for (position, shard) in shards.iter().enumerate() {
            let upto = shards.get(position + 1).map(|next| next.start.key.clone());
            let objects = counts.get(&(shard.group, row.bucket)).copied().unwrap_or(0);
            let after = std::mem::replace(&mut after, upto.clone());
            pieces.push(Piece { bucket: row.name.clone(), after, upto, objects });
        }
    }
    let parts = cursors(&pieces, only).into_iter().map(|part| {
        let progress = JobProgress { done: 0, total: part.bucket_scan.total, unit: "objects".into() };
        (part.to_bytes(), progress)
    });
    Ok(parts.collect())
}

/// Joins consecutive pieces. Together the parts leave no name and no key out.
fn cursors(pieces: &[Piece], only: Option<&str>) -> Vec<LifecycleCursor> {
    let (mut parts, mut before) = (Vec::new(), None);
    let mut shares = pieces.chunks(pieces.len().div_ceil(JOB_PARTS_MAX).max(1)).peekable();
    while let Some(share @ [first, ..]) = shares.next() {
        let end = share.last().unwrap_or(first);
        let objects_of = |name: &str| share.iter().filter(|it| it.bucket == name).map(|it| it.objects).sum();
        let bound = |piece: &Piece, key: &Option<String>| {
            Some(PartBound { key: key.clone()?, bucket: piece.bucket.clone(), objects: objects_of(&piece.bucket) })
        };
        let (after, upto) = (bound(first, &first.after), bound(end, &end.upto));
        let last = shares.peek().map(|_| end.bucket.clone());
        // A part that begins inside a bucket follows one that ends there.
        let bucket_scan = BucketScanCursor {
            only: only.map(str::to_owned),
            bucket: std::mem::replace(&mut before, last.clone()),
            is_inside: after.is_some(),
            done: 0,
            total: Some(share.iter().map(|piece| piece.objects).sum()),
            left: after.as_ref().map_or(0, |after| after.objects),
            last,
        };
        parts.push(LifecycleCursor { bucket_scan, after, upto, ..LifecycleCursor::default() });
    }
    parts
}

/// Adds up the figures in the last cursors of the parts.
pub(super) fn sum(cursors: &[Bytes]) -> Result<LifecycleCursor, Failure> {
    let mut all = LifecycleCursor::default();
    let add = |sum: Option<u64>, more: Option<u64>| sum.into_iter().chain(more).reduce(u64::saturating_add);
    for cursor in cursors {
        let part = LifecycleCursor::decode(cursor)?;
        part.warehouses.iter().flatten().for_each(|name| super::warehouses::add(&mut all, name));
        (all.expired, all.aborted) =
            (all.expired.saturating_add(part.expired), all.aborted.saturating_add(part.aborted));
        (all.held, all.unsteady) = (all.held.saturating_add(part.held), all.unsteady.saturating_add(part.unsteady));
        (all.moved, all.moved_bytes) = (add(all.moved, part.moved), add(all.moved_bytes, part.moved_bytes));
        all.unmoved = add(all.unmoved, part.unmoved);
        all.awaited = part.awaited.or(all.awaited);
    }
    Ok(all)
}
