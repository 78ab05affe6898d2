//! Records for destroying key-encryption keys (KEKs): waiting times, vetoes, and the crypto-shred, which makes buckets
//! unreadable by destroying their keys.

use crate::hidden::Hidden;
use crate::ids::{BucketId, HybridTime, JobId};
use crate::jobs::{JOB_TEXT_BYTES_MAX, JobChange};
use crate::keys::encryption::{KekRing, KekScope, KmsKey};
use crate::keys::rotation::{KeyTarget, RowPlace};
use crate::object::lock::DAY_MS;
use crate::wire::WireError;
use crate::{choice, numbered, record};

/// How long a key waits for its destruction, in milliseconds of the [`KeyClock`].
pub const DESTRUCTION_WAIT_MS: u64 = 7 * DAY_MS;
/// The same for an erasure request.
pub const ERASURE_WAIT_MS: u64 = 3 * DAY_MS;
/// The same for the old KEK versions after an erasure of object keys. No row needs them.
pub const ERASED_KEKS_WAIT_MS: u64 = 2 * DAY_MS;
/// The same for either, if two persons have ordered it.
pub const APPROVED_ERASURE_WAIT_MS: u64 = DAY_MS;
/// Longest time that any client keeps a KEK, in milliseconds.
pub const KEY_LEASE_MS_MAX: u64 = 60 * 60 * 1000;
/// Most milliseconds that one tick adds to the [`KeyClock`], at its real speed.
pub const TICK_MS_MAX: u64 = 2 * 60 * 1000;
/// Most vetoes. A full list blocks every destruction, so that filling it cannot keep a veto out.
pub const VETOES_MAX: usize = 100;
/// Most shreds that have not ended.
pub const SHREDS_MAX: usize = 100;
/// Most buckets of one shred.
pub const SHRED_BUCKETS_MAX: usize = 1000;
/// Most versions of their KEKs.
pub const SHRED_KEYS_MAX: usize = 2000;
/// Most deleted buckets of an account whose KEKs wait for their destruction. At this limit the account cannot create
/// buckets.
pub const DELETED_KEKS_MAX: u64 = 10_000;

record! {
    /// The clock for the waiting times of key destruction. It counts only time that has passed on both the system
    /// group's clock and its leader's monotonic clock. So no jump of either shortens a waiting time, and the clock
    /// stops while the cluster is down.
    #[derive(Default, Copy)]
    pub struct KeyClock {
        1 => run_ms: u64,
        /// The group's time at the last tick.
        2 => at: Option<HybridTime>,
        /// The clock's speed relative to real time: 1, except in tests.
        3 => speed: u64,
    }
}

impl KeyClock {
    /// Returns the highest value that the clock can have at this time of the group. Waiting times count from there.
    pub fn ceiling_ms(&self, now: HybridTime) -> u64 {
        self.run_ms.saturating_add(self.gap_ms(now).saturating_mul(self.speed))
    }

    /// Returns the clock after a tick.
    pub fn after(&self, tick: &KeyTick, now: HybridTime) -> KeyClock {
        let passed_ms = self.gap_ms(now).min(tick.elapsed_ms).saturating_mul(self.speed);
        KeyClock { run_ms: self.run_ms.saturating_add(passed_ms), at: Some(now), speed: tick.speed }
    }

    /// Returns the earliest time at which the clock reaches `due_ms`, in milliseconds since 1970; none before its first
    /// tick.
    pub fn date_of(&self, due_ms: u64) -> Option<u64> {
        Some(self.at?.millis().saturating_add(due_ms.saturating_sub(self.run_ms) / self.speed.max(1)))
    }

    fn gap_ms(&self, now: HybridTime) -> u64 {
        self.at.map_or(0, |at| now.millis().saturating_sub(at.millis()).min(TICK_MS_MAX))
    }
}

record! {
    /// Moves the [`KeyClock`] on.
    pub struct KeyTick {
        /// By the leader's monotonic clock since its own last tick.
        1 => elapsed_ms: u64,
        2 => speed: u64,
    }
}

