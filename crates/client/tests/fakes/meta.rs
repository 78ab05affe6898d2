//! Fake metadata: one state machine for all groups, which decides at once and knows only the client's requests.

use super::reply_bytes;
use bytes::Bytes;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, BucketRow, BucketState, ObjectBody, ObjectRow, PartRow, PartSpan};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{
    BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId, HybridTime, Method, NodeId, RequestId, UploadId, WriterId,
};
use plinth_transport::{Request, Response};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

#[derive(Default)]
pub struct State {
    pub map: Option<ClusterMap>,
    pub writers: u64,
    pub fence: u64,
    pub buckets: BTreeMap<String, BucketRow>,
    pub open: BTreeSet<(GroupId, BucketId)>,
    pub attempts: BTreeMap<(GroupId, BucketId), u64>,
    pub objects: BTreeMap<(BucketId, String), (ObjectRow, ObjectBody)>,
    pub parts: BTreeMap<(UploadId, u16), PartRow>,
    pub fill_ins: BTreeMap<u64, (GroupId, Owner, StripeRef)>,
    pub deletes: BTreeMap<u64, (GroupId, HybridTime, Vec<StripeRef>)>,
    /// Those of them whose stripe was condemned.
    pub condemned: BTreeSet<u64>,
    pub outcomes: HashMap<RequestId, Outcome>,
    pub applied: Vec<(GroupId, Command)>,
    pub jobs: Vec<JobRow>,
    next: u64,
}

pub struct FakeMeta {
    pub state: Mutex<State>,
    pub leader: AtomicU64,
    /// Wall time of the leader in milliseconds.
    pub wall: AtomicU64,
    /// This many mutations are applied, but their answers lost.
    pub lose_answers: AtomicUsize,
    /// What every call is answered with once an answer has been lost.
    pub after_loss: Mutex<Option<FailureKind>>,
    has_lost: AtomicBool,
    /// Nobody gets a writer id: group 0 is away.
    pub no_writers: AtomicBool,
    /// Nobody is told of jobs.
    pub no_jobs: AtomicBool,
    pub calls: AtomicUsize,
    /// Calls are answered one after the other, each after this long, where it is set.
    pub narrow: tokio::sync::Mutex<Duration>,
}

impl FakeMeta {
    pub fn new(map: ClusterMap) -> Self {
        let state = State { map: Some(map), ..State::default() };
        FakeMeta {
            state: Mutex::new(state),
            leader: AtomicU64::new(2),
            wall: AtomicU64::new(1_700_000_000_000),
            lose_answers: AtomicUsize::new(0),
            after_loss: Mutex::new(None),
            has_lost: AtomicBool::new(false),
            no_writers: AtomicBool::new(false),
            no_jobs: AtomicBool::new(false),
            calls: AtomicUsize::new(0),
            narrow: tokio::sync::Mutex::default(),
        }
    }

    pub fn serve(&self, node: NodeId, request: Request) -> Result<Response, Failure> {
        assert_eq!(request.method, Method::Meta);
        self.calls.fetch_add(1, Ordering::Relaxed);
        let leader = NodeId(self.leader.load(Ordering::Relaxed));
        if node != leader {
            let failure = Failure::new(FailureKind::NotLeader, "not I");
            return Err(Failure { leader: Some(leader), leader_address: Some("there".into()), ..failure });
        }
        if let Some(kind) = *self.after_loss.lock().unwrap()
            && self.has_lost.load(Ordering::Relaxed)
        {
            return Err(Failure::new(kind, "after the loss"));
        }
        let mut state = self.state.lock().unwrap();
        let now = HybridTime::from_millis(self.wall.load(Ordering::Relaxed));
        let timed =
            |reply: Reply| reply_bytes(&Reply::Timed(TimedReply { time: now, reply: reply.to_bytes(), no_room: None }));
        match MetaRequest::decode(&request.header)? {
            MetaRequest::Mutate(Mutation { command: Command::Cluster(ClusterCommand::RegisterWriter(_)), .. })
                if self.no_writers.load(Ordering::Relaxed) =>
            {
                Err(Failure::new(FailureKind::Unavailable, "group 0 is away"))
            }
            MetaRequest::Query(GroupQuery { query: Query::Jobs(_), .. }) if self.no_jobs.load(Ordering::Relaxed) => {
                Err(Failure::new(FailureKind::Unavailable, "group 0 is away"))
            }
            MetaRequest::Query(query) => Ok(timed(state.query(now, query.group, query.query))),
            MetaRequest::Mutate(mutation) => {
                let known = state.outcomes.get(&mutation.request).cloned();
                let outcome = known.unwrap_or_else(|| state.apply(now, &mutation));
                state.outcomes.insert(mutation.request, outcome.clone());
                let lost =
                    self.lose_answers.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
                if lost.is_ok() {
                    self.has_lost.store(true, Ordering::Relaxed);
                    return Err(Failure::new(FailureKind::Unknown, "the answer was lost"));
                }
                Ok(timed(Reply::Outcome(outcome)))
            }
        }
    }
}

