//! The demands that an enforced profile makes on a node's settings and drives, beyond those of `security.profile`.

use crate::config::security_profile::LOCKOUT_SECONDS_MIN;
use crate::config::{Config, KeysInLogs, RoleName};
use plinth_diagnostics::inspection::facts::Breach;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// Returns whether only private networks reach a listening address. A wildcard may be reached from anywhere.
fn is_private(address: &str) -> bool {
    match address.parse::<SocketAddr>().map(|address| address.ip()) {
        Ok(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_private() || ip.is_link_local(),
        Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
        Err(_) => crate::config::is_loopback(address),
    }
}

/// Returns what a node does that the profile of a level forbids. Blocks.
pub fn breaches(config: &Config, level: u8) -> Vec<Breach> {
    let (gateway, is_gateway, mut found) = (&config.gateway, config.has_role(RoleName::Gateway), Vec::new());
    let mut demand =
        |holds: bool, topic: &str, text: String| found.extend((!holds).then(|| Breach { topic: topic.into(), text }));
    demand(config.security.profile.level() >= level, "profile", format!("security.profile must be vn-l{level}"));
    demand(config.audit.syslog.is_some(), "syslog", "audit.syslog must name a server".into());
    demand(is_private(&config.observability.listen), "health", "observability.listen must be a private address".into());
    let is_traced_in_clear = config.tracing.otlp_url.is_some() && config.tracing.ca_certificate.is_none();
    demand(!is_traced_in_clear, "tls", "tracing.ca_certificate must be set".into());
    if is_gateway {
        demand(gateway.tls_certificate.is_some(), "tls", "gateway.tls_certificate must be set".into());
        let events = gateway.event_targets.iter().map(|it| ("event_targets", &it.name, &it.ca_certificate));
        let replicas =
            gateway.replication_targets.iter().map(|it| ("replication_targets", &it.name, &it.ca_certificate));
        let issuers = gateway.oidc_issuers.iter().map(|it| ("oidc_issuers", &it.url, &it.ca_certificate));
        for (key, name, authority) in events.chain(replicas).chain(issuers) {
            demand(authority.is_some(), "tls", format!("gateway.{key}: {name} must have TLS and a ca_certificate"));
        }
        let locks = gateway.lockout_failures > 0 && gateway.lockout_known_source_failures > 0;
        demand(locks, "lockout", "gateway.lockout_failures and lockout_known_source_failures must not be 0".into());
        let text = format!("gateway.lockout_seconds must be at least {LOCKOUT_SECONDS_MIN}");
        demand(gateway.lockout_seconds >= LOCKOUT_SECONDS_MIN, Breach::LOCKOUT_TIME, text);
        demand(config.s3.default_block_public_access, "public", "s3.default_block_public_access must be true".into());
    }
    found.extend(plain_drives(config));
    found
}

/// Returns the folders of a node that are not known to be on encrypted drives. Blocks.
fn plain_drives(config: &Config) -> Vec<Breach> {
    let disks = if config.has_role(RoleName::Storage) {
        crate::disks::list::present_folders(&config.node.data, &config.storage.disks)
    } else {
        Ok(BTreeMap::new())
    };
    let disks = match disks {
        Ok(disks) => disks,
        Err(error) => return vec![Breach { topic: Breach::DRIVES.into(), text: error.text }],
    };
    let judge = |(folder, is_added): (PathBuf, bool)| {
        let topic = if is_added { Breach::ADDED_DRIVES } else { Breach::DRIVES };
        check_drive(config, &folder).err().map(|text| Breach { topic: topic.into(), text })
    };
    [(config.node.data.clone(), false)].into_iter().chain(disks).filter_map(judge).collect()
}

/// Returns whether a file or a folder is on dm-crypt. One that is not made yet lies on its parent's drive.
fn is_encrypted(path: &Path) -> std::io::Result<bool> {
    let path = std::path::absolute(path)?;
    let mut answers = path.ancestors().map(crate::swap::is_encrypted);
    answers.find(|answer| !answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)).unwrap_or(Ok(false))
}

/// Returns whether the files and folders of a console or a backup agent are all known to be on dm-crypt. Blocks.
pub fn are_encrypted<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> bool {
    paths.into_iter().all(|path| is_encrypted(path).unwrap_or(false))
}

