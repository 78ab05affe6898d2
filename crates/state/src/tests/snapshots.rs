//! Tests of snapshots, clones and point-in-time recoveries against a model, and of their records in the system group.

use super::system::system;
use super::versions::{Shard, all_versions, delete_version, expire, put_version, rule, ruled_by, with_versioning};
use super::*;
use crate::check_row;
use crate::machine::commands::rule as rule_of;
use crate::store::rows;
use plinth_protocol::bucket::snapshots::*;
use plinth_protocol::bucket::{BucketChange, BucketRules, Versioning};
use plinth_protocol::keys::destruction::{Gate, SetGate, SurveyQuery};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const KEYS: [&str; 6] = ["a", "a\0", "a/b", "a/c", "b", "c/d"];
const SNAPSHOT: BucketId = BucketId(0xb1);
const CLONE: BucketId = BucketId(0xb2);

/// The number of the stripe that each key has.
type Objects = BTreeMap<String, u64>;

fn open(shard: &mut Shard, bucket: BucketId, kind: OriginKind, parent: BucketId) {
    let rules = BucketRules { revision: 1, origin: Some(Origin { kind, parent }), ..BucketRules::default() };
    let open = OpenWithRules { change: BucketAttempt { bucket, attempt: 1 }, rules };
    assert_eq!(shard.run(BucketCommand::OpenWithRules(open).into()), Outcome::Done);
}

#[track_caller]
fn derived(outcome: Outcome) -> Derivation {
    let Outcome::Derived(derived) = outcome else { panic!("{outcome:?}") };
    *derived
}

fn attach(shard: &mut Shard, bucket: BucketId, kind: OriginKind, parent: BucketId) -> Derivation {
    open(shard, bucket, kind, parent);
    derived(shard.run(BucketCommand::AttachBucket(bucket).into()))
}

fn fill(shard: &mut Shard, clone: BucketId) {
    while !derived(shard.run(JobCommand::FillClone(clone).into())).is_ready {}
}

fn close(shard: &mut Shard, bucket: BucketId) -> Outcome {
    shard.run(BucketCommand::CloseAttempt(BucketAttempt { bucket, attempt: 2 }).into())
}

fn release(shard: &mut Shard, bucket: BucketId) -> Outcome {
    shard.run(BucketCommand::ReleaseSnapshot(bucket).into())
}

fn put_in(bucket: BucketId, key: &str, number: u64) -> Command {
    ObjectCommand::PutObject(PutObject { bucket, ..put_version(key, number) }).into()
}

fn delete_in(bucket: BucketId, key: &str) -> Command {
    ObjectCommand::DeleteObject(DeleteObject { bucket, ..delete(key) }).into()
}

fn read(shard: &Shard, bucket: BucketId, key: &str, version: Option<VersionId>) -> Result<u64, RefusalKind> {
    match shard.query(Query::Object(ObjectQuery { bucket, key: key.into(), body: true, version })) {
        Reply::Object(view) => Ok(number_of(view.body.unwrap().body.stripes()[0].stripe)),
        Reply::Absent(kind) => Err(kind),
        _ => Err(RefusalKind::DeleteMarker),
    }
}

fn number_of(stripe: StripeId) -> u64 {
    (0..10_000).find(|number| super::stripe(*number, 1).stripe == stripe).unwrap()
}

/// Returns the stripes of all deferred deletes, due or not.
fn doomed(shard: &Shard) -> Vec<u64> {
    let all = dump(&shard.machine.store().view()).unwrap().into_iter().filter(|row| row.0 == Family::Deletes);
    let stripes = all.flat_map(|row| rows::decode::<rows::DeferredDelete>(row.0, &row.2).unwrap().stripes);
    let mut numbers: Vec<u64> = stripes.map(|stripe| number_of(stripe.stripe)).collect();
    numbers.sort_unstable();
    numbers
}

