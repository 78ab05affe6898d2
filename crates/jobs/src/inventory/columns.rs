//! The columns of an inventory report: their names in CSV and Parquet, and their values for an object version.

use plinth_protocol::VersionId;
use plinth_protocol::bucket::inventory::{Inventory, InventoryField};
use plinth_protocol::bucket::lifecycle::Lifecycle;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::keys::encryption::Encryption;
use plinth_protocol::object::ChecksumAlgorithm;
use plinth_protocol::object::lock::{LegalHold, RetentionMode};
use plinth_protocol::object::versions::VersionEntry;
use std::borrow::Cow;
use std::sync::Arc;

/// A column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Column {
    Bucket,
    Key,
    VersionId,
    IsLatest,
    IsDeleteMarker,
    Optional(InventoryField),
}

/// What a column holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueKind {
    Text,
    Flag,
    Number,
    /// A number: milliseconds since 1970.
    Time,
}

/// A value that is not null.
pub(super) enum Value<'a> {
    Text(Cow<'a, str>),
    Flag(bool),
    Number(u64),
}

/// What rows depend on beside their versions.
pub(super) struct Source {
    pub bucket: String,
    pub owner: String,
    /// Whether objects may have other owners.
    pub has_acls: bool,
    pub has_lock: bool,
    pub lifecycle: Option<Arc<Lifecycle>>,
    pub day_ms: u64,
    pub calendar: Calendar,
}

/// Returns the columns of a report in S3's order.
pub(super) fn columns(inventory: &Inventory) -> Vec<Column> {
    let mut columns = vec![Column::Bucket, Column::Key];
    if inventory.all_versions {
        columns.extend([Column::VersionId, Column::IsLatest, Column::IsDeleteMarker]);
    }
    let fields = InventoryField::ALL.iter().filter(|field| inventory.fields.contains(field));
    columns.extend(fields.copied().map(Column::Optional));
    columns
}

impl Column {
    /// Returns its name in the schema of a CSV report.
    pub fn csv_name(self) -> String {
        match self {
            Column::Optional(field) => format!("{field:?}"),
            column => format!("{column:?}"),
        }
    }

    /// Returns its name in Parquet: the same words in lower case, with underscores.
    pub fn parquet_name(self) -> String {
        let mut name = String::new();
        for letter in self.csv_name().chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    /// Returns whether it is never null.
    pub fn is_required(self) -> bool {
        matches!(self, Column::Bucket | Column::Key)
    }

    /// Returns what it holds.
    pub fn kind(self) -> ValueKind {
        use InventoryField::*;
        match self {
            Column::IsLatest | Column::IsDeleteMarker | Column::Optional(IsMultipartUploaded) => ValueKind::Flag,
            Column::Optional(Size) => ValueKind::Number,
            Column::Optional(LastModifiedDate | ObjectLockRetainUntilDate | LifecycleExpirationDate) => ValueKind::Time,
            _ => ValueKind::Text,
        }
    }

    /// Returns its value for a version; nothing for null.
    pub fn value<'a>(self, source: &'a Source, entry: &'a VersionEntry) -> Option<Value<'a>> {
        Some(match self {
            Column::Bucket => text(&source.bucket),
            Column::Key => text(&entry.key),
            Column::VersionId => Value::Text(entry.row.version.filter(|id| *id != VersionId::NULL)?.to_string().into()),
            Column::IsLatest => Value::Flag(entry.latest),
            Column::IsDeleteMarker => Value::Flag(entry.row.marker),
            Column::Optional(field) => optional(field, source, entry)?,
        })
    }
}

fn text(text: &str) -> Value<'_> {
    Value::Text(text.into())
}

fn optional<'a>(field: InventoryField, source: &'a Source, entry: &'a VersionEntry) -> Option<Value<'a>> {
    use InventoryField as Field;
    let row = &entry.row;
    let lock = row.lock.as_deref().copied().unwrap_or_default();
    Some(match field {
        // In whole seconds, as everywhere (T1).
        Field::LastModifiedDate => Value::Number(source.calendar.date_ms(row.modified) / 1000 * 1000),
        Field::ObjectOwner => {
            text(row.acl.as_ref().filter(|_| source.has_acls).map_or(&source.owner, |acl| &acl.owner))
        }
        Field::ReplicationStatus => text(row.replicated.as_ref()?.status()?),
        _ if row.marker => return None,
        Field::Size => Value::Number(row.size_bytes),
        Field::ETag => Value::Text(row.etag.to_string().into()),
        Field::StorageClass => text(row.class.name()),
        Field::IntelligentTieringAccessTier => return None,
        Field::IsMultipartUploaded => Value::Flag(row.upload.is_some() || row.etag.parts.is_some()),
        Field::EncryptionStatus => text(match row.encryption {
            None => "NOT-SSE",
            Some(Encryption::S3) => "SSE-S3",
            Some(Encryption::Kms) => "SSE-KMS",
            Some(Encryption::Customer) => "SSE-C",
        }),
        // Whatever its request has said, such an object is under a key of its bucket.
        Field::BucketKeyStatus if row.encryption == Some(Encryption::Kms) => text("ENABLED"),
        Field::BucketKeyStatus => text("DISABLED"),
        Field::ObjectLockRetainUntilDate => Value::Number(lock.retention?.until_ms),
        Field::ObjectLockMode => text(match lock.retention?.mode {
            RetentionMode::Governance => "GOVERNANCE",
            RetentionMode::Compliance => "COMPLIANCE",
        }),
        Field::ObjectLockLegalHoldStatus if !source.has_lock => return None,
        Field::ObjectLockLegalHoldStatus => text(if lock.legal_hold == Some(LegalHold::On) { "ON" } else { "OFF" }),
        Field::ChecksumAlgorithm => text(match row.checksum.as_ref()?.algorithm {
            ChecksumAlgorithm::Crc32 => "CRC32",
            ChecksumAlgorithm::Crc32c => "CRC32C",
            ChecksumAlgorithm::Crc64Nvme => "CRC64NVME",
            ChecksumAlgorithm::Sha1 => "SHA1",
            ChecksumAlgorithm::Sha256 => "SHA256",
            ChecksumAlgorithm::Sha512 => "SHA512",
            ChecksumAlgorithm::Md5 => "MD5",
        }),
        Field::LifecycleExpirationDate => Value::Number(
            source
                .lifecycle
                .as_ref()
                .filter(|_| entry.latest)?
                .expiry(&entry.key, &source.calendar.as_dated(row), source.day_ms)?
                .0,
        ),
    })
}
