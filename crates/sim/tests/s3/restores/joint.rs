//! Tests of restores by several agents, each of which has a range of shards and its own repository.

use super::*;
use crate::s3::snapshots::derive;
use futures_util::future::join_all;
use plinth_backup::coverage::{latest_common_ms, windows};
use plinth_backup::restore::JointOutcome;
use plinth_protocol::backup::archive::{ArchiveCommand, Grant};
use plinth_protocol::backup::span::SpanName;
use plinth_protocol::keys::erasure::{Selector, StartErasure};
use plinth_protocol::meta::{Command, ErasureCommand, ImportCommand, Outcome, RestoreRow};

/// The three agents divide the bucket at `h` and `p`.
const KEYS: [&str; 9] = ["a", "d/1", "g", "h", "k/1", "k/2", "p", "t/1", "z"];

struct Agent {
    client: Client,
    repository: Repository,
}

impl Agent {
    async fn start(s3: &Server, name: &str, shards: SpanName) -> Agent {
        let client = s3.wire.granted_as(name, Role::Backup, |link| link).await;
        let repository = Repository::create(Arc::new(Memory::default()), &SecretKey::draw()).await.unwrap();
        let agent = Agent { client, repository };
        agent.set_range(s3, shards).await;
        agent
    }

    async fn set_range(&self, s3: &Server, shards: SpanName) {
        let span = shards.resolve(&s3.operator.map().shards).unwrap();
        let rows = s3.operator.grants(GroupId(0), soon()).await.unwrap().rows;
        let known = rows.into_iter().find(|row| row.grant.domain == self.client.config().node).unwrap().grant;
        let grant = ArchiveCommand::Grant(Grant { shards: Some(shards), ..known });
        s3.operator.tell_groups_in(&span, grant).await.unwrap();
    }

    async fn back_up(&self) -> Manifest {
        pull(&self.client, &self.repository, PullOptions::default()).await.unwrap().manifest
    }

    async fn prepare(
        &self,
        client: &Client,
        request: &RestoreRequest,
    ) -> Result<(Restore, Arc<Progress>), RestoreError> {
        let progress = Arc::<Progress>::default();
        let restore = Restore::prepare(&self.repository, client, &scratch, request.clone(), progress.clone()).await?;
        Ok((restore, progress))
    }

    /// Returns the state of the joint restore afterwards, or nothing if this agent needed no others.
    async fn restore_by(
        &self,
        client: &Client,
        request: &RestoreRequest,
    ) -> Result<Option<JointOutcome>, RestoreError> {
        let (restore, progress) = self.prepare(client, request).await?;
        restore.run().await?;
        Ok(progress.joint.get().cloned())
    }

    async fn try_restore(
        &self,
        target: &Server,
        request: &RestoreRequest,
    ) -> Result<Option<JointOutcome>, RestoreError> {
        let outcome = self.restore_by(&target.restorer().await, request).await;
        // A gateway remembers buckets and identities for some seconds.
        target.client.directory_now().await.unwrap();
        for name in target.buckets().await {
            target.client.bucket_now(&name).await.unwrap();
        }
        outcome
    }

    async fn restore(&self, target: &Server, request: &RestoreRequest) -> JointOutcome {
        self.try_restore(target, request).await.unwrap().expect("the restore is a joint one")
    }

    async fn refusal(&self, target: &Server, request: &RestoreRequest) -> String {
        self.try_restore(target, request).await.unwrap_err().to_string()
    }