fn objects(shard: &Shard, bucket: BucketId) -> Objects {
    KEYS.iter().filter_map(|key| Some((key.to_string(), read(shard, bucket, key, None).ok()?))).collect()
}

fn listing(bucket: BucketId, prefix: &str, delimiter: Option<&str>, limit: u32) -> ListQuery {
    ListQuery {
        bucket,
        prefix: prefix.into(),
        delimiter: delimiter.map(Into::into),
        after: None,
        after_prefix: false,
        limit,
    }
}

/// Returns the keys and common prefixes of all pages.
fn lines(shard: &Shard, mut query: ListQuery) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let Reply::Snapshot(page) = shard.query(Query::Snapshot(query.clone())) else { panic!("a page") };
        assert!(page.entries.len() + page.prefixes.len() <= query.limit as usize);
        let own: BTreeSet<String> = page.entries.into_iter().map(|(key, _)| key).chain(page.prefixes).collect();
        lines.extend(own);
        let Some((after, is_prefix)) = page.next else { return lines };
        (query.after, query.after_prefix) = (Some(after), is_prefix);
    }
}

fn recover(shard: &mut Shard, step: RecoverKeys) -> RecoveryState {
    match shard.run(JobCommand::RecoverKeys(step).into()) {
        Outcome::Recovered(state) => *state,
        other => panic!("{other:?}"),
    }
}

fn begin(shard: &mut Shard, at: HybridTime, prefix: &str, is_dry_run: bool) -> RecoveryState {
    let moment = Moment { bucket: BUCKET, at, reach: None };
    shard.now_ms += 10;
    recover(
        shard,
        RecoverKeys {
            moment,
            prefix: prefix.into(),
            after: None,
            began: None,
            is_dry_run,
            from: None,
            erased: Default::default(),
        },
    )
}

fn finish(shard: &mut Shard, mut state: RecoveryState) -> RecoveryCounts {
    while let Some(step) = state.next {
        let next = recover(shard, step);
        state = RecoveryState { counts: state.counts.plus(next.counts), ..next };
    }
    state.counts
}

/// A version in the model.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Modelled {
    id: VersionId,
    /// Counts the versions of all keys.
    made: u64,
    /// Its stripe; none for a marker.
    stripe: Option<u64>,
    is_link: bool,
}

/// A shard, and what it should have.
struct Model {
    shard: Shard,
    rng: StdRng,
    is_suspended: bool,
    /// Oldest first.
    keys: BTreeMap<&'static str, Vec<Modelled>>,
    /// The latest version of each key when the snapshot was taken.
    snapshots: BTreeMap<BucketId, BTreeMap<&'static str, Modelled>>,
    /// Each with its snapshot.
    clones: BTreeMap<BucketId, (BucketId, Objects)>,
    /// Times to go back to, each with what had been drawn by then.
    times: Vec<(HybridTime, u64)>,
    stripes: BTreeSet<u64>,
    drawn: u64,
}