record! {
    /// The versions of a KEK below a number.
    #[derive(Copy)]
    pub struct OldKeks {
        1 => scope: KekScope,
        2 => below: u32,
    }
}

record! {
    /// A hold on the destruction of keys. Lifting it requires its secret.
    pub struct Veto {
        1 => name: String,
        2 => target: KeyTarget,
        /// SHA-256 of the secret.
        3 => digest: [u8; 32],
        /// The group stamps its time.
        4 => placed: JobChange,
        /// When the veto expires, by the [`KeyClock`]. In a command: its duration.
        5 => until_ms: Option<u64>,
    }
}

record! {
    /// Ends a veto.
    pub struct LiftVeto {
        1 => name: String,
        2 => secret: Hidden<[u8; 32]>,
    }
}

record! {
    /// The state that every key destruction depends on: the key clock and the vetoes.
    #[derive(Default)]
    pub struct Destructions {
        1 => clock: KeyClock,
        2 => vetoes: Vec<Veto>,
        /// Only in replies: the group has an unconfirmed recovery, and may have lost a veto.
        3 => is_recovered: bool,
        /// Only in replies: every backup agent that follows the cluster has the KEK versions from before this time.
        4 -> copied: Option<HybridTime>,
    }
}

impl Destructions {
    /// Returns the reason why a KEK of this account cannot be destroyed now.
    pub fn obstacle(&self, scope: KekScope, account: &str) -> Option<String> {
        match self.vetoes.iter().find(|veto| veto.target.covers(scope, account)) {
            Some(veto) => Some(format!("the veto {} of {}", veto.name, veto.placed.by)),
            None if self.vetoes.len() >= VETOES_MAX => Some("the list of vetoes is full".into()),
            None => self.is_recovered.then(|| "a recovery that nobody has confirmed".into()),
        }
    }
}

impl KekRing {
    /// Returns the bound of the retired versions that may be condemned now. A shred of the bucket goes first.
    pub fn due(&self, state: &Destructions) -> Option<u32> {
        let due = self.retired.iter().filter(|retired| retired.due_ms <= state.clock.run_ms);
        let due = due.filter(|retired| !self.awaits_backup(retired.below, state));
        let is_free = || self.shred.is_none() && state.obstacle(self.scope, &self.account).is_none();
        due.map(|retired| retired.below).max().filter(|_| is_free())
    }

    /// Returns whether a backup agent has yet to fetch one of the versions below a number. Without it, the agent's next
    /// backup could not restore the times at which rows were under that version.
    pub fn awaits_backup(&self, below: u32, state: &Destructions) -> bool {
        state.copied.is_some_and(|copied| self.versions.iter().any(|it| it.number < below && it.created > copied))
    }

    /// Returns why destroying this KEK's keys would not make the bucket unreadable.
    pub fn why_shared(&self) -> Option<String> {
        let why = "has been under a shared key of the KMS, which would still open older copies of the metadata";
        self.is_shared().then(|| format!("the KEK of {} {why}", self.bucket))
    }

    /// Returns why the bucket of this KEK cannot be shredded.
    pub fn why_not_to_shred(&self) -> Option<String> {
        match self.shred {
            Some(job) => Some(format!("{} is part of shred {job} already", self.bucket)),
            None if self.is_destroyed() => Some(format!("the KEK of {} is destroyed already", self.bucket)),
            None => self.why_shared(),
        }
    }
}

numbered! {
    /// The operations that a shard allows in a bucket that is being shredded.
    pub enum Gate {
        /// Only reads, so that one pass sees every version, and no lock is added afterwards.
        Frozen = 1,
        /// Reads of the metadata and deletes, for ever.
        Shredded = 2,
    }
}

record! {
    /// Sets or removes the gate of a bucket, whether the bucket is open or not. Ignored after a later step.
    pub struct SetGate {
        1 => bucket: BucketId,
        2 => gate: Option<Gate>,
        /// [`ShredRow::step`].
        3 => step: u64,
    }
}

