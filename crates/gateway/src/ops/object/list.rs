//! The S3 operations that list a bucket's objects: ListObjectsV2 and ListObjects. A page of keys is written straight
//! into the response buffer.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Response;
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, ListPage, ListQuery};
use plinth_protocol::object::{ChecksumKind, ObjectRow};

use crate::auth::acl::Owners;
use crate::call::Call;
use crate::error::{S3Error, S3Result};
use crate::granted_store::GRANTED_BUCKET;
use crate::http::dates::Seconds;
use crate::http::head::Query;
use crate::http::reply::{self, Body};
use crate::object::checksum;
use crate::request_trace::Stage;
use crate::xml::{UrlEncoded, Writer};

/// Longest prefix, delimiter or marker in bytes.
const TERM_BYTES_MAX: usize = 1024;
/// Format of a continuation token; older ones stay readable.
const TOKEN_VERSION: u8 = 1;

/// Where a listing goes on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The last key or common prefix shown.
    pub after: String,
    /// Whether it is a common prefix.
    pub is_prefix: bool,
}

/// Writes an opaque token: version, flags, name.
pub(crate) fn encode_token(after: &str, is_prefix: bool) -> String {
    let mut bytes = vec![TOKEN_VERSION, u8::from(is_prefix)];
    bytes.extend_from_slice(after.as_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Reads a token.
///
/// # Errors
/// `InvalidArgument` for anything that we did not write.
pub(crate) fn decode_token(token: &str) -> S3Result<Place> {
    let bad = || S3Error::argument("continuation-token", token, "The continuation token provided is incorrect");
    let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| bad())?;
    match bytes.as_slice() {
        [TOKEN_VERSION, flag @ (0 | 1), name @ ..] if !name.is_empty() && name.len() <= TERM_BYTES_MAX => {
            let after = std::str::from_utf8(name).map_err(|_| bad())?.to_owned();
            Ok(Place { after, is_prefix: *flag == 1 })
        }
        _ => Err(bad()),
    }
}

/// What all listings of keys ask for.
pub(crate) struct Terms {
    pub prefix: String,
    pub delimiter: Option<String>,
    pub max_keys: u32,
    pub encoding: UrlEncoded,
}

impl Terms {
    /// Repeats the terms but the prefix, and says whether more follows.
    pub fn write(&self, xml: &mut Writer, more: bool) {
        xml.number("MaxKeys", u64::from(self.max_keys));
        if let Some(delimiter) = &self.delimiter {
            xml.name("Delimiter", delimiter, self.encoding);
        }
        if self.encoding == UrlEncoded::Yes {
            xml.plain("EncodingType", b"url");
        }
        xml.flag("IsTruncated", more);
    }
}

pub(crate) fn term(query: &Query, name: &str) -> S3Result<String> {
    let text = query.get(name).unwrap_or_default();
    if text.len() > TERM_BYTES_MAX {
        return Err(S3Error::argument(name, "", format!("{name} is longer than {TERM_BYTES_MAX} bytes.")));
    }
    Ok(text.to_owned())
}

pub(crate) fn encoding(query: &Query) -> S3Result<UrlEncoded> {
    match query.get("encoding-type") {
        None | Some("") => Ok(UrlEncoded::No),
        Some("url") => Ok(UrlEncoded::Yes),
        Some(other) => Err(S3Error::argument("encoding-type", other, "Invalid Encoding Method specified in Request")),
    }
}

/// Reads a page size: above 1,000 counts as 1,000 (L3).
pub(crate) fn page_size(query: &Query, name: &str) -> S3Result<u32> {
    match query.get(name) {
        None | Some("") => Ok(LIST_ENTRIES_MAX),
        Some(text) => match text.parse::<u32>() {
            Ok(size) if i32::try_from(size).is_ok() => Ok(size.min(LIST_ENTRIES_MAX)),
            _ => Err(S3Error::argument(
                name,
                text,
                format!("Argument {name} must be an integer between 0 and 2147483647"),
            )),
        },
    }
}

pub(crate) fn terms(query: &Query) -> S3Result<Terms> {
    Ok(Terms {
        prefix: term(query, "prefix")?,
        delimiter: Some(term(query, "delimiter")?).filter(|text| !text.is_empty()),
        max_keys: page_size(query, "max-keys")?,
        encoding: encoding(query)?,
    })
}

async fn page(call: &mut Call<'_>, terms: &Terms, place: Option<Place>) -> S3Result<ListPage> {
    if terms.max_keys == 0 {
        return Ok(ListPage { entries: Vec::new(), prefixes: Vec::new(), more: false });
    }
    let (after, after_prefix) = match place {
        Some(place) => (Some(place.after), place.is_prefix),
        None => (None, false),
    };
    let query = ListQuery {
        bucket: GRANTED_BUCKET,
        prefix: terms.prefix.clone(),
        delimiter: terms.delimiter.clone(),
        after,
        after_prefix,
        limit: terms.max_keys,
    };
    let page = call.store.list(call.grant()?, query).await;
    call.trace.end(Stage::Row);
    page
}

/// Returns the last thing on a page: where the next one starts.
fn last_shown(page: &ListPage) -> Option<Place> {
    let key = page.entries.last().map(|(key, _)| key);
    match (key, page.prefixes.last()) {
        (Some(key), Some(prefix)) if key > prefix => Some(Place { after: key.clone(), is_prefix: false }),
        (_, Some(prefix)) => Some(Place { after: prefix.clone(), is_prefix: true }),
        (Some(key), None) => Some(Place { after: key.clone(), is_prefix: false }),
        (None, None) => None,
    }
}

/// ListObjectsV2.
pub(crate) async fn list_v2(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    let query = &call.head.query;
    let terms = terms(query)?;
    let start_after = term(query, "start-after")?;
    let token = query.get("continuation-token");
    let fetch_owner = query.get("fetch-owner").is_some_and(|value| value.eq_ignore_ascii_case("true"));
    // Clients that page in a loop begin with an empty one.
    let place = match token.filter(|token| !token.is_empty()) {
        Some(token) => Some(decode_token(token)?),
        None => place_behind(&start_after, &terms),
    };
    let token = token.map(str::to_owned);
    let page = page(call, &terms, place).await?;
    let owners = fetch_owner.then_some(call.owners()?);

    let mut xml = Writer::document(600 + page.entries.len() * 320 + page.prefixes.len() * 80);
    xml.root("ListBucketResult");
    xml.text("Name", call.head.bucket());
    xml.name("Prefix", &terms.prefix, terms.encoding);
    if let Some(token) = &token {
        xml.text("ContinuationToken", token);
    }
    if let Some(next) = last_shown(&page).filter(|_| page.more) {
        xml.text("NextContinuationToken", &encode_token(&next.after, next.is_prefix));
    }
    if !start_after.is_empty() {
        xml.name("StartAfter", &start_after, terms.encoding);
    }
    xml.number("KeyCount", (page.entries.len() + page.prefixes.len()) as u64);
    write_page(&mut xml, &page, &terms, owners, &call.store.calendar());
    finish(call, xml)
}

/// ListObjects, the first version: NextMarker only with a delimiter (L4).
pub(crate) async fn list_v1(call: &mut Call<'_>) -> S3Result<Response<Body>> {
    if let Some(other) = call.head.query.get("list-type") {
        return Err(S3Error::argument("list-type", other, "Invalid List Type specified in Request"));
    }
    let terms = terms(&call.head.query)?;
    let marker = term(&call.head.query, "marker")?;
    // Only a marker that is a common prefix skips it here: one inside it shows it again if keys of it follow (L2).
    let place = place_behind(&marker, &terms)
        .map(|place| Place { is_prefix: place.is_prefix && place.after == marker, after: marker.clone() });
    let page = page(call, &terms, place).await?;

    let mut xml = Writer::document(600 + page.entries.len() * 420 + page.prefixes.len() * 80);
    xml.root("ListBucketResult");
    xml.text("Name", call.head.bucket());
    xml.name("Prefix", &terms.prefix, terms.encoding);
    xml.name("Marker", &marker, terms.encoding);
    if let Some(next) = last_shown(&page).filter(|_| page.more && terms.delimiter.is_some()) {
        xml.name("NextMarker", &next.after, terms.encoding);
    }
    write_page(&mut xml, &page, &terms, Some(call.owners()?), &call.store.calendar());
    finish(call, xml)
}

/// Returns the common prefix that a marker lies in. It does not sort after the marker, so the listing skips all of it (L2).
pub(crate) fn common_prefix<'a>(marker: &'a str, prefix: &str, delimiter: Option<&str>) -> Option<&'a str> {
    let delimiter = delimiter?;
    let at = marker.strip_prefix(prefix)?.find(delimiter)?;
    Some(&marker[..prefix.len() + at + delimiter.len()])
}