/// Fails unless the drive of a folder is known to be encrypted. Blocks.
pub(crate) fn check_drive(config: &Config, folder: &Path) -> Result<(), String> {
    let name = folder.display();
    if config.security.self_encrypting_drives {
        return Ok(());
    }
    match is_encrypted(folder) {
        Ok(true) => Ok(()),
        Ok(false) => {
            Err(format!("{name} must be on dm-crypt, unless security.self_encrypting_drives attests the drives"))
        }
        Err(error) => Err(format!("{name} must be on dm-crypt, but its drive can't be looked at: {error}")),
    }
}

/// Returns what only the compliance report asks of a node. `status` reads a figure of `/proc/self/status`. Blocks.
pub fn weaknesses(config: &Config, status: impl Fn(&str) -> Option<u64>) -> Vec<Breach> {
    let is_set = |name| status(name).is_some_and(|figure| figure > 0);
    let sends_data = config.has_role(RoleName::Gateway) || config.has_role(RoleName::Meta);
    let observability = &config.observability;
    let time_service = crate::clock::check_synchronised();
    let demands = [
        (
            crate::swap::exposed_areas(config).is_empty() || is_set("VmLck:"),
            "swap",
            "its memory may be swapped as plaintext",
        ),
        (config.log.keys != KeysInLogs::Full, "log", "log.keys puts the names of objects into the log"),
        (!sends_data || config.location.allowed_places.is_some(), "places", "location.allowed_places is not set"),
        (
            observability.tls_certificate.is_some() || crate::config::is_loopback(&observability.listen),
            "health-tls",
            "its health port is plain HTTP: set observability.tls_certificate",
        ),
        (time_service.is_ok(), "time-service", time_service.as_ref().err().map_or("", String::as_str)),
        (is_set("Uid:"), "service", "it runs as root"),
        (
            is_set("NoNewPrivs:") && is_set("Seccomp:"),
            "service",
            "it may gain privileges, or has no filter of system calls",
        ),
    ];
    demands
        .into_iter()
        .filter(|(holds, ..)| !holds)
        .map(|(_, topic, text)| Breach { topic: topic.into(), text: text.into() })
        .collect()
}

/// Fails with all breaches, if the cluster enforces a profile. Blocks.
pub fn check(config: &Config, profile: Option<u8>) -> Result<(), String> {
    let Some(level) = profile else { return Ok(()) };
    let texts: Vec<String> =
        breaches(config, level).into_iter().filter(Breach::stops_start).map(|breach| breach.text).collect();
    if texts.is_empty() {
        Ok(())
    } else {
        Err(format!("the cluster enforces the profile vn-l{level}: {}", texts.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_local::files;

    #[test]
    fn a_drive_that_has_failed_or_is_not_mounted_does_not_keep_its_node_from_starting() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("plinth.toml");
        files::write_public(&file, crate::config::default_text().as_bytes()).unwrap();
        let mut config = Config::load(&file, &[]).unwrap();
        let [failed, unmounted, plain, new] =
            ["failed", "unmounted", "plain", "new"].map(|name| folder.path().join(name));
        for made in [&config.node.data, &unmounted, &plain, &new] {
            files::make_folder(made).unwrap();
        }
        files::write_public(&plain.join("superblock"), b"").unwrap();
        let known = [&failed, &unmounted, &plain]
            .map(|path| format!("[[disk]]\npath = {path:?}\nid = \"1\"\nincarnation = 1\nadded = false\n"));
        let memory = format!("version = 1\n{}", known.concat());
        files::write_public(&config.node.data.join("disks.toml"), memory.as_bytes()).unwrap();
        config.storage.disks = vec![failed, unmounted, plain, new];
        let texts = Vec::from_iter(breaches(&config, 3).into_iter().map(|breach| breach.text)).concat();
        let is_demanded = config.storage.disks.iter().map(|disk| texts.contains(&*disk.to_string_lossy()));
        let is_plain = !crate::swap::is_encrypted(folder.path()).unwrap();
        assert_eq!(Vec::from_iter(is_demanded), [false, false, is_plain, is_plain], "{texts}");
    }
}
