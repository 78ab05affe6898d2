//! The memory budgets and threads that a node chooses for its machine.
//!
//! Several roles may share a server, so each takes only a part of the memory: a gateway about a third, and a storage node at
//! most an eighth for its bytes in flight. A gateway's budgets together also fit a small control group.

use crate::config::{Config, GatewaySection, RoleName};
use plinth_client::ClientConfig;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::{Code, FRAGMENT_BYTES_MAX};
use std::fmt;

pub use plinth_env::processors;

/// What a gateway needs beside its budgets and its cache: code, the IAM directory, small caches and rebuilds.
const GATEWAY_BASE_BYTES: u64 = 256 << 20;
/// On a large server, each budget of a gateway is one in so many parts of the memory that remains.
const GATEWAY_PARTS: u64 = 16;
/// The least of the budgets for which requests wait: one body of any kind fits.
const BUDGET_BYTES_MIN: u64 = plinth_gateway::BODY_BYTES_IN_FLIGHT_MIN;
/// The most of any budget. It holds what a link of 100 Gbit/s brings in over half a second.
const BUDGET_BYTES_MAX: u64 = 8 << 30;
/// The erasure code that is assumed where the cluster's is not known.
const USUAL_CODE: Code = Code::new(3, 2);

/// What a process may use of its server.
#[derive(Debug, Clone, Copy)]
pub struct Server {
    /// The machine's memory, or the limit of the process's control group.
    pub memory_bytes: u64,
    /// The processors.
    pub processors: usize,
}

impl Server {
    /// Returns what this process may use, or what its settings for tests pretend.
    pub fn own(config: &Config) -> Self {
        let memory_bytes = match config.test.memory_bytes {
            0 => crate::machine_facts::memory_bytes(),
            pretended => pretended,
        };
        Server { memory_bytes, processors: processors() }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.processors == 1 { "" } else { "s" };
        write!(f, "{} of memory and {} processor{plural}", bytes_text(self.memory_bytes), self.processors)
    }
}

/// The memory of a gateway, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayBudgets {
    /// For request bodies and large responses.
    pub body: u64,
    /// For the stripes that uploads are writing.
    pub stripes: u64,
    /// For the data of uploads that don't have enough for a stripe yet.
    pub gathering: u64,
    /// For downloads.
    pub reads: u64,
    /// For the cache of object data.
    pub cache: u64,
}

impl GatewayBudgets {
    /// Chooses the budgets that the settings leave open.
    pub fn choose(settings: &GatewaySection, memory_bytes: u64) -> Self {
        let left = memory_bytes.saturating_sub(GATEWAY_BASE_BYTES).saturating_sub(settings.cache_bytes);
        // A machine of middling size gets the usual amount, unless that is more than one in `parts` of its memory.
        let budget = |usual: u64, parts: u64| {
            (left / GATEWAY_PARTS).max(usual.min(left / parts)).clamp(BUDGET_BYTES_MIN, BUDGET_BYTES_MAX)
        };
        GatewayBudgets {
            body: match settings.body_bytes_max {
                GatewaySection::BY_MEMORY => budget(plinth_gateway::BODY_BYTES_IN_FLIGHT, 4),
                bytes => bytes,
            },
            stripes: budget(plinth_client::WRITE_BYTES_MAX as u64, 6),
            gathering: (left / GATEWAY_PARTS).min(BUDGET_BYTES_MAX),
            reads: budget(plinth_client::READ_BYTES_MAX as u64, 8),
            cache: settings.cache_bytes,
        }
    }

