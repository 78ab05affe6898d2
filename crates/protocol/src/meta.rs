//! Requests to the metadata service, and their replies: linearizable reads, mutations that one Raft commit decides, and
//! operators' requests.
//!
//! A mutation has a request id. The group remembers the first outcome for [`REQUEST_RETENTION_MS`] and answers a retry
//! with it. The leader stamps each command; time never comes from the sender. A sender only states when it issued the
//! request, in the group's time as it last saw it, so that a retry whose outcome has been forgotten can be refused.

pub use crate::cluster::joining::*;
use crate::cluster::map::{ClusterMap, NodeRecord};
use crate::cluster::map_changes::{MapCursor, MapPage};
pub use crate::cluster::membership::*;
pub use crate::cluster::node_report::*;
pub use crate::cluster::shard_usage::{BucketUsage, IndexState, NarrowCount, ShardStat};
pub use crate::command::*;
pub use crate::gc::*;
use crate::iam::{Actor, DirectoryPage};
use crate::ids::*;
pub use crate::jobs::*;
use crate::object::{BucketRow, ObjectBody, ObjectRow, PartRow, UploadRow};
use crate::repair::{RepairToken, RepairsPage, RepairsQuery};
use crate::rpc::Failure;
use crate::storage::DiskStat;
use crate::stripe::{Owner, StripeRef};
use crate::{choice, numbered, record};
use bytes::Bytes;

/// How long a group remembers the outcome of an internal request, in milliseconds of command time.
pub const REQUEST_RETENTION_MS: u64 = 15 * 60 * 1000;
/// How long a group remembers the outcome of a client's own token.
pub const TOKEN_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;
/// Longest address of a node in bytes: a host name of 253, a colon, five digits, brackets.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// The version of a shard's rules from which on impossible bodies are refused, and heavy work is deferred (see
/// [`ClusterCommand::RaiseRules`]).
pub const RULES_STRICT: u32 = 1;
/// The rules by which a shard also counts bytes by storage class.
pub const RULES_METERED: u32 = 2;
/// The rules by which a shard also closes the snapshots that a split has given away, counts deleted bytes in only one half of
/// a split, leaves shared versions in their pool, and holds the commits of tables back in replication.
pub const RULES_SPLIT_SAFE: u32 = 3;
/// The rules by which a shard also notes each key that may differ at the other site of a pair, and holds back the commits of
/// Hudi, Paimon and Lance.
pub const RULES_SITE_CHECKS: u32 = 4;
/// The rules by which a shard also remembers a recovery until a census has checked it, counts neither an emptied pack nor
/// the stripes of a failed rewrite against the limits of backup agents, and records when an object's tags or ACL change.
pub const RULES_REWRITES: u32 = 5;
/// How far a group's time may be from the median of its voters' wall clocks, and an issue time ahead of the group's
/// time, in milliseconds.
pub const CLOCK_BOUND_MS: u64 = 500;
/// Most entries in one page of any list.
pub const LIST_ENTRIES_MAX: u32 = 1000;

choice! {
    /// A request to one group.
    #[allow(clippy::large_enum_variant)]
    pub enum MetaRequest {
        /// Decided by one commit.
        1 => Mutate(Mutation),
        /// Answered from applied state at a read index.
        2 => Query(GroupQuery),
    }
}

record! {
    /// A query and the group that it asks.
    pub struct GroupQuery {
        1 => group: GroupId,
        2 => query: Query,
        /// The highest time that the sender has seen; the answer is then `Reply::Timed`. 0 before the first.
        3 -> seen: Option<HybridTime>,
    }
}

record! {
    /// A mutation of one group.
    pub struct Mutation {
        1 => group: GroupId,
        2 => request: RequestId,
        /// The writer whose stripes the command refers to; refused when fenced.
        3 => writer: Option<WriterId>,
        /// A client's own token (`x-amz-client-token`, or implied).
        4 => token: Option<ClientToken>,
        5 => command: Command,
        /// When the request was first sent, in the group's time. The group refuses a request that is as old as an
        /// outcome which it has forgotten (`Expired`). If absent, only the request id protects against repetition: the
        /// sender is an old gateway, or a voter, which never retries.
        6 -> issued: Option<HybridTime>,
        /// The highest time that the sender has seen in any group, as in `GroupQuery`. Not part of the log.
        7 -> seen: Option<HybridTime>,
        /// The originator; absent in a voter's own commands. It is part of the log.
        44 -> actor: Option<Actor>,
        /// No other shard has room for this write, so the quota refuses it if this one has none.
        45 => is_room_sought: bool,
    }
}

record! {
    /// A client's token: its scope and parameters are hashed by the gateway.
    pub struct ClientToken {
        /// SHA-256 over principal, operation, bucket, key and token, cut to 128 bits.
        1 => scope: u128,
        /// SHA-256 over the parameters, body checksum included, cut to 128 bits.
        2 => parameters: u128,
        /// How long to remember, in milliseconds.
        3 => retention_ms: u64,
        /// How other parameters under the same token are treated: true = refused, false = as a new request (implied
        /// tokens).
        4 => strict: bool,
    }
}