record! {
    /// Asks for one page of the survey of a bucket's contents.
    pub struct SurveyQuery {
        1 => bucket: BucketId,
        2 => after: Option<RowPlace>,
    }
}

record! {
    /// The counts of a bucket's contents that a shred checks.
    #[derive(Default)]
    pub struct Survey {
        /// Versions, current or not, and their bytes.
        1 => objects: u64,
        2 => bytes: u64,
        /// Versions under a retention or a legal hold.
        3 => locked: u64,
        /// Versions and parts that are not encrypted.
        4 => in_clear: u64,
        /// The key of one locked or unencrypted object.
        5 => example: Option<String>,
        /// The bucket is a snapshot, has one, or has objects whose data belongs to another bucket.
        140 => is_shared: bool,
    }
}

impl Survey {
    /// Adds the counts of other rows.
    pub fn add(&mut self, other: Survey) {
        self.objects = self.objects.saturating_add(other.objects);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.locked = self.locked.saturating_add(other.locked);
        self.in_clear = self.in_clear.saturating_add(other.in_clear);
        self.example = self.example.take().or(other.example);
        self.is_shared |= other.is_shared;
    }

    /// Returns why a bucket with these contents may not be shredded.
    pub fn why_not_to_shred(&self, bucket: &str) -> Option<String> {
        if self.is_shared {
            return Some(format!("{bucket} shares data with a snapshot; see plinth bucket snapshot list"));
        }
        let (locked, in_clear, example) = (self.locked, self.in_clear, self.example.as_deref().unwrap_or_default());
        let found =
            [(locked, "versions under a retention or a legal hold"), (in_clear, "unencrypted versions or parts")];
        let found: Vec<String> =
            found.iter().filter(|it| it.0 > 0).map(|(count, what)| format!("{what}: {count}")).collect();
        (!found.is_empty()).then(|| format!("{bucket} has {}; one is {example:?}", found.join("; ")))
    }
}

record! {
    /// The counts of some rows.
    pub struct SurveyPage {
        1 => survey: Survey,
        /// The cursor for the next page; absent after the last page.
        2 => next: Option<RowPlace>,
    }
}

record! {
    /// Requests a shred. The outcome is its job, whose id it shares.
    pub struct StartShred {
        1 => account: String,
        /// The name of the only bucket; absent if the whole account is shredded.
        2 => bucket: Option<String>,
        /// The buckets that the operator was shown, in ascending order.
        3 => buckets: Vec<BucketId>,
        /// The shred answers an erasure request, and waits for [`ERASURE_WAIT_MS`].
        4 => is_erasure: bool,
        5 => by: String,
        6 => reason: String,
    }
}

record! {
    /// Cancels a shred that has destroyed nothing yet.
    pub struct CancelShred {
        1 => job: JobId,
        2 => by: String,
        3 => reason: String,
    }
}

numbered! {
    /// The state of a shred.
    pub enum ShredState {
        /// Waits for its due time, or for the end of a veto.
        Waiting = 1,
        /// The buckets are frozen, and scanned for locks.
        Checking = 2,
        /// Past the point of no return: the KEKs are no longer leased, and the KMS destroys their keys.
        Destroying = 3,
        /// The keys are destroyed. Clients may still have the KEKs.
        Evicting = 4,
        /// Finished, with a certificate.
        Done = 5,
        Cancelled = 6,
        /// The check of the frozen buckets has failed.
        Refused = 7,
    }
}

impl ShredState {
    /// Returns the name by which operators know it.
    pub fn name(self) -> &'static str {
        match self {
            ShredState::Waiting => "waiting",
            ShredState::Checking => "checking",
            ShredState::Destroying => "destroying",
            ShredState::Evicting => "evicting",
            ShredState::Done => "done",
            ShredState::Cancelled => "cancelled",
            ShredState::Refused => "refused",
        }
    }
}

