//! `cluster.toml`: which cluster a run acts on, and how its nodes are reached. `docs/chaos.md` has every field.

pub(crate) mod census;
pub(crate) mod corrupt;
pub(crate) mod logs;
pub(crate) mod operator;

use crate::error::{Doing, Error, Result};
use crate::http;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const HEALTH_SILENCE_MAX: Duration = Duration::from_secs(2);

/// How faults get to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DriverName {
    Local,
    Ssh,
    Admin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Meta,
    Storage,
    Gateway,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Cluster {
    /// Must be the name that the cluster gives itself.
    pub(crate) name: String,
    pub(crate) driver: DriverName,
    /// The program for operator's commands.
    pub(crate) plinth: PathBuf,
    pub(crate) profile: PathBuf,
    pub(crate) region: Option<String>,
    /// The program and options by which `ssh` logs in.
    pub(crate) ssh: Option<Vec<String>>,
    /// Whether the disks are images that can be given faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) images: bool,
    #[serde(rename = "node")]
    pub(crate) nodes: Vec<Node>,
    /// Where the file lies.
    #[serde(skip)]
    pub(crate) folder: PathBuf,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) roles: Vec<Role>,
    /// `HOST:PORT` of `/health/ready`.
    pub(crate) health: String,
    /// `HOST:PORT` of a gateway, without TLS.
    pub(crate) s3: Option<String>,
    /// The address from and to which it talks with other nodes.
    pub(crate) address: Option<IpAddr>,
    /// Where `ssh` logs in.
    pub(crate) login: Option<String>,
    /// Its unit of systemd.
    pub(crate) unit: Option<String>,
    /// Where a disk of it is mounted that may be made read-only.
    pub(crate) mount: Option<PathBuf>,
    /// Of a local node: the folder with its disk `d0` and its data folder `data`.
    pub(crate) data: Option<PathBuf>,
}

impl Node {
    /// Takes a node's `plinth.toml`.
    fn configured(config: &toml::Value) -> Option<Node> {
        let text = |section: &str, key: &str| Some(config.get(section)?.get(key)?.as_str()?.to_string());
        let roles: Vec<Role> = config.get("node")?.get("roles")?.clone().try_into().ok()?;
        let (name, health) = (text("node", "name")?, text("observability", "listen")?);
        let s3 = text("gateway", "listen").filter(|_| roles.contains(&Role::Gateway));
        Some(Node { name, roles, health, s3, address: None, login: None, unit: None, mount: None, data: None })
    }

    /// Returns its unit of systemd. By default that is the package's.
    pub(crate) fn unit(&self) -> String {
        self.unit.clone().unwrap_or_else(|| format!("plinth@{}", self.name))
    }

    /// Whether the node says that it is ready; `None` if it does not answer.
    pub(crate) fn readiness(&self) -> Option<bool> {
        http::get(&self.health, "/health/ready", HEALTH_SILENCE_MAX).ok().map(|answer| answer.status == 200)
    }

