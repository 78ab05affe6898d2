//! Tests that attempts at privilege escalation fail. Each test also shows the case that is allowed.

use crate::policies::world::*;
use plinth_iam::authorisation::Layer;
use plinth_iam::policy::PolicyKind;
use plinth_iam::principal::{Session, bind_principals, managed_policy};
use plinth_iam::{Action, Denial, ObjectAcl, Principal, Resource, explain};
use plinth_protocol::iam::*;
use serde_json::{Value, json};

const ACCOUNT: Resource<'_> = Resource::Account { account: "own", arn: "*" };
const ROLE: Resource<'_> = Resource::Role { account: "own", role: "etl" };

fn naming(effect: &str, principal: &str) -> Value {
    json!({"Effect": effect, "Principal": {"AWS": principal}, "Action": "s3:*", "Resource": "arn:aws:s3:::lake*"})
}

fn restricted(principal: &Principal, statements: &Value) -> Principal {
    in_session(principal, Session { policy: Some(compiled(statements)), ..Session::default() })
}

fn root(account: &str) -> Principal {
    Principal::of(account, Subject::Root)
}

#[test]
fn children_lose_what_their_parent_loses() {
    let mut before = World::new();
    let user = before.user("own", "ann", inline(&allow("*")));
    let job = before.service_account("own", Some(&allow("*")));
    let children = [restricted(&user, &allow("*")), in_session(&job, Session::default()), job];
    let row = before.directory.account("own").unwrap().users.get("ann").unwrap().row.clone();
    let changes: [&dyn Fn(&mut World); 7] = [
        &|world| drop(world.user("own", "ann", Permissions::default())),
        &|world| {
            let boundary = Some(world.managed("own", "bound", &allow("s3:PutObject")));
            world.user("own", "ann", Permissions { boundary, ..inline(&allow("*")) });
        },
        &|world| drop(world.bucket_policy(&naming("Deny", &iam_arn("own", "user/ann")))),
        &|world| world.put("own", Entity::User(UserRow { disabled: true, ..row.clone() })),
        &|world| world.remove(EntityKind::User, "ann"),
        &|world| {
            world.put("own", Entity::User(UserRow { label: Label { id: "new".into(), ..label("ann") }, ..row.clone() }))
        },
        &|world| world.put("own", Entity::Account(AccountRow { state: AccountState::Suspended, ..AccountRow::new(0) })),
    ];
    for (index, change) in changes.iter().enumerate() {
        let mut after = before.clone();
        change(&mut after);
        assert!(children.iter().all(|child| before.get(child).is_ok() && after.get(child).is_err()), "change {index}");
    }
}

#[test]
fn restricted_credentials_change_no_identity_and_assume_no_role() {
    let mut world = World::new();
    let user = world.user("own", "ann", inline(&allow("*")));
    let role = world.role("own", inline(&allow("*")), &trusting("*"));
    let nearly_all = json!([allow("*"), {"Effect": "Deny", "Action": "s3:DeleteObject", "Resource": "*"}]);
    let job = world.service_account("own", Some(&nearly_all));
    let policy_arns = vec![world.managed("own", "nearly", &nearly_all)];
    let by_arn = in_session(&role, Session { policy_arns, ..Session::default() });
    let children = [
        by_arn,
        restricted(&role, &nearly_all),
        restricted(&root("own"), &nearly_all),
        in_session(&job, Session::default()),
        job,
    ];
    let verbs = "Add Attach Create Delete Detach Put Remove Revoke Set Tag Untag Update";
    let changes = Action::ALL
        .iter()
        .filter(|action| verbs.split(' ').any(|verb| action.name().starts_with(&format!("iam:{verb}"))));
    for (action, resource) in changes.map(|action| (*action, ACCOUNT)).chain([(Action::AssumeRole, ROLE)]) {
        assert_eq!((world.ask(&user, action, resource), world.ask(&role, action, resource)), (Ok(()), Ok(())));
        for child in &children {
            assert_eq!(world.ask(child, action, resource), Err(Denial::Credentials), "{action}");
        }
    }
    let session = in_session(&user, Session::default());
    assert_eq!(world.ask(&session, Action::GetSessionToken, ACCOUNT), Err(Denial::Credentials));
    for child in [session, world.service_account("own", None)] {
        assert_eq!(world.ask(&child, Action::CreateAccessKey, ACCOUNT), Err(Denial::Credentials));
    }
}

#[test]
fn a_session_gains_nothing_when_its_policy_is_deleted_or_unreadable() {
    let mut world = World::new();
    let role = world.role("own", inline(&allow("*")), &trusting("*"));
    let policy_arns = vec![world.managed("own", "one", &allow("*")), world.managed("own", "two", &allow("*"))];
    let session = in_session(&role, Session { policy_arns, ..Session::default() });
    assert_eq!(world.get(&session), Ok(()));
    world.managed("own", "two", &json!({"Effect": "Deny", "Action": "s3:OfALaterVersion", "Resource": "*"}));
    assert_eq!(world.get(&session), Err(Denial::Explicit(Layer::Session)));
    world.remove(EntityKind::Policy, "two");
    assert_eq!(world.get(&session), Err(Denial::Explicit(Layer::Session)));
}

