//! Handles the calls that the other site of a pair sends to `PUT /_site`. Replicas don't come this way: they are
//! ordinary S3 requests, which `ops/replication` handles.

use aws_lc_rs::digest;
use http::{Method, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use plinth_client::{Client, Standby};
use plinth_protocol::bucket::names::is_bucket_name;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::COPIES_MAX;
use plinth_protocol::site::calls::{
    Backlog, Greeting, Likeness, PIECES_MAX, SITE_CALL_BYTES_MAX, SITE_PATH, SiteCall, SiteCopy, VersionFacts,
};
use plinth_protocol::site::gaps::GapKind;
use plinth_protocol::site::keys::KEY_STEPS_MAX;
use plinth_protocol::site::state::{SiteProgress, SiteReport, SiteState};
use plinth_protocol::site::{Position, SITE_ACCOUNT, SiteRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use std::pin::Pin;
use std::time::Duration;

use crate::auth::signature::{PayloadProof, Verified};
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{Entry, Head};
use crate::http::reply::Body;

/// Most calls that a gateway handles at once. That is enough for a round, a drill, and some calls whose connections
/// have broken.
pub(crate) const CALLS_AT_A_TIME: usize = 8;
/// How long the body of a call may take.
const BODY_TIME_MAX: Duration = Duration::from_secs(120);

/// Returns whether a request has the method and path of a call between sites. It does not check who has sent it.
pub(crate) fn is_call(head: &Head) -> bool {
    let is_path = head.target.bucket.as_deref() == Some(SITE_PATH) && head.target.key.is_none();
    is_path && head.method == Method::PUT && head.entry == Entry::Api
}

/// Answers a call whose signature is verified.
pub(crate) async fn answer(
    inner: &Inner,
    verified: &Verified,
    incoming: &mut Option<Incoming>,
) -> S3Result<Response<Body>> {
    let is_peer = verified.principal.account().is_some_and(|account| &**account == SITE_ACCOUNT);
    // Only the peer may call, and its signature must cover the whole body.
    let hash = match &verified.payload {
        PayloadProof::Hash(hash) if is_peer => hash,
        _ => return Err(Code::AccessDenied.into()),
    };
    let _slot = inner.site_calls.try_acquire().map_err(|_| S3Error::from(Code::SlowDown))?;
    let body = tokio::time::timeout(BODY_TIME_MAX, read(incoming.take().ok_or(Code::InternalError)?)).await;
    let body = body.map_err(|_| S3Error::from(Code::RequestTimeout).closing())??;
    if digest::digest(&digest::SHA256, &body).as_ref() != &hash[..] {
        return Err(Code::XAmzContentSHA256Mismatch.into());
    }
    let call = SiteCall::decode(&body).map_err(|_| Code::InvalidRequest.with("The call can't be read."))?;
    let site = inner.client.directory_now().await?.site().cloned().ok_or(Code::AccessDenied)?;
    match perform(inner, &site, call).await {
        Ok(answer) => Ok(Response::new(Body::whole(answer))),
        Err(failure) if failure.kind == FailureKind::Conflict => Code::InvalidBucketState.fail(failure.text),
        Err(failure) => Code::ServiceUnavailable.fail(failure.text),
    }
}

async fn read(mut incoming: Incoming) -> S3Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {
        let frame = frame.map_err(|_| S3Error::from(Code::IncompleteBody).closing())?;
        body.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
        if body.len() > SITE_CALL_BYTES_MAX {
            return Err(S3Error::from(Code::MaxMessageLengthExceeded).closing());
        }
    }
    Ok(body)
}

fn has_valid_bucket_names(copy: &SiteCopy) -> bool {
    copy.accounts.iter().flat_map(|account| &account.buckets).all(|bucket| is_bucket_name(&bucket.name))
}

async fn perform(inner: &Inner, site: &SiteRow, call: SiteCall) -> Result<Vec<u8>, Failure> {
    let client = &inner.client;
    let config = &inner.config;
    // Each site has its own stamps, so they exchange dates.
    let calendar = client.calendar();
    Ok(match calendar.stamped(call) {
        SiteCall::Hello((position, progress)) => {
            calendar.dated(greet(client, site, position, progress).await?).to_wire()
        }
        SiteCall::Copy(copy) if has_valid_bucket_names(&copy) => {
            let own_key = config.wrapping_key.as_ref();
            calendar
                .dated(
                    Standby { client, site, own_key, event_targets: &config.event_targets, copy: &copy }.take().await?,
                )
                .to_wire()
        }
        SiteCall::Compare((bucket, versions)) if versions.len() <= COPIES_MAX => {
            // After pairing again, the standby may ask before the bucket has joined the new pair here.
            let row = client.bucket_now(&bucket).await?;
            match row.filter(|row| site.has(&row.owner) && row.rules().may_have_been_paired()) {
                Some(row) => client.compare_versions(row.bucket, &versions).await?.to_wire(),
                None => vec![Likeness::Missing; versions.len()].to_wire(),
            }
        }
        SiteCall::Latest((bucket, keys)) if keys.len() <= KEY_STEPS_MAX => {
            let bucket = followed_bucket(client, site, &bucket).await?;
            let peer = bucket.rules().site_rule().map(|rule| &rule.destination);
            let rows = client.latest_rows(bucket.bucket, &keys).await?;
            let facts = keys.iter().zip(rows).filter_map(|(key, row)| Some(VersionFacts::with_queue(key, &row?, peer)));
            calendar.dated(Vec::from_iter(facts)).to_wire()
        }
        SiteCall::Follow((bucket, keys)) if keys.len() <= KEY_STEPS_MAX => {
            client.follow_keys(&followed_bucket(client, site, &bucket).await?, keys).await?.to_wire()
        }
        SiteCall::Current((bucket, after)) => {
            calendar.dated(client.current_page(&followed_bucket(client, site, &bucket).await?, &after).await?).to_wire()
        }
        SiteCall::Digests((bucket, pieces)) if pieces.len() <= PIECES_MAX => {
            client.piece_digests(followed_bucket(client, site, &bucket).await?.bucket, &pieces).await.to_wire()
        }
        SiteCall::Backlog => calendar.dated(backlog(client, site).await?).to_wire(),
        SiteCall::LostStripes => client.lost_stripes().await?.to_wire(),
        _ => return Err(conflict("the call names too many versions, or a bucket that can't exist")),
    })
}

fn conflict(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Conflict, text)
}

