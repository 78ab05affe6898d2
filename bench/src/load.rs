//! The load generator: clients that each send their next S3 request when the last one is answered.

use crate::endpoint::Endpoint;
use crate::latency::Histogram;
use crate::meter::{Memory, Servers};
use crate::payload::{Pool, Stretch};
use crate::report::Report;
use clap::ValueEnum;
use futures_util::StreamExt;
use plinth_remote::{Method, Remote, RemoteError, Request};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Keys on one page of LIST, the most that S3 gives.
const PAGE_KEYS: usize = 1000;

/// How long a client rests after a failed request, so that a dead server is not hammered.
const REST_AFTER_FAILURE: Duration = Duration::from_millis(20);

/// What a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Operation {
    /// Writes every key of the key space once (for later reads), then ends.
    Fill,
    /// Writes objects under new keys, spread over the key space.
    Put,
    /// Reads random keys of the filled key space.
    Get,
    /// Reads every key of the filled key space once, or every aligned range of each, then ends.
    GetOnce,
    /// Copies random keys of the filled key space, each to a key beside it.
    Copy,
    /// Copies random keys of the filled key space to themselves, with new metadata.
    CopyToItself,
    /// Asks for the head of random keys.
    Head,
    /// Reads pages of 1,000 keys from random places on.
    List,
    /// The same with versions, each of which counts as a key. In a bucket with versioning, each `fill` adds one to every key.
    ListVersions,
    /// Deletes every key of the key space once, then ends.
    Delete,
    /// 70 % get, 15 % put, 10 % head, 5 % list.
    Mixed,
}

/// One measurement, as the operator requested it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What to do.
    pub operation: Operation,
    /// Where; the clients use them in turn.
    pub endpoints: Vec<Endpoint>,
    /// The bucket; made when it is missing.
    pub bucket: String,
    /// What every key begins with.
    pub prefix: String,
    /// Keys in the key space.
    pub keys: u64,
    /// Bytes of an object.
    pub size: u64,
    /// Above this many bytes an object is written in parts of this size; 0: never.
    pub part_bytes: u64,
    /// A GET asks for this many bytes from a random place; 0: for the whole object.
    pub range_bytes: u64,
    /// Requests under way at a time.
    pub clients: usize,
    /// How long to measure; `fill`, `get-once` and `delete` end by themselves.
    pub duration: Duration,
    /// Not measured, at the beginning.
    pub warm_up: Duration,
    /// Ends the measurement after this many requests. Those under way at its end are then waited for, and counted.
    pub count_max: Option<u64>,
    /// Compares every byte read with what was written.
    pub verify: bool,
    /// Signs SHA-256 of every body.
    pub signed_payload: bool,
    /// Each client sends its bodies at this rate; 0: as fast as it can.
    pub bytes_per_second: u64,
    /// Objects are written with SSE-KMS.
    pub with_kms: bool,
    /// Decides keys, order and bytes.
    pub seed: u64,
}

/// What all clients share.
struct Run {
    plan: Plan,
    pool: Pool,
    tickets: AtomicU64,
    opens: Instant,
    closes: Instant,
}

/// What one client counted between the opening and the closing of the window.
#[derive(Default)]
struct Tally {
    latency: Histogram,
    bytes: u64,
    keys: u64,
    errors: BTreeMap<String, u64>,
    last: Option<Instant>,
}

/// What one request moved: bytes of objects, keys listed.
struct Moved {
    bytes: u64,
    keys: u64,
}

/// Why a request did not succeed: the word under which it is counted.
struct Failed(String);

impl From<RemoteError> for Failed {
    fn from(error: RemoteError) -> Self {
        Failed(match error {
            RemoteError::Refused { status, code, .. } if code.is_empty() => status.as_u16().to_string(),
            RemoteError::Refused { code, .. } => code,
            other => other.to_string(),
        })
    }
}

