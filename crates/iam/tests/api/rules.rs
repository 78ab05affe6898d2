//! Tests of the effects of IAM calls: limits, conflicts, paging and the lifetime of keys.

use crate::api::world::{DENIED, WRAPPING_KEY, World, allow, document, params, root, texts};
use plinth_iam::api::{OPERATIONS, Value};
use plinth_iam::secret;
use plinth_protocol::iam::{Edit, Entity};

const DAY_MS: u64 = 86_400_000;

#[test]
fn the_page_lists_every_action_with_its_resource_and_parameters() {
    let rows = OPERATIONS.iter().map(|operation| {
        let mut parameters: Vec<_> = operation.parameters().iter().filter_map(|name| name.split('[').next()).collect();
        parameters.dedup();
        format!("| {} | {} | {} |\n", operation.name(), operation.resource(), parameters.join(", "))
    });
    let table = format!("| action | resource | parameters |\n| --- | --- | --- |\n{}", rows.collect::<String>());
    assert!(include_str!("../../../../docs/iam.md").ends_with(&table), "docs/iam.md must end with:\n{table}");
}

#[test]
fn each_quota_admits_its_number_and_no_more() {
    let large = document(&[allow("s3:*", &format!("arn:aws:s3:::{}", "b".repeat(1900)))]);
    for (max, lines) in [
        (2, "CreateAccessKey UserName=Bare"),
        (2, "CreateAccessKey ServiceAccountName=Bare"),
        (20, "CreateServiceAccount UserName=Bare ServiceAccountName=n#"),
        (10, "CreateGroup GroupName=n#;AddUserToGroup UserName=Bare GroupName=n#"),
        (10, "CreatePolicy PolicyName=n# PolicyDocument=ALL;AttachRolePolicy RoleName=Bare PolicyArn=~policy/n#"),
        (10, &format!("PutGroupPolicy GroupName=Bare PolicyName=n# PolicyDocument={large}")),
        (50, "TagUser UserName=Bare Tags.member.1.Key=n# Tags.member.1.Value="),
        // Of these there is one already.
        (4, "CreatePolicyVersion PolicyArn=~policy/team/Bare PolicyDocument=ALL"),
        (99, "CreateOpenIDConnectProvider Url=https://n#.example"),
        (
            99,
            "AddClientIDToOpenIDConnectProvider OpenIDConnectProviderArn=~oidc-provider/id.example/team/Used ClientID=#",
        ),
    ] {
        let mut world = World::full();
        let all = (0..=max).map(|number| lines.replace('#', &number.to_string())).collect::<Vec<_>>().join(";");
        let (within, last) = all.rsplit_once(';').expect("several");
        within.split(';').for_each(|line| drop(world.run(line)));
        world.expect(&root(), "LimitExceeded", &[last]);
    }
}

#[test]
fn nothing_is_deleted_while_something_depends_on_it() {
    let [user, group, role, job] =
        ["User", "Group", "Role", "ServiceAccount"].map(|kind| format!("Delete{kind} {kind}Name=Bare"));
    let policy = "DeletePolicy PolicyArn=~policy/team/Bare";
    let cases: [(&str, &[&str]); 8] = [
        ("CreateAccessKey UserName=Bare", &[&user]),
        ("CreateAccessKey ServiceAccountName=Bare", &[&job]),
        ("CreateServiceAccount UserName=Bare ServiceAccountName=n", &[&user]),
        ("AddUserToGroup UserName=Bare GroupName=Bare", &[&user, &group]),
        ("PutGroupPolicy GroupName=Bare PolicyName=p PolicyDocument=ALL", &[&group]),
        ("AttachRolePolicy RoleName=Bare PolicyArn=~policy/team/Bare", &[&role, policy]),
        ("PutUserPermissionsBoundary UserName=Bare PermissionsBoundary=~policy/team/Bare", &[policy]),
        ("CreatePolicyVersion PolicyArn=~policy/team/Bare PolicyDocument=ALL", &[policy]),
    ];
    for (dependent, deletions) in cases {
        let mut world = World::full();
        world.expect(&root(), "ok", deletions);
        world.run(dependent);
        world.expect(&root(), "DeleteConflict", deletions);
    }
}

#[test]
fn built_in_policies_are_read_and_attached_but_not_changed() {
    let world = World::full();
    for operation in OPERATIONS.iter().filter(|operation| operation.parameters().first() == Some(&"PolicyArn")) {
        let line = world.sample(operation).0.replace("v2", "v1") + " PolicyArn=arn:aws:iam::aws:policy/IAMFullAccess";
        world.expect(&root(), if line.starts_with(['G', 'L']) { "ok" } else { DENIED }, &[&line]);
    }
    world.expect(&root(), "ok", &["AttachUserPolicy UserName=Bare PolicyArn=arn:aws:iam::aws:policy/IAMFullAccess"]);
}

#[test]
fn a_renamed_user_keeps_what_it_has_and_its_namesake_gets_nothing() {
    let mut world = World::full();
    world.run("UpdateUser UserName=Used NewUserName=Ann");
    world.run("UpdateUser UserName=Ann NewUserName=ANN");
    world.run("CreateUser UserName=Used Path=/team/");
    assert_eq!(texts(&world.run("GetGroup GroupName=Used"), "Users.UserName"), ["ANN"]);
    assert_eq!(texts(&world.run("ListServiceAccounts"), "ServiceAccounts.UserName"), ["ANN", "ANN"]);
    assert_eq!(texts(&world.run("ListAccessKeys UserName=ann"), "AccessKeyMetadata.AccessKeyId"), [world.key.clone()]);
    assert!(world.run("ListAccessKeys UserName=Used").get("AccessKeyMetadata").items().is_empty());
}

