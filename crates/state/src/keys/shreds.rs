//! The state machine of a crypto-shred in the system group. A shred makes buckets unreadable by destroying their keys.
//!
//! | from              | by                                   | to         |
//! |-------------------|--------------------------------------|------------|
//! | –                 | `StartShred`                         | waiting    |
//! | waiting           | `Freeze`, when due and not vetoed    | checking   |
//! | checking          | `Refuse`                             | refused    |
//! | checking          | `Destroy` under a veto               | waiting    |
//! | checking          | `Destroy`                            | destroying |
//! | destroying        | `Destroyed`                          | evicting   |
//! | evicting          | `Finish`, after the last key lease   | done       |
//! | waiting, checking | `CancelShred`                        | cancelled  |
//!
//! Once a shred has ended and none of its buckets is frozen, its job ends, and its buckets are free for another shred.

use super::destruction::destructions;
use crate::StateError;
use crate::backup::restores::History;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::store::{Cursor, Family, KeyRange, View};
use crate::store::{row_keys, rows};
use plinth_protocol::keys::destruction::{
    CancelShred, DESTRUCTION_WAIT_MS, ERASURE_WAIT_MS, KEY_LEASE_MS_MAX, SHRED_KEYS_MAX, SHREDS_MAX, ShredBucket,
    ShredRow, ShredState, ShredStep, ShredsPage, StartShred, StepShred,
};
use plinth_protocol::keys::encryption::{ALL_VERSIONS, KekRing, KekScope};
use plinth_protocol::meta::{
    CreateJob, JOB_TEXT_BYTES_MAX, JobChange, JobKind, JobProgress, JobRow, JobState, Outcome, RefusalKind,
};
use plinth_protocol::{HybridTime, JobId};

/// Bytes of rows after which a page of shreds ends. The largest row has about 600 KiB.
const PAGE_BYTES_MAX: usize = 128 << 10;
/// A key lease counts as longer by one part in this many: the borrower's clock may be slow.
const KEY_LEASE_MARGIN_SHARE: u64 = 50;

/// Returns the shreds from an id on.
pub(crate) fn page<V: View>(view: &V, from: JobId) -> Result<ShredsPage, StateError> {
    let range = KeyRange { start: row_keys::shred(from), ..KeyRange::of_prefix(&[row_keys::registry::SHRED]) };
    let (mut cursor, mut shreds, mut bytes) = (view.cursor(Family::Registry, &range)?, Vec::new(), 0);
    while let Some((_, row)) = cursor.item().filter(|_| bytes < PAGE_BYTES_MAX) {
        bytes += row.len();
        shreds.push(rows::decode(Family::Registry, row)?);
        cursor.step()?;
    }
    Ok(ShredsPage { shreds, more: cursor.item().is_some() })
}

