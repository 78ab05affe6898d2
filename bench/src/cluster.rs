//! `Cluster`: the processes of an S3 server on this machine, for the length of a bench.

// The bench starts programs and makes their folders: it is a tool, not a part of the product.
#![allow(clippy::disallowed_methods)]

use crate::endpoint::Endpoint;
use crate::meter::Servers;
use plinth_remote::connection::fetch;
use rustix::fs::{Advice, fadvise};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a cluster may take until it is ready.
const READY_SECONDS_MAX: u64 = 60;

/// How long the nodes may take to stop before they are killed.
const STOP_SECONDS_MAX: u64 = 15;

/// How clients reach a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plain HTTP.
    Http,
    /// HTTPS.
    Https,
    /// HTTPS, and Plinth's fragments in TLS too: the data path of the profile `vn-l3`, without its key service.
    AllInTls,
}

/// A running cluster; dropped, its processes end and its folder goes. The names of storage nodes begin with `s`.
pub struct Cluster {
    folder: PathBuf,
    nodes: Vec<Node>,
    /// Its S3 endpoint.
    pub endpoint: Endpoint,
}

struct Node {
    name: String,
    process: Child,
}

/// Reads a text file.
pub fn read(file: &Path) -> Result<String, String> {
    std::fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))
}

/// Writes a file, and makes its folder.
pub fn write(file: &Path, text: &str) -> Result<(), String> {
    let made = file.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.and_then(|()| std::fs::write(file, text)).map_err(|error| format!("{}: {error}", file.display()))
}

/// Runs a program to its end, and returns its output.
pub fn printed(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_string())
}

/// Drops all files below a folder from the page cache. The servers may remove some meanwhile.
fn drop_pages(folder: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let dropped = if path.is_dir() {
            drop_pages(&path)
        } else if path.is_file() {
            std::fs::File::open(&path).and_then(|file| Ok(fadvise(file, 0, None, Advice::DontNeed)?))
        } else {
            Ok(())
        };
        if dropped.as_ref().is_err_and(|error| error.kind() != std::io::ErrorKind::NotFound) {
            return dropped;
        }
    }
    Ok(())
}

impl Cluster {
    /// Makes a cluster without nodes. The folder is the cluster's own: it is removed at the end.
    pub fn new(folder: &Path, endpoint: Endpoint) -> Cluster {
        Cluster { folder: folder.into(), nodes: Vec::new(), endpoint }
    }

    /// Founds a Plinth cluster of 3 metadata nodes, 6 storage nodes and a gateway, starts it and waits until it is ready.
    ///
    /// # Errors
    /// When a command fails, a node ends or readiness does not come within a minute.
    pub async fn start(plinth: &Path, folder: &Path, base_port: u16, scheme: Scheme) -> Result<Cluster, String> {
        let plan = printed(
            Command::new(plinth)
                .args(["init", "cluster", "--meta", "3", "--storage", "6", "--gateway", "1", "--output", "json"])
                // A variable, since earlier versions know no such option.
                .env("PLINTH_PLAIN_HTTP", (scheme == Scheme::Http).to_string())
                .args(["--base-port", &base_port.to_string(), "--dir"])
                .arg(folder),
        )?;
        let plan: Value = serde_json::from_str(&plan).map_err(|error| format!("plinth init cluster: {error}"))?;
        let word = |value: &Value, name: &str| {
            let text = value[name].as_str().map(str::to_string);
            text.ok_or_else(|| format!("plinth init cluster: its answer has no `{name}`"))
        };
        let ca_pem = (scheme != Scheme::Http).then(|| read(word(&plan, "s3_ca")?.as_ref())).transpose()?;
        let (access_key, secret_key) = (word(&plan, "access_key")?, word(&plan, "secret_key")?);
        let mut cluster = Cluster::new(folder, Endpoint::new(&word(&plan, "s3")?, ca_pem, &access_key, &secret_key));
        let nodes = || plan["nodes"].as_array().into_iter().flatten();
        for node in nodes() {
            let (config, mut server) = (word(node, "config")?, Command::new(plinth));
            // Earlier versions keep everything in TLS, and refuse the setting.
            if scheme == Scheme::AllInTls && read(config.as_ref())?.contains("sealed_once") {
                server.env("PLINTH__TRANSPORT__SEALED_ONCE", "false");
            }
            cluster.spawn(&word(node, "name")?, server.args(["server", "--config", &config]))?;
        }
        for node in nodes() {
            let health = word(node, "health")?;
            let authority = health.trim_start_matches("http://").split('/').next().unwrap_or_default();
            let ask = async || {
                let request = http::Request::get(format!("http://{authority}/health/ready")).body(Default::default())?;
                fetch(request, None, Duration::from_secs(1)).await
            };
            cluster.wait_until(async || ask().await.map(drop).map_err(|error| error.to_string())).await?;
        }
        Ok(cluster)
    }

