//! `plinth join`: adds the machine on which it runs to a running cluster, as a new node.
//!
//! The join token identifies the cluster's CA. The new node trusts only metadata nodes under that CA, generates its own
//! key, and sends only a certificate request. The reply is checked against the token before anything is written.

use crate::answers;
use crate::init::require_disks;
use bytes::Bytes;
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::secret::JoinToken;
use plinth_local::files;
use plinth_local::quantities::Unit;
use plinth_node::certificates::identity;
use plinth_node::config::inheritance::Inheritance;
use plinth_node::config::*;
use plinth_protocol::meta::*;
use plinth_protocol::wire::Wire;
use plinth_protocol::*;
use plinth_state::cluster::racks;
use plinth_transport::authority::{Authority, NodeCertificate, NodeKey};
use plinth_transport::certificate::Fingerprint;
use plinth_transport::{Call, call_joining};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long a node waits for its admission.
const ADMISSION_TIME_MAX: Duration = Duration::from_secs(30);

/// Pause before the question is asked again where the cluster was busy or the answer was lost.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Options of `plinth join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// File that holds the token of `plinth cluster token create`.
    #[arg(long)]
    token_file: PathBuf,
    /// A metadata node of the cluster, by its node-to-node socket (`transport.listen`): HOST:PORT.
    #[arg(long, value_parser = parse_address)]
    meta: String,
    /// Roles that this node takes.
    #[arg(long, value_enum, required = true, value_delimiter = ',')]
    roles: Vec<RoleName>,
    /// This node's name.
    #[arg(long)]
    name: String,
    /// Folder for everything; must be empty or absent.
    #[arg(long)]
    data: PathBuf,
    /// Node-to-node socket of this node: ADDRESS:PORT.
    #[arg(long)]
    listen: SocketAddr,
    /// Disk folders of a storage node, where the disks are mounted; without any, one below the data folder.
    #[arg(long)]
    disk: Vec<PathBuf>,
    /// A disk folder that counts as rotating, whatever Linux says of its drive.
    #[arg(long, value_name = "DISK")]
    hdd_disk: Vec<PathBuf>,
    /// A disk folder that counts as flash.
    #[arg(long, value_name = "DISK")]
    nvme_disk: Vec<PathBuf>,
    /// Creates the disk folders that do not exist, on whatever file system is at those paths.
    #[arg(long)]
    create: bool,
    /// S3 socket of a gateway: ADDRESS:PORT; a gateway must have one.
    #[arg(long)]
    s3: Option<SocketAddr>,
    /// Observability socket, which asks nobody for credentials: ADDRESS:PORT.
    #[arg(long)]
    health: SocketAddr,
    /// Failure domain: the rack that the machine stands in. Without it, the node counts as a rack of its own.
    #[arg(long)]
    domain: Option<String>,
    /// Segment size of new disks in MiB.
    #[arg(long, default_value_t = 256, value_parser = Unit::Mib.within::<u64>(16..=256))]
    segment_mib: u64,
}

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
    check_args(&args)?;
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
    };
    let reply = ask(&args.meta, Fingerprint(token.ca_fingerprint), request.to_bytes())
        .await
        .map_err(|failure| Error::from(unanswered(&args.meta, failure)))?;
    let admitted =
        JoinReply::decode(&reply.header).map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, error.to_string()))?;
    check_reply(&token, &key, &admitted).map_err(|text| Error::new(ErrorCode::Untrusted, text))?;
    let mut inherited = Inheritance::unpack(admitted.settings.as_deref().unwrap_or(""), &admitted.key_files, &folder)?;
    let file = write_node(&args, &folder, &key, &admitted, &inherited)?;
    let lacking: Vec<_> =
        inherited.kms.paths().map(|path| folder.join(path)).filter(|path| !files::exists(path)).collect();
    let notes: String = lacking.iter().map(|path| format!("Its KMS needs {} first\n", path.display())).collect();
    let s3 = args
        .s3
        .map(|address| format!("S3 endpoint  http://{address}   (for HTTPS: plinth cert s3)\n"))
        .unwrap_or_default();
    let warning = rack_warning(&admitted);
    let warning_line = warning.as_ref().map(|warning| format!("WARNING: {warning}\n")).unwrap_or_default();
    let text = format!(
        "Joined {} as {} ({}). Start it:\n  plinth server --config {}\n{s3}{notes}{warning_line}",
        admitted.map.name,
        admitted.node.name,
        admitted.node.node,
        file.display()
    );
    let answer = answers::Joined {
        cluster: admitted.map.name.clone(),
        node: admitted.node.name.clone(),
        id: admitted.node.node.0,
        config: file,
        lacking,
        domain: admitted.node.domain.clone(),
        warning,
        s3: args.s3.map(|address| format!("http://{address}")),
    };
    Ok(Report::of(answer, text))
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

