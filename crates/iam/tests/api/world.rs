//! The fixture of the IAM API tests: an account with one entity of each kind, and a valid call of each action.

use plinth_iam::api::{self, ApiResult, Caller, Inputs, Operation, Params, Value};
use plinth_iam::directory::{Account, account_id};
use plinth_iam::policy::MapContext;
use plinth_iam::{Directory, Principal, secret};
use plinth_protocol::iam::{AccountRow, Edit, Entity, Subject};

pub const ALL: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}"#;
pub const TRUST: &str = r#"{"Statement":{"Effect":"Allow","Action":"sts:AssumeRole","Principal":{"AWS":"~root"}}}"#;
pub const WRAPPING_KEY: [u8; 32] = [7; 32];
pub const DENIED: &str = "AccessDenied";

/// The accounts `own` and `other`. In the values of calls, `~` is the beginning of an ARN of `own`.
#[derive(Clone)]
pub struct World {
    pub directory: Directory,
    pub now_ms: u64,
    /// The access key of the user `Used`.
    pub key: String,
}

/// Reads `Action Name=value Name=value`.
pub fn params(line: &str) -> Params {
    let line = line.replace("=ALL", &format!("={ALL}")).replace("=TRUST", &format!("={TRUST}"));
    let line = format!("Action={}", line.replace('~', &format!("arn:aws:iam::{}:", account_id("own"))));
    let pairs = line.split_whitespace().map(|pair| pair.split_once('=').expect("a pair"));
    pairs.fold(Params::default(), |params, (name, value)| params.with(name, value))
}

