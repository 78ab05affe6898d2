//! What a bucket receives from another cluster: writes with `x-plinth-replica`, and changes of a replica's tags and lock.

use http::{HeaderMap, HeaderValue, Response, StatusCode};
use plinth_iam::policy::Action;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::meta::{ChangeObject, ObjectChange, ObjectCommand, RefusalKind};
use plinth_protocol::replication::{PEER_HEADER, Peer, REPLICA_HEADER, Replica, ReplicaState};

use super::answer::decided;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::reply::{self, Body};
use crate::request_trace::Stage;
use crate::store::{GRANTED_BUCKET, GRANTED_KEY};
use crate::{lock, tags};

/// Reads what makes a write a replica. Beside the action of its operation the caller needs `action`.
///
/// A client's write to a standby is refused here, before its body is stored. The commit decides again.
pub(super) async fn read(call: &Call<'_>, action: Action) -> S3Result<Option<Box<Replica>>> {
    if call.head.has(REPLICA_HEADER) {
        return Box::pin(authorised(call, action)).await.map(|replica| Some(Box::new(replica)));
    }
    // The remembered row may be from before a failover.
    if call.bucket()?.rules().standing.as_ref().is_some_and(|standing| standing.is_standby)
        && Box::pin(call.store.rules(call.grant()?)).await?.standing().is_standby
    {
        return Err(RefusalKind::Standby.into());
    }
    Ok(None)
}

/// Checks that the caller may do this to replicas.
pub(super) fn demand(call: &Call<'_>, action: Action) -> S3Result<()> {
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
    let others = ["if-match", "if-none-match", "x-amz-client-token", "x-amz-write-offset-bytes"];
    if others.iter().any(|name| call.head.has(name)) || call.head.query.has("versionId") {
        return Code::InvalidRequest.fail("A replica has no condition, token, offset or versionId.");
    }
    // These may change a version that exists.
    for (time, action) in [
        (replica.changed.tags, Action::ReplicateTags),
        (replica.changed.tags, Action::PutObjectTagging),
        (replica.changed.retention, Action::PutObjectRetention),
        (replica.changed.legal_hold, Action::PutObjectLegalHold),
    ] {
        time.map_or(Ok(()), |_| demand(call, action))?;
    }
    let version = replica.version.to_string();
    let bypass = replica.changed.retention.is_some() && call.access.may_bypass(call.grant()?, Some(&version)).await?;
    Ok(Replica { here: call.inner.config.location.clone(), bypass, ..replica })
}

/// UpdateReplica. It also tells the sender whether the key has the version.
pub(super) async fn update(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let replica = authorised(call, Action::ReplicateObject).await?;
    let (tags, lock) = (tags::from_header(call.head)?, lock::from_headers(call.head)?.unwrap_or_default());
    let change = ObjectChange::Replica(Box::new(ReplicaState { replica, tags, lock }));
    let change = ChangeObject { bucket: GRANTED_BUCKET, key: GRANTED_KEY, version: None, request: None, change };
    decided(call.store.commit(call.grant()?, ObjectCommand::ChangeObject(change), None).await?)?;
    call.trace.end(Stage::Commit);
    Ok(reply::empty(StatusCode::OK))
}

/// Tells a sender that the bucket takes replicas, and where it stands.
pub(super) fn put_peer(call: &Call<'_>, rules: &BucketRules, out: &mut HeaderMap) {
    let (standing, location) = (rules.standing(), call.inner.config.location.clone());
    let peer = Peer { location, generation: standing.generation, heir: standing.heir };
    let is_told = call.access.account().is_some() && call.store.check_can_replicate().is_ok();
    if let Some(value) = HeaderValue::try_from(peer.to_string()).ok().filter(|_| is_told) {
        out.insert(PEER_HEADER, value);
    }
}