    /// Kills the restore after some commits, if it makes that many, and then runs it again. Returns whether this agent
    /// has seen the restore complete.
    async fn restore_with_kill(&self, target: &Server, request: &RestoreRequest, commits: i64) -> bool {
        let killed = Arc::new(Notify::new());
        let mortal = |link| Arc::new(Mortal { link, commits: commits.into(), killed: killed.clone() }) as Arc<dyn Link>;
        let client = target.wire.granted(Role::Restore, mortal).await;
        tokio::select! {
            outcome = self.restore_by(&client, request) => return outcome.unwrap().is_none_or(|it| it.is_complete()),
            () = killed.notified() => {}
        }
        if target.unfinished().await.is_empty() {
            // Its last commit has ended the restore.
            return true;
        }
        match self.try_restore(target, request).await {
            Ok(outcome) => outcome.is_none_or(|it| it.is_complete()),
            // The others have ended the restore meanwhile, with the range that this agent had reported before its kill.
            Err(RestoreError::Failed(failure)) if failure.kind == plinth_protocol::FailureKind::Conflict => {
                assert!(target.unfinished().await.is_empty(), "{failure}");
                true
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// The link of an agent whose request to begin a restore is delayed until the test lets it pass.
struct Delayed {
    link: Arc<dyn Link>,
    sent: Arc<Notify>,
    passes: Arc<Notify>,
}

impl Link for Delayed {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
        Box::pin(async move {
            if let (Method::Meta, Ok(MetaRequest::Mutate(mutation))) = (call.method, MetaRequest::decode(&call.header))
                && matches!(&mutation.command, Command::Import(ImportCommand::BeginRestore(row)) if !row.is_announcement)
            {
                self.sent.notify_one();
                self.passes.notified().await;
            }
            self.link.call(peer, call).await
        })
    }
}

impl Server {
    async fn restorer(&self) -> Client {
        self.wire.granted(Role::Restore, |link| link).await
    }

    async fn unfinished(&self) -> Vec<RestoreRow> {
        let Reply::Restores(known) = self.operator.query(GroupId(0), Query::Restores, soon()).await.unwrap() else {
            panic!("no restores")
        };
        known.into_iter().filter(|row| row.ended.is_none()).collect()
    }

    /// Splits `bucket` at a key, and returns the shard that begins there.
    async fn split_at(&self, key: &str) -> Option<GroupId> {
        let bucket = self.row("bucket").await.bucket;
        plinth_sim::split_shard(&self.operator, &*self.wire.operator_link().await, bucket, key).await.unwrap();
        self.operator.map().shard(bucket, key).map(|shard| shard.group)
    }

    async fn has_lifecycle(&self) -> bool {
        self.over_tls(request("GET", "/bucket?lifecycle")).await.status == 200
    }
}

/// Starts a cluster whose `bucket` has all `KEYS` and a lifecycle rule, and three agents that have each backed it up.
async fn three_agents() -> (Backed, [Agent; 3]) {
    let old = Backed::start().await;
    let s3 = &old.s3;
    s3.done(request("PUT", "/bucket")).await;
    s3.keep_versions("bucket", "Enabled").await;
    s3.set("/bucket?lifecycle", EXPIRY).await;
    for key in KEYS {
        s3.store(&format!("/bucket/{key}"), 5_000 + key.len()).await;
    }
    let second = s3.split_at("h").await;
    let third = s3.split_at("p").await;
    let agents = [
        Agent::start(s3, "a", SpanName { from: None, to: second }).await,
        Agent::start(s3, "b", SpanName { from: second, to: third }).await,
        Agent::start(s3, "c", SpanName { from: third, to: None }).await,
    ];
    join_all(agents.iter().map(Agent::back_up)).await;
    (old, agents)
}

/// Has all agents back up, and returns a request for a time that they all cover.
async fn saved(old: &Backed, agents: &[Agent], request: RestoreRequest) -> RestoreRequest {
    let when = When::At(old.mark().await);
    join_all(agents.iter().map(Agent::back_up)).await;
    RestoreRequest { when, ..request }
}

/// Returns the names of the missing agents, without the agent of the whole cluster that every `Backed` has.
fn awaited(outcome: &JointOutcome) -> Vec<&str> {
    let partial = outcome.record.awaited().into_iter().filter(|agent| !agent.shards.is_whole());
    let mut names = Vec::from_iter(partial.map(|agent| &*agent.name));
    names.sort_unstable();
    names
}

#[tokio::test]
async fn a_cluster_is_complete_and_gets_its_rules_only_with_the_last_range() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let [a, b, c] = &agents;
    let request = saved(&old, &agents, whole()).await;
    assert!(a.refusal(&new, &whole()).await.contains("with the same --at"));
    assert!(new.unfinished().await.is_empty());

    let first = b.restore(&new, &request).await;
    assert_eq!((first.has_ended, awaited(&first)), (false, vec!["a", "c"]));
    assert_eq!(Vec::from_iter(new.current("bucket").await.into_keys()), KEYS[3..6]);
    let other_time = RestoreRequest { when: When::At(a.back_up().await.contents.latest), ..whole() };
    assert!(a.refusal(&new, &other_time).await.contains("to another time"));
    // Without a time, an agent takes that of the unfinished restore.
    assert_eq!(awaited(&a.restore(&new, &whole()).await), ["c"]);
    assert_eq!(awaited(&b.restore(&new, &request).await), ["c"]);
    assert!(!new.has_lifecycle().await && new.unfinished().await.len() == 1);

    assert!(c.restore(&new, &request).await.is_complete());
    assert!(new.unfinished().await.is_empty());
    assert_same(&new.all_of("bucket").await, &old.s3.all_of("bucket").await);
    for agent in &agents {
        assert_eq!(agent.repository.state().await.unwrap().successor.unwrap().cluster, ClusterId(2));
    }
}

#[tokio::test]
async fn agents_that_start_together_agree_and_a_late_one_with_the_same_shards_changes_nothing() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let request = saved(&old, &agents, RestoreRequest::new(Scope::Cluster { is_beside: true })).await;
    let (late, _) = agents[0].prepare(&new.restorer().await, &request).await.unwrap();
    let outcomes = join_all(agents.iter().map(|agent| agent.restore(&new, &request))).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_complete()).count(), 1);
    assert!(late.run().await.unwrap_err().to_string().contains("has written nothing"));
    assert!(new.unfinished().await.is_empty());
    assert_same(&new.all_of("bucket").await, &old.s3.all_of("bucket").await);
}