#[test]
fn sessions_are_revoked_by_account_user_and_role() {
    let mut world = World::new();
    let (revoke_before_ms, permissions) = (Some(50), inline(&allow("*")));
    let user =
        UserRow { label: label("ann"), permissions: permissions.clone(), revoke_before_ms, ..UserRow::default() };
    let role = RoleRow { label: label("etl"), permissions, revoke_before_ms, ..RoleRow::default() };
    for (principal, entity) in [
        (world.service_account("own", None), Entity::User(user)),
        (Principal::of("own", Subject::Role(label("etl").id)), Entity::Role(role)),
        (root("own"), Entity::Account(AccountRow { revoke_before_ms, ..AccountRow::new(0) })),
    ] {
        world.put("own", entity);
        let outcomes =
            [49, 50].map(|issued_ms| world.get(&in_session(&principal, Session { issued_ms, ..Session::default() })));
        assert_eq!(outcomes, [Err(Denial::Inactive), Ok(())]);
    }
}

#[test]
fn a_name_passes_on_denials_but_no_permissions() {
    for (effect, permissions) in [("Allow", Permissions::default()), ("Deny", inline(&allow("*")))] {
        let mut world = World::new();
        let first = world.user("own", "ann", permissions.clone());
        world.bucket_policy(&naming(effect, &iam_arn("own", "user/ann")));
        for label in [Label { name: "renamed".into(), ..label("ann") }, Label { id: "new".into(), ..label("ann") }] {
            world.put("own", Entity::User(UserRow { label, permissions: permissions.clone(), ..UserRow::default() }));
        }
        assert_eq!(world.get(&first).is_ok(), effect == "Allow");
        assert!(world.get(&Principal::of("own", Subject::User("new".into()))).is_err());
        for absent in [iam_arn("own", "user/bob"), iam_arn("own", "user/path/ann"), iam_arn("nobody", "root")] {
            assert!(
                bind_principals(&world.directory, &document(&naming(effect, &absent)), PolicyKind::Bucket).is_err()
            );
        }
    }
}

#[test]
fn a_managed_policy_has_one_arn() {
    let mut world = World::new();
    let arn = world.managed("own", "Admin", &allow("*"));
    let found = |arn: &str| managed_policy(world.directory.account("own").unwrap(), arn).is_some();
    assert!(found(&arn) && found("arn:aws:iam::aws:policy/AdministratorAccess"));
    assert!(
        !found(&arn.to_lowercase())
            && !found(&iam_arn("own", "policy/x/Admin"))
            && !found(&iam_arn("other", "policy/Admin"))
    );
}

#[test]
fn a_role_needs_its_trust_and_across_accounts_a_permission_too() {
    for (account, trusted, without_permission, with_permission) in [
        ("own", iam_arn("own", "user/ann"), true, true),
        ("own", iam_arn("own", "root"), false, true),
        ("own", iam_arn("other", "root"), false, false),
        ("other", iam_arn("other", "user/ann"), false, true),
        ("other", "*".into(), false, true),
        ("other", iam_arn("own", "root"), false, false),
    ] {
        for (action, expected) in [("s3:*", without_permission), ("*", with_permission)] {
            let mut world = World::new();
            let user = world.user(account, "ann", inline(&allow(action)));
            world.role("own", Permissions::default(), &trusting(&trusted));
            assert_eq!(world.ask(&user, Action::AssumeRole, ROLE).is_ok(), expected, "{account} {trusted} {action}");
            assert!(world.ask(&Principal::Anonymous, Action::AssumeRole, ROLE).is_err());
            assert_eq!(world.ask(&user, Action::ListUsers, ACCOUNT).is_ok(), (account, action) == ("own", "*"));
        }
    }
}

#[test]
fn a_token_counts_only_for_its_own_issuer() {
    let mut world = World::new();
    let arn = |host| iam_arn("own", &format!("oidc-provider/{host}"));
    for host in ["id.example", "id.example:8443"] {
        world.put("own", Entity::Provider(ProviderRow { label: label(host), ..ProviderRow::default() }));
    }
    let trust = json!([trusting("*"), {"Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity",
        "Principal": {"Federated": [arn("id.example"), arn("id.example:8443")]},
        "Condition": {"StringEquals": {"id.example:sub": "ann"}}}]);
    let role = world.role("own", inline(&allow("*")), &trust);
    let assumes = |host, claim: &str, value: &str| {
        let token =
            Principal::Federated { provider_arn: arn(host), claims: [(claim.into(), vec![value.into()])].into() };
        world.ask(&token, Action::AssumeRoleWithWebIdentity, ROLE).is_ok()
    };
    assert!(assumes("id.example", "sub", "ann"));
    assert!(
        !assumes("id.example", "sub", "bob")
            && !assumes("id.example", "SUB", "ann")
            && !assumes("id.example:8443", "sub", "ann")
    );
    let session = in_session(&role, Session { provider_arn: Some(arn("id.example")), ..Session::default() });
    assert_eq!(world.get(&session), Ok(()));
    world.remove(EntityKind::Provider, "id.example");
    assert_eq!(world.get(&session), Err(Denial::Inactive));
}

