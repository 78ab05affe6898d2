//! What a version has beside its bytes: headers, tags, retention and legal hold.

use super::side::{Fault, Side};
use super::version::Version;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use plinth_node::clock::wall_clock_ms;
use plinth_remote::xml::Element;
use plinth_remote::{HeaderMap, Method, Request, date_text, encode, parse_date};
use std::collections::BTreeMap;

const STORED_HEADERS: [&str; 7] = [
    "content-type",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
    "x-amz-website-redirect-location",
];
const MODE_HEADER: &str = "x-amz-object-lock-mode";
const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
const HOLD_HEADER: &str = "x-amz-object-lock-legal-hold";
/// The owner that MinIO lists for every version.
const MINIO_OWNER_ID: &str = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4";

/// Begins a request for a version on its own side.
pub(super) fn request_for(side: &Side, method: Method, version: &Version) -> Request {
    side.request(method, &version.key).query("versionId", &version.listed_id)
}

/// The properties of one version on one side.
pub(super) struct Properties {
    headers: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
    /// Mode and end in milliseconds, unless it has ended.
    retention: Option<(String, u64)>,
    pub is_held: bool,
}

impl Properties {
    /// Takes them from the headers of a GET or HEAD, and asks for the tags if it may have any.
    pub async fn read(side: &Side, version: &Version, head: &HeaderMap, has_tags: bool) -> Result<Properties, Fault> {
        let mut headers = BTreeMap::from([("content-type".to_owned(), "binary/octet-stream".to_owned())]);
        for name in head.keys().map(|name| name.as_str()) {
            if name.starts_with("x-amz-meta-") || STORED_HEADERS.contains(&name) && !head[name].is_empty() {
                let values = Vec::from_iter(head.get_all(name).iter().map(|value| value.as_bytes())).join(&b',');
                let value = String::from_utf8(values).map_err(|_| side.malformed(&format!("{name} is not UTF-8")))?;
                headers.insert(name.to_owned(), value);
            }
        }
        // `aws-chunked` has described the upload, not the object. Plinth leaves it out, and other stores keep it.
        if let Some(all) = headers.remove("content-encoding") {
            let rest = Vec::from_iter(all.split(',').filter(|it| !it.trim().eq_ignore_ascii_case("aws-chunked")));
            let rest = rest.join(",").trim().to_owned();
            headers.extend((!rest.is_empty()).then(|| ("content-encoding".to_owned(), rest)));
        }
        let text = |name: &str| head.get(name).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty());
        let mut retention = None;
        if let Some(mode) = text(MODE_HEADER) {
            let until = text(UNTIL_HEADER).and_then(parse_date);
            let until_ms = until.ok_or_else(|| side.malformed("a retention has no date"))?;
            retention = (until_ms > wall_clock_ms()).then(|| (mode.to_uppercase(), until_ms));
        }
        let mut tags = BTreeMap::new();
        if has_tags {
            let answer = side.call(request_for(side, Method::GET, version).query("tagging", "")).await?;
            let document = answer.document("Tagging").map_err(|error| side.fault(error))?;
            let field = |tag: &Element, name: &str| tag.text_of(name).unwrap_or_default().to_owned();
            for tag in document.all("TagSet").flat_map(|set| set.all("Tag")) {
                tags.insert(field(tag, "Key"), field(tag, "Value"));
            }
        }
        Ok(Properties { headers, tags, retention, is_held: text(HOLD_HEADER) == Some("ON") })
    }

    /// Asks a side for them.
    pub async fn ask(side: &Side, version: &Version) -> Result<Properties, Fault> {
        let head = side.head(&version.key, Some(&version.listed_id)).await?;
        // Not every endpoint counts the tags in its answer to a HEAD. Ceph RGW counts 0 if it can't decode the tags of a
        // multipart upload, and then answers the request for them without a document.
        let may_have_tags = head.get("x-amz-tagging-count").is_none_or(|count| count != "0");
        Properties::read(side, version, &head, may_have_tags).await
    }

    /// Adds the stored headers to a write.
    pub fn with_headers(&self, request: Request) -> Request {
        self.headers.iter().fold(request, |request, (name, value)| request.header(name, value))
    }

    /// Adds the tags and the lock to a write.
    pub fn with_tags_and_lock(&self, mut request: Request) -> Request {
        let tags = Vec::from_iter(self.tags.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value))));
        if !tags.is_empty() {
            request = request.header("x-amz-tagging", tags.join("&"));
        }
        if let Some((mode, until_ms)) = &self.retention {
            request = request.header(MODE_HEADER, mode).header(UNTIL_HEADER, date_text(*until_ms));
        }
        if self.is_held { request.header(HOLD_HEADER, "ON") } else { request }
    }

    /// Returns the retention in whole seconds, which every endpoint tells.
    pub fn retention(&self) -> Option<(&str, u64)> {
        self.retention.as_ref().map(|(mode, until_ms)| (mode.as_str(), until_ms / 1000))
    }

    /// Returns the stored headers, whichever way the endpoint spells values that are not ASCII.
    pub fn plain_headers(&self) -> Vec<(&String, Vec<u8>)> {
        let word = |word: &str| BASE64.decode(word.strip_prefix("=?UTF-8?B?")?.strip_suffix("?=")?).ok();
        let plain = |value: &str| match value.split(' ').map(word).collect::<Option<Vec<Vec<u8>>>>() {
            Some(words) => words.concat(),
            None => value.as_bytes().to_vec(),
        };
        self.headers.iter().map(|(name, value)| (name, plain(value))).collect()
    }
}

