//! Tests of the IAM directory: its compare-and-set, its size limits, access keys from older versions of Plinth, and the
//! updating of gateways' copies.

use super::system::{founding, system};
use super::*;
use crate::iam::REMOVALS_KEPT_MAX;
use plinth_iam::directory::{Directory, Follower};
use plinth_protocol::iam::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

type System = Replica<MemoryStore>;

fn page(system: &System, after: u64) -> DirectoryPage {
    match system.query(Query::Directory(after)) {
        Reply::Directory(page) => page,
        other => panic!("{other:?}"),
    }
}

fn catch_up(system: &System, follower: &mut Follower) -> Directory {
    let mut pages = (0..100).filter_map(|_| follower.handle_page(page(system, follower.after())).cloned());
    pages.next().expect("the copy catches up")
}

fn load(system: &System) -> Directory {
    catch_up(system, &mut Follower::default())
}

fn run(system: &mut System, command: impl Into<Command>) -> Result<(), RefusalKind> {
    match system.run(command.into()) {
        Outcome::Refused(refusal) => Err(refusal.kind),
        _ => Ok(()),
    }
}

fn change_at(system: &mut System, seen: DirectoryEpoch, account: &str, edits: Vec<Edit>) -> Result<(), RefusalKind> {
    run(
        system,
        IamCommand::ChangeDirectory(DirectoryChange { account: account.into(), seen, edits, has_priority: false }),
    )
}

fn change(system: &mut System, account: &str, edits: impl IntoIterator<Item = Edit>) -> Result<(), RefusalKind> {
    change_at(system, page(system, u64::MAX).epoch, account, edits.into_iter().collect())
}

fn user(name: impl ToString, path: &str) -> Edit {
    let label = Label { name: name.to_string(), id: name.to_string(), path: path.into(), ..Label::default() };
    Edit::Put(Entity::User(UserRow { label, ..UserRow::default() }))
}

fn no_user(name: impl ToString) -> Edit {
    Edit::Remove((EntityKind::User, name.to_string()))
}

fn account(state: AccountState, limits: AccountLimits) -> Edit {
    Edit::Put(Entity::Account(AccountRow { state, limits, ..AccountRow::new(1) }))
}

fn users(directory: &Directory) -> BTreeMap<String, String> {
    let all = directory.account("root").unwrap().users.iter();
    all.map(|user| (user.row.label.name.clone(), user.row.label.path.clone())).collect()
}

fn bucket(system: &mut System, id: u64, owner: &str) -> Result<(), RefusalKind> {
    let access = Some(BucketAccess { ownership: None, ..BucketAccess::private(BucketId(0)) });
    let (bucket, name) = (BucketId(id), format!("b{id}"));
    let create = CreateBucket {
        bucket,
        name,
        owner: owner.into(),
        location: None,
        numbered: false,
        access,
        changes: Vec::new(),
    };
    run(system, BucketCommand::CreateBucket(create))
}

#[test]
fn change_is_refused_if_its_own_account_has_changed_since() {
    let mut system = system();
    change(&mut system, "other", [account(AccountState::Active, AccountLimits::default())]).unwrap();
    let seen = load(&system).epoch();
    assert_eq!(change_at(&mut system, seen, "other", vec![user("a", "/")]), Ok(()));
    assert_eq!(change_at(&mut system, seen, "root", vec![user("a", "/")]), Ok(()));
    for seen in [seen, DirectoryEpoch { number: 1000, ..seen }] {
        assert_eq!(change_at(&mut system, seen, "root", vec![user("b", "/")]), Err(RefusalKind::StaleEpoch));
    }
    assert_eq!(change(&mut system, "nobody", [user("a", "/")]), Err(RefusalKind::NoSuchAccount));
    assert_eq!(change(&mut system, "root", [user("b", "/"), no_user("b")]), Err(RefusalKind::Invalid));
    assert_eq!(users(&load(&system)).len(), 1);
}

