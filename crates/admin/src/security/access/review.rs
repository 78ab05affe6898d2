//! `plinth access review`: lists the people, keys and trusts that have access, and records who has confirmed the list.

use super::answers::{AccessItem, AccessReview};
use super::operators;
use crate::columns;
use crate::operator::{Operator, bucket_names, deadline, unexpected};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::access::AccessCommand;
use plinth_protocol::meta::{Query, Reply};
use plinth_sigv4::hex;

async fn collect(operator: &Operator) -> Result<Vec<AccessItem>, Error> {
    let people = operators::list(operator).await?.answer.items.into_iter().filter(|it| it.state == "ACTIVE");
    let person = |it: super::answers::OperatorItem| {
        let rights =
            format!("{}{}", it.role.unwrap_or("no role"), if it.needs_login { ", with a second factor" } else { "" });
        AccessItem { what: "operator", name: it.name, rights, ends: Some(it.ends), last_used: it.last_used }
    };
    let mut items: Vec<AccessItem> = people.map(person).collect();
    let lasting = |what, name, rights| AccessItem { what, name, rights, ends: None, last_used: None };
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
    let compact =
        |text: &str| serde_json::from_str::<serde_json::Value>(text).map_or_else(|_| text.into(), |it| it.to_string());
    for account in directory.accounts() {
        let named = |name: &str| format!("{}/{name}", account.name);
        items.extend(
            account.roles.iter().map(|it| lasting("role", named(&it.row.label.name), compact(&it.row.trust.document))),
        );
        items.extend(
            account.providers.iter().map(|it| lasting("provider", named(&it.row.url), it.row.audiences.join(" "))),
        );
    }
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
    let review = operator.map().await?.security().review.clone();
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
