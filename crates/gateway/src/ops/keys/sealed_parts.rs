//! Verifies the checksums of CompleteMultipartUpload for an upload whose digests are stored encrypted. The shard cannot
//! read those, so the gateway does the checks that the shard does for other uploads (K2, K3), and sends it a list of
//! parts without checksums.

use plinth_client::DataKey;
use plinth_iam::Grant;
use plinth_protocol::meta::{CompletePart, CompleteUpload, LIST_ENTRIES_MAX};
use plinth_protocol::object::checksum::of_parts;
use plinth_protocol::object::{Checksum, ChecksumKind, Etag, PartRow, UploadRow};

use super::sealed::{check_not_blocked, is_of_customer, opened_value};
use crate::error::{Code, S3Result};
use crate::granted_store::Store;
use crate::object::checksum::part_algorithm;
use crate::object::encryption::Customer;

/// Returns whether a Complete states any checksum.
pub(crate) fn has_checksums(complete: &CompleteUpload) -> bool {
    complete.checksum.is_some() || complete.parts.iter().any(|part| part.checksum.is_some())
}

/// Takes all checksums out of a Complete. Commands are logged also when they are refused.
pub(crate) fn strip(complete: &mut CompleteUpload) {
    complete.checksum = None;
    complete.parts.iter_mut().for_each(|part| part.checksum = None);
}

/// Judges the checksums of a Complete if its upload hides them, and leaves only the object's in it, sealed. Returns that one
/// in clear.
pub(crate) async fn seal(
    store: &Store,
    grant: &Grant,
    upload: &UploadRow,
    customer: Option<&Customer>,
    complete: &mut CompleteUpload,
) -> S3Result<Option<Checksum>> {
    let Some(envelope) = upload.envelope.as_deref().filter(|envelope| envelope.hides_digests) else { return Ok(None) };
    if is_of_customer(upload) {
        check_not_blocked(store, grant).await?;
        if customer.is_none() && (upload.algorithm.is_some() || has_checksums(complete)) {
            return Code::InvalidArgument
                .fail("The checksums of an upload with SSE-C can't be judged without its key.");
        }
        // As at AWS the key is not needed then. The object has no checksum.
        if customer.is_none() {
            return Ok(None);
        }
    }
    let key = store.open_key(grant, Some(envelope), customer).await?.ok_or(Code::InternalError)?;
    let sum = match combine(store, grant, upload, &key, complete).await {
        // Another try has completed it meanwhile, and the shard knows the answer.
        Err(error) if error.code() == Code::NoSuchUpload => None,
        sum => Some(sum?),
    };
    strip(complete);
    complete.checksum = sum.clone().map(|sum| Checksum { value: key.seal_checksum(sum.value), ..sum });
    Ok(sum)
}

async fn combine(
    store: &Store,
    grant: &Grant,
    upload: &UploadRow,
    key: &DataKey,
    complete: &CompleteUpload,
) -> S3Result<Checksum> {
    let mut values = Vec::with_capacity(complete.parts.len());
    while let Some(next) = complete.parts.get(values.len()) {
        let page = store.parts(grant, complete.upload, next.number, LIST_ENTRIES_MAX).await?;
        // The first one is judged in any case, so every page brings progress.
        let last = page.parts.last().filter(|_| page.more).map_or(u16::MAX, |(number, _)| next.number.max(*number));
        for listed in complete.parts[values.len()..].iter().take_while(|listed| listed.number <= last) {
            let found = page.parts.binary_search_by_key(&listed.number, |(number, _)| *number).ok();
            values.push(judge(listed, found.map(|at| &page.parts[at].1), key)?);
        }
    }
    let kind = upload.kind.unwrap_or(ChecksumKind::FullObject);
    if kind == ChecksumKind::Composite && complete.parts.iter().any(|part| part.checksum.is_none()) {
        return Code::InvalidRequest.fail("every part's checksum must be named");
    }
    let values: Vec<(u64, &[u8])> = values.iter().map(|(size_bytes, value)| (*size_bytes, &value[..])).collect();
    let sum = of_parts(part_algorithm(upload), kind, &values);
    let agrees =
        |stated: &Checksum| stated.value == sum.value && stated.parts.is_none_or(|_| stated.parts == sum.parts);
    if complete.checksum.as_ref().is_none_or(agrees) { Ok(sum) } else { Err(Code::BadDigest.into()) }
}

/// Returns size and checksum of a listed part. The commit compares its ETag again, so they are those of the part that it takes.
fn judge(listed: &CompletePart, row: Option<&PartRow>, key: &DataKey) -> S3Result<(u64, bytes::Bytes)> {
    let invalid = |text: &str| Code::InvalidPart.with(format!("part {}: {text}", listed.number));
    let row = row.ok_or_else(|| invalid("never uploaded"))?;
    if !listed.etag.eq_ignore_ascii_case(&Etag { md5: row.md5, parts: None }.to_string()) {
        return Err(invalid("has another ETag"));
    }
    let value = opened_value(&row.checksum.as_ref().ok_or_else(|| invalid("has no checksum"))?.value, Some(key))?;
    if listed.checksum.as_ref().is_some_and(|stated| *stated != value) {
        return Err(invalid("has another checksum"));
    }
    Ok((row.size_bytes, value))
}