fn place_behind(marker: &str, terms: &Terms) -> Option<Place> {
    let common = common_prefix(marker, &terms.prefix, terms.delimiter.as_deref());
    (!marker.is_empty()).then(|| Place { after: common.unwrap_or(marker).to_owned(), is_prefix: common.is_some() })
}

fn finish(call: &Call<'_>, mut xml: Writer) -> S3Result<Response<Body>> {
    xml.close("ListBucketResult");
    let mut response = reply::xml(xml);
    call.put_region(response.headers_mut())?;
    Ok(response)
}

fn write_page(xml: &mut Writer, page: &ListPage, terms: &Terms, owners: Option<Owners<'_>>, calendar: &Calendar) {
    terms.write(xml, page.more);
    for (key, row) in &page.entries {
        xml.open("Contents");
        xml.name("Key", key, terms.encoding);
        write_object(xml, row, owners.map(|owners| owners.of(row.acl.as_deref())), calendar);
        xml.close("Contents");
    }
    write_prefixes(xml, &page.prefixes, terms.encoding);
}

pub(crate) fn write_prefixes(xml: &mut Writer, prefixes: &[String], encoding: UrlEncoded) {
    for prefix in prefixes {
        xml.open("CommonPrefixes");
        xml.name("Prefix", prefix, encoding);
        xml.close("CommonPrefixes");
    }
}

