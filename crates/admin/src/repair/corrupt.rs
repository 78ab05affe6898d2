//! Collects the findings of the nodes' scrubs, and sends the request that makes a demo corrupt its own data.

use crate::cluster::answers::DiskChange;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{COMMAND_TIME_MAX, Operator};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::repair::scrub::ScrubView;
use plinth_protocol::meta::{AdminReply, AdminRequest};
use plinth_protocol::repair::scrub::{CorruptRequest, ScrubPart};
use std::time::Duration;

/// How long a node may take that has answered a moment ago.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Asks the nodes that have answered the look, all at once. In a demo one answers for all.
pub async fn view(operator: &Operator, look: &Look) -> Option<ScrubView> {
    let (request, most) =
        if operator.demo { (AdminRequest::ScrubOfDemo, 1) } else { (AdminRequest::Scrub, usize::MAX) };
    let nodes = look.map.nodes.iter().filter(|node| look.answers.get(&node.node).is_some_and(Result::is_ok));
    let asked = nodes.take(most).map(|node| operator.ask(node, &request, ANSWER_TIME_MAX));
    let reports = futures_util::future::join_all(asked).await.into_iter().flat_map(|answer| match answer {
        Ok(AdminReply::Scrub(reports)) => reports,
        // Nodes of older versions don't know the request.
        _ => Vec::new(),
    });
    ScrubView::of(&reports.collect::<Vec<_>>())
}

/// Has a demo damage what one of its nodes stores. No other process takes the request.
pub(crate) async fn corrupt(
    operator: &Operator,
    name: &str,
    part: ScrubPart,
    count: u16,
) -> Result<Report<DiskChange>, Error> {
    if !operator.demo {
        return Err(Error::new(ErrorCode::Invalid, "only a demo damages its data: plinth --demo disk corrupt"));
    }
    let look = operator.look().await?;
    // Not the named one: it may be restarted.
    let (node, _) = look.voters_reports().find(|(node, _)| node.name != name).ok_or_else(|| look.no_majority())?;
    let request = AdminRequest::Corrupt(CorruptRequest { name: name.to_owned(), part, count });
    match operator.ask(node, &request, COMMAND_TIME_MAX).await? {
        AdminReply::Done(text) => {
            Ok(Report::done(DiskChange::Changed { disk: name.into(), wiped: None, message: text.clone() }, text))
        }
        _ => Err(unexpected_answer()),
    }
}
