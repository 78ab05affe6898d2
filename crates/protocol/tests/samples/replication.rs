//! Samples for the golden files: replication.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::bucket::lifecycle::FilterForm;
use plinth_protocol::bucket::{BucketChange, BucketRules};
use plinth_protocol::events::{QueueError, QueueLease};
use plinth_protocol::meta::*;
use plinth_protocol::object::lock::ObjectLock;
use plinth_protocol::object::{Body, Etag, ObjectBody, ObjectRow, StoredHeaders, UploadRow};
use plinth_protocol::replication::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, NodeId, RequestId, UploadId, VersionId};

const CHANGED: ChangeTimes = ChangeTimes { tags: Some(TIME), retention: Some(TIME), legal_hold: Some(TIME) };

fn destination() -> Destination {
    Destination { target: "south".into(), bucket: "copy".into() }
}

pub fn samples(samples: &mut Samples) {
    let tags = vec![("k".to_owned(), "v".to_owned())];
    let not = Exclusion { is_list: true, prefixes: vec!["a/tmp".into()], tags: tags.clone() };
    let filter = ReplicationFilter { form: FilterForm::And, prefix: Some("a/".into()), tags, not: Some(not.clone()) };
    let rule = ReplicationRule {
        id: "all".into(),
        enabled: true,
        priority: Some(1),
        filter: filter.clone(),
        destination: destination(),
        arn: "arn:aws:s3:::copy".into(),
        markers: Some(false),
        existing: Some(true),
        replica_changes: Some(true),
        kms_objects: Some(true),
        kms_key: Some("key".into()),
        names_class: true,
    };
    let all = Replication {
        bucket: "logs".into(),
        account: "sales".into(),
        role: "r".into(),
        rules: vec![rule.clone()],
        is_checked: false,
    };
    let resync =
        Resync { revision: 3, existing: true, since: Some(TIME), all: true, all_for_site: false, own_only: false };
    let standing = Standing { generation: 9, is_standby: true, heir: Some("north".into()), since: Some(TIME) };
    samples.record([not]);
    samples.record([filter]);
    samples.record([destination()]);
    samples.record([rule]);
    samples.record([all.clone()]);
    samples.record([resync]);
    samples.record([standing.clone()]);
    let rules = BucketRules {
        replication: Some(Box::new(all.clone())),
        standing: Some(Box::new(standing.clone())),
        resync: Some(resync),
        ..BucketRules::default()
    };
    samples.grown("with replication", rules);
    samples.choice([ReplicationChange::Configure(all.clone()), ReplicationChange::Remove]);
    samples.choice([ReplicationChange::Resync(resync), ReplicationChange::Resynced(3)]);
    samples.choice([ReplicationChange::Stand((Standing::default(), standing))]);
    samples.choice([BucketChange::Replication(ReplicationChange::Remove)]);
    let (bucket, after) = (Some(("logs".into(), 3)), Some(("k".into(), TIME)));
    samples.record([ResyncCursor { bucket, after, done: 1, total: 2, queued: 1 }]);
    replicas(samples);
    queues(samples, &all);
    samples.grown("checked", Replication { is_checked: true, ..all });
    let senders = Senders { principals: vec!["arn:aws:iam::000000000000:user/north".into()] };
    samples.record([senders.clone()]);
    samples.choice([ReplicationChange::Accept(senders.clone())]);
    samples.grown("with senders", BucketRules { senders: Some(Box::new(senders)), ..BucketRules::default() });
}

fn replicas(samples: &mut Samples) {
    let origin = Origin { time: TIME, location: "north".into() };
    let (version, here) = (VersionId(5), "south".into());
    let replica = Replica {
        version,
        origin: origin.clone(),
        generation: 9,
        changed: CHANGED,
        here,
        bypass: true,
        announces: false,
        is_from_outside: false,
        offset_ms: None,
    };
    let state = ReplicaState {
        replica: replica.clone(),
        tags: vec![("k".into(), "v".into())],
        lock: ObjectLock::default(),
        lost_entry: None,
    };
    let lost_entry = Some(plinth_protocol::packs::PackEntry { pack: "0".repeat(32), entry: 1 });
    samples.grown("with a lost entry", ReplicaState { lost_entry, ..state.clone() });
    let copy = RemoteCopy { destination: destination(), lane: Lane::Done, since: TIME, stored: Some("id".into()) };
    let replicated = Replicated { origin: Some(origin.clone()), changed: CHANGED, copies: vec![copy.clone()] };
    let in_header = Replica { here: String::new(), bypass: false, ..replica.clone() };
    samples.checked("x-plinth-replica", replica.to_string().into(), move |bytes| {
        Replica::parse(&String::from_utf8_lossy(bytes)).as_ref() == Some(&in_header)
    });
    let peer = Peer { location: "south".into(), generation: 9, heir: Some("north".into()) };
    samples.checked("x-plinth-location", peer.to_string().into(), move |bytes| {
        Peer::parse(&String::from_utf8_lossy(bytes)).as_ref() == Some(&peer)
    });
    samples.numbered(&Lane::ALL[..6]);
    samples.numbered(&Lane::ALL[6..8]);
    samples.record([origin]);
    samples.record([CHANGED]);
    samples.record([replica.clone()]);
    samples.grown("announced", Replica { announces: true, ..replica.clone() });
    samples.record([state.clone()]);
    samples.record([copy]);
    samples.record([replicated.clone()]);
    samples.choice([ObjectChange::Replica(Box::new(state))]);
    let row = ObjectRow::new(0, Etag { md5: [7; 16], parts: None }, TIME, RequestId(6));
    samples.grown("replicated", ObjectRow { replicated: Some(Box::new(replicated)), ..row.clone() });
    writes(samples, Some(Box::new(replica)), row.etag);
}

