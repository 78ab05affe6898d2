//! Inventory configurations (S3 User Guide, "Cataloging and analyzing your data with S3 Inventory").

use crate::bucket::lifecycle::BucketScanCursor;
use crate::ids::HybridTime;
use crate::{numbered, record};

/// Longest prefix of the keys of reports and access logs, in bytes. The rest of a key fits behind it.
pub const DELIVERY_PREFIX_BYTES_MAX: usize = 768;

record! {
    /// A document of the kind `Inventory`. Its id is the document's.
    pub struct Inventory {
        1 => enabled: bool,
        2 => destination: InventoryDestination,
        /// Only keys with this prefix are listed.
        3 => prefix: Option<String>,
        /// Noncurrent versions and delete markers are listed too.
        4 => all_versions: bool,
        /// The fields in the order that the client sent. A report's columns are in the order of their numbers.
        5 => fields: Vec<InventoryField>,
        /// The report is weekly; otherwise daily.
        6 => weekly: bool,
        /// The configuration's author was allowed to list the objects that it reports.
        7 -> is_checked: bool,
    }
}

record! {
    /// The destination of reports.
    pub struct InventoryDestination {
        1 => bucket: String,
        /// The id or name of the account that must own that bucket. Absent: the owner of the listed one.
        2 => account: Option<String>,
        3 => prefix: Option<String>,
        4 => format: InventoryFormat,
        /// Absent: the default of that bucket.
        100 => encryption: Option<InventoryEncryption>,
    }
}

record! {
    /// How the files of a report are encrypted.
    pub struct InventoryEncryption {
        /// Of SSE-KMS. Absent: SSE-S3.
        1 => kms_key_id: Option<String>,
    }
}

numbered! {
    /// The format of a report's files.
    pub enum InventoryFormat {
        Csv = 1,
        Parquet = 2,
    }
}

numbered! {
    /// The optional columns, by their names in S3.
    pub enum InventoryField {
        Size = 1,
        LastModifiedDate = 2,
        ETag = 3,
        StorageClass = 4,
        IsMultipartUploaded = 5,
        ReplicationStatus = 6,
        EncryptionStatus = 7,
        ObjectLockRetainUntilDate = 8,
        ObjectLockMode = 9,
        ObjectLockLegalHoldStatus = 10,
        IntelligentTieringAccessTier = 11,
        BucketKeyStatus = 12,
        ChecksumAlgorithm = 13,
        ObjectOwner = 15,
        LifecycleExpirationDate = 16,
    }
}

impl Inventory {
    /// Returns the key prefix of all reports of a configuration: `prefix/source-bucket/id/`.
    pub fn folder(&self, source: &str, id: &str) -> String {
        let prefix = self.destination.prefix.as_deref().unwrap_or_default();
        let slash = if prefix.is_empty() || prefix.ends_with('/') { "" } else { "/" };
        format!("{prefix}{slash}{source}/{id}/")
    }
}

record! {
    /// The cursor of an inventory job.
    #[derive(Default)]
    pub struct InventoryCursor {
        1 => bucket_scan: BucketScanCursor,
        /// The last configuration of the bucket that is done.
        2 => after: Option<String>,
        3 => report: Option<ReportPlace>,
        /// How many reports are complete, and how many were abandoned.
        4 => written: u64,
        5 => failed: u64,
        /// Why the last abandoned report failed.
        6 => obstacle: Option<String>,
        /// In a part of a job that writes some of the files of one report, and no manifest.
        7 => piece: Option<ReportPiece>,
    }
}

record! {
    /// The keys of a report that one part of a job lists. They begin after [`ReportPlace::after`].
    pub struct ReportPiece {
        /// The last one; absent in the report's last piece.
        1 => upto: Option<String>,
    }
}

record! {
    /// The progress of one report.
    pub struct ReportPlace {
        /// The id of its configuration, and the MD5 of that and of the bucket's id.
        1 => id: String,
        2 => configuration: [u8; 16],
        /// When it began, in milliseconds of the system group's time.
        3 => began_ms: u64,
        /// Drawn at random; the names of its files begin with it.
        4 => name: u64,
        /// How many files it has, and a digest of their digests.
        5 => files: u32,
        6 => digest: [u8; 16],
        /// The last version in these files. The time 0 stands for all versions of the key.
        7 => after: Option<(String, HybridTime)>,
        /// Only the manifest is missing.
        8 => is_listed: bool,
    }
}
