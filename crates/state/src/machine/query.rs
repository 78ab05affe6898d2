//! Answers read-only queries from a consistent view of a group's rows.

use super::paging::{Taken, after, each_row, read};
use crate::bucket::snapshots;
use crate::bucket::{configuration, point_in_time};
use crate::gc::{deletes, safe_point};
use crate::object::stripe_holder::Holder;
use crate::object::{listing, version_listing, version_lookup};
use crate::repair::moves::is_exposed;
use crate::repair::tokens;
use crate::store::row_keys;
use crate::store::row_keys::registry;
use crate::store::rows::{
    self, BucketName, BucketsByAccount, MapHeader, MissingFragments, NodeRow, OpenBucketRow, ShardRow,
};
use crate::store::{Cursor, Family, KeyRange, View};
use crate::{OwnRows, StateError, census, iam, jobs, ranges, sharing, usage};
use bytes::Bytes;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, ShardRecord};
use plinth_protocol::cluster::map_changes::MapCursor;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::erasure::{Matches, Selector};
use plinth_protocol::meta::{
    AccessKeyList, BucketUsage, BucketsPage, BucketsQuery, CertificateList, DiskHistory, DueQuery, FillInPage,
    FillInRow, IndexState, JobList, JobsQuery, JoinTokenList, LIST_ENTRIES_MAX, ObjectQuery, ObjectView, PartsPage,
    PartsQuery, Query, RefusalKind, Reply, ShardStat, UploadQuery, UploadsQuery, VoterList,
};
use plinth_protocol::object::versions::VersionsQuery;
use plinth_protocol::object::{BucketRow, ObjectBody, PartRow, UploadRow};
use plinth_protocol::stripe::{Owner, StripeRef};
use plinth_protocol::wire::{Wire, WireError, encode_varint};
use plinth_protocol::{BucketId, Epoch, Failure, FailureKind, GROUP_SYSTEM, GroupId, UploadId, WriterId};

/// The variant of `Reply` that holds a listing; a test holds it to the protocol's.
const REPLY_LIST: u64 = 4;

type Answered = Result<Reply, StateError>;

/// Answers a query from one view.
pub(crate) fn answer<V: View>(view: &OwnRows<V>, group: GroupId, query: &Query) -> Result<Reply, Failure> {
    if let Query::AuditRecords(after) = query {
        return Ok(Reply::AuditRecords(crate::audit::records(view, group, *after)?));
    }
    if let Query::Home(bucket) = query {
        return Ok(home_of(view, group, *bucket)?.map_or(Reply::Absent(RefusalKind::NoSuchBucket), Reply::Home));
    }
    let of_any =
        matches!(query, Query::ShardStat | Query::Grants | Query::Rows(_) | Query::RowDigests(_) | Query::Archive(_));
    if !of_any && of_system(query) != (group == GROUP_SYSTEM) {
        return Err(Failure::new(FailureKind::Invalid, "the query is for another kind of group"));
    }
    if matches!(query, Query::Map(_) | Query::MapChanges(_))
        && view.get(Family::Registry, &row_keys::header())?.is_none()
    {
        return Err(Failure::new(FailureKind::Unavailable, "the cluster is not founded yet"));
    }
    if !is_own(view, query)? {
        return Ok(Reply::Absent(RefusalKind::WrongShard));
    }
    if is_incomplete(view, query)? {
        return Ok(Reply::Absent(RefusalKind::BucketNotReady));
    }
    if let Some(bucket) = bucket_of(query)
        && !is_open(view, bucket)?
    {
        return Ok(Reply::Absent(RefusalKind::NoSuchBucket));
    }
    if let Query::UnsharedObject(query) = query
        && snapshots::is_shared(view, group, query)?
    {
        return Ok(Reply::Absent(RefusalKind::VersionInUse));
    }
    Ok(if of_system(query) { answer_of_system(view, query) } else { answer_of_shard(view, group, query) }?)
}

