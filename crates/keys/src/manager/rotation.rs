//! The rotation of KEKs, one bucket at a time. Its steps: create a new version, make it the minimum version in
//! every shard, rewrap all DEKs, verify in a second pass that none is left, and retire the old versions.

use super::retired::KEK_AGE_MS_MAX;
use super::steps::{Steps, tell};
use crate::queries::{self, deadline, unexpected};
use crate::service::KekError;
use plinth_client::Kek;
use plinth_iam::kms::KmsError;
use plinth_protocol::keys::destruction::OldKeks;
use plinth_protocol::keys::encryption::{Envelope, KekRing, KekScope, MinKekVersion};
use plinth_protocol::keys::rotation::{
    EnvelopesQuery, KeyTarget, RekeyCursor, RekeyTurn, Rewrap, Rewrapped, RingsQuery, RowPlace,
};
use plinth_protocol::meta::ReportRekey;
use plinth_protocol::meta::{JobEnd, JobKind, JobProgress, JobRow, JobState, KeyCommand, Outcome, RefusalKind};
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, GroupId};
use std::collections::BTreeMap;

/// KEKs that are looked at in one step.
const RINGS_AT_A_TIME: u32 = 16;

pub(super) async fn run(steps: &Steps) {
    loop {
        if steps.pause().await {
            tell("rekey", carry_out(steps).await);
        }
    }
}

/// Does the job, if there is one, until it ends or is paused.
async fn carry_out(steps: &Steps) -> Result<(), KekError> {
    let is_active = |job: &JobRow| matches!(job.state, JobState::Queued | JobState::Running);
    let Some(job) = steps.jobs(JobKind::Rekey).await?.into_iter().find(is_active) else { return Ok(()) };
    let old = || RekeyCursor::new(KeyTarget::All, KEK_AGE_MS_MAX / steps.speed);
    let (cursor, mut end) = match job.cursor.as_deref().map(RekeyCursor::decode).transpose() {
        Ok(cursor) => (cursor.unwrap_or_else(old), None),
        Err(error) => (old(), Some(JobEnd::Failed(format!("its cursor can't be read: {error}")))),
    };
    let mut rotation = Rotation { steps, cursor, keks: BTreeMap::new() };
    loop {
        if end.is_none() {
            end = rotation.step().await?;
        }
        let RekeyCursor { objects: done, total, .. } = rotation.cursor;
        let progress = JobProgress { done, total: total.map(|total| total.max(done)), unit: "objects".into() };
        let (node, cursor) = (steps.client.config().node, rotation.cursor.to_bytes());
        let report = ReportRekey { job: job.id, node, progress, cursor, end: end.take() };
        if !matches!(steps.decide(KeyCommand::ReportRekey(report)).await?, Outcome::Job(job) if is_active(&job)) {
            return Ok(());
        }
    }
}

/// Why a step of one bucket's rotation was not done.
enum Stop {
    /// It is tried again.
    Later(KekError),
    /// The bucket keeps its old versions, and the job goes on with the next one.
    Failed(String),
}

impl<E: Into<KekError>> From<E> for Stop {
    fn from(error: E) -> Self {
        match error.into() {
            KekError::Kms(error @ (KmsError::NoSuchKey(_) | KmsError::BadKey(_))) => Stop::Failed(error.to_string()),
            error => Stop::Later(error),
        }
    }
}

struct Rotation<'a> {
    steps: &'a Steps,
    cursor: RekeyCursor,
    /// The versions of the present bucket's KEK that have been needed.
    keks: BTreeMap<u32, Kek>,
}

