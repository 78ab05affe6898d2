//! Tests of versions, renames, appends and transactions against a model, and of their effect on repair and garbage
//! collection.

use super::moves::{learn, search};
use super::uploads::{complete, create, listed, part};
use super::*;
use crate::{CONDEMNED_MS, check, check_row};
use plinth_env::InjectedFault;
use plinth_protocol::bucket::quotas::{LearnQuotas, Quota};
use plinth_protocol::bucket::{BucketRules, Versioning};
use plinth_protocol::object::versions::{Expire, Expiry, VersionEntry, VersionsPage, VersionsQuery};
use plinth_protocol::repair::renamed::{BodyName, PresentKeysQuery};
use plinth_protocol::stripe::Owner;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

pub type Shard = Replica<MemoryStore>;

/// Large enough to stand in stripes.
const BYTES: u64 = 60_000;
const KEYS: [&str; 4] = ["a", "a\0", "a/b", "b"];
const RETENTION_MS: u64 = 60_000;

/// Gives the bucket rules of a new revision.
pub fn rule(shard: &mut Shard, rules: BucketRules) -> Outcome {
    let rules = BucketRules { revision: shard.index, ..rules };
    shard.run(BucketCommand::LearnRules(LearnRules { bucket: BUCKET, rules }).into())
}

pub fn with_versioning(versioning: Versioning) -> BucketRules {
    BucketRules { versioning: Some(versioning), ..BucketRules::default() }
}

pub fn ruled_by(rules: BucketRules) -> Shard {
    let mut shard = shard();
    shard.run(ClusterCommand::RaiseRules(RULES_STRICT).into());
    advance(&mut shard, 0);
    assert_eq!(rule(&mut shard, rules), Outcome::Done);
    shard
}

pub fn advance(shard: &mut Shard, ms: u64) {
    shard.now_ms += ms;
    shard.run(
        JobCommand::AdvanceSafePoint(GarbagePeriods { retention_ms: RETENTION_MS, condemned_ms: CONDEMNED_MS }).into(),
    );
}

/// Returns a PUT whose version id and stripe have the same number.
pub fn put_version(key: &str, number: u64) -> PutObject {
    PutObject { version: Some(VersionId(number.into())), ..put_stripes(key, vec![stripe(number, BYTES)]) }
}

pub fn delete_version(key: &str, version: VersionId) -> DeleteObject {
    DeleteObject { version: Some(version), ..delete(key) }
}

fn page(
    shard: &Shard,
    after: Option<(String, Option<VersionId>)>,
    delimiter: Option<&str>,
    limit: u32,
) -> VersionsPage {
    let (after, after_version) = after.map_or((None, None), |(key, id)| (Some(key), id));
    let (prefix, delimiter) = (String::new(), delimiter.map(str::to_owned));
    let query = VersionsQuery { bucket: BUCKET, prefix, delimiter, after, after_version, after_modified: None, limit };
    let Reply::Versions(page) = shard.query(Query::Versions(query)) else { panic!("a page of versions") };
    page
}

fn marker_of(entry: &VersionEntry) -> (String, Option<VersionId>) {
    (entry.key.clone(), Some(entry.row.version_id()))
}

pub fn all_versions(shard: &Shard, limit: u32) -> Vec<VersionEntry> {
    let mut all: Vec<VersionEntry> = Vec::new();
    loop {
        let page = page(shard, all.last().map(marker_of), None, limit);
        all.extend(page.entries);
        if !page.more {
            return all;
        }
        assert!(all.len() < 10_000, "the pages end");
    }
}

/// Requests the expiry of a version as a listing has shown it.
pub fn expire(entry: &VersionEntry, successor: Option<&VersionEntry>) -> Command {
    let (row, successor) = (&entry.row, successor.map(|newer| newer.row.modified));
    let expiry = Expiry {
        key: entry.key.clone(),
        version: row.version_id(),
        request: row.request,
        successor,
        tags: row.tags.clone(),
    };
    JobCommand::Expire(Expire { bucket: BUCKET, revision: u64::MAX, expiries: vec![expiry] }).into()
}

