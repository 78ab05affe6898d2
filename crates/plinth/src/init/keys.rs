//! The options of `plinth init` that choose a new cluster's key management service (KMS), and the key files for it.

use clap::Args;
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_iam::kms::SecretKey;
use plinth_keys::kms::settings::{KmsSection, ROOT_KEY};
use plinth_local::files;
use plinth_node::config::inheritance::Inheritance;
use plinth_node::config::parse_strictly;
use plinth_node::config::security_profile::SecurityProfile;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// Options of `init` about keys. Without any, each metadata node gets a copy of one root key in a file.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// A TOML file with the section kms for the metadata nodes, which names a PKCS #11 token or a Vault.
    #[arg(long, value_name = "FILE")]
    pub(super) kms: Option<PathBuf>,
    /// A folder for key files that all metadata nodes share: for trials on one machine, with keys that can be shredded.
    #[arg(long, value_name = "FOLDER", conflicts_with = "kms")]
    pub(super) kms_folder: Option<PathBuf>,
    /// Makes the nodes refuse to start with settings that this level forbids.
    #[arg(long, value_enum, default_value_t = SecurityProfile::None)]
    pub(super) security_profile: SecurityProfile,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KmsFile {
    kms: KmsSection,
}

impl KeyArgs {
    /// Returns the settings that the options ask for.
    pub fn settings(&self) -> Result<Inheritance, Error> {
        let usage = |text: String| Error::new(ErrorCode::Plan, text);
        let absolute = |path: &Path| std::path::absolute(path).map_err(|error| file_error(path, error));
        let kms = match (&self.kms, &self.kms_folder) {
            (Some(file), _) => {
                let text = files::read_text(file).map_err(|error| file_error(file, error))?;
                let mut kms = parse_strictly::<KmsFile>(file, &text).map_err(|error| usage(error.to_string()))?.kms;
                kms.start_paths_at(absolute(file)?.parent().unwrap_or(Path::new("/")));
                kms
            }
            (None, Some(folder)) => KmsSection::of_shared_folder(absolute(folder)?),
            (None, None) => KmsSection::of_root_file(),
        };
        kms.check().and_then(|()| self.security_profile.check_kms(&kms)).map_err(usage)?;
        let profile = self.security_profile;
        let has_none = profile == SecurityProfile::None;
        Ok(Inheritance { profile, signature_v2: has_none, sealed_once: has_none, kms, ..Inheritance::default() })
    }
}

/// Makes the key folder of a metadata node, with the root key if that is `init`'s to draw.
pub fn write(kms: &KmsSection, node_folder: &Path, root_key: &SecretKey) -> Result<(), Error> {
    let mut own = kms.clone();
    own.start_paths_at(node_folder);
    let Some(file) = own.file else { return Ok(()) };
    let mut written = files::make_folder(&file.folder).and_then(|()| files::check_closed(&file.folder));
    if *kms == KmsSection::of_root_file() {
        written = written.and_then(|()| files::write_secret(&file.file_of(ROOT_KEY), root_key.expose()));
    }
    written.map_err(|error| file_error(&file.folder, error))
}
