//! Copies one version to Plinth as a replica, changes or removes such a copy, and compares it with its source.

use super::properties::{Properties, request_for};
use super::side::{Fault, Side};
use super::version::Version;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::stream;
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::object::PART_NUMBER_MAX;
use plinth_protocol::replication::{ChangeTimes, ORIGIN_HEADER, Origin, REPLICA_HEADER, REPLICA_SUBRESOURCE, Replica};
use plinth_protocol::{HybridTime, VersionId};
use plinth_remote::{Answer, HeaderMap, Method, RemoteError, Request, Response, xml};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The location that moved versions name as their origin.
const LOCATION: &str = "move-in";
/// The least size of the parts into which an object is cut if the source does not give its own.
const CUT_BYTES_MIN: u64 = 64 << 20;
/// Most unused part numbers that are tried before an object is cut anew.
const PART_GAPS_MAX: u32 = 100;

/// Counts the bytes that are read from the source, and keeps them within a rate.
pub(super) struct Meter {
    pub bytes: AtomicU64,
    bytes_per_second: Option<u64>,
    booked_until: Mutex<Instant>,
}

impl Meter {
    /// Makes one, perhaps without a limit.
    pub fn new(bytes_per_second: Option<u64>) -> Arc<Meter> {
        Arc::new(Meter { bytes: AtomicU64::new(0), bytes_per_second, booked_until: Mutex::new(Instant::now()) })
    }

    /// Reads the next piece of a body, and waits until the rate allows it.
    async fn read(&self, body: &mut Response) -> Result<Option<Bytes>, RemoteError> {
        let Some(piece) = body.piece().await? else { return Ok(None) };
        self.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        if let Some(rate) = self.bytes_per_second {
            let end = {
                let mut until = self.booked_until.lock().unwrap_or_else(PoisonError::into_inner);
                *until = Instant::now().max(*until) + Duration::from_secs_f64(piece.len() as f64 / rate as f64);
                *until
            };
            tokio::time::sleep_until(end).await;
        }
        Ok(Some(piece))
    }
}

/// The two sides, and the way between them.
pub(super) struct Route {
    pub source: Side,
    pub target: Side,
    /// The failover generation of the target's bucket.
    pub generation: u64,
    pub meter: Arc<Meter>,
}

fn length_of(body: &Response) -> Option<u64> {
    body.header("content-length")?.parse().ok()
}

impl Route {
    fn replica(
        &self,
        method: Method,
        key: &str,
        (version, time): (VersionId, HybridTime),
        changed: ChangeTimes,
    ) -> Request {
        let (origin, generation) = (Origin { time, location: LOCATION.into() }, self.generation);
        let (here, bypass, announces) = Default::default();
        let replica = Replica {
            version,
            origin,
            generation,
            changed,
            here,
            bypass,
            announces,
            is_from_outside: false,
            offset_ms: None,
        };
        self.target.request(method, key).header(REPLICA_HEADER, replica.to_string())
    }

    /// Checks that the target takes replicas from this key, by a change of a version that does not exist.
    pub async fn check_sender(&self, prefix: &str) -> Result<(), Fault> {
        let (key, none) = (format!("{prefix}{LOCATION}"), (VersionId(1), HybridTime::from_millis(1)));
        let probe = self.replica(Method::PUT, &key, none, ChangeTimes::default());
        match self.target.call(probe.query(REPLICA_SUBRESOURCE, "")).await {
            Err(fault) if fault.error.code() != Some("NoSuchVersion") => Err(fault),
            _ => Ok(()),
        }
    }

    /// Begins to read a version of the source. The ETag keeps a replaced `null` version out.
    async fn open(&self, version: &Version, narrow: impl FnOnce(Request) -> Request) -> Result<Response, Fault> {
        let mut get = request_for(&self.source, Method::GET, version);
        // SeaweedFS lists no ETag for an empty object, and no object matches an empty one.
        if !version.etag.is_empty() {
            get = get.header("if-match", format!("\"{}\"", version.etag));
        }
        self.source.remote.send(narrow(get)).await.map_err(|error| self.source.fault(error))
    }

