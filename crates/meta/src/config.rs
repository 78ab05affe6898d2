//! The start-up configuration of a voter (a metadata node), and all its limits and time-outs.

use crate::Env;
use plinth_protocol::meta::Founding;
use plinth_protocol::{ClusterId, NodeId};
use std::path::PathBuf;

/// How a voter starts.
#[derive(Clone)]
pub struct MetaConfig {
    /// The cluster that the voter belongs to.
    pub cluster: ClusterId,
    /// The voter.
    pub node: NodeId,
    /// Where the voter keeps its log and its databases; made where absent.
    pub folder: PathBuf,
    /// The founding of the cluster, the same for all founding voters (`map.voters`, whose addresses stand in
    /// `map.nodes`); may be given at every start, counts only where the cluster has not been founded.
    pub found: Option<Founding>,
    /// Voters that the node last knew of, with their addresses: where the rows are fetched from when the database of the
    /// system group, which knows all voters, is found damaged at the start.
    pub peers: Vec<(NodeId, String)>,
    /// Clock, disks, threads, files and databases.
    pub env: Env,
    /// A random number of this start's own.
    pub seed: u64,
    /// Bounds and times.
    pub limits: MetaLimits,
}

/// Groups of a voter of the smallest cluster: the system group and one object shard.
const GROUPS_MIN: usize = 2;

/// Returns what one of a voter's groups may take of a limit that holds for each of two groups. More groups share what
/// these two have together: a voter's log and memory are as large as before.
pub(crate) fn share(limit: u64, groups: usize) -> u64 {
    limit.saturating_mul(GROUPS_MIN as u64) / groups.max(GROUPS_MIN) as u64
}

/// Bounds and times of a voter. Every default suits a production voter.
#[derive(Debug, Clone)]
pub struct MetaLimits {
    /// Shortest time, in milliseconds, that a follower waits beyond the leader's lease before it stands for election.
    pub election_ms_min: u64,
    /// Longest such time, in milliseconds; as long is the leader's lease, within which nobody votes for another. A
    /// silent leader is thus replaced after `election_ms_max` and `election_ms_min` to twice `election_ms_max`.
    pub election_ms_max: u64,
    /// Milliseconds between two heartbeats.
    pub heartbeat_ms: u64,
    /// Milliseconds for which a follower may learn of a commit later than it could, so that the entries after it carry
    /// the news; at most 50: a leader that has been removed goes on for 150 so that the others hear of it.
    pub commit_delay_ms: u64,
    /// Bytes of mutations merged into one entry.
    pub entry_bytes_max: usize,
    /// Mutations merged into one entry.
    pub entry_mutations_max: usize,
    /// Bytes of one mutation; larger ones are refused as `Invalid`.
    pub mutation_bytes_max: usize,
    /// Entries of a group that wait for their commit at one time; more mutations gather meanwhile.
    pub entries_in_flight_max: usize,
    /// Bytes of mutations that wait in one group; beyond that the answer is `Busy`.
    pub queue_bytes_max: usize,
    /// Reads that wait in one group; beyond that the answer is `Busy`.
    pub queue_reads_max: usize,
    /// Most bytes of entries in one message to a follower; slow links get fewer.
    pub append_bytes_max: usize,
    /// Entries in one message to a follower.
    pub append_entries_max: u64,
    /// Bytes of a log segment.
    pub log_segment_bytes: u32,
    /// Most segments of the log.
    pub log_segments_max: u32,
    /// Free bytes of the file system of log and databases below which growth is refused, and flushes and deletes go on.
    pub room_bytes_min: u64,
    /// Bytes of recent entries kept in RAM, per group; more than two groups share what two have.
    pub log_cache_bytes: usize,
    /// Bytes of entries that are kept, per group, although all of them are applied and flushed and no member lacks them;
    /// more than two groups share what two have.
    pub log_keep_bytes: u64,
    /// Bytes of entries that are kept, over all groups, for members that lag further behind; at most a quarter of the log.
    pub log_lag_bytes: u64,
    /// Bytes of entries applied after which the database is flushed and the log purged; more than two groups share what
    /// two have.
    pub flush_bytes: u64,
    /// Entries applied after which that happens; shared in the same way.
    pub flush_entries: u64,
    /// Milliseconds after which that happens although little has been applied.
    pub flush_ms: u64,
    /// Entries behind the leader from which on a follower is sent a snapshot, where the log no longer has them all.
    pub snapshot_lag_entries: u64,
    /// Bytes of one piece of a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// Milliseconds that one piece of a snapshot may take.
    pub snapshot_chunk_ms: u64,
    /// Milliseconds between two pings of every node by the leader of the system group.
    pub ping_ms: u64,
    /// Milliseconds of silence after which a node is `Suspect`.
    pub suspect_ms: u64,
    /// Milliseconds of silence after which a node is `Down`.
    pub down_ms: u64,
    /// Milliseconds for which a disk does not serve, after which it is declared lost and what it held is rebuilt on
    /// others.
    pub lost_after_ms: u64,
    /// Milliseconds after which a writer that was handed out to a gateway is fenced: no commit with its stripes is
    /// taken any more, and what it has left without a row is garbage. Longer than a gateway uses an id, and longer than
    /// an upload takes.
    pub writer_age_ms: u64,
    /// Milliseconds for which deleted data is kept in the shards that this voter leads.
    pub retention_ms: u64,
    /// Milliseconds for which a condemned stripe waits before that: 14 days at most. Tests shorten it.
    pub condemned_ms: u64,
    /// Milliseconds for which a closed placement group stays in the map at least, for the uploads that are under way.
    pub closed_ms: u64,
    /// Milliseconds within which each database is verified again; the Raft log is verified 21 times as often.
    pub scrub_ms: u64,
    /// Records by which a voter's durable floor must have moved before group 0 is told.
    pub floor_step: u64,
    /// Milliseconds that a new learner may take to catch up.
    pub catch_up_ms: u64,
    /// Milliseconds for which a voter must have been in step before it is handed the leadership of a shard.
    pub balance_after_ms: u64,
    /// A shard splits when its rows have about so many bytes; 0 for never.
    pub split_bytes: u64,
    /// It also splits after a minute with so many requests a second, if that parts them; 0 for never.
    pub split_requests_per_s: u64,
    /// Bytes a second at which this node copies a shard that moves to it; 0 for no bound.
    pub move_bytes_per_s: u64,
    /// Shards move by themselves if two sets differ by so many bytes of rows, and by a fifth; 0 for never.
    pub balance_bytes: u64,
}

