//! Test support: writes and reads objects through the client library, as the gateway does.

#![allow(dead_code)]

use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::meta::{Command, ObjectCommand, ObjectQuery, Outcome, PutObject, Query, Reply};
use plinth_protocol::object::{Content, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::stripe::Owner;
use plinth_protocol::{BucketId, Failure, VersionId};
use std::time::Duration;
use tokio::time::Instant;

/// How long a state may take to come about.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Bytes that tell their own place: a read that is off by one shows.
pub fn content(seed: u64, size: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..size).map(|_| next()).collect()
}

pub fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

pub async fn bucket(client: &Client) -> BucketId {
    match client.create_bucket("warehouse", "root", None, None, Vec::new()).await.unwrap() {
        Outcome::Bucket(row) => row.bucket,
        other => panic!("{other:?}"),
    }
}

pub fn owner(bucket: BucketId, key: &str) -> Owner {
    Owner { bucket, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None }
}

pub async fn put(client: &Client, bucket: BucketId, key: &str, bytes: &[u8]) {
    put_version(client, bucket, key, bytes, None).await.unwrap();
}

/// Writes an object with an id, which a bucket with versioning needs.
pub async fn put_version(
    client: &Client,
    bucket: BucketId,
    key: &str,
    bytes: &[u8],
    version: Option<VersionId>,
) -> Result<(), Failure> {
    let owner = Owner { version, ..owner(bucket, key) };
    let mut writer = client.write(owner, Some(bytes.len() as u64), client.default_key(bucket).await.unwrap().into());
    for piece in bytes.chunks(100_000) {
        writer.write(piece).await?;
    }
    commit_version(client, bucket, key, bytes.len() as u64, writer.finish().await?, version).await
}

pub async fn commit(client: &Client, bucket: BucketId, key: &str, size_bytes: u64, stored: impl Into<Content>) {
    commit_version(client, bucket, key, size_bytes, stored.into(), None).await.unwrap();
}

async fn commit_version(
    client: &Client,
    bucket: BucketId,
    key: &str,
    size_bytes: u64,
    stored: Content,
    version: Option<VersionId>,
) -> Result<(), Failure> {
    let command = Command::Object(ObjectCommand::PutObject(PutObject {
        bucket,
        key: key.into(),
        size_bytes,
        etag: Etag { md5: [7; 16], parts: None },
        checksum: None,
        body: ObjectBody::new(StoredHeaders { standard: vec![], user: vec![] }, stored),
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version,
        via: None,
        replica: None,
        class: Default::default(),
    }));
    match client.mutate(client.group_of(bucket, key), command, None, deadline()).await? {
        Outcome::Object(_) => Ok(()),
        other => panic!("{other:?}"),
    }
}

pub async fn get(client: &Client, bucket: BucketId, key: &str) -> Option<Vec<u8>> {
    let query = Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version: None });
    let view = match client.query(client.group_of(bucket, key), query, deadline()).await.unwrap() {
        Reply::Object(view) => view,
        Reply::Absent(_) => return None,
        other => panic!("{other:?}"),
    };
    let data_key = client.key_of(bucket, &view, None).await.unwrap();
    let mut reader = client.open(bucket, key, &view, 0..view.row.size_bytes, data_key);
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await {
        let piece: Bytes = piece.unwrap();
        bytes.extend_from_slice(&piece);
    }
    Some(bytes)
}
