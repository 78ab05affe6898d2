//! The queries about KEKs, their destruction and shreds that metadata nodes and operators' commands send to the
//! cluster.

use plinth_client::Client;
use plinth_protocol::keys::destruction::{Destructions, ShredRow, ShredsPage, Survey, SurveyQuery};
use plinth_protocol::keys::encryption::KekRing;
use plinth_protocol::keys::rotation::{EnvelopesPage, EnvelopesQuery, KeyTarget, RingsPage, RingsQuery};
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Query, Reply};
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId, JobId};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request may take.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(15);

pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIME_MAX
}

/// Returns the failure for a reply of another kind than the `wanted` one.
pub fn unexpected(wanted: &str) -> Failure {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {wanted}"))
}

/// Returns the key clock and the vetoes.
pub async fn destructions(client: &Client) -> Result<Destructions, Failure> {
    match client.query(GROUP_SYSTEM, Query::Destructions, deadline()).await? {
        Reply::Destructions(state) => Ok(state),
        _ => Err(unexpected("Destructions")),
    }
}

pub(crate) async fn rings_page(client: &Client, query: RingsQuery) -> Result<RingsPage, Failure> {
    match client.query(GROUP_SYSTEM, Query::KekRings(query), deadline()).await? {
        Reply::KekRings(page) => Ok(page),
        _ => Err(unexpected("KekRings")),
    }
}

/// Returns the KEKs of a target. A bucket has none before its first write.
pub async fn rings(client: &Client, target: &KeyTarget) -> Result<Vec<KekRing>, Failure> {
    let (mut rings, mut after) = (Vec::new(), None);
    loop {
        let page = rings_page(client, RingsQuery { target: target.clone(), after, limit: LIST_ENTRIES_MAX }).await?;
        rings.extend(page.rings);
        after = page.next;
        if after.is_none() {
            return Ok(rings);
        }
    }
}

async fn shreds_page(client: &Client, from: JobId) -> Result<ShredsPage, Failure> {
    match client.query(GROUP_SYSTEM, Query::Shreds(from), deadline()).await? {
        Reply::Shreds(page) => Ok(page),
        _ => Err(unexpected("Shreds")),
    }
}

/// Returns all shreds that were ever requested.
pub async fn shreds(client: &Client) -> Result<Vec<ShredRow>, Failure> {
    let mut shreds: Vec<ShredRow> = Vec::new();
    loop {
        let page = shreds_page(client, JobId(shreds.last().map_or(0, |last| last.job.0.saturating_add(1)))).await?;
        shreds.extend(page.shreds);
        if !page.more {
            return Ok(shreds);
        }
    }
}

/// Returns one shred. Fails with `NotFound`.
pub async fn shred(client: &Client, job: JobId) -> Result<ShredRow, Failure> {
    let first = shreds_page(client, job).await?.shreds.into_iter().next().filter(|shred| shred.job == job);
    first.ok_or_else(|| Failure::new(FailureKind::NotFound, format!("there is no shred {job}; see plinth shred list")))
}

pub(crate) async fn envelopes(
    client: &Client,
    shard: GroupId,
    query: EnvelopesQuery,
) -> Result<EnvelopesPage, Failure> {
    match client.query(shard, Query::Envelopes(query), deadline()).await? {
        Reply::Envelopes(page) => Ok(page),
        _ => Err(unexpected("Envelopes")),
    }
}

/// Counts what a bucket holds. It reads all of its rows, and is exact only if the bucket is frozen.
pub async fn survey(client: &Client, bucket: BucketId) -> Result<Survey, Failure> {
    loop {
        // A shard that splits while it is read would have some rows counted twice.
        let shards = client.shards_of(bucket).await?;
        let survey = survey_shards(client, bucket, &shards).await?;
        if client.shards_of(bucket).await? == shards {
            return Ok(survey);
        }
    }
}

async fn survey_shards(client: &Client, bucket: BucketId, shards: &[GroupId]) -> Result<Survey, Failure> {
    let mut survey = Survey::default();
    for &shard in shards {
        let mut after = None;
        loop {
            let query = Query::Survey(SurveyQuery { bucket, after });
            let Reply::Survey(page) = client.query(shard, query, deadline()).await? else {
                return Err(unexpected("Survey"));
            };
            survey.add(page.survey);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(survey)
}
