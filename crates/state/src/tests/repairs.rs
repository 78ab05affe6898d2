//! Tests of the priority order of repair, and of damaged fragments that are recorded as missing.

use super::moves::learn;
use super::*;
use plinth_protocol::repair::{MarkMissing, RepairsQuery};
use plinth_protocol::stripe::Owner;

const BYTES: u64 = 60_000;

fn put(shard: &mut Replica<MemoryStore>, key: &str, stripes: Vec<StripeRef>) {
    let outcome = shard.run(Command::Object(ObjectCommand::PutObject(put_stripes(key, stripes))));
    assert!(matches!(outcome, Outcome::Object(_)), "{outcome:?}");
}

/// Returns whether the fragment was recorded.
fn mark(shard: &mut Replica<MemoryStore>, key: &str, stripe: &StripeRef, index: u8) -> bool {
    let owner =
        Owner { bucket: BUCKET, key: key.into(), upload: None, part: None, ordinal: 77, offset: 77, version: None };
    let outcome =
        shard.run(Command::Job(JobCommand::MarkMissing(MarkMissing { owner, stripe: stripe.clone(), index })));
    shard.assert_counters();
    outcome == Outcome::Changed(1)
}

#[test]
fn damage_is_missing_as_far_as_the_code_bears_it() {
    let mut shard = shard();
    let damaged = stripe(2, BYTES);
    put(&mut shard, "k", vec![stripe(1, BYTES), damaged.clone()]);
    assert!(!mark(&mut shard, "other", &damaged, 0) && !mark(&mut shard, "k", &stripe(3, BYTES), 0));
    assert!(!mark(&mut shard, "k", &damaged, 200), "the stripe has no such fragment");
    assert!(mark(&mut shard, "k", &damaged, 0) && !mark(&mut shard, "k", &damaged, 0));
    let lacking = shard.lacking();
    assert_eq!((lacking[0].owner.ordinal, lacking[0].owner.offset, lacking[0].stripe.missing), (1, BYTES, Some(1)));
    assert!(mark(&mut shard, "k", &damaged, 3));
    assert_eq!((shard.stat().fill_ins, shard.stat().exposed), (1, Some(1)));
    assert!(!mark(&mut shard, "k", &damaged, 4), "a row never owes more than can be rebuilt");
}

#[test]
fn damage_that_was_seen_before_a_move_is_not_recorded() {
    let mut shard = shard();
    let seen = stripe(1, BYTES);
    put(&mut shard, "k", vec![seen.clone()]);
    learn(&mut shard, 1, &[(seen.slot(3) as u32, 2)]);
    assert!(!mark(&mut shard, "k", &seen, 0));
    super::moves::search(&mut shard);
    assert!(!mark(&mut shard, "k", &seen, 0));
    assert!(mark(&mut shard, "k", &StripeRef { generation: 2, ..seen }, 0));
}

/// Returns the keys of all pages, and the least that other stripes have to spare.
fn listed(shard: &Replica<MemoryStore>, spare: u8, parked: u32) -> (Vec<String>, Option<u8>) {
    let parked = [(PgId(3), parked)].into();
    let mut query = RepairsQuery { before: HybridTime(u64::MAX), after: None, spare, parked };
    let (mut keys, mut others) = (Vec::new(), Vec::new());
    loop {
        let Reply::Repairs(page) = shard.query(Query::Repairs(query.clone())) else { panic!("not a page") };
        keys.extend(page.stripes.into_iter().map(|(owner, _)| owner.key));
        others.extend(page.next_spare);
        query.after = page.next;
        if query.after.is_none() {
            return (keys, others.into_iter().min());
        }
    }
}

#[test]
fn stripes_are_listed_by_what_they_have_to_spare() {
    let mut shard = shard();
    // Stripes whose numbers are five apart have the same slots.
    for number in 0..10 {
        put(&mut shard, &format!("k{number}"), vec![StripeRef { missing: Some(1), ..stripe(5 * number, BYTES) }]);
    }
    assert_eq!(listed(&shard, 0, 0), (vec![], Some(1)));
    assert!(mark(&mut shard, "k9", &stripe(45, BYTES), 3));
    assert_eq!(listed(&shard, 0, 0), (vec!["k9".to_owned()], Some(1)));
    assert_eq!(listed(&shard, 1, 0).0.len(), 9);
    let slot_of = |index| 1 << stripe(0, BYTES).slot(index);
    assert_eq!(listed(&shard, 0, slot_of(4)).0.len(), 9, "a fragment on a silent disk does not count");
    assert_eq!(listed(&shard, u8::MAX, slot_of(4)).0, ["k9"], "what seems lost comes last");
    assert_eq!(listed(&shard, 0, slot_of(0)), (vec!["k9".to_owned()], None), "work for a silent disk waits");
}
