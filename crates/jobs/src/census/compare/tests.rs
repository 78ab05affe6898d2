//! Tests the census's comparison in batches against a naive one that has everything in memory.

use super::*;
use crate::census::report::CensusReport;
use plinth_protocol::cluster::map::{DiskRecord, MovedSlot};
use plinth_protocol::storage::FragmentEntry;
use plinth_protocol::stripe::Code;
use plinth_protocol::{ClusterId, Epoch, Incarnation, NodeId, PgId, WriterId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const CODE: Code = Code::new(3, 2);
const DISKS: u8 = 7;
/// The disk that has been declared lost.
const DECLARED_LOST: u8 = 6;
/// The placement group with a slot that has moved, the slot, and the generation since when.
const MOVED: (u32, u32, u32) = (1, 1, 2);

fn disk(number: u8) -> DiskId {
    DiskId(100 + u128::from(number))
}

fn map() -> ClusterMap {
    let group = |pg: u32, disks: [u8; 5]| {
        let moved = if pg == MOVED.0 {
            vec![MovedSlot { slot: MOVED.1, since: MOVED.2, from: None, settled: false }]
        } else {
            vec![]
        };
        let disks = disks.map(disk).to_vec();
        PlacementGroup {
            pg: PgId(pg),
            generation: 3,
            code: CODE,
            disks,
            closed: false,
            moved,
            pool: Default::default(),
        }
    };
    let record = |number: u8| DiskRecord {
        disk: disk(number),
        node: NodeId(number.into()),
        incarnation: Incarnation(1),
        state: if number == DECLARED_LOST { State::Failed } else { State::Up },
        name: format!("d{number}"),
        size_bytes: 1 << 40,
        used_bytes: None,
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    };
    ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        disks: (0..DISKS).map(record).collect(),
        pgs: vec![group(0, [0, 1, 2, 3, 4]), group(1, [5, 4, 3, 2, 1]), group(2, [2, 3, 4, 5, DECLARED_LOST])],
        code: CODE,
        fragment_bytes_max: 1 << 20,
        feature_level: 3,
        ..ClusterMap::empty()
    }
}

/// A stripe of a random cluster.
#[derive(Debug, Clone)]
struct Sample {
    /// 3 is not on the map.
    pg: u32,
    generation: u32,
    is_short: bool,
    missing: u32,
    /// The kind of its row, where it has one.
    holder: Option<StripeHolder>,
    /// Fragments that their disk does not have, as bits.
    absent: u32,
    /// A copy of a fragment on some disk.
    stray: Option<(u8, u8)>,
}

fn any_sample() -> impl Strategy<Value = Sample> {
    let holder = prop_oneof![
        6 => Just(Some(StripeHolder::Object)),
        1 => Just(Some(StripeHolder::Part)),
        1 => Just(Some(StripeHolder::Deleted)),
        1 => Just(None),
    ];
    let missing = prop_oneof![3 => Just(0), 1 => 0u32..32];
    let absent = prop_oneof![3 => Just(0), 1 => 0u32..32];
    let stray = proptest::option::weighted(0.1, (0u8..7, 0..DECLARED_LOST));
    (0u32..4, 1u32..4, any::<bool>(), missing, holder, absent, stray).prop_map(
        |(pg, generation, is_short, missing, holder, absent, stray)| Sample {
            pg,
            generation,
            is_short,
            missing,
            holder,
            absent,
            stray,
        },
    )
}

/// Everything in memory: what the disks have, and what the rows refer to.
struct Cluster {
    map: ClusterMap,
    silent: BTreeSet<DiskId>,
    disks: BTreeMap<DiskId, BTreeSet<FragmentId>>,
    rows: Vec<(StripeRef, StripeHolder)>,
}

