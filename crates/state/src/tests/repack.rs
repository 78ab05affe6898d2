//! Tests of the repack commit, which replaces an object's stripes with new ones that hold the same bytes.

use super::uploads::{UPLOAD, complete, listed, with_parts};
use super::*;
use plinth_protocol::stripe::Owner;

fn wider(sequence: u64, bytes: u64) -> StripeRef {
    StripeRef { code: Code::new(4, 2), ..stripe(sequence, bytes) }
}

fn ids(sequences: &[u64]) -> Vec<StripeId> {
    sequences.iter().map(|sequence| stripe(*sequence, 1).stripe).collect()
}

pub(super) fn repack(part: Option<u16>, old: &[u64], new: StripeRef) -> Command {
    let owner = Owner {
        bucket: BUCKET,
        key: "k".into(),
        upload: part.map(|_| UPLOAD),
        part,
        ordinal: 0,
        offset: 0,
        version: None,
    };
    let size_bytes = new.payload_bytes;
    JobCommand::Repack(Repack { owner, old: ids(old), size_bytes, body: Body::Stripes(vec![new]), transition: None })
        .into()
}

#[test]
fn a_row_with_a_narrow_stripe_is_queued_until_it_is_widened_or_deleted() {
    let narrow = |sequence, bytes| StripeRef {
        fragment_payload_bytes: bytes as u32,
        skipped: Some(0b101),
        is_narrow: true,
        ..stripe(sequence, bytes)
    };
    let queued = |shard: &Replica<MemoryStore>| {
        let Reply::Stripes(page) = shard.query(Query::NarrowRows(None)) else { panic!("not a page") };
        assert_eq!(shard.stat().narrow.map_or(0, |count| count.rows), page.rows.len() as u64);
        Vec::from_iter(page.rows.into_iter().map(|row| row.key))
    };
    let mut shard = shard();
    let small = StripeRef { is_narrow: false, ..narrow(4, 5_000) };
    let objects = [("k", vec![stripe(1, 6_000), narrow(2, 3_000)]), ("l", vec![narrow(3, 5_000)]), ("m", vec![small])];
    for (key, stripes) in objects {
        object_row(shard.run(ObjectCommand::PutObject(put_stripes(key, stripes)).into()));
    }
    assert_eq!(queued(&shard), ["k", "l"]);
    assert_eq!(shard.stat().narrow, Some(NarrowCount { rows: 2, bytes: 14_000 }));
    shard.assert_counters();
    let rows = dump(&shard.machine.store().view()).unwrap();
    let entry = rows.into_iter().find(|row| row.0 == Family::State && row.1[0] == row_keys::NARROW).unwrap();
    let counters = crate::store::rows::ShardRow { narrow: shard.stat().narrow, ..crate::machine::apply::EMPTY_SHARD };
    let golden = [("key", entry.1), ("row", entry.2), ("shard", crate::store::rows::encode(&counters))];
    crate::golden::assert_golden("meta_narrow_rows.hex", &golden);

    assert_eq!(shard.run(repack(None, &[1, 2], narrow(8, 9_000))), Outcome::Changed(0));
    assert_eq!(queued(&shard), ["k", "l"]);
    assert_eq!(shard.run(repack(None, &[1, 2], stripe(9, 9_000))), Outcome::Changed(1));
    assert_eq!(queued(&shard), ["l"]);
    shard.run(ObjectCommand::DeleteObject(delete("l")).into());
    assert_eq!((queued(&shard).len(), shard.stat().narrow), (0, None));
}

fn with_object() -> Replica<MemoryStore> {
    let mut shard = shard();
    let degraded = StripeRef { missing: Some(1), ..stripe(2, 3_000) };
    object_row(shard.run(ObjectCommand::PutObject(put_stripes("k", vec![stripe(1, 6_000), degraded])).into()));
    shard
}

