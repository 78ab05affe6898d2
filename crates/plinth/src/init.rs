//! `plinth init`: creates the files of a new cluster: certificates, configuration, the founding record and the first
//! access key.

pub mod codes;
pub mod https;
mod keys;
mod machines;
pub mod nvme;
mod operators;
mod plan;
mod profile_needs;
mod racks;
pub mod shards;
pub mod spread;
mod summary;

pub use plan::{Laid, Plan, PlannedNode};

use crate::profile::{PROFILE_FILE, Profile};
use clap::{Args, Subcommand};
use https::Https;
use plan::{Racks, Safeguards};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::kms::SecretKey;
use plinth_iam::secret::{self, draw};
use plinth_journal::Host;
use plinth_local::files;
use plinth_local::quantities::{Unit, duration};
use plinth_node::cluster::founding;
use plinth_node::config::*;
use plinth_protocol::cluster::map::*;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::{AccessKeyRow, CertificateRow, Founding};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::Code;
use plinth_protocol::*;
use plinth_state::cluster::placement;
use plinth_storage::FormatConfig;
use plinth_transport::Identity;
use plinth_transport::authority::Authority;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the first operator's certificate is valid.
const OPERATOR_CERTIFICATE_LIFE: Duration = Duration::from_secs(365 * 24 * 3600);
/// Most nodes of each role that `init cluster` lays out on one machine.
const NODES_MAX: u64 = 32;
/// Fragment size of embedded clusters in bytes.
const FRAGMENT_BYTES_EMBEDDED: u32 = 1 << 20;
/// Fragment size of other clusters in bytes.
pub const FRAGMENT_BYTES_CLUSTER: u32 = 4 << 20;
/// Segment size of embedded clusters in bytes.
pub const SEGMENT_BYTES_EMBEDDED: u64 = 64 << 20;

/// Options of `plinth init`. Without any it asks.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct InitArgs {
    /// A TOML file that describes the machines, such as the cluster.toml that an interactive `plinth init` has written.
    #[arg(long)]
    file: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<InitCommand>,
}

/// What `plinth init` can lay out.
#[derive(Debug, Subcommand)]
pub enum InitCommand {
    /// One node with all roles: for a laptop or a trial. Grows into a cluster by `plinth join`.
    ///
    /// Example: plinth init single --data /srv/plinth && plinth server --config /srv/plinth/plinth.toml
    Single(SingleArgs),
    /// Many nodes below one folder, each with its own configuration: on this machine, or to be copied to theirs.
    ///
    /// Example: plinth init cluster --out cluster --meta 3 --storage 6 --gateway 1
    Cluster(ClusterArgs),
}

/// Options of `init single`.
#[derive(Debug, Args)]
pub struct SingleArgs {
    /// Folder for everything; must be empty or absent.
    #[arg(long)]
    data: PathBuf,
    /// Disk folders, one for each disk, where the disks are mounted; without any, one below the data folder.
    #[arg(long)]
    disk: Vec<PathBuf>,
    /// Creates the disk folders that do not exist, on whatever file system is at those paths.
    #[arg(long)]
    create: bool,
    /// Address that the sockets for S3 and between nodes listen on; a host name stands for the first of its addresses, IPv4 before IPv6.
    #[arg(long, default_value = "127.0.0.1", value_parser = parse_host)]
    host: IpAddr,
    /// Address of the observability socket, which asks nobody for credentials.
    #[arg(long, default_value = "127.0.0.1", value_parser = parse_host)]
    observability_host: IpAddr,
    /// Port of S3; node-to-node and observability take the next two.
    #[arg(long, default_value_t = 9000)]
    port: u16,
    /// Object shards, 1 to 16: each serves an equal part of the buckets and costs memory and processor time on every
    /// metadata node. Shards split automatically as they grow, and never merge.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=shards::SHARDS_MAX))]
    shards: u64,
    /// The cluster's name for people.
    #[arg(long, default_value = "plinth")]
    name: String,
    /// How long nodes' certificates are valid, such as 90d, 24h, 5m: nodes renew them at two thirds of it.
    #[arg(long, default_value = "90d", value_parser = parse_lifetime)]
    certificate_lifetime: Duration,
    #[command(flatten)]
    keys: keys::KeyArgs,
}

