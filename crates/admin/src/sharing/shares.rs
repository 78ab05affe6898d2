//! `plinth share`: gives another account a prefix of a bucket, lists such shares with their use, and ends one.

use super::answers;
use super::requests::CreateShare;
use crate::bucket::list::find_of_account;
use crate::columns;
use crate::iam::calls::{self, find_account, invalid, not_found};
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::directory::Directory;
use plinth_local::quantities::deadline;
use plinth_protocol::iam::{Edit, Entity, EntityKind};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::sharing::Share;
use plinth_protocol::usage::{HOUR_MS, USAGE_DAYS};

/// Most years for which a share is given.
const YEARS_MAX: u64 = 10;
/// Old shares that a new one takes out of the register.
const FORGOTTEN_AT_A_TIME: usize = 100;

/// Reads the end of a share, in whole seconds as gateways compare it.
fn end_of(text: &str, now_ms: u64) -> Result<u64, Error> {
    match deadline(text, now_ms).map(|ms| ms - ms % 1000) {
        Ok(ms) if ms <= now_ms => Err(invalid(format!("until: {} has passed", Time(ms)))),
        Ok(ms) if ms - now_ms > YEARS_MAX * 366 * DAY_MS => {
            Err(invalid(format!("until: a share lasts at most {YEARS_MAX} years")))
        }
        read => {
            read.map_err(|_| invalid("until: expected a day such as 2031-06-30, \"2031-06-30 17:00 +07:00\", or 90d"))
        }
    }
}

async fn with_uses(operator: &Operator, shares: Vec<(&str, &Share)>) -> Result<Vec<answers::Share>, Error> {
    let names = Vec::from_iter(shares.iter().map(|(_, share)| share.name()));
    let uses = operator.client.share_uses(&names).await?;
    let items = shares.into_iter().zip(uses).map(|((owner, share), used)| answers::Share {
        id: share.id.clone(),
        state: share.state(operator.cluster_ms()).into(),
        owner: owner.into(),
        bucket: share.bucket_name.clone(),
        prefix: share.prefix.clone(),
        receiver: share.receiver.clone(),
        purpose: share.purpose.clone(),
        legal_basis: share.legal_basis.clone(),
        created: Time(share.created_ms),
        until: Time(share.until_ms),
        ended: share.ended_ms.map(Time),
        requests: used.requests,
        bytes: used.bytes,
        last_used: used.last_hour.map(|hour| Time(hour * HOUR_MS)),
    });
    Ok(items.collect())
}

async fn show(operator: &Operator, owner: &str, share: &Share) -> Result<Report<answers::Share>, Error> {
    with_uses(operator, vec![(owner, share)])
        .await?
        .pop()
        .map(columns::one)
        .ok_or_else(|| not_found("share", &share.id))
}