#[test]
fn only_the_stripes_of_a_row_change() {
    let mut shard = with_object();
    let mut wanted = shard.object("k").unwrap();
    wanted.body.as_mut().unwrap().body = Body::Stripes(vec![wider(9, 9_000)]);
    assert_eq!(shard.run(repack(None, &[1, 2], wider(9, 9_000))), Outcome::Changed(1));
    assert_refused(shard.run(repack(None, &[1, 2], wider(9, 9_000))), RefusalKind::AlreadyExists);
    assert_eq!((shard.object("k"), shard.doomed(), shard.lacking()), (Some(wanted), ids(&[1, 2]), vec![]));
    shard.assert_counters();
}

#[test]
fn a_repack_loses_to_an_overwrite_and_to_a_delete() {
    let overwrite = ObjectCommand::PutObject(put_stripes("k", vec![stripe(3, 9_000)]));
    for command in [overwrite, ObjectCommand::DeleteObject(delete("k"))] {
        let mut shard = with_object();
        shard.run(command.into());
        let before = shard.object("k");
        assert_eq!(shard.run(repack(None, &[1, 2], wider(9, 9_000))), Outcome::Changed(0));
        assert_eq!((shard.object("k"), shard.doomed()), (before, ids(&[1, 2, 9])));
        shard.assert_counters();
    }
}

#[test]
fn weaker_shorter_and_fenced_stripes_are_not_taken() {
    let mut shard = with_object();
    let before = shard.object("k");
    let degraded = StripeRef { missing: Some(1), ..wider(7, 9_000) };
    for new in [degraded, StripeRef { code: Code::new(4, 1), ..wider(8, 9_000) }, wider(9, 8_999)] {
        assert_eq!(shard.run(repack(None, &[1, 2], new)), Outcome::Changed(0));
    }
    shard.run(ClusterCommand::RaiseFence(WriterId(6)).into());
    assert_refused(shard.run(repack(None, &[1, 2], wider(10, 9_000))), RefusalKind::WriterFenced);
    assert_eq!((shard.object("k"), shard.doomed()), (before, ids(&[7, 8, 9])));
    shard.assert_counters();
}

#[test]
fn parts_are_repacked_before_and_after_complete_unless_it_drops_them() {
    let (mut shard, parts) = with_parts();
    let size = parts[0].part.size_bytes;
    assert_eq!(shard.run(repack(Some(1), &[1], wider(11, size))), Outcome::Changed(1));
    object_row(shard.run(ObjectCommand::CompleteUpload(complete(listed(&[&parts[0], &parts[2]]))).into()));
    assert_eq!(shard.run(repack(Some(2), &[2], wider(12, size))), Outcome::Changed(0));
    assert_eq!(shard.run(repack(Some(4), &[4], wider(14, 7))), Outcome::Changed(1));
    shard.run(ObjectCommand::DeleteObject(delete("k")).into());
    assert_eq!(shard.doomed(), ids(&[1, 2, 12, 4, 11, 14]));
    shard.assert_counters();
}

#[test]
fn a_transition_takes_less_parity_but_only_for_the_version_that_was_judged() {
    use plinth_protocol::bucket::lifecycle::Transition;
    use plinth_protocol::object::class::StorageClass::InfrequentAccess;
    let mut shard = with_object();
    let row = shard.object("k").unwrap().row;
    let (key, version, request) = ("k".into(), row.version_id(), row.request);
    let version = plinth_protocol::object::versions::Expiry { key, version, request, successor: None, tags: vec![] };
    let judged = Transition { bucket: BUCKET, revision: u64::MAX, version, class: InfrequentAccess };
    let mut other = judged.clone();
    other.version.request = RequestId(request.0 + 1);
    for (transition, sequence, changed) in [(other, 8, 0), (judged, 9, 1)] {
        let weaker = StripeRef { code: Code::new(4, 1), ..wider(sequence, 9_000) };
        let Command::Job(JobCommand::Repack(repack)) = repack(None, &[1, 2], weaker) else { unreachable!() };
        let repack = Repack { transition: Some(Box::new(transition.clone())), ..repack };
        for command in [JobCommand::Repack(repack), JobCommand::Transition(transition)] {
            assert_eq!(shard.run(command.into()), Outcome::Changed(changed));
        }
    }
    assert_eq!(shard.object("k").unwrap().row, ObjectRow { class: InfrequentAccess, ..row });
    assert_eq!(shard.doomed(), ids(&[8, 1, 2]));
    shard.assert_counters();
}
