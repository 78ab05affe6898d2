//! Tests of the commands for packs on one shard, which holds both the members and the rows of their packs.

use super::splits::{split, trim};
use super::versions::Shard;
use super::*;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::packs::{Member, *};
use plinth_protocol::stripe::Sealing;

const OBJECT_BYTES: u64 = 5_000;
const ENTRY_BYTES: u64 = OBJECT_BYTES + frame::SEAL_BYTES as u64;
const TABLE_BYTES: u64 = 700;
const PACK: &str = "01a3185c500000000000000000000001";
const PACK_STRIPE: u64 = 100;

fn small(sequence: u64) -> StripeRef {
    StripeRef { sealing: Some(Sealing { algorithm: 1, key: 9, id: 3 }), ..stripe(sequence, OBJECT_BYTES) }
}

fn with_body(key: &str, body: Body) -> Command {
    let mut put = put_stripes(key, vec![small(0)]);
    let envelope = Envelope { kek: 1, wrapped: [1; 40], key: 9, kms: None, customer: None, hides_digests: false };
    put.body.envelope = Some(Box::new(envelope));
    put.body.body = body;
    ObjectCommand::PutObject(put).into()
}

fn write(shard: &mut Shard, key: &str, sequence: u64) {
    object_row(shard.run(with_body(key, Body::Stripes(vec![small(sequence)]))));
}

fn run(shard: &mut Shard, command: PackCommand) -> Outcome {
    shard.run(JobCommand::Pack(command).into())
}

fn pack_stripe() -> StripeRef {
    stripe(PACK_STRIPE, TABLE_BYTES + 3 * ENTRY_BYTES)
}

/// Returns a shard with the objects a, b and c, and with a pack of them that is not switched yet.
fn with_pack() -> Shard {
    let mut shard = shard();
    ["a", "b", "c"].into_iter().zip(1..).for_each(|(key, sequence)| write(&mut shard, key, sequence));
    let facts = PackFacts {
        bucket: BUCKET,
        home: BUCKET,
        first_key: "a".into(),
        last_key: "c".into(),
        pool: PoolId::DEFAULT,
        entries: 3,
        table_bytes: TABLE_BYTES,
        table_digest: [7; 16],
    };
    let create = CreatePack { key: PACK.into(), facts, body: Body::Stripes(vec![pack_stripe()]) };
    assert_eq!(run(&mut shard, PackCommand::Create(Box::new(create))), Outcome::Changed(1));
    shard
}

fn switch_with(change: impl FnOnce(&mut SwitchToPack)) -> PackCommand {
    let member = |(entry, key): (u16, &str)| SwitchMember {
        key: key.into(),
        id: None,
        place: Place::Stripe(small(u64::from(entry) + 1).stripe),
        entry,
        offset: TABLE_BYTES + u64::from(entry) * ENTRY_BYTES,
        bytes: ENTRY_BYTES,
        digest: [entry as u8; 16],
    };
    let mut switch = SwitchToPack {
        pack: PACK.into(),
        bucket: BUCKET,
        home: BUCKET,
        pool: PoolId::DEFAULT,
        stripes: vec![pack_stripe()],
        members: (0..).zip(["a", "b", "c"]).map(member).collect(),
    };
    change(&mut switch);
    PackCommand::Switch(Box::new(switch))
}

fn switch() -> PackCommand {
    switch_with(|_| ())
}

fn member(shard: &Shard, key: &str) -> Option<Member> {
    shard.object(key)?.body?.body.member().cloned()
}

fn releases(shard: &Shard) -> Vec<Release> {
    shard.due_rows().into_iter().filter_map(|row| row.release).collect()
}

fn packs(shard: &Shard) -> Vec<PackView> {
    let Reply::Packs(page) = shard.query(Query::Packs(PacksQuery { from: String::new(), limit: 9 })) else { panic!() };
    page.packs
}

fn counts(shard: &mut Shard) -> PackCounts {
    while run(shard, PackCommand::Count) == Outcome::Changed(1) {}
    shard.stat().packs.unwrap()
}

#[test]
fn a_switch_changes_only_the_place_and_the_last_release_deletes_the_pack() {
    let mut shard = with_pack();
    let before = shard.object("a").unwrap();
    write(&mut shard, "b", 4);
    assert_eq!(run(&mut shard, switch()), Outcome::Changed(2));
    let mut after = shard.object("a").unwrap();
    after.body.as_mut().unwrap().body = Body::Stripes(vec![member(&shard, "a").unwrap().original]);
    assert_eq!((after, member(&shard, "b")), (before, None));
    assert_eq!(shard.doomed(), [2, 1, 3].map(|sequence| small(sequence).stripe));
    assert_eq!(Vec::from_iter(releases(&shard).iter().map(|it| it.at.entry)), [1]);

    let lost = releases(&shard);
    for _ in 0..2 {
        run(&mut shard, PackCommand::Release(lost.clone()));
        assert_eq!(packs(&shard)[0].row.released_bytes, ENTRY_BYTES);
    }
    for key in ["a", "c"] {
        shard.run(ObjectCommand::DeleteObject(delete(key)).into());
        assert_eq!(packs(&shard).len(), 1);
        let all = releases(&shard);
        run(&mut shard, PackCommand::Release(all));
    }
    assert_eq!((packs(&shard), shard.doomed().pop()), (vec![], Some(pack_stripe().stripe)));
    shard.assert_counters();
}

