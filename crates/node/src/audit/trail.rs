//! `Audit`: a node's spool, the records about the node itself, and what the node reports of its trail.

use crate::clock::wall_clock_ms;
use plinth_audit::{Entry, Outcome, Spool, Tally};
use plinth_client::Client;
use plinth_protocol::audit::{Checkpoint, RecordsPage, Writer, node_stream};
use plinth_protocol::meta::NodeReason;
use plinth_protocol::{Failure, FailureKind, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The spool's folder in the data folder.
const FOLDER: &str = "audit";
/// Bytes of a spool in memory, for a node whose data folder can't be written.
const MEMORY_BYTES_MAX: u64 = 64 << 20;
/// How full the spool is when the warning begins.
const WARN_PERCENT: u64 = 80;
/// How long the use of an emergency certificate stands in the status.
const ALARM_TIME: Duration = Duration::from_secs(24 * 3600);
/// How often the use of an emergency certificate is recorded at most.
const ALARM_EVERY: Duration = Duration::from_secs(60);
/// How long an act waits for its record.
const RECORD_TIME_MAX: Duration = Duration::from_secs(2);
const STOP: &str = "StopNode";

/// A node's audit trail.
pub struct Audit {
    /// The node's own records.
    pub spool: Spool,
    pub(super) node: NodeId,
    /// The files of the node's certificate and key, which are renewed while it runs.
    pub(super) signer: (PathBuf, PathBuf),
    /// The last record that an earlier process has left.
    pub(super) found: u64,
    pub(super) wake_archiver: tokio::sync::Notify,
    pub(super) wake_sender: tokio::sync::Notify,
    work: Mutex<Work>,
}

/// What the tasks of the trail tell each other.
#[derive(Default)]
pub(super) struct Work {
    /// The last record of each stream that the syslog server is taken to have. Absent without a server.
    pub exported: Option<BTreeMap<String, u64>>,
    /// Checkpoints that the syslog server may lack.
    pub checkpoints: VecDeque<Checkpoint>,
    pub syslog_failure: Option<String>,
    /// The task that sends to it, and whether it is to end once it has sent everything.
    pub sender: Option<tokio::task::JoinHandle<()>>,
    pub is_closing: bool,
    /// Whether the node serves no more, so that its next checkpoint is the end of its stream.
    pub has_ended: bool,
    /// Whether the spool has been compared with its last checkpoint, and the signed record that it has lost, until the cluster knows.
    pub is_resumed: bool,
    pub lost_until: Option<u64>,
    pub archive_failure: Option<String>,
    refusals: Tally,
    /// The last alarm about each emergency certificate.
    emergency: BTreeMap<String, Instant>,
}

/// Runs work that blocks.
pub(super) async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(move || work().map_err(|error| error.to_string())).await;
    done.unwrap_or_else(|error| Err(error.to_string())).map_err(|text| Failure::new(FailureKind::Internal, text))
}

impl Audit {
    /// Opens the spool in a data folder, or else in memory, and records the start. Blocks.
    pub fn open(data: &Path, node: NodeId, spool_bytes: u64, signer: (PathBuf, PathBuf)) -> std::io::Result<Audit> {
        let fresh = node_stream(node, u32::from_le_bytes(plinth_iam::secret::draw()));
        // A node that has joined anew in an old folder must not go on with another node's stream.
        let folder = data.join(FOLDER).join(node.0.to_string());
        let (spool, last) = Spool::open(Some(&folder), &fresh, spool_bytes).or_else(|error| {
            tracing::warn!(%error, "the audit spool is kept in memory: its folder can't be used");
            Spool::open(None, &fresh, spool_bytes.min(MEMORY_BYTES_MAX))
        })?;
        let found = spool.state().head.number;
        let audit = Audit {
            spool,
            node,
            signer,
            found,
            wake_archiver: Default::default(),
            wake_sender: Default::default(),
            work: Mutex::default(),
        };
        let was_interrupted = !last.is_empty() && !last.contains(&format!("\"action\":\"{STOP}\""));
        let detail = "the last process was interrupted: records of its last 100 ms may be lacking, and no checkpoint proves its end";
        audit.record_own("StartNode", if was_interrupted { detail } else { "" });
        Ok(audit)
    }

    pub(super) fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record_own(&self, action: &str, detail: &str) {
        let actor = &format!("node/{}", self.node.0);
        self.spool.add(&Entry { time_ms: wall_clock_ms(), actor, action, detail, ..Entry::default() });
    }

    /// Records the stop, and waits a bounded time until all records are durable and sent to the syslog server.
    pub async fn record_stop(&self) {
        self.record_counts(u64::MAX);
        self.record_own(STOP, "");
        let _ = tokio::time::timeout(RECORD_TIME_MAX, self.spool.flush()).await;
        self.work().is_closing = true;
        self.wake_sender.notify_one();
        let sender = self.work().sender.take();
        if let Some(mut sender) = sender
            && tokio::time::timeout(RECORD_TIME_MAX, &mut sender).await.is_err()
        {
            sender.abort();
        }
    }

