//! The S3 operations that list open multipart uploads and their parts: ListMultipartUploads and ListParts.

use http::Response;
use plinth_protocol::UploadId;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, PartsPage, UploadEntry, UploadsPage, UploadsQuery};
use plinth_protocol::object::{Etag, UploadRow};

use super::list::{common_prefix, encoding, page_size, term};
use super::multipart::{open_upload, upload_id};
use crate::auth::acl::Owners;
use crate::call::Call;
use crate::error::{S3Error, S3Result};
use crate::granted_store::GRANTED_BUCKET;
use crate::http::dates::Seconds;
use crate::http::reply::{self, Body};
use crate::object::checksum;
use crate::object::encryption::RequestedEncryption;
use crate::ops::bucket::lifecycle::ExpirationRules;
use crate::ops::keys::sealed;
use crate::request_trace::Stage;
use crate::xml::{UrlEncoded, Writer};

/// ListParts.
pub(crate) async fn list_parts(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let upload = upload_id(call.head)?;
    let limit = page_size(&call.head.query, "max-parts")?;
    let marker = call.head.query.number("part-number-marker", 0, i32::MAX as u64)?.unwrap_or(0);
    let encoding = encoding(&call.head.query)?;
    let named = RequestedEncryption::read(call.head)?;
    let open = open_upload(call, upload).await?;
    sealed::check_upload(&open, &named, open.algorithm.is_some())?;
    let envelope = open.envelope.as_deref().filter(|_| open.algorithm.is_some());
    let data_key = sealed::checksum_key(call, envelope, named.customer.as_ref()).await?;
    let key = call.head.key().to_owned();
    // Markers above the last number show nothing; `from` is inclusive.
    let from = u16::try_from(marker + 1).unwrap_or(u16::MAX);
    let page = if limit == 0 {
        PartsPage { parts: Vec::new(), more: false }
    } else {
        call.store.parts(call.grant()?, upload, from, limit).await?
    };
    call.trace.end(Stage::Row);
    let owners = call.owners()?;
    let mut xml = Writer::document(800 + page.parts.len() * 240);
    xml.root("ListPartsResult");
    xml.text("Bucket", call.head.bucket());
    xml.name("Key", &key, encoding);
    xml.text("UploadId", &upload.to_string());
    write_initiator_and_owner(&mut xml, &open, owners);
    xml.plain("StorageClass", open.class.name().as_bytes());
    write_algorithm(&mut xml, &open);
    xml.number("PartNumberMarker", marker);
    let last = page.parts.last().map_or(0, |(number, _)| u64::from(*number));
    xml.number("NextPartNumberMarker", last);
    xml.number("MaxParts", u64::from(limit));
    xml.flag("IsTruncated", page.more);
    let calendar = &call.store.calendar();
    for (number, part) in &page.parts {
        xml.open("Part");
        xml.number("PartNumber", u64::from(*number));
        xml.plain("LastModified", &Seconds::of_stamp(part.modified, calendar).xml());
        xml.etag("ETag", &Etag { md5: part.md5, parts: None });
        xml.number("Size", part.size_bytes);
        if let Some(checksum) = part.checksum.as_ref().filter(|_| open.algorithm.is_some()) {
            let checksum = sealed::opened(checksum, data_key.as_ref())?;
            xml.text(checksum::element_name(checksum.algorithm), &checksum::show(&checksum));
        }
        xml.close("Part");
    }
    xml.close("ListPartsResult");
    let mut response = reply::xml(xml);
    ExpirationRules::of(call).await?.put_abort(response.headers_mut(), calendar.date(open.initiated));
    Ok(response)
}