impl Model {
    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.rng.random_range(0..KEYS.len())]
    }

    fn is_used(&self, key: &str, version: Modelled) -> bool {
        let all = &self.keys[key];
        let hides = version.stripe.is_some() || all[0] != version;
        let is_linked = !version.is_link && all.iter().any(|it| it.is_link && it.stripe == version.stripe);
        is_linked || hides && self.snapshots.values().any(|shown| shown.get(key) == Some(&version))
    }

    /// Adds what a write has made, and checks its id.
    fn add(&mut self, key: &'static str, id: VersionId, stripe: Option<u64>) {
        let null = self.keys[key].iter().find(|it| it.id == VersionId::NULL).copied();
        let is_null = self.is_suspended && null.is_none_or(|null| !self.is_used(key, null));
        assert_eq!(id == VersionId::NULL, is_null);
        let made = self.draw();
        let all = self.keys.get_mut(key).unwrap();
        all.retain(|it| it.id != id);
        all.push(Modelled { id, made, stripe, is_link: false });
    }

    /// Writes, takes a snapshot and writes again, all in one entry and with the same time.
    fn write(&mut self, around_snapshot: bool) {
        let (key, numbers, snapshot) = (self.key(), [(); 3].map(|()| self.draw()), BucketId(0x1000 + self.drawn));
        let mut commands = numbers.map(|number| put_in(BUCKET, key, number)).to_vec();
        if around_snapshot {
            open(&mut self.shard, snapshot, OriginKind::Snapshot, BUCKET);
            commands.insert(2, BucketCommand::AttachBucket(snapshot).into());
        } else {
            commands.truncate(1);
        }
        let mutations = commands.into_iter().map(|command| self.shard.mutation(command)).collect();
        let mut numbers = numbers.into_iter();
        for outcome in self.shard.apply(mutations) {
            if let Outcome::Derived(_) = outcome {
                let latest = self.keys.iter().filter_map(|(key, all)| Some((*key, *all.last()?)));
                self.snapshots.insert(snapshot, latest.collect());
                continue;
            }
            let number = numbers.next().unwrap();
            self.stripes.insert(number);
            self.add(key, object_row(outcome).version_id(), Some(number));
        }
    }

    fn destroy(&mut self, key: &'static str, version: Modelled) {
        let outcome = self.shard.run(ObjectCommand::DeleteObject(delete_version(key, version.id)).into());
        if self.is_used(key, version) {
            return assert_refused(outcome, RefusalKind::VersionInUse);
        }
        assert!(matches!(outcome, Outcome::Removed(_)), "{outcome:?}");
        self.keys.get_mut(key).unwrap().retain(|it| *it != version);
    }

    fn shown(&self, snapshot: BucketId) -> Objects {
        self.snapshots[&snapshot].iter().filter_map(|(key, it)| Some((key.to_string(), it.stripe?))).collect()
    }

    fn drop_snapshot(&mut self, snapshot: BucketId) {
        assert_refused(close(&mut self.shard, snapshot), RefusalKind::BucketNotEmpty);
        if self.clones.values().any(|(of, _)| *of == snapshot) {
            return assert_refused(release(&mut self.shard, snapshot), RefusalKind::WrongBucketState);
        }
        derived(release(&mut self.shard, snapshot));
        assert_eq!(close(&mut self.shard, snapshot), Outcome::Done);
        self.snapshots.remove(&snapshot);
    }

    fn drop_clone(&mut self, clone: BucketId) {
        for key in self.clones.remove(&clone).unwrap().1.keys() {
            assert_eq!(self.shard.run(delete_in(clone, key)), Outcome::Deleted(true));
        }
        assert_eq!(close(&mut self.shard, clone), Outcome::Done);
    }

    fn recover(&mut self, (at, drawn): (HybridTime, u64)) {
        let prefix = ["", "a/", "a"][self.rng.random_range(0..3)];
        let dry = begin(&mut self.shard, at, prefix, true);
        let foreseen = finish(&mut self.shard, dry);
        let state = begin(&mut self.shard, at, prefix, false);
        let mut wanted = RecoveryCounts::default();
        assert_eq!(finish(&mut self.shard, state.clone()), foreseen);
        let listed = all_versions(&self.shard, 1000);
        for key in KEYS.into_iter().filter(|key| key.starts_with(prefix)) {
            let (made, all) = (self.draw(), self.keys.get_mut(key).unwrap());
            let then = all.iter().rfind(|it| it.made <= drawn).and_then(|it| it.stripe);
            match all.last() {
                None => {}
                Some(latest) if latest.stripe == then => wanted.unchanged += 1,
                Some(_) => {
                    let id = listed.iter().find(|entry| entry.key == key).unwrap().row.version_id();
                    all.push(Modelled { id, made, stripe: then, is_link: then.is_some() });
                    *if then.is_some() { &mut wanted.restored } else { &mut wanted.marked } += 1;
                }
            }
        }
        assert_eq!(foreseen, wanted);
        assert_eq!(finish(&mut self.shard, state).unchanged, wanted.keys(), "a repetition changes nothing");
    }

    fn step(&mut self) {
        let key = self.key();
        let snapshot = self.snapshots.keys().copied().choose(&mut self.rng);
        let clone = self.clones.keys().copied().choose(&mut self.rng);
        let version = self.keys[key].iter().copied().choose(&mut self.rng);
        match (self.rng.random_range(0..20), snapshot, clone, version) {
            (0 | 1, ..) => self.write(true),
            (2 | 3, ..) => {
                let Outcome::Removed(marker) = self.shard.run(delete_in(BUCKET, key)) else { panic!("a marker") };
                self.add(key, marker.version, None);
            }
            (4..=8, _, _, Some(version)) => self.destroy(key, version),
            (9, ..) => {
                self.is_suspended = !self.is_suspended;
                let versioning = if self.is_suspended { Versioning::Suspended } else { Versioning::Enabled };
                assert_eq!(rule(&mut self.shard, with_versioning(versioning)), Outcome::Done);
            }
            (10 | 11, Some(snapshot), ..) => self.drop_snapshot(snapshot),
            (12, Some(snapshot), ..) => {
                let clone = BucketId(0x1000 + self.draw());
                attach(&mut self.shard, clone, OriginKind::Clone, snapshot);
                fill(&mut self.shard, clone);
                self.clones.insert(clone, (snapshot, self.shown(snapshot)));
            }
            (13, _, Some(clone), _) => self.drop_clone(clone),
            (14, _, Some(clone), _) => {
                let number = self.draw();
                object_row(self.shard.run(put_in(clone, key, number)));
                self.stripes.insert(number);
                self.clones.get_mut(&clone).unwrap().1.insert(key.into(), number);
            }
            (15, ..) => {
                self.shard.now_ms += 10;
                self.times.push((HybridTime::from_millis(self.shard.now_ms - 1), self.drawn));
            }
            (16, ..) if !self.is_suspended => {
                let time = self.times.iter().copied().choose(&mut self.rng);
                time.into_iter().for_each(|time| self.recover(time));
            }
            _ => self.write(false),
        }
    }

    fn check(&self) {
        let mut live = BTreeSet::new();
        let listed: Vec<_> = all_versions(&self.shard, 1000).iter().map(|it| it.row.version_id()).collect();
        assert_eq!(listed, self.keys.values().flat_map(|all| all.iter().rev().map(|it| it.id)).collect::<Vec<_>>());
        for (key, version) in self.keys.iter().flat_map(|(key, all)| all.iter().map(move |version| (key, version))) {
            assert_eq!(read(&self.shard, BUCKET, key, Some(version.id)).ok(), version.stripe);
            live.extend(version.stripe);
        }
        for &snapshot in self.snapshots.keys() {
            let shown = self.shown(snapshot);
            assert_eq!(objects(&self.shard, snapshot), shown);
            assert!(lines(&self.shard, listing(snapshot, "", None, 1)).iter().eq(shown.keys()));
            let folder = |key: &String| key.find('/').map_or(key.clone(), |end| key[..=end].into());
            let folders: BTreeSet<String> = shown.keys().map(folder).collect();
            assert!(lines(&self.shard, listing(snapshot, "", Some("/"), 9)).iter().eq(&folders));
            let below = shown.keys().filter(|key| key.starts_with("a/"));
            assert!(lines(&self.shard, listing(snapshot, "a/", Some("/"), 2)).iter().eq(below));
            live.extend(shown.values());
        }
        for (clone, (_, own)) in &self.clones {
            assert_eq!(objects(&self.shard, *clone), *own);
            live.extend(own.values());
        }
        // Each stripe has one row: that of an object, or else that of its deletion.
        assert_eq!(doomed(&self.shard), self.stripes.difference(&live).copied().collect::<Vec<_>>());
        assert_eq!(self.shard.rows(Family::Bodies), live.len());
    }
}