#[test]
fn a_repeated_switch_renews_the_hints_and_frees_nothing() {
    let mut shard = with_pack();
    run(&mut shard, switch());
    let queued = shard.due_rows();
    let cut = TABLE_BYTES + ENTRY_BYTES + 10;
    let halves = vec![stripe(101, cut), stripe(102, pack_stripe().payload_bytes - cut)];
    assert_eq!(run(&mut shard, switch_with(|it| it.stripes = halves.clone())), Outcome::Changed(0));
    let hints = ["a", "b", "c"].map(|key| member(&shard, key).map(|it| (it.hint, it.hint_offset)).unwrap());
    assert_eq!(hints, [(halves[..1].to_vec(), 0), (halves.clone(), 0), (halves[1..].to_vec(), cut)]);
    assert_eq!(shard.due_rows(), queued);
}

#[test]
fn an_obstacle_refuses_the_whole_switch_and_releases_nothing() {
    let mut shard = with_pack();
    write(&mut shard, "a", 4);
    let queued = shard.due_rows();
    assert_refused(run(&mut shard, switch_with(|it| it.members[2].bytes -= 1)), RefusalKind::Invalid);
    let with_less_parity = switch_with(|it| it.stripes[0].code = Code::new(3, 1));
    assert_refused(run(&mut shard, with_less_parity), RefusalKind::PreconditionFailed);
    assert_eq!((shard.due_rows(), member(&shard, "b")), (queued, None));

    // The row of c has gone to another shard, and must not count as deleted.
    let mut other = split(&mut shard, "c");
    for half in [&mut shard, &mut other] {
        trim(half);
        assert_refused(run(half, switch()), RefusalKind::WrongShard);
        assert_eq!(releases(half), []);
    }
}

#[test]
fn only_a_switch_makes_a_member() {
    let mut shard = with_pack();
    run(&mut shard, switch());
    let forged = Body::Packed(Box::new(member(&shard, "a").unwrap()));
    assert_refused(shard.run(with_body("d", forged)), RefusalKind::Invalid);
    let [other, reserved] = [BUCKET, PACKS].map(|id| shard.mutation(BucketCommand::OpenBucket(id).into()));
    assert!(crate::check(SHARD, &other).is_ok() && crate::check(SHARD, &reserved).is_err());
}

#[test]
fn changes_during_the_walk_are_counted_once() {
    let mut shard = with_pack();
    (10..16).for_each(|sequence| write(&mut shard, &format!("k{sequence}"), sequence));
    assert_eq!(run(&mut shard, PackCommand::Count), Outcome::Changed(1));
    run(&mut shard, switch());
    write(&mut shard, "a", 20);
    write(&mut shard, "z", 21);
    shard.run(ObjectCommand::DeleteObject(delete("k15")).into());
    let counted = counts(&mut shard);
    let numbers = [counted.unpacked.count, counted.members.count, counted.packs.count, counted.unswitched];
    assert_eq!((numbers, counted.unpacked.bytes), ([7, 2, 1, 1], 7 * OBJECT_BYTES));
}

#[test]
fn the_rows_of_packs_are_those_of_the_golden_file() {
    let mut shard = with_pack();
    let since = counts(&mut shard).since;
    write(&mut shard, "b", 4);
    run(&mut shard, switch());
    run(&mut shard, PackCommand::NoteSwitched((PACK.into(), Switched { stripe: pack_stripe().stripe, since })));
    let lost = releases(&shard);
    run(&mut shard, PackCommand::Release(lost));
    let mut lines = Vec::new();
    for (family, key, row) in dump(&shard.machine.store().view()).unwrap() {
        assert_eq!(crate::check_row(family, &key, &row), Ok(()));
        let is_in_state = family == Family::State && (key[0] == row_keys::PACK || key == row_keys::SHARD);
        if is_in_state || matches!(family, Family::Bodies | Family::Deletes | Family::Versions) {
            lines.extend([(family.name(), key), ("row", row)]);
        }
    }
    crate::golden::assert_golden("meta_pack_rows.hex", &lines);
}