/// Takes an address to connect to: a host by name or number, and a port.
fn parse_address(text: &str) -> Result<String, String> {
    match is_address(text) {
        true => Ok(text.to_owned()),
        false => Err("expected HOST:PORT".to_owned()),
    }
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

/// Checks what the command line says before a token is used up for it.
fn check_args(args: &JoinArgs) -> Result<(), Error> {
    let usage = |text: &str| Err(Error::new(ErrorCode::JoinArguments, text));
    if args.roles.contains(&RoleName::Gateway) != args.s3.is_some() {
        return usage("--s3 HOST:PORT goes with the role gateway, which needs it");
    }
    let sockets: Vec<SocketAddr> = [Some(args.listen), Some(args.health), args.s3].into_iter().flatten().collect();
    if sockets.iter().enumerate().any(|(at, socket)| socket.port() != 0 && sockets[..at].contains(socket)) {
        return usage("--listen, --health and --s3 are sockets of their own: give each another port");
    }
    if !args.disk.is_empty() && !args.roles.contains(&RoleName::Storage) {
        return usage("--disk goes with the role storage");
    }
    if !args.create {
        require_disks(&args.disk)?;
    }
    for disk in &args.disk {
        if files::list(disk).is_ok_and(|entries| !files::is_blank(&entries)) {
            let text = format!("{} is not empty: name an empty folder. Nothing was changed", disk.display());
            return Err(Error::new(ErrorCode::Occupied, text));
        }
    }
    Ok(())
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

/// Returns folders as the node must name them: it would look for a relative path below its own folder.
fn absolute(folders: &[PathBuf]) -> Vec<PathBuf> {
    folders.iter().map(|folder| std::path::absolute(folder).unwrap_or_else(|_| folder.clone())).collect()
}

/// Makes the disk folders of a storage node, and returns its settings.
fn make_disks(args: &JoinArgs, folder: &Path) -> Result<StorageSection, Error> {
    let storage = args.roles.contains(&RoleName::Storage);
    let disks = if storage && args.disk.is_empty() { vec![folder.join("d0")] } else { absolute(&args.disk) };
    for disk in &disks {
        files::make_folder(disk).map_err(|error| file_error(disk, error))?;
    }
    let (hdd_disks, nvme_disks) = (absolute(&args.hdd_disk), absolute(&args.nvme_disk));
    Ok(StorageSection {
        disks,
        hdd_disks,
        nvme_disks,
        segment_bytes: args.segment_mib << 20,
        ..StorageSection::default()
    })
}

fn write_node(
    args: &JoinArgs,
    folder: &Path,
    key: &NodeKey,
    admitted: &JoinReply,
    inherited: &Inheritance,
) -> Result<PathBuf, Error> {
    files::make_folder(folder).map_err(|error| file_error(folder, error))?;
    let secret = |name: &str, content: &[u8]| {
        let file = folder.join(name);
        files::write_secret(&file, content).map_err(|error| file_error(&file, error))
    };
    secret("node.key", key.key_pem().as_bytes())?;
    admitted.wrapping_key.iter().try_for_each(|key| secret("wrapping.key", key))?;
    admitted.ca_private_key.iter().try_for_each(|key| secret("ca.key", key))?;
    let public = |name: &str, content: &[u8]| {
        let file = folder.join(name);
        files::write_public(&file, content).map_err(|error| file_error(&file, error)).map(|()| file)
    };
    public("node.crt", admitted.certificate.as_bytes())?;
    let meta = admitted.map.nodes.iter().filter(|node| admitted.map.voters.contains(&node.node));
    let (sealed_once, lockout_seconds) = (inherited.sealed_once, inherited.lockout_seconds());
    let config = Config {
        node: NodeSection {
            name: admitted.node.name.clone(),
            roles: args.roles.clone(),
            data: "data".into(),
            incarnation: admitted.node.incarnation.0,
        },
        transport: TransportSection { listen: args.listen.to_string(), advertise: None, sealed_once },
        security: SecuritySection {
            ca_private_key: admitted.ca_private_key.as_ref().map(|_| "ca.key".into()),
            wrapping_key: admitted.wrapping_key.as_ref().map(|_| "wrapping.key".into()),
            certificate_lifetime_seconds: admitted
                .certificate_lifetime_s
                .unwrap_or(SecuritySection::CERTIFICATE_LIFETIME_SECONDS),
            profile: inherited.profile,
            ..SecuritySection::of_new_node()
        },
        cluster: ClusterSection {
            meta: meta.map(|node| format!("{}@{}", node.node.0, node.address)).collect(),
            founding: None,
        },
        location: Default::default(),
        meta: MetaSection::default(),
        kms: inherited.kms.clone(),
        storage: make_disks(args, folder)?,
        gateway: GatewaySection {
            listen: args.s3.map_or_else(|| GatewaySection::default().listen, |address| address.to_string()),
            signature_v2: inherited.signature_v2,
            lockout_seconds,
            ..GatewaySection::of_new_node(args.roles.contains(&RoleName::Gateway))
        },
        observability: ObservabilitySection { listen: args.health.to_string() },
        log: LogSection::default(),
        audit: Default::default(),
        tracing: Default::default(),
        s3: Default::default(),
        scrub: Default::default(),
        test: TestSection::default(),
    };
    let text = toml::to_string_pretty(&config).map_err(|error| Error::new(ErrorCode::NotLaidOut, error.to_string()))?;
    public("plinth.toml", text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, NodeRecord, State};
    use plinth_protocol::stripe::Code;
    use plinth_transport::Identity;

    fn reply(authority: &Authority, key: &NodeKey, roles: &[Role]) -> JoinReply {
        let node = NodeRecord {
            node: NodeId(5),
            name: "x5".into(),
            roles: roles.to_vec(),
            address: "127.0.0.1:1".into(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: "x5".into(),
            version: None,
            public_key: None,
        };
        let identity =
            Identity { cluster: ClusterId(7), node: NodeId(5), roles: roles.to_vec(), incarnation: Incarnation(1) };
        let life = Duration::from_secs(3600);
        let now = plinth_node::clock::wall_clock();
        let certificate = authority.issue_for_request(&identity, &key.request_pem().unwrap(), life, now).unwrap();
        let map = ClusterMap {
            cluster: ClusterId(7),
            epoch: Epoch(1),
            nodes: vec![node.clone()],
            disks: vec![],
            pgs: vec![],
            shards: vec![],
            code: Code::new(1, 0),
            fragment_bytes_max: 1 << 20,
            name: "joined".into(),
            voters: vec![],
            feature_level: FEATURE_LEVEL,
            denied_nodes: vec![],
            revoked_certificates: vec![],
            next_pg: None,
            guards_replicas: false,
            security: None,
            pools: None,
            sets: Vec::new(),
            removed_moves: None,
            calendar: Default::default(),
        };
        JoinReply {
            node,
            certificate,
            ca: authority.certificate_pem().to_string(),
            map,
            wrapping_key: None,
            ca_private_key: Some(Bytes::copy_from_slice(authority.key_pem().as_bytes()).into()),
            certificate_lifetime_s: None,
            settings: None,
            key_files: Vec::new(),
        }
    }

    #[test]
    fn who_reaches_no_metadata_node_is_told_the_address_and_the_mistake() {
        let told = |kind, cause, text: &str| unanswered("m1:7000", Failure::new(kind, text).with_cause(cause)).text;
        let text = "any words";
        for (cause, expected) in [
            (Some(FailureCause::UnknownAuthority), "another cluster"),
            (Some(FailureCause::NotTls), "transport.listen"),
            (Some(FailureCause::CalleeLacksRole), "no metadata node"),
            (None, "process running"),
        ] {
            let told = told(FailureKind::Unavailable, cause, text);
            assert!(
                told.starts_with("m1:7000 does not admit") && told.contains(expected) && told.contains(text),
                "{told}"
            );
        }
        let refusal = "the token is unknown, withdrawn or expired";
        assert_eq!(told(FailureKind::Denied, None, refusal), refusal, "it answered");
        for good in ["m1.example:7000", "10.0.0.1:7000", "[::1]:7000"] {
            assert_eq!(parse_address(good).as_deref(), Ok(good));
        }
        parse_address("m1.example").unwrap_err();
    }

    #[test]
    fn an_answer_that_the_token_does_not_vouch_for_is_refused() {
        let make = || Authority::create(ClusterId(7), plinth_node::clock::wall_clock()).unwrap();
        let (own, other) = (make(), make());
        let token = JoinToken::new(own.fingerprint().0);
        let key = NodeKey::generate().unwrap();
        let good = || reply(&own, &key, &[Role::Storage, Role::Meta]);
        assert_eq!(check_reply(&token, &key, &good()), Ok(()));
        let foreign = reply(&other, &key, &[Role::Meta]);
        let own_ca = || own.certificate_pem().to_string();
        let leaf = foreign.certificate.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap().to_string();
        for (why, bad) in [
            ("another CA", foreign.clone()),
            ("another CA, named like the token's", JoinReply { ca: own_ca(), ..foreign.clone() }),
            (
                "a certificate that the CA did not sign",
                JoinReply { certificate: leaf + &own_ca(), ca: own_ca(), ..foreign },
            ),
            (
                "a CA key of another CA",
                JoinReply { ca_private_key: Some(Bytes::copy_from_slice(other.key_pem().as_bytes()).into()), ..good() },
            ),
            ("another node", JoinReply { node: NodeRecord { node: NodeId(6), ..good().node }, ..good() }),
            ("other roles", JoinReply { node: NodeRecord { roles: vec![Role::Meta], ..good().node }, ..good() }),
            ("another cluster", JoinReply { map: ClusterMap { cluster: ClusterId(8), ..good().map }, ..good() }),
        ] {
            check_reply(&token, &key, &bad).expect_err(why);
        }
        check_reply(&token, &NodeKey::generate().unwrap(), &good()).expect_err("another key");
    }
}
