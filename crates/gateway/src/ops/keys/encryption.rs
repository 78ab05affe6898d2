//! The operations on a bucket's default encryption, and UpdateObjectEncryption.

use http::{Response, StatusCode};
use plinth_client::BucketEncryption;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::keys::encryption::KmsChoice;
use plinth_protocol::meta::{ChangeObject, ObjectChange, ObjectCommand, Outcome, RefusalKind};

use crate::call::Call;
use crate::error::{Code, S3Error, S3Result};
use crate::granted_store::{GRANTED_BUCKET, GRANTED_KEY};
use crate::http::reply::{self, Body};
use crate::object::encryption::{AES256, AWS_KMS, key_id};
use crate::object::version_id;
use crate::ops::answer::{decided, put_read_version, unexpected};
use crate::ops::bucket::configuration::{configure, delete_document, put_document};
use crate::ops::object::object_view::{TRIES_MAX, envelope_of, object_view};
use crate::request_trace::Stage;
use crate::support::{BUCKET_ENCRYPTION, OBJECT_ENCRYPTION};
use crate::xml::XmlLimits;
use crate::xml::{Element, Writer};

const KIND: DocumentKind = DocumentKind::Encryption;
const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
const BLOCKED: &str = "BlockedEncryptionTypes";

/// PutBucketEncryption.
pub(crate) async fn put(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.any_xml(&BUCKET_ENCRYPTION, XmlLimits::SMALL).await?;
    let old = call.store.encryption_now(call.grant()?).await?;
    let new = read(&root, old.unwrap_or_default())?;
    call.store.check_can_encrypt()?;
    configure(call, StatusCode::OK, put_document(KIND, "", &new)).await
}

/// GetBucketEncryption.
pub(crate) async fn get(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let configured = call.store.encryption_now(call.grant()?).await?;
    call.trace.end(Stage::Row);
    let shown = configured.or_else(|| call.store.encrypts_by_default().then(BucketEncryption::default));
    Ok(reply::xml(write(&shown.ok_or(Code::ServerSideEncryptionConfigurationNotFoundError)?)))
}

/// DeleteBucketEncryption.
pub(crate) async fn delete(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    call.store.check_can_encrypt()?;
    configure(call, StatusCode::NO_CONTENT, delete_document(KIND, "")).await
}

/// Reads the one rule. The default and the block each stay as they are unless it names them.
fn read(root: &Element, mut configured: BucketEncryption) -> S3Result<BucketEncryption> {
    let rule =
        root.child("Rule")?.filter(|rule| !rule.children.is_empty()).ok_or_else(|| S3Error::wrong_element("Rule"))?;
    if let Some(default) = rule.child(DEFAULT)? {
        configured.is_kms = match default.child_text("SSEAlgorithm")?.map(str::trim) {
            Some(AES256) => false,
            Some(AWS_KMS) => true,
            Some(other @ ("aws:kms:dsse" | "aws:fsx" | "aws:backup")) => {
                return Err(S3Error::not_implemented(&format!("The algorithm {other}")));
            }
            _ => return Err(S3Error::wrong_element("SSEAlgorithm")),
        };
        // Some clients send the element empty where they have no id.
        let named = default.child_text("KMSMasterKeyID")?.map(str::trim).filter(|id| !id.is_empty());
        if named.is_some() && !configured.is_kms {
            return Err(S3Error::argument(DEFAULT, "", "A KMSMasterKeyID needs the algorithm aws:kms."));
        }
        configured.key_id = named.map(|id| key_id("KMSMasterKeyID", id)).transpose()?;
        configured.bucket_key = false;
    }
    configured.bucket_key = bucket_key(rule)?.unwrap_or(configured.bucket_key);
    if let Some(blocked) = rule.child(BLOCKED)?.filter(|blocked| !blocked.children.is_empty()) {
        let all_are = |name: &str| blocked.children.iter().all(|kind| kind.text.trim() == name);
        if !all_are("SSE-C") && !all_are("NONE") {
            return Err(S3Error::wrong_element("BlockedEncryptionTypes"));
        }
        configured.blocks_customer = Some(all_are("SSE-C"));
    }
    Ok(configured)
}

fn bucket_key(parent: &Element) -> S3Result<Option<bool>> {
    parent.child_flag("BucketKeyEnabled")
}

