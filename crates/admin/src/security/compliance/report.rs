//! `plinth compliance report`, `attest` and `verify`: judges each control of the catalogue by its checks and attestations.

use super::answers::{Attestation, ComplianceReport, ControlItem, ControlResult};
use super::observation::Observations;
use super::requests::{AttestControl, MakeReport};
use super::{checks, page, probes};
use crate::columns;
use crate::operator::Operator;
use crate::report::Report;
use crate::security::audit::control::map_with_trail;
use crate::security::signed;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_diagnostics::wording::time_text;
use plinth_local::{files, quantities};
use plinth_protocol::access::Security;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

/// How long an attestation may last.
const ATTESTED_MS_MAX: u64 = 366 * plinth_protocol::object::lock::DAY_MS;

/// A control as the catalogue has it.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Control {
    clause: String,
    /// In English and in Vietnamese.
    title: [String; 2],
    lacks: [String; 2],
    /// The names of its checks and probes.
    checks: Vec<String>,
    /// Why it has none.
    unchecked: Option<String>,
    /// Where Plinth does nothing of it: `missing` or `external`.
    absent: Option<ControlResult>,
}

fn catalogue() -> BTreeMap<String, Control> {
    toml::from_str(include_str!("controls.toml")).expect("a test reads the catalogue")
}

/// Judges a control. An attestation is its text and whether it still holds. It never outweighs a failed check.
fn judge(id: String, control: Control, seen: &Observations, attested: Option<&(String, bool)>) -> ControlItem {
    let unrun = |name: &str| match seen.get(checks::UNRUN).filter(|_| !probes::NAMES.contains(&name)) {
        Some(why) => why.clone(),
        None => (None, format!("the probe {name} was not run: it needs --s3, --canary and both keys")),
    };
    let observed = control.checks.iter().map(|name| seen.get(&**name).cloned().unwrap_or_else(|| unrun(name)));
    let (verdicts, mut evidence): (Vec<Option<bool>>, Vec<String>) = observed.unzip();
    evidence.extend(control.unchecked);
    let own = match control.absent {
        Some(absent) => absent,
        None if verdicts.contains(&Some(false)) => ControlResult::Fail,
        None if verdicts.is_empty() || verdicts.contains(&None) => ControlResult::NotChecked,
        None if control.lacks[0].is_empty() => ControlResult::Pass,
        None => ControlResult::Partial,
    };
    evidence.extend(attested.map(|(text, _)| text.clone()));
    let result = match (own, attested) {
        (ControlResult::Pass | ControlResult::Fail | ControlResult::Missing, _) | (_, None) => own,
        (_, Some((_, holds))) => {
            if *holds {
                ControlResult::Attested
            } else {
                ControlResult::Fail
            }
        }
    };
    let Control { clause, title: [title, title_vi], lacks: [lacks, lacks_vi], .. } = control;
    ControlItem { id, clause, title, title_vi, result, evidence, lacks, lacks_vi }
}

/// Says why an attestation does not count. Its signer makes the file, so the report asks this too.
fn flaw(security: &Security, by: &str, sha256: &str, left_ms: u64) -> Option<&'static str> {
    [
        (
            security.has_roles && !security.operator(by).is_some_and(|row| row.role.approves()),
            "only a security officer attests",
        ),
        (left_ms > ATTESTED_MS_MAX, "an attestation lasts a year at most"),
        (sha256 == plinth_sigv4::hex(&plinth_iam::secret::sha256(b"")), "an empty file is not evidence"),
    ]
    .into_iter()
    .find_map(|(applies, why)| applies.then_some(why))
}

/// Returns the acknowledged flaws of the audit trail, if a control is about it. Each needs an attestation that knows of it.
fn flaws_under(control: &str, security: &Security) -> Vec<String> {
    let is_of_trail = catalogue().get(control).is_some_and(|it| it.checks.iter().any(|check| check == "trail"));
    let acknowledged = security.flaws.iter().filter(|flaw| is_of_trail && flaw.is_acknowledged);
    acknowledged.map(|flaw| format!("{} {}-{}", flaw.stream, flaw.first, flaw.last)).collect()
}