#[test]
fn snapshots_clones_and_recoveries_do_what_a_model_does() {
    plinth_tests::seed::each(8, |seed| {
        let mut model = Model {
            shard: ruled_by(with_versioning(Versioning::Suspended)),
            rng: StdRng::seed_from_u64(seed),
            is_suspended: true,
            keys: KEYS.map(|key| (key, Vec::new())).into(),
            snapshots: BTreeMap::new(),
            clones: BTreeMap::new(),
            times: Vec::new(),
            stripes: BTreeSet::new(),
            drawn: 0,
        };
        // The ids of markers are those of requests.
        model.shard.requests += 1 << 40;
        for _ in 0..15 {
            (0..10).for_each(|_| model.step());
            model.check();
        }
        dump(&model.shard.machine.store().view())
            .unwrap()
            .iter()
            .for_each(|row| check_row(row.0, &row.1, &row.2).unwrap());
        model.clones.clone().into_keys().for_each(|clone| model.drop_clone(clone));
        model.snapshots.clone().into_keys().for_each(|snapshot| model.drop_snapshot(snapshot));
        for (key, all) in model.keys.clone() {
            all.into_iter().rev().for_each(|version| model.destroy(key, version));
        }
        model.check();
        model.shard.assert_counters();
        assert_eq!((model.shard.stat().objects, close(&mut model.shard, BUCKET)), (0, Outcome::Done));
        let rows = dump(&model.shard.machine.store().view()).unwrap();
        let own = row_keys::SNAPSHOT..=row_keys::LINK_COUNT;
        assert!(!rows.iter().any(|row| row.0 == Family::State && own.contains(&row.1[0])), "nothing is left");
    });
}