pub fn statement(effect: &str, action: &str, resource: &str, condition: &str) -> String {
    let condition = if condition.is_empty() { String::new() } else { format!(r#","Condition":{{{condition}}}"#) };
    format!(r#"{{"Effect":"{effect}","Action":"{action}","Resource":"{resource}"{condition}}}"#)
}

pub fn allow(action: &str, resource: &str) -> String {
    statement("Allow", action, resource, "")
}

pub fn document(statements: &[String]) -> String {
    format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(","))
}

pub fn root() -> Principal {
    Principal::of("own", Subject::Root)
}

/// Returns the texts at a path such as `Users.UserName`, through lists.
pub fn texts(value: &Value, path: &str) -> Vec<String> {
    let (field, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::List(items) => items.iter().flat_map(|item| texts(item, path)).collect(),
        _ if path.is_empty() => value.text().map(str::to_owned).into_iter().collect(),
        _ => texts(value.get(field), rest),
    }
}

impl World {
    pub fn empty() -> World {
        let mut directory = Directory::default();
        for name in ["own", "other"] {
            directory.edit(name, vec![Edit::Put(Entity::Account(AccountRow::new(1)))]);
        }
        World { directory, now_ms: 1_000_000, key: String::new() }
    }

    /// Of each kind there is one entity `Used` that has everything, and one `Bare` that has nothing.
    pub fn full() -> World {
        let mut world = World::empty();
        for name in ["Used", "Bare"] {
            world.run(&format!("CreatePolicy PolicyName={name} Path=/team/ PolicyDocument=ALL"));
            world.run(&format!("CreateUser UserName={name} Path=/team/"));
            world.run(&format!("CreateGroup GroupName={name} Path=/team/"));
            world.run(&format!("CreateRole RoleName={name} Path=/team/ AssumeRolePolicyDocument=TRUST"));
            world.run(&format!("CreateServiceAccount UserName=Used ServiceAccountName={name}"));
        }
        for kind in ["User", "Group", "Role"] {
            world.run(&format!("Put{kind}Policy {kind}Name=Used PolicyName=Used PolicyDocument=ALL"));
            world.run(&format!("Attach{kind}Policy {kind}Name=Used PolicyArn=~policy/team/Used"));
        }
        world.run("PutUserPermissionsBoundary UserName=Used PermissionsBoundary=~policy/team/Used");
        world.run("PutRolePermissionsBoundary RoleName=Used PermissionsBoundary=~policy/team/Used");
        world.run("AddUserToGroup UserName=Used GroupName=Used");
        world.run("CreatePolicyVersion PolicyArn=~policy/team/Used PolicyDocument=ALL");
        world.run("CreateOpenIDConnectProvider Url=https://id.example/team/Used ClientIDList.member.1=Used");
        world.key = world.new_key("UserName=Used");
        world
    }

    pub fn account(&self) -> &Account {
        self.directory.account("own").expect("made first")
    }

    fn handle(&self, caller: Caller<'_>, params: &Params) -> ApiResult<(Vec<Edit>, Value)> {
        let hash = |half: u8| secret::sha256(format!("{half} {}", self.directory.epoch().number).as_bytes());
        let random = [hash(0), hash(1)].concat().try_into().expect("two halves");
        let key = secret::WrappingKey::new(3, &WRAPPING_KEY);
        let inputs = Inputs { now_ms: self.now_ms, random, wrapping_key: Some(&key), region: "here" };
        api::handle(&self.directory, caller, params, &inputs)
    }

    /// Decides a call without carrying it out.
    pub fn decide(&self, principal: &Principal, params: &Params) -> ApiResult<(Vec<Edit>, Value)> {
        self.handle(Caller::Principal { principal, context: &MapContext::default() }, params)
    }

    /// Checks that each call would end with this code, or `ok`.
    #[track_caller]
    pub fn expect(&self, principal: &Principal, code: &str, lines: &[&str]) {
        for line in lines {
            let outcome = self.decide(principal, &params(line));
            assert_eq!(outcome.as_ref().map_or_else(|error| error.code, |_| "ok"), code, "{line}: {outcome:?}");
        }
    }

    /// Carries out an operator's call.
    pub fn run(&mut self, line: &str) -> Value {
        let outcome = self.handle(Caller::Operator { account: "own" }, &params(line));
        let (edits, answer) = outcome.unwrap_or_else(|error| panic!("{line}: {error}"));
        self.directory.edit("own", edits);
        answer
    }

    pub fn new_key(&mut self, holder: &str) -> String {
        texts(&self.run(&format!("CreateAccessKey {holder}")), "AccessKey.AccessKeyId").concat()
    }

    /// Returns the user `me`, who has these statements from now on.
    pub fn me(&mut self, statements: &[String]) -> Principal {
        if self.account().users.get("me").is_none() {
            self.run("CreateUser UserName=me");
        }
        self.run(&format!("PutUserPolicy UserName=me PolicyName=mine PolicyDocument={}", document(statements)));
        Principal::of("own", Subject::User(texts(&self.run("GetUser UserName=me"), "User.UserId").concat()))
    }

    /// Returns a call of the action that is valid in [`World::full`], and the code that it ends with.
    pub fn sample(&self, operation: &Operation) -> (String, &'static str) {
        let action = operation.name();
        let name = |kind| match action.strip_suffix(kind) {
            Some("Create") => "New",
            Some("Delete") => "Bare",
            _ => "Used",
        };
        let value = |parameter: &'static str| -> Option<String> {
            Some(match parameter {
                "ServiceAccountName" if action.contains("AccessKey") => return None,
                "UserName" | "GroupName" | "RoleName" | "PolicyName" | "ServiceAccountName" => {
                    name(parameter.trim_end_matches("Name")).into()
                }
                "PolicyArn" | "PermissionsBoundary" => format!("~policy/team/{}", name("Policy")),
                "OpenIDConnectProviderArn" => "~oidc-provider/id.example/team/Used".into(),
                "PolicySourceArn" => "~user/team/Used".into(),
                "Url" => "https://id.example/team/New".into(),
                "Path" => "/team/".into(),
                "AssumeRolePolicyDocument" => "TRUST".into(),
                "PolicyDocument" if action == "UpdateAssumeRolePolicy" => "TRUST".into(),
                "PolicyDocument" | "PolicyInputList[]" => "ALL".into(),
                "AccessKeyId" => self.key.clone(),
                "Status" => "Inactive".into(),
                "VersionId" => "v2".into(),
                "ActionNames[]" => "s3:GetObject".into(),
                "Tags[].Key" | "Tags[].Value" if action.starts_with("Tag") => "New".into(),
                "NewUserName" | "NewGroupName" | "Description" | "ClientID" | "TagKeys[]" => "New".into(),
                _ => return None,
            })
        };
        let pair = |name: &'static str| Some(format!(" {}={}", name.replace("[]", ".member.1"), value(name)?));
        let pairs: String = operation.parameters().into_iter().filter_map(pair).collect();
        (format!("{action}{pairs}"), if action.ends_with("LoginProfile") { "NoSuchEntity" } else { "ok" })
    }
}
