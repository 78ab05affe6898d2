//! The headers of server-side encryption (SSE-S3, SSE-KMS, SSE-C): parses them, checks them against an object's key
//! envelope, and writes them into responses.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderValue};
use md5::{Digest as _, Md5};
use plinth_client::{BucketEncryption, CustomerKey, Protection};
use plinth_protocol::keys::encryption::{Encryption, Envelope, KMS_CONTEXT_BYTES_MAX, KMS_KEY_ID_BYTES_MAX, KmsChoice};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

use crate::error::{Code, S3Error, S3Result};
use crate::http::head::Head;

/// Names SSE-S3 or SSE-KMS. The names of all other headers about the target begin with it.
pub(crate) const HEADER: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// Algorithm, key and MD5 of SSE-C: of the target, and of a copy's source.
const OF_TARGET: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];
const OF_SOURCE: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];
/// The names of SSE-S3 and of SSE-KMS.
pub(crate) const AES256: &str = "AES256";
pub(crate) const AWS_KMS: &str = "aws:kms";

/// A key of SSE-C that has arrived over TLS, with the right MD5.
#[derive(Clone)]
pub(crate) struct Customer {
    pub key: CustomerKey,
    /// Repeated in the answer, and never stored.
    pub md5: [u8; 16],
}

impl Customer {
    /// Reads the key for what the path names.
    pub fn of_target(head: &Head) -> S3Result<Option<Self>> {
        if is_mentioned(head) { Customer::read(head, OF_TARGET) } else { Ok(None) }
    }

    /// Reads the key for the source of a copy.
    pub fn of_source(head: &Head) -> S3Result<Option<Self>> {
        Customer::read(head, OF_SOURCE)
    }

    fn read(head: &Head, names: [&str; 3]) -> S3Result<Option<Self>> {
        if !names.iter().any(|name| head.has(name)) {
            return Ok(None);
        }
        let [algorithm, key, md5] = names;
        let invalid = |name, text: &'static str| S3Error::argument(name, "", text);
        if !head.encrypted {
            return Err(invalid(
                key,
                "A key of SSE-C must be sent over a secure connection. Do not use this one again.",
            ));
        }
        // The support table has checked its value.
        head.header(algorithm)?.ok_or_else(|| invalid(algorithm, "SSE-C needs a valid encryption algorithm."))?;
        let text = head.header(key)?.ok_or_else(|| invalid(key, "SSE-C needs a secret key."))?;
        let mut bytes = Zeroizing::new(Vec::with_capacity(text.len() + 3));
        BASE64.decode_vec(&*text, &mut bytes).map_err(|_| invalid(key, "The secret key is not in base64."))?;
        let stated = head.header(md5)?.ok_or_else(|| invalid(md5, "SSE-C needs the MD5 of the secret key."))?;
        let digest: [u8; 16] = Md5::digest(&*bytes).into();
        if !BASE64.decode(&*stated).is_ok_and(|stated| stated == digest) {
            return Err(invalid(md5, "The calculated MD5 hash of the key did not match the hash that was provided."));
        }
        let wrong_length = || invalid(key, "The secret key was invalid for the specified algorithm.");
        Ok(Some(Customer { key: CustomerKey::new(&bytes).ok_or_else(wrong_length)?, md5: digest }))
    }
}

/// Returns whether a request has any header about the encryption of its target. Most have none.
fn is_mentioned(head: &Head) -> bool {
    let is_ours = |name: &str| name.get(..HEADER.len()).is_some_and(|start| start.eq_ignore_ascii_case(HEADER));
    head.headers.keys().any(|name| is_ours(name.as_str())) || head.query.pairs().any(|(name, _)| is_ours(name))
}

/// What a request says about the encryption of the bytes that it writes.
#[derive(Default)]
pub(crate) struct RequestedEncryption {
    pub kind: Option<Encryption>,
    pub customer: Option<Customer>,
    key_id: Option<String>,
    context: Option<String>,
    bucket_key: Option<bool>,
}

impl RequestedEncryption {
    /// Reads the headers. The support table has checked those that have few values.
    pub fn read(head: &Head) -> S3Result<Self> {
        if !is_mentioned(head) {
            return Ok(RequestedEncryption::default());
        }
        let method = head.header(HEADER)?;
        if let Some(method) = method.as_ref().filter(|_| OF_TARGET.iter().any(|name| head.has(name))) {
            return Err(S3Error::argument(
                HEADER,
                method,
                "SSE-C is incompatible with the encryption method specified.",
            ));
        }
        let customer = Customer::read(head, OF_TARGET)?;
        let kind = match method.as_deref() {
            Some(AWS_KMS) => Some(Encryption::Kms),
            Some(_) => Some(Encryption::S3),
            None => customer.as_ref().map(|_| Encryption::Customer),
        };
        if let Some(name) = [KEY_ID, CONTEXT].into_iter().find(|name| head.has(name) && kind != Some(Encryption::Kms)) {
            return Err(S3Error::argument(name, "", format!("{name} needs the header {HEADER}: {AWS_KMS}.")));
        }
        Ok(RequestedEncryption {
            kind,
            customer,
            key_id: head.header(KEY_ID)?.map(|text| key_id(KEY_ID, &text)).transpose()?,
            context: head.header(CONTEXT)?.map(|text| context(&text)).transpose()?,
            bucket_key: head.header(BUCKET_KEY)?.map(|text| text.eq_ignore_ascii_case("true")),
        })
    }

