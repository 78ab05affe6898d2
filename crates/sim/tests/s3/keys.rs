//! Tests of access keys: when they are valid, and the cost of a flood of wrong signatures.

use crate::s3::callers::with_md5;
use crate::s3::client::{Answer, Server, key_row, request};
use plinth_node::clock::wall_clock_ms;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::iam::key_activity::{KEY_SOURCES_MAX, KeyReport, KeyUse, LockoutRules, REPORT_USES_MAX};
use plinth_protocol::iam::*;
use plinth_protocol::meta::{IamCommand, Outcome};
use std::time::Duration;
use tokio::time::Instant;

const DAY_MS: u64 = 24 * 3_600_000;

fn user(disabled: bool) -> Edit {
    let label = Label { name: "ann".into(), id: "U1".into(), path: "/".into(), ..Label::default() };
    Edit::Put(Entity::User(UserRow { label, disabled, ..UserRow::default() }))
}

async fn list_buckets(server: &Server, key: &str) -> Answer {
    let mut list = request("GET", "/");
    list.access_key = key.into();
    server.send(list).await
}

async fn is_accepted(server: &Server, key: &str) -> bool {
    match list_buckets(server, key).await.element("Code").as_deref() {
        None | Some("AccessDenied") => true,
        Some("InvalidAccessKeyId") => false,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn c08_a_key_is_refused_after_46_idle_days_unless_it_was_used_or_activated() {
    let (server, now_ms) = (Server::start().await, wall_clock_ms());
    let aged = |subject: &Subject, days| KeyRow { created_ms: now_ms - days * DAY_MS, ..key_row(subject.clone()) };
    let (ann, root) = (&Subject::User("U1".into()), &Subject::Root);
    let used = aged(ann, 44);
    let accepts = async |key_idle_days, key: KeyRow| {
        let limits = AccountLimits { key_idle_days, ..AccountLimits::default() };
        let account = Edit::Put(Entity::Account(AccountRow { limits, ..AccountRow::new(0) }));
        server.edit("account-1", vec![account, user(false), Edit::Put(Entity::Key(key.clone()))]).await;
        is_accepted(&server, &key.id).await
    };
    assert!(accepts(None, used.clone()).await);
    assert!(!accepts(None, aged(ann, 46)).await);
    assert!(accepts(None, KeyRow { activated_ms: Some(now_ms), ..aged(ann, 46) }).await);
    assert!(accepts(Some(0), aged(ann, 46)).await);
    assert!(accepts(None, aged(root, 46)).await);
    assert!(!accepts(Some(10), aged(root, 11)).await);
    assert!(!accepts(None, KeyRow { inactive: true, ..aged(root, 0) }).await);
    let deadline = Instant::now() + Duration::from_secs(60);
    while !accepts(Some(10), used.clone()).await {
        assert!(Instant::now() < deadline, "its use is recorded");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_key_in_use_ends_with_its_time_its_user_and_its_account() {
    let server = Server::start().await;
    let brief = KeyRow { expires_ms: Some(wall_clock_ms() + 1000), ..key_row(Subject::Root) };
    let label = Label { name: "etl".into(), id: "S1".into(), path: "/".into(), ..Label::default() };
    let program = Entity::ServiceAccount(ServiceAccountRow { label, parent: "U1".into(), policy: None });
    server.edit("account-1", vec![user(false), Edit::Put(program), Edit::Put(Entity::Key(brief.clone()))]).await;
    // Signatures are checked in whole seconds.
    while Some(wall_clock_ms() - 1000) <= brief.expires_ms && is_accepted(&server, &brief.id).await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!is_accepted(&server, &brief.id).await);
    let suspended = Edit::Put(Entity::Account(AccountRow { state: AccountState::Suspended, ..AccountRow::new(0) }));
    for (subject, end) in [
        (Subject::User("U1".into()), user(true)),
        (Subject::ServiceAccount("S1".into()), user(true)),
        (Subject::Root, suspended),
    ] {
        server.edit("account-1", vec![user(false)]).await;
        let key = server.add_key("account-1", subject).await;
        assert!(is_accepted(&server, &key).await);
        server.edit("account-1", vec![end]).await;
        assert!(!is_accepted(&server, &key).await);
    }
}

#[tokio::test]
async fn c07_a_flood_of_failures_leaves_one_bounded_row_and_the_owner_working() {
    let server = Server::start().await;
    let key = server.add_key("account-1", Subject::Root).await;
    let report = async |key: &str, sources: usize| {
        let failed =
            |n| KeyUse { key: key.into(), source: format!("10.0.0.{n}"), service: None, failures: 9, known: false };
        let report = KeyReport { rules: LockoutRules::default(), uses: (0..sources).map(failed).collect() };
        let (command, deadline) = (IamCommand::ReportKeys(report).into(), Instant::now() + Duration::from_secs(60));
        matches!(server.client.mutate(GROUP_SYSTEM, command, None, deadline).await, Ok(Outcome::Done))
    };
    assert!(report(&key, REPORT_USES_MAX).await && report("NOBODY", 1).await);
    assert!(!report(&key, REPORT_USES_MAX + 1).await);
    let directory = server.client.directory_now().await.unwrap();
    let rows = directory.account(&server.own("account-1")).unwrap().activity.iter();
    assert_eq!(rows.map(|entry| entry.row.sources.len()).collect::<Vec<_>>(), [KEY_SOURCES_MAX]);
    list_buckets(&server, &key).await.expect_status(200);
}

#[tokio::test]
async fn a_slow_body_does_not_outlast_its_key() {
    let server = Server::with_bucket().await;
    server.send(request("PUT", "/bucket/k").body("v")).await.expect_status(200);
    let delete = request("POST", "/bucket?delete").body("<Delete><Object><Key>k</Key></Object></Delete>");
    let mut delete = with_md5(delete).unsigned("expect", "100-continue");
    delete.access_key = server.add_key("account-1", Subject::Root).await;
    let ((head, body), mut connection) = (delete.sign_parts(&server), server.connect().await);
    assert_eq!(connection.exchange(&head, false).await.status, 100);
    server.edit("account-1", vec![Edit::Remove((EntityKind::Key, delete.access_key))]).await;
    connection.exchange(&body, false).await.expect_error(403, "InvalidAccessKeyId");
    assert_eq!(server.keys().await, ["k"]);
}
