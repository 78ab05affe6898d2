//! The checks of the compliance report that go through what the cluster holds: identities, buckets, keys and erasures.

use super::observation::{Observations, none_of};
use crate::operator::Operator;
use plinth_diagnostics::error::Error;
use plinth_iam::Directory;
use plinth_iam::keys::{KeyState, key_state};
use plinth_keys::queries;
use plinth_protocol::BucketId;
use plinth_protocol::audit::{AUDIT_BUCKET, RETENTION_DAYS};
use plinth_protocol::bucket::Versioning;
use plinth_protocol::bucket::snapshots::OriginKind;
use plinth_protocol::iam::{FIRST_KEY_DESCRIPTION, KeyRow};
use plinth_protocol::keys::destruction::ShredState;
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::lock::{DAY_MS, RetentionMode};
use std::collections::HashMap;

/// Age from which a key that encrypts or signs is overdue.
const KEY_MS_MAX: u64 = 366 * DAY_MS;
/// How long an erasure may take.
const ERASURE_MS_MAX: u64 = 3 * DAY_MS;
/// How long a shred may take: its wait of a week, and as long again.
const SHRED_MS_MAX: u64 = 14 * DAY_MS;
/// Longest session of a role that administers identities.
const ADMIN_SESSION_S_MAX: u32 = 3600;
/// Local accounts of a console's staff, for the day when the directory is down.
const LOCAL_ACCOUNTS_MAX: usize = 2;

pub(super) fn of_identities(
    directory: &Directory,
    buckets: &HashMap<BucketId, String>,
    now_ms: u64,
    seen: &mut Observations,
) {
    let [mut first, mut public, mut unshared, mut lasting, mut unlimited] = [const { Vec::new() }; 5];
    for account in directory.accounts().filter(|it| !it.name.is_empty()) {
        let name = &*account.name;
        // A restore gives the account the age of its source. Earlier releases copied the description to a key's successor.
        let is_first = |key: &&KeyRow| {
            key.created_ms <= account.row.created_ms
                || (key.description.as_deref() == Some(FIRST_KEY_DESCRIPTION) && key.activated_ms.is_some())
        };
        let oldest = account.keys.iter().map(|it| &it.row).filter(|_| name == "root").filter(is_first);
        first.extend(
            oldest
                .filter(|key| key_state(account, key, now_ms) == KeyState::Active)
                .map(|key| format!("the first access key, {}, works", key.id)),
        );
        for it in account.buckets.iter() {
            let Some((bucket, policy)) = buckets.get(&it.row.bucket).zip(it.policy.as_ref()) else { continue };
            public.extend(policy.is_public().then(|| format!("the policy of {bucket} admits everybody")));
            unshared
                .extend(account.label(it.row.bucket).is_none().then(|| format!("{bucket} has a policy and no label")));
        }
        for role in account.roles.iter().map(|it| &it.row).filter(|it| it.session_s_max > ADMIN_SESSION_S_MAX) {
            let administers = role
                .permissions
                .attached
                .iter()
                .any(|arn| arn.ends_with("/AdministratorAccess") || arn.ends_with("/IAMFullAccess"));
            lasting.extend(administers.then(|| format!("sessions of {name}/{} last over an hour", role.label.name)));
        }
        unlimited
            .extend(account.row.limits.requests_per_s.is_none().then(|| format!("{name} has no limit on requests")));
    }
    let newest_ms = directory.session_keys().iter().map(|it| it.row.created_ms).max();
    lasting
        .extend(newest_ms.filter(|ms| ms + KEY_MS_MAX < now_ms).map(|_| "the session key is over a year old".into()));
    seen.extend([
        ("first-key", none_of(first, "the access key that plinth init has printed no longer works")),
        ("policies", none_of(public, "no bucket policy admits everybody")),
        ("shares", none_of(unshared, "every bucket with a policy has a label")),
        (
            "sessions",
            none_of(
                lasting,
                "the session key is at most a year old, and roles with AdministratorAccess or IAMFullAccess last an hour",
            ),
        ),
        ("rates", none_of(unlimited, "every account has a limit on requests")),
    ]);
}

