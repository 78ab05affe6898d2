//! Tests of a restore from backup that follows an earlier restore, which either finished or was killed.

use super::*;
use plinth_protocol::meta::{Command, ImportCommand};
use std::sync::atomic::AtomicBool;

/// The link of a process that is killed when a command has taken effect.
struct KilledAfter {
    link: Arc<dyn Link>,
    is_last: fn(&ImportCommand) -> bool,
    is_dead: AtomicBool,
    killed: Arc<Notify>,
}

impl Link for KilledAfter {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
        Box::pin(async move {
            let is_last = match MetaRequest::decode(&call.header).ok().filter(|_| call.method == Method::Meta) {
                Some(MetaRequest::Mutate(it)) => matches!(&it.command, Command::Import(it) if (self.is_last)(it)),
                _ => false,
            };
            if !self.is_dead.load(Ordering::SeqCst) {
                let reply = self.link.call(peer, call).await;
                if !is_last || reply.is_err() {
                    return reply;
                }
                self.is_dead.store(true, Ordering::SeqCst);
                self.killed.notify_one();
            }
            std::future::pending().await
        })
    }
}

impl Backed {
    async fn restore_until(&self, request: RestoreRequest, is_last: fn(&ImportCommand) -> bool) {
        let killed = Arc::new(Notify::new());
        let mortal = |link| {
            Arc::new(KilledAfter { link, is_last, is_dead: false.into(), killed: killed.clone() }) as Arc<dyn Link>
        };
        let client = self.s3.wire.granted(Role::Restore, mortal).await;
        tokio::select! {
            done = self.restore_by(&client, request) => panic!("it was not killed: {done:?}"),
            () = killed.notified() => {}
        }
    }
}

fn is_beginning(command: &ImportCommand) -> bool {
    matches!(command, ImportCommand::BeginRestore(row) if !row.is_announcement)
}

fn is_announcement(command: &ImportCommand) -> bool {
    matches!(command, ImportCommand::BeginRestore(row) if row.is_announcement)
}

#[tokio::test]
async fn an_interrupted_check_does_not_protect_damage_from_a_restore_to_a_later_time() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    s3.done(request("PUT", "/plain")).await;
    s3.store("/plain/k", 1).await;
    old.back_up().await;
    old.restore_until(old.over("plain"), is_announcement).await;
    old.mark().await;
    s3.store("/plain/k", 2).await;
    old.back_up().await;
    s3.store("/plain/k", 3).await;
    old.restore(s3, old.over("plain")).await.unwrap();
    assert_eq!(s3.done(request("GET", "/plain/k")).await.body.len(), 2);
}

#[tokio::test]
async fn a_resumed_restore_keeps_what_clients_wrote_meanwhile() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    for (bucket, has_versions) in [("plain", false), ("kept", true)] {
        s3.done(request("PUT", &format!("/{bucket}"))).await;
        if has_versions {
            s3.keep_versions(bucket, "Enabled").await;
        }
        let store = async |keys: [&str; 2], size| {
            for key in keys {
                s3.store(&format!("/{bucket}/{key}"), size).await;
            }
        };
        store(["harmed", "rewritten"], 1).await;
        old.back_up().await;
        store(["harmed", "ransom"], 2).await;
        old.mark().await;
        old.restore_until(old.over(bucket), is_beginning).await;
        old.mark().await;
        store(["rewritten", "new"], 3).await;
        old.mark().await;
        old.restore(s3, old.over(bucket)).await.unwrap();
        let listed = s3.done(request("GET", &format!("/{bucket}?list-type=2"))).await;
        assert_eq!(listed.elements("Key"), ["harmed", "new", "rewritten"]);
        assert_eq!(listed.elements("Size"), ["1", "3", "3"]);
    }
}

