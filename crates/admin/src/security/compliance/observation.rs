//! What a check of the compliance report has seen.

use std::collections::BTreeMap;

/// Things that one observation names.
pub(super) const NAMED_MAX: usize = 5;

/// Whether something holds, if that is known, and what was seen.
pub type Observation = (Option<bool>, String);
/// The observations, by the name of their check.
pub type Observations = BTreeMap<&'static str, Observation>;

/// Holds if nothing was found.
pub(super) fn none_of(found: Vec<String>, otherwise: &str) -> Observation {
    let more = if found.len() > NAMED_MAX { format!("; and {} more", found.len() - NAMED_MAX) } else { String::new() };
    (
        Some(found.is_empty()),
        if found.is_empty() { otherwise.into() } else { found[..found.len().min(NAMED_MAX)].join("; ") + &more },
    )
}
