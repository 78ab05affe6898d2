//! Answers the calls of the other site of a pair. Its replicas come as S3 requests, and pass `ops/replication`.

use aws_lc_rs::digest;
use http::{Method, Response};
use http_body::Body as _;
use hyper::body::Incoming;
use plinth_client::Standby;
use plinth_protocol::replication::COPIES_MAX;
use plinth_protocol::site::calls::{Greeting, Likeness, SITE_CALL_BYTES_MAX, SITE_PATH, SiteCall, SiteCopy};
use plinth_protocol::site::state::{SiteReport, SiteState};
use plinth_protocol::site::{SITE_ACCOUNT, SiteRow};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind};
use std::pin::Pin;
use std::time::Duration;

use crate::auth::signature::{PayloadProof, Verified};
use crate::call::Inner;
use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{Entry, Head, is_bucket_name};
use crate::http::reply::Body;

/// Calls that a gateway answers at a time: a hello or a copy, a drill's, and some whose links have broken.
pub(crate) const CALLS_AT_A_TIME: usize = 8;
/// How long the body of a call may take.
const BODY_TIME_MAX: Duration = Duration::from_secs(120);

/// Returns whether a request is a call of the other site, whoever has sent it.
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
    let (true, PayloadProof::Hash(hash)) = (is_peer, &verified.payload) else { return Err(Code::AccessDenied.into()) };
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

fn has_sound_names(copy: &SiteCopy) -> bool {
    copy.accounts.iter().flat_map(|account| &account.buckets).all(|bucket| is_bucket_name(&bucket.name))
}

async fn perform(inner: &Inner, site: &SiteRow, call: SiteCall) -> Result<Vec<u8>, Failure> {
    let (client, config) = (&inner.client, &inner.config);
    match call {
        SiteCall::Hello((position, progress)) => {
            if site.position.follows(position) {
                client.report_site(SiteReport::Progress(progress)).await?;
            }
            let SiteState { accepted, peer_paired_s, .. } = client.site(false).await?.state;
            Ok(Greeting { position: site.position, accepted, paired_s: site.paired_s, peer_paired_s }.to_wire())
        }
        SiteCall::Copy(copy) if has_sound_names(&copy) => {
            let (own_key, event_targets) = (config.wrapping_key.as_ref(), &config.event_targets);
            Ok(Standby { client, site, own_key, event_targets, copy: &copy }.take().await?.to_wire())
        }
        SiteCall::Compare((bucket, versions)) if versions.len() <= COPIES_MAX => {
            let row = client.bucket_now(&bucket).await?;
            Ok(match row.filter(|row| site.has(&row.owner) && row.rules().site_rule().is_some()) {
                Some(row) => client.compare_versions(row.bucket, &versions).await?.to_wire(),
                None => vec![Likeness::Missing; versions.len()].to_wire(),
            })
        }
        _ => Err(Failure::new(FailureKind::Conflict, "the call names too many versions, or a bucket that can't exist")),
    }
}