/// Stores the progress that the active site reports, and responds with this site's position.
async fn greet(client: &Client, site: &SiteRow, theirs: Position, progress: SiteProgress) -> Result<Greeting, Failure> {
    if site.position.follows(theirs) {
        client.report_site(SiteReport::Progress(progress)).await?;
    }
    let SiteState { accepted, peer_paired_s, .. } = client.site(false).await?.state;
    let position = site.position.shown();
    let map = client.map();
    Ok(Greeting {
        profile: map.has(Feature::ProfileEditions).then(|| map.security().profile.unwrap_or(0)),
        position,
        accepted,
        paired_s: site.paired_s,
        peer_paired_s,
        checks_keys: client.checks_site_keys(),
        claim_ms: position.until_ms.map(|until_ms| until_ms.saturating_sub(client.system_ms())),
    })
}

/// Returns a bucket of the pair, for the calls that only a standby serves. Fails if this site leads.
async fn followed_bucket(client: &Client, site: &SiteRow, name: &str) -> Result<BucketRow, Failure> {
    let follows =
        |row: &BucketRow| site.has(&row.owner) && row.rules().site_rule().is_some() && !site.position.role.leads();
    let row = client.bucket_now(name).await?.map(|row| BucketRow::clone(&row)).filter(follows);
    row.ok_or_else(|| conflict(format!("no bucket {name} follows the caller here")))
}

/// Returns a standby's gaps. Conflicts and lost stripes take long to find, so they come from the first gateway's last
/// report.
async fn backlog(client: &Client, site: &SiteRow) -> Result<Backlog, Failure> {
    if site.position.role.leads() {
        return Err(conflict("this site does not follow the caller"));
    }
    let SiteState { changes, own_gaps, .. } = client.site(false).await?.state;
    let queues = client.site_queues().await?;
    let mut backlog = client.own_backlog(site, &queues, &changes).await?;
    backlog.gaps.extend(own_gaps.into_iter().filter(|gap| gap.is(GapKind::Conflict) || gap.is(GapKind::Damage)));
    Ok(Backlog { doubted: client.doubted_keys(&queues, &changes).await?, ..backlog })
}