/// Answers a query in wire form.
pub(crate) fn answer_encoded<V: View>(
    view: &OwnRows<V>,
    group: GroupId,
    query: &Query,
    is_late: &dyn Fn() -> bool,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    match query {
        Query::List(list)
            if group != GROUP_SYSTEM
                && is_own(view, query)?
                && is_open(view, list.bucket)?
                && !is_incomplete(view, query)? =>
        {
            encode_varint(REPLY_LIST, out);
            Ok(listing::list_encoded(view, list, is_late, out)?)
        }
        _ => {
            answer(view, group, query)?.encode(out);
            Ok(())
        }
    }
}

/// Returns whether the shard has what a query is about.
fn is_own<V: View>(view: &OwnRows<V>, query: &Query) -> Result<bool, StateError> {
    match query.key() {
        Some((bucket, key)) => view.has(bucket, Some(key)),
        None => query.bucket_part().map_or(Ok(true), |bucket| view.has(bucket, None)),
    }
}

/// Returns the home of a bucket, if the group knows the bucket.
fn home_of<V: View>(view: &V, group: GroupId, bucket: BucketId) -> Result<Option<BucketId>, StateError> {
    if group == GROUP_SYSTEM {
        return Ok(ranges::plans::home_row(view, bucket)?.map(|row| row.bucket));
    }
    let home = ranges::home(view, bucket)?;
    Ok((home != bucket || is_open(view, bucket)?).then_some(home))
}

fn of_system(query: &Query) -> bool {
    use Query::*;
    match query {
        Map(_) | MapChanges(_) | Bucket(_) | Buckets(_) | Documents(_) | KekRing(_) | Kek(_) | SealedKek(_)
        | Location | KekRings(_) | Destructions | Shreds(_) | Restores | AccessKey(_) | AccessKeys | Directory(_)
        | State(_) | Voters | Plans(_) | JoinToken(_) | JoinTokens | Token(_) | Certificates | Jobs(_)
        | AuditStreams | Checkpoints(_) | Access | BucketById(_) | Usage(_) | StoredKeys(_) | ShareUses(_)
        | Erasures(_) | Disk(_) | Site(_) => true,
        Object(_) | Versions(_) | Body(_) | UnsharedObject(_) | Parts(_) | Upload(_) | List(_) | Uploads(_)
        | DueDeletes(_) | ParkedDeletes(_) | KeptParts(_) | Fit(_) | Quotas(_) | Garbage | Grants | Rows(_)
        | RowDigests(_) | Archive(_) | Queues(_) | Events(_) | CopyQueues(_) | Copies(_) | FillIns(_) | Exposed(_)
        | Repairs(_) | Stripes(_) | DamagedStripes(_) | Envelopes(_) | Survey(_) | Derivation(_) | Snapshot(_)
        | AuditRecords(_) | Home(_) | ClassBytes | Matches(_) | NarrowRows(_) | PresentKeys(_) | ShardStat
        | Packs(_) | SmallObjects(_) | Rules(_) => false,
    }
}