/// Gives a share.
pub(crate) async fn create(operator: &Operator, args: &CreateShare) -> Result<Report<answers::Share>, Error> {
    let (row, now_ms) = (find_of_account(operator, &args.bucket).await?, operator.cluster_ms());
    if row.owner == args.to {
        return Err(invalid(format!("{} belongs to {} itself", row.name, args.to)));
    }
    if args.prefix.ends_with('*') {
        return Err(invalid("a prefix has no wildcard: leave out the *"));
    }
    let share = Share {
        id: format!("sh-{:016x}", operator.client.draw() as u64),
        bucket: row.bucket,
        bucket_name: row.name.clone(),
        prefix: args.prefix.clone(),
        receiver: args.to.clone(),
        purpose: args.purpose.clone(),
        legal_basis: args.legal_basis.clone(),
        created_ms: now_ms,
        until_ms: end_of(&args.until, now_ms)?,
        ended_ms: None,
    };
    calls::change(operator, &row.owner, |directory| {
        let (owner, _) = (find_account(directory, &row.owner)?, find_account(directory, &args.to)?);
        // A twin would keep the data open after the first one is ended.
        if let Some(twin) =
            owner.shares_with(row.bucket, &args.to).find(|it| it.is_active(now_ms) && it.prefix == args.prefix)
        {
            return Err(Error::new(
                ErrorCode::Conflict,
                format!("{} has this prefix already, by the share {}", args.to, twin.id),
            ));
        }
        let is_old = |it: &&Share| now_ms.saturating_sub(it.ended_ms.unwrap_or(it.until_ms)) > USAGE_DAYS * DAY_MS;
        let old = owner.shares.iter().map(|entry| &entry.row).filter(is_old).take(FORGOTTEN_AT_A_TIME);
        let removals = old.map(|it| Edit::Remove((EntityKind::Share, it.name())));
        Ok((std::iter::once(Edit::Put(Entity::Share(share.clone()))).chain(removals).collect(), ()))
    })
    .await?;
    let mut report = show(operator, &row.owner, &share).await?;
    if !args.prefix.is_empty() && !args.prefix.ends_with('/') {
        report.text += &format!("The prefix has no slash at its end, so it also covers {}-other/.\n", args.prefix);
    }
    if row.rules().origin.is_some() {
        report.text += "A snapshot or clone begins with a policy that denies everybody but its root. Its owner must delete that.\n";
    }
    Ok(report)
}

/// Shows one share.
pub(crate) async fn show_one(operator: &Operator, id: &str) -> Result<Report<answers::Share>, Error> {
    let directory = calls::read(operator).await?;
    let (owner, share) = directory.shares().find(|(_, share)| share.id == id).ok_or_else(|| not_found("share", id))?;
    show(operator, owner, share).await
}

/// Ends a share. One that is over stays as it is.
pub(crate) async fn end(operator: &Operator, id: &str) -> Result<Report<answers::Share>, Error> {
    let find = |directory: &Directory| {
        let found = directory.shares().find(|(_, share)| share.id == id);
        found.map(|(owner, share)| (owner.to_owned(), share.clone())).ok_or_else(|| not_found("share", id))
    };
    let ((owner, _), now_ms) = (find(&*calls::read(operator).await?)?, operator.cluster_ms());
    let share = calls::change(operator, &owner, |directory| {
        let (_, share) = find(directory)?;
        let ended = Share { ended_ms: Some(now_ms), ..share.clone() };
        Ok(if share.is_active(now_ms) {
            (vec![Edit::Put(Entity::Share(ended.clone()))], ended)
        } else {
            (Vec::new(), share)
        })
    })
    .await?;
    let (mut report, directory) = (show(operator, &owner, &share).await?, operator.client.directory_known());
    let others = directory.account(&owner).into_iter().flat_map(|it| it.shares_with(share.bucket, &share.receiver));
    let overlaps = |it: &&Share| it.prefix.starts_with(&share.prefix) || share.prefix.starts_with(&it.prefix);
    for other in others.filter(overlaps).filter(|it| it.id != id && it.is_active(now_ms)) {
        report.text += &format!(
            "{} still reads {}/{} by the share {}.\n",
            other.receiver, other.bucket_name, other.prefix, other.id
        );
    }
    Ok(report)
}

/// Lists the register of shares.
pub(crate) async fn list(operator: &Operator, account: Option<&str>) -> Result<Report<answers::ShareList>, Error> {
    let directory = calls::read(operator).await?;
    account.map(|name| directory.account(name).ok_or_else(|| not_found("account", name))).transpose()?;
    let shares = directory
        .shares()
        .filter(|(owner, it)| account.is_none_or(|name| name == *owner || name == it.receiver))
        .collect();
    let list = answers::ShareList::new(with_uses(operator, shares).await?);
    let fields = ["id", "state", "owner", "bucket", "prefix", "receiver", "until", "requests", "bytes", "purpose"];
    let text = columns::many(&fields, &list.items);
    Ok(Report::done(list, text))
}
