//! The receiving side of replication: writes from another cluster (`x-plinth-replica`), and changes of a replica's tags
//! and lock.

use http::{HeaderMap, HeaderValue, Response, StatusCode};
use plinth_iam::policy::Action;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ChangeObject, ObjectChange, ObjectCommand, RefusalKind};
use plinth_protocol::object::lock::{LegalHold, ObjectLock};
use plinth_protocol::replication::{PEER_HEADER, Peer, REPLICA_HEADER, Replica, ReplicaState};

use crate::auth::s3_condition_keys::Stated;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY};
use crate::http::reply::{self, Body};
use crate::object::{lock, tags};
use crate::ops::answer::decided;
use crate::request_trace::Stage;

/// Reads what makes a write a replica. Beside the action of its operation the caller needs `action`.
///
/// A client's write to a standby is refused here, before its body is stored. The commit decides again.
pub(crate) async fn read(call: &Call<'_>, action: Action) -> S3Result<Option<Box<Replica>>> {
    if call.head.has(REPLICA_HEADER) {
        return Box::pin(authorised(call, action)).await.map(|replica| Some(Box::new(replica)));
    }
    // The remembered row may be from before a failover.
    if call.bucket()?.rules().refuses_clients() && Box::pin(call.store.rules(call.grant()?)).await?.refuses_clients() {
        return Err(RefusalKind::Standby.into());
    }
    Ok(None)
}

/// Checks that the caller may do this to replicas.
pub(crate) fn demand(call: &Call<'_>, action: Action) -> S3Result<()> {
    match call.access.account().is_some() && call.access.also_allows(call.grant()?, action, None) {
        true => Ok(()),
        false => Err(Code::AccessDenied.into()),
    }
}

async fn authorised(call: &Call<'_>, action: Action) -> S3Result<Replica> {
    demand(call, action)?;
    call.store.check_can_replicate()?;
    let text = call.head.header(REPLICA_HEADER)?.unwrap_or_default();
    let replica = Replica::parse(&text).ok_or_else(|| S3Error::argument(REPLICA_HEADER, &text, "It can't be read."))?;
    let calendar = call.store.calendar();
    let offset_ms = call.store.has_feature(Feature::CorrectedTime).then(|| calendar.offset_ms());
    let replica = Replica { offset_ms, ..calendar.stamped(replica) };
    let others = ["if-match", "if-none-match", "x-amz-client-token", "x-amz-write-offset-bytes"];
    if others.iter().any(|name| call.head.has(name)) || call.head.query.has("versionId") {
        return Code::InvalidRequest.fail("A replica has no condition, token, offset or versionId.");
    }
    check_sender(call).await?;
    check_changes(call, &replica, action).await?;
    let version = replica.version.to_string();
    let bypass = replica.changed.retention.is_some() && call.access.may_bypass(call.grant()?, Some(&version)).await?;
    let announces = call.store.has_feature(Feature::NamedSenders);
    let rules = call.bucket()?.rules();
    let is_from_outside =
        !call.access.is_other_site() && rules.site_rule().is_some() && call.store.has_feature(Feature::SiteChecks);
    let generation = match site_fence(call) {
        Some(fence) if replica.generation >= fence => replica.generation.max(rules.standing().generation),
        _ => replica.generation,
    };
    Ok(Replica { here: call.inner.config.location.clone(), generation, bypass, announces, is_from_outside, ..replica })
}

/// Returns the generation that a replica needs if it comes from the other site. The bucket's own generation may be higher, from
/// an earlier pair or a failover of the single bucket, and the other site can't know that one.
fn site_fence(call: &Call<'_>) -> Option<u64> {
    call.access.directory().site().filter(|_| call.access.is_other_site()).map(|site| site.position.fence)
}

/// Checks that an operator has named the caller as a sender. Senders keep their versions pending after this refusal.
pub(crate) async fn check_sender(call: &Call<'_>) -> S3Result<()> {
    let takes = |rules: &BucketRules| match &rules.senders {
        _ if rules.is_rewinding() => false,
        _ if call.access.is_other_site() => {
            rules.is_site_standby() && call.access.directory().site().is_some_and(|site| !site.position.role.leads())
        }
        Some(senders) => call.access.is_among(&senders.principals),
        None => !call.store.guards_replicas(),
    };
    // The remembered row may be from before the operator's command.
    if takes(call.bucket()?.rules()) {
        return Ok(());
    }
    let rules = call.store.rules(call.grant()?).await?;
    if takes(&rules) {
        return Ok(());
    }
    if rules.is_rewinding() {
        return Code::InvalidBucketState
            .fail("The bucket takes no replicas until its site has judged its unsent changes.");
    }
    Code::InvalidBucketState.fail("The bucket takes no replicas from this principal: see plinth replication accept.")
}

