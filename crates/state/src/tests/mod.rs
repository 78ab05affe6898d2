//! Tests of the metadata state machine as a whole: they apply commands, and check outcomes, rows and query replies.

mod archive;
#[cfg(feature = "rocksdb")]
mod audit;
mod buckets;
mod census;
mod condemned;
mod configuration;
mod copies;
mod damage;
mod deduplication;
mod destruction;
#[cfg(feature = "rocksdb")]
mod differential;
mod discards;
mod disk_history;
mod envelopes;
mod events;
mod forged;
mod format;
mod iam;
mod import;
mod jobs;
mod listing;
mod locks;
mod map_changes;
mod models;
mod moves;
mod objects;
mod packs;
mod plans;
mod pools;
mod quotas;
mod repack;
mod repairs;
mod replication;
mod roles;
mod safe_point;
mod site_keys;
mod sites;
mod snapshots;
mod splits;
mod states;
mod stripe_index;
mod survivor;
mod system;
mod uploads;
mod usage;
mod validation;
mod versions;

use super::store::dump;
use super::{Family, LogPosition, Machine, MemoryStore, Store};
use crate::store::row_keys;
use bytes::Bytes;
use md5::{Digest, Md5};
use plinth_protocol::meta::*;
use plinth_protocol::object::*;
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::*;

pub const BUCKET: BucketId = BucketId(0xb0);
const SHARD: GroupId = GroupId(1);
pub const START_MS: u64 = 1_800_000_000_000;
/// Entries of each test after which the index of stripes is compared with all rows.
const INDEX_CHECKS_MAX: u64 = 60;

/// A machine with a log: counts entries, draws request ids, moves the clock.
pub struct Replica<S: Store> {
    pub machine: Machine<S>,
    pub index: u64,
    pub now_ms: u64,
    pub group: GroupId,
    pub requests: u128,
    /// Every entry applied so far, to be applied again.
    pub log: Vec<(LogPosition, HybridTime, Vec<Mutation>)>,
}

pub fn position(index: u64) -> LogPosition {
    LogPosition { term: 1, leader: NodeId(1), index }
}

impl<S: Store> Replica<S> {
    pub fn new(store: S, group: GroupId) -> Self {
        let machine = Machine::open(store, group).unwrap();
        Replica { machine, index: 0, now_ms: START_MS, group, requests: 0, log: Vec::new() }
    }

    pub fn mutation(&mut self, command: Command) -> Mutation {
        self.requests += 1;
        Mutation {
            group: self.group,
            request: RequestId(self.requests),
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        }
    }

    /// Applies mutations as one entry.
    pub fn apply(&mut self, mutations: Vec<Mutation>) -> Vec<Outcome> {
        self.index += 1;
        let now = HybridTime::from_millis(self.now_ms);
        let outcomes = self.machine.apply(position(self.index), now, &mutations).unwrap();
        self.log.push((position(self.index), now, mutations));
        if self.index < INDEX_CHECKS_MAX {
            stripe_index::assert_index(self);
        }
        outcomes
    }

    pub fn apply_one(&mut self, mutation: Mutation) -> Outcome {
        self.apply(vec![mutation]).pop().unwrap()
    }

    /// Applies one command under a request id of its own, a millisecond later.
    pub fn run(&mut self, command: Command) -> Outcome {
        self.now_ms += 1;
        let mutation = self.mutation(command);
        self.apply_one(mutation)
    }

    pub fn query(&self, query: Query) -> Reply {
        let typed = self.machine.query(&query).unwrap();
        let mut encoded = Vec::new();
        self.machine.reader().query_encoded(&query, &|| false, &mut encoded).unwrap();
        assert_eq!(Reply::decode(&encoded).as_ref(), Ok(&typed), "both forms of an answer agree");
        typed
    }

    pub fn stat(&self) -> ShardStat {
        match self.query(Query::ShardStat) {
            Reply::ShardStat(stat) => stat,
            other => panic!("{other:?}"),
        }
    }

    pub fn object(&self, key: &str) -> Option<ObjectView> {
        match self.query(Query::Object(ObjectQuery { bucket: BUCKET, key: key.into(), body: true, version: None })) {
            Reply::Object(view) => Some(view),
            Reply::Absent(RefusalKind::NoSuchKey) => None,
            other => panic!("{other:?}"),
        }
    }

