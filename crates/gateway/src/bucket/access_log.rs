//! S3 server access logs: one line for each request to a bucket that has logging enabled, delivered as objects.
//!
//! Lines are buffered in memory, in one batch for each bucket and day. A batch is delivered periodically, when it has
//! grown large, and when the gateway stops. No request waits for a delivery. Lines that do not fit into the buffer or
//! cannot be delivered are counted and dropped.

mod line;

use plinth_client::{Client, Delivery};
use plinth_iam::directory::account_id;
use plinth_protocol::bucket::DocumentKind;
use plinth_protocol::bucket::access_log::{LogKeys, Logging};
use plinth_protocol::object::BucketRow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::http::dates::Seconds;
use crate::metrics::Metrics;
pub(crate) use line::{Asked, Line};

/// Bytes of all lines that wait or are being delivered, and of those of one account.
const HELD_BYTES_MAX: usize = 64 << 20;
const ACCOUNT_BYTES_MAX: usize = 16 << 20;
/// Bytes at which a batch is delivered without waiting for the period.
const BATCH_BYTES: usize = 1 << 20;
/// What a batch counts with beside its lines.
const BATCH_OVERHEAD_BYTES: usize = 1 << 10;
/// Batches that are delivered at a time.
const DELIVERIES_MAX: usize = 8;
const DAY_S: i64 = 24 * 3600;

/// Which lines go into one object.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    owner: String,
    bucket: String,
    logging: Arc<Logging>,
    /// The midnight before the requests.
    day: Seconds,
}

#[derive(Default)]
struct Batch {
    text: String,
    lines: u64,
}

/// The lines that have not been delivered. It does no I/O.
#[derive(Default)]
struct Buffer {
    batches: BTreeMap<Source, Batch>,
    held_bytes: usize,
    by_account: BTreeMap<String, usize>,
}

impl Buffer {
    /// Takes a line and returns the size of its batch; nothing if it has no room.
    fn push(&mut self, source: Source, line: &str) -> Option<usize> {
        let bytes = line.len() + if self.batches.contains_key(&source) { 0 } else { BATCH_OVERHEAD_BYTES };
        let own = self.by_account.get(&source.owner).copied().unwrap_or(0);
        if self.held_bytes + bytes > HELD_BYTES_MAX || own + bytes > ACCOUNT_BYTES_MAX {
            return None;
        }
        self.held_bytes += bytes;
        self.by_account.insert(source.owner.clone(), own + bytes);
        let batch = self.batches.entry(source).or_default();
        batch.text.push_str(line);
        batch.lines += 1;
        Some(batch.text.len())
    }

    /// Takes out the batches of at least this size. They count until they are released.
    fn take(&mut self, bytes_min: usize) -> Vec<(Source, Batch)> {
        self.batches.extract_if(.., |_, batch| batch.text.len() >= bytes_min).collect()
    }

    fn release(&mut self, source: &Source, batch: &Batch) {
        let bytes = batch.text.len() + BATCH_OVERHEAD_BYTES;
        self.held_bytes -= bytes;
        if let Some(own) = self.by_account.remove(&source.owner).filter(|own| *own > bytes) {
            self.by_account.insert(source.owner.clone(), own - bytes);
        }
    }
}

/// The access logs of one gateway.
pub(crate) struct AccessLog {
    client: Client,
    metrics: Metrics,
    region: String,
    buffer: Mutex<Buffer>,
    has_grown: Notify,
}

/// The line of a request that is being answered, and where it goes.
pub(crate) struct Entry {
    log: Arc<AccessLog>,
    source: Source,
    /// What is known of the request so far.
    pub line: Line,
}

impl Entry {
    /// Adds the line to its log.
    pub fn finish(self, status: u16, sent_bytes: u64, total: Duration) {
        let line = self.line.finish(status, sent_bytes, total);
        let batch_bytes = self.log.lock().push(self.source, &line);
        match batch_bytes {
            Some(BATCH_BYTES..) => self.log.has_grown.notify_one(),
            Some(_) => {}
            None => self.log.metrics.log_lines_dropped.inc(),
        }
    }
}

impl AccessLog {
    /// Makes the logs of a gateway in a region. They are delivered while [`AccessLog::run`] runs.
    pub fn new(client: Client, metrics: Metrics, region: String) -> Arc<Self> {
        Arc::new(AccessLog { client, metrics, region, buffer: Mutex::default(), has_grown: Notify::new() })
    }

