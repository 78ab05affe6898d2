//! Reads the paths in a manifest list or a manifest. Both are Avro container files that tenants have written.
//!
//! `apache-avro` decodes the values. The blocks are taken apart here, because its own reader has no bound for a whole
//! file, and takes an empty block or a cut-off one for the end.

use crate::error::{Error, Result, ensure};
use crate::json;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::{Codec, Schema};
use std::collections::BTreeSet;

/// Largest manifest or manifest list, and largest unpacked block of one, in bytes.
pub const AVRO_BYTES_MAX: usize = 64 << 20;
/// Most bytes of one file's blocks, once unpacked.
const UNPACKED_BYTES_MAX: usize = 256 << 20;
/// Most values that a block may hold for each of its bytes. Nulls and records take no bytes, so lengths don't bound them.
const VALUES_PER_BYTE_MAX: usize = 4;
/// Largest schema, in bytes.
const SCHEMA_BYTES_MAX: usize = 1 << 20;
const MAGIC: &[u8] = b"Obj\x01";
const SYNC_MARKER_BYTES: usize = 16;
/// The fields that are read.
const FIELDS: [&str; 7] =
    ["manifest_path", "manifest_length", "status", "data_file", "file_path", "content", "file_size_in_bytes"];
/// The status of an entry whose file the snapshot has removed.
const STATUS_DELETED: i64 = 2;

/// A file that a manifest list or a manifest names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NamedFile {
    /// A manifest.
    Manifest {
        /// Its URL.
        url: String,
        /// Its length.
        bytes: u64,
    },
    /// A data file or a delete file.
    Content {
        /// Its URL.
        url: String,
        /// Its length, if the entry states one.
        bytes: Option<u64>,
        /// Whether it marks rows of data files as deleted.
        is_delete_file: bool,
        /// Whether the entry only records its removal. Such an entry still has the file's least and greatest values.
        is_removed: bool,
    },
}

impl NamedFile {
    /// Returns its URL.
    pub fn url(&self) -> &str {
        let (NamedFile::Manifest { url, .. } | NamedFile::Content { url, .. }) = self;
        url
    }
}

/// Passes each file that a manifest list or a manifest names to `visit`.
///
/// # Errors
/// `Invalid` if the document is damaged, beyond a limit, or of another kind; and the errors of `visit`.
pub fn named_files(document: &[u8], mut visit: impl FnMut(NamedFile) -> Result<()>) -> Result<()> {
    // The library has one limit for the whole process, and nothing else in Plinth uses it.
    apache_avro::util::max_allocation_bytes(AVRO_BYTES_MAX);
    ensure!(document.len() <= AVRO_BYTES_MAX, "It has more than {AVRO_BYTES_MAX} bytes.");
    let mut rest = document.strip_prefix(MAGIC).ok_or_else(|| invalid("It is not an Avro file."))?;
    let (schema, codec) = read_header(&mut rest)?;
    let marker = take(&mut rest, SYNC_MARKER_BYTES)?;
    let entries = reader_of(&schema)?;
    let mut unpacked_bytes = 0;
    while !rest.is_empty() {
        let count = read_length(&mut rest)?;
        let packed_bytes = read_length(&mut rest)?;
        let mut block = take(&mut rest, packed_bytes)?.to_vec();
        ensure!(take(&mut rest, SYNC_MARKER_BYTES)? == marker, "A block of it is damaged.");
        codec.decompress(&mut block).map_err(damaged)?;
        unpacked_bytes += block.len();
        ensure!(unpacked_bytes <= UNPACKED_BYTES_MAX, "It unpacks to more than {UNPACKED_BYTES_MAX} bytes.");
        let mut unread = &block[..];
        let mut values = 0;
        for _ in 0..count {
            let entry = entries.read_value(&mut unread).map_err(damaged)?;
            values += values_in(&entry);
            ensure!(values <= block.len() * VALUES_PER_BYTE_MAX, "It has too many values.");
            visit(file_in(&entry).ok_or_else(|| invalid("It is neither a manifest nor a manifest list."))?)?;
        }
        ensure!(unread.is_empty(), "A block of it has more bytes than its entries.");
    }
    Ok(())
}

fn invalid(text: &str) -> Error {
    Error::Invalid(text.into())
}

/// The library's messages quote the file, which may hold personal data.
fn damaged(_: apache_avro::Error) -> Error {
    invalid("Its Avro is damaged, nested too deeply, or has a block that is too large.")
}

fn reader_of(schema: &Schema) -> Result<GenericDatumReader<'_>> {
    GenericDatumReader::builder(schema).build().map_err(damaged)
}

