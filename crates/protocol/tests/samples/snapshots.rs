//! Samples for the golden files: snapshots, clones, and the recovery of a bucket to a time.

use super::Samples;
use super::object::TIME;
use plinth_protocol::bucket::snapshots::*;
use plinth_protocol::bucket::{BucketChange, BucketRules};
use plinth_protocol::keys::destruction::Survey;
use plinth_protocol::meta::*;
use plinth_protocol::object::versions::SnapshotPage;
use plinth_protocol::object::{Etag, ObjectRow};
use plinth_protocol::{BucketId, RequestId, VersionId};

const BUCKET: BucketId = BucketId(0xb0);
const CLONE: BucketId = BucketId(0xb2);
const MOMENT: Moment = Moment { bucket: BUCKET, at: TIME, reach: None };

pub fn samples(samples: &mut Samples) {
    let (origin, link) =
        (Origin { kind: OriginKind::Clone, parent: BucketId(0xb1) }, Link { bucket: BUCKET, version: VersionId(7) });
    let derived =
        Derivation { origin, moment: Some(MOMENT), clones: 1, after: Some("k".into()), linked: 2, is_ready: true };
    let row = ObjectRow::new(3, Etag { md5: [1; 16], parts: None }, TIME, RequestId(4));
    let entries = vec![("a".into(), row.clone())];
    let page = SnapshotPage { entries, prefixes: vec!["a/".into()], next: Some(("a/".into(), true)) };
    let list =
        ListQuery { bucket: CLONE, prefix: "a".into(), delimiter: None, after: None, after_prefix: false, limit: 9 };
    let step = RecoverKeys {
        moment: MOMENT,
        prefix: "a".into(),
        after: Some("ab".into()),
        began: Some(TIME),
        is_dry_run: true,
        from: None,
        erased: Default::default(),
    };
    let counts = RecoveryCounts { restored: 1, marked: 2, unchanged: 3, newer: 4, erased: Default::default() };
    let state = RecoveryState { next: Some(step.clone()), counts, are_tables_checked: false };
    samples.numbered(OriginKind::ALL);
    // Replication has a record of this name, too.
    samples.grown("of a bucket", origin);
    samples.record([link]);
    samples.record([MOMENT]);
    samples.grown("with a reach", Moment { reach: Some(TIME), ..MOMENT });
    samples.record([derived.clone()]);
    samples.record([page.clone()]);
    samples.record([step.clone()]);
    samples.record([counts]);
    samples.record([state.clone()]);
    samples.grown("with a link", ObjectRow { link: Some(Box::new(link)), arrived: Some(TIME), ..row });
    samples.grown("with an origin", BucketRules { origin: Some(origin), ..BucketRules::default() });
    samples.grown("with shared data", Survey { is_shared: true, ..Survey::default() });
    samples.choice([BucketChange::Origin(origin)]);
    samples.families([
        Command::Bucket(BucketCommand::AttachBucket(CLONE)),
        Command::Bucket(BucketCommand::ReleaseSnapshot(CLONE)),
        Command::Job(JobCommand::FillClone(CLONE)),
        Command::Job(JobCommand::RecoverKeys(step)),
    ]);
    samples.choice([Outcome::Derived(Box::new(derived.clone())), Outcome::Recovered(Box::new(state))]);
    samples.choice([Query::Derivation(CLONE), Query::Snapshot(list)]);
    samples.choice([Reply::Derivation(derived), Reply::Snapshot(page)]);
}

pub fn rediscovery(samples: &mut Samples) {
    samples.choice([Query::Rules(BucketId(7))]);
    samples.choice([Reply::Rules(Box::new(BucketRules { revision: 3, atomic: true, ..BucketRules::default() }))]);
}
