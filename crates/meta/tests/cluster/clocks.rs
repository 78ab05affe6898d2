//! Tests of voters with wrong wall clocks: no acknowledged write is lost, and no deleted data comes back.

use crate::harness::*;
use plinth_protocol::meta::*;
use plinth_protocol::*;
use std::sync::Arc;
use std::time::Duration;

const MINUTES_20_MS: i64 = 20 * 60 * 1000;
/// How far a stamp may be from real time in these tests.
const NEAR_MS: u64 = 2 * CLOCK_BOUND_MS;
const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A put of so many bytes, as a gateway sends it: with its issue time, to be sent again unchanged.
async fn issued(cluster: &Cluster, key: &str, bytes: usize) -> MetaRequest {
    let mutation = cluster.mutation(SHARD, put_command(key, bytes));
    let query = Query::Object(ObjectQuery { bucket: BUCKET, key: key.into(), body: false, version: None });
    let ask = GroupQuery { group: SHARD, query, seen: Some(HybridTime(0)) };
    let issued = match cluster.request(MetaRequest::Query(ask)).await {
        Reply::Timed(timed) => Some(timed.time),
        other => panic!("{other:?}"),
    };
    MetaRequest::Mutate(Mutation { issued, ..mutation })
}

fn outcome(reply: Reply) -> Outcome {
    match reply {
        Reply::Outcome(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

async fn near_real_time(cluster: &Cluster, key: &str) {
    cluster.put(key, 10).await;
    let stamped = cluster.row(key).await.modified.millis();
    let off = stamped.abs_diff(wall_ms());
    assert!(off < NEAR_MS, "{key} is stamped {off} ms away from real time");
}

#[test]
fn fast_clock_of_a_voter_forgets_nothing() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        let leader = cluster.await_leader(SHARD).await;
        // One gateway tells when it issued its request, one of an older version does not.
        let old =
            [issued(&cluster, "a", 100).await, MetaRequest::Mutate(cluster.mutation(SHARD, put_command("b", 100)))];
        for request in &old {
            assert!(matches!(outcome(cluster.request(request.clone()).await), Outcome::Object(_)));
        }
        cluster.set_skew(leader, MINUTES_20_MS);
        for key in ["a", "b"] {
            cluster.put(key, 200).await;
        }
        // Enough entries for the table of requests to be swept.
        for number in 0..40 {
            cluster.put(&format!("k{number}"), 10).await;
        }
        assert_eq!(cluster.await_leader(SHARD).await, leader, "the one with the fast clock still leads");
        for (request, key) in old.into_iter().zip(["a", "b"]) {
            match outcome(cluster.request(request).await) {
                Outcome::Object(first) => assert_eq!(first.size_bytes, 100, "its first outcome"),
                other => panic!("{other:?}"),
            }
            assert_eq!(cluster.row(key).await.size_bytes, 200, "{key}: the acknowledged newer write is gone");
        }
        near_real_time(&cluster, "after-the-jump").await;
    });
}

#[test]
fn time_of_a_cluster_that_starts_under_a_fast_leader_is_the_medians() {
    on_virtual_time(async {
        let cluster = Arc::new(Cluster::new(3, quick_limits()));
        cluster.set_skew(NodeId(2), MINUTES_20_MS);
        for node in VOTERS {
            cluster.start(node).await.unwrap();
        }
        cluster.open_bucket().await;
        near_real_time(&cluster, "founded").await;
        cluster.make_lead(NodeId(2), SHARD).await;
        near_real_time(&cluster, "led by the fast one").await;
        // Everybody down and up again, the fast one and one other first: of two the lower counts.
        for node in VOTERS {
            cluster.kill(node);
        }
        cluster.start(NodeId(2)).await.unwrap();
        cluster.start(NodeId(3)).await.unwrap();
        near_real_time(&cluster, "two of three").await;
        cluster.start(NodeId(1)).await.unwrap();
        cluster.make_lead(NodeId(2), SHARD).await;
        near_real_time(&cluster, "led by the fast one again").await;
    });
}

#[test]
fn jump_of_most_clocks_is_told_and_not_followed_also_by_the_next_leader() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        cluster.open_bucket().await;
        near_real_time(&cluster, "before").await;
        let leader = cluster.await_leader(SHARD).await;
        let all_there = until(|| async {
            let status = cluster.status(leader, SHARD).await?;
            let there = status.matched.iter().filter(|(_, matched)| *matched == status.last_log).count();
            (there == 3).then_some(())
        });
        all_there.await.expect("all voters have answered the leader");
        near_real_time(&cluster, "with all voters' clocks").await;
        for node in VOTERS {
            cluster.set_skew(node, 10 * MINUTES_20_MS);
        }
        let told = until(|| async {
            let stats = cluster.node(leader).stats().await;
            let shard = stats.groups.into_iter().find(|group| group.group == SHARD)?;
            (shard.clock_stray_ms > 9 * MINUTES_20_MS).then_some(())
        });
        told.await.expect("the jump is in the leader's counters");
        near_real_time(&cluster, "after the jump").await;
        cluster.kill(leader);
        near_real_time(&cluster, "under the next leader").await;
        cluster.start(leader).await.unwrap();
        near_real_time(&cluster, "with all voters").await;
    });
}

