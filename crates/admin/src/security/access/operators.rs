//! Lists, adds and revokes operators, enforces their roles, and decides on proposals.

use super::answers::{OperatorItem, OperatorList, ProposalItem, ProposalList, SignInCertificate};
use crate::cluster::certificates;
use crate::columns;
use crate::operator::{Operator, deadline, unexpected};
use crate::report::Report;
use crate::security::audit::control::map_with_trail;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::access::*;
use plinth_protocol::meta::{CertifyOperator, Query, Reply};
use plinth_protocol::{GROUP_SYSTEM, Role};
use plinth_sigv4::hex;

/// How long the accounts of a console that no longer reports stay listed.
const CONSOLE_SILENCE_MS_MAX: u64 = 30 * plinth_protocol::object::lock::DAY_MS;

/// Returns the consoles in use, with their accounts.
pub(crate) async fn consoles(operator: &Operator) -> Result<Vec<plinth_protocol::access::ConsoleRow>, Error> {
    let mut all = state(operator).await?.consoles;
    all.retain(|it| operator.cluster_ms().saturating_sub(it.reported_ms) < CONSOLE_SILENCE_MS_MAX);
    Ok(all)
}

async fn state(operator: &Operator) -> Result<AccessState, Error> {
    match operator.client.query(GROUP_SYSTEM, Query::Access, deadline()).await? {
        Reply::Access(state) => Ok(state),
        other => Err(unexpected(&other)),
    }
}

/// Carries out `plinth access list`.
pub async fn list(operator: &Operator) -> Result<Report<OperatorList>, Error> {
    let (map, acts, now_ms) =
        (map_with_trail(operator).await?, state(operator).await?.last_acts, operator.cluster_ms());
    let (security, last_used) = (map.security(), |name: &str| acts.get(name).map(|at| Time::from(*at)));
    let state_of = |is_revoked, ends_ms| {
        if is_revoked {
            "REVOKED"
        } else if now_ms < ends_ms {
            "ACTIVE"
        } else {
            "ENDED"
        }
    };
    let item = |row: &OperatorRow| OperatorItem {
        name: row.name.clone(),
        role: Some(row.role.name()),
        state: state_of(row.is_revoked, row.ends_ms),
        ends: Time(row.ends_ms),
        needs_login: row.needs_login,
        last_used: last_used(&row.name),
        key: hex(&row.key),
    };
    let mut items: Vec<OperatorItem> = security.operators.iter().map(item).collect();
    if !security.has_roles {
        certificates::record_own(operator, &map).await;
    }
    let mut known = if security.has_roles { Vec::new() } else { certificates::listed(operator).await?.certificates };
    known.sort_by_key(|row| std::cmp::Reverse(row.valid_until_s));
    for row in
        known.iter().filter(|row| row.roles.contains(&Role::Admin) && !map.revoked_certificates.contains(&row.serial))
    {
        let (name, ends_ms) = (row.operator.clone().unwrap_or(FIRST_OPERATOR.into()), row.valid_until_s * 1000);
        if now_ms < ends_ms && items.iter().all(|item| item.name != name) {
            let (last_used, key) = (last_used(&name), hex(&row.public_key));
            items.push(OperatorItem {
                name,
                role: None,
                state: "ACTIVE",
                ends: Time(ends_ms),
                needs_login: false,
                last_used,
                key,
            });
        }
    }
    let mut text = columns::many(&["name", "role", "state", "ends", "needs_login", "last_used"], &items);
    text += "LAST USED is the last change or sign-in: commands that only read don't count.\n";
    text += if security.has_roles {
        "Roles and four eyes are enforced.\n"
    } else {
        "Roles are not enforced: every operator may do everything.\n"
    };
    let profile = security.profile.map(|level| format!("vn-l{level}"));
    text.extend(profile.iter().map(|name| format!("The profile {name} is enforced.\n")));
    Ok(Report::done(OperatorList { has_roles: security.has_roles, profile, items }, text))
}

/// Adds or replaces an operator. Returns a certificate for its key, unless it must sign in for one.
pub async fn add(operator: &Operator, row: OperatorRow, csr: String, days: u64) -> Result<Option<String>, Error> {
    map_with_trail(operator).await?;
    operator.change(AccessCommand::PutOperator(row.clone()).into()).await?;
    if row.needs_login {
        return Ok(None);
    }
    certificates::certify_operator(operator, CertifyOperator { name: row.name, csr, days, role: None }).await.map(Some)
}