#[tokio::test]
async fn an_agent_whose_request_arrives_after_the_end_begins_no_second_restore() {
    let (old, agents) = three_agents().await;
    let s3 = &old.s3;
    for (copy, resumes) in [("resumed", true), ("begun", false)] {
        let request = saved(&old, &agents, old.bucket("bucket", Some(copy), None)).await;
        if resumes {
            agents[0].restore(s3, &request).await;
        }
        let sent = Arc::new(Notify::new());
        let passes = Arc::new(Notify::new());
        let delayed = |link| Arc::new(Delayed { link, sent: sent.clone(), passes: passes.clone() }) as Arc<dyn Link>;
        let client = s3.wire.granted(Role::Restore, delayed).await;
        let others = async {
            sent.notified().await;
            for agent in &agents {
                agent.restore(s3, &request).await;
            }
            passes.notify_one();
        };
        let (late, ()) = tokio::join!(agents[0].restore_by(&client, &request), others);
        assert!(s3.unfinished().await.is_empty(), "{copy}");
        assert!(late.unwrap_err().to_string().contains("has written nothing"));

        // The same restore can still be ordered again.
        s3.destroy(copy).await;
        let outcomes = join_all(agents.iter().map(|agent| agent.restore(s3, &request))).await;
        assert!(outcomes.iter().any(JointOutcome::is_complete));
    }
}

#[tokio::test]
async fn one_range_over_a_living_bucket_changes_no_other_key() {
    let (old, agents) = three_agents().await;
    let s3 = &old.s3;
    let request = saved(&old, &agents, old.over("bucket")).await;
    let before = s3.current("bucket").await;
    for key in KEYS.into_iter().chain(["b", "gzz", "h0", "ozz", "p0"]) {
        s3.store(&format!("/bucket/{key}"), 77).await;
    }
    let mut wanted = s3.current("bucket").await;
    let is_of_b = |key: &str| ("h".."p").contains(&key);
    wanted.retain(|key, _| !is_of_b(key));
    wanted.extend(before.clone().into_iter().filter(|(key, _)| is_of_b(key)));
    let versions_of_others = async || {
        let all = s3.all_versions("bucket").await.1;
        Vec::from_iter(all.into_iter().filter(|(key, ..)| !is_of_b(key)))
    };
    let untouched = versions_of_others().await;

    assert!(!agents[1].restore(s3, &request).await.has_ended);
    assert_eq!(s3.current("bucket").await, wanted);
    assert_eq!(versions_of_others().await, untouched);

    // What clients write after the first agent has begun stays, also in the ranges of the others.
    old.mark().await;
    s3.store("/bucket/q", 5).await;
    agents[0].restore(s3, &request).await;
    assert!(agents[2].restore(s3, &request).await.is_complete());
    let mut after = s3.current("bucket").await;
    assert!(after.remove("q").is_some() && s3.has_lifecycle().await);
    assert_eq!(after, before);
}

