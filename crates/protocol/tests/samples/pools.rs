//! Samples of pools, storage classes and transitions.

use super::object::{BUCKET, REQUEST, TIME, key, object_row, upload_row};
use super::registry::{DISK, disk, map, pg};
use super::{Samples, commands, layout, lifecycle};
use plinth_protocol::VersionId;
use plinth_protocol::bucket::lifecycle::*;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, PlacementGroup};
use plinth_protocol::cluster::pools::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::object::versions::Expiry;
use plinth_protocol::object::{Body, ObjectRow, UploadRow};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::{Code, Owner};

const LEVEL: &str = "level 13";
const POOL: PoolId = PoolId(2);
const CLASS: StorageClass = StorageClass::InfrequentAccess;

fn transition() -> Transition {
    let version =
        Expiry { key: key(), version: VersionId::NULL, request: REQUEST, successor: Some(TIME), tags: vec![] };
    Transition { bucket: BUCKET, revision: 300, version, class: CLASS }
}

pub fn samples(samples: &mut Samples) {
    let striping = Striping { code: Code::new(16, 4), fragment_bytes_max: 4 << 20, split_bytes: 1 << 20 };
    let record = PoolRecord { pool: POOL, name: "cold".into(), device: Some(DeviceClass::Hdd), striping };
    let small = SmallObjects { pool: PoolId(1), bytes_max: 256 << 10 };
    let mapping = ClassRecord { class: CLASS, pool: POOL, small: Some(small) };
    let pools = Pools { pools: vec![record.clone()], classes: vec![mapping], packs_daily: false };
    samples.record([striping]);
    samples.record([record.clone()]);
    samples.record([small]);
    samples.record([mapping]);
    samples.record([pools.clone()]);
    samples.choice([
        PoolChange::Create(record),
        PoolChange::Assign((POOL, vec![DISK])),
        PoolChange::Remove("cold".into()),
        PoolChange::Map(mapping),
        PoolChange::Unmap(StorageClass::Standard),
    ]);
    let unmap = ClusterCommand::ChangePools(PoolChange::Unmap(StorageClass::InstantRetrieval));
    samples.families([Command::Cluster(unmap), Command::Job(JobCommand::Transition(transition()))]);
    samples.grown(LEVEL, ClusterMap { pools: Some(Box::new(pools)), ..map() });
    samples.grown(LEVEL, DiskRecord { class: Some(DeviceClass::Hdd), pool: POOL, ..disk() });
    samples.grown(LEVEL, PlacementGroup { pool: POOL, ..pg() });
    samples.grown(LEVEL, ObjectRow { class: CLASS, ..object_row() });
    samples.grown(LEVEL, UploadRow { class: CLASS, ..upload_row() });
    samples.grown(LEVEL, PutObject { class: CLASS, ..commands::put_object() });
    samples.grown(LEVEL, CreateUpload { class: CLASS, ..commands::create_upload() });
    samples.grown(LEVEL, PlanRequest { pool: Some("cold".into()), ..layout::request() });
    samples.grown(LEVEL, RepackCursor::new(POOL, striping.code));
    samples.grown(LEVEL, PlanSteps { pool: POOL, ..PlanSteps::default() });
    let owner = Owner { bucket: BUCKET, key: key(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let (body, transition) = (Body::Stripes(vec![]), Some(Box::new(transition())));
    samples.grown(LEVEL, Repack { owner, old: vec![], size_bytes: 0, body, transition });
    samples.numbered(&[StorageClass::Standard, StorageClass::InfrequentAccess, StorageClass::InstantRetrieval]);
    samples.numbered(DeviceClass::ALL);
    rules(samples);
}

fn rules(samples: &mut Samples) {
    let current = CurrentTransition { class: CLASS, due: Expiration::Days(30) };
    let due = NoncurrentExpiration { days: 7, newer: Some(2) };
    let noncurrent = NoncurrentTransition { class: StorageClass::InstantRetrieval, due };
    let filter =
        LifecycleFilter { form: FilterForm::ALL[0], prefix: None, tags: vec![], larger_than: None, smaller_than: None };
    samples.record([current.clone()]);
    samples.record([noncurrent.clone()]);
    samples.record([transition()]);
    let rule = LifecycleRule {
        id: "cold".into(),
        enabled: true,
        filter,
        expiration: None,
        noncurrent: None,
        abort_days: None,
        transitions: vec![current],
        noncurrent_transitions: vec![noncurrent],
    };
    samples.grown(LEVEL, rule);
    let (bucket_scan, moved, moved_bytes, unmoved) = (lifecycle::bucket_scan(), Some(1), Some(2), Some(3));
    samples.grown(LEVEL, LifecycleCursor { bucket_scan, moved, moved_bytes, unmoved, ..LifecycleCursor::default() });
}
