//! The timers whose order matters. The compiler checks the fixed ones, and the code that sets the others calls a check here.
//!
//! A backup agent's hold may be longer than any waiting time of keys, so these have no order:
//! [`KekRing::awaits_backup`](crate::keys::encryption::KekRing::awaits_backup) waits for the agent instead.

use crate::backup::archive::GrantLimits;
use crate::bucket::snapshots::SNAPSHOT_PAUSE_MS;
use crate::keys::destruction::*;
use crate::meta::{CLOCK_BOUND_MS, REQUEST_RETENTION_MS, TOKEN_RETENTION_MS};

/// How far a shard's time may be from the system group's before its leader warns, in milliseconds.
pub const GROUP_OFFSET_MS_WARN: u64 = 100;
/// How far the last stamp in a group's log may lie back before its leader writes an empty entry, in milliseconds.
pub const STAMP_GAP_MS_MAX: u64 = 60 * 60 * 1000;
/// The longest gap in the log of a group that is merely idle. After a longer one, the group has stood still or has jumped.
pub const IDLE_MS_MAX: u64 = STAMP_GAP_MS_MAX + 5 * 60 * 1000;

const _: () = {
    assert!(GROUP_OFFSET_MS_WARN < CLOCK_BOUND_MS, "the warning comes before a shard ignores another group's time");
    assert!(2 * CLOCK_BOUND_MS < SNAPSHOT_PAUSE_MS, "a snapshot's pause outlasts the difference of two shards' times");
    assert!(REQUEST_RETENTION_MS <= TOKEN_RETENTION_MS, "a client's token outlasts the request that carried it");
    assert!(KEY_LEASE_MS_MAX < APPROVED_ERASURE_WAIT_MS, "no gateway writes under a KEK that is due for destruction");
    assert!(APPROVED_ERASURE_WAIT_MS <= ERASED_KEKS_WAIT_MS, "a second person never lengthens a wait");
    assert!(ERASED_KEKS_WAIT_MS <= ERASURE_WAIT_MS && ERASURE_WAIT_MS <= DESTRUCTION_WAIT_MS, "erasures shorten waits");
    assert!(warns_before_drop(&GrantLimits::DEFAULT));
};

/// Returns whether the cluster warns of a backup agent's lag before it drops the agent.
pub const fn warns_before_drop(limits: &GrantLimits) -> bool {
    limits.lag_ms < limits.hold_ms
}