    /// Starts a node, whose output goes to `NAME.log` in the cluster's folder.
    pub fn spawn(&mut self, name: &str, command: &mut Command) -> Result<(), String> {
        let log = self.folder.join(format!("{name}.log"));
        let process = std::fs::File::create(&log)
            .and_then(|log| command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn())
            .map_err(|error| format!("{}: {error}", command.get_program().display()))?;
        self.nodes.push(Node { name: name.into(), process });
        Ok(())
    }

    /// Waits until a probe succeeds. If it never does, or a node ends, the folder with the logs stays.
    pub async fn wait_until(&mut self, probe: impl AsyncFn() -> Result<(), String>) -> Result<(), String> {
        let deadline = Instant::now() + Duration::from_secs(READY_SECONDS_MAX);
        while let Err(last) = probe().await {
            let ended = self.nodes.iter_mut().find_map(|node| Some((node.process.try_wait().ok()??, &node.name)));
            let why = match ended {
                Some((status, name)) => format!("node {name} ended: {status}"),
                None if Instant::now() > deadline => format!("not ready after {READY_SECONDS_MAX} s: {last}"),
                None => {
                    sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            return Err(format!("{why}; see the logs in {}", std::mem::take(&mut self.folder).display()));
        }
        Ok(())
    }

    /// All processes, or those of nodes whose name begins with `prefix`.
    pub fn servers(&self, prefix: &str) -> Servers {
        Servers::of(self.nodes.iter().filter(|node| node.name.starts_with(prefix)).map(|node| node.process.id()))
    }

    /// Returns the memory that Plinth's gateway says it may take on this machine.
    pub fn stated_gateway_bytes(&self, plinth: &Path) -> Result<u64, String> {
        let show = ["config", "show", "--effective", "--output", "json", "--config"];
        let shown = printed(Command::new(plinth).args(show).arg(self.folder.join("g1/plinth.toml")))?;
        let shown: Value = serde_json::from_str(&shown).map_err(|error| format!("plinth config show: {error}"))?;
        shown["chosen"]["values"]["gateway_total_bytes"]
            .as_u64()
            .ok_or_else(|| "plinth config show states no memory".into())
    }

    /// Drops the cluster's files from the page cache.
    pub fn drop_page_cache(&self) -> Result<(), String> {
        // The kernel drops only pages that are on the disk.
        let synced = std::fs::File::open(&self.folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?));
        synced.and_then(|()| drop_pages(&self.folder)).map_err(|error| format!("{}: {error}", self.folder.display()))
    }

    /// Kills the last storage node.
    pub fn kill_storage_node(&mut self) {
        let last = self.nodes.iter().rposition(|node| node.name.starts_with('s')).expect("a cluster has storage nodes");
        let Node { mut process, .. } = self.nodes.remove(last);
        let _ = process.kill();
        let _ = process.wait();
    }

    /// Leaves the folder with the logs behind.
    pub fn keep_folder(&mut self) {
        self.folder = PathBuf::new();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The id of a process that has been waited for may be another's by now.
        self.nodes.retain_mut(|node| matches!(node.process.try_wait(), Ok(None)));
        for node in &self.nodes {
            let _ = Command::new("kill").args(["-TERM", &node.process.id().to_string()]).status();
        }
        let deadline = Instant::now() + Duration::from_secs(STOP_SECONDS_MAX);
        for node in &mut self.nodes {
            while Instant::now() < deadline && matches!(node.process.try_wait(), Ok(None)) {
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = node.process.kill();
            let _ = node.process.wait();
        }
        if !self.folder.as_os_str().is_empty() {
            let _ = std::fs::remove_dir_all(&self.folder);
        }
    }
}