impl<V: View> Apply<'_, V> {
    fn shred(&self, job: JobId) -> Decided<ShredRow> {
        let row = self.read(Family::Registry, &row_keys::shred(job))?;
        Ok(row.ok_or_else(|| refusal(RefusalKind::NoSuchJob, format!("there is no shred {job}"))))
    }

    fn rings_of(&self, shred: &ShredRow) -> Result<Vec<KekRing>, StateError> {
        let ring = |of: &ShredBucket| self.read(Family::Registry, &row_keys::kek_ring(KekScope::Bucket(of.bucket)));
        shred.buckets.iter().filter_map(|bucket| ring(bucket).transpose()).collect()
    }

    pub(crate) fn start_shred(&mut self, command: &StartShred) -> Result<Outcome, StateError> {
        let (mut rings, mut buckets) = (Vec::new(), Vec::new());
        for &bucket in &command.buckets {
            let ring = decided!(self.ring(KekScope::Bucket(bucket)));
            if ring.account != command.account || command.bucket.as_ref().is_some_and(|name| *name != ring.bucket) {
                return Ok(refuse(RefusalKind::Invalid, format!("bucket {bucket} is not the one that is named")));
            }
            if let Some(why) = ring.why_not_to_shred() {
                return Ok(refuse(RefusalKind::NotShreddable, why));
            }
            buckets.push(ShredBucket { bucket, name: ring.bucket.clone(), objects: 0, bytes: 0, keys: Vec::new() });
            rings.push(ring);
        }
        let jobs: Vec<JobRow> = self.registered(row_keys::registry::JOB)?;
        let pending = jobs.iter().filter(|job| job.kind == JobKind::Shred && !job.state.is_finished()).count();
        if pending >= SHREDS_MAX || rings.iter().map(|ring| ring.versions.len().max(1)).sum::<usize>() > SHRED_KEYS_MAX
        {
            let text = format!("at most {SHREDS_MAX} shreds may be pending, each of at most {SHRED_KEYS_MAX} keys");
            return Ok(refuse(RefusalKind::LimitExceeded, text));
        }
        let (by, reason) = (command.by.clone(), command.reason.clone());
        let job = match self.create_job(&CreateJob { kind: JobKind::Shred, by, reason, idle_ms: None, cursor: None })? {
            Outcome::Job(job) => job,
            refused => return Ok(refused),
        };
        for ring in rings {
            self.put_ring(&KekRing { shred: Some(job.id), ..ring })?;
        }
        self.put_shred(ShredRow {
            job: job.id,
            account: command.account.clone(),
            is_account: command.bucket.is_none(),
            buckets,
            is_erasure: command.is_erasure,
            ordered: job.created,
            state: ShredState::Waiting,
            step: 0,
            due_ms: self.due_after(if command.is_erasure {
                self.erasure_wait_ms(ERASURE_WAIT_MS)?
            } else {
                DESTRUCTION_WAIT_MS
            })?,
            is_frozen: false,
            destroyed: None,
            ended: None,
            backups: Vec::new(),
        })
    }

    pub(crate) fn cancel_shred(&mut self, cancel: &CancelShred) -> Result<Outcome, StateError> {
        let shred = decided!(self.shred(cancel.job));
        if !matches!(shred.state, ShredState::Waiting | ShredState::Checking) {
            let text = format!("shred {} can't be cancelled any more: it is {}", shred.job, shred.state.name());
            return Ok(refuse(RefusalKind::JobConflict, text));
        }
        let ended = Some(JobChange { by: cancel.by.clone(), at: self.now, reason: cancel.reason.clone() });
        self.put_shred(ShredRow { state: ShredState::Cancelled, ended, ..shred })
    }

    pub(crate) fn step_shred(&mut self, step: &StepShred) -> Result<Outcome, StateError> {
        let (mut shred, state) = (decided!(self.shred(step.job)), destructions(self)?);
        if shred.step != step.seen {
            return Ok(refuse(RefusalKind::JobConflict, "the shred has changed meanwhile"));
        }
        let (is_due, is_vetoed) = (shred.due_ms <= state.clock.run_ms, shred.obstacle(&state).is_some());
        match (shred.state, &step.step) {
            (ShredState::Waiting, ShredStep::Freeze) if is_due && !is_vetoed => {
                (shred.state, shred.is_frozen) = (ShredState::Checking, true);
            }
            (ShredState::Checking, ShredStep::Refuse(why)) => self.end_shred(&mut shred, ShredState::Refused, why),
            (ShredState::Checking, ShredStep::Destroy(_)) if is_vetoed => shred.state = ShredState::Waiting,
            (ShredState::Checking, ShredStep::Destroy(counts)) if counts.len() == shred.buckets.len() => {
                self.condemn_buckets(&mut shred, counts)?;
            }
            (ShredState::Destroying, ShredStep::Destroyed(keep_ms))
                if self.rings_of(&shred)?.iter().all(|ring| ring.versions.is_empty()) =>
            {
                // An earlier leader may have lent for longer than this one does.
                let key_lease_ms =
                    keep_ms.min(&KEY_LEASE_MS_MAX).saturating_mul(state.clock.speed).max(KEY_LEASE_MS_MAX);
                shred.due_ms = self.due_after(key_lease_ms.saturating_add(key_lease_ms / KEY_LEASE_MARGIN_SHARE))?;
                (shred.state, shred.is_frozen, shred.destroyed) = (ShredState::Evicting, false, Some(self.now));
            }
            (ShredState::Evicting, ShredStep::Finish) if is_due => self.end_shred(&mut shred, ShredState::Done, ""),
            (ShredState::Waiting | ShredState::Cancelled | ShredState::Refused, ShredStep::Thawed)
                if shred.is_frozen =>
            {
                shred.is_frozen = false;
            }
            _ => return Ok(refuse(RefusalKind::NotDue, "the shred is not ready for this step")),
        }
        self.put_shred(shred)
    }

    fn end_shred(&self, shred: &mut ShredRow, state: ShredState, why: &str) {
        let reason = why[..why.floor_char_boundary(JOB_TEXT_BYTES_MAX)].to_owned();
        (shred.state, shred.ended) = (state, Some(JobChange { by: "the cluster".into(), at: self.now, reason }));
    }

    /// Passes the point of no return, unless a first version has come under a shared key since the request.
    fn condemn_buckets(&mut self, shred: &mut ShredRow, counts: &[(u64, u64)]) -> Result<(), StateError> {
        let rings = self.rings_of(shred)?;
        if let Some(why) = rings.iter().find_map(KekRing::why_shared) {
            self.end_shred(shred, ShredState::Refused, &why);
            return Ok(());
        }
        shred.state = ShredState::Destroying;
        if let Some(made) = rings.iter().flat_map(|ring| &ring.versions).map(|version| version.created).min() {
            shred.backups = self.borrowers_since(made)?;
            let (history, mut others) = (History::read(self)?, std::collections::BTreeSet::new());
            for of in &shred.buckets {
                let created = self.bucket_with_id(of.bucket)?.map_or(HybridTime(0), |bucket| bucket.created);
                others.extend(history.predecessors(&shred.account, &of.name, created));
            }
            shred.backups.extend(others);
        }
        // Each bucket has a ring for as long as a shred names it.
        for ((bucket, ring), counts) in shred.buckets.iter_mut().zip(rings).zip(counts) {
            (bucket.objects, bucket.bytes) = *counts;
            bucket.keys = ring.versions.iter().map(|version| version.kms_key.clone()).collect();
            self.put_ring(&KekRing { condemned: Some(ALL_VERSIONS), ..ring })?;
        }
        Ok(())
    }

    /// Stores a shred that has changed, and has its job show that.
    fn put_shred(&mut self, mut shred: ShredRow) -> Result<Outcome, StateError> {
        let mut job = decided!(self.job(shred.job));
        shred.step = self.next_attempt();
        self.put(Family::Registry, row_keys::shred(shred.job), &shred);
        let (row, total) = (&mut job.record, shred.buckets.len() as u64);
        row.state = match shred.state {
            ShredState::Waiting => JobState::Queued,
            ShredState::Done => JobState::Done,
            ShredState::Cancelled if !shred.is_frozen => JobState::Cancelled,
            ShredState::Refused if !shred.is_frozen => JobState::Failed,
            _ => JobState::Running,
        };
        let done = if shred.destroyed.is_some() { total } else { 0 };
        row.progress = Some(JobProgress { done, total: Some(total), unit: "buckets".into() });
        if let Some(ended) = shred.ended.clone().filter(|_| row.state.is_finished()) {
            row.result = Some(match shred.state {
                ShredState::Done => format!("the keys are destroyed: plinth shred certificate {}", shred.job),
                _ => ended.reason.clone(),
            });
            row.changed = JobChange { at: self.now, ..ended };
            for ring in self.rings_of(&shred)? {
                self.put_ring(&KekRing { shred: None, ..ring })?;
            }
        }
        Ok(self.keep_job(job))
    }
}
