//! The console's object browser: lists, reads and writes objects and presigns links to them, under one S3 access key: the
//! console's, or a person's own. Uploads and previews pass through the console, and downloads do not.

mod account;
mod buckets;
mod details;
mod sharing;
mod tables;
mod uploads;
mod versions;

pub use buckets::Expiry;
pub use details::IMAGE_BYTES_MAX;
pub use uploads::{Destination, PART_BYTES_MAX, PARTS_MAX, Transfers};

use crate::answers::{ObjectItem, ObjectList, Presigned};
use crate::env::{World, time_text};
use crate::refusal::Refusal;
use crate::settings::{self, origin_of};
use data_encoding::BASE64;
use plinth_diagnostics::answer::Time;
use plinth_protocol::audit::ON_BEHALF_OF;
use plinth_remote::xml::Element;
use plinth_remote::{Method, Remote, RemoteError, Request, decode, encode};
use plinth_sigv4::{CanonicalRequest, Signer, UNSIGNED_PAYLOAD, canonical_query};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Seconds for which a link works.
const LINK_SECONDS: u64 = 15 * 60;
/// Objects and folders of one page.
const PAGE_KEYS_MAX: &str = "200";

/// A gateway and a key.
#[derive(Clone)]
pub struct Objects {
    /// The gateway's origin.
    pub origin: String,
    settings: plinth_remote::Settings,
    remote: Remote,
    /// The person that requests, links and forms name to the gateway.
    person: String,
}

/// Refuses a name that would change the meaning of a URL.
fn check_bucket(bucket: &str) -> Result<(), Refusal> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    let is_name = (3..=63).contains(&bucket.len()) && bucket.bytes().all(is_plain);
    let rule = "a bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens";
    if is_name { Ok(()) } else { Err(Refusal::invalid(rule)) }
}

/// Makes a request for an object. Without a key it would be one for the bucket.
fn on_object(method: Method, bucket: &str, key: &str) -> Result<Request, Refusal> {
    check_bucket(bucket)?;
    if key.is_empty() { Err(Refusal::invalid("the key is empty")) } else { Ok(Request::new(method, bucket, key)) }
}

fn refusal_of(error: RemoteError) -> Refusal {
    match error.status() {
        Some(400) => Refusal::invalid(error),
        Some(403) => Refusal::denied(format!("the gateway refuses this to the access key: {error}")),
        Some(404) => Refusal::not_found(error),
        Some(409) => Refusal::conflict(error),
        _ => Refusal::unavailable(error),
    }
}

/// Adds the parameters that have a value.
fn with_given(request: Request, given: &[(&str, &str)]) -> Request {
    given.iter().filter(|(_, value)| !value.is_empty()).fold(request, |it, (name, value)| it.query(name, value))
}

impl Objects {
    /// Reads the files of the settings. The gateway is not asked yet.
    pub fn open(s3: &settings::S3, secret: &str, ca_pem: Option<String>, world: &World) -> Result<Objects, String> {
        let origin = origin_of(&s3.url)?;
        let settings =
            plinth_remote::Settings { ca_pem, ..plinth_remote::Settings::new(&origin, &s3.access_key, secret.trim()) };
        let remote = Remote::open(&settings, world.clock.clone()).map_err(|error| error.to_string())?;
        Ok(Objects { origin, settings, remote, person: String::new() })
    }

