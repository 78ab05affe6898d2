//! The network of a run: one namespace for each node, and the faults between them.
//!
//! ```text
//! meta1 10.99.0.2 ─┐ veth                  ┌ sets `dropped`, `reset`: partitions
//! stor1 10.99.0.3 ─┼──── the hub, forwards ┤
//! client 10.99.0.1 ┘                       └ set `routed` → TUN → the router: delay, loss, ...
//! ```
//!
//! The host's own namespace gets no interface, route or rule, so it can't reach the nodes either. A thread that
//! needs them calls [`Network::enter`]. Every fault is an element of an nftables set with a timeout: the kernel ends
//! it, whatever happens to this process.

mod impairment;
mod router;

pub use impairment::{Impairment, RouterCounters};

use crate::footprint::{self, Footprint, Lifetime, failed};
use crate::kernel;
use router::Router;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The host that the workload runs on. Every network has it, and links may name it.
pub const CLIENT: &str = "client";

/// Nodes of one network.
pub const NODES_MAX: usize = 250;

const HUB: &str = "hub";
const HUB_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 254);
const HOSTS_FILE: &str = "hosts.json";

/// Jumbo frames, as in a data centre. The router handles a sixth of the packets that 1,500 would give it.
const MTU_BYTES: usize = 9000;

/// A packet that the router has handed back is not marked again.
const RULES: &str = r#"
table ip chaos {
    set dropped { type ipv4_addr . ipv4_addr; flags timeout; }
    set reset_links { type ipv4_addr . ipv4_addr; flags timeout; }
    set routed { type ipv4_addr . ipv4_addr; flags timeout; }
    counter drops {}
    counter resets {}
    chain divert {
        type filter hook prerouting priority -150;
        iifname != "router" ip saddr . ip daddr @routed meta mark set 1
    }
    chain partition {
        type filter hook forward priority 0;
        ip saddr . ip daddr @dropped counter name drops drop
        ip saddr . ip daddr @reset_links meta l4proto tcp counter name resets reject with tcp reset
    }
}
"#;

/// One direction between two hosts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    /// The host that sends.
    pub from: String,
    /// The host that receives.
    pub to: String,
}

impl Link {
    /// Returns the links from each host of `from` to each other host of `to`.
    pub fn one_way(from: &[impl AsRef<str>], to: &[impl AsRef<str>]) -> Vec<Link> {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (from.as_ref(), to.as_ref())));
        pairs.filter(|(from, to)| from != to).map(|(from, to)| Link { from: from.into(), to: to.into() }).collect()
    }

    /// Returns the links between two groups, in both directions. The groups may overlap.
    pub fn both_ways(one: &[impl AsRef<str>], other: &[impl AsRef<str>]) -> Vec<Link> {
        let mut links = [Link::one_way(one, other), Link::one_way(other, one)].concat();
        links.sort();
        links.dedup();
        links
    }
}

/// Packets that faults have met. A fault whose counter did not grow has proved nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Dropped by a partition, since the network was made.
    pub dropped: u64,
    /// Answered with a TCP reset, since the network was made.
    pub reset: u64,
    /// What the router of this process has done.
    pub router: RouterCounters,
}

/// The namespaces of a run. Needs root, `ip`, `nft` and `nsenter`. All methods block for some milliseconds.
///
/// Dropping one that was made with [`Lifetime::Process`] removes it, and kills what runs in its nodes.
pub struct Network {
    hosts: Vec<String>,
    router: Mutex<Option<Router>>,
    footprint: Footprint,
}

impl Network {
    /// Makes a namespace for each node, and one for [`CLIENT`]. `folder` must be empty or absent, and belongs to the
    /// network alone. `program` is `plinth-chaos` (see [`crate::child`]).
    pub fn create(folder: &Path, nodes: &[impl AsRef<str>], lifetime: Lifetime, program: &Path) -> io::Result<Network> {
        let hosts: Vec<String> = [CLIENT].into_iter().chain(nodes.iter().map(AsRef::as_ref)).map(Into::into).collect();
        footprint::check_names(hosts.iter().map(String::as_str).chain([HUB]))?;
        if nodes.len() > NODES_MAX {
            return Err(failed(format!("a network has at most {NODES_MAX} nodes")));
        }
        let footprint = Footprint::create(folder, program)?;
        let mut network = Network { hosts, router: Mutex::new(None), footprint };
        fs::create_dir(network.footprint.folder().join(footprint::NODES_FOLDER))?;
        for host in network.hosts.iter().map(String::as_str).chain([HUB]) {
            let path = network.namespace(host);
            File::create_new(&path)?;
            on_own_thread(|| kernel::new_network_namespace(&path))?;
        }
        network.connect()?;
        fs::write(network.footprint.folder().join(HOSTS_FILE), serde_json::to_vec(&network.hosts)?)?;
        network.footprint.set_lifetime(lifetime)?;
        Ok(network)
    }

