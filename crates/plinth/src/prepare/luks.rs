//! Puts LUKS2 below a drive's file system, with `cryptsetup`, and has `clevis` unlock it at boot.

use super::system::{add_line, ask, refuse, run_program};
use plinth_diagnostics::error::{Error, file_error};
use plinth_local::files;
use serde_json::json;
use std::path::{Path, PathBuf};

/// The shortest recovery key, in bytes.
const KEY_BYTES_MIN: usize = 32;

/// The options of encryption.
#[derive(Debug, clap::Args)]
pub struct Encryption {
    /// Encrypts the drive with LUKS2. At boot it is unlocked by `tpm2`, or by the Tang server of this URL.
    ///
    /// Of several URLs, with commas between them, any one will do. With `tpm2` among them, it takes the TPM and one server.
    #[arg(long, value_name = "tpm2|URL", requires_all = ["drive", "recovery_key"])]
    pub encrypt: Option<String>,
    /// The TPM unlocks only while these PCRs are as now, such as 7 for Secure Boot. Without them, it does for any system.
    #[arg(long, value_name = "N,N", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(0..24), requires = "encrypt")]
    pub pcrs: Vec<u8>,
    /// A file whose content opens the drive too. Keep it away from the machine afterwards.
    #[arg(long, value_name = "FILE", requires = "encrypt")]
    pub recovery_key: Option<PathBuf>,
    /// The thumbprint of the Tang server's key, as `tang-show-keys` prints it. One for each URL, with commas between them.
    #[arg(long, requires = "encrypt")]
    pub thumbprint: Option<String>,
}

/// An encryption whose prerequisites are met.
pub struct Luks {
    /// The pin of clevis, and its settings.
    pin: (&'static str, String),
    key_file: String,
    crypttab: PathBuf,
}

/// Returns the pin of clevis and its settings. The pin `sss` needs `t` of its own pins.
fn pin(unlock: &str, thumbprints: &str, pcrs: &[u8]) -> Result<(&'static str, String), &'static str> {
    let (tpms, urls): (Vec<&str>, Vec<&str>) = unlock.split(',').map(str::trim).partition(|way| *way == "tpm2");
    let thumbprints = Vec::from_iter(thumbprints.split(',').map(str::trim).filter(|it| !it.is_empty()));
    if urls.len() != thumbprints.len() || !urls.iter().all(|url| url.starts_with("http")) {
        return Err("--encrypt is tpm2, or the URLs of Tang servers with a --thumbprint for each, or both");
    }
    let ids = Vec::from_iter(pcrs.iter().map(u8::to_string)).join(",");
    let tpm = if ids.is_empty() { json!({}) } else { json!({"pcr_bank": "sha256", "pcr_ids": ids}) };
    let servers = Vec::from_iter(urls.iter().zip(thumbprints).map(|(url, thp)| json!({"url": url, "thp": thp})));
    let any_server = json!({"t": 1, "pins": {"tang": servers}});
    let (name, settings) = match (tpms.is_empty(), &servers[..]) {
        (true, _) if !pcrs.is_empty() => return Err("--pcrs needs tpm2"),
        (true, [server]) => ("tang", server.clone()),
        (true, _) => ("sss", any_server),
        (false, []) => ("tpm2", tpm),
        (false, _) => ("sss", json!({"t": 2, "pins": {"tpm2": tpm, "sss": any_server}})),
    };
    Ok((name, settings.to_string()))
}

impl Encryption {
    /// Checks all that it takes, if encryption is wanted. Changes nothing.
    pub fn check(&self, fstab: &Path) -> Result<Option<Luks>, Error> {
        let Some((unlock, key)) = self.encrypt.as_deref().zip(self.recovery_key.as_deref()) else { return Ok(None) };
        let pin = pin(unlock, self.thumbprint.as_deref().unwrap_or_default(), &self.pcrs)
            .or_else(|why| refuse(why.into()))?;
        if zeroize::Zeroizing::new(files::read_secret(key).map_err(|error| file_error(key, error))?).len()
            < KEY_BYTES_MIN
        {
            return refuse(format!("{} has fewer than {KEY_BYTES_MIN} bytes", key.display()));
        }
        if !files::exists(Path::new("/sys/class/misc/device-mapper")) {
            return refuse("this kernel has no device-mapper, which LUKS needs: try modprobe dm-crypt".into());
        }
        let crypttab = fstab.with_file_name("crypttab");
        if ask("cryptsetup", &["--version"]).is_err() || !files::exists(&crypttab) {
            return refuse(format!("cryptsetup or {} is absent: install cryptsetup", crypttab.display()));
        }
        // It seals an empty text, which shows that the TPM or the server answers.
        if let Err(error) = run_program("clevis", &["encrypt", pin.0, &pin.1]) {
            return refuse(format!("{}: install clevis-luks, clevis-systemd and clevis-tpm2", error.text));
        }
        let key_file = std::path::absolute(key).map_err(|error| file_error(key, error))?.display().to_string();
        Ok(Some(Luks { pin, key_file, crypttab }))
    }
}

impl Luks {
    /// Returns the option of a mount that must wait for the network.
    pub fn network_option(&self) -> &'static str {
        if self.pin.0 != "tpm2" { ",_netdev" } else { "" }
    }

    /// Encrypts a blank drive, and opens it. Returns the device to put the file system on.
    pub fn format(&self, device: &str) -> Result<String, Error> {
        let key = &self.key_file;
        // Debian leaves the target off, and no drive that waits for the network is unlocked without it.
        run_program("systemctl", &["enable", "clevis-luks-askpass.path", "remote-cryptsetup.target"])?;
        // The label has udev set the drive's I/O scheduler.
        run_program(
            "cryptsetup",
            &["luksFormat", "--batch-mode", "--type", "luks2", "--label", "plinth-luks", "--key-file", key, device],
        )?;
        run_program("clevis", &["luks", "bind", "-y", "-k", key, "-d", device, self.pin.0, &self.pin.1])?;
        let uuid = run_program("cryptsetup", &["luksUUID", device])?;
        let name = format!("plinth-{uuid}");
        // The way of the next boot, so that a binding that does not work shows now.
        run_program("clevis", &["luks", "unlock", "-d", device, "-n", &name])?;
        add_line(&self.crypttab, &format!("{name} UUID={uuid} none luks,nofail{}", self.network_option()))?;
        Ok(format!("/dev/mapper/{name}"))
    }
}
