//! The S3 operation PutObject, and the code that streams a request body into the cluster, which UploadPart uses too.

use bytes::Bytes;
use http::{Response, StatusCode};
use plinth_client::{DataKey, ObjectWriter};
use plinth_iam::policy::Action;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ObjectCommand, Outcome, PutObject, RefusalKind, WriteKind};
use plinth_protocol::object::{ChecksumAlgorithm, Content, Etag, ObjectBody};

use std::time::Duration;

use super::properties::Properties;
use crate::call::Call;
use crate::error::S3Result;
use crate::fairness::Meter;
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY, Piece};
use crate::hashing;
use crate::http::conditions;
use crate::http::head::Entry;
use crate::http::payload::{Claims, OBJECT_BODY_BYTES_MAX, Payload, content_length};
use crate::http::reply::{self, Body};
use crate::object::checksum::{BodyDigest, BodySums};
use crate::object::encryption::{self, RequestedEncryption};
use crate::object::stored;
use crate::object::token::{TokenScope, add_record};
use crate::ops::answer::{decided, put_checksum, put_etag, put_replayed, put_version, unexpected};
use crate::ops::bucket::lifecycle::ExpirationRules;
use crate::ops::keys::sealed;
use crate::ops::replication::replicas;
use crate::request_trace::Stage;

/// How often a write that waits for its account's rate looks whether another account needs its stripe's memory.
const GIVE_WAY_EVERY: Duration = Duration::from_millis(500);

/// Receives a body into the cluster: hashed and copied once, proved, then durable.
///
/// # Errors
/// Whatever is wrong with the body, before anything is made durable beyond garbage.
pub(crate) async fn receive(
    call: &mut Call<'_>,
    piece: Piece<'_>,
    claims: &Claims,
    stored: ChecksumAlgorithm,
    key: Option<DataKey>,
    has_token: bool,
) -> S3Result<(BodyDigest, Content)> {
    if let Piece::Object(_, class) | Piece::Part(.., class) | Piece::Appended { class, .. } = piece {
        call.trace.set_class(class);
    }
    call.store.check_quotas(call.grant()?, piece, content_length(call.head, call.verified.payload)?).await?;
    let mut payload = call.payload(OBJECT_BODY_BYTES_MAX)?;
    let stalled_after = call.inner.config.patience.stalled_after;
    // A token's parameters include the digest, which must be the same for each try, whatever its DEK and its gateway's version.
    let needs_md5 = has_token || claims.have_md5() || !call.store.has_feature(Feature::EtagsWithoutMd5);
    let digest = match key.as_ref().filter(|_| !needs_md5).and_then(DataKey::digest_key) {
        Some(key) => hashing::Running::keyed(&key),
        None => call.inner.hasher.body(payload.length()),
    };
    let mut sums = BodySums::new(digest, Some(stored), claims.algorithm());
    let mut writer = call.store.write(call.grant()?, piece, payload.length(), key).await?;
    let epoch = call.access.suspend();
    let received: S3Result<()> = async {
        while let Some(piece) = next_piece(&mut payload, &mut writer, stalled_after).await? {
            sums.update(&piece).await;
            write_paced(&mut writer, &mut call.trace.meter, &piece, payload.length()).await?;
        }
        Ok(())
    }
    .await;
    call.inner.metrics.received.inc_by(payload.received_bytes());
    call.trace.received(payload.received_bytes());
    call.trace.end(Stage::Body);
    received?;
    call.access.resume_upload(epoch).await?;
    let (digest, md5) = sums.finish();
    claims.check(&digest, payload.trailers())?;
    let (md5, place) = if claims.have_md5() {
        let md5 = md5.finish().await;
        claims.check_md5(md5)?;
        (md5, writer.finish().await)
    } else {
        // Nobody compares it: the body may be hashed while its last bytes are on their way to the disks.
        md5.finish_beside(writer.finish()).await
    };
    call.trace.end(Stage::Durable);
    Ok((digest.with_md5(md5), place?))
}

/// Writes a piece of a body of `length` bytes. It waits for its account's rates before each stripe, never within one:
/// throttled writes would hold all stripe buffers. The stripes of a compressed object end elsewhere, so one of them may be open
/// during that wait. Like any stripe that fills slowly, it gives way to lighter accounts.
pub(crate) async fn write_paced(
    writer: &mut ObjectWriter,
    meter: &mut Option<Meter>,
    mut piece: &[u8],
    length: u64,
) -> S3Result<()> {
    writer.handle_slowness().await?;
    while let Some(meter) = meter.as_mut().filter(|meter| !piece.is_empty() && meter.counted_bytes() < length) {
        let rest = writer.rest_of_stripe();
        while tokio::time::timeout(GIVE_WAY_EVERY, meter.step(rest.end - 1, length)).await.is_err() {
            writer.handle_slowness().await?;
        }
        let (now, later) = piece.split_at(piece.len().min((rest.end - rest.start) as usize));
        writer.write(now).await?;
        piece = later;
    }
    Ok(writer.write(piece).await?)
}

