//! S3's checksums (`x-amz-checksum-*`): computing them while bytes stream, and reading and writing their headers.

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use md5::Digest as _;
use plinth_protocol::object::{Checksum, ChecksumAlgorithm, ChecksumKind, UploadRow};

use crate::error::{Code, S3Error, S3Result};
use crate::hashing;

/// The algorithms in the order of S3's documents.
pub const ALGORITHMS: [ChecksumAlgorithm; 7] = [
    ChecksumAlgorithm::Crc32,
    ChecksumAlgorithm::Crc32c,
    ChecksumAlgorithm::Crc64Nvme,
    ChecksumAlgorithm::Sha1,
    ChecksumAlgorithm::Sha256,
    ChecksumAlgorithm::Sha512,
    ChecksumAlgorithm::Md5,
];

/// The spellings of an algorithm.
struct Names {
    /// In `x-amz-checksum-algorithm`.
    value: &'static str,
    header: &'static str,
    element: &'static str,
    bytes: usize,
}

fn names(algorithm: ChecksumAlgorithm) -> Names {
    let of = |value, header, element, bytes| Names { value, header, element, bytes };
    match algorithm {
        ChecksumAlgorithm::Crc32 => of("CRC32", "x-amz-checksum-crc32", "ChecksumCRC32", 4),
        ChecksumAlgorithm::Crc32c => of("CRC32C", "x-amz-checksum-crc32c", "ChecksumCRC32C", 4),
        ChecksumAlgorithm::Crc64Nvme => of("CRC64NVME", "x-amz-checksum-crc64nvme", "ChecksumCRC64NVME", 8),
        ChecksumAlgorithm::Sha1 => of("SHA1", "x-amz-checksum-sha1", "ChecksumSHA1", 20),
        ChecksumAlgorithm::Sha256 => of("SHA256", "x-amz-checksum-sha256", "ChecksumSHA256", 32),
        ChecksumAlgorithm::Sha512 => of("SHA512", "x-amz-checksum-sha512", "ChecksumSHA512", 64),
        ChecksumAlgorithm::Md5 => of("MD5", "x-amz-checksum-md5", "ChecksumMD5", 16),
    }
}

/// Returns the name as in `x-amz-checksum-algorithm`.
pub fn value_name(algorithm: ChecksumAlgorithm) -> &'static str {
    names(algorithm).value
}

/// Returns the header's name.
pub fn header_name(algorithm: ChecksumAlgorithm) -> &'static str {
    names(algorithm).header
}

/// Returns the XML element's name.
pub fn element_name(algorithm: ChecksumAlgorithm) -> &'static str {
    names(algorithm).element
}

/// Returns the name of a kind.
pub fn kind_name(kind: ChecksumKind) -> &'static str {
    match kind {
        ChecksumKind::FullObject => "FULL_OBJECT",
        ChecksumKind::Composite => "COMPOSITE",
    }
}

/// Reads an algorithm's name in any letter case.
///
/// # Errors
/// `InvalidRequest` naming the algorithm where it is not one of ours.
pub fn parse_algorithm(text: &str) -> S3Result<ChecksumAlgorithm> {
    let found = ALGORITHMS.into_iter().find(|algorithm| names(*algorithm).value.eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        Code::InvalidRequest.with(format!(
            "The checksum algorithm '{text}' is not supported; use CRC32, CRC32C, CRC64NVME, SHA1, SHA256, SHA512 or MD5."
        ))
    })
}

/// Refuses a request that names an algorithm which nodes below feature level 19 can't read.
///
/// # Errors
/// `InvalidRequest`.
pub fn refuse_newer(head: &crate::http::head::Head) -> S3Result<()> {
    for Names { value, header, .. } in [ChecksumAlgorithm::Sha512, ChecksumAlgorithm::Md5].map(names) {
        let is_in =
            |name| head.header(name).is_ok_and(|text| text.is_some_and(|it| it.to_ascii_uppercase().contains(value)));
        if head.has(header)
            || ["x-amz-checksum-algorithm", "x-amz-sdk-checksum-algorithm", "x-amz-trailer"].into_iter().any(is_in)
        {
            return Code::InvalidRequest.fail(format!("{value} checksums work once the cluster's upgrade is final."));
        }
    }
    Ok(())
}

