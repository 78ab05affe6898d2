//! Tests of backups by several agents, each with a range of shards and its own repository.

use super::*;
use plinth_backup::pull::Pulled;
use plinth_backup::repository::Keep;
use plinth_diagnostics::backup::agents;
use plinth_diagnostics::backup::coverage::BackupCoverage;
use plinth_protocol::backup::archive::{ArchiveCommand, Grant};
use plinth_protocol::backup::span::{ShardSpan, SpanName};
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::{FailureKind, GROUP_SYSTEM};

/// Large enough for an object to have a stripe.
const OBJECT_BYTES: usize = 200_000;

/// A backup agent with its repository.
struct Ranged {
    client: Client,
    repository: Repository,
}

impl Ranged {
    async fn start(s3: &Server, name: &str, range: &str, wrap: impl FnOnce(Arc<dyn Link>) -> Arc<dyn Link>) -> Ranged {
        let client = s3.wire.granted_as(name, Role::Backup, wrap).await;
        let repository = Repository::create(Arc::new(Memory::default()), &SecretKey::draw()).await.unwrap();
        let agent = Ranged { client, repository };
        agent.set_range(s3, range, false).await;
        agent
    }

    async fn set_range(&self, s3: &Server, range: &str, skips_handover: bool) {
        let span = range.parse::<SpanName>().unwrap().resolve(&s3.operator.map().shards).unwrap();
        let rows = s3.operator.grants(GROUP_SYSTEM, soon()).await.unwrap().rows;
        let known = rows.into_iter().find(|row| row.grant.domain == self.client.config().node).unwrap().grant;
        let grant = Grant { shards: (!span.is_whole()).then(|| span.name()), skips_handover, ..known };
        s3.operator.tell_groups_in(&span, ArchiveCommand::Grant(grant)).await.unwrap();
    }

    async fn back_up(&self) -> Pulled {
        let pulled = pull(&self.client, &self.repository, PullOptions::default()).await.unwrap();
        assert!(pulled.manifest.contents.unreadable.is_empty());
        pulled
    }
}

/// Starts a cluster whose bucket has four objects.
async fn filled() -> Server {
    let s3 = Server::alone(ClusterId(1), OLD).await;
    s3.edit("account-1", vec![Edit::Put(Entity::Account(AccountRow::new(1)))]).await;
    s3.done(request("PUT", "/bucket")).await;
    overwrite(&s3).await;
    s3
}

async fn overwrite(s3: &Server) {
    for key in ["a", "g", "n", "x"] {
        s3.store(&format!("/bucket/{key}"), OBJECT_BYTES).await;
    }
}

/// Splits the bucket at a key, and returns the new shard.
async fn cut(s3: &Server, key: &str) -> GroupId {
    let bucket = s3.row("bucket").await.bucket;
    plinth_sim::split_shard(&s3.operator, &*s3.wire.operator_link().await, bucket, key).await.unwrap();
    s3.operator.refresh_map().await.unwrap();
    s3.operator.map().shard(bucket, key).unwrap().group
}

async fn coverage(s3: &Server) -> BackupCoverage {
    BackupCoverage::of(&agents::ask(&s3.operator, soon()).await.unwrap()).unwrap()
}

#[tokio::test]
async fn two_agents_store_each_stripe_once_and_warn_until_both_have_a_backup() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let left = Ranged::start(s3, "left", &format!("..{middle}"), |link| link).await;
    let first = left.back_up().await;
    assert_eq!(coverage(s3).await.without_agent, [format!("{middle}..")]);
    let right = Ranged::start(s3, "right", &format!("{middle}.."), |link| link).await;
    assert_eq!(coverage(s3).await.warning().unwrap().2, "on right: plinth backup create");
    assert_eq!((first.progress.stripes, right.back_up().await.progress.stripes), (2, 2));
    assert!(coverage(s3).await.restorable_to.is_none(), "the left backup has ended before the right one began");

    // Both halves of a split stay with their agent.
    cut(s3, "f").await;
    cut(s3, "w").await;
    overwrite(s3).await;
    let later = [left.back_up().await, right.back_up().await];
    for pulled in &later {
        assert_eq!((pulled.progress.stripes, &pulled.why_full), (2, &None));
        assert_eq!(pulled.manifest.contents.agents.len(), 2);
    }
    let groups = later.iter().flat_map(|pulled| &pulled.manifest.contents.groups);
    assert_eq!(groups.filter(|of| of.group != GROUP_SYSTEM).count(), s3.operator.map().shards.len());
    let covered = coverage(s3).await;
    assert!(covered.complete && covered.warning().is_none());
    assert_eq!(covered.restorable_to, Some(later[0].manifest.contents.latest.into()));
}

