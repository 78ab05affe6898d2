//! The inventory job: writes an S3 Inventory report, a listing of a bucket's objects, for every inventory configuration
//! that is due.
//!
//! A step writes one data file, or the manifest. Files are numbered, so a step that is repeated replaces its file, and the
//! cursor needs no list of them: the manifest is made from a listing, which must match a digest in the cursor.
//!
//! | key below `prefix/source-bucket/id/` | content |
//! |---|---|
//! | `data/NAME-NUMBER.csv.gz` or `.parquet` | rows |
//! | `hive/dt=YYYY-MM-DD-HH-MM/symlink.txt` | the addresses of these files |
//! | `YYYY-MM-DDTHH-MMZ/manifest.json` | the schema, and the key, size and MD5 of each file |
//! | `YYYY-MM-DDTHH-MMZ/manifest.checksum` | the MD5 of the manifest, written after it |

mod columns;
mod data_file;

use crate::bucket_scan::{self, Stop};
use crate::runner::{Daily, Next, Parts, Progress, Step, Worker};
use bytes::Bytes;
use columns::{Source, columns};
use data_file::{DataFile, time_text};
use futures_util::future::BoxFuture;
use md5::{Digest, Md5};
use plinth_client::{Client, Delivery};
use plinth_protocol::bucket::inventory::{Inventory, InventoryCursor, InventoryFormat, ReportPlace};
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::bucket::{BucketDocument, DocumentKind, DocumentName, DocumentsQuery};
use plinth_protocol::iam::Ownership;
use plinth_protocol::meta::{JobKind, LIST_ENTRIES_MAX, ListPage, ListQuery};
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::object::{BucketRow, Etag};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use serde_json::json;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;

