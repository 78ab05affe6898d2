//! The reasons for which stored data is rewritten.

use plinth_protocol::meta::{JobKind, REPACK_RATE_BYTES};

/// Bytes that transitions move in a second, unless an operator sets another rate for the job.
const TRANSITION_RATE_BYTES: u64 = 100 << 20;

/// Why stored data is rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// A pack is written. That replaces nothing yet.
    Pack,
    /// Objects are switched to their pack. That writes nothing.
    Switch,
    /// A row gets its pool's code.
    Repack,
    /// A version moves to another pool, and frees no room in that one.
    Transition,
    /// Narrow stripes become whole ones, which frees room. So it may write beyond the write stop.
    Widening,
    /// A row gets a new key.
    Reseal,
}

impl Purpose {
    /// Returns the job by which operators control it.
    pub fn job(self) -> JobKind {
        match self {
            Purpose::Pack | Purpose::Switch => JobKind::Pack,
            Purpose::Repack => JobKind::Repack,
            Purpose::Transition => JobKind::Lifecycle,
            Purpose::Widening => JobKind::Relocation,
            Purpose::Reseal => JobKind::Encrypt,
        }
    }

    /// Returns its bytes a second if no operator has set a rate.
    pub(super) fn usual_rate(self) -> Option<u64> {
        match self {
            Purpose::Repack | Purpose::Widening => Some(REPACK_RATE_BYTES),
            Purpose::Transition => Some(TRANSITION_RATE_BYTES),
            Purpose::Pack | Purpose::Switch | Purpose::Reseal => None,
        }
    }
}
