//! Tests of voters of two versions: commands that the older one could not read stay out of the logs.

use crate::harness::*;
use plinth_protocol::cluster::map::FEATURE_LEVEL;
use plinth_protocol::meta::*;
use plinth_protocol::*;
use std::sync::Arc;
use std::time::Duration;

fn announce() -> Command {
    Command::Cluster(ClusterCommand::AnnounceAddress(NodeAddress { node: NodeId(1), address: "10.0.0.9:7000".into() }))
}

/// Asks a group's leader once.
async fn decide(cluster: &Cluster, mutation: Mutation) -> Option<Result<Reply, Failure>> {
    let leader = cluster.leader(mutation.group).await?;
    let answer = cluster.ask(leader, MetaRequest::Mutate(mutation), Duration::from_secs(2)).await;
    let moved = |failure: &Failure| matches!(failure.kind, FailureKind::NotLeader | FailureKind::Unavailable);
    (!answer.as_ref().is_err_and(moved)).then_some(answer)
}

async fn finalize(cluster: &Cluster) {
    let raised = until(|| async { cluster.admin(AdminRequest::FinalizeUpgrade).await.ok() });
    raised.await.expect("the level can rise once every voter has told that it knows it");
    assert_eq!(cluster.map().await.feature_level, FEATURE_LEVEL);
}

/// Has the shard do what only later versions know.
async fn take_apart(cluster: &Cluster) -> Option<Result<Reply, Failure>> {
    decide(cluster, cluster.mutation(SHARD, Command::Job(JobCommand::TakeApart))).await
}

#[test]
fn what_an_older_voter_can_not_read_waits_for_its_upgrade() {
    on_virtual_time(async {
        let cluster = Arc::new(Cluster::of_level_one(3));
        cluster.mute.lock().unwrap().insert(NodeId(3));
        for node in 1..=2 {
            cluster.start(NodeId(node)).await.unwrap();
        }
        // The third only pretends to be older. As the leader, it would know its real level.
        cluster.await_leader(GROUP_SYSTEM).await;
        cluster.start(NodeId(3)).await.unwrap();
        cluster.open_bucket().await;
        // The leaders run maintenance several times: the voters are recorded, nodes pinged.
        cluster.await_records(3).await;
        for command in [
            announce(),
            Command::Cluster(ClusterCommand::RevokeCertificate(7)),
            Command::Bucket(BucketCommand::BeginDeleteAttempt(BUCKET)),
        ] {
            let refused = until(|| decide(&cluster, cluster.mutation(GROUP_SYSTEM, command.clone()))).await.unwrap();
            assert_eq!(refused.unwrap_err().kind, FailureKind::Conflict, "{command:?}");
        }
        assert_eq!(until(|| take_apart(&cluster)).await.unwrap().unwrap_err().kind, FailureKind::Conflict);
        assert_eq!(cluster.map().await.feature_level, 1);
        // A time of issue is left out, not refused: what it protects from is as it was.
        let put = cluster.mutation(SHARD, put_command("k", 10));
        let late = Mutation { issued: Some(HybridTime::from_millis(wall_ms() + 3_600_000)), ..put };
        let answer = until(|| decide(&cluster, late.clone())).await.unwrap().unwrap();
        assert!(matches!(answer, Reply::Outcome(Outcome::Object(_))), "{answer:?}");

        assert_eq!(cluster.admin(AdminRequest::FinalizeUpgrade).await.unwrap_err().kind, FailureKind::Conflict);

        // The last one is upgraded.
        cluster.mute.lock().unwrap().clear();
        finalize(&cluster).await;
        let announced = until(|| decide(&cluster, cluster.mutation(GROUP_SYSTEM, announce()))).await.unwrap();
        assert!(matches!(announced, Ok(Reply::Outcome(Outcome::Node(_)))), "{announced:?}");
        let ruled = until(|| async { take_apart(&cluster).await.filter(Result::is_ok) });
        assert_eq!(ruled.await.expect("shards follow").unwrap(), Reply::Outcome(Outcome::Done));
    });
}

#[test]
fn a_voter_that_is_away_keeps_the_level_where_it_is() {
    on_virtual_time(async {
        let cluster = Arc::new(Cluster::of_level_one(3));
        for node in 1..=2 {
            cluster.start(NodeId(node)).await.unwrap();
        }
        cluster.await_records(2).await;
        let refused = until(|| decide(&cluster, cluster.mutation(GROUP_SYSTEM, announce()))).await.unwrap();
        assert_eq!(refused.unwrap_err().kind, FailureKind::Conflict);
        assert_eq!(cluster.map().await.feature_level, 1);
        assert_eq!(cluster.admin(AdminRequest::FinalizeUpgrade).await.unwrap_err().kind, FailureKind::Conflict);
        cluster.start(NodeId(3)).await.unwrap();
        cluster.await_records(3).await;
        assert_eq!(cluster.map().await.feature_level, 1, "only an operator closes the way back");
        finalize(&cluster).await;
        // From then on whoever leads goes by the row, whoever is away.
        let leader = cluster.await_leader(GROUP_SYSTEM).await;
        cluster.kill(leader);
        let announced = until(|| async {
            decide(&cluster, cluster.mutation(GROUP_SYSTEM, announce())).await.filter(Result::is_ok)
        });
        announced.await.expect("two of three decide").unwrap();
    });
}

#[test]
fn a_voter_that_has_told_the_level_and_is_away_now_holds_up_the_last_one() {
    on_virtual_time(async {
        let cluster = Arc::new(Cluster::of_level_one(3));
        for node in 1..=3 {
            cluster.start(NodeId(node)).await.unwrap();
        }
        cluster.await_records(3).await;
        let leader = cluster.await_leader(GROUP_SYSTEM).await;
        cluster.kill(NodeId(leader.0 % 3 + 1));
        assert_eq!(cluster.admin(AdminRequest::FinalizeUpgrade).await.unwrap_err().kind, FailureKind::Conflict);
        assert!(cluster.map().await.feature_level < FEATURE_LEVEL);
    });
}
