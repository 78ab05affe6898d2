//! Collects the facts about a node's machine that `plinth doctor` checks, such as mounts, limits and certificates. A
//! fact that cannot be determined is absent.

use crate::config::{Config, RoleName, parse_meta_peer};
use plinth_diagnostics::inspection::facts::{Certificate, Folder, HEALTH_PURPOSE, Machine, Mount, Route};
use plinth_local::files;
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

fn text(file: &str) -> String {
    files::read_verbatim(Path::new(file)).unwrap_or_default()
}

/// Returns the number after a name in a file of `/proc`.
fn figure(file: &str, name: &str, column: usize) -> Option<u64> {
    text(file).lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().nth(column)?.parse().ok())
}

/// Returns the memory that this process may use: the machine's, or less by the limit of a control group around it.
pub fn memory_bytes() -> u64 {
    let limits = limit_files(&text("/proc/self/cgroup")).into_iter().filter_map(|file| figure(&file, "", 0));
    limits.fold(figure("/proc/meminfo", "MemTotal:", 0).unwrap_or(0) << 10, u64::min)
}

/// Returns the files that may limit the memory of a process, given its lines of `/proc/self/cgroup`.
fn limit_files(groups: &str) -> Vec<String> {
    let own = |is_meant: fn(&str) -> bool| {
        let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        Path::new(lines.find(|(controllers, _)| is_meant(controllers)).map_or("/", |(_, path)| path)).ancestors()
    };
    // Above `memory.high` the kernel slows a process down so much that it is a limit too.
    let of_v2 = own(str::is_empty)
        .flat_map(|group| ["max", "high"].map(|limit| format!("/sys/fs/cgroup{}/memory.{limit}", group.display())));
    let of_v1 = own(|controllers| controllers.split(',').any(|name| name == "memory"))
        .map(|group| format!("/sys/fs/cgroup/memory{}/memory.limit_in_bytes", group.display()));
    of_v2.chain(of_v1).collect()
}

/// Returns the mounts that this process sees; a later one covers an earlier one.
pub fn mounts() -> Vec<Mount> {
    parse_mounts(&text("/proc/self/mountinfo"))
}

pub(crate) fn parse_mounts(table: &str) -> Vec<Mount> {
    let parse = |line: &str| {
        let (mount, system) = line.split_once(" - ")?;
        let (mount, system): (Vec<&str>, Vec<&str>) = (mount.split(' ').collect(), system.split(' ').collect());
        let options = mount.get(5)?.split(',').chain(system.get(2)?.split(',')).map(str::to_owned).collect();
        let point = mount[4].replace("\\040", " ").into();
        Some(Mount { point, numbers: mount[2].into(), device: system[1].into(), kind: system[0].into(), options })
    };
    table.lines().filter_map(parse).collect()
}

/// Returns the mount that a path without symbolic links is on.
pub fn mount_of<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts.iter().filter(|mount| path.starts_with(&mount.point)).max_by_key(|mount| mount.point.as_os_str().len())
}

