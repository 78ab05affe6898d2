//! The operators' commands for certificates, the deny list of nodes, and join tokens.

use super::answers;
use super::requests::CreateToken;
use super::requests::RoleChoice;
use crate::columns::table;
use crate::operator::look::admitting;
use crate::operator::{COMMAND_TIME_MAX, Operator, deadline, find_node, unexpected};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_iam::secret::JoinToken;
use plinth_protocol::HybridTime;
use plinth_protocol::cluster::authorities::RotationStep;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, CertificateList, CertificateRow, CertifyOperator, CertifyRequest,
    ClusterCommand as ClusterChange, Command as Change, DenyNode, JoinTokenRow, OPERATOR_NODE_MIN, Query, Reply,
};
use plinth_protocol::meta::{TOKEN_NAMES_BYTES_MAX, TOKEN_NAMES_MAX, are_token_names};
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, Method, Role};
use plinth_state::access::roles::check_certificate;
use plinth_state::cluster::racks::{self, PLACEHOLDER};
use plinth_transport::certificate::{pem_of, validity};
use plinth_transport::{Call, Peer};
use std::time::Duration;
use tokio::time::Instant;

/// How long one metadata node may take to write the operator's own certificate down.
const RECORD_TIME_MAX: Duration = Duration::from_secs(3);
/// Hexadecimal digits of a token's id: the beginning of its hash.
const TOKEN_ID_DIGITS: usize = 12;

