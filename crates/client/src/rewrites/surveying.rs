//! Asks the metadata and the disks for what the admission of rewrites has to know.

use super::survey::{Admitted, Rewrite, Survey};
use super::tally::{Charge, Tally};
use super::wait::Wait;
use crate::client::{Client, unexpected};
use futures_util::{StreamExt, TryStreamExt, stream};
use plinth_protocol::backup::archive::{GrantLimits, Grants};
use plinth_protocol::backup::backlog::Backlogs;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, State};
use plinth_protocol::meta::{JobsQuery, Query, Reply, ShardStat};
use plinth_protocol::storage::IoClass;
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId, HybridTime};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a survey is used, and how much longer for each shard and disk that it has asked.
const SURVEY_AGE_MIN: Duration = Duration::from_secs(1);
const SURVEY_AGE_PER_QUESTION: Duration = Duration::from_millis(5);
/// How many shards or disks are asked at a time.
const QUESTIONS_AT_A_TIME: usize = 64;
/// How long the metadata may take to answer a survey: longer than an election.
const META_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a disk may take. One that does not answer counts with its last report.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.inner.rewrites.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn admit_rewrite(&self, rewrite: Rewrite) -> Result<(Charge, IoClass), Wait> {
        let shards = self.map().shards.len();
        let survey = self.rewrite_survey().await?;
        {
            let mut tally = self.tally();
            let charged = tally.charge(&survey, rewrite, shards);
            if charged.is_ok() || tally.ended == Admitted::default() {
                return charged;
            }
            // The count of what has ended is an upper bound, so a refusal is worth a new survey.
            tally.survey = None;
        }
        let survey = self.rewrite_survey().await?;
        self.tally().charge(&survey, rewrite, shards)
    }

    /// Returns a recent survey of the cluster.
    pub async fn rewrite_survey(&self) -> Result<Arc<Survey>, Wait> {
        let _turn = self.inner.surveying.lock().await;
        let shards = self.map().shards.len();
        if let Some((survey, until)) = &self.tally().survey
            && Instant::now() < *until
            && !survey.as_ref().is_ok_and(|survey| survey.shards < shards)
        {
            return survey.clone();
        }
        self.tally().ended_lately = Admitted::default();
        let survey = Box::pin(self.survey_cluster()).await.map(Arc::new).map_err(|failure| Wait::Answer(failure.text));
        let map = self.map();
        let questions = u32::try_from(map.shards.len() + map.disks.len()).unwrap_or(u32::MAX);
        let mut tally = self.tally();
        tally.ended = tally.ended_lately.clone();
        tally.survey = Some((survey.clone(), Instant::now() + SURVEY_AGE_MIN + SURVEY_AGE_PER_QUESTION * questions));
        survey
    }

    async fn survey_cluster(&self) -> Result<Survey, Failure> {
        let deadline = Instant::now() + META_TIMEOUT;
        let Reply::Jobs(list) = self.query(GROUP_SYSTEM, Query::Jobs(JobsQuery::new(false)), deadline).await? else {
            return Err(unexpected("Jobs"));
        };
        let system = match self.has_feature(Feature::Backups) {
            true => Some(self.grants(GROUP_SYSTEM, deadline).await?).filter(|system| !system.rows.is_empty()),
            false => None,
        };
        // A shard that has just been split off has limits of its own.
        self.refresh_map().await?;
        let mut map = ClusterMap::clone(&self.map());
        let questions = Vec::from_iter(map.shards.iter().map(|shard| self.survey_shard(shard.group, system.is_some())));
        let answers: Vec<_> = stream::iter(questions).buffered(QUESTIONS_AT_A_TIME).try_collect().await?;
        let disks = map.disks.iter_mut().filter(|disk| disk.state == State::Up);
        let questions = Vec::from_iter(disks.map(|disk| self.take_present_use(disk)));
        stream::iter(questions).buffer_unordered(QUESTIONS_AT_A_TIME).count().await;

        let pending_bytes = answers.iter().map(|shard| shard.pending_bytes).fold(0, u64::saturating_add);
        let (stats, grants): (Vec<_>, Vec<_>) = answers.into_iter().map(|shard| (shard.stat, shard.grants)).unzip();
        let backlogs = system.map(|system| Backlogs {
            system,
            shards: grants.into_iter().flatten().collect(),
            shared_bytes_max: GrantLimits::default_hold_bytes(&map),
        });
        let now = self.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(0));
        Ok(Survey::new(&map, (&list.jobs, now), &stats, pending_bytes, backlogs))
    }

    async fn survey_shard(&self, group: GroupId, has_grants: bool) -> Result<ShardAnswers, Failure> {
        let deadline = Instant::now() + META_TIMEOUT;
        let Reply::ShardStat(stat) = self.query(group, Query::ShardStat, deadline).await? else {
            return Err(unexpected("ShardStat"));
        };
        let pending_bytes = self.garbage_stat(group).await?.pending_bytes;
        let grants = if has_grants { Some((group, self.grants(group, deadline).await?)) } else { None };
        Ok(ShardAnswers { stat, pending_bytes, grants })
    }

    /// Updates a disk's used bytes. Its last report lacks what was written in the seconds since.
    async fn take_present_use(&self, disk: &mut DiskRecord) {
        if let Ok(Ok(stat)) = tokio::time::timeout(DISK_TIMEOUT, self.disk_stat(disk.disk)).await {
            disk.used_bytes = Some(stat.used_bytes);
        }
    }
}

/// What a shard contributes to a survey.
struct ShardAnswers {
    stat: ShardStat,
    pending_bytes: u64,
    grants: Option<(GroupId, Grants)>,
}
