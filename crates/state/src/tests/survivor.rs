//! Tests of the recovery from one voter: the resulting map, the skipped ids, and the suspension of deletes.

use super::system::{founding, map};
use super::*;
use plinth_protocol::cluster::map::{NodeRecord, State};

fn recovery() -> Recovery {
    Recovery { node: NodeId(1), lost: vec![NodeId(2)], at_ms: START_MS, groups: Vec::new() }
}

fn recover() -> Command {
    Command::Cluster(ClusterCommand::Recover(recovery()))
}

/// Three voters, the last of which stores data, too.
fn system_of_three() -> Replica<MemoryStore> {
    let mut founding = founding();
    let voters: Vec<NodeId> = (1..=3).map(NodeId).collect();
    founding.map.nodes.iter_mut().for_each(|node| node.roles = vec![Role::Meta]);
    founding.map.nodes[2].roles.push(Role::Storage);
    (founding.map.shards[0].voters, founding.map.voters) = (voters.clone(), voters);
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    assert_eq!(system.run(Command::Cluster(ClusterCommand::Found(Box::new(founding)))), Outcome::Done);
    system
}

fn writer(system: &mut Replica<MemoryStore>) -> u64 {
    match system.run(Command::Cluster(ClusterCommand::RegisterWriter(NodeId(1)))) {
        Outcome::Writer(writer) => writer.0,
        other => panic!("{other:?}"),
    }
}

fn attempt(system: &mut Replica<MemoryStore>, name: &str) -> u64 {
    let bucket = BucketId(name.len() as u64);
    let create = CreateBucket {
        bucket,
        name: name.into(),
        owner: "me".into(),
        location: None,
        numbered: true,
        access: None,
        changes: Vec::new(),
    };
    match system.run(Command::Bucket(BucketCommand::CreateBucket(create))) {
        Outcome::Bucket(row) => row.attempt.expect("it was asked for"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_map_goes_on_with_one_voter_and_gives_the_others_up() {
    let mut system = system_of_three();
    assert_eq!(system.run(recover()), Outcome::Done);
    let map = map(&system);
    assert_eq!((map.voters, map.shards[0].voters.clone()), (vec![NodeId(1)], vec![NodeId(1)]));
    let states: Vec<State> = map.nodes.iter().map(|node| node.state).collect();
    assert_eq!(states, [State::Up, State::Retired, State::Up]);
    assert_eq!(map.denied_nodes, [NodeId(3)], "its disks may be sound: that can be taken back");
    let Reply::Voters(known) = system.query(Query::Voters) else { panic!() };
    assert_eq!(known.voters.iter().map(|voter| (voter.node.0, voter.log)).collect::<Vec<_>>(), [(2, 0), (3, 0)]);
    let returns = VoterRecord { node: NodeId(2), log: 7, boot: 9, floor: 1_000, session: None };
    assert_refused(system.run(Command::Cluster(ClusterCommand::RecordVoter(returns))), RefusalKind::VoterRefused);
}

#[test]
fn what_the_lost_voters_may_have_counted_is_never_given_out_again() {
    let mut system = system_of_three();
    let before = (writer(&mut system), attempt(&mut system, "a"), map(&system).epoch.0);
    system.run(recover());
    // As if the lost ones had gone on for a while.
    let after = (writer(&mut system), attempt(&mut system, "bb"), map(&system).epoch.0);
    assert!(after.0 > before.0 + 1_000_000 && after.1 > before.1 + 1_000_000 && after.2 > before.2 + 1_000_000);
    let node = NodeRecord { node: NodeId(0), name: "new".into(), ..map(&system).nodes[0].clone() };
    let register = RegisterNode { node, public_key: None };
    let Outcome::Node(new) = system.run(Command::Cluster(ClusterCommand::RegisterNode(register))) else { panic!() };
    assert!(new.node.0 > 1_000, "{new:?}");
    let plan = crate::cluster::placement::plan(&map(&system), Code::new(1, 0));
    assert!(plan.is_ok_and(|plan| plan.add[0].pg.0 > 1_000), "stripes may name groups that are not known here");
}

#[test]
fn a_group_that_was_never_founded_is_not_recovered() {
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    assert_refused(system.run(recover()), RefusalKind::Invalid);
}

#[test]
fn after_a_recovery_nothing_is_destroyed_until_it_is_confirmed() {
    let mut shard = shard();
    shard.run(Command::Object(ObjectCommand::PutObject(put_stripes("k", vec![stripe(1, 5)]))));
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("k"))));
    assert_eq!(shard.due_rows().len(), 1);
    assert_eq!(shard.run(recover()), Outcome::Done);
    shard.run(Command::Object(ObjectCommand::PutObject(put_stripes("l", vec![stripe(2, 5)]))));
    shard.run(Command::Object(ObjectCommand::DeleteObject(delete("l"))));
    assert_eq!((shard.due_rows(), shard.stat().recovered), (vec![], Some(recovery())));
    shard.assert_counters();
    assert_eq!(shard.run(Command::Cluster(ClusterCommand::ConfirmTime)), Outcome::Done);
    assert_eq!((shard.due_rows().len(), shard.stat().recovered), (2, None));
}

#[test]
fn a_lost_voter_stays_denied_when_the_time_of_an_earlier_denial_is_over() {
    let (mut system, node) = (system_of_three(), NodeId(3));
    let restrict = Restrict { node, cordon: None, lasts_ms: 1_000 };
    assert_eq!(system.run(ClusterCommand::Restrict(restrict).into()), Outcome::Done);
    assert_eq!(system.run(recover()), Outcome::Done);
    system.now_ms += 2_000;
    system.run(ClusterCommand::EndRestrictions(node).into());
    assert_eq!(map(&system).denied_nodes, [node]);
}
