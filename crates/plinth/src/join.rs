//! `plinth join`: adds the machine on which it runs to a running cluster, as a new node.
//!
//! The join token identifies the cluster's CA. The new node trusts only metadata nodes under that CA, generates its own
//! key, and sends only a certificate request. The reply is checked against the token before anything is written.

mod options;
mod settings;

pub use options::JoinArgs;

use crate::answers;
use crate::init::https::{self, Https};
use bytes::Bytes;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::secret::JoinToken;
use plinth_local::files;
use plinth_node::certificates::identity;
use plinth_node::config::inheritance::Inheritance;
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_state::cluster::racks;
use plinth_transport::authority::{Authority, NodeCertificate, NodeKey};
use plinth_transport::certificate::Fingerprint;
use plinth_transport::{Call, call_joining};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node waits for its admission.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(30);

/// Where the package keeps the folders of nodes.
pub const PACKAGE_FOLDER: &str = "/var/lib/plinth";

/// Pause before the question is asked again where the cluster was busy or the answer was lost.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Reads a token, also one that a terminal or a mail has broken into lines, or that was copied with its quotation marks.
fn read_token(file: &Path) -> Result<JoinToken, Error> {
    let mut text = files::read_text(file).map_err(|error| file_error(file, error))?;
    text.retain(|letter| !letter.is_whitespace() && !"\"'".contains(letter));
    JoinToken::parse(&text).ok_or_else(|| {
        let cause = match text.find("plj1.") {
            None => "a token begins with plj1.",
            Some(0) => "it is cut short or mistyped, or other text follows it",
            Some(_) => "other text precedes plj1.",
        };
        Error::new(ErrorCode::JoinArguments, format!("{} holds no token: {cause}", file.display()))
    })
}

/// Joins a cluster and writes this node's configuration.
pub async fn run(mut args: JoinArgs) -> Result<Report, Error> {
    for disk in args.hdd_disk.iter().chain(&args.nvme_disk) {
        if !args.disk.contains(disk) {
            args.disk.push(disk.clone());
        }
    }
    let folder = std::path::absolute(&args.data).unwrap_or_else(|_| args.data.clone());
    if files::list(&folder).is_ok_and(|entries| !entries.is_empty()) {
        return Err(Error::new(ErrorCode::Occupied, format!("{} is not empty", folder.display())));
    }
    options::check_args(&args)?;
    let given = args.s3_certificate.as_deref().zip(args.s3_private_key.as_deref());
    let for_health = args.health_certificate.as_deref().zip(args.health_private_key.as_deref());
    let read = |files: Option<(&Path, &Path)>| files.map_or(Ok(Https::Off), |(chain, key)| https::given(chain, key));
    let https = [read(given)?, read(for_health)?];
    let token = read_token(&args.token_file)?;
    let failed = |error: plinth_transport::TransportError| Error::new(ErrorCode::NotLaidOut, error.to_string());
    let key = NodeKey::generate().map_err(failed)?;
    let request = JoinRequest {
        token: token.text().into(),
        csr: key.request_pem().map_err(failed)?,
        name: args.name.clone(),
        roles: args.roles.iter().map(|&role| role.into()).collect(),
        address: args.listen.to_string(),
        domain: args.domain.clone(),
        level: Some(plinth_protocol::cluster::map::FEATURE_LEVEL),
        breaches: settings::breaches(&args, &folder),
    };
    let reply = ask(&args.meta, Fingerprint(token.ca_fingerprint), request.to_bytes())
        .await
        .map_err(|failure| Error::from(unanswered(&args.meta, failure)))?;
    let admitted =
        JoinReply::decode(&reply.header).map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, error.to_string()))?;
    check_reply(&token, &key, &admitted).map_err(|text| Error::new(ErrorCode::Untrusted, text))?;
    let mut inherited = Inheritance::unpack(admitted.settings.as_deref().unwrap_or(""), &admitted.key_files, &folder)?;
    let file = settings::write_node(&args, &folder, (&key, &https), &admitted, &inherited)?;
    let lacking: Vec<_> =
        inherited.kms.paths().map(|path| folder.join(path)).filter(|path| !files::exists(path)).collect();
    let notes: String = lacking.iter().map(|path| format!("Its KMS needs {} first\n", path.display())).collect();
    let (scheme, hint) = if given.is_some() { ("https", "") } else { ("http", "   (for HTTPS: plinth cert s3)") };
    let endpoint = args.s3.map(|address| format!("{scheme}://{address}"));
    let s3 = endpoint.as_ref().map(|url| format!("S3 endpoint  {url}{hint}\n")).unwrap_or_default();
    let warning = rack_warning(&admitted);
    let warning_line = warning.as_ref().map(|warning| format!("WARNING: {warning}\n")).unwrap_or_default();
    let text = format!(
        "Joined {} as {} ({}). Start it:\n  {}\n{s3}{notes}{warning_line}",
        admitted.map.name,
        admitted.node.name,
        admitted.node.node,
        start_command(&file)
    );
    let answer = answers::Joined {
        cluster: admitted.map.name.clone(),
        node: admitted.node.name.clone(),
        id: admitted.node.node.0,
        config: file,
        lacking,
        domain: admitted.node.domain.clone(),
        warning,
        s3: endpoint,
    };
    Ok(Report::of(answer, text))
}