    /// Opens a network that another process has made. Dropping the result leaves the network as it is.
    pub fn open(folder: &Path) -> io::Result<Network> {
        let footprint = Footprint::open(folder)?;
        let hosts = serde_json::from_slice(&fs::read(footprint.folder().join(HOSTS_FILE))?)?;
        Ok(Network { hosts, router: Mutex::new(None), footprint })
    }

    /// Kills every process in the nodes' namespaces, and removes the namespaces and the folder.
    pub fn remove(self) -> io::Result<()> {
        drop(self.router);
        self.footprint.remove()
    }

    /// Returns the address of a node or of [`CLIENT`]: 10.99.0.1 for the client, then the nodes in their order.
    pub fn address(&self, host: &str) -> io::Result<Ipv4Addr> {
        let index = self.hosts.iter().position(|name| name == host);
        index.map(address_at).ok_or_else(|| failed(format!("the network has no host `{host}`")))
    }

    /// Returns a command that runs `program` on a host. The child's process id is that of `program`.
    pub fn command(&self, host: &str, program: impl AsRef<OsStr>) -> io::Result<Command> {
        self.address(host)?;
        Ok(self.command_in(host, program.as_ref()))
    }

    /// Moves the calling thread to [`CLIENT`] for good. Threads and processes that it starts afterwards are there too.
    pub fn enter(&self) -> io::Result<()> {
        kernel::enter_network_namespace(&File::open(self.namespace(CLIENT))?)
    }

    /// Runs `work` on a thread that is on `host`. A socket that it returns stays on that host.
    pub fn within<T: Send>(&self, host: &str, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        self.address(host)?;
        self.within_namespace(host, work)
    }

    /// Drops every packet on `links` for `duration`. The last call for a link decides when that ends.
    pub fn partition(&self, links: &[Link], duration: Duration) -> io::Result<()> {
        self.add_elements("dropped", links, duration)
    }

    /// Answers every TCP packet on `links` with a reset for `duration`.
    pub fn reset(&self, links: &[Link], duration: Duration) -> io::Result<()> {
        self.add_elements("reset_links", links, duration)
    }

    /// Sends the packets on `links` through the router for `duration`. The last call for a link decides.
    ///
    /// The router is a thread of this process. When it ends, packets take the direct way again.
    pub fn impair(&self, links: &[Link], impairment: Impairment, seed: u64, duration: Duration) -> io::Result<()> {
        impairment.check().map_err(failed)?;
        let pairs = self.pairs(links)?;
        let mut router = self.router();
        if router.is_none() {
            let device = self.within_namespace(HUB, || kernel::new_tun("router"))?;
            let route = "route replace default dev router table 1";
            self.batch(HUB, &format!("link set router mtu {MTU_BYTES} txqueuelen 4096 up\n{route}\n"))?;
            *router = Some(Router::start(device)?);
        }
        router.iter().for_each(|router| router.impair(&pairs, impairment, seed));
        self.add_elements("routed", links, duration)
    }

    /// Ends every fault now, also those of other processes.
    pub fn heal(&self) -> io::Result<()> {
        self.nft(&["dropped", "reset_links", "routed"].map(|set| format!("flush set ip chaos {set}\n")).concat())
    }

    /// Returns how many packets the faults have met.
    pub fn counters(&self) -> io::Result<Counters> {
        let listing = footprint::run(self.command_in(HUB, "nft".as_ref()).args(["-j", "list", "counters"]), "")?;
        let listing: serde_json::Value = serde_json::from_str(&listing)?;
        let packets = |name: &str| {
            let mut counters = listing["nftables"].as_array().into_iter().flatten().map(|item| &item["counter"]);
            let packets = counters.find(|counter| counter["name"] == name).and_then(|found| found["packets"].as_u64());
            packets.ok_or_else(|| failed(format!("nft lists no counter `{name}`")))
        };
        let router = self.router().as_ref().map(Router::counters).unwrap_or_default();
        Ok(Counters { dropped: packets("drops")?, reset: packets("resets")?, router })
    }