/// Checks that a request of the other site belongs to a replica, for a bucket that follows that site.
pub(crate) async fn check_other_site(call: &Call<'_>) -> S3Result<()> {
    use crate::support::Operation::*;
    match call.operation {
        GetBucketVersioning => Ok(()),
        PutObject | DeleteObject | CreateMultipartUpload | UpdateReplica if call.head.has(REPLICA_HEADER) => {
            check_sender(call).await
        }
        UploadPart | CompleteMultipartUpload | AbortMultipartUpload => check_sender(call).await,
        _ => Err(Code::AccessDenied.into()),
    }
}

/// Decides what a replica may change of a version that exists, as the S3 operations for tags and locks would be decided.
async fn check_changes(call: &Call<'_>, replica: &Replica, action: Action) -> S3Result<()> {
    let (tags, named) = (tags::from_header(call.head)?, lock::from_headers(call.head)?.unwrap_or_default());
    let (changed, mut actions) = (replica.changed, Vec::new());
    let locking = |lock| Stated { lock, ..Stated::default() };
    if changed.tags.is_some() {
        let stated = Stated { tags: tags.clone(), ..Stated::default() };
        actions.extend([(Action::ReplicateTags, stated.clone()), (Action::PutObjectTagging, stated)]);
    }
    // The commit drops a retention that has ended, and takes a missing hold for a lifted one.
    let retention = named.retention.filter(|retention| retention.until_ms > call.access.now_ms());
    let legal_hold = named.legal_hold.or(changed.legal_hold.map(|_| LegalHold::Off));
    if changed.retention.is_some() {
        actions.push((Action::PutObjectRetention, locking(ObjectLock { retention, ..ObjectLock::default() })));
    }
    if changed.legal_hold.is_some() {
        actions.push((Action::PutObjectLegalHold, locking(ObjectLock { legal_hold, ..ObjectLock::default() })));
    }
    if actions.is_empty() {
        return Ok(());
    }
    actions.push((action, Stated { tags, lock: ObjectLock { retention, legal_hold, ..named } }));
    call.access.check_on_version(call.grant()?, replica.version, &actions).await
}

/// UpdateReplica. It also tells the sender whether the key has the version.
pub(crate) async fn update(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let replica = authorised(call, Action::ReplicateObject).await?;
    let (tags, lock) = (tags::from_header(call.head)?, lock::from_headers(call.head)?.unwrap_or_default());
    let state = ReplicaState { replica, tags, lock, lost_entry: None };
    commit_state(call, state.clone()).await?;
    // A standby drops a version that it has lost, so that the sender sends it again.
    if call.access.is_other_site() {
        let lost_entry = call.store.lost_entry(call.grant()?, state.replica.version).await?;
        if lost_entry.is_some() {
            commit_state(call, ReplicaState { lost_entry, ..state }).await?;
        }
    }
    call.trace.end(Stage::Commit);
    Ok(reply::empty(StatusCode::OK))
}

async fn commit_state(call: &Call<'_>, state: ReplicaState) -> S3Result<()> {
    let change = ObjectChange::Replica(Box::new(state));
    let change = ChangeObject { bucket: GRANTED_BUCKET, key: GRANTED_KEY, version: None, request: None, change };
    decided(call.store.commit(call.grant()?, ObjectCommand::ChangeObject(change), None).await?).map(drop)
}

/// Tells a sender that the bucket takes replicas, and where it stands.
pub(crate) fn put_peer(call: &Call<'_>, rules: &BucketRules, out: &mut HeaderMap) {
    let (standing, location) = (rules.standing(), call.inner.config.location.clone());
    let peer = Peer { location, generation: site_fence(call).unwrap_or(standing.generation), heir: standing.heir };
    let is_told = call.access.account().is_some() && call.store.check_can_replicate().is_ok();
    if let Some(value) = HeaderValue::try_from(peer.to_string()).ok().filter(|_| is_told) {
        out.insert(PEER_HEADER, value);
    }
}
