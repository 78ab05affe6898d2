//! The encryption steps of operations on objects and parts: choosing the kind of encryption, checking keys, and hiding
//! digests of the plaintext from the metadata.

use bytes::Bytes;
use plinth_client::{DataKey, Protection};
use plinth_iam::Grant;
use plinth_protocol::keys::encryption::{Encryption, Envelope};
use plinth_protocol::object::{Checksum, UploadRow};

use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::Store;
use crate::object::checksum::BodyDigest;
use crate::object::encryption::{Customer, RequestedEncryption, check_reader};
use crate::object::token::{FieldHash, TokenScope, add_record};

/// Draws the DEK of a new object or upload: as the request names it, else as its bucket's default.
pub(crate) async fn new_key(call: &Call<'_>, grant: &Grant, named: &RequestedEncryption) -> S3Result<Option<DataKey>> {
    let mut protection = named.protection(call.store.encryption(grant).await?.as_deref());
    // A default of SSE-KMS may be younger than the original of a standby's replica, and would change its ETag.
    if call.access.is_other_site() && named.kind.is_none() {
        protection = protection.map(|_| Protection::Bucket);
    }
    if protection.is_some() {
        Box::pin(check_protection(call, grant, protection.as_ref())).await?;
    }
    call.store.new_key(grant, protection.as_ref()).await
}

/// Draws the DEK of a part that is appended to an object: it has the object's kind of encryption.
pub(crate) async fn next_key(
    call: &Call<'_>,
    named: &RequestedEncryption,
    object: Option<&Envelope>,
) -> S3Result<Option<DataKey>> {
    if !named.describes(object) {
        return Err(Code::EncryptionTypeMismatch.into());
    }
    check_reader(object, named.customer.as_ref())?;
    let protection = object.map(|envelope| match (&named.customer, &envelope.kms) {
        (Some(customer), _) => Protection::Customer(customer.key.clone()),
        (None, Some(kms)) => Protection::Kms((**kms).clone()),
        (None, None) => Protection::Bucket,
    });
    check_protection(call, call.grant()?, protection.as_ref()).await?;
    call.store.new_key(call.grant()?, protection.as_ref()).await
}

async fn check_protection(call: &Call<'_>, grant: &Grant, protection: Option<&Protection>) -> S3Result<()> {
    match protection {
        Some(Protection::Customer(_)) => check_not_blocked(&call.store, grant).await,
        Some(Protection::Kms(_)) => check_signed(call),
        Some(Protection::Bucket) | None => Ok(()),
    }
}

/// Refuses a write with SSE-C if the granted bucket blocks them.
pub(crate) async fn check_not_blocked(store: &Store, grant: &Grant) -> S3Result<()> {
    match store.encryption(grant).await?.and_then(|configured| configured.blocks_customer) {
        Some(true) => Code::AccessDenied.fail("This bucket has blocked uploads with customer-provided keys (SSE-C)."),
        _ => Ok(()),
    }
}

/// Refuses an anonymous caller. Owners rely on that to keep objects of SSE-KMS private in a public bucket.
fn check_signed(call: &Call<'_>) -> S3Result<()> {
    match call.access.account() {
        Some(_) => Ok(()),
        None => Err(S3Error::argument("Authorization", "null", "SSE-KMS requires AWS Signature Version 4.")),
    }
}

/// Checks that the caller may learn anything of an object with this envelope.
pub(crate) fn check_read(call: &Call<'_>, envelope: Option<&Envelope>, customer: Option<&Customer>) -> S3Result<()> {
    if envelope.is_some_and(|envelope| envelope.kms.is_some()) {
        check_signed(call)?;
    }
    check_reader(envelope, customer)
}