    /// All stripes in the queue of deferred deletes, oldest first.
    pub fn doomed(&self) -> Vec<StripeId> {
        self.due_rows().into_iter().flat_map(|row| row.stripes).map(|stripe| stripe.stripe).collect()
    }

    pub fn due_rows(&self) -> Vec<DueDelete> {
        let (mut rows, mut after) = (Vec::new(), None);
        loop {
            let query = DueQuery { before: HybridTime(u64::MAX), after, limit: 1000, age_ms: None, lane: None };
            let Reply::DueDeletes(page) = self.query(Query::DueDeletes(query)) else { panic!("no page of deletes") };
            rows.extend(page.rows);
            if !page.more {
                return rows;
            }
            after = rows.last().map(|last: &DueDelete| last.row.clone());
        }
    }

    pub fn lacking(&self) -> Vec<FillInRow> {
        let (mut rows, mut after) = (Vec::new(), None);
        loop {
            let query = DueQuery { before: HybridTime(u64::MAX), after, limit: 1000, age_ms: None, lane: None };
            let Reply::FillIns(page) = self.query(Query::FillIns(query)) else { panic!("no page of fill-ins") };
            rows.extend(page.rows);
            if !page.more {
                return rows;
            }
            after = rows.last().map(|last: &FillInRow| last.row.clone());
        }
    }

    pub fn rows(&self, family: Family) -> usize {
        dump(&self.machine.store().view()).unwrap().iter().filter(|row| row.0 == family).count()
    }

    /// Checks that the counters are the sums of the rows.
    pub fn assert_counters(&self) {
        stripe_index::assert_index(self);
        let stat = self.stat();
        let rows = dump(&self.machine.store().view()).unwrap();
        let history = rows.iter().filter(|row| row.0 == Family::Versions && row.1[0] == row_keys::HISTORY);
        let noncurrent =
            history.filter(|row| !crate::store::rows::decode::<ObjectRow>(row.0, &row.2).unwrap().marker).count();
        let objects = (self.rows(Family::Objects) + noncurrent) as u64;
        assert_eq!(stat.objects, objects);
        assert_eq!(stat.buckets.iter().map(|(_, usage)| usage.objects).sum::<u64>(), objects);
        assert_eq!(stat.buckets.iter().map(|(_, usage)| usage.bytes).sum::<u64>(), stat.object_bytes);
        assert_eq!(stat.uploads, self.rows(Family::Uploads) as u64);
        assert_eq!(stat.deferred_deletes, self.rows(Family::Deletes) as u64);
        let lacking = self.lacking();
        let count = |is: fn(&StripeRef) -> bool| lacking.iter().filter(|row| is(&row.stripe)).count() as u64;
        assert_eq!(stat.fill_ins, count(|stripe| stripe.missing.is_some()));
        assert_eq!(stat.exposed.unwrap_or(0), count(crate::repair::moves::is_exposed));
        assert_eq!(stat.away.unwrap_or(0), count(crate::repair::moves::has_away));
        assert_eq!(self.rows(Family::FillIns) as u64, count(StripeRef::has_work), "no row without work");
        let tags = [row_keys::DISCARDED_UPLOADS, row_keys::DISCARDED_BUCKETS].concat();
        for (family, key, row) in rows.iter().filter(|row| row.0 == Family::State) {
            assert_eq!(super::check_row(*family, key, row), Ok(()), "fsck knows the row under {key:?}");
        }
        let discards = rows.iter().filter(|row| row.0 == Family::State && tags.contains(&row.1[0])).count();
        assert_eq!(stat.discards.unwrap_or(0), discards as u64);
        let is_condemned = |row: &&(Family, Vec<u8>, Vec<u8>)| {
            row.0 == Family::Deletes && row_keys::parse_condemned_delete(&row.1).is_some()
        };
        assert_eq!(stat.condemned.unwrap_or(0), rows.iter().filter(is_condemned).count() as u64);
        let records = rows.iter().filter(|row| row.0 == Family::State && row.1[0] == row_keys::DAMAGE);
        let records = records
            .map(|row| crate::store::rows::decode::<crate::store::rows::DamageRow>(row.0, &row.2).unwrap().is_lost);
        assert_eq!(stat.damaged.unwrap_or(0), records.clone().count() as u64);
        assert_eq!(stat.damaged_lost.unwrap_or(0), records.filter(|is_lost| *is_lost).count() as u64);
        assert_eq!(self.rows(Family::Tokens), self.rows(Family::TokenExpiry));
        assert_eq!(objects, self.rows(Family::Bodies) as u64);
    }
}

