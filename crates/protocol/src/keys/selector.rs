//! `Selector`: the keys that an erasure names.

use crate::record;

record! {
    /// One object key, or all keys that begin with a text.
    #[derive(PartialOrd, Ord)]
    pub struct Selector {
        1 => key: String,
        2 => is_prefix: bool,
    }
}

impl Selector {
    /// Returns whether it selects a key.
    pub fn selects(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.key) } else { key == self.key }
    }
}