impl Rotation<'_> {
    /// Does one step; returns how the job has ended, if it has.
    async fn step(&mut self) -> Result<Option<JobEnd>, KekError> {
        if self.cursor.total.is_none() {
            self.cursor.total = Some(self.count().await?);
            return Ok(None);
        }
        let Some(turn) = self.cursor.turn.clone() else { return self.choose().await };
        let ring = match self.steps.ring(KekScope::Bucket(turn.bucket)).await {
            Err(KekError::Refused(RefusalKind::NoSuchBucket)) => None,
            ring => Some(ring?).filter(|ring| !ring.is_deleted && !ring.is_destroyed()),
        };
        self.cursor.turn = match &ring {
            None => None,
            Some(ring) => match self.rotate(ring, turn).await {
                Ok(turn) => turn,
                Err(Stop::Later(error)) => return Err(error),
                Err(Stop::Failed(why)) => {
                    tracing::error!(event = "rekey_failed", bucket = ring.bucket, why, "old versions are kept");
                    self.cursor.failed = self.cursor.failed.saturating_add(1);
                    self.cursor.failure.get_or_insert(format!("{}: {why}", ring.bucket));
                    None
                }
            },
        };
        Ok(None)
    }

    fn wants(&self, ring: &KekRing) -> bool {
        let now = self.steps.client.group_time(GROUP_SYSTEM).map_or(0, |now| now.millis());
        ring.age_ms(now).is_some_and(|age_ms| age_ms >= self.cursor.age_ms)
    }

    /// Counts the objects of the buckets that it is for.
    async fn count(&self) -> Result<u64, KekError> {
        let client = &self.steps.client;
        let usage = client.bucket_usage(deadline()).await?;
        let objects: BTreeMap<_, _> = usage.into_iter().map(|(id, it)| (KekScope::Bucket(id), it.objects)).collect();
        let rings = queries::rings(client, &self.cursor.target).await?;
        let wanted = rings.iter().filter(|ring| self.wants(ring)).filter_map(|ring| objects.get(&ring.scope));
        Ok(wanted.fold(0, |sum, count| sum.saturating_add(*count)))
    }

    /// Finds the next bucket. The number of its new version is recorded before that is made, so that only one is.
    async fn choose(&mut self) -> Result<Option<JobEnd>, KekError> {
        self.keks.clear();
        let query = RingsQuery { target: self.cursor.target.clone(), after: self.cursor.after, limit: RINGS_AT_A_TIME };
        let page = queries::rings_page(&self.steps.client, query).await?;
        if let Some(ring) = page.rings.iter().find(|ring| self.wants(ring))
            && let (KekScope::Bucket(bucket), Some(last)) = (ring.scope, ring.versions.last())
        {
            let version = last.number.saturating_add(1);
            self.cursor.turn = Some(RekeyTurn { bucket, version, shard: None, after: None, verifies: false });
            self.cursor.after = Some(ring.scope);
            return Ok(None);
        }
        self.cursor.after = page.next;
        let RekeyCursor { buckets, envelopes, failed, failure, .. } = &self.cursor;
        let done = format!("buckets with a new KEK version: {buckets}; DEKs wrapped anew: {envelopes}");
        Ok(page.next.is_none().then(|| match failure {
            None => JobEnd::Done(done),
            Some(why) => JobEnd::Failed(format!("{done}; buckets that keep old versions: {failed}, such as {why}")),
        }))
    }

    /// Does the next step of one bucket; returns where it stands then, unless it is done.
    async fn rotate(&mut self, ring: &KekRing, turn: RekeyTurn) -> Result<Option<RekeyTurn>, Stop> {
        let (RekeyTurn { bucket, version, .. }, client) = (turn.clone(), &self.steps.client);
        if let Some(error) = ring.versions.iter().find_map(|it| self.steps.keys.kms(&it.kms_key.provider).err()) {
            return Err(Stop::Failed(error.to_string()));
        }
        let Some(shard) = turn.shard else {
            if ring.versions.last().is_some_and(|last| last.number < version) {
                if let Some((_, why)) = plinth_state::why_not_to_grow(ring) {
                    return Err(Stop::Failed(why.into()));
                }
                self.steps.keys.add_version(&self.steps.meta, ring, deadline()).await?;
                return Ok(Some(turn));
            }
            // A minimum that no version reaches would refuse every write.
            self.unwrap_version(ring, version).await?;
            self.steps.await_voters().await?;
            self.steps.tell_shards(bucket, KeyCommand::RaiseMinKekVersion(MinKekVersion { bucket, version })).await?;
            return Ok(Some(RekeyTurn { shard: client.next_shard_of(bucket, None).await?, ..turn }));
        };
        let query = EnvelopesQuery { bucket, below: version, after: turn.after.clone() };
        let page = queries::envelopes(client, shard, query).await?;
        if let Some((place, _)) = page.rows.first().filter(|_| turn.verifies) {
            let key = plinth_state::store::row_keys::parse(&place.row).map(|row| row.key).unwrap_or_default();
            return Err(Stop::Failed(format!("the envelope of {key} does not open: delete that object or upload")));
        }
        if !turn.verifies {
            self.rewrap(ring, &turn, shard, page.rows).await?;
            self.cursor.objects = self.cursor.objects.saturating_add(page.bodies);
        }
        let following = client.next_shard_of(bucket, Some(shard)).await?;
        Ok(match (page.next, following) {
            (after @ Some(_), _) => Some(RekeyTurn { after, ..turn }),
            (None, shard @ Some(_)) => Some(RekeyTurn { shard, after: None, ..turn }),
            (None, None) if !turn.verifies => Some(RekeyTurn {
                shard: client.next_shard_of(bucket, None).await?,
                after: None,
                verifies: true,
                ..turn
            }),
            (None, None) => {
                self.steps.decide(KeyCommand::RetireKeks(OldKeks { scope: ring.scope, below: version })).await?;
                self.cursor.buckets = self.cursor.buckets.saturating_add(1);
                None
            }
        })
    }

    /// Has the KMS unwrap a version, unless it has before.
    async fn unwrap_version(&mut self, ring: &KekRing, version: u32) -> Result<(), Stop> {
        if !self.keks.contains_key(&version) {
            let found = ring.versions.iter().find(|known| known.number == version);
            let found = found.ok_or_else(|| Stop::Failed(format!("its KEK has no version {version}")))?;
            let key = self.steps.keys.unwrap_kek(found).await?;
            self.keks.insert(version, Kek { version, key, stored: None });
        }
        Ok(())
    }

    /// A row that has changed meanwhile is left out: its envelope has passed the minimum version, or has moved to a
    /// body.
    async fn rewrap(
        &mut self,
        ring: &KekRing,
        &RekeyTurn { bucket, version, .. }: &RekeyTurn,
        shard: GroupId,
        found: Vec<(RowPlace, Envelope)>,
    ) -> Result<(), Stop> {
        let mut rows = Vec::new();
        for (place, old) in found {
            self.unwrap_version(ring, version).await?;
            if ring.versions.iter().all(|known| known.number != old.kek) {
                continue;
            }
            self.unwrap_version(ring, old.kek).await?;
            // One forged envelope must not keep the others under the old version. The second pass reports it.
            if let Ok(new) = self.keks[&version].rewrap(&self.keks[&old.kek], &old, old.kms.clone()) {
                rows.push(Rewrapped { wrapped: new.wrapped, place, old });
            }
        }
        if rows.is_empty() {
            return Ok(());
        }
        let command = KeyCommand::Rewrap(Rewrap { bucket, version, rows });
        match self.steps.client.mutate(shard, command.into(), None, deadline()).await? {
            Outcome::Changed(count) => self.cursor.envelopes = self.cursor.envelopes.saturating_add(count),
            Outcome::Refused(refusal) => return Err(Stop::Failed(refusal.text)),
            _ => return Err(unexpected("Changed").into()),
        }
        Ok(())
    }
}
