//! A voter's scrub results since its start: the parts that were verified, and the damage found.

use crate::log::scrub::LogScrubStat;
use plinth_journal::JournalStats;
use plinth_protocol::GroupId;
use plinth_protocol::repair::scrub::{ScrubCount, ScrubPart, ScrubReport};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

pub(crate) struct Scrubbed {
    started: Instant,
    pub(crate) log: (LogScrubStat, JournalStats),
    /// When the last complete round over the log began.
    pub(crate) log_verified: Instant,
    databases_verified: BTreeMap<GroupId, Instant>,
    database_bytes: u64,
    /// Databases that are damaged now.
    damaged: BTreeSet<GroupId>,
    repaired: u64,
}

impl Scrubbed {
    pub(crate) fn new(now: Instant) -> Self {
        let (log, databases_verified, damaged) = Default::default();
        Scrubbed { started: now, log, log_verified: now, databases_verified, database_bytes: 0, damaged, repaired: 0 }
    }

    pub(crate) fn note_verified(&mut self, group: GroupId, began: Instant, bytes: u64) {
        self.databases_verified.insert(group, began);
        self.database_bytes += bytes;
    }

    pub(crate) fn note_damaged(&mut self, group: GroupId) {
        self.damaged.insert(group);
    }

    /// A replica serves again. If it was damaged, it has a peer's files now, which were verified when they came.
    pub(crate) fn note_opened(&mut self, group: GroupId, now: Instant) {
        if self.damaged.remove(&group) {
            self.repaired += 1;
            self.note_verified(group, now, 0);
        }
    }

    pub(crate) fn report(&self, now: Instant, groups: impl Iterator<Item = GroupId>) -> ScrubReport {
        let verified = groups.map(|group| self.databases_verified.get(&group).copied().unwrap_or(self.started));
        let (log, journal) = self.log;
        let damage = [
            (ScrubPart::Superblock, journal.superblocks_damaged, journal.superblocks_repaired),
            (ScrubPart::Database, self.repaired + self.damaged.len() as u64, self.repaired),
            (ScrubPart::Log, log.found, log.repaired),
        ];
        ScrubReport {
            verified_bytes: self.database_bytes + log.verified_bytes,
            oldest_unverified_seconds: now.duration_since(verified.fold(self.log_verified, Instant::min)).as_secs(),
            damage: damage.map(|(part, found, repaired)| ScrubCount { part, found, repaired }).into(),
        }
    }
}