/// Returns the command that starts a new node: the package's unit, if the node's folder is where that looks for it.
fn start_command(config: &Path) -> String {
    let folder = config.parent().filter(|folder| folder.parent() == Some(Path::new(PACKAGE_FOLDER)));
    match folder.and_then(Path::file_name) {
        Some(name) => format!("systemctl enable --now plinth@{}", name.display()),
        None => format!("plinth server --config {}", config.display()),
    }
}

/// Returns a warning if other machines share racks, and the new node's machine has none.
fn rack_warning(admitted: &JoinReply) -> Option<String> {
    let machine = racks::machine_of(&admitted.map, admitted.node.node);
    let node = racks::unnamed(&admitted.map).into_iter().find(|node| machine.contains(node))?;
    Some(format!(
        "{} has no named rack, although other machines share racks. It counts as a failure domain of its own, so the loss \
         of its real rack can lose data. Before the next layout plan, name the rack on an operator's machine: plinth {}",
        node.name,
        racks::naming_command(node)
    ))
}

/// Says whom the request did not reach, and what is wrong in words where that is known: a port of another kind and a
/// token of another cluster are what is mistaken most.
fn unanswered(meta: &str, failure: Failure) -> Failure {
    let text = &failure.text;
    let cause = failure.cause();
    let hint = if cause == Some(FailureCause::UnknownAuthority) {
        "it is a node of another cluster than the one that made the token"
    } else if cause == Some(FailureCause::NotTls) {
        "it is no socket between nodes: name the transport.listen of a metadata node, not its S3 or observability socket"
    } else if cause == Some(FailureCause::CalleeLacksRole) {
        "it is a node of the cluster, but no metadata node"
    } else if failure.kind == FailureKind::Unavailable {
        "is a metadata node's process running there, and does a firewall let this machine through?"
    } else {
        // It answered.
        return failure;
    };
    Failure { text: format!("{meta} does not admit this node: {hint} ({text})"), ..failure }
}

/// Asks for admission; again where the cluster is busy or the answer was lost: the token answers the same key again.
async fn ask(meta: &str, authority: Fingerprint, header: Bytes) -> Result<plinth_transport::Reply, Failure> {
    let end = Instant::now() + ADMISSION_TIME_MAX;
    loop {
        let deadline = end.saturating_duration_since(Instant::now());
        let call = Call { method: Method::Join, header: header.clone(), payload: Vec::new(), deadline };
        match call_joining(meta, authority, None, call).await {
            Err(failure)
                if matches!(failure.kind, FailureKind::Busy | FailureKind::Unknown)
                    && Instant::now() + ASK_AGAIN_AFTER < end =>
            {
                tokio::time::sleep(ASK_AGAIN_AFTER).await;
            }
            answered => return answered,
        }
    }
}

/// Checks that what came is this cluster's: the CA is the one that the token names, it has signed the certificate, and
/// the certificate is for this node and its key.
fn check_reply(token: &JoinToken, key: &NodeKey, admitted: &JoinReply) -> Result<(), String> {
    let text = |error: &dyn std::fmt::Display| format!("the cluster's answer is not to be trusted: {error}");
    if identity::fingerprint(&admitted.ca).map_err(|error| text(&error))? != token.ca_fingerprint {
        return Err(text(&"its CA is not the one that the token names"));
    }
    let certificate = NodeCertificate::load(&admitted.certificate, &key.key_pem()).map_err(|error| text(&error))?;
    certificate.check_chain(Fingerprint(token.ca_fingerprint)).map_err(|error| text(&error))?;
    identity::check_validity(&certificate, plinth_node::clock::wall_clock()).map_err(|error| text(&error))?;
    let node = &admitted.node;
    let mut roles = node.roles.clone();
    roles.sort();
    if (certificate.node(), certificate.cluster(), certificate.roles())
        != (node.node, admitted.map.cluster, roles.as_slice())
    {
        return Err(text(&"its certificate is for another node"));
    }
    if let Some(ca_private_key) = &admitted.ca_private_key {
        let pem = std::str::from_utf8(ca_private_key).map_err(|error| text(&error))?;
        Authority::load(&admitted.ca, pem).map_err(|error| text(&error))?;
    }
    Ok(())
}