/// Options of `init cluster`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Folder that gets a subfolder for each node; must be empty or absent.
    #[arg(long)]
    dir: PathBuf,
    /// Metadata nodes: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    meta: u64,
    /// Storage nodes.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    storage: u64,
    /// Gateways.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    gateway: u64,
    /// Disks of each storage node.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=64))]
    disks: u64,
    /// NVMe disks of each beside those, as a pool for small objects. The others count as rotating then.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=64))]
    nvme_disks: u64,
    /// Address that the sockets for S3 and between nodes listen on; a host name stands for the first of its addresses, IPv4 before IPv6.
    #[arg(long, default_value = "127.0.0.1", value_parser = parse_host)]
    host: IpAddr,
    /// Address of the observability sockets, which ask nobody for credentials.
    #[arg(long, default_value = "127.0.0.1", value_parser = parse_host)]
    observability_host: IpAddr,
    /// First port; each node takes one or two. Gateways' S3 ports come first.
    #[arg(long, default_value_t = 9100)]
    base_port: u16,
    /// Racks to try: the nodes of each role are dealt in turn to rack1, rack2 and so on. Without it, each node is a failure domain.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    domains: Option<u64>,
    /// Code of new stripes as K+M; without it, by the number of storage nodes, or of racks.
    #[arg(long)]
    code: Option<Code>,
    /// Segment size of the disks in MiB.
    #[arg(long, default_value_t = 256, value_parser = Unit::Mib.within::<u64>(16..=256))]
    segment_mib: u64,
    /// The space that each disk may use, in MiB; 0 means its whole file system.
    #[arg(long, default_value_t = 0, value_parser = Unit::Mib.within::<u64>(0..=u64::MAX >> 20))]
    capacity_mib: u64,
    /// Object shards, 1 to 16: each serves an equal part of the buckets and costs memory and processor time on every
    /// metadata node. Shards split automatically as they grow, and never merge.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=shards::SHARDS_MAX))]
    shards: u64,
    /// The cluster's name for people.
    #[arg(long, default_value = "plinth")]
    name: String,
    /// How long nodes' certificates are valid, such as 90d, 24h, 5m: nodes renew them at two thirds of it.
    #[arg(long, default_value = "90d", value_parser = parse_lifetime)]
    certificate_lifetime: Duration,
    #[command(flatten)]
    keys: keys::KeyArgs,
    #[command(flatten)]
    https: https::HttpsArgs,
}

/// Reads a certificate's lifetime.
pub fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = Some(duration(text)?).filter(|lifetime| CERTIFICATE_LIFETIMES.contains(&lifetime.as_secs()));
    lifetime.ok_or_else(|| "expected a time from 10s to 400d".into())
}

/// Reads an address, or asks the system for those of a host name.
fn parse_host(text: &str) -> Result<IpAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let found = std::net::ToSocketAddrs::to_socket_addrs(&(text, 0)).map_err(|error| error.to_string())?;
    let addresses: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    let first = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    first.copied().ok_or_else(|| "the host has no address".to_string())
}

/// Refuses disk folders that do not exist: made in the place of a mount, they would lie on the root disk.
pub fn require_disks(disks: &[PathBuf]) -> Result<(), Error> {
    match disks.iter().find(|disk| !files::exists(disk)) {
        None => Ok(()),
        Some(disk) => {
            let text = format!(
                "{} does not exist: mount the disk there, or add --create to make the folder on the file system that \
                 is there now. Nothing was changed",
                disk.display()
            );
            Err(Error::new(ErrorCode::NoFolder, text))
        }
    }
}

/// Lays out what the options or the answers ask for.
pub fn run(args: InitArgs) -> Result<Report, Error> {
    match args {
        InitArgs { command: Some(InitCommand::Single(args)), .. } => found(plan_single(args)?),
        InitArgs { command: Some(InitCommand::Cluster(args)), .. } => found(plan_cluster(args)?),
        InitArgs { file: Some(file), .. } => {
            let description = read_strictly(&file).map_err(crate::settings::unusable)?;
            found(plan_machines(&description, file.parent().unwrap_or(Path::new("")))?)
        }
        InitArgs { .. } => {
            let description = machines::ask(&mut std::io::stdin().lock(), &mut std::io::stderr())?;
            let mut report = found(plan_machines(&description, Path::new(""))?)?;
            let file = absolute(&description.dir).join("admin/cluster.toml");
            // The secret key must be shown, whatever becomes of this file.
            if toml::to_string(&description).is_ok_and(|text| files::write_public(&file, text.as_bytes()).is_ok()) {
                report.text += &format!("Your answers are in {}, for plinth init --file\n", file.display());
            }
            Ok(report)
        }
    }
}