struct Client {
    run: Arc<Run>,
    /// Its own, so that it keeps one connection. No request is tried twice.
    remote: Remote,
    rng: StdRng,
    serial: u64,
    id: usize,
    /// Where the walk over the bucket goes on.
    list_after: Option<String>,
}

impl Plan {
    /// Makes a plan for unsigned bodies without parts or ranges. One that ends by time still needs its duration.
    pub fn new(operation: Operation, endpoint: &Endpoint, bucket: &str, keys: u64, size: u64, clients: usize) -> Plan {
        Plan {
            operation,
            endpoints: vec![endpoint.clone()],
            bucket: bucket.into(),
            prefix: "k/".into(),
            keys,
            size,
            part_bytes: 0,
            range_bytes: 0,
            clients,
            duration: Duration::ZERO,
            warm_up: Duration::ZERO,
            count_max: None,
            verify: false,
            signed_payload: false,
            bytes_per_second: 0,
            with_kms: false,
            seed: 1,
        }
    }

    /// Tells whether the operation goes once over the key space and then ends.
    fn is_one_pass(&self) -> bool {
        matches!(self.operation, Operation::Fill | Operation::GetOnce | Operation::Delete)
    }

    /// Returns the requests that one pass makes for each key.
    fn requests_per_key(&self) -> u64 {
        if self.operation == Operation::GetOnce { self.size.checked_div(self.range_bytes).unwrap_or(1) } else { 1 }
    }

    /// Returns the key and the offset that a request of `get-once` reads. A prime step keeps neighbouring ranges apart in time.
    fn place_of(&self, ticket: u64) -> (u64, u64) {
        (ticket % self.keys, ticket / self.keys * 1_048_573 % self.requests_per_key() * self.range_bytes)
    }

    /// Tells whether the measurement ends with the last answer, and not at a time.
    fn ends_by_itself(&self) -> bool {
        self.is_one_pass() || self.count_max.is_some()
    }

    fn remote(&self, client: usize) -> Result<Remote, String> {
        self.endpoints[client % self.endpoints.len()].client()
    }
}

/// Runs a plan and measures the servers meanwhile.
///
/// # Errors
/// When an endpoint is malformed or the bucket cannot be made; failed requests are counted, not returned.
pub async fn run(plan: Plan, servers: &Servers) -> Result<Report, String> {
    if plan.range_bytes > plan.size {
        return Err(format!("a range of {} bytes does not fit into objects of {}", plan.range_bytes, plan.size));
    }
    make_bucket(&plan).await?;
    let warm_up = if plan.is_one_pass() { Duration::ZERO } else { plan.warm_up };
    // Both take a while, so the clock starts after them.
    let pool = Pool::new(plan.seed);
    let remotes = (0..plan.clients).map(|id| plan.remote(id)).collect::<Result<Vec<_>, _>>()?;
    let opens = Instant::now() + warm_up;
    // A pass over the key space ends with the last key; a day is only a bound.
    let closes = opens + if plan.is_one_pass() { Duration::from_secs(86_400) } else { plan.duration };
    let run = Arc::new(Run { pool, plan, tickets: AtomicU64::new(0), opens, closes });

    let start = |(id, remote)| tokio::spawn(Client::new(&run, id, remote).work());
    let clients = Vec::from_iter(remotes.into_iter().enumerate().map(start));
    sleep_until(opens).await;
    let before = servers.read();
    let ends_by_itself = run.plan.ends_by_itself();
    let mut after = None;
    if !ends_by_itself {
        sleep_until(closes).await;
        after = Some(servers.read());
    }
    let mut total = Tally::default();
    for client in clients {
        total.add(client.await.map_err(|error| format!("a client of the load generator failed: {error}"))?);
    }
    let after = after.unwrap_or_else(|| servers.read());
    let seconds = if ends_by_itself { total.last.unwrap_or(opens) - opens } else { run.plan.duration };
    let memory: Vec<Memory> = servers.memory().into_values().collect();
    Ok(Report {
        operation: format!("{:?}", run.plan.operation).to_lowercase(),
        size: run.plan.size,
        clients: run.plan.clients,
        endpoints: run.plan.endpoints.len(),
        seconds: seconds.as_secs_f64(),
        operations: total.latency.count(),
        bytes: total.bytes,
        keys: total.keys,
        errors: total.errors,
        latency: total.latency,
        server_cpu_seconds: after.seconds_since(&before),
        server_written_bytes: after.written_since(&before),
        server_processes: servers.count(),
        server_peak_bytes: memory.iter().map(|one| one.peak_bytes).sum(),
        server_peak_bytes_largest: memory.iter().map(|one| one.peak_bytes).max().unwrap_or(0),
        server_resident_bytes: memory.iter().map(|one| one.resident_bytes).sum(),
    })
}