fn attestations(
    operator: &Operator,
    folder: &Path,
    cluster_id: &str,
) -> Result<BTreeMap<String, (String, bool)>, Error> {
    let mut found = BTreeMap::new();
    let map = operator.client.map();
    let security = map.security();
    for file in files::list(folder).map_err(|error| file_error(folder, error))? {
        if file.file_name().is_some_and(|name| name.to_string_lossy().ends_with(".attestation.json")) {
            let (it, by, certificate): (Attestation, _, _) =
                signed::read_with_certificate(&file, &crate::security::authorities::rotation::all_roots(operator)?)?;
            let is_revoked = security.operator(&by).is_some_and(|row| row.is_revoked);
            let until_ms = quantities::moment(&it.until, 0).unwrap_or(0);
            // Whoever has stolen a key can sign with it at any later time.
            let is_withdrawn = map.revoked_certificates.contains(&certificate.serial)
                || security.operator(&by).is_some_and(|row| row.key != certificate.public_key.0);
            let is_outdated = flaws_under(&it.control, security).iter().any(|flaw| !it.flaws.contains(flaw));
            let flaw = flaw(security, &by, &it.sha256, until_ms.saturating_sub(operator.cluster_ms()))
                .or(is_withdrawn.then_some("the certificate is revoked, or its key replaced: attest again"))
                .or(is_outdated.then_some("the trail has had a flaw since: attest again"));
            let lasts = until_ms > operator.cluster_ms() && flaw.is_none();
            let text = format!(
                "attested by {by}{} until {}: {}, SHA-256 {}",
                if is_revoked { ", who is revoked," } else { "" },
                it.until,
                it.file,
                it.sha256
            );
            let text = text + &flaw.map(|why| format!("; but {why}")).unwrap_or_default();
            found.insert(it.control, (text, lasts && !is_revoked && it.cluster_id == cluster_id));
        }
    }
    Ok(found)
}

fn show(report: ComplianceReport, last: &str) -> Report<ComplianceReport> {
    let has = |result| report.items.iter().any(|item| item.result == result);
    let exit = if has(ControlResult::Fail) {
        Exit::Problem
    } else if has(ControlResult::NotChecked) {
        Exit::Partial
    } else {
        Exit::Done
    };
    let row = |item: &ControlItem| {
        let why = match item.result {
            ControlResult::Fail | ControlResult::NotChecked => item.evidence.join("; "),
            ControlResult::Pass | ControlResult::Attested => String::new(),
            _ => item.lacks.clone(),
        };
        vec![item.id.clone(), page::words(item.result)[0].into(), item.title.clone(), why]
    };
    let table =
        columns::table(&["CONTROL", "RESULT", "TITLE", "WHY"], &report.items.iter().map(row).collect::<Vec<_>>());
    Report { exit, ..Report::done(report, format!("{table}{}\n{last}", page::CAVEAT[0])) }
}

/// Adds the checks of the cluster's state to what was seen, and judges each control.
async fn assess(
    operator: &Operator,
    (cluster, cluster_id): (String, String),
    mut seen: Observations,
    attested: &BTreeMap<String, (String, bool)>,
) -> Result<ComplianceReport, Error> {
    seen.extend(checks::observe(operator).await?);
    let items =
        catalogue().into_iter().map(|(id, control)| judge(id.clone(), control, &seen, attested.get(&id))).collect();
    let (time, version) =
        (time_text(operator.cluster_ms()), plinth_diagnostics::inspection::facts::Version::own().to_string());
    Ok(ComplianceReport { cluster, cluster_id, time, version, by: operator.name(), items })
}

/// Judges the controls by the cluster's state alone, and writes nothing.
pub(crate) async fn check(operator: &Operator) -> Result<Report<ComplianceReport>, Error> {
    let map = map_with_trail(operator).await?;
    let cluster_id = map.cluster.to_string();
    let report = assess(operator, (map.name, cluster_id), Observations::new(), &BTreeMap::new()).await?;
    Ok(show(report, ""))
}

/// Carries out `plinth compliance report`.
pub(crate) async fn make(operator: &Operator, args: &MakeReport) -> Result<Report<ComplianceReport>, Error> {
    let map = map_with_trail(operator).await?;
    let cluster_id = map.cluster.to_string();
    let attested = args
        .attestations
        .as_deref()
        .map(|folder| attestations(operator, folder, &cluster_id))
        .transpose()?
        .unwrap_or_default();
    files::make_folder(&args.out).map_err(|error| file_error(&args.out, error))?;
    let mut seen = Observations::new();
    probes::run(operator, &args.target, &mut seen).await?;
    let report = assess(operator, (map.name, cluster_id), seen, &attested).await?;
    let (json, html) = (args.out.join("report.json"), args.out.join("report.html"));
    signed::write(&json, &report, operator.signer()?)?;
    files::write_public(&html, page::render(&report).as_bytes()).map_err(|error| file_error(&html, error))?;
    Ok(show(report, &format!("Wrote {} and {}.", json.display(), html.display())))
}

