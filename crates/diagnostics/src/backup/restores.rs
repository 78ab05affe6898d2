//! Finds the unfinished restores into this cluster, to warn of them. The cluster cannot tell whether such a restore is
//! still running or was interrupted.

use crate::wording::time_text;
use plinth_client::Client;
use plinth_keys::queries::unexpected;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Control, Query, Reply, RestoreRow};
use plinth_protocol::{Failure, GROUP_SYSTEM, HybridTime};
use tokio::time::Instant;

/// Most controls that a warning names.
const CONTROLS_NAMED_MAX: usize = 10;

/// Asks the system group for them.
pub async fn unfinished(client: &Client, deadline: Instant) -> Result<Vec<RestoreRow>, Failure> {
    Ok(open(client, deadline).await?.into_iter().filter(|row| row.ended.is_none()).collect())
}

/// The same, with the finished ones that have left controls out.
pub async fn open(client: &Client, deadline: Instant) -> Result<Vec<RestoreRow>, Failure> {
    if !client.map().has(Feature::Backups) {
        return Ok(Vec::new());
    }
    match client.query(GROUP_SYSTEM, Query::Restores, deadline).await? {
        Reply::Restores(rows) => {
            Ok(rows.into_iter().filter(|row| row.ended.is_none() || !row.unsettled.is_empty()).collect())
        }
        _ => Err(unexpected("Restores")),
    }
}

/// Returns the id by which operators name a restore.
pub fn id_text(restore: &RestoreRow) -> String {
    format!("{:016x}", restore.id as u64)
}

/// Returns a time as `--at` takes it.
pub fn exact_text(time: HybridTime) -> String {
    time_text(time.millis()).replace('Z', &format!(".{:03}Z", time.millis() % 1000))
}

/// Returns the code, the text and the remedy of its warning.
pub fn warning(restore: &RestoreRow) -> (&'static str, String, String) {
    // The holder of a grant has chosen these words.
    let [subject, source] = [&restore.subject, &restore.source_name].map(|text| text.escape_debug());
    if restore.ended.is_some() {
        let (missing, controls): (Vec<_>, Vec<_>) =
            restore.unsettled.iter().partition(|control| matches!(control, Control::MissingKeys(_)));
        if let Some(keys) = missing.first() {
            let more = if controls.is_empty() { "" } else { ". Some controls are not in force either" };
            let text =
                format!("the restore of {subject} from {source} has ended without some ranges, and lacks {keys}{more}");
            let next = format!(
                "restore those keys from a copy of the lost repository, or to go without them: plinth backup settle {} --reason TEXT",
                id_text(restore)
            );
            return ("B806", text, next);
        }
        let named =
            Vec::from_iter(restore.unsettled.iter().take(CONTROLS_NAMED_MAX).map(ToString::to_string)).join("; ");
        let text =
            format!("{} controls of {source} are not in force since its restore: {named}", restore.unsettled.len());
        let next = format!(
            "put them in force, or to go without them: plinth backup settle {} --reason TEXT",
            id_text(restore)
        );
        return ("B806", text, next);
    }
    let [at, began] = [restore.at, restore.began].map(|time| time_text(time.millis()));
    if restore.is_announcement {
        let text =
            format!("a restore over {subject} has been checking its backup since {began}, and has written nothing yet");
        let next = format!(
            "if it is no longer running, repeat its plinth backup restore, which spares what has changed since then; to abandon it: \
             plinth backup abandon {}",
            id_text(restore)
        );
        return ("B805", text, next);
    }
    if let Some(joint) = &restore.joint {
        let state = joint.missing_text().map_or_else(
            || "all ranges are restored, but rules and controls are not".to_owned(),
            |missing| format!("it lacks {missing}"),
        );
        let text = format!(
            "the joint restore of {subject}, as {source} had it at {at}, has begun on {began} and is unfinished: {state}"
        );
        let agents = match joint.last_erasure.filter(|_| joint.missing().is_empty()) {
            Some(last) => format!("the agent with the shards {}", last.known_by),
            None => "each agent that has not finished".to_owned(),
        };
        let next = format!(
            "unless it is running, run the same plinth backup restore with --at {} on {agents}. If a repository is lost, \
             add --accept-missing on an agent that has finished; to abandon it: plinth backup abandon {}",
            exact_text(restore.at),
            id_text(restore)
        );
        return ("B805", text, next);
    }
    let text = format!(
        "the restore of {subject}, as {source} had it at {at}, has begun on {began} and is unfinished: objects may be missing"
    );
    let next = format!(
        "if it is no longer running, repeat its plinth backup restore; to abandon it: plinth backup abandon {}",
        id_text(restore)
    );
    ("B805", text, next)
}