#[test]
fn answers_tell_the_groups_time_and_merge_what_the_sender_has_seen() {
    on_virtual_time(async {
        let cluster = Cluster::started(1).await;
        cluster.open_bucket().await;
        let ask = |seen: u64| {
            let query = Query::Object(ObjectQuery { bucket: BUCKET, key: "none".into(), body: false, version: None });
            MetaRequest::Query(GroupQuery { group: SHARD, query, seen: Some(HybridTime::from_millis(seen)) })
        };
        let time = |reply: Reply| match reply {
            Reply::Timed(timed) => timed.time.millis(),
            other => panic!("{other:?}"),
        };
        let near = time(cluster.request(ask(0)).await);
        assert!(near.abs_diff(wall_ms()) < NEAR_MS);
        // A write in another group may be stamped up to the bound ahead: the next one here comes after it.
        let seen = wall_ms() + CLOCK_BOUND_MS / 2;
        let mutation = cluster.mutation(SHARD, put_command("k", 10));
        let mutation = Mutation { seen: Some(HybridTime::from_millis(seen)), ..mutation };
        assert!(time(cluster.request(MetaRequest::Mutate(mutation)).await) >= seen);
        assert!(cluster.row("k").await.modified.millis() >= seen);
        let mutation = cluster.mutation(SHARD, put_command("k", 20));
        let far = HybridTime::from_millis(wall_ms() + 3_600_000);
        cluster.request(MetaRequest::Mutate(Mutation { seen: Some(far), ..mutation })).await;
        assert!(cluster.row("k").await.modified.millis() < wall_ms() + NEAR_MS, "beyond the bound nothing is merged");
    });
}

#[test]
fn deleted_data_grows_old_by_the_groups_time_alone() {
    on_virtual_time(async {
        let cluster = Cluster::started(1).await;
        cluster.open_bucket().await;
        let stripes = vec![stripe(1)];
        assert!(matches!(cluster.run(SHARD, put_stripes("k", stripes)).await, Outcome::Object(_)));
        let delete = DeleteObject {
            bucket: BUCKET,
            key: "k".into(),
            expectation: None,
            bypass: false,
            version: None,
            replica: None,
        };
        assert_eq!(
            cluster.run(SHARD, Command::Object(ObjectCommand::DeleteObject(delete))).await,
            Outcome::Deleted(true)
        );
        let due = |before: HybridTime, age_ms: Option<u64>| {
            let cluster = cluster.clone();
            async move {
                match cluster
                    .query(SHARD, Query::DueDeletes(DueQuery { before, after: None, limit: 10, age_ms, lane: None }))
                    .await
                {
                    Reply::DueDeletes(page) => page.rows.len(),
                    other => panic!("{other:?}"),
                }
            }
        };
        let far = HybridTime::from_millis(wall_ms() + 24 * 3600 * 1000);
        assert_eq!(due(far, Some(60_000)).await, 0, "a gateway's clock a day ahead");
        assert_eq!(due(far, None).await, 0, "that of a gateway of an older version");
        until(|| async { (due(far, Some(0)).await == 1).then_some(()) }).await.expect("the safe point passes it");
        assert_eq!(due(HybridTime(0), Some(0)).await, 0);
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert_eq!(due(far, Some(10)).await, 1, "its time goes on though nobody writes");
    });
}

/// Returns a group's time as its leader tells it.
async fn time_of(cluster: &Cluster, group: GroupId) -> u64 {
    let ask = GroupQuery { group, query: Query::Map(None), seen: Some(HybridTime(0)) };
    match cluster.request(MetaRequest::Query(ask)).await {
        Reply::Timed(timed) => timed.time.millis(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn join_tokens_end_by_the_groups_time_whatever_the_leaders_clock_says() {
    on_virtual_time(async {
        let cluster = Cluster::started(3).await;
        let leader = cluster.await_leader(GROUP_SYSTEM).await;
        let token = |hash: u8, expires: u64| {
            let (hash, expires) = ([hash; 32], HybridTime::from_millis(expires));
            Command::Cluster(ClusterCommand::CreateJoinToken(JoinTokenRow {
                hash,
                expires,
                roles: vec![Role::Storage],
                used: None,
                names: Vec::new(),
                admitted: Vec::new(),
            }))
        };
        let consume = |hash: u8| {
            Command::Cluster(ClusterCommand::ConsumeJoinToken(ConsumeJoinToken {
                hash: [hash; 32],
                roles: vec![Role::Storage],
            }))
        };
        let now = time_of(&cluster, GROUP_SYSTEM).await;
        cluster.run(GROUP_SYSTEM, token(1, now + 10 * 60 * 1000)).await;
        cluster.set_skew(leader, MINUTES_20_MS);
        assert_eq!(cluster.run(GROUP_SYSTEM, consume(1)).await, Outcome::Done, "ten minutes have not gone by");
        // And a clock that goes back gives a token no longer life.
        cluster.set_skew(leader, -MINUTES_20_MS);
        let end = time_of(&cluster, GROUP_SYSTEM).await + 300;
        cluster.run(GROUP_SYSTEM, token(2, end)).await;
        let ended = until(|| async { (time_of(&cluster, GROUP_SYSTEM).await > end).then_some(()) });
        ended.await.expect("time goes on");
        match cluster.run(GROUP_SYSTEM, consume(2)).await {
            Outcome::Refused(refusal) => assert_eq!(refusal.kind, RefusalKind::InvalidToken),
            other => panic!("it has ended: {other:?}"),
        }
        assert_eq!(cluster.await_leader(GROUP_SYSTEM).await, leader, "the one with the wrong clock still leads");
    });
}

#[test]
fn a_jump_right_after_the_first_commit_of_a_shard_holds_expiry() {
    on_virtual_time(async {
        let (cluster, voter) = (Cluster::started(1).await, NodeId(1));
        cluster.open_bucket().await;
        cluster.stop(voter).await;
        cluster.set_skew(voter, 48 * 3600 * 1000);
        cluster.start(voter).await.unwrap();
        cluster.put("after", 100).await;
        match cluster.query(SHARD, Query::ShardStat).await {
            Reply::ShardStat(stat) => assert!(stat.expiry_held_ms.is_some(), "{stat:?}"),
            other => panic!("{other:?}"),
        }
    });
}