    /// Begins the line of a request to a bucket that has a logging configuration.
    pub async fn begin(self: &Arc<Self>, bucket: &BucketRow, asked: Asked<'_>) -> Option<Box<Entry>> {
        let logging = self.client.cached_document::<Logging>(bucket, DocumentKind::Logging).await;
        let logging = logging.inspect_err(|_| self.metrics.log_lines_dropped.inc()).ok()??;
        let day = Seconds(asked.at.0 - asked.at.0 % DAY_S);
        let source = Source { owner: bucket.owner.clone(), bucket: bucket.name.clone(), logging, day };
        Some(Box::new(Entry { log: self.clone(), source, line: Line::new(&asked, &bucket.owner) }))
    }

    /// Delivers lines until `stop`, and then those that are left.
    pub async fn run(self: Arc<Self>, every: Duration, mut stop: oneshot::Receiver<()>) {
        let mut due = Instant::now() + every;
        loop {
            tokio::select! {
                biased;
                _ = &mut stop => return self.deliver_all(0).await,
                () = tokio::time::sleep_until(due) => {
                    self.deliver_all(0).await;
                    due = Instant::now() + every;
                }
                () = self.has_grown.notified() => self.deliver_all(BATCH_BYTES).await,
            }
        }
    }

    async fn deliver_all(self: &Arc<Self>, bytes_min: usize) {
        let batches = self.lock().take(bytes_min);
        let mut running = JoinSet::new();
        for (source, batch) in batches {
            if running.len() >= DELIVERIES_MAX {
                running.join_next().await;
            }
            running.spawn(self.clone().deliver(source, batch));
        }
        while running.join_next().await.is_some() {}
    }

    async fn deliver(self: Arc<Self>, source: Source, batch: Batch) {
        let now = Seconds::from_millis(self.client.now().millis());
        let key = object_key(&source, &self.region, now, self.client.draw() as u64);
        let delivery = Delivery { from: &source.owner, bucket: &source.logging.bucket, owner: None, encryption: None };
        let delivered = self.client.deliver(delivery, &key, "text/plain", batch.text.as_bytes()).await;
        self.lock().release(&source, &batch);
        match delivered {
            Ok(_) => self.metrics.log_lines_delivered.inc_by(batch.lines),
            Err(failure) => {
                self.metrics.log_lines_dropped.inc_by(batch.lines);
                let (bucket, lines) = (source.bucket, batch.lines);
                tracing::warn!(event = "access_log_dropped", bucket, lines, %failure, "access log not delivered");
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Names a log object as S3 does.
fn object_key(source: &Source, region: &str, now: Seconds, unique: u64) -> String {
    let Logging { prefix, keys, .. } = &*source.logging;
    let at = if *keys == Some(LogKeys::ByEventTime) { source.day } else { now };
    let time = String::from_utf8_lossy(&at.xml()[..19]).replace(['T', ':'], "-");
    let folder = match keys {
        None | Some(LogKeys::Simple) => String::new(),
        Some(_) => {
            format!("{}/{region}/{}/{}/", account_id(&source.owner), source.bucket, time[..10].replace('-', "/"))
        }
    };
    format!("{prefix}{folder}{time}-{unique:016X}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(owner: &str, keys: Option<LogKeys>) -> Source {
        let logging = Arc::new(Logging { bucket: "logs".into(), prefix: "p/".into(), keys });
        Source { owner: owner.into(), bucket: "b".into(), logging, day: Seconds(DAY_S) }
    }

    #[test]
    fn lines_are_bounded_for_each_account_and_for_all_until_they_are_delivered() {
        let (mut buffer, line) = (Buffer::default(), "x".repeat(BATCH_BYTES - 1000));
        let mut fill = |owner| (0..100).filter(|_| buffer.push(source(owner, None), &line).is_some()).count();
        assert_eq!(["a", "b", "c", "d", "e"].map(&mut fill), [16, 16, 16, 16, 0]);
        let taken = buffer.take(BATCH_BYTES);
        assert_eq!(buffer.push(source("e", None), &line), None);
        taken.iter().for_each(|(source, batch)| buffer.release(source, batch));
        assert!(buffer.held_bytes == 0 && buffer.by_account.is_empty());
        assert!(buffer.push(source("a", None), &line).is_some() && buffer.take(BATCH_BYTES).is_empty());
    }

    #[test]
    fn objects_are_named_by_delivery_or_by_the_day_of_their_requests() {
        let key = |keys| object_key(&source("a", keys), "r", Seconds(2 * DAY_S + 61), 255);
        let id = account_id("a");
        assert_eq!(key(None), "p/1970-01-03-00-01-01-00000000000000FF");
        assert_eq!(
            key(Some(LogKeys::Partitioned)),
            format!("p/{id}/r/b/1970/01/03/1970-01-03-00-01-01-00000000000000FF")
        );
        assert_eq!(
            key(Some(LogKeys::ByEventTime)),
            format!("p/{id}/r/b/1970/01/02/1970-01-02-00-00-00-00000000000000FF")
        );
    }
}
