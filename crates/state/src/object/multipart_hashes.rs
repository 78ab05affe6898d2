//! Hashes of multipart objects: the ETag over the parts' MD5s (E1 in docs/s3.md), and the hash of the part list, by
//! which a repeated CompleteMultipartUpload is recognised.

use aws_lc_rs::digest;
use md5::{Digest, Md5};
use plinth_protocol::meta::{CompletePart, CompleteUpload};
use plinth_protocol::object::Etag;
use plinth_protocol::wire::Wire;

/// Returns the ETag of an object made of parts with these MD5s.
pub(crate) fn etag<'a>(parts: impl ExactSizeIterator<Item = &'a [u8; 16]>) -> Etag {
    let count = u16::try_from(parts.len()).unwrap_or(u16::MAX);
    let mut hash = Md5::new();
    for md5 in parts {
        hash.update(md5);
    }
    Etag { md5: hash.finalize().into(), parts: Some(count) }
}

/// Returns the hash by which a repeated Complete is known: over object and part list (M5).
pub(crate) fn list_hash(complete: &CompleteUpload) -> u128 {
    let mut bytes = complete.bucket.0.to_be_bytes().to_vec();
    let parts: Vec<CompletePart> = complete
        .parts
        .iter()
        .map(|part| CompletePart { etag: part.etag.trim_matches('"').to_ascii_lowercase(), ..part.clone() })
        .collect();
    plinth_protocol::wire::encode_counted(&complete.key, &mut bytes);
    parts.encode(&mut bytes);
    let hash = digest::digest(&digest::SHA256, &bytes);
    let head = hash.as_ref().iter().take(16);
    head.fold(0u128, |sum, byte| sum << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// MD5 of the MD5s of "a" and "b", worked out by hand with md5sum.
    #[test]
    fn e1_multipart_etag_is_the_md5_of_the_md5s() {
        let parts = [Md5::digest(b"a").into(), Md5::digest(b"b").into()];
        assert_eq!(etag(parts.iter()).to_string(), "96e024ba2074fe77e8e965ba43a704be-2");
    }
}
