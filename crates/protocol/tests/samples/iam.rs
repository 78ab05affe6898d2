//! Samples for the golden files: the IAM directory.

use super::Samples;
use bytes::Bytes;
use plinth_protocol::iam::key_activity::*;
use plinth_protocol::iam::*;
use plinth_protocol::meta::{Command, IamCommand, Query, Reply};
use plinth_protocol::wire::Record;
use plinth_protocol::{BucketId, Hidden, NodeId};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// Adds a record's sample and returns it.
pub fn shown<T: Record + Clone + Debug + PartialEq + 'static>(samples: &mut Samples, value: T) -> T {
    samples.record([value.clone()]);
    value
}

fn pair() -> BTreeMap<String, String> {
    BTreeMap::from([("a".into(), "b".into())])
}

fn secret() -> Hidden<Bytes> {
    Hidden(Bytes::from_static(b"wrapped"))
}

fn account(samples: &mut Samples) -> Entity {
    let quota = plinth_protocol::bucket::quotas::Quota { bytes: Some(300), objects: None };
    let limits = AccountLimits {
        directory_bytes: Some(1),
        buckets: Some(2),
        requests_per_s: Some(3),
        bytes_per_s: Some(4),
        key_lifetime_days: Some(5),
        key_idle_days: Some(6),
        quota: Some(quota),
        bucket_quotas: [("logs".to_owned(), quota)].into(),
    };
    let limits = shown(samples, limits);
    samples.numbered(AccountState::ALL);
    let row = AccountRow { description: Some("d".into()), limits, revoke_before_ms: Some(7), ..AccountRow::new(300) };
    Entity::Account(shown(samples, row))
}

fn named(samples: &mut Samples) -> Vec<Entity> {
    let label = Label {
        name: "Name".into(),
        id: "ID".into(),
        path: "/p/".into(),
        created_ms: 300,
        tags: pair(),
        description: Some("d".into()),
    };
    let label = || label.clone();
    let permissions = || Permissions { inline: pair(), attached: vec!["arn".into()], boundary: Some("bound".into()) };
    samples.record([label()]);
    samples.record([permissions()]);
    let trust = shown(samples, ResourcePolicy { document: "{}".into(), principals: pair() });
    let versions = vec![shown(samples, PolicyVersion { number: 2, created_ms: 300, document: "{}".into() })];
    let (groups, revoke_before_ms) = (vec!["G".into()], Some(7));
    let user = UserRow { label: label(), permissions: permissions(), groups, disabled: true, revoke_before_ms };
    let role = RoleRow { label: label(), permissions: permissions(), trust, session_s_max: 3600, revoke_before_ms };
    let service = ServiceAccountRow { label: label(), parent: "U".into(), policy: Some("{}".into()) };
    let provider =
        ProviderRow { label: label(), url: "u".into(), audiences: vec!["a".into()], thumbprints: vec!["t".into()] };
    vec![
        Entity::User(shown(samples, user)),
        Entity::Group(shown(samples, GroupRow { label: label(), permissions: permissions() })),
        Entity::Role(shown(samples, role)),
        Entity::ServiceAccount(shown(samples, service)),
        Entity::Policy(shown(samples, PolicyRow { label: label(), versions, default_version: 2, last_version: 3 })),
        Entity::Provider(shown(samples, provider)),
    ]
}

fn keys(samples: &mut Samples) -> Vec<Entity> {
    let id = || String::from("ID");
    samples.choice([Subject::Root, Subject::User(id()), Subject::ServiceAccount(id()), Subject::Role(id())]);
    let key = KeyRow {
        id: id(),
        wrapped_secret: secret(),
        subject: Subject::User(id()),
        created_ms: 300,
        description: Some("d".into()),
        inactive: true,
        expires_ms: Some(400),
        activated_ms: Some(350),
    };
    let public_key = Bytes::from_static(b"public");
    let signing =
        SessionKeyRow { id: id(), created_ms: 300, public_key, wrapped_private_key: secret(), wrapped_seed: secret() };
    let (source, service) = (|| "10.0.0.1".to_owned(), || Some("s3".to_owned()));
    let locked = SourceActivity { source: source(), succeeded_ms: Some(300), failures: 5, until_ms: 900, locked: true };
    let activity =
        KeyActivity { id: id(), used_ms: Some(300), service: service(), sources: vec![shown(samples, locked)] };
    let uses =
        vec![shown(samples, KeyUse { key: id(), source: source(), service: service(), failures: 2, known: true })];
    let rules = shown(samples, LockoutRules { failures: 5, known_source_failures: 100, lock_ms: 600 });
    let report = IamCommand::ReportKeys(shown(samples, KeyReport { rules, uses }));
    let clear = IamCommand::ClearLockout(shown(samples, ClearLockout { key: id(), source: Some(source()) }));
    samples.families([Command::Iam(report), Command::Iam(clear)]);
    vec![
        Entity::Key(shown(samples, key)),
        Entity::SessionKey(shown(samples, signing)),
        Entity::KeyActivity(shown(samples, activity)),
    ]
}

fn bucket(samples: &mut Samples) -> Entity {
    let bucket = BucketId(9);
    samples.record(BucketAccess::private(bucket).public_access);
    samples.numbered(Ownership::ALL);
    samples.numbered(Permission::ALL);
    samples.choice([
        Grantee::Account("a".into()),
        Grantee::AllUsers,
        Grantee::AuthenticatedUsers,
        Grantee::LogDelivery,
    ]);
    let acl = Some(shown(samples, Acl { owner: "a".into(), grants: vec![(Grantee::AllUsers, Permission::Read)] }));
    let row = BucketAccess { policy: Some(ResourcePolicy::default()), acl, ..BucketAccess::private(bucket) };
    Entity::Bucket(shown(samples, row))
}

pub fn samples(samples: &mut Samples) {
    let entity = account(samples);
    let entities = [vec![entity.clone(), bucket(samples)], named(samples), keys(samples)];
    samples.choice(entities.concat());
    samples.numbered(&EntityKind::ALL[..14]);
    samples.numbered(&EntityKind::ALL[14..]);
    let edits = vec![Edit::Put(entity.clone()), Edit::Remove((EntityKind::User, "name".into()))];
    samples.choice(edits.clone());
    let key = shown(samples, edits[1].key("a"));
    let epoch = shown(samples, DirectoryEpoch { history: 1, number: 300 });
    let change = shown(samples, DirectoryChange { account: "a".into(), seen: epoch, edits, has_priority: true });
    let rows = vec![shown(samples, DirectoryRow { number: 299, key, entity: Some(entity) })];
    let page = shown(samples, DirectoryPage { epoch, horizon: 7, rows, more: true });
    samples.families([Command::Iam(IamCommand::ChangeDirectory(change))]);
    samples.choice([Query::Directory(300)]);
    samples.choice([Reply::Directory(page)]);
    let actor =
        Actor { principal: Some("arn".into()), source: Some("10.0.0.1".into()), node: Some(NodeId(3)), details: None };
    samples.record([actor]);
    let key = EntityKey { account: "a".into(), kind: EntityKind::Key, name: "ID".into() };
    let new =
        shown(samples, plinth_protocol::iam::secrets::NewSecrets { key, old: vec![secret()], new: vec![secret()] });
    samples.families([Command::Iam(IamCommand::RewrapSecrets(vec![new]))]);
    samples.choice([plinth_protocol::meta::AdminRequest::RewrapSecrets]);
    samples.choice([plinth_protocol::meta::AdminReply::Rewrapped(300)]);
}
