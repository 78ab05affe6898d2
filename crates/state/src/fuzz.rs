//! Fuzz targets for the state machine: plain functions over untrusted bytes. They panic if an entry stops a replica, or
//! if two replicas end with different rows. The ordinary tests run them on samples of every command and on seeded
//! mutations of those (`tests/forged.rs`).
//!
//! Only tests compile this module: its `Machine<MemoryStore>` is a second copy of the whole state machine.

use crate::cluster::placement;
use crate::machine::log_entry::decode_batch;
use crate::store::dump;
use crate::{LogPosition, Machine, MemoryStore, Store, check, check_row};
use bytes::Bytes;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, NodeRecord, ShardRecord, ShardStart, State};
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::stripe::Code;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;

/// Longest input: bounds memory and time of one run.
const INPUT_BYTES_MAX: usize = 64 << 10;
const SHARD: GroupId = GroupId(1);

/// A mutation in wire form, applied twice under different requests, with work before it that lets it
/// in and work after it that uses what it left. It is applied whether the leader would propose it or not: an
/// entry may come from an older leader.
pub fn command(data: &[u8]) {
    let Ok(mutation) = Mutation::decode(&data[..data.len().min(INPUT_BYTES_MAX)]) else { return };
    let group = if check(SHARD, &of(SHARD, &mutation)).is_err_and(|failure| failure.text.contains("kind of group")) {
        GROUP_SYSTEM
    } else {
        SHARD
    };
    let mutation = of(group, &mutation);
    let proposed = check(group, &mutation).is_ok();
    for rules in [0, RULES_STRICT] {
        let mut replicas = [Replica::new(group, rules), Replica::new(group, rules)];
        for replica in &mut replicas {
            before(&mutation.command).into_iter().for_each(|command| drop(replica.run(command)));
            let outcome = replica.apply(&mutation);
            let again = Mutation { request: RequestId(mutation.request.0 ^ 1), ..mutation.clone() };
            replica.apply(&again);
            if proposed && rules == RULES_STRICT {
                assert!(!impossible(&outcome), "the leader and apply judge alike: {outcome:?}");
            }
            behind(&mutation.command).into_iter().for_each(|command| drop(replica.run(command)));
            replica.ask();
        }
        let [one, other] = replicas.map(|replica| dump(&replica.machine.store().view()).expect("rows read back"));
        assert!(one == other, "two replicas hold the same rows");
        for (family, key, row) in &one {
            check_row(*family, key, row).expect("a row that was written can be read");
        }
    }
}

/// The payload of a log entry: read or refused; what is read is applied to shard and system group.
pub fn entry(data: &[u8]) {
    let Ok((time, mutations)) = decode_batch(&data[..data.len().min(INPUT_BYTES_MAX)]) else { return };
    for group in [SHARD, GROUP_SYSTEM] {
        let mut replica = Replica::new(group, RULES_STRICT);
        let mutations: Vec<Mutation> = mutations.iter().map(|mutation| of(group, mutation)).collect();
        replica.entry(time, &mutations);
        replica.run(Command::Cluster(ClusterCommand::RaiseFence(WriterId(1))));
        replica.ask();
    }
}

/// A report of a disk: of its registration, of what it holds, and of its start.
pub fn storage_report(data: &[u8]) {
    let data = &data[..data.len().min(INPUT_BYTES_MAX)];
    let commands = [
        DiskRecord::decode(data).ok().map(|record| Command::Cluster(ClusterCommand::RegisterDisk(record))),
        SetDiskState::decode(data).ok().map(|record| Command::Cluster(ClusterCommand::SetDiskState(record))),
        DiskBoot::decode(data).ok().map(|boot| Command::Cluster(ClusterCommand::RecordDisk(boot))),
    ];
    for command in commands.into_iter().flatten() {
        let mutation = Mutation {
            group: GROUP_SYSTEM,
            request: RequestId(1),
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        };
        self::command(&mutation.to_wire());
    }
}

fn of(group: GroupId, mutation: &Mutation) -> Mutation {
    Mutation { group, ..mutation.clone() }
}

fn impossible(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(refusal) if refusal.text.contains("impossible"))
}

struct Replica {
    machine: Machine<MemoryStore>,
    group: GroupId,
    index: u64,
}

