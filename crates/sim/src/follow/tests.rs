//! Tests of the comparison with the protocol models: a real state machine agrees with them, and a forged step is
//! noticed.

use super::*;
use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::meta::{
    BucketCommand, ClusterCommand, Command, Condemn, FilledIn, JobCommand, MovedGroup, Mutation, ObjectCommand, Orphan,
    Outcome, PutObject, REQUEST_RETENTION_MS, Refusal, RefusalKind, SlotMoves,
};
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::stripe::{Code, Owner, StripeRef};
use plinth_protocol::{BucketId, DiskId, HybridTime, NodeId, PgId, RequestId, StripeId, WriterId};
use plinth_state::{LogPosition, Machine, MemoryStore};

const GROUP: GroupId = GroupId(1);
const BUCKET: BucketId = BucketId(5);
const KEY: &str = "key";

struct Shard {
    machine: Machine<MemoryStore>,
    rows: Database,
    follower: Follower,
    index: u64,
    now_ms: u64,
}

impl Shard {
    fn new() -> Shard {
        let store = MemoryStore::new();
        let rows = Database::Memory(store.clone());
        let machine = Machine::open(store, GROUP).unwrap();
        let mut shard = Shard { machine, rows, follower: Follower::default(), index: 0, now_ms: 1_800_000_000_000 };
        assert_eq!(shard.agree(Command::Bucket(BucketCommand::OpenBucket(BUCKET))), Outcome::Done);
        shard
    }

    fn mutation(&self, request: u64, command: Command) -> Mutation {
        let (group, request) = (GROUP, RequestId(request.into()));
        let issued = Some(HybridTime::from_millis(self.now_ms));
        Mutation {
            group,
            request,
            writer: None,
            token: None,
            command,
            issued,
            seen: None,
            actor: None,
            is_room_sought: false,
        }
    }

    fn apply(&mut self, mutations: &[Mutation]) -> Vec<Outcome> {
        self.index += 1;
        let at = LogPosition { term: 1, leader: NodeId(1), index: self.index };
        self.machine.apply(at, HybridTime::from_millis(self.now_ms), mutations).unwrap()
    }

    /// Shows the last entry to the follower.
    fn follow(&mut self, mutations: &[Mutation], outcomes: &[Outcome]) -> Vec<String> {
        let (index, time, rows) = (self.index, self.machine.time(), &self.rows);
        self.follower.follow(&AppliedBatch { group: GROUP, index, time, mutations, outcomes, rows })
    }

    /// Applies a command of its own entry, which the models must allow.
    fn agree(&mut self, command: Command) -> Outcome {
        let mutation = self.mutation(self.index + 1, command);
        self.agree_on(&[mutation]).remove(0)
    }

    fn agree_on(&mut self, mutations: &[Mutation]) -> Vec<Outcome> {
        let outcomes = self.apply(mutations);
        assert_eq!(self.follow(mutations, &outcomes), Vec::<String>::new(), "{mutations:?}");
        outcomes
    }
}

fn put(body: Body) -> Command {
    let headers = StoredHeaders { standard: vec![], user: vec![] };
    Command::Object(ObjectCommand::PutObject(PutObject {
        bucket: BUCKET,
        key: KEY.into(),
        size_bytes: if let Body::Stripes(_) = body { 60_000 } else { 0 },
        etag: Etag { md5: [0; 16], parts: None },
        checksum: None,
        body: ObjectBody { headers, body, compression: None, envelope: None },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }))
}

fn stripe() -> StripeRef {
    StripeRef {
        stripe: StripeId::new(WriterId(5), 1, 0),
        pg: PgId(3),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: 60_000,
        fragment_payload_bytes: 20_000,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    }
}

#[test]
fn late_requests_are_decided_as_their_model_says() {
    let mut shard = Shard::new();
    let first = shard.mutation(100, put(Body::Inline(Default::default())));
    let outcome = shard.agree_on(std::slice::from_ref(&first)).remove(0);
    assert_eq!(shard.agree_on(std::slice::from_ref(&first)), std::slice::from_ref(&outcome));
    shard.now_ms += REQUEST_RETENTION_MS + 1;
    // What has expired is removed every few entries.
    for _ in 0..16 {
        shard.agree_on(&[]);
    }
    let late = shard.agree_on(std::slice::from_ref(&first));
    assert!(matches!(&late[..], [Outcome::Refused(Refusal { kind: RefusalKind::Expired, .. })]), "{late:?}");
    // Had it been decided again, it would show.
    shard.index += 1;
    assert_eq!(shard.follow(&[first], &[outcome]).len(), 1);
}