/// A shard with one version of each key, and a snapshot of them.
fn with_snapshot() -> Shard {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    (100..).zip(KEYS).for_each(|(number, key)| _ = object_row(shard.run(put_in(BUCKET, key, number))));
    attach(&mut shard, SNAPSHOT, OriginKind::Snapshot, BUCKET);
    shard
}

#[test]
fn a_snapshot_takes_no_write_and_a_clone_serves_nothing_until_it_is_filled() {
    let mut shard = with_snapshot();
    attach(&mut shard, CLONE, OriginKind::Clone, SNAPSHOT);
    assert_eq!(derived(shard.run(JobCommand::FillClone(CLONE).into())).linked, 2);
    for (bucket, kind) in [(SNAPSHOT, RefusalKind::ReadOnlyBucket), (CLONE, RefusalKind::BucketNotReady)] {
        assert_refused(shard.run(put_in(bucket, "a", 200)), kind);
        assert_refused(shard.run(delete_in(bucket, "a")), kind);
    }
    assert_eq!(read(&shard, CLONE, "b", None), Err(RefusalKind::BucketNotReady));
    assert_eq!(shard.query(Query::List(listing(CLONE, "", None, 9))), Reply::Absent(RefusalKind::BucketNotReady));
    fill(&mut shard, CLONE);
    shard.run(delete_in(CLONE, "b"));
    fill(&mut shard, CLONE);
    assert_eq!(objects(&shard, CLONE).len(), KEYS.len() - 1, "a late step brings nothing back");
    assert_eq!(read(&shard, SNAPSHOT, "a", Some(VersionId(100))), Err(RefusalKind::NoSuchVersion));
}

