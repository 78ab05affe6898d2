//! The checks of the compliance report that read the cluster's state. Each is named in `controls.toml`.

use super::observation::{NAMED_MAX, Observation, Observations, none_of};
use crate::inspection::questions::INSPECTION_TIME_MAX;
use crate::operator::Operator;
use crate::operator::look::Look;
use plinth_diagnostics::backup::agents::Agent;
use plinth_diagnostics::backup::coverage::{BackupCoverage, is_drilled};
use plinth_diagnostics::error::Error;
use plinth_diagnostics::inspection::facts::{Breach, Machine};
use plinth_diagnostics::wording::time_text;
use plinth_protocol::access::{KEY_MS_MAX, OperatorRole, PROFILE_EDITION, Security};
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::cluster::map::State;
use plinth_protocol::object::lock::DAY_MS;
use std::sync::PoisonError;

/// Days after which a review is stale at level 3.
const REVIEW_DAYS_MAX: u64 = 183;

/// The observation that says why checks of the cluster's state are absent.
pub const UNRUN: &str = "unrun";

fn of_people(security: &Security, now_ms: u64, seen: &mut Observations) {
    let said = |holds: bool, yes: &str, no: &str| (Some(holds), if holds { yes } else { no }.to_owned());
    seen.insert("roles", said(security.has_roles, "roles and four eyes are enforced", "roles are not enforced"));
    seen.insert("profile", said(security.profile.is_some(), "a profile is enforced", "no profile is enforced"));
    let is_replaced =
        security.authorities.as_ref().is_some_and(|all| all.generations().all(|it| !it.signers.is_empty()));
    let founding = "the founding CA's key is on every metadata node: plinth ca rotate";
    seen.insert("root", said(is_replaced, "no node has the key of the root CA", founding));
    let unapproved = "wiping a disk needs no second person until an officer runs plinth compliance enforce";
    seen.insert("wipes", said(security.has_second_edition(), "wiping a disk needs a second person", unapproved));
    let in_office = || security.operators.iter().filter(|row| row.is_active(now_ms));
    let people = in_office().filter(|row| row.role.is_personal());
    let mut without: Vec<String> =
        people.filter(|row| !row.needs_login).map(|row| format!("{} has no second factor", row.name)).collect();
    without.extend((!security.has_roles).then(|| "certificates without a role are admitted".into()));
    let (holds, mut text) = none_of(without, "every person signs in with a second factor");
    for row in in_office().filter(|row| row.role == OperatorRole::Automation) {
        text += &format!("; {} is an identity for automation until {}", row.name, time_text(row.ends_ms));
    }
    seen.insert("second-factor", (holds, text));
    let review = security.review.as_ref().map(|review| {
        let is_fresh = now_ms.saturating_sub(review.at.millis()) <= REVIEW_DAYS_MAX * DAY_MS;
        (Some(is_fresh), format!("access was last reviewed by {} at {}", review.by, time_text(review.at.millis())))
    });
    seen.insert("review", review.unwrap_or((Some(false), "access was never reviewed".into())));
    let exempt = security.exempt_buckets.iter().map(|(name, _)| format!("reads of {name} are not recorded"));
    seen.insert("reads-recorded", none_of(exempt.collect(), "no bucket is exempt from the trail"));
}

