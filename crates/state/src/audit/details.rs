//! The particulars of acts, in words for people. They leave out secrets.

use plinth_audit::search::time_text;
use plinth_protocol::bucket::quotas::Quota;
use plinth_protocol::cluster::pools::PoolChange;
use plinth_protocol::events::QueueChange;
use plinth_protocol::iam::{AccountLimits, BucketAccess, Entity, Grantee, Permissions, Subject};
use plinth_protocol::meta::{PlanRequest, RetentionChange};
use plinth_protocol::object::lock::LockRule;
use plinth_protocol::replication::{ReplicationChange, ReplicationRule};
use plinth_protocol::site::rewind::Rewind;
use std::fmt::{Debug, Display};

/// Returns the name of an enum's variant, without its fields.
pub fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

pub(super) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(" ")
}

/// Joins the clauses that are present.
pub(super) fn clauses(all: impl IntoIterator<Item = Option<String>>) -> String {
    Vec::from_iter(all.into_iter().flatten().filter(|text| !text.is_empty())).join(", ")
}

/// Returns a clause of a name and its values, unless it has none.
pub(super) fn clause(name: &str, values: impl IntoIterator<Item = impl Display>) -> Option<String> {
    Some(list(values)).filter(|text| !text.is_empty()).map(|text| format!("{name} {text}"))
}

pub(super) fn flag(is_set: bool, words: &str) -> Option<String> {
    is_set.then(|| words.into())
}

/// Returns JSON without the white space between its tokens.
fn compact(document: &str) -> String {
    let (mut is_in_text, mut is_escaped) = (false, false);
    let counts = |one: &char| {
        is_in_text ^= *one == '"' && !is_escaped;
        is_escaped = *one == '\\' && !is_escaped;
        is_in_text || !one.is_ascii_whitespace()
    };
    document.chars().filter(counts).collect()
}

fn permissions(it: &Permissions) -> Option<String> {
    let inline = it.inline.iter().map(|(name, document)| format!("{name} {}", compact(document)));
    let text = clauses([clause("attached", &it.attached), clause("boundary", &it.boundary), clause("inline", inline)]);
    Some(if text.is_empty() { "no policies".into() } else { text })
}

fn limits(it: &AccountLimits) -> Option<String> {
    let quota = |it: &Quota| clauses([clause("bytes", it.bytes), clause("objects", it.objects)]);
    let own = [
        clause("directory bytes", it.directory_bytes),
        clause("buckets", it.buckets),
        clause("requests a second", it.requests_per_s),
        clause("bytes a second", it.bytes_per_s),
        clause("key lifetime in days", it.key_lifetime_days),
        clause("key idle days", it.key_idle_days),
        it.quota.as_ref().map(quota),
    ];
    let of_buckets = it.bucket_quotas.iter().map(|(name, it)| Some(format!("bucket {name}: {}", quota(it))));
    Some(clauses(own.into_iter().chain(of_buckets)))
}

fn bucket_access(it: &BucketAccess) -> String {
    let blocks = it.public_access.iter().flat_map(|it| {
        [
            flag(it.block_acls, "BlockPublicAcls"),
            flag(it.ignore_acls, "IgnorePublicAcls"),
            flag(it.block_policy, "BlockPublicPolicy"),
            flag(it.restrict_buckets, "RestrictPublicBuckets"),
        ]
    });
    let grants = it.acl.iter().flat_map(|acl| &acl.grants).map(|(to, right)| {
        format!("{}:{}", if let Grantee::Account(name) = to { name.clone() } else { variant(to) }, variant(right))
    });
    clauses([
        clause("policy", [it.policy.as_ref().map_or("none".into(), |policy| compact(&policy.document))]),
        clause("public access", blocks.flatten()).or(Some("public access not blocked".into())),
        clause("ownership", it.ownership.iter().map(variant)),
        clause("ACL", grants),
    ])
}

/// Says what an entity permits.
pub(super) fn entity(entity: &Entity) -> String {
    let revoked = |ms: Option<u64>| clause("sessions revoked before", ms.map(time_text));
    match entity {
        Entity::Account(it) => clauses([Some(variant(&it.state)), revoked(it.revoke_before_ms), limits(&it.limits)]),
        Entity::User(it) => clauses([
            flag(it.disabled, "disabled"),
            revoked(it.revoke_before_ms),
            clause("groups", &it.groups),
            permissions(&it.permissions),
        ]),
        Entity::Group(it) => clauses([permissions(&it.permissions)]),
        Entity::Role(it) => clauses([
            revoked(it.revoke_before_ms),
            permissions(&it.permissions),
            clause("trusts", [compact(&it.trust.document)]),
        ]),
        Entity::ServiceAccount(it) => {
            clauses([clause("of", [&it.parent]), clause("policy", it.policy.as_deref().map(compact))])
        }
        Entity::Policy(it) => {
            let default = it.versions.iter().find(|version| version.number == it.default_version);
            format!("version {}: {}", it.default_version, compact(default.map_or("", |version| &version.document)))
        }
        Entity::Key(it) => {
            let holder = match &it.subject {
                Subject::Root => "of the account's root".into(),
                Subject::User(name) | Subject::ServiceAccount(name) | Subject::Role(name) => {
                    format!("of {} {name}", variant(&it.subject).to_lowercase())
                }
            };
            clauses([Some(holder), flag(it.inactive, "inactive"), clause("expires", it.expires_ms.map(time_text))])
        }
        Entity::Provider(it) => format!("{} for {}", it.url, list(&it.audiences)),
        Entity::Bucket(it) => bucket_access(it),
        Entity::Label(it) => it.words(),
        Entity::Share(it) => {
            let (until, what) = (time_text(it.until_ms), [&*it.bucket_name, &it.prefix].join("/"));
            format!("to {} until {until}: {what}, for {}, under {}", it.receiver, it.purpose, it.legal_basis)
        }
        Entity::Publication(it) => format!("under {}: {}, by {}", it.licence, it.title, it.publisher),
        Entity::SessionKey(_) | Entity::KeyActivity(_) | Entity::Site(_) => "put".into(),
    }
}