/// Reads `FULL_OBJECT` or `COMPOSITE`.
///
/// # Errors
/// `InvalidRequest` for anything else.
pub fn parse_kind(text: &str) -> S3Result<ChecksumKind> {
    match &*text.to_ascii_uppercase() {
        "FULL_OBJECT" => Ok(ChecksumKind::FullObject),
        "COMPOSITE" => Ok(ChecksumKind::Composite),
        _ => Code::InvalidRequest.fail(format!("'{text}' is not a checksum type.")),
    }
}

/// Returns the kind of a multipart upload's checksum: the one asked for, or the algorithm's default.
///
/// # Errors
/// `InvalidRequest` for a pair that S3 does not have (K2).
pub fn multipart_kind(algorithm: ChecksumAlgorithm, asked: Option<ChecksumKind>) -> S3Result<ChecksumKind> {
    use ChecksumAlgorithm as A;
    use ChecksumKind::{Composite, FullObject};
    let kind = asked.unwrap_or(if algorithm == A::Crc64Nvme { FullObject } else { Composite });
    match (algorithm, kind) {
        (A::Crc64Nvme, Composite) | (A::Sha1 | A::Sha256 | A::Sha512 | A::Md5, FullObject) => Code::InvalidRequest
            .fail(format!(
                "The {} checksum type cannot be used with the {} checksum algorithm.",
                kind_name(kind),
                value_name(algorithm)
            )),
        _ => Ok(kind),
    }
}

/// Returns the algorithm that parts of an upload store: its own, or CRC64NVME where it names none.
pub fn part_algorithm(upload: &UploadRow) -> ChecksumAlgorithm {
    upload.algorithm.unwrap_or(ChecksumAlgorithm::Crc64Nvme)
}

/// Reads a checksum's base64 value. A composite one may carry `-N`, which is cut off and returned.
///
/// # Errors
/// `InvalidRequest` where it is not the algorithm's length in base64.
pub fn parse_value(algorithm: ChecksumAlgorithm, text: &str) -> S3Result<(Bytes, Option<u16>)> {
    let names = names(algorithm);
    let bad = || Code::InvalidRequest.with(format!("Value for {} header is invalid.", names.header));
    let (value, parts) = match text.split_once('-') {
        Some((value, parts)) => (value, Some(parts.parse().map_err(|_| bad())?)),
        None => (text, None),
    };
    let bytes = BASE64.decode(value).map_err(|_| bad())?;
    if bytes.len() != names.bytes {
        return Err(bad());
    }
    Ok((Bytes::from(bytes), parts))
}

/// Writes a checksum as headers and XML show it.
pub fn show(checksum: &Checksum) -> String {
    let mut text = BASE64.encode(&checksum.value);
    if let Some(parts) = checksum.parts {
        text.push('-');
        text.push_str(&parts.to_string());
    }
    text
}

/// Writes a part's checksum.
pub fn show_value(value: &[u8]) -> String {
    BASE64.encode(value)
}

/// Reads `Content-MD5`.
///
/// # Errors
/// `InvalidDigest` where it is not 16 bytes in base64.
pub fn parse_md5(text: &str) -> S3Result<[u8; 16]> {
    let bytes = BASE64.decode(text.trim()).map_err(|_| S3Error::from(Code::InvalidDigest))?;
    bytes.try_into().map_err(|_| Code::InvalidDigest.into())
}

/// A running checksum.
pub enum Running {
    /// One of the three CRCs.
    Crc(ChecksumAlgorithm, Box<crc_fast::Digest>),
    /// SHA-1, SHA-256 or SHA-512.
    Sha(ChecksumAlgorithm, Box<digest::Context>),
    /// MD5.
    Md5(Box<md5::Md5>),
    /// Not computed again: the body is a copy.
    Known(Box<Checksum>),
}