fn write(configured: &BucketEncryption) -> Writer {
    let mut xml = Writer::document(600);
    xml.root(BUCKET_ENCRYPTION.root);
    xml.open("Rule");
    xml.open(DEFAULT);
    xml.text("SSEAlgorithm", if configured.is_kms { AWS_KMS } else { AES256 });
    configured.key_id.iter().for_each(|id| xml.text("KMSMasterKeyID", id));
    xml.close(DEFAULT);
    xml.flag("BucketKeyEnabled", configured.bucket_key);
    if let Some(blocks) = configured.blocks_customer {
        xml.open(BLOCKED);
        xml.text("EncryptionType", if blocks { "SSE-C" } else { "NONE" });
        xml.close(BLOCKED);
    }
    xml.close("Rule");
    xml.close(BUCKET_ENCRYPTION.root);
    xml
}

/// UpdateObjectEncryption: the same DEK in another envelope. No byte of the object moves, and its ETag stays.
pub(crate) async fn update_object(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let root = call.xml(&OBJECT_ENCRYPTION).await?;
    let kms = root.child("SSE-KMS")?.ok_or_else(|| Code::InvalidRequest.with("The new encryption must be SSE-KMS."))?;
    let named = kms.child_text("KMSKeyArn")?.and_then(|id| key_id("KMSKeyArn", id.trim()).ok());
    let key_id = named.ok_or_else(|| Code::InvalidRequest.with("SSE-KMS needs a valid KMSKeyArn."))?;
    let (bucket_key, version) = (bucket_key(kms)?.unwrap_or(false), version_id::named(call.head)?);
    for _ in 0..TRIES_MAX {
        let view = object_view(call, true).await?;
        crate::ops::object::object_view::check_own_data(&view)?;
        let Some(old) = envelope_of(&view).filter(|envelope| envelope.customer.is_none()) else {
            return Code::InvalidRequest.fail("Only the encryption of objects with SSE-S3 or SSE-KMS can be updated.");
        };
        let context = old.kms.as_ref().map(|kms| kms.context.clone()).unwrap_or_default();
        let choice = KmsChoice { key_id: key_id.clone(), context, bucket_key };
        let change = ObjectChange::Envelope(Box::new(call.store.rewrap(call.grant()?, old, choice).await?));
        let request = Some(view.row.request);
        let command = ChangeObject { bucket: GRANTED_BUCKET, key: GRANTED_KEY, version, request, change };
        let outcome = call.store.commit(call.grant()?, ObjectCommand::ChangeObject(command), None).await?;
        call.trace.end(Stage::Commit);
        use RefusalKind::{DeleteMarker, NoSuchKey, NoSuchVersion, PreconditionFailed};
        // The object has changed since it was read: the next read tells how.
        if matches!(&outcome, Outcome::Refused(refusal)
            if matches!(refusal.kind, PreconditionFailed | NoSuchKey | NoSuchVersion | DeleteMarker))
        {
            continue;
        }
        let (Outcome::Object(row), _) = decided(outcome)? else { return Err(unexpected("Object")) };
        let mut response = reply::empty(StatusCode::OK);
        put_read_version(response.headers_mut(), call.bucket()?, &row);
        return Ok(response);
    }
    Err(Code::OperationAborted.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::check_document;
    use crate::xml::samples::{assert_stored_as, mutated};
    use crate::xml::{XmlLimits, parse};
    use proptest::prelude::*;

    const DOCUMENT: &str = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
        <SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID></ApplyServerSideEncryptionByDefault>\
        <BucketKeyEnabled>true</BucketKeyEnabled><BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType>\
        </BlockedEncryptionTypes></Rule></ServerSideEncryptionConfiguration>";

    fn read_new(body: &[u8]) -> S3Result<BucketEncryption> {
        let root = parse(body, XmlLimits::SMALL)?;
        check_document(&root, &BUCKET_ENCRYPTION)?;
        read(&root, BucketEncryption::default())
    }

    #[test]
    fn the_stored_form_stays() {
        assert_stored_as("bucket_encryption.hex", &read_new(DOCUMENT.as_bytes()).expect("valid"));
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn a_changed_document_is_refused_or_reads_back_as_it_was_understood(body in mutated(DOCUMENT)) {
            match read_new(&body) {
                Ok(configured) => prop_assert_eq!(read_new(&write(&configured).into_vec()).unwrap(), configured),
                Err(error) => prop_assert!(matches!(error.code().status(), 400 | 501)),
            }
        }
    }
}