#[test]
fn a_snapshot_of_a_clone_keeps_the_clone_and_so_the_first_snapshot() {
    let (mut shard, second) = (with_snapshot(), BucketId(0xb3));
    let origin = Some(attach(&mut shard, CLONE, OriginKind::Clone, SNAPSHOT).origin);
    let rules = BucketRules { revision: 2, origin, ..with_versioning(Versioning::Suspended) };
    assert_eq!(shard.run(BucketCommand::LearnRules(LearnRules { bucket: CLONE, rules }).into()), Outcome::Done);
    open(&mut shard, second, OriginKind::Snapshot, CLONE);
    assert_refused(shard.run(BucketCommand::AttachBucket(second).into()), RefusalKind::WrongBucketState);
    fill(&mut shard, CLONE);
    derived(shard.run(BucketCommand::AttachBucket(second).into()));
    object_row(shard.run(put_in(CLONE, "a", 200)));
    let null = DeleteObject { bucket: CLONE, ..delete_version("a", VersionId::NULL) };
    assert_refused(shard.run(ObjectCommand::DeleteObject(null).into()), RefusalKind::VersionInUse);
    assert_eq!(objects(&shard, second), objects(&shard, SNAPSHOT));
}

#[test]
fn no_gateway_ends_a_snapshot_or_takes_a_version_from_it() {
    let mut shard = with_snapshot();
    shard.run(put_in(BUCKET, "a", 200));
    let listed = all_versions(&shard, 1000);
    assert_eq!(shard.run(expire(&listed[1], Some(&listed[0]))), Outcome::Changed(0));
    let plain = LearnRules { bucket: SNAPSHOT, rules: BucketRules { revision: 9, ..BucketRules::default() } };
    assert_refused(shard.run(BucketCommand::LearnRules(plain).into()), RefusalKind::Invalid);
    assert_refused(close(&mut shard, SNAPSHOT), RefusalKind::BucketNotEmpty);
    assert_eq!(read(&shard, SNAPSHOT, "a", None), Ok(100));
    let release_it = Command::from(BucketCommand::ReleaseSnapshot(SNAPSHOT));
    assert_eq!(rule_of(&release_it).callers, [Role::Admin]);
    derived(shard.run(release_it));
    assert_eq!(read(&shard, SNAPSHOT, "a", None), Err(RefusalKind::BucketNotReady));
    assert_eq!(shard.run(expire(&listed[1], Some(&listed[0]))), Outcome::Changed(1));
}

#[test]
fn a_version_that_arrives_late_with_an_early_time_is_only_in_later_snapshots() {
    let (mut shard, later) = (ruled_by(with_versioning(Versioning::Enabled)), BucketId(0xb3));
    let first = object_row(shard.run(put_in(BUCKET, "a", 100)));
    attach(&mut shard, SNAPSHOT, OriginKind::Snapshot, BUCKET);
    shard.run(put_in(BUCKET, "a", 200));
    // As the replica of a delete marker does.
    let marker = ObjectRow { marker: true, version: Some(VersionId(7)), modified: first.modified.next(), ..first };
    let view = shard.machine.store().view();
    let mut apply = crate::machine::apply::Apply::begin(&view, SHARD, 0, marker.modified).unwrap();
    apply.put_history(BUCKET, "a", &marker).unwrap();
    let batch = apply.finish();
    drop(view);
    shard.machine.store().write(&batch).unwrap();
    let mut destroy = |id| shard.run(ObjectCommand::DeleteObject(delete_version("a", VersionId(id))).into());
    assert!(matches!(destroy(200), Outcome::Removed(_)));
    assert_refused(destroy(100), RefusalKind::VersionInUse);
    attach(&mut shard, later, OriginKind::Snapshot, BUCKET);
    assert_eq!([SNAPSHOT, later].map(|bucket| read(&shard, bucket, "a", None).ok()), [Some(100), None]);
    assert_eq!([SNAPSHOT, later].map(|bucket| lines(&shard, listing(bucket, "", None, 9)).len()), [1, 0]);
    let marker = delete_version("a", VersionId(7));
    assert_refused(shard.run(ObjectCommand::DeleteObject(marker).into()), RefusalKind::VersionInUse);
}