#[test]
fn a_request_cannot_supply_keys_of_the_principal() {
    let mut world = World::new();
    let mut statement = allow("*");
    statement["Sid"] = "Red".into();
    statement["Condition"] = json!({"StringEquals": {"aws:PrincipalTag/team": "red"}});
    let user = world.user("own", "ann", inline(&json!([allow("iam:*"), statement])));
    let simulate =
        |world: &World| explain(&world.directory, &user, Action::GetObject, world.object("key"), &world.context);
    assert_eq!(simulate(&world).missing_keys, ["aws:PrincipalTag/team"]);
    world.context = context(&[("aws:PrincipalTag/team", "red")]);
    assert!(world.get(&user).is_err());
    let deciding: Vec<_> = simulate(&world).deciding().map(|matched| (matched.index, matched.sid.clone())).collect();
    assert_eq!(deciding, [(1, Some("Red".into()))]);
}

#[test]
fn the_bucket_policy_stays_with_its_owner() {
    let mut world = World::new();
    let put =
        |world: &World, principal| world.ask(&principal, Action::PutBucketPolicy, Resource::Bucket(&world.bucket));
    let administrator = world.user("own", "ann", inline(&allow("*")));
    world.bucket_policy(&naming("Deny", "*"));
    assert_eq!(put(&world, root("own")), Ok(()));
    assert!(world.get(&root("own")).is_err() && put(&world, administrator).is_err());
    assert!(put(&world, restricted(&root("own"), &allow("s3:GetObject"))).is_err());
    world.bucket_policy(&naming("Allow", &iam_arn("other", "root")));
    assert_eq!((world.get(&root("other")), put(&world, root("other"))), (Ok(()), Err(Denial::OwnerOnly)));
    world.put("own", Entity::Account(AccountRow { state: AccountState::Suspended, ..AccountRow::new(0) }));
    assert_eq!(world.get(&root("other")), Err(Denial::OwnerSuspended));
}

#[test]
fn the_public_access_block_shuts_out_all_but_the_owner() {
    let mut world = World::new();
    let callers = [world.user("own", "ann", Permissions::default()), root("other"), Principal::Anonymous];
    let access = world.bucket_policy(&json!([naming("Allow", "*"), naming("Allow", &iam_arn("other", "root"))]));
    assert_eq!(callers.each_ref().map(|caller| world.get(caller).is_ok()), [true, false, false]);
    world.put("own", Entity::Bucket(BucketAccess { public_access: None, ..access }));
    assert_eq!(callers.each_ref().map(|caller| world.get(caller).is_ok()), [true; 3]);
}

#[test]
fn acls_count_only_as_ownership_and_the_block_allow() {
    use Ownership::{BucketOwnerEnforced as Enforced, ObjectWriter as Writer};
    let mut world = World::new();
    let [own_user, other_user] = ["own", "other"].map(|account| world.user(account, "ann", Permissions::default()));
    let callers = [root("own"), own_user, root("other"), other_user, Principal::Anonymous];
    let access = world.bucket_policy(&naming("Allow", &iam_arn("own", "user/ann")));
    for (ownership, ignore_acls, owner, grant, expected) in [
        (Enforced, false, "other", (Grantee::AllUsers, Permission::Read), "++---"),
        (Writer, false, "own", (Grantee::AllUsers, Permission::Read), "+++-+"),
        (Writer, true, "own", (Grantee::AllUsers, Permission::Read), "++---"),
        (Writer, false, "own", (Grantee::AllUsers, Permission::ReadAcp), "++---"),
        (Writer, false, "own", (Grantee::AuthenticatedUsers, Permission::Read), "+++--"),
        (Writer, true, "own", (Grantee::Account("other".into()), Permission::FullControl), "+++--"),
        (Writer, false, "other", (Grantee::LogDelivery, Permission::Read), "--+--"),
        (Writer, false, "other", (Grantee::Account("own".into()), Permission::Read), "+-+--"),
    ] {
        let public_access = Some(PublicAccessBlock { ignore_acls, ..PublicAccessBlock::default() });
        world.put("own", Entity::Bucket(BucketAccess { ownership: Some(ownership), public_access, ..access.clone() }));
        let acl = Acl { owner: owner.into(), grants: vec![grant] };
        let object = Resource::Object { bucket: &world.bucket, key: "key", acl: ObjectAcl::Known(Some(&acl)) };
        let found = callers.iter().map(|caller| world.ask(caller, Action::GetObject, object).map_or('-', |()| '+'));
        assert_eq!(found.collect::<String>(), expected, "{ownership:?} {acl:?}");
        assert_eq!(world.get(&root("own")).err(), (ownership == Writer).then_some(Denial::NeedsObjectAcl));
        assert!(world.ask(&root("other"), Action::PutObject, object).is_err(), "only the bucket's ACL allows writing");
    }
}