/// ListMultipartUploads: by key, then upload id; pages with both markers (M8).
pub(crate) async fn list_uploads(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let query = &call.head.query;
    let prefix = term(query, "prefix")?;
    let delimiter = Some(term(query, "delimiter")?).filter(|text| !text.is_empty());
    let key_marker = term(query, "key-marker")?;
    let id_marker = term(query, "upload-id-marker")?;
    let encoding = encoding(query)?;
    let limit = page_size(query, "max-uploads")?;
    let after_upload = match id_marker.as_str() {
        // Without a key marker the id marker means nothing.
        "" => None,
        _ if key_marker.is_empty() => None,
        text => Some(UploadId(
            u128::from_str_radix(text, 16)
                .map_err(|_| S3Error::argument("upload-id-marker", text, "Invalid uploadId marker"))?,
        )),
    };
    let after_key = common_prefix(&key_marker, &prefix, delimiter.as_deref()).unwrap_or(&key_marker);
    let ask = UploadsQuery {
        bucket: GRANTED_BUCKET,
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        after_key: Some(after_key.to_owned()).filter(|key| !key.is_empty()),
        after_upload,
        limit: limit.clamp(1, LIST_ENTRIES_MAX),
    };
    let mut page = call.store.uploads(call.grant()?, ask).await?;
    if limit == 0 {
        page.uploads.clear();
        page.prefixes.clear();
        page.more = false;
    }
    call.trace.end(Stage::Row);
    let owners = call.owners()?;
    let mut xml = Writer::document(600 + page.uploads.len() * 400);
    xml.root("ListMultipartUploadsResult");
    xml.text("Bucket", call.head.bucket());
    xml.name("KeyMarker", &key_marker, encoding);
    xml.text("UploadIdMarker", &id_marker);
    write_next_markers(&mut xml, &page, encoding);
    if let Some(delimiter) = &delimiter {
        xml.name("Delimiter", delimiter, encoding);
    }
    if call.head.query.has("prefix") {
        xml.name("Prefix", &prefix, encoding);
    }
    if encoding == UrlEncoded::Yes {
        xml.plain("EncodingType", b"url");
    }
    xml.number("MaxUploads", u64::from(limit));
    xml.flag("IsTruncated", page.more);
    for entry in &page.uploads {
        write_upload(&mut xml, entry, owners, encoding, &call.store.calendar());
    }
    for prefix in &page.prefixes {
        xml.open("CommonPrefixes");
        xml.name("Prefix", prefix, encoding);
        xml.close("CommonPrefixes");
    }
    xml.close("ListMultipartUploadsResult");
    Ok(reply::xml(xml))
}

/// Names the last upload, also on the last page. A common prefix after it counts only where another page follows.
fn write_next_markers(xml: &mut Writer, page: &UploadsPage, encoding: UrlEncoded) {
    let (key, upload) = match (page.uploads.last(), page.prefixes.last().filter(|_| page.more)) {
        (Some(entry), prefix) if Some(&entry.key) > prefix => (entry.key.as_str(), entry.upload.to_string()),
        (_, prefix) => (prefix.map_or("", String::as_str), String::new()),
    };
    xml.name("NextKeyMarker", key, encoding);
    xml.text("NextUploadIdMarker", &upload);
}

/// One `Upload` of a listing.
fn write_upload(xml: &mut Writer, entry: &UploadEntry, owners: Owners<'_>, encoding: UrlEncoded, calendar: &Calendar) {
    xml.open("Upload");
    xml.name("Key", &entry.key, encoding);
    xml.text("UploadId", &entry.upload.to_string());
    write_initiator_and_owner(xml, &entry.row, owners);
    xml.plain("StorageClass", entry.row.class.name().as_bytes());
    xml.plain("Initiated", &Seconds::of_stamp(entry.row.initiated, calendar).xml());
    write_algorithm(xml, &entry.row);
    xml.close("Upload");
}

/// Shows only what the upload's creator has asked for: a client that resumes an upload takes it as its own choice.
fn write_algorithm(xml: &mut Writer, upload: &UploadRow) {
    if let Some(algorithm) = upload.algorithm {
        xml.plain("ChecksumAlgorithm", checksum::value_name(algorithm).as_bytes());
    }
    if let Some(kind) = upload.kind {
        xml.plain("ChecksumType", checksum::kind_name(kind).as_bytes());
    }
}

fn write_initiator_and_owner(xml: &mut Writer, upload: &UploadRow, owners: Owners<'_>) {
    let initiator = upload.initiator.as_deref().unwrap_or(owners.bucket_owner);
    xml.open("Initiator");
    xml.text("ID", initiator);
    xml.text("DisplayName", initiator.rsplit('/').next().unwrap_or(initiator));
    xml.close("Initiator");
    xml.owner(owners.of(upload.acl.as_deref()));
}