fn of_buckets(buckets: &[BucketRow], seen: &mut Observations) {
    let archive = buckets.iter().find(|row| row.name == AUDIT_BUCKET).map(|row| {
        let lock = row.rules().lock.and_then(|rule| rule.default).filter(|it| it.mode == RetentionMode::Compliance);
        let days = lock.map_or(0, |it| it.count);
        (Some(days >= RETENTION_DAYS), format!("archived records are locked for {days} days"))
    });
    seen.insert("archive", archive.unwrap_or((None, "nothing is archived yet: plinth audit archive".into())));
    let has_own_data = |row: &&BucketRow| {
        !row.name.starts_with('_') && row.rules().origin.is_none_or(|it| it.kind != OriginKind::Snapshot)
    };
    // Some kinds of bucket can't have versioning, which the control states as its lack.
    let bare = buckets.iter().filter(has_own_data).filter(|row| row.rules().versioning != Some(Versioning::Enabled));
    let (_, text) =
        none_of(bare.map(|row| format!("{} has no versioning", row.name)).collect(), "every bucket has versioning");
    seen.insert("versions", (Some(true), text));
    let (copied, alone): (Vec<_>, Vec<_>) = buckets.iter().filter(has_own_data).partition(|row| {
        row.rules().standing.as_ref().is_some_and(|it| it.is_standby)
            || row.rules().replication.iter().flat_map(|it| &it.rules).any(|rule| rule.enabled)
    });
    let alone = alone.iter().map(|row| format!("{} is not replicated", row.name)).collect();
    let found = if copied.is_empty() { vec!["no bucket is replicated".into()] } else { alone };
    seen.insert("replicated", none_of(found, "every bucket has a replication rule, or is a standby"));
}

/// Runs the checks that need further answers of the cluster, up to the first that fails to come.
pub(super) async fn observe(operator: &Operator, seen: &mut Observations) -> Result<(), Error> {
    let (client, now_ms) = (&operator.client, operator.cluster_ms());
    of_buckets(&client.all_buckets(None).filter(BucketRow::exists).await?, seen);

    let consoles = crate::security::access::operators::consoles(operator).await?;
    let local = consoles.iter().filter_map(|it| {
        let count = |kinds: &[&str]| it.accounts.iter().filter(|(_, kind)| kinds.contains(&&**kind)).count();
        let (central, local) = (count(&["ldap", "oidc"]), count(&["technical", "operator", "administrator"]));
        (central == 0 || local > LOCAL_ACCOUNTS_MAX)
            .then(|| format!("{} has {local} local accounts of staff, and {central} central ones", it.url))
    });
    let found = local.chain(consoles.is_empty().then(|| "no console has reported its accounts".into())).collect();
    seen.insert("central", none_of(found, "each console has central accounts, and at most two local ones of staff"));

    let rings =
        queries::rings(client, &KeyTarget::All).await?.into_iter().filter(|it| !it.is_deleted && it.shred.is_none());
    let old = rings
        .filter(|it| it.versions.iter().map(|it| it.created.millis()).max().is_some_and(|ms| ms + KEY_MS_MAX < now_ms));
    let old = old.map(|it| {
        format!(
            "the KEK of {} is over a year old",
            if it.scope == KekScope::Secrets { "the secrets" } else { &it.bucket }
        )
    });
    seen.insert("rotated", none_of(old.collect(), "every KEK has a version of the last year"));

    let open = queries::shreds(client).await?.into_iter().filter(|it| it.state < ShredState::Done);
    let late =
        open.filter(|it| it.ordered.at.millis() + (if it.is_erasure { ERASURE_MS_MAX } else { SHRED_MS_MAX }) < now_ms);
    seen.insert(
        "shreds",
        none_of(late.map(|it| format!("the shred {} is overdue", it.job)).collect(), "no shred is overdue"),
    );

    let mut late = Vec::new();
    if client.map().has(plinth_protocol::cluster::map::Feature::Erasures) {
        for row in client.erasures(false).await?.iter().filter(|it| it.ordered.at.millis() + ERASURE_MS_MAX < now_ms) {
            let state = plinth_keys::erasure::describe(client, row).await?.state;
            late.extend((state != "COMPLETE").then(|| format!("the erasure {} is {state} after 72 hours", row.id)));
        }
    }
    seen.insert("erasures", none_of(late, "every erasure that is older than 72 hours is complete"));
    Ok(())
}
