//! Fuzz targets for the documents that tenants write. Each returns whether its input was accepted, and panics if an invariant is
//! broken. The ordinary tests run them on mutations of their samples, and `make fuzz` under libFuzzer.

use crate::{Commit, Index, Kind, Location, Metadata, Pointer, References, create, named_files, uuid_of};
use serde_json::{Value, json};

const BUCKET: &str = "lake";
/// Stands between the metadata and the commit in an input. JSON has no such byte.
const SEPARATOR: u8 = 0;

/// The metadata of a table or a view, and a commit to it. What Plinth writes, it can read again.
pub fn metadata(data: &[u8]) -> bool {
    let mut parts = data.splitn(2, |byte| *byte == SEPARATOR);
    let document = parts.next().unwrap_or_default();
    let request = parts.next().unwrap_or_default();
    let _ = (Index::parse(BUCKET, document), Pointer::parse(document));
    let mut kinds = [Kind::Table, Kind::View].into_iter();
    let Some(current) = kinds.find_map(|kind| Metadata::parse(kind, document).ok()) else { return false };
    if let (Ok(location), Ok(pointer)) = (current.location(BUCKET), Pointer::parse(b"1")) {
        let _ = References::of(&current, &location, &pointer);
    }
    let commit = crate::json::parse(request).and_then(Commit::read);
    let Ok(next) = commit.and_then(|commit| commit.apply(current, "s3://lake/old", 200)) else { return false };
    if let Ok(written) = next.metadata.to_bytes() {
        Metadata::parse(next.metadata.kind, &written).expect("a commit leaves metadata that can be read");
    }
    true
}

/// Returns valid inputs of [`metadata`], one for each format of tables.
pub fn metadata_samples() -> Vec<Vec<u8>> {
    let sample = |format: &str| {
        let request = json!({
            "schema": { "type": "struct", "fields": [{ "id": 7, "name": "id", "required": true, "type": "long" }] },
            "partition-spec": { "fields": [{ "source-id": 7, "name": "part", "transform": "bucket[4]" }] },
            "properties": { "format-version": format },
        });
        let url = Location::of_new("d/", "t", &uuid_of(1))?.url(BUCKET);
        let snapshot = json!({
            "snapshot-id": 1, "sequence-number": 1, "timestamp-ms": 99, "manifest-list": format!("{url}/metadata/m"),
            "first-row-id": 0, "added-rows": 5, "summary": { "operation": "append" },
        });
        let commit: Value = json!({ "requirements": [{ "type": "assert-current-schema-id", "current-schema-id": 0 }], "updates": [
            { "action": "add-snapshot", "snapshot": snapshot },
            { "action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": 1 },
            { "action": "set-properties", "updates": { "a": "b" } },
        ] });
        let table = create(Kind::Table, &request, &uuid_of(1), &url, 10)?.to_bytes()?;
        crate::Result::Ok([table, vec![SEPARATOR], commit.to_string().into()].concat())
    };
    ["1", "2", "3"].map(|format| sample(format).expect("the sample is a valid table")).into()
}

/// A manifest or a manifest list.
pub fn avro(data: &[u8]) -> bool {
    named_files(data, |_| Ok(())).is_ok()
}

/// Returns valid inputs of [`avro`], one for each codec.
pub fn avro_samples() -> Vec<Vec<u8>> {
    use apache_avro::types::Value::{Array, Long, Record, String};
    let schema = json!({ "type": "record", "name": "entry", "fields": [
        { "name": "manifest_path", "type": "string" },
        { "name": "manifest_length", "type": "long" },
        { "name": "partitions", "type": { "type": "array", "items": "long" } },
    ] });
    let sample = |codec: &str| {
        let schema = apache_avro::Schema::parse(schema.clone())?;
        let mut writer =
            apache_avro::Writer::with_codec(&schema, Vec::new(), codec.parse().expect("the codec is built in"))?;
        let values = [
            ("manifest_path", String("s3://lake/m".into())),
            ("manifest_length", Long(9)),
            ("partitions", Array(vec![Long(1)])),
        ];
        writer.append_value(Record(values.map(|(name, value)| (name.to_owned(), value)).into()))?;
        writer.into_inner()
    };
    ["null", "deflate", "snappy", "zstandard"].map(|codec| sample(codec).expect("the sample fits its schema")).into()
}