choice! {
    /// The outcome of a mutation.
    pub enum Outcome {
        /// Success, without a result.
        1 => Done,
        2 => Object(ObjectRow),
        3 => Part(PartRow),
        4 => Bucket(BucketRow),
        5 => Writer(WriterId),
        6 => Node(NodeRecord),
        /// DeleteObject: whether the key existed.
        7 => Deleted(bool),
        /// A decided refusal; repeating the request gives it again.
        8 => Refused(Refusal),
        /// The first answer to a client's token, given again.
        9 => Replayed(Box<Outcome>),
        /// The job as it is after a command for it.
        110 => Job(Box<JobRow>),
        /// How many of the items that a command names it has changed.
        111 => Changed(u64),
        /// The fencing number of a new repair token.
        130 => Token(u64),
        150 => Plan(Box<PlanAnswer>),
        /// A read is held for so many milliseconds.
        160 => Held(u64),
        240 => Removed(crate::object::versions::Removal),
        /// All steps of a transaction have taken effect.
        241 => Committed(Vec<StepResult>),
        /// No step of a transaction has taken effect.
        242 => Aborted(Abort),
        270 => Queue(Box<crate::events::QueueRow>),
        340 => Marked(crate::backup::archive::ArchiveMark),
        360 => Imported(Vec<Imported>),
        361 => Restore(Box<RestoreRow>),
        380 => CopyQueue(Box<crate::replication::CopyQueue>),
        400 => Derived(Box<crate::bucket::snapshots::Derivation>),
        401 => Recovered(Box<crate::bucket::snapshots::RecoveryState>),
        720 => Split(Box<crate::cluster::ranges::Split>),
        /// Nothing was decided or remembered: the shard's part of the bucket's quota is spent.
        721 => NeedsRoom(crate::bucket::quotas::RoomWanted),
        722 => Room(Box<crate::bucket::quotas::RoomReport>),
        /// One result for each step of `SettleKeys`.
        870 => Settled(Vec<crate::site::keys::KeyResult>),
    }
}

numbered! {
    /// The reasons for which a group refuses a command. Only the gateway maps them to S3's error codes.
    pub enum RefusalKind {
        /// The condition does not hold.
        PreconditionFailed = 1,
        /// `If-Match` on a key that does not exist.
        NoSuchKey = 2,
        NoSuchBucket = 3,
        NoSuchUpload = 4,
        BucketNotEmpty = 5,
        BucketExists = 6,
        BucketOwnedByYou = 7,
        /// A listed part does not exist or has another ETag.
        InvalidPart = 8,
        InvalidPartOrder = 9,
        /// A part but the last is below 5 MiB.
        PartTooSmall = 10,
        /// `x-amz-mp-object-size` differs.
        SizeMismatch = 11,
        /// The stated checksum differs from the one computed over the parts.
        BadDigest = 12,
        /// The checksum given does not go with the upload's algorithm or kind.
        InvalidChecksum = 13,
        /// Other parameters under a known client token.
        TokenMismatch = 14,
        /// The writer is below the shard's fence.
        WriterFenced = 15,
        /// The map has moved on since the plan was made.
        StaleEpoch = 16,
        NoSuchNode = 17,
        NoSuchDisk = 18,
        NoSuchAccessKey = 19,
        /// The join token is unknown, used, expired or for other roles.
        InvalidToken = 20,
        /// The voter is not the one that group 0 knows: wiped or rolled back.
        VoterRefused = 21,
        /// The cluster has been founded already.
        AlreadyFounded = 22,
        /// The name or id is taken.
        AlreadyExists = 23,
        /// The object would be larger than S3 allows.
        ObjectTooLarge = 24,
        /// The command makes no sense to this group: a fault of the sender, nothing was changed.
        Invalid = 25,
        /// A later change of the bucket has begun.
        StaleAttempt = 26,
        /// The request is as old as outcomes that the group has forgotten. It may have been decided before, so it is
        /// not decided again. The refusal is not stored, since the group refuses the request for ever.
        Expired = 40,
        /// The request claims to have been issued after the group's present time. Not remembered.
        IssuedInFuture = 41,
        /// No certificate has this serial number, or it has expired.
        NoSuchCertificate = 48,
        NoSuchJob = 110,
        /// The job is not in a state for this: another one of its kind is unfinished, another worker has it, or it is
        /// paused or has ended.
        JobConflict = 111,
        /// The disk is an old image or a copy of the one that group 0 knows: it must not serve, now or later.
        OutdatedDisk = 120,
        /// The disk is another node's.
        ForeignDisk = 121,
        NoSuchAccount = 190,
        /// The IAM directory has no room for the change.
        LimitExceeded = 191,
        TooManyBuckets = 192,
        /// The write would exceed the quota of its bucket or account.
        QuotaExceeded = 230,
        /// The change would add an event to a queue whose backlog has reached its bound.
        QueueFull = 232,
        NoSuchQueue = 233,
        NoSuchVersion = 240,
        /// The version that was named, or the key's latest, is a delete marker.
        DeleteMarker = 241,
        /// A retention or a legal hold forbids it.
        ObjectLocked = 242,
        /// The bucket has no object lock.
        LockNotEnabled = 243,
        /// The retention would end in the past.
        RetentionOver = 244,
        /// The bucket's versioning, object lock or scope forbids it.
        WrongBucketState = 245,
        NoSuchDocument = 246,
        TooManyDocuments = 247,
        /// An append's offset is not the object's size.
        WrongOffset = 248,
        /// The object that an append, a copy or a rename has read is no longer the key's; nothing was changed.
        SourceChanged = 249,
        /// An envelope uses a KEK version below the minimum that the shard accepts; nothing was changed.
        KekTooOld = 100,
        /// The KEK has no such version, or it has been destroyed.
        NoSuchKek = 101,
        /// The KMS does not answer, or refuses.
        KmsUnavailable = 102,
        /// A shred has frozen the bucket while it scans it; nothing was changed.
        BucketFrozen = 103,
        /// Destroying the bucket's keys would not make it unreadable, or is under way.
        NotShreddable = 104,
        /// A waiting time has not ended, or a veto stands.
        NotDue = 105,
        NoSuchVeto = 106,
        /// The bucket takes only replicas.
        Standby = 116,
        /// The replica was written before the bucket's last failover or failback.
        StaleGeneration = 117,
        /// The replica's version was deleted here.
        VersionDeleted = 118,
        SourceInFuture = 119,
        /// The bucket is a snapshot.
        ReadOnlyBucket = 122,
        /// The snapshot or clone is not complete.
        BucketNotReady = 123,
        /// A snapshot shows the version, or another version links to it.
        VersionInUse = 124,
        /// The act needs a second person. The text names the proposal.
        NeedsApproval = 125,
        /// The sender's role, four eyes or the enforced profile forbids it.
        Forbidden = 126,
        /// There is no such operator or proposal.
        NoSuchAccess = 127,
        /// The shard does not have the key, and never will again. Not remembered.
        WrongShard = 128,
        /// The shard can decide it in a moment: a snapshot or a split is under way. Not remembered.
        TryAgain = 129,
    }
}

