//! Tests of what a standby site refuses, whatever its gateways send.

use super::system::system;
use super::*;
use plinth_protocol::bucket::{BucketChange, BucketDocument, BucketRules, Versioning};
use plinth_protocol::iam::{AccountRow, AccountState, Actor, DirectoryChange, Edit, Entity, UserRow};
use plinth_protocol::object::lock::{DefaultRetention, LockRule, RetentionMode};
use plinth_protocol::replication::{ReplicationChange, SiteBucket, Standing, Twin};
use plinth_protocol::site::state::{CopyStamp, Destruction, SiteReport, SiteView, WaitingChange};
use plinth_protocol::site::{MoveSite, Position, SiteRole, SiteRow};

type System = Replica<MemoryStore>;

const ORDERS: BucketId = BucketId(77);
const COPY: CopyStamp = CopyStamp { generation: 0, read_ms: 10 };
const FORBIDDEN: Result<(), RefusalKind> = Err(RefusalKind::Forbidden);
const STALE: Result<(), RefusalKind> = Err(RefusalKind::StaleGeneration);

fn verdict(outcome: Outcome) -> Result<(), RefusalKind> {
    if let Outcome::Refused(refusal) = outcome { Err(refusal.kind) } else { Ok(()) }
}

fn run(system: &mut System, command: impl Into<Command>) -> Result<(), RefusalKind> {
    verdict(system.run(command.into()))
}

fn view(system: &System) -> SiteView {
    let Reply::Site(view) = system.query(Query::Site(true)) else { panic!("no site") };
    *view
}

fn rules(system: &System) -> BucketRules {
    let Reply::Bucket(row) = system.query(Query::Bucket("orders".into())) else { panic!("no bucket") };
    row.rules().clone()
}

fn pairing(accounts: &[&str]) -> IamCommand {
    IamCommand::PairSite(Box::new(SiteRow {
        peer: "north".into(),
        url: "https://north".into(),
        ca_pem: None,
        place: None,
        accounts: accounts.iter().map(ToString::to_string).collect(),
        wrapped_secret: bytes::Bytes::from_static(&[7; 48]).into(),
        is_home: false,
        // It must not count.
        position: Position::first(SiteRole::Active),
        paired_s: 0,
    }))
}

fn change(system: &System, account: &str, entity: Entity) -> DirectoryChange {
    let Reply::Directory(page) = system.query(Query::Directory(u64::MAX)) else { panic!("no directory") };
    DirectoryChange { account: account.into(), seen: page.epoch, edits: vec![Edit::Put(entity)], has_priority: false }
}

fn follow(system: &mut System, copy: CopyStamp, account: &str, entity: Entity) -> Result<(), RefusalKind> {
    let change = change(system, account, entity);
    run(system, IamCommand::FollowAccount(FollowAccount { copy, change }))
}

fn report(system: &mut System, report: SiteReport) -> Result<(), RefusalKind> {
    run(system, IamCommand::ReportSite(Box::new(report)))
}

fn user() -> Entity {
    Entity::User(UserRow::default())
}

fn lock(days: u32) -> LockRule {
    LockRule { default: Some(DefaultRetention { mode: RetentionMode::Compliance, count: days, in_years: false }) }
}

fn configuring(change: BucketChange) -> Command {
    BucketCommand::ConfigureBucket(ConfigureBucket { bucket: ORDERS, change, revision: None, over: None }).into()
}

fn creating(bucket: BucketId, name: &str, owner: &str, changes: Vec<BucketChange>) -> BucketCommand {
    let (name, owner) = (name.into(), owner.into());
    BucketCommand::CreateBucket(CreateBucket {
        bucket,
        name,
        owner,
        location: None,
        numbered: false,
        access: None,
        changes,
    })
}

fn joining(join: SiteBucket) -> BucketChange {
    BucketChange::Replication(ReplicationChange::Join(join))
}

/// Returns a standby of the account `sales`, which has the bucket `orders`.
fn standby() -> System {
    let mut system = system();
    run(&mut system, pairing(&["sales"])).unwrap();
    report(&mut system, SiteReport::BeginCopy(COPY)).unwrap();
    follow(&mut system, COPY, "sales", Entity::Account(AccountRow::new(1))).unwrap();
    let join = SiteBucket { is_empty: true, ..view(&system).site.unwrap().bucket("orders", "sales") };
    let changes = vec![BucketChange::Versioning(Versioning::Enabled), BucketChange::Lock(lock(30)), joining(join)];
    run(&mut system, creating(ORDERS, "orders", "sales", changes)).unwrap();
    run(&mut system, BucketCommand::ActivateBucket(ORDERS)).unwrap();
    system
}

