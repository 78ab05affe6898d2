//! Selects the replication rules that apply to an object version.

use crate::keys::encryption::Encryption;
use crate::object::ObjectRow;
use crate::replication::{Destination, Replication, ReplicationRule};
use std::collections::BTreeMap;

impl ReplicationRule {
    fn selects(&self, key: &str, row: &ObjectRow) -> bool {
        let (filter, has_tag) = (&self.filter, |tag| row.tags.contains(tag));
        let is_excluded = filter.not.as_ref().is_some_and(|not| {
            not.prefixes.iter().any(|prefix| key.starts_with(prefix)) || not.tags.iter().any(has_tag)
        });
        let has_prefix = key.starts_with(filter.prefix.as_deref().unwrap_or_default());
        self.enabled && has_prefix && filter.tags.iter().all(has_tag) && !is_excluded
    }

    fn takes(&self, row: &ObjectRow) -> bool {
        match row.encryption {
            _ if row.marker => self.replicates_markers(),
            Some(Encryption::Kms) => self.kms_objects == Some(true),
            _ => true,
        }
    }
}

impl Replication {
    /// Returns the rules by which a version is replicated, at most one for each destination.
    pub fn rules_for(&self, key: &str, row: &ObjectRow) -> Vec<&ReplicationRule> {
        let mut first = BTreeMap::<&Destination, &ReplicationRule>::new();
        for rule in self.rules.iter().filter(|rule| rule.selects(key, row)) {
            let known = first.entry(&rule.destination).or_insert(rule);
            if rule.priority > known.priority {
                *known = rule;
            }
        }
        first.into_values().filter(|rule| rule.takes(row)).collect()
    }
}