/// Rows at which a file ends.
pub const INVENTORY_FILE_ROWS: usize = 250_000;
/// Bytes at which it ends: it is made in memory.
const FILE_BYTES_MAX: usize = 16 << 20;
/// Rows that are encoded before other tasks get their turn.
const ROWS_AT_A_TIME: usize = 100;
/// Longest description of a report that failed, in bytes: the cursor holds it.
const OBSTACLE_BYTES_MAX: usize = 500;
/// 1 January 1970 was so many days after a Sunday.
const FIRST_WEEKDAY: u64 = 4;
const MANIFEST_TIME: StaticFormatDescription = format_description!("[year]-[month]-[day]T[hour]-[minute]Z");
const HIVE_TIME: StaticFormatDescription = format_description!("[year]-[month]-[day]-[hour]-[minute]");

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
            let part = |bucket_scan| InventoryCursor { bucket_scan, ..InventoryCursor::default() }.to_bytes();
            bucket_scan::divide(client, DocumentKind::Inventory, &whole.bucket_scan, part).await
        })
    }

    fn sum_up(&self, cursors: &[Bytes]) -> Result<String, Failure> {
        let mut all = InventoryCursor::default();
        for cursor in cursors {
            let part = InventoryCursor::decode(cursor)?;
            (all.written, all.failed) =
                (all.written.saturating_add(part.written), all.failed.saturating_add(part.failed));
            all.obstacle = part.obstacle.or(all.obstacle);
        }
        Ok(result(&all))
    }

    fn step<'a>(
        &'a self,
        client: &'a Client,
        cursor: Option<Bytes>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Step, Failure>> {
        Box::pin(async move {
            let mut cursor = cursor.map_or(Ok(InventoryCursor::default()), |bytes| InventoryCursor::decode(&bytes))?;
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

async fn next_document(
    client: &Client,
    bucket: BucketId,
    after: Option<&str>,
) -> Result<Option<BucketDocument>, Failure> {
    let from = DocumentName { kind: DocumentKind::Inventory, id: after.unwrap_or_default().into() };
    match client.documents(DocumentsQuery { bucket, from, limit: 2 }).await {
        Ok(page) => Ok(page.documents.into_iter().find(|document| Some(document.name.id.as_str()) != after)),
        Err(failure) if failure.kind == FailureKind::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

impl InventoryWorker {
    /// Does the next step of one report. One that can't be written holds no other one up.
    async fn go_on(
        &self,
        client: &Client,
        bucket: &BucketRow,
        document: BucketDocument,
        cursor: &mut InventoryCursor,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let (inventory, id) = (Inventory::decode(&document.content)?, document.name.id);
        let configuration = digest(&bucket.bucket.0.to_le_bytes(), &document.content);
        let report = Report { worker: self, client, bucket, folder: inventory.folder(&bucket.name, &id), inventory };
        let step = match cursor.report.take().filter(|place| place.id == id) {
            Some(place) if place.configuration != configuration => {
                Err(Failure::new(FailureKind::Invalid, "its configuration has changed meanwhile"))
            }
            Some(place) if place.is_listed => {
                report.write_manifest(&place).await.inspect(|()| cursor.written += 1).map(|()| None)
            }
            Some(place) => report.write_file(place, &mut cursor.bucket_scan, progress).await.map(Some),
            None => report.begin(&id, configuration, &mut cursor.bucket_scan, cursor.after.is_none()).await,
        };
        use FailureKind::{Denied, Invalid, NotFound};
        match step {
            Ok(place) => cursor.report = place,
            Err(failure) if matches!(failure.kind, Denied | Invalid | NotFound) => {
                tracing::warn!(event = "inventory_failed", bucket = bucket.name, id, %failure, "report given up");
                let mut text = format!("{id} of bucket {}: {failure}", bucket.name);
                text.truncate(text.floor_char_boundary(OBSTACLE_BYTES_MAX));
                (cursor.failed, cursor.obstacle) = (cursor.failed + 1, Some(text));
            }
            Err(failure) => return Err(failure),
        }
        if cursor.report.is_none() {
            cursor.after = Some(id);
        }
        Ok(())
    }
}

fn digest(first: &[u8], second: &[u8]) -> [u8; 16] {
    Md5::new().chain_update(first).chain_update(second).finalize().into()
}

/// One configuration of one bucket.
struct Report<'a> {
    worker: &'a InventoryWorker,
    client: &'a Client,
    bucket: &'a BucketRow,
    inventory: Inventory,
    folder: String,
}

impl Report<'_> {
    fn delivery(&self) -> Delivery<'_> {
        let destination = &self.inventory.destination;
        Delivery {
            from: &self.bucket.owner,
            bucket: &destination.bucket,
            owner: destination.account.as_deref(),
            encryption: destination.encryption.as_ref(),
        }
    }

    fn data_prefix(&self, place: &ReportPlace) -> String {
        format!("{}data/{:016x}-", self.folder, place.name)
    }

    /// Begins a report if one is due. A weekly one is due unless the destination has one from Sunday or later, or the job is
    /// for this bucket alone.
    async fn begin(
        &self,
        id: &str,
        configuration: [u8; 16],
        bucket_scan: &mut BucketScanCursor,
        is_first: bool,
    ) -> Result<Option<ReportPlace>, Failure> {
        if !self.inventory.enabled {
            return Ok(None);
        }
        let (began_ms, name) = (bucket_scan::time_ms(self.client, GROUP_SYSTEM)?, self.client.draw() as u64);
        let (id, digest) = (id.to_owned(), [0; 16]);
        let place = ReportPlace { id, configuration, began_ms, name, files: 0, digest, after: None, is_listed: false };
        let destination = self.client.check_delivery(self.delivery(), &self.data_prefix(&place)).await?.bucket;
        if self.inventory.weekly && bucket_scan.only.is_none() {
            let day = began_ms / self.worker.day_ms;
            let sunday_ms = day.saturating_sub((day + FIRST_WEEKDAY) % 7) * self.worker.day_ms;
            let prefix = format!("{}hive/dt=", self.folder);
            let after = format!("{prefix}{}", time_text(sunday_ms, HIVE_TIME));
            if !self.list(destination, &prefix, Some(after)).await?.entries.is_empty() {
                return Ok(None);
            }
        }
        if !is_first {
            // Each further report goes through the bucket's objects once more.
            bucket_scan::repeat(self.client, bucket_scan, self.bucket.bucket).await?;
        }
        Ok(Some(place))
    }

    async fn list(&self, bucket: BucketId, prefix: &str, after: Option<String>) -> Result<ListPage, Failure> {
        let (prefix, limit) = (prefix.to_owned(), LIST_ENTRIES_MAX);
        self.client.list(ListQuery { bucket, prefix, delimiter: None, after, after_prefix: false, limit }).await
    }

    /// Returns the next rows, and whether there are more.
    async fn page(&self, after: Option<(String, HybridTime)>) -> Result<(Vec<VersionEntry>, bool), Failure> {
        let (bucket, prefix) = (self.bucket.bucket, self.inventory.prefix.clone().unwrap_or_default());
        let (after, after_modified) = after.unzip();
        if !self.inventory.all_versions {
            let page = self.list(bucket, &prefix, after).await?;
            let entries = page.entries.into_iter().map(|(key, row)| VersionEntry { key, row, latest: true });
            return Ok((entries.collect(), page.more));
        }
        let limit = LIST_ENTRIES_MAX;
        let query =
            VersionsQuery { bucket, prefix, delimiter: None, after, after_version: None, after_modified, limit };
        let page = self.client.versions(query).await?;
        Ok((page.entries, page.more))
    }

    async fn source(&self) -> Result<Source, Failure> {
        let directory = self.client.directory().await?;
        let access = directory.bucket(&self.bucket.owner, self.bucket.bucket);
        Ok(Source {
            bucket: self.bucket.name.clone(),
            owner: self.bucket.owner.clone(),
            has_acls: access.is_some_and(|access| access.row.ownership != Some(Ownership::BucketOwnerEnforced)),
            has_lock: self.bucket.rules().lock.is_some(),
            lifecycle: self.client.cached_document(self.bucket, DocumentKind::Lifecycle).await?,
            day_ms: self.worker.day_ms,
        })
    }

    async fn write_file(
        &self,
        mut place: ReportPlace,
        bucket_scan: &mut BucketScanCursor,
        progress: &Progress,
    ) -> Result<ReportPlace, Failure> {
        let (format, columns, source) =
            (self.inventory.destination.format, columns(&self.inventory), self.source().await?);
        let (mut file, mut rows) = (DataFile::new(format, &columns)?, 0);
        while !place.is_listed && rows < self.worker.file_rows && file.bytes() < FILE_BYTES_MAX {
            let (entries, more) = self.page(place.after.clone()).await?;
            for entries in entries.chunks(ROWS_AT_A_TIME) {
                file.add(&columns, &source, entries)?;
                tokio::task::yield_now().await;
            }
            rows += entries.len();
            bucket_scan::advance(
                bucket_scan,
                entries.iter().filter(|entry| !entry.row.marker).count() as u64,
                progress,
            );
            place.after = entries.last().map(|entry| (entry.key.clone(), entry.row.modified)).or(place.after);
            place.is_listed = !more;
        }
        if rows > 0 {
            let (ending, content_type) = match format {
                InventoryFormat::Csv => ("csv.gz", "application/gzip"),
                InventoryFormat::Parquet => ("parquet", "application/vnd.apache.parquet"),
            };
            let key = format!("{}{:08}.{ending}", self.data_prefix(&place), place.files);
            let md5 = self.client.deliver(self.delivery(), &key, content_type, &file.finish(&columns)?).await?;
            (place.files, place.digest) = (place.files + 1, digest(&place.digest, &md5));
        }
        Ok(place)
    }

    async fn write_manifest(&self, place: &ReportPlace) -> Result<(), Failure> {
        let (prefix, destination) = (self.data_prefix(place), &self.inventory.destination);
        let bucket = self.client.check_delivery(self.delivery(), &prefix).await?.bucket;
        let (mut files, mut links, mut found, mut after) = (Vec::new(), String::new(), [0; 16], None);
        while files.len() < place.files as usize {
            let page = self.list(bucket, &prefix, after).await?;
            for (key, row) in page.entries.iter().take(place.files as usize - files.len()) {
                files.push(json!({"key": key, "size": row.size_bytes, "MD5checksum": row.etag.to_string()}));
                links += &format!("s3://{}/{key}\n", destination.bucket);
                found = digest(&found, &row.etag.md5);
            }
            after = page.entries.last().filter(|_| page.more).map(|(key, _)| key.clone());
            if after.is_none() {
                break;
            }
        }
        if found != place.digest {
            return Err(Failure::new(FailureKind::Invalid, "some of its files have been changed or deleted meanwhile"));
        }
        let manifest = json!({
            "sourceBucket": self.bucket.name,
            "destinationBucket": format!("arn:aws:s3:::{}", destination.bucket),
            "version": "2016-11-30",
            "creationTimestamp": place.began_ms.to_string(),
            "fileFormat": if destination.format == InventoryFormat::Csv { "CSV" } else { "Parquet" },
            "fileSchema": data_file::schema(destination.format, &columns(&self.inventory)),
            "files": files,
        });
        let put = |name: String, content_type: &'static str, content: String| async move {
            self.client
                .deliver(self.delivery(), &format!("{}{name}", self.folder), content_type, content.as_bytes())
                .await
        };
        let (time, hive_time) = (time_text(place.began_ms, MANIFEST_TIME), time_text(place.began_ms, HIVE_TIME));
        let md5 = put(format!("{time}/manifest.json"), "application/json", format!("{manifest:#}\n")).await?;
        put(format!("{time}/manifest.checksum"), "text/plain", format!("{}\n", Etag { md5, parts: None })).await?;
        // Last, because it is what tells that this week has its report.
        put(format!("hive/dt={hive_time}/symlink.txt"), "text/plain", links).await.map(drop)
    }
}