fn refuse(kind: RefusalKind) -> Outcome {
    Outcome::Refused(Refusal { kind, text: format!("{kind:?}") })
}

fn row_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn row_number(key: &Bytes) -> u64 {
    u64::from_be_bytes(key[..].try_into().unwrap())
}

impl State {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Publishes an object made of the parts of an upload.
    pub fn complete(&mut self, bucket: BucketId, key: &str, upload: UploadId, numbers: &[u16]) -> ObjectView {
        let mut spans = Vec::new();
        for number in numbers {
            let size_bytes = self.parts[&(upload, *number)].size_bytes;
            spans.push(PartSpan { number: *number, size_bytes, checksum: None, md5: None });
        }
        let size = spans.iter().map(|span| span.size_bytes).sum();
        let mut row = object_row(size);
        row.upload = Some(upload);
        let body =
            ObjectBody { headers: super::no_headers(), body: Body::Parts(spans), compression: None, envelope: None };
        self.objects.insert((bucket, key.into()), (row.clone(), body.clone()));
        ObjectView { row, body: Some(body) }
    }

    pub fn apply(&mut self, at: HybridTime, mutation: &Mutation) -> Outcome {
        let group = mutation.group;
        self.applied.push((group, mutation.command.clone()));
        if mutation.writer.is_some_and(|writer| writer.0 < self.fence) {
            return refuse(RefusalKind::WriterFenced);
        }
        match mutation.command.clone() {
            Command::Cluster(ClusterCommand::HintDisk(_) | ClusterCommand::MarkDisk(_)) => Outcome::Changed(0),
            Command::Cluster(ClusterCommand::RegisterWriter(_)) => {
                self.writers += 1;
                Outcome::Writer(WriterId(self.writers))
            }
            Command::Object(ObjectCommand::PutObject(put)) => {
                if let Some((_, old)) = self.objects.remove(&(put.bucket, put.key.clone())) {
                    self.defer_delete(group, at, &old.body);
                }
                self.owe(group, &put);
                let row = object_row(put.size_bytes);
                self.objects.insert((put.bucket, put.key), (row.clone(), put.body));
                Outcome::Object(row)
            }
            Command::Object(ObjectCommand::DeleteObject(delete)) => {
                let old = self.objects.remove(&(delete.bucket, delete.key));
                if let Some((_, old)) = &old {
                    self.defer_delete(group, at, &old.body);
                }
                Outcome::Deleted(old.is_some())
            }
            Command::Object(ObjectCommand::PutPart(put)) => {
                self.parts.insert((put.upload, put.number), put.part.clone());
                Outcome::Part(put.part)
            }
            Command::Job(JobCommand::OweDamaged(_) | JobCommand::RecordDamage(_)) => Outcome::Changed(0),
            Command::Job(JobCommand::FillIn(filled)) => {
                let bodies = self.objects.values_mut().filter_map(|(_, body)| match &mut body.body {
                    Body::Stripes(stripes) => Some(stripes.iter_mut()),
                    _ => None,
                });
                let owing = self.fill_ins.values_mut().map(|row| &mut row.2);
                for stripe in bodies.flatten().chain(owing).filter(|stripe| stripe.stripe == filled.stripe) {
                    let left = |bits: Option<u32>| bits.map(|bits| bits & !filled.fragments).filter(|&bits| bits != 0);
                    (stripe.missing, stripe.away) = (left(stripe.missing), left(stripe.away));
                }
                self.fill_ins.retain(|_, row| row.2.has_work());
                Outcome::Done
            }
            // The fake has no safe point: the simulator's tests have real shards for that.
            Command::Job(JobCommand::ParkDeletes(_) | JobCommand::ReleaseRead(_)) => Outcome::Changed(0),
            Command::Job(JobCommand::HoldRead(_)) => Outcome::Held(RETENTION_MS),
            Command::Job(JobCommand::FinishDeletes(finish)) => {
                finish.rows.iter().for_each(|row| drop(self.deletes.remove(&row_number(row))));
                self.condemned.retain(|number| self.deletes.contains_key(number));
                Outcome::Done
            }
            Command::Job(JobCommand::Condemn(condemn)) => Outcome::Changed(self.condemn(group, at, condemn)),
            Command::Job(JobCommand::Restore(restore)) => {
                let before = self.deletes.len();
                let is_meant = |stripes: &[StripeRef]| restore.stripes.contains(&stripes[0].stripe);
                self.deletes.retain(|number, (_, _, stripes)| !self.condemned.contains(number) || !is_meant(stripes));
                self.condemned.retain(|number| self.deletes.contains_key(number));
                Outcome::Changed((before - self.deletes.len()) as u64)
            }
            command => self.apply_bucket(group, command),
        }
    }

