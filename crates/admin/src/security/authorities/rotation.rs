//! Finds out for whom a replacement of the CA waits, and takes its next step.

use super::answers::{AuthorityStatus, SignerItem, WaitingItem};
use crate::cluster::certificates;
use crate::columns;
use crate::operator::Operator;
use crate::operator::leader::unexpected_answer;
use crate::report::Report;
use crate::security::audit::control::map_with_trail;
use futures_util::StreamExt;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_protocol::Role;
use plinth_protocol::access::{AccessCommand, FIRST_OPERATOR};
use plinth_protocol::cluster::authorities::{Authorities, RotationStep};
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::meta::{AdminReply, AdminRequest, CertificateRow, OPERATOR_NODE_MIN};
use plinth_sigv4::hex;
use plinth_transport::certificate::pem_of;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// How long a node may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// Nodes that are asked at once.
const AT_ONCE_MAX: usize = 64;

/// Returns the map of a cluster whose CA can be replaced.
pub async fn map(operator: &Operator) -> Result<ClusterMap, Error> {
    if operator.demo {
        return Err(Error::new(ErrorCode::FixedInDemo, "a demo's nodes reach each other without certificates"));
    }
    map_with_trail(operator).await
}

/// Returns the PEM of all roots under which the cluster has ever signed.
pub fn all_roots(operator: &Operator) -> Result<String, Error> {
    Ok(match &operator.client.map().security().authorities {
        Some(all) => all.all_roots().map(|root| pem_of(&root.certificate)).collect(),
        None => operator.signer()?.roots_pem(),
    })
}

fn members(map: &ClusterMap) -> impl Iterator<Item = &NodeRecord> {
    map.nodes.iter().filter(|node| node.state != State::Retired && !map.denied_nodes.contains(&node.node))
}

/// Has each metadata node make the key of a signer. Returns the certificate requests, and the names of the silent nodes.
pub async fn request_signers(
    operator: &Operator,
    map: &ClusterMap,
) -> Result<(Vec<(NodeRecord, String)>, Vec<String>), Error> {
    let (mut requests, mut silent) = (Vec::new(), Vec::new());
    for node in members(map).filter(|node| node.roles.contains(&Role::Meta)) {
        match operator.ask(node, &AdminRequest::RequestSigner, ANSWER_TIME_MAX).await {
            Ok(AdminReply::Done(request)) => requests.push((node.clone(), request)),
            Ok(_) => return Err(unexpected_answer()),
            Err(error) if error.code == ErrorCode::Unreachable => silent.push(format!("{}: {}", node.name, error.text)),
            Err(error) => return Err(error),
        }
    }
    Ok((requests, silent))
}

async fn waiting_nodes(operator: &Operator, map: &ClusterMap, all: &Authorities) -> Vec<WaitingItem> {
    let mut asked = Vec::new();
    for node in members(map) {
        asked.push(async move {
            let (why, can_be_left) = match operator.ask(node, &AdminRequest::ShowTrust, ANSWER_TIME_MAX).await {
                Ok(AdminReply::Trust(trust)) if trust.number >= all.number => return None,
                Ok(AdminReply::Trust(trust)) => (trust.obstacle.unwrap_or("it follows within seconds".into()), false),
                Ok(_) => (unexpected_answer().text, false),
                // Without its voters the cluster could not even be told to go on.
                Err(error) => (error.text, map.set_of(node.node).is_none() || node.state == State::Down),
            };
            Some(WaitingItem { holder: node.name.clone(), why, can_be_left })
        });
    }
    let answers: Vec<_> = futures_util::stream::iter(asked).buffered(AT_ONCE_MAX).collect().await;
    answers.into_iter().flatten().collect()
}