fn fail_over(system: &mut System) -> SiteRow {
    let from = view(system).site.unwrap().position;
    run(system, IamCommand::MoveSite(MoveSite { from, to: from.after_failover(100) })).unwrap();
    view(system).site.unwrap()
}

#[test]
fn the_source_changes_only_the_accounts_that_were_named() {
    let mut system = standby();
    assert_eq!(follow(&mut system, COPY, "sales", user()), Ok(()));
    assert_eq!(follow(&mut system, COPY, "root", user()), FORBIDDEN);
    assert_eq!(follow(&mut system, COPY, "new", Entity::Account(AccountRow::new(1))), FORBIDDEN);
    let closed = Entity::Account(AccountRow { state: AccountState::Closed, ..AccountRow::new(1) });
    assert_eq!(follow(&mut system, COPY, "sales", closed), FORBIDDEN);
    let site = view(&system).site.unwrap();
    assert!(site.wrapped_secret.is_empty(), "no query shows the secret");
    let changes = vec![BucketChange::Versioning(Versioning::Enabled), joining(site.bucket("other", "root"))];
    assert_eq!(run(&mut system, creating(BucketId(78), "other", "root", changes)), FORBIDDEN);
}

#[test]
fn an_account_with_buckets_is_not_given_to_a_source() {
    let mut system = standby();
    run(&mut system, creating(BucketId(78), "own", "root", Vec::new())).unwrap();
    assert_eq!(run(&mut system, pairing(&["root", "sales"])), Err(RefusalKind::AlreadyExists));
    assert_eq!(run(&mut system, pairing(&["legal"])), Err(RefusalKind::AlreadyExists), "sales would be left out");
    assert_eq!(run(&mut system, pairing(&["legal", "sales"])), Ok(()));
}

#[test]
fn nobody_at_the_standby_changes_a_followed_account() {
    let mut system = standby();
    for (account, wanted) in [("sales", FORBIDDEN), ("root", Ok(()))] {
        let change = change(&system, account, user());
        assert_eq!(run(&mut system, IamCommand::ChangeDirectory(change)), wanted);
    }
    assert_eq!(run(&mut system, creating(BucketId(78), "more", "sales", Vec::new())), FORBIDDEN);
    let mut by_client = system.mutation(configuring(BucketChange::Lock(lock(60))));
    by_client.actor = Some(Actor { principal: Some("arn".into()), ..Actor::default() });
    assert_eq!(verdict(system.apply_one(by_client)), FORBIDDEN);
    let (old, site) = (rules(&system).standing(), view(&system).site.unwrap());
    let stand = BucketChange::Replication(ReplicationChange::Stand((old, Standing::default())));
    assert_eq!(run(&mut system, configuring(stand)), Err(RefusalKind::WrongBucketState));
    let open = joining(SiteBucket { is_standby: false, ..site.bucket("orders", "sales") });
    assert_eq!(run(&mut system, configuring(open)), FORBIDDEN);
    assert_eq!(run(&mut system, configuring(BucketChange::Replication(ReplicationChange::Leave))), FORBIDDEN);
}

#[test]
fn what_could_destroy_a_version_waits_until_that_very_change_is_accepted() {
    let expiry = BucketDocument::emptying();
    for (what, command) in [
        (Destruction::Lock(lock(1)), configuring(BucketChange::Lock(lock(1)))),
        (Destruction::Expiry(expiry.content.clone()), configuring(BucketChange::PutDocument(expiry))),
        (Destruction::Deletion, BucketCommand::BeginDeleteAttempt(ORDERS).into()),
    ] {
        let mut system = standby();
        let forged = WaitingChange { is_accepted: true, ..WaitingChange::new(ORDERS, "orders", what) };
        let changes = SiteReport::Changes((COPY, vec![forged]));
        report(&mut system, changes.clone()).unwrap();
        assert_eq!(run(&mut system, command.clone()), FORBIDDEN);
        let id = view(&system).state.changes[0].id;
        run(&mut system, IamCommand::AcceptChange(id)).unwrap();
        report(&mut system, changes).unwrap();
        assert_eq!(run(&mut system, configuring(BucketChange::Lock(LockRule::default()))), FORBIDDEN);
        assert_eq!(run(&mut system, command), Ok(()));
    }
    assert_eq!(run(&mut standby(), configuring(BucketChange::Lock(lock(31)))), Ok(()), "a firmer lock does not wait");
}