/// Makes the plan's bucket, unless it is there.
pub async fn make_bucket(plan: &Plan) -> Result<(), String> {
    match plan.remote(0)?.call_once(Request::new(Method::PUT, &plan.bucket, "")).await.map_err(Failed::from) {
        Ok(_) => Ok(()),
        Err(Failed(code)) if code == "BucketAlreadyOwnedByYou" || code == "BucketAlreadyExists" => Ok(()),
        Err(Failed(code)) => Err(format!("bucket {}: {code}", plan.bucket)),
    }
}

impl Tally {
    fn add(&mut self, other: Tally) {
        self.latency.merge(&other.latency);
        self.bytes += other.bytes;
        self.keys += other.keys;
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
        self.last = self.last.max(other.last);
    }
}

impl Client {
    fn new(run: &Arc<Run>, id: usize, remote: Remote) -> Client {
        let rng = StdRng::seed_from_u64(run.plan.seed.wrapping_mul(1_000_003).wrapping_add(id as u64));
        Client { run: run.clone(), remote, rng, serial: 0, id, list_after: None }
    }

    async fn work(mut self) -> Tally {
        let mut tally = Tally::default();
        while let Some(ticket) = self.ticket() {
            let operation = self.choose();
            let began = Instant::now();
            let outcome = self.perform(operation, ticket).await;
            let ended = Instant::now();
            if ended < self.run.opens || (ended > self.run.closes && !self.run.plan.ends_by_itself()) {
                continue;
            }
            tally.last = Some(ended);
            match outcome {
                Ok(moved) => {
                    tally.latency.record(ended - began);
                    tally.bytes += moved.bytes;
                    tally.keys += moved.keys;
                }
                Err(Failed(word)) => {
                    *tally.errors.entry(word).or_default() += 1;
                    sleep(REST_AFTER_FAILURE).await;
                }
            }
        }
        tally
    }

    /// The number of the next request; `None` when the measurement is over.
    fn ticket(&self) -> Option<u64> {
        let plan = &self.run.plan;
        let ticket = self.run.tickets.fetch_add(1, Ordering::Relaxed);
        let more = ticket < plan.count_max.unwrap_or(u64::MAX) && Instant::now() < self.run.closes;
        (more && (!plan.is_one_pass() || ticket < plan.keys * plan.requests_per_key())).then_some(ticket)
    }

    fn choose(&mut self) -> Operation {
        if self.run.plan.operation != Operation::Mixed {
            return self.run.plan.operation;
        }
        match self.rng.random_range(0..100) {
            0..70 => Operation::Get,
            70..85 => Operation::Put,
            85..95 => Operation::Head,
            _ => Operation::List,
        }
    }

