//! What one metadata node asks the leader of a group, since it has no replica of the shards of other sets. The leader answers at
//! a read index.

use super::voter::Inner;
use crate::raft::message::RaftCall;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use plinth_protocol::bucket::quotas::QuotaUsage;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::{ShardCommand, ShardRange};
use plinth_protocol::meta::{JobCommand, Query, RebuiltSlots, Reply};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, Failure, FailureKind, GROUP_SYSTEM, GroupId, NodeId, PgId, choice, record};
use plinth_state::repair::rebuilt::Rebuilt;
use plinth_state::{Database, Reader};
use plinth_transport::Peer;
use std::time::Duration;
use tokio::time::Instant;

/// How long an answer may take, and one that reads many rows.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const SEARCH_MAX: Duration = Duration::from_secs(60);

choice! {
    /// A question, with the type of its answer.
    pub enum Question {
        /// For the system group → the shard's `ShardRecord`.
        1 => Record(GroupId),
        /// → [`Members`].
        2 => Members(GroupId),
        /// → about how many bytes the rows have.
        3 => Bytes(GroupId),
        /// → [`Middle`].
        4 => Middle(ShardRange),
        /// → [`Usage`].
        5 => Usage(Buckets),
        /// → [`Settled`].
        6 => Settled(GroupId),
        /// → [`Whole`].
        7 => Whole(GroupId),
        /// → [`Unused`].
        8 => Unused(Groups),
        /// Has the shard seal these groups first → [`Unused`], of those that it has sealed.
        9 => Seal(Groups),
        /// Has the shard record that its index of stripes is wrong → its id.
        10 => DistrustIndex(GroupId),
    }
}

record! {
    /// The voters and learners of a group, by a committed entry that is not later than `applied`.
    pub struct Members {
        1 => nodes: Vec<NodeId>,
        2 => applied: u64,
    }
}

record! {
    /// The place that halves a shard's rows, if there is one.
    pub struct Middle {
        1 => at: Option<ShardStart>,
    }
}

record! {
    /// Buckets whose usage is wanted.
    pub struct Buckets {
        1 => ids: Vec<BucketId>,
    }
}

record! {
    /// A shard's part of the usage of each of these buckets.
    pub struct Usage {
        /// The last shard that was split from it, as in the two records below: a map that lacks it leaves keys out.
        1 => child: Option<GroupId>,
        2 => parts: Vec<QuotaUsage>,
    }
}

record! {
    /// How far a shard is with the moves of slots.
    pub struct Settled {
        1 => child: Option<GroupId>,
        2 => moves: Option<u64>,
        /// Whether it has no copies left to delete.
        3 => is_clean: bool,
    }
}

record! {
    /// The slots that are being rebuilt, and in which no stripe of a shard lacks a fragment.
    pub struct Whole {
        1 => child: Option<GroupId>,
        2 => slots: Vec<RebuiltSlots>,
    }
}

record! {
    /// Closed placement groups.
    pub struct Groups {
        1 => ids: Vec<PgId>,
    }
}

record! {
    /// Those of them that no row of a shard refers to.
    pub struct Unused {
        1 => child: Option<GroupId>,
        2 => ids: Vec<PgId>,
    }
}

impl Question {
    fn time_max(&self) -> Duration {
        if matches!(self, Question::Middle(_) | Question::Whole(_) | Question::Unused(_) | Question::Seal(_)) {
            SEARCH_MAX
        } else {
            ANSWER_MAX
        }
    }
}

impl Settled {
    pub(super) fn of(shard: &Reader<Database>) -> Result<Settled, Failure> {
        // In this order: a shard that has settled leaves no more copies behind.
        let moves = shard.settled_moves()?;
        let is_clean = matches!(shard.query(&Query::ShardStat)?, Reply::ShardStat(it) if it.leftovers != Some(true));
        Ok(Settled { child: shard.child(), moves, is_clean })
    }
}

fn unknown(what: impl std::fmt::Display) -> Failure {
    Failure::new(FailureKind::Unavailable, format!("{what} is not known here yet"))
}

/// Asks all nodes that may lead a group at once, so that one which is away costs no time. Only the leader answers.
pub(super) async fn ask<T: Wire>(inner: &Inner, group: GroupId, question: Question) -> Result<T, Failure> {
    let system = inner.group(GROUP_SYSTEM)?;
    let nodes: Vec<NodeId> = match group {
        GROUP_SYSTEM => system.raft.moment().leader.into_iter().collect(),
        _ => {
            let shards = inner.own_shards();
            shards.iter().filter(|shard| shard.group == group).flat_map(|shard| shard.hosts()).collect()
        }
    };
    if nodes.is_empty() {
        return Err(unknown(format_args!("the leader of {group}")));
    }
    let question = &question;
    let ask_one = |node| async move {
        if node == inner.config.node {
            return answer(inner, group, question.clone()).await;
        }
        let peer = Peer { node, incarnation: None, address: inner.voter_registry.address(node).unwrap_or_default() };
        inner.wires.call(&peer, group, RaftCall::Ask, question.to_bytes(), Vec::new(), question.time_max()).await
    };
    let answers = futures_util::future::select_ok(nodes.into_iter().map(|node| ask_one(node).boxed()));
    // A `NotLeader` of another group would send the caller's own client astray.
    let failed = |failure: Failure| Failure::new(FailureKind::Unavailable, format!("{group}: {}", failure.text));
    Ok(T::decode(&answers.await.map_err(failed)?.0)?)
}

