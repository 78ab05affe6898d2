//! The configuration section `[test]`: deliberate faults and shortened times, for tests.

use crate::clock;
use plinth_env::InjectedFault;
use plinth_meta::MetaLimits;
use plinth_protocol::object::lock::DAY_MS;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The most processors that a node may pretend to have.
const PROCESSORS_MAX: u16 = 1024;

/// Deliberate faults, for tests. Accepted only where every address in the configuration is one of the loopback: no
/// cluster of several machines can be given them, and a node that has one says so at every start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TestSection {
    /// Milliseconds by which the process's wall clock is ahead of the machine's, behind it where negative.
    pub clock_offset_ms: i64,
    /// A file that holds such a number. The node reads it again and again, so that its clock can jump and drift.
    pub clock_file: PathBuf,
    /// The length of a day for this gateway's lifecycle and inventory jobs, in seconds; 0 = real days. Rules delete that
    /// much sooner.
    #[serde(deserialize_with = "plinth_local::quantities::seconds")]
    pub lifecycle_day_seconds: u32,
    /// The same for the waiting time before this metadata node destroys a key, and for the age of KEKs.
    #[serde(deserialize_with = "plinth_local::quantities::seconds")]
    pub key_day_seconds: u32,
    /// The same for the times after which this metadata node fences writers, destroys what failed uploads have left, and
    /// removes empty placement groups.
    #[serde(deserialize_with = "plinth_local::quantities::seconds")]
    pub garbage_day_seconds: u32,
    /// Whether this metadata node keeps next to no Raft log, so that a voter that was away needs a snapshot.
    pub short_log: bool,
    /// The number of processors for which the node sizes its threads and queues, at most 1,024; 0 = those that it has.
    pub processors: u16,
    /// The memory for which a gateway sizes its budgets; 0 = that which it may use.
    #[serde(deserialize_with = "plinth_local::quantities::bytes")]
    pub memory_bytes: u64,
    /// The name of a bug that is switched on. What ships has none, so this alone is also accepted beyond the loopback.
    pub inject: String,
}

impl TestSection {
    /// Checks the section of a node whose addresses are all on the loopback, or not.
    pub(super) fn check(&self, is_on_loopback: bool) -> Result<(), String> {
        if !is_on_loopback && !(TestSection { inject: String::new(), ..self.clone() }).is_default() {
            return Err("test.*: deliberate faults are for clusters on the loopback alone; remove the section".into());
        }
        if self.has_clock_file() && self.clock_offset_ms != 0 {
            return Err("test.clock_file and test.clock_offset_ms exclude each other".into());
        }
        if u64::from(self.garbage_day_seconds) * 1000 > DAY_MS {
            return Err("test.garbage_day_seconds is at most 86400".into());
        }
        if self.processors > PROCESSORS_MAX {
            return Err(format!("test.processors is at most {PROCESSORS_MAX}"));
        }
        match self.inject.as_str() {
            "" => Ok(()),
            _ if !InjectedFault::ARE_BUILT => Err("test.inject needs a build with debug assertions".into()),
            name => name.parse::<InjectedFault>().map(drop).map_err(|all| format!("test.inject: {all}")),
        }
    }

    fn has_clock_file(&self) -> bool {
        !self.clock_file.as_os_str().is_empty()
    }

    /// Gives the process its number of processors. It must be called before the process starts its threads.
    pub fn apply_processors(&self) {
        plinth_env::pretend_processors(self.processors.into());
    }

    /// Gives the process its wrong clock and its bug, and says so.
    pub(crate) fn apply(&self) {
        clock::shift_wall_clock(self.clock_offset_ms);
        if self.has_clock_file() {
            clock::follow_offset(self.clock_file.clone());
        }
        if let Ok(fault) = self.inject.parse::<InjectedFault>() {
            tracing::error!(event = "test_inject", "test.inject is set: this node has the bug {fault:?} on purpose");
            fault.inject_everywhere();
        }
    }

    /// Returns the usual limits of a metadata node, or warns that they are changed.
    pub(crate) fn meta_limits(&self) -> MetaLimits {
        let (mut limits, seconds) = (MetaLimits::default(), self.garbage_day_seconds);
        if seconds != 0 {
            tracing::warn!(seconds, "test.garbage_day_seconds is set: slow uploads fail on purpose");
            for ms in [&mut limits.writer_age_ms, &mut limits.condemned_ms, &mut limits.closed_ms] {
                *ms = *ms * u64::from(seconds) * 1000 / DAY_MS;
            }
        }
        if self.short_log {
            tracing::warn!("test.short_log is set: voters need snapshots often on purpose");
            limits = MetaLimits { log_keep_bytes: 1 << 10, log_lag_bytes: 64 << 10, flush_ms: 2_000, ..limits };
        }
        limits
    }

    /// Returns how many times as fast as usual keys are destroyed, and warns if that is not 1.
    pub(crate) fn key_speed(&self) -> u64 {
        std::num::NonZeroU32::new(self.key_day_seconds).map_or(1, |seconds| {
            tracing::warn!(seconds, "test.key_day_seconds is set: keys are destroyed early on purpose");
            DAY_MS / (u64::from(seconds.get()) * 1000)
        })
    }

    /// Returns the length of a day for lifecycle rules in milliseconds, and warns if it is not the real one.
    pub(crate) fn lifecycle_day_ms(&self) -> u64 {
        std::num::NonZeroU32::new(self.lifecycle_day_seconds).map_or(DAY_MS, |seconds| {
            tracing::warn!(seconds, "test.lifecycle_day_seconds is set: lifecycle rules delete early on purpose");
            u64::from(seconds.get()) * 1000
        })
    }

    pub(super) fn is_default(&self) -> bool {
        *self == TestSection::default()
    }
}
