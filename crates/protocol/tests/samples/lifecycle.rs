//! Samples for the golden files: lifecycle rules, inventories and access logs, and the cursors of their jobs.

use super::Samples;
use super::object::TIME;
use plinth_protocol::UploadId;
use plinth_protocol::bucket::access_log::*;
use plinth_protocol::bucket::inventory::*;
use plinth_protocol::bucket::lifecycle::*;

pub fn samples(samples: &mut Samples) {
    rules(samples);
    inventories(samples);
    samples.record([Logging { bucket: "logs".into(), prefix: "p/".into(), keys: Some(LogKeys::ByEventTime) }]);
    samples.numbered(LogKeys::ALL);
}

pub fn bucket_scan() -> BucketScanCursor {
    BucketScanCursor {
        only: Some("b".into()),
        bucket: Some("b".into()),
        is_inside: true,
        done: 1,
        total: Some(3),
        left: 2,
        last: None,
    }
}

fn rules(samples: &mut Samples) {
    let filter = LifecycleFilter {
        form: FilterForm::And,
        prefix: Some("p/".into()),
        tags: vec![("k".into(), "v".into())],
        larger_than: Some(0),
        smaller_than: Some(300),
    };
    let noncurrent = NoncurrentExpiration { days: 2, newer: Some(3) };
    let rule = LifecycleRule {
        id: "r".into(),
        enabled: true,
        filter: filter.clone(),
        expiration: Some(Expiration::Days(1)),
        noncurrent: Some(noncurrent),
        abort_days: Some(4),
        noncurrent_transitions: Vec::new(),
        transitions: Vec::new(),
    };
    samples.record([Lifecycle { rules: vec![rule.clone()], minimum_varies: true }]);
    samples.record([rule]);
    samples.record([filter]);
    samples.record([noncurrent]);
    samples.numbered(FilterForm::ALL);
    samples.choice([Expiration::Days(1), Expiration::Date(86_400_000), Expiration::Markers(false)]);
    let version = JudgedVersion { key: "k".into(), modified: TIME, kept: TIME, newer: 1, judged_ms: 2, arrived: None };
    samples.grown("level 8", JudgedVersion { arrived: Some(TIME), ..version.clone() });
    let place = LifecyclePlace {
        at_uploads: true,
        prefix: Some("p/".into()),
        version: Some(version.clone()),
        upload: Some(("k".into(), UploadId(5))),
        changes: 1,
    };
    samples.record([LifecycleCursor {
        bucket_scan: bucket_scan(),
        place: place.clone(),
        expired: 1,
        aborted: 2,
        held: 3,
        unsteady: 4,
        moved: None,
        moved_bytes: None,
        unmoved: None,
        after: None,
        upto: None,
        awaited: None,
        warehouses: None,
    }]);
    samples.record([bucket_scan()]);
    samples.record([place]);
    samples.record([version]);
}

fn inventories(samples: &mut Samples) {
    let destination = InventoryDestination {
        bucket: "reports".into(),
        account: Some("sales".into()),
        prefix: Some("p".into()),
        format: InventoryFormat::Parquet,
        encryption: None,
    };
    let inventory = Inventory {
        enabled: true,
        destination: destination.clone(),
        prefix: Some("k".into()),
        all_versions: true,
        fields: vec![InventoryField::Size],
        weekly: true,
        is_checked: false,
    };
    samples.record([inventory.clone()]);
    samples.grown("checked", Inventory { is_checked: true, ..inventory });
    let encryption = InventoryEncryption { kms_key_id: Some("i".into()) };
    samples.record([destination.clone(), InventoryDestination { encryption: Some(encryption.clone()), ..destination }]);
    samples.record([encryption]);
    samples.numbered(InventoryFormat::ALL);
    samples.numbered(InventoryField::ALL);
    let report = ReportPlace {
        id: "b".into(),
        configuration: [1; 16],
        began_ms: 2,
        name: 3,
        files: 4,
        digest: [5; 16],
        after: Some(("k".into(), TIME)),
        is_listed: true,
    };
    samples.record([InventoryCursor {
        piece: None,
        bucket_scan: bucket_scan(),
        after: Some("a".into()),
        report: Some(report.clone()),
        written: 1,
        failed: 2,
        obstacle: Some("why".into()),
    }]);
    samples.record([report]);
}