#[tokio::test]
async fn a_restore_needs_only_the_agents_that_have_its_keys_and_names_them() {
    let (old, agents) = three_agents().await;
    let s3 = &old.s3;
    let some =
        |copy, prefix: &str, is_exact| old.bucket("bucket", Some(copy), Some(Keys { prefix: prefix.into(), is_exact }));
    for (request, keys) in [(some("under-k", "k/", false), &KEYS[4..6]), (some("only-h", "h", true), &KEYS[3..4])] {
        let refusal = agents[0].refusal(s3, &request).await;
        assert!(refusal.contains("b with") && !refusal.contains("c with"), "{refusal}");
        assert!(agents[1].try_restore(s3, &request).await.unwrap().is_none());
        let copy = if keys.len() == 1 { "only-h" } else { "under-k" };
        assert_eq!(Vec::from_iter(s3.current(copy).await.into_keys()), keys);
    }
    let refusal = agents[1].refusal(s3, &old.bucket("bucket", Some("copy"), None)).await;
    assert!(["a with", "b with", "c with"].iter().all(|agent| refusal.contains(agent)), "{refusal}");
    assert!(s3.unfinished().await.is_empty());

    // A drill and a repair end without the other ranges.
    let scratch_cluster = Server::alone(ClusterId(3), NEW).await;
    let target = scratch_cluster.restorer().await;
    let drilled = drill(&agents[1].repository, &target, &scratch, None, Arc::default()).await.unwrap();
    assert!(drilled.objects == 3 && drilled.whole.shards.is_some());
    assert!(scratch_cluster.unfinished().await.is_empty());
    let repair = RestoreRequest { only_lost: true, ..old.bucket("bucket", None, None) };
    assert!(agents[1].try_restore(s3, &repair).await.unwrap().is_none());
}

#[tokio::test]
async fn a_lost_repository_is_given_up_only_on_request_and_another_clusters_is_refused() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let request = saved(&old, &agents, whole()).await;
    let giving_up = RestoreRequest { accepts_missing: true, ..request.clone() };
    assert!(agents[0].refusal(&new, &giving_up).await.contains("without it first"));
    agents[0].restore(&new, &request).await;
    assert!(agents[1].refusal(&new, &giving_up).await.contains("without it first"));
    agents[1].restore(&new, &request).await;

    let foreign = Server::alone(ClusterId(9), OLD).await;
    let other = Agent::start(&foreign, "c", SpanName { from: Some(GroupId(2)), to: None }).await;
    let when = When::At(other.back_up().await.contents.latest);
    assert!(other.refusal(&new, &RestoreRequest { when, ..whole() }).await.contains("check the repository"));

    let ended = agents[0].restore(&new, &giving_up).await;
    assert_eq!((ended.has_ended, ended.is_complete(), awaited(&ended)), (true, false, vec!["c"]));
    assert!(new.unfinished().await.is_empty() && new.has_lifecycle().await);
    assert_eq!(Vec::from_iter(new.current("bucket").await.into_keys()), KEYS[..6]);
}

#[tokio::test]
async fn ranges_count_no_longer_once_their_bucket_is_deleted_or_their_restore_abandoned() {
    let (old, agents) = three_agents().await;
    let s3 = &old.s3;
    let request = saved(&old, &agents, old.bucket("bucket", Some("copy"), None)).await;
    agents[0].restore(s3, &request).await;
    s3.destroy("copy").await;
    agents[1].restore(s3, &request).await;
    assert_eq!(awaited(&agents[2].restore(s3, &request).await), ["a"]);

    let (prepared, _) = agents[0].prepare(&s3.restorer().await, &request).await.unwrap();
    let abandon = ImportCommand::EndRestore(s3.unfinished().await[0].id);
    s3.operator.mutate(GroupId(0), abandon.into(), None, soon()).await.unwrap();
    assert!(prepared.run().await.is_err());
}