record! {
    /// A decided refusal with its particulars.
    pub struct Refusal {
        1 => kind: RefusalKind,
        2 => text: String,
    }
}

record! {
    /// The first step of a transaction that was refused.
    pub struct Abort {
        /// Its position, from 0.
        1 => step: u32,
        2 => refusal: Refusal,
    }
}

record! {
    /// The object that a step has published; nothing for a delete.
    pub struct StepResult {
        1 => etag: Option<crate::object::Etag>,
    }
}

choice! {
    /// A read request to a group. Numbers below 64 belong to object shards.
    pub enum Query {
        1 => Object(ObjectQuery),
        2 => Parts(PartsQuery),
        3 => Upload(UploadQuery),
        4 => List(ListQuery),
        5 => Uploads(UploadsQuery),
        /// Deferred deletes older than the given time, oldest first.
        6 => DueDeletes(DueQuery),
        /// Stripes with missing fragments.
        7 => FillIns(DueQuery),
        /// Counts and sizes of the shard.
        8 => ShardStat,
        /// Stripes with missing fragments that tolerate no further loss; answered as `FillIns`.
        9 => Exposed(DueQuery),
        /// All rows that refer to stripes, for a census.
        10 => Stripes(StripesQuery),

        64 => Map(Option<Epoch>),
        65 => Bucket(String),
        66 => Buckets(BucketsQuery),
        67 => AccessKey(String),
        68 => AccessKeys,
        69 => Voters,
        /// A join token, by its hash.
        96 => JoinToken([u8; 32]),
        97 => JoinTokens,
        98 => Certificates,
        /// The jobs, at most [`FINISHED_JOBS_MAX`] and a few beside those that are unfinished.
        99 => Jobs(JobsQuery),
        /// A disk's last start and change of state, which are not in the map.
        120 => Disk(DiskId),
        /// The last repair token of a worker.
        130 => Token(NodeId),
        /// Of an object shard: stripes with fragments to be written, by their remaining redundancy.
        131 => Repairs(RepairsQuery),
        /// The stripes with damage records, after a row key; answered as `Stripes`.
        132 => DamagedStripes(Option<StripesPlace>),
        /// Of an object shard, from feature level 22 on.
        133 => PresentKeys(crate::repair::renamed::PresentKeysQuery),
        /// The changes of the map. Below feature level 4 it is answered with the whole map.
        140 => MapChanges(MapCursor),
        /// One layout plan by its number, or all without their forecasts.
        150 => Plans(Option<u64>),
        /// Of an object shard: its safe point, holds and pending deletes.
        160 => Garbage,
        /// Of an object shard: deletes that wait for a disk; answered as `DueDeletes`.
        161 => ParkedDeletes(ParkedQuery),
        /// Of an object shard: as `Parts`, for a read whose object has been deleted or replaced meanwhile.
        162 => KeptParts(PartsQuery),
        /// Why a disk or node is in its state.
        170 => State(Member),
        /// The changes of the IAM directory after this number.
        190 => Directory(u64),
        /// Of an object shard: whether quotas would allow a write; answered with an `Outcome`.
        230 => Fit(crate::bucket::quotas::FitQuery),
        /// Of an object shard: the buckets that it counts for quotas, from this one on.
        231 => Quotas(BucketId),
        /// Of an object shard.
        240 => Versions(crate::object::versions::VersionsQuery),
        /// Of an object shard: the bytes of the object, current or not, that fragments with this owner may belong to.
        241 => Body(Owner),
        250 => Documents(crate::bucket::DocumentsQuery),
        /// Of an object shard: its queues of events.
        270 => Queues(crate::events::QueuesQuery),
        /// Of an object shard: the oldest events of a queue that are not delivered.
        271 => Events(crate::events::QueueName),
        /// The versions of a KEK, which are none before the first write to its bucket.
        300 => KekRing(crate::keys::encryption::KekScope),
        /// The leader of the system group answers it, with the help of the KMS.
        301 => Kek(crate::keys::encryption::KekQuery),
        312 => KekRings(crate::keys::rotation::RingsQuery),
        /// The key clock and the vetoes.
        313 => Destructions,
        /// The shreds from this one on.
        314 => Shreds(JobId),
        /// Of an object shard.
        315 => Envelopes(crate::keys::rotation::EnvelopesQuery),
        /// Of an object shard.
        316 => Survey(crate::keys::destruction::SurveyQuery),
        /// Of any group, as are the next three.
        340 => Grants,
        341 => Rows(crate::backup::archive::RowsQuery),
        342 => Archive(crate::backup::archive::ArchiveQuery),
        343 => RowDigests(crate::backup::archive::RowsQuery),
        344 => SealedKek(crate::keys::encryption::KekQuery),
        /// The node answers it from its settings.
        350 => Location,
        360 => Restores,
        /// Of an object shard: its queues of replication, and the entries of one.
        380 => CopyQueues(crate::replication::CopyQueuesQuery),
        381 => Copies(crate::replication::CopiesQuery),
        /// Of an object shard: its record of a snapshot or a clone.
        400 => Derivation(BucketId),
        /// Of an object shard: as `List`, for a snapshot.
        401 => Snapshot(ListQuery),
        /// Of an object shard, from feature level 22 on: the rules that it follows for an open bucket.
        402 => Rules(BucketId),
        /// Of any group: its own audit records after this number.
        600 => AuditRecords(u64),
        601 => AuditStreams,
        /// The checkpoints of a stream after a record that no segment has yet.
        602 => Checkpoints(crate::audit::StreamPlace),
        620 => Access,
        /// Of any group: the bucket whose shards hold this bucket's keys.
        720 => Home(BucketId),
        800 => Usage(crate::usage::UsageQuery),
        /// The keys whose last sample had bytes, after this one. An empty page is the last.
        801 => StoredKeys(Option<crate::usage::UsageKey>),
        /// By the shares' names in the directory.
        802 => ShareUses(Vec<String>),
        803 => ClassBytes,
        810 => Erasures(crate::keys::erasure::ErasuresQuery),
        /// As `Object`, but absent as `VersionInUse` if a snapshot or a recovered version shares the version's bytes.
        820 => UnsharedObject(ObjectQuery),
        /// Counts what an erasure would delete in this shard. It shows no key.
        821 => Matches((BucketId, crate::keys::erasure::Selector)),
        /// As `Bucket`, by the id.
        822 => BucketById(BucketId),
        /// The cluster's pair; if true, with the object keys that its state names.
        860 => Site(bool),
        /// Of an object shard: the rows that have narrow stripes, after a row key. It is answered as `Stripes`, but without the
        /// stripes themselves.
        880 => NarrowRows(Option<StripesPlace>),
        /// Of an object shard, as is the next one.
        890 => Packs(crate::packs::PacksQuery),
        891 => SmallObjects(crate::packs::SmallQuery),
    }
}

