//! Makes the first metadata of a table or a view, by the updates that its request stands for.

use crate::error::{Error, Result};
use crate::json::{self, field};
use crate::metadata::{ID_NONE, Metadata, TABLE_FORMAT_DEFAULT};
use crate::names::Kind;
use crate::schema::{self, Numbering};
use crate::updates::Draft;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The property that Java's catalogs give every new table. Without it, Java's writers use gzip.
const PARQUET_CODEC: (&str, &str) = ("write.parquet.compression-codec", "zstd");

/// Returns the metadata that a request to create a table or a view asks for, with this UUID and this URL of its location.
///
/// # Errors
/// `Invalid`.
pub fn create(kind: Kind, request: &Value, uuid: &str, url: &str, now_ms: i64) -> Result<Metadata> {
    let mut properties = field::<Option<BTreeMap<&str, &str>>>(request, "properties")?.unwrap_or_default();
    if kind == Kind::Table {
        properties.entry(PARQUET_CODEC.0).or_insert(PARQUET_CODEC.1);
    }
    let format = match properties.remove("format-version") {
        Some(text) => {
            text.parse().map_err(|_| Error::Invalid("The property format-version is not a number.".into()))?
        }
        None if kind == Kind::Table => TABLE_FORMAT_DEFAULT,
        None => 1,
    };
    let mut draft = Draft::new(Metadata::blank(kind, format)?, now_ms);
    let mut schema = json::object(request, "schema")?.clone();
    schema["schema-id"] = 0.into();
    let own = if kind == Kind::Table { of_table(request, schema, format)? } else { of_view(request, schema)? };
    let shared = [
        json!({ "action": "assign-uuid", "uuid": uuid }),
        json!({ "action": "set-location", "location": url }),
        json!({ "action": "set-properties", "updates": properties }),
    ];
    shared.iter().chain(&own).try_for_each(|update| draft.apply(update))?;
    draft.finish()
}

fn of_table(request: &Value, mut schema: Value, format: i64) -> Result<Vec<Value>> {
    schema::column_ids(&schema, format)?;
    let numbering = Numbering::of(&mut schema)?;
    let (spec, order) =
        (numbering.fields_of(&request["partition-spec"])?, numbering.fields_of(&request["write-order"])?);
    Ok(vec![
        json!({ "action": "add-schema", "schema": schema }),
        json!({ "action": "set-current-schema", "schema-id": ID_NONE }),
        json!({ "action": "add-spec", "spec": { "fields": spec } }),
        json!({ "action": "set-default-spec", "spec-id": ID_NONE }),
        json!({ "action": "add-sort-order", "sort-order": { "fields": order } }),
        json!({ "action": "set-default-sort-order", "sort-order-id": ID_NONE }),
    ])
}

fn of_view(request: &Value, schema: Value) -> Result<Vec<Value>> {
    let mut version = json::object(request, "view-version")?.clone();
    version["schema-id"] = ID_NONE.into();
    Ok(vec![
        json!({ "action": "add-schema", "schema": schema }),
        json!({ "action": "add-view-version", "view-version": version }),
        json!({ "action": "set-current-view-version", "view-version-id": ID_NONE }),
    ])
}