    /// Condemns what no object of this key and no part refers to, for 14 days.
    fn condemn(&mut self, group: GroupId, at: HybridTime, condemn: Condemn) -> u64 {
        let mut condemned = 0;
        for Orphan { owner, stripe } in condemn.orphans {
            let group_of_key = self.map.as_ref().unwrap().shard(owner.bucket, &owner.key).unwrap().group;
            assert_eq!(group, group_of_key, "the census asks the shard of the key");
            let object = self.objects.get(&(owner.bucket, owner.key)).map(|(_, body)| &body.body);
            let parts = self.parts.values().map(|part| &part.body);
            let mut referred = object.into_iter().chain(parts).flat_map(super::stripes);
            let is_referred = referred.any(|known| known.stripe == stripe.stripe);
            let is_known = self.condemned.iter().any(|number| self.deletes[number].2[0].stripe == stripe.stripe);
            if stripe.stripe.writer().0 < self.fence && !is_referred && !is_known {
                let number = self.number();
                self.deletes.insert(number, (group, at.after(14 * 24 * 3_600_000), vec![stripe]));
                self.condemned.insert(number);
                condemned += 1;
            }
        }
        condemned
    }

    fn apply_bucket(&mut self, group: GroupId, command: Command) -> Outcome {
        if let Command::Bucket(BucketCommand::OpenBucket(id)) = command {
            self.open.insert((group, id));
            return Outcome::Done;
        }
        let number = self.number();
        let change = |buckets: &mut BTreeMap<String, BucketRow>, id: BucketId, attempt: Option<u64>| {
            let Some(row) = buckets.values().find(|row| row.bucket == id) else {
                return Err(RefusalKind::NoSuchBucket);
            };
            match attempt.is_some_and(|attempt| attempt != row.attempt.unwrap_or(0)) {
                true => Err(RefusalKind::StaleAttempt),
                false => Ok(row.name.clone()),
            }
        };
        let (id, attempt) = match &command {
            Command::Bucket(BucketCommand::OpenAttempt(change))
            | Command::Bucket(BucketCommand::CloseAttempt(change))
            | Command::Bucket(BucketCommand::ActivateAttempt(change))
            | Command::Bucket(BucketCommand::ReopenBucket(change))
            | Command::Bucket(BucketCommand::RemoveAttempt(change)) => (change.bucket, Some(change.attempt)),
            Command::Bucket(BucketCommand::BeginDeleteAttempt(id)) => (*id, None),
            Command::Bucket(BucketCommand::CreateBucket(create)) => (create.bucket, None),
            other => panic!("the client does not send {other:?}"),
        };
        if matches!(
            command,
            Command::Bucket(BucketCommand::OpenAttempt(_)) | Command::Bucket(BucketCommand::CloseAttempt(_))
        ) {
            let seen = self.attempts.entry((group, id)).or_default();
            if attempt.unwrap() < *seen {
                return refuse(RefusalKind::StaleAttempt);
            }
            *seen = attempt.unwrap();
        } else if !matches!(command, Command::Bucket(BucketCommand::CreateBucket(_))) {
            let name = match change(&mut self.buckets, id, attempt) {
                Ok(name) => name,
                Err(kind) => return refuse(kind),
            };
            let row = self.buckets.get_mut(&name).unwrap();
            match command {
                Command::Bucket(BucketCommand::ActivateAttempt(_)) => {
                    (row.state, row.reopening) = (BucketState::Active, false)
                }
                Command::Bucket(BucketCommand::BeginDeleteAttempt(_))
                    if row.state == BucketState::Active || row.attempt.is_none() =>
                {
                    (row.state, row.attempt) = (BucketState::Closing, Some(number));
                }
                Command::Bucket(BucketCommand::ReopenBucket(_)) => (row.reopening, row.attempt) = (true, Some(number)),
                Command::Bucket(BucketCommand::RemoveAttempt(_)) if row.state == BucketState::Closing => {
                    self.buckets.remove(&name);
                    return Outcome::Done;
                }
                _ => {}
            }
            return Outcome::Bucket(row.clone());
        }
        match command {
            Command::Bucket(BucketCommand::CreateBucket(create)) => {
                if let Some(row) = self.buckets.get(&create.name) {
                    let mine = row.owner == create.owner;
                    return refuse(if mine { RefusalKind::BucketOwnedByYou } else { RefusalKind::BucketExists });
                }
                let row = BucketRow {
                    bucket: create.bucket,
                    name: create.name.clone(),
                    created: HybridTime(0),
                    state: BucketState::Opening,
                    owner: create.owner,
                    location: create.location,
                    attempt: create.numbered.then_some(number),
                    reopening: false,
                    documents: Vec::new(),
                    rules: None,
                    unsettled: false,
                };
                self.buckets.insert(create.name, row.clone());
                Outcome::Bucket(row)
            }
            Command::Bucket(BucketCommand::OpenAttempt(_)) => {
                self.open.insert((group, id));
                Outcome::Done
            }
            Command::Bucket(BucketCommand::CloseAttempt(_)) => {
                let shard = |key: &str| self.map.as_ref().unwrap().shard(id, key).unwrap().group;
                if self.objects.keys().any(|(bucket, key)| *bucket == id && shard(key) == group) {
                    return refuse(RefusalKind::BucketNotEmpty);
                }
                self.open.remove(&(group, id));
                Outcome::Done
            }
            other => panic!("the client does not send {other:?}"),
        }
    }

