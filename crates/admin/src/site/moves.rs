//! `plinth site failover` and `failback`. Both are run at the site that is to take the writes, and can be repeated.

use super::answers::{SiteFailover, SiteStatus};
use super::requests::FailBackSite;
use super::status::{self, paired};
use crate::operator::{Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::site::SitePair;
use plinth_diagnostics::wording::count_text;
use plinth_protocol::Failure;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::replication::Lane;
use plinth_protocol::site::gaps::GapKind;
use plinth_protocol::site::{MoveSite, Position, SiteRole, SiteRow};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How often a command looks at the pair while it waits.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long a failback waits after its deadline to learn whether the other site has handed the writes over in the last moment.
const LAPSE_TIME_MAX: Duration = Duration::from_secs(8);

fn conflict(text: String) -> Error {
    Error::new(ErrorCode::Conflict, text)
}

/// Commits a new position of this site, and updates `site`.
async fn move_to(operator: &Operator, site: &mut SiteRow, to: Position) -> Result<(), Error> {
    operator.change(IamCommand::MoveSite(MoveSite { from: site.position, to }).into()).await?;
    site.position = to;
    Ok(())
}

/// Lets those buckets accept writes that need no gateway for it. Returns the number of the pair's buckets, and the name of one that
/// waits for a gateway to judge its unsent changes.
async fn align_buckets(operator: &Operator, site: &SiteRow) -> Result<(usize, Option<String>), Failure> {
    let client = &operator.client;
    let (count, mut rows) = client.unaligned_buckets(site).await?;
    let mut waiting = client.take_unmarked_returns(site, &mut rows).await?;
    waiting.extend(rows.extract_if(.., |row| row.rules().rewind.is_some()));
    client.join_buckets(site, &rows).await?;
    Ok((count, waiting.pop().map(|row| row.name)))
}

/// Makes all buckets of the pair accept writes, and returns their number. A gateway does the same at the same time, and
/// may cause a conflict, so failures are retried.
async fn open_buckets(operator: &Operator, site: &SiteRow) -> Result<u64, Error> {
    let end = deadline();
    loop {
        match align_buckets(operator, site).await {
            Ok((count, None)) => return Ok(count as u64),
            _ if Instant::now() < end => tokio::time::sleep(POLL_EVERY).await,
            Ok((_, Some(bucket))) => return Err(still_judged("this site is active", &bucket)),
            Err(failure) => return Err(failure.into()),
        }
    }
}

/// Returns the error of a command that has waited in vain for the end of a bucket's return.
pub(super) fn still_judged(so_far: &str, bucket: &str) -> Error {
    conflict(format!(
        "{so_far}, but {bucket} takes writes only once a gateway has judged its unsent changes. That takes long for large tables. \
         Check that a gateway runs, and repeat this command"
    ))
}

/// Refuses to take the writes while tables could mix the commits of both sites. `way_out` says how to do it all the same.
pub(super) async fn check_no_conflict(operator: &Operator, pair: &SitePair, way_out: &str) -> Result<(), Error> {
    if let Some(gap) = pair.gaps.iter().find(|gap| gap.kind == GapKind::Conflict.name()) {
        return Err(conflict(format!("tables in {} could break: {}. {way_out}", gap.subject, gap.text)));
    }
    // The gap is found only by the next pass through a bucket, and a replica may cause it at any moment until then.
    let rows = operator
        .client
        .all_buckets(None)
        .filter(|row| row.rules().rewind.is_some() || row.rules().is_snapshot())
        .await?;
    let snapshots = rows.iter().filter(|row| row.rules().is_snapshot());
    let sources = BTreeSet::from_iter(snapshots.filter_map(|row| row.rules().origin).map(|origin| origin.parent));
    if !rows.iter().any(|row| sources.contains(&row.bucket)) {
        return Ok(());
    }
    for (_, queue) in operator.client.site_queues().await? {
        let bucket = queue.name.bucket;
        let is_returning = rows.iter().any(|row| row.bucket == bucket);
        let has_held = [Lane::Commits, Lane::Trailing].into_iter().any(|lane| queue.count(lane).versions > 0);
        if is_returning && has_held && sources.contains(&bucket) {
            return Err(conflict(format!(
                "tables in {} could break: its snapshots may keep unsent commits or delete markers in place. Delete those \
                 snapshots. {way_out}",
                queue.bucket
            )));
        }
    }
    Ok(())
}

/// Makes this site the one that takes writes, without asking the other.
pub(crate) async fn failover(operator: &Operator, incomplete: bool) -> Result<Report<SiteFailover>, Error> {
    let (mut site, before) = paired(operator).await?;
    let mut lost = String::new();

    // At a standby, check that it is ready, and describe what the failover loses.
    if !site.position.role.leads() {
        if !before.can_take_over && !incomplete {
            return Err(conflict(
                "this site has no complete copy. To take over with what it has, add --incomplete".into(),
            ));
        }
        if !incomplete {
            check_no_conflict(operator, &before, "To take over all the same, add --incomplete").await?;
        }
        lost = status::losses(&before) + &status::changes(&before);
        if !before.changes.is_empty() {
            lost +=
                "Of these changes, only erasures and shreds still wait. Repeat the others here if they are wanted.\n";
        }
    }
    if site.position.role != SiteRole::Active {
        let to = site.position.after_failover(operator.cluster_ms() / 1000);
        move_to(operator, &mut site, to).await?;
    }
    let buckets = open_buckets(operator, &site).await?;
    let generation = site.position.generation;
    let text =
        format!("This site takes the writes of {}, in generation {generation}. {lost}", count_text(buckets, "bucket"));
    Ok(Report::done(SiteFailover { generation, buckets, before }, text))
}

/// Refuses a failback that would move clients onto other data, or drop a change.
fn check_nothing_stays_behind(pair: &SitePair) -> Result<(), Error> {
    // Keys that are being compared don't prevent a failback, because the other site finishes comparing them before it
    // hands over.
    let lasting = pair.gaps.iter().filter(|gap| gap.is_loss && gap.kind != GapKind::Comparing.name());
    let gaps = lasting.map(|gap| format!("{}: {}", gap.subject, gap.text));
    let dropped = pair.changes.iter().filter(|it| !matches!(it.kind, "erasure" | "shred"));
    match gaps.chain(dropped.map(|it| format!("change {} is not accepted", it.id))).next() {
        Some(first) => Err(conflict(format!(
            "the failback would leave something behind ({first}). See plinth site status, or add --leave-gaps"
        ))),
        None => Ok(()),
    }
}

/// Waits until a claim has ended, or has lapsed without an answer of the other site.
async fn await_claim(operator: &Operator, site: &mut SiteRow, wait: Duration) -> Result<(), Error> {
    let end = Instant::now() + wait;
    while site.position.role == SiteRole::Claiming {
        let has_ended = match site.position.until_ms {
            Some(_) => Instant::now() >= end + LAPSE_TIME_MAX,
            // Below feature level 20 the position has no deadline, so this command withdraws the claim itself. The
            // withdrawal is refused if the writes have just arrived.
            None => {
                Instant::now() >= end && move_to(operator, site, site.position.with(SiteRole::Standby)).await.is_ok()
            }
        };
        if has_ended {
            break;
        }
        tokio::time::sleep(POLL_EVERY).await;
        *site = paired(operator).await?.0;
    }
    Ok(())
}

/// Has the other site stop its writes, send all that is left, and hand the writes to this one.
pub(crate) async fn failback(operator: &Operator, request: &FailBackSite) -> Result<Report<SiteStatus>, Error> {
    let (mut site, pair) = paired(operator).await?;
    let was_leading = site.position.role.leads();

    // Claim the writes. The gateways of both sites do the rest, even if this command is interrupted.
    if !was_leading {
        if !request.leave_gaps {
            check_nothing_stays_behind(&pair)?;
        }
        let wait_ms = u64::try_from(request.wait.as_millis()).unwrap_or(u64::MAX);
        let until_ms = operator.client.checks_site_keys().then(|| operator.cluster_ms().saturating_add(wait_ms));
        let claim = Position { role: SiteRole::Claiming, leaves_gaps: request.leave_gaps, until_ms, ..site.position };
        move_to(operator, &mut site, claim).await?;
        operator.observer.step(&format!("{} stops its writes, and sends the rest", site.peer));
    }

    // The role after the claim shows whether the writes have moved.
    await_claim(operator, &mut site, request.wait).await?;
    let peer = &site.peer;
    match site.position.role {
        SiteRole::Active => {}
        SiteRole::Yielding => {
            return Err(conflict(format!("{peer} has asked for the writes, and this site is handing them over")));
        }
        SiteRole::Standby | SiteRole::Claiming => {
            let why =
                paired(operator).await?.1.error.map(|error| format!(" The last error: {error}.")).unwrap_or_default();
            return Err(conflict(format!(
                "{peer} has not handed the writes over in time.{why} plinth site status shows what was left to send, and which \
                 site takes the writes. To try again, repeat this command"
            )));
        }
    }
    let buckets = count_text(open_buckets(operator, &site).await?, "bucket");
    let text = match was_leading {
        true => format!("This site has the writes of {buckets} already. To move them, run this at {peer}.\n"),
        false => format!("This site takes the writes of {buckets}, and {peer} follows it.\n"),
    };
    Ok(Report { text, ..status::show(operator, false).await? })
}
