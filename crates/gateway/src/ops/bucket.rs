//! The basic bucket operations: CreateBucket, HeadBucket, DeleteBucket, ListBuckets, GetBucketLocation and the like.

pub(crate) mod access_log;
pub(crate) mod bucket_access;
pub(crate) mod configuration;
pub(crate) mod inventory;
pub(crate) mod lifecycle;
pub(crate) mod payment;
pub(crate) mod web;

use http::{HeaderValue, Response, StatusCode, header};
use plinth_iam::directory::account_id;
use plinth_iam::policy::Action;
use plinth_protocol::bucket::names::is_bucket_name;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::meta::{BucketsQuery, Outcome};
use plinth_protocol::object::Tags;
use plinth_protocol::object::lock::LockRule;
use std::sync::Arc;

use super::answer::{decided, unexpected};
use super::object::tagging;
use crate::bucket::reserved_names;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::reply::{self, Body};
use crate::object::tags::{self, BUCKET_TAGS_MAX};
use crate::request_trace::Stage;
use crate::support::{CREATE_BUCKET, check_document};
use crate::xml::{UrlEncoded, Writer, XmlLimits, parse};

/// Asks for an atomic bucket, and tells of one.
const SCOPE_HEADER: &str = "x-plinth-bucket-scope";
/// Most buckets in one page of ListBuckets.
const BUCKETS_MAX: u64 = 10_000;
/// Longest name of a region.
const LOCATION_CHARACTERS_MAX: usize = 64;
/// Rows asked of the system group at a time.
const BUCKETS_AT_ONCE: u32 = 1_000;

/// CreateBucket: any location, or none (B1).
pub(super) async fn create(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let name = call.head.bucket().to_owned();
    if !is_bucket_name(&name) {
        return Err(S3Error::from(Code::InvalidBucketName).element("BucketName", name));
    }
    let (location, tags) = read_document(&call.small_document().await?)?;
    let grant = call.access.new_bucket(call.access.action(), location.as_deref())?;
    let owner = call.access.account().ok_or(Code::AccessDenied)?;
    let is_own = call.head.header("x-amz-bucket-namespace")?.as_deref() == Some("account-regional");
    let (id, region) = (account_id(owner), location.as_deref().unwrap_or(&call.inner.config.region));
    reserved_names::check_new(&name, is_own.then_some((&id, region)))?;
    let settings = bucket_access::of_new_bucket(call, owner, location.as_deref())?;
    let changes = first_changes(call, location.as_deref(), &tags)?;
    let outcome = call.store.create_bucket(&grant, owner, location, settings, changes).await?;
    call.trace.end(Stage::Commit);
    decided(outcome)?;
    let mut response = reply::empty(StatusCode::OK);
    let location = HeaderValue::try_from(format!("/{name}")).map_err(|_| S3Error::from(Code::InvalidBucketName))?;
    response.headers_mut().insert(header::LOCATION, location);
    put_arn(&mut response, &name);
    Ok(response)
}

/// Returns the configuration that a request asks for its new bucket. Each part needs a permission of its own.
fn first_changes(call: &Call<'_>, location: Option<&str>, tags: &Tags) -> S3Result<Vec<BucketChange>> {
    let mut changes = Vec::new();
    if call.head.header("x-amz-bucket-object-lock-enabled")?.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        call.access.new_bucket(Action::PutBucketVersioning, location)?;
        call.access.new_bucket(Action::PutBucketObjectLockConfiguration, location)?;
        changes.extend([BucketChange::Versioning(Versioning::Enabled), BucketChange::Lock(LockRule::default())]);
    }
    if call.head.has(SCOPE_HEADER) {
        changes.push(BucketChange::Atomic);
    } else if changes.is_empty() && call.store.has_profile() {
        changes.push(BucketChange::Versioning(Versioning::Enabled));
    }
    if !tags.is_empty() {
        call.access.new_bucket(Action::TagResource, location)?;
        changes.push(tagging::bucket_change(tags)?);
    }
    Ok(changes)
}

fn arn(name: &str) -> String {
    format!("arn:aws:s3:::{name}")
}

fn put_arn(response: &mut Response<Body>, name: &str) {
    if let Ok(arn) = HeaderValue::try_from(arn(name)) {
        response.headers_mut().insert("x-amz-bucket-arn", arn);
    }
}

