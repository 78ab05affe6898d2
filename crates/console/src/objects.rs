//! The console's object browser: lists objects and presigns links to them, under the console's S3 access key. Object
//! data never passes through the console.

use crate::answers::{ObjectItem, ObjectList, Presigned};
use crate::env::{World, time_text};
use crate::refusal::Refusal;
use crate::settings::{self, origin_of};
use data_encoding::BASE64;
use plinth_admin::answer::Time;
use plinth_remote::{Method, Remote, Request, decode, encode};
use plinth_sigv4::{CanonicalRequest, Signer, UNSIGNED_PAYLOAD, canonical_query};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Seconds for which a link works.
const LINK_SECONDS: u64 = 15 * 60;
/// Objects and folders of one page.
const PAGE_KEYS_MAX: &str = "200";

/// A gateway and a key.
pub struct Objects {
    /// The gateway's origin.
    pub origin: String,
    settings: plinth_remote::Settings,
    remote: Remote,
}

/// Refuses a name that would change the meaning of a URL.
fn check_bucket(bucket: &str) -> Result<(), Refusal> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    let is_name = (3..=63).contains(&bucket.len()) && bucket.bytes().all(is_plain);
    if is_name { Ok(()) } else { Err(Refusal::invalid("that is no name of a bucket")) }
}

impl Objects {
    /// Reads the files of the settings. The gateway is not asked yet.
    pub fn open(s3: &settings::S3, secret: &str, ca_pem: Option<String>, world: &World) -> Result<Objects, String> {
        let origin = origin_of(&s3.url)?;
        let settings =
            plinth_remote::Settings { ca_pem, ..plinth_remote::Settings::new(&origin, &s3.access_key, secret.trim()) };
        let remote = Remote::open(&settings, world.clock.clone()).map_err(|error| error.to_string())?;
        Ok(Objects { origin, settings, remote })
    }

    /// Lists one page of a folder.
    pub async fn list(&self, bucket: &str, prefix: &str, after: &str) -> Result<ObjectList, Refusal> {
        check_bucket(bucket)?;
        let fixed = [("list-type", "2"), ("delimiter", "/"), ("encoding-type", "url"), ("max-keys", PAGE_KEYS_MAX)];
        let given =
            [("prefix", prefix), ("continuation-token", after)].into_iter().filter(|(_, value)| !value.is_empty());
        let request = fixed
            .into_iter()
            .chain(given)
            .fold(Request::new(Method::GET, bucket, ""), |it, (name, value)| it.query(name, value));
        let page = self.remote.call_once(request).await.and_then(|answer| answer.document("ListBucketResult"));
        let page = page.map_err(|error| match error.status() {
            Some(403) => Refusal::denied(format!("the console's access key may not list this bucket: {error}")),
            Some(404) => Refusal::not_found(error),
            _ => Refusal::unavailable(error),
        })?;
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

    /// Signs a link that reads or writes one object. What it reads is saved, not shown.
    pub fn link(&self, bucket: &str, key: &str, method: &str, now_ms: u64) -> Result<Presigned, Refusal> {
        check_bucket(bucket)?;
        // Without a key it would be a request for the bucket, and browsers take dots out of a path.
        if !["GET", "PUT"].contains(&method) || key.is_empty() || key.split('/').any(|part| [".", ".."].contains(&part))
        {
            return Err(Refusal::invalid("a link has the method GET or PUT, and a key without the parts . and .."));
        }
        let (mut signer, timestamp, credential) = self.signer(now_ms);
        let path = format!("/{bucket}/{}", key.split('/').map(encode).collect::<Vec<_>>().join("/"));
        let query = canonical_query(&format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={timestamp}&X-Amz-Expires={LINK_SECONDS}\
             &X-Amz-SignedHeaders=host{}",
            encode(&credential),
            if method == "GET" { "&response-content-disposition=attachment" } else { "" }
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
            "success_action_redirect": done});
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
