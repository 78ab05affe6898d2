//! Access control for disk requests: the node roles that may send each action. The default is to deny. The rights for
//! metadata requests are beside their commands, in `plinth_state`.

use crate::ids::NodeId;
use crate::rpc::{Failure, FailureKind, Role};
use crate::storage::{StorageAction, StorageRequest};

impl StorageAction {
    /// Returns the roles that may request the action. An action without a row does not compile.
    ///
    /// Gateways manage fragments: they write, read and delete them according to the metadata, and list them for a
    /// census. A storage node reaches its own disks without a call, and has no access to another node's. Repair does
    /// not widen these rights: a worker reads under a `RepairToken`.
    pub const fn callers(&self) -> &'static [Role] {
        match self {
            StorageAction::Read(_) => &[Role::Gateway, Role::Backup],
            StorageAction::Put(_)
            | StorageAction::Delete(_)
            | StorageAction::List(_)
            | StorageAction::Stat(_)
            | StorageAction::Damaged(_)
            | StorageAction::Verify(_)
            | StorageAction::Disk => &[Role::Gateway],
        }
    }
}

impl StorageRequest {
    /// Fails with `Denied` unless one of the caller's roles may request the action.
    pub fn check_caller(&self, caller: NodeId, roles: &[Role]) -> Result<(), Failure> {
        let callers = self.action.callers();
        if roles.iter().any(|role| role.is_among(callers)) {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Denied, format!("{caller}'s roles may not order this of a disk")))
    }
}