    /// Streams a body of the source into a write, with a checksum.
    async fn pass(&self, write: Request, mut body: Response, size_bytes: u64) -> Result<Answer, Fault> {
        if size_bytes == 0 {
            body.piece().await.map_err(|error| self.source.fault(error))?;
            return self.target.call(write.body_with_checksum(Bytes::new())).await;
        }
        let pieces = stream::try_unfold((body, self.meter.clone(), size_bytes), |(mut body, meter, left)| async move {
            let Some(piece) = meter.read(&mut body).await? else { return Ok(None) };
            let left = left.saturating_sub(piece.len() as u64);
            if left == 0 {
                // Only the end of a body gives its connection back.
                body.piece().await?;
            }
            Ok::<_, RemoteError>(Some((piece, (body, meter, left))))
        });
        self.target.call(write.stream_with_checksum(size_bytes, pieces)).await
    }

    /// Copies a version. Returns whether the copy has the source's ETag.
    pub async fn copy(&self, version: &Version) -> Result<bool, Fault> {
        let write = |method| self.replica(method, &version.key, (version.id, version.time), ChangeTimes::default());
        if version.is_marker {
            return self.target.call(write(Method::DELETE)).await.map(|_| true);
        }
        let is_same = |etag: Option<&str>| etag.is_some_and(|etag| etag.trim_matches('"') == version.etag);
        if version.etag.contains('-') {
            let properties = Properties::ask(&self.source, version).await?;
            let create = properties.with_tags_and_lock(properties.with_headers(write(Method::POST)));
            return Ok(is_same(self.upload(version, create).await?.as_deref()));
        }
        let body = self.open(version, |get| get).await?;
        if length_of(&body) != Some(version.size_bytes) {
            return Err(self.source.malformed("the object has another size than its listing says"));
        }
        let has_tags = body.header("x-amz-tagging-count").is_some_and(|count| count != "0");
        let properties = Properties::read(&self.source, version, &body.headers, has_tags).await?;
        let mut put = properties.with_tags_and_lock(properties.with_headers(write(Method::PUT)));
        // With the MD5, Plinth refuses damaged bytes before they take the version's id.
        let is_md5 = version.etag.len() == 32 && body.header("x-amz-server-side-encryption").is_none();
        if let Some(md5) = u128::from_str_radix(&version.etag, 16).ok().filter(|_| is_md5) {
            put = put.header("content-md5", BASE64.encode(md5.to_be_bytes()));
        }
        Ok(is_same(self.pass(put, body, version.size_bytes).await?.header("etag")))
    }

    /// Copies a multipart object, and returns its new ETag. An upload that an earlier run has left goes on.
    async fn upload(&self, version: &Version, create: Request) -> Result<Option<String>, Fault> {
        let (target, id) = (&self.target, version.id.to_string());
        match target.call(create.query("uploads", "")).await {
            Err(fault) if fault.error.code() == Some("ConditionalRequestConflict") => {
                // An earlier try may have completed it.
                let head = target.call(target.request(Method::HEAD, &version.key).query("versionId", &id)).await;
                return head.map(|head| head.header("etag").map(str::to_owned)).map_err(|_| fault);
            }
            created => drop(created?),
        }
        let parts = match self.put_parts(version, None).await? {
            Some(parts) => Some(parts),
            None => self.put_parts(version, Some(version.size_bytes.div_ceil(PART_NUMBER_MAX.into()))).await?,
        };
        let parts = parts.ok_or_else(|| self.source.malformed("it serves neither parts nor ranges of the object"))?;
        let complete = target.request(Method::POST, &version.key).query("uploadId", &id);
        let list = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let done = target.call(complete.body(list)).await?;
        Ok(xml::parse(done.body.trim_ascii()).and_then(|root| root.text_of("ETag").map(str::to_owned)))
    }

