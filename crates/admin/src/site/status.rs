//! `plinth site status`: whether the standby could take over, and what would be lost.

use super::answers::SiteStatus;
use crate::columns::table;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::site::{self, SitePair};
use plinth_diagnostics::wording::{bytes_text, count_text, span_text};
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::state::SiteView;

/// Returns the cluster's pair, as it is stored and as operators see it. Fails if there is none.
pub(super) async fn paired(operator: &Operator) -> Result<(SiteRow, SitePair), Error> {
    let view: SiteView = operator.client.site(false).await?;
    let found = view.site.clone().zip(SitePair::of(view, operator.cluster_ms()));
    found.ok_or_else(|| Error::new(ErrorCode::NotFound, "the cluster is not paired: see plinth site pair --help"))
}

/// Says what the standby lacks.
pub(super) fn losses(pair: &SitePair) -> String {
    let mut text = match pair.complete_until.zip(pair.lag_seconds) {
        Some((until, lag)) => format!("It has all that was acknowledged before {until}, {} ago.\n", span_text(lag)),
        None => "It has no whole copy yet.\n".into(),
    };
    let (versions, bytes) = (count_text(pair.pending_versions, "version"), bytes_text(pair.pending_bytes));
    text += &format!("At the last exchange, {} ago, it lacked {versions} with {bytes}", span_text(pair.silent_seconds));
    text += &format!(", and {} of {} were being copied.\n", pair.copying, count_text(pair.buckets, "bucket"));
    let gaps = pair
        .gaps
        .iter()
        .map(|gap| vec![gap.subject.clone(), if gap.is_loss { "data" } else { "setting" }.into(), gap.text.clone()]);
    if !pair.gaps.is_empty() {
        text += &format!("\n{}", table(&["DOES NOT FOLLOW", "LACKS", "WHY"], &Vec::from_iter(gaps)));
    }
    text
}

/// Lists the changes that wait, if there are any.
pub(super) fn changes(pair: &SitePair) -> String {
    let rows =
        Vec::from_iter(pair.changes.iter().map(|it| vec![it.id.to_string(), it.bucket.clone(), it.text.clone()]));
    if rows.is_empty() { String::new() } else { format!("\n{}", table(&["CHANGE", "BUCKET", "WOULD"], &rows)) }
}

fn text(pair: &SitePair) -> String {
    let (role, peer, url, accounts) = (pair.role, &pair.peer, &pair.url, pair.accounts.join(", "));
    let mut text = format!("This site is {role} for {accounts}. The other one is {peer}, at {url}.\n");
    text.extend(pair.error.iter().map(|error| format!("ERROR: {error}\n")));
    text += if pair.can_take_over { "The standby could take over now. " } else { "The standby is NOT READY. " };
    text += &losses(pair);
    text += &changes(pair);
    if !pair.changes.is_empty() {
        text += "To let one happen here: plinth site accept ID --confirm BUCKET\n";
    }
    if pair.unsent_count > 0 {
        let hint = if pair.unsent.is_empty() { " To name them, add --keys." } else { "" };
        text += &format!("\nUnsent commits and delete markers that were discarded: {}.{hint}\n", pair.unsent_count);
        text.extend(pair.unsent.iter().map(|name| format!("{name:?}\n")));
    }
    text
}

/// Shows the cluster's pair.
pub(crate) async fn show(operator: &Operator, with_keys: bool) -> Result<Report<SiteStatus>, Error> {
    let pair = site::ask(&operator.client, with_keys).await?;
    let text = pair.as_ref().map_or_else(|| "The cluster is not paired with another site.\n".into(), text);
    Ok(Report::done(SiteStatus { pair }, text))
}
