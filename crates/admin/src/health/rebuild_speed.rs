//! Estimates how long a cluster's drives need to rebuild a lost one, for `plinth durability` and `plinth size`.
//!
//! A rate in bytes misleads in two ways. All drives share the work, so a larger cluster is faster. And each fragment
//! costs seeks however small it is, so a drive full of small objects takes much longer than one of large objects.
//!
//! This is a model with the figures below, not a measurement. The slowest of three parts decides: all drives together,
//! the drives or nodes that receive the fragments, and the network of those nodes.

use plinth_diagnostics::wording::span_text;
use plinth_protocol::cluster::pools::SPLIT_BYTES;
use plinth_protocol::object::INLINE_BYTES_MAX;
use plinth_protocol::stripe::{Code, FRAGMENT_BYTES_MAX};
use plinth_state::cluster::placement::MEMBERSHIPS;
use schemars::JsonSchema;
use serde::Serialize;

/// What a read or a write costs a rotating drive: a seek, and its bytes.
const SEEK_SECONDS: f64 = 0.010;
const ROTATING_BYTES_PER_SECOND: f64 = 200e6;
/// Beside clients, repair gets one part in so many of a rotating drive's time. The same is assumed for flash.
const TIME_PARTS: f64 = 5.0;
/// What a fragment costs a node with flash drives, which rebuilds four at a time: round trips, and its bytes.
const FLASH_FRAGMENT_SECONDS: f64 = 0.000_5;
const FLASH_BYTES_PER_SECOND: f64 = 640e6;
/// What a node receives through 25 Gbit/s.
const NETWORK_BYTES_PER_SECOND: f64 = 3e9;
/// What a fragment takes on a disk beside its payload.
const FRAGMENT_HEAD_BYTES: u64 = 4096;

/// The drives of a pool, and what they store.
#[derive(Debug, Clone, Copy)]
pub struct Drives {
    /// Storage nodes.
    pub nodes: u32,
    /// Drives of all nodes together, with the one that is lost.
    pub drives: u32,
    /// Failure domains. The drives of a single node each count as one.
    pub domains: u32,
    /// Whether the drives rotate.
    pub rotate: bool,
    /// The code of the stripes.
    pub code: Code,
    /// The mean size of objects.
    pub object_bytes: u64,
}

/// How long the drives need to rebuild a lost one, by a model of drives and a network of 25 Gbit/s.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RebuildEstimate {
    /// Fragments on the lost drive, if all objects have the mean size.
    pub fragments: u64,
    /// The time in a cluster without clients.
    pub idle_seconds: u64,
    /// The time while clients use all drives.
    pub busy_seconds: u64,
}

/// Estimates the rebuild of a drive that holds so many bytes.
pub fn estimate_rebuild(of: &Drives, lost_bytes: u64) -> RebuildEstimate {
    // Smaller objects are in their rows, so a fragment is never smaller.
    let object_bytes = of.object_bytes.max(INLINE_BYTES_MAX as u64);
    let sources = if object_bytes <= SPLIT_BYTES.into() { 1 } else { u64::from(of.code.k.max(1)) };
    let stripes = object_bytes.div_ceil(sources * FRAGMENT_BYTES_MAX as u64);
    let fragment_bytes = object_bytes / stripes / sources + FRAGMENT_HEAD_BYTES;
    let fragments = lost_bytes.div_ceil(fragment_bytes);

    // Each placement group of the lost drive gets one new drive. Without a failure domain to spare, that drive is in
    // the domain of the lost one.
    let width = of.code.width() as u64;
    let parts = if u64::from(of.domains) > width { 1 } else { of.domains.max(1) };
    let others = |drives: u32| u64::from(drives.saturating_sub(1).max(1));
    let receiving_drives = others(of.drives / parts).min(MEMBERSHIPS);
    let receiving_nodes = u64::from((of.nodes / parts).max(1)).min(receiving_drives);
    let working_drives = others(of.drives).min(MEMBERSHIPS * width.max(1));

    let bytes = fragment_bytes as f64;
    let seconds_each = if of.rotate {
        let operation = SEEK_SECONDS + bytes / ROTATING_BYTES_PER_SECOND;
        let shared = operation * (sources + 1) as f64 / working_drives as f64;
        shared.max(operation / receiving_drives as f64)
    } else {
        (FLASH_FRAGMENT_SECONDS + bytes / FLASH_BYTES_PER_SECOND) / receiving_nodes as f64
    };
    let network_seconds_each = bytes * sources as f64 / NETWORK_BYTES_PER_SECOND / receiving_nodes as f64;
    let total = |seconds: f64| (seconds.max(network_seconds_each) * fragments as f64).ceil() as u64;
    RebuildEstimate { fragments, idle_seconds: total(seconds_each), busy_seconds: total(seconds_each * TIME_PARTS) }
}

impl RebuildEstimate {
    /// Returns the estimate as the end of a sentence about a disk.
    pub fn text(&self) -> String {
        let idle = span_text(self.idle_seconds);
        let busy = span_text(self.busy_seconds);
        format!("about {idle} without clients and {busy} beside them, for {} fragments", self.fragments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL_BYTES: u64 = 17_000_000_000_000;
    const HOUR: u64 = 3_600;

    fn rotating(nodes: u32, each: u32, code: Code) -> Drives {
        Drives { nodes, drives: nodes * each, domains: nodes, rotate: true, code, object_bytes: 1 << 30 }
    }

    fn hours(of: &Drives) -> (u64, u64) {
        let found = estimate_rebuild(of, FULL_BYTES);
        (found.idle_seconds.div_ceil(HOUR), found.busy_seconds.div_ceil(HOUR))
    }

    #[test]
    fn more_drives_rebuild_sooner_until_the_network_is_the_limit() {
        assert_eq!(hours(&rotating(6, 12, Code::new(3, 2))), (2, 10));
        assert_eq!(hours(&rotating(12, 12, Code::new(3, 2))), (1, 5));
        assert_eq!(hours(&rotating(12, 36, Code::new(8, 3))), (2, 4));
    }

    #[test]
    fn small_objects_take_longer_for_the_same_bytes() {
        let large = rotating(12, 12, Code::new(8, 3));
        let small = Drives { object_bytes: 300 << 10, ..large };
        assert!(estimate_rebuild(&small, FULL_BYTES).fragments > 400_000_000);
        assert!(hours(&small).1 > 30 * hours(&large).1);
        assert!(hours(&Drives { rotate: false, ..small }).1 < hours(&small).1 / 5);
    }

    #[test]
    fn without_a_spare_domain_one_new_drive_takes_all_fragments() {
        let (idle, _) = hours(&rotating(5, 1, Code::new(3, 2)));
        assert!(idle * HOUR > FULL_BYTES / 200_000_000);
    }

    #[test]
    fn no_figures_are_too_odd() {
        for (count, bytes) in [(0, 0), (1, 1), (u32::MAX, u64::MAX)] {
            let of = Drives {
                nodes: count,
                drives: count,
                domains: count,
                object_bytes: bytes,
                ..rotating(1, 1, Code::new(1, 0))
            };
            let found = estimate_rebuild(&of, bytes);
            assert!(found.idle_seconds <= found.busy_seconds);
        }
    }
}