#[tokio::test]
async fn tags_and_grants_go_back_unless_they_are_newer_than_the_restore() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    let granted = format!("id={}", s3.own("account-2"));
    for (bucket, has_versions) in [("plain", false), ("kept", true)] {
        s3.done(request("PUT", &format!("/{bucket}"))).await;
        s3.set(&format!("/{bucket}?ownershipControls"), &ownership("ObjectWriter")).await;
        if has_versions {
            s3.keep_versions(bucket, "Enabled").await;
        }
        let path = |key: &str| format!("/{bucket}/{key}");
        let tag = async |key| s3.set(&format!("{}?tagging", path(key)), TAG).await;
        let grant = async |key| {
            s3.done(request("PUT", &format!("{}?acl", path(key))).header("x-amz-grant-read", &granted)).await;
        };
        for key in ["early", "granted", "harmed", "tagged"] {
            s3.store(&path(key), 1).await;
        }
        old.back_up().await;
        s3.store(&path("harmed"), 2).await;
        tag("early").await;
        grant("early").await;
        old.restore_until(old.over(bucket), is_beginning).await;
        old.mark().await;
        grant("granted").await;
        tag("harmed").await;
        tag("tagged").await;
        old.restore(s3, old.over(bucket)).await.unwrap();
        let mut found = Vec::new();
        for key in ["early", "granted", "harmed", "tagged"] {
            let object = s3.done(request("GET", &path(key))).await;
            let tags = s3.done(request("GET", &format!("{}?tagging", path(key)))).await;
            let acl = s3.done(request("GET", &format!("{}?acl", path(key)))).await;
            found.push((object.body.len(), tags.text().contains("zstd"), acl.text().contains(">READ<")));
        }
        assert_eq!(found, [(1, false, false), (1, false, true), (1, false, false), (1, true, false)], "{bucket}");
    }
}

#[tokio::test]
async fn lifecycle_rules_come_back_unless_they_were_deleted_during_the_restore() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    for (bucket, is_made_anew, is_deleted_meanwhile) in
        [("over", false, false), ("over-deleted", false, true), ("anew", true, false), ("anew-deleted", true, true)]
    {
        let rules = format!("/{bucket}?lifecycle");
        s3.done(request("PUT", &format!("/{bucket}"))).await;
        s3.set(&rules, EXPIRY).await;
        s3.store(&format!("/{bucket}/k"), 1).await;
        old.back_up().await;
        s3.done(request("DELETE", &rules)).await;
        if is_made_anew {
            s3.destroy(bucket).await;
        } else {
            s3.empty(bucket).await;
        }
        old.restore_until(old.over(bucket), |command| matches!(command, ImportCommand::Import(_))).await;
        old.mark().await;
        if is_deleted_meanwhile {
            s3.done(request("DELETE", &rules)).await;
        }
        old.restore(s3, old.over(bucket)).await.unwrap();
        s3.over_tls(request("GET", &rules)).await.expect_status(if is_deleted_meanwhile { 404 } else { 200 });
    }
}

#[tokio::test]
async fn a_bucket_that_a_restore_has_filled_comes_back_as_it_was_before_it_was_emptied_again() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    fill_history(s3).await;
    old.back_up().await;
    let first = old.mark().await;
    s3.store("/history/unwanted", 1).await;
    s3.empty("history").await;
    old.back_up().await;
    old.restore(s3, RestoreRequest { when: When::At(first), ..old.over("history") }).await.unwrap();
    let wanted = s3.objects("history").await;
    assert!(!wanted[0].contains("unwanted"));
    s3.empty("history").await;
    old.back_up().await;
    old.restore(s3, old.over("history")).await.unwrap();
    assert_same(&s3.objects("history").await, &wanted);
}

#[tokio::test]
async fn a_deleted_bucket_comes_back_although_an_empty_one_has_taken_its_name() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    fill_history(s3).await;
    old.back_up().await;
    let wanted = s3.objects("history").await;
    s3.destroy("history").await;
    s3.done(request("PUT", "/history")).await;
    s3.keep_versions("history", "Enabled").await;
    old.back_up().await;
    old.restore(s3, old.over("history")).await.unwrap();
    assert_same(&s3.objects("history").await, &wanted);
}

#[tokio::test]
async fn the_same_command_resumes_although_its_time_means_another_one_by_now() {
    let old = Backed::start().await;
    let s3 = &old.s3;
    old.back_up().await;
    fill_history(s3).await;
    s3.store("/history/last", 1).await;
    let wanted = s3.objects("history").await;
    old.back_up().await;
    let copy = RestoreRequest { when: When::Latest, ..old.bucket("history", Some("copy"), None) };
    old.restore_until(copy.clone(), |command| matches!(command, ImportCommand::ImportPart(_))).await;
    s3.destroy("history").await;
    old.back_up().await;
    old.restore(s3, copy).await.unwrap();
    assert_same(&s3.objects("copy").await, &wanted);

    let request = RestoreRequest { when: When::BeforeDeletes, ..old.bucket("history", None, None) };
    old.restore_until(request.clone(), |command| matches!(command, ImportCommand::Import(_))).await;
    old.back_up().await;
    old.restore(s3, request).await.unwrap();
    assert_same(&s3.objects("history").await, &wanted);
}