    fn owe(&mut self, group: GroupId, put: &PutObject) {
        let Body::Stripes(stripes) = &put.body.body else { return };
        for (ordinal, stripe) in stripes.iter().enumerate().filter(|(_, stripe)| stripe.missing.is_some()) {
            let mut owner = super::owner(&put.key);
            owner.ordinal = ordinal as u32;
            let number = self.number();
            self.fill_ins.insert(number, (group, owner, stripe.clone()));
        }
    }

    fn defer_delete(&mut self, group: GroupId, at: HybridTime, body: &Body) {
        if let Body::Stripes(stripes) = body {
            let number = self.number();
            self.deletes.insert(number, (group, at, stripes.clone()));
        }
    }

    pub fn query(&self, now: HybridTime, group: GroupId, query: Query) -> Reply {
        let map = self.map.as_ref().unwrap();
        match query {
            Query::Map(known) if known == Some(map.epoch) => Reply::MapUnchanged,
            Query::Map(_) | Query::MapChanges(_) => Reply::Map(map.clone()),
            Query::Bucket(name) => match self.buckets.get(&name) {
                Some(row) => Reply::Bucket(row.clone()),
                None => Reply::Absent(RefusalKind::NoSuchBucket),
            },
            Query::Buckets(_) => {
                Reply::Buckets(BucketsPage { buckets: self.buckets.values().cloned().collect(), more: false })
            }
            Query::Object(object) => match self.objects.get(&(object.bucket, object.key)) {
                Some((row, body)) => Reply::Object(ObjectView { row: row.clone(), body: Some(body.clone()) }),
                None => Reply::Absent(RefusalKind::NoSuchKey),
            },
            Query::Body(owner) => match self.objects.get(&(owner.bucket, owner.key)) {
                Some((_, body)) => Reply::Body(body.body.clone()),
                None => Reply::Absent(RefusalKind::NoSuchKey),
            },
            Query::Parts(parts) => {
                let rows = self.parts.range((parts.upload, parts.from)..=(parts.upload, u16::MAX));
                let page = rows.take(parts.limit as usize).map(|((_, number), row)| (*number, row.clone()));
                Reply::Parts(PartsPage { parts: page.collect(), more: false })
            }
            Query::List(list) => Reply::List(self.list(group, &list)),
            Query::FillIns(due) => {
                let from = due.after.map_or(0, |after| row_number(&after) + 1);
                let mut rows = self.fill_ins.range(from..).filter(|(_, row)| row.0 == group);
                let page = rows.by_ref().take(due.limit as usize).map(|(number, (_, owner, stripe))| FillInRow {
                    row: row_key(*number),
                    owner: owner.clone(),
                    stripe: stripe.clone(),
                });
                Reply::FillIns(FillInPage { rows: page.collect(), more: rows.next().is_some() })
            }
            Query::Repairs(query) => {
                let mut page = plinth_protocol::repair::RepairsPage::EMPTY;
                for (_, owner, stripe) in self.fill_ins.values().filter(|row| row.0 == group) {
                    page.offer(&query, owner.clone(), stripe.clone(), 0);
                }
                Reply::Repairs(page)
            }
            Query::DueDeletes(due) => {
                let from = due.after.map_or(0, |after| row_number(&after) + 1);
                let before = now.before(due.age_ms.unwrap());
                let old = |row: &(GroupId, HybridTime, Vec<StripeRef>)| row.0 == group && row.1 <= before;
                let mut rows = self.deletes.range(from..).filter(|(_, row)| old(row));
                let page = rows.by_ref().take(due.limit as usize).map(|(number, (_, at, stripes))| DueDelete {
                    row: row_key(*number),
                    at: *at,
                    stripes: stripes.clone(),
                    copies: None,
                    condemned: None,
                });
                Reply::DueDeletes(DuePage { rows: page.collect(), more: rows.next().is_some() })
            }
            Query::KeptParts(_) => Reply::Absent(RefusalKind::NoSuchUpload),
            Query::Garbage => Reply::Garbage(NO_GARBAGE),
            Query::ShardStat => Reply::ShardStat(self.stat()),
            Query::Jobs(_) => Reply::Jobs(JobList { jobs: self.jobs.clone() }),
            Query::Stripes(stripes) => Reply::Stripes(self.stripes(group, &stripes)),
            Query::DamagedStripes(_) => Reply::Stripes(StripesPage { rows: vec![], next: None }),
            other => panic!("the client does not ask {other:?} of {group} ({GROUP_SYSTEM})"),
        }
    }