    fn connect(&self) -> io::Result<()> {
        self.within_namespace(HUB, || {
            // These files belong to the namespace of the thread that opens them. Packets return from the router on
            // an interface that their source has no route to.
            fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
            fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "0")?;
            fs::write("/proc/sys/net/ipv4/conf/default/rp_filter", "0")
        })?;
        let mut hub = String::from("link set lo up\nrule add fwmark 1 table 1\n");
        for (index, host) in self.hosts.iter().enumerate() {
            let (namespace, address) = (self.namespace(host), address_at(index));
            let peer = format!("peer name eth0 mtu {MTU_BYTES} netns \"{}\"", namespace.display());
            hub += &format!("link add v{index} mtu {MTU_BYTES} type veth {peer}\n");
            hub += &format!("address add {HUB_ADDRESS} peer {address} dev v{index}\nlink set v{index} up\n");
        }
        self.batch(HUB, &hub)?;
        for (index, host) in self.hosts.iter().enumerate() {
            let address = format!("address add {} peer {HUB_ADDRESS} dev eth0", address_at(index));
            let route = format!("route add 10.99.0.0/24 via {HUB_ADDRESS}");
            self.batch(host, &format!("link set lo up\n{address}\nlink set eth0 up\n{route}\n"))?;
        }
        self.nft(RULES)
    }

    fn add_elements(&self, set: &str, links: &[Link], duration: Duration) -> io::Result<()> {
        self.nft(&elements_script(set, &self.pairs(links)?, duration))
    }

    fn pairs(&self, links: &[Link]) -> io::Result<Vec<(Ipv4Addr, Ipv4Addr)>> {
        if links.is_empty() {
            return Err(failed("a fault of the network needs at least one link"));
        }
        let pairs = links.iter().map(|link| Ok((self.address(&link.from)?, self.address(&link.to)?)));
        let mut pairs = pairs.collect::<io::Result<Vec<_>>>()?;
        pairs.sort();
        pairs.dedup();
        Ok(pairs)
    }

    fn nft(&self, script: &str) -> io::Result<()> {
        footprint::run(self.command_in(HUB, "nft".as_ref()).args(["-f", "-"]), script).map(drop)
    }

    fn batch(&self, host: &str, script: &str) -> io::Result<()> {
        footprint::run(self.command_in(host, "ip".as_ref()).args(["-batch", "-"]), script).map(drop)
    }

    /// Not `ip netns exec`: it copies the mounts, and the copy would keep a disk mounted through a power cut.
    fn command_in(&self, host: &str, program: &OsStr) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(host).display())).arg("--").arg(program);
        command
    }

    fn within_namespace<T: Send>(&self, host: &str, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let namespace = File::open(self.namespace(host))?;
        on_own_thread(|| kernel::enter_network_namespace(&namespace).and_then(|()| work()))
    }

    fn namespace(&self, host: &str) -> PathBuf {
        match host {
            CLIENT | HUB => self.footprint.folder().join(host),
            node => self.footprint.folder().join(footprint::NODES_FOLDER).join(node),
        }
    }

    fn router(&self) -> MutexGuard<'_, Option<Router>> {
        self.router.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address_at(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, u8::try_from(index + 1).expect("there are at most NODES_MAX nodes"))
}

fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// One transaction. Adding an element that exists keeps its old timeout, and deleting one that does not is an error.
fn elements_script(set: &str, pairs: &[(Ipv4Addr, Ipv4Addr)], duration: Duration) -> String {
    // A timeout of zero would mean "for ever". nft refuses large numbers of milliseconds.
    let ms = duration.as_millis().max(1);
    let timeout = format!(" timeout {}s{}ms", ms / 1000, ms % 1000);
    let line = |verb: &str, timeout: &str| {
        let elements: Vec<String> = pairs.iter().map(|(from, to)| format!("{from} . {to}{timeout}")).collect();
        format!("{verb} element ip chaos {set} {{ {} }}\n", elements.join(", "))
    };
    [line("add", " timeout 1h"), line("delete", ""), line("add", &timeout)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_between_overlapping_groups_are_distinct_and_never_loops() {
        let text = |links: Vec<Link>| links.iter().map(|link| format!("{}{}", link.from, link.to)).collect::<Vec<_>>();
        assert_eq!(text(Link::one_way(&["a"], &["a", "b", "c"])), ["ab", "ac"]);
        assert_eq!(text(Link::both_ways(&["a", "b"], &["a", "b", "c"])), ["ab", "ac", "ba", "bc", "ca", "cb"]);
    }

    #[test]
    fn no_fault_is_without_a_timeout() {
        let last = |duration| {
            let script = elements_script("dropped", &[(address_at(1), address_at(2))], duration);
            script.lines().last().unwrap().to_string()
        };
        assert_eq!(last(Duration::ZERO), "add element ip chaos dropped { 10.99.0.2 . 10.99.0.3 timeout 0s1ms }");
        assert!(last(Duration::from_millis(61_500)).ends_with("timeout 61s500ms }"));
    }
}