    /// Returns the sum of a metric over all its labels.
    pub(crate) fn metric(&self, name: &str) -> Option<f64> {
        let page = http::get(&self.health, "/metrics", HEALTH_SILENCE_MAX).ok()?.text();
        let rows = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        Some(rows.filter_map(|row| row.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }
}

impl Cluster {
    pub(crate) const FILE: &str = "cluster.toml";

    /// Reads the file, or the one in a folder.
    pub(crate) fn read(path: &Path) -> Result<Cluster> {
        let file = if path.is_dir() { path.join(Self::FILE) } else { path.to_path_buf() };
        if !file.exists() && path.join("admin/profile.toml").exists() {
            return Err(Error::Tool(format!("{} has no {}: see plinth-chaos describe", path.display(), Self::FILE)));
        }
        let what = format!("read {}", file.display());
        let file = file.canonicalize().doing(&what)?;
        if file.metadata().doing(&what)?.mode() & 0o002 != 0 {
            return Err(Error::Refused(format!(
                "{} names programs to run, and everybody can write it",
                file.display()
            )));
        }
        Self::parse(&std::fs::read_to_string(&file).doing(&what)?, file.parent().unwrap_or(&file)).doing(&what)
    }

    pub(crate) fn parse(text: &str, folder: &Path) -> std::result::Result<Cluster, String> {
        let mut cluster: Cluster = toml::from_str(text).map_err(|error| error.to_string())?;
        if cluster.name.contains('/') || cluster.name.starts_with('.') {
            return Err("`name` must not be a path".into());
        }
        cluster.folder = folder.to_path_buf();
        cluster.profile = folder.join(&cluster.profile);
        // A name alone is looked up in PATH.
        if cluster.plinth.components().count() > 1 {
            cluster.plinth = folder.join(&cluster.plinth);
        }
        for (index, node) in cluster.nodes.iter().enumerate() {
            let flaws = [
                (cluster.nodes[..index].iter().any(|other| other.name == node.name), "is there twice"),
                (node.roles.contains(&Role::Gateway) != node.s3.is_some(), "has `s3` exactly if it is a gateway"),
                (cluster.driver == DriverName::Ssh && node.login.is_none(), "needs `login` for the driver ssh"),
                (node.login.as_ref().is_some_and(|login| login.starts_with('-')), "has an option as its `login`"),
            ];
            if let Some((_, flaw)) = flaws.iter().find(|(is_there, _)| *is_there) {
                return Err(format!("node {} {flaw}", node.name));
            }
        }
        if cluster.gateways().is_empty() {
            return Err("no node is a gateway".into());
        }
        Ok(cluster)
    }

    /// Returns the file for the nodes that `plinth init cluster` has laid out below a folder.
    pub(crate) fn describe(folder: &Path, name: String, plinth: PathBuf) -> Result<String> {
        let folder = folder.canonicalize().doing(format!("read {}", folder.display()))?;
        let mut nodes = Vec::new();
        for file in corrupt::files(&folder, "").iter().map(|node| node.join("plinth.toml")) {
            let Ok(text) = std::fs::read_to_string(&file) else { continue };
            let config: toml::Value = toml::from_str(&text).doing(format!("read {}", file.display()))?;
            let node = Node::configured(&config).ok_or("it lacks the node's name, roles or addresses");
            nodes.push(node.doing(format!("read {}", file.display()))?);
        }
        if nodes.is_empty() {
            return Err(Error::Tool(format!("no folder in {} has a plinth.toml", folder.display())));
        }
        let (driver, profile) = (DriverName::Admin, folder.join("admin/profile.toml"));
        let cluster = Cluster { name, driver, plinth, profile, region: None, ssh: None, images: false, nodes, folder };
        toml::to_string(&cluster).doing("describe the cluster")
    }

    pub(crate) fn node(&self, name: &str) -> Result<&Node> {
        let found = self.nodes.iter().find(|node| node.name == name);
        found.ok_or_else(|| Error::Tool(format!("{} has no node {name}", Self::FILE)))
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    pub(crate) fn of_role(&self, role: Role) -> Vec<String> {
        self.nodes.iter().filter(|node| node.roles.contains(&role)).map(|node| node.name.clone()).collect()
    }

    pub(crate) fn gateways(&self) -> Vec<String> {
        self.nodes.iter().filter_map(|node| node.s3.clone()).collect()
    }

    /// The folder of a node of a local cluster.
    pub(crate) fn node_folder(&self, name: &str) -> PathBuf {
        self.folder.join("config").join(name)
    }

    /// The folder of a local storage node's disk, or of a local metadata node's log and databases.
    pub(crate) fn store(&self, name: &str) -> Result<PathBuf> {
        let node = self.node(name)?;
        let data = node.data.as_ref().filter(|data| self.driver == DriverName::Local && data.starts_with(&self.folder));
        let data = data.ok_or_else(|| Error::Refused(format!("{name} has no disk that this tool has made")))?;
        Ok(data.join(if node.roles.contains(&Role::Meta) { "data/meta" } else { "d0" }))
    }

    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.folder.join("logs").join(format!("{name}.log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "name = 'staging'\ndriver = 'admin'\nplinth = 'plinth'\nprofile = 'admin/profile.toml'\n\
                        [[node]]\nname = 'n1'\nroles = ['meta', 'gateway']\nhealth = 'a:1'\ns3 = 'a:2'\n";

    #[test]
    fn paths_count_from_the_file_and_a_bare_program_from_the_search_path() {
        let cluster = Cluster::parse(FILE, Path::new("/c")).unwrap();
        assert_eq!((cluster.profile, cluster.plinth), ("/c/admin/profile.toml".into(), "plinth".into()));
    }

    #[test]
    fn a_file_that_can_not_be_meant_is_refused() {
        for (old, new, problem) in [
            ("'admin'", "'ssh'", "needs `login`"),
            ("s3 = 'a:2'", "", "exactly if"),
            ("s3 =", "login = '-oProxyCommand=x'\ns3 =", "an option"),
            ("'staging'", "'../../tmp'", "not be a path"),
            ("health", "helth", "unknown field"),
        ] {
            let error = Cluster::parse(&FILE.replace(old, new), Path::new("/c")).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }
}
