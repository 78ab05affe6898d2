//! The offline check of a metadata node's folder: `plinth fsck`. Nothing is written.
//!
//! The Raft log is read from its beginning as at start-up, but reading continues past damage. Then each group's
//! database is opened read-only: RocksDB verifies its files' checksums, and every row is decoded. Finally the
//! database's applied position is compared with the log: every purged entry must have been applied.

use super::groups::{GROUPS, LOG, groups_in, lost_entries};
use super::voter_file;
use crate::MetaError;
use crate::log::LogId;
use crate::log::engine::journal_error;
use crate::log::group_log::Groups;
use crate::log::replay::Replay;
use crate::mutex::lock;
use crate::raft::snapshot::current_database;
use crate::raft::words::StoredMembershipWords;
use plinth_journal::{Disk, Recovery, is_disk};
use plinth_protocol::wire::Wire;
use plinth_protocol::{ClusterId, GroupId, NodeId};
use plinth_state::store::file_system::Files;
use plinth_state::{Applied, Database, Databases, Family, Machine, Reader, StateError, Store, check_row};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Most problems that a check names one by one; all are counted.
pub const PROBLEMS_TOLD_MAX: usize = 1_000;

/// A part of a metadata node's folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePart {
    /// The file that says which node it is.
    Voter,
    /// The Raft log.
    Log,
    /// The files of a group's database.
    Database,
    /// The rows in it.
    Rows,
}

impl NodePart {
    /// Returns the part's name.
    pub const fn name(self) -> &'static str {
        match self {
            NodePart::Voter => "voter",
            NodePart::Log => "log",
            NodePart::Database => "database",
            NodePart::Rows => "rows",
        }
    }
}

/// Something in the folder that is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeProblem {
    /// What it is about.
    pub part: NodePart,
    /// The group that it is about, if it is about one.
    pub group: Option<GroupId>,
    /// What is wrong.
    pub text: String,
}

/// What is there of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCheck {
    /// The group.
    pub group: GroupId,
    /// Rows of its database.
    pub rows: u64,
    /// The number of the last entry that the rows have applied.
    pub applied: Option<u64>,
    /// The number of the last entry in the log; none where the log is damaged, too.
    pub last: Option<u64>,
    /// The number of the last entry that the log knows as committed.
    pub committed: Option<u64>,
}

/// How many rows there are of a group, and the last entry that they have applied.
type FoundRows = (u64, Option<LogId>);

/// What a metadata node's folder holds, and what is wrong with it.
#[derive(Debug, Default)]
pub struct NodeCheck {
    /// Which node it is.
    pub node: Option<NodeId>,
    /// Of which cluster.
    pub cluster: Option<ClusterId>,
    /// Records of the log that are whole.
    pub records: u64,
    /// Records of an unfinished write at the end of the log. They were never acknowledged, and the next start drops them.
    pub unfinished: u32,
    /// Its groups.
    pub groups: Vec<GroupCheck>,
    /// What is wrong, up to [`PROBLEMS_TOLD_MAX`].
    pub problems: Vec<NodeProblem>,
    /// How much is wrong.
    pub problem_count: u64,
}

/// Whether a folder is, or was, that of a metadata node.
pub fn is_node_folder(files: &dyn Files, folder: &Path) -> bool {
    let has_log = files.list(&log_folder(folder)).is_ok_and(|names| is_disk(&names));
    has_log || voter_file::find(files, folder).is_ok_and(|voter| voter.is_some())
}

/// Returns where the Raft log is in the folder of a metadata node.
pub fn log_folder(folder: &Path) -> PathBuf {
    folder.join(LOG)
}

