//! One inventory report: its data files and its manifest.
//!
//! Files are numbered, so a step that is repeated replaces its file, and the cursor needs no list of them: the manifest is made
//! from a listing, which must match a digest in the cursor.

use super::columns::{Source, columns};
use super::data_file::{self, DataFile, time_text};
use crate::bucket_scan;
use crate::runner::Progress;
use md5::{Digest, Md5};
use plinth_client::{Client, Delivery};
use plinth_protocol::bucket::inventory::{Inventory, InventoryCursor, InventoryFormat, ReportPlace};
use plinth_protocol::bucket::lifecycle::BucketScanCursor;
use plinth_protocol::bucket::{BucketDocument, DocumentKind, DocumentName, DocumentsQuery};
use plinth_protocol::iam::Ownership;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, ListPage, ListQuery};
use plinth_protocol::object::versions::{VersionEntry, VersionsQuery};
use plinth_protocol::object::{BucketRow, Etag, ObjectRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, HybridTime};
use serde_json::json;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;

/// Bytes at which a file ends: it is made in memory.
const FILE_BYTES_MAX: usize = 16 << 20;
/// Rows that are encoded before other tasks get their turn.
const ROWS_AT_A_TIME: usize = 100;
/// Longest description of a report that failed, in bytes: the cursor holds it.
const OBSTACLE_BYTES_MAX: usize = 500;
/// 1 January 1970 was so many days after a Sunday.
const FIRST_WEEKDAY: u64 = 4;
const MANIFEST_TIME: StaticFormatDescription = format_description!("[year]-[month]-[day]T[hour]-[minute]Z");
const HIVE_TIME: StaticFormatDescription = format_description!("[year]-[month]-[day]-[hour]-[minute]");

