//! Differential tests of `authorise` against the reference policy evaluator, on random policies and requests.

use crate::policies::mutate::Numbers;
use crate::policies::reference::{self, Caller, Request};
use crate::policies::world::*;
use plinth_iam::directory::account_id;
use plinth_iam::policy::condition_operators;
use plinth_iam::principal::Session;
use plinth_iam::{Action, Denial, Principal, explain};
use plinth_protocol::iam::*;
use plinth_tests::seed;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PIECES: &str = "*|*|*|?|a|é|/|${aws:username}|${s3:prefix, 'a'}|${*}";
const TEXTS: &str = "|a|A|aa|é|É|*|a/é|ann|ann/a|aéa/aé";
const NUMBERS: &str = "-1|2|2.0|2.5|10";
const TIMES: &str = "9|10|1970-01-01T00:00:10Z|1970-01-01T00:00:10.5Z";
/// A part of an operator's name, a key for it, values of policies, and values of requests.
const TYPES: [[&str; 4]; 9] = [
    ["IgnoreCase", "aws:UserAgent", TEXTS, TEXTS],
    ["String", "s3:prefix", PIECES, TEXTS],
    ["Numeric", "s3:max-keys", NUMBERS, NUMBERS],
    ["Date", "aws:CurrentTime", TIMES, TIMES],
    ["Bool", "aws:SecureTransport", "true|false", "true|false"],
    ["Binary", "aws:RequestTag/blob", "QQ==|Qg==", "QQ==|Qg=="],
    ["Null", "aws:TagKeys", "true|false", "a|b"],
    [
        "Ip",
        "aws:SourceIp",
        "10.0.0.0/9|10.9.9.9/8|10.0.0.1|0.0.0.0/0|fd00::/8|::/0",
        "10.0.0.1|10.128.0.1|11.0.0.1|fd00::1|::1",
    ],
    [
        "Arn",
        "iam:PolicyARN",
        "arn:aws:iam::*:p/a|arn:*:*:*:1:*|arn:aws:iam::?:*a",
        "arn:aws:iam::1:p/a|arn:aws:iam::22:1:p/a",
    ],
];

pub struct Random(pub Numbers);

impl Random {
    fn pick(&mut self, choices: &'static str) -> &'static str {
        choices.split('|').nth(self.0.below(choices.split('|').count())).unwrap()
    }

    fn one_in(&mut self, cases: usize) -> bool {
        self.0.below(cases) == 0
    }

    fn some<T: Into<Value>>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> Value {
        if self.one_in(4) { make(self).into() } else { (0..=self.0.below(3)).map(|_| make(self)).collect() }
    }

    fn pattern(&mut self) -> String {
        (0..=self.0.below(4)).map(|_| self.pick(PIECES)).collect()
    }

    fn condition(&mut self, conditions: &mut Value) -> &'static str {
        let base = condition_operators().nth(self.0.below(condition_operators().count())).unwrap();
        let [class, key, wanted, _] = *TYPES.iter().find(|row| base.contains(row[0])).unwrap();
        let operator = match base {
            "Null" => base.to_owned(),
            _ => [self.pick("||ForAllValues:|ForAnyValue:"), base, self.pick("||IfExists")].concat(),
        };
        let key = if class.len() % 2 == 0 { key.to_uppercase() } else { key.to_owned() };
        conditions[operator][key] =
            self.some(|random| if wanted == PIECES { random.pattern() } else { random.pick(wanted).into() });
        base
    }

    pub fn statements(&mut self, with_principals: bool) -> Value {
        self.some(|random| {
            let effect = if random.one_in(5) { "Deny" } else { "Allow" };
            let mut statement = json!({"Effect": effect});
            let actions =
                random.some(|random| random.pick("*|s3:*|s3:Get*|S3:getobject|s3:??tObject|s3:*Object|s3:*t*Acl"));
            statement[random.pick("Action|Action|Action|NotAction")] = actions;
            let resources =
                random.some(|random| format!("arn:aws:s3:::{}{}", random.pick("lake/|lake/|l*"), random.pattern()));
            statement[random.pick("Resource|Resource|NotResource")] = resources;
            while random.one_in(3) {
                random.condition(&mut statement["Condition"]);
            }
            if with_principals {
                let names = random.some(|random| match random.pick("*|id|root|user/ann|role/etl") {
                    "*" => "*".to_owned(),
                    "id" => account_id(random.pick("own|other")),
                    resource => iam_arn(random.pick("own|other"), resource),
                });
                let element = if effect == "Deny" { random.pick("Principal|NotPrincipal") } else { "Principal" };
                statement[element] = json!({"AWS": names});
            }
            statement
        })
    }

    /// Draws a policy and adds it to those of the reference.
    fn policy(&mut self, known: &mut Vec<Value>) -> Value {
        known.push(self.statements(false));
        known.last().unwrap().clone()
    }

    pub fn facts(&mut self) -> Vec<(&'static str, &'static str)> {
        let mut facts = Vec::new();
        for [_, key, _, found] in TYPES {
            facts.extend((0..[0, 1, 1, 2][self.0.below(4)]).map(|_| (key, self.pick(found))));
        }
        facts
    }