/// Reads everything in a metadata node's folder and verifies it. `log` is the disk in its [`log_folder`], which keeps the
/// node from being started meanwhile.
///
/// Fails where files can't be read at all, or where a newer version has written them.
pub fn check_node<D: Disk>(
    folder: &Path,
    log: D,
    files: &dyn Files,
    databases: &dyn Databases,
) -> Result<NodeCheck, MetaError> {
    let mut check = NodeCheck::default();
    let log_id = check.read_voter(files, folder)?;
    let mut recovery = match Recovery::start(log, None).map_err(journal_error) {
        Err(MetaError::Corrupt(why)) => {
            check.tell(NodePart::Log, None, why);
            None
        }
        started => Some(started?),
    };
    let views = recovery.as_mut().and_then(|recovery| check.read_log(recovery, log_id));
    let groups_folder = folder.join(GROUPS);
    let mut groups: BTreeSet<GroupId> = groups_in(files, &groups_folder)?;
    groups.extend(views.iter().flat_map(Groups::all).map(|(group, _)| group));
    // What is left of a shard that has moved away is never used.
    let absent = voter_file::find(files, folder).ok().flatten().map(|voter| voter.absent).unwrap_or_default();
    groups.retain(|group| absent.iter().all(|(gone, _)| gone != group));
    for group in groups {
        let rows = check.read_rows(group, &groups_folder, files, databases)?;
        let last = views.as_ref().and_then(|views| check.compare(group, views, rows));
        let (rows, applied) = rows.unwrap_or_default();
        let committed = views.as_ref().and_then(|views| lock(&views.get(group)).committed).map(|at| at.index);
        check.groups.push(GroupCheck { group, rows, applied: applied.map(|at| at.index), last, committed });
    }
    Ok(check)
}

/// Opens the rows of a group for reading. The caller holds the node's log, so that the node does not start meanwhile.
pub fn open_rows(
    folder: &Path,
    group: GroupId,
    files: &dyn Files,
    databases: &dyn Databases,
) -> Result<Reader<Database>, MetaError> {
    let current = current_database(files, &folder.join(GROUPS).join(group.0.to_string()))?;
    let database = databases.open_read_only(&current.ok_or(MetaError::NoGroup(group))?)?;
    Ok(Machine::open(database, group)?.reader())
}

impl NodeCheck {
    /// Returns whether everything is as it should be.
    pub fn is_sound(&self) -> bool {
        self.problem_count == 0
    }