#[tokio::test]
async fn a_narrowed_agent_keeps_its_shards_until_no_time_would_be_lost() {
    let s3 = &filled().await;
    let old = Ranged::start(s3, "old", "all", |link| link).await;
    old.back_up().await;
    let middle = cut(s3, "m").await;
    old.set_range(s3, &format!("..{middle}"), false).await;
    let new = Ranged::start(s3, "new", &format!("{middle}.."), |link| link).await;
    assert!(old.back_up().await.manifest.contents.shards.is_none());
    assert!(coverage(s3).await.warning().is_none());
    overwrite(s3).await;
    let successor = new.back_up().await.manifest.contents;
    let last_whole = old.back_up().await.manifest.contents;
    assert!(last_whole.shards.is_none() && last_whole.latest >= successor.earliest);

    overwrite(s3).await;
    let narrowed = old.back_up().await;
    assert_eq!((narrowed.progress.stripes, &narrowed.why_full), (2, &None));
    assert_eq!(narrowed.manifest.contents.span().to_string(), format!("..{middle}"));
    let covered = coverage(s3).await;
    assert_eq!((covered.warning(), covered.restorable_to), (None, Some(last_whole.latest.into())));
}

#[tokio::test]
async fn narrowing_without_a_handover_warns_and_widening_loses_no_time() {
    let s3 = &filled().await;
    let agent = Ranged::start(s3, "only", "all", |link| link).await;
    agent.back_up().await;
    let middle = cut(s3, "m").await;
    agent.set_range(s3, &format!("{middle}.."), true).await;
    assert_eq!(coverage(s3).await.without_agent, [format!("..{middle}")]);
    let narrowed = agent.back_up().await;
    assert!(narrowed.why_full.unwrap().contains("newer than the last backup") && narrowed.gap_from.is_some());

    overwrite(s3).await;
    agent.set_range(s3, "all", false).await;
    assert_eq!(coverage(s3).await.without_backup, [format!("..{middle}")]);
    let widened = agent.back_up().await;
    assert_eq!((widened.why_full.as_deref(), widened.gap_from), (Some("the agent has more shards now"), None));
    let backups = agent.repository.state().await.unwrap().backups;
    let [.., extended, whole] = &backups[..] else { panic!("{backups:?}") };
    assert!(extended.shards.is_some() && whole.shards.is_none() && extended.latest >= whole.earliest);
    assert!(coverage(s3).await.warning().is_none());
}

/// Hands the shards from `first` on to a new agent. The old agent's last backup still has them afterwards.
async fn hand_over(s3: &Server, old: &Ranged, first: GroupId) -> Ranged {
    old.set_range(s3, &format!("..{first}"), false).await;
    let successor = Ranged::start(s3, "successor", &format!("{first}.."), |link| link).await;
    successor.back_up().await;
    assert!(old.back_up().await.manifest.contents.shards.is_none());
    // The leader of the system group would do this within seconds.
    s3.operator.change_archive(first, ArchiveCommand::RevokeGrant(old.client.config().node)).await.unwrap();
    successor
}

#[tokio::test]
async fn a_second_handover_right_after_the_first_keeps_the_shards_that_nobody_has_taken() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let last = cut(s3, "t").await;
    let old = Ranged::start(s3, "old", "all", |link| link).await;
    old.back_up().await;
    hand_over(s3, &old, last).await;
    old.set_range(s3, &format!("..{middle}"), false).await;
    overwrite(s3).await;
    let next = old.back_up().await;
    assert_eq!(next.manifest.contents.span().to_string(), format!("..{last}"));
    assert_eq!((next.progress.stripes, next.why_full), (3, None));
}

#[tokio::test]
async fn shards_that_return_right_after_a_handover_break_no_history_of_the_others() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let old = Ranged::start(s3, "old", "all", |link| link).await;
    old.back_up().await;
    hand_over(s3, &old, middle).await;
    overwrite(s3).await;
    old.set_range(s3, "all", false).await;
    assert_eq!(old.back_up().await.why_full.as_deref(), Some("the agent has more shards now"));
    let backups = old.repository.state().await.unwrap().backups;
    let [first, .., extended, whole] = &backups[..] else { panic!("{backups:?}") };
    assert!(extended.earliest == first.earliest && extended.latest >= whole.earliest, "{backups:?}");
}