    async fn perform(&mut self, operation: Operation, ticket: u64) -> Result<Moved, Failed> {
        let number = self.rng.random_range(0..self.run.plan.keys.max(1));
        match operation {
            Operation::Fill => self.put(self.key(ticket), ticket).await,
            Operation::Put => {
                self.serial += 1;
                let key = format!("{}-{}-{}", self.key(number), self.id, self.serial);
                self.put(key, number).await
            }
            Operation::Get | Operation::Mixed => self.get(number, None).await,
            Operation::GetOnce => {
                let (number, offset) = self.run.plan.place_of(ticket);
                self.get(number, Some(offset)).await
            }
            Operation::Copy => self.copy(number, "-copy", ticket).await,
            Operation::CopyToItself => self.copy(number, "", ticket).await,
            Operation::Head => self.plain(Method::HEAD, number).await,
            Operation::Delete => self.plain(Method::DELETE, ticket).await,
            Operation::List => self.list(number, ("list-type", "2"), "start-after").await,
            Operation::ListVersions => self.list(number, ("versions", ""), "key-marker").await,
        }
    }

    fn key(&self, number: u64) -> String {
        format!("{}{number:010}", self.run.plan.prefix)
    }

    fn request(&self, method: Method, key: &str) -> Request {
        Request::new(method, &self.run.plan.bucket, key)
    }

    fn upload(&self, key: &str, body: Stretch) -> Request {
        let request = self.request(Method::PUT, key);
        if self.run.plan.signed_payload {
            request.body(Vec::from_iter(body).concat())
        } else if self.run.plan.bytes_per_second > 0 {
            request.stream(body.left(), body.paced(self.run.plan.bytes_per_second).map(Ok::<_, Infallible>))
        } else {
            request.stream(body.left(), futures_util::stream::iter(body.map(Ok::<_, Infallible>)))
        }
    }

    /// Adds the plan's encryption to a request that makes an object.
    fn encrypted(&self, request: Request) -> Request {
        if self.run.plan.with_kms { request.header("x-amz-server-side-encryption", "aws:kms") } else { request }
    }

    async fn plain(&mut self, method: Method, number: u64) -> Result<Moved, Failed> {
        self.remote.call_once(self.request(method, &self.key(number))).await?;
        Ok(Moved { bytes: 0, keys: 0 })
    }

    /// Copies an object to its key with a suffix. Without one, the copy gets new metadata.
    async fn copy(&mut self, number: u64, suffix: &str, ticket: u64) -> Result<Moved, Failed> {
        let key = self.key(number);
        let source = format!("/{}/{key}", self.run.plan.bucket);
        let mut request = self.request(Method::PUT, &format!("{key}{suffix}")).header("x-amz-copy-source", source);
        if suffix.is_empty() {
            request =
                request.header("x-amz-metadata-directive", "REPLACE").header("x-amz-meta-serial", ticket.to_string());
        }
        // A copy can fail after its status 200.
        self.remote.call_once(request).await?.document("CopyObjectResult")?;
        Ok(Moved { bytes: self.run.plan.size, keys: 0 })
    }

    /// Reads an object, or a range of it: from `offset`, or else from a random place.
    async fn get(&mut self, number: u64, offset: Option<u64>) -> Result<Moved, Failed> {
        let Plan { size, range_bytes, verify, .. } = self.run.plan;
        let mut request = self.request(Method::GET, &self.key(number));
        let (mut from, mut wanted) = (0, size);
        if range_bytes > 0 {
            (from, wanted) = (offset.unwrap_or_else(|| self.rng.random_range(0..=size - range_bytes)), range_bytes);
            request = request.header("range", format!("bytes={from}-{}", from + wanted - 1));
        }
        let mut expected = self.run.pool.stretch(number, from, wanted);
        let mut response = self.remote.send(request).await?;
        let (mut bytes, mut equal) = (0, true);
        while let Some(piece) = response.piece().await? {
            bytes += piece.len() as u64;
            equal = equal && (!verify || expected.matches(&piece));
        }
        if bytes != wanted || !equal {
            return Err(Failed("wrong bytes".into()));
        }
        Ok(Moved { bytes, keys: 0 })
    }