    fn tell(&mut self, part: NodePart, group: Option<GroupId>, text: impl Into<String>) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_TOLD_MAX {
            self.problems.push(NodeProblem { part, group, text: text.into() });
        }
    }

    /// Reads which node it is, and returns the id that its log must have.
    fn read_voter(&mut self, files: &dyn Files, folder: &Path) -> Result<Option<u128>, MetaError> {
        let voter = match voter_file::find(files, folder) {
            Err(MetaError::Corrupt(why)) => {
                self.tell(NodePart::Voter, None, format!("the voter file can't be read: {why}"));
                return Ok(None);
            }
            found => found?,
        };
        let Some(voter) = voter else {
            self.tell(NodePart::Voter, None, "the voter file is gone: the node can't start");
            return Ok(None);
        };
        (self.node, self.cluster) = (Some(voter.node), Some(voter.cluster));
        if voter.is_recovering {
            self.tell(NodePart::Voter, None, "a recovery was interrupted: repeat `plinth raft recover` with --confirm");
        }
        Ok(Some(voter.log))
    }

    /// Reads the whole log. Returns what it holds of each group, unless something is missing.
    fn read_log<D: Disk>(&mut self, recovery: &mut Recovery<D>, log_id: Option<u128>) -> Option<Groups> {
        let before = self.problem_count;
        if log_id.is_some_and(|id| id != recovery.superblock().identity.disk.0) {
            self.tell(NodePart::Log, None, "the log is not the one that the voter file names");
        }
        let mut replay = Replay::default();
        for record in recovery.by_ref() {
            match replay.take(&record) {
                Ok(()) => self.records += 1,
                Err(why) => self.tell(NodePart::Log, None, format!("{}: {why}", record.position)),
            }
        }
        for damage in recovery.damage() {
            self.tell(NodePart::Log, None, damage.to_string());
        }
        self.unfinished = recovery.cut().map_or(0, |cut| cut.records);
        let groups = Groups::default();
        // With records missing, entries are missing as well.
        let is_whole = self.problem_count == before;
        if let Some(Err(why)) = is_whole.then(|| replay.finish(&groups)) {
            self.tell(NodePart::Log, None, why);
        }
        let views = (self.problem_count == before).then_some(groups);
        for copy in recovery.damaged_copies() {
            let text = format!("{copy}; the others are whole, and the next start rewrites it");
            self.tell(NodePart::Log, None, text);
        }
        views
    }

    /// Reads the rows of a group. Returns how many there are, and the last entry that they have applied; nothing where they
    /// can't be read.
    fn read_rows(
        &mut self,
        group: GroupId,
        groups: &Path,
        files: &dyn Files,
        databases: &dyn Databases,
    ) -> Result<Option<FoundRows>, MetaError> {
        let folder = match current_database(files, &groups.join(group.0.to_string())) {
            Err(MetaError::Corrupt(why)) => {
                self.tell(NodePart::Database, Some(group), why);
                return Ok(None);
            }
            found => found?,
        };
        // A database is made before it holds anything.
        let Some(folder) = folder.filter(|folder| files.list(folder).is_ok_and(|names| !names.is_empty())) else {
            return Ok(Some((0, None)));
        };
        let opened = open_verified(&folder, group, databases);
        let (reader, applied) = match opened {
            Ok(opened) => opened,
            Err(why) => {
                self.tell(NodePart::Database, Some(group), format!("{}: {why}", folder.display()));
                return Ok(None);
            }
        };
        if let Some(Err(why)) = applied.membership.map(|membership| StoredMembershipWords::decode(&membership)) {
            self.tell(NodePart::Rows, Some(group), format!("the membership can't be read: {why}"));
        }
        let rows = self.decode_rows(group, &reader);
        let position = applied.position.map(|at| LogId { term: at.term, leader: at.leader, index: at.index });
        Ok(Some((rows, position)))
    }

    fn decode_rows(&mut self, group: GroupId, reader: &Reader<Database>) -> u64 {
        let mut rows = 0;
        for family in Family::ALL {
            let walked = reader.each_row(family, |key, row| {
                rows += 1;
                if let Err(why) = check_row(family, key, row) {
                    let text = format!("{}, row {}: {why}", family.name(), key.escape_ascii());
                    self.tell(NodePart::Rows, Some(group), text);
                }
            });
            if let Err(why) = walked {
                self.tell(NodePart::Rows, Some(group), format!("{}: {why}", family.name()));
            }
        }
        // Rows that can't be read have been named above.
        if let Ok(false) = reader.index_equals_rows() {
            self.tell(NodePart::Rows, Some(group), "the index of stripes differs from the objects and parts");
        }
        rows
    }

    /// Compares what the rows have applied with the log. Returns the last entry of the log.
    fn compare(&mut self, group: GroupId, views: &Groups, rows: Option<FoundRows>) -> Option<u64> {
        let view = views.get(group);
        let view = lock(&view);
        if let Some(why) = rows.and_then(|(_, applied)| lost_entries(group, view.purged, applied)) {
            self.tell(NodePart::Log, Some(group), why);
        }
        view.last().map(|last| last.index)
    }
}

/// Opens a database for reading and compares its files with their checksums.
fn open_verified(
    folder: &Path,
    group: GroupId,
    databases: &dyn Databases,
) -> Result<(Reader<Database>, Applied), StateError> {
    let database = databases.open_read_only(folder)?;
    database.verify()?;
    let reader = Machine::open(database, group)?.reader();
    let applied = reader.applied()?;
    Ok((reader, applied))
}
