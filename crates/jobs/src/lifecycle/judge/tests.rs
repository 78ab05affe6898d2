//! Tests the evaluation of lifecycle rules against a model that sees all versions of a key at once and counts days by
//! itself.

use super::*;
use plinth_protocol::bucket::lifecycle::{Expiration, FilterForm, LifecycleFilter, NoncurrentExpiration};
use plinth_protocol::object::Etag;
use plinth_protocol::object::lock::{ObjectLock, Retention, RetentionMode};
use plinth_protocol::{HybridTime, RequestId, VersionId};
use proptest::prelude::*;
use proptest::{collection, option, sample};
use std::collections::BTreeSet;

const DAY: u64 = 10;
const KEYS: [&str; 3] = ["a", "a/b", "b"];

fn tags() -> impl Strategy<Value = Vec<(String, String)>> {
    let all = [("x", "1"), ("y", "2")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    prop_oneof![Just(Vec::new()), sample::subsequence(all.to_vec(), 0..=2)]
}

fn rule() -> impl Strategy<Value = LifecycleRule> {
    let bound = || option::weighted(0.2, 0..4u64);
    let filter =
        (option::of("a?/?"), tags(), bound(), bound()).prop_map(|(prefix, tags, larger_than, smaller_than)| {
            LifecycleFilter { form: FilterForm::And, prefix, tags, larger_than, smaller_than }
        });
    let expiration = prop_oneof![
        (1..6u32).prop_map(Expiration::Days),
        (0..12u64).prop_map(|day| Expiration::Date(day * DAY)),
        any::<bool>().prop_map(Expiration::Markers)
    ];
    let noncurrent = (1..4u32, option::of(1..3u32)).prop_map(|(days, newer)| NoncurrentExpiration { days, newer });
    (prop::bool::weighted(0.9), filter, option::of(expiration), option::weighted(0.8, noncurrent)).prop_map(
        |(enabled, filter, expiration, noncurrent)| LifecycleRule {
            id: String::new(),
            enabled,
            filter,
            expiration,
            noncurrent,
            abort_days: None,
            noncurrent_transitions: Vec::new(),
            transitions: Vec::new(),
        },
    )
}

/// A listing. Each version has an id of its own.
fn listing() -> impl Strategy<Value = Vec<VersionEntry>> {
    let version = (prop::bool::weighted(0.3), 0..4u64, tags(), 0..12u8, 0..120u64);
    collection::vec(collection::btree_map(0..80u64, version, 0..7), KEYS.len()).prop_map(|keys| {
        let mut entries = Vec::new();
        for (key, versions) in KEYS.iter().zip(keys) {
            for (at, (time, (marker, size, tags, lock, until_ms))) in versions.into_iter().rev().enumerate() {
                let (id, etag) = (entries.len() as u128 + 1, Etag { md5: [0; 16], parts: None });
                let mut row = ObjectRow::new(0, etag, HybridTime::from_millis(time), RequestId(id));
                (row.version, row.marker) = (Some(VersionId(id)), marker);
                if !marker {
                    let retention = (lock == 0).then_some(Retention { mode: RetentionMode::Governance, until_ms });
                    let legal_hold = Some(if lock == 1 { LegalHold::On } else { LegalHold::Off });
                    row.lock = Some(Box::new(ObjectLock { retention, legal_hold, jumped_ms: None }));
                    (row.size_bytes, row.tags) = (size, tags);
                }
                entries.push(VersionEntry { key: (*key).into(), row, latest: at == 0 });
            }
        }
        entries
    })
}

/// Returns the versions of one key that the rules delete.
fn model(rules: &[LifecycleRule], versions: &[VersionEntry], now: u64) -> Vec<VersionId> {
    let has_passed = |since: &VersionEntry, days: u32| {
        (0..=now).step_by(DAY as usize).any(|midnight| midnight > since.row.modified.millis() + u64::from(days) * DAY)
    };
    let selecting = |VersionEntry { key, row, .. }: &VersionEntry| -> Vec<&LifecycleRule> {
        let selects = |filter: &LifecycleFilter| {
            let sizes = filter.larger_than.map_or(0, |bytes| bytes + 1)..filter.smaller_than.unwrap_or(u64::MAX);
            key.starts_with(filter.prefix())
                && sizes.contains(&row.size_bytes)
                && BTreeSet::from_iter(&filter.tags).is_subset(&BTreeSet::from_iter(&row.tags))
        };
        rules.iter().filter(|rule| rule.enabled && selects(&rule.filter)).collect()
    };
    let mut gone = Vec::new();
    for (at, version) in versions.iter().enumerate().skip(1) {
        let stays = |newer: &&VersionEntry| !newer.row.marker && !gone.contains(&newer.row.version_id());
        let newer = versions[1..at].iter().filter(stays).count() as u32;
        let lock = version.row.lock.as_deref().copied().unwrap_or_default();
        let is_free = lock.legal_hold != Some(LegalHold::On) && lock.retention.is_none_or(|kept| kept.until_ms <= now);
        let mut actions = selecting(version).into_iter().filter_map(|rule| rule.noncurrent);
        if is_free && actions.any(|action| has_passed(&versions[at - 1], action.days) && Some(newer) >= action.newer) {
            gone.push(version.row.version_id());
        }
    }
    let current = &versions[0];
    let is_due = selecting(current).iter().any(|rule| match rule.expiration {
        Some(Expiration::Days(days)) => has_passed(current, days),
        Some(Expiration::Date(date)) => now >= date,
        Some(Expiration::Markers(removes)) => removes && current.row.marker,
        None => false,
    });
    if is_due && (!current.row.marker || gone.len() + 1 == versions.len()) {
        gone.push(current.row.version_id());
    }
    gone
}

/// Judges a listing page by page, commits as a shard with versioning does, and returns what has expired.
fn run(lifecycle: &Lifecycle, entries: &[VersionEntry], now: u64, page_size: usize) -> BTreeSet<VersionId> {
    let (mut stored, mut gone, mut last) = (entries.to_vec(), BTreeSet::new(), None);
    for page in entries.chunks(page_size) {
        let mut judge = Judge::new(lifecycle, now, DAY, last);
        page.iter().for_each(|entry| judge.handle_version(entry.clone()));
        let expiries;
        (last, expiries) = judge.finish();
        for expiry in expiries {
            let at = stored.iter().position(|entry| entry.row.version_id() == expiry.version).unwrap();
            assert_eq!(expiry.successor, (!stored[at].latest).then(|| stored[at - 1].row.modified));
            match (stored[at].latest, stored[at].row.marker) {
                (true, true) if stored.get(at + 1).is_some_and(|older| !older.latest) => continue,
                (true, false) => {}
                _ => drop(stored.remove(at)),
            }
            gone.insert(expiry.version);
        }
    }
    gone
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(1024))]

    #[test]
    fn the_judge_deletes_what_the_model_does_wherever_pages_end(
        rules in collection::vec(rule(), 1..4), entries in listing(), now in 40..130u64, page_size in 1..5usize,
    ) {
        let keys = entries.chunk_by(|one, other| one.key == other.key);
        let wanted: BTreeSet<VersionId> = keys.flat_map(|versions| model(&rules, versions, now)).collect();
        let lifecycle = Lifecycle { rules, minimum_varies: false };
        prop_assert_eq!(&run(&lifecycle, &entries, now, 1000), &wanted);
        let paged = run(&lifecycle, &entries, now, page_size);
        prop_assert!(paged.is_subset(&wanted));
        // Only a marker whose last versions were on a later page waits for the next day.
        for waiting in wanted.difference(&paged) {
            let at = waiting.0 as usize - 1;
            prop_assert!(entries[at].latest && entries[at].row.marker && !entries[at + 1].latest);
        }
    }
}