/// Checks what a request names against its upload. Only a request that `needs_key` must name SSE-C.
pub(crate) fn check_upload(upload: &UploadRow, named: &RequestedEncryption, needs_key: bool) -> S3Result<()> {
    let envelope = upload.envelope.as_deref();
    if named.kind.is_none() && is_of_customer(upload) {
        let text = "The upload was created with SSE-C. The request must have its key.";
        return if needs_key { Code::InvalidRequest.fail(text) } else { Ok(()) };
    }
    if !named.describes(envelope) || check_reader(envelope, named.customer.as_ref()).is_err() {
        return Code::InvalidRequest.fail("The provided encryption parameters did not match the ones used originally.");
    }
    Ok(())
}

/// Returns whether an upload is one of SSE-C.
pub(crate) fn is_of_customer(upload: &UploadRow) -> bool {
    upload.envelope.as_ref().is_some_and(|envelope| envelope.encryption() == Encryption::Customer)
}

/// Returns the DEK of a part: its upload's. The parts of an upload from before there was encryption get their own.
pub(crate) async fn part_key(
    call: &Call<'_>,
    upload: &UploadRow,
    named: &RequestedEncryption,
) -> S3Result<Option<DataKey>> {
    check_upload(upload, named, true)?;
    if named.customer.is_some() {
        check_not_blocked(&call.store, call.grant()?).await?;
    }
    match upload.envelope.as_deref() {
        None => call.store.new_key(call.grant()?, None).await,
        shared => call.store.open_key(call.grant()?, shared, named.customer.as_ref()).await,
    }
}

/// Returns the DEK that opens checksums, if they are sealed. Otherwise no KEK is asked for.
pub(crate) async fn checksum_key(
    call: &Call<'_>,
    envelope: Option<&Envelope>,
    customer: Option<&Customer>,
) -> S3Result<Option<DataKey>> {
    call.store.open_key(call.grant()?, envelope.filter(|envelope| envelope.hides_digests), customer).await
}

/// Returns whether rows may not have the digests of bytes with this DEK.
pub(crate) fn hides(key: Option<&DataKey>) -> bool {
    key.is_some_and(|key| key.envelope().hides_digests)
}

/// Returns whether bytes with this envelope are protected as those with a new DEK would be.
pub(crate) fn protects_alike(old: Option<&Envelope>, new: Option<&DataKey>) -> bool {
    let (Some(old), Some(new)) = (old, new) else { return old.is_none() && new.is_none() };
    (&old.kms, old.hides_digests) == (&new.envelope().kms, new.envelope().hides_digests)
        && new.customer().map_or(old.customer.is_none(), |customer| customer.fits(old))
}

/// Returns what a row keeps of the digests of bytes with this DEK.
pub(crate) fn kept(digest: &BodyDigest, key: Option<&DataKey>) -> BodyDigest {
    let mut kept = BodyDigest { md5: digest.md5, checksum: digest.checksum.clone(), size_bytes: digest.size_bytes };
    if let Some(key) = key.filter(|key| key.envelope().hides_digests) {
        kept.md5 = key.etag(digest.md5);
        kept.checksum = kept.checksum.map(|plain| Checksum { value: key.seal_checksum(plain.value), ..plain });
    }
    kept
}

/// Returns the value of a checksum that a row keeps.
pub(crate) fn opened_value(kept: &Bytes, key: Option<&DataKey>) -> S3Result<Bytes> {
    Ok(key.map_or_else(|| Ok(kept.clone()), |key| key.open_checksum(kept))?)
}

/// Returns a checksum that a row keeps.
pub(crate) fn opened(kept: &Checksum, key: Option<&DataKey>) -> S3Result<Checksum> {
    Ok(Checksum { value: opened_value(&kept.value, key)?, ..kept.clone() })
}

/// Adds SSE-KMS or SSE-C to the parameters of a client token, and keys them: they cover digests that must stay hidden. The
/// DEK can't do that, since each try has another.
pub(crate) fn add_to(hash: &mut FieldHash, token: &TokenScope, key: Option<&DataKey>, customer: Option<&Customer>) {
    if let Some(envelope) = key.map(DataKey::envelope).filter(|envelope| envelope.hides_digests) {
        token.add_secret(hash);
        add_record(hash, &envelope.kms);
        hash.field(customer.map_or(&[][..], |customer| &customer.md5));
    }
}