impl Cluster {
    fn new(samples: &[Sample], silent: BTreeSet<u8>) -> Cluster {
        let map = map();
        let mut disks: BTreeMap<DiskId, BTreeSet<FragmentId>> =
            map.disks.iter().map(|d| (d.disk, BTreeSet::new())).collect();
        let mut rows = Vec::new();
        for (number, sample) in (0u64..).zip(samples) {
            let payload_bytes = if sample.is_short { 100 } else { 3_000 };
            let stripe = StripeRef {
                // As of several gateways at a time.
                stripe: plinth_protocol::StripeId::new(WriterId(1 + number % 3), number, 7),
                pg: PgId(sample.pg),
                generation: sample.generation,
                code: CODE,
                payload_bytes,
                fragment_payload_bytes: 1_000,
                missing: Some(sample.missing).filter(|missing| *missing != 0),
                plain_bytes: None,
                sealing: None,
                pack_offset: None,
                skipped: None,
                is_narrow: false,
                away: None,
            };
            if let Some(pg) = map.pg(stripe.pg) {
                for index in stripe.indexes().filter(|index| sample.absent >> index & 1 == 0) {
                    disks.get_mut(&pg.disks[stripe.slot(index)]).unwrap().insert(stripe.fragment(index));
                }
            }
            if let Some((index, number)) = sample.stray {
                disks.get_mut(&disk(number)).unwrap().insert(stripe.fragment(index));
            }
            rows.extend(sample.holder.map(|holder| (stripe, holder)));
        }
        Cluster { map, silent: silent.into_iter().map(disk).collect(), disks, rows }
    }

    fn page(&self, disk: DiskId, from: StripeId, limit: usize) -> Option<FragmentPage> {
        let mut entries = self.disks[&disk].range(FragmentId { stripe: from, index: 0 }..);
        let page = entries.by_ref().take(limit).map(|fragment| FragmentEntry { fragment: *fragment, bytes: 4096 });
        let fragments = page.collect();
        let more = entries.next().is_some();
        (!self.silent.contains(&disk)).then_some(FragmentPage { fragments, more })
    }
}

/// The counts of a census, and what no row wants where it is.
type Found = (CensusReport, BTreeMap<(DiskId, FragmentId), Mark>);

/// Goes through a cluster in batches; returns also how many they were.
fn in_batches(cluster: &Cluster, fragments_max: usize) -> (Found, usize) {
    let (mut report, mut leftovers) = (CensusReport::default(), BTreeMap::new());
    let (mut from, mut batches) = (StripeId(0), 0);
    loop {
        batches += 1;
        let mut batch = Batch::new(&cluster.map, from);
        let mut limit = fragments_max.min(4);
        while let Some(begin) = batch.to.filter(|_| batch.len() < fragments_max) {
            let asked = batch.asked().into_iter();
            batch.extend(asked.map(|(number, disk)| (number, cluster.page(disk, begin, limit))).collect());
            limit += usize::from(batch.to == Some(begin));
        }
        let is_inside = |id: StripeId| id >= batch.from && batch.to.is_none_or(|to| id < to);
        let inside: Vec<_> = cluster.rows.iter().filter(|(stripe, _)| is_inside(stripe.stripe)).collect();
        for (stripe, holder) in inside {
            batch.claim(&cluster.map, stripe, *holder);
            if *holder != StripeHolder::Deleted {
                report.count(&judge(&cluster.map, stripe, |disk, fragment| batch.seen(disk, fragment)));
            }
        }
        report.deleted += batch.deleted();
        let left = batch.leftovers(0..batch.len()).into_iter();
        leftovers.extend(left.map(|leftover| ((leftover.disk, leftover.fragment), leftover.mark)));
        match batch.to {
            Some(next) => from = next,
            None => return ((report, leftovers), batches),
        }
    }
}

