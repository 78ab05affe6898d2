//! `plinth site drill` and `verify`: has the gateways compare both sites, and signs what they have found.

use super::answers::SiteDrill;
use super::requests::DrillSite;
use super::status::paired;
use crate::cluster::feature::require;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::authorities::rotation::all_roots;
use crate::security::signed;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::site::SitePair;
use plinth_diagnostics::wording::{bytes_text, count_text};
use plinth_local::quantities::time_text;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::IamCommand;
use plinth_protocol::site::gaps::GapKind;
use plinth_protocol::site::state::Drill;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How often the command looks at the drill.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// How often the command prints the progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// How long the command waits after a drill for the standby to receive the writes from before the drill.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(20);

/// The statement in every report of what was compared.
const STATEMENT: &str = "The active site has sent its identities, policies and bucket settings, and the standby has answered how \
    many of its own differ. For each version and delete marker of the buckets that follow, the standby has answered whether it \
    has one with the same id and size, with the same ETag where replicas keep that, and with a lock that lasts at least as long.";
/// The addition to the statement if both sites have feature level 20. The report completes the sentence with the number
/// of bytes read.
const STATEMENT_OF_CONTENTS: &str = "The tags of these versions were compared too, and so was the current version of every key at \
    either site. Both sites have read from their disks, and compared by SHA-256,";
/// What no drill compares.
const NOT_COMPARED: &str = "user metadata; versions that were on their way or given up; noncurrent versions that only the standby \
    has; changes that wait for the standby's operator; all that is listed as a gap.";

/// The addition to the statement if the tables were read, and the one if they were not.
const STATEMENT_OF_TABLES: &str = " The current metadata and the manifests of each Iceberg table of a catalog were read, and the \
    files that they name were looked for at both sites. Other tables are listed as not checked.";
const NO_TABLES: &str = " No table was checked.";

fn statement(drill: &Drill) -> String {
    statement_of_versions(drill) + if drill.tables.is_some() { STATEMENT_OF_TABLES } else { NO_TABLES }
}

fn statement_of_versions(drill: &Drill) -> String {
    match (drill.contents, drill.reads_all) {
        (None, _) => format!(
            "{STATEMENT} Not compared: which version of a key is current; the stored bytes and tags; {NOT_COMPARED}"
        ),
        (Some(_), true) => {
            format!("{STATEMENT} {STATEMENT_OF_CONTENTS} all bytes of these versions. Not compared: {NOT_COMPARED}")
        }
        (Some(_), false) => format!(
            "{STATEMENT} {STATEMENT_OF_CONTENTS} a random sample of each bucket's bytes. Not compared: the other bytes; {NOT_COMPARED}"
        ),
    }
}

/// Returns why a drill has failed.
fn reasons(drill: &Drill, pair: &SitePair) -> Vec<String> {
    let contents = drill.contents.unwrap_or_default();
    let losses = pair.gaps.iter().filter(|gap| gap.is_loss).count() as u64;
    let counts = [
        (drill.missing, "versions that the standby lacks"),
        (drill.different, "versions that differ"),
        (drill.given_up, "versions that were given up"),
        (drill.settings, "identities and settings that differ"),
        (contents.different_current, "keys with another current version"),
        (contents.unreadable, "versions that a site can't read"),
        (contents.different_bytes, "versions with other bytes"),
        (contents.lost_stripes, "stripes that the standby has lost"),
        (drill.tables.as_ref().map_or(0, |tables| tables.broken), "Iceberg tables that lack a file"),
        (losses, "gaps that concern data"),
    ];
    let mut all: Vec<String> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{what}: {count}")).collect();
    match pair.complete_until {
        None => all.push("the standby has no complete copy".into()),
        Some(until) if until.0 < drill.started_ms => {
            all.push(format!("the standby lacks writes from before the drill: it is complete only up to {until}"));
        }
        Some(_) => {}
    }
    if drill.reads_all && drill.contents.is_none() {
        all.push("no bytes were read, because the other site is below feature level 20".into());
    }
    all
}