record! {
    /// Asks for one object. With `body`, the reply also has its headers and the location of its data.
    pub struct ObjectQuery {
        1 => bucket: BucketId,
        2 => key: String,
        3 => body: bool,
        /// Absent: the latest. The answer may be `Marker`, and if one is named, `NoSuchVersion`.
        70 => version: Option<VersionId>,
    }
}

record! {
    /// Part rows of an upload, open or finished, from a number on.
    pub struct PartsQuery {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
        /// First part number wanted.
        4 => from: u16,
        5 => limit: u32,
    }
}

record! {
    /// An open upload.
    pub struct UploadQuery {
        1 => bucket: BucketId,
        2 => key: String,
        3 => upload: UploadId,
    }
}

record! {
    /// Asks for a page of a listing, in UTF-8 order. `after` is exclusive. To continue after a common prefix, pass it
    /// as `after` and set `after_prefix`.
    pub struct ListQuery {
        1 => bucket: BucketId,
        2 => prefix: String,
        3 => delimiter: Option<String>,
        4 => after: Option<String>,
        /// `after` is a common prefix that has been shown: skip all keys under it.
        5 => after_prefix: bool,
        6 => limit: u32,
    }
}

record! {
    /// A page of open uploads, by key then upload id.
    pub struct UploadsQuery {
        1 => bucket: BucketId,
        2 => prefix: String,
        3 => delimiter: Option<String>,
        4 => after_key: Option<String>,
        5 => after_upload: Option<UploadId>,
        6 => limit: u32,
    }
}

