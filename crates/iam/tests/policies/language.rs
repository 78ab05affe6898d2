//! Tests of which policy documents are accepted, and of the bound on the work that a document can cause.

use crate::policies::differential::Random;
use crate::policies::mutate::{self, Numbers};
use crate::policies::world::*;
use plinth_iam::Denial;
use plinth_iam::policy::PolicyKind::{Bucket, Identity, Trust};
use plinth_iam::policy::*;
use plinth_iam::principal::{Session, bind_principals, built_in_policies};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeSet;

fn conditional(condition: Value) -> Value {
    json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Condition": condition})
}

#[test]
fn what_is_not_understood_is_refused() {
    let valid = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*","Action":"s3:GetObject",
        "Resource":"arn:aws:s3:::lake/*","Condition":{"StringLike":{"s3:prefix":"x"}}}]}"#;
    let policy = Policy::parse(valid, Bucket).unwrap();
    assert!(policy.check_bucket("lake").is_ok() && policy.check_bucket("lak").is_err());
    assert!(Policy::parse(valid, Identity).is_err() && Policy::parse(valid, Trust).is_err());
    let replacements: [(&str, &[&str]); 13] = [
        ("2012", &["2013"]),
        ("Version", &["version"]),
        ("Condition", &["Conditions"]),
        ("Principal", &["NotPrincipal", "Sid"]),
        ("]}", &["]", "]}{}", ",]}", ",{}]}"]),
        ("Allow", &["allow", r#"Deny","Effect":"Allow"#, r#"Deny","\u0045ffect":"Allow"#, r#"Allow","NotAction":"*"#]),
        (
            r#""*""#,
            &["{}", r#""ann""#, r#"{"AWS":[]}"#, r#"{"Aws":"*"}"#, r#"{"AWS":"arn:aws:iam::111122223333:user/*"}"#],
        ),
        ("s3:GetObject", &["s3:GetObjects", "s3:Fetch*", "GetObject", "iam:GetUser", "ec2:", "*:*", ""]),
        ("arn:aws:s3:::lake", &["lake", "arn:aws:s3::lake", "arn:aws:s3:eu::lake", "arn:aws:s*:::lake"]),
        ("StringLike", &["stringlike", "ForAll:StringLike", "NullIfExists", "Null", "Bool", "IpAddress", "DateEquals"]),
        ("StringLike", &["NumericEquals", "BinaryEquals", "ArnLike"]),
        (
            "s3:prefix",
            &[
                "s3:prefixes",
                "s4:prefix",
                "aws:SourceVpn",
                "aws:PrincipalTag/",
                "id.example:email",
                r#"s3:prefix":"y","S3:Prefix"#,
            ],
        ),
        (
            r#""x""#,
            &["null", "[]", "[[1]]", "{}", r#""${aws:user}""#, r#""${aws:username""#, r#""${aws:username, x}""#],
        ),
    ];
    for (old, news) in replacements {
        for new in news {
            assert!(Policy::parse(&valid.replace(old, new), Bucket).is_err(), "{new}");
        }
    }
    let full = format!("{valid:POLICY_BYTES_MAX$}");
    assert_eq!(
        (Policy::parse(&full, Bucket), Policy::parse(&(full + " "), Bucket)),
        (Ok(policy), Err(PolicyError::TooLarge))
    );
    assert!(Policy::parse(&"[".repeat(POLICY_BYTES_MAX), Bucket).is_err());
}

#[test]
fn names_that_mean_nothing_here_are_stored_only_where_they_cannot_widen_access() {
    let mut world = World::new();
    for name in ["kms:DescribeKey", "ec2:Describe*", "s3:HeadObject", "s3:GetObjects", "iam:Fetch*"] {
        let places = [("Allow", "Action"), ("Allow", "NotAction"), ("Deny", "Action"), ("Deny", "NotAction")];
        let stored = places.map(|(effect, element)| {
            Policy::parse(&document(&json!({"Effect": effect, element: name, "Resource": "*"})), Identity).is_ok()
        });
        assert_eq!(stored, [true, false, false, false], "{name}");
        let user = world.user("own", "ann", inline(&allow(name)));
        assert!(world.get(&user).is_err(), "{name} allows nothing");
    }
    let key = "arn:aws:kms:us-east-1:111122223333:key/*";
    let on_key = |effect: &str, element: &str| json!({"Effect": effect, "Action": "*", element: key});
    let user = world.user("own", "ann", inline(&on_key("Allow", "Resource")));
    assert!(world.get(&user).is_err());
    for refused in [on_key("Allow", "NotResource"), on_key("Deny", "Resource")] {
        assert!(Policy::parse(&document(&refused), Identity).is_err(), "{refused}");
    }
    for (operator, is_allowed) in [("ArnLike", false), ("ArnNotLike", true)] {
        let mut statement = conditional(json!({operator: {"aws:SourceArn": "arn:aws:s3:::lake"}}));
        let user = world.user("own", "ann", inline(&statement));
        assert_eq!(world.get(&user).is_ok(), is_allowed);
        statement["Principal"] = "*".into();
        assert_eq!(Policy::parse(&document(&statement), Bucket).unwrap().is_public(), is_allowed);
    }
}

#[test]
fn values_are_read_in_all_their_forms() {
    let mut world = World::new();
    for (operator, wanted, equal, different) in [
        ("DateEquals", json!("1970-02"), "2678400", "0"),
        ("DateEquals", json!("1970-01-02"), "86400", "86401"),
        ("DateEquals", json!("1970-01-01T01:01+01:00"), "60", "3660"),
        ("NumericEquals", json!(1.2), "1.20", "one"),
        ("Bool", json!(true), "TRUE", "1"),
        ("IpAddress", json!("10.0.0.0/8"), "::ffff:10.1.2.3", "::10.1.2.3"),
        ("StringLike", json!("${$}{a}${?}"), "${a}?", "${a}b"),
        ("ArnLike", json!("arn:aws:s3:*:*:lake/*"), "arn:aws:s3:::lake/a", "arn:aws:s3:::other/:lake/a"),
    ] {
        let user = world.user("own", "ann", inline(&conditional(json!({operator: {"aws:Referer": wanted}}))));
        for value in [equal, different] {
            world.context = context(&[("aws:Referer", value)]);
            assert_eq!(world.get(&user).is_ok(), value == equal, "{wanted} {value}");
        }
    }
}

#[test]
fn only_the_newer_version_has_variables() {
    let newer = document(&conditional(json!({"StringLike": {"s3:prefix": "${aws:username}"}})));
    let keys = |text: &str| Vec::from_iter(Policy::parse(text, Identity).unwrap().context_keys());
    assert_eq!(keys(&newer), ["aws:username", "s3:prefix"]);
    assert_eq!(keys(&newer.replace("2012", "2008")), ["s3:prefix"]);
}

#[test]
fn a_policy_for_everybody_is_public_unless_a_condition_fixes_who_they_are() {
    for (operator, key, value, public) in [
        ("IpAddress", "aws:SourceIp", "10.0.0.0/8", false),
        ("IpAddress", "aws:SourceIp", "10.0.0.0/7", true),
        ("IpAddress", "aws:SourceIp", "2001::/31", true),
        ("NotIpAddress", "aws:SourceIp", "10.0.0.0/8", true),
        ("StringEquals", "aws:PrincipalAccount", "111122223333", false),
        ("StringEquals", "aws:PrincipalAccount", "anonymous", true),
        ("StringEquals", "aws:PrincipalAccount", "${aws:PrincipalAccount}", true),
        ("StringLike", "aws:PrincipalAccount", "1*", true),
        ("NumericGreaterThan", "aws:PrincipalAccount", "0", true),
        ("ArnEquals", "aws:PrincipalArn", "arn:aws:iam::111122223333:root", false),
        ("ArnEqualsIfExists", "aws:PrincipalArn", "arn:aws:iam::111122223333:root", true),
        ("ForAllValues:ArnEquals", "aws:PrincipalArn", "arn:aws:iam::111122223333:root", true),
        ("StringEquals", "aws:Referer", "secret", true),
    ] {
        let mut statement = conditional(json!({operator: {key: value}}));
        statement["Principal"] = json!({"AWS": ["111122223333", "*"]});
        assert_eq!(Policy::parse(&document(&statement), Bucket).unwrap().is_public(), public, "{statement}");
    }
}

#[test]
fn changed_documents_are_refused_or_can_be_evaluated() {
    let (mut random, mut world) = (Random(Numbers(plinth_tests::seed::seed())), World::new());
    let mut corpus: Vec<_> = (0..60).map(|index| document(&random.statements(index % 2 == 0)).into_bytes()).collect();
    corpus.push(document(&trusting("*")).into_bytes());
    world.context = context(&random.facts());
    let user = world.user("own", "ann", inline(&allow("*")));
    let accepted = Cell::new(0);
    mutate::each_change(&corpus, 1000, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        for kind in [Identity, Bucket, Trust] {
            match Policy::parse(&text, kind) {
                Err(error) => assert!(error.to_string().len() < 1000 && !error.to_string().contains(char::is_control)),
                Ok(policy) => {
                    accepted.set(accepted.get() + 1);
                    let rewritten = serde_json::from_str::<Value>(&text).unwrap().to_string();
                    assert_eq!(Policy::parse(&rewritten, kind).as_ref(), Ok(&policy));
                    assert!(policy.context_keys().iter().all(|key| ConditionKey::parse(key).is_some()));
                    let _ = (policy.check_bucket("lake"), bind_principals(&world.directory, &text, kind));
                    let session = in_session(&user, Session { policy: Some(policy), ..Session::default() });
                    assert_ne!(world.get(&session), Err(Denial::TooComplex));
                }
            }
        }
    });
    assert!(accepted.get() >= plinth_tests::seed::sequences(1000) / 2, "{accepted:?}");
}

#[test]
fn costly_patterns_end_in_a_refusal() {
    let mut world = World::new();
    let key = "a".repeat(1024);
    world.context = context(&[("aws:Referer", &key.repeat(8))]);
    for (pattern, count, expected) in [
        ("*a".repeat(500) + "b", 15, Ok(())),
        ("*.parquet".into(), 200, Ok(())),
        (format!("*{}b", "?a".repeat(250)), 30, Err(Denial::TooComplex)),
        ("${aws:Referer}".repeat(1000), 1, Err(Denial::TooComplex)),
    ] {
        let deny =
            json!({"Effect": "Deny", "Action": "*", "Resource": vec![format!("arn:aws:s3:::lake/{pattern}"); count]});
        let user = world.user("own", "ann", inline(&json!([allow("*"), deny])));
        assert_eq!(world.ask(&user, Action::GetObject, world.object(&key)), expected);
    }
}

#[test]
fn action_patterns_cost_in_proportion_to_their_document() {
    let parse = |actions: Value| {
        Policy::parse(&document(&json!({"Effect": "Deny", "Action": actions, "Resource": "*"})), Identity)
    };
    let usual = "iam:*AccessKey* iam:*Role* iam:*Policy* iam:*User* iam:*Group* iam:*MFA* s3:*Object* s3:*Bucket* s3:*Acl s3:Get*";
    assert_eq!(parse(usual.split(' ').collect()).err(), None);
    let costly = "acdilnorst".chars().map(|letter| format!("iam:*{letter}*e")).collect();
    assert!(parse(costly).unwrap_err().to_string().contains("too many wildcards"));
}

#[test]
fn a_long_header_is_fetched_only_while_steps_are_left() {
    struct Counting(Cell<usize>);
    impl Context for Counting {
        fn get(&self, _: &ConditionKey<'_>) -> Option<Values<'_>> {
            self.0.set(self.0.get() + 1);
            Some("x".repeat(EVALUATION_STEPS_MAX / 20).into())
        }
    }
    let mut world = World::new();
    let variable = json!({"Effect": "Allow", "Action": "*", "Resource": "arn:aws:s3:::lake/${aws:Referer}"});
    for statement in [variable, conditional(json!({"Null": {"aws:Referer": false}}))] {
        let (user, context) = (world.user("own", "ann", inline(&json!(vec![statement; 150]))), Counting(Cell::new(0)));
        let decided = plinth_iam::authorise(&world.directory, &user, Action::GetObject, world.object("key"), &context);
        assert_eq!((decided.err(), context.0.get()), (Some(Denial::TooComplex), 20));
    }
}

#[test]
fn networks_are_public_by_their_sum() {
    for (networks, public) in [
        ("11.0.0.0/8 11.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 2001:db8::/32 fd00::/32", false),
        ("11.0.0.0/9 12.0.0.0/9 13.0.0.0/9", true),
        ("172.16.0.0/8 192.168.0.0/8", true),
        ("2001:db8::/32 2001:db9::/32", true),
    ] {
        let statements = networks.split(' ').map(|network| {
            let mut statement = conditional(json!({"IpAddress": {"aws:SourceIp": network}}));
            statement["Principal"] = "*".into();
            statement
        });
        assert_eq!(Policy::parse(&document(&statements.collect()), Bucket).unwrap().is_public(), public, "{networks}");
    }
}

#[test]
fn a_denial_that_can_never_apply_is_refused() {
    for (actions, expected) in [
        ("s3:DeleteObject s3:AbortMultipartUpload s3:GetObject*", [false, true, true]),
        ("s3:ListBucketMultipartUploads s3:PutBucket*", [true, false, true]),
        ("s3:Delete* *", [true; 3]),
    ] {
        for action in actions.split(' ') {
            let accepted = ["lake", "lake/*", "lake*"].map(|name| {
                let statement = json!({"Effect": "Deny", "Principal": "*", "Action": action, "Resource": format!("arn:aws:s3:::{name}")});
                Policy::parse(&document(&statement), Bucket).unwrap().check_bucket("lake").is_ok()
            });
            assert_eq!(accepted, expected, "{action}");
        }
    }
}

#[test]
fn the_densest_documents_take_three_times_their_size() {
    let values = |value: Value, count| conditional(json!({"StringLike": {"s3:prefix": vec![value; count]}}));
    let keys: serde_json::Map<_, _> = (0..1500).map(|index| (format!(".{index}:sub"), json!(1))).collect();
    for statements in [
        json!(vec![allow("*"); 430]),
        values(json!(1), 10_000),
        values(json!(1e300), 2500),
        conditional(json!({"StringLike": keys})),
    ] {
        assert!(compiled(&statements).memory_bytes() <= 3 * document(&statements).len());
    }
}

#[test]
fn all_actions_and_built_in_policies_can_be_read() {
    assert!(Action::ALL.iter().all(|action| Action::parse(&action.name().to_uppercase()) == Some(*action)));
    assert_eq!(built_in_policies().filter(|entry| entry.policy != Some(Policy::deny_all())).count(), 5);
}

#[test]
fn the_documentation_lists_exactly_the_keys_and_operators() {
    let listed = |heading: &str| -> BTreeSet<&str> {
        let section =
            include_str!("../../../../docs/policies.md").split("\n## ").find(|text| text.starts_with(heading));
        let cells = section.unwrap().lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
        cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(|name| name.trim_end_matches("KEY")).collect()
    };
    assert_eq!(listed("Condition operators"), condition_operators().collect());
    assert_eq!(listed("Condition keys"), CONDITION_KEYS.iter().copied().chain(["ISSUER:CLAIM"]).collect());
}