#[test]
fn account_that_changes_without_pause_lets_an_operator_in_at_the_second_try() {
    let mut system = system();
    let race = |system: &mut System| {
        let (seen, edits) = (load(system).epoch(), vec![no_user("thief")]);
        let by_gateway = change(system, "root", [user("thief", "/")]);
        let change = DirectoryChange { account: "root".into(), seen, edits, has_priority: true };
        (by_gateway.is_ok(), run(system, IamCommand::ChangeDirectory(change)).is_ok())
    };
    assert_eq!([(); 3].map(|()| race(&mut system)), [(true, false), (false, true), (true, false)]);
    system.now_ms += 3000;
    assert_eq!(change(&mut system, "root", [user("a", "/")]), Ok(()), "the operator has not come back");
}

#[test]
fn keys_of_an_older_cluster_are_adopted_with_the_level_and_keep_their_accounts() {
    let mut old = founding();
    old.map.feature_level = 4;
    old.keys.push(AccessKeyRow { id: "second".into(), account: "tenant".into(), ..old.keys[0].clone() });
    let mut system = Replica::new(MemoryStore::new(), GROUP_SYSTEM);
    run(&mut system, ClusterCommand::Found(Box::new(old))).unwrap();
    assert!(!load(&system).is_adopted());
    run(&mut system, ClusterCommand::RaiseFeatureLevel(5)).unwrap();
    let directory = load(&system);
    for (id, owner) in [("first", "root"), ("second", "tenant")] {
        let (account, key) = directory.key(id).unwrap();
        assert_eq!((&*account.name, account.row.state, &key.subject), (owner, AccountState::Active, &Subject::Root));
    }
    run(&mut system, IamCommand::RevokeAccessKey("second".into())).unwrap();
    assert!(load(&system).key("second").is_none());
}

#[test]
fn older_gateways_learn_of_no_key_that_is_restricted() {
    let mut system = system();
    let is_told = |system: &System, id: &str| matches!(system.query(Query::AccessKey(id.into())), Reply::AccessKey(_));
    let first = load(&system).key("first").unwrap().1.clone();
    let of_user = KeyRow { id: "user's".into(), subject: Subject::User("u".into()), ..first.clone() };
    change(&mut system, "root", [Edit::Put(Entity::Key(of_user))]).unwrap();
    assert!(!is_told(&system, "user's"));
    for (state, told) in [(AccountState::Suspended, false), (AccountState::Active, true)] {
        change(&mut system, "root", [account(state, AccountLimits::default())]).unwrap();
        assert_eq!(is_told(&system, "first"), told);
    }
    change(&mut system, "root", [Edit::Put(Entity::Key(KeyRow { inactive: true, ..first }))]).unwrap();
    assert!(!is_told(&system, "first"));
}

#[test]
fn account_can_not_take_the_key_or_the_bucket_of_another() {
    let mut system = system();
    change(&mut system, "other", [account(AccountState::Active, AccountLimits::default())]).unwrap();
    bucket(&mut system, 1, "root").unwrap();
    let key = Edit::Put(Entity::Key(load(&system).key("first").unwrap().1.clone()));
    change(&mut system, "other", [Edit::Remove((EntityKind::Key, "first".into()))]).unwrap();
    assert_eq!(change(&mut system, "other", [key]), Err(RefusalKind::AlreadyExists));
    assert_eq!(&*load(&system).key("first").unwrap().0.name, "root");
    let access = Edit::Put(Entity::Bucket(BucketAccess::private(BucketId(1))));
    assert_eq!(change(&mut system, "other", [access]), Err(RefusalKind::NoSuchBucket));
}

