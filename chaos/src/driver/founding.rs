//! Creates a local test cluster: `plinth init cluster`, then an address and a disk for each node, as an operator would.

use crate::cluster::operator::{Operator, each, text};
use crate::cluster::{Cluster, DriverName, Node, Role};
use crate::disk::Disks;
use crate::error::{Doing, Error, Result};
use crate::footprint::{self, Lifetime};
use crate::net::{CLIENT, Network};
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const NAME: &str = "chaos";
/// The setting that switches on a bug.
pub(crate) const INJECT: &str = "TEST__INJECT";
/// What a file system has beyond its disk's capacity. A metadata node wants 512 MiB free.
const HEADROOM_MIB: u64 = 1024;

/// What a local cluster is made of.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub(crate) binary: PathBuf,
    pub(crate) meta: u32,
    pub(crate) storage: u32,
    pub(crate) gateways: u32,
    pub(crate) shards: u32,
    /// How many racks the nodes are dealt to, and the code. Without it, each node is a failure domain of its own.
    #[serde(default)]
    pub(crate) racks: Option<(u32, String)>,
    /// Whether disks are images that can be given faults, or plain folders.
    pub(crate) images: bool,
    /// Whether all nodes share the clients' loopback interface. Only then does Plinth take the settings `test`,
    /// and then no fault of the network reaches them.
    pub(crate) loopback: bool,
    pub(crate) segment_mib: u64,
    pub(crate) capacity_mib: u64,
    /// Short, so that garbage collection runs during the faults.
    pub(crate) retention_seconds: u64,
    /// Further settings of every node: names of environment variables without `PLINTH__`, and values.
    pub(crate) settings: Vec<(String, String)>,
}

/// Machines without a node, for nodes that join.
pub(crate) const SPARES: [&str; 5] = ["new1", "new2", "new3", "new4", "new5"];

impl Shape {
    pub(crate) fn new(binary: &Path) -> Shape {
        Shape {
            binary: binary.to_path_buf(),
            meta: 3,
            storage: 6,
            gateways: 2,
            shards: 1,
            racks: None,
            images: false,
            loopback: false,
            segment_mib: 16,
            capacity_mib: 8192,
            retention_seconds: 10,
            settings: Vec::new(),
        }
    }

    /// Adds a setting of every node.
    pub(crate) fn set(&mut self, name: &str, value: impl ToString) -> &mut Shape {
        self.settings.push((name.to_string(), value.to_string()));
        self
    }

    /// Returns the settings of every node on top of its configuration.
    pub(super) fn environment(&self) -> impl Iterator<Item = (String, String)> {
        let retention = ["META__RETENTION_SECONDS", "GATEWAY__DEFERRED_DELETE_SECONDS"];
        let retention = retention.map(|name| (name.to_string(), self.retention_seconds.to_string()));
        retention.into_iter().chain(self.settings.clone()).map(|(name, value)| (format!("PLINTH__{name}"), value))
    }

    fn names(&self) -> Vec<(String, Role)> {
        let roles =
            [("m", self.meta, Role::Meta), ("s", self.storage, Role::Storage), ("g", self.gateways, Role::Gateway)];
        let of = |(letter, count, role)| (1..=count).map(move |number| (format!("{letter}{number}"), role));
        roles.into_iter().flat_map(of).collect()
    }
}

/// Returns the whole path of a program.
pub(crate) fn locate(program: &Path) -> Result<PathBuf> {
    let search = std::env::var_os("PATH").filter(|_| program.components().count() == 1);
    let mut places: Vec<PathBuf> = search.iter().flat_map(std::env::split_paths).map(|at| at.join(program)).collect();
    places.extend((program.components().count() > 1).then(|| program.to_path_buf()));
    let found = places.iter().filter(|path| path.is_file()).find_map(|path| path.canonicalize().ok());
    found.ok_or_else(|| {
        Error::Tool(format!("there is no program {}: --binary takes a path, or a name on the PATH", program.display()))
    })
}

/// Has a node run this program from its next start on.
pub(crate) fn install(cluster: &Cluster, node: &str, binary: &Path) -> Result<()> {
    let link = cluster.node_folder(node).join("plinth");
    footprint::absent_is_fine(fs::remove_file(&link))?;
    Ok(std::os::unix::fs::symlink(binary, link)?)
}

/// Copies a folder to a place that does not exist yet, and flushes the copy.
pub(crate) fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    footprint::run(Command::new("cp").args(["-a", "-T", "--"]).arg(from).arg(to), "")?;
    for file in fs::read_dir(to)? {
        fs::File::open(file?.path())?.sync_all()?;
    }
    Ok(fs::File::open(to)?.sync_all()?)
}

