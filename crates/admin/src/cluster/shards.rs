//! `plinth shard list`: the object shards with their ranges, leaders and sizes.

use super::answers::{Shard, ShardList};
use crate::columns::table;
use crate::error::Error;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::report::Report;
use crate::wording::bytes_text;
use plinth_protocol::NodeId;
use plinth_protocol::cluster::map::ShardRecord;
use plinth_protocol::meta::{IndexState, ShardStat};

/// Lists the shards in the order of their ranges. One that does not answer has no figures.
pub(crate) async fn list(operator: &Operator) -> Result<Report<ShardList>, Error> {
    let look = operator.look().await?;
    let stats = operator.stat_of_each_shard(&look).await;
    let items: Vec<Shard> = look.map.shards.iter().zip(stats).map(|(record, stat)| view(&look, record, stat)).collect();
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let cells = |shard: &Shard| {
        let index = match (shard.indexed, shard.indexed_rows) {
            (None, _) => "-".into(),
            (Some(true), _) => "complete".into(),
            (Some(false), Some(rows)) => format!("{rows} rows so far"),
            (Some(false), None) => "not begun".into(),
        };
        vec![
            plinth_protocol::GroupId(shard.group).to_string(),
            shard.first_bucket.clone(),
            or_dash(shard.leader.clone()),
            shard.voters.join(","),
            or_dash(shard.buckets.map(|count| count.to_string())),
            or_dash(shard.objects.map(|count| count.to_string())),
            or_dash(shard.bytes.map(bytes_text)),
            index,
        ]
    };
    let heads = ["SHARD", "FROM BUCKET ID", "LEADER", "VOTERS", "BUCKETS", "OBJECTS", "SIZE", "INDEX"];
    let text = table(&heads, &Vec::from_iter(items.iter().map(cells)));
    Ok(Report::done(ShardList { items, authoritative: look.confirmed }, look.marked(text)))
}

fn view(look: &Look, record: &ShardRecord, stat: Option<ShardStat>) -> Shard {
    let name = |id: &NodeId| look.map.node(*id).map_or(id.to_string(), |node| node.name.clone());
    let sights = look.voters_reports().flat_map(|(_, report)| &report.raft).flat_map(|status| &status.groups);
    let newest = sights.filter(|it| it.group == record.group).max_by_key(|it| (it.term, it.leader));
    let index = stat.as_ref().and_then(|stat| stat.index);
    Shard {
        group: record.group.0,
        first_bucket: record.start.bucket.to_string(),
        leader: newest.and_then(|it| it.leader.as_ref()).filter(|_| stat.is_some()).map(name),
        voters: record.voters.iter().map(name).collect(),
        buckets: stat.as_ref().map(|stat| stat.buckets.iter().filter(|(_, usage)| usage.objects > 0).count() as u64),
        objects: stat.as_ref().map(|stat| stat.objects),
        bytes: stat.as_ref().map(|stat| stat.object_bytes),
        indexed: stat.map(|_| matches!(index, Some(IndexState { is_complete: true, .. }))),
        indexed_rows: index.filter(|index| !index.is_complete).map(|index| index.rows),
    }
}