    /// Returns the memory of a gateway whose budgets are all spent on stripes of this code, without the buffers of its connections.
    pub fn total(&self, code: Code) -> u64 {
        // The budget of stripes and its reserve each admit one stripe, however large that is.
        let stripe = (u64::from(code.k) + u64::from(code.m)) * FRAGMENT_BYTES_MAX as u64;
        let stripes = self.stripes.max(stripe) + (self.stripes / plinth_client::RESERVE_PART as u64).max(stripe);
        // While disks fail, a stripe is copied to be sent again or to be split.
        let copies = stripes;
        let body_reserve = self.body / plinth_gateway::BODY_RESERVE_PART;
        let parts = [self.body, body_reserve, stripes, copies, self.gathering, self.reads, self.cache];
        parts.into_iter().fold(GATEWAY_BASE_BYTES, u64::saturating_add)
    }

    /// Gives the gateway's client its budgets. Rotating disks answer so late that all read buffers may be in flight.
    pub(crate) fn apply(&self, client: &mut ClientConfig, has_rotating_disks: bool) {
        client.write_bytes_max = self.stripes as usize;
        client.gather_bytes_max = self.gathering as usize;
        client.pool_bytes_max = client.write_bytes_max + client.gather_bytes_max;
        client.read_bytes_max = self.reads as usize;
        client.cache_bytes = self.cache as usize;
        if has_rotating_disks {
            client.fetch_bytes_max = client.fetch_bytes_max.max(client.read_bytes_max);
        }
    }
}

/// Returns how many threads carry a node's tasks: one for each processor where the node is a gateway; else half as
/// many, since disks, Raft log and databases have threads of their own, and each idle worker costs wake-ups.
pub fn worker_threads(roles: &[RoleName], processors: usize) -> usize {
    if roles.contains(&RoleName::Gateway) { processors } else { (processors / 2).max(1) }
}

/// One budget or number of threads.
#[derive(Debug, Clone, Copy)]
pub struct Choice {
    /// A name for programs. That of a budget ends in `_bytes`.
    pub name: &'static str,
    /// Bytes or threads.
    pub value: u64,
    /// What the value is for.
    pub purpose: &'static str,
}

impl Choice {
    /// Returns the value for people.
    pub fn text(&self) -> String {
        if self.name.ends_with("_bytes") { bytes_text(self.value) } else { self.value.to_string() }
    }
}

/// Returns what the roles choose on a server, with these settings of the gateway, these drives and this erasure code.
pub fn choices(
    roles: &[RoleName],
    gateway: &GatewaySection,
    drives: &[DeviceClass],
    code: Code,
    server: Server,
) -> Vec<Choice> {
    let mut choices = Vec::new();
    let mut add = |name, value, purpose| choices.push(Choice { name, value, purpose });
    if roles.contains(&RoleName::Gateway) {
        let budgets = GatewayBudgets::choose(gateway, server.memory_bytes);
        add("gateway_body_bytes", budgets.body, "request bodies and large responses");
        add("gateway_stripe_bytes", budgets.stripes, "the stripes that uploads are writing");
        add("gateway_gathering_bytes", budgets.gathering, "uploads that gather data for their next stripe");
        add("gateway_read_bytes", budgets.reads, "downloads");
        add(
            "gateway_total_bytes",
            budgets.total(code),
            "the gateway's budgets, reserves and cache, without its connections",
        );
        add("gateway_md5_threads", plinth_gateway::hashing_threads(server.processors) as u64, "the MD5s of uploads");
    }
    if roles.contains(&RoleName::Storage) {
        let bytes = plinth_storage::bytes_in_flight_for(drives.iter().copied(), server.memory_bytes);
        add("storage_in_flight_bytes", bytes, "reads and writes of all disks");
    }
    if roles.contains(&RoleName::Meta) {
        let threads = plinth_state::store::rocks::compaction_threads_for(server.processors) as u64;
        add("meta_compaction_threads", threads, "compactions; at most one for each shard, and at least one for 32");
    }
    choices
}

