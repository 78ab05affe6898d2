//! The part of the oracle of a way out that judges while a run is active: no job makes a PUT fail for lack of room, and no
//! job gets a backup agent dropped, however late that is. It counts bytes itself, and does not ask the cluster how full it is.

use crate::feature::Feature;
use crate::findings::{Exemption, Oracle};
use crate::plan::RETENTION;
use crate::s3::{Answer, Request};
use crate::scene::Scene;
use std::time::Duration;

/// Disks fill unevenly, so a cluster may refuse writes from this share of its room on, in percent.
const FULL_PERCENT: u64 = 85;
/// How long after an incident a disk may still count as down.
const RETURN_TIME: Duration = Duration::from_secs(10);
/// The jobs that write new bytes before the old ones are freed, but for the widening of narrow stripes.
const REWRITERS: [Feature; 4] = [Feature::Reencryption, Feature::Repacks, Feature::Transitions, Feature::Packs];

/// Judges the answer to a write.
pub(crate) fn judge_write(scene: &Scene, request: &Request, answer: &Answer) {
    if answer.status == 507 {
        judge_lack_of_room(scene, &request.target);
    }
}

/// Judges that a PUT has failed because disks are full.
pub(crate) fn judge_lack_of_room(scene: &Scene, target: &str) {
    let (written, room) = (scene.written_bytes.get(), scene.plan.room_bytes());
    if written > room * FULL_PERCENT / 100 || scene.disks_taken.get() > 0 || !scene.is_calm_for(RETURN_TIME) {
        return scene.excuse(Exemption::DisksFull, target);
    }
    let rewrites =
        Vec::from_iter(scene.logs.applied().rewrites_since(0).filter(|it| REWRITERS.contains(&it.by)).cloned());
    let rewritten: u64 = rewrites.iter().map(|rewrite| scene.plan.stored_bytes_max(rewrite.bytes)).sum();
    let jobs = std::collections::BTreeSet::from_iter(rewrites.iter().map(|rewrite| rewrite.by));
    let text = format!(
        "PUT {target} found no room, although all that clients have ever written takes {} % of the room. {jobs:?} have rewritten {} %",
        written * 100 / room,
        rewritten * 100 / room
    );
    scene.find(Oracle::WayOut, text);
}

/// What is known of an agent that the cluster has dropped.
pub(crate) struct Drop<'a> {
    pub(crate) name: &'a str,
    /// The reason that `plinth status` gives.
    pub(crate) reason: &'a str,
    /// When the last of its backups began that have succeeded.
    pub(crate) saved_ms: Option<u64>,
    /// The bytes of deleted data that may wait for it in one shard.
    pub(crate) hold_bytes: u64,
}

/// Judges the drop of a backup agent.
pub(crate) fn judge_drop(scene: &Scene, Drop { name, reason, saved_ms, hold_bytes }: Drop) {
    let Some(since_ms) = saved_ms.map(|ms| ms - RETENTION.as_millis() as u64) else {
        return scene.excuse(Exemption::AgentBehind, name);
    };
    let freed: u64 = scene.freed.borrow().iter().filter(|(at_ms, _)| *at_ms >= since_ms).map(|(_, bytes)| bytes).sum();
    if freed > hold_bytes / 2 {
        return scene.excuse(Exemption::AgentBehind, name);
    }
    let rewrites = Vec::from_iter(scene.logs.applied().rewrites_since(since_ms).cloned());
    let rewritten: u64 = rewrites.iter().map(|rewrite| rewrite.bytes).sum();
    let jobs = std::collections::BTreeSet::from_iter(rewrites.iter().map(|rewrite| rewrite.by));
    let text = format!(
        "the agent {name} was dropped ({reason}), although clients have deleted only {freed} bytes \
         of its limit of {hold_bytes}. {jobs:?} have rewritten {rewritten} bytes"
    );
    scene.find(Oracle::WayOut, text);
}
