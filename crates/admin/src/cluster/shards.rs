//! `plinth shard`: the object shards with their ranges, leaders and sizes, and the split, move or reindexing of one.

use super::answers::{MetaSet, Shard, ShardCopy, ShardList, ShardMove, ShardReindex, ShardSplit};
use super::requests::{MoveShard, ReindexShard, SplitShard};
use crate::columns::table;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{Operator, deadline, refused};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::cluster::map::{Feature, ShardRecord, ShardStart};
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::cluster::sets::PlanMove;
use plinth_protocol::meta::{AdminReply, AdminRequest, IndexState, JobCommand, Outcome, Query, Reply, ShardStat};
use plinth_protocol::object::KEY_BYTES_MAX;
use plinth_protocol::packs::{PACKS, PACKS_NAME};
use plinth_protocol::{BucketId, GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at a split or a move.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Lists the shards in the order of their ranges. One that does not answer has no figures.
pub(crate) async fn list(operator: &Operator) -> Result<Report<ShardList>, Error> {
    let look = operator.look().await?;
    let stats = operator.stat_of_each_shard(&look).await;
    let names = if look.confirmed && look.map.has_cuts() { bucket_names(operator).await? } else { BTreeMap::new() };
    let shards = look.map.shards.iter().zip(stats);
    let items: Vec<Shard> = shards.map(|(record, stat)| view(&look, record, stat, &names)).collect();
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let cells = |shard: &Shard| {
        let index = match (shard.indexed, shard.indexed_rows) {
            (None, _) => "-".into(),
            (Some(true), _) => "complete".into(),
            (Some(false), Some(rows)) => format!("{rows} rows so far"),
            (Some(false), None) => "not begun".into(),
        };
        let split = match (shard.splits_into, shard.trimmed_rows) {
            (Some(child), _) => format!("makes {}", GroupId(child)),
            (None, Some(rows)) => format!("trims, {rows} rows so far"),
            (None, None) => "-".into(),
        };
        vec![
            GroupId(shard.group).to_string(),
            shard.first_bucket.clone(),
            or_dash(shard.first_bucket_name.as_deref().map(|name| place_text(name, &shard.first_key))),
            or_dash(shard.leader.clone()),
            shard.voters.join(","),
            or_dash(shard.buckets.map(|count| count.to_string())),
            or_dash(shard.objects.map(|count| count.to_string())),
            or_dash(shard.bytes.map(bytes_text)),
            index,
            split,
            set_text(shard),
        ]
    };
    let heads =
        ["SHARD", "FROM BUCKET ID", "FROM", "LEADER", "VOTERS", "BUCKETS", "OBJECTS", "SIZE", "INDEX", "SPLIT", "SET"];
    let (mut text, sets) = (table(&heads, &Vec::from_iter(items.iter().map(cells))), sets(&look, &items));
    if sets.len() > 1 {
        let cells =
            |it: &MetaSet| vec![it.set.to_string(), it.nodes.join(","), it.shards.to_string(), it.objects.to_string()];
        text = format!(
            "{text}\n{}",
            table(&["SET", "NODES", "SHARDS", "OBJECTS"], &Vec::from_iter(sets.iter().map(cells)))
        );
    }
    Ok(Report::done(ShardList { items, sets, authoritative: look.confirmed }, look.marked(text)))
}

fn set_text(shard: &Shard) -> String {
    let to = match shard.moves_to {
        None => return shard.set.to_string(),
        Some(to) if to == shard.set => format!("{to}, changes its voters"),
        Some(to) => format!("{}, moves to {to}", shard.set),
    };
    let copy = |it: &ShardCopy| format!(": {} has {} of {}", it.node, bytes_text(it.bytes), bytes_text(it.total_bytes));
    to + &shard.copy.as_ref().map(copy).unwrap_or_default()
}

fn sets(look: &Look, shards: &[Shard]) -> Vec<MetaSet> {
    let name = |id: &NodeId| look.map.node(*id).map_or(id.to_string(), |node| node.name.clone());
    let sets = look.map.all_sets().into_iter().map(|set| {
        let own = shards.iter().filter(|shard| shard.set == set.number);
        let objects = own.clone().filter_map(|shard| shard.objects).sum();
        MetaSet { set: set.number, nodes: set.nodes.iter().map(name).collect(), shards: own.count(), objects }
    });
    sets.collect()
}

async fn bucket_names(operator: &Operator) -> Result<BTreeMap<BucketId, String>, Error> {
    let rows = operator.client.all_buckets(None).filter(|_| true).await?;
    Ok(rows.into_iter().map(|row| (row.bucket, row.name)).chain([(PACKS, PACKS_NAME.into())]).collect())
}

/// A key is a user's text, and may have control characters.
fn place_text(bucket: &str, key: &str) -> String {
    format!("{bucket}/{}", key.escape_debug())
}

fn view(look: &Look, record: &ShardRecord, stat: Option<ShardStat>, names: &BTreeMap<BucketId, String>) -> Shard {
    let name = |id: &NodeId| look.map.node(*id).map_or(id.to_string(), |node| node.name.clone());
    let sights = look.voters_reports().flat_map(|(_, report)| &report.raft).flat_map(|status| &status.groups);
    let newest = sights.filter(|it| it.group == record.group).max_by_key(|it| (it.term, it.leader));
    let index = stat.as_ref().and_then(|stat| stat.index);
    let copy = look.voters_reports().find_map(|(node, report)| {
        let copy = report.raft.as_ref()?.copies.iter().find(|copy| copy.group == record.group)?;
        Some(ShardCopy { node: node.name.clone(), bytes: copy.bytes, total_bytes: copy.total_bytes })
    });
    Shard {
        set: record.set(),
        moves_to: record.moving.as_ref().map(|moving| moving.to.number),
        copy,
        group: record.group.0,
        first_bucket: record.start.bucket.to_string(),
        first_bucket_name: names.get(&record.start.bucket).cloned(),
        first_key: record.start.key.clone(),
        split_from: record.parent.map(|parent| parent.0),
        splits_into: record.split.as_ref().map(|split| split.child.0),
        trimmed_rows: stat.as_ref().and_then(|stat| stat.trimmed),
        leader: newest.and_then(|it| it.leader.as_ref()).filter(|_| stat.is_some()).map(name),
        voters: record.voters.iter().map(name).collect(),
        buckets: stat.as_ref().map(|stat| stat.buckets.iter().filter(|(_, usage)| usage.objects > 0).count() as u64),
        objects: stat.as_ref().map(|stat| stat.objects),
        bytes: stat.as_ref().map(|stat| stat.object_bytes),
        indexed: stat.map(|_| matches!(index, Some(IndexState { is_complete: true, .. }))),
        indexed_rows: index.filter(|index| !index.is_complete).map(|index| index.rows),
    }
}

/// Has a shard rebuild its index of stripes.
pub(crate) async fn reindex(operator: &Operator, args: &ReindexShard) -> Result<Report<ShardReindex>, Error> {
    let (map, group) = (operator.map().await?, GroupId(args.shard));
    super::feature::require(&map, Feature::IndexRebuilds)?;
    if map.shards.iter().all(|shard| shard.group != group) {
        return Err(Error::new(ErrorCode::NotFound, format!("{group} is no shard; see plinth shard list")));
    }
    if let Outcome::Refused(refusal) =
        operator.client.mutate(group, JobCommand::RebuildIndex.into(), None, deadline()).await?
    {
        return Err(refused(&refusal));
    }
    let text = format!("{group} rebuilds its index of stripes. plinth shard list shows how far it is.\n");
    Ok(Report::done(ShardReindex { group: group.0 }, text))
}

/// Splits a shard, and waits until the new one serves.
pub(crate) async fn split(operator: &Operator, args: &SplitShard) -> Result<Report<ShardSplit>, Error> {
    let key = args.key.clone().unwrap_or_default();
    let request = match (args.shard, &args.bucket) {
        _ if key.len() > KEY_BYTES_MAX => return Err(Error::new(ErrorCode::Invalid, "--key is longer than any key")),
        (Some(shard), None) => SplitRequest::Middle(GroupId(shard)),
        (None, Some(name)) => {
            SplitRequest::At(ShardStart { bucket: crate::bucket::list::find(operator, name).await?.bucket, key })
        }
        _ => return Err(Error::new(ErrorCode::Invalid, "name either a shard or --bucket")),
    };
    let AdminReply::Split(split) = operator.ask_leader(AdminRequest::SplitShard(request)).await? else {
        return Err(unexpected_answer());
    };
    let (parent, child, end) = (split.parent, split.child, deadline());
    while operator.client.current_map(deadline()).await?.shards.iter().all(|shard| shard.group != child) {
        if Instant::now() >= end {
            let text =
                format!("the split of {parent} is planned, and goes on once it has a leader; see plinth shard list");
            return Err(Error::new(ErrorCode::Unreachable, text));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let mut is_trimmed = !is_trimming(operator, [parent, child]).await?;
    while args.wait && !is_trimmed {
        tokio::time::sleep(LOOK_EVERY).await;
        is_trimmed = !is_trimming(operator, [parent, child]).await?;
    }
    let bucket = bucket_names(operator).await?.remove(&split.at.bucket).unwrap_or_else(|| split.at.bucket.to_string());
    let rest = if is_trimmed { "" } else { "\nEach still removes the rows of the other; see plinth shard list" };
    let text = format!("{parent} is split: {child} has the keys from {} on{rest}", place_text(&bucket, &split.at.key));
    let answer = ShardSplit { group: parent.0, new_group: child.0, bucket, key: split.at.key, trimmed: is_trimmed };
    Ok(Report::done(answer, text))
}

/// Has a shard move to a set.
pub(crate) async fn move_to(operator: &Operator, args: &MoveShard) -> Result<Report<ShardMove>, Error> {
    let (group, set) = (GroupId(args.shard), args.to);
    operator.ask_leader(AdminRequest::MoveShard(PlanMove { group, set, reason: String::new() })).await?;
    let moved = loop {
        let map = operator.client.current_map(deadline()).await?;
        let shard = map.shards.iter().find(|shard| shard.group == group).ok_or_else(unexpected_answer)?;
        if shard.destination() != set {
            let text = format!("{group} was sent to set {} meanwhile", shard.destination());
            return Err(Error::new(ErrorCode::Invalid, text));
        }
        if shard.moving.is_none() || !args.wait {
            break shard.moving.is_none();
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    let text = match moved {
        true => format!("{group} is on set {set}"),
        false => format!("{group} moves to set {set}; see plinth shard list"),
    };
    Ok(Report::done(ShardMove { group: group.0, set, moved }, text))
}

async fn is_trimming(operator: &Operator, halves: [GroupId; 2]) -> Result<bool, Error> {
    for group in halves {
        let reply = operator.client.query(group, Query::ShardStat, deadline()).await?;
        if matches!(reply, Reply::ShardStat(stat) if stat.trimmed.is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}