/// Has the key of the person that a console acts for certified.
pub(crate) async fn certify_sign_in(operator: &Operator, csr: &str) -> Result<Report<SignInCertificate>, Error> {
    let (map, name) = (map_with_trail(operator).await?, operator.acts_for.clone().unwrap_or_default());
    // Without a row, any key would be certified under the name.
    if !map.security().operator(&name).is_some_and(|row| row.needs_login) {
        return Err(Error::new(
            ErrorCode::Denied,
            format!("{name} is no operator who signs in: plinth access add --with-login"),
        ));
    }
    let certificate =
        certificates::certify_operator(operator, CertifyOperator { name, csr: csr.into(), days: 1, role: None })
            .await?;
    Ok(Report::done(SignInCertificate { certificate }, ""))
}

/// Carries out `plinth access revoke`.
pub(crate) async fn revoke(operator: &Operator, name: &str) -> Result<Report<OperatorList>, Error> {
    let mut report = list(operator).await?;
    let item = report.answer.items.iter_mut().find(|item| item.name == name);
    // The certificate of `plinth init` may be in nobody's list.
    if item.map(|item| item.state = "REVOKED").is_none() && name != FIRST_OPERATOR {
        return Err(Error::new(ErrorCode::NotFound, format!("there is no operator {name}: see plinth access list")));
    }
    operator.change(AccessCommand::RevokeOperator(name.into()).into()).await?;
    Ok(Report::done(report.answer, format!("Every node refuses all certificates of {name} within seconds.")))
}

/// Carries out `plinth access enforce`.
pub(crate) async fn enforce(operator: &Operator, confirm: Option<&str>) -> Result<Report<OperatorList>, Error> {
    let (mut report, cluster) = (list(operator).await?, operator.map().await?.name);
    let without: Vec<&str> = report.answer.items.iter().filter(|it| it.role.is_none()).map(|it| &*it.name).collect();
    let lost = if without.is_empty() {
        "Every certificate without a role".into()
    } else {
        format!("Every certificate without a role ({})", without.join(", "))
    };
    match confirm {
        _ if report.answer.has_roles => {}
        None => {
            report.text += &format!(
                "{lost} would be refused, and roles can't be switched off again.\nNothing was changed. To do it, add: --confirm {cluster}\n"
            )
        }
        Some(given) if given != cluster => {
            return Err(Error::new(ErrorCode::Invalid, format!("the cluster is {cluster}, not {given}")));
        }
        Some(_) => {
            operator.change(AccessCommand::EnforceRoles.into()).await?;
            (report.answer.has_roles, report.text) =
                (true, format!("Roles and four eyes are enforced. {lost} is refused."));
            report.answer.items.retain(|item| item.role.is_some());
        }
    }
    Ok(report)
}

/// Lists the proposals, or decides on one and shows it.
pub(crate) async fn proposals(
    operator: &Operator,
    decision: Option<(u64, bool)>,
) -> Result<Report<ProposalList>, Error> {
    map_with_trail(operator).await?;
    if let Some((id, approves)) = decision {
        operator.change(if approves { AccessCommand::Approve(id) } else { AccessCommand::Reject(id) }.into()).await?;
    }
    let (all, now_ms) = (state(operator).await?.proposals, operator.cluster_ms());
    let item = |it: Proposal| {
        let has_ended = it.state <= ProposalState::Approved && it.ends.millis() <= now_ms;
        let state = if has_ended { "ENDED".into() } else { format!("{:?}", it.state).to_uppercase() };
        ProposalItem {
            id: it.id,
            state,
            by: it.by,
            statement: it.statement,
            reason: it.reason,
            ends: it.ends.into(),
            decided_by: it.decided_by,
            findings: it.findings,
        }
    };
    let items: Vec<ProposalItem> =
        all.into_iter().filter(|it| decision.is_none_or(|(id, _)| id == it.id)).map(item).collect();
    let text = columns::many(&["id", "state", "by", "decided_by", "ends", "reason", "statement", "findings"], &items);
    Ok(Report::done(ProposalList { items }, text))
}