record! {
    /// Asks for a page of queued work: deferred deletes, or stripes with missing fragments.
    pub struct DueQuery {
        /// Only rows older than this.
        1 => before: HybridTime,
        /// Row key after which the page starts.
        2 => after: Option<Bytes>,
        3 => limit: u32,
        /// Only rows at least this old by the group's own time, in milliseconds, so that the sender's clock does not
        /// matter.
        4 -> age_ms: Option<u64>,
        /// Only the deferred deletes of this lane. Older shards send all.
        5 -> lane: Option<crate::gc::DeleteLane>,
    }
}

record! {
    /// A page of buckets in name order.
    pub struct BucketsQuery {
        1 => prefix: String,
        2 => after: Option<String>,
        3 => limit: u32,
        /// Only buckets of this account need be answered; those of others may be among them.
        4 -> account: Option<String>,
    }
}

choice! {
    /// The answer to a query.
    pub enum Reply {
        1 => Object(ObjectView),
        2 => Parts(PartsPage),
        3 => Upload(UploadRow),
        4 => List(ListPage),
        5 => Uploads(UploadsPage),
        6 => DueDeletes(DuePage),
        7 => FillIns(FillInPage),
        8 => ShardStat(ShardStat),
        10 => Stripes(StripesPage),
        64 => Map(ClusterMap),
        /// The map has not changed since the epoch in the query.
        65 => MapUnchanged,
        66 => Bucket(BucketRow),
        67 => Buckets(BucketsPage),
        68 => AccessKey(AccessKeyRow),
        69 => AccessKeys(AccessKeyList),
        70 => Voters(VoterList),
        /// The requested item does not exist; the kind says which item.
        71 => Absent(RefusalKind),
        /// The outcome of a mutation.
        72 => Outcome(Outcome),
        /// Any other reply together with the group's time, for senders that set `seen`.
        80 => Timed(TimedReply),
        96 => JoinToken(JoinTokenRow),
        97 => JoinTokens(JoinTokenList),
        98 => Certificates(CertificateList),
        99 => Jobs(JobList),
        120 => Disk(DiskHistory),
        130 => Token(RepairToken),
        131 => Repairs(RepairsPage),
        133 => PresentKeys(crate::repair::renamed::PresentKeysPage),
        140 => MapChanges(Box<MapPage>),
        150 => Plans(PlanList),
        160 => Garbage(GarbageStat),
        170 => State(StateNote),
        190 => Directory(DirectoryPage),
        231 => Quotas(crate::bucket::quotas::QuotasPage),
        240 => Versions(crate::object::versions::VersionsPage),
        241 => Body(crate::object::Body),
        /// The version that was asked for is a delete marker.
        242 => Marker(ObjectRow),
        250 => Documents(crate::bucket::DocumentsPage),
        270 => Queues(crate::events::QueuesPage),
        271 => Events(crate::events::EventsPage),
        300 => KekRing(crate::keys::encryption::KekRing),
        301 => Kek(crate::keys::encryption::KekLease),
        312 => KekRings(crate::keys::rotation::RingsPage),
        313 => Destructions(crate::keys::destruction::Destructions),
        314 => Shreds(crate::keys::destruction::ShredsPage),
        315 => Envelopes(crate::keys::rotation::EnvelopesPage),
        316 => Survey(crate::keys::destruction::SurveyPage),
        340 => Grants(crate::backup::archive::Grants),
        341 => Rows(crate::backup::archive::RowsPage),
        342 => Archive(crate::backup::archive::ArchivePage),
        343 => RowDigests(crate::backup::archive::DigestsPage),
        344 => SealedKek(crate::backup::archive::SealedKek),
        350 => Location(crate::backup::archive::Location),
        360 => Restores(Vec<RestoreRow>),
        380 => CopyQueues(crate::replication::CopyQueuesPage),
        381 => Copies(crate::replication::CopiesPage),
        400 => Derivation(crate::bucket::snapshots::Derivation),
        401 => Snapshot(crate::object::versions::SnapshotPage),
        402 => Rules(Box<crate::bucket::BucketRules>),
        600 => AuditRecords(crate::audit::RecordsPage),
        601 => AuditStreams(Vec<crate::audit::StreamRow>),
        602 => Checkpoints(Vec<crate::audit::Checkpoint>),
        620 => Access(crate::access::AccessState),
        720 => Home(BucketId),
        800 => Usage(crate::usage::UsagePage),
        801 => StoredKeys(Vec<crate::usage::UsageKey>),
        802 => ShareUses(Vec<crate::usage::ShareUse>),
        803 => ClassBytes(Vec<crate::usage::ClassBytes>),
        810 => Erasures(Vec<crate::keys::erasure::ErasureRow>),
        821 => Matches(crate::keys::erasure::Matches),
        860 => Site(Box<crate::site::state::SiteView>),
        890 => Packs(crate::packs::PacksPage),
        891 => SmallObjects(crate::packs::SmallPage),
    }
}