#[test]
fn a_version_is_noncurrent_from_the_arrival_of_its_successor_whatever_time_that_claims() {
    let filter = LifecycleFilter {
        form: FilterForm::And,
        prefix: None,
        tags: Vec::new(),
        larger_than: None,
        smaller_than: None,
    };
    let noncurrent = Some(NoncurrentExpiration { days: 3, newer: None });
    let rule = LifecycleRule {
        id: String::new(),
        enabled: true,
        filter,
        expiration: None,
        noncurrent,
        abort_days: None,
        noncurrent_transitions: Vec::new(),
        transitions: Vec::new(),
    };
    let lifecycle = Lifecycle { rules: vec![rule], minimum_varies: false };
    let expired = |today: u64| {
        let mut judge = Judge::new(&lifecycle, today * DAY, DAY, None);
        for (time_ms, arrived) in [(2, Some(HybridTime::from_millis(50 * DAY))), (1, None)] {
            let row =
                ObjectRow::new(1, Etag { md5: [0; 16], parts: None }, HybridTime::from_millis(time_ms), RequestId(0));
            judge.handle_version(VersionEntry {
                key: "k".into(),
                row: ObjectRow { arrived, ..row },
                latest: time_ms == 2,
            });
        }
        judge.finish().1.len()
    };
    assert_eq!((expired(52), expired(55)), (0, 1));
}

#[test]
fn a_version_moves_to_the_coldest_class_that_is_due_unless_it_expires_or_is_small() {
    use StorageClass::{InfrequentAccess, InstantRetrieval, Standard};
    use plinth_protocol::bucket::lifecycle::{CurrentTransition, TRANSITION_BYTES_MIN};
    let after = |(days, class)| CurrentTransition { class, due: Expiration::Days(days) };
    let rule = LifecycleRule {
        id: String::new(),
        enabled: true,
        filter: LifecycleFilter {
            form: FilterForm::And,
            prefix: None,
            tags: Vec::new(),
            larger_than: None,
            smaller_than: None,
        },
        expiration: Some(Expiration::Days(30)),
        noncurrent: None,
        abort_days: None,
        noncurrent_transitions: Vec::new(),
        transitions: [(20, InstantRetrieval), (10, InfrequentAccess)].map(after).into(),
    };
    let lifecycle = Lifecycle { rules: vec![rule], minimum_varies: false };
    let moved = |today: u64, bytes, class| {
        let mut judge = Judge::new(&lifecycle, today * DAY, DAY, None);
        let row = ObjectRow::new(bytes, Etag { md5: [0; 16], parts: None }, HybridTime::from_millis(1), RequestId(0));
        judge.handle_version(VersionEntry { key: "k".into(), row: ObjectRow { class, ..row }, latest: true });
        judge.moves.pop().map(|(_, class, _)| class)
    };
    let by_day = [10, 11, 21, 31].map(|today| moved(today, TRANSITION_BYTES_MIN, Standard));
    assert_eq!(by_day, [None, Some(InfrequentAccess), Some(InstantRetrieval), None]);
    assert_eq!((moved(11, TRANSITION_BYTES_MIN - 1, Standard), moved(11, 1 << 20, InstantRetrieval)), (None, None));

    // A delete marker destroys nothing, so the transition comes first.
    let mut judge = Judge { has_versions: true, ..Judge::new(&lifecycle, 31 * DAY, DAY, None) };
    let row = ObjectRow::new(1 << 20, Etag { md5: [0; 16], parts: None }, HybridTime::from_millis(1), RequestId(0));
    judge.handle_version(VersionEntry { key: "k".into(), row, latest: true });
    assert_eq!((judge.moves.len(), judge.late_expiries.len(), judge.finish().1.len()), (1, 1, 0));
}
