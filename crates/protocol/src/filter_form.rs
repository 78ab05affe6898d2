//! The forms of the filters of lifecycle and replication rules.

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