fn found(plan: Plan) -> Result<Report, Error> {
    let is_new = !plan.folder.exists();
    let laid = lay(&plan).inspect_err(|_| {
        // What was half made would be in the way of the next try; a folder that was there already stays.
        if is_new {
            let _ = files::remove_tree(&plan.folder);
        }
    })?;
    Ok(summary::report(&plan, &laid))
}

fn plan_single(args: SingleArgs) -> Result<Plan, Error> {
    let data = absolute(&args.data);
    if !args.create {
        require_disks(&args.disk)?;
    }
    let disks = if args.disk.is_empty() {
        vec![data.join("d0")]
    } else {
        args.disk.iter().map(|disk| absolute(disk)).collect()
    };
    let port = |host: IpAddr, offset: u16| SocketAddr::new(host, args.port.saturating_add(offset));
    let node = PlannedNode {
        name: "n1".into(),
        roles: vec![RoleName::Meta, RoleName::Storage, RoleName::Gateway],
        listen: port(args.host, 1),
        s3: Some(port(args.host, 0)),
        health: port(args.observability_host, 2),
        disks,
        nvme_disks: 0,
    };
    Ok(Plan {
        name: args.name,
        folder: data,
        code: Code::for_domains(node.disks.len()),
        nodes: vec![node],
        shards: args.shards,
        fragment_bytes_max: FRAGMENT_BYTES_EMBEDDED,
        cache_bytes: MetaSection::CACHE_BYTES_EMBEDDED,
        segment_bytes: SEGMENT_BYTES_EMBEDDED,
        capacity_bytes: 0,
        deferred_delete_seconds: GatewaySection::default().deferred_delete_seconds,
        certificate_life: args.certificate_lifetime,
        keys: args.keys.settings()?,
        https: Https::Off,
        domains: Racks::default(),
        safeguards: Safeguards::default(),
    })
}

fn plan_machines(description: &machines::Description, base: &Path) -> Result<Plan, Error> {
    let (code, (https, keys)) = (description.check()?, description.options(base));
    let mut nodes = Vec::new();
    let mut domains = Racks { unnamed: description.unnamed(), are_elsewhere: true, ..Racks::default() };
    for (role, letter, offset) in [(RoleName::Gateway, 'g', 1), (RoleName::Meta, 'm', 11), (RoleName::Storage, 's', 21)]
    {
        for (index, machine) in description.machine.iter().enumerate().filter(|(_, it)| it.roles.contains(&role)) {
            let socket = |host, offset| SocketAddr::new(host, description.port.unwrap_or(9000) + offset);
            let name = format!("{letter}{}", index + 1);
            domains.of_node.insert(name.clone(), description.domain(index));
            nodes.push(PlannedNode {
                name,
                roles: vec![role],
                listen: socket(machine.address, offset),
                s3: (role == RoleName::Gateway).then(|| socket(machine.address, 0)),
                health: socket(machine.observability(), offset + 1),
                disks: if role == RoleName::Storage { machine.all_disks() } else { Vec::new() },
                nvme_disks: if role == RoleName::Storage { machine.nvme_disks.len() } else { 0 },
            });
        }
    }
    Ok(Plan {
        name: description.name.clone(),
        folder: absolute(&base.join(&description.dir)),
        nodes,
        shards: description.shards.unwrap_or(1),
        code,
        fragment_bytes_max: FRAGMENT_BYTES_CLUSTER,
        cache_bytes: MetaSection::default().cache_bytes,
        segment_bytes: StorageSection::default().segment_bytes,
        capacity_bytes: 0,
        deferred_delete_seconds: GatewaySection::default().deferred_delete_seconds,
        certificate_life: Duration::from_secs(SecuritySection::CERTIFICATE_LIFETIME_SECONDS),
        keys: description.shared(keys.settings()?, base)?,
        https: https.settings()?,
        domains,
        safeguards: Safeguards {
            has_health_tls: description.observability_tls.unwrap_or(false),
            has_attested_drives: description.self_encrypting_drives.unwrap_or(false),
            operators: operators::read(&description.operator, base)?,
        },
    })
}