/// Judges the nodes by what they tell. Returns whether any attests self-encrypting drives.
async fn of_machines(operator: &Operator, look: &Look, seen: &mut Observations) -> bool {
    let machines = operator.inspect_all::<Machine>(look, INSPECTION_TIME_MAX, |_| Inspection::Machine).await;
    let silent = machines.iter().find(|(_, it)| !it.as_ref().is_ok_and(|it| it.edition >= PROFILE_EDITION));
    let silent = silent.map(|(node, _)| &node.name);
    let known = || machines.iter().filter_map(|(node, it)| Some((&node.name, it.as_ref().ok()?)));
    for (check, topic, otherwise) in [
        ("node-profile", "profile", "every node runs with a security profile"),
        ("tls", "tls", "S3 and all targets have TLS"),
        ("lockout", "lockout", "every gateway locks out wrong signatures"),
        ("lockout-time", Breach::LOCKOUT_TIME, "a lockout lasts 12 hours"),
        ("syslog", "syslog", "every node has a syslog server"),
        ("health", "health", "all health ports are on private addresses"),
        ("health-tls", "health-tls", "every health port has TLS, or is on loopback"),
        ("time-service", "time-service", "the kernel of every node calls its clock synchronised"),
        ("drives", "drives", "all folders are on dm-crypt"),
        ("public", "public", "new buckets block public access"),
        ("swap", "swap", "no node with keys can swap them as plaintext"),
        ("log", "log", "no node logs the names of objects"),
        ("places", "places", "gateways and metadata nodes restrict where data may go"),
        ("service", "service", "no node runs as root, can gain privileges or lacks a filter of system calls"),
    ] {
        let breaches = known().flat_map(|(name, it)| {
            it.breaches
                .iter()
                .chain(&it.weaknesses)
                .flatten()
                .filter(|it| it.topic == topic || (topic == Breach::DRIVES && it.is_of_drive()))
                .map(move |it| format!("{name}: {}", it.text))
        });
        let mut observed = none_of(breaches.collect(), otherwise);
        let attesting = known().find(|(_, it)| it.has_attested_drives && topic == "drives");
        let unknown = silent.map(|name| format!("{name} has not answered, or is not upgraded"));
        if let Some(why) = unknown
            .or(attesting.map(|(name, _)| format!("{name} is said to have self-encrypting drives")))
            .filter(|_| observed.0 == Some(true))
        {
            observed = (None, why);
        }
        seen.insert(check, observed);
    }
    known().any(|(_, it)| it.has_attested_drives)
}

async fn of_directory(operator: &Operator, seen: &mut Observations) -> Result<(), Error> {
    let (keys, now_ms) = (crate::iam::keys::list(operator, None).await?.answer.items, operator.cluster_ms());
    let lasting = keys
        .into_iter()
        .filter(|key| key.state == "ACTIVE" && key.expires.is_none_or(|ends| ends.0 > now_ms + KEY_MS_MAX + DAY_MS));
    seen.insert(
        "keys-end",
        none_of(
            lasting.map(|key| format!("{} of {} lasts beyond 90 days", key.access_key, key.account)).collect(),
            "every active key expires within 90 days",
        ),
    );
    let (directory, names) = (operator.client.directory_known(), crate::operator::bucket_names(operator).await?);
    super::accounts_and_data::of_identities(&directory, &names, now_ms, seen);
    let buckets = directory.accounts().flat_map(|account| account.buckets.iter()).map(|it| &it.row);
    let open = buckets
        .filter(|row| row.public_access != plinth_protocol::iam::BucketAccess::private(row.bucket).public_access);
    let open = open.filter_map(|row| Some(format!("{} does not block all public access", names.get(&row.bucket)?)));
    seen.insert("blocked", none_of(open.collect(), "every bucket blocks all public access"));
    let bare =
        crate::sharing::labels::list(operator, None).await?.answer.items.into_iter().filter(|it| it.class.is_none());
    seen.insert(
        "labels",
        none_of(bare.map(|it| format!("{} has no label", it.name)).collect(), "every bucket has a label"),
    );
    Ok(())
}

fn of_standby(look: &Look) -> Observation {
    let collected = look.collected(None);
    let needed = look.map.nodes.iter().filter_map(|node| {
        let (what, _) = plinth_diagnostics::health::verdict::stop_together(&collected, &[node.node].into())
            .stops
            .into_iter()
            .next()?;
        Some(format!("{what} would stop with {}", node.name))
    });
    none_of(needed.collect(), "each node may stop")
}

/// Checks that every shard has a backup, and an agent that has passed a drill.
fn of_backups(agents: &[Agent], seen: &mut Observations) {
    let has_backup = agents.iter().any(|it| it.view().last_backup.is_some());
    let backed_up = match BackupCoverage::of(agents).filter(|_| has_backup) {
        None => (Some(false), "no backup is known".into()),
        Some(coverage) if coverage.complete => (Some(true), "a backup is known".into()),
        Some(coverage) => (Some(false), coverage.shards_text()),
    };
    seen.insert("backed-up", backed_up);
    let drilled = match agents.iter().any(|it| it.view().last_drill.is_some()) {
        false => (Some(false), "no restore drill is known"),
        true if is_drilled(agents) => (Some(true), "a restore drill is known"),
        true => (Some(false), "some shards have no agent that has passed a restore drill"),
    };
    seen.insert("drilled", (drilled.0, drilled.1.into()));
}