#[tokio::test]
async fn a_handover_that_is_undone_waits_for_a_new_backup_of_the_first_agent() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let last = cut(s3, "t").await;
    let old = Ranged::start(s3, "old", "all", |link| link).await;
    old.back_up().await;
    let successor = hand_over(s3, &old, middle).await;
    old.set_range(s3, &format!("..{last}"), false).await;
    successor.set_range(s3, &format!("{last}.."), false).await;
    let next_span = async || successor.back_up().await.manifest.contents.span().to_string();
    assert_eq!(next_span().await, format!("{middle}.."));
    old.back_up().await;
    next_span().await;
    assert_eq!(next_span().await, format!("{last}.."));
}

#[tokio::test]
async fn a_prune_keeps_the_shards_from_before_a_handover_until_it_drops_their_times() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let old = Ranged::start(s3, "old", "all", |link| link).await;
    old.back_up().await;
    hand_over(s3, &old, middle).await;
    old.back_up().await;
    let kept = async || {
        let pruned = old.repository.prune(&Keep::default(), false).await.unwrap();
        Vec::from_iter(pruned.backups.into_iter().filter_map(|(backup, why)| Some((backup.shards.is_none(), why?))))
    };
    assert_eq!(kept().await, [(true, "handover"), (false, "last")]);
    pull(&old.client, &old.repository, PullOptions { is_full: true, ..PullOptions::default() }).await.unwrap();
    assert_eq!(kept().await, [(false, "last")]);
}

#[tokio::test]
async fn a_second_agent_is_refused_the_repository_of_the_first() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let left = Ranged::start(s3, "left", &format!("..{middle}"), |link| link).await;
    left.back_up().await;
    let right = Ranged::start(s3, "right", &format!("{middle}.."), |link| link).await;
    let refusal = pull(&right.client, &left.repository, PullOptions::default()).await.map(drop).unwrap_err();
    assert!(refusal.to_string().contains("its own repository"), "{refusal}");
    assert_eq!(left.back_up().await.why_full, None);
}

/// A link over which some shards do not answer, as if their set of metadata nodes were down.
struct Silencing {
    link: Arc<dyn Link>,
    silent: Vec<GroupId>,
}

impl Link for Silencing {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<plinth_transport::Reply, Failure>> {
        let group = MetaRequest::decode(&call.header).ok().filter(|_| call.method == Method::Meta).map(|it| match it {
            MetaRequest::Query(query) => query.group,
            MetaRequest::Mutate(mutation) => mutation.group,
        });
        match group.is_some_and(|group| self.silent.contains(&group)) {
            true => Box::pin(std::future::ready(Err(Failure::new(FailureKind::Unavailable, "the set is down")))),
            false => self.link.call(peer, call),
        }
    }
}

#[tokio::test]
async fn an_agent_commits_while_all_shards_outside_its_range_are_silent() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let map = s3.operator.map();
    let span: ShardSpan = SpanName { from: Some(middle), to: None }.resolve(&map.shards).unwrap();
    let silent = map.shards.iter().filter(|shard| !span.has_shard(shard)).map(|shard| shard.group).collect();
    let agent = Ranged::start(s3, "right", &span.to_string(), |link| Arc::new(Silencing { link, silent })).await;
    assert_eq!(agent.back_up().await.progress.stripes, 2);
    overwrite(s3).await;
    assert_eq!(agent.back_up().await.progress.stripes, 2);
}

#[tokio::test]
async fn a_late_agent_delays_the_destruction_of_keys_of_any_range() {
    let s3 = &filled().await;
    let middle = cut(s3, "m").await;
    let left = Ranged::start(s3, "left", &format!("..{middle}"), |link| link).await;
    let right = Ranged::start(s3, "right", &format!("{middle}.."), |link| link).await;
    left.back_up().await;
    right.back_up().await;
    s3.done(request("PUT", "/later")).await;
    s3.store("/later/k", OBJECT_BYTES).await;
    let bucket = s3.row("later").await.bucket;
    let is_left = s3.operator.map().shard(bucket, "k").unwrap().start.place() < (s3.row("bucket").await.bucket, "m");
    let (owner, late) = if is_left { (&left, &right) } else { (&right, &left) };
    let is_awaited = async || {
        let ring = plinth_keys::queries::rings(&s3.operator, &KeyTarget::Bucket(bucket)).await.unwrap().remove(0);
        ring.awaits_backup(2, &plinth_keys::queries::destructions(&s3.operator).await.unwrap())
    };
    assert_eq!(owner.back_up().await.progress.stripes, 1);
    assert!(is_awaited().await, "the late agent has no object of the bucket, but its backups have the KEK");
    assert_eq!(late.back_up().await.progress.stripes, 0);
    assert!(!is_awaited().await);
}