/// Returns the location and the tags in the body of CreateBucket.
fn read_document(body: &[u8]) -> S3Result<(Option<String>, Tags)> {
    if body.is_empty() {
        return Ok((None, Tags::new()));
    }
    let root = parse(body, XmlLimits::SMALL)?;
    check_document(&root, &CREATE_BUCKET)?;
    let location = root.child_text("LocationConstraint")?.map(str::trim).filter(|text| !text.is_empty());
    let is_region = |text: &str| {
        text.len() <= LOCATION_CHARACTERS_MAX && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if let Some(text) = location.filter(|text| !is_region(text)) {
        let shown: String = text.chars().take(LOCATION_CHARACTERS_MAX).collect();
        return Err(S3Error::argument("LocationConstraint", &shown, "The location is not the name of a region."));
    }
    let tags = root.child("Tags")?.map(|parent| tags::from_xml(parent, BUCKET_TAGS_MAX)).transpose()?;
    Ok((location.map(str::to_owned), tags.unwrap_or_default()))
}

/// HeadBucket.
pub(super) fn head(call: &Call<'_>) -> S3Result<Response<Body>> {
    let bucket = call.bucket()?;
    let mut response = reply::empty(StatusCode::OK);
    call.put_region(response.headers_mut())?;
    response.headers_mut().insert("x-amz-access-point-alias", HeaderValue::from_static("false"));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    put_arn(&mut response, &bucket.name);
    if bucket.rules().atomic {
        response.headers_mut().insert(SCOPE_HEADER, HeaderValue::from_static("atomic"));
    }
    Ok(response)
}

/// DeleteBucket (B3).
pub(super) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let outcome = call.store.delete_bucket(call.grant()?).await?;
    call.trace.end(Stage::Commit);
    match decided(outcome)? {
        (Outcome::Done, _) => Ok(reply::empty(StatusCode::NO_CONTENT)),
        _ => Err(unexpected("Done")),
    }
}

/// GetBucketLocation: `us-east-1` shows as empty (B1).
pub(super) fn location(call: &Call<'_>) -> S3Result<Response<Body>> {
    let bucket = call.bucket()?;
    let region = bucket.location.as_deref().unwrap_or(&call.inner.config.region);
    let mut xml = Writer::document(200);
    xml.root("LocationConstraint");
    if region != "us-east-1" {
        xml.chars(region);
    }
    xml.close("LocationConstraint");
    Ok(reply::xml(xml))
}

/// GetBucketAccelerateConfiguration: empty.
pub(super) fn accelerate(call: &Call<'_>) -> S3Result<Response<Body>> {
    call.bucket()?;
    let mut xml = Writer::document(160);
    xml.root("AccelerateConfiguration");
    xml.close("AccelerateConfiguration");
    Ok(reply::xml(xml))
}

/// Analytics, metrics, intelligent tiering: the list is empty, one of them does not exist.
pub(super) fn configuration(call: &Call<'_>) -> S3Result<Response<Body>> {
    call.bucket()?;
    if call.head.query.has("id") {
        return Err(Code::NoSuchConfiguration.into());
    }
    let root = match () {
        () if call.head.query.has("analytics") => "ListBucketAnalyticsConfigurationsResult",
        () if call.head.query.has("metrics") => "ListMetricsConfigurationsResult",
        () => "ListBucketIntelligentTieringConfigurationsOutput",
    };
    let mut xml = Writer::document(200);
    xml.root(root);
    xml.flag("IsTruncated", false);
    xml.close(root);
    Ok(reply::xml(xml))
}

/// ListBuckets: those of the caller's account that the caller may see, by name.
pub(super) async fn list(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let account = call.access.account().ok_or(Code::AccessDenied)?.to_owned();
    let query = &call.head.query;
    let most = query.number("max-buckets", 1, BUCKETS_MAX)?.unwrap_or(BUCKETS_MAX) as usize;
    let prefix = query.get("prefix").unwrap_or_default().to_owned();
    let token = query.get("continuation-token").filter(|token| !token.is_empty());
    let mut after = token.map(super::object::list::decode_token).transpose()?.map(|place| place.after);
    let region = query.get("bucket-region").map(str::to_owned);
    let mut found = Vec::new();
    loop {
        let ask = BucketsQuery {
            prefix: prefix.clone(),
            after: after.clone(),
            limit: BUCKETS_AT_ONCE,
            account: Some(account.clone()),
        };
        let page = call.store.buckets(call.grant()?, ask).await?;
        after = page.buckets.last().map(|row| row.name.clone());
        // A database of an older version does not know whose buckets are whose.
        let own = page.buckets.into_iter().filter(|row| row.owner == account && row.exists());
        let here = |location: Option<&str>| {
            region.as_deref().is_none_or(|region| location.unwrap_or(&call.inner.config.region) == region)
        };
        for row in own.filter(|row| here(row.location.as_deref())).map(Arc::new) {
            found.extend(call.access.may_see(&row).then_some(row));
            // A decision can take a millisecond.
            tokio::task::yield_now().await;
        }
        if !page.more || found.len() > most {
            break;
        }
    }
    call.trace.end(Stage::Row);
    let more = found.len() > most;
    found.truncate(most);
    let mut xml = Writer::document(300 + found.len() * 160);
    xml.root("ListAllMyBucketsResult");
    xml.owner(&account);
    xml.open("Buckets");
    for row in &found {
        xml.open("Bucket");
        xml.name("Name", &row.name, UrlEncoded::No);
        xml.plain("CreationDate", &Seconds::of_stamp(row.created, &call.store.calendar()).xml());
        xml.text("BucketRegion", row.location.as_deref().unwrap_or(&call.inner.config.region));
        xml.text("BucketArn", &arn(&row.name));
        xml.close("Bucket");
    }
    xml.close("Buckets");
    if let Some(last) = found.last().filter(|_| more) {
        xml.text("ContinuationToken", &super::object::list::encode_token(&last.name, false));
    }
    if !prefix.is_empty() {
        xml.text("Prefix", &prefix);
    }
    xml.close("ListAllMyBucketsResult");
    Ok(reply::xml(xml))
}
