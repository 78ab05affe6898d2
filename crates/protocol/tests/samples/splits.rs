//! Samples of ranges and splits, and of quotas and snapshots of a bucket that several shards hold.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::bucket::quotas::*;
use plinth_protocol::bucket::snapshots::{Moment, RecoverKeys, SnapshotRound};
use plinth_protocol::cluster::map::{ShardRecord, ShardStart};
use plinth_protocol::cluster::ranges::*;
use plinth_protocol::events::{QueueName, QueueRow};
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, GroupId, NodeId, RequestId};

const LEVEL: &str = "level 15";
const BUCKET: BucketId = BucketId(0xb0);

pub fn samples(samples: &mut Samples) {
    splits(samples);
    cut_buckets(samples);
}

fn splits(samples: &mut Samples) {
    let (at, parent, child) = (ShardStart { bucket: BUCKET, key: "tables/m".into() }, GroupId(3), GroupId(300));
    let end = Some(ShardStart { bucket: BucketId(0xc0), key: String::new() });
    let range = ShardRange { start: at.clone(), end, parent: Some(GroupId(1)), child: Some(child) };
    let (split, plan) = (Split { parent, child, at: at.clone() }, PlanSplit { at: at.clone(), reason: "large".into() });
    samples.record([range.clone()]);
    samples.record([split.clone()]);
    samples.record([plan.clone()]);
    samples.choice([SplitRequest::Middle(parent), SplitRequest::At(at.clone())]);
    samples.family::<ShardCommand>();
    let steps = [ShardCommand::Plan(plan), ShardCommand::Split(split.clone()), ShardCommand::Publish(split.clone())];
    samples
        .families(steps.into_iter().chain([ShardCommand::LearnRange(range), ShardCommand::Trim]).map(Command::Shard));
    let split = Box::new(split);
    samples.choice([Outcome::Split(split.clone())]);
    samples.choice([AdminRequest::SplitShard(SplitRequest::Middle(parent))]);
    samples.choice([AdminReply::Split(split.clone())]);
    samples.choice([Query::Home(BUCKET)]);
    samples.choice([Reply::Home(BUCKET)]);
    let (voters, parent) = (vec![NodeId(1)], Some(GroupId(1)));
    samples.grown(
        LEVEL,
        ShardRecord { group: GroupId(3), start: at, voters, parent, split: Some(split), set: None, moving: None },
    );
    samples.grown(
        LEVEL,
        TimedReply { time: TIME, reply: Bytes::from_static(b"\x01"), no_room: None, child: Some(child), wall_ms: None },
    );
    let reply = Bytes::from_static(b"\x01");
    samples
        .grown("with wrong clocks", TimedReply { time: TIME, reply, no_room: None, child: None, wall_ms: Some(300) });
    let offsets = vec![(BUCKET, BucketUsage { objects: u64::MAX, bytes: 300 })];
    samples.grown(LEVEL, ShardStat { trimmed: Some(300), offsets, ..super::queries::shard_stat() });
    let queue = QueueRow::new(QueueName { target: "bus".into(), account: "sales".into() });
    samples.grown(LEVEL, QueueRow { waits_for: vec![(GroupId(3), TIME)], ..queue });
}

fn cut_buckets(samples: &mut Samples) {
    let usage = QuotaUsage { bytes: 300, objects: 2 };
    let (wanted, report) = (
        RoomWanted { bucket: BUCKET, growth: usage },
        RoomReport { quota: Quota { bytes: Some(900), objects: None }, held: usage },
    );
    let (back, grant) = (
        ReturnRoom { bucket: BUCKET, round: 9, keeps_half: true },
        GrantRoom { bucket: BUCKET, round: 9, room: usage },
    );
    let round = SnapshotRound { snapshot: BUCKET, round: 9, at: Some(TIME) };
    samples.record([wanted]);
    samples.record([report.clone()]);
    samples.record([back.clone()]);
    samples.record([grant.clone()]);
    samples.record([round.clone()]);
    samples.choice([Outcome::NeedsRoom(wanted), Outcome::Room(Box::new(report))]);
    let snapshot = [BucketCommand::PrepareSnapshot(round.clone()), BucketCommand::TakeSnapshot(round)];
    samples.families(
        [BucketCommand::ReturnRoom(back), BucketCommand::GrantRoom(grant)]
            .into_iter()
            .chain(snapshot)
            .map(Command::Bucket),
    );
    let (moment, from) = (Moment { bucket: BUCKET, at: TIME, reach: None }, Some("m".into()));
    samples.grown(
        LEVEL,
        RecoverKeys {
            moment,
            prefix: String::new(),
            after: None,
            began: Some(TIME),
            is_dry_run: false,
            from,
            erased: Default::default(),
        },
    );
    let (group, request, command) = (GroupId(3), RequestId(9), ShardCommand::Trim.into());
    let (writer, token, issued, seen, actor) = (None, None, None, None, None);
    samples
        .grown(LEVEL, Mutation { group, request, writer, token, command, issued, seen, actor, is_room_sought: true });
}