/// Answers the queries for which `of_system` holds.
fn answer_of_system<V: View>(view: &V, query: &Query) -> Answered {
    match query {
        Query::Documents(query) => configuration::documents(view, query),
        Query::KekRing(scope) => kek_ring(view, *scope),
        // A node that has a KMS answers it before it gets here.
        Query::Kek(_) | Query::SealedKek(_) => Ok(Reply::Absent(RefusalKind::KmsUnavailable)),
        // The node adds its own settings.
        Query::Location => registered(view, registry::LABEL_PLACES).map(sharing::common_places).map(Reply::Location),
        Query::Usage(query) => usage::page(view, query).map(Reply::Usage),
        Query::StoredKeys(after) => usage::stored_keys(view, after.as_ref()).map(Reply::StoredKeys),
        Query::ShareUses(names) => usage::share_uses(view, names).map(Reply::ShareUses),
        Query::Site(with_keys) => crate::site::view(view, *with_keys).map(|it| Reply::Site(Box::new(it))),
        Query::Erasures(query) => crate::keys::erasures::page(view, query).map(Reply::Erasures),
        Query::AuditStreams => registered(view, registry::STREAM).map(Reply::AuditStreams),
        Query::Checkpoints(after) => crate::audit::checkpoints(view, after).map(Reply::Checkpoints),
        Query::BucketById(id) => bucket_by_id(view, *id),
        Query::Access => one_or_default(view, row_keys::ACCESS, Reply::Access),
        Query::KekRings(query) => crate::keys::destruction::rings(view, query).map(Reply::KekRings),
        Query::Destructions => crate::keys::destruction::destructions(view).map(Reply::Destructions),
        Query::Restores => crate::backup::restores::with_open_controls(view).map(Reply::Restores),
        Query::Shreds(from) => crate::keys::shreds::page(view, *from).map(Reply::Shreds),
        Query::Token(worker) => one(view, &row_keys::token(*worker), RefusalKind::NoSuchJob, Reply::Token),
        Query::Map(known) => map(view, *known).map(|reply| reply.unwrap_or(Reply::MapUnchanged)),
        Query::MapChanges(cursor) => map_changes(view, cursor),
        Query::Bucket(name) => one(view, &row_keys::bucket_name(name), RefusalKind::NoSuchBucket, Reply::Bucket),
        Query::Buckets(query) => buckets(view, query),
        Query::AccessKey(id) => iam::access_key(view, id),
        Query::Directory(after) => iam::changes(view, *after).map(Reply::Directory),
        Query::AccessKeys => Ok(Reply::AccessKeys(AccessKeyList { keys: registered(view, registry::ACCESS_KEY)? })),
        Query::Plans(id) => Ok(Reply::Plans(crate::cluster::plans::listed(registered(view, registry::PLAN)?, *id))),
        Query::State(member) => one_or_default(view, &row_keys::state_note(*member), Reply::State),
        Query::Voters => Ok(Reply::Voters(VoterList { voters: registered(view, registry::VOTER)? })),
        Query::JoinToken(hash) => one(view, &row_keys::join_token(hash), RefusalKind::InvalidToken, Reply::JoinToken),
        Query::JoinTokens => Ok(Reply::JoinTokens(JoinTokenList { tokens: registered(view, registry::JOIN_TOKEN)? })),
        Query::Certificates => certificates(view),
        Query::Jobs(query) => job_list(view, query).map(Reply::Jobs),
        Query::Disk(disk) => disk_history(view, *disk),
        _ => Ok(Reply::Absent(RefusalKind::Invalid)),
    }
}

/// Answers the queries of shards, and those that any group takes.
fn answer_of_shard<V: View>(view: &V, group: GroupId, query: &Query) -> Answered {
    match query {
        Query::Object(query) | Query::UnsharedObject(query) => object(view, query),
        Query::Snapshot(query) => point_in_time::list(view, query),
        Query::Derivation(bucket) => point_in_time::describe(view, *bucket),
        Query::Rules(bucket) => {
            let rules = read(view, Family::State, &row_keys::bucket_rules(*bucket))?;
            Ok(Reply::Rules(Box::new(rules.unwrap_or_default())))
        }
        Query::Versions(query) => version_listing::list(view, query).map(Reply::Versions),
        Query::Body(owner) => body(view, owner),
        Query::Matches((bucket, selector)) => matches(view, *bucket, selector).map(Reply::Matches),
        Query::ClassBytes => usage::class_bytes(view).map(Reply::ClassBytes),
        Query::Envelopes(query) => crate::keys::envelopes::below(view, query).map(Reply::Envelopes),
        Query::Survey(query) => crate::keys::envelopes::survey(view, query).map(Reply::Survey),
        Query::Parts(query) => parts(view, query),
        Query::Upload(query) => upload(view, query),
        Query::List(query) => listing::list(view, query).map(Reply::List),
        Query::Uploads(query) => listing::uploads(view, query).map(Reply::Uploads),
        Query::DueDeletes(query) => deletes::due(view, query).map(Reply::DueDeletes),
        Query::ParkedDeletes(query) => deletes::parked(view, query).map(Reply::DueDeletes),
        Query::KeptParts(query) => safe_point::kept_parts(view, query).map(Reply::Parts),
        Query::Fit(query) => crate::bucket::quotas::fit(view, query).map(Reply::Outcome),
        Query::Quotas(from) => crate::bucket::quotas::page(view, *from).map(Reply::Quotas),
        Query::Queues(query) => crate::events::queues(view, query).map(Reply::Queues),
        Query::Events(queue) => crate::events::events(view, queue).map(Reply::Events),
        Query::CopyQueues(query) => crate::replication::copy_queues::queues(view, query).map(Reply::CopyQueues),
        Query::Copies(query) => crate::replication::copy_queues::entries(view, query).map(Reply::Copies),
        Query::Garbage => safe_point::stat(view).map(Reply::Garbage),
        Query::Grants => crate::backup::grants::all(view).map(Reply::Grants),
        Query::Rows(query) => crate::backup::archive::rows_page(view, query).map(Reply::Rows),
        Query::RowDigests(query) => crate::backup::archive::digests_page(view, query).map(Reply::RowDigests),
        Query::Archive(query) => crate::backup::archive::page(view, query).map(Reply::Archive),
        Query::FillIns(query) => fill_ins(view, query, |_| true),
        Query::Repairs(query) => tokens::page(view, query).map(Reply::Repairs),
        Query::Exposed(query) => exposed(view, query),
        Query::Stripes(query) => census::stripes(view, query).map(Reply::Stripes),
        Query::DamagedStripes(after) => crate::repair::damage::page(view, after.as_ref()).map(Reply::Stripes),
        Query::NarrowRows(after) => crate::repair::narrow::page(view, after.as_ref()).map(Reply::Stripes),
        Query::PresentKeys(query) => crate::repair::renamed::page(view, query).map(Reply::PresentKeys),
        Query::Packs(query) => crate::packs::page(view, query).map(Reply::Packs),
        Query::SmallObjects(query) => crate::packs::search::page(view, query).map(Reply::SmallObjects),
        Query::ShardStat => shard_stat(view, group),
        _ => Ok(Reply::Absent(RefusalKind::Invalid)),
    }
}