/// Does the same fragment by fragment.
fn naively(cluster: &Cluster) -> Found {
    let (mut report, mut leftovers) = (CensusReport::default(), BTreeMap::new());
    for (stripe, _) in cluster.rows.iter().filter(|(_, holder)| *holder != StripeHolder::Deleted) {
        let mut judged = Judged { needed: if stripe.payload_bytes == 100 { 1 } else { 3 }, ..Judged::default() };
        for index in stripe.indexes() {
            let slot = stripe.slot(index);
            let disk = cluster.map.pgs.get(stripe.pg.0 as usize).map(|pg| pg.disks[slot]);
            let is_lacking = stripe.missing.unwrap_or(0) >> index & 1 == 1
                || (stripe.pg.0, slot as u32) == (MOVED.0, MOVED.1) && stripe.generation < MOVED.2;
            let bits = match disk {
                None => &mut judged.unknown,
                Some(disk) if is_lacking || disk == self::disk(DECLARED_LOST) => {
                    let _ = disk;
                    &mut judged.owed
                }
                Some(disk) if cluster.silent.contains(&disk) => &mut judged.unknown,
                Some(disk) if cluster.disks[&disk].contains(&stripe.fragment(index)) => &mut judged.there,
                Some(_) => &mut judged.missing,
            };
            *bits |= 1 << index;
        }
        report.count(&judged);
    }
    let listed = cluster.disks.iter().filter(|(id, _)| !cluster.silent.contains(id) && **id != disk(DECLARED_LOST));
    for (disk, fragment) in listed.flat_map(|(disk, fragments)| fragments.iter().map(|fragment| (*disk, *fragment))) {
        let Some((stripe, holder)) = cluster.rows.iter().find(|(stripe, _)| stripe.stripe == fragment.stripe) else {
            leftovers.insert((disk, fragment), Mark::Unclaimed);
            continue;
        };
        let pg = cluster.map.pgs.get(stripe.pg.0 as usize);
        let is_stored = stripe.indexes().any(|index| index == fragment.index);
        if !is_stored || pg.is_some_and(|pg| pg.disks[stripe.slot(fragment.index)] != disk) {
            leftovers.insert((disk, fragment), Mark::Misplaced);
        } else if *holder == StripeHolder::Deleted {
            report.deleted += 1;
        }
    }
    (report, leftovers)
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(256))]

    #[test]
    fn any_number_of_batches_finds_what_a_naive_comparison_finds(
        samples in proptest::collection::vec(any_sample(), 0..60),
        silent in proptest::collection::btree_set(0..DECLARED_LOST, 0..3),
        fragments_max in 1usize..40,
    ) {
        let cluster = Cluster::new(&samples, silent);
        let wanted = naively(&cluster);
        let (found, batches) = in_batches(&cluster, usize::MAX);
        prop_assert_eq!(batches, 1);
        prop_assert_eq!(&found, &wanted);
        let (found, batches) = in_batches(&cluster, fragments_max);
        prop_assert_eq!(&found, &wanted);
        let listed = |disk: &DiskId| *disk != self::disk(DECLARED_LOST) && !cluster.silent.contains(disk);
        let fragments: usize = cluster.disks.iter().filter(|(disk, _)| listed(disk)).map(|(_, held)| held.len()).sum();
        // A batch takes one page of each disk more than it has room for.
        prop_assert!(batches * (fragments_max + usize::from(DISKS) * 8) >= fragments, "{batches} batches for {fragments}");
    }
}

#[test]
fn the_worst_that_is_known_decides_about_a_stripe() {
    let judged = |there, owed, missing, unknown| Judged { there, owed, missing, unknown, needed: 3 }.verdict();
    assert_eq!(judged(0b11111, 0, 0, 0), Verdict::Whole);
    assert_eq!(judged(0b01111, 0b10000, 0, 0), Verdict::Degraded);
    assert_eq!(judged(0b00001, 0b10000, 0, 0b01110), Verdict::Unknown, "silent disks may have all that it takes");
    assert_eq!(judged(0b00111, 0b10000, 0b01000, 0), Verdict::Short);
    assert_eq!(judged(0b00011, 0b10000, 0b01000, 0b00100), Verdict::Short);
    assert_eq!(judged(0b00011, 0b11100, 0, 0), Verdict::Lost);
}

#[test]
fn a_fragment_in_memory_takes_24_bytes() {
    assert_eq!(size_of::<Held>(), 24);
}