fn take<'a>(rest: &mut &'a [u8], bytes: usize) -> Result<&'a [u8]> {
    rest.split_off(..bytes).ok_or_else(|| invalid("It is cut off."))
}

fn read_length(rest: &mut &[u8]) -> Result<usize> {
    let value = reader_of(&Schema::Long)?.read_value(rest).map_err(damaged)?;
    number(&value).and_then(|length| length.try_into().ok()).ok_or_else(|| invalid("A block has a negative length."))
}

fn read_header(rest: &mut &[u8]) -> Result<(Schema, Codec)> {
    let header = reader_of(&Schema::map(Schema::Bytes).build())?.read_value(rest).map_err(damaged)?;
    let entry = |name: &str| match &header {
        Value::Map(entries) => entries.get(name).and_then(|it| if let Value::Bytes(it) = it { Some(it) } else { None }),
        _ => None,
    };
    let codec = entry("avro.codec").map_or(Some(Codec::Null), |name| str::from_utf8(name).ok()?.parse().ok());
    let codec = codec.ok_or_else(|| invalid("Its compression is none of deflate, snappy and zstandard."))?;
    let schema = entry("avro.schema").ok_or_else(|| invalid("It has no schema."))?;
    ensure!(schema.len() <= SCHEMA_BYTES_MAX, "Its schema has more than {SCHEMA_BYTES_MAX} bytes.");
    let mut schema = json::parse(schema)?;
    keep_layout(&mut schema, &mut BTreeSet::new());
    Ok((Schema::parse(schema).map_err(damaged)?, codec))
}

/// Strips a schema to the layout of its bytes. The library would refuse names of columns with Vietnamese letters, and check
/// values of logical types that nobody needs here. `fixed_names` are those of the types of fixed length so far.
fn keep_layout(schema: &mut serde_json::Value, fixed_names: &mut BTreeSet<String>) {
    if let Some(parts) = schema.as_object_mut() {
        parts.retain(|name, _| {
            ["type", "name", "namespace", "fields", "items", "values", "size", "symbols"].contains(&&**name)
        });
        // PyIceberg defines such a type again for each partition column that has it. The library would refuse that.
        if parts.get("type").is_some_and(|kind| kind == "fixed")
            && let Some(name) = parts.get_mut("name")
            && !fixed_names.insert(name.to_string())
        {
            *name = format!("repeated_{}", fixed_names.len()).into();
            fixed_names.insert(name.to_string());
        }
        let fields = parts.get_mut("fields").and_then(serde_json::Value::as_array_mut);
        for (position, field) in fields.into_iter().flatten().enumerate() {
            if let Some(name) = field.get_mut("name").filter(|name| !FIELDS.iter().any(|known| **name == *known)) {
                *name = format!("field_{position}").into();
            }
        }
        parts.values_mut().for_each(|part| keep_layout(part, fixed_names));
    }
    schema.as_array_mut().into_iter().flatten().for_each(|member| keep_layout(member, fixed_names));
}

fn values_in(value: &Value) -> usize {
    1 + match value {
        Value::Union(_, inner) => values_in(inner),
        Value::Array(items) => items.iter().map(values_in).sum(),
        Value::Map(entries) => entries.values().map(values_in).sum(),
        Value::Record(fields) => fields.iter().map(|(_, field)| values_in(field)).sum(),
        _ => 0,
    }
}

fn field<'a>(record: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Record(fields) = record else { return None };
    match &fields.iter().find(|(known, _)| known == name)?.1 {
        Value::Union(_, inner) => Some(inner),
        plain => Some(plain),
    }
}

fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Int(number) => Some((*number).into()),
        Value::Long(number) => Some(*number),
        _ => None,
    }
}

fn file_in(entry: &Value) -> Option<NamedFile> {
    let text = |value: &Value| if let Value::String(text) = value { Some(text.clone()) } else { None };
    if let Some(path) = field(entry, "manifest_path") {
        let bytes = number(field(entry, "manifest_length")?)?.try_into().ok()?;
        return Some(NamedFile::Manifest { url: text(path)?, bytes });
    }
    let file = field(entry, "data_file")?;
    Some(NamedFile::Content {
        url: text(field(file, "file_path")?)?,
        bytes: field(file, "file_size_in_bytes").and_then(number).and_then(|bytes| bytes.try_into().ok()),
        is_delete_file: field(file, "content").and_then(number).is_some_and(|content| content != 0),
        is_removed: number(field(entry, "status")?)? == STATUS_DELETED,
    })
}
