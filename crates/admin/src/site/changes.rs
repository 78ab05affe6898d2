//! `plinth site accept`: allows the standby to apply a change of the source that could destroy versions.

use super::answers::SiteAcceptance;
use super::requests::AcceptSiteChange;
use super::status::paired;
use crate::iam::calls::{invalid, not_found};
use crate::keys::requests::{ShredArgs, StartErasure};
use crate::keys::{erasures, shreds};
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::site::{SiteChange, SiteGap, describe};
use plinth_local::quantities::time_text;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::gaps::GapKind;
use plinth_protocol::site::state::{Destruction, ORDERED_BY_PEER, WaitingChange};
use std::time::Duration;
use tokio::time::Instant;

/// How long an erasure in a table waits for the writes from before it.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(8);
const POLL_EVERY: Duration = Duration::from_millis(500);

async fn find(operator: &Operator, id: u64, with_keys: bool) -> Result<WaitingChange, Error> {
    let all = operator.client.site(with_keys).await?.state.changes;
    all.into_iter()
        .find(|it| it.id == id && !it.is_accepted)
        .ok_or_else(|| not_found("waiting change", &id.to_string()))
}

/// Returns the change that a request names, with its keys if it is an order.
async fn find_confirmed(operator: &Operator, request: &AcceptSiteChange) -> Result<WaitingChange, Error> {
    let change = find(operator, request.id, false).await?;
    if request.confirm != change.name {
        return Err(invalid(format!("--confirm must repeat {}. Nothing was changed", change.name)));
    }
    if !change.what.is_order() {
        return Ok(change);
    }
    request.reason.as_ref().ok_or_else(|| invalid("an erasure or a shred needs --reason"))?;
    find(operator, request.id, true).await
}

/// Returns the erasure that carries a change out here, if the change is one.
fn erasure_of(change: &WaitingChange, request: &AcceptSiteChange) -> Option<StartErasure> {
    let Destruction::Erasure((_, selectors)) = &change.what else { return None };
    // The certificate shows the reason, and must not claim more than was erased.
    let limit = change.until.map(|until| format!(" (versions written up to {})", time_text(until.millis())));
    Some(StartErasure {
        bucket: change.name.clone(),
        key: selectors.iter().filter(|it| !it.is_prefix).map(|it| it.key.clone()).collect(),
        prefix: selectors.iter().filter(|it| it.is_prefix).map(|it| it.key.clone()).collect(),
        file: None,
        prefix_file: None,
        confirm: Some(change.name.clone()),
        reason: request.reason.as_ref().map(|reason| format!("{ORDERED_BY_PEER}{reason}{}", limit.unwrap_or_default())),
        allow_in_use: true,
    })
}

/// Returns why this site's tables may differ from those that the other site had when it ordered an erasure, if they may. The
/// order travels at once, and so can overtake the files and commits that have replaced the erased files.
async fn why_tables_differ(operator: &Operator, change: &WaitingChange) -> Result<Option<String>, Error> {
    let end = Instant::now() + CATCH_UP_TIME_MAX;
    let last_inherited = operator.client.site(false).await?.state.last_inherited;
    let is_inherited = operator.client.map().has(Feature::Rewinds) && last_inherited.is_none_or(|id| change.id <= id);
    loop {
        let (site, pair) = paired(operator).await?;
        let kinds = [GapKind::Bucket, GapKind::Failed, GapKind::Abandoned, GapKind::Conflict].map(GapKind::name);
        // Gaps that did not fit into the list have a subject with a space, as no bucket has.
        let is_relevant = |gap: &&SiteGap| (gap.subject == change.name || gap.subject.contains(' ')) && gap.is_loss;
        let gap = pair.gaps.iter().filter(is_relevant).find(|gap| kinds.contains(&gap.kind.as_str()));
        let until_ms = change.until.map(|until| until.millis());
        return Ok(Some(match (until_ms, gap) {
            _ if site.position.role.leads() => "this site takes the writes, and may never have got them".into(),
            (None, _) => "a site is below feature level 20, so it is not known whether they have arrived".into(),
            (Some(until_ms), _) if until_ms / 1000 < site.position.fence => {
                "a failover since may have dropped them".into()
            }
            _ if is_inherited => "a return or a new pairing since may have hidden them".into(),
            (_, Some(gap)) => format!("the gap {} may hold them back", gap.kind),
            _ if pair.complete_until.map(|time| time.0) >= until_ms.map(|ms| ms + 1) => return Ok(None),
            _ if Instant::now() >= end => "they have not all arrived yet: see plinth site status".into(),
            _ => {
                tokio::time::sleep(POLL_EVERY).await;
                continue;
            }
        }));
    }
}

