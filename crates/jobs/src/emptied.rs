//! Completes the moves of slots (positions in placement groups) between disks. Once no fragment is left to write, it
//! tells the system group, which then relies on the new disks and retires the emptied ones.
//!
//! Each shard confirms first. From then on, if a late write has placed a fragment by the map from before the moves, the
//! shard records that fragment as missing, or refuses the write. So no row relies on an emptied disk when the system
//! group retires it.
//!
//! A slot may also have left a disk that stays in the cluster. Then the moves end only when the old copies are deleted,
//! because from then on the disk may get the slot back, and deletes of objects skip the disk.

use plinth_client::Client;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, Feature, State};
use plinth_protocol::meta::{ClusterCommand, Command, JobCommand, Outcome, Query, Reply, ShardStat};
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long the questions and the requests may take together.
const TIME_MAX: Duration = Duration::from_secs(20);

/// Whether there are moves that have not ended, or an emptied disk that waits for that.
fn is_awaited(map: &ClusterMap) -> bool {
    let is_emptied = |disk: &DiskRecord| {
        disk.leaving && disk.state != State::Retired && !map.pgs.iter().any(|pg| pg.disks.contains(&disk.disk))
    };
    map.pgs.iter().flat_map(|pg| &pg.moved).any(|moved| !moved.settled) || map.disks.iter().any(is_emptied)
}

/// Whether a shard has nothing left to write since these moves, and nothing to delete where that matters.
fn is_over(stat: &ShardStat, moves: u64, has_copies: bool) -> bool {
    stat.moves.unwrap_or(0) >= moves
        && stat.away.unwrap_or(0) == 0
        && stat.unsettled.unwrap_or(0) == 0
        && !(has_copies && stat.leftovers == Some(true))
}

/// Whether a disk is being emptied that may have deleted data which a backup agent has yet to copy. Nothing moves such data.
async fn keeps_data_for_backups(client: &Client, deadline: Instant) -> Result<bool, Failure> {
    let map = client.map();
    if !map.has(Feature::Backups) || !map.disks.iter().any(|disk| disk.leaving && disk.state == State::Up) {
        return Ok(false);
    }
    Ok(client.grants(GROUP_SYSTEM, deadline).await?.rows.iter().any(|row| row.following.is_some()))
}

/// Whether the end of the moves would give up fragments on disks that serve. After a recovery, some may be last copies.
fn empties_disks(map: &ClusterMap) -> bool {
    map.has_copies_to_delete() || map.disks.iter().any(|disk| disk.leaving && disk.state == State::Up)
}

/// Asks all shards whether these moves are over for them.
async fn are_over(client: &Client, shards: &BTreeSet<GroupId>, moves: u64, deadline: Instant) -> Result<bool, Failure> {
    let has_copies = client.map().has_copies_to_delete() || keeps_data_for_backups(client, deadline).await?;
    for &shard in shards {
        match client.query(shard, Query::ShardStat, deadline).await? {
            Reply::ShardStat(stat) if stat.unchecked_recovery_ms.is_some() && empties_disks(&client.map()) => {
                return Ok(false);
            }
            Reply::ShardStat(stat) if is_over(&stat, moves, has_copies) => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Ends the moves of slots where no shard has anything left to write since then.
pub(crate) async fn end_moves(client: &Client) -> Result<(), Failure> {
    let map = client.map();
    if !is_awaited(&map) {
        return Ok(());
    }
    let (moves, deadline) = (map.slot_moves(), Instant::now() + TIME_MAX);
    let shards: BTreeSet<GroupId> = map.shards.iter().map(|shard| shard.group).collect();
    // A question costs less than a commit.
    if !are_over(client, &shards, moves, deadline).await? {
        return Ok(());
    }
    let confirm = Command::Job(JobCommand::SettleMoves(moves));
    for &shard in &shards {
        if let Outcome::Refused(refusal) = client.mutate(shard, confirm.clone(), None, deadline).await? {
            tracing::debug!(%shard, reason = refusal.text, "moves of slots not ended yet");
            return Ok(());
        }
    }
    // Since then no shard leaves copies behind. It may have done so after the question, or an operator has taken a disk
    // back.
    client.refresh_map().await?;
    if !are_over(client, &shards, moves, deadline).await? {
        return Ok(());
    }
    match client.mutate(GROUP_SYSTEM, Command::Cluster(ClusterCommand::EndMoves(moves)), None, deadline).await? {
        // Slots have moved since this map: the next round counts again.
        Outcome::Refused(refusal) => tracing::debug!(reason = refusal.text, "moves of slots not ended yet"),
        _ => tracing::info!(event = "moves_ended", moves, "the disks that have got slots hold all that belongs there"),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::WriterId;

    #[test]
    fn moves_end_when_nothing_is_left_to_write_nor_to_delete_on_disks_that_stay() {
        let rest = ShardStat {
            damaged: None,
            damaged_lost: None,
            objects: 1,
            object_bytes: 1,
            uploads: 0,
            deferred_deletes: 2,
            fill_ins: 0,
            fence: WriterId(0),
            buckets: vec![],
            discards: None,
            expiry_held_ms: None,
            exposed: None,
            lost: None,
            moves: Some(3),
            away: None,
            unsettled: Some(0),
            leftovers: None,
            recovered: None,
            condemned: None,
            index: None,
            offsets: Vec::new(),
            trimmed: None,
            incomplete_snapshots: Vec::new(),
            narrow: None,
            wrong_index: None,
            unchecked_recovery_ms: None,
            gaps: Vec::new(),
            offset_ms: None,
            packs: None,
        };
        let is_over = |stat: &ShardStat| [false, true].map(|has_copies| super::is_over(stat, 3, has_copies));
        assert_eq!(is_over(&rest), [true, true]);
        assert_eq!(is_over(&ShardStat { leftovers: Some(true), ..rest.clone() }), [true, false]);
        assert_eq!(is_over(&ShardStat { away: Some(1), ..rest.clone() }), [false, false]);
        assert_eq!(is_over(&ShardStat { unsettled: Some(1), ..rest.clone() }), [false, false]);
        assert_eq!(is_over(&ShardStat { moves: Some(2), ..rest }), [false, false]);
    }
}