/// Each record is read from the fields that it can't do without.
fn writes(samples: &mut Samples, replica: Option<Box<Replica>>, etag: Etag) {
    fn bare<T: Wire>(fields: &[(u64, Vec<u8>)]) -> T {
        let mut bytes = Vec::new();
        for (tag, value) in fields {
            bytes.extend([*tag as u8 * 2, value.len() as u8].iter().chain(value));
        }
        T::decode(&bytes).unwrap()
    }
    let headers = StoredHeaders { standard: Vec::new(), user: Vec::new() };
    let body = ObjectBody::new(headers, Body::Inline(Bytes::new()).into());
    let (bucket, key) = ((1, BucketId(1).to_wire()), (2, b"k".to_vec()));
    let put = bare(&[bucket.clone(), key.clone(), (3, vec![0]), (4, etag.to_wire()), (6, body.to_wire())]);
    samples.grown("of a replica", PutObject { replica: replica.clone(), ..put });
    samples.grown("of a replica", DeleteObject { replica: replica.clone(), ..bare(&[bucket.clone(), key.clone()]) });
    let create = bare(&[bucket, key, (3, UploadId(5).to_wire()), (4, Vec::new())]);
    samples.grown("of a replica", CreateUpload { replica: replica.clone(), ..create });
    let upload = bare(&[(1, TIME.to_wire()), (2, Vec::new()), (5, RequestId(6).to_wire())]);
    samples.grown("of a replica", UploadRow { replica, ..upload });
}

fn queues(samples: &mut Samples, of: &Replication) {
    let (name, version) = (CopyQueueName { bucket: BucketId(1), destination: destination() }, VersionId(5));
    let count = LaneCount { versions: 2, bytes: 9, since: Some(TIME) };
    let queue = CopyQueue {
        new: count,
        lease: Some(QueueLease { node: NodeId(4), fence: 77, until: TIME }),
        error: Some(QueueError { reason: "503".into(), tries: 2, retry_at: TIME }),
        is_abandoned: true,
        ..CopyQueue::new(name.clone(), of)
    };
    let (key, reason) = ("k".into(), Some("403".into()));
    let entry = CopyEntry { key, version, size_bytes: 9, generation: 9, tries: 1, reason, from: None, queued: None };
    let result = CopyResult { key: "k".into(), version, changed: CHANGED, end: CopyEnd::Stored(String::new()) };
    let report = CopyReport { fence: 77, results: vec![result.clone()], error: Some("503".into()) };
    let change = ChangeCopies { queue: name.clone(), change: CopyChange::Clear };
    let add = QueueCopies { bucket: BucketId(1), revision: 3, versions: vec![("k".into(), version)] };
    let (all, queues) = (CopyQueuesQuery { after: Some(name.clone()) }, vec![queue.clone()]);
    let queues = CopyQueuesPage { queues, more: true };
    let lane = CopiesQuery { queue: name.clone(), lane: Lane::New, after: Some(Bytes::from_static(b"a")) };
    let page = CopiesPage { entries: vec![entry.clone()], last: lane.after.clone() };
    samples.record([name]);
    samples.record([count]);
    samples.record([queue.clone()]);
    samples.grown("with deferred versions", CopyQueue { deferred: Some(count), ..queue.clone() });
    samples.record([entry.clone()]);
    samples.grown("deferred", CopyEntry { from: Some(Lane::New), ..entry.clone() });
    held_lanes(samples, &queue, entry);
    samples.record([result]);
    samples.record([report.clone()]);
    samples.record([change.clone()]);
    samples.record([add.clone()]);
    samples.record([all.clone()]);
    samples.record([queues.clone()]);
    samples.record([lane.clone()]);
    samples.record([page.clone()]);
    samples.choice([CopyEnd::Stored("id".into()), CopyEnd::Refused("403".into()), CopyEnd::Error("500".into())]);
    samples.choice([CopyEnd::Later("503".into()), CopyEnd::Behind]);
    samples.choice([CopyChange::Lease(NodeId(4)), CopyChange::Report(report), CopyChange::Retry(TIME)]);
    samples.choice([CopyChange::GiveUp(TIME), CopyChange::Clear]);
    samples.families([JobCommand::ChangeCopies(change), JobCommand::QueueCopies(add)].map(Command::Job));
    samples.choice([Outcome::CopyQueue(Box::new(queue))]);
    samples.choice([Query::CopyQueues(all), Query::Copies(lane)]);
    samples.choice([Reply::CopyQueues(queues), Reply::Copies(page)]);
}

fn held_lanes(samples: &mut Samples, queue: &CopyQueue, entry: CopyEntry) {
    let holds = Holds {
        commits: queue.new,
        trailing: queue.new,
        latest: Some(TIME),
        requeued: Some(TIME),
        commits_since: Some(TIME),
        has_commits: true,
        is_resyncing: true,
    };
    samples.record([holds]);
    samples.grown("with held lanes", CopyQueue { holds: Some(holds), ..queue.clone() });
    samples.grown("held", CopyEntry { queued: Some(TIME), ..entry });
}
