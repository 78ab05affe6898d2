//! Tags of objects and buckets: S3's rules for them, and their forms in a header and in XML.

use plinth_protocol::object::{OBJECT_TAGS_MAX, Tags};

use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{Head, decode};
use crate::xml::{Element, Writer};

/// Most tags of a bucket.
pub(crate) const BUCKET_TAGS_MAX: usize = 50;
/// Longest key and value, in UTF-16 code units as S3 counts them.
const KEY_LENGTH_MAX: usize = 128;
const VALUE_LENGTH_MAX: usize = 256;
const HEADER: &str = "x-amz-tagging";

/// Checks one tag.
///
/// # Errors
/// `InvalidTag`.
pub(crate) fn check(key: &str, value: &str) -> S3Result<()> {
    let is_allowed = |c: char| c.is_alphanumeric() || c.is_whitespace() && !c.is_control() || "+-=._:/@".contains(c);
    let fits = |text: &str, length_max| text.encode_utf16().count() <= length_max && text.chars().all(is_allowed);
    if key.is_empty() || !fits(key, KEY_LENGTH_MAX) {
        return Err(Code::InvalidTag.with("The TagKey you have provided is invalid").element("TagKey", key));
    }
    if !fits(value, VALUE_LENGTH_MAX) {
        let error = Code::InvalidTag.with("The TagValue you have provided is invalid");
        return Err(error.element("TagKey", key).element("TagValue", value));
    }
    if key.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("aws:")) {
        return Err(Code::InvalidTag.with("Your TagKey cannot be prefixed with aws:").element("TagKey", key));
    }
    Ok(())
}

/// Checks a set of at most `most` tags, and orders it by key.
pub(crate) fn checked(mut tags: Tags, most: usize) -> S3Result<Tags> {
    if let Some((key, _)) = tags.iter().find(|(key, _)| most == BUCKET_TAGS_MAX && key.starts_with("aws:")) {
        return Err(Code::InvalidTag.with("System tags cannot be added/updated by requester").element("TagKey", key));
    }
    tags.iter().try_for_each(|(key, value)| check(key, value))?;
    if tags.len() > most {
        let counted = if most == BUCKET_TAGS_MAX { "Bucket tag count" } else { "Object tags" };
        return Code::BadRequest.fail(format!("{counted} cannot be greater than {most}"));
    }
    tags.sort();
    match tags.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => {
            Err(Code::InvalidTag.with("Cannot provide multiple Tags with the same key").element("TagKey", &pair[0].0))
        }
        None => Ok(tags),
    }
}

/// Reads `x-amz-tagging`, which is encoded like a query.
pub(crate) fn from_header(head: &Head) -> S3Result<Tags> {
    let Some(text) = head.header(HEADER)? else { return Ok(Tags::new()) };
    let malformed = || S3Error::argument(HEADER, &text, "The header must be URL query parameters in UTF-8.");
    let tags = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        // Tags that are joined with commas, as in `a=1,b=2`, are no query.
        if key.is_empty() || value.contains(',') && value.contains('=') {
            return Err(malformed());
        }
        decode(key, true).ok().zip(decode(value, true).ok()).ok_or_else(malformed)
    });
    checked(tags.collect::<S3Result<_>>()?, OBJECT_TAGS_MAX)
}

/// Reads a `Tag` element, without checking the tag.
pub(crate) fn read_tag(tag: &Element) -> S3Result<(String, String)> {
    let text =
        |name: &str| Ok::<_, S3Error>(tag.child_text(name)?.ok_or_else(|| S3Error::wrong_element(name))?.to_owned());
    Ok((text("Key")?, text("Value")?))
}

/// Reads the `Tag` children of an element, at most `most`.
pub(crate) fn from_xml(parent: &Element, most: usize) -> S3Result<Tags> {
    let tags = parent.children.iter().filter(|child| child.name == "Tag").map(read_tag);
    checked(tags.collect::<S3Result<_>>()?, most)
}

/// Writes a `Tag` element for each tag.
pub(crate) fn write(xml: &mut Writer, tags: &[(String, String)]) {
    for (key, value) in tags {
        xml.open("Tag");
        xml.text("Key", key);
        xml.text("Value", value);
        xml.close("Tag");
    }
}

/// The tag of a bucket whose new objects are compressed.
const COMPRESSION: &str = "plinth:compression";

/// Returns whether a bucket with these tags has its new objects compressed.
pub(crate) fn asks_for_compression(tags: &Tags) -> bool {
    tags.iter().any(|(key, value)| key == COMPRESSION && value == "zstd")
}

/// Refuses tags of a bucket that are ours by their prefix, but mean nothing.
pub(crate) fn check_settings(tags: &Tags) -> S3Result<()> {
    let is_known = |(key, value): &(String, String)| key == COMPRESSION && matches!(&**value, "zstd" | "off");
    match tags.iter().all(|tag| is_known(tag) || !tag.0.to_ascii_lowercase().starts_with("plinth:")) {
        true => Ok(()),
        false => {
            Code::InvalidTag.fail("The only tag with the prefix plinth: is plinth:compression, which is zstd or off.")
        }
    }
}