fn job_list<V: View>(view: &V, query: &JobsQuery) -> Result<JobList, StateError> {
    match query.parts_of {
        Some(job) => Ok(JobList { jobs: jobs::parts::listed(view, job)? }),
        None => Ok(jobs::listed(registered(view, registry::JOB)?, query)),
    }
}

fn disk_history<V: View>(view: &V, disk: plinth_protocol::DiskId) -> Answered {
    let row = read(view, Family::Registry, &row_keys::disk_history(disk))?;
    Ok(Reply::Disk(row.unwrap_or(DiskHistory { boot: None, since: None, restarted: None })))
}

/// Answers with a row of the registry that is absent while it is empty.
fn one_or_default<V: View, T: Wire + Default>(view: &V, key: &[u8], reply: fn(T) -> Reply) -> Answered {
    Ok(reply(read(view, Family::Registry, key)?.unwrap_or_default()))
}

fn bucket_by_id<V: View>(view: &V, id: plinth_protocol::BucketId) -> Answered {
    let named: Option<crate::store::rows::BucketName> = read(view, Family::Registry, &row_keys::bucket_id(id))?;
    let absent = RefusalKind::NoSuchBucket;
    named.map_or(Ok(Reply::Absent(absent)), |it| one(view, &row_keys::bucket_name(&it.name), absent, Reply::Bucket))
}

/// Answers with one row of the registry.
fn one<V: View, T: Wire>(view: &V, key: &[u8], absent: RefusalKind, reply: fn(T) -> Reply) -> Answered {
    Ok(read(view, Family::Registry, key)?.map_or(Reply::Absent(absent), reply))
}

/// Returns the bucket that must be open for a query.
fn bucket_of(query: &Query) -> Option<BucketId> {
    match query {
        Query::Object(query) | Query::UnsharedObject(query) => Some(query.bucket),
        Query::Versions(query) => Some(query.bucket),
        Query::Parts(query) => Some(query.bucket),
        Query::Upload(query) => Some(query.bucket),
        Query::List(query) | Query::Snapshot(query) => Some(query.bucket),
        Query::Uploads(query) => Some(query.bucket),
        Query::Rules(bucket) => Some(*bucket),
        _ => None,
    }
}

fn is_open<V: View>(view: &V, bucket: BucketId) -> Result<bool, StateError> {
    Ok(view.get(Family::State, &row_keys::open_bucket(bucket))?.is_some())
}

