//! Streams the bytes of a version to its replication target, in the same parts as at the source, so that it keeps its
//! ETag.
//!
//! Each request carries the MD5 that the metadata has recorded, so the destination verifies the bytes end to end, from
//! the original upload on.

use super::target::META_TIMEOUT;
use super::transfer::{Miss, Transfer};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::stream;
use md5::{Digest, Md5};
use plinth_client::{DataKey, ObjectReader};
use plinth_protocol::keys::encryption::Encryption;
use plinth_protocol::meta::{PartsQuery, Query, Reply};
use plinth_protocol::object::{Body, Checksum, ChecksumAlgorithm, ChecksumKind, PART_NUMBER_MAX};
use plinth_protocol::{Failure, FailureKind};
use plinth_remote::{Answer, Method, RemoteError, Request, xml};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// The least size of the parts into which an object is cut that was appended to. Its own may be too small for S3.
const CUT_BYTES_MIN: u64 = 64 << 20;
/// How often a part is tried before its upload is given up.
const PART_TRIES_MAX: u32 = 3;

/// What the destination has answered, unless this cluster has failed.
pub(super) type Sent<T> = Result<Result<T, RemoteError>, Miss>;
/// A header that makes a write conditional.
pub(super) type Condition = Option<(&'static str, String)>;

/// Bytes that one request carries.
struct Piece {
    bytes: Range<u64>,
    md5: Option<[u8; 16]>,
    checksum: Option<Checksum>,
}

fn algorithm_name(algorithm: ChecksumAlgorithm) -> &'static str {
    match algorithm {
        ChecksumAlgorithm::Crc32 => "CRC32",
        ChecksumAlgorithm::Crc32c => "CRC32C",
        ChecksumAlgorithm::Crc64Nvme => "CRC64NVME",
        ChecksumAlgorithm::Sha1 => "SHA1",
        ChecksumAlgorithm::Sha256 => "SHA256",
        ChecksumAlgorithm::Sha512 => "SHA512",
        ChecksumAlgorithm::Md5 => "MD5",
    }
}

/// Sets a document as the body.
pub(super) fn with_document(request: Request, document: String) -> Request {
    request.header("content-md5", BASE64.encode(Md5::digest(&document))).body(document)
}

