//! Who may order what of a disk: one row for every action, deny by default. What each role may ask of the metadata stands
//! beside its commands, in `plinth_meta`.

use crate::ids::NodeId;
use crate::rpc::{Failure, FailureKind, Role};
use crate::storage::{StorageAction, StorageRequest};

impl StorageAction {
    /// Returns the roles that may order the action. An action without a row does not compile.
    ///
    /// Fragments are the gateways' affair: they write, read and delete them by the rows of the metadata, and a census lists
    /// them to compare them with these rows. A storage node reaches its own disks without a call and has no business on
    /// another's. Repair does not widen these rows: a worker reads by a [`JobTicket`](crate::repair::JobTicket).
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
    /// Fails with `Denied` unless one of the caller's roles may order the action.
    pub fn check_caller(&self, caller: NodeId, roles: &[Role]) -> Result<(), Failure> {
        let callers = self.action.callers();
        if roles.iter().any(|role| role.is_among(callers)) {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Denied, format!("{caller}'s roles may not order this of a disk")))
    }
}
