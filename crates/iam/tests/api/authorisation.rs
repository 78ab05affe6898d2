//! Tests of which callers may use which IAM actions. The result type guarantees that a refusal has no edits.

use crate::api::world::{ALL, DENIED, World, allow, document, params, root, statement, texts};
use plinth_iam::Principal;
use plinth_iam::api::OPERATIONS;
use plinth_iam::policy::{Policy, PolicyKind};
use plinth_iam::principal::{Identity, Session};
use plinth_protocol::iam::Subject;

#[test]
fn each_action_needs_its_own_permission_on_its_own_resource() {
    let mut world = World::full();
    for operation in OPERATIONS {
        let ((line, code), action) = (world.sample(operation), format!("iam:{}", operation.name()));
        let resource = match operation.resource().split([' ', ',']).next().expect("a word") {
            "*" => "*".to_owned(),
            kind => format!("~{kind}*/team/*"),
        };
        let only = allow(&action, &resource);
        let other_actions = allow(&action, "*").replace(r#""Action""#, r#""NotAction""#);
        let other_resources = allow("*", &resource).replace("Resource", "NotResource");
        for (statement, code) in [(only, code), (other_actions, DENIED), (other_resources, DENIED)] {
            let me = world.me(&[statement]);
            world.expect(&me, code, &[&line]);
        }
        world.expect(&Principal::Anonymous, "MissingAuthenticationToken", &[&line]);
    }
}

#[test]
fn a_refusal_is_the_same_whether_or_not_the_entity_exists() {
    let (mut full, mut empty) = (World::full(), World::empty());
    let elsewhere = [allow("iam:*", "~user/elsewhere/*")];
    let (in_full, in_empty) = (full.me(&elsewhere), empty.me(&elsewhere));
    for (line, _) in OPERATIONS.iter().map(|operation| full.sample(operation)) {
        full.expect(&in_full, DENIED, &[&line]);
        assert_eq!(full.decide(&in_full, &params(&line)), empty.decide(&in_empty, &params(&line)));
    }
}

#[test]
fn no_action_tells_another_account_what_exists() {
    let (full, mut empty, other) = (World::full(), World::empty(), Principal::of("other", Subject::Root));
    // Both are to draw the same ids.
    while empty.directory.epoch() != full.directory.epoch() {
        empty.new_key("");
    }
    let mut worlds = [full.clone(), empty];
    // The second time the other account has identities of the same names, to which it could attach what is not its own.
    for _ in 0..2 {
        for (line, _) in OPERATIONS.iter().map(|operation| full.sample(operation)) {
            let [with, without] = worlds.each_ref().map(|world| world.decide(&other, &params(&line)));
            assert_eq!(with, without, "{line}");
            assert!(with.is_err() || !(line.contains('~') || line.contains(&full.key)), "{line}");
        }
        for line in [
            "CreateUser UserName=Used",
            "CreateGroup GroupName=Used",
            "CreateRole RoleName=Used AssumeRolePolicyDocument=TRUST",
        ] {
            for world in &mut worlds {
                let edits = world.decide(&other, &params(line)).map(|(edits, _)| edits);
                world.directory.edit("other", edits.unwrap_or_default());
            }
        }
    }
    worlds[0].expect(&other, DENIED, &["AttachRolePolicy RoleName=Used PolicyArn=~policy/team/Used"]);
}

/// MinIO's CVE-2021-43858 and CVE-2022-24842.
#[test]
fn a_user_who_manages_its_own_credentials_reaches_no_others() {
    let mut world = World::full();
    let me =
        world.me(&["iam:*AccessKey*", "iam:*ServiceAccount*"].map(|action| allow(action, "~user/${aws:username}")));
    world.run("CreateServiceAccount UserName=me ServiceAccountName=job");
    let holders = ["UserName=me", "ServiceAccountName=job", "UserName=Used", "ServiceAccountName=Used", ""];
    let keys = holders.map(|holder| world.new_key(holder));
    for (index, holder) in holders.iter().enumerate() {
        // Without a name a call is about its caller, never about the root.
        let about = index % 4;
        let code = if about < 2 { "ok" } else { DENIED };
        world.expect(&me, code, &[&format!("CreateAccessKey {holder}"), &format!("ListAccessKeys {holder}")]);
        for (owner, key) in keys.iter().enumerate() {
            let code = if code == "ok" && owner != about { "NoSuchEntity" } else { code };
            let both = format!("{holder} AccessKeyId={key}");
            world.expect(
                &me,
                code,
                &[&format!("DeleteAccessKey {both}"), &format!("UpdateAccessKey {both} Status=Active")],
            );
            world.expect(
                &me,
                if owner < 2 { "ok" } else { DENIED },
                &[&format!("GetAccessKeyLastUsed AccessKeyId={key}")],
            );
        }
    }
    let wider = [
        "CreateServiceAccount UserName=Used ServiceAccountName=me",
        "CreateServiceAccount UserName=root ServiceAccountName=me",
        "UpdateServiceAccount ServiceAccountName=Used PolicyDocument=ALL",
        "PutUserPolicy UserName=me PolicyName=more PolicyDocument=ALL",
        "ListServiceAccounts",
    ];
    world.expect(&me, DENIED, &wider);
    let smuggled = [
        "CreateAccessKey UserName=me ServiceAccountName=Used",
        "UpdateServiceAccount ServiceAccountName=job UserName=Used",
    ];
    world.expect(&me, "ValidationError", &smuggled);
    let of_root = format!("UpdateAccessKey AccessKeyId={} Status", keys[4]);
    world.expect(&root(), DENIED, &["CreateAccessKey", &format!("{of_root}=Active")]);
    world.expect(&root(), "ok", &[&format!("{of_root}=Inactive")]);
}

/// MinIO's CVE-2024-24747 and CVE-2025-62506.
#[test]
fn derived_credentials_change_nothing_even_if_their_parent_may() {
    let mut world = World::full();
    let mut id =
        |kind: &str| texts(&world.run(&format!("Get{kind} {kind}Name=Used")), &format!("{kind}.{kind}Id")).concat();
    let session = |subject, policy| {
        let session = Some(Session { policy, ..Session::default() });
        Principal::Identity(Identity { account: "own".into(), subject, session })
    };
    let derived = [
        Principal::of("own", Subject::ServiceAccount(id("ServiceAccount"))),
        session(Subject::Role(id("Role")), Policy::parse(ALL, PolicyKind::Identity).ok()),
        session(Subject::User(id("User")), None),
        session(Subject::Root, None),
    ];
    let parents = [Principal::of("own", Subject::User(id("User"))), session(Subject::Role(id("Role")), None)];
    for (line, code) in OPERATIONS.iter().map(|operation| world.sample(operation)) {
        parents.iter().for_each(|parent| world.expect(parent, code, &[&line]));
        if ["Get", "List", "Simulate"].iter().any(|verb| line.starts_with(verb)) {
            assert!(!world.decide(&root(), &params(&line)).is_ok_and(|(edits, _)| !edits.is_empty()), "{line}");
        } else {
            derived.iter().for_each(|child| world.expect(child, DENIED, &[&line]));
        }
    }
    world.expect(&parents[1], "ValidationError", &["CreateAccessKey", "ListAccessKeys"]);
    world.run("RevokeRoleSessions RoleName=Used");
    world.run("UpdateUserStatus UserName=Used Status=Inactive");
    parents.iter().chain(&derived).for_each(|ended| world.expect(ended, DENIED, &["ListUsers"]));
}

#[test]
fn another_spelling_passes_no_denial() {
    let mut world = World::full();
    let me = world.me(&[
        allow("iam:*", "*"),
        statement("Deny", "iam:*", "~*/team/Used", ""),
        statement("Deny", "iam:*", "*", r#""ArnEquals":{"iam:PolicyARN":"~policy/team/Used"}"#),
    ]);
    let attach = |arn| format!("AttachUserPolicy UserName=me PolicyArn=~policy/{arn}");
    world.expect(&me, "ok", &["CreateAccessKey UserName=bARE", &attach("team/Bare")]);
    world.expect(
        &me,
        DENIED,
        &["CreateAccessKey UserName=uSED", "CreateAccessKey ServiceAccountName=bare", &attach("team/Used")],
    );
    world.expect(&me, "NoSuchEntity", &[&attach("team/used"), &attach("Used"), "GetPolicy PolicyArn=~policy/Used"]);
    world.expect(&me, "EntityAlreadyExists", &["CreateUser UserName=used", "UpdateUser UserName=me NewUserName=used"]);
}

#[test]
fn a_rename_needs_permission_on_both_names() {
    let mut world = World::full();
    let me = world.me(&[allow("iam:Update*", "~*/team/B*")]);
    world.expect(
        &me,
        "ok",
        &["UpdateUser UserName=Bare NewUserName=Bob", "UpdateGroup GroupName=Bare NewPath=/team/B/"],
    );
    let outside = [
        "UpdateUser UserName=Bare NewUserName=Used",
        "UpdateUser UserName=Used NewUserName=Bob",
        "UpdateGroup GroupName=Bare NewPath=/admin/",
    ];
    world.expect(&me, DENIED, &outside);
}

#[test]
fn a_delegate_manages_only_users_with_its_boundary() {
    let mut world = World::full();
    let me = world.me(&[statement(
        "Allow",
        "iam:*",
        "*",
        r#""StringEquals":{"iam:PermissionsBoundary":"~policy/team/Used"}"#,
    )]);
    let put = |user| format!("PutUserPolicy UserName={user} PolicyName=p PolicyDocument=ALL");
    world.expect(&me, "ok", &["CreateUser UserName=n PermissionsBoundary=~policy/team/Used", &put("Used")]);
    let swap = "PutUserPermissionsBoundary UserName=Used PermissionsBoundary=~policy/team/Bare";
    world.expect(&me, DENIED, &["CreateUser UserName=n", "CreateUser UserName=Used", swap, &put("Bare")]);
    world.expect(&me, "ValidationError", &[&put("Bare PermissionsBoundary=~policy/team/Used")]);
}

#[test]
fn conditions_see_the_tags_of_request_and_resource() {
    let mut world = World::full();
    let tag = |start, key, value| format!("{start} Tags.member.1.Key={key} Tags.member.1.Value={value}");
    world.run(&tag("TagUser UserName=Used", "team", "red"));
    let me = world.me(&[
        allow("iam:CreateUser", "*"),
        statement("Allow", "iam:TagUser", "*", r#""StringEquals":{"aws:RequestTag/team":"red"}"#),
        statement("Allow", "iam:GetUser", "*", r#""StringEquals":{"aws:ResourceTag/Team":"red"}"#),
        statement("Allow", "iam:UntagUser", "*", r#""ForAllValues:StringEquals":{"aws:TagKeys":"note"}"#),
    ]);
    let (create, untag) = ("CreateUser UserName=n", "UntagUser UserName=Used TagKeys.member.1=note");
    world.expect(&me, "ok", &[create, &tag(create, "TEAM", "red"), "GetUser UserName=Used", untag]);
    world.expect(
        &me,
        DENIED,
        &[&tag(create, "team", "blue"), "GetUser UserName=Bare", &format!("{untag} TagKeys.member.2=team")],
    );
}

#[test]
fn a_simulation_names_the_policy_that_decides() {
    let mut world = World::full();
    let deny = document(&[statement("Deny", "s3:*", "*", r#""IpAddress":{"aws:SourceIp":"10.0.0.0/8"}"#)]);
    let entry = ["Name=aws:SourceIp", "Type=ip", "Values.member.1=10.0.0.1"];
    let entry = entry.map(|field| format!(" ContextEntries.member.1.ContextKey{field}")).concat();
    let shared =
        document(&[allow("s3:*", "arn:aws:s3:::b/*").replace('{', r#"{"Principal":{"AWS":"~user/team/Bare"},"#)]);
    for (source, decision, policies) in [
        ("group/team/Used".to_owned(), "allowed", "Used group_Used_Used"),
        ("user/team/Bare".to_owned(), "implicitDeny", ""),
        (format!("user/team/Bare ResourcePolicy={shared}"), "allowed", "ResourcePolicy"),
        (format!("role/team/Bare ResourcePolicy={shared}"), "implicitDeny", ""),
        (format!("role/team/Used PolicyInputList.member.1={deny}{entry}"), "explicitDeny", "PolicyInputList.1"),
        (format!("user/team/Used PermissionsBoundaryPolicyInputList.member.1={deny}"), "implicitDeny", ""),
    ] {
        let what = "ActionNames.member.1=s3:GetObject ResourceArns.member.1=arn:aws:s3:::b/k";
        let answer = world.run(&format!("SimulatePrincipalPolicy {what} PolicySourceArn=~{source}"));
        assert_eq!(texts(&answer, "EvaluationResults.EvalDecision"), [decision], "{source}");
        assert_eq!(texts(&answer, "EvaluationResults.MatchedStatements.SourcePolicyId").join(" "), policies);
    }
    world.run(&format!("PutGroupPolicy GroupName=Used PolicyName=p PolicyDocument={deny}"));
    let keys = world.run("GetContextKeysForPrincipalPolicy PolicySourceArn=~user/team/Used");
    assert_eq!(texts(&keys, "ContextKeyNames"), ["aws:SourceIp"]);
}