    /// Returns the same gateway under another key. It is not asked yet.
    pub fn with_key(&self, id: &str, secret: &str, world: &World) -> Result<Objects, Refusal> {
        let (id, secret) = (id.trim(), secret.trim());
        if id.is_empty() || secret.is_empty() || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Refusal::invalid("give an access key and its secret"));
        }
        let credentials = plinth_remote::Settings::new(&self.origin, id, secret).credentials;
        let settings = plinth_remote::Settings { credentials, ..self.settings.clone() };
        let remote = Remote::open(&settings, world.clock.clone()).map_err(Refusal::invalid)?;
        Ok(Objects { settings, remote, ..self.clone() })
    }

    /// Returns the same gateway and key for a person, whose own key it is or not.
    pub fn for_person(&self, name: &str, is_own_key: bool) -> Objects {
        let kind = if is_own_key { "console" } else { "operator" };
        Objects { person: format!("{kind}/{name}"), ..self.clone() }
    }

    async fn call(&self, request: Request) -> Result<plinth_remote::Answer, RemoteError> {
        self.remote.call_once(with_given(request, &[(ON_BEHALF_OF, &self.person)])).await
    }

    async fn document(&self, request: Request, root: &str) -> Result<Element, Refusal> {
        self.call(request).await.and_then(|answer| answer.document(root)).map_err(refusal_of)
    }

    /// Lists one page of a folder.
    pub async fn list(&self, bucket: &str, prefix: &str, after: &str) -> Result<ObjectList, Refusal> {
        check_bucket(bucket)?;
        let fixed = [("list-type", "2"), ("delimiter", "/"), ("encoding-type", "url"), ("max-keys", PAGE_KEYS_MAX)];
        let request = with_given(Request::new(Method::GET, bucket, ""), &fixed);
        let request = with_given(request, &[("prefix", prefix), ("continuation-token", after)]);
        let page = self.document(request, "ListBucketResult").await?;
        let folders: Vec<String> =
            page.all("CommonPrefixes").filter_map(|it| it.text_of("Prefix")).map(decode).collect();
        let objects = page.all("Contents").map(|object| {
            let size = object.text_of("Size").and_then(|size| size.parse::<u64>().ok());
            ObjectItem {
                key: decode(object.text_of("Key").unwrap_or_default()),
                bytes: size,
                modified: object.text_of("LastModified").map(str::to_owned),
            }
        });
        Ok(ObjectList {
            folders,
            objects: objects.collect(),
            next: page.text_of("NextContinuationToken").map(str::to_owned),
        })
    }

    /// Returns a signer, the time as signatures have it, and the key with its scope.
    fn signer(&self, now_ms: u64) -> (Signer, String, String) {
        let key = &self.settings.credentials;
        let signer = Signer::new(&key.access_key, &key.secret_key, &self.settings.region);
        let timestamp = time_text(now_ms).replace(['-', ':'], "");
        let credential = format!("{}/{}", key.access_key, signer.scope(&timestamp));
        (signer, timestamp, credential)
    }

    /// Signs a link that reads or writes one object, or reads a version that is not empty. What it reads is saved, not shown.
    pub fn link(
        &self,
        bucket: &str,
        [key, version]: [&str; 2],
        method: &str,
        now_ms: u64,
    ) -> Result<Presigned, Refusal> {
        check_bucket(bucket)?;
        if !["GET", "PUT"].contains(&method) {
            return Err(Refusal::invalid("a link has the method GET or PUT"));
        }
        // Without a key it would be a request for the bucket.
        if key.is_empty() {
            return Err(Refusal::invalid("the key is empty"));
        }
        if key.split('/').any(|part| [".", ".."].contains(&part)) {
            return Err(Refusal::invalid(
                "browsers remove . and .. between slashes from a path, so no link can reach this key. Use an S3 client for it",
            ));
        }
        let reading = match (method, version) {
            ("GET", "") => "&response-content-disposition=attachment".into(),
            ("GET", _) => format!("&response-content-disposition=attachment&versionId={}", encode(version)),
            (_, "") => String::new(),
            _ => return Err(Refusal::invalid("a version can only be read")),
        };
        let (mut signer, timestamp, credential) = self.signer(now_ms);
        let path = format!("/{bucket}/{}", key.split('/').map(encode).collect::<Vec<_>>().join("/"));
        let query = canonical_query(&format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={timestamp}&X-Amz-Expires={LINK_SECONDS}\
             &X-Amz-SignedHeaders=host{reading}&{ON_BEHALF_OF}={}",
            encode(&credential),
            encode(&self.person)
        ));
        let headers = &[("host", self.origin.split_once("://").unwrap_or_default().1)];
        let request = CanonicalRequest {
            method,
            path: &path,
            query: &query,
            headers,
            payload_hash: UNSIGNED_PAYLOAD,
            timestamp: &timestamp,
        };
        let url = format!("{}{path}?{query}&X-Amz-Signature={}", self.origin, signer.signature(&request));
        Ok(Presigned {
            url,
            method: method.into(),
            fields: BTreeMap::new(),
            expires: Time(now_ms + LINK_SECONDS * 1000),
        })
    }

    /// Signs a form that writes objects below a prefix, and then leads a browser to `done`.
    pub fn form(&self, bucket: &str, prefix: &str, done: &str, now_ms: u64) -> Result<Presigned, Refusal> {
        check_bucket(bucket)?;
        let ((mut signer, timestamp, credential), expires) = (self.signer(now_ms), Time(now_ms + LINK_SECONDS * 1000));
        let mut fields = json!({"x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-credential": credential, "x-amz-date": timestamp,
            "success_action_redirect": done, ON_BEHALF_OF: self.person});
        let exact = fields.as_object().into_iter().flatten().map(|(name, value)| json!({ name: value }));
        let conditions: Vec<Value> =
            exact.chain([json!({ "bucket": bucket }), json!(["starts-with", "$key", prefix])]).collect();
        let policy = BASE64.encode(json!({"expiration": expires, "conditions": conditions}).to_string().as_bytes());
        fields["x-amz-signature"] = signer.policy_signature(&timestamp, &policy).into();
        (fields["policy"], fields["key"]) = (policy.into(), format!("{prefix}${{filename}}").into());
        let fields = serde_json::from_value(fields).expect("each field is a text");
        Ok(Presigned { url: format!("{}/{bucket}", self.origin), method: "POST".into(), fields, expires })
    }
}
