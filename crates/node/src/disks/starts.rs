//! A node's reports of each disk's start counter (how often it was opened) and log position. The system group uses them
//! to refuse a disk that was cloned or restored from an old image (`state/cluster/disk_history.rs`).
//!
//! Each disk stores its own start counter, so the counter survives any failure of the node.

use plinth_protocol::meta::DiskBoot;
use plinth_protocol::storage::DiskStat;
use plinth_protocol::{DiskId, NodeId};
use plinth_storage::DiskMetrics;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How often the group is told how far a disk's log has got: each time costs a commit.
const FLOOR_EVERY: Duration = Duration::from_secs(300);

const _: () = assert!(DiskBoot::SEQUENCES_SKIPPED == plinth_journal::BATCH_RECORDS_MAX as u64 + 1);

/// What the system group has been told of this node's disks since the process started.
pub struct Starts {
    /// Tells these starts from those of a copy.
    session: u64,
    told: BTreeMap<DiskId, Told>,
}

struct Told {
    boot: u64,
    floor: u64,
    at: Instant,
    /// The log's floor when the disk was last looked at.
    seen: u64,
}

impl Starts {
    /// Makes the record of a process that has just started; `session` is drawn at random.
    pub fn new(session: u64) -> Self {
        Starts { session, told: BTreeMap::new() }
    }

    /// Returns what the group is to be told of a disk now, if anything.
    pub fn due(&mut self, node: NodeId, stat: &DiskStat, open: &DiskMetrics, now: Instant) -> Option<DiskBoot> {
        let floor = match self.told.get_mut(&stat.disk).filter(|told| told.boot == open.boot) {
            None => open.log_end,
            Some(told) => {
                // That of the look before: a device that loses its last writes in a power cut does not cost the whole
                // disk.
                let floor = std::mem::replace(&mut told.seen, open.stats.log_floor);
                if now.duration_since(told.at) < FLOOR_EVERY || floor <= told.floor {
                    return None;
                }
                floor
            }
        };
        let (disk, incarnation) = (stat.disk, stat.incarnation);
        Some(DiskBoot { disk, node, incarnation, boot: open.boot, session: self.session, floor })
    }

    /// Takes note that the group has recorded this.
    pub fn note_told(&mut self, boot: &DiskBoot, now: Instant) {
        let seen = self.told.get(&boot.disk).filter(|told| told.boot == boot.boot).map_or(boot.floor, |told| told.seen);
        self.told.insert(boot.disk, Told { boot: boot.boot, floor: boot.floor, at: now, seen });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::Incarnation;
    use plinth_storage::DiskStats;

    fn stat() -> DiskStat {
        DiskStat {
            disk: DiskId(5),
            incarnation: Incarnation(1),
            size_bytes: 1,
            used_bytes: 0,
            fragments: 0,
            fenced: None,
            quarantined: 0,
            write_stop_bytes: None,
        }
    }

    fn open(boot: u64, log_end: u64, log_floor: u64) -> DiskMetrics {
        let stats = DiskStats::default().snapshot();
        let stats = plinth_storage::DiskStatsSnapshot { log_floor, ..stats };
        DiskMetrics {
            disk: DiskId(5),
            path: "d0".into(),
            boot,
            log_end,
            stats,
            class: plinth_protocol::storage::DeviceClass::Nvme,
        }
    }

    #[test]
    fn a_start_is_told_until_it_is_recorded_and_the_log_now_and_then() {
        let (mut starts, began) = (Starts::new(9), Instant::now());
        let mut look = |open: DiskMetrics, seconds, is_recorded: bool| {
            let now = began + Duration::from_secs(seconds);
            let due = starts.due(NodeId(1), &stat(), &open, now);
            due.iter().filter(|_| is_recorded).for_each(|boot| starts.note_told(boot, now));
            due.map(|boot| (boot.boot, boot.session, boot.floor))
        };
        assert_eq!(look(open(3, 40, 45), 0, false), Some((3, 9, 40)), "as it was found");
        assert_eq!(look(open(3, 40, 50), 10, true), Some((3, 9, 40)), "nobody has taken it");
        assert_eq!(look(open(3, 40, 60), 20, true), None);
        assert_eq!(look(open(3, 40, 90), 400, true), Some((3, 9, 60)), "what has been durable for a while");
        assert_eq!(look(open(3, 40, 95), 410, true), None);
        assert_eq!(look(open(3, 40, 95), 800, true), Some((3, 9, 95)));
        assert_eq!(look(open(3, 40, 95), 1_200, true), None, "nothing was written");
        assert_eq!(look(open(4, 95, 99), 1_201, true), Some((4, 9, 95)), "opened again by the same process");
    }
}