fn with(request: Request, headers: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> Request {
    headers.into_iter().fold(request, |request, (name, value)| request.header(name.as_ref(), value))
}

impl Transfer<'_> {
    /// Writes it with its own headers and some more.
    pub(super) async fn upload(&self, more: Vec<(String, String)>, condition: Condition) -> Sent<Answer> {
        let (row, body) = (&self.view.row, self.view.body.as_ref());
        let body = body.ok_or_else(|| Failure::new(FailureKind::Corrupt, "the version has no body"))?;
        let key = self.route.client.key_of(self.route.queue.name.bucket, &self.view, None).await?;
        let user = body.headers.user.iter().map(|(name, value)| (format!("x-amz-meta-{name}"), value.clone()));
        let headers = body.headers.standard.iter().cloned().chain(user).chain(self.properties());
        let headers: Vec<(String, String)> = headers.chain(self.encryption().await?).chain(more).collect();
        let Body::Parts(spans) = &body.body else {
            let piece = self.piece(0..row.size_bytes, row.etag.md5, row.checksum.as_ref(), key.as_ref())?;
            return self.put(with(with(self.request(Method::PUT), headers), condition), &piece, &key).await;
        };
        let is_cut = spans.iter().any(|span| span.md5.is_some());
        let mut create = with(self.request(Method::POST).query("uploads", ""), headers);
        let kept = row.checksum.as_ref().filter(|_| self.route.peer.is_some() && !is_cut);
        if let Some(checksum) = kept {
            let kind = if checksum.kind == ChecksumKind::Composite { "COMPOSITE" } else { "FULL_OBJECT" };
            create = create.header("x-amz-checksum-algorithm", algorithm_name(checksum.algorithm));
            create = create.header("x-amz-checksum-type", kind);
        }
        let remote = &self.route.target.remote;
        let created =
            remote.call_once(create).await.and_then(|answer| answer.document("InitiateMultipartUploadResult"));
        let upload = match created {
            Ok(document) => document.text_of("UploadId").unwrap_or_default().to_owned(),
            Err(error) => return Ok(Err(error)),
        };
        let cut_bytes = row.size_bytes.div_ceil(PART_NUMBER_MAX.into()).max(CUT_BYTES_MIN);
        let parts: Vec<(u16, u64)> = match is_cut {
            true => (1..=row.size_bytes.div_ceil(cut_bytes).max(1) as u16).map(|number| (number, cut_bytes)).collect(),
            false => spans.iter().map(|span| (span.number, span.size_bytes)).collect(),
        };
        let sent = match self.put_parts(&upload, &parts, (is_cut, kept.is_some()), &key).await {
            Ok(Ok(list)) => {
                let complete = with(self.request(Method::POST).query("uploadId", &upload), condition);
                Ok(remote.call_once(complete.body(list)).await)
            }
            Ok(Err(error)) => Ok(Err(error)),
            Err(miss) => Err(miss),
        };
        if !matches!(sent, Ok(Ok(_))) {
            // If this fails too, it is left to the next try or to a lifecycle rule.
            let _ = remote.call_once(self.request(Method::DELETE).query("uploadId", &upload)).await;
        }
        sent
    }

    /// Returns the headers of SSE-KMS. Any other object gets the destination's default.
    async fn encryption(&self) -> Result<Vec<(String, String)>, Miss> {
        if self.view.row.encryption != Some(Encryption::Kms) {
            return Ok(Vec::new());
        }
        let queue = &self.route.queue;
        let bucket = self.route.client.bucket_now(&queue.bucket).await?;
        let replication = bucket.as_ref().and_then(|bucket| bucket.rules().replication.as_deref());
        let rules = replication.map(|all| all.rules_for(self.key, &self.view.row)).unwrap_or_default();
        let key = rules
            .into_iter()
            .find(|rule| rule.destination == queue.name.destination)
            .and_then(|rule| rule.kms_key.clone());
        // The other site of a pair keeps the key's name, which policies may ask for.
        let own = self.view.body.as_ref().and_then(|body| body.envelope.as_ref()?.kms.as_ref());
        let key = key.or(own.filter(|_| queue.name.destination.is_site()).map(|kms| kms.key_id.clone()));
        let key = key.ok_or_else(|| Miss::Refused("no rule names a KMS key for its replica".into()))?;
        let name = "x-amz-server-side-encryption";
        Ok(vec![(name.into(), "aws:kms".into()), (format!("{name}-aws-kms-key-id"), key)])
    }

    /// Describes bytes by the digests of their row, as far as those are not hidden. Other endpoints may lack the checksum.
    fn piece(
        &self,
        bytes: Range<u64>,
        md5: [u8; 16],
        kept: Option<&Checksum>,
        key: Option<&DataKey>,
    ) -> Result<Piece, Miss> {
        let hiding = key.filter(|key| key.envelope().hides_digests);
        let mut checksum = kept.filter(|_| self.route.peer.is_some()).cloned();
        if let Some((checksum, key)) = checksum.as_mut().zip(hiding) {
            checksum.value = key.open_checksum(&checksum.value)?;
        }
        Ok(Piece { bytes, md5: hiding.is_none().then_some(md5), checksum })
    }

    /// Sends the parts, and returns the document that lists them.
    async fn put_parts(
        &self,
        upload: &str,
        parts: &[(u16, u64)],
        (is_cut, has_checksums): (bool, bool),
        key: &Option<DataKey>,
    ) -> Sent<String> {
        let (mut list, mut start) = (String::from("<CompleteMultipartUpload>"), 0);
        for &(number, size_bytes) in parts {
            let bytes = start..self.view.row.size_bytes.min(start + size_bytes);
            start = bytes.end;
            let piece = match is_cut {
                true => Piece { bytes, md5: None, checksum: None },
                false => self.own_part(number, bytes, has_checksums, key.as_ref()).await?,
            };
            let mut tries = 1;
            let answer = loop {
                let request =
                    self.request(Method::PUT).query("uploadId", upload).query("partNumber", number.to_string());
                match self.put(request, &piece, key).await? {
                    Ok(answer) => break answer,
                    Err(error) if error.is_transient() && tries < PART_TRIES_MAX => tries += 1,
                    Err(error) => return Ok(Err(error)),
                }
            };
            let etag = xml::escape(answer.header("etag").filter(|etag| etag.len() < 200).unwrap_or_default());
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>");
            if let Some(Checksum { algorithm, value, .. }) = &piece.checksum {
                list += &format!("<Checksum{0}>{1}</Checksum{0}>", algorithm_name(*algorithm), BASE64.encode(value));
            }
            list += "</Part>";
        }
        Ok(Ok(list + "</CompleteMultipartUpload>"))
    }

    async fn own_part(
        &self,
        number: u16,
        bytes: Range<u64>,
        has_checksum: bool,
        key: Option<&DataKey>,
    ) -> Result<Piece, Miss> {
        let (route, gone) = (self.route, || Failure::new(FailureKind::NotFound, "a part has gone"));
        let (bucket, upload) =
            (self.view.row.home_bucket(route.queue.name.bucket), self.view.row.upload.ok_or_else(gone)?);
        let query = Query::Parts(PartsQuery { bucket, key: self.key.into(), upload, from: number, limit: 1 });
        let Reply::Parts(mut page) = route.client.query(route.group, query, Instant::now() + META_TIMEOUT).await?
        else {
            return Err(gone().into());
        };
        let (_, part) = page.parts.pop().filter(|(found, _)| *found == number).ok_or_else(gone)?;
        self.piece(bytes, part.md5, part.checksum.as_ref().filter(|_| has_checksum), key)
    }

    fn open(&self, piece: &Piece, key: &Option<DataKey>) -> ObjectReader {
        self.route.client.open(self.route.queue.name.bucket, self.key, &self.view, piece.bytes.clone(), key.clone())
    }

    /// Sends a piece. If its row hides the MD5, it is read twice.
    async fn put(&self, request: Request, piece: &Piece, key: &Option<DataKey>) -> Sent<Answer> {
        let md5 = match piece.md5 {
            Some(md5) => md5,
            None => {
                let (mut reader, mut md5) = (self.open(piece, key), Md5::new());
                while let Some(bytes) = reader.next().await {
                    md5.update(bytes?);
                }
                md5.finalize().into()
            }
        };
        let mut request = request.header("content-md5", BASE64.encode(md5));
        if let Some(Checksum { algorithm, value, .. }) = &piece.checksum {
            request = request.header(&format!("x-amz-checksum-{}", algorithm_name(*algorithm)), BASE64.encode(value));
        }
        let failure = Arc::new(OnceLock::<Failure>::new());
        if !piece.bytes.is_empty() {
            let (mut reader, failure) = (self.open(piece, key), failure.clone());
            let note = move |read: Result<Bytes, Failure>| read.map_err(|why| failure.get_or_init(|| why).to_string());
            let pieces = stream::poll_fn(move |context| reader.poll_next(context).map(|read| read.map(&note)));
            let size_bytes = piece.bytes.end - piece.bytes.start;
            request = request.stream(size_bytes, self.route.target.allowance.pace(size_bytes, pieces).await);
        }
        let answer = self.route.target.remote.call_once(request).await;
        failure.get().map_or(Ok(answer), |failure| Err(failure.clone().into()))
    }
}