    /// Returns how a new object is encrypted in a bucket with this configuration; nothing if nobody has chosen.
    pub fn protection(&self, bucket: Option<&BucketEncryption>) -> Option<Protection> {
        if let Some(customer) = &self.customer {
            return Some(Protection::Customer(customer.key.clone()));
        }
        let kms = match self.kind {
            Some(Encryption::Kms) => Some(KmsChoice {
                key_id: self.key_id.clone().unwrap_or_else(|| BucketEncryption::DEFAULT_KEY_ID.into()),
                context: self.context.clone().unwrap_or_default(),
                bucket_key: bucket.is_some_and(|bucket| bucket.bucket_key),
            }),
            Some(_) => None,
            None => bucket?.kms(),
        };
        let overridden = |kms: KmsChoice| KmsChoice { bucket_key: self.bucket_key.unwrap_or(kms.bucket_key), ..kms };
        Some(kms.map(overridden).map_or(Protection::Bucket, Protection::Kms))
    }

    /// Returns whether all that is named is true of an envelope, the customer's key apart. SSE-C must be named.
    pub fn describes(&self, envelope: Option<&Envelope>) -> bool {
        let (kind, kms) = (envelope.map(Envelope::encryption), envelope.and_then(|envelope| envelope.kms.as_deref()));
        let agrees = |kms: &KmsChoice| {
            self.key_id.as_ref().is_none_or(|id| *id == kms.key_id)
                && self.context.as_ref().is_none_or(|context| *context == kms.context)
                && self.bucket_key.is_none_or(|enabled| enabled == kms.bucket_key)
        };
        (self.kind == kind || self.kind.is_none() && kind != Some(Encryption::Customer)) && kms.is_none_or(agrees)
    }
}

/// Checks a key id of SSE-KMS, which `name` has given: an id, an alias or an ARN.
pub(crate) fn key_id(name: &str, text: &str) -> S3Result<String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/_-.+=@".contains(&byte));
    if !is_plain || !(1..=KMS_KEY_ID_BYTES_MAX).contains(&text.len()) {
        return Err(S3Error::argument(name, text, "A key id has 1 to 512 letters, digits and characters of :/_-.+=@"));
    }
    Ok(text.to_owned())
}

fn context(text: &str) -> S3Result<String> {
    let json = BASE64.decode(text).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let is_map = |json: &str| serde_json::from_str::<BTreeMap<String, String>>(json).is_ok();
    json.filter(|json| json.len() <= KMS_CONTEXT_BYTES_MAX && is_map(json)).ok_or_else(|| {
        S3Error::argument(CONTEXT, "", "The context must be base64 of a JSON object of strings, of at most 2 KiB.")
    })
}

/// Checks that a reader has the key of an object of SSE-C, and none for any other. It needs no KEK.
pub(crate) fn check_reader(envelope: Option<&Envelope>, customer: Option<&Customer>) -> S3Result<()> {
    match (envelope.filter(|envelope| envelope.customer.is_some()), customer) {
        (None, None) => Ok(()),
        (None, Some(_)) => Code::InvalidRequest.fail("The encryption parameters are not applicable to this object."),
        (Some(_), None) => {
            Code::InvalidRequest.fail("The object was stored with SSE-C. The request must have its key.")
        }
        (Some(envelope), Some(customer)) if customer.key.fits(envelope) => Ok(()),
        (Some(_), Some(_)) => Code::AccessDenied.fail("The object was stored with another secret key."),
    }
}

/// Returns the value of [`HEADER`] for an envelope. SSE-C has none.
pub(crate) fn method(envelope: &Envelope) -> Option<&'static str> {
    match envelope.encryption() {
        Encryption::S3 => Some(AES256),
        Encryption::Kms => Some(AWS_KMS),
        Encryption::Customer => None,
    }
}

/// Tells how an object or a part is encrypted.
pub(crate) fn put_headers(out: &mut HeaderMap, envelope: Option<&Envelope>, customer: Option<&Customer>) {
    let Some(envelope) = envelope else { return };
    if let Some(method) = method(envelope) {
        out.insert(HEADER, HeaderValue::from_static(method));
    } else if let Some(customer) = customer {
        out.insert(OF_TARGET[0], HeaderValue::from_static(AES256));
        out.insert(OF_TARGET[2], in_base64(&customer.md5));
    }
    let Some(kms) = &envelope.kms else { return };
    if let Ok(key_id) = HeaderValue::try_from(&kms.key_id) {
        out.insert(KEY_ID, key_id);
    }
    if kms.bucket_key {
        out.insert(BUCKET_KEY, HeaderValue::from_static("true"));
    }
}

/// The same for the request that has made the envelope: only that one is told the context.
pub(crate) fn put_new_headers(out: &mut HeaderMap, envelope: Option<&Envelope>, customer: Option<&Customer>) {
    put_headers(out, envelope, customer);
    if let Some(kms) = envelope.and_then(|envelope| envelope.kms.as_ref()).filter(|kms| !kms.context.is_empty()) {
        out.insert(CONTEXT, in_base64(kms.context.as_bytes()));
    }
}

fn in_base64(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(BASE64.encode(bytes)).expect("base64 is a valid header value")
}
