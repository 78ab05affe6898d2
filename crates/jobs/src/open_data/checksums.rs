//! Reads a published snapshot once, and stores the SHA-256 of each of its objects.

use aws_lc_rs::digest::{Context, SHA256};
use plinth_client::Client;
use plinth_protocol::keys::encryption::Encryption;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, ListQuery, ObjectQuery, ObjectView, Query, Reply};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::Publication;
use plinth_protocol::{BucketId, Failure, FailureKind};
use plinth_sigv4::{hex, sha256_hex};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// Files of a data set that the catalogue itself names.
const NAMED_FILES_MAX: usize = 20;
/// Bytes of a list of checksums: about 130,000 files. Further files are only counted.
const SUMS_BYTES_MAX: usize = 16 << 20;
/// How often a long reading logs its progress.
const TELL_EVERY: Duration = Duration::from_secs(60);
/// How long the request for a row may take.
const META_TIMEOUT: Duration = Duration::from_secs(15);

/// An object with its checksum.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct File {
    pub key: String,
    pub bytes: u64,
    pub sha256: String,
}

/// The objects of a data set that anonymous callers can read. A stored summary that can't be parsed is made anew.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub files: u64,
    pub bytes: u64,
    /// How many of the files the list of checksums has.
    pub summed: u64,
    /// That list, in the catalogue's bucket.
    pub sums: File,
    /// The first files.
    pub named: Vec<File>,
}

/// Returns the keys of a data set's list of checksums, and of its summary.
pub(super) fn keys(snapshot: BucketId) -> [String; 2] {
    ["SHA256SUMS", "files.json"].map(|name| format!("{:016x}/{name}", snapshot.0))
}

async fn find(client: &Client, bucket: BucketId, key: &str) -> Result<Option<ObjectView>, Failure> {
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version: None });
    let reply = client.query(client.group_of(bucket, key), query, Instant::now() + META_TIMEOUT).await?;
    Ok(if let Reply::Object(view) = reply { Some(view) } else { None })
}

async fn read(client: &Client, bucket: BucketId, key: &str, mut take: impl FnMut(&[u8])) -> Result<(), Failure> {
    let view =
        find(client, bucket, key).await?.ok_or_else(|| Failure::new(FailureKind::NotFound, "an object is gone"))?;
    let mut reader = client.open(bucket, key, &view, 0..view.row.size_bytes, client.key_of(bucket, &view, None).await?);
    while let Some(piece) = reader.next().await {
        take(&piece?);
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Returns a line as `sha256sum` writes it.
fn line(File { key, sha256, .. }: &File) -> String {
    let name = key.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r");
    format!("{}{sha256}  {name}\n", if name == *key { "" } else { "\\" })
}

/// Returns the summary of a data set: the stored one, or else a new one, which it stores.
pub(super) async fn of(client: &Client, catalogue: &BucketRow, set: &Publication) -> Result<Summary, Failure> {
    let ([sums_key, summary_key], mut stored) = (keys(set.bucket), Vec::new());
    if find(client, catalogue.bucket, &sums_key).await?.is_some()
        && read(client, catalogue.bucket, &summary_key, |piece| stored.extend_from_slice(piece)).await.is_ok()
        && let Ok(summary) = serde_json::from_slice(&stored)
    {
        return Ok(summary);
    }
    let (mut summary, sums) = compute(client, set).await?;
    client.put_own(catalogue, &sums_key, ("text/plain; charset=utf-8", None), sums.as_bytes()).await?;
    summary.sums = File { key: sums_key, bytes: sums.len() as u64, sha256: sha256_hex(sums.as_bytes()) };
    let json = serde_json::to_vec(&summary).expect("a summary has a JSON form");
    client.put_own(catalogue, &summary_key, ("application/json", None), &json).await?;
    Ok(summary)
}

async fn compute(client: &Client, set: &Publication) -> Result<(Summary, String), Failure> {
    let (bucket, mut summary, mut sums, mut told) = (set.bucket, Summary::default(), String::new(), Instant::now());
    let mut query = ListQuery {
        bucket,
        prefix: String::new(),
        delimiter: None,
        after: None,
        after_prefix: false,
        limit: LIST_ENTRIES_MAX,
    };
    loop {
        let page = client.list_snapshot(query.clone()).await?;
        for (key, row) in page.entries {
            query.after = Some(key.clone());
            // Objects of SSE-KMS and SSE-C need a signature or a key, and the checksum would tell of their content.
            let is_folder = key.ends_with('/') && row.size_bytes == 0;
            if is_folder || matches!(row.encryption, Some(Encryption::Kms | Encryption::Customer)) {
                continue;
            }
            if client.directory_known().publication(&set.bucket_name).is_none() {
                return Err(Failure::new(FailureKind::Conflict, "the data set is withdrawn"));
            }
            (summary.files, summary.bytes) = (summary.files + 1, summary.bytes + row.size_bytes);
            if sums.len() < SUMS_BYTES_MAX {
                let mut hash = Context::new(&SHA256);
                read(client, bucket, &key, |piece| hash.update(piece)).await?;
                let file = File { key, bytes: row.size_bytes, sha256: hex(hash.finish().as_ref()) };
                sums += &line(&file);
                summary.summed += 1;
                summary.named.extend((summary.named.len() < NAMED_FILES_MAX).then_some(file));
            }
            if told.elapsed() >= TELL_EVERY {
                let Summary { files, bytes, .. } = summary;
                tracing::info!(
                    event = "checksums_progress",
                    bucket = set.bucket_name,
                    files,
                    bytes,
                    "reading open data"
                );
                told = Instant::now();
            }
        }
        if !page.more {
            return Ok((summary, sums));
        }
    }
}