#[test]
fn snapshots_and_recoveries_go_by_when_a_version_came_although_its_time_is_in_the_future() {
    use plinth_protocol::replication::{self, ChangeTimes};
    let (mut shard, later) = (ruled_by(with_versioning(Versioning::Enabled)), BucketId(0xb3));
    for (number, key) in (100..).zip(["a", "a/b", "b"]) {
        let origin =
            replication::Origin { time: HybridTime::from_millis(shard.now_ms + 200_000), location: "x".into() };
        let (version, changed, here) = (VersionId(number.into()), ChangeTimes::default(), String::new());
        let replica = replication::Replica {
            version,
            origin,
            generation: 0,
            changed,
            here,
            bypass: false,
            announces: false,
            is_from_outside: false,
            offset_ms: None,
        };
        let put = PutObject { replica: Some(Box::new(replica)), ..put_version(key, number) };
        object_row(shard.run(ObjectCommand::PutObject(put).into()));
    }
    shard.run(put_in(BUCKET, "a", 200));
    shard.run(delete_in(BUCKET, "a/b"));
    let then = objects(&shard, BUCKET);
    let at = attach(&mut shard, SNAPSHOT, OriginKind::Snapshot, BUCKET).moment.unwrap().at;
    assert_eq!((objects(&shard, SNAPSHOT), then.len()), (then.clone(), 2));
    (300..).zip(["a", "a/b", "b", "c/d"]).for_each(|(number, key)| _ = shard.run(put_in(BUCKET, key, number)));
    attach(&mut shard, later, OriginKind::Snapshot, BUCKET);
    attach(&mut shard, CLONE, OriginKind::Clone, SNAPSHOT);
    fill(&mut shard, CLONE);
    let shown = [SNAPSHOT, CLONE, later].map(|bucket| objects(&shard, bucket));
    assert_eq!(shown, [then.clone(), then.clone(), objects(&shard, BUCKET)]);
    assert_eq!(lines(&shard, listing(SNAPSHOT, "", None, 9)), ["a", "b"]);
    let mut destroy = |id| shard.run(ObjectCommand::DeleteObject(delete_version("a", VersionId(id))).into());
    assert_refused(destroy(200), RefusalKind::VersionInUse);
    assert!(matches!(destroy(100), Outcome::Removed(_)));
    let state = begin(&mut shard, at, "", false);
    assert_eq!(
        finish(&mut shard, state),
        RecoveryCounts { restored: 2, marked: 2, unchanged: 0, newer: 0, erased: Default::default() }
    );
    assert_eq!(objects(&shard, BUCKET), then);
}

#[test]
fn no_shred_passes_while_buckets_share_data() {
    let mut shard = with_snapshot();
    attach(&mut shard, CLONE, OriginKind::Clone, SNAPSHOT);
    fill(&mut shard, CLONE);
    let is_shared = |shard: &Shard, bucket| match shard.query(Query::Survey(SurveyQuery { bucket, after: None })) {
        Reply::Survey(page) => page.survey.why_not_to_shred("it").is_some_and(|why| why.contains("shares data")),
        other => panic!("{other:?}"),
    };
    assert_eq!([BUCKET, SNAPSHOT, CLONE].map(|bucket| is_shared(&shard, bucket)), [true; 3]);
    KEYS.iter().for_each(|key| _ = shard.run(delete_in(CLONE, key)));
    assert!(!is_shared(&shard, CLONE));
    shard.run(KeyCommand::SetGate(SetGate { bucket: BUCKET, gate: Some(Gate::Frozen), step: 1 }).into());
    open(&mut shard, BucketId(0xb3), OriginKind::Snapshot, BUCKET);
    assert_refused(shard.run(BucketCommand::AttachBucket(BucketId(0xb3)).into()), RefusalKind::WrongBucketState);
}

