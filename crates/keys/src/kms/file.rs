//! The file provider of the KMS: a folder with the 32 bytes of each key in `NAME.key`. It is meant for trials, since
//! anybody with the disk has the keys.

use super::device::Device;
use super::settings::FileSection;
use bytes::Bytes;
use plinth_iam::kms::{KmsError, SecretKey};
use plinth_local::files;
use std::io;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

pub(super) struct Folder(pub FileSection);

fn failed(path: &Path, error: io::Error) -> KmsError {
    KmsError::Unavailable(format!("{}: {error}", path.display()))
}

impl Folder {
    /// Returns the file of a key. A folder that is missing is not an empty one: it may not be mounted.
    fn file(&self, name: &str) -> Result<PathBuf, KmsError> {
        files::check_closed(&self.0.folder).map_err(|error| failed(&self.0.folder, error))?;
        Ok(self.0.file_of(name))
    }

    fn file_to_change(&self, name: &str) -> Result<PathBuf, KmsError> {
        match self.0.shared {
            true => self.file(name),
            false => Err(KmsError::Unavailable("other metadata nodes have copies of the folder".into())),
        }
    }

    fn read(&self, name: &str) -> Result<SecretKey, KmsError> {
        let file = self.file(name)?;
        match files::read_secret(&file).map(Zeroizing::new) {
            Ok(bytes) => Ok(SecretKey::new(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(KmsError::NoSuchKey(name.into())),
            Err(error) => Err(failed(&file, error)),
        }
    }
}

impl Device for Folder {
    fn create(&mut self, name: &str) -> Result<(), KmsError> {
        let file = self.file_to_change(name)?;
        files::write_secret_once(&file, SecretKey::draw().expose()).map_err(|error| failed(&file, error))
    }

    fn wrap(&mut self, name: &str, key: &SecretKey) -> Result<Bytes, KmsError> {
        Ok(Bytes::copy_from_slice(&self.read(name)?.wrap(key)))
    }

    fn unwrap_key(&mut self, name: &str, wrapped: &[u8]) -> Result<SecretKey, KmsError> {
        Ok(self.read(name)?.unwrap_key(wrapped)?)
    }

    fn destroy(&mut self, name: &str) -> Result<(), KmsError> {
        let file = self.file_to_change(name)?;
        files::erase(&file).map_err(|error| failed(&file, error))
    }
}