/// Carries out `plinth compliance attest`.
pub(crate) async fn attest(operator: &Operator, args: &AttestControl) -> Result<Report<Attestation>, Error> {
    let (control, invalid) = (args.control.to_uppercase(), |text: String| Error::new(ErrorCode::Invalid, text));
    if !catalogue().contains_key(&control) {
        return Err(invalid(format!("there is no control {control}: they are C01 to C{}", catalogue().len())));
    }
    let until_ms = quantities::deadline(&args.until, operator.now_ms).map_err(invalid)?;
    if until_ms <= operator.now_ms {
        return Err(invalid("--until has passed".into()));
    }
    let mut content = Vec::new();
    files::reader(&args.file)
        .and_then(|mut file| std::io::Read::read_to_end(&mut file, &mut content))
        .map_err(|error| file_error(&args.file, error))?;
    let (sha256, cluster_id) =
        (plinth_sigv4::hex(&plinth_iam::secret::sha256(&content)), map_with_trail(operator).await?.cluster.to_string());
    let is_missing = catalogue()[&control].absent == Some(ControlResult::Missing);
    let flaw = flaw(operator.client.map().security(), &operator.name(), &sha256, until_ms - operator.now_ms);
    if let Some(why) = flaw.or(is_missing.then_some("Plinth lacks this control, so nobody can sign for it")) {
        return Err(invalid(why.into()));
    }
    let (to, file) = (
        args.out.join(format!("{control}.attestation.json")),
        args.file.file_name().unwrap_or_default().to_string_lossy().into(),
    );
    let flaws = flaws_under(&control, operator.client.map().security());
    let attestation = Attestation { control, cluster_id, file, sha256, until: time_text(until_ms), flaws };
    files::make_folder(&args.out).map_err(|error| file_error(&args.out, error))?;
    signed::write(&to, &attestation, operator.signer()?)?;
    Ok(Report::done(attestation, format!("Wrote {}.", to.display())))
}

/// Checks the signature of a report, and the page beside it. Needs no cluster.
pub fn verify(file: &Path, authority: &Path) -> Result<Report<ComplianceReport>, Error> {
    let (report, by): (ComplianceReport, _) =
        signed::read(file, &files::read_text(authority).map_err(|error| file_error(authority, error))?)?;
    let html = file.with_extension("html");
    let is_own_version = report.version == plinth_diagnostics::inspection::facts::Version::own().to_string();
    let page = files::read_verbatim(&html).ok().filter(|_| is_own_version).map(|text| text == page::render(&report));
    if by != report.by || page == Some(false) {
        return Err(Error::new(
            ErrorCode::Unsound,
            format!("{} or the report's author is not what {by} has signed", html.display()),
        ));
    }
    let last = format!(
        "{by} has signed this report of {} at {}.{}",
        report.cluster,
        report.time,
        if page.is_some() { " Its page matches." } else { " No page was checked." }
    );
    Ok(Report { exit: Exit::Done, ..show(report, &last) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ControlResult::*;

    fn results(seen: &Observations, attested: Option<&(String, bool)>) -> BTreeMap<String, ControlResult> {
        catalogue().into_iter().map(|(id, it)| (id.clone(), judge(id, it, seen, attested).result)).collect()
    }

    #[test]
    fn nothing_passes_unobserved() {
        assert!(catalogue().values().all(|it| it.unchecked.is_some() == (it.checks.is_empty() && it.absent.is_none())));
        let all = results(&Observations::new(), None);
        assert_eq!(Vec::from_iter(all.keys().cloned()), Vec::from_iter((1..=60).map(|number| format!("C{number:02}"))));
        assert!(all.values().all(|result| matches!(result, NotChecked | Missing | External)));
        assert!(
            catalogue().values().all(|it| !it.title[1].is_empty() && it.lacks[0].is_empty() == it.lacks[1].is_empty())
        );
    }

    #[test]
    fn an_attestation_ends_and_outweighs_no_check() {
        let seen = Observations::from([("review", (Some(false), String::new()))]);
        let [fresh, stale] = [true, false].map(|holds| results(&seen, Some(&(String::new(), holds))));
        assert_eq!([fresh["C15"], fresh["C40"], stale["C40"]], [Fail, Attested, Fail]);
    }
}
