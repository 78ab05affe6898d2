//! Reads a PostObject form up to its file, checks it against its policy, and converts it into the equivalent PutObject.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Response, header};
use hyper::body::{Body as _, Incoming};
use std::pin::Pin;
use std::time::Duration;

use super::answer::answer;
use super::fields::{Fields, Meaning, meaning};
use super::form_data::{FieldReader, File};
use super::form_policy::Policy;
use crate::auth::signature::{PolicyClaim, PolicySigner, check_v2_expiry};
use crate::error::{Code, S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::head::{Entry, Head, encode, is_unreserved};
use crate::http::reply::Body;
use crate::xml::{XmlLimits, parse};

/// How long the fields may take to arrive. Like a head, they are read before their sender is known, and outside the budget
/// of bodies.
const FIELDS_TIME_MAX: Duration = Duration::from_secs(20);
/// Largest file of a form.
const FILE_BYTES_MAX: u64 = 5 << 30;
/// Headers and parameters that have a meaning for every other operation. Here only fields count, which the policy covers.
const NOT_OUTSIDE_THE_FORM: [&str; 7] = [
    "authorization",
    "content-md5",
    "x-amz-content-sha256",
    "x-amz-expected-bucket-owner",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-security-token",
    "x-amz-signature",
];

/// A form whose fields have been read.
pub(crate) struct Upload<'a> {
    head: &'a Head,
    fields: Fields,
    /// The bytes of the body that have been received.
    pub received_bytes: u64,
}

impl<'a> Upload<'a> {
    /// Reads a form up to its file.
    ///
    /// # Errors
    /// Whatever is wrong with the request's headers or the form's framing; `RequestTimeout`.
    pub async fn read(head: &'a Head, incoming: &mut Incoming) -> S3Result<(Self, Box<File>)> {
        let mut reader = FieldReader::new(&head.header("content-type")?.unwrap_or_default())?;
        if let Some(name) = NOT_OUTSIDE_THE_FORM.iter().find(|name| head.has(name)) {
            return Err(S3Error::not_implemented(&format!("{name} outside the form of a PostObject")));
        }
        let length = head.content_length().ok_or(Code::MissingContentLength)?;
        let mut received_bytes = 0;
        let read = async {
            loop {
                let mut bytes = next_bytes(incoming).await?;
                received_bytes += bytes.len() as u64;
                if let Some(stop) = reader.handle_bytes(&mut bytes)? {
                    return stop.filename().map(|filename| (filename, bytes));
                }
            }
        };
        let late = |_| S3Error::from(Code::RequestTimeout).closing();
        let (filename, first) = tokio::time::timeout(FIELDS_TIME_MAX, read).await.map_err(late)??;
        let left_bytes = length.saturating_sub(received_bytes) + first.len() as u64;
        let file = Box::new(reader.file(first, left_bytes));
        Ok((Upload { head, fields: Fields::new(reader.fields, &filename)?, received_bytes }, file))
    }