/// Checks that a key may read a version's tags and locks. Without these rights an endpoint leaves them out of its answers
/// silently. Returns whether the bucket may have locks.
pub(super) async fn check_rights(side: &Side, version: &Version) -> Result<bool, Fault> {
    check_right(side, version, "tagging").await?;
    check_lock_rights(side, version).await
}

/// The same for its locks alone.
pub(super) async fn check_lock_rights(side: &Side, version: &Version) -> Result<bool, Fault> {
    let (retention, hold) =
        tokio::try_join!(check_right(side, version, "retention"), check_right(side, version, "legal-hold"))?;
    Ok(retention || hold)
}

/// Asks for a subresource of a version. Returns false if the bucket lacks the feature.
async fn check_right(side: &Side, version: &Version, name: &'static str) -> Result<bool, Fault> {
    let Err(fault) = side.call(request_for(side, Method::GET, version).query(name, "")).await else { return Ok(true) };
    // An outage, or a proxy that refuses the request, leaves the question open.
    if fault.is_fatal() || fault.error.is_transient() || matches!(fault.error.status(), Some(401 | 403)) {
        return Err(fault);
    }
    Ok(!matches!(fault.error.code(), Some("InvalidRequest" | "NotImplemented")))
}

/// Lists one version of a prefix, and returns whether the store may have ACLs.
///
/// MinIO has none, and it refuses the question unless the key may read the bucket's policy. The owner in its listing
/// identifies it, because proxies replace headers such as `Server`.
pub(super) async fn may_have_acls(side: &Side, prefix: &str) -> Result<bool, Fault> {
    let request = side.request(Method::GET, "").query("versions", "").query("encoding-type", "url");
    let answer = side.call(request.query("max-keys", "1").query("prefix", prefix)).await?;
    let listing = answer.document("ListVersionsResult").map_err(|error| side.fault(error))?;
    let owner = listing.children.iter().find_map(|entry| entry.child("Owner")?.text_of("ID"));
    Ok(owner != Some(MINIO_OWNER_ID))
}

/// Returns whether a version has an ACL that grants more than its owner's full control.
pub(super) async fn has_acl(side: &Side, version: &Version) -> Result<bool, Fault> {
    let answer = match side.call(request_for(side, Method::GET, version).query("acl", "")).await {
        Err(fault) if fault.error.status() == Some(501) => return Ok(false),
        // The version has just been read. A store without ACLs may ignore its id, and find the key's delete marker.
        Err(fault) if fault.is_absence() => return Ok(false),
        answer => answer?,
    };
    let policy = answer.document("AccessControlPolicy").map_err(|error| side.fault(error))?;
    let owner = policy.child("Owner").and_then(|owner| owner.text_of("ID"));
    let grants = policy.all("AccessControlList").flat_map(|list| list.all("Grant"));
    let mut grantees = grants.filter_map(|grant| grant.child("Grantee").and_then(name_of_grantee));
    Ok(grantees.any(|grantee| Some(grantee) != owner))
}

/// Returns the user or the group of a grant. A store without ACLs makes up a grant that names nobody.
fn name_of_grantee(grantee: &Element) -> Option<&str> {
    ["ID", "URI", "EmailAddress"].into_iter().filter_map(|field| grantee.text_of(field)).find(|name| !name.is_empty())
}
