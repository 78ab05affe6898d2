//! Tests of the cost of an authorisation decision. `--nocapture` shows the figures.

use crate::policies::mutate::Numbers;
use crate::policies::world::*;
use plinth_iam::policy::POLICY_BYTES_MAX;
use plinth_iam::{Action, Principal};
use plinth_protocol::iam::{Permissions, Subject};
use serde_json::{Value, json};
use std::hint::black_box;
use std::time::{Duration, Instant};

const STATEMENTS: usize = 109;

/// Every statement has the action that is asked for. One for another bucket keeps the policy from being skipped as a whole.
fn large_policy(team: usize, first_bucket: &str) -> Value {
    let statement = |table| {
        let bucket = if table == 0 { first_bucket } else { "lake" };
        json!({"Effect": if table % 8 == 0 { "Deny" } else { "Allow" }, "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": format!("arn:aws:s3:::{bucket}/warehouse/team-{team:04}/table-{table:03}/*.parquet"),
            "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}})
    };
    (0..STATEMENTS).map(statement).collect()
}

#[test]
fn ten_thousand_users_with_a_thousand_large_policies_are_decided_in_100_microseconds() {
    assert!(is_decided_within(Duration::from_micros(100), "lake"));
}

/// About 60 microseconds, with room for a slower machine.
#[test]
fn a_decision_that_reads_a_thousand_statements_stays_short() {
    assert!(is_decided_within(Duration::from_micros(400), "pond"));
}

fn is_decided_within(p99: Duration, first_bucket: &str) -> bool {
    let (mut world, mut numbers) = (World::new(), Numbers(plinth_tests::seed::seed()));
    let bytes = document(&large_policy(0, first_bucket)).len();
    assert!((20_000..=POLICY_BYTES_MAX).contains(&bytes), "{bytes}");
    world.context = context(&[("aws:SourceIp", "10.1.2.3")]);
    let arns: Vec<_> =
        (0..1000).map(|team| world.managed("own", &format!("Team{team}"), &large_policy(team, first_bucket))).collect();
    let requests = Vec::from_iter((0..10_000).map(|user| {
        let teams: [usize; 10] = std::array::from_fn(|_| numbers.below(arns.len()));
        let permissions =
            Permissions { attached: teams.map(|team| arns[team].clone()).into(), ..Permissions::default() };
        let table = numbers.below(STATEMENTS);
        let key = format!("warehouse/team-{:04}/table-{table:03}/part-0.parquet", teams[user % 10]);
        (world.user("own", &format!("user{user}"), permissions), key, table % 8 != 0)
    }));
    // Each request counts with its best round, which leaves out other processes. Between its rounds come all other
    // requests, so it does not find its policies in the nearer caches.
    let mut best = vec![Duration::MAX; requests.len()];
    (1..=20).any(|round| {
        for ((user, key, allowed), best) in requests.iter().zip(&mut best) {
            let start = Instant::now();
            assert_eq!(world.ask(user, Action::GetObject, world.object(key)).is_ok(), *allowed);
            *best = start.elapsed().min(*best);
        }
        let mut sorted = best.clone();
        sorted.sort();
        println!("ten policies a user, round {round}: p50 {:?}, p99 {:?}", sorted[5000], sorted[9900]);
        sorted[9900] <= p99
    })
}

#[test]
fn the_usual_callers_cost_little() {
    let mut world = World::new();
    let statement = json!({"Effect": "Allow", "Action": "s3:*Object", "Resource": "arn:aws:s3:::lake/*"});
    let attached = vec![world.managed("own", "Lake", &statement)];
    let user = world.user("own", "ann", Permissions { attached, ..Permissions::default() });
    for (name, caller) in [("root", Principal::of("own", Subject::Root)), ("user with one policy", user)] {
        let rounds = (0..1000).map(|_| {
            let start = Instant::now();
            assert!((0..100).all(|_| world.get(black_box(&caller)).is_ok()));
            start.elapsed() / 100
        });
        let best = rounds.min().unwrap();
        println!("{name}: {best:?}");
        assert!(best < Duration::from_micros(5));
    }
}