    /// Makes the record of an act durable. Fails if the spool is full or does not answer.
    pub async fn record_first(&self, entry: &Entry<'_>) -> Result<(), Failure> {
        let (has_room, added) = (self.spool.has_room(), self.spool.add_durably(entry));
        if tokio::time::timeout(RECORD_TIME_MAX, added).await == Ok(true) && has_room {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Full, "this node's audit spool takes no records: plinth explain A902"))
    }

    /// Records a refused call. Further ones from the same address, or else of the same caller, are counted for a minute.
    pub fn record_refusal(&self, entry: Entry<'_>, source: Option<IpAddr>, caller: NodeId) {
        let key = source
            .map_or(Ipv6Addr::from_bits(u128::MAX << 64 | u128::from(caller.0)).into(), plinth_transport::source_of);
        if self.work().refusals.handle_refusal(entry.time_ms, key) {
            self.spool.add(&Entry { outcome: Outcome::Denied, ..entry });
        }
    }

    pub(super) fn record_counts(&self, now_ms: u64) {
        let counts = self.work().refusals.poll_counts(now_ms);
        for (key, count) in counts {
            // The keys of callers without an address lie in the range of multicast.
            let address = &key.filter(|key| !key.is_multicast()).map(|key| key.to_string()).unwrap_or_default();
            let (time_ms, action, outcome) = (wall_clock_ms(), "FurtherRefusals", Outcome::Denied);
            self.spool.add(&Entry { time_ms, actor: "anonymous", address, action, outcome, count, ..Entry::default() });
        }
    }

    /// Raises the alarm about the use of an emergency certificate.
    pub fn record_emergency(&self, entry: Entry<'_>) {
        let mut work = self.work();
        if work.emergency.get(entry.actor).is_none_or(|at| at.elapsed() >= ALARM_EVERY) {
            work.emergency.insert(entry.actor.into(), Instant::now());
            tracing::error!(event = "emergency_access", actor = entry.actor, "an emergency certificate is in use");
            self.spool.add(&Entry { action: "EmergencyAccess", ..entry });
        }
    }

    /// Returns a page of the node's own records.
    pub async fn read(&self, after: u64) -> Result<RecordsPage, Failure> {
        let spool = self.spool.clone();
        blocking(move || spool.read(after)).await
    }

    /// Returns a page of the records that a writer still has.
    pub(super) async fn records(&self, client: &Client, writer: Writer, after: u64) -> Result<RecordsPage, Failure> {
        if writer == Writer::Node(self.node) {
            self.read(after).await
        } else {
            client.audit_records(writer, after, None).await
        }
    }

    /// Returns the records of the node's own stream that the syslog server may lack, if there is one.
    pub fn unexported(&self) -> Option<u64> {
        let (state, work) = (self.spool.state(), self.work());
        let exported = work.exported.as_ref()?.get(self.spool.stream()).copied();
        Some(state.head.number.saturating_sub(exported.unwrap_or(state.trimmed)))
    }

    /// Returns what is wrong with the trail, for `plinth status`.
    pub fn reasons(&self) -> Vec<NodeReason> {
        let (state, work) = (self.spool.state(), self.work());
        let (percent, lost) = (state.held_bytes * 100 / self.spool.capacity_bytes(), self.spool.lost());
        let spool = match state.failure {
            Some(why) => Some(format!("its audit spool can't be written, so it refuses requests: {why}")),
            None if !self.spool.has_room() => Some("its audit spool is full, so it refuses requests".into()),
            None if percent >= WARN_PERCENT => Some(format!("its audit spool is {percent} % full")),
            None => (lost > 0).then(|| format!("{lost} audit records have found no room since its start")),
        };
        let syslog = work.syslog_failure.as_ref().map(|why| format!("the syslog server gets no audit records: {why}"));
        let used = work.emergency.iter().filter(|(_, at)| at.elapsed() < ALARM_TIME);
        let alarm = match Vec::from_iter(used.map(|(actor, _)| actor.as_str()))[..] {
            [] => None,
            [only] => Some(format!("the emergency certificate {only} was used")),
            ref all => Some(format!("the emergency certificates {} were used", all.join(", "))),
        };
        let archive = work.archive_failure.as_ref().map(|why| format!("audit records can't be archived: {why}"));
        let all = [
            ("A902", spool, "plinth audit status"),
            ("A903", syslog, "bring the server back, or correct [audit] of this node"),
            ("A904", alarm, "plinth audit search --action EmergencyAccess"),
            ("A905", archive, "plinth audit status"),
        ];
        let reason = |(code, text, next): (&str, Option<String>, &str)| {
            Some(NodeReason { code: code.into(), text: text?, next: next.into() })
        };
        all.into_iter().filter_map(reason).collect()
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.spool.close();
    }
}
