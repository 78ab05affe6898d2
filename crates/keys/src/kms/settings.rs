//! The section `[kms]` of a metadata node's configuration.

use plinth_client::KEK_KEEP_MAX;
use plinth_protocol::keys::encryption::KMS_NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The name of the root key that `plinth init` draws.
pub const ROOT_KEY: &str = "root";

/// The key management service (KMS).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KmsSection {
    /// The provider that wraps new KEKs. The others that are configured open what they have wrapped.
    pub provider: Provider,
    /// Its key that wraps all KEKs. Without one, each KEK version gets a key of its own, and can be shredded.
    pub root_key: Option<String>,
    /// How long a gateway keeps a KEK, in seconds: 2 seconds to 1 hour.
    #[serde(deserialize_with = "plinth_local::quantities::seconds")]
    pub cache_seconds: u64,
    /// A folder of key files.
    pub file: Option<FileSection>,
    /// A hardware security module.
    pub pkcs11: Option<Pkcs11Section>,
    /// The transit engine of Vault.
    pub vault: Option<VaultSection>,
}

/// A kind of KMS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Provider {
    /// `security.wrapping_key`, until a KMS is configured.
    WrappingKey,
    /// `[kms.file]`.
    File,
    /// `[kms.pkcs11]`.
    Pkcs11,
    /// `[kms.vault]`.
    Vault,
}

impl Provider {
    /// Returns its name in the configuration and in KEK versions.
    pub const fn name(self) -> &'static str {
        match self {
            Provider::WrappingKey => "wrapping-key",
            Provider::File => "file",
            Provider::Pkcs11 => "pkcs11",
            Provider::Vault => "vault",
        }
    }

    /// Returns whether the provider of this name keeps its keys on the disks of metadata nodes.
    pub fn is_for_trials(name: &str) -> bool {
        [Provider::WrappingKey.name(), Provider::File.name()].contains(&name)
    }
}

/// A folder with one file for each key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileSection {
    /// The folder, closed to other users.
    pub folder: PathBuf,
    /// Whether all metadata nodes see the same folder. Otherwise each has a copy, and no key is made or destroyed in it.
    #[serde(default)]
    pub shared: bool,
}

impl FileSection {
    /// Returns the file of a key.
    pub fn file_of(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{name}.key"))
    }
}

/// A token of a PKCS #11 module.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pkcs11Section {
    /// The module's shared library.
    pub module: PathBuf,
    /// The token's label.
    pub token: String,
    /// The file with the user's PIN.
    pub pin_file: PathBuf,
}

/// A transit engine of Vault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VaultSection {
    /// The engine, such as `https://vault.example.com:8200/v1/transit`. Plain `http` only on loopback.
    pub url: String,
    /// The file with the token. It is read for every call.
    pub token_file: PathBuf,
    /// The certificates of the CAs that may sign the server's certificate, PEM. Required for `https`.
    pub ca_certificate: Option<PathBuf>,
}

impl Default for KmsSection {
    fn default() -> Self {
        let provider = Provider::WrappingKey;
        KmsSection { provider, root_key: None, cache_seconds: 300, file: None, pkcs11: None, vault: None }
    }
}

/// Returns whether a key in a KMS can have this name.
pub fn is_key_name(name: &str) -> bool {
    (1..=KMS_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

impl KmsSection {
    /// Returns the settings for one root key, of which each metadata node has a copy.
    pub fn of_root_file() -> Self {
        let (provider, file) = (Provider::File, Some(FileSection { folder: "kms".into(), shared: false }));
        KmsSection { provider, root_key: Some(ROOT_KEY.into()), file, ..KmsSection::default() }
    }

    /// Returns the settings for a folder that all metadata nodes share.
    pub fn of_shared_folder(folder: PathBuf) -> Self {
        let file = Some(FileSection { folder, shared: true });
        KmsSection { provider: Provider::File, file, ..KmsSection::default() }
    }

    /// Returns settings that have every key.
    pub fn example() -> Self {
        KmsSection {
            pkcs11: Some(Pkcs11Section {
                module: "/usr/lib/softhsm/libsofthsm2.so".into(),
                token: "plinth".into(),
                pin_file: "hsm.pin".into(),
            }),
            vault: Some(VaultSection {
                url: "https://vault.example.com:8200/v1/transit".into(),
                token_file: "vault.token".into(),
                ca_certificate: Some("vault-ca.crt".into()),
            }),
            ..KmsSection::of_root_file()
        }
    }

    /// Returns whether nothing is configured.
    pub fn is_default(&self) -> bool {
        *self == KmsSection::default()
    }

    /// Checks what can be checked without reading a file.
    pub fn check(&self) -> Result<(), String> {
        let fail = |text: &str| Err(text.to_owned());
        let tables = [
            (Provider::File, self.file.is_some()),
            (Provider::Pkcs11, self.pkcs11.is_some()),
            (Provider::Vault, self.vault.is_some()),
        ];
        if tables.contains(&(self.provider, false)) {
            return Err(format!("kms.provider needs the table [kms.{}]", self.provider.name()));
        }
        if self.provider == Provider::WrappingKey && self.root_key.is_some() {
            return fail("kms.root_key needs kms.provider");
        }
        if self.root_key.as_deref().is_some_and(|name| !is_key_name(name)) {
            return fail("kms.root_key has 1 to 128 letters, digits and hyphens");
        }
        let is_copy = self.provider == Provider::File && self.file.as_ref().is_some_and(|file| !file.shared);
        if is_copy && self.root_key.is_none() {
            return fail("the provider file needs kms.root_key, unless all metadata nodes share it (kms.file.shared)");
        }
        if !(2..=KEK_KEEP_MAX.as_secs()).contains(&self.cache_seconds) {
            return fail("kms.cache_seconds must be between 2 s and 1 hour");
        }
        Ok(())
    }

    /// Returns all files and folders that it names.
    pub fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let folder = self.file.iter_mut().map(|file| &mut file.folder);
        let pkcs11 = self.pkcs11.iter_mut().flat_map(|token| [&mut token.module, &mut token.pin_file]);
        let vault =
            self.vault.iter_mut().flat_map(|vault| [Some(&mut vault.token_file), vault.ca_certificate.as_mut()]);
        folder.chain(pkcs11).chain(vault.flatten())
    }

    /// Has relative paths start at a folder.
    pub fn start_paths_at(&mut self, base: &Path) {
        self.paths().for_each(|path| *path = base.join(&*path));
    }
}
