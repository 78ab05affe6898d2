//! `plinth site accept`: allows the standby to apply a change of the source that could destroy versions.

use super::answers::SiteAcceptance;
use super::requests::AcceptSiteChange;
use crate::iam::calls::{invalid, not_found};
use crate::keys::requests::{ShredArgs, StartErasure};
use crate::keys::{erasures, shreds};
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::Error;
use plinth_diagnostics::site::{SiteChange, describe};
use plinth_local::quantities::time_text;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::state::{Destruction, ORDERED_BY_PEER, WaitingChange};

async fn find(operator: &Operator, id: u64, with_keys: bool) -> Result<WaitingChange, Error> {
    let all = operator.client.site(with_keys).await?.state.changes;
    all.into_iter()
        .find(|it| it.id == id && !it.is_accepted)
        .ok_or_else(|| not_found("waiting change", &id.to_string()))
}

/// Accepts a change. An erasure or a shred is started as if this operator had ordered it here, so it needs the same
/// roles and the same approval by a second person.
pub(crate) async fn accept(operator: &Operator, request: &AcceptSiteChange) -> Result<Report<SiteAcceptance>, Error> {
    let mut change = find(operator, request.id, false).await?;
    if request.confirm != change.name {
        return Err(invalid(format!("--confirm must repeat {}. Nothing was changed", change.name)));
    }
    if change.what.is_order() {
        request.reason.as_ref().ok_or_else(|| invalid("an erasure or a shred needs --reason"))?;
        change = find(operator, request.id, true).await?;
    }
    let reason = request.reason.as_ref().map(|reason| format!("{ORDERED_BY_PEER}{reason}"));
    let bucket = change.name.clone();
    let confirm = Some(change.name.clone());
    let text = match &change.what {
        Destruction::Erasure((_, selectors)) => {
            let key = selectors.iter().filter(|it| !it.is_prefix).map(|it| it.key.clone()).collect();
            let prefix = selectors.iter().filter(|it| it.is_prefix).map(|it| it.key.clone()).collect();
            // The certificate shows the reason, and must not claim more than was erased.
            let limit = change.until.map(|until| format!(" (versions written up to {})", time_text(until.millis())));
            let reason = reason.map(|reason| reason + &limit.unwrap_or_default());
            // Files that tables use are erased too (`allow_in_use`), because the other site's operator has already
            // decided that.
            let erasure = StartErasure {
                bucket,
                key,
                prefix,
                file: None,
                prefix_file: None,
                confirm,
                reason,
                allow_in_use: true,
            };
            erasures::start_until(operator, &erasure, change.until).await?.text
        }
        Destruction::Shred(_) => {
            let shred = ShredArgs { name: bucket, confirm, erasure_request: false, reason };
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
