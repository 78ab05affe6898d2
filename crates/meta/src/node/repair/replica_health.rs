//! Detects replicas that are damaged or out of space, stops them from answering, and reports their condition to callers
//! and operators. `recovery` brings them back.

use crate::mutex::lock;
use crate::node::voter::{Condition, Fenced, Inner, OpenGroup, Transit};
use plinth_protocol::cluster::calendar::{AHEAD_MS_MIN, GAP_MS_MIN, hours_text};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::sets::CopyProgress;
use plinth_protocol::meta::{NodeReason, RaftGroupStatus, RaftStatus};
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// For how long a database must refuse a write before that is a warning.
const STALL_WARN: Duration = Duration::from_secs(5);

impl Inner {
    /// Returns a node's view of its groups: open ones, and those that are being brought back.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        let conditions = lock(&self.conditions).clone();
        let shortage = self.wires.room.shortage();
        let mut groups = Vec::new();
        for open in self.open_groups() {
            let (group, status) = (open.raft.group, open.raft.status());
            let differs = open.index_differs.load(Ordering::Relaxed) && status.stopped.is_none();
            let condition = conditions.get(&group).map(|condition| condition.text.clone());
            let is_shortage = Some(condition.is_none() && shortage.is_some());
            let condition = condition.or_else(|| shortage.as_deref().map(plinth_protocol::meta::shortage_text));
            let of_index = || format!("the index of stripes of {group} differs from its rows: repair may miss stripes");
            groups.push(RaftGroupStatus {
                condition: condition.or_else(|| differs.then(of_index)),
                is_shortage,
                ..status
            });
        }
        for (group, condition) in conditions.iter().filter(|(_, condition)| condition.is_closed) {
            if groups.iter().all(|status| status.group != *group) {
                groups.push(closed_status(*group, condition));
            }
        }
        let copy = |(group, transit): (&GroupId, &Transit)| {
            let Transit::Arriving(progress) = transit else { return None };
            let [bytes, total_bytes] = [&progress.bytes, &progress.total_bytes].map(|it| it.load(Ordering::Relaxed));
            Some(CopyProgress { group: *group, bytes, total_bytes })
        };
        RaftStatus { groups, copies: lock(&self.transit).iter().filter_map(copy).collect() }
    }

    /// Warns of the worst stalled database, of the led shard whose time is furthest from the system group's, of a stalled drive,
    /// of a wrong time and of a fork of the log.
    pub(crate) fn warnings(&self) -> Vec<NodeReason> {
        let open = self.open_groups();
        let stalled = open.iter().map(|it| (it.raft.shard().reader().store().stalled_for(), it.raft.group)).max();
        let stalled = stalled.filter(|(time, _)| *time >= STALL_WARN).map(|(time, group)| NodeReason {
            code: "M117".into(),
            text: format!(
                "the database of {group} has taken no write for {} s: its flushes lag behind",
                time.as_secs()
            ),
            next: "plinth explain M117".into(),
        });
        let led = open.iter().filter(|it| it.raft.is_leader()).map(|it| it.raft.group);
        let apart = led.filter_map(|group| Some((self.wires.clock.apart_ms(group)?, group))).max().map(
            |(ms, group)| NodeReason {
                code: "M116".into(),
                text: format!(
                    "the time of {group} is {ms} ms from the system group's: a restore to a time may mix two moments"
                ),
                next: "plinth explain M116".into(),
            },
        );
        stalled
            .into_iter()
            .chain(apart)
            .chain(self.drive_warning())
            .chain(self.time_warning())
            .chain(self.fork_warning())
            .collect()
    }

    fn fork_warning(&self) -> Option<NodeReason> {
        let leader = self.voter_registry.forked_by()?;
        let text = format!(
            "it and the leader {leader} have each committed what the other lacks. It takes no part, so as to keep its log"
        );
        Some(NodeReason { code: "M121".into(), text, next: "plinth explain M121".into() })
    }

    fn drive_warning(&self) -> Option<NodeReason> {
        let seconds = self.wires.stalls.own()?.as_secs();
        let text = format!(
            "the drive of its Raft log has finished no write in time for {seconds} s, so it does not count as a voter"
        );
        Some(NodeReason { code: "M119".into(), text, next: "plinth explain M119".into() })
    }

    /// Warns if this voter leads the system group, whose time is far from the voters' clocks.
    fn time_warning(&self) -> Option<NodeReason> {
        let stray_ms = self.group(GROUP_SYSTEM).ok()?.proposer.stray_ms();
        let amount = hours_text(Some(stray_ms.unsigned_abs()).filter(|ms| *ms >= AHEAD_MS_MIN)?);
        let (side, effect) = match stray_ms < 0 {
            true => (
                "ahead of",
                "New objects are dated ahead. From 5 minutes on replication waits, and from 15 backups fail",
            ),
            false => ("behind", "New objects are dated back"),
        };
        let text = format!("the cluster's time is {amount} {side} the clocks of the metadata nodes. {effect}");
        let can_correct = stray_ms < -(GAP_MS_MIN as i64) && self.level() >= Feature::CorrectedTime.level();
        let next = if can_correct { "plinth clock correct" } else { "plinth explain M120" };
        Some(NodeReason { code: "M120".into(), text, next: next.into() })
    }

    /// Returns how many replicas answer nothing for now and are being brought back.
    pub(crate) fn recovering(&self) -> usize {
        lock(&self.conditions).values().filter(|condition| condition.is_fenced).count()
    }

    /// Fails where a replica is closed until it can come back.
    pub(crate) fn check_closed(&self, group: GroupId) -> Result<(), Failure> {
        match lock(&self.conditions).get(&group).filter(|condition| condition.is_closed) {
            Some(condition) => Err(Failure::new(FailureKind::Unavailable, condition.text.clone())),
            None => Ok(()),
        }
    }

    pub(crate) fn set_condition(&self, group: GroupId, condition: Condition) {
        lock(&self.conditions).insert(group, condition);
    }

    /// Has a replica brought back.
    fn request_recovery(&self, replica: Fenced) {
        // Where nobody listens any more, the node is ending.
        let _ = self.fenced.send(replica);
    }
}

