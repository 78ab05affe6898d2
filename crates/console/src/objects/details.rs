//! Reads the properties, the tags and the lock of one object, and as much of its content as a preview shows.

use super::{Objects, on_object, refusal_of, with_given};
use crate::answers::{ObjectDetails, ObjectPreview};
use crate::refusal::Refusal;
use bytes::Bytes;
use plinth_diagnostics::answer::Time;
use plinth_remote::{Method, Request, parse_date};
use std::collections::BTreeMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

/// Bytes of a text that a preview shows.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Largest image that has a preview, in bytes.
pub const IMAGE_BYTES_MAX: usize = 8 << 20;

fn on_version(method: Method, bucket: &str, [key, version]: [&str; 2]) -> Result<Request, Refusal> {
    Ok(with_given(on_object(method, bucket, key)?, &[("versionId", version)]))
}

/// Returns the type of a raster image by its first bytes. The stored type is the uploader's claim, and is not used.
fn raster_type(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0x89, b'P', b'N', b'G', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("image/gif"),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => Some("image/webp"),
        _ => None,
    }
}

/// Returns bytes as a text, unless they are binary. The last character of a truncated text may be incomplete.
fn text_of(bytes: &[u8], is_truncated: bool) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match (bytes, std::str::from_utf8(bytes)) {
        ([0xff, 0xfe, ..], _) => utf16(u16::from_le_bytes),
        ([0xfe, 0xff, ..], _) => utf16(u16::from_be_bytes),
        (_, Ok(text)) => text.to_owned(),
        (_, Err(error)) if is_truncated && error.error_len().is_none() => {
            String::from_utf8_lossy(&bytes[..error.valid_up_to()]).into_owned()
        }
        _ => return None,
    };
    (!text.contains('\0')).then(|| text.trim_start_matches('\u{feff}').to_owned())
}

fn time_of_header(text: &str) -> Option<Time> {
    let seconds = OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp();
    Some(Time(u64::try_from(seconds).ok()? * 1000))
}

impl Objects {
    /// Describes an object, or one version of it if that is not empty.
    pub async fn details(&self, bucket: &str, object: [&str; 2]) -> Result<ObjectDetails, Refusal> {
        let head = self.call(on_version(Method::HEAD, bucket, object)?).await.map_err(refusal_of)?;
        let request = on_version(Method::GET, bucket, object)?.query("tagging", "");
        let tagging = match self.document(request, "Tagging").await {
            Err(refusal) if refusal.status == http::StatusCode::FORBIDDEN => None,
            read => Some(read?),
        };
        let tags = tagging.map(|tagging| {
            let mut tags = BTreeMap::new();
            for tag in tagging.all("TagSet").flat_map(|set| set.all("Tag")) {
                let [key, value] = ["Key", "Value"].map(|name| tag.text_of(name).unwrap_or_default().to_owned());
                tags.insert(key, value);
            }
            tags
        });
        let metadata = head.headers.iter().filter_map(|(name, value)| {
            let name = name.as_str().strip_prefix("x-amz-meta-")?;
            Some((name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
        });
        let header = |name: &str| head.header(name).map(str::to_owned);
        Ok(ObjectDetails {
            key: object[0].into(),
            version: header("x-amz-version-id"),
            bytes: head.header("content-length").and_then(|length| length.parse().ok()),
            modified: head.header("last-modified").and_then(time_of_header),
            content_type: header("content-type"),
            etag: header("etag"),
            storage_class: header("x-amz-storage-class").unwrap_or_else(|| "STANDARD".into()),
            encryption: header("x-amz-server-side-encryption"),
            lock_mode: header("x-amz-object-lock-mode"),
            locked_until: head.header("x-amz-object-lock-retain-until-date").and_then(parse_date).map(Time),
            legal_hold: header("x-amz-object-lock-legal-hold"),
            metadata: metadata.collect(),
            tags,
        })
    }

    /// Reads the beginning of an object as a text, or tells that it is an image.
    pub async fn preview(&self, bucket: &str, object: [&str; 2]) -> Result<ObjectPreview, Refusal> {
        // One byte more tells whether the text goes on.
        let request = on_version(Method::GET, bucket, object)?.header("range", format!("bytes=0-{TEXT_BYTES_MAX}"));
        let body = match self.call(request.answer_bytes_max(TEXT_BYTES_MAX + 1)).await {
            // An empty object satisfies no range.
            Err(error) if error.status() == Some(416) => Bytes::new(),
            answer => answer.map_err(refusal_of)?.body,
        };
        let (truncated, image) = (body.len() > TEXT_BYTES_MAX, raster_type(&body));
        let text = text_of(&body[..body.len().min(TEXT_BYTES_MAX)], truncated).filter(|_| image.is_none());
        Ok(ObjectPreview { text, truncated, image })
    }

    /// Reads a raster image, with its type. Anything else is refused.
    pub async fn image(&self, bucket: &str, object: [&str; 2]) -> Result<(&'static str, Bytes), Refusal> {
        let request = on_version(Method::GET, bucket, object)?.answer_bytes_max(IMAGE_BYTES_MAX);
        let body = self.call(request).await.map_err(refusal_of)?.body;
        let kind = raster_type(&body).ok_or_else(|| Refusal::invalid("the object is not a PNG, JPEG, GIF or WebP"))?;
        Ok((kind, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_may_be_cut_inside_a_character_but_binary_data_is_no_text() {
        let cut = &"Việt".as_bytes()[..3];
        assert_eq!((text_of(cut, true).as_deref(), text_of(cut, false)), (Some("Vi"), None));
        assert_eq!((text_of(b"a\0b", false), text_of(b"\xffa", true)), (None, None));
    }

    #[test]
    fn markup_is_no_image() {
        assert_eq!((raster_type(b"<svg xmlns='x'/>"), raster_type(b"\x89PNG\r\n")), (None, Some("image/png")));
    }

    #[test]
    fn the_time_of_a_header_is_read() {
        assert_eq!(time_of_header("Thu, 01 Jan 1970 00:01:00 GMT"), Some(Time(60_000)));
    }
}