    /// Returns what the form says of its signature; nothing if it is anonymous.
    ///
    /// # Errors
    /// `InvalidArgument` if some of the fields are missing, or are of both versions.
    pub fn claim(&self) -> S3Result<Option<PolicyClaim<'_>>> {
        let fields = &self.fields;
        let token = fields.get("x-amz-security-token").filter(|token| !token.is_empty());
        let names = ["policy", "x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"];
        if self.is_v2() {
            if fields.get("x-amz-credential").or(fields.get("x-amz-signature")).is_some() {
                return Err(S3Error::argument("AWSAccessKeyId", "", "Only one auth mechanism allowed."));
            }
            let signer = PolicySigner::V2 { access_key: fields.required("awsaccesskeyid")? };
            let (signature, policy) = (fields.required("signature")?, fields.required("policy")?);
            return Ok(Some(PolicyClaim { signer, signature, policy, token }));
        }
        if token.is_none() && names.iter().all(|name| fields.get(name).is_none()) {
            return Ok(None);
        }
        let [policy, algorithm, credential, date, signature] = names.map(|name| fields.required(name));
        let signer = PolicySigner::V4 { algorithm: algorithm?, credential: credential?, date: date? };
        Ok(Some(PolicyClaim { signer, signature: signature?, policy: policy?, token }))
    }

    /// Returns a field's value.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name)
    }

    fn is_v2(&self) -> bool {
        self.fields.get("awsaccesskeyid").or(self.fields.get("signature")).is_some()
    }

    /// Holds the form to its policy, whose signature has been verified, and returns the PutObject that it stands for.
    ///
    /// # Errors
    /// `InvalidPolicyDocument`, `AccessDenied`, `EntityTooLarge`; `NotImplemented` for an unknown field of S3's.
    pub fn put(&self, file: &mut File, now: Seconds) -> S3Result<Head> {
        let (fields, bucket) = (&self.fields, self.head.bucket());
        let key = fields.required("key")?;
        if key.is_empty() {
            return Err(S3Error::argument("key", "", "The key is empty."));
        }
        if fields.get("bucket").is_some_and(|named| named != bucket) {
            return Code::AccessDenied.fail("The form names another bucket than the one that it was sent to.");
        }
        let mut allowed = 0..=FILE_BYTES_MAX;
        if let Some(policy) = fields.get("policy").map(Policy::read).transpose()? {
            policy.check(fields, bucket, now)?;
            if self.is_v2() {
                check_v2_expiry(policy.expiration, now)?;
            }
            allowed = *policy.file_bytes.start()..=FILE_BYTES_MAX.min(*policy.file_bytes.end());
        }
        let mut put = Head { entry: Entry::Form, ..self.head.derived(Method::PUT, key.to_owned()) };
        for (name, value) in fields.pairs() {
            match meaning(name) {
                Meaning::Header(header) => add_header(&mut put, header, value)?,
                Meaning::Own if name == "tagging" => add_header(&mut put, "x-amz-tagging", &tagging_header(value)?)?,
                Meaning::Own | Meaning::Ignored | Meaning::Foreign => {}
                Meaning::Unknown => return Err(S3Error::not_implemented(&format!("The form field {name}"))),
            }
        }
        file.allow(allowed)?;
        // Quotas refuse early by this length, so it is the least that the file can have.
        put.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(*file.possible_bytes().start()));
        Ok(put)
    }

    /// Turns PutObject's answer into the form's.
    pub fn answer(&self, response: Response<Body>) -> Response<Body> {
        answer(self.head, &self.fields, response)
    }
}

async fn next_bytes(incoming: &mut Incoming) -> S3Result<Bytes> {
    match std::future::poll_fn(|cx| Pin::new(&mut *incoming).poll_frame(cx)).await {
        Some(Ok(frame)) => Ok(frame.into_data().unwrap_or_default()),
        Some(Err(_)) => Err(S3Error::from(Code::IncompleteBody).closing()),
        None => Err(Code::MalformedPOSTRequest.into()),
    }
}

fn add_header(put: &mut Head, name: &str, value: &str) -> S3Result<()> {
    let (Ok(header), Ok(text)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) else {
        return Err(S3Error::argument(name, value, "The field is not a valid header."));
    };
    match put.headers.insert(header, text) {
        Some(_) => Err(S3Error::argument(name, value, "Two fields of the form stand for this header.")),
        None => Ok(()),
    }
}

/// Writes a `Tagging` document as `x-amz-tagging` has it. PutObject checks the tags.
fn tagging_header(document: &str) -> S3Result<String> {
    let root = parse(document.as_bytes(), XmlLimits::SMALL)?;
    let set = root.child("TagSet")?.filter(|_| root.name == "Tagging" && root.children.len() == 1);
    let mut pairs = Vec::new();
    for tag in &set.ok_or_else(|| S3Error::wrong_element("TagSet"))?.children {
        let (Some(key), Some(value), "Tag", 2) =
            (tag.child_text("Key")?, tag.child_text("Value")?, tag.name.as_str(), tag.children.len())
        else {
            return Err(S3Error::wrong_element("Tag"));
        };
        pairs.push(format!("{}={}", encode(key, is_unreserved), encode(value, is_unreserved)));
    }
    Ok(pairs.join("&"))
}