/// Waits until the standby has all writes from before the drill and no keys are being compared, but at most for
/// [`CATCH_UP_TIME_MAX`]. Returns the pair's state at that time.
async fn await_catching_up(operator: &Operator, drill: &Drill) -> Result<SitePair, Error> {
    let end = Instant::now() + CATCH_UP_TIME_MAX;
    loop {
        let pair = paired(operator).await?.1;
        let is_current = pair.complete_until.is_some_and(|until| until.0 >= drill.started_ms);
        let is_comparing = pair.gaps.iter().any(|gap| gap.kind == GapKind::Comparing.name());
        if is_current && !is_comparing || Instant::now() >= end {
            return Ok(pair);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Returns the drill once it has ended.
async fn await_end(operator: &Operator, wait: Duration) -> Result<(Drill, u64), Error> {
    let end = Instant::now() + wait;
    let mut progress_at = Instant::now() + PROGRESS_EVERY;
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
        if Instant::now() >= progress_at {
            let read = bytes_text(drill.contents.unwrap_or_default().read_bytes);
            operator.observer.step(&format!(
                "{} versions and {} buckets are compared, and {read} read",
                drill.versions, drill.buckets
            ));
            progress_at = Instant::now() + PROGRESS_EVERY;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn report(found: SiteDrill, last_line: String) -> Report<SiteDrill> {
    let (verdict, exit) = if found.passed { ("PASSED", Exit::Done) } else { ("FAILED", Exit::Problem) };
    let versions = count_text(found.versions, "version");
    let buckets = count_text(found.buckets, "bucket");
    let mut text = format!(
        "{verdict} at {}. Of {versions} in {buckets}, {} lacks {}, and {} differ. Identities and settings that differ: {}.\n",
        found.ended, found.peer, found.missing, found.different, found.different_settings
    );
    text += &match found.read_versions.zip(found.read_bytes) {
        Some((versions, bytes)) => {
            format!("Both sites have read {} of {}.\n", bytes_text(bytes), count_text(versions, "version"))
        }
        None => "No bytes were read, and current versions were not compared.\n".into(),
    };
    text += &format!("Not compared: {} in flight, and {} given up.\n", found.waiting, found.given_up);
    if let Some(count) = found.surplus_here.filter(|count| *count > 0) {
        text += &format!("Noncurrent versions that {} once had, and only this site still has: {count}.\n", found.peer);
    }
    if let Some((checked, unchecked)) = found.checked_tables.zip(found.unchecked_tables) {
        text += &format!("Iceberg tables checked at both sites: {checked}. Tables not checked: {unchecked}.\n");
    }
    text.extend(found.reasons.iter().map(|reason| format!("BECAUSE  {reason}\n")));
    text.extend(found.faulty_buckets.iter().map(|name| format!("DIFFERS  {name}\n")));
    text.extend(found.broken_tables_in.iter().map(|line| format!("BROKEN   {line}. Run there: plinth table check\n")));
    text.extend(found.unchecked_tables_in.iter().map(|line| format!("NOT CHECKED  {line}\n")));
    text.extend(found.gaps.iter().map(|gap| format!("GAP      {gap}\n")));
    Report { exit, ..Report::done(found, text + &last_line) }
}

/// Runs a drill, or waits for the one that is running, and writes its signed report.
pub(crate) async fn run(operator: &Operator, request: &DrillSite) -> Result<Report<SiteDrill>, Error> {
    let signer = operator.signer()?;
    if request.all_bytes {
        require(&operator.client.map(), Feature::SiteChecks)?;
    }
    let start = if request.all_bytes { IamCommand::StartFullDrill } else { IamCommand::StartDrill };
    operator.change(start.into()).await?;
    let (drill, ended_ms) = await_end(operator, request.wait).await?;
    let pair = await_catching_up(operator, &drill).await?;
    let reasons = reasons(&drill, &pair);
    let map = operator.client.map();
    let tables = drill.tables.as_ref();
    let found = SiteDrill {
        statement: statement(&drill),
        cluster: map.name.clone(),
        cluster_id: map.cluster.to_string(),
        peer: pair.peer,
        accounts: pair.accounts,
        started: time_text(drill.started_ms),
        ended: time_text(ended_ms),
        passed: reasons.is_empty(),
        buckets: drill.buckets,
        versions: drill.versions,
        waiting: drill.waiting,
        given_up: drill.given_up,
        missing: drill.missing,
        different: drill.different,
        different_settings: drill.settings,
        faulty_buckets: drill.faulty,
        gaps: pair.gaps.iter().map(|gap| format!("{}: {}", gap.subject, gap.text)).collect(),
        different_current: drill.contents.map(|it| it.different_current),
        read_versions: drill.contents.map(|it| it.read_versions),
        read_bytes: drill.contents.map(|it| it.read_bytes),
        unreadable: drill.contents.map(|it| it.unreadable),
        different_bytes: drill.contents.map(|it| it.different_bytes),
        lost_stripes: drill.contents.map(|it| it.lost_stripes),
        surplus_here: drill.contents.map(|it| it.surplus_here),
        checked_tables: tables.map(|it| it.checked),
        broken_tables: tables.map(|it| it.broken),
        unchecked_tables: tables.map(|it| it.unchecked),
        broken_tables_in: tables.map(|it| it.broken_in.clone()).unwrap_or_default(),
        unchecked_tables_in: tables.map(|it| it.unchecked_in.clone()).unwrap_or_default(),
        reasons,
    };
    signed::write(&request.to, &found, signer)?;
    Ok(report(found, format!("Wrote {}.\n", request.to.display())))
}

/// Checks that an operator of this cluster has signed a report, and shows it.
pub(crate) async fn verify(operator: &Operator, file: &Path) -> Result<Report<SiteDrill>, Error> {
    let (found, by) = signed::read(file, &all_roots(operator)?)?;
    Ok(report(found, format!("It is signed by {by}.\n")))
}