fn plan_cluster(args: ClusterArgs) -> Result<Plan, Error> {
    if ![1, 3, 5].contains(&args.meta) {
        return Err(usage("--meta is 1, 3 or 5: an even number of voters tolerates no more losses"));
    }
    if args.domains.is_some_and(|domains| domains > args.storage) {
        return Err(usage("--domains is at most --storage: each rack needs a storage node"));
    }
    let domain_count = args.domains.filter(|domains| *domains > 1).unwrap_or(args.storage);
    let code = args.code.unwrap_or(Code::for_domains(domain_count as usize));
    let mut ports = args.base_port..=u16::MAX;
    let mut next = |host: IpAddr| {
        ports.next().map(|port| SocketAddr::new(host, port)).ok_or(usage("--base-port leaves too few ports"))
    };
    let folder = absolute(&args.dir);
    let mut nodes = Vec::new();
    for (count, role, letter) in [
        (args.gateway, RoleName::Gateway, 'g'),
        (args.meta, RoleName::Meta, 'm'),
        (args.storage, RoleName::Storage, 's'),
    ] {
        for number in 1..=count {
            let name = format!("{letter}{number}");
            let s3 = if role == RoleName::Gateway { Some(next(args.host)?) } else { None };
            let own = folder.join(&name);
            let disks = if role == RoleName::Storage {
                (0..args.disks + args.nvme_disks).map(|disk| own.join(format!("d{disk}"))).collect()
            } else {
                vec![]
            };
            nodes.push(PlannedNode {
                name,
                roles: vec![role],
                listen: next(args.host)?,
                s3,
                health: next(args.observability_host)?,
                nvme_disks: disks.len().saturating_sub(args.disks as usize),
                disks,
            });
        }
    }
    Ok(Plan {
        name: args.name,
        folder,
        domains: args.domains.map(|count| Racks::dealt(&nodes, count)).unwrap_or_default(),
        nodes,
        shards: args.shards,
        code,
        fragment_bytes_max: FRAGMENT_BYTES_CLUSTER,
        cache_bytes: MetaSection::default().cache_bytes,
        segment_bytes: args.segment_mib << 20,
        capacity_bytes: args.capacity_mib << 20,
        deferred_delete_seconds: GatewaySection::default().deferred_delete_seconds,
        certificate_life: args.certificate_lifetime,
        keys: args.keys.settings()?,
        https: args.https.settings()?,
        safeguards: Safeguards::default(),
    })
}

/// Lays out a cluster: writes every node's folder, the operator's profile, and formats the disks.
pub fn lay(plan: &Plan) -> Result<Laid, Error> {
    if plan.name.trim().is_empty() {
        return Err(Error::new(ErrorCode::Plan, "the cluster's name is empty"));
    }
    refuse_occupied(plan)?;
    let cluster = ClusterId(u128::from_le_bytes(draw()));
    let mut disks = draw_disks(plan);
    // What cannot be planned is refused before anything is written.
    found_map(plan, cluster, disks.clone())?;
    files::make_folder(&plan.folder).map_err(|error| file_error(&plan.folder, error))?;
    let now = plinth_node::clock::wall_clock();
    format_disks(plan, cluster, &mut disks)?;
    let map = found_map(plan, cluster, disks)?;
    let authority = Authority::create(cluster, now).map_err(failed)?;
    let wrapping_key: [u8; secret::WRAPPING_KEY_BYTES] = draw();
    let fresh = secret::draw_access_key();
    let key = AccessKeyRow {
        id: fresh.id.clone(),
        wrapped_secret: secret::wrap(&wrapping_key, &fresh.secret).map_err(failed)?.into(),
        account: "root".into(),
        created: HybridTime::from_millis(plinth_node::clock::wall_clock_ms()),
        description: Some(plinth_protocol::iam::FIRST_KEY_DESCRIPTION.into()),
    };
    if matches!(plan.https, Https::Own(_)) {
        https::create_authority(&plan.operators_folder(), &format!("{} {}", https::AUTHORITY_NAME, plan.name))?;
    }
    let certificates = write_operators(plan, &authority)?;
    let founding = Founding { map, keys: vec![key], keys_end_ms: plan.first_key_end_ms(), certificates };
    let (mut nodes, root_key) = (Vec::new(), SecretKey::draw());
    for (index, node) in plan.nodes.iter().enumerate() {
        let id = NodeId(index as u64 + 1);
        let file = write_node(plan, &authority, cluster, id, node, &wrapping_key, &founding)?;
        if let Some(folder) = file.parent().filter(|_| node.roles.contains(&RoleName::Meta)) {
            keys::write(&plan.keys.kms, folder, &root_key)?;
        }
        nodes.push((node.clone(), file));
    }
    let profile = write_profile(plan, &authority, cluster)?;
    Ok(Laid { nodes, profile, access_key: fresh.id, secret_key: fresh.secret.into() })
}

