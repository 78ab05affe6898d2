//! Tests of malformed IAM calls, both constructed and random.

use crate::api::world::{World, params, root};
use plinth_iam::api::OPERATIONS;
use plinth_iam::policy::{Policy, PolicyKind};
use plinth_iam::secret::sha256;
use plinth_protocol::iam::{ENTITY_NAME_BYTES_MAX, Entity, Permissions};

#[test]
fn what_is_not_understood_is_refused() {
    let world = World::full();
    for (line, _) in OPERATIONS.iter().map(|operation| world.sample(operation)) {
        for more in ["DryRun=true", "Version=2011-06-15", "Tags.member.3.Key=k", "User=", "=x"] {
            world.expect(&root(), "ValidationError", &[&format!("{line} {more}")]);
        }
    }
    world.expect(&root(), "InvalidAction", &["CreateLoginProfile UserName=Used", "listusers", "CreateAccount"]);
    for name in [".member.0", ".member.01", ".member.+1", ".member.3", ".member.", ".member.2.Key", "[]", ""] {
        world.expect(
            &root(),
            "ValidationError",
            &[&format!("UntagUser UserName=Used TagKeys.member.1=a TagKeys{name}=b")],
        );
    }
    for rest in
        ["", "a/b", "a*", "ä", &"a".repeat(65), "a Path=team/", "a Path=/team", "a Path=/*/", "a PermissionsBoundary="]
    {
        world.expect(&root(), "ValidationError", &[&format!("CreateUser UserName={rest}")]);
    }
    for (code, urls) in [
        ("ok", "https://a.example:8443/x/ http://localhost http://127.0.0.1:80/x http://[::1]:80"),
        ("ValidationError", "a.example https:// https://a.example?x http://a.example http://localhost.a.example"),
        ("ValidationError", "http://127.0.0.1@a.example http://localhost:80@a.example file:///x"),
    ] {
        urls.split(' ')
            .for_each(|url| world.expect(&root(), code, &[&format!("CreateOpenIDConnectProvider Url={url}")]));
    }
    world.expect(&root(), "MalformedPolicyDocument", &["UpdateServiceAccount ServiceAccountName=Used PolicyDocument="]);
}

/// Checks that every document of an entity can be read, and that every policy that it refers to exists.
fn check_stored(world: &World, entity: &Entity) {
    let readable = |document: &String, kind| assert!(Policy::parse(document, kind).is_ok(), "{document}");
    let check = |permissions: &Permissions| {
        permissions.inline.values().for_each(|document| readable(document, PolicyKind::Identity));
        for arn in permissions.attached.iter().chain(&permissions.boundary) {
            assert!(plinth_iam::principal::managed_policy(world.account(), arn).is_some(), "{arn}");
        }
    };
    match entity {
        Entity::User(row) => check(&row.permissions),
        Entity::Group(row) => check(&row.permissions),
        Entity::Role(row) => {
            check(&row.permissions);
            readable(&row.trust.document, PolicyKind::Trust);
        }
        Entity::ServiceAccount(row) => row.policy.iter().for_each(|document| readable(document, PolicyKind::Identity)),
        Entity::Policy(row) => {
            row.versions.iter().for_each(|version| readable(&version.document, PolicyKind::Identity))
        }
        Entity::Key(_) | Entity::Provider(_) => {}
        other => panic!("not for the IAM API to write: {other:?}"),
    }
    let name = entity.key("own").name;
    assert!((1..=ENTITY_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic()));
}

#[test]
fn mutated_calls_store_only_what_is_well_formed() {
    const PIECES: [&str; 16] =
        ["", "a", "0", "-1", "/", ":", "*", "\"", "[", "{\"a\":", "${", "\\u", " ", "İ", "\u{10ffff}", ".member.1"];
    let full = World::full();
    plinth_tests::seed::each(40, |seed| {
        let (mut world, mut refused, mut stored) = (full.clone(), 0, 0);
        for step in 0..1000 {
            let dice = sha256(format!("{seed} {step}").as_bytes()).map(usize::from);
            let operation = &OPERATIONS[dice[0] % OPERATIONS.len()];
            let (valid, names) = (params(&full.sample(operation).0), [operation.parameters(), vec!["Action"]].concat());
            let mut name = names[dice[1] % names.len()].replace("[]", ".member.1");
            let mut value = valid.get(&name).unwrap_or_default().to_owned();
            let text = if dice[2] < 32 { &mut name } else { &mut value };
            let from = dice[3] % (text.len() + 1);
            let piece = PIECES[dice[4] % 16].repeat([1, 1, 1, 1, 2, 300, 3000, 30_000][dice[5] % 8]);
            text.replace_range(from..text.len().min(from + [0, 0, 1, 200][dice[6] % 4]), &piece);
            match world.decide(&root(), &valid.with(&name, value)) {
                Ok((edits, _)) => {
                    assert!(!edits.iter().any(|edit| edit.is_too_large()));
                    edits.iter().filter_map(|edit| edit.entity()).for_each(|entity| check_stored(&world, entity));
                    stored += edits.len();
                    world.directory.edit("own", edits);
                }
                Err(error) => {
                    assert!((400..500).contains(&error.status) && error.message.len() <= 8000, "{error}");
                    refused += 1;
                }
            }
        }
        assert!(refused > 100 && stored > 0, "{refused} refused, {stored} stored");
    });
}