fn closed_status(group: GroupId, condition: &Condition) -> RaftGroupStatus {
    RaftGroupStatus {
        group,
        leader: None,
        term: 0,
        last_log: 0,
        applied: 0,
        voters: Vec::new(),
        learners: Vec::new(),
        matched: Vec::new(),
        stopped: Some(condition.text.clone()),
        condition: Some(condition.text.clone()),
        is_shortage: Some(false),
    }
}

/// Looks at an answer to a read: where the database turned out to be damaged, the replica is fenced, and the failure
/// sends the caller to another one.
pub(crate) fn judge_read<T>(inner: &Inner, open: &OpenGroup, answer: Result<T, Failure>) -> Result<T, Failure> {
    match (answer, open.raft.shard().damage()) {
        (Err(_), Some(why)) => Err(fence(inner, open, why)),
        (answer, _) => answer,
    }
}

/// Fences a replica whose database is damaged, and starts to rebuild it. Where no peer has the rows, nothing would be won
/// by silence: what can be read is answered.
pub(crate) fn fence(inner: &Inner, open: &OpenGroup, why: String) -> Failure {
    let group = open.raft.group;
    if open.raft.status().voters.iter().all(|voter| *voter == inner.config.node) {
        let text = format!("its database is damaged and no other replica has its rows: {why}");
        if lock(&inner.conditions).contains_key(&group) {
            return Failure::new(FailureKind::Corrupt, text);
        }
        lock(&inner.scrubbed).note_damaged(group);
        tracing::error!(%group, why, "database is damaged; there is no peer to rebuild it from");
        inner.set_condition(group, Condition { text: text.clone(), is_fenced: false, is_closed: false });
        return Failure::new(FailureKind::Corrupt, text);
    }
    if !open.is_fenced.swap(true, Ordering::AcqRel) {
        lock(&inner.scrubbed).note_damaged(group);
        tracing::error!(%group, why, "database is damaged: the replica is fenced and rebuilt from a peer");
        let text = format!("its database is damaged and is being rebuilt from a peer: {why}");
        inner.set_condition(group, Condition { text, is_fenced: true, is_closed: false });
        inner.request_recovery(Fenced::Damaged(group));
    }
    fenced()
}

/// What a fenced replica answers: another one has the rows.
pub(crate) fn fenced() -> Failure {
    Failure::new(FailureKind::Unavailable, "this replica is being rebuilt; another one answers")
}

/// Decides how a replica that has stopped comes back.
pub(crate) fn handle_stop(inner: &Inner, group: GroupId, reason: &str) {
    let Ok(open) = inner.group(group) else { return };
    if open.raft.shard().lacks_space() {
        if !open.is_fenced.swap(true, Ordering::AcqRel) {
            tracing::error!(%group, reason, "database has no space: the replica is opened again once there is room");
            let text = format!("its database found no space; it resumes automatically: {reason}");
            inner.set_condition(group, Condition { text, is_fenced: true, is_closed: true });
            inner.request_recovery(Fenced::NoSpace(group));
        }
    } else if let Some(why) = open.raft.shard().damage() {
        fence(inner, &open, why);
    } else {
        tracing::error!(%group, reason, "replica stopped; it takes part again once the node is started again");
    }
}