/// Refuses folders that hold anything: nothing is ever overwritten.
fn refuse_occupied(plan: &Plan) -> Result<(), Error> {
    let folders = std::iter::once(&plan.folder).chain(plan.nodes_here().iter().flat_map(|node| &node.disks));
    for folder in folders {
        match files::list(folder) {
            Ok(entries) if files::is_blank(&entries) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Ok(_) => {
                let text = format!("{} is not empty; name an empty or absent folder", folder.display());
                return Err(Error::new(ErrorCode::Occupied, text));
            }
            Err(error) => return Err(file_error(folder, error)),
        }
    }
    Ok(())
}

/// Draws the ids of all disks; nothing is written yet.
fn draw_disks(plan: &Plan) -> Vec<DiskRecord> {
    let mut records = Vec::new();
    for (index, node) in plan.nodes_here().iter().enumerate() {
        for number in 0..node.disks.len() {
            let is_nvme = number + node.nvme_disks >= node.disks.len();
            let class = if is_nvme { DeviceClass::Nvme } else { DeviceClass::Hdd };
            records.push(DiskRecord {
                disk: DiskId(u128::from_le_bytes(draw())),
                node: NodeId(index as u64 + 1),
                incarnation: Incarnation(1),
                state: State::Up,
                name: format!("{}/d{number}", node.name),
                // Known once the folder is there; plans weigh disks against each other only.
                size_bytes: plan.capacity_bytes.max(1),
                used_bytes: None,
                quarantined: None,
                write_stop_bytes: None,
                leaving: false,
                marks: vec![],
                class: (node.nvme_disks > 0).then_some(class),
                pool: if is_nvme { nvme::POOL } else { PoolId::DEFAULT },
            });
        }
    }
    records
}

/// Makes the disks' folders and formats them under their ids.
fn format_disks(plan: &Plan, cluster: ClusterId, records: &mut [DiskRecord]) -> Result<(), Error> {
    let paths = plan.nodes.iter().flat_map(|node| &node.disks);
    for (path, record) in paths.zip(records) {
        files::make_folder(path).map_err(|error| file_error(path, error))?;
        record.size_bytes = match plan.capacity_bytes {
            0 => files::space_bytes(path).map_err(|error| file_error(path, error))?,
            bytes => bytes,
        };
        let format = FormatConfig {
            path: path.clone(),
            cluster,
            disk: record.disk,
            incarnation: record.incarnation,
            segment_bytes: plan.segment_bytes as u32,
            size_bytes: record.size_bytes,
            stamp: u64::from_le_bytes(draw()),
        };
        plinth_storage::format_disk(&Host::system(), &format).map_err(failed)?;
    }
    Ok(())
}

fn found_map(plan: &Plan, cluster: ClusterId, disks: Vec<DiskRecord>) -> Result<ClusterMap, Error> {
    let nodes: Vec<NodeRecord> = plan
        .nodes
        .iter()
        .enumerate()
        .map(|(index, node)| NodeRecord {
            node: NodeId(index as u64 + 1),
            name: node.name.clone(),
            roles: node.roles.iter().map(|&role| role.into()).collect(),
            address: node.listen.to_string(),
            incarnation: Incarnation(1),
            state: State::Up,
            domain: plan.domains.of(node).to_owned(),
            version: Some(env!("CARGO_PKG_VERSION").into()),
            public_key: None,
        })
        .collect();
    let voters: Vec<NodeId> =
        nodes.iter().filter(|node| node.roles.contains(&Role::Meta)).map(|node| node.node).collect();
    let mut map = ClusterMap {
        cluster,
        epoch: Epoch(1),
        nodes,
        disks,
        pgs: Vec::new(),
        shards: shards::split(plan.shards, &voters),
        code: plan.code,
        fragment_bytes_max: plan.fragment_bytes_max,
        name: plan.name.clone(),
        voters,
        feature_level: FEATURE_LEVEL,
        denied_nodes: vec![],
        revoked_certificates: vec![],
        next_pg: None,
        guards_replicas: true,
        security: operators::security(&plan.safeguards.operators),
        pools: None,
        sets: Vec::new(),
        removed_moves: None,
        calendar: Default::default(),
    };
    if plan.nvme_domains() > 0 {
        map.pools = Some(Box::new(nvme::pools(plan.nvme_domains(), map.striping(PoolId::DEFAULT))?));
    }
    for pool in Vec::from_iter(map.pools().ids().filter(|_| !plan.is_for_other_machines())) {
        let planned = placement::plan(&map.of_pool(pool), map.striping(pool).code);
        let groups = planned.map_err(|error| usage(&error.to_string()))?.add;
        map.pgs.extend(groups.into_iter().map(|pg| PlacementGroup { pool, ..pg }));
    }
    Ok(map)
}