/// Checks that this process can use io_uring, if a role of the node needs it.
pub fn check_io_uring(config: &Config) -> Result<(), String> {
    if config.has_role(RoleName::Meta) || config.has_role(RoleName::Storage) {
        plinth_journal::try_io_uring().map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Looks at this machine as a node with this configuration and these disks meets it. Blocks.
pub fn look(config: &Config, disks: &[PathBuf]) -> Machine {
    let (mounts, is_gateway) = (mounts(), config.has_role(RoleName::Gateway));
    let data = config.has_role(RoleName::Meta).then(|| folder_facts(&mounts, &config.node.data, false));
    let s3 = config.gateway.tls_certificate.as_ref().filter(|_| is_gateway);
    let certificates = [
        ("node", Some(&config.security.certificate)),
        ("s3", s3),
        (HEALTH_PURPOSE, config.observability.tls_certificate.as_ref()),
    ];
    let is_open = !crate::config::is_loopback(&config.gateway.listen) && config.gateway.trusted_proxies.is_empty();
    Machine {
        kernel: text("/proc/sys/kernel/osrelease").trim().into(),
        clock_offset_ms: None,
        open_files_max: figure("/proc/self/limits", "Max open files", 1),
        memory_available_bytes: figure("/proc/meminfo", "MemAvailable:", 0).map(|kib| kib << 10),
        routes: config.cluster.meta.iter().filter_map(|peer| Some(route_facts(parse_meta_peer(peer)?.1))).collect(),
        folders: data.into_iter().chain(disks.iter().map(|disk| folder_facts(&mounts, disk, true))).collect(),
        certificates: certificates.into_iter().filter_map(|(what, file)| certificate_facts(what, file?)).collect(),
        breaches: Some(crate::compliance::breaches(config, 3)),
        weaknesses: Some(crate::compliance::weaknesses(config, |name| figure("/proc/self/status", name, 0))),
        edition: plinth_protocol::access::PROFILE_EDITION,
        profile: config.security.profile.level(),
        scrub_every_seconds: config.scrub.every_seconds,
        lacks_cache: is_gateway && config.gateway.cache_bytes == 0,
        has_attested_drives: config.security.self_encrypting_drives,
        s3: is_gateway.then(|| {
            (
                format!("{}://{}", if s3.is_some() { "https" } else { "http" }, config.gateway.listen),
                config.gateway.region.clone(),
            )
        }),
        s3_issuer: s3.and_then(|file| plinth_transport::certificate::issuer_of(&files::read_text(file).ok()?).ok()),
        plain_s3: (is_gateway && s3.is_none() && is_open).then(|| config.gateway.listen.clone()),
    }
}

/// Looks at a folder. Blocks.
pub fn folder_facts(mounts: &[Mount], path: &Path, is_disk: bool) -> Folder {
    let mount = files::real_path(path).ok().and_then(|path| mount_of(mounts, &path)).cloned();
    let root = mount_of(mounts, Path::new("/"));
    let is_on_root = mount.as_ref().zip(root).is_some_and(|(mount, root)| mount.numbers == root.numbers);
    let space = rustix::fs::statvfs(path).ok();
    let free_percent = space.and_then(|space| space.f_bavail.saturating_mul(100).checked_div(space.f_blocks));
    Folder { path: path.into(), is_disk, mount, is_on_root, free_percent }
}

fn route_facts(to: String) -> Route {
    let mtu = || {
        let address = to.to_socket_addrs()?.next().ok_or(std::io::ErrorKind::NotFound)?;
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        // Connecting a datagram socket chooses its route, and sends nothing.
        let socket = rustix::net::socket(family, SocketType::DGRAM, None)?;
        rustix::net::connect(&socket, &address)?;
        let own = SocketAddr::try_from(rustix::net::getsockname(&socket)?)?;
        let mtu = if address.is_ipv4() { sockopt::ip_mtu(&socket)? } else { sockopt::ipv6_mtu(&socket)? };
        Ok::<_, std::io::Error>((own.ip() != address.ip() && !address.ip().is_loopback()).then_some(mtu))
    };
    match mtu() {
        Ok(mtu) => Route { to, mtu, error: None },
        Err(error) => Route { to, mtu: None, error: Some(error.to_string()) },
    }
}

fn certificate_facts(purpose: &str, file: &Path) -> Option<Certificate> {
    let (from, until) = plinth_transport::certificate::validity(&files::read_text(file).ok()?).ok()?;
    let left = until.duration_since(crate::clock::wall_clock());
    let left_seconds = left.map_or_else(|past| -1 - past.duration().as_secs() as i64, |left| left.as_secs() as i64);
    Some(Certificate {
        purpose: purpose.into(),
        left_seconds,
        life_seconds: until.duration_since(from).ok()?.as_secs(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_memory_are_looked_for_in_both_versions_of_control_groups() {
        let files = limit_files("5:cpu,cpuacct:/other\n4:memory:/system.slice/plinth.service\n0::/unified\n");
        for wanted in [
            "/sys/fs/cgroup/unified/memory.max",
            "/sys/fs/cgroup/memory/system.slice/plinth.service/memory.limit_in_bytes",
            // A container sees its own group as the root.
            "/sys/fs/cgroup/memory//memory.limit_in_bytes",
        ] {
            assert!(files.contains(&wanted.into()), "{wanted} in {files:?}");
        }
        assert!(!files.concat().contains("other"));
    }
}
