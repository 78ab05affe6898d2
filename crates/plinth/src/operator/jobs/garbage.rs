//! `plinth gc status`: shows the garbage collection job, its safe point, and the reasons why it is held back.

use crate::operator::report::Report;
use plinth_node::admin::gc::Garbage;
use plinth_node::admin::wording::{bytes_text, time_text};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{JobState, ShardStat};
use serde_json::{Value, json};

/// Adds what the shards tell to the text and the value of the job.
pub(super) fn report(
    map: &ClusterMap,
    shards: &[ShardStat],
    garbage: &Garbage,
    backups: &[plinth_node::admin::backups::Agent],
    state: JobState,
    mut text: String,
    mut value: Value,
) -> Report {
    let mut reasons: Vec<String> = garbage.silent.iter().map(|group| format!("{group} does not answer")).collect();
    if state == JobState::Paused {
        reasons.push("it is paused: plinth gc resume".into());
    }
    if shards.iter().any(|shard| shard.recovered.is_some() || shard.expiry_held_ms.is_some()) {
        reasons.push("a recovery or a jump of time is not confirmed: plinth clock confirm".into());
    }
    for shard in &garbage.shards {
        for hold in &shard.first_holds {
            let node = map.node(hold.node).map_or_else(|| hold.node.to_string(), |node| node.name.clone());
            let version = time_text(hold.version.millis());
            reasons.push(format!("{node} reads {:?} in bucket {}, as written at {version}", hold.key, hold.bucket));
        }
        let more = shard.holds.saturating_sub(shard.first_holds.len() as u64);
        reasons.extend((more > 0).then(|| format!("{more} more reads")));
    }
    for (disk, count) in garbage.parked() {
        let name = map.disk(disk).map_or_else(|| disk.to_string(), |disk| disk.name.clone());
        reasons.push(format!("{count} deletes wait until {name} answers or is given up"));
    }
    let safe_point = garbage.safe_point().map(|time| time_text(time.millis()));
    let retention = garbage.shards.iter().filter_map(|shard| shard.retention_ms).min().map(|ms| ms / 1000);
    reasons.extend(backups.iter().filter_map(|agent| agent.holds_back(retention? * 1000)));
    let bytes = garbage.total(|shard| shard.pending_bytes);
    text.extend(bytes.map(|bytes| format!("PENDING   {}\n", bytes_text(bytes))));
    text.push_str(&match safe_point.as_ref().zip(retention) {
        Some((time, seconds)) => format!("RETENTION {seconds} s; the safe point is {time}\n"),
        None => "RETENTION not every shard has told its safe point\n".into(),
    });
    text.extend(reasons.iter().map(|reason| format!("HELD BACK {reason}\n")));
    value["safe_point"] = json!(safe_point);
    value["retention_seconds"] = json!(retention);
    value["pending_bytes"] = json!(bytes);
    value["holds"] = json!(garbage.total(|shard| shard.holds));
    value["held_back"] = json!(reasons);
    Report::done("Job", value, text)
}