/// Answers as the leader of a group.
pub(super) fn answer(inner: &Inner, group: GroupId, question: Question) -> BoxFuture<'_, Result<Bytes, Failure>> {
    // Boxed: a command may ask a question, and a question may need a command.
    answer_here(inner, group, question).boxed()
}

async fn answer_here(inner: &Inner, group: GroupId, question: Question) -> Result<Bytes, Failure> {
    let is_sealed = matches!(question, Question::Seal(_));
    if let Question::Seal(Groups { ids }) = &question {
        inner.command(group, ShardCommand::SealGroups(ids.clone()).into(), ANSWER_MAX).await?;
    }
    if let Question::DistrustIndex(_) = question {
        inner.command(group, JobCommand::DistrustIndex.into(), ANSWER_MAX).await?;
    }
    let open = inner.readable(group, Instant::now() + ANSWER_MAX).await?;
    let (rows, system) = (open.raft.shard().reader(), inner.group(GROUP_SYSTEM)?.raft.shard().reader());
    let members = open.raft.committed_members();
    let read = move || -> Result<Bytes, Failure> {
        Ok(match question {
            Question::Record(shard) => {
                rows.shards()?.into_iter().find(|it| it.group == shard).ok_or_else(|| unknown(shard))?.to_bytes()
            }
            Question::Members(_) => {
                let (nodes, applied) = members.ok_or_else(|| unknown("the end of a change of members"))?;
                Members { nodes, applied }.to_bytes()
            }
            Question::Bytes(_) => rows.row_bytes(&rows.part()?.range.ok_or_else(|| unknown("the range"))?)?.to_bytes(),
            Question::Middle(range) => Middle { at: rows.middle(&range)? }.to_bytes(),
            Question::Usage(Buckets { ids }) => {
                let parts = plinth_state::bucket::quota_plan::parts_of_usage(&rows, &ids)?;
                Usage { child: rows.child(), parts }.to_bytes()
            }
            Question::Unused(Groups { ids }) | Question::Seal(Groups { ids }) => {
                let ids = rows.unused_groups(&ids, is_sealed)?;
                Unused { child: rows.child(), ids }.to_bytes()
            }
            Question::DistrustIndex(group) => group.to_bytes(),
            Question::Settled(_) => Settled::of(&rows)?.to_bytes(),
            Question::Whole(_) => {
                let Reply::Map(map) = system.query(&Query::Map(None))? else { return Err(unknown("the map")) };
                let mut rebuilt = Rebuilt::of(&map);
                rows.keep_rebuilt(&mut rebuilt)?;
                Whole { child: rows.child(), slots: rebuilt.slots() }.to_bytes()
            }
        })
    };
    inner.wires.env.blocking(move || Ok(read())).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::{assert_golden, line};

    #[test]
    fn questions_and_answers_are_those_of_the_golden_file() {
        let (group, child, ids) = (GroupId(3), Some(GroupId(7)), vec![PgId(1), PgId(300)]);
        let at = ShardStart { bucket: BucketId(0xb0), key: "m".into() };
        let range = ShardRange { start: at.clone(), end: None, parent: Some(GroupId(1)), child };
        let slots = vec![RebuiltSlots { pg: PgId(300), generation: 3, slots: 0b101 }];
        assert_golden(
            "meta_questions.hex",
            &[
                line("ask-record", &Question::Record(group)),
                line("ask-members", &Question::Members(group)),
                line("ask-bytes", &Question::Bytes(group)),
                line("ask-middle", &Question::Middle(range)),
                line("ask-usage", &Question::Usage(Buckets { ids: vec![at.bucket] })),
                line("ask-settled", &Question::Settled(group)),
                line("ask-whole", &Question::Whole(group)),
                line("ask-unused", &Question::Unused(Groups { ids: ids.clone() })),
                line("ask-seal", &Question::Seal(Groups { ids: ids.clone() })),
                line("members", &Members { nodes: vec![NodeId(4), NodeId(5)], applied: 300 }),
                line("middle", &Middle { at: Some(at) }),
                line("usage", &Usage { child, parts: vec![QuotaUsage { bytes: 9_000, objects: 2 }] }),
                line("settled", &Settled { child, moves: Some(300), is_clean: true }),
                line("whole", &Whole { child, slots }),
                line("unused", &Unused { child, ids }),
                line("ask-distrust-index", &Question::DistrustIndex(group)),
            ],
        );
    }
}