#[test]
fn keys_expire_as_the_account_says() {
    for (days, holder, lifetime_ms) in [
        (None, "UserName=Bare", Some(90 * DAY_MS)),
        (Some(7), "ServiceAccountName=Bare", Some(7 * DAY_MS)),
        (Some(7), "UserName=Bare DurationSeconds=60", Some(60_000)),
        (Some(0), "UserName=Bare", None),
        (Some(7), "", None),
    ] {
        let mut world = World::full();
        let mut row = world.account().row.clone();
        row.limits.key_lifetime_days = days;
        world.directory.edit("own", vec![Edit::Put(Entity::Account(row))]);
        let id = world.new_key(holder);
        assert_eq!(world.directory.key(&id).unwrap().1.expires_ms, lifetime_ms.map(|ms| world.now_ms + ms));
    }
    let mut world = World::full();
    world.expect(&root(), "ValidationError", &["CreateAccessKey UserName=Bare DurationSeconds=7776001"]);
    world.now_ms += 90 * DAY_MS;
    assert_eq!(texts(&world.run("ListAccessKeys UserName=Used"), "AccessKeyMetadata.Status"), ["Expired"]);
    world.expect(
        &root(),
        "InvalidInput",
        &[&format!("UpdateAccessKey UserName=Used Status=Active AccessKeyId={}", world.key)],
    );
}

#[test]
fn a_secret_is_stored_wrapped_and_never_printed() {
    let (edits, answer) = World::full().decide(&root(), &params("CreateAccessKey UserName=Bare")).unwrap();
    let shown = texts(&answer, "AccessKey.SecretAccessKey").concat();
    let [Edit::Put(Entity::Key(key))] = &edits[..] else { panic!("{edits:?}") };
    assert_eq!(secret::unwrap(&WRAPPING_KEY, &key.wrapped_secret).unwrap(), shown);
    assert!(!format!("{edits:?} {answer:?}").contains(&shown));
}

#[test]
fn pages_of_one_item_add_up_to_the_whole_list() {
    let mut world = World::full();
    for name in ["a", "A-", "b", "Z", "_"] {
        for line in [
            "CreateUser UserName=# PermissionsBoundary=~policy/team/Used",
            "CreateGroup GroupName=#",
            "CreatePolicy PolicyName=# PolicyDocument=ALL",
            "AddUserToGroup UserName=Used GroupName=#",
            "AddUserToGroup UserName=# GroupName=Used",
            "AttachUserPolicy UserName=Used PolicyArn=~policy/#",
            "PutUserPolicy UserName=Used PolicyName=# PolicyDocument=ALL",
            "TagUser UserName=Used Tags.member.1.Key=# Tags.member.1.Value=",
        ] {
            world.run(&line.replace('#', name));
        }
    }
    let items = |answer: &Value| -> Vec<String> {
        let Value::Record(fields) = answer else { panic!("{answer:?}") };
        fields.iter().flat_map(|(_, field)| field.items()).map(|item| format!("{item:?}")).collect()
    };
    // The gateway makes the pages of audit records: tests/faults/security/test_evidence.py has those.
    for operation in
        OPERATIONS.iter().filter(|it| it.parameters().contains(&"Marker") && it.name() != "LookupAuditRecords")
    {
        let (line, _) = world.sample(operation);
        let (mut whole, mut paged, mut marker) = (items(&world.run(&line)), Vec::new(), Some(String::new()));
        while let Some(after) = marker {
            let page = world.run(&format!("{line} MaxItems=1 Marker={after}"));
            assert!(items(&page).len() == whole.len().min(1) && paged.len() <= whole.len(), "{line}");
            paged.extend(items(&page));
            marker = texts(&page, "Marker").pop();
            assert_eq!(*page.get("IsTruncated"), Value::Flag(marker.is_some()));
        }
        whole.sort();
        paged.sort();
        assert_eq!(whole, paged, "{line}");
    }
    assert_eq!(texts(&world.run("ListUsers"), "Users.UserName"), ["_", "a", "A-", "b", "Bare", "Used", "Z"]);
    assert_eq!(texts(&world.run("ListUsers PathPrefix=/te"), "Users.UserName"), ["Bare", "Used"]);
    assert_eq!(
        texts(&world.run("ListPolicies PolicyUsageFilter=PermissionsBoundary"), "Policies.PolicyName"),
        ["Used"]
    );
}

#[test]
fn one_call_simulates_a_bounded_number_of_requests() {
    let line = |count| {
        let members = (1..=count).map(|n| format!(" ActionNames.member.{n}=s3:GetObject ResourceArns.member.{n}=*"));
        format!("SimulateCustomPolicy MaxItems=1000 PolicyInputList.member.1=ALL{}", members.collect::<String>())
    };
    let answer = World::empty().run(&line(31));
    assert_eq!((answer.get("EvaluationResults").items().len(), answer.get("IsTruncated")), (32, &Value::Flag(true)));
    World::empty().expect(&root(), "InvalidInput", &[&line(32)]);

    // Each of these patterns nearly matches at each place of the resource.
    let costly = document(&vec![allow("s3:*", &format!("arn:aws:s3:::*{}b*", "a".repeat(1000))); 15]);
    let long = line(2).replace("=*", &format!("=arn:aws:s3:::{}", "a".repeat(2000)));
    let with = |count| (1..=count).fold(long.clone(), |line, n| format!("{line} PolicyInputList.member.{n}={costly}"));
    let answer = World::empty().run(&with(2));
    assert_eq!((answer.get("EvaluationResults").items().len(), answer.get("IsTruncated")), (1, &Value::Flag(true)));
    World::empty().expect(&root(), "InvalidInput", &[&with(3)]);
}