fn moves() -> Command {
    let slots = vec![MovedSlot { slot: 0, since: 2, from: Some(DiskId(5)), settled: false }];
    let groups = vec![MovedGroup { is_open: false, pg: PgId(3), slots, generation: 2 }];
    Command::Job(JobCommand::LearnMoves(SlotMoves { moves: 1, groups, complete: true }))
}

/// Has the shard look through objects, then through parts.
const SEARCHES: usize = 2;

fn stripes(shard: &Shard) -> Vec<StripeRef> {
    match &shard.rows {
        Database::Memory(rows) => crate::rows::live_stripes(rows),
        Database::Rocks(_) => unreachable!("the rows are in memory"),
    }
}

/// Has the shard fill in what it lacks, as placed by this generation.
fn fill_in(shard: &mut Shard, generation: u32) {
    let owner =
        Owner { bucket: BUCKET, key: KEY.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let filled = FilledIn { owner, stripe: stripe().stripe, fragments: u32::MAX, generation: Some(generation) };
    shard.agree(Command::Job(JobCommand::FillIn(filled)));
}

#[test]
fn rows_lack_fragments_as_their_model_says() {
    let mut shard = Shard::new();
    shard.agree(put(Body::Stripes(vec![stripe()])));
    shard.agree(moves());
    for _ in 0..SEARCHES {
        shard.agree(Command::Job(JobCommand::ScanMoved));
    }
    assert!(stripes(&shard)[0].away.is_some());
    let settle = || Command::Job(JobCommand::SettleMoves(1));
    assert!(matches!(shard.agree(settle()), Outcome::Refused(_)));
    for (generation, is_left) in [(1, true), (2, false)] {
        fill_in(&mut shard, generation);
        assert_eq!(stripes(&shard)[0].away.is_some(), is_left);
    }
    assert_eq!(shard.agree(settle()), Outcome::Done);
    let late = StripeRef { stripe: StripeId::new(WriterId(5), 2, 0), ..stripe() };
    shard.agree(put(Body::Stripes(vec![late])));
    assert!(stripes(&shard)[0].missing.is_some() && stripes(&shard)[0].away.is_none());
}

#[test]
fn moves_that_are_settled_too_early_are_noticed() {
    let mut shard = Shard::new();
    shard.agree(put(Body::Stripes(vec![stripe()])));
    shard.agree(moves());
    for _ in 0..SEARCHES {
        shard.agree(Command::Job(JobCommand::ScanMoved));
    }
    let settle = shard.mutation(100, Command::Job(JobCommand::SettleMoves(1)));
    shard.index += 1;
    let broken = shard.follow(&[settle], &[Outcome::Done]);
    assert!(broken.iter().any(|text| text.contains("moves are settled")), "{broken:?}");
}

#[test]
fn a_row_that_changes_without_a_reason_is_noticed() {
    let mut shard = Shard::new();
    shard.agree(put(Body::Stripes(vec![stripe()])));
    // The follower does not hear of the moves.
    let learn = shard.mutation(100, moves());
    shard.apply(&[learn]);
    let search = shard.mutation(101, Command::Job(JobCommand::ScanMoved));
    let outcomes = shard.apply(std::slice::from_ref(&search));
    let broken = shard.follow(&[search], &outcomes);
    assert!(broken.iter().any(|text| text.contains("its model allows")), "{broken:?}");
}

fn fence() -> Command {
    Command::Cluster(ClusterCommand::RaiseFence(WriterId(6)))
}

fn condemn(key: &str) -> Command {
    let owner =
        Owner { bucket: BUCKET, key: key.into(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    Command::Job(JobCommand::Condemn(Condemn { orphans: vec![Orphan { owner, stripe: stripe() }] }))
}

#[test]
fn orphans_are_condemned_as_their_model_says() {
    let mut shard = Shard::new();
    assert_eq!(shard.agree(condemn(KEY)), Outcome::Changed(0));
    shard.agree(fence());
    assert_eq!(shard.agree(condemn(KEY)), Outcome::Changed(1));
    assert!(matches!(shard.agree(put(Body::Stripes(vec![stripe()]))), Outcome::Refused(_)));
}

#[test]
fn a_condemned_stripe_that_has_a_row_is_noticed() {
    let mut shard = Shard::new();
    shard.agree(put(Body::Stripes(vec![stripe()])));
    shard.agree(fence());
    // The shard looks at the rows of the key that it is told.
    let forged = [shard.mutation(100, condemn("another key"))];
    let outcomes = shard.apply(&forged);
    let broken = shard.follow(&forged, &outcomes);
    assert!(broken.iter().any(|text| text.contains("the model of garbage keeps it")), "{broken:?}");
}
