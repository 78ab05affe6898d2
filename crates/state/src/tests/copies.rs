//! Tests of a copy of an object onto itself that keeps its stripes.

use super::versions::{Shard, advance, put_version, rule, ruled_by, with_versioning};
use super::*;
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::destruction::{Gate, SetGate};
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::object::class::StorageClass;

/// Returns new metadata for an object as it is now.
pub fn new_metadata(shard: &Shard, key: &str) -> ReplaceMetadata {
    let view = shard.object(key).unwrap();
    let body = view.body.unwrap();
    ReplaceMetadata {
        bucket: BUCKET,
        key: key.into(),
        request: view.row.request,
        stripe: body.body.stripes()[0].stripe,
        envelope: body.envelope,
        expectation: None,
        headers: StoredHeaders { standard: Vec::new(), user: vec![("mode".into(), "644".into())] },
        acl: None,
        tags: vec![("new".into(), "tag".into())],
        class: StorageClass::Standard,
    }
}

fn replace(shard: &mut Shard, new: ReplaceMetadata) -> Outcome {
    shard.run(ObjectCommand::ReplaceMetadata(new).into())
}

fn write(shard: &mut Shard, number: u64) -> ObjectRow {
    object_row(shard.run(ObjectCommand::PutObject(put_version("k", number)).into()))
}

/// Returns the stripes that may be destroyed once every retention has passed.
fn garbage(shard: &mut Shard) -> Vec<StripeId> {
    advance(shard, 10 * 60_000);
    shard.assert_counters();
    shard.doomed()
}

#[test]
fn new_metadata_keeps_the_stripes_until_the_object_is_deleted() {
    for atomic in [false, true] {
        let mut shard = ruled_by(BucketRules { atomic, ..BucketRules::default() });
        let old = write(&mut shard, 1);
        let (before, new) = (shard.object("k").unwrap().body.unwrap(), new_metadata(&shard, "k"));
        let row = object_row(replace(&mut shard, new.clone()));
        assert!(row.modified > old.modified && row.request != old.request);
        assert_eq!((&row.etag, row.made(), &row.home, &row.tags), (&old.etag, old.modified, &old.home, &new.tags));
        let after = shard.object("k").unwrap();
        assert_eq!((after.row, after.body), (row, Some(ObjectBody { headers: new.headers, ..before })));
        assert_eq!(garbage(&mut shard), []);
        shard.run(ObjectCommand::DeleteObject(delete("k")).into());
        assert_eq!(garbage(&mut shard), [stripe(1, 1).stripe]);
    }
}

#[test]
fn a_read_from_before_new_metadata_holds_the_stripes() {
    let mut shard = ruled_by(BucketRules::default());
    let made = write(&mut shard, 1).modified;
    let read = ReadHold { bucket: BUCKET, key: "k".into(), version: made, node: NodeId(1), read: 0, since: made };
    let new = new_metadata(&shard, "k");
    object_row(replace(&mut shard, new));
    write(&mut shard, 2);
    advance(&mut shard, 40_000);
    assert!(matches!(shard.run(JobCommand::HoldRead(read).into()), Outcome::Held(_)));
    advance(&mut shard, 40_000);
    assert_eq!(shard.doomed(), []);
    assert_eq!(garbage(&mut shard), [stripe(1, 1).stripe]);
}

#[test]
fn new_metadata_is_refused_for_any_object_but_the_one_that_was_judged() {
    let mut shard = ruled_by(BucketRules::default());
    write(&mut shard, 1);
    let (before, new) = (shard.object("k"), new_metadata(&shard, "k"));
    let envelope = Envelope { kek: 1, wrapped: [1; 40], key: 9, kms: None, customer: None, hides_digests: false };
    for stale in [
        ReplaceMetadata { request: RequestId(u128::MAX), ..new.clone() },
        ReplaceMetadata { stripe: stripe(2, 1).stripe, ..new.clone() },
        ReplaceMetadata { envelope: Some(Box::new(envelope)), ..new.clone() },
        ReplaceMetadata { key: "gone".into(), ..new.clone() },
    ] {
        assert_refused(replace(&mut shard, stale), RefusalKind::SourceChanged);
    }
    let conditional = ReplaceMetadata { expectation: expect(ExpectationKind::Absent, None), ..new.clone() };
    assert_refused(replace(&mut shard, conditional), RefusalKind::PreconditionFailed);
    rule(&mut shard, with_versioning(Versioning::Enabled));
    assert_refused(replace(&mut shard, new.clone()), RefusalKind::SourceChanged);
    shard.run(KeyCommand::SetGate(SetGate { bucket: BUCKET, gate: Some(Gate::Frozen), step: 1 }).into());
    assert_refused(replace(&mut shard, new), RefusalKind::BucketFrozen);
    assert_eq!(shard.object("k"), before);
}

#[test]
fn new_metadata_moves_the_bytes_to_the_count_of_its_class() {
    let (mut shard, class) = (ruled_by(BucketRules::default()), StorageClass::InfrequentAccess);
    shard.run(ClusterCommand::RaiseRules(RULES_METERED).into());
    let size_bytes = write(&mut shard, 1).size_bytes;
    for (class, counted) in [(class, vec![size_bytes]), (class, vec![size_bytes]), (StorageClass::Standard, vec![])] {
        let new = ReplaceMetadata { class, ..new_metadata(&shard, "k") };
        assert_eq!(object_row(replace(&mut shard, new)).class, class);
        let Reply::ClassBytes(parts) = shard.query(Query::ClassBytes) else { panic!("no counts") };
        assert_eq!(Vec::from_iter(parts.iter().map(|part| part.bytes)), counted);
    }
}

#[test]
fn new_metadata_waits_for_its_feature_level_and_for_room() {
    let mut shard = shard();
    write(&mut shard, 1);
    let command = Command::from(ObjectCommand::ReplaceMetadata(new_metadata(&shard, "k")));
    assert_eq!(crate::machine::commands::rule(&command).level, Feature::CopiesInPlace.level());
    assert!(crate::grows(&command));
}
