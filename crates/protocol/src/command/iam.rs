//! Commands that change the IAM directory: accounts, identities, policies and access keys.

use crate::hidden::Hidden;
use crate::iam::{Edit, Entity};
use crate::ids::HybridTime;
use crate::site::state::{CopyStamp, SiteReport};
use crate::site::{MoveSite, SiteRow};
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
        /// Pairs the cluster, or changes its pair. The position and the time in the row are not read.
        860 => PairSite(Box<SiteRow>),
        861 => UnpairSite,
        /// An operator's failover, or the beginning or the withdrawal of a claim.
        862 => MoveSite(MoveSite),
        /// A gateway's move because of the peer's position.
        863 => FollowSite(MoveSite),
        864 => FollowAccount(FollowAccount),
        865 => ReportSite(Box<SiteReport>),
        /// Lets the change of this id happen at the standby.
        866 => AcceptChange(u64),
        867 => StartDrill,
        /// Starts a drill that reads all bytes at both sites. It replaces a running drill that reads only a sample.
        868 => StartFullDrill,
    }
}

record! {
    /// A standby's change of an account that it follows. Refused as `StaleGeneration` after a failover or a later copy.
    pub struct FollowAccount {
        1 => copy: CopyStamp,
        2 => change: crate::iam::DirectoryChange,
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
            Self::PairSite(site) => vec![&mut site.wrapped_secret],
            Self::ChangeDirectory(change) | Self::FollowAccount(FollowAccount { change, .. }) => {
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