/// The folder is that of the network. So all of it goes away with this process, however that ends.
pub(super) fn found(folder: &Path, shape: &Shape) -> Result<(Cluster, Network, Option<Disks>)> {
    let (program, names) = (std::env::current_exe()?, shape.names());
    let hosts: Vec<&str> = names.iter().map(|(name, _)| name.as_str()).chain(SPARES).collect();
    let network = Network::create(folder, &hosts, Lifetime::Process, &program).doing("make the network")?;
    let folder = folder.canonicalize()?;
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o700))?;
    fs::create_dir(folder.join("logs"))?;
    let with_disks = names.iter().filter(|(_, role)| *role != Role::Gateway);
    let sizes: Vec<_> = with_disks.map(|(name, _)| (name, (shape.capacity_mib + HEADROOM_MIB) << 20)).collect();
    let disks = shape.images.then(|| Disks::create(&folder.join("disks"), &sizes, Lifetime::Process, &program));
    let disks = disks.transpose().doing("make the disks")?;
    let facts = init(&folder.join("config"), shape)?;
    let mut cluster = Cluster {
        name: NAME.into(),
        driver: DriverName::Local,
        plinth: shape.binary.clone(),
        profile: text(&facts["profile"]).into(),
        region: None,
        ssh: None,
        images: shape.images,
        nodes: Vec::new(),
        folder,
    };
    let mut moves = Vec::new();
    for (name, role) in names {
        let row = each(&facts["nodes"]).find(|row| row["name"] == name.as_str());
        let row = row.ok_or_else(|| Error::Tool(format!("plinth init has made no node {name}")))?;
        let address = if shape.loopback { std::net::Ipv4Addr::LOCALHOST } else { network.address(&name)? };
        let [_, health, s3] = ["address", "health", "s3"].map(|field| {
            let port = row[field].as_str()?.rsplit_once(':')?.1;
            moves.push((format!("127.0.0.1:{port}\""), format!("{address}:{port}\"")));
            Some(format!("{address}:{port}"))
        });
        let data = match &disks {
            _ if role == Role::Gateway => None,
            Some(disks) => Some(disks.path(&name)?),
            None => Some(cluster.folder.join("disks").join(&name)),
        };
        let (health, address) = (health.unwrap_or_default(), Some(address.into()));
        cluster.nodes.push(Node {
            name,
            roles: vec![role],
            health,
            s3,
            address,
            login: None,
            unit: None,
            mount: None,
            data,
        });
    }
    configure(&cluster, &moves)?;
    check_settings(&cluster, shape, &network)?;
    Ok((cluster, network, disks))
}

/// Fails at once, and with the program's own words, if it does not have the bug that is to be switched on.
fn check_settings(cluster: &Cluster, shape: &Shape, network: &Network) -> Result<()> {
    let is_injected = shape.settings.iter().any(|(name, _)| name == INJECT);
    let Some(node) = cluster.nodes.first().filter(|_| is_injected) else { return Ok(()) };
    let mut check = network.command(CLIENT, &shape.binary)?;
    check.args(["config", "check", "--config"]).arg(cluster.node_folder(&node.name).join("plinth.toml"));
    let done = check.envs(shape.environment()).output().doing("run plinth")?;
    if done.status.code() != Some(2) {
        Ok(())
    } else {
        Err(Error::Tool(String::from_utf8_lossy(&done.stderr).into_owned()))
    }
}

fn init(folder: &Path, shape: &Shape) -> Result<serde_json::Value> {
    let Shape { meta, storage, gateways, shards, segment_mib, capacity_mib, .. } = shape;
    let racks =
        shape.racks.as_ref().map(|(count, code)| format!(" --domains {count} --code {code}")).unwrap_or_default();
    let options = format!(
        "init cluster --name {NAME} --meta {meta} --storage {storage} --gateway {gateways} --shards {shards}{racks} \
         --segment-mib {segment_mib} --capacity-mib {capacity_mib} --dir"
    );
    let folder = folder.to_string_lossy();
    let words: Vec<&str> = options.split(' ').chain([&*folder]).collect();
    Operator { plinth: shape.binary.clone(), profile: None }.ask(&words)
}

/// Takes the gateway's cache out of a node's settings: it would hide from the checks what the disks have lost.
fn remove_cache(file: &Path) -> Result<()> {
    let mut settings: toml::Table = fs::read_to_string(file)?.parse().doing("read a node's settings")?;
    if settings.get_mut("gateway").and_then(|gateway| gateway.as_table_mut()?.remove("cache_bytes")).is_some() {
        fs::write(file, toml::to_string(&settings).doing("write a node's settings")?)?;
    }
    Ok(())
}

fn configure(cluster: &Cluster, moves: &[(String, String)]) -> Result<()> {
    let edit = |file: &Path, more: &[(String, String)]| {
        let edited = moves.iter().chain(more).fold(fs::read_to_string(file)?, |all, (old, new)| all.replace(old, new));
        fs::write(file, edited)
    };
    edit(&cluster.profile, &[])?;
    for node in &cluster.nodes {
        let (folder, mut places) = (cluster.node_folder(&node.name), Vec::new());
        if let Some(data) = &node.data {
            let quoted = |name| toml::Value::from(data.join(name).to_string_lossy().as_ref()).to_string();
            places.push(("data = \"data\"".to_string(), format!("data = {}", quoted("data"))));
            places.push(("[\"d0\"]".to_string(), format!("[{}]", quoted("d0"))));
            fs::create_dir_all(data)?;
            if node.roles.contains(&Role::Storage) {
                copy_folder(&folder.join("d0"), &data.join("d0"))?;
                fs::remove_dir_all(folder.join("d0"))?;
            }
            fs::File::open(data)?.sync_all()?;
        }
        edit(&folder.join("plinth.toml"), &places)?;
        remove_cache(&folder.join("plinth.toml"))?;
        install(cluster, &node.name, &cluster.plinth)?;
    }
    Ok(fs::write(cluster.folder.join(Cluster::FILE), toml::to_string(cluster).doing("describe the cluster")?)?)
}