#[allow(clippy::too_many_arguments)]
fn write_node(
    plan: &Plan,
    authority: &Authority,
    cluster: ClusterId,
    id: NodeId,
    node: &PlannedNode,
    wrapping_key: &[u8],
    founding: &Founding,
) -> Result<PathBuf, Error> {
    let single = plan.nodes.len() == 1;
    let folder = if single { plan.folder.clone() } else { plan.folder.join(&node.name) };
    files::make_folder(&folder).map_err(|error| file_error(&folder, error))?;
    let roles: Vec<Role> = node.roles.iter().map(|&role| role.into()).collect();
    let identity = Identity { cluster, node: id, roles, incarnation: Incarnation(1) };
    write_certificate(authority, &identity, plan.certificate_life, &folder, "node")?;
    let is_meta = node.roles.contains(&RoleName::Meta);
    if is_meta {
        write_secret(&folder.join("ca.key"), authority.key_pem().as_bytes())?;
        write_secret(&folder.join("founding"), &founding::encode(founding))?;
        write_secret(&folder.join("wrapping.key"), wrapping_key)?;
    }
    plan.keys.write_siem_ca(&folder)?;
    let mut config = node_config(plan, node, &folder, meta_peers(plan));
    let sockets = node.s3.into_iter().chain(plan.safeguards.has_health_tls.then_some(node.health));
    write_https(plan, node.s3.is_some(), sockets.map(|socket| socket.ip()).collect(), &folder)?;
    if node.s3.is_some() && !matches!(plan.https, Https::Off) {
        config.gateway.tls_certificate = Some(https::CERTIFICATE_FILE.into());
        config.gateway.tls_private_key = Some(https::KEY_FILE.into());
    }
    let file = folder.join("plinth.toml");
    let text = toml::to_string_pretty(&config).map_err(failed)?;
    files::write_public(&file, text.as_bytes()).map_err(|error| file_error(&file, error))?;
    Ok(file)
}

/// Writes a node's certificate for HTTPS at these addresses, if it has any. Only a gateway's has the names of S3.
fn write_https(plan: &Plan, is_gateway: bool, addresses: BTreeSet<IpAddr>, folder: &Path) -> Result<(), Error> {
    match &plan.https {
        _ if addresses.is_empty() => Ok(()),
        Https::Off => Ok(()),
        Https::Given(chain, key) => https::write(folder, https::FILES, chain, key),
        Https::Own(names) => {
            let is_local = addresses.iter().any(|address| address.is_loopback() || address.is_unspecified());
            let local = is_local.then(|| "localhost".to_owned());
            let names = names
                .iter()
                .filter(|_| is_gateway)
                .cloned()
                .chain(addresses.iter().map(IpAddr::to_string))
                .chain(local);
            https::issue(&plan.operators_folder(), names.collect(), folder)
        }
    }
}

