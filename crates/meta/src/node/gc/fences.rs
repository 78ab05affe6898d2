//! Writer fencing: an object shard stops accepting the stripes of old gateway runs.
//!
//! Each run of a gateway has a writer id, which is part of the id of every stripe that it makes, and changes it every
//! few hours. The leader of each shard fences old writer ids: from then on the shard refuses commits with their
//! stripes. So a stripe that an old writer has left on the disks without a row never gets one, and can be told from an
//! upload in progress.
//!
//! A gateway whose writer is fenced takes a new id, and the client sends its upload again.

use crate::node::voter::{Inner, OpenGroup};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{ClusterCommand, Command, Condemn, JobCommand, Mutation, Query, Reply};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often a leader looks for writers to fence, as a part of the age at which they are: more often gains nothing.
const LOOKS_PER_AGE: u64 = 100;
/// How long the command may take.
const COMMAND_MAX: Duration = Duration::from_secs(5);

/// When the leader of a shard has last looked for old writers.
#[derive(Default)]
pub(crate) struct Fences {
    looked: Option<Instant>,
}

impl Fences {
    /// Fences the writers that are old by now. It goes by this node's own replica of the system group, which may be
    /// behind: then fewer are.
    pub(crate) async fn tend(&mut self, inner: &Arc<Inner>, open: &OpenGroup) {
        let age_ms = inner.config.limits.writer_age_ms;
        let interval = Duration::from_millis(age_ms / LOOKS_PER_AGE);
        if self.looked.is_some_and(|at| at.elapsed() < interval) {
            return;
        }
        self.looked = Some(Instant::now());
        let group = open.raft.group;
        let (Ok(system), Ok(shard)) = (inner.group(GROUP_SYSTEM), open.raft.shard().reader().background()) else {
            return;
        };
        let fence = match system.raft.shard().reader().writers_older_than(age_ms, shard.fence) {
            Ok(fence) if fence > shard.fence => fence,
            Ok(_) => return,
            Err(error) => return tracing::debug!(%group, %error, "writers are not known; retrying"),
        };
        match inner.command(group, Command::Cluster(ClusterCommand::RaiseFence(fence)), COMMAND_MAX).await {
            Ok(_) => tracing::info!(%group, %fence, "writers fenced: what they have left without a row is garbage"),
            Err(failure) => tracing::debug!(%group, %failure, "writers not fenced yet; retrying"),
        }
    }
}

/// Refuses to condemn stripes of keys that another shard has: the rows here would say nothing about them.
///
/// A shard that has not been told its range can't tell by itself. So its leader looks at the map.
pub(crate) fn check_condemned(inner: &Inner, mutation: &Mutation) -> Result<(), Failure> {
    let Command::Job(JobCommand::Condemn(condemn)) = &mutation.command else { return Ok(()) };
    if inner.group(mutation.group)?.raft.shard().reader().part()?.range.is_some() {
        return Ok(());
    }
    let system = inner.group(GROUP_SYSTEM)?;
    let Ok(Reply::Map(map)) = system.raft.shard().reader().query(&Query::Map(None)) else {
        return Err(Failure::new(FailureKind::Unavailable, "the shards are not known here yet"));
    };
    match has_all(&map, mutation.group, condemn) {
        true => Ok(()),
        false => {
            Err(Failure::new(FailureKind::Invalid, "another shard has the key of a stripe that is to be condemned"))
        }
    }
}

/// Returns whether the keys of all stripes that are to be condemned are a shard's own.
fn has_all(map: &ClusterMap, group: GroupId, condemn: &Condemn) -> bool {
    let mut owners = condemn.orphans.iter().map(|orphan| &orphan.owner);
    owners.all(|owner| map.shard(owner.bucket, &owner.key).is_some_and(|shard| shard.group == group))
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::cluster::map::{ShardRecord, ShardStart};
    use plinth_protocol::meta::Orphan;
    use plinth_protocol::stripe::{Code, Owner, StripeRef};
    use plinth_protocol::{BucketId, ClusterId, Epoch, PgId, StripeId};

    fn map() -> ClusterMap {
        let shard = |group, bucket| ShardRecord {
            group: GroupId(group),
            start: ShardStart { bucket: BucketId(bucket), key: String::new() },
            voters: vec![],
            parent: None,
            split: None,
            set: None,
            moving: None,
        };
        ClusterMap {
            cluster: ClusterId(7),
            epoch: Epoch(1),
            shards: vec![shard(1, 0), shard(2, 100)],
            code: Code::new(1, 0),
            fragment_bytes_max: 1 << 20,
            feature_level: 3,
            ..ClusterMap::empty()
        }
    }

    fn orphan(bucket: u64) -> Orphan {
        let stripe = StripeRef {
            stripe: StripeId(1),
            pg: PgId(0),
            generation: 1,
            code: Code::new(1, 0),
            payload_bytes: 9,
            fragment_payload_bytes: 9,
            missing: None,
            plain_bytes: None,
            sealing: None,
            pack_offset: None,
            skipped: None,
            is_narrow: false,
            away: None,
        };
        let bucket = BucketId(bucket);
        Orphan {
            owner: Owner { bucket, key: "k".into(), upload: None, part: None, ordinal: 0, offset: 0, version: None },
            stripe,
        }
    }

    #[test]
    fn a_shard_condemns_stripes_of_its_own_keys_alone() {
        let condemn = |buckets: &[u64]| Condemn { orphans: buckets.iter().copied().map(orphan).collect() };
        assert!(has_all(&map(), GroupId(1), &condemn(&[5, 99])));
        assert!(!has_all(&map(), GroupId(1), &condemn(&[5, 100])));
        assert!(has_all(&map(), GroupId(2), &condemn(&[100, u64::MAX])));
    }
}
