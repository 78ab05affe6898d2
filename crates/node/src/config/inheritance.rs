//! The settings that all nodes share. `plinth init` gives them to the first nodes, and a joining node inherits them from the node
//! that admits it: the security profile, the accepted signature versions, whether fragments are sealed once, the location, the
//! SIEM and, for a metadata node, the KMS.
//!
//! Key files of which every metadata node has a copy are passed on too. PINs and tokens never are.

use crate::audit::settings::AuditSection;
use crate::config::Config;
use crate::config::residency::LocationSection;
use crate::config::security_profile::{LOCKOUT_SECONDS_MIN, SecurityProfile};
use bytes::Bytes;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_keys::kms::settings::{KmsSection, is_key_name};
use plinth_local::files;
use plinth_protocol::Hidden;
use plinth_protocol::cluster::map::Feature;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The file of the SIEM's CA in a new node's folder.
const SIEM_CA_FILE: &str = "siem-ca.crt";

/// Keys by their names.
pub type KeyFiles = Vec<(String, Hidden<Bytes>)>;

/// The settings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Inheritance {
    /// `security.profile`.
    pub profile: SecurityProfile,
    /// `gateway.signature_v2`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub signature_v2: bool,
    /// `transport.sealed_once`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sealed_once: bool,
    /// `[kms]`.
    pub kms: KmsSection,
    /// `[location]`.
    #[serde(skip_serializing_if = "LocationSection::is_default")]
    pub location: LocationSection,
    /// The server of `[audit]`.
    pub siem: Option<Siem>,
}

/// The syslog server that gets the audit records of all nodes. Each node shows it a certificate of its own.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Siem {
    /// `audit.syslog`.
    pub address: String,
    /// The content of `audit.ca_certificate`.
    pub ca_pem: String,
    /// `audit.place`.
    pub place: Option<String>,
    /// `audit.allow_tls12`.
    pub allow_tls12: bool,
    /// `audit.ca_certificate` of a running node. The file may be replaced without a restart.
    #[serde(skip)]
    pub ca_file: Option<PathBuf>,
}

impl Siem {
    /// Reads the server of a node whose start has checked its files. Blocks.
    fn of(audit: &AuditSection) -> Option<Siem> {
        let ca_pem = files::read_text(audit.ca_certificate.as_ref()?).ok()?;
        Some(Siem {
            address: audit.syslog.clone()?,
            ca_pem,
            place: audit.place.clone(),
            allow_tls12: audit.allow_tls12,
            ca_file: audit.ca_certificate.clone(),
        })
    }
}

fn failed(error: impl ToString) -> Error {
    Error::new(ErrorCode::NotLaidOut, error.to_string())
}

impl Inheritance {
    /// Returns what a node has to pass on.
    pub fn of(config: &Config) -> Self {
        Inheritance {
            profile: config.security.profile,
            signature_v2: config.gateway.signature_v2,
            sealed_once: config.transport.sealed_once,
            kms: config.kms.clone(),
            location: config.location.clone(),
            siem: Siem::of(&config.audit),
        }
    }

    /// Checks the location and the SIEM, as the start of a node would.
    pub fn check(&self) -> Result<(), String> {
        self.location.check()?;
        self.audit().check()?;
        let Some(siem) = &self.siem else { return Ok(()) };
        self.location.judge(siem.place.as_deref()).map_err(|why| format!("the SIEM: {why}"))?;
        let tls = plinth_remote::connection::connector(&siem.ca_pem, siem.allow_tls12);
        tls.map(drop).map_err(|error| format!("the SIEM's CA: {error}"))
    }

    /// Returns `[audit]` for a new node.
    pub fn audit(&self) -> AuditSection {
        let Some(siem) = self.siem.clone() else { return AuditSection::default() };
        AuditSection {
            syslog: Some(siem.address),
            ca_certificate: Some(SIEM_CA_FILE.into()),
            place: siem.place,
            allow_tls12: siem.allow_tls12,
            ..AuditSection::default()
        }
    }

    /// Writes the file that [`Inheritance::audit`] names into a new node's folder.
    pub fn write_siem_ca(&self, folder: &Path) -> Result<(), Error> {
        let Some(siem) = &self.siem else { return Ok(()) };
        let file = folder.join(SIEM_CA_FILE);
        files::write_public(&file, siem.ca_pem.as_bytes()).map_err(|error| file_error(&file, error))
    }

    /// Returns `gateway.lockout_seconds` for a new node.
    pub fn lockout_seconds(&self) -> u64 {
        match self.profile {
            SecurityProfile::None => super::GatewaySection::default().lockout_seconds,
            _ => LOCKOUT_SECONDS_MIN,
        }
    }

    /// Returns the settings as TOML, and the keys, for a new node whose program knows a feature level.
    pub fn pack(&self, is_meta: bool, level: u32) -> Result<(String, KeyFiles), Error> {
        let (mut kms, mut keys) = (if is_meta { self.kms.clone() } else { KmsSection::default() }, Vec::new());
        match &mut kms.file {
            // The way to it may lead through this node's folder.
            Some(file) if file.shared => {
                file.folder = files::real_path(&file.folder).map_err(|error| file_error(&file.folder, error))?;
            }
            Some(file) => {
                for path in files::list(&file.folder).map_err(|error| file_error(&file.folder, error))? {
                    let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".key")) else {
                        continue;
                    };
                    let key = files::read_secret(&path).map_err(|error| file_error(&path, error))?;
                    keys.push((name.to_owned(), Bytes::from_owner(Zeroizing::new(key)).into()));
                }
                file.folder = "kms".into();
            }
            None => {}
        }
        let mut packed = Inheritance { kms, ..self.clone() };
        if let Some(Siem { ca_pem, ca_file: Some(file), .. }) = &mut packed.siem {
            *ca_pem = files::read_text(file).map_err(|error| file_error(file, error))?;
            plinth_remote::connection::connector(ca_pem, false)
                .map_err(|error| failed(format!("{}: {error}", file.display())))?;
        }
        if level < Feature::ProfileEditions.level() {
            // Earlier programs refuse keys that they don't know.
            packed.location = LocationSection::default();
            packed.siem = None;
        }
        Ok((toml::to_string(&packed).map_err(failed)?, keys))
    }

    /// Reads the settings, and writes the keys below the new node's folder.
    pub fn unpack(text: &str, keys: &KeyFiles, folder: &Path) -> Result<Self, Error> {
        let inherited: Inheritance = toml::from_str(text).map_err(failed)?;
        let mut own = inherited.kms.clone();
        own.start_paths_at(folder);
        if let Some(copy) = own.file.filter(|file| !file.shared) {
            files::make_folder(&copy.folder).map_err(|error| file_error(&copy.folder, error))?;
            for (name, key) in keys.iter().filter(|(name, _)| is_key_name(name)) {
                files::write_secret(&copy.file_of(name), key).map_err(|error| file_error(&copy.folder, error))?;
            }
        }
        Ok(inherited)
    }
}