/// Returns the operators and grants that would lose their access.
async fn waiting_people(operator: &Operator, map: &ClusterMap, all: &Authorities) -> Result<Vec<WaitingItem>, Error> {
    let (rows, security, own) =
        (certificates::listed(operator).await?.certificates, map.security(), operator.signer()?);
    let is_valid = |row: &&CertificateRow| {
        row.valid_until_s.saturating_mul(1000) > operator.cluster_ms()
            && !map.revoked_certificates.contains(&row.serial)
    };
    let outside = || rows.iter().filter(is_valid).filter(|row| row.node.0 >= OPERATOR_NODE_MIN);
    let moved: BTreeSet<_> = outside().filter(|row| all.current.has(row.signer)).map(|row| row.public_key).collect();
    let counts = |row: &&CertificateRow| match security.operator(row.operator.as_deref().unwrap_or(FIRST_OPERATOR)) {
        _ if !row.roles.contains(&Role::Admin) => true,
        // The next sign-in brings a new certificate anyway.
        Some(person) => person.is_active(operator.cluster_ms()) && person.key == row.public_key && !person.needs_login,
        None => !security.has_roles,
    };
    let behind = outside().filter(|row| !moved.contains(&row.public_key) && row.public_key != own.public_key().0);
    let holders: BTreeSet<String> = behind.filter(counts).map(|row| certificates::owner_of(map, row)).collect();
    let why = "any command under its profile renews its certificate";
    let mut waiting: Vec<_> =
        holders.into_iter().map(|holder| WaitingItem { holder, why: why.into(), can_be_left: true }).collect();
    if !all.current.has(own.signer()) {
        let why = "your profile must be writable; if you sign in, run plinth login again".into();
        waiting.push(WaitingItem { holder: "you".into(), why, can_be_left: false });
    }
    Ok(waiting)
}

async fn status(operator: &Operator, map: &ClusterMap) -> Result<Report<AuthorityStatus>, Error> {
    let Some(all) = &map.security().authorities else {
        let root = hex(&operator.ca_fingerprint);
        let text = format!("ROOT  {root}\nThe CA of plinth init signs, and each metadata node has its key.\n");
        return Ok(Report::done(AuthorityStatus { root, step: "FOUNDING", signers: vec![], waiting: vec![] }, text));
    };
    let (step, meaning) = match all.step {
        RotationStep::Trusting => ("TRUSTING", "nodes learn the new root"),
        RotationStep::Operators => ("OPERATORS", "operators and grants get new certificates"),
        RotationStep::Nodes => ("NODES", "nodes get new certificates"),
        RotationStep::Leaving => ("LEAVING", "nodes stop trusting the old CA"),
        RotationStep::Done => ("DONE", "only these signers' certificates are in use"),
    };
    let waiting = match all.step {
        RotationStep::Operators => waiting_people(operator, map, all).await?,
        _ => waiting_nodes(operator, map, all).await,
    };
    let mut signers = Vec::new();
    for row in &all.current.signers {
        let node = map.node(row.node).map_or_else(|| row.node.to_string(), |node| node.name.clone());
        signers.push(SignerItem {
            node,
            serial: format!("{:032x}", row.serial),
            ends: Time(row.ends_s.saturating_mul(1000)),
        });
    }
    let root = hex(&all.current.root.fingerprint);
    let mut text =
        format!("ROOT  {root}\nSTEP  {step}: {meaning}\n{}", columns::many(&["node", "ends", "serial"], &signers));
    text.extend(waiting.iter().map(|it| format!("Behind: {}: {}\n", it.holder, it.why)));
    Ok(Report::done(AuthorityStatus { root, step, signers, waiting }, text))
}

/// Carries out `plinth ca status`.
pub(crate) async fn show(operator: &Operator, export: Option<&Path>) -> Result<Report<AuthorityStatus>, Error> {
    let map = map(operator).await?;
    if let Some(file) = export {
        files::write_public(file, all_roots(operator)?.as_bytes()).map_err(|error| file_error(file, error))?;
    }
    status(operator, &map).await
}

/// Takes the next step if nobody is behind, or with `force` only those who can be left. Returns the state before it, and
/// whether the step was taken.
pub async fn advance(operator: &Operator, force: bool) -> Result<(Report<AuthorityStatus>, bool), Error> {
    let map = map(operator).await?;
    let report = status(operator, &map).await?;
    let is_ready = report.answer.waiting.iter().all(|it| force && it.can_be_left);
    let Some(all) = map.security().authorities.as_ref().filter(|all| is_ready && all.step != RotationStep::Done) else {
        return Ok((report, false));
    };
    operator.change(AccessCommand::AdvanceRotation(all.number).into()).await?;
    Ok((report, true))
}