record! {
    /// A bucket of a shred.
    pub struct ShredBucket {
        1 => bucket: BucketId,
        2 => name: String,
        /// The bucket's contents when it was frozen.
        3 => objects: u64,
        4 => bytes: u64,
        /// The keys of its KEK's versions, from `Destroying` on.
        5 => keys: Vec<KmsKey>,
    }
}

record! {
    /// A shred. It is kept for ever: its certificate is made from it.
    pub struct ShredRow {
        1 => job: JobId,
        2 => account: String,
        /// It was requested for the account, not for one bucket.
        3 => is_account: bool,
        4 => buckets: Vec<ShredBucket>,
        5 => is_erasure: bool,
        6 => ordered: JobChange,
        7 => state: ShredState,
        /// Rises with each change of any shred, so that late commands of a former leader have no effect.
        8 => step: u64,
        /// When the waiting time ends or, while `Evicting`, the last key lease; by the [`KeyClock`].
        9 => due_ms: u64,
        /// Some shard may have a bucket frozen.
        10 => is_frozen: bool,
        /// When the KMS had destroyed all keys.
        11 => destroyed: Option<HybridTime>,
        /// When the shred reached its final state, and why if that is not `Done`.
        12 => ended: Option<JobChange>,
        /// The backup agents that could lease the KEKs, from `Destroying` on. Only they can destroy their copies.
        120 => backups: Vec<String>,
    }
}

impl ShredRow {
    /// Returns the reason why one of the shred's KEKs cannot be destroyed now.
    pub fn obstacle(&self, state: &Destructions) -> Option<String> {
        self.buckets.iter().find_map(|of| state.obstacle(KekScope::Bucket(of.bucket), &self.account))
    }
}

record! {
    /// Shreds by id.
    pub struct ShredsPage {
        1 => shreds: Vec<ShredRow>,
        2 => more: bool,
    }
}

choice! {
    /// A step of a shred that the leader of the system group has taken, or is about to take.
    pub enum ShredStep {
        /// The leader is about to freeze the buckets. Refused before the due time, and under a veto.
        1 => Freeze,
        /// The frozen buckets can't be shredded, for this reason.
        2 => Refuse(String),
        /// The frozen buckets can be shredded; with the objects and bytes of each. Under a veto the shred waits again.
        3 => Destroy(Vec<(u64, u64)>),
        /// The keys are destroyed; with the duration of this node's key leases, in milliseconds.
        4 => Destroyed(u64),
        /// Refused until all key leases have ended.
        5 => Finish,
        /// No bucket is frozen any more.
        6 => Thawed,
    }
}

record! {
    /// A step of a shred; refused if the shred has changed since the sender read it.
    pub struct StepShred {
        1 => job: JobId,
        2 => seen: u64,
        3 => step: ShredStep,
    }
}

record! {
    /// A document, and a signature over its bytes.
    pub struct SignedDocument {
        1 => text: String,
        /// ECDSA with SHA-256, DER.
        2 => signature: bytes::Bytes,
        /// The chain of the node that has signed, PEM. Absent if the founding CA has.
        3 -> signer: Option<String>,
    }
}

fn check_texts<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<(), WireError> {
    texts.into_iter().all(|text| text.len() <= JOB_TEXT_BYTES_MAX).then_some(()).ok_or(WireError::OutOfRange("text"))
}

impl Veto {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        if let KeyTarget::Account(account) = &self.target {
            check_texts([account])?;
        }
        check_texts([&self.name, &self.placed.by, &self.placed.reason])?;
        (!self.name.is_empty()).then_some(()).ok_or(WireError::OutOfRange("name"))
    }
}

impl StartShred {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_texts([&self.account, &self.by, &self.reason].into_iter().chain(&self.bucket))?;
        let most = if self.bucket.is_some() { 1 } else { SHRED_BUCKETS_MAX };
        let is_sound = (1..=most).contains(&self.buckets.len()) && self.buckets.is_sorted_by(|low, high| low < high);
        is_sound.then_some(()).ok_or(WireError::OutOfRange("buckets"))
    }
}

impl CancelShred {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        check_texts([&self.by, &self.reason])
    }
}
