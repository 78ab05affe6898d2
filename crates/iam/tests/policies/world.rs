//! The fixture of the policy tests: a directory with the accounts `own` and `other`, and the bucket `lake` of `own`.

use plinth_iam::directory::account_id;
use plinth_iam::policy::{ConditionKey, MapContext, Policy, PolicyKind};
use plinth_iam::principal::{Identity, Session, bind_principals};
use plinth_iam::*;
use plinth_protocol::iam::*;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, HybridTime};
use serde_json::{Value, json};
use std::sync::Arc;

#[derive(Clone)]
pub struct World {
    pub directory: Directory,
    pub bucket: Arc<BucketRow>,
    pub context: MapContext,
}

pub fn document(statements: &Value) -> String {
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

pub fn allow(action: &str) -> Value {
    json!({"Effect": "Allow", "Action": action, "Resource": "*"})
}

pub fn compiled(statements: &Value) -> Policy {
    Policy::parse(&document(statements), PolicyKind::Identity).unwrap()
}

pub fn inline(statements: &Value) -> Permissions {
    Permissions { inline: [("inline".into(), document(statements))].into(), ..Permissions::default() }
}

pub fn label(name: &str) -> Label {
    Label { name: name.into(), id: format!("ID{name}"), path: "/".into(), ..Label::default() }
}

pub fn iam_arn(account: &str, resource: &str) -> String {
    format!("arn:aws:iam::{}:{resource}", account_id(account))
}

pub fn in_session(principal: &Principal, session: Session) -> Principal {
    Principal::Identity(Identity { session: Some(session), ..principal.identity().unwrap().clone() })
}

pub fn context(facts: &[(&str, &str)]) -> MapContext {
    let mut context = MapContext::default();
    facts.iter().for_each(|(key, value)| context.add(ConditionKey::parse(key).unwrap(), *value));
    context
}

impl World {
    pub fn new() -> World {
        let bucket = Arc::new(BucketRow {
            bucket: BucketId(7),
            name: "lake".into(),
            created: HybridTime::from_millis(0),
            state: BucketState::Active,
            owner: "own".into(),
            location: None,
            attempt: None,
            reopening: false,
            documents: Vec::new(),
            rules: None,
            unsettled: false,
            changed: Vec::new(),
        });
        let mut world = World { directory: Directory::default(), bucket, context: MapContext::default() };
        ["own", "other"].iter().for_each(|account| world.put(account, Entity::Account(AccountRow::new(0))));
        world
    }

    pub fn put(&mut self, account: &str, entity: Entity) {
        self.directory.edit(account, vec![Edit::Put(entity)]);
    }

    pub fn remove(&mut self, kind: EntityKind, name: &str) {
        self.directory.edit("own", vec![Edit::Remove((kind, name.into()))]);
    }

    /// Makes a user that is in the group `staff`, if there is one.
    pub fn user(&mut self, account: &str, name: &str, permissions: Permissions) -> Principal {
        let groups = vec![label("staff").id];
        self.put(account, Entity::User(UserRow { label: label(name), permissions, groups, ..UserRow::default() }));
        Principal::of(account, Subject::User(label(name).id))
    }

    /// Makes a service account of the user `ann`.
    pub fn service_account(&mut self, account: &str, policy: Option<&Value>) -> Principal {
        let row = ServiceAccountRow { label: label("job"), parent: label("ann").id, policy: policy.map(document) };
        self.put(account, Entity::ServiceAccount(row));
        Principal::of(account, Subject::ServiceAccount(label("job").id))
    }

    /// Makes the role `etl`.
    pub fn role(&mut self, account: &str, permissions: Permissions, trust: &Value) -> Principal {
        let trust = bind_principals(&self.directory, &document(trust), PolicyKind::Trust).unwrap();
        self.put(account, Entity::Role(RoleRow { label: label("etl"), permissions, trust, ..RoleRow::default() }));
        in_session(&Principal::of(account, Subject::Role(label("etl").id)), Session::default())
    }

    /// Makes a managed policy and returns its ARN.
    pub fn managed(&mut self, account: &str, name: &str, statements: &Value) -> String {
        let versions = vec![PolicyVersion { number: 1, created_ms: 0, document: document(statements) }];
        let row = PolicyRow { label: label(name), versions, default_version: 1, last_version: 1 };
        self.put(account, Entity::Policy(row));
        iam_arn(account, &format!("policy/{name}"))
    }

    pub fn bucket_policy(&mut self, statements: &Value) -> BucketAccess {
        let policy = Some(bind_principals(&self.directory, &document(statements), PolicyKind::Bucket).unwrap());
        let access = BucketAccess { policy, ..BucketAccess::private(self.bucket.bucket) };
        self.put("own", Entity::Bucket(access.clone()));
        access
    }

    pub fn ask(&self, principal: &Principal, action: Action, resource: Resource<'_>) -> Result<(), Denial> {
        authorise(&self.directory, principal, action, resource, &self.context).map(drop)
    }

    pub fn object<'a>(&'a self, key: &'a str) -> Resource<'a> {
        Resource::Object { bucket: &self.bucket, key, acl: ObjectAcl::Unknown }
    }

    pub fn get(&self, principal: &Principal) -> Result<(), Denial> {
        self.ask(principal, Action::GetObject, self.object("key"))
    }
}

pub fn trusting(principal: &str) -> Value {
    json!({"Effect": "Allow", "Action": "sts:*", "Principal": {"AWS": principal}})
}
