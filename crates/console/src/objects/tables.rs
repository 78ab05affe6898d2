//! Reads the tables of a warehouse from the catalog's documents, as objects under one access key.

use super::{Objects, on_object, refusal_of};
use crate::answers::{WarehouseColumn, WarehouseEntry, WarehouseList, WarehouseSnapshot, WarehouseTable};
use crate::refusal::Refusal;
use bytes::Bytes;
use plinth_diagnostics::answer::Time;
use plinth_remote::Method;
use plinth_tables::{Entry, INDEX_BYTES_MAX, INDEX_KEY, Index, Kind, METADATA_BYTES_MAX, Metadata};
use plinth_tables::{Name, POINTER_BYTES_MAX, Pointer};
use serde_json::Value;
use tokio::sync::Semaphore;

/// Catalog documents in memory at a time. A parsed one takes up to `plinth_tables::json::PARSED_BYTES_MAX`.
const DOCUMENTS_MAX: usize = 2;
/// Columns, and newest snapshots, of an answer.
const COLUMNS_MAX: usize = 2_000;
const SNAPSHOTS_MAX: usize = 100;

static DOCUMENTS: Semaphore = Semaphore::const_new(DOCUMENTS_MAX);

fn members(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a type as SQL engines write it, such as `list<string>`. The parser has bounded its depth.
fn type_text(kind: &Value) -> String {
    match kind["type"].as_str() {
        Some("list") => format!("list<{}>", type_text(&kind["element"])),
        Some("map") => format!("map<{}, {}>", type_text(&kind["key"]), type_text(&kind["value"])),
        Some("struct") => {
            let field = |it: &Value| format!("{}: {}", it["name"].as_str().unwrap_or("?"), type_text(&it["type"]));
            format!("struct<{}>", members(&kind["fields"]).iter().map(field).collect::<Vec<_>>().join(", "))
        }
        _ => kind.as_str().unwrap_or("?").into(),
    }
}

/// Returns the columns of the current schema. A view names that in its current version.
fn columns(root: &Value) -> &[Value] {
    let version = members(&root["versions"]).iter().rfind(|it| it["version-id"] == root["current-version-id"]);
    let id = version.map_or(&root["current-schema-id"], |version| &version["schema-id"]);
    let schema = members(&root["schemas"]).iter().rfind(|it| it["schema-id"] == *id);
    schema.map_or(&[], |schema| members(&schema["fields"]))
}

fn column(field: &Value) -> WarehouseColumn {
    WarehouseColumn {
        name: field["name"].as_str().unwrap_or_default().into(),
        data_type: type_text(&field["type"]),
        required: field["required"] == true,
        comment: field["doc"].as_str().map(str::to_owned),
    }
}

fn snapshots(root: &Value) -> Vec<WarehouseSnapshot> {
    let mut all: Vec<&Value> = members(&root["snapshots"]).iter().collect();
    all.sort_by_key(|it| it["timestamp-ms"].as_u64());
    let snapshot = |it: &Value| WarehouseSnapshot {
        id: it["snapshot-id"].to_string(),
        current: it["snapshot-id"] == root["current-snapshot-id"],
        committed: it["timestamp-ms"].as_u64().map(Time),
        operation: it["summary"]["operation"].as_str().map(str::to_owned),
        rows: it["summary"]["total-records"].as_str().and_then(|rows| rows.parse().ok()),
    };
    all.into_iter().rev().take(SNAPSHOTS_MAX).map(snapshot).collect()
}

impl Objects {
    async fn read(&self, bucket: &str, key: &str, bytes_max: usize) -> Result<Bytes, Refusal> {
        let request = on_object(Method::GET, bucket, key)?.answer_bytes_max(bytes_max);
        Ok(self.call(request).await.map_err(refusal_of)?.body)
    }

    /// Reads the index; nothing if the bucket is no warehouse.
    async fn index(&self, bucket: &str) -> Result<Option<Index>, Refusal> {
        let request = on_object(Method::GET, bucket, INDEX_KEY)?.answer_bytes_max(INDEX_BYTES_MAX);
        let document = match self.call(request).await {
            Err(error) if error.code() == Some("NoSuchKey") => return Ok(None),
            answer => answer.map_err(refusal_of)?.body,
        };
        Index::parse(bucket, &document).map(Some).map_err(Refusal::conflict)
    }

    /// Lists the tables and views of a bucket.
    pub async fn tables(&self, bucket: &str) -> Result<WarehouseList, Refusal> {
        let _place = DOCUMENTS.acquire().await.map_err(Refusal::unavailable)?;
        let index = self.index(bucket).await?;
        let item = |(name, entry): (Name, &Entry)| WarehouseEntry {
            name: name.to_string(),
            view: entry.kind == Kind::View,
            prefix: entry.location.prefix(),
        };
        Ok(WarehouseList { warehouse: index.is_some(), items: index.iter().flat_map(Index::named).map(item).collect() })
    }

    /// Describes a table or a view by its whole name.
    pub async fn table(&self, bucket: &str, name: &str) -> Result<WarehouseTable, Refusal> {
        let _place = DOCUMENTS.acquire().await.map_err(Refusal::unavailable)?;
        let index = self.index(bucket).await?.unwrap_or_default();
        let found = Vec::from_iter(index.named().filter(|(known, _)| known.to_string() == name));
        let (entry, outside_namespace) = match &found[..] {
            [(name, entry)] => (*entry, index.is_outside_its_namespace(name, entry)),
            [] => return Err(Refusal::not_found(format!("{bucket} has no table {name}"))),
            _ => return Err(Refusal::conflict(format!("several names are spelled {name}"))),
        };
        let pointer = self.read(bucket, &entry.location.pointer_key(), POINTER_BYTES_MAX).await?;
        let key = entry.location.file_key(&Pointer::parse(&pointer).map_err(Refusal::conflict)?);
        let document = self.read(bucket, &key, METADATA_BYTES_MAX).await?;
        let metadata = Metadata::parse(entry.kind, &document).map_err(Refusal::conflict)?;
        let [rows, bytes, files] =
            ["total-records", "total-files-size", "total-data-files"].map(|it| metadata.total(it));
        let (format, snapshot_count) = (metadata.format(), metadata.snapshots());
        let root = metadata.into_json();
        Ok(WarehouseTable {
            name: name.into(),
            view: entry.kind == Kind::View,
            prefix: entry.location.prefix(),
            outside_namespace,
            format,
            rows,
            bytes,
            files,
            column_count: columns(&root).len(),
            columns: columns(&root).iter().take(COLUMNS_MAX).map(column).collect(),
            snapshot_count,
            snapshots: snapshots(&root),
        })
    }
}