#[test]
fn a_late_copy_and_one_from_before_a_failover_are_refused() {
    let (mut system, later) = (standby(), CopyStamp { read_ms: 11, ..COPY });
    report(&mut system, SiteReport::BeginCopy(later)).unwrap();
    assert_eq!(follow(&mut system, COPY, "sales", user()), STALE);
    let generation = fail_over(&mut system).position.generation;
    for copy in [later, CopyStamp { generation, ..later }] {
        assert_eq!(report(&mut system, SiteReport::BeginCopy(copy)), STALE);
        assert_eq!(follow(&mut system, copy, "sales", user()), STALE);
    }
    let own = change(&system, "sales", user());
    assert_eq!(run(&mut system, IamCommand::ChangeDirectory(own)), Ok(()));
}

#[test]
fn no_gateway_makes_a_standby_active_without_its_operators_claim() {
    let mut system = standby();
    let from = view(&system).site.unwrap().position;
    let (active, claim) = (Position { generation: 1, ..from.with(SiteRole::Active) }, from.with(SiteRole::Claiming));
    for to in [active, claim, active.with(SiteRole::Yielding)] {
        assert_eq!(run(&mut system, IamCommand::FollowSite(MoveSite { from, to })), FORBIDDEN);
    }
    run(&mut system, IamCommand::MoveSite(MoveSite { from, to: claim })).unwrap();
    assert_eq!(run(&mut system, IamCommand::FollowSite(MoveSite { from: claim, to: active })), Ok(()));
}

#[test]
fn a_gateway_ends_a_claim_only_after_it_has_lapsed() {
    let mut system = standby();
    let standby = view(&system).site.unwrap().position;
    let claim = Position { until_ms: Some(500), ..standby.with(SiteRole::Claiming) };
    run(&mut system, IamCommand::MoveSite(MoveSite { from: standby, to: claim })).unwrap();
    for to in [standby, Position { until_ms: Some(900), ..claim }] {
        assert_eq!(run(&mut system, IamCommand::FollowSite(MoveSite { from: claim, to })), FORBIDDEN);
    }
    let lapsed = claim.after_deadline(500).unwrap();
    run(&mut system, IamCommand::FollowSite(MoveSite { from: claim, to: lapsed })).unwrap();
    assert_eq!(run(&mut system, IamCommand::FollowSite(MoveSite { from: lapsed, to: standby })), Ok(()));
}

#[test]
fn the_rule_for_the_other_site_ends_only_with_the_pair() {
    let mut system = standby();
    let site = fail_over(&mut system);
    run(&mut system, configuring(joining(site.bucket("orders", "sales")))).unwrap();
    run(&mut system, configuring(BucketChange::Replication(ReplicationChange::Remove))).unwrap();
    let now = rules(&system);
    assert!(now.site_rule().is_some() && site.is_obeyed_by(&now) && now.resync.is_none(), "{now:?}");
    run(&mut system, IamCommand::UnpairSite).unwrap();
    run(&mut system, configuring(BucketChange::Replication(ReplicationChange::Leave))).unwrap();
    assert_eq!(rules(&system).replication, None);
    assert_eq!(run(&mut system, configuring(joining(site.bucket("orders", "sales")))), FORBIDDEN);
}

/// The first copy of a new pair is read before its buckets join. A standby that took one for compared would not look for the tags
/// and holds that it has set meanwhile.
#[test]
fn a_comparison_ends_with_its_pair() {
    let mut rules = rules(&standby());
    rules.twin = Some(Twin { pair_id: ORDERS, peer_id: Some(ORDERS), is_compared: true });
    crate::replication::replicas::change_rules(&mut rules, &ReplicationChange::Leave).unwrap();
    assert_eq!(rules.twin.map(|twin| twin.is_compared), Some(false));
}
