//! Commands that change the IAM directory: accounts, identities, policies and access keys.

use crate::hidden::Hidden;
use crate::iam::{Edit, Entity};
use crate::ids::HybridTime;
use crate::{choice, record};
use bytes::Bytes;

choice! {
    /// A change of accounts, identities, policies or access keys.
    pub enum IamCommand {
        77 => CreateAccessKey(AccessKeyRow),
        78 => RevokeAccessKey(String),
        190 => ChangeDirectory(crate::iam::DirectoryChange),
        220 => ReportKeys(crate::iam::key_activity::KeyReport),
        221 => ClearLockout(crate::iam::key_activity::ClearLockout),
        /// Replaces secrets by compare-and-set.
        330 => RewrapSecrets(Vec<crate::iam::secrets::NewSecrets>),
    }
}

/// Longest id of an access key in bytes.
pub const ACCESS_KEY_ID_BYTES_MAX: usize = 128;

/// Returns whether an access key can have this id: letters, digits, `-`, `_`, `.` and `@`, at most
/// [`ACCESS_KEY_ID_BYTES_MAX`]. A malformed id is never looked up.
pub fn is_access_key_id(id: &str) -> bool {
    (1..=ACCESS_KEY_ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'@'))
}

record! {
    /// An access key; the secret is wrapped as [`secrets`](crate::iam::secrets) describes.
    pub struct AccessKeyRow {
        1 => id: String,
        2 => wrapped_secret: Hidden<Bytes>,
        3 => account: String,
        4 => created: HybridTime,
        5 => description: Option<String>,
    }
}

impl IamCommand {
    /// Returns the wrapped secrets that the command brings, to change them.
    pub fn secrets_mut(&mut self) -> Vec<&mut Hidden<Bytes>> {
        match self {
            Self::CreateAccessKey(key) => vec![&mut key.wrapped_secret],
            Self::ChangeDirectory(change) => {
                let entities = change.edits.iter_mut().filter_map(|edit| match edit {
                    Edit::Put(entity) => Some(entity),
                    Edit::Remove(_) => None,
                });
                entities.flat_map(Entity::secrets_mut).collect()
            }
            _ => Vec::new(),
        }
    }
}