/// Pause before the metadata nodes are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Has a metadata node certify an operator under a name; returns the certificate chain, PEM.
pub async fn certify_operator(operator: &Operator, request: CertifyOperator) -> Result<String, Error> {
    let (map, request, deadline) = (operator.map().await?, AdminRequest::CertifyOperator(request), deadline());
    loop {
        match ask_each_meta(operator, &map, &request).await {
            // A node that has just started certifies a moment after it is ready.
            Err(error) if error.exit() == Exit::Unreachable && Instant::now() + RETRY_PAUSE < deadline => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

async fn ask_each_meta(operator: &Operator, map: &ClusterMap, request: &AdminRequest) -> Result<String, Error> {
    let mut last = Error::new(ErrorCode::Unreachable, "the cluster has no metadata node");
    for node in metas(map) {
        match operator.ask(node, request, COMMAND_TIME_MAX).await {
            Ok(AdminReply::Certificate(chain)) => return Ok(chain),
            Ok(_) => return Err(Error::new(ErrorCode::UnexpectedAnswer, "unexpected answer")),
            Err(error) if error.exit() == Exit::Unreachable => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

fn metas(map: &ClusterMap) -> impl Iterator<Item = &NodeRecord> {
    map.nodes.iter().filter(|node| node.roles.contains(&Role::Meta) && node.state != State::Retired)
}

/// Has the operator's own certificate written down, as far as a metadata node answers: the one that `plinth init`
/// made is otherwise unknown to the list.
pub async fn record_own(operator: &Operator, map: &ClusterMap) {
    for node in metas(map) {
        let peer = Peer { node: node.node, incarnation: Some(node.incarnation), address: node.address.clone() };
        let header = CertifyRequest { csr: None }.to_bytes();
        let call = Call { method: Method::Certify, header, payload: Vec::new(), deadline: RECORD_TIME_MAX };
        if operator.link.call(&peer, call).await.is_ok() {
            return;
        }
    }
}

/// Returns all certificates that have not ended.
pub async fn listed(operator: &Operator) -> Result<CertificateList, Error> {
    match operator.client.query(GROUP_SYSTEM, Query::Certificates, deadline()).await? {
        Reply::Certificates(list) => Ok(list),
        other => Err(unexpected(&other)),
    }
}

/// Returns whether a finished replacement of the CA has revoked a certificate with its signer. One without a signer is the
/// founding CA's, or was reissued with a root. So it counts as revoked only if it is no newer than the present root.
pub(crate) fn is_revoked_with_its_signer(map: &ClusterMap, row: &CertificateRow) -> bool {
    let Some(all) = map.security().authorities.as_ref().filter(|all| all.step == RotationStep::Done) else {
        return false;
    };
    if row.signer.is_some() {
        return !all.current.has(row.signer);
    }
    let issued = std::time::UNIX_EPOCH + std::time::Duration::from_secs(row.valid_from_s);
    validity(&pem_of(&all.current.root.certificate)).is_ok_and(|(root_from, _)| issued <= root_from)
}

/// Returns whether a certificate is refused because its node is removed, or its operator is revoked, has another key or must
/// sign in.
fn has_holder_left(map: &ClusterMap, row: &CertificateRow) -> bool {
    let name = row.operator.as_deref().filter(|_| row.roles.contains(&Role::Admin));
    let holder = name.and_then(|name| map.security().operator(name));
    let check = |name| check_certificate(map.security(), name, &row.public_key, row.valid_from_s, row.valid_until_s);
    holder.is_some_and(|it| check(&it.name).is_err())
        || map.node(row.node).is_some_and(|node| node.state == State::Retired)
}

/// `cert reissue` signs without the cluster, so no list can be known to be complete.
const UNLISTED: &str = "Certificates from plinth cert reissue may be missing here. To shut a holder out for \
                        certain: plinth node deny, or plinth access revoke.\n";

/// Lists the certificates that have not ended.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::CertificateList>, Error> {
    let map = operator.map().await?;
    record_own(operator, &map).await;
    let mut list = listed(operator).await?;
    list.certificates.retain(|row| row.valid_until_s.saturating_mul(1000) >= operator.cluster_ms());
    list.certificates.sort_by_key(|row| (row.node, row.valid_until_s));
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for row in &list.certificates {
        let revoked = list.revoked.iter().any(|revoked| revoked.serial == row.serial)
            || is_revoked_with_its_signer(&map, row)
            || has_holder_left(&map, row);
        let denied = map.denied_nodes.contains(&row.node);
        let state = match (revoked, denied) {
            (true, _) => "REVOKED",
            (false, true) => "DENIED",
            (false, false) => "VALID",
        };
        let roles: Vec<String> = row.roles.iter().map(Role::to_string).collect();
        let (owner, ends) = (owner_of(&map, row), Time(row.valid_until_s.saturating_mul(1000)));
        let serial = format!("{:032x}", row.serial);
        let left = left_text(row.valid_until_s, operator.cluster_ms() / 1000);
        rows.push(vec![owner.clone(), roles.join(","), state.into(), ends.to_string(), left, serial.clone()]);
        items.push(answers::CertificateItem {
            owner,
            node: row.node.0,
            roles,
            state,
            ends,
            serial,
            operator: row.operator.clone(),
            own: row.serial == operator.serial,
        });
    }
    let text = table(&["OWNER", "ROLES", "STATE", "ENDS", "LEFT", "SERIAL"], &rows) + UNLISTED;
    Ok(Report::done(answers::CertificateList { items }, text))
}

/// Returns who holds a certificate.
pub(crate) fn owner_of(map: &ClusterMap, row: &CertificateRow) -> String {
    match (&row.operator, map.node(row.node)) {
        (Some(name), _) if row.roles.iter().any(|role| role.is_granted()) => format!("grant {name}"),
        (Some(name), _) => format!("operator {name}"),
        (None, _) if row.node.0 >= OPERATOR_NODE_MIN => "operator (of plinth init)".into(),
        (None, Some(node)) => node.name.clone(),
        (None, None) => row.node.to_string(),
    }
}

/// Returns how much of a life is left, in its largest whole unit.
fn left_text(until_s: u64, now_s: u64) -> String {
    let left = until_s.saturating_sub(now_s);
    match left {
        0..120 => format!("{left} s"),
        120..7_200 => format!("{} min", left / 60),
        7_200..172_800 => format!("{} h", left / 3_600),
        _ => format!("{} d", left / 86_400),
    }
}

/// Revokes a certificate.
pub(crate) async fn revoke(operator: &Operator, serial: &str) -> Result<Report<answers::CertificateChange>, Error> {
    let serial = u128::from_str_radix(serial, 16)
        .map_err(|_| Error::new(ErrorCode::SerialNumber, "a serial number is hexadecimal; see plinth cert list"))?;
    if serial == operator.serial {
        let text = "this is the certificate that you are using: revoke it under another operator's";
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    operator.change(Change::Cluster(ClusterChange::RevokeCertificate(serial))).await?;
    let text = format!("{serial:032x} is revoked; nodes refuse it within seconds");
    Ok(Report::done(answers::CertificateChange { serial: format!("{serial:032x}"), revoked: true }, text))
}

/// Puts a node on the deny list or takes it off.
pub(crate) async fn node_deny(
    operator: &Operator,
    name: &str,
    denied: bool,
    lasts: Option<std::time::Duration>,
) -> Result<Report<answers::NodeChange>, Error> {
    let map = operator.map().await?;
    let node = find_node(&map, name)?;
    if operator.demo {
        return Err(Error::new(ErrorCode::FixedInDemo, "a demo's nodes reach each other without certificates"));
    }
    let request = match lasts {
        Some(lasts) => super::nodes::restriction(&map, node.node, None, lasts)?,
        None => ClusterChange::DenyNode(DenyNode { node: node.node, denied }),
    };
    operator.change(Change::Cluster(request)).await?;
    let time = lasts.map(|lasts| format!(" for {} s", lasts.as_secs())).unwrap_or_default();
    let text = match denied {
        true => format!(
            "{name} is denied{time}: the others refuse it and close its connections within seconds\n  next: plinth node undeny {name}, once it is to be trusted again"
        ),
        false => format!("{name} may connect again"),
    };
    Ok(Report::done(
        answers::NodeChange { node: name.into(), cordoned: None, denied: Some(denied), message: text.clone() },
        text,
    ))
}

/// Returns a token's id: the beginning of its hash, which tells nothing of the token.
pub fn token_id(hash: &[u8; 32]) -> String {
    plinth_sigv4::hex(hash)[..TOKEN_ID_DIGITS].to_string()
}

async fn tokens(operator: &Operator) -> Result<Vec<JoinTokenRow>, Error> {
    match operator.client.query(GROUP_SYSTEM, Query::JoinTokens, deadline()).await? {
        Reply::JoinTokens(list) => Ok(list.tokens),
        other => Err(unexpected(&other)),
    }
}

/// Lists join tokens.
pub(crate) async fn token_list(operator: &Operator) -> Result<Report<answers::JoinTokenList>, Error> {
    let map = operator.map().await?;
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for token in tokens(operator).await?.iter().filter(|token| token.expires.millis() > operator.cluster_ms()) {
        let roles: Vec<String> = token.roles.iter().map(Role::to_string).collect();
        let name = |node| map.node(node).map_or_else(|| node.to_string(), |node| node.name.clone());
        let uses = token.used.iter().chain(token.admitted.iter().map(|(_, used)| used));
        let used = Some(Vec::from_iter(uses.map(|used| name(used.node))).join(",")).filter(|all| !all.is_empty());
        let names = token.names.clone();
        let whom = if names.is_empty() { "one node".into() } else { names.join(",") };
        let (id, expires) = (token_id(&token.hash), Time::from(token.expires));
        rows.push(vec![
            id.clone(),
            roles.join(","),
            expires.to_string(),
            used.clone().unwrap_or_else(|| "-".into()),
            whom,
        ]);
        items.push(answers::JoinTokenItem { id, roles, expires, admitted: used, names });
    }
    let text = table(&["TOKEN", "ROLES", "EXPIRES", "ADMITTED", "FOR"], &rows);
    Ok(Report::done(answers::JoinTokenList { items }, text))
}

/// Withdraws a join token.
pub(crate) async fn token_revoke(operator: &Operator, id: &str) -> Result<Report<answers::JoinTokenChange>, Error> {
    let tokens = tokens(operator).await?;
    let found: Vec<_> = tokens.iter().filter(|token| token_id(&token.hash) == id.to_lowercase()).collect();
    let [token] = found.as_slice() else {
        return Err(Error::new(ErrorCode::NotFound, format!("there is no token {id}; see plinth cluster token list")));
    };
    operator.change(Change::Cluster(ClusterChange::RevokeJoinToken(token.hash))).await?;
    let text = format!("token {id} is withdrawn: it admits nobody any more");
    Ok(Report::done(answers::JoinTokenChange { id: id.into(), revoked: true }, text))
}

/// Creates a join token.
pub(crate) async fn token_create(
    operator: &Operator,
    CreateToken { roles, minutes, names }: &CreateToken,
) -> Result<Report<answers::JoinToken>, Error> {
    if !are_token_names(names) {
        let text = format!(
            "--names takes up to {TOKEN_NAMES_MAX} names of {TOKEN_NAMES_BYTES_MAX} bytes in all, each of letters, digits and dashes"
        );
        return Err(Error::new(ErrorCode::Invalid, text));
    }
    let look = operator.look_confirmed().await?;
    if !names.is_empty() {
        super::feature::require(&look.map, Feature::ProfileEditions)?;
    }
    let whom = if names.is_empty() { "one node".into() } else { names.join(", ") };
    let authorities = look.map.security().authorities.as_ref();
    let token = JoinToken::new(authorities.map_or(operator.ca_fingerprint, |all| all.signing(true).root.fingerprint));
    let expires = operator.cluster_ms().saturating_add(minutes.saturating_mul(60_000));
    let row = JoinTokenRow {
        hash: token.hash(),
        expires: HybridTime::from_millis(expires),
        roles: roles.iter().map(|&role| Role::from(role)).collect(),
        used: None,
        names: names.clone(),
        admitted: Vec::new(),
    };
    operator.change(Change::Cluster(ClusterChange::CreateJoinToken(row))).await?;
    let address = admitting(&look).map(|node| node.address.clone()).unwrap_or_default();
    let are_racks_shared = racks::are_shared(&look.map);
    let join = join_line(roles, &address, are_racks_shared);
    let mut text = format!(
        "Token (admits {whom}, expires {}):\n  {}\nOn the new node, with the token in FILE:\n  {join}\n",
        Time(expires),
        token.text()
    );
    if are_racks_shared {
        let names = Vec::from_iter(racks::names(&look.map).into_iter().map(plinth_diagnostics::wording::shell_word));
        text += &format!("{PLACEHOLDER} is where the machine stands: a new name, or one of {}\n", names.join(", "));
    }
    let id = token_id(&token.hash());
    Ok(Report::done(answers::JoinToken { token: token.text(), id, expires: Time(expires), meta: address, join }, text))
}

/// Returns the command that uses a token, with every flag that these roles need.
fn join_line(roles: &[RoleChoice], meta: &str, are_racks_shared: bool) -> String {
    let domain = if are_racks_shared { format!(" --domain {PLACEHOLDER}") } else { String::new() };
    let words: Vec<String> = roles.iter().map(|&role| Role::from(role).to_string()).collect();
    let s3 = if roles.contains(&RoleChoice::Gateway) { " --s3 HOST:PORT" } else { "" };
    let disk = if roles.contains(&RoleChoice::Storage) { " [--disk MOUNT_POINT]..." } else { "" };
    format!(
        "plinth join --token-file FILE --meta {meta} --roles {} --name NAME{domain} --data DIR --listen HOST:PORT \
         --health HOST:PORT{s3}{disk}",
        words.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_told_in_whole_units() {
        let left = |seconds: u64| left_text(1_000_000 + seconds, 1_000_000);
        assert_eq!((left(0), left(119), left(300)), ("0 s".into(), "119 s".into(), "5 min".into()));
        assert_eq!((left(86_400), left(90 * 86_400)), ("24 h".into(), "90 d".into()));
        assert_eq!(left_text(5, 9), "0 s");
    }
}
