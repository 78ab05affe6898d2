//! The rotation of KEKs, one bucket at a time. Its steps: create a new version, make it the minimum version in
//! every shard, rewrap all DEKs, verify in a second pass that none is left, and retire the old versions.
//!
//! Each step takes a page from several of the bucket's shards. The job's cursor has the place in the unfinished shard with the
//! lowest id. The next leader does the others again, and a shard that splits off has a higher id than its parent.

use super::retired::KEK_AGE_MS_MAX;
use super::steps::{Steps, tell};
use crate::queries::{self, deadline, unexpected};
use crate::service::KekError;
use futures_util::future::try_join_all;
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
use plinth_protocol::{BucketId, Failure, GROUP_SYSTEM, GroupId};
use std::collections::{BTreeMap, BTreeSet};

/// KEKs that are looked at in one step.
const RINGS_AT_A_TIME: u32 = 16;
/// Shards that are worked on at a time.
const SHARDS_AT_A_TIME: usize = 16;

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
    let mut rotation = Rotation { steps, cursor, keks: BTreeMap::new(), pass: Pass::default() };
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
    pass: Pass,
}

/// How far the shards of the present bucket are in this pass.
#[derive(Default)]
struct Pass {
    places: BTreeMap<GroupId, RowPlace>,
    done: BTreeSet<GroupId>,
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
        (self.keks, self.pass) = Default::default();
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
        let done = format!("buckets with a new KEK version: {buckets}; DEKs rewrapped: {envelopes}");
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
        self.pass.places.extend(turn.after.clone().map(|place| (shard, place)));
        self.scan(ring, &turn, shard).await?;
        if self.unfinished(bucket, shard).await?.is_empty() {
            // An earlier leader may have met a split that this node has not heard of.
            client.refresh_map().await?;
        }
        Ok(match self.unfinished(bucket, shard).await?.first() {
            Some(next) => Some(RekeyTurn { shard: Some(*next), after: self.pass.places.get(next).cloned(), ..turn }),
            None if !turn.verifies => {
                self.pass = Pass::default();
                Some(RekeyTurn {
                    shard: client.next_shard_of(bucket, None).await?,
                    after: None,
                    verifies: true,
                    ..turn
                })
            }
            None => {
                self.steps.decide(KeyCommand::RetireKeks(OldKeks { scope: ring.scope, below: version })).await?;
                self.cursor.buckets = self.cursor.buckets.saturating_add(1);
                None
            }
        })
    }

    /// Returns the shards of a bucket, from this one on, that the pass has not finished.
    async fn unfinished(&self, bucket: BucketId, first: GroupId) -> Result<BTreeSet<GroupId>, Failure> {
        let shards = self.steps.client.shards_of(bucket).await?.into_iter();
        Ok(shards.filter(|shard| *shard >= first && !self.pass.done.contains(shard)).collect())
    }

    /// Rewraps or verifies the next page of the first unfinished shards.
    async fn scan(&mut self, ring: &KekRing, turn: &RekeyTurn, first: GroupId) -> Result<(), Stop> {
        let (&RekeyTurn { bucket, version, .. }, client) = (turn, &self.steps.client);
        let shards = Vec::from_iter(self.unfinished(bucket, first).await?.into_iter().take(SHARDS_AT_A_TIME));
        let (mut reads, mut commits) = (Vec::new(), Vec::new());
        for shard in &shards {
            let query = EnvelopesQuery { bucket, below: version, after: self.pass.places.get(shard).cloned() };
            reads.push(queries::envelopes(client, *shard, query));
        }
        for (shard, page) in shards.into_iter().zip(try_join_all(reads).await?) {
            let first = page.rows.first().filter(|_| turn.verifies).map(|(place, _)| place.clone());
            let rows = self.rewrap(ring, version, page.rows).await?;
            if let Some(place) = first.as_ref().filter(|_| rows.is_empty()) {
                let key = plinth_state::store::row_keys::parse(&place.row).map(|row| row.key).unwrap_or_default();
                return Err(Stop::Failed(format!("the envelope of {key} does not open: delete that object or upload")));
            }
            if !rows.is_empty() {
                let command = KeyCommand::Rewrap(Rewrap { bucket, version, rows });
                commits.push(client.mutate(shard, command.into(), None, deadline()));
            }
            self.cursor.objects = self.cursor.objects.saturating_add(if turn.verifies { 0 } else { page.bodies });
            match page.next {
                // An upload that was completed during the first pass has kept its old envelope. The page is checked again.
                _ if first.is_some() => {}
                Some(place) => drop(self.pass.places.insert(shard, place)),
                None => drop(self.pass.done.insert(shard)),
            }
        }
        // After a failure the pass is forgotten, and goes on from the job's cursor.
        for outcome in try_join_all(commits).await? {
            match outcome {
                Outcome::Changed(count) => self.cursor.envelopes = self.cursor.envelopes.saturating_add(count),
                Outcome::Refused(refusal) => return Err(Stop::Failed(refusal.text)),
                _ => return Err(unexpected("Changed").into()),
            }
        }
        Ok(())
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

    /// Returns envelopes under the new version. The shard leaves out a row that has changed meanwhile: its envelope has passed
    /// the minimum version, or has moved to a body.
    async fn rewrap(
        &mut self,
        ring: &KekRing,
        version: u32,
        found: Vec<(RowPlace, Envelope)>,
    ) -> Result<Vec<Rewrapped>, Stop> {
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
        Ok(rows)
    }
}