/// Returns whether a query would list a part of a clone as if it were all.
fn is_incomplete<V: View>(view: &V, query: &Query) -> Result<bool, StateError> {
    let listed = bucket_of(query).filter(|_| matches!(query, Query::List(_) | Query::Versions(_)));
    let Some(bucket) = listed else { return Ok(false) };
    Ok(point_in_time::derivation(view, bucket)?.is_some_and(|derived| !derived.is_ready))
}

fn open_upload<V: View>(
    view: &V,
    bucket: BucketId,
    key: &str,
    upload: UploadId,
) -> Result<Option<UploadRow>, StateError> {
    let row: Option<UploadRow> = read(view, Family::Uploads, &row_keys::upload(bucket, key, upload))?;
    let opened = listing::opened(view, bucket)?;
    Ok(row.filter(|row| opened.is_some_and(|opened| row.initiated >= opened)))
}

fn registered<V: View, T: Wire>(view: &V, tag: u8) -> Result<Vec<T>, StateError> {
    let mut cursor = view.cursor(Family::Registry, &KeyRange::of_prefix(&[tag]))?;
    let mut records = Vec::new();
    while let Some((_, row)) = cursor.item() {
        records.push(rows::decode(Family::Registry, row)?);
        cursor.step()?;
    }
    Ok(records)
}

fn object<V: View>(view: &V, query: &ObjectQuery) -> Answered {
    let row = match version_lookup::find(view, query.bucket, &query.key, query.version)? {
        None => match point_in_time::shown(view, query.bucket, &query.key, query.version)? {
            Ok(row) => row,
            Err(why) => return Ok(Reply::Absent(why)),
        },
        Some(found) if found.row.marker => return Ok(Reply::Marker(found.row)),
        Some(found) => found.row,
    };
    let link = row.link.as_deref().copied();
    let row = match link {
        Some(link) => point_in_time::followed(view, &query.key, link, row)?,
        None => row,
    };
    if !query.body {
        return Ok(Reply::Object(ObjectView { row, body: None }));
    }
    let key = match link {
        Some(link) => row_keys::body(link.bucket, &query.key, Some(link.version)),
        None => Holder::of_object(query.bucket, &query.key, &row).row(),
    };
    // The two rows come and go in one batch: one without the other is damage.
    let Some(body) = read::<V, ObjectBody>(view, Family::Bodies, &key)? else {
        return Err(StateError::Row { family: Family::Bodies.name(), source: WireError::Truncated });
    };
    Ok(Reply::Object(ObjectView { row, body: Some(body) }))
}

fn body<V: View>(view: &V, owner: &Owner) -> Answered {
    Ok(version_lookup::body_of(view, owner)?.map_or(Reply::Absent(RefusalKind::NoSuchKey), |row| Reply::Body(row.body)))
}

fn matches<V: View>(view: &V, bucket: BucketId, selector: &Selector) -> Result<Matches, StateError> {
    let (prefix, limit, (delimiter, after, after_version, after_modified)) =
        (selector.key.clone(), LIST_ENTRIES_MAX, Default::default());
    let page = version_listing::list(
        view,
        &VersionsQuery { bucket, prefix, delimiter, after, after_version, after_modified, limit },
    )?;
    let (prefix, (delimiter, after_key, after_upload)) = (selector.key.clone(), Default::default());
    let open = listing::uploads(view, &UploadsQuery { bucket, prefix, delimiter, after_key, after_upload, limit })?;
    Ok(Matches {
        versions: page.entries.iter().filter(|it| selector.selects(&it.key) && !it.row.marker).count() as u64,
        uploads: open.uploads.iter().filter(|it| selector.selects(&it.key)).count() as u64,
        is_partial: (page.more && page.entries.last().is_none_or(|it| selector.selects(&it.key)))
            || (open.more && open.uploads.last().is_none_or(|it| selector.selects(&it.key))),
    })
}

fn kek_ring<V: View>(view: &V, scope: KekScope) -> Answered {
    Ok(crate::keys::keks::ring(view, scope)?.map_or(Reply::Absent(RefusalKind::NoSuchBucket), Reply::KekRing))
}

fn certificates<V: View>(view: &V) -> Answered {
    let certificates = registered(view, row_keys::registry::CERTIFICATE)?;
    let header: Option<MapHeader> = read(view, Family::Registry, &row_keys::header())?;
    let revoked = header.map(|header| header.revoked).unwrap_or_default();
    Ok(Reply::Certificates(CertificateList { certificates, revoked }))
}