#[test]
fn buckets_are_counted_take_their_access_along_and_keep_their_account_open() {
    let mut system = system();
    let limits = AccountLimits { buckets: Some(1), ..AccountLimits::default() };
    change(&mut system, "other", [account(AccountState::Active, limits.clone())]).unwrap();
    bucket(&mut system, 1, "other").unwrap();
    assert_eq!(bucket(&mut system, 2, "other"), Err(RefusalKind::TooManyBuckets));
    assert_eq!(load(&system).bucket("other", BucketId(1)).unwrap().row.ownership, None);
    let close = account(AccountState::Closed, limits.clone());
    assert_eq!(change(&mut system, "other", [close.clone()]), Err(RefusalKind::BucketNotEmpty));
    run(&mut system, BucketCommand::BeginDeleteBucket(BucketId(1))).unwrap();
    run(&mut system, BucketCommand::RemoveBucket(BucketId(1))).unwrap();
    assert!(load(&system).bucket("other", BucketId(1)).is_none());
    change(&mut system, "other", [close]).unwrap();
    assert_eq!(bucket(&mut system, 3, "other"), Err(RefusalKind::NoSuchAccount));
    assert_eq!(change(&mut system, "other", [account(AccountState::Active, limits)]), Err(RefusalKind::NoSuchAccount));
}

#[test]
fn full_account_takes_nothing_new_but_revocations_and_removals() {
    let mut system = system();
    let limits = AccountLimits { directory_bytes: Some(4096), ..AccountLimits::default() };
    change(&mut system, "root", [account(AccountState::Active, limits)]).unwrap();
    let made = (0..100).take_while(|name| change(&mut system, "root", [user(name, "/")]).is_ok()).count();
    assert!((10..16).contains(&made), "{made}");
    let longest = (1..400).take_while(|length| change(&mut system, "root", [user(0, &"/".repeat(*length))]).is_ok());
    assert!(longest.count() < 300, "it is full to the last byte");
    let row = load(&system).account("root").unwrap().users.get("1").unwrap().row.clone();
    let revoked = UserRow { disabled: true, revoke_before_ms: Some(START_MS), ..row };
    change(&mut system, "root", [Edit::Put(Entity::User(revoked))]).unwrap();
    assert_eq!(change(&mut system, "root", [user("more", "/")]), Err(RefusalKind::LimitExceeded));
    change(&mut system, "root", (0..3).map(no_user)).unwrap();
    change(&mut system, "root", [user("more", "/")]).unwrap();
}

#[test]
fn copy_that_has_missed_forgotten_removals_is_loaded_anew() {
    let (mut system, mut follower) = (system(), Follower::default());
    change(&mut system, "root", (0..1000).map(|number| user(format!("old{number}"), "/"))).unwrap();
    change(&mut system, "root", [user("revoked", "/")]).unwrap();
    assert_eq!(users(&catch_up(&system, &mut follower)).len(), 1001);
    change(&mut system, "root", [no_user("revoked")]).unwrap();
    for _ in 0..=REMOVALS_KEPT_MAX / 1000 {
        change(&mut system, "root", (0..1000).map(|name| user(name, "/"))).unwrap();
        change(&mut system, "root", (0..1000).map(no_user)).unwrap();
    }
    assert!(page(&system, 0).horizon > follower.after());
    assert_eq!(users(&catch_up(&system, &mut follower)).len(), 1000);
}

#[test]
fn copy_drops_the_changes_that_a_recovery_has_lost() {
    let (mut lost, mut survivor, mut follower) = (system(), system(), Follower::default());
    change(&mut lost, "root", [user("lost", "/")]).unwrap();
    let seen = catch_up(&lost, &mut follower).epoch();
    run(
        &mut survivor,
        ClusterCommand::Recover(Recovery { node: NodeId(1), lost: vec![], at_ms: START_MS, groups: Vec::new() }),
    )
    .unwrap();
    change(&mut survivor, "root", [user("new", "/")]).unwrap();
    assert_eq!(change_at(&mut survivor, seen, "root", vec![user("late", "/")]), Err(RefusalKind::StaleEpoch));
    assert_eq!(Vec::from_iter(users(&catch_up(&survivor, &mut follower)).into_keys()), ["new"]);
}