impl Running {
    /// Starts a checksum.
    pub fn new(algorithm: ChecksumAlgorithm) -> Self {
        let crc = |kind| Running::Crc(algorithm, Box::new(crc_fast::Digest::new(kind)));
        let sha = |kind| Running::Sha(algorithm, Box::new(digest::Context::new(kind)));
        match algorithm {
            ChecksumAlgorithm::Crc32 => crc(crc_fast::CrcAlgorithm::Crc32IsoHdlc),
            ChecksumAlgorithm::Crc32c => crc(crc_fast::CrcAlgorithm::Crc32Iscsi),
            ChecksumAlgorithm::Crc64Nvme => crc(crc_fast::CrcAlgorithm::Crc64Nvme),
            ChecksumAlgorithm::Sha1 => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            ChecksumAlgorithm::Sha256 => sha(&digest::SHA256),
            ChecksumAlgorithm::Sha512 => sha(&digest::SHA512),
            ChecksumAlgorithm::Md5 => Running::Md5(Box::default()),
        }
    }

    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Running::Crc(_, digest) => digest.update(bytes),
            Running::Sha(_, context) => context.update(bytes),
            Running::Md5(md5) => md5.update(bytes),
            Running::Known(_) => {}
        }
    }

    /// Returns the checksum over everything taken, as a full-object checksum.
    pub fn finish(self) -> Checksum {
        let (algorithm, value) = match self {
            Running::Crc(algorithm, digest) => {
                let value = digest.finalize().to_be_bytes();
                let value = if algorithm == ChecksumAlgorithm::Crc64Nvme { &value[..] } else { &value[4..] };
                (algorithm, Bytes::copy_from_slice(value))
            }
            Running::Md5(md5) => (ChecksumAlgorithm::Md5, Bytes::copy_from_slice(&md5.finalize())),
            Running::Sha(algorithm, context) => (algorithm, Bytes::copy_from_slice(context.finish().as_ref())),
            Running::Known(checksum) => return *checksum,
        };
        Checksum { algorithm, kind: ChecksumKind::FullObject, value, parts: None }
    }
}

/// Everything that is computed over a body while it passes.
pub struct BodySums {
    md5: hashing::Running,
    checksum: Option<Running>,
    /// A second algorithm that is only verified, where the stored one is another.
    verified: Option<Running>,
    size_bytes: u64,
}

/// What was computed over a body.
pub struct BodyDigest {
    /// For the ETag. Where that is keyed, this may be a keyed digest instead.
    pub md5: [u8; 16],
    /// The checksum to store.
    pub checksum: Option<Checksum>,
    /// Bytes of the body.
    pub size_bytes: u64,
}

/// What was computed over a body, its MD5 apart.
pub struct ContentDigest {
    /// The checksum to store.
    pub checksum: Option<Checksum>,
    /// The checksum that was only to be verified.
    pub verified: Option<Checksum>,
    /// Bytes of the body.
    pub size_bytes: u64,
}

impl BodySums {
    /// Starts. `stored` is kept with the object; `verified` is only compared.
    pub fn new(md5: hashing::Running, stored: Option<ChecksumAlgorithm>, verified: Option<ChecksumAlgorithm>) -> Self {
        BodySums {
            md5,
            checksum: stored.map(Running::new),
            verified: verified.filter(|verified| stored != Some(*verified)).map(Running::new),
            size_bytes: 0,
        }
    }

    /// Starts for a body whose MD5 is known. Its checksum is computed only if the known one has another algorithm.
    pub fn known(md5: [u8; 16], checksum: Option<&Checksum>, stored: ChecksumAlgorithm) -> Self {
        let checksum = match checksum {
            Some(known) if known.algorithm == stored && known.kind == ChecksumKind::FullObject => {
                Running::Known(Box::new(known.clone()))
            }
            _ => Running::new(stored),
        };
        BodySums { md5: hashing::Running::Known(md5), checksum: Some(checksum), verified: None, size_bytes: 0 }
    }