/// An accepted erasure of files that a table may still use here.
pub struct ErasureInTables {
    /// The erasure, without its confirmation.
    pub preview: StartErasure,
    /// Why it is refused, unless a check of the tables finds the files unused.
    pub refusal: Error,
}

/// Returns the erasure that a request would start, if that could break a table and the request does not allow it.
pub async fn erasure_in_tables(
    operator: &Operator,
    request: &AcceptSiteChange,
) -> Result<Option<ErasureInTables>, Error> {
    let change = find_confirmed(operator, request).await?;
    let Some(erasure) = erasure_of(&change, request).filter(|_| !request.allow_in_use) else { return Ok(None) };
    let preview = StartErasure { confirm: None, allow_in_use: false, ..erasure };
    let Some(table) = erasures::first_table(operator, &preview).await? else { return Ok(None) };
    let Some(why) = why_tables_differ(operator, &change).await? else { return Ok(None) };
    let text = format!(
        "the keys are files of the table {table:?}, which may still use them here. The other site has replaced them by later \
         writes, but {why}. Nothing was changed. Once the table does not use them here, repeat this command with a key of the \
         bucket's account in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, so that it can check an Iceberg table. To erase them \
         without that check, with all other rows in them, add --allow-in-use"
    );
    Ok(Some(ErasureInTables { preview, refusal: Error::new(ErrorCode::Conflict, text) }))
}

/// Accepts a change. An erasure or a shred is started as if this operator had ordered it here, so it needs the same
/// roles and the same approval by a second person.
pub(crate) async fn accept(operator: &Operator, request: &AcceptSiteChange) -> Result<Report<SiteAcceptance>, Error> {
    if let Some(unchecked) = erasure_in_tables(operator, request).await? {
        return Err(unchecked.refusal);
    }
    let change = find_confirmed(operator, request).await?;
    let text = match &change.what {
        Destruction::Erasure(_) => {
            let erasure = erasure_of(&change, request).expect("the change is an erasure");
            erasures::start_until(operator, &erasure, change.until).await?.text
        }
        Destruction::Shred(_) => {
            let reason = request.reason.as_ref().map(|reason| format!("{ORDERED_BY_PEER}{reason}"));
            let confirm = Some(change.name.clone());
            let shred = ShredArgs { name: change.name.clone(), confirm, erasure_request: false, reason };
            shreds::request(operator, &shred, false).await?.text
        }
        Destruction::Deletion => {
            "The bucket is emptied as far as its locks allow, and then deleted. To follow that: plinth site status\n"
                .into()
        }
        Destruction::Removal(_) => "The versions are deleted within seconds. Locked ones are hidden instead.\n".into(),
        Destruction::Expiry(_) | Destruction::Lock(_) => "It is applied with the source's next copy.\n".into(),
    };
    operator.change(IamCommand::AcceptChange(change.id).into()).await?;
    let (kind, what) = describe(&change.what);
    Ok(Report::done(
        SiteAcceptance { change: SiteChange { id: change.id, bucket: change.name, kind, text: what } },
        text,
    ))
}