/// A version in the model: its id, and the owners that the fragments of its stripes name. A marker has none.
#[derive(Clone, Debug)]
struct Modelled {
    id: VersionId,
    stripes: Vec<(u64, Owner)>,
}

/// A shard, and what it should have: for each key the versions, newest first.
struct Model {
    shard: Shard,
    rng: StdRng,
    rules: BucketRules,
    keys: BTreeMap<&'static str, Vec<Modelled>>,
    destroyed: BTreeSet<u64>,
    /// Numbers stripes, versions and uploads.
    drawn: u64,
}

fn owner_of(key: &str, version: Option<VersionId>, part: Option<(UploadId, u16)>) -> Owner {
    let (upload, part) = part.unzip();
    Owner { bucket: BUCKET, key: key.into(), upload, part, ordinal: 0, offset: 0, version }
}

impl Model {
    fn new(seed: u64, atomic: bool) -> Self {
        let rules = BucketRules { atomic, ..BucketRules::default() };
        let (shard, rng) = (ruled_by(rules.clone()), StdRng::seed_from_u64(seed));
        Model {
            shard,
            rng,
            rules,
            keys: KEYS.map(|key| (key, Vec::new())).into(),
            destroyed: BTreeSet::new(),
            drawn: 1 << 40,
        }
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.rng.random_range(..KEYS.len())]
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    /// Applies a command that a leader would propose, often at the time of the one before.
    fn run(&mut self, command: impl Into<Command>) -> Outcome {
        self.shard.now_ms += self.rng.random_range(0..2);
        let mutation = self.shard.mutation(command.into());
        check(SHARD, &mutation).unwrap();
        self.shard.apply_one(mutation)
    }

    fn destroy(&mut self, key: &str, id: VersionId) {
        let gone = self.keys.get_mut(key).unwrap().extract_if(.., |version| version.id == id);
        self.destroyed.extend(gone.flat_map(|version| version.stripes).map(|(number, _)| number));
    }

    fn add(&mut self, key: &str, id: u128, stripes: Vec<(u64, Owner)>) {
        let id = if self.rules.versioning == Some(Versioning::Enabled) { VersionId(id) } else { VersionId::NULL };
        self.destroy(key, id);
        self.keys.get_mut(key).unwrap().insert(0, Modelled { id, stripes });
    }

    fn delete(&mut self, key: &str) {
        match self.rules.versioning {
            Some(_) => self.add(key, self.shard.requests, Vec::new()),
            None => self.destroy(key, VersionId::NULL),
        }
    }

    /// Opens an upload of one part, or of three, which are taken apart in the background.
    fn upload(&mut self, key: &str) -> (CompleteUpload, Vec<(u64, Owner)>) {
        let upload = UploadId(self.draw().into());
        self.run(ObjectCommand::CreateUpload(create(key, upload)));
        let numbers: Vec<u64> = (0..[1, 3][self.rng.random_range(..2usize)]).map(|_| self.draw()).collect();
        let of = |(at, number): (u16, &u64)| PutPart { key: key.into(), upload, ..part(at, 5 << 20, *number) };
        let parts: Vec<PutPart> = (1..).zip(&numbers).map(of).collect();
        for put in &parts {
            assert!(matches!(self.run(ObjectCommand::PutPart(put.clone())), Outcome::Part(_)));
        }
        let stripes =
            (1..).zip(numbers).map(|(at, number)| (number, owner_of(key, None, Some((upload, at))))).collect();
        (CompleteUpload { key: key.into(), upload, ..complete(listed(&parts.iter().collect::<Vec<_>>())) }, stripes)
    }