#[test]
fn a_recovery_leaves_what_has_been_written_since_it_began() {
    let mut shard = with_snapshot();
    let at = HybridTime::from_millis(shard.now_ms);
    (200..).zip(["a", "b", "new"]).for_each(|(number, key)| _ = shard.run(put_in(BUCKET, key, number)));
    let state = begin(&mut shard, at, "", false);
    shard.run(put_in(BUCKET, "b", 300));
    shard.run(delete_in(BUCKET, "c/d"));
    assert_eq!(
        finish(&mut shard, state),
        RecoveryCounts { restored: 1, marked: 1, unchanged: 3, newer: 2, erased: Default::default() }
    );
    let now = ["a", "b", "c/d", "new"].map(|key| read(&shard, BUCKET, key, None).ok());
    assert_eq!((now, doomed(&shard)), ([Some(100), Some(300), None, None], Vec::new()));
}

#[test]
fn the_system_group_deletes_no_parent_and_derives_only_within_an_account() {
    let mut system = system();
    let mut create = |bucket: BucketId, owner: &str, change| {
        let (name, owner, changes) = (bucket.to_string(), owner.into(), vec![change]);
        let create = CreateBucket { bucket, name, owner, location: None, numbered: false, access: None, changes };
        let outcome = system.run(BucketCommand::CreateBucket(create).into());
        system.run(BucketCommand::ActivateBucket(bucket).into());
        matches!(outcome, Outcome::Bucket(_))
    };
    let from = |kind, parent| BucketChange::Origin(Origin { kind, parent });
    assert!(create(BUCKET, "root", BucketChange::Versioning(Versioning::Enabled)));
    assert!(!create(SNAPSHOT, "other", from(OriginKind::Snapshot, BUCKET)));
    assert!(!create(CLONE, "root", from(OriginKind::Clone, BUCKET)));
    assert!(create(SNAPSHOT, "root", from(OriginKind::Snapshot, BUCKET)));
    assert!(!create(CLONE, "root", from(OriginKind::Snapshot, SNAPSHOT)));
    assert!(create(CLONE, "root", from(OriginKind::Clone, SNAPSHOT)));
    let mut configure = |bucket, change| {
        system
            .run(BucketCommand::ConfigureBucket(ConfigureBucket { bucket, change, revision: None, over: None }).into())
    };
    assert_refused(configure(SNAPSHOT, BucketChange::Versioning(Versioning::Enabled)), RefusalKind::ReadOnlyBucket);
    assert_refused(configure(CLONE, from(OriginKind::Snapshot, BUCKET)), RefusalKind::Invalid);
    for (parent, child) in [(SNAPSHOT, CLONE), (BUCKET, SNAPSHOT)] {
        assert_refused(system.run(BucketCommand::BeginDeleteAttempt(parent).into()), RefusalKind::WrongBucketState);
        system.run(BucketCommand::BeginDeleteBucket(child).into());
        assert_eq!(system.run(BucketCommand::RemoveBucket(child).into()), Outcome::Done);
    }
    assert!(matches!(system.run(BucketCommand::BeginDeleteAttempt(BUCKET).into()), Outcome::Bucket(_)));
}

#[test]
fn rows_of_snapshots_keep_their_bytes() {
    let mut shard = with_snapshot();
    let at = HybridTime::from_millis(shard.now_ms);
    shard.run(put_in(BUCKET, "a", 200));
    let state = begin(&mut shard, at, "", false);
    finish(&mut shard, state);
    let all = dump(&shard.machine.store().view()).unwrap();
    let state = |tag| all.iter().find(|row| row.0 == Family::State && row.1[0] == tag).unwrap();
    let [source, snapshot, derivation, links] =
        [row_keys::OPEN_BUCKETS[0], row_keys::SNAPSHOT, row_keys::DERIVATION, row_keys::LINK_COUNT].map(state);
    let rows = [
        ("source", &source.2),
        ("snapshot-key", &snapshot.1),
        ("snapshot", &snapshot.2),
        ("derivation-key", &derivation.1),
        ("derivation", &derivation.2),
        ("link-count-key", &links.1),
        ("link-count", &links.2),
        ("child-key", &row_keys::child(BUCKET, SNAPSHOT)),
    ];
    crate::golden::assert_golden("meta_snapshot_rows.hex", &rows.map(|(name, bytes)| (name, bytes.clone())));
}