    fn stat(&self) -> ShardStat {
        ShardStat {
            damaged: None,
            damaged_lost: None,
            objects: self.objects.len() as u64,
            object_bytes: self.objects.values().map(|(row, _)| row.size_bytes).sum(),
            uploads: 0,
            deferred_deletes: self.deletes.len() as u64,
            fill_ins: self.fill_ins.len() as u64,
            fence: WriterId(self.fence),
            buckets: Vec::new(),
            discards: None,
            expiry_held_ms: None,
            exposed: None,
            lost: None,
            moves: None,
            away: None,
            unsettled: None,
            leftovers: None,
            recovered: None,
            condemned: Some(self.condemned.len() as u64).filter(|count| *count > 0),
        }
    }

    /// What refers to stripes, two rows a page. Parts are the first shard's, and of one key.
    fn stripes(&self, group: GroupId, query: &StripesQuery) -> StripesPage {
        let map = self.map.as_ref().unwrap();
        let mut rows = Vec::new();
        let condemned = |place: &[u8]| {
            let number = place.try_into().map(u64::from_be_bytes).ok().filter(|number| self.condemned.contains(number));
            number.map(|number| self.deletes[&number].1)
        };
        let mut add = |holder, place: Vec<u8>, bucket, key: &str, part: Option<(UploadId, u16)>, of: &[StripeRef]| {
            let condemned = condemned(&place).filter(|_| holder == StripeHolder::Deleted);
            let row = Bytes::from(place);
            let (upload, part) = part.unzip();
            let stripes = of.iter().filter(|stripe| stripe.stripe >= query.from);
            let stripes = stripes.filter(|stripe| query.to.is_none_or(|to| stripe.stripe < to)).cloned().collect();
            let row_of = StripesRow {
                holder,
                bucket,
                key: key.into(),
                upload,
                part,
                stripes,
                condemned,
                version: None,
                damage: vec![],
            };
            rows.push((StripesPlace { holder, row }, row_of));
        };
        for ((bucket, key), (_, body)) in &self.objects {
            if map.shard(*bucket, key).unwrap().group == group {
                let place = [&bucket.0.to_be_bytes()[..], key.as_bytes()].concat();
                add(StripeHolder::Object, place, *bucket, key, None, super::stripes(&body.body));
            }
        }
        for (&(upload, number), part) in self.parts.iter().filter(|_| group == GroupId(1)) {
            let place = [&upload.0.to_be_bytes()[..], &number.to_be_bytes()].concat();
            let stripes = super::stripes(&part.body);
            add(StripeHolder::Part, place, super::BUCKET, "parts", Some((upload, number)), stripes);
        }
        for (number, (_, _, stripes)) in self.deletes.iter().filter(|(_, row)| row.0 == group) {
            add(StripeHolder::Deleted, number.to_be_bytes().to_vec(), super::BUCKET, "", None, stripes);
        }
        let is_next = |place: &StripesPlace| {
            query.after.as_ref().is_none_or(|after| (place.holder, &place.row) > (after.holder, &after.row))
        };
        let mut rest = rows.into_iter().filter(|(place, _)| is_next(place));
        let page: Vec<_> = rest.by_ref().take(2).collect();
        let next = page.last().map(|(place, _)| place.clone()).filter(|_| rest.next().is_some());
        StripesPage { rows: page.into_iter().map(|(_, row)| row).filter(|row| !row.stripes.is_empty()).collect(), next }
    }

