//! Removes the headers and parameters that AWS ignores, and that no client can rely on.
//!
//! This happens after the signature is verified and before authorisation, so neither a policy nor an operation sees them.

use super::table::{OperationRow, PARAMETERS};
use super::{Support, find_header};
use crate::http::head::Head;

/// Returns the request without what its operation ignores. Nothing if there is none of that, which is the rule.
pub fn without_ignored(head: &Head, row: &OperationRow) -> Option<Head> {
    let header_is_ignored = |name: &str| {
        find_header(name).is_some_and(|header| {
            header.is_ignored_on(row)
                || header.may_be_empty && head.header(name).is_ok_and(|text| text.as_deref() == Some(""))
        })
    };
    let parameter_is_ignored = |name: &str, value: &str| match PARAMETERS.iter().find(|known| known.name == name) {
        Some(known) if known.support == Support::Implemented => {
            let is_elsewhere = row.operation.is_some_and(|operation| !known.operations.contains(&operation));
            is_elsewhere && ((known.ignored_on)(row) || value.is_empty() && known.ignored_if_empty)
        }
        _ => {
            name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"))
                && header_is_ignored(&name.to_ascii_lowercase())
        }
    };
    let headers = Vec::from_iter(head.headers.keys().filter(|name| header_is_ignored(name.as_str())));
    if headers.is_empty() && !head.query.pairs().any(|(name, value)| parameter_is_ignored(name, value)) {
        return None;
    }
    let mut rest = head.clone();
    headers.into_iter().for_each(|name| drop(rest.headers.remove(name)));
    rest.query.retain(|name, value| !parameter_is_ignored(name, value));
    Some(rest)
}
