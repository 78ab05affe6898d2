//! Object lock: the retentions and legal holds that protect a version from deletion (S3 User Guide, "Locking objects
//! with Object Lock").

use crate::{numbered, record};

/// Milliseconds of a day.
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;

numbered! {
    /// Who may end a retention early.
    pub enum RetentionMode {
        /// Whoever may bypass governance retention.
        Governance = 1,
        /// Nobody.
        Compliance = 2,
    }
}

record! {
    /// A time before which a version is not deleted.
    #[derive(Copy)]
    pub struct Retention {
        1 => mode: RetentionMode,
        /// Milliseconds since 1970.
        2 => until_ms: u64,
    }
}

numbered! {
    /// Whether a version is protected without an end.
    pub enum LegalHold {
        On = 1,
        Off = 2,
    }
}

record! {
    /// The lock of one version.
    #[derive(Default, Copy)]
    pub struct ObjectLock {
        1 => retention: Option<Retention>,
        /// Absent if it has never been set.
        2 => legal_hold: Option<LegalHold>,
        /// By how many milliseconds the shard's time had jumped when the retention was set: later jumps do not count
        /// towards it. The shard sets it, whatever a command says.
        3 => jumped_ms: Option<u64>,
    }
}

record! {
    /// The retention of new versions that name none.
    #[derive(Copy)]
    pub struct DefaultRetention {
        1 => mode: RetentionMode,
        /// So many days, or years.
        2 => count: u32,
        3 => in_years: bool,
    }
}

impl DefaultRetention {
    /// Returns the period in milliseconds. It has a leap day for each four years or part of them, so that it is never
    /// shorter than the calendar's.
    pub fn period_ms(&self) -> u64 {
        let count = u64::from(self.count);
        DAY_MS.saturating_mul(if self.in_years { 365 * count + count.div_ceil(4) } else { count })
    }
}

record! {
    /// The object lock configuration of a bucket that has it enabled.
    #[derive(Default, Copy)]
    pub struct LockRule {
        1 => default: Option<DefaultRetention>,
    }
}
