//! Samples of level 16: sets of metadata nodes, moves of shards, the removal of placement groups, and parts of a bucket.
//! Also those of level 17: parts of a repack, pieces of a report, and short steps of a trim.

use super::Samples;
use plinth_protocol::bucket::inventory::{InventoryCursor, ReportPiece};
use plinth_protocol::bucket::lifecycle::{LifecycleCursor, PartBound};
use plinth_protocol::cluster::map::{ClusterMap, ShardRecord, ShardStart};
use plinth_protocol::cluster::ranges::ShardCommand;
use plinth_protocol::cluster::sets::*;
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, Epoch, GroupId, NodeId, PgId};

const LEVEL: &str = "level 16";

pub fn samples(samples: &mut Samples) {
    let (group, set) = (GroupId(300), MetaSet { number: 2, nodes: vec![NodeId(4), NodeId(300)] });
    let (moving, end) = (ShardMove { planned: Epoch(9), to: set.clone() }, EndMove { group, planned: Epoch(9) });
    let (member, plan) = (SetMember { node: NodeId(4), set: 2 }, PlanMove { group, set: 2, reason: "room".into() });
    let copy = CopyProgress { group, bytes: 300, total_bytes: 1 << 34 };
    let recovery = Recovery { groups: vec![group], ..super::commands::recovery() };
    samples.record([set.clone()]);
    samples.record([moving.clone()]);
    samples.record([end.clone()]);
    samples.record([member.clone()]);
    samples.record([plan.clone()]);
    samples.record([copy.clone()]);
    samples.choice([AdminRequest::AddToSet(member), AdminRequest::MoveShard(plan.clone())]);
    let steps = [
        ShardCommand::SetNodes(set.clone()),
        ShardCommand::PlanMove(plan),
        ShardCommand::EndMove(end),
        ShardCommand::SealGroups(vec![PgId(1), PgId(300)]),
        ShardCommand::RemoveGroups(vec![PgId(1), PgId(300)]),
        ShardCommand::RecoverSet(recovery.clone()),
    ];
    samples.families(steps.map(Command::Shard));
    let (start, voters) = (ShardStart { bucket: BucketId(0xb0), key: "m".into() }, vec![NodeId(7)]);
    let moving = Some(Box::new(moving));
    samples.grown(LEVEL, ShardRecord { group, start, voters, parent: None, split: None, set: Some(3), moving });
    samples.grown(LEVEL, recovery);
    let bound = PartBound { bucket: "lake".into(), key: "m".into(), objects: 300 };
    samples.record([bound.clone()]);
    samples.grown(LEVEL, LifecycleCursor { after: Some(bound.clone()), upto: Some(bound), ..Default::default() });
    samples.grown(LEVEL, RaftStatus { groups: Vec::new(), copies: vec![copy] });
    samples.grown(LEVEL, ClusterMap { sets: vec![set], removed_moves: Some(300), ..super::registry::map() });
    let piece = ReportPiece { upto: Some("m".into()) };
    samples.record([piece.clone()]);
    samples.grown("level 17", InventoryCursor { piece: Some(piece), ..Default::default() });
    let [from, to] = ["g", "m"].map(|key| Some(ShardStart { bucket: BucketId(0xb0), key: key.into() }));
    let whole = plinth_protocol::meta::RepackCursor::new(Default::default(), plinth_protocol::stripe::Code::new(3, 2));
    samples.grown("level 17", plinth_protocol::meta::RepackCursor { from, to, ..whole });
    samples.families([Command::Shard(ShardCommand::TrimRows(300))]);
}
