//! The section `[test]`.

use serde::{Deserialize, Serialize};

/// Deliberate faults, for tests. Accepted only where every address in the configuration is one of the loopback: no
/// cluster of several machines can be given them, and a node that has one says so at every start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TestSection {
    /// Milliseconds by which the process's wall clock is ahead of the machine's, behind it where negative.
    pub clock_offset_ms: i64,
    /// The length of a day for this gateway's lifecycle and inventory jobs, in seconds; 0 = real days. Rules delete that
    /// much sooner.
    pub lifecycle_day_seconds: u32,
    /// The same for the waiting time before this metadata node destroys a key, and for the age of KEKs.
    pub key_day_seconds: u32,
}

impl TestSection {
    /// Returns how many times as fast as usual keys are destroyed, and warns if that is not 1.
    pub(crate) fn key_speed(&self) -> u64 {
        std::num::NonZeroU32::new(self.key_day_seconds).map_or(1, |seconds| {
            tracing::warn!(seconds, "test.key_day_seconds is set: keys are destroyed early on purpose");
            plinth_protocol::lock::DAY_MS / (u64::from(seconds.get()) * 1000)
        })
    }

    /// Returns the length of a day for lifecycle rules in milliseconds, and warns if it is not the real one.
    pub(crate) fn lifecycle_day_ms(&self) -> u64 {
        std::num::NonZeroU32::new(self.lifecycle_day_seconds).map_or(plinth_protocol::lock::DAY_MS, |seconds| {
            tracing::warn!(seconds, "test.lifecycle_day_seconds is set: lifecycle rules delete early on purpose");
            u64::from(seconds.get()) * 1000
        })
    }

    pub(super) fn is_default(&self) -> bool {
        *self == TestSection::default()
    }
}
