//! The XML forms in which a client can write the filter of a lifecycle or replication rule.

use crate::numbered;

numbered! {
    /// How a filter was written. Tools compare what they read back with what they have sent.
    pub enum FilterForm {
        /// `Prefix` in the rule itself.
        RulePrefix = 1,
        /// `Filter` with one condition, or none.
        Single = 2,
        /// `Filter` with `And`.
        And = 3,
    }
}