proptest! {
    /// Pages of two rows, with changes between any two of them.
    #[test]
    fn copy_shows_only_states_that_the_group_has_had(steps in prop::collection::vec((0..4u8, 0..6u8), 0..80)) {
        let (mut system, mut follower, mut model) = (system(), Follower::default(), BTreeMap::new());
        for (step, (kind, name)) in (0u32..).zip::<Vec<(u8, u8)>>(steps) {
            if kind == 0 {
                change(&mut system, "root", [user(name, &step.to_string())]).unwrap();
                model.insert(name.to_string(), step.to_string());
            } else if kind == 1 {
                change(&mut system, "root", [no_user(name)]).unwrap();
                model.remove(&name.to_string());
            } else {
                let mut page = page(&system, follower.after());
                page.more = page.rows.len() > 2;
                page.rows.truncate(2);
                if let Some(directory) = follower.handle_page(page) {
                    prop_assert_eq!(&users(directory), &model);
                }
            }
        }
        prop_assert_eq!(users(&catch_up(&system, &mut follower)), model);
    }
}

#[test]
fn a_secret_under_an_old_version_can_stay_but_not_come_or_come_back() {
    use plinth_protocol::iam::secrets::{NewSecrets, join_version};
    use plinth_protocol::keys::encryption::{AddKek, KekScope, KekVersion, KmsKey};
    let mut system = system();
    let secret = |version| Hidden(join_version(version, Bytes::from_static(&[9; 48])));
    let root_key = |id: &str, version| {
        let (id, account, created) = (id.into(), "root".into(), HybridTime(0));
        IamCommand::CreateAccessKey(AccessKeyRow {
            id,
            wrapped_secret: secret(version),
            account,
            created,
            description: None,
        })
    };
    let row = |system: &System| load(system).key("OLD").unwrap().1.clone();
    let put = |row: KeyRow| vec![Edit::Put(Entity::Key(row))];
    run(&mut system, root_key("OLD", 0)).unwrap();
    for number in [1, 2] {
        let kms_key = KmsKey { provider: "file".into(), name: "root".into(), is_own: false };
        let version = KekVersion { number, kms_key, wrapped: Bytes::from_static(b"w"), created: HybridTime(0) };
        run(&mut system, KeyCommand::AddKek(AddKek { scope: KekScope::Secrets, version })).unwrap();
    }
    let old = row(&system);
    for version in [0, 1, 3] {
        assert_eq!(run(&mut system, root_key("LATE", version)), Err(RefusalKind::KekTooOld));
        let late = KeyRow { id: "LATE".into(), wrapped_secret: secret(version), ..old.clone() };
        assert_eq!(change(&mut system, "root", put(late)), Err(RefusalKind::KekTooOld));
    }
    let (wrapped_private_key, wrapped_seed, public_key) = (secret(2), secret(1), Bytes::new());
    let signer = SessionKeyRow { id: "S".into(), created_ms: 0, public_key, wrapped_private_key, wrapped_seed };
    assert_eq!(change(&mut system, ACCOUNT_NONE, [Edit::Put(Entity::SessionKey(signer))]), Err(RefusalKind::KekTooOld));
    run(&mut system, root_key("NEW", 2)).unwrap();
    change(&mut system, "root", put(KeyRow { inactive: true, ..old.clone() })).unwrap();

    let (seen, key) = (page(&system, u64::MAX).epoch, Entity::Key(old.clone()).key("root"));
    let rewrap = |old, new| {
        IamCommand::RewrapSecrets(vec![NewSecrets { key: key.clone(), old: vec![secret(old)], new: vec![secret(new)] }])
    };
    assert_eq!(run(&mut system, rewrap(0, 1)), Err(RefusalKind::KekTooOld));
    run(&mut system, rewrap(1, 2)).unwrap();
    assert_eq!(row(&system).wrapped_secret, secret(0), "it has another secret than was compared");
    run(&mut system, rewrap(0, 2)).unwrap();
    assert_eq!(row(&system), KeyRow { inactive: true, wrapped_secret: secret(2), ..old.clone() });
    assert_eq!(change_at(&mut system, seen, "root", put(old.clone())), Err(RefusalKind::StaleEpoch));
    assert_eq!(change(&mut system, "root", put(old)), Err(RefusalKind::KekTooOld));
}
