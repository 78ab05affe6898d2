//! The inventory job: writes an S3 Inventory report, a listing of a bucket's objects, for every inventory configuration
//! that is due.
//!
//! A step writes one data file, or the manifest. Several gateways divide the job by buckets, and the reports of a cut bucket by keys.
//!
//! | key below `prefix/source-bucket/id/` | content |
//! |---|---|
//! | `data/NAME-NUMBER.csv.gz` or `.parquet` | rows |
//! | `hive/dt=YYYY-MM-DD-HH-MM/symlink.txt` | the addresses of these files |
//! | `YYYY-MM-DDTHH-MMZ/manifest.json` | the schema, and the key, size and MD5 of each file |
//! | `YYYY-MM-DDTHH-MMZ/manifest.checksum` | the MD5 of the manifest, written after it |

mod columns;
mod data_file;
mod parts;
mod report;

use crate::bucket_scan::{self, Stop};
use crate::runner::{Daily, Next, Parts, Progress, Step, Worker};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::bucket::inventory::InventoryCursor;
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::bucket::{BucketDocument, DocumentKind};
use plinth_protocol::meta::JobKind;
use plinth_protocol::object::BucketRow;
use plinth_protocol::wire::Wire;
use report::{Report, give_up, next_document};

/// Rows at which a file ends.
pub const INVENTORY_FILE_ROWS: usize = 250_000;

/// Writes inventory reports.
pub struct InventoryWorker {
    /// The length of a day in milliseconds. Only tests have another than `DAY_MS`.
    pub day_ms: u64,
    /// Rows at which a file ends, with the page that has the last of them.
    pub file_rows: usize,
}

impl Worker for InventoryWorker {
    fn kind(&self) -> JobKind {
        JobKind::Inventory
    }

    fn daily(&self) -> Option<Daily> {
        Some(Daily { needs: DocumentKind::Inventory, day_ms: self.day_ms })
    }

    fn divide<'a>(&'a self, client: &'a Client, cursor: Option<Bytes>) -> BoxFuture<'a, Result<Parts, Failure>> {
        Box::pin(async move {
            let whole = cursor.map_or(Ok(InventoryCursor::default()), |bytes| InventoryCursor::decode(&bytes))?;
            let only = &whole.bucket_scan.only;
            match whole.bucket_scan == (BucketScanCursor { only: only.clone(), ..BucketScanCursor::default() }) {
                true => parts::divide(client, self.day_ms, only.as_deref()).await,
                false => Ok(Vec::new()),
            }
        })
    }

    fn sum_up<'a>(&'a self, client: &'a Client, cursors: &'a [Bytes]) -> BoxFuture<'a, Result<String, Failure>> {
        Box::pin(async move { Ok(result(&parts::finish(client, self.day_ms, cursors).await?)) })
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = cursor.map_or(Ok(InventoryCursor::default()), |bytes| InventoryCursor::decode(&bytes))?;
            if cursor.piece.is_some() {
                let next = parts::write_piece(client, self.day_ms, self.file_rows, cursor, progress).await?;
                return Ok(Step { bytes: 0, next });
            }
            let Some(stop) =
                bucket_scan::bucket(client, Some(DocumentKind::Inventory), &mut cursor.bucket_scan).await?
            else {
                progress.tell(cursor.bucket_scan.done, Some(cursor.bucket_scan.done), "objects");
                return Ok(Step { bytes: 0, next: Next::Done(result(&cursor)) });
            };
            let document = match &stop {
                Stop::At(bucket) => next_document(client, bucket.bucket, cursor.after.as_deref()).await?,
                Stop::Gone => None,
            };
            if let (Stop::At(bucket), Some(document)) = (&stop, document) {
                self.go_on(client, bucket, document, &mut cursor, progress).await?;
            } else {
                (cursor.after, cursor.report) = (None, None);
                bucket_scan::leave(&mut cursor.bucket_scan, progress);
            }
            Ok(Step { bytes: 0, next: Next::GoOn(cursor.to_bytes()) })
        })
    }
}

fn result(cursor: &InventoryCursor) -> String {
    match &cursor.obstacle {
        Some(obstacle) => format!("{} reports written, {} failed, such as {obstacle}", cursor.written, cursor.failed),
        None => format!("{} reports written", cursor.written),
    }
}

impl InventoryWorker {
    /// Does the next step of one report.
    async fn go_on(
        &self,
        client: &Client,
        bucket: &BucketRow,
        document: BucketDocument,
        cursor: &mut InventoryCursor,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let (report, id) = (Report::new(client, self.day_ms, bucket, &document)?, document.name.id);
        let (place, scan) = (cursor.report.take().filter(|place| place.id == id), &mut cursor.bucket_scan);
        let step = match place {
            Some(place) if place.is_listed => {
                report.write_manifest(&[place]).await.inspect(|()| cursor.written += 1).map(|()| None)
            }
            Some(place) => report.write_file(place, None, self.file_rows, scan, progress).await.map(Some),
            None => {
                let begun = report.begin(scan.only.is_some()).await;
                if matches!(begun, Ok(Some(_))) && cursor.after.is_some() {
                    // Each further report goes through the bucket's objects once more.
                    bucket_scan::repeat(client, scan, bucket.bucket).await?;
                }
                begun
            }
        };
        match step {
            Ok(place) => cursor.report = place,
            Err(failure) => give_up(cursor, &bucket.name, &id, failure)?,
        }
        if cursor.report.is_none() {
            cursor.after = Some(id);
        }
        Ok(())
    }
}