impl Replica {
    fn new(group: GroupId, rules: u32) -> Self {
        let machine = Machine::open(MemoryStore::new(), group).expect("an empty store opens");
        let mut replica = Replica { machine, group, index: 0 };
        match group {
            GROUP_SYSTEM => drop(replica.run(Command::Cluster(ClusterCommand::Found(Box::new(founding()))))),
            _ => drop(replica.run(Command::Cluster(ClusterCommand::RaiseRules(rules)))),
        }
        replica
    }

    fn entry(&mut self, now: HybridTime, mutations: &[Mutation]) -> Vec<Outcome> {
        self.index += 1;
        let at = LogPosition { term: 1, leader: NodeId(1), index: self.index };
        self.machine.apply(at, now, mutations).expect("no entry stops a replica")
    }

    fn apply(&mut self, mutation: &Mutation) -> Outcome {
        let outcomes = self.entry(HybridTime(self.index << 16), std::slice::from_ref(mutation));
        outcomes.into_iter().next().expect("an outcome for each mutation")
    }

    fn run(&mut self, command: Command) -> Outcome {
        let request = RequestId(u128::from(self.index) << 64);
        self.apply(&Mutation {
            group: self.group,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        })
    }

    /// Asks what walks over all rows.
    fn ask(&self) {
        let due = || DueQuery {
            before: HybridTime(u64::MAX),
            after: None,
            limit: LIST_ENTRIES_MAX,
            age_ms: None,
            lane: None,
        };
        let queries = match self.group {
            GROUP_SYSTEM => {
                let jobs = Query::Jobs(JobsQuery::new(true));
                vec![Query::Map(None), Query::Voters, Query::AccessKeys, jobs]
            }
            _ => vec![
                Query::ShardStat,
                Query::DueDeletes(due()),
                Query::FillIns(due()),
                Query::Exposed(due()),
                Query::Stripes(StripesQuery { after: None, from: StripeId(0), to: None, groups: Vec::new() }),
            ],
        };
        for query in queries {
            let reply = self.machine.query(&query);
            if let Ok(Reply::Map(map)) = &reply {
                // A plan over any disks that got into the map is made or refused.
                let _ = placement::plan(map, Code::new(1, 0));
            }
        }
    }
}

