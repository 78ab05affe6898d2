//! `Scene`: everything that the clients, the operator, the backup agents and the oracles of one run share.

use crate::feature::Feature;
use crate::findings::{Exemption, Finding, KnownFailure, Oracle};
use crate::plan::Plan;
use crate::reached::Logs;
use crate::shadow::Shadow;
use crate::shadow::key::Content;
use crate::site::Site;
use plinth_protocol::StripeId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// How long after a stop the cluster may still be noticing it.
pub(crate) const NOTICE_TIME: Duration = Duration::from_secs(12);

/// Most findings of a run that are kept, of each oracle and known failure. The first ones say what is wrong.
const FINDINGS_MAX: usize = 4;

/// How long a step or an incident waits for a log entry of a feature, and how often it looks.
const AWAIT_MAX: Duration = Duration::from_secs(20);
const AWAIT_LOOK_EVERY: Duration = Duration::from_millis(8);

/// A multipart upload with one part.
pub(crate) struct Upload {
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) id: String,
    pub(crate) etag: String,
    pub(crate) content: Content,
    /// When its part had been stored.
    pub(crate) sent_ms: u64,
}

/// One run.
pub(crate) struct Scene {
    pub(crate) plan: Plan,
    pub(crate) site: Rc<Site>,
    pub(crate) shadow: Shadow,
    /// The uploads that are completed only when all other work has ended.
    pub(crate) open_uploads: RefCell<Vec<Upload>>,
    /// What the logs have applied.
    pub(crate) logs: Logs,
    pub(crate) findings: RefCell<Vec<Finding>>,
    pub(crate) exemptions: RefCell<BTreeMap<Exemption, u64>>,
    /// Whether clients, steps and incidents still go on.
    pub(crate) is_active: Cell<bool>,
    /// When the last incident ended; `u64::MAX` while one lasts.
    pub(crate) calm_since_ms: Cell<u64>,
    /// When drives were last destroyed or damaged. The cluster takes a while to notice that.
    pub(crate) drives_died_ms: Cell<u64>,
    /// When hung drives last went on. They then carry out the deletions that they had got before.
    pub(crate) drives_woke_ms: Cell<u64>,
    /// The buckets that were given up because a recovery had lost their KEK.
    pub(crate) without_kek: RefCell<std::collections::BTreeSet<String>>,
    /// The stripes of deleted versions that had a fragment on the drives that a disaster has taken.
    pub(crate) struck_stripes: RefCell<BTreeSet<StripeId>>,
    /// Whether a disk that was taken back has fragments which the cluster has not found yet.
    pub(crate) has_uncounted_fragments: Cell<bool>,
    /// How often a disk or a node was taken out of service for long, by the operator or by an accident.
    pub(crate) disks_taken: Cell<u64>,
    /// How often the operator has begun or ended a change of the code or of the disks.
    pub(crate) layout_changes: Cell<u64>,
    /// An upper bound of the bytes that clients and restores have ever put on the disks, parity included.
    pub(crate) written_bytes: Cell<u64>,
    /// When clients may have deleted or overwritten how many bytes.
    pub(crate) freed: RefCell<Vec<(u64, u64)>>,
    /// The time that `raft recover` may have forgotten: from the stop of the surviving voter to the recovery.
    pub(crate) forgotten_ms: Cell<Option<(u64, u64)>>,
    /// One recovery to a time, or one restore over a bucket, runs at a time.
    pub(crate) roll_back: tokio::sync::Mutex<()>,
    /// A folder for the files that commands write.
    pub(crate) folder: tempfile::TempDir,
    start_ms: u64,
}

impl Scene {
    pub(crate) fn new(plan: Plan, site: Rc<Site>, logs: Logs) -> Scene {
        Scene {
            plan,
            start_ms: site.now_ms(),
            site,
            shadow: Shadow::default(),
            logs,
            open_uploads: RefCell::default(),
            findings: RefCell::default(),
            exemptions: RefCell::default(),
            is_active: Cell::new(true),
            calm_since_ms: Cell::new(0),
            drives_died_ms: Cell::new(0),
            drives_woke_ms: Cell::new(0),
            without_kek: RefCell::default(),
            struck_stripes: RefCell::default(),
            has_uncounted_fragments: Cell::new(false),
            disks_taken: Cell::new(0),
            layout_changes: Cell::new(0),
            written_bytes: Cell::new(0),
            freed: RefCell::default(),
            forgotten_ms: Cell::new(None),
            roll_back: tokio::sync::Mutex::new(()),
            folder: tempfile::tempdir().expect("a temporary folder can be made"),
        }
    }