fn upload<V: View>(view: &V, query: &UploadQuery) -> Answered {
    let row = open_upload(view, query.bucket, &query.key, query.upload)?;
    Ok(row.map_or(Reply::Absent(RefusalKind::NoSuchUpload), Reply::Upload))
}

/// Whether an upload is open, or has become an object that still exists.
fn has_upload<V: View>(view: &V, bucket: BucketId, key: &str, upload: UploadId) -> Result<bool, StateError> {
    if open_upload(view, bucket, key, upload)?.is_some() {
        return Ok(true);
    }
    Ok(version_lookup::finished(view, bucket, key, upload)?.is_some())
}

fn parts<V: View>(view: &V, query: &PartsQuery) -> Answered {
    if !has_upload(view, query.bucket, &query.key, query.upload)? {
        return Ok(Reply::Absent(RefusalKind::NoSuchUpload));
    }
    let mut range = KeyRange::of_prefix(&row_keys::upload(query.bucket, &query.key, query.upload));
    range.start = row_keys::part(query.bucket, &query.key, query.upload, query.from);
    let mut page = PartsPage { parts: Vec::new(), more: false };
    page.more = each_row(view, Family::Parts, &range, query.limit, |place, row| {
        let number = row_keys::parse_part_number(place).map_err(rows::unreadable(Family::Parts))?;
        page.parts.push((number, rows::decode::<PartRow>(Family::Parts, row)?));
        Ok(Taken::Line)
    })?;
    Ok(Reply::Parts(page))
}

/// Answers with the stripes that bear no further loss; where there are none, without a look at the others.
fn exposed<V: View>(view: &V, query: &DueQuery) -> Answered {
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    match shard.and_then(|shard| shard.exposed) {
        Some(1..) => fill_ins(view, query, is_exposed),
        _ => Ok(Reply::FillIns(FillInPage { rows: Vec::new(), more: false })),
    }
}

fn fill_ins<V: View>(view: &V, query: &DueQuery, is_wanted: fn(&StripeRef) -> bool) -> Answered {
    let mut page = FillInPage { rows: Vec::new(), more: false };
    page.more = each_row(view, Family::FillIns, &after(&query.after), query.limit, |place, row| {
        let row: MissingFragments = rows::decode(Family::FillIns, row)?;
        if row.at >= query.before || !is_wanted(&row.stripe) {
            return Ok(Taken::Nothing);
        }
        page.rows.push(FillInRow { row: Bytes::copy_from_slice(place), owner: row.owner, stripe: row.stripe });
        Ok(Taken::Line)
    })?;
    Ok(Reply::FillIns(page))
}

/// Returns the open buckets with what the shard holds of each, and the offsets of those that it shares.
fn open_buckets<V: View>(view: &V, shard: Option<&ShardRow>) -> Result<[Vec<(BucketId, BucketUsage)>; 2], StateError> {
    let range = shard.and_then(|shard| shard.range.as_deref());
    let (is_trimming, mut buckets, mut offsets) =
        (shard.is_some_and(|shard| shard.trim.is_some()), Vec::new(), Vec::new());
    let mut cursor = view.cursor(Family::State, &KeyRange::of_prefix(row_keys::OPEN_BUCKETS))?;
    while let Some((place, row)) = cursor.item() {
        let bucket = row_keys::parse_open_bucket(place).map_err(rows::unreadable(Family::State))?;
        let OpenBucketRow { objects, bytes, .. } = rows::decode(Family::State, row)?;
        let is_gone = match range.filter(|_| is_trimming && objects > 0) {
            Some(range) => !range.meets(ranges::home(view, bucket)?),
            None => false,
        };
        buckets.push((
            bucket,
            if is_gone { BucketUsage { objects: 0, bytes: 0 } } else { BucketUsage { objects, bytes } },
        ));
        cursor.step()?;
    }
    let mut cursor = view.cursor(Family::State, &KeyRange::of_prefix(&[row_keys::USAGE_OFFSET]))?;
    while let Some(((place, row), range)) = cursor.item().zip(range) {
        let bucket = row_keys::parse_open_bucket(place).map_err(rows::unreadable(Family::State))?;
        let rows::UsageOffset { objects, bytes, .. } = rows::decode(Family::State, row)?;
        if is_open(view, bucket)? && range.meets(ranges::home(view, bucket)?) {
            offsets.push((bucket, BucketUsage { objects, bytes }));
        }
        cursor.step()?;
    }
    Ok([buckets, offsets])
}

