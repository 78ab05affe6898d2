//! Steps that all of the key manager's tasks share: waiting for leadership, committing in the system group and the
//! shards, and destroying keys.

use crate::queries::{deadline, unexpected};
use crate::service::{KekError, KeyService};
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_protocol::cluster::map::{Feature, State};
use plinth_protocol::keys::destruction::OldKeks;
use plinth_protocol::keys::encryption::{KekRing, KekScope};
use plinth_protocol::meta::{
    JobKind, JobRow, JobsQuery, KeyCommand, Outcome, Query, RaftGroupStatus, RefusalKind, Reply,
};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, NodeId};
use std::time::Duration;

/// Pause between two looks for work.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The shortest pause, however fast the key clock runs.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// What a key manager works with.
pub(super) struct Steps {
    pub(super) meta: MetaNode,
    pub(super) keys: KeyService,
    pub(super) client: Client,
    pub(super) speed: u64,
}

/// Tells the log why some work is tried again.
pub(super) fn tell(work: &str, done: Result<(), KekError>) {
    match done {
        Ok(()) => {}
        Err(KekError::Kms(error)) => tracing::error!(event = "kms_failed", work, %error, "work on keys waits"),
        Err(error) => tracing::info!(work, %error, "work on keys is tried again"),
    }
}

impl Steps {
    /// Returns how long a time of the key clock really takes.
    pub(super) fn real(&self, time: Duration) -> Duration {
        Duration::from_millis(time.as_millis() as u64 / self.speed).max(PAUSE_MIN)
    }

    /// Pauses, and returns whether this node leads the system group then, as far as it knows.
    pub(super) async fn pause(&self) -> bool {
        tokio::time::sleep(LOOK_EVERY.min(self.real(Duration::from_millis(DAY_MS / 4)))).await;
        self.meta.leads(GROUP_SYSTEM) && self.client.map().has(Feature::Encryption)
    }

    /// Returns the unfinished jobs of a kind.
    pub(super) async fn jobs(&self, kind: JobKind) -> Result<Vec<JobRow>, Failure> {
        match self.client.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(false)), deadline()).await? {
            Reply::Jobs(list) => Ok(list.jobs.into_iter().filter(|job| job.kind == kind).collect()),
            _ => Err(unexpected("Jobs")),
        }
    }

    pub(super) async fn ring(&self, scope: KekScope) -> Result<KekRing, KekError> {
        crate::service::ring(&self.meta, scope, deadline()).await
    }

    /// Has the system group decide a command. Fails unless this node leads it.
    pub(super) async fn decide(&self, command: KeyCommand) -> Result<Outcome, KekError> {
        match self.meta.command(GROUP_SYSTEM, command.into(), deadline()).await? {
            Outcome::Refused(refusal) => Err(KekError::Refused(refusal.kind)),
            outcome => Ok(outcome),
        }
    }

    /// Waits until each voter that is up has what the system group has decided so far. If the cluster goes on from one
    /// voter alone, that must have the KEK which its shards' envelopes are under.
    pub(super) async fn await_voters(&self) -> Result<(), Failure> {
        let system = || self.meta.report().raft.groups.into_iter().find(|group| group.group == GROUP_SYSTEM);
        let (decided, end) = (system().map_or(u64::MAX, |group| group.applied), deadline());
        loop {
            let (map, own) = (self.client.map(), self.client.config().node);
            let is_up = |node: &&NodeId| **node != own && map.node(**node).is_some_and(|it| it.state == State::Up);
            let have_it = |group: RaftGroupStatus| {
                let has_it = |node: &NodeId| group.matched.iter().any(|(peer, at)| peer == node && *at >= decided);
                group.voters.iter().filter(is_up).all(has_it)
            };
            if system().is_some_and(have_it) {
                return Ok(());
            }
            if tokio::time::Instant::now() >= end {
                return Err(Failure::new(FailureKind::Unavailable, "a voter of the system group lags"));
            }
            tokio::time::sleep(PAUSE_MIN).await;
        }
    }

    /// Has each shard of a bucket decide a command.
    pub(super) async fn tell_shards(&self, bucket: BucketId, command: KeyCommand) -> Result<(), Failure> {
        self.tell_shards_or(bucket, command, None).await
    }

    /// The same, but a shard that refuses the command as stale may take another instead.
    pub(super) async fn tell_shards_or(
        &self,
        bucket: BucketId,
        command: KeyCommand,
        if_stale: Option<KeyCommand>,
    ) -> Result<(), Failure> {
        let mut last = None;
        while let Some(shard) = self.client.next_shard_of(bucket, last).await? {
            last = Some(shard);
            let mut outcome = self.client.mutate(shard, command.clone().into(), None, deadline()).await?;
            if let (Outcome::Refused(refusal), Some(other)) = (&outcome, &if_stale)
                && refusal.kind == RefusalKind::StaleAttempt
            {
                outcome = self.client.mutate(shard, other.clone().into(), None, deadline()).await?;
            }
            if let Outcome::Refused(refusal) = outcome {
                return Err(Failure::new(FailureKind::Conflict, refusal.text));
            }
        }
        Ok(())
    }

    /// Has the KMS destroy the keys of a ring's condemned versions, and then the system group forget these.
    pub(super) async fn destroy(&self, ring: &KekRing) -> Result<(), KekError> {
        let old = OldKeks { scope: ring.scope, below: ring.condemned.unwrap_or(0) };
        if !ring.has_condemned() {
            return Ok(());
        }
        for version in ring.versions.iter().filter(|version| version.number < old.below && version.kms_key.is_own) {
            let (key, version) = (&version.kms_key, version.number);
            self.keys.kms(&key.provider)?.destroy(&key.name).await?;
            tracing::info!(event = "kek_destroyed", bucket = ring.bucket, version, name = key.name, "key destroyed");
        }
        self.decide(KeyCommand::ForgetKeks(old)).await.map(drop)
    }
}