impl MetaLimits {
    /// Returns the limits that hold for each group of a voter with so many.
    pub(crate) fn shared_by(&self, groups: usize) -> MetaLimits {
        MetaLimits {
            log_keep_bytes: share(self.log_keep_bytes, groups),
            flush_bytes: share(self.flush_bytes, groups),
            flush_entries: share(self.flush_entries, groups),
            ..self.clone()
        }
    }
}

impl Default for MetaLimits {
    fn default() -> Self {
        MetaLimits {
            election_ms_min: 350,
            election_ms_max: 700,
            heartbeat_ms: 180,
            commit_delay_ms: 20,
            entry_bytes_max: 1 << 20,
            entry_mutations_max: 1_024,
            mutation_bytes_max: 2 << 20,
            entries_in_flight_max: 2,
            queue_bytes_max: 64 << 20,
            queue_reads_max: 100_000,
            append_bytes_max: 4 << 20,
            append_entries_max: 1_024,
            log_segment_bytes: 32 << 20,
            log_segments_max: 64,
            room_bytes_min: 512 << 20,
            log_cache_bytes: 16 << 20,
            log_keep_bytes: 32 << 20,
            log_lag_bytes: 512 << 20,
            flush_bytes: 64 << 20,
            flush_entries: 200_000,
            flush_ms: 600_000,
            snapshot_lag_entries: 100_000,
            snapshot_chunk_bytes: 1 << 20,
            snapshot_chunk_ms: 10_000,
            ping_ms: 1_000,
            suspect_ms: 5_000,
            down_ms: 30_000,
            lost_after_ms: 60 * 60 * 1000,
            writer_age_ms: 48 * 60 * 60 * 1000,
            retention_ms: plinth_protocol::meta::RETENTION_MS,
            condemned_ms: plinth_state::CONDEMNED_MS,
            scrub_ms: 21 * 24 * 60 * 60 * 1000,
            floor_step: 10_000,
            catch_up_ms: 600_000,
            balance_after_ms: 30_000,
            split_bytes: 16 << 30,
            split_requests_per_s: 20_000,
            move_bytes_per_s: 100 << 20,
            balance_bytes: 1 << 30,
            closed_ms: 15 * 60 * 1000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_a_voter_leave_room_in_its_log_however_many_they_are() {
        let limits = MetaLimits::default();
        let log_bytes = u64::from(limits.log_segment_bytes) * u64::from(limits.log_segments_max);
        for groups in 1..=100 {
            let each = limits.shared_by(groups);
            // What waits for a flush, what is kept after it, and what members lack that lag behind.
            let taken = groups as u64 * (each.flush_bytes + each.log_keep_bytes) + limits.log_lag_bytes;
            assert!(taken <= log_bytes / 2, "{groups} groups take {taken} of {log_bytes} bytes");
        }
        let two = limits.shared_by(2);
        assert_eq!((two.flush_bytes, two.flush_entries), (limits.flush_bytes, limits.flush_entries));
    }
}
