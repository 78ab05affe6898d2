//! The requirements of a commit: what its client has assumed of the current metadata.

use crate::error::{Error, Result};
use crate::json::field;
use crate::metadata::Metadata;
use crate::names::Kind;
use serde_json::Value;

/// The requirement that a table does not exist yet.
pub(crate) const ASSERT_CREATE: &str = "assert-create";

/// The requirements on a table's ids: the type without `assert-`, which also names its field, and the metadata's field.
const ON_IDS: [(&str, &str); 5] = [
    ("last-assigned-field-id", "last-column-id"),
    ("current-schema-id", "current-schema-id"),
    ("last-assigned-partition-id", "last-partition-id"),
    ("default-spec-id", "default-spec-id"),
    ("default-sort-order-id", "default-sort-order-id"),
];

/// Checks one requirement. Clients match the words of its failure.
pub(crate) fn check(requirement: &Value, metadata: &Metadata) -> Result<()> {
    let (name, root): (&str, _) = (field(requirement, "type")?, &metadata.root);
    let on_id = ON_IDS.iter().find(|(stated, _)| name.strip_prefix("assert-") == Some(stated));
    let (holds, subject) = match (metadata.kind, name, on_id) {
        (Kind::Table, "assert-table-uuid", _) | (Kind::View, "assert-view-uuid", _) => {
            (metadata.uuid().eq_ignore_ascii_case(field(requirement, "uuid")?), "the UUID".into())
        }
        (Kind::Table, "assert-ref-snapshot-id", _) => {
            let reference: &str = field(requirement, "ref")?;
            let expected: Option<i64> = field(requirement, "snapshot-id")?;
            (root["refs"][reference]["snapshot-id"].as_i64() == expected, format!("branch or tag {reference}"))
        }
        (Kind::Table, _, Some((stated, actual))) => {
            (root[actual] == field::<i64>(requirement, stated)?, stated.replace('-', " "))
        }
        (Kind::Table, ASSERT_CREATE, _) => return Err(Error::Conflict("Requirement failed: the table exists.".into())),
        _ => return Err(Error::Invalid(format!("The requirement {name} is not known here."))),
    };
    if holds { Ok(()) } else { Err(Error::Conflict(format!("Requirement failed: {subject} has changed."))) }
}
