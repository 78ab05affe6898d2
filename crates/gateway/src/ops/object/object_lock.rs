//! The Object Lock operations: a bucket's lock configuration, and a version's retention and legal hold. The commit, not
//! the gateway, decides whether a lock allows a change.

use http::{Response, StatusCode};
use plinth_iam::Grant;
use plinth_protocol::bucket::BucketChange;
use plinth_protocol::meta::{ObjectChange, RefusalKind, RetentionChange};
use plinth_protocol::object::lock::ObjectLock;

use super::object_view::{change_object, object_view};
use crate::auth::s3_condition_keys::Stated;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::reply::{self, Body};
use crate::object::lock;
use crate::ops::bucket::configuration::configure;
use crate::support::{LEGAL_HOLD, OBJECT_LOCK, RETENTION};
use crate::xml::Writer;

/// GetObjectLockConfiguration.
pub(crate) async fn get_configuration(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let rule = call.store.rules(call.grant()?).await?.lock.ok_or(Code::ObjectLockConfigurationNotFoundError)?;
    Ok(document(OBJECT_LOCK.root, |xml| lock::write_rule(xml, &rule)))
}

/// PutObjectLockConfiguration.
pub(crate) async fn put_configuration(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    if matches!(call.head.content_length(), None | Some(0)) && !call.head.is_transfer_chunked() {
        return Err(Code::MissingRequestBodyError.into());
    }
    let rule = lock::read_rule(&call.xml(&OBJECT_LOCK).await?)?;
    configure(call, StatusCode::OK, BucketChange::Lock(rule)).await.map_err(|error| match error.code() {
        Code::InvalidBucketState => Code::InvalidBucketState
            .with("Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration"),
        _ => error,
    })
}

/// GetObjectRetention.
pub(crate) async fn get_retention(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let retention = read(call, |lock| lock.retention).await?;
    Ok(document(RETENTION.root, |xml| {
        xml.text("Mode", lock::mode_name(retention.mode));
        xml.text("RetainUntilDate", &lock::show_date(retention.until_ms));
    }))
}

/// PutObjectRetention.
pub(crate) async fn put_retention(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let retention = lock::read_retention(&call.xml(&RETENTION).await?)?;
    call.authorise_stated(Stated { lock: ObjectLock { retention, ..ObjectLock::default() }, ..Stated::default() })
        .await?;
    // S3 says this before it looks for the key.
    if let Some(over) = retention.filter(|retention| retention.until_ms <= call.access.now_ms()) {
        let error = S3Error::from(RefusalKind::RetentionOver).element("ArgumentName", "RetainUntilDate");
        return Err(error.element("ArgumentValue", lock::show_date(over.until_ms)));
    }
    let bypass = bypasses(call, call.grant()?, None).await?;
    change_object(call, StatusCode::OK, ObjectChange::Retention(RetentionChange { retention, bypass })).await
}

/// GetObjectLegalHold.
pub(crate) async fn get_legal_hold(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let hold = read(call, |lock| lock.legal_hold).await?;
    Ok(document(LEGAL_HOLD.root, |xml| xml.text("Status", lock::hold_name(hold))))
}

/// PutObjectLegalHold.
pub(crate) async fn put_legal_hold(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let hold = lock::read_hold(&call.xml(&LEGAL_HOLD).await?)?;
    let lock = ObjectLock { legal_hold: Some(hold), ..ObjectLock::default() };
    call.authorise_stated(Stated { lock, ..Stated::default() }).await?;
    change_object(call, StatusCode::OK, ObjectChange::LegalHold(hold)).await
}

/// Returns whether the request asks to bypass the governance retention of the granted key, and may. `version` is one from
/// the body.
pub(crate) async fn bypasses(call: &Call<'_>, grant: &Grant, version: Option<&str>) -> S3Result<bool> {
    let asks =
        call.head.header("x-amz-bypass-governance-retention")?.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    Ok(asks && call.access.may_bypass(grant, version).await?)
}

/// Reads a part of the granted version's lock.
async fn read<T>(call: &mut Call<'_>, part: fn(ObjectLock) -> Option<T>) -> S3Result<T> {
    let row = object_view(call, false).await?.row;
    match row.lock.and_then(|lock| part(*lock)) {
        Some(found) => Ok(found),
        None if call.store.rules(call.grant()?).await?.lock.is_none() => Err(RefusalKind::LockNotEnabled.into()),
        None => Err(Code::NoSuchObjectLockConfiguration.into()),
    }
}

fn document(root: &str, content: impl FnOnce(&mut Writer)) -> Response<Body> {
    let mut xml = Writer::document(400);
    xml.root(root);
    content(&mut xml);
    xml.close(root);
    reply::xml(xml)
}
