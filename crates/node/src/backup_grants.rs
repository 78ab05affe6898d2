//! The watch of the system group's leader over the backup grants in all shards. It finishes revocations that have missed a
//! shard, and revokes the copies outside a narrowed range once other agents have taken those shards over. It also drops
//! agents when together they hold too much deleted data, since each shard knows only its own part.

use futures_util::future::join_all;
use plinth_client::Client;
use plinth_meta::MetaNode;
use plinth_protocol::backup::archive::{ArchiveCommand, GrantLimits, GrantRow, Grants};
use plinth_protocol::backup::backlog::{Backlogs, Holding};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::{Feature, ShardRecord};
use plinth_protocol::{Failure, GROUP_SYSTEM, GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two rounds, and how long a group may take to answer.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// While no group has a grant, the shards are asked only in one round of so many.
const IDLE_ROUNDS: u64 = 12;

/// Watches for ever.
pub(crate) async fn watch(meta: &MetaNode, client: &Client) {
    let mut is_idle = false;
    for count in 0..=u64::MAX {
        tokio::time::sleep(ROUND_EVERY).await;
        if meta.leads(GROUP_SYSTEM) && client.map().has(Feature::WatchedGrants) {
            let ended = round(client, is_idle && count % IDLE_ROUNDS > 0).await;
            is_idle = ended.inspect_err(|failure| tracing::debug!(%failure, "grants are looked at again")) == Ok(true);
        }
    }
}

/// Returns whether all groups are known to have no grant.
async fn round(client: &Client, was_idle: bool) -> Result<bool, Failure> {
    let ask = |group| client.grants(group, Instant::now() + ROUND_EVERY);
    if was_idle && ask(GROUP_SYSTEM).await?.rows.is_empty() {
        return Ok(true);
    }
    let groups = Vec::from_iter(client.each_shard());
    let answers = join_all(groups.iter().copied().map(ask)).await;
    let shards = Vec::from_iter(groups.iter().zip(answers).filter_map(|(group, it)| Some((*group, it.ok()?))));
    // After the shards: a new grant reaches the system group first.
    let system = ask(GROUP_SYSTEM).await?;
    let map = client.map();
    let backlogs = Backlogs { system, shards, shared_bytes_max: GrantLimits::default_hold_bytes(&map) };
    for (group, command) in due(&backlogs, &map.shards) {
        client.change_archive(group, command).await?;
    }
    Ok(backlogs.system.rows.is_empty() && backlogs.shards.len() == groups.len())
}

fn due(backlogs: &Backlogs, records: &[ShardRecord]) -> Vec<(GroupId, ArchiveCommand)> {
    let Backlogs { system, shards, shared_bytes_max } = backlogs;
    let needs = BTreeMap::from_iter(system.rows.iter().map(|row| (row.grant.domain, needed(row, system, records))));
    let mut due = Vec::new();
    let mut by_agent: BTreeMap<NodeId, Holding> = BTreeMap::new();
    for (group, grants) in shards {
        let Some(record) = records.iter().find(|record| record.group == *group) else { continue };
        for copy in &grants.rows {
            let domain = copy.grant.domain;
            if !needs.get(&domain).is_some_and(|spans| spans.iter().any(|span| span.has_shard(record))) {
                due.push((*group, ArchiveCommand::RevokeGrant(domain)));
            } else if let Some(following) = copy.following {
                let bytes = following.backlog(grants.archive.totals).deleted_bytes;
                by_agent.entry(domain).or_default().insert(*group, bytes);
            }
        }
    }
    for (domain, holding) in backlogs.beyond_shared_limit(by_agent) {
        due.extend(holding.into_keys().map(|group| (group, ArchiveCommand::DropAgent((domain, *shared_bytes_max)))));
    }
    due
}

/// Returns the shards in which a grant keeps its copies: its range, and during a handover those of its last backup.
fn needed(row: &GrantRow, system: &Grants, records: &[ShardRecord]) -> Vec<ShardSpan> {
    let (Some(span), Some(pending)) = (row.span(records), row.handing_over(&system.rows, records)) else {
        // The map may be too old to have the shards that the grant names.
        return vec![ShardSpan::WHOLE];
    };
    // The agent's backups have consecutive shards, so it needs all of them until the last one is handed over.
    let saved = row.periods().pop().filter(|_| !pending.is_empty()).and_then(|it| it.shards.resolve(records).ok());
    saved.into_iter().chain([span]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::backup::archive::{
        ArchiveState, ArchiveTotals, Following, Grant, RepositoryReport, SavedPeriod,
    };
    use plinth_protocol::cluster::map::ShardStart;
    use plinth_protocol::{BucketId, HybridTime, Role};

    const BYTES_MAX: u64 = 100;

    fn records() -> [ShardRecord; 3] {
        [1, 2, 3].map(|number| ShardRecord {
            group: GroupId(number),
            start: ShardStart { bucket: BucketId(number - 1), key: String::new() },
            voters: Vec::new(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        })
    }

    /// Returns the row of an agent with a range, whose backups have some shards from one time to another.
    fn agent(domain: u64, range: &str, saved: &[(&str, u64, u64)]) -> GrantRow {
        let period = |&(shards, earliest, latest): &(&str, u64, u64)| SavedPeriod {
            shards: shards.parse().unwrap(),
            earliest: HybridTime(earliest),
            latest: HybridTime(latest),
        };
        let totals = ArchiveTotals::default();
        GrantRow {
            grant: Grant {
                domain: NodeId(domain),
                name: format!("agent-{domain}"),
                role: Role::Backup,
                limits: GrantLimits { hold_bytes: BYTES_MAX, ..GrantLimits::default() },
                recipient: None,
                shards: Some(range.parse().unwrap()),
                skips_handover: false,
            },
            granted: HybridTime(0),
            following: Some(Following { since: HybridTime(0), next_entry: 0, totals, copied: HybridTime(1) }),
            marked: None,
            dropped: None,
            backups: Default::default(),
            drills: Default::default(),
            level: None,
            repository: Some(RepositoryReport { periods: saved.iter().map(period).collect(), ..Default::default() }),
            range_changed: None,
        }
    }

    /// Returns what is due if each shard has copies of some rows, and has deleted so many bytes since their backups.
    fn due_with(rows: &[GrantRow], shards: [(&[usize], u64); 3]) -> Vec<(u64, ArchiveCommand)> {
        let answer = |(number, (copies, deleted_bytes)): (u64, (&[usize], u64))| {
            let totals = ArchiveTotals { archived_bytes: 0, deleted_bytes };
            let rows = copies.iter().map(|index| rows[*index].clone()).collect();
            (GroupId(number), Grants { rows, archive: ArchiveState { totals, ..ArchiveState::default() } })
        };
        let shards = Vec::from_iter((1..).zip(shards).map(answer));
        let system = Grants { rows: rows.to_vec(), archive: ArchiveState::default() };
        let backlogs = Backlogs { system, shards, shared_bytes_max: BYTES_MAX };
        due(&backlogs, &records()).into_iter().map(|(group, command)| (group.0, command)).collect()
    }

    #[test]
    fn a_narrowed_agent_keeps_its_shards_until_all_successors_overlap_its_backups() {
        let revoked = |old: &GrantRow, third: &[(&str, u64, u64)]| {
            let rows = [old.clone(), agent(2, "g2..g3", &[("g2..g3", 20, 30)]), agent(3, "g3..", third)];
            due_with(&rows, [(&[0], 0), (&[0, 1], 0), (&[0, 2], 0)])
        };
        let both = [2, 3].map(|group| (group, ArchiveCommand::RevokeGrant(NodeId(1))));
        let old = agent(1, "..g2", &[("all", 10, 40)]);
        assert_eq!(revoked(&old, &[]), []);
        assert_eq!(revoked(&old, &[("g3..", 41, 50)]), [], "no backup would have g3 between the two times");
        assert_eq!(revoked(&old, &[("g3..", 40, 50)]), both);
        assert_eq!(revoked(&GrantRow { repository: None, ..old.clone() }, &[("g3..", 0, 50)]), [], "an older program");
        assert_eq!(revoked(&GrantRow { following: None, ..old.clone() }, &[]), both, "it was dropped");
        assert_eq!(revoked(&GrantRow { grant: Grant { skips_handover: true, ..old.grant }, ..old }, &[]), both);
        assert_eq!(revoked(&agent(1, "..g9", &[]), &[]), [], "the map lacks a new shard");
    }

    #[test]
    fn all_agents_share_the_default_hold() {
        let rows = [agent(1, "..g2", &[]), agent(2, "g2..", &[]), agent(3, "g2..", &[])];
        assert_eq!(due_with(&rows, [(&[0], 40), (&[1, 2], 30), (&[1, 2], 30)]), [], "each object counts once");
        let dropped = due_with(&rows, [(&[0], 70), (&[1], 20), (&[1], 20)]);
        assert_eq!(dropped, [(1, ArchiveCommand::DropAgent((NodeId(1), BYTES_MAX)))]);
    }
}