    fn list(&self, group: GroupId, list: &ListQuery) -> ListPage {
        let map = self.map.as_ref().unwrap();
        let mut page = ListPage { entries: Vec::new(), prefixes: Vec::new(), more: false };
        for ((bucket, key), (row, _)) in &self.objects {
            let mine = *bucket == list.bucket && map.shard(*bucket, key).unwrap().group == group;
            let after = list.after.as_deref();
            let shown =
                after.is_some_and(|after| key.as_str() <= after || (list.after_prefix && key.starts_with(after)));
            if !mine || shown || !key.starts_with(&list.prefix) {
                continue;
            }
            let rest = &key[list.prefix.len()..];
            let cut = list.delimiter.as_ref().and_then(|delimiter| rest.find(delimiter).map(|at| at + delimiter.len()));
            let prefix = cut.map(|cut| key[..list.prefix.len() + cut].to_string());
            if prefix.as_ref().is_some_and(|prefix| page.prefixes.last() == Some(prefix)) {
                continue;
            }
            if page.entries.len() + page.prefixes.len() == list.limit as usize {
                page.more = true;
                break;
            }
            match prefix {
                Some(prefix) => page.prefixes.push(prefix),
                None => page.entries.push((key.clone(), row.clone())),
            }
        }
        page
    }
}

pub fn object_row(size_bytes: u64) -> ObjectRow {
    ObjectRow {
        size_bytes,
        etag: plinth_protocol::object::Etag { md5: [0; 16], parts: None },
        modified: HybridTime(1),
        checksum: None,
        upload: None,
        request: RequestId(0),
        acl: None,
        home: None,
        lock: None,
        made: None,
        marker: false,
        tags: Vec::new(),
        version: None,
        encryption: None,
        replicated: None,
        link: None,
        arrived: None,
    }
}

const NO_GARBAGE: GarbageStat = GarbageStat {
    safe_point: None,
    retention_ms: Some(RETENTION_MS),
    pending_bytes: 0,
    holds: 0,
    first_holds: Vec::new(),
    parked: Vec::new(),
};