/// Runs all checks. One that can't be run is absent, or has no verdict.
pub async fn observe(operator: &Operator) -> Result<Observations, Error> {
    let (mut seen, (look, status)) = (Observations::new(), crate::health::status::judge(operator).await?);
    of_people(&look.map.calendar.as_dated(look.map.security()), operator.cluster_ms(), &mut seen);
    let strays = look
        .map
        .removed_signers()
        .map(|node| format!("{0} is removed, but can certify: plinth ca deny {0}", node.name));
    seen.insert("signers", none_of(strays.collect(), "no removed node has an intermediate CA that is trusted"));
    let are_nodes_attested = of_machines(operator, &look, &mut seen).await;
    let failures = [
        of_directory(operator, &mut seen).await,
        super::accounts_and_data::observe(operator, &mut seen).await,
        super::equipment::observe(operator, (&look, &status), are_nodes_attested, &mut seen).await,
    ];
    seen.extend(failures.into_iter().filter_map(Result::err).map(|error| (UNRUN, (None, error.text))));
    seen.insert("standby", of_standby(&look));
    let mut members = look.map.nodes.iter().filter(|node| node.state != State::Retired);
    let silent = members.find(|node| look.answers.get(&node.node).is_some_and(Result::is_err));
    let unasked = look.unchecked.lock().unwrap_or_else(PoisonError::into_inner).first().copied();
    let doubt = silent
        .map(|node| format!("{} has not answered", node.name))
        .or(unasked.map(|what| format!("plinth status could not check this: {what}")));
    for (check, codes) in [
        ("spool", &["A902", "A905"][..]),
        ("exported", &["A903"]),
        ("kms", &["K701", "K703"]),
        ("clocks", &["M111", "M116", "M120", "S211", "S212"]),
        ("intact", &["R303", "R306", "M121"]),
        ("margins", &["R301", "R302", "R305", "D201", "D202", "D212", "M102", "M105", "M119"]),
        ("layout", &["L401", "L402", "L406", "M112"]),
        ("backups", &["B801", "B802", "B803", "B808"]),
        ("drills", &["B804"]),
        ("archived", &["A905", "A909"]),
        ("replicas", &["R731", "R732"]),
    ] {
        let reasons = status
            .reasons
            .iter()
            .filter(|reason| codes.contains(&&*reason.code))
            .map(|it| format!("{} {}", it.code, it.text));
        let (holds, text) = none_of(reasons.collect(), &format!("plinth status has none of {}", codes.join(", ")));
        seen.insert(check, doubt.clone().filter(|_| holds == Some(true)).map_or((holds, text), |why| (None, why)));
    }
    seen.insert(
        "voters",
        (Some(look.map.voters.len() >= 3), format!("the metadata has {} voters", look.map.voters.len())),
    );
    of_backups(&look.backups, &mut seen);
    seen.insert("trail", of_trail(operator, look.map.security()).await);
    Ok(seen)
}

/// Verifies the audit trail. A flaw never heals, so one that an officer has acknowledged leaves the verdict to an attestation.
async fn of_trail(operator: &Operator, security: &Security) -> Observation {
    let report = match crate::security::audit::verify::of_cluster(operator).await {
        Ok(report) => report,
        Err(error) => return (None, error.text),
    };
    let found = &report.answer.findings;
    let text = report.text.lines().take(NAMED_MAX).collect::<Vec<_>>().join(" ");
    if found.is_empty() {
        (report.answer.is_whole.then_some(true), text)
    } else if found.iter().all(|it| security.has_acknowledged(&it.stream, it.first, it.last)) {
        (None, format!("{text} A security officer has acknowledged these flaws."))
    } else {
        (Some(false), text)
    }
}