fn shard_stat<V: View>(view: &V, group: GroupId) -> Answered {
    let shard: Option<ShardRow> = read(view, Family::State, row_keys::SHARD)?;
    let [buckets, offsets] = open_buckets(view, shard.as_ref())?;
    let count = |of: fn(&ShardRow) -> u64| shard.as_ref().map_or(0, of);
    let trimmed = shard.as_ref().and_then(|shard| Some(shard.trim.as_ref()?.removed));
    // The shard's own counters still have the buckets that a split has given away.
    let of_buckets =
        |of: fn(&BucketUsage) -> u64| trimmed.map(|_| buckets.iter().map(|it| of(&it.1)).fold(0, u64::saturating_add));
    let filling: Option<rows::MoveSearch> = read(view, Family::State, row_keys::INDEX_FILL)?;
    let rows = filling.and_then(|walk| walk.passed).unwrap_or(0);
    Ok(Reply::ShardStat(ShardStat {
        index: shard.as_ref().and_then(|shard| shard.is_indexed).map(|is_complete| IndexState { is_complete, rows }),
        trimmed,
        narrow: shard.as_ref().and_then(|shard| shard.narrow),
        packs: shard.as_ref().and_then(|shard| Some(shard.packing.as_ref()?.counts)),
        offsets,
        wrong_index: shard.as_ref().filter(|shard| shard.is_index_wrong).map(|_| group),
        incomplete_snapshots: snapshots::incomplete(view, shard.as_ref().and_then(|shard| shard.range.as_deref()))?,
        objects: of_buckets(|it| it.objects).unwrap_or(count(|shard| shard.objects)),
        object_bytes: of_buckets(|it| it.bytes).unwrap_or(count(|shard| shard.object_bytes)),
        uploads: count(|shard| shard.uploads),
        deferred_deletes: count(|shard| shard.deferred_deletes),
        fill_ins: count(|shard| shard.fill_ins),
        discards: shard.as_ref().and_then(|shard| shard.discards).filter(|discards| *discards > 0),
        fence: shard.as_ref().map_or(WriterId(0), |shard| shard.fence),
        buckets,
        expiry_held_ms: shard.as_ref().and_then(|shard| shard.expiry_held_ms),
        exposed: shard.as_ref().and_then(|shard| shard.exposed),
        lost: shard.as_ref().and_then(|shard| shard.lost),
        away: shard.as_ref().and_then(|shard| shard.away),
        unsettled: shard.as_ref().and_then(|shard| shard.unsettled),
        leftovers: deletes::has_leftovers(view, shard.as_ref().and_then(|shard| shard.left_at))?,
        unchecked_recovery_ms: shard.as_ref().and_then(|shard| shard.unchecked_recovery_ms),
        gaps: shard.as_ref().and_then(|shard| Some(shard.clock.as_ref()?.gaps.clone())).unwrap_or_default(),
        offset_ms: shard.as_ref().map(|shard| shard.calendar().offset_ms()).filter(|offset_ms| *offset_ms > 0),
        recovered: shard.as_ref().and_then(|shard| shard.recovered.clone()),
        condemned: shard.as_ref().and_then(|shard| shard.condemned),
        damaged: shard.as_ref().and_then(|shard| shard.damaged),
        damaged_lost: shard.as_ref().and_then(|shard| shard.damaged_lost),
        // What the last move means is known once all rows have been looked through.
        moves: shard.filter(|shard| !shard.searches).and_then(|shard| shard.moves),
    }))
}

