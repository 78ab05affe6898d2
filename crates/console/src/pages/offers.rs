//! Which operations the pages offer to which role of the cluster. `plinth_state::access::roles` makes the decision; this
//! table only spares people a button that would be refused.

use crate::env::Standing;
use crate::operations::{Operation, Work};
use crate::settings::Role;
use plinth_protocol::access::OperatorRole::{
    self, AccountAdministrator, Auditor, Emergency, Operator, SecurityOfficer,
};

/// Every role of a person.
pub const ANYBODY: &[OperatorRole] = &[Auditor, Operator, AccountAdministrator, SecurityOfficer];
/// Those who read accounts, keys, shares and usage.
pub const READERS_OF_ACCOUNTS: &[OperatorRole] = &[Auditor, AccountAdministrator, SecurityOfficer];
/// Those who read the audit trail.
pub const READERS_OF_THE_TRAIL: &[OperatorRole] = &[Auditor, SecurityOfficer];

fn roles(operation: &Operation) -> &'static [OperatorRole] {
    match (operation.id, operation.role, operation.changes()) {
        ("audit" | "compliance", ..) => READERS_OF_THE_TRAIL,
        ("proposals" | "certify", ..) => ANYBODY,
        ("reject_proposal", ..) => &[Operator, AccountAdministrator, SecurityOfficer],
        ("pause_job" | "resume_job", ..) => &[Operator, SecurityOfficer],
        ("revoke_key" | "end_share" | "grant_request" | "decline_request", ..) => {
            &[AccountAdministrator, SecurityOfficer]
        }
        ("start_erasure", ..) => &[SecurityOfficer],
        (_, Some(Role::Administrator), true) => &[AccountAdministrator],
        (_, Some(Role::Administrator), false) => READERS_OF_ACCOUNTS,
        (_, _, true) => &[Operator],
        (_, _, false) => ANYBODY,
    }
}

/// Returns whether a person has one of some roles, or needs none.
pub fn is_among(standing: Standing, roles: &[OperatorRole]) -> bool {
    match standing {
        Standing::Unchecked => true,
        Standing::Holds(role) => role == Emergency || roles.contains(&role),
        Standing::Outsider => false,
    }
}

/// Returns whether the cluster would carry out an operation for a person.
pub fn is_offered(operation: &Operation, standing: Standing, has_own_key: bool) -> bool {
    match operation.work {
        _ if operation.kind == "Session" => true,
        Work::S3(_) => has_own_key || matches!(standing, Standing::Unchecked | Standing::Holds(AccountAdministrator)),
        _ => is_among(standing, roles(operation)),
    }
}