record! {
    /// A reply with the group's time when it was made.
    pub struct TimedReply {
        1 => time: HybridTime,
        /// The encoded `Reply`; never a `Timed` one.
        2 => reply: Bytes,
        /// Set if the group refuses commands that add data: its leader or a majority is short of space.
        3 -> no_room: Option<bool>,
        /// The last shard that was split from the group. A program that can't read this would miss that shard's keys.
        4 => child: Option<GroupId>,
        /// The median of the voters' wall clocks in milliseconds since 1970, if the system group's time is away from it.
        5 -> wall_ms: Option<u64>,
    }
}

record! {
    /// An object as read.
    pub struct ObjectView {
        1 => row: ObjectRow,
        2 => body: Option<ObjectBody>,
    }
}

record! {
    /// Part rows by number.
    pub struct PartsPage {
        1 => parts: Vec<(u16, PartRow)>,
        2 => more: bool,
    }
}

record! {
    /// A page of a listing: entries and common prefixes each in order.
    pub struct ListPage {
        1 => entries: Vec<(String, ObjectRow)>,
        2 => prefixes: Vec<String>,
        /// Whether more follows. The next page starts after the last entry or prefix, whichever is greater.
        3 => more: bool,
    }
}

record! {
    /// A page of open uploads.
    pub struct UploadsPage {
        1 => uploads: Vec<UploadEntry>,
        2 => prefixes: Vec<String>,
        3 => more: bool,
    }
}

record! {
    /// One open upload in a listing.
    pub struct UploadEntry {
        1 => key: String,
        2 => upload: UploadId,
        3 => row: UploadRow,
    }
}

record! {
    /// A page of deferred deletes.
    pub struct DuePage {
        1 => rows: Vec<DueDelete>,
        2 => more: bool,
    }
}

record! {
    /// Stripes to be destroyed after the safe point.
    pub struct DueDelete {
        1 => row: Bytes,
        2 => at: HybridTime,
        3 => stripes: Vec<StripeRef>,
        /// If present, only these old copies of the one stripe are deleted, and the stripe stays.
        4 => copies: Option<LeftCopies>,
        /// For a condemned stripe: the owner whose rows the shard has checked. The fragments must name the same owner.
        32 -> condemned: Option<Owner>,
        /// For old copies: a row still refers to the stripe, so a copy goes only once the disk of its slot has the fragment.
        33 -> is_in_use: bool,
        /// An entry of a pack that must be released before the delete is finished. There are no stripes then.
        80 => release: Option<crate::packs::Release>,
    }
}

record! {
    /// Old copies of a stripe's fragments, on a disk that their slots have left. The new disks have received them.
    pub struct LeftCopies {
        1 => disk: DiskId,
        /// Bit i: fragment i.
        2 => fragments: u32,
    }
}

record! {
    /// A page of stripes with missing fragments.
    pub struct FillInPage {
        1 => rows: Vec<FillInRow>,
        2 => more: bool,
    }
}

record! {
    /// A stripe with missing fragments, and its owner.
    pub struct FillInRow {
        1 => row: Bytes,
        2 => owner: Owner,
        3 => stripe: StripeRef,
    }
}

record! {
    /// A page of the rows that refer to stripes. If only some stripes are asked for, a shard goes by its index, and then sends a
    /// row once for each of them.
    pub struct StripesQuery {
        /// Where the page before ended.
        1 => after: Option<StripesPlace>,
        /// Only stripes from this one on.
        2 => from: StripeId,
        /// Only stripes before this one.
        3 => to: Option<StripeId>,
        /// If there are any: only stripes of these placement groups, which are in ascending order. Older shards send all.
        4 -> groups: Vec<crate::ids::PgId>,
    }
}