fn founding() -> Founding {
    let voters = vec![NodeId(1)];
    let start = ShardStart { bucket: BucketId(0), key: String::new() };
    let map = ClusterMap {
        cluster: ClusterId(1),
        epoch: Epoch(1),
        nodes: vec![node(NodeId(1))],
        shards: vec![ShardRecord {
            group: SHARD,
            start,
            voters: voters.clone(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        }],
        code: Code::new(1, 0),
        fragment_bytes_max: 1 << 20,
        voters,
        feature_level: plinth_protocol::cluster::map::FEATURE_LEVEL,
        ..ClusterMap::empty()
    };
    Founding::new(map, Vec::new())
}

fn node(node: NodeId) -> NodeRecord {
    NodeRecord {
        node,
        name: node.to_string(),
        roles: vec![Role::Storage],
        address: String::new(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: node.to_string(),
        version: None,
        public_key: None,
    }
}

fn disk(disk: DiskId) -> DiskRecord {
    DiskRecord {
        disk,
        node: NodeId(1),
        incarnation: Incarnation(1),
        state: State::Up,
        name: String::new(),
        size_bytes: 1 << 40,
        used_bytes: None,
        quarantined: None,
        write_stop_bytes: None,
        leaving: false,
        marks: vec![],
        class: None,
        pool: Default::default(),
    }
}

fn no_headers() -> StoredHeaders {
    StoredHeaders { standard: Vec::new(), user: Vec::new() }
}

fn create(bucket: BucketId, key: &str, upload: UploadId) -> Vec<Command> {
    let create = CreateUpload {
        bucket,
        key: key.into(),
        upload,
        headers: no_headers(),
        algorithm: None,
        kind: None,
        acl: None,
        initiator: None,
        lock: None,
        tags: Vec::new(),
        envelope: None,
        replica: None,
        class: Default::default(),
    };
    vec![Command::Bucket(BucketCommand::OpenBucket(bucket)), Command::Object(ObjectCommand::CreateUpload(create))]
}

/// What must stand for the command to reach its own checks.
fn before(command: &Command) -> Vec<Command> {
    match command {
        Command::Object(ObjectCommand::PutObject(PutObject { bucket, .. }))
        | Command::Object(ObjectCommand::DeleteObject(DeleteObject { bucket, .. }))
        | Command::Object(ObjectCommand::CreateUpload(CreateUpload { bucket, .. })) => {
            vec![Command::Bucket(BucketCommand::OpenBucket(*bucket))]
        }
        Command::Object(ObjectCommand::PutPart(put)) => create(put.bucket, &put.key, put.upload),
        Command::Object(ObjectCommand::CompleteUpload(complete)) => {
            create(complete.bucket, &complete.key, complete.upload)
        }
        Command::Object(ObjectCommand::AbortUpload(abort)) => create(abort.bucket, &abort.key, abort.upload),
        Command::Job(JobCommand::LeaseJob(_) | JobCommand::ReportJob(_) | JobCommand::ControlJob(_)) => {
            let (by, reason) = (String::new(), String::new());
            let create = CreateJob { kind: JobKind::Census, by, reason, idle_ms: None, cursor: None };
            let take = LeaseJob { job: JobId(JOB_ID_FIRST), node: NodeId(1), lease_ms: 1, part: None };
            vec![Command::Job(JobCommand::CreateJob(create)), Command::Job(JobCommand::LeaseJob(take))]
        }
        Command::Cluster(ClusterCommand::SetDiskState(set)) => {
            vec![Command::Cluster(ClusterCommand::RegisterDisk(disk(set.disk)))]
        }
        Command::Cluster(ClusterCommand::ChangePlacement(change)) => {
            let disks = change.add.iter().flat_map(|pg| &pg.disks);
            disks.take(32).map(|id| Command::Cluster(ClusterCommand::RegisterDisk(disk(*id)))).collect()
        }
        _ => Vec::new(),
    }
}

/// What uses the sizes and counters that the command may have left.
fn behind(command: &Command) -> Vec<Command> {
    let over = |bucket: BucketId, key: &str| {
        let etag = Etag { md5: [0; 16], parts: None };
        let body =
            ObjectBody { headers: no_headers(), body: Body::Inline(Bytes::new()), compression: None, envelope: None };
        let put = PutObject {
            bucket,
            key: key.into(),
            size_bytes: 0,
            etag,
            checksum: None,
            body,
            expectation: None,
            acl: None,
            lock: None,
            tags: Vec::new(),
            version: None,
            via: None,
            replica: None,
            class: Default::default(),
        };
        let delete =
            DeleteObject { bucket, key: key.into(), expectation: None, bypass: false, version: None, replica: None };
        vec![
            Command::Object(ObjectCommand::PutObject(put)),
            Command::Object(ObjectCommand::DeleteObject(delete)),
            Command::Bucket(BucketCommand::CloseBucket(bucket)),
        ]
    };
    let complete = |put: &PutPart| {
        let etag = Etag { md5: put.part.md5, parts: None }.to_string();
        let checksum = put.part.checksum.as_ref().map(|checksum| checksum.value.clone());
        Command::Object(ObjectCommand::CompleteUpload(CompleteUpload {
            bucket: put.bucket,
            key: put.key.clone(),
            upload: put.upload,
            parts: vec![CompletePart { number: put.number, etag, checksum }],
            expectation: None,
            size_bytes: None,
            checksum: None,
        }))
    };
    match command {
        Command::Object(ObjectCommand::PutObject(put)) => over(put.bucket, &put.key),
        Command::Object(ObjectCommand::DeleteObject(delete)) => over(delete.bucket, &delete.key),
        Command::Object(ObjectCommand::PutPart(put)) => [vec![complete(put)], over(put.bucket, &put.key)].concat(),
        Command::Object(ObjectCommand::CompleteUpload(complete)) => over(complete.bucket, &complete.key),
        Command::Object(ObjectCommand::CreateUpload(create)) => over(create.bucket, &create.key),
        Command::Cluster(ClusterCommand::Found(_))
        | Command::Cluster(ClusterCommand::RegisterNode(_))
        | Command::Cluster(ClusterCommand::RegisterDisk(_)) => {
            let register =
                RegisterNode { node: NodeRecord { name: "new".into(), ..node(NodeId(0)) }, public_key: None };
            vec![
                Command::Cluster(ClusterCommand::RegisterNode(register)),
                Command::Cluster(ClusterCommand::RegisterWriter(NodeId(1))),
            ]
        }
        _ => Vec::new(),
    }
}