pub(super) fn retention(change: &RetentionChange) -> String {
    let set = change.retention.map(|it| format!("{} until {}", variant(&it.mode), time_text(it.until_ms)));
    clauses([set.or(Some("no retention".into())), flag(change.bypass, "bypasses governance retention")])
}

pub(super) fn lock(rule: &LockRule) -> String {
    let default = rule
        .default
        .map(|it| format!("{} for {} {}", variant(&it.mode), it.count, if it.in_years { "years" } else { "days" }));
    clauses([Some("object lock".into()), clause("by default", default)])
}

pub(super) fn replication(change: &ReplicationChange) -> String {
    let rule = |it: &ReplicationRule| {
        let state = if it.enabled { "" } else { " (disabled)" };
        Some(format!("{} of \"{}\" to {}{state}", it.id, list(&it.filter.prefix), it.destination))
    };
    match change {
        ReplicationChange::Configure(it) => format!("replication: {}", clauses(it.rules.iter().map(rule))),
        ReplicationChange::Join(it) => {
            format!("{} with {}", if it.is_standby { "standby" } else { "active" }, it.destination)
        }
        ReplicationChange::Leave => "no other site".into(),
        ReplicationChange::Twin(it) if it.is_compared => "compared with the other site".into(),
        ReplicationChange::Twin(_) | ReplicationChange::NewTwin(_) => "to be compared with the other site".into(),
        ReplicationChange::Mark(it) => match it.to {
            Some(Rewind::Asking | Rewind::Rewinding) => "its unsent changes are judged".into(),
            Some(Rewind::Waiting) => "it follows, and keeps its unsent versions".into(),
            None => "its return to the pair ends".into(),
        },
        ReplicationChange::Remove => "no replication".into(),
        ReplicationChange::Resync(_) => "a resync begins".into(),
        ReplicationChange::Resynced(_) => "a resync ends".into(),
        ReplicationChange::Stand((_, to)) => {
            format!("{} in generation {}", if to.is_standby { "standby" } else { "active" }, to.generation)
        }
        ReplicationChange::Accept(it) => clause("replicas from", &it.principals).unwrap_or("no named senders".into()),
    }
}

pub(super) fn plan(it: &PlanRequest) -> String {
    clauses([
        clause("pool", &it.pool),
        clause("code", it.code),
        clause("drain", &it.drain),
        clause("replace", &it.replace),
        flag(it.rebalance, "rebalance"),
        flag(it.repack, "repack"),
        flag(it.skip_down, "without disks that are down"),
        flag(it.less_redundancy, "less redundancy"),
    ])
}

pub(super) fn pools(change: &PoolChange) -> String {
    match change {
        PoolChange::Create(it) => format!("create {} with code {}", it.name, it.striping.code),
        PoolChange::Assign((pool, disks)) => format!("pool {} gets {}", pool.0, list(disks)),
        PoolChange::Remove(name) => format!("remove {name}"),
        PoolChange::Map(it) => {
            let small = it.small.map(|it| format!("up to {} bytes to pool {}", it.bytes_max, it.pool.0));
            clauses([Some(format!("{} to pool {}", it.class.name(), it.pool.0)), small])
        }
        PoolChange::Unmap(class) => format!("unmap {}", class.name()),
        PoolChange::StartDailyPacking => "daily packing on".into(),
        PoolChange::StopDailyPacking => "daily packing off".into(),
    }
}

pub(super) fn queue(change: &QueueChange) -> String {
    match change {
        QueueChange::Replay(since) | QueueChange::ReplayAfter((since, _)) => {
            format!("Replay since {}", time_text(since.millis()))
        }
        other => variant(other),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_compact_policy_keeps_the_spaces_of_its_texts() {
        assert_eq!(super::compact("{\n \"a \\\" b\\\\\" : [ \" \" ]\n}"), r#"{"a \" b\\":[" "]}"#);
    }
}