fn node_config(plan: &Plan, node: &PlannedNode, folder: &Path, meta: Vec<String>) -> Config {
    let is_meta = node.roles.contains(&RoleName::Meta);
    let disks = Vec::from_iter(node.disks.iter().map(|disk| disk.strip_prefix(folder).unwrap_or(disk).to_path_buf()));
    let (main, nvme) = disks.split_at(disks.len() - node.nvme_disks);
    Config {
        node: NodeSection { name: node.name.clone(), roles: node.roles.clone(), data: "data".into(), incarnation: 1 },
        transport: TransportSection {
            listen: node.listen.to_string(),
            advertise: None,
            sealed_once: plan.keys.sealed_once,
        },
        security: SecuritySection {
            ca_private_key: is_meta.then(|| "ca.key".into()),
            wrapping_key: is_meta.then(|| "wrapping.key".into()),
            certificate_lifetime_seconds: plan.certificate_life.as_secs(),
            profile: plan.keys.profile,
            self_encrypting_drives: plan.safeguards.has_attested_drives,
            ..SecuritySection::of_new_node()
        },
        cluster: ClusterSection { meta, founding: is_meta.then(|| "founding".into()) },
        location: plan.keys.location.clone(),
        meta: MetaSection {
            cache_bytes: plan.cache_bytes,
            retention_seconds: plan.deferred_delete_seconds,
            ..MetaSection::default()
        },
        kms: if is_meta { plan.keys.kms.clone() } else { Default::default() },
        storage: StorageSection {
            // Whatever counts as flash joins the NVMe pool.
            hdd_disks: if plan.nvme_domains() > 0 { main.to_vec() } else { Vec::new() },
            nvme_disks: nvme.to_vec(),
            disks,
            drive_reports: None,
            segment_bytes: plan.segment_bytes,
            capacity_bytes: plan.capacity_bytes,
        },
        gateway: GatewaySection {
            listen: node.s3.map_or_else(|| GatewaySection::default().listen, |address| address.to_string()),
            deferred_delete_seconds: plan.deferred_delete_seconds,
            // On every node: metadata nodes pass it on to gateways that join.
            signature_v2: plan.keys.signature_v2,
            lockout_seconds: plan.keys.lockout_seconds(),
            ..GatewaySection::of_new_node(node.roles.contains(&RoleName::Gateway))
        },
        observability: ObservabilitySection::new(
            node.health.to_string(),
            plan.safeguards.has_health_tls.then_some(https::FILES),
        ),
        log: LogSection::default(),
        audit: plan.keys.audit(),
        tracing: Default::default(),
        s3: Default::default(),
        scrub: Default::default(),
        test: TestSection::default(),
    }
}

fn meta_peers(plan: &Plan) -> Vec<String> {
    let voters = plan.nodes.iter().enumerate().filter(|(_, node)| node.roles.contains(&RoleName::Meta));
    voters.map(|(index, node)| format!("{}@{}", index + 1, node.listen)).collect()
}

fn write_profile(plan: &Plan, authority: &Authority, cluster: ClusterId) -> Result<PathBuf, Error> {
    let folder = plan.operators_folder();
    files::make_folder(&folder).map_err(|error| file_error(&folder, error))?;
    let identity =
        Identity { cluster, node: NodeId(u64::MAX >> 1), roles: vec![Role::Admin], incarnation: Incarnation(1) };
    write_certificate(authority, &identity, OPERATOR_CERTIFICATE_LIFE, &folder, "admin")?;
    write_profile_file(plan, &folder)
}

/// Writes what each named operator is handed, and returns the rows of their certificates.
fn write_operators(plan: &Plan, authority: &Authority) -> Result<Vec<CertificateRow>, Error> {
    let mut rows = Vec::new();
    for operator in &plan.safeguards.operators {
        let folder = plan.folder_for(&operator.row.name);
        files::make_folder(&folder).map_err(|error| file_error(&folder, error))?;
        if let Some((chain, row)) = operator.certify(authority)? {
            let file = folder.join("admin.crt");
            files::write_public(&file, chain.as_bytes()).map_err(|error| file_error(&file, error))?;
            rows.push(row);
        }
        https::pass_on(&plan.operators_folder().join("admin.crt"), &folder)?;
        write_profile_file(plan, &folder)?;
    }
    Ok(rows)
}

fn write_profile_file(plan: &Plan, folder: &Path) -> Result<PathBuf, Error> {
    let profile = Profile {
        cluster: plan.name.clone(),
        meta: meta_peers(plan),
        certificate: "admin.crt".into(),
        private_key: "admin.key".into(),
        wrapping_key: None,
    };
    let file = folder.join(PROFILE_FILE);
    let text = toml::to_string_pretty(&profile).map_err(failed)?;
    files::write_public(&file, text.as_bytes()).map_err(|error| file_error(&file, error))?;
    Ok(file)
}

fn write_certificate(
    authority: &Authority,
    identity: &Identity,
    life: Duration,
    folder: &Path,
    name: &str,
) -> Result<(), Error> {
    let issued = authority.issue(identity, life, plinth_node::clock::wall_clock()).map_err(failed)?;
    let chain = folder.join(format!("{name}.crt"));
    files::write_public(&chain, issued.chain_pem().as_bytes()).map_err(|error| file_error(&chain, error))?;
    write_secret(&folder.join(format!("{name}.key")), issued.key_pem().as_bytes())
}