record! {
    /// Rows that refer to stripes. There may be none although others follow: a page is bounded in the rows that it reads.
    pub struct StripesPage {
        1 => rows: Vec<StripesRow>,
        /// Where the next page starts; absent after the last one.
        2 => next: Option<StripesPlace>,
    }
}

record! {
    /// The stripes of one row that match the query.
    pub struct StripesRow {
        1 => holder: StripeHolder,
        2 => bucket: BucketId,
        3 => key: String,
        /// The upload and the number, where it is a part.
        4 => upload: Option<UploadId>,
        5 => part: Option<u16>,
        6 => stripes: Vec<StripeRef>,
        /// For a condemned stripe, which never had another row: the time from which it may be destroyed.
        7 => condemned: Option<HybridTime>,
        /// The id under which the object's body stands, if it has one.
        70 => version: Option<VersionId>,
        /// The damage records of these stripes.
        71 -> damage: Vec<crate::repair::damage::StripeDamage>,
    }
}

impl StripesRow {
    /// Returns the owner of the row's first stripe.
    pub fn owner(&self) -> Owner {
        let StripesRow { bucket, upload, part, version, .. } = *self;
        Owner { bucket, key: self.key.clone(), upload, part, ordinal: 0, offset: 0, version }
    }
}

record! {
    /// A page of buckets.
    pub struct BucketsPage {
        1 => buckets: Vec<BucketRow>,
        2 => more: bool,
    }
}

record! {
    /// All access keys.
    pub struct AccessKeyList {
        1 => keys: Vec<AccessKeyRow>,
    }
}

record! {
    /// The records of all voters' logs.
    pub struct VoterList {
        1 => voters: Vec<VoterRecord>,
    }
}

choice! {
    /// A request of an operator to one node, beyond what `MetaRequest` serves.
    pub enum AdminRequest {
        /// The node's view of its Raft groups.
        1 => RaftStatus,
        /// Makes a registered meta node a voter of every group: learner first, then voter.
        2 => AddVoter(NodeId),
        /// Removes a voter from every group.
        3 => RemoveVoter(NodeId),
        /// Plans placement over the disks that are up and commits it.
        4 => RebuildPlacement,
        /// Opens one more disk folder on a running storage node.
        5 => AddDisk(String),
        /// Demo only: stops a node of the process, by name. Elsewhere `Invalid`.
        6 => StopNode(String),
        /// Demo only: starts a stopped node again.
        7 => StartNode(String),
        /// Asks for the node's view of itself and of the cluster, from memory and at once. The cluster map is included
        /// only if it is newer than this epoch. Every node answers, leader or not.
        8 => Report(Epoch),
        /// Plans placement as requested, and commits any change; the leader of the system group answers
        /// `LayoutOutcome`. Supersedes `RebuildPlacement`, which equals this with all defaults.
        16 => ApplyLayout(LayoutRequest),
        /// Opens one more disk folder on a running storage node, and creates the folder only on request. Supersedes
        /// `AddDisk`, which creates none.
        17 => AddDiskFolder(DiskFolder),
        /// Declares a disk lost that is down, by its name: its fragments are rebuilt on other disks. The leader of the
        /// system group answers.
        18 => ReplaceDisk(String),
        /// Drains disks, so that they can be removed. The leader of the system group answers.
        19 => Drain(DrainRequest),
        /// Takes back a disk that was declared lost or is being drained, by its name. The leader of the system group
        /// answers.
        20 => ReturnDisk(String),
        /// Removes a node for good that holds nothing any more, by its name. The leader of the system group answers.
        21 => RemoveNode(String),
        /// Moves data from disks with more than their share of the placement groups to disks with less. The leader of
        /// the system group answers.
        22 => Rebalance(RebalanceRequest),
        /// Certifies an operator.
        32 => CertifyOperator(CertifyOperator),
        /// Asks for a disk's details. The disk's own node answers, or a demo's process.
        40 => DescribeDisk(DiskId),
        /// Destroys the contents of a disk that the cluster no longer needs. The disk's own node answers.
        41 => WipeDisk(WipeRequest),
        /// Makes a layout plan and keeps it. The leader of the system group answers this and the next one with `Plan`.
        150 => MakePlan(PlanRequest),
        /// Applies a layout plan.
        151 => ApplyPlan(PlanApproval),
        /// Retires a disk whose data is no longer needed. The leader of the system group answers.
        170 => RetireDisk(RetireRequest),
        /// Which device a disk is. The disk's own node answers.
        171 => LocateDisk(DiskId),
        172 => ReplaceUnneeded(crate::repair::damage::ReplaceUnneeded),
        /// The findings of the node's scrubs.
        180 => Scrub,
        /// Demo only: the findings of the scrubs of all nodes of the process.
        181 => ScrubOfDemo,
        /// Demo only: damages stored bytes.
        182 => Corrupt(crate::repair::scrub::CorruptRequest),
        /// Makes a metadata node test the KMS provider that wraps new KEK versions.
        312 => ProbeKms,
        /// Gives a KEK a new version, under the provider that is configured now. The leader of the system group answers.
        313 => AddKekVersion(crate::keys::encryption::KekScope),
        /// The certificate of a shred that is done. Any metadata node answers.
        314 => CertifyShred(JobId),
        /// Wraps all secrets under the newest version of their KEK. The leader of the system group answers.
        330 => RewrapSecrets,
        /// A question about the node itself. Every node answers, with `Done` and a document as the payload.
        500 => Inspect(crate::cluster::inspection::Inspection),
        /// Writes a command line into the node's log, for `plinth events`. The node names the author by the certificate.
        501 => NoteCommand(String),
        /// Stops the node as on SIGTERM, and restarts it with the program that is installed now.
        502 => Restart,
        /// Raises the feature level to the one that all nodes know. The leader of the system group answers.
        503 => FinalizeUpgrade,
        /// Has a metadata node make the key of a new signer. It answers with `Done` and a certificate request, PEM.
        628 => RequestSigner,
        /// How far the node has followed the cluster's CAs.
        629 => ShowTrust,
        /// Plans the split of a shard. The leader of the system group answers with `Split`.
        720 => SplitShard(crate::cluster::ranges::SplitRequest),
        /// As `AddVoter`, for any set of metadata nodes.
        721 => AddToSet(crate::cluster::sets::SetMember),
        /// Plans the move of a shard. The leader of the system group answers.
        722 => MoveShard(crate::cluster::sets::PlanMove),
        810 => CertifyErasure(u64),
    }
}