    /// Returns the true time in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.site.now_ms()
    }

    /// Returns a time as the trace shows it, in seconds.
    pub(crate) fn seconds(&self, time_ms: u64) -> f64 {
        (time_ms as f64 - self.start_ms as f64) / 1e3
    }

    /// Records a broken promise.
    pub(crate) fn find(&self, oracle: Oracle, text: String) {
        self.find_caused(oracle, None, text);
    }

    /// Records a broken promise, with the known failure whose cause the caller has seen, if any.
    pub(crate) fn find_caused(&self, oracle: Oracle, known: Option<KnownFailure>, text: String) {
        let finding = Finding { oracle, at_s: (self.now_ms() - self.start_ms) / 1000, text, known };
        self.site.trace.note(format_args!("{finding}"));
        let mut findings = self.findings.borrow_mut();
        if findings.iter().filter(|other| (other.oracle, other.known) == (oracle, known)).count() < FINDINGS_MAX {
            findings.push(finding);
        }
    }

    /// Counts the use of an exemption.
    pub(crate) fn excuse(&self, exemption: Exemption, subject: &str) {
        self.site.trace.note(format_args!("excused as {exemption:?}: {subject}"));
        *self.exemptions.borrow_mut().entry(exemption).or_default() += 1;
    }

    /// Returns whether no incident has lasted within so much time.
    pub(crate) fn is_calm_for(&self, time: Duration) -> bool {
        self.calm_since_ms.get().saturating_add(time.as_millis() as u64) <= self.now_ms()
    }

    /// Waits a while for the next log entry or held request of a feature.
    pub(crate) async fn await_entry(&self, feature: Feature) {
        let stirs = || self.logs.applied().stirs(feature);
        let (before, end) = (stirs(), tokio::time::Instant::now() + AWAIT_MAX);
        while stirs() == before && tokio::time::Instant::now() < end {
            tokio::time::sleep(AWAIT_LOOK_EVERY).await;
        }
    }

    /// Waits until the active part has ended.
    pub(crate) async fn until_healing(&self) {
        while self.is_active.get() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns whether data was lost with disks, or the metadata was recovered.
    pub(crate) fn has_had_disaster(&self) -> bool {
        let has_lost = self.shadow.all().iter().flat_map(|it| it.entries("")).any(|it| it.was_lost.get());
        has_lost || self.forgotten_ms.get().is_some()
    }

    /// Returns whether a complaint about a backup names one of `struck_stripes`, and counts that.
    pub(crate) fn excuse_struck_stripe(&self, complaint: &str) -> bool {
        let named = self.struck_stripes.borrow().iter().map(StripeId::to_string).find(|id| complaint.contains(id));
        named.inspect(|id| self.excuse(Exemption::DeletedAndLost, id)).is_some()
    }

    /// Returns whether drives have died so recently that the cluster may not know.
    pub(crate) fn has_dead_drives(&self) -> bool {
        self.drives_died_ms.get() + NOTICE_TIME.as_millis() as u64 > self.now_ms()
    }

    /// Notes that a disk or a node is taken out of service for long.
    pub(crate) fn take_disk(&self) {
        self.disks_taken.set(self.disks_taken.get() + 1);
    }

    /// Notes that an object of this size is being written.
    pub(crate) fn count_write(&self, bytes: u64) {
        self.written_bytes.set(self.written_bytes.get() + self.plan.stored_bytes_max(bytes));
    }

    /// Notes that so many bytes of objects may be deleted now.
    pub(crate) fn count_freed(&self, bytes: u64) {
        self.freed.borrow_mut().push((self.now_ms(), bytes));
    }
}