    fn step(&mut self) {
        let key = self.key();
        match self.rng.random_range(0..10) {
            0..3 => {
                let number = self.draw();
                object_row(self.run(ObjectCommand::PutObject(put_version(key, number))));
                self.add(key, number.into(), vec![(number, owner_of(key, Some(VersionId(number.into())), None))]);
            }
            3 => {
                let (complete, stripes) = self.upload(key);
                let id = complete.upload.0;
                object_row(self.run(ObjectCommand::CompleteUpload(complete)));
                self.add(key, id, stripes);
            }
            4 => {
                self.run(ObjectCommand::DeleteObject(delete(key)));
                self.delete(key);
            }
            5 | 6 if self.rules.atomic => self.transact(),
            6..10 if self.rules.versioning.is_none() && self.rng.random_bool(0.6) => self.append(key),
            5..8 if !self.keys[key].is_empty() => {
                let id = self.keys[key][self.rng.random_range(..self.keys[key].len())].id;
                self.run(ObjectCommand::DeleteObject(delete_version(key, id)));
                self.destroy(key, id);
            }
            _ if !self.rules.atomic => {
                self.rules =
                    with_versioning([Versioning::Enabled, Versioning::Suspended][self.rng.random_range(..2usize)]);
                assert_eq!(rule(&mut self.shard, self.rules.clone()), Outcome::Done);
            }
            _ => {}
        }
    }

    fn append(&mut self, key: &'static str) {
        let (row, number) = (self.shard.object(key).map(|view| view.row), self.draw());
        let old = self.keys[key].first().map_or(Vec::new(), |version| version.stripes.clone());
        let (upload, at) =
            (row.as_ref().and_then(|row| row.upload).unwrap_or(UploadId(number.into())), old.len() as u16 + 1);
        let head = row.as_ref().filter(|row| row.upload.is_none()).map(|_| self.draw());
        let home = row.as_ref().filter(|_| head.is_none()).map_or(key, |row| row.home_key(key));
        let owner = |at| owner_of(home, None, Some((upload, at)));
        let append = AppendObject {
            bucket: BUCKET,
            key: key.into(),
            offset: row.as_ref().map_or(0, |row| row.size_bytes),
            base: row.as_ref().map(|row| (row.request, row.modified)),
            upload,
            head: head.map(|number| part(1, BYTES, number).part),
            number: at,
            part: part(at, BYTES, number).part,
            expectation: None,
            headers: headers(),
            acl: None,
            tags: Vec::new(),
        };
        let late = AppendObject { offset: append.offset + 1, ..append.clone() };
        assert_refused(self.run(ObjectCommand::AppendObject(Box::new(late))), RefusalKind::WrongOffset);
        assert_eq!(object_row(self.run(ObjectCommand::AppendObject(Box::new(append)))).etag.parts, Some(at));
        if head.is_some() || old.is_empty() {
            self.add(key, 0, head.map(|number| (number, owner(1))).into_iter().collect());
        }
        self.keys.get_mut(key).unwrap()[0].stripes.push((number, owner(at)));
    }

    /// Renames one key, completes an upload to another, and deletes a third if it exists, or fails.
    fn transact(&mut self) {
        let (from, to, completed, deleted) = (self.key(), self.key(), self.key(), self.key());
        let Some(ObjectView { row, .. }) = self.shard.object(from).filter(|_| from != to) else { return };
        let source = StepSource { key: from.into(), request: row.request, modified: row.modified };
        let (complete, stripes) = self.upload(completed);
        let upload = complete.upload;
        let steps = vec![
            Step::Rename(RenameStep { source, key: to.into(), expectation: None, acl: None }),
            Step::Complete(complete),
            Step::Delete(DeleteObject { expectation: expect(ExpectationKind::Present, None), ..delete(deleted) }),
        ];
        let outcome = self.run(ObjectCommand::Transact(Transaction { bucket: BUCKET, steps }));
        if deleted == to || deleted == completed || deleted != from && !self.keys[deleted].is_empty() {
            assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
            let moved = self.keys.get_mut(from).unwrap().remove(0);
            self.add(to, 0, moved.stripes);
            self.add(completed, 0, stripes);
            return self.delete(deleted);
        }
        assert!(matches!(outcome, Outcome::Aborted(Abort { step: 2, .. })), "{outcome:?}");
        let abort = AbortUpload { bucket: BUCKET, key: completed.into(), upload };
        assert_eq!(self.run(ObjectCommand::AbortUpload(abort)), Outcome::Done, "the upload is still open");
        self.destroyed.extend(stripes.iter().map(|(number, _)| *number));
    }

