//! The folder and the configuration of a node that joins: what its options say, and what it inherits from the cluster.

use super::options::JoinArgs;
use crate::init::https::{self, Https};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_diagnostics::inspection::facts::Breach;
use plinth_local::files;
use plinth_node::certificates::peers::PeerCheck;
use plinth_node::config::inheritance::Inheritance;
use plinth_node::config::security_profile::SecurityProfile;
use plinth_node::config::*;
use plinth_protocol::meta::JoinReply;
use plinth_transport::authority::NodeKey;
use std::path::{Path, PathBuf};

/// Returns folders as the node must name them: it would look for a relative path below its own folder.
fn absolute(folders: &[PathBuf]) -> Vec<PathBuf> {
    folders.iter().map(|folder| std::path::absolute(folder).unwrap_or_else(|_| folder.clone())).collect()
}

fn storage(args: &JoinArgs, folder: &Path) -> StorageSection {
    let lacks_disks = args.roles.contains(&RoleName::Storage) && args.disk.is_empty();
    StorageSection {
        disks: if lacks_disks { vec![folder.join("d0")] } else { absolute(&args.disk) },
        hdd_disks: absolute(&args.hdd_disk),
        nvme_disks: absolute(&args.nvme_disk),
        segment_bytes: args.segment_mib << 20,
        ..StorageSection::default()
    }
}

/// Returns the files of the health port's certificate and key. They are those that `plinth cert s3` renews, unless S3 has others.
fn health_files(args: &JoinArgs) -> Option<[&'static str; 2]> {
    let own = args.health_certificate.as_ref()?;
    Some(if args.s3_certificate.as_ref().is_some_and(|s3| s3 != own) {
        ["health.crt", "health.key"]
    } else {
        https::FILES
    })
}

/// Returns the configuration, apart from what the node's admission tells.
fn configuration(args: &JoinArgs, folder: &Path, inherited: &Inheritance) -> Config {
    let has_https = args.s3_certificate.is_some();
    Config {
        node: NodeSection { name: args.name.clone(), roles: args.roles.clone(), data: "data".into(), incarnation: 1 },
        transport: TransportSection {
            listen: args.listen.to_string(),
            advertise: None,
            sealed_once: inherited.sealed_once,
        },
        security: SecuritySection {
            profile: inherited.profile,
            self_encrypting_drives: args.self_encrypting_drives,
            ..SecuritySection::of_new_node()
        },
        cluster: ClusterSection { meta: Vec::new(), founding: None },
        location: inherited.location.clone(),
        meta: MetaSection::default(),
        kms: inherited.kms.clone(),
        storage: storage(args, folder),
        gateway: GatewaySection {
            listen: args.s3.map_or_else(|| GatewaySection::default().listen, |address| address.to_string()),
            tls_certificate: has_https.then(|| https::CERTIFICATE_FILE.into()),
            tls_private_key: has_https.then(|| https::KEY_FILE.into()),
            signature_v2: inherited.signature_v2,
            lockout_seconds: inherited.lockout_seconds(),
            ..GatewaySection::of_new_node(args.roles.contains(&RoleName::Gateway))
        },
        observability: ObservabilitySection::new(args.health.to_string(), health_files(args)),
        log: LogSection::default(),
        audit: inherited.audit(),
        tracing: Default::default(),
        s3: Default::default(),
        scrub: Default::default(),
        test: TestSection::default(),
    }
}

/// Returns what an enforced profile would forbid of the new node, whatever it inherits. Each names the option that mends it.
pub(super) fn breaches(args: &JoinArgs, folder: &Path) -> Vec<String> {
    let profile = SecurityProfile::VnL3;
    let inherited = Inheritance { profile, siem: Some(Default::default()), ..Inheritance::default() };
    let mut config = configuration(args, folder, &inherited);
    config.node.data = folder.join(&config.node.data);
    let with_remedy = |breach: Breach| match &*breach.topic {
        "tls" => format!("{} (--s3-certificate and --s3-private-key)", breach.text),
        "health" => format!("{} (--health)", breach.text),
        Breach::DRIVES => format!("{} (--self-encrypting-drives)", breach.text),
        _ => breach.text,
    };
    plinth_node::compliance::breaches(&config, profile.level()).into_iter().map(with_remedy).collect()
}

/// Writes the node's keys, certificates and configuration, and returns the file of the last.
pub(super) fn write_node(
    args: &JoinArgs,
    folder: &Path,
    (key, [s3, health]): (&NodeKey, &[Https; 2]),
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
    for (given, names) in [(s3, Some(https::FILES)), (health, health_files(args))] {
        if let (Https::Given(chain, key), Some(names)) = (given, names) {
            https::write(folder, names, chain, key)?;
        }
    }
    inherited.write_siem_ca(folder)?;
    let mut config = configuration(args, folder, inherited);
    take_admission(&mut config, admitted);
    for disk in &config.storage.disks {
        files::make_folder(disk).map_err(|error| file_error(disk, error))?;
    }
    if admitted.map.security().profile.is_some() {
        let data = folder.join(&config.node.data);
        PeerCheck::found(&data, &admitted.map).map_err(|error| file_error(&data, error))?;
    }
    let text = toml::to_string_pretty(&config).map_err(|error| Error::new(ErrorCode::NotLaidOut, error.to_string()))?;
    public("plinth.toml", text.as_bytes())
}

fn take_admission(config: &mut Config, admitted: &JoinReply) {
    config.node.name.clone_from(&admitted.node.name);
    config.node.incarnation = admitted.node.incarnation.0;
    config.security.ca_private_key = admitted.ca_private_key.as_ref().map(|_| "ca.key".into());
    config.security.wrapping_key = admitted.wrapping_key.as_ref().map(|_| "wrapping.key".into());
    config.security.certificate_lifetime_seconds =
        admitted.certificate_lifetime_s.unwrap_or(SecuritySection::CERTIFICATE_LIFETIME_SECONDS);
    let voters = admitted.map.nodes.iter().filter(|node| admitted.map.voters.contains(&node.node));
    config.cluster.meta = voters.map(|node| format!("{}@{}", node.node.0, node.address)).collect();
}