#[test]
fn a_fragment_on_a_disk_that_is_being_emptied_is_in_place_and_so_is_its_copy() {
    let mut map = map();
    let emptied = disk(0);
    (map.pgs[1].generation, map.pgs[1].moved) =
        (4, vec![MovedSlot { slot: 0, since: 4, from: Some(emptied), settled: false }]);
    let stripe = StripeRef {
        // The number is chosen so that the first fragment has the first slot.
        stripe: StripeId::new(WriterId(1), 4, 7),
        pg: PgId(1),
        generation: 3,
        code: CODE,
        payload_bytes: 3_000,
        fragment_payload_bytes: 1_000,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    assert_eq!(stripe.slot(0), 0);
    assert_eq!(place_of(&map, &stripe, 0), Place::On(emptied));
    let marked = StripeRef { generation: 4, away: Some(1), ..stripe.clone() };
    assert_eq!(place_of(&map, &marked, 0), Place::On(emptied));
    let copied = StripeRef { generation: 4, ..stripe };
    assert_eq!(place_of(&map, &copied, 0), Place::On(disk(5)));
    for stripe in [marked, copied] {
        assert!(may_be_on(&map, &stripe, 0, emptied) && may_be_on(&map, &stripe, 0, disk(5)));
        assert!(!may_be_on(&map, &stripe, 1, emptied) && !may_be_on(&map, &stripe, 0, disk(1)));
    }
}

#[test]
fn an_offline_census_in_several_batches_misses_nothing() {
    use crate::census::{ListedDisk, StripeFileWriter, offline, write_list};
    use plinth_protocol::meta::{Reply, StripesPage, StripesRow};
    use std::path::PathBuf;
    // Of 100 stripes one has no row, one lacks a fragment, one is lost, and one has a further copy.
    let sample = |number: u32| {
        let (holder, stray) = ((number != 0).then_some(StripeHolder::Object), (number == 3).then_some((0, 5)));
        let absent = [0, 0b1, 0b111].get(number as usize).copied().unwrap_or(0);
        Sample { pg: 0, generation: 3, is_short: false, missing: 0, holder, absent, stray }
    };
    let cluster = Cluster::new(&(0..9_000).map(|number| sample(number % 100)).collect::<Vec<_>>(), BTreeSet::new());
    let mut files: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    for (&disk, fragments) in &cluster.disks {
        let listed = ListedDisk { cluster: cluster.map.cluster, disk, incarnation: Incarnation(1) };
        let entries = fragments.iter().map(|&fragment| (FragmentEntry { fragment, bytes: 4096 }, true));
        write_list(files.entry(disk.to_string().into()).or_default(), listed, entries).unwrap();
    }
    let lists: Vec<PathBuf> = files.keys().cloned().collect();
    let (bucket, stripes) = (plinth_protocol::BucketId(1), cluster.rows.into_iter().map(|row| row.0).collect());
    let (holder, key) = (StripeHolder::Object, "k".to_owned());
    let rows = vec![StripesRow {
        holder,
        bucket,
        key,
        upload: None,
        part: None,
        stripes,
        condemned: None,
        version: None,
        damage: vec![],
    }];
    let mut writer = StripeFileWriter::begin(files.entry("rows".into()).or_default()).unwrap();
    writer.add(&Reply::Map(cluster.map)).unwrap();
    writer.add(&Reply::Stripes(StripesPage { rows, next: None })).unwrap();
    writer.finish().unwrap();
    for fragments_max in [1, usize::MAX] {
        let found = offline::compare(&["rows".into()], &lists, fragments_max, |path| Ok(&files[path][..])).unwrap();
        assert_eq!((found.stripes.whole, found.stripes.short, found.stripes.lost), (8_730, 90, 90));
        assert_eq!((found.fragments.missing, found.doubled, found.misplaced, found.orphaned), (360, 90, 0, 450));
        assert!(!found.is_whole() && found.named["lost"].len() == 90 && found.disks_given_up == ["d6"]);
    }
}
