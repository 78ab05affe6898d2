//! The S3 operations on a bucket's versioning: GetBucketVersioning, PutBucketVersioning and ListObjectVersions.

use http::{Response, StatusCode};
use plinth_protocol::HybridTime;
use plinth_protocol::VersionId;
use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::keys::erasure::Selector;
use plinth_protocol::object::versions::{
    EXACT_TIME_ELEMENT, EXACT_TIMES_HEADER, VersionEntry, VersionsPage, VersionsQuery,
};

use super::list::{self, Terms, term};
use crate::auth::acl::Owners;
use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::GRANTED_BUCKET;
use crate::http::dates::Seconds;
use crate::http::reply::{self, Body};
use crate::object::version_id;
use crate::ops::bucket::configuration::configure;
use crate::request_trace::Stage;
use crate::support::VERSIONING;
use crate::xml::{UrlEncoded, Writer, XmlLimits};

fn status_name(versioning: Versioning) -> &'static str {
    match versioning {
        Versioning::Enabled => "Enabled",
        Versioning::Suspended => "Suspended",
    }
}

/// Refuses a `versionId` other than `null` in a bucket that has never had versioning.
pub(crate) async fn check_named(call: &Call<'_>) -> S3Result<()> {
    let Some(id) = version_id::named(call.head)?.filter(|id| *id != VersionId::NULL) else { return Ok(()) };
    // Where a policy asks for what the body sets, there is no grant yet. The commit then finds no such version.
    let Some(grant) = &call.authorised.grant else { return Ok(()) };
    // The remembered row may be from before the first version.
    if call.bucket()?.rules().versioning.is_none() && call.store.rules(grant).await?.versioning.is_none() {
        return Err(version_id::invalid("versionId", &version_id::show(id)));
    }
    Ok(())
}

/// GetBucketVersioning: empty until it has been enabled or suspended.
pub(crate) async fn get_status(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let rules = call.store.rules(call.grant()?).await?;
    let mut xml = Writer::document(200);
    xml.root(VERSIONING.root);
    if let Some(versioning) = rules.versioning {
        xml.text("Status", status_name(versioning));
    }
    xml.close(VERSIONING.root);
    let mut response = reply::xml(xml);
    crate::ops::replication::replicas::put_peer(call, &rules, response.headers_mut());
    Ok(response)
}

/// PutBucketVersioning. Every write that begins after the answer follows it.
pub(crate) async fn put_status(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.any_xml(&VERSIONING, XmlLimits::SMALL).await?;
    match root.child_text("MfaDelete")?.map(str::trim) {
        None | Some("Disabled") => {}
        Some("Enabled") => return Err(S3Error::not_implemented("MFA delete")),
        Some(_) => return Err(S3Error::wrong_element("MfaDelete")),
    }
    let status = root.child_text("Status")?.ok_or(Code::IllegalVersioningConfigurationException)?.trim();
    let versioning = Versioning::ALL
        .iter()
        .find(|known| status_name(**known) == status)
        .ok_or_else(|| S3Error::wrong_element("Status"))?;
    let answer = configure(call, StatusCode::OK, BucketChange::Versioning(*versioning)).await;
    let is_refused = answer.as_ref().is_err_and(|error| error.code() == Code::InvalidBucketState);
    // Terraform destroys a locked bucket only if it finds these words.
    if is_refused && call.store.rules(call.grant()?).await?.lock.is_some() {
        return Code::InvalidBucketState.fail(
            "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.",
        );
    }
    answer
}

/// ListObjectVersions.
pub(crate) async fn list(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let query = &call.head.query;
    let (terms, key_marker) = (list::terms(query)?, term(query, "key-marker")?);
    let id_marker = query.get("version-id-marker").filter(|text| !text.is_empty());
    if let Some(id) = id_marker.filter(|_| key_marker.is_empty()) {
        let text = "A version-id marker cannot be specified without a key marker.";
        return Err(S3Error::argument("version-id-marker", id, text));
    }
    let ask = VersionsQuery {
        bucket: GRANTED_BUCKET,
        prefix: terms.prefix.clone(),
        delimiter: terms.delimiter.clone(),
        after: Some(key_marker.clone()).filter(|key| !key.is_empty()),
        after_version: id_marker.map(|text| version_id::parse("version-id-marker", text)).transpose()?,
        after_modified: None,
        limit: terms.max_keys,
    };
    let page = call.store.versions(call.grant()?, ask).await?;
    let erased = match call.head.headers.contains_key(EXACT_TIMES_HEADER) {
        true => Some(call.store.erased_but_kept(call.grant()?, &terms.prefix).await?),
        false => None,
    };
    call.trace.end(Stage::Row);

    let mut xml = Writer::document(700 + page.entries.len() * 500 + page.prefixes.len() * 80);
    xml.root("ListVersionsResult");
    xml.text("Name", call.head.bucket());
    xml.name("Prefix", &terms.prefix, terms.encoding);
    xml.name("KeyMarker", &key_marker, terms.encoding);
    xml.text("VersionIdMarker", id_marker.unwrap_or_default());
    if page.more {
        write_next(&mut xml, &page, &terms);
    }
    terms.write(&mut xml, page.more);
    let owners = call.owners()?;
    let calendar = call.store.calendar();
    for entry in &page.entries {
        write_entry(&mut xml, entry, terms.encoding, owners, erased.as_deref(), &calendar);
    }
    list::write_prefixes(&mut xml, &page.prefixes, terms.encoding);
    xml.close("ListVersionsResult");
    Ok(reply::xml(xml))
}

fn write_next(xml: &mut Writer, page: &VersionsPage, terms: &Terms) {
    let prefix = page.prefixes.last();
    if let Some(entry) = page.entries.last().filter(|entry| Some(&entry.key) > prefix) {
        xml.name("NextKeyMarker", &entry.key, terms.encoding);
        xml.text("NextVersionIdMarker", &version_id::show(entry.row.version_id()));
    } else if let Some(prefix) = prefix {
        xml.name("NextKeyMarker", prefix, terms.encoding);
    }
}

/// `erased` is present if the request asks for what a recovery goes by.
fn write_entry(
    xml: &mut Writer,
    entry: &VersionEntry,
    encoding: UrlEncoded,
    owners: Owners<'_>,
    erased: Option<&[(Selector, HybridTime)]>,
    calendar: &Calendar,
) {
    let (row, owner) = (&entry.row, owners.of(entry.row.acl.as_deref()));
    let name = if row.marker { "DeleteMarker" } else { "Version" };
    xml.open(name);
    xml.name("Key", &entry.key, encoding);
    xml.plain("VersionId", version_id::show(row.version_id()).as_bytes());
    xml.flag("IsLatest", entry.latest);
    if row.marker {
        xml.plain("LastModified", &Seconds::of_stamp(row.modified, calendar).xml());
        xml.owner(owner);
    } else {
        list::write_object(xml, row, Some(owner), calendar);
    }
    if let Some(erased) = erased {
        xml.number(EXACT_TIME_ELEMENT, calendar.date(row.shown_from()).0);
        xml.flag("PlinthErased", erased.iter().any(|(it, until)| it.selects(&entry.key) && row.shown_from() <= *until));
    }
    xml.close(name);
}
