//! `plinth site failover` and `failback`. Both are run at the site that is to take the writes, and can be repeated.

use super::answers::{SiteFailover, SiteStatus};
use super::requests::FailBackSite;
use super::status::{self, paired};
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::count_text;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::{MoveSite, Position, SiteRole, SiteRow};
use std::time::Duration;
use tokio::time::Instant;

/// How often a command looks at the pair while it waits.
const POLL_EVERY: Duration = Duration::from_millis(200);

fn conflict(text: String) -> Error {
    Error::new(ErrorCode::Conflict, text)
}

async fn take(operator: &Operator, site: &mut SiteRow, to: Position) -> Result<(), Error> {
    operator.change(IamCommand::MoveSite(MoveSite { from: site.position, to }).into()).await?;
    site.position = to;
    Ok(())
}

/// Returns the number of the pair's buckets, once they all take writes. A gateway does the same, and may get in the way.
async fn open_buckets(operator: &Operator, site: &SiteRow) -> Result<u64, Error> {
    let end = deadline();
    loop {
        match operator.client.align_buckets(site).await {
            Err(_) if Instant::now() < end => tokio::time::sleep(POLL_EVERY).await,
            ended => return Ok(ended? as u64),
        }
    }
}

/// Makes this site the one that takes writes, without asking the other.
pub(crate) async fn failover(operator: &Operator, incomplete: bool) -> Result<Report<SiteFailover>, Error> {
    let ((mut site, before), mut lost) = (paired(operator).await?, String::new());
    if !site.position.role.leads() {
        if !before.can_take_over && !incomplete {
            return Err(conflict(
                "this site has no whole copy. To take over with what it has, add --incomplete".into(),
            ));
        }
        lost = status::losses(&before) + &status::changes(&before);
        if !before.changes.is_empty() {
            lost +=
                "Of these changes, only erasures and shreds still wait. Repeat the others here if they are wanted.\n";
        }
    }
    if site.position.role != SiteRole::Active {
        let to = site.position.after_failover(operator.cluster_ms() / 1000);
        take(operator, &mut site, to).await?;
    }
    let (buckets, generation) = (open_buckets(operator, &site).await?, site.position.generation);
    let text =
        format!("This site takes the writes of {}, in generation {generation}. {lost}", count_text(buckets, "bucket"));
    Ok(Report::done(SiteFailover { generation, buckets, before }, text))
}

/// Has the other site stop its writes, send all that is left, and hand the writes to this one.
pub(crate) async fn failback(operator: &Operator, request: &FailBackSite) -> Result<Report<SiteStatus>, Error> {
    let ((mut site, pair), end) = (paired(operator).await?, Instant::now() + request.wait);
    let was_leading = site.position.role.leads();
    if !was_leading {
        let lost = pair.gaps.iter().filter(|gap| gap.is_loss).map(|gap| format!("{}: {}", gap.subject, gap.text));
        let dropped = pair.changes.iter().filter(|it| !matches!(it.kind, "erasure" | "shred"));
        let first = lost.chain(dropped.map(|it| format!("change {} is not accepted", it.id))).next();
        if let Some(first) = first.filter(|_| !request.leave_gaps) {
            return Err(conflict(format!(
                "not everything would come along ({first}). See plinth site status, or add --leave-gaps"
            )));
        }
        let claim = Position { role: SiteRole::Claiming, leaves_gaps: request.leave_gaps, ..site.position };
        take(operator, &mut site, claim).await?;
        operator.observer.step(&format!("{} stops its writes, and sends the rest", site.peer));
    }
    while site.position.role == SiteRole::Claiming {
        let withdrawn = site.position.with(SiteRole::Standby);
        // It is refused if the writes have just arrived.
        if Instant::now() < end || take(operator, &mut site, withdrawn).await.is_err() {
            tokio::time::sleep(POLL_EVERY).await;
            site = paired(operator).await?.0;
        }
    }
    if site.position.role != SiteRole::Active {
        let text = format!("{} has not handed the writes over. Read plinth site status at both sites", site.peer);
        return Err(conflict(format!("{text}, and repeat this command: until then, both may be standbys")));
    }
    let buckets = count_text(open_buckets(operator, &site).await?, "bucket");
    let text = match was_leading {
        true => format!("This site has the writes of {buckets} already. To move them, run this at {}.\n", site.peer),
        false => format!("This site takes the writes of {buckets}, and {} follows it.\n", site.peer),
    };
    Ok(Report { text, ..status::show(operator, false).await? })
}