/// Returns the next bytes of a body. While its sender is silent, what the body holds is given back where others wait.
async fn next_piece(
    payload: &mut Payload,
    writer: &mut ObjectWriter,
    stalled_after: Duration,
) -> S3Result<Option<Bytes>> {
    // Many short pauses let the earlier bytes move on as one long pause does, so a slow body is not charged for them either.
    if payload.waited_lately() >= stalled_after {
        payload.handle_stall();
    }
    loop {
        tokio::select! {
            biased;
            piece = payload.next() => return piece,
            () = tokio::time::sleep(stalled_after) => {}
        }
        payload.handle_stall();
        writer.handle_stall().await?;
    }
}

/// PutObject: the condition is decided by the commit that publishes the row.
pub(crate) async fn put_object(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let expectation = conditions::write_expectation(call.head, false)?;
    let mut properties = Properties::read(call)?;
    let epoch = call.access.directory().epoch();
    let headers = stored::read(call.head)?;
    let claims = Claims::read(call.head, call.verified.presigned)?;
    let outlook = ExpirationRules::of(call).await?;
    check_lock(call, &properties).await?;
    let token = TokenScope::read(call.head, call.verified, call.operation, expectation.as_ref())?;
    let algorithm = claims.algorithm().unwrap_or(ChecksumAlgorithm::Crc64Nvme);
    let mut replica = replicas::read(call, Action::ReplicateObject).await?;
    let version = replica.as_ref().map(|replica| replica.version).or_else(|| call.store.draw_version());
    let named = RequestedEncryption::read(call.head)?;
    let key = sealed::new_key(call, call.grant()?, &named).await?;
    let (digest, content) =
        receive(call, Piece::Object(version, properties.class), &claims, algorithm, key.clone(), token.is_some())
            .await?;
    if call.access.directory().epoch() != epoch {
        properties = Properties::read(call)?;
    }
    if replica.is_some() {
        // The version may have arrived, or got other tags, during the body.
        replica = replicas::read(call, Action::ReplicateObject).await?;
    }

    let (kept, customer) = (sealed::kept(&digest, key.as_ref()), named.customer.as_ref());
    // Where the bytes went differs from try to try; what they are does not.
    let token = token.map(|token| {
        token.complete(|hash| {
            sealed::add_to(hash, &token, key.as_ref(), customer);
            add_record(hash, &Etag { md5: digest.md5, parts: None });
            add_record(hash, &digest.size_bytes);
            add_record(hash, &headers);
            if let Some(checksum) = &digest.checksum {
                add_record(hash, checksum);
            }
            properties.add_to(hash);
            if let Some(expectation) = &expectation {
                add_record(hash, expectation);
            }
        })
    });
    let Properties { acl, tags, lock, class } = properties;
    let put = PutObject {
        bucket: GRANTED_BUCKET,
        key: GRANTED_KEY,
        size_bytes: digest.size_bytes,
        etag: Etag { md5: kept.md5, parts: None },
        checksum: kept.checksum,
        body: ObjectBody::new(headers, content),
        expectation,
        acl,
        version,
        tags,
        lock,
        via: (call.head.entry == Entry::Form).then_some(WriteKind::Post),
        replica,
        class,
    };
    let outcome = call.store.commit(call.grant()?, ObjectCommand::PutObject(put), token).await?;
    call.trace.end(Stage::Commit);
    let (outcome, replayed) = decided(outcome)?;
    let Outcome::Object(row) = outcome else { return Err(unexpected("Object")) };
    let mut response = reply::empty(StatusCode::OK);
    put_etag(response.headers_mut(), &row.etag);
    put_version(response.headers_mut(), row.version);
    outlook.put_expiration(response.headers_mut(), &row);
    // The row's may be sealed, and by an earlier try. That one has had the same.
    digest.checksum.iter().for_each(|checksum| put_checksum(response.headers_mut(), checksum));
    encryption::put_new_headers(response.headers_mut(), key.as_ref().map(DataKey::envelope), customer);
    put_replayed(&mut response, replayed);
    Ok(response)
}

/// Refuses a lock that the commit would refuse, before the body is sent. What can't be deleted must come with a checksum.
async fn check_lock(call: &Call<'_>, properties: &Properties) -> S3Result<()> {
    let rule = call.bucket()?.rules().lock;
    if properties.lock.is_some() && rule.is_none() && Box::pin(call.store.rules(call.grant()?)).await?.lock.is_none() {
        return Err(RefusalKind::LockNotEnabled.into());
    }
    let is_locked = properties.lock.is_some();
    if is_locked || rule.is_some_and(|rule| rule.default.is_some()) { call.demand_checksum() } else { Ok(()) }
}
