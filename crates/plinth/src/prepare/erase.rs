//! `plinth disk erase`: destroys the key slots of a wiped disk's drive, and has the cluster record that.
//!
//! A node can't do it, because it has no access to devices. So root runs the command, which speaks to the cluster as the node. It
//! accepts only the very drive that the node has wiped, so the checks and the approval of `plinth disk wipe` cover it too.

use super::system::{refuse, remove_lines, run_program};
use super::{attribute, check_folder, lock_folder_of, serial_of};
use crate::answers::DriveErased;
use plinth_admin::report::Report;
use plinth_client::Client;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_local::files;
use plinth_node::certificates::identity::Secrets;
use plinth_node::cluster::registry::connect_as_node;
use plinth_node::config::Config;
use plinth_node::disks::wiped;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::{DiskMark, DiskRecord, Feature, State};
use plinth_protocol::meta::{ClusterCommand, Outcome};
use plinth_protocol::repair::damage::MarkDisk;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// How long the cluster may take to record the erasure.
const RECORD_TIME_MAX: Duration = Duration::from_secs(15);

/// Options of `disk erase`.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    /// The folder of the wiped disk, where its drive is still mounted.
    folder: PathBuf,
    /// The disk's node: its name, or its folder if that is not in /var/lib/plinth.
    #[arg(long)]
    node: PathBuf,
    /// The drive's serial number, as the check prints it.
    #[arg(long, value_name = "SERIAL")]
    confirm: Option<String>,
    /// The table of file systems that loses the drive's line.
    #[arg(long, value_name = "FILE", default_value = "/etc/fstab")]
    fstab: PathBuf,
}

/// The drive of a wiped disk.
struct WipedDrive {
    /// The disk's id.
    disk: String,
    /// The name of its mapping.
    mapping: String,
    device: String,
    serial: String,
}

impl WipedDrive {
    /// Finds the drive that is mounted at a folder. Refuses it unless the node has wiped it, and nothing was stored on it since.
    fn at(folder: &Path, config: &Config) -> Result<WipedDrive, Error> {
        let name = folder.display();
        check_folder(folder)?;
        let Some((system, uuid)) = wiped::mapping_of(folder) else {
            return refuse(format!("{name} is not directly on a drive with LUKS"));
        };
        let Some(noted) = wiped::read(&config.node.data)?.into_iter().find(|it| it.mapping == uuid) else {
            return refuse(format!("{} has wiped no disk on the drive at {name}: plinth disk wipe", config.node.name));
        };
        if !files::is_blank(&files::list(folder).map_err(|error| file_error(folder, error))?) {
            return refuse(format!("{name} is not empty"));
        }
        let below = files::list(&system.join("slaves")).map_err(|error| file_error(&system, error))?;
        let (Some(mapping), [drive]) = (attribute(&system, &["dm/name"]), &below[..]) else {
            return refuse(format!("{name} is not on one drive"));
        };
        let device = Path::new("/dev").join(drive.file_name().unwrap_or_default());
        let serial = serial_of(drive, &device);
        Ok(WipedDrive { disk: noted.id, mapping, device: device.display().to_string(), serial })
    }

    /// Destroys all key slots, and checks that none is left. Returns the UUID of the LUKS header.
    fn erase(&self) -> Result<String, Error> {
        let device = &self.device;
        run_program("cryptsetup", &["erase", "--batch-mode", device])?;
        let header = run_program("cryptsetup", &["luksDump", "--dump-json-metadata", device])?;
        let header: serde_json::Value = serde_json::from_str(&header).unwrap_or_default();
        if !header["keyslots"].as_object().is_some_and(serde_json::Map::is_empty) {
            return Err(Error::new(
                ErrorCode::NotLaidOut,
                format!("{device} still has key slots: cryptsetup luksDump {device}"),
            ));
        }
        run_program("cryptsetup", &["luksUUID", device])
    }

    /// Closes the drive, so that the kernel forgets its key, and keeps the next boot from waiting for it.
    fn release(&self, folder: &str, fstab: &Path) -> Result<(), Error> {
        let _turn = lock_folder_of(fstab).map_err(|error| file_error(fstab, error))?;
        remove_lines(fstab, 1, folder)?;
        remove_lines(&fstab.with_file_name("crypttab"), 0, &self.mapping)?;
        run_program("umount", &[folder])?;
        run_program("cryptsetup", &["close", &self.mapping]).map(drop)
    }
}

async fn record(client: &Client, disk: &DiskRecord, reason: String) -> Result<(), Error> {
    let mark = MarkDisk { disk: disk.disk, mark: DiskMark::Erased, is_set: true, node: Some(disk.node), reason };
    let command = ClusterCommand::MarkDisk(mark).into();
    let why = match client.mutate(GROUP_SYSTEM, command, None, Instant::now() + RECORD_TIME_MAX).await {
        Ok(Outcome::Refused(refusal)) => refusal.text,
        Ok(_) => return Ok(()),
        Err(failure) => failure.text,
    };
    let text =
        format!("the key slots are erased, but that is not recorded ({why}). Repeat the command before the next boot");
    Err(Error::new(ErrorCode::Unreachable, text))
}

/// Carries out `plinth disk erase`.
pub async fn run(args: &EraseArgs) -> Result<Report, Error> {
    let folder = files::real_path(&args.folder).map_err(|error| file_error(&args.folder, error))?;
    let is_name = !args.node.as_os_str().as_encoded_bytes().contains(&b'/');
    let settings =
        Path::new(if is_name { crate::join::PACKAGE_FOLDER } else { "" }).join(&args.node).join("plinth.toml");
    let config = Config::load(&settings, &[]).or_else(|error| refuse(error.to_string()))?;
    let drive = WipedDrive::at(&folder, &config)?;
    let secrets = Secrets::load(&config).or_else(|error| refuse(error.to_string()))?;
    let client = connect_as_node(&config, &secrets).await.map_err(|why| Error::new(ErrorCode::Unreachable, why))?;
    let map = client.map();
    if !map.has(Feature::ProfileEditions) {
        return refuse("the cluster can't record it until its upgrade is finalized".into());
    }
    let has_left = |disk: &&DiskRecord| matches!(disk.state, State::Failed | State::Retired);
    let Some(disk) = map.disks.iter().filter(has_left).find(|disk| disk.disk.to_string() == drive.disk) else {
        return refuse(format!("the cluster has no retired disk {}", drive.disk));
    };
    let WipedDrive { device, serial, .. } = &drive;
    let text = match &args.confirm {
        None => format!(
            "{device} was the disk {}. All its keys would be destroyed, the recovery key too.\n\
             Nothing was changed. To do it, add: --confirm {serial}",
            disk.name
        ),
        Some(given) if given != serial => return refuse(format!("{device} is {serial}, not {given}")),
        Some(_) => {
            let uuid = drive.erase()?;
            record(&client, disk, format!("no key slot is left on the drive {serial}, LUKS {uuid}")).await?;
            let released = drive.release(&folder.to_string_lossy(), &args.fstab);
            released.map_err(|error| {
                Error::new(error.code, format!("it is erased and recorded, but still open: {}", error.text))
            })?;
            format!("{device} has no key slot left, and can be taken out. The audit trail has the record EraseDrive.")
        }
    };
    let answer = DriveErased {
        disk: disk.name.clone(),
        drive: device.clone(),
        serial: serial.clone(),
        erased: args.confirm.is_some(),
    };
    Ok(Report::of(answer, text))
}