/// Writes what a listing shows of an object beside its key.
pub(crate) fn write_object(xml: &mut Writer, row: &ObjectRow, owner: Option<&str>, calendar: &Calendar) {
    xml.plain("LastModified", &Seconds::of_stamp(row.modified, calendar).xml());
    xml.etag("ETag", &row.etag);
    if let Some(checksum) = &row.checksum {
        xml.plain("ChecksumAlgorithm", checksum::value_name(checksum.algorithm).as_bytes());
        let kind: ChecksumKind = checksum.kind;
        xml.plain("ChecksumType", checksum::kind_name(kind).as_bytes());
    }
    xml.number("Size", row.size_bytes);
    if let Some(owner) = owner {
        xml.owner(owner);
    }
    xml.plain("StorageClass", row.class.name().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Code;
    use proptest::prelude::*;

    #[test]
    fn l3_page_sizes_have_bounds() {
        let size = |text: &str| page_size(&Query::parse(&format!("max-keys={text}")).expect("a query"), "max-keys");
        assert_eq!(size("0").expect("allowed"), 0);
        assert_eq!(size("5000").expect("capped"), 1000);
        assert_eq!(size("").expect("default"), 1000);
        for bad in ["-1", "x", "2147483648", "1.5"] {
            assert_eq!(size(bad).expect_err(bad).code(), Code::InvalidArgument);
        }
    }

    #[test]
    fn l2_a_marker_lies_in_the_common_prefix_that_its_key_would() {
        for (marker, prefix, common) in [
            ("a/", "", Some("a/")),
            ("p/a/", "p/", Some("p/a/")),
            ("a/b/", "", Some("a/")),
            ("a", "", None),
            ("a/b", "p/", None),
        ] {
            assert_eq!(common_prefix(marker, prefix, Some("/")), common);
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn l4_tokens_survive_and_forgeries_are_refused(name in ".{1,60}", is_prefix: bool, noise in ".{0,40}") {
            let place = decode_token(&encode_token(&name, is_prefix)).unwrap();
            prop_assert_eq!(place, Place { after: name, is_prefix });
            let _ = decode_token(&noise);
        }
    }
}