/// The largest header of a reply, as the transport has it.
pub const REPLY_BYTES_MAX: usize = 1 << 20;

/// A shard with one open bucket and an index of stripes, which takes no entry of the test's log.
pub fn shard() -> Replica<MemoryStore> {
    let replica = shard_without_index();
    let store = replica.machine.store();
    let row = crate::machine::paging::read(&store.view(), Family::State, row_keys::SHARD).unwrap().unwrap();
    let mut batch = crate::Batch::new();
    let row = crate::store::rows::ShardRow { is_indexed: Some(true), ..row };
    batch.put(Family::State, row_keys::SHARD.to_vec(), crate::store::rows::encode(&row));
    store.write(&batch).unwrap();
    replica
}

/// A shard with one open bucket, as before feature level 14.
pub fn shard_without_index() -> Replica<MemoryStore> {
    let mut replica = Replica::new(MemoryStore::new(), SHARD);
    assert_eq!(replica.run(Command::Bucket(BucketCommand::OpenBucket(BUCKET))), Outcome::Done);
    replica
}

pub fn md5_of(bytes: &[u8]) -> [u8; 16] {
    Md5::digest(bytes).into()
}

pub fn etag_of(bytes: &[u8]) -> Etag {
    Etag { md5: md5_of(bytes), parts: None }
}

pub fn stripe(sequence: u64, bytes: u64) -> StripeRef {
    StripeRef {
        stripe: StripeId::new(WriterId(5), sequence, 0),
        pg: PgId(3),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: bytes,
        fragment_payload_bytes: bytes.div_ceil(3).max(1) as u32,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    }
}

pub fn headers() -> StoredHeaders {
    StoredHeaders {
        standard: vec![("content-type".into(), "text/plain".into())],
        user: vec![("colour".into(), "blue".into())],
    }
}

pub fn put_inline(key: &str, bytes: &'static [u8]) -> PutObject {
    PutObject {
        bucket: BUCKET,
        key: key.into(),
        size_bytes: bytes.len() as u64,
        etag: etag_of(bytes),
        checksum: None,
        body: ObjectBody {
            headers: headers(),
            body: Body::Inline(Bytes::from_static(bytes)),
            compression: None,
            envelope: None,
        },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }
}

pub fn put_stripes(key: &str, stripes: Vec<StripeRef>) -> PutObject {
    PutObject {
        bucket: BUCKET,
        key: key.into(),
        size_bytes: stripes.iter().map(StripeRef::object_bytes).sum(),
        etag: etag_of(key.as_bytes()),
        checksum: None,
        body: ObjectBody { headers: headers(), body: Body::Stripes(stripes), compression: None, envelope: None },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }
}

pub fn delete(key: &str) -> DeleteObject {
    DeleteObject { bucket: BUCKET, key: key.into(), expectation: None, bypass: false, version: None, replica: None }
}

pub fn expect(kind: ExpectationKind, etag: Option<&str>) -> Option<Expectation> {
    Some(Expectation { kind, etag: etag.map(str::to_owned) })
}

#[track_caller]
pub fn assert_refused(outcome: Outcome, kind: RefusalKind) {
    match outcome {
        Outcome::Refused(refusal) => assert_eq!(refusal.kind, kind, "{}", refusal.text),
        other => panic!("{other:?} instead of {kind:?}"),
    }
}

#[track_caller]
pub fn object_row(outcome: Outcome) -> ObjectRow {
    match outcome {
        Outcome::Object(row) => row,
        other => panic!("{other:?}"),
    }
}

use plinth_protocol::wire::Wire;
