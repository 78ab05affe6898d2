//! Collects the cluster state from which [`Waits`] explains why jobs are waiting.

use crate::operator::Operator;
use crate::operator::look::Look;
use plinth_diagnostics::gc::garbage::Garbage;
use plinth_diagnostics::jobs::waits::Waits;
use plinth_diagnostics::wording::time_text;
use plinth_keys::queries;
use plinth_protocol::JobId;
use plinth_protocol::keys::destruction::ShredState;
use plinth_protocol::meta::{JobKind, JobRow, RETENTION_MS, ShardStat};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How long a further question may take. Without its answer a wait is told less exactly, or not at all.
const QUESTION_TIME_MAX: Duration = Duration::from_millis(1_700);

/// Returns what the jobs of a look wait for; it has the backup agents and the queues of events too.
/// Those that don't wait are left out.
pub(crate) async fn of_jobs(operator: &Operator, look: &Look, shards: &[ShardStat]) -> BTreeMap<JobId, Vec<String>> {
    // The shards are asked again only if the retention period matters, and if they answer.
    let is_whole = shards.len() >= look.map.shards.len();
    let garbage = match is_whole && (!look.backups.is_empty() || look.map.has_copies_to_delete()) {
        true => timeout(QUESTION_TIME_MAX, Garbage::ask(&operator.client)).await.unwrap_or_default(),
        false => Garbage::default(),
    };
    let retention_ms = garbage.shards.iter().filter_map(|shard| shard.retention_ms).min().unwrap_or(RETENTION_MS);
    let waits = Waits { collected: look.collected(Some(shards)), retention_ms, now_ms: operator.cluster_ms() };
    let mut found = BTreeMap::new();
    for job in look.jobs.iter().filter(|job| !job.state.is_finished()) {
        let mut reasons = waits.of(job);
        reasons.extend(timeout(QUESTION_TIME_MAX, of_shred(operator, job)).await.ok().flatten());
        if !reasons.is_empty() {
            found.insert(job.id, reasons);
        }
    }
    found
}

async fn of_shred(operator: &Operator, job: &JobRow) -> Option<String> {
    if job.kind != JobKind::Shred {
        return None;
    }
    let shred = queries::shred(&operator.client, job.id).await.ok()?;
    let state = queries::destructions(&operator.client).await.ok()?;
    let due = state.clock.date_of(shred.due_ms).map_or_else(String::new, |ms| format!(", {}", time_text(ms)));
    match shred.state {
        ShredState::Waiting => Some(shred.obstacle(&state).unwrap_or(format!("the end of its waiting period{due}"))),
        ShredState::Evicting => Some(format!("the end of the last lease of its keys{due}")),
        _ => None,
    }
}