    fn caller(&mut self, world: &mut World, kind: &str, caller: &mut Caller) -> Principal {
        caller.own_names.push("*".into());
        if kind == "anonymous" {
            return Principal::Anonymous;
        }
        let account = *caller.account.insert(self.pick("own|other"));
        caller.account_names = vec![account_id(account), iam_arn(account, "root")];
        if kind == "root" {
            caller.is_root = true;
            caller.own_names.extend(caller.account_names.clone());
            return Principal::of(account, Subject::Root);
        }
        let mut permissions = inline(&self.policy(&mut caller.identity));
        permissions
            .attached
            .extend(self.one_in(2).then(|| world.managed(account, "More", &self.policy(&mut caller.identity))));
        permissions.boundary =
            self.one_in(3).then(|| world.managed(account, "bound", &self.policy(&mut caller.limits)));
        caller.own_names.push(iam_arn(account, if kind == "role" { "role/etl" } else { "user/ann" }));
        if kind == "role" {
            let (role, mut policies) = (world.role(account, permissions, &trusting("*")), Vec::new());
            let policy = self.one_in(2).then(|| compiled(&self.policy(&mut policies)));
            let managed = self.one_in(2).then(|| world.managed(account, "session", &self.policy(&mut policies)));
            caller
                .limits
                .extend((!policies.is_empty()).then(|| policies.iter().flat_map(reference::list).cloned().collect()));
            return in_session(&role, Session { policy, policy_arns: Vec::from_iter(managed), ..Session::default() });
        }
        let group = GroupRow { label: label("staff"), permissions: inline(&self.policy(&mut caller.identity)) };
        world.put(account, Entity::Group(group));
        let user = world.user(account, "ann", permissions);
        if kind == "user" { user } else { world.service_account(account, Some(&self.policy(&mut caller.limits))) }
    }
}

fn word(outcome: Result<(), Denial>) -> &'static str {
    match outcome {
        Ok(()) => "allowed",
        Err(Denial::Explicit(_)) => "explicit",
        Err(Denial::Implicit(_)) => "implicit",
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_hundred_thousand_random_requests_are_decided_as_by_the_reference() {
    const WORLDS: u64 = 10_000;
    let (mut empty, mut seen) = (World::new(), BTreeMap::new());
    for account in ["own", "other"] {
        empty.user(account, "ann", Permissions::default());
        empty.role(account, Permissions::default(), &trusting("*"));
    }
    seed::each(WORLDS, |seed| {
        let (mut random, mut world) = (Random(Numbers(seed)), empty.clone());
        let kind = random.pick("anonymous|root|user|role|service account");
        let mut caller = Caller { bucket: random.statements(true), ..Caller::default() };
        let principal = random.caller(&mut world, kind, &mut caller);
        let access = world.bucket_policy(&caller.bucket);
        world.put("own", Entity::Bucket(BucketAccess { public_access: None, ..access }));
        for _ in 0..10 {
            let action = random.pick("s3:GetObject|s3:PutObject|s3:DeleteObject|s3:GetObjectAcl");
            let (key, mut facts) = (random.pick(TEXTS), random.facts());
            world.context = context(&facts);
            facts.extend(matches!(kind, "user" | "service account").then_some(("aws:username", "ann")));
            let request = Request { action, resource: format!("arn:aws:s3:::lake/{key}"), facts };
            let (action, object) = (Action::parse(action).unwrap(), world.object(key));
            let outcome = world.ask(&principal, action, object);
            assert_eq!(word(outcome), reference::decide(&caller, &request), "{request:?} {caller:#?}");
            assert_eq!(explain(&world.directory, &principal, action, object, &world.context).outcome, outcome);
            if kind == "service account" && outcome.is_ok() {
                let parent = Principal::of(caller.account.unwrap(), Subject::User(label("ann").id));
                assert_eq!(world.ask(&parent, action, object), Ok(()), "a child is wider than its parent");
            }
            *seen.entry((kind, caller.account, word(outcome))).or_insert(0) += 1;
        }
    });
    println!("{seen:?}");
    // Nine kinds of callers with three outcomes each, but the owner's root lacks no permission.
    assert!(seed::sequences(WORLDS) < WORLDS || seen.values().filter(|count| **count >= 100).count() == 26);
}

#[test]
fn every_operator_holds_and_fails_as_in_the_reference() {
    const CONDITIONS: u64 = 10_000;
    let (mut world, mut seen) = (World::new(), BTreeMap::new());
    seed::each(CONDITIONS, |seed| {
        let (mut random, mut statement) = (Random(Numbers(seed)), allow("s3:GetObject"));
        let operator = random.condition(&mut statement["Condition"]);
        let user = world.user("own", "ann", inline(&statement));
        for _ in 0..5 {
            let mut request = Request { action: "s3:GetObject", resource: String::new(), facts: random.facts() };
            world.context = context(&request.facts);
            request.facts.push(("aws:username", "ann"));
            let expected = request.finds(&statement, "Allow", &[], &[]);
            assert_eq!(world.get(&user).is_ok(), expected, "{statement} {request:?}");
            *seen.entry((operator, expected)).or_insert(0) += 1;
        }
    });
    let frequent = seen.values().filter(|count| **count >= 100).count();
    assert!(seed::sequences(CONDITIONS) < CONDITIONS || frequent == 2 * 27, "{seen:?}");
}