/// Returns what a node with this configuration chooses on this machine. Blocks. It leaves out the budget of the disks if
/// their list can't be read.
pub fn choices_of(config: &Config, server: Server) -> Vec<Choice> {
    let drives = crate::disks::classes(config);
    let roles =
        Vec::from_iter(config.node.roles.iter().copied().filter(|role| *role != RoleName::Storage || drives.is_ok()));
    let threads = worker_threads(&config.node.roles, server.processors) as u64;
    let mut choices = choices(&roles, &config.gateway, &drives.unwrap_or_default(), USUAL_CODE, server);
    choices.push(Choice { name: "worker_threads", value: threads, purpose: "requests and calls between nodes" });
    choices
}

/// Logs what a node has chosen at its start.
pub(crate) fn log_choices(config: &Config) {
    let server = Server::own(config);
    let chosen = Vec::from_iter(choices_of(config, server).iter().map(|it| format!("{}={}", it.name, it.value)));
    tracing::info!(event = "budgets", chosen = chosen.join(" "), "budgets and threads are chosen for {server}");
}

/// Warns if a gateway's settings and the widest erasure code of its cluster need more memory than it may use.
pub(crate) fn check_gateway(config: &Config, map: &ClusterMap) {
    let memory_bytes = Server::own(config).memory_bytes;
    let budgets = GatewayBudgets::choose(&config.gateway, memory_bytes);
    let total = map.pools().ids().map(|pool| budgets.total(map.striping(pool).code)).max().unwrap_or_default();
    if total > memory_bytes {
        tracing::warn!(
            event = "budgets_too_large",
            "under load the gateway may need {}, which is more than it may use; give it more memory, lower \
             gateway.cache_bytes, or set gateway.body_bytes_max = 0",
            bytes_text(total)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn of_new_gateway(memory_mib: u64) -> GatewayBudgets {
        GatewayBudgets::choose(&GatewaySection::of_new_node(true), memory_mib * MIB)
    }

    #[test]
    fn a_gateways_budgets_fit_its_memory_and_grow_with_it() {
        let mut before = 0;
        for memory_mib in (1024..600_000).step_by(64) {
            let total = of_new_gateway(memory_mib).total(USUAL_CODE);
            assert!(before <= total && total <= memory_mib * MIB, "{total} of {memory_mib} MiB");
            assert!(memory_mib < 16 << 10 || total <= memory_mib * MIB * 2 / 5, "other roles have no room");
            before = total;
        }
        assert_eq!(of_new_gateway(3 << 10).stripes, 288 * MIB);
        assert_eq!(of_new_gateway(1 << 20).stripes, BUDGET_BYTES_MAX);
    }

    #[test]
    fn the_total_has_room_for_two_stripes_of_a_wide_code_and_their_copies() {
        let budgets = of_new_gateway(1 << 10);
        assert!(budgets.total(Code::new(28, 4)) > GATEWAY_BASE_BYTES + budgets.cache + 4 * 128 * MIB);
    }

    #[test]
    fn explicit_settings_stand_whatever_the_memory() {
        let settings = GatewaySection { body_bytes_max: 3000 * MIB, cache_bytes: u64::MAX, ..Default::default() };
        for memory_bytes in [0, 1 << 30, 1 << 40] {
            let budgets = GatewayBudgets::choose(&settings, memory_bytes);
            assert_eq!((budgets.body, budgets.cache, budgets.stripes), (3000 * MIB, u64::MAX, BUDGET_BYTES_MIN));
        }
    }

    #[test]
    fn a_storage_node_follows_its_drives_within_an_eighth_of_its_memory() {
        let in_flight_mib = |class, drives, memory_mib: u64| {
            plinth_storage::bytes_in_flight_for(vec![class; drives], memory_mib * MIB) / MIB
        };
        assert_eq!(in_flight_mib(DeviceClass::Nvme, 4, 65_536), 128);
        assert_eq!(in_flight_mib(DeviceClass::Nvme, 24, 65_536), 448);
        assert_eq!(in_flight_mib(DeviceClass::Hdd, 36, 65_536), 1280);
        assert_eq!(in_flight_mib(DeviceClass::Hdd, 36, 2048), 256);
    }
}