    async fn put(&mut self, key: String, number: u64) -> Result<Moved, Failed> {
        let Plan { size, part_bytes, .. } = self.run.plan;
        if part_bytes > 0 && size > part_bytes {
            self.put_parts(&key, number).await?;
        } else {
            self.remote.call_once(self.encrypted(self.upload(&key, self.run.pool.stretch(number, 0, size)))).await?;
        }
        Ok(Moved { bytes: size, keys: 0 })
    }

    async fn put_parts(&mut self, key: &str, number: u64) -> Result<(), Failed> {
        let Plan { size, part_bytes, .. } = self.run.plan;
        let begun = self.remote.call_once(self.encrypted(self.request(Method::POST, key).query("uploads", ""))).await?;
        let begun = begun.document("InitiateMultipartUploadResult")?;
        let upload = begun.text_of("UploadId").ok_or_else(|| Failed("no upload id".into()))?;

        let mut parts = String::from("<CompleteMultipartUpload>");
        for index in 0..size.div_ceil(part_bytes) {
            let (from, part) = (index * part_bytes, (index + 1).to_string());
            let request = self.upload(key, self.run.pool.stretch(number, from, part_bytes.min(size - from)));
            let answer = self.remote.call_once(request.query("partNumber", &part).query("uploadId", upload)).await?;
            let etag = answer.header("etag").unwrap_or_default();
            parts += &format!("<Part><PartNumber>{part}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        parts += "</CompleteMultipartUpload>";
        self.remote.call_once(self.request(Method::POST, key).query("uploadId", upload).body(parts)).await?;
        Ok(())
    }

    /// Reads a page of the listing that `kind` selects; `marker` is its parameter for the key to begin after.
    async fn list(&mut self, number: u64, kind: (&str, &str), marker: &str) -> Result<Moved, Failed> {
        let after = self.list_after.take().unwrap_or_else(|| self.key(number));
        let request = self.request(Method::GET, "").query(kind.0, kind.1).query("max-keys", PAGE_KEYS.to_string());
        let page = self.remote.call_once(request.query("prefix", &self.run.plan.prefix).query(marker, after)).await?;
        let (keys, last) = keys_of(&page.body);
        self.list_after = last.filter(|_| keys == PAGE_KEYS as u64);
        Ok(Moved { bytes: 0, keys })
    }
}

/// Counts the keys of a page and returns the last one; our keys need no unescaping.
fn keys_of(page: &[u8]) -> (u64, Option<String>) {
    const OPEN: &[u8] = b"<Key>";
    let (mut count, mut last, mut at) = (0, None, 0);
    while let Some(found) = page[at..].iter().position(|byte| *byte == b'<') {
        at += found;
        if page[at..].starts_with(OPEN) {
            count += 1;
            last = Some(at + OPEN.len());
        }
        at += 1;
    }
    let last = last.and_then(|start| {
        let length = page[start..].iter().position(|byte| *byte == b'<')?;
        Some(String::from_utf8_lossy(&page[start..start + length]).into_owned())
    });
    (count, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_reads_every_range_of_every_key_once() {
        let endpoint = Endpoint::new("http://127.0.0.1:9000", None, "a", "b");
        let places = |range_bytes| {
            let plan = Plan { range_bytes, ..Plan::new(Operation::GetOnce, &endpoint, "b", 2, 30, 1) };
            let mut places = Vec::from_iter((0..2 * plan.requests_per_key()).map(|ticket| plan.place_of(ticket)));
            places.sort_unstable();
            places
        };
        assert_eq!(places(0), [(0, 0), (1, 0)]);
        assert_eq!(places(10), [(0, 0), (0, 10), (0, 20), (1, 0), (1, 10), (1, 20)]);
    }

    #[test]
    fn keys_of_a_page_are_counted() {
        let page = b"<L><Key>a/1</Key><Size>1</Size><Contents><Key>b2</Key></Contents><KeyCount>2</KeyCount></L>";
        assert_eq!(keys_of(page), (2, Some("b2".to_string())));
        assert_eq!(keys_of(b"<L><KeyCount>0</KeyCount></L>"), (0, None));
    }
}
