//! The options of `plinth join`, and what can be checked of them without the cluster.

use crate::init::require_disks;
use clap::Args;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_local::files;
use plinth_local::quantities::Unit;
use plinth_node::config::{RoleName, is_address};
use std::net::SocketAddr;
use std::path::PathBuf;

/// Options of `plinth join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// File that holds the token of `plinth cluster token create`.
    #[arg(long)]
    pub(super) token_file: PathBuf,
    /// A metadata node of the cluster, by its node-to-node socket (`transport.listen`): HOST:PORT.
    #[arg(long, value_parser = parse_address)]
    pub(super) meta: String,
    /// Roles that this node takes.
    #[arg(long, value_enum, required = true, value_delimiter = ',')]
    pub(super) roles: Vec<RoleName>,
    /// This node's name.
    #[arg(long)]
    pub(super) name: String,
    /// Folder for everything; must be empty or absent.
    #[arg(long)]
    pub(super) data: PathBuf,
    /// Node-to-node socket of this node: ADDRESS:PORT.
    #[arg(long)]
    pub(super) listen: SocketAddr,
    /// Disk folders of a storage node, where the disks are mounted; without any, one below the data folder.
    #[arg(long)]
    pub(super) disk: Vec<PathBuf>,
    /// A disk folder that counts as rotating, whatever Linux says of its drive.
    #[arg(long, value_name = "DISK")]
    pub(super) hdd_disk: Vec<PathBuf>,
    /// A disk folder that counts as flash.
    #[arg(long, value_name = "DISK")]
    pub(super) nvme_disk: Vec<PathBuf>,
    /// Creates the disk folders that do not exist, on whatever file system is at those paths.
    #[arg(long)]
    pub(super) create: bool,
    /// S3 socket of a gateway: ADDRESS:PORT; a gateway must have one.
    #[arg(long)]
    pub(super) s3: Option<SocketAddr>,
    /// A gateway's certificate chain for HTTPS, PEM, as plinth cert s3 makes it. Without it, S3 is plain HTTP.
    #[arg(long, value_name = "FILE", requires_all = ["s3", "s3_private_key"])]
    pub(super) s3_certificate: Option<PathBuf>,
    /// Its private key, PEM.
    #[arg(long, value_name = "FILE", requires = "s3_certificate")]
    pub(super) s3_private_key: Option<PathBuf>,
    /// A certificate chain with which health and metrics speak HTTPS, PEM, as plinth cert s3 makes it.
    #[arg(long, value_name = "FILE", requires = "health_private_key")]
    pub(super) health_certificate: Option<PathBuf>,
    /// Its private key, PEM.
    #[arg(long, value_name = "FILE", requires = "health_certificate")]
    pub(super) health_private_key: Option<PathBuf>,
    /// Attests that this machine's drives encrypt themselves, so that an enforced profile does not ask for dm-crypt.
    #[arg(long)]
    pub(super) self_encrypting_drives: bool,
    /// Observability socket, which asks nobody for credentials: ADDRESS:PORT.
    #[arg(long)]
    pub(super) health: SocketAddr,
    /// Failure domain: the rack that the machine stands in. Without it, the node counts as a rack of its own.
    #[arg(long)]
    pub(super) domain: Option<String>,
    /// Segment size of new disks in MiB.
    #[arg(long, default_value_t = 256, value_parser = Unit::Mib.within::<u64>(16..=256))]
    pub(super) segment_mib: u64,
}

/// Takes an address to connect to: a host by name or number, and a port.
fn parse_address(text: &str) -> Result<String, String> {
    match is_address(text) {
        true => Ok(text.to_owned()),
        false => Err("expected HOST:PORT".to_owned()),
    }
}

/// Checks what the command line says before a token is used up for it.
pub(super) fn check_args(args: &JoinArgs) -> Result<(), Error> {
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
