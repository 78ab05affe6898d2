//! The settings that a joining node inherits from the node that admits it: the security profile, the accepted signature
//! versions, whether fragments are sealed once and, for a metadata node, the KMS.
//!
//! Key files of which every metadata node has a copy are passed on too. PINs and tokens never are.

use crate::config::Config;
use crate::config::security_profile::{LOCKOUT_SECONDS_MIN, SecurityProfile};
use bytes::Bytes;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_keys::kms::settings::{KmsSection, is_key_name};
use plinth_local::files;
use plinth_protocol::Hidden;
use serde::{Deserialize, Serialize};
use std::path::Path;
use zeroize::Zeroizing;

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
        }
    }

    /// Returns `gateway.lockout_seconds` for a new node.
    pub fn lockout_seconds(&self) -> u64 {
        match self.profile {
            SecurityProfile::None => super::GatewaySection::default().lockout_seconds,
            _ => LOCKOUT_SECONDS_MIN,
        }
    }

    /// Returns the settings as TOML, and the keys, for a new node.
    pub fn pack(&self, is_meta: bool) -> Result<(String, KeyFiles), Error> {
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
        Ok((toml::to_string(&Inheritance { kms, ..*self }).map_err(failed)?, keys))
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