fn write_secret(file: &Path, content: &[u8]) -> Result<(), Error> {
    files::write_secret(file, content).map_err(|error| file_error(file, error))
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

fn usage(text: &str) -> Error {
    Error::new(ErrorCode::Plan, text)
}

fn failed(error: impl ToString) -> Error {
    Error::new(ErrorCode::NotLaidOut, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_node::certificates::identity::Secrets;
    use plinth_node::node::{Network, Node};
    use plinth_node::service::trespass;
    use plinth_transport::{Credentials, TlsLink};
    use std::sync::Arc;
    use tokio::net::TcpListener;

    #[test]
    fn a_host_is_an_address_or_a_name_that_has_one() {
        assert_eq!(parse_host("10.0.0.1"), Ok(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(parse_host("::1"), Ok(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])));
        assert!(parse_host("localhost").unwrap().is_loopback());
        assert!(parse_host("no such host").is_err());
    }

    #[derive(clap::Parser)]
    struct Line {
        #[command(subcommand)]
        command: InitCommand,
    }

    #[test]
    fn what_a_failed_init_made_is_not_in_the_way_of_the_next() {
        let scratch = tempfile::tempdir().unwrap();
        let init = |folder: &str, mib: &str| {
            let dir = scratch.path().join(folder);
            let shape = ["--meta", "1", "--storage", "1", "--segment-mib", "16", "--capacity-mib", mib];
            let words = ["init", "cluster", "--dir", dir.to_str().unwrap()];
            let command = Some(<Line as clap::Parser>::parse_from(words.iter().chain(&shape)).command);
            run(InitArgs { file: None, command })
        };
        assert_eq!(init("new", "5").unwrap_err().code, ErrorCode::NotLaidOut, "a disk has room for more segments");
        assert!(!scratch.path().join("new").exists());
        init("new", "256").unwrap();
        assert_eq!(init("new", "256").unwrap_err().code, ErrorCode::Occupied);
        assert!(scratch.path().join("new/m1/plinth.toml").exists(), "what stood there stays");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_server_grants_nobody_what_his_role_may_not_have() {
        let scratch = tempfile::tempdir().unwrap();
        let line = ["init", "single", "--data", scratch.path().to_str().unwrap()];
        let InitCommand::Single(args) = <Line as clap::Parser>::parse_from(line).command else { panic!() };
        let mut plan = plan_single(args).unwrap();
        let (first, second) = (TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await);
        let [listen, health] = [first, second].map(|socket| socket.unwrap().local_addr().unwrap());
        (plan.nodes[0].listen, plan.nodes[0].health) = (listen, health);
        plan.capacity_bytes = 1 << 30;
        let laid = lay(&plan).unwrap();
        let config = Config::load(&laid.nodes[0].1, &[]).unwrap();
        let secrets = Secrets::load(&config).unwrap();
        let map = founding::read(config.cluster.founding.as_ref().unwrap()).unwrap().map;
        let env = plinth_meta::Env::system(Arc::new(plinth_node::clock::wall_clock_ms), 16 << 20);
        let node = Node::start(config, Network::Tls, None, env).await.unwrap();
        let authority = secrets.authority.expect("a metadata node's");
        let granted = trespass::granted(&map, |caller| {
            let now = plinth_node::clock::wall_clock();
            let certificate = authority.issue(&caller, Duration::from_secs(3600), now).unwrap();
            let credentials = Credentials::new(&certificate, &secrets.ca_pem, caller.incarnation).unwrap();
            Arc::new(TlsLink::new(Arc::new(credentials)))
        });
        let granted = granted.await;
        assert!(granted.is_empty(), "{granted:#?}");
        node.stop().await;
    }

    #[test]
    fn a_host_does_not_open_the_observability_socket() {
        let plan = |more: &[&str]| {
            let words = ["init", "cluster", "--dir", "x", "--host", "10.0.0.1"].iter().chain(more);
            let InitCommand::Cluster(args) = <Line as clap::Parser>::parse_from(words).command else { panic!() };
            plan_cluster(args).unwrap()
        };
        let single = ["init", "single", "--data", "x", "--host", "10.0.0.1"];
        let InitCommand::Single(args) = <Line as clap::Parser>::parse_from(single).command else { panic!() };
        for node in plan(&[]).nodes.into_iter().chain(plan_single(args).unwrap().nodes) {
            assert_eq!(
                (node.listen.ip().is_loopback(), node.health.ip().is_loopback()),
                (false, true),
                "{}",
                node.name
            );
            assert!(node.s3.is_none_or(|s3| !s3.ip().is_loopback()));
        }
        for node in plan(&["--observability-host", "10.0.0.2"]).nodes {
            assert_eq!(node.health.ip().to_string(), "10.0.0.2");
        }
    }
}
