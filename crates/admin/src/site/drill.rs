//! `plinth site drill` and `verify`: has the gateways compare both sites, and signs what they have found.

use super::answers::SiteDrill;
use super::requests::DrillSite;
use super::status::paired;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::authorities::rotation::all_roots;
use crate::security::signed;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::count_text;
use plinth_local::quantities::time_text;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::state::Drill;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How often the command looks at the drill.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// How often it tells the progress.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// What a report says of itself.
const STATEMENT: &str = "The active site has sent its identities, policies and bucket settings, and the standby has answered how \
    many of its own differ. For each version and delete marker of the buckets that follow, the standby has answered whether it \
    has one with the same id and size, with the same ETag where replicas keep that, and with a lock that lasts at least as long. \
    Not compared: the stored bytes, tags and user metadata; versions that were on their way or given up; versions that only the \
    standby has; changes that wait for the standby's operator; all that is listed as a gap.";

/// Returns the drill once it has ended.
async fn await_end(operator: &Operator, wait: Duration) -> Result<(Drill, u64), Error> {
    let (end, mut tell_at) = (Instant::now() + wait, Instant::now() + TELL_EVERY);
    let conflict = |text: &str| Error::new(ErrorCode::Conflict, text);
    loop {
        let drill = operator.client.site(false).await?.state.drill;
        let drill = drill.ok_or_else(|| conflict("the drill was ended, because this site does not lead any more"))?;
        if let Some(ended_ms) = drill.ended_ms {
            return Ok((drill, ended_ms));
        }
        if Instant::now() >= end {
            return Err(conflict(
                "the drill has not ended. See plinth site status, and repeat this command to wait for it",
            ));
        }
        if Instant::now() >= tell_at {
            operator.observer.step(&format!("{} versions and {} buckets are compared", drill.versions, drill.buckets));
            tell_at = Instant::now() + TELL_EVERY;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn report(found: SiteDrill, last_line: String) -> Report<SiteDrill> {
    let (verdict, exit) = if found.passed { ("PASSED", Exit::Done) } else { ("FAILED", Exit::Problem) };
    let (versions, buckets) = (count_text(found.versions, "version"), count_text(found.buckets, "bucket"));
    let mut text = format!(
        "{verdict} at {}. Of {versions} in {buckets}, {} lacks {}, and {} differ. Identities and settings that differ: {}.\n",
        found.ended, found.peer, found.missing, found.different, found.different_settings
    );
    text += &format!("Not compared: {} on their way, and {} given up.\n", found.waiting, found.given_up);
    text.extend(found.faulty_buckets.iter().map(|name| format!("DIFFERS  {name}\n")));
    text.extend(found.gaps.iter().map(|gap| format!("GAP      {gap}\n")));
    Report { exit, ..Report::done(found, text + &last_line) }
}

/// Runs a drill, or waits for the one that is running, and writes its signed report.
pub(crate) async fn run(operator: &Operator, request: &DrillSite) -> Result<Report<SiteDrill>, Error> {
    let signer = operator.signer()?;
    operator.change(IamCommand::StartDrill.into()).await?;
    let (drill, ended_ms) = await_end(operator, request.wait).await?;
    let (pair, map) = (paired(operator).await?.1, operator.client.map());
    let is_whole = pair.can_take_over && !pair.gaps.iter().any(|gap| gap.is_loss);
    let found = SiteDrill {
        statement: STATEMENT.into(),
        cluster: map.name.clone(),
        cluster_id: map.cluster.to_string(),
        peer: pair.peer,
        accounts: pair.accounts,
        started: time_text(drill.started_ms),
        ended: time_text(ended_ms),
        passed: is_whole && [drill.missing, drill.different, drill.settings] == [0; 3],
        buckets: drill.buckets,
        versions: drill.versions,
        waiting: drill.waiting,
        given_up: drill.given_up,
        missing: drill.missing,
        different: drill.different,
        different_settings: drill.settings,
        faulty_buckets: drill.faulty,
        gaps: pair.gaps.iter().map(|gap| format!("{}: {}", gap.subject, gap.text)).collect(),
    };
    signed::write(&request.to, &found, signer)?;
    Ok(report(found, format!("Wrote {}.\n", request.to.display())))
}

/// Checks that an operator of this cluster has signed a report, and shows it.
pub(crate) async fn verify(operator: &Operator, file: &Path) -> Result<Report<SiteDrill>, Error> {
    let (found, by) = signed::read(file, &all_roots(operator)?)?;
    Ok(report(found, format!("It is signed by {by}.\n")))
}