    /// Copies the source's own parts, or ranges of at least `cut_bytes`. Returns their list, unless they don't fit together.
    async fn put_parts(&self, version: &Version, cut_bytes: Option<u64>) -> Result<Option<String>, Fault> {
        let (mut list, mut start, mut gaps) = (String::new(), 0u64, 0);
        for number in 1..=PART_NUMBER_MAX {
            let narrow = |get: Request| match cut_bytes {
                Some(bytes) => get.header("range", format!("bytes={start}-{}", start + bytes.max(CUT_BYTES_MIN) - 1)),
                None => get.query("partNumber", number.to_string()),
            };
            let body = match self.open(version, narrow).await {
                Err(fault) if matches!(fault.error.status(), Some(400 | 416 | 501)) && cut_bytes.is_none() => {
                    gaps += 1;
                    if gaps > PART_GAPS_MAX || fault.error.status() == Some(501) {
                        break;
                    }
                    continue;
                }
                body => body?,
            };
            let is_next =
                body.header("content-range").is_some_and(|range| range.starts_with(&format!("bytes {start}-")));
            let Some(size_bytes) = length_of(&body).filter(|_| is_next || version.size_bytes == 0) else { break };
            let put = self.target.request(Method::PUT, &version.key).query("uploadId", version.id.to_string());
            let answer = self.pass(put.query("partNumber", number.to_string()), body, size_bytes).await?;
            let etag = xml::escape(answer.header("etag").unwrap_or_default());
            list += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
            start = start.saturating_add(size_bytes);
            if start >= version.size_bytes {
                return Ok((start == version.size_bytes).then_some(list));
            }
        }
        Ok(None)
    }

    /// Reads a version on both sides, and returns whether their bytes are equal.
    pub async fn has_same_bytes(&self, version: &Version) -> Result<bool, Fault> {
        let get = self.target.request(Method::GET, &version.key).query("versionId", version.id.to_string());
        let mut copy = self.target.remote.send(get).await.map_err(|error| self.target.fault(error))?;
        let (mut original, mut rest) = (self.open(version, |get| get).await?, Bytes::new());
        while let Some(mut piece) = self.meter.read(&mut original).await.map_err(|error| self.source.fault(error))? {
            while !piece.is_empty() {
                if rest.is_empty() {
                    let Some(next) = copy.piece().await.map_err(|error| self.target.fault(error))? else {
                        return Ok(false);
                    };
                    rest = next;
                }
                let length = piece.len().min(rest.len());
                if piece.split_to(length) != rest.split_to(length) {
                    return Ok(false);
                }
            }
        }
        Ok(rest.is_empty() && copy.piece().await.map_err(|error| self.target.fault(error))?.is_none())
    }

    /// Gives a copy the tags and the lock of its source, as far as `differs` names them: tags, retention and legal hold.
    pub async fn update(&self, version: &Version, properties: &Properties, differs: [bool; 3]) -> Result<(), Fault> {
        let now = HybridTime::from_millis(wall_clock_ms());
        let [tags, retention, legal_hold] = differs.map(|differs| differs.then_some(now));
        let changed = ChangeTimes { tags, retention, legal_hold };
        let update = self.replica(Method::PUT, &version.key, (version.id, version.time), changed);
        self.target.call(properties.with_tags_and_lock(update.query(REPLICA_SUBRESOURCE, ""))).await.map(drop)
    }

    /// Returns whether a version in Plinth was moved in, and is neither a client's write nor another cluster's replica.
    pub async fn was_moved(&self, version: &Version) -> Result<bool, Fault> {
        let headers = match self.target.call(request_for(&self.target, Method::HEAD, version)).await {
            Ok(answer) => answer.headers,
            // A delete marker comes as a refusal.
            Err(fault) => match &fault.error {
                RemoteError::Refused { headers, .. } if fault.error.status() == Some(405) => HeaderMap::clone(headers),
                _ => return Err(fault),
            },
        };
        Ok(headers.get(ORIGIN_HEADER).is_some_and(|origin| origin == LOCATION))
    }
}
