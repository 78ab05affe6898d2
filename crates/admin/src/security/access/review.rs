//! `plinth access review`: lists the people, keys and trusts that have access, and records who has confirmed the list.

use super::answers::{AccessItem, AccessReview};
use super::operators;
use crate::columns;
use crate::operator::{Operator, bucket_names, deadline, unexpected};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::access::AccessCommand;
use plinth_protocol::iam::Permissions;
use plinth_protocol::meta::{Query, Reply};
use plinth_sigv4::hex;

fn lasting(what: &'static str, name: String, rights: String) -> AccessItem {
    AccessItem { what, name, rights, ends: None, last_used: None }
}

fn compact(policy: &str) -> String {
    serde_json::from_str::<serde_json::Value>(policy).map_or_else(|_| policy.into(), |it| it.to_string())
}

fn rights(permissions: &Permissions, groups: &[String]) -> String {
    let mut all = Vec::from_iter(groups.iter().map(|name| format!("group {name}")));
    all.extend(permissions.attached.iter().cloned().chain(permissions.inline.values().map(|it| compact(it))));
    all.extend(permissions.boundary.iter().map(|arn| format!("within {arn}")));
    all.join(", ")
}

fn identities(account: &plinth_iam::directory::Account) -> Vec<AccessItem> {
    let mut items = Vec::new();
    let mut add = |what, name: &str, rights| items.push(lasting(what, format!("{}/{name}", account.name), rights));
    for it in account.users.iter().map(|it| &it.row).filter(|it| !it.disabled) {
        add("user", &it.label.name, rights(&it.permissions, &it.groups));
    }
    for it in account.groups.iter().map(|it| &it.row) {
        add("group", &it.label.name, rights(&it.permissions, &[]));
    }
    for it in account.roles.iter().map(|it| &it.row) {
        add("role", &it.label.name, compact(&it.trust.document));
        add("role-policies", &it.label.name, rights(&it.permissions, &[]));
    }
    for it in account.service_accounts.iter().map(|it| &it.row) {
        let within = it.policy.as_deref().map(|policy| format!(", within {}", compact(policy)));
        add("service-account", &it.label.name, format!("as {}{}", it.parent, within.unwrap_or_default()));
    }
    for it in account.policies.iter().map(|it| &it.row) {
        let default = it.versions.iter().find(|version| version.number == it.default_version);
        add("policy", &it.label.name, compact(default.map_or("", |version| &version.document)));
    }
    account.providers.iter().for_each(|it| add("provider", &it.row.url, it.row.audiences.join(" ")));
    items
}

async fn collect(operator: &Operator) -> Result<Vec<AccessItem>, Error> {
    let people = operators::list(operator).await?.answer.items.into_iter().filter(|it| it.state == "ACTIVE");
    let person = |it: super::answers::OperatorItem| {
        let rights =
            format!("{}{}", it.role.unwrap_or("no role"), if it.needs_login { ", with a second factor" } else { "" });
        AccessItem { what: "operator", name: it.name, rights, ends: Some(it.ends), last_used: it.last_used }
    };
    let mut items: Vec<AccessItem> = people.map(person).collect();
    for console in operators::consoles(operator).await? {
        let unlisted = (console.unlisted > 0)
            .then(|| (format!("{} more", console.unlisted), "see plinth console user list".into()));
        let all = console.accounts.into_iter().chain(unlisted);
        items.extend(all.map(|(name, role)| lasting("console-account", format!("{name} at {}", console.url), role)));
    }
    match operator.client.query(GROUP_SYSTEM, Query::Grants, deadline()).await? {
        Reply::Grants(grants) => items
            .extend(grants.rows.into_iter().map(|row| lasting("grant", row.grant.name, row.grant.role.to_string()))),
        other => return Err(unexpected(&other)),
    }
    for key in
        crate::iam::keys::list(operator, None).await?.answer.items.into_iter().filter(|key| key.state == "ACTIVE")
    {
        let rights = format!("{} of {}", key.holder, key.account);
        items.push(AccessItem {
            what: "key",
            name: key.access_key,
            rights,
            ends: key.expires,
            last_used: key.last_used,
        });
    }
    let (directory, buckets) = (operator.client.directory_known(), bucket_names(operator).await?);
    items.extend(directory.accounts().flat_map(identities));
    for row in directory.accounts().flat_map(|account| account.buckets.iter()).map(|it| &it.row) {
        let named = buckets.get(&row.bucket).zip(row.policy.as_ref());
        items.extend(named.map(|(name, policy)| lasting("bucket-policy", name.clone(), compact(&policy.document))));
    }
    for it in
        crate::sharing::shares::list(operator, None).await?.answer.items.into_iter().filter(|it| it.state == "ACTIVE")
    {
        let rights = format!("{} reads {}/{} for {}", it.receiver, it.bucket, it.prefix, it.purpose);
        items.push(AccessItem { what: "share", name: it.id, rights, ends: Some(it.until), last_used: it.last_used });
    }
    items.extend(
        directory.publications().map(|it| lasting("publication", it.row.bucket_name.clone(), it.row.title.clone())),
    );
    items.sort_by(|one, other| (one.what, &one.name).cmp(&(other.what, &other.name)));
    Ok(items)
}

/// Carries out `plinth access review`.
pub(crate) async fn run(operator: &Operator, confirm: Option<&str>) -> Result<Report<AccessReview>, Error> {
    let items = collect(operator).await?;
    let listed: Vec<_> = items.iter().map(|it| (it.what, &it.name, &it.rights, it.ends)).collect();
    let hash = plinth_iam::secret::sha256(serde_json::json!(listed).to_string().as_bytes());
    let digest = hex(&hash);
    match confirm {
        Some(given) if given != digest => {
            return Err(Error::new(ErrorCode::Conflict, "the list has another digest now: review it again"));
        }
        Some(_) => drop(operator.change(AccessCommand::ConfirmReview(hash).into()).await?),
        None => {}
    }
    let map = operator.map().await?;
    let review = map.calendar.dated(map.security().review.clone());
    let is_confirmed = review.as_ref().is_some_and(|review| review.digest == hash);
    let mut text = columns::many(&["what", "name", "ends", "last_used", "rights"], &items);
    text.extend(
        review
            .iter()
            .map(|it| format!("Last confirmed by {} at {}.\n", it.by, plinth_diagnostics::answer::Time::from(it.at))),
    );
    text.extend(
        confirm.is_none().then(|| format!("Revoke what nobody needs. Then: plinth access review --confirm {digest}\n")),
    );
    let (confirmed_by, confirmed_at) = review.map(|it| (it.by, it.at.into())).unzip();
    Ok(Report::done(AccessReview { items, digest, confirmed_by, confirmed_at, is_confirmed }, text))
}