choice! {
    /// The answer to an operator.
    pub enum AdminReply {
        1 => Done(String),
        2 => RaftStatus(RaftStatus),
        3 => Report(Box<NodeReport>),
        16 => Layout(LayoutOutcome),
        /// A certificate and the cluster's CA, PEM.
        32 => Certificate(String),
        40 => Disk(Box<DiskDetails>),
        150 => Plan(Box<PlanAnswer>),
        171 => Place(DiskPlace),
        180 => Scrub(Vec<crate::repair::scrub::ScrubReport>),
        312 => Kms(crate::keys::rotation::ProviderState),
        /// The number of the version that wraps from now on.
        313 => KekVersion(u32),
        314 => Signed(crate::keys::destruction::SignedDocument),
        /// The number of keys whose secrets were rewrapped.
        330 => Rewrapped(u64),
        629 => Trust(crate::cluster::authorities::NodeTrust),
        720 => Split(Box<crate::cluster::ranges::Split>),
    }
}

record! {
    /// A storage node's details of one of its disks. Counts are since the disk was opened.
    pub struct DiskDetails {
        /// The disk's folder on its node.
        1 => path: String,
        /// Sizes and state; absent where the disk is not in service.
        2 => stat: Option<DiskStat>,
        /// Why it is not in service.
        3 => obstacle: Option<String>,
        /// How often the disk has been started.
        4 => boot: u64,
        /// Reads and writes that the device failed.
        5 => device_errors: u64,
        /// Frames that failed their check.
        6 => checksum_errors: u64,
        /// Fragments that the scrub has found damaged.
        7 => scrub_corruptions: u64,
        /// Seconds since the scrub came to the part of the disk that it verified least recently.
        8 => oldest_unverified_seconds: u64,
    }
}

record! {
    /// A disk whose content is to be destroyed.
    pub struct WipeRequest {
        1 => disk: DiskId,
        /// Only report what would be destroyed.
        2 => dry_run: bool,
    }
}

record! {
    /// A folder for a disk.
    pub struct DiskFolder {
        /// The folder on the node, from the root of its file system.
        1 => path: String,
        /// Make the folder where it does not exist.
        2 => create: bool,
    }
}

record! {
    /// Disks that are to be emptied.
    pub struct DrainRequest {
        /// Names of disks, or of nodes for all disks that they have.
        1 => names: Vec<String>,
        /// Only report what would be done.
        2 => dry_run: bool,
    }
}

record! {
    /// A request to move data to disks with less than their share.
    pub struct RebalanceRequest {
        /// Only report what would be done.
        1 => dry_run: bool,
    }
}

record! {
    /// An operator's request to lay out the placement groups. By default the code stays, unless failure domains were
    /// added.
    pub struct LayoutRequest {
        /// This code instead of the one that the cluster would choose.
        1 => code: Option<crate::stripe::Code>,
        /// Leave out disks that are down or on nodes that are down; otherwise they keep their place.
        2 => skip_down: bool,
        /// Allow a code that tolerates fewer losses than the current one.
        3 => less_redundancy: bool,
        /// Only report what would be done.
        4 => dry_run: bool,
    }
}

/// The header of any reply: the answer, or why there is none.
pub type Answer<T> = Result<T, Failure>;