/// Returns a bucket's first two inventory configurations, from this id on.
pub(super) async fn documents(client: &Client, bucket: BucketId, from: &str) -> Result<Vec<BucketDocument>, Failure> {
    let from = DocumentName { kind: DocumentKind::Inventory, id: from.into() };
    match client.documents(DocumentsQuery { bucket, from, limit: 2 }).await {
        Ok(page) => Ok(page.documents),
        Err(failure) if failure.kind == FailureKind::NotFound => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

/// Returns a bucket's first inventory configuration after this id.
pub(super) async fn next_document(
    client: &Client,
    bucket: BucketId,
    after: Option<&str>,
) -> Result<Option<BucketDocument>, Failure> {
    let first = documents(client, bucket, after.unwrap_or_default()).await?;
    Ok(first.into_iter().find(|document| Some(document.name.id.as_str()) != after))
}

/// Counts a report as failed, unless the failure may pass: one that can't be written holds no other one up.
pub(super) fn give_up(cursor: &mut InventoryCursor, bucket: &str, id: &str, failure: Failure) -> Result<(), Failure> {
    if !matches!(failure.kind, FailureKind::Denied | FailureKind::Invalid | FailureKind::NotFound) {
        return Err(failure);
    }
    tracing::warn!(event = "inventory_failed", bucket, id, %failure, "report given up");
    let mut text = format!("{id} of bucket {bucket}: {failure}");
    text.truncate(text.floor_char_boundary(OBSTACLE_BYTES_MAX));
    (cursor.failed, cursor.obstacle) = (cursor.failed.saturating_add(1), Some(text));
    Ok(())
}

fn digest(first: &[u8], second: &[u8]) -> [u8; 16] {
    Md5::new().chain_update(first).chain_update(second).finalize().into()
}

/// One configuration of one bucket.
pub(super) struct Report<'a> {
    client: &'a Client,
    /// The length of a day in milliseconds.
    day_ms: u64,
    bucket: &'a BucketRow,
    id: String,
    /// The digest of the bucket's id and the configuration.
    configuration: [u8; 16],
    inventory: Inventory,
    folder: String,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        client: &'a Client,
        day_ms: u64,
        bucket: &'a BucketRow,
        document: &BucketDocument,
    ) -> Result<Self, Failure> {
        let (inventory, id) = (Inventory::decode(&document.content)?, document.name.id.clone());
        let configuration = digest(&bucket.bucket.0.to_le_bytes(), &document.content);
        Ok(Report { client, day_ms, bucket, folder: inventory.folder(&bucket.name, &id), id, configuration, inventory })
    }

    /// Fails unless a place is one of this report.
    fn check(&self, place: &ReportPlace) -> Result<(), Failure> {
        match place.id == self.id && place.configuration == self.configuration {
            true => Ok(()),
            false => Err(Failure::new(FailureKind::Invalid, "its configuration has changed meanwhile")),
        }
    }

    /// A bucket with a label reports only to its own account, also by a configuration from before the label.
    async fn delivery(&self) -> Result<Delivery<'_>, Failure> {
        let is_labelled = self.client.directory().await?.label(self.bucket).is_some();
        let destination = &self.inventory.destination;
        Ok(Delivery {
            from: &self.bucket.owner,
            bucket: &destination.bucket,
            owner: destination.account.as_deref().filter(|_| !is_labelled),
            encryption: destination.encryption.as_ref(),
        })
    }

    fn data_prefix(&self, place: &ReportPlace) -> String {
        format!("{}data/{:016x}-", self.folder, place.name)
    }

    /// Begins a report if one is due. A weekly one is due unless the destination has one from Sunday or later, or the job is
    /// for this bucket alone.
    pub(super) async fn begin(&self, is_for_one: bool) -> Result<Option<ReportPlace>, Failure> {
        if !self.inventory.enabled {
            return Ok(None);
        }
        let began_ms = bucket_scan::date_ms(self.client, GROUP_SYSTEM, &self.client.calendar())?;
        let name = self.client.draw() as u64;
        let (id, configuration, digest) = (self.id.clone(), self.configuration, [0; 16]);
        let place = ReportPlace { id, configuration, began_ms, name, files: 0, digest, after: None, is_listed: false };
        let destination = self.client.check_delivery(self.delivery().await?, &self.data_prefix(&place)).await?.bucket;
        if self.inventory.weekly && !is_for_one {
            let day = began_ms / self.day_ms;
            let sunday_ms = day.saturating_sub((day + FIRST_WEEKDAY) % 7) * self.day_ms;
            let prefix = format!("{}hive/dt=", self.folder);
            let after = format!("{prefix}{}", time_text(sunday_ms, HIVE_TIME));
            if !self.list(destination, &prefix, Some(after)).await?.entries.is_empty() {
                return Ok(None);
            }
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
        let after_modified = after_modified.filter(|time| *time != HybridTime(0));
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
            day_ms: self.day_ms,
            calendar: self.client.calendar(),
        })
    }

    /// Writes the next file, with no key after `upto`. It ends with the page that has the last of `rows_max` rows.
    pub(super) async fn write_file(
        &self,
        mut place: ReportPlace,
        upto: Option<&str>,
        rows_max: usize,
        bucket_scan: &mut BucketScanCursor,
        progress: &Progress,
    ) -> Result<ReportPlace, Failure> {
        self.check(&place)?;
        let (format, columns, source) =
            (self.inventory.destination.format, columns(&self.inventory), self.source().await?);
        let (mut file, mut rows) = (DataFile::new(format, &columns)?, 0);
        while !place.is_listed && rows < rows_max && file.bytes() < FILE_BYTES_MAX {
            let (mut entries, more) = self.page(place.after.clone()).await?;
            let own = entries.partition_point(|entry| upto.is_none_or(|upto| entry.key.as_str() <= upto));
            let more = more && own == entries.len();
            entries.truncate(own);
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
            let md5 = self.client.deliver(self.delivery().await?, &key, content_type, &file.finish(&columns)?).await?;
            (place.files, place.digest) = (place.files + 1, digest(&place.digest, &md5));
        }
        Ok(place)
    }

    /// Returns the files that were written up to a place, as the destination has them.
    async fn files(&self, place: &ReportPlace) -> Result<Vec<(String, ObjectRow)>, Failure> {
        self.check(place)?;
        let (prefix, mut files) = (self.data_prefix(place), Vec::<(String, ObjectRow)>::new());
        let bucket = self.client.check_delivery(self.delivery().await?, &prefix).await?.bucket;
        while files.len() < place.files as usize {
            let page = self.list(bucket, &prefix, files.last().map(|(key, _)| key.clone())).await?;
            let is_last = !page.more || page.entries.is_empty();
            files.extend(page.entries);
            if is_last {
                break;
            }
        }
        files.truncate(place.files as usize);
        if files.iter().fold([0; 16], |found, (_, row)| digest(&found, &row.etag.md5)) != place.digest {
            return Err(Failure::new(FailureKind::Invalid, "some of its files have been changed or deleted meanwhile"));
        }
        Ok(files)
    }

    /// Ends the report, given the last place of each of its pieces.
    pub(super) async fn write_manifest(&self, pieces: &[ReportPlace]) -> Result<(), Failure> {
        let (destination, began_ms) = (&self.inventory.destination, pieces.first().map_or(0, |place| place.began_ms));
        let (mut files, mut links) = (Vec::new(), String::new());
        for place in pieces {
            for (key, row) in self.files(place).await? {
                files.push(json!({"key": key, "size": row.size_bytes, "MD5checksum": row.etag.to_string()}));
                links += &format!("s3://{}/{key}\n", destination.bucket);
            }
        }
        let manifest = json!({
            "sourceBucket": self.bucket.name,
            "destinationBucket": format!("arn:aws:s3:::{}", destination.bucket),
            "version": "2016-11-30",
            "creationTimestamp": began_ms.to_string(),
            "fileFormat": if destination.format == InventoryFormat::Csv { "CSV" } else { "Parquet" },
            "fileSchema": data_file::schema(destination.format, &columns(&self.inventory)),
            "files": files,
        });
        let put = |name: String, content_type: &'static str, content: String| async move {
            self.client
                .deliver(self.delivery().await?, &format!("{}{name}", self.folder), content_type, content.as_bytes())
                .await
        };
        let (time, hive_time) = (time_text(began_ms, MANIFEST_TIME), time_text(began_ms, HIVE_TIME));
        let md5 = put(format!("{time}/manifest.json"), "application/json", format!("{manifest:#}\n")).await?;
        put(format!("{time}/manifest.checksum"), "text/plain", format!("{}\n", Etag { md5, parts: None })).await?;
        // Last, because it is what tells that this week has its report.
        put(format!("hive/dt={hive_time}/symlink.txt"), "text/plain", links).await.map(drop)
    }
}