    fn live(&self) -> impl Iterator<Item = &(u64, Owner)> {
        self.keys.values().flatten().flat_map(|version| &version.stripes)
    }

    /// Returns the stripes that a reader of a version finds.
    fn read(&self, key: &str, version: Option<VersionId>) -> Result<Vec<StripeRef>, Box<Reply>> {
        let view =
            match self.shard.query(Query::Object(ObjectQuery { bucket: BUCKET, key: key.into(), body: true, version }))
            {
                Reply::Object(view) => view,
                other => return Err(other.into()),
            };
        let bodies = match view.row.upload {
            Some(upload) => {
                let query =
                    PartsQuery { bucket: BUCKET, key: view.row.home_key(key).into(), upload, from: 1, limit: 1000 };
                let Reply::Parts(page) = self.shard.query(Query::Parts(query)) else { panic!("the parts of {key}") };
                page.parts.into_iter().map(|(_, part)| part.body).collect()
            }
            None => vec![view.body.unwrap().body],
        };
        Ok(bodies
            .into_iter()
            .flat_map(|body| if let Body::Stripes(stripes) = body { stripes } else { Vec::new() })
            .collect())
    }

    fn compare(&mut self) {
        let expected = self.keys.iter().flat_map(|(key, versions)| {
            versions.iter().enumerate().map(|(at, it)| (key.to_string(), it.id, it.stripes.is_empty(), at == 0))
        });
        let listed = all_versions(&self.shard, self.rng.random_range(1..6));
        let listed = listed.into_iter().map(|it| (it.key, it.row.version_id(), it.row.marker, it.latest));
        assert_eq!(listed.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        for (key, versions) in &self.keys {
            let named = versions.iter().map(|version| (Some(version.id), version));
            for (id, version) in named.chain(versions.first().map(|latest| (None, latest))) {
                let wanted: Vec<StripeId> =
                    version.stripes.iter().map(|(number, _)| stripe(*number, BYTES).stripe).collect();
                match self.read(key, id) {
                    Ok(stripes) => assert_eq!(stripes.iter().map(|it| it.stripe).collect::<Vec<_>>(), wanted),
                    Err(reply) => assert!(wanted.is_empty() && matches!(*reply, Reply::Marker(_)), "{reply:?}"),
                }
            }
        }
    }

    /// Checks that exactly the destroyed stripes are queued, and that no census would take a live one for an orphan.
    fn check_garbage(&mut self) {
        while self.shard.stat().discards.is_some() {
            self.run(JobCommand::TakeApart);
        }
        advance(&mut self.shard, 2 * RETENTION_MS);
        let mut doomed = self.shard.doomed();
        doomed.sort();
        assert_eq!(doomed, self.destroyed.iter().map(|number| stripe(*number, BYTES).stripe).collect::<Vec<_>>());
        self.run(ClusterCommand::RaiseFence(WriterId(6)));
        for (number, owner) in self.live().cloned().collect::<Vec<_>>() {
            let orphans = vec![Orphan { owner: owner.clone(), stripe: stripe(number, BYTES) }];
            assert_eq!(self.run(JobCommand::Condemn(Condemn { orphans })), Outcome::Changed(0), "{owner:?}");
            if owner.part.is_none() {
                let Reply::Body(Body::Stripes(found)) = self.shard.query(Query::Body(owner)) else { panic!("a body") };
                assert_eq!(found[0].stripe, stripe(number, BYTES).stripe, "repair finds it by its fragment");
            }
        }
        for (family, key, row) in dump(&self.shard.machine.store().view()).unwrap() {
            assert_eq!(check_row(family, &key, &row), Ok(()), "fsck knows the row under {key:?}");
        }
        self.shard.assert_counters();
    }
}

fn follow_model(seed: u64, atomic: bool) {
    let mut model = Model::new(seed, atomic);
    for _ in 0..50 {
        model.step();
        model.compare();
    }
    model.check_garbage();
    let close = model.run(BucketCommand::CloseBucket(BUCKET));
    assert_eq!(close == Outcome::Done, model.keys.values().all(Vec::is_empty), "b3: {close:?}");
}

#[test]
fn versions_are_those_of_the_model() {
    plinth_tests::seed::each(60, |seed| follow_model(seed, false));
}

#[test]
fn transactions_and_appends_are_those_of_the_model() {
    plinth_tests::seed::each(60, |seed| follow_model(seed, true));
}

#[test]
fn the_model_notices_a_transaction_that_takes_effect_in_part() {
    plinth_tests::catches(InjectedFault::CommitPartly, "model of transactions", || {
        (0..20).for_each(|seed| follow_model(seed, true));
        Ok::<_, String>(())
    });
}

#[test]
fn a_census_and_a_search_meet_every_version_while_rows_move() {
    plinth_tests::seed::each(40, |seed| {
        let mut model = Model::new(seed, seed % 2 == 0);
        (0..30).for_each(|_| model.step());
        let before: BTreeSet<u64> = model.live().map(|(number, _)| *number).collect();
        learn(&mut model.shard, 1, &[(2, 2)]);
        let (mut seen, mut after) = (BTreeSet::new(), None);
        loop {
            let query = Query::Stripes(StripesQuery { after, from: StripeId(0), to: None, groups: Vec::new() });
            let Reply::Stripes(page) = model.shard.query(query) else { panic!("a page of stripes") };
            seen.extend(page.rows.iter().flat_map(|row| &row.stripes).map(|stripe| stripe.stripe));
            model.run(JobCommand::ScanMoved);
            model.step();
            after = page.next.filter(|next| next.holder != StripeHolder::Deleted);
            if after.is_none() {
                break;
            }
        }
        for (number, _) in model.live().filter(|(number, _)| before.contains(number)) {
            assert!(seen.contains(&stripe(*number, BYTES).stripe), "the census has missed stripe {number}");
        }
        while model.shard.stat().discards.is_some() {
            model.run(JobCommand::TakeApart);
        }
        search(&mut model.shard);
        assert_eq!(model.shard.lacking().len(), model.live().count(), "each owes the fragment of the lost slot");
        for FillInRow { owner, stripe, .. } in model.shard.lacking() {
            model.run(JobCommand::FillIn(FilledIn {
                owner,
                stripe: stripe.stripe,
                fragments: u32::MAX,
                generation: Some(2),
            }));
        }
        for entry in all_versions(&model.shard, 1000) {
            let stripes = model.read(&entry.key, Some(entry.row.version_id())).unwrap_or_default();
            assert!(stripes.iter().all(|stripe| (stripe.generation, stripe.missing) == (2, None)), "{entry:?}");
        }
    });
}

fn with_five_versions() -> Shard {
    let mut shard = ruled_by(with_versioning(Versioning::Enabled));
    (1..=5).for_each(|number| _ = object_row(shard.run(ObjectCommand::PutObject(put_version("k", number)).into())));
    shard
}

#[test]
fn a_listing_goes_on_after_a_version_that_was_deleted() {
    let ids = |page: VersionsPage| page.entries.iter().map(|it| (it.row.version_id().0, it.latest)).collect::<Vec<_>>();
    let after = |id| Some(("k".to_owned(), Some(VersionId(id))));
    let mut shard = with_five_versions();
    for id in [3, 5] {
        shard.run(ObjectCommand::DeleteObject(delete_version("k", VersionId(id))).into());
    }
    assert_eq!(ids(page(&shard, after(3), None, 9)), [(2, false), (1, false)]);
    assert_eq!(ids(page(&shard, after(5), None, 9)), [(4, true), (2, false), (1, false)]);
    advance(&mut shard, 2 * RETENTION_MS);
    assert_eq!(ids(page(&shard, after(3), None, 9)).len(), 3, "with the position forgotten nothing is left out");
    assert_eq!(shard.rows(Family::Versions), 2 + 3, "history and index of what is left");
}

#[test]
fn l2_a_common_prefix_of_versions_appears_once() {
    let mut shard = with_five_versions();
    for (number, key) in (10..).zip(["a/1", "a/1", "a/2", "z/1"]) {
        shard.run(ObjectCommand::PutObject(put_version(key, number)).into());
    }
    shard.run(ObjectCommand::DeleteObject(delete("z/1")).into());
    let first = page(&shard, None, Some("/"), 1);
    assert_eq!((first.prefixes, first.entries.len(), first.more), (vec!["a/".to_owned()], 0, true));
    let rest = page(&shard, Some(("a/".into(), None)), Some("/"), 9);
    assert_eq!((rest.prefixes, rest.entries.len(), rest.more), (vec!["z/".to_owned()], 5, false));
}

#[test]
fn a_version_id_is_never_given_twice() {
    let mut shard = with_five_versions();
    for version in [Some(VersionId(2)), Some(VersionId::NULL), None] {
        let put = PutObject { version, ..put_version("k", 9) };
        assert_refused(shard.run(ObjectCommand::PutObject(put).into()), RefusalKind::Invalid);
    }
    assert_refused(shard.run(ObjectCommand::CreateUpload(create("k", UploadId(2))).into()), RefusalKind::AlreadyExists);
}

#[test]
fn an_expiry_deletes_only_what_is_still_as_it_was_judged() {
    let mut shard = with_five_versions();
    let judged = all_versions(&shard, 9);
    let tags = ObjectChange::Tags(vec![("keep".into(), "yes".into())]);
    let change =
        ChangeObject { bucket: BUCKET, key: "k".into(), version: Some(VersionId(1)), request: None, change: tags };
    shard.run(ObjectCommand::ChangeObject(change).into());
    shard.run(ObjectCommand::DeleteObject(delete_version("k", VersionId(5))).into());
    shard.run(ObjectCommand::PutObject(put_version("k", 6)).into());
    for (at, why) in [(0, "deleted"), (1, "noncurrent only since now"), (4, "other tags")] {
        let successor = usize::checked_sub(at, 1).map(|newer| &judged[newer]);
        assert_eq!(shard.run(expire(&judged[at], successor)), Outcome::Changed(0), "{why}");
    }
    assert_eq!(shard.run(expire(&judged[1], None)), Outcome::Changed(0), "no longer current");
    assert_eq!(shard.run(expire(&judged[3], Some(&judged[2]))), Outcome::Changed(1));

    let current = all_versions(&shard, 9).remove(0);
    assert_eq!(shard.run(expire(&current, None)), Outcome::Changed(1));
    let left = all_versions(&shard, 9);
    assert!(left[0].row.marker && left[1].row == current.row, "a current version only gets a marker");
    assert_eq!(shard.run(expire(&left[0], None)), Outcome::Changed(0), "the marker still hides versions");
    let stale = Expire { bucket: BUCKET, revision: 0, expiries: Vec::new() };
    assert_refused(shard.run(JobCommand::Expire(stale).into()), RefusalKind::StaleEpoch);
}

#[test]
fn r4_a_reader_holds_an_object_that_is_renamed_and_then_deleted() {
    let mut shard = ruled_by(BucketRules { atomic: true, ..BucketRules::default() });
    let row = object_row(shard.run(ObjectCommand::PutObject(put_version("a", 1)).into()));
    let source = StepSource { key: "a".into(), request: row.request, modified: row.modified };
    let steps = vec![
        Step::Rename(RenameStep { source, key: "b".into(), expectation: None, acl: None }),
        Step::Delete(delete("b")),
    ];
    shard.run(ObjectCommand::Transact(Transaction { bucket: BUCKET, steps }).into());
    let hold = ReadHold {
        bucket: BUCKET,
        key: "a".into(),
        version: row.made(),
        node: NodeId(9),
        read: 1,
        since: row.modified,
    };
    for _ in 0..3 {
        assert!(matches!(shard.run(JobCommand::HoldRead(hold.clone()).into()), Outcome::Held(_)));
        advance(&mut shard, RETENTION_MS * 2 / 3);
    }
    assert_eq!(shard.doomed(), []);
    shard.run(JobCommand::ReleaseRead(hold).into());
    assert_eq!(shard.doomed(), [stripe(1, BYTES).stripe]);
}

#[test]
fn a_body_is_found_under_the_key_that_its_object_has_now() {
    let mut shard = ruled_by(BucketRules { atomic: true, ..BucketRules::default() });
    let mut bodies = Vec::new();
    for (number, key) in (1..).zip(["z", "y", "x", "gone", "staged"]) {
        let row = object_row(shard.run(ObjectCommand::PutObject(put_version("staged", number)).into()));
        bodies.push(BodyName { key: "staged".into(), id: row.body_id() });
        let source = StepSource { key: "staged".into(), request: row.request, modified: row.modified };
        let steps = vec![Step::Rename(RenameStep { source, key: key.into(), expectation: None, acl: None })];
        shard.run(ObjectCommand::Transact(Transaction { bucket: BUCKET, steps }).into());
    }
    shard.run(ObjectCommand::DeleteObject(delete("gone")).into());
    let mut query = PresentKeysQuery { bucket: BUCKET, bodies, after: None };
    let mut found = BTreeMap::new();
    loop {
        let Reply::PresentKeys(page) = shard.query(Query::PresentKeys(query.clone())) else { panic!("not a page") };
        found.extend(page.found);
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    assert_eq!(found, BTreeMap::from([(0, "z"), (1, "y"), (2, "x"), (4, "staged")].map(|(at, key)| (at, key.into()))));
}

#[test]
fn a_listing_after_a_null_version_does_not_go_on_where_an_earlier_one_stood() {
    let mut shard = ruled_by(with_versioning(Versioning::Suspended));
    let put = |shard: &mut Shard, versioning, number| {
        rule(shard, with_versioning(versioning));
        object_row(shard.run(ObjectCommand::PutObject(put_version("k", number)).into()));
    };
    put(&mut shard, Versioning::Suspended, 1);
    for (versioning, number) in [(Versioning::Enabled, 2), (Versioning::Suspended, 3)] {
        put(&mut shard, versioning, number);
        shard.run(ObjectCommand::DeleteObject(delete_version("k", VersionId::NULL)).into());
    }
    assert_eq!(page(&shard, Some(("k".into(), Some(VersionId::NULL))), None, 9).entries.len(), 1);
}

pub fn limit(shard: &mut Shard, quota: Quota) {
    let (account, elsewhere, as_of) = ("root".into(), Default::default(), HybridTime(1));
    let learn = LearnQuotas { account, quota, elsewhere, counted: vec![(BUCKET, quota)], released: Vec::new(), as_of };
    assert_eq!(shard.run(JobCommand::LearnQuotas(learn).into()), Outcome::Done);
}

#[test]
fn versions_and_markers_count_against_quotas_but_an_object_can_always_be_deleted() {
    let mut shard = with_five_versions();
    limit(&mut shard, Quota { bytes: None, objects: Some(5) });
    assert_refused(shard.run(ObjectCommand::PutObject(put_version("k", 6)).into()), RefusalKind::QuotaExceeded);
    assert!(matches!(shard.run(ObjectCommand::DeleteObject(delete("k")).into()), Outcome::Removed(_)));
    for (version, is_refused) in [(1, true), (2, false)] {
        shard.run(ObjectCommand::DeleteObject(delete_version("k", VersionId(version))).into());
        let marked = shard.run(ObjectCommand::DeleteObject(delete("absent")).into());
        assert_eq!(matches!(marked, Outcome::Refused(_)), is_refused, "{marked:?}");
    }
}

#[test]
fn the_stripes_of_an_append_that_a_quota_refuses_are_deleted() {
    let mut model = Model::new(1, false);
    model.append("a");
    limit(&mut model.shard, Quota { bytes: Some(BYTES), objects: None });
    let row = model.shard.object("a").unwrap().row;
    let append = AppendObject {
        bucket: BUCKET,
        key: "a".into(),
        offset: BYTES,
        base: Some((row.request, row.modified)),
        upload: row.upload.unwrap(),
        head: None,
        number: 2,
        part: part(2, BYTES, 7).part,
        expectation: None,
        headers: headers(),
        acl: None,
        tags: Vec::new(),
    };
    assert_refused(model.run(ObjectCommand::AppendObject(Box::new(append))), RefusalKind::QuotaExceeded);
    model.destroyed.insert(7);
    model.check_garbage();
}