/// Orders a cluster's first erasure, which is of the keys `a` and `z`.
async fn erase(s3: &Server, bucket: &str) {
    let start = StartErasure {
        buckets: vec![s3.row(bucket).await.bucket],
        selectors: ["a", "z"].map(|key| Selector { key: key.into(), is_prefix: false }).into(),
        reason: "a request".into(),
        found: Vec::new(),
        until: None,
        tables: Vec::new(),
    };
    let started = s3.operator.mutate(GroupId(0), ErasureCommand::StartErasure(start).into(), None, soon()).await;
    assert_eq!(started.unwrap(), Outcome::Changed(1));
}

#[tokio::test]
async fn an_erasure_of_the_target_does_not_hide_one_that_only_some_repositories_know() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let request = saved(&old, &agents, old.bucket("bucket", None, None)).await;
    erase(&old.s3, "bucket").await;
    old.mark().await;
    agents[0].back_up().await;
    new.edit("account-1", vec![Edit::Put(Entity::Account(AccountRow::new(1)))]).await;
    new.done(super::request("PUT", "/other")).await;
    erase(&new, "other").await;
    agents[0].restore(&new, &request).await;
    agents[1].restore(&new, &request).await;
    assert!(agents[2].restore(&new, &request).await.may_have_erased);
}

#[tokio::test]
async fn an_erasure_that_only_one_repository_knows_is_brought_back_and_reported() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let request = saved(&old, &agents, whole()).await;
    erase(&old.s3, "bucket").await;
    old.mark().await;
    agents[0].back_up().await;

    agents[0].restore(&new, &request).await;
    agents[1].restore(&new, &request).await;
    let last = agents[2].restore(&new, &request).await;
    assert!(last.record.missing().is_empty() && last.lacks_erasures && !last.has_ended);
    let ended = agents[0].restore(&new, &request).await;
    assert!(ended.is_complete() && ended.may_have_erased);
    assert!(!new.current("bucket").await.contains_key("a"));
    assert_eq!(new.operator.erasures(false).await.unwrap().len(), 1);
}

#[tokio::test]
async fn clones_follow_the_ranges_of_their_parent_and_an_unfilled_one_is_reported() {
    let ((old, agents), new) = tokio::join!(three_agents(), Server::alone(ClusterId(2), NEW));
    let s3 = &old.s3;
    derive(s3, "bucket", OriginKind::Snapshot, "snap").await;
    let (clone, _) = derive(s3, "snap", OriginKind::Clone, "filled").await;
    crate::s3::lifecycle::run_job(s3, &plinth_jobs::CloneWorker, clone.to_bytes(), false).await;
    derive(s3, "snap", OriginKind::Clone, "unfilled").await;
    let request = saved(&old, &agents, whole()).await;
    agents[0].restore(&new, &request).await;
    agents[1].restore(&new, &request).await;
    assert_eq!(agents[2].restore(&new, &request).await.record.incomplete_clones, [s3.own("unfilled")]);
    assert_same(&new.objects("filled").await, &s3.objects("filled").await);

    let over = RestoreRequest { when: request.when, ..old.over("filled") };
    for key in ["b", "i", "q"] {
        s3.store(&format!("/filled/{key}"), 10).await;
    }
    agents[1].restore(s3, &over).await;
    let left = s3.current("filled").await;
    assert_eq!(["b", "i", "q"].map(|key| left.contains_key(key)), [true, false, true]);
}