    /// Takes the next bytes; waits where the MD5 of a large body is behind.
    pub async fn update(&mut self, bytes: &Bytes) {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
        if let Some(verified) = &mut self.verified {
            verified.update(bytes);
        }
        self.size_bytes += bytes.len() as u64;
        self.md5.update(bytes).await;
    }

    /// Ends; the MD5 of a large body may take a moment more.
    pub fn finish(self) -> (ContentDigest, hashing::Running) {
        let digest = ContentDigest {
            checksum: self.checksum.map(Running::finish),
            verified: self.verified.map(Running::finish),
            size_bytes: self.size_bytes,
        };
        (digest, self.md5)
    }
}

impl ContentDigest {
    /// Puts the MD5 beside the rest.
    pub fn with_md5(self, md5: [u8; 16]) -> BodyDigest {
        BodyDigest { md5, checksum: self.checksum, size_bytes: self.size_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k1_all_five_match_published_check_values() {
        // The customary check input of CRC catalogues.
        let want = [
            (ChecksumAlgorithm::Crc32, "cbf43926"),
            (ChecksumAlgorithm::Crc32c, "e3069283"),
            (ChecksumAlgorithm::Crc64Nvme, "ae8b14860a799888"),
            (ChecksumAlgorithm::Sha1, "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
            (ChecksumAlgorithm::Sha256, "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225"),
        ];
        for (algorithm, hex) in want {
            let mut running = Running::new(algorithm);
            running.update(b"1234");
            running.update(b"56789");
            assert_eq!(crate::auth::signature::hex(&running.finish().value), hex, "{algorithm:?}");
        }
    }

    #[tokio::test]
    async fn known_digests_are_not_computed_again() {
        let (algorithm, value) = (ChecksumAlgorithm::Crc32, Bytes::from_static(b"fake"));
        let known = Checksum { algorithm, kind: ChecksumKind::FullObject, value, parts: None };
        for (stored, shown) in [(algorithm, "ZmFrZQ=="), (ChecksumAlgorithm::Crc32c, "4waSgw==")] {
            let mut sums = BodySums::known([7; 16], Some(&known), stored);
            sums.update(&Bytes::from_static(b"123456789")).await;
            let (digest, md5) = sums.finish();
            assert_eq!((md5.finish().await, digest.size_bytes), ([7; 16], 9));
            assert_eq!(show(&digest.checksum.unwrap()), shown);
        }
    }

    #[test]
    fn k2_wrong_pairs_of_algorithm_and_type_are_refused() {
        use ChecksumAlgorithm as A;
        use ChecksumKind::{Composite, FullObject};
        for (algorithm, kind) in [(A::Crc64Nvme, Composite), (A::Sha1, FullObject), (A::Sha256, FullObject)] {
            assert_eq!(multipart_kind(algorithm, Some(kind)).expect_err("wrong").code(), Code::InvalidRequest);
        }
        assert_eq!(multipart_kind(A::Crc64Nvme, None).expect("default"), FullObject);
        assert_eq!(multipart_kind(A::Crc32, None).expect("default"), Composite);
        assert_eq!(multipart_kind(A::Crc32c, Some(FullObject)).expect("allowed"), FullObject);
    }

    #[test]
    fn k3_unreadable_values_are_refused() {
        assert_eq!(parse_md5("abc").expect_err("short").code(), Code::InvalidDigest);
        assert_eq!(parse_value(ChecksumAlgorithm::Crc32, "AAAA").expect_err("short").code(), Code::InvalidRequest);
        assert_eq!(parse_value(ChecksumAlgorithm::Crc32, "AAAAAA==-3").expect("composite").1, Some(3));
        assert_eq!(parse_algorithm("XXHASH3").expect_err("not yet").code(), Code::InvalidRequest);
    }
}