fn map<V: View>(view: &V, known: Option<Epoch>) -> Result<Option<Reply>, StateError> {
    let Some(header) = read::<V, MapHeader>(view, Family::Registry, &row_keys::header())? else {
        return Ok(None);
    };
    if known == Some(header.epoch) {
        return Ok(Some(Reply::MapUnchanged));
    }
    let nodes: Vec<NodeRow> = registered(view, row_keys::registry::NODE)?;
    Ok(Some(Reply::Map(ClusterMap {
        nodes: nodes.into_iter().map(|row| NodeRecord { public_key: row.public_key, ..row.node }).collect(),
        disks: registered(view, row_keys::registry::DISK)?,
        pgs: registered(view, row_keys::registry::PG)?,
        ..bare_map(view, header)?
    })))
}

fn map_changes<V: View>(view: &V, cursor: &MapCursor) -> Answered {
    let header = read(view, Family::Registry, &row_keys::header())?;
    let known: Option<rows::MapRevision> = read(view, Family::Registry, &row_keys::map_revision())?;
    let Some((header, known)) = header.zip(known) else { return answer_of_system(view, &Query::Map(None)) };
    if cursor.revision == known.revision && cursor.after.is_none() {
        return Ok(Reply::MapUnchanged);
    }
    Ok(Reply::MapChanges(Box::new(crate::cluster::map_changes::page(view, &known, cursor, bare_map(view, header)?)?)))
}

/// Returns the shards in the order of their ranges.
pub(crate) fn shards<V: View>(view: &V) -> Result<Vec<ShardRecord>, StateError> {
    let mut shards: Vec<ShardRecord> = registered(view, registry::SHARD)?;
    shards.sort_by(|one, other| one.start.place().cmp(&other.start.place()));
    Ok(shards)
}

/// Returns the map without nodes, disks and placement groups.
fn bare_map<V: View>(view: &V, header: MapHeader) -> Result<ClusterMap, StateError> {
    let shards = shards(view)?;
    Ok(ClusterMap {
        cluster: header.cluster,
        epoch: header.epoch,
        nodes: Vec::new(),
        disks: Vec::new(),
        pgs: Vec::new(),
        shards,
        code: header.code,
        fragment_bytes_max: header.fragment_bytes_max,
        name: header.name,
        voters: header.voters,
        feature_level: header.feature_level,
        denied_nodes: header.denied,
        revoked_certificates: header.revoked.into_iter().map(|revoked| revoked.serial).collect(),
        next_pg: header.next_pg,
        guards_replicas: header.guards_replicas,
        security: header.security,
        pools: header.pools,
        sets: header.sets,
        removed_moves: header.removed_moves,
        calendar: header.calendar,
    })
}

/// Answers from the list by account.
fn buckets_of<V: View>(view: &V, query: &BucketsQuery, account: &str) -> Answered {
    let mut range = KeyRange::of_prefix(&row_keys::bucket_of_account(account, &query.prefix));
    if let Some(after) = &query.after {
        range.start = range.start.max([&row_keys::bucket_of_account(account, after)[..], &[0]].concat());
    }
    let mut page = BucketsPage { buckets: Vec::new(), more: false };
    page.more = each_row(view, Family::Registry, &range, query.limit, |_, row| {
        let BucketName { name } = rows::decode(Family::Registry, row)?;
        let bucket: Option<BucketRow> = read(view, Family::Registry, &row_keys::bucket_name(&name))?;
        page.buckets.extend(bucket);
        Ok(Taken::Line)
    })?;
    Ok(Reply::Buckets(page))
}

fn buckets<V: View>(view: &V, query: &BucketsQuery) -> Answered {
    if let Some(account) = &query.account {
        let progress: Option<BucketsByAccount> = read(view, Family::Registry, &row_keys::buckets_by_account())?;
        if progress.is_some_and(|progress| progress.complete) {
            return buckets_of(view, query, account);
        }
    }
    let mut range = KeyRange::of_prefix(&row_keys::bucket_name(&query.prefix));
    if let Some(after) = &query.after {
        range.start = range.start.max([&row_keys::bucket_name(after)[..], &[0]].concat());
    }
    let mut page = BucketsPage { buckets: Vec::new(), more: false };
    page.more = each_row(view, Family::Registry, &range, query.limit, |_, row| {
        page.buckets.push(rows::decode::<BucketRow>(Family::Registry, row)?);
        Ok(Taken::Line)
    })?;
    Ok(Reply::Buckets(page))
}