#[tokio::test]
async fn with_splits_kills_and_narrowing_a_joint_restore_equals_a_whole_one_at_twenty_times() {
    let mut rng = rand::rngs::StdRng::seed_from_u64(plinth_tests::seed::seed());
    let (old, agents) = three_agents().await;
    let s3 = &old.s3;
    let mut agents = Vec::from(agents);
    old.back_up().await;
    let mut times = Vec::new();
    for round in 0..20 {
        for _ in 0..4 {
            let path = format!("/bucket/{}", KEYS[rng.random_range(0..KEYS.len())]);
            match rng.random_range(0..4) {
                0 => s3.done(request("DELETE", &path)).await,
                _ => s3.store(&path, rng.random_range(0..12_000)).await,
            };
        }
        match round {
            3 => drop(s3.split_at("d/").await),
            15 => drop(s3.split_at("k/2").await),
            8 => {
                let fourth = s3.split_at("t").await;
                agents.push(Agent::start(s3, "d", SpanName { from: fourth, to: None }).await);
                let from = agents[2].back_up().await.contents.span().name().from;
                agents[2].set_range(s3, SpanName { from, to: fourth }).await;
                agents[3].back_up().await;
                let deadline = soon();
                while agents[2].back_up().await.contents.span().name().to != fourth {
                    assert!(Instant::now() < deadline, "the range is never narrowed");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            _ => {}
        }
        times.push((old.mark().await, agents.len()));
        agents[rng.random_range(0..agents.len())].back_up().await;
    }
    let ends = join_all(agents.iter().map(Agent::back_up)).await;
    let all_windows = join_all(agents.iter().map(|agent| windows(&agent.repository))).await;
    let latest_ms = latest_common_ms(&Vec::from_iter(all_windows.into_iter().map(Result::unwrap)));
    assert_eq!(latest_ms, ends.iter().map(|backup| backup.contents.latest.millis()).min());
    old.back_up().await;

    for (number, (at, count)) in times.into_iter().enumerate() {
        let [whole, joint] = ["whole", "joint"].map(|kind| format!("{kind}{number}"));
        let to = |copy| RestoreRequest { when: When::At(at), ..old.bucket("bucket", Some(copy), None) };
        old.restore(s3, to(&whole)).await.unwrap();
        let request = to(&joint);
        let kills = Vec::from_iter((0..count).map(|_| rng.random_range(1..16)));
        let runs = agents.iter().zip(kills).map(|(agent, commits)| agent.restore_with_kill(s3, &request, commits));
        assert!(join_all(runs).await.contains(&true) && s3.unfinished().await.is_empty());
        s3.client.bucket_now(&s3.own(&joint)).await.unwrap();
        assert_same(&s3.objects(&joint).await, &s3.objects(&whole).await);
    }
}

#[tokio::test]
async fn among_a_thousand_backups_a_restore_and_a_drill_read_at_most_three_manifests() {
    let (old, new) = tokio::join!(Backed::start(), Server::alone(ClusterId(2), NEW));
    old.s3.done(request("PUT", "/bucket")).await;
    old.s3.store("/bucket/k", 100).await;
    // The backups are equal but for their ends. To pull each from the cluster would take minutes.
    let first = old.back_up().await;
    let mut last = first.clone();
    for number in 1..1000 {
        let writer = old.repository.writer(Some(&last)).await.unwrap();
        assert!(writer.inherit().await.unwrap());
        let contents =
            plinth_backup::contents::Contents { latest: first.contents.latest.after(number), ..first.contents.clone() };
        last = writer.commit(contents).await.unwrap();
    }
    // Any other manifest would now fail the restore that reads it.
    let summaries = old.repository.summaries().await.unwrap();
    assert_eq!(summaries.len(), 1000);
    for (_, summary) in summaries.iter().enumerate().filter(|(number, _)| ![500, 999].contains(number)) {
        old.files.damage(&summary.manifest, None);
    }
    let when = When::At(summaries[500].latest);
    old.restore(&old.s3, RestoreRequest { when, ..old.bucket("bucket", Some("copy"), None) }).await.unwrap();
    assert_eq!(old.s3.current("copy").await, old.s3.current("bucket").await);
    let drilled = drill(&old.repository, &new.restorer().await, &scratch, None, Arc::default()).await.unwrap();
    assert_eq!((drilled.backup, drilled.objects), (last.id, 1));
}
