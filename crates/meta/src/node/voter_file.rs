//! The `voter` file of a metadata node's folder: the voter's identity, and the id of its Raft log.
//!
//! | tag | field                                             |
//! |-----|---------------------------------------------------|
//! | 1   | cluster (16 bytes, little-endian)                 |
//! | 2   | node                                              |
//! | 3   | log id (16 bytes, little-endian), drawn at random |
//! | 4   | voters that a recovery has given up               |
//! | 5   | whether a recovery is under way                   |
//! | 6   | absent shards, each with an entry's number        |
//!
//! It is written as `voter.new` before the log is formatted and renamed to `voter` after: a crash in
//! between leaves a log that was never used, which is made again. A folder with a `voter` file but
//! without its log has lost it, and must not vote again.
//!
//! A recovery (`survivor`) writes the file anew, beside the old one, and renames it: before it changes the first log, and
//! after the last. A voter whose logs are changed in part does not start.

use crate::MetaError;
use plinth_protocol::wire::Wire;
use plinth_protocol::{ClusterId, GroupId, NodeId, record};
use plinth_state::store::file_system::Files;
use std::path::Path;

const VOTER: &str = "voter";
const VOTER_NEW: &str = "voter.new";
/// Another name than that of a first start, which would take a log beside it for one that was never used.
const VOTER_CHANGED: &str = "voter.changed";

record! {
    /// Which voter a folder is.
    pub struct VoterFile {
        1 => cluster: ClusterId,
        2 => node: NodeId,
        3 => log: u128,
        /// Voters that a recovery has given up: they are never heard again.
        4 => lost: Vec<NodeId>,
        /// A recovery has begun and not ended.
        5 => is_recovering: bool,
        /// Shards that have moved away or are being copied, each with the entry that a copy must have reached.
        6 -> absent: Vec<(GroupId, u64)>,
    }
}

/// What is to be done with the log.
pub(crate) enum LogPlan {
    /// It exists, and is this voter's.
    Open(VoterFile),
    /// It is to be formatted under this id.
    Format(u128),
}

/// Returns what the file in a folder says; none where there is none.
pub(crate) fn find(files: &dyn Files, folder: &Path) -> Result<Option<VoterFile>, MetaError> {
    let bytes = files.read(&folder.join(VOTER)).map_err(MetaError::io(format!("look at {}", folder.display())))?;
    Ok(bytes.map(|bytes| VoterFile::decode(&bytes)).transpose()?)
}

/// Returns which voter a folder is; none where it is nobody's yet. Fails with `Invalid` where it is another's, with
/// `Damaged` where its log is gone.
pub(crate) fn read(
    files: &dyn Files,
    folder: &Path,
    log_folder: &Path,
    cluster: ClusterId,
    node: NodeId,
) -> Result<Option<VoterFile>, MetaError> {
    let io = |error| MetaError::io(format!("look at {}", folder.display()))(error);
    let Some(voter) = find(files, folder)? else { return Ok(None) };
    if (voter.cluster, voter.node) != (cluster, node) {
        let text = format!("{} belongs to {} of cluster {}", folder.display(), voter.node, voter.cluster);
        return Err(MetaError::Invalid(text));
    }
    if files.list(log_folder).map_err(io)?.is_empty() {
        return Err(MetaError::Damaged { node, reason: format!("{} is empty", log_folder.display()) });
    }
    Ok(Some(voter))
}

/// Writes the file anew: after a crash it is the old one or the new one.
pub(crate) fn rewrite(files: &dyn Files, folder: &Path, voter: &VoterFile) -> Result<(), MetaError> {
    let io = |error| MetaError::io(format!("write the voter file in {}", folder.display()))(error);
    let changed = folder.join(VOTER_CHANGED);
    files.write_at(&changed, 0, &voter.to_wire()).map_err(io)?;
    files.sync_file(&changed).map_err(io)?;
    files.rename(&changed, &folder.join(VOTER)).map_err(io)?;
    files.sync_folder(folder).map_err(io)
}

/// Looks at a folder: whether it is this voter's, and whether its log exists.
pub(crate) fn plan(
    files: &dyn Files,
    folder: &Path,
    log_folder: &Path,
    cluster: ClusterId,
    node: NodeId,
    log_id: u128,
) -> Result<LogPlan, MetaError> {
    let io = |error| MetaError::io(format!("look at {}", folder.display()))(error);
    files.create_folder(folder).map_err(io)?;
    if let Some(voter) = read(files, folder, log_folder, cluster, node)? {
        if voter.is_recovering {
            let text = "a recovery of this voter was interrupted: repeat `plinth raft recover` with --confirm";
            return Err(MetaError::Stopped(text.into()));
        }
        return Ok(LogPlan::Open(voter));
    }
    let has_log = !files.list(log_folder).map_err(io)?.is_empty();
    let begun = files.read(&folder.join(VOTER_NEW)).map_err(io)?.is_some();
    if has_log && !begun {
        let reason = format!("{} holds a log, but the voter file beside it is gone", log_folder.display());
        return Err(MetaError::Damaged { node, reason });
    }
    files.remove(log_folder).map_err(io)?;
    let voter = VoterFile { cluster, node, log: log_id, lost: Vec::new(), is_recovering: false, absent: Vec::new() };
    let path = folder.join(VOTER_NEW);
    files.write_at(&path, 0, &voter.to_wire()).map_err(io)?;
    files.sync_file(&path).map_err(io)?;
    files.sync_folder(folder).map_err(io)?;
    // The folder itself may be new.
    files
        .sync_folder(folder.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new(".")))
        .map_err(io)?;
    Ok(LogPlan::Format(log_id))
}

/// Notes that the log has been formatted.
pub(crate) fn confirm(files: &dyn Files, folder: &Path) -> Result<(), MetaError> {
    let io = |error| MetaError::io(format!("name the voter in {}", folder.display()))(error);
    files.rename(&folder.join(VOTER_NEW), &folder.join(VOTER)).map_err(io)?;
    files.sync_folder(folder).map_err(io)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::{assert_golden, line};
    use plinth_state::store::file_system::sim::{Fate, SimFiles};

    const FOLDER: &str = "/data/meta";
    const LOG: &str = "/data/meta/log";
    const CLUSTER: ClusterId = ClusterId(0x11);
    const NODE: NodeId = NodeId(2);

    #[test]
    fn voter_file_is_that_of_the_golden_file() {
        let recovered = VoterFile { lost: vec![NodeId(1), NodeId(3)], is_recovering: true, ..voter() };
        assert_golden("meta_voter_file.hex", &[line("voter", &voter()), line("voter-in-recovery", &recovered)]);
        let absent = vec![(GroupId(1), 0), (GroupId(300), 70_000)];
        assert_golden(
            "meta_voter_file_absent.hex",
            &[line("voter-with-absent-shards", &VoterFile { absent, ..voter() })],
        );
    }

    fn voter() -> VoterFile {
        VoterFile { cluster: CLUSTER, node: NODE, log: 0x22, lost: vec![], is_recovering: false, absent: Vec::new() }
    }

    #[test]
    fn a_voter_file_that_is_written_anew_is_the_old_one_or_the_new_one_after_a_crash() {
        let files = SimFiles::empty();
        files.create_folder(Path::new("/data")).unwrap();
        files.sync_folder(Path::new("/")).unwrap();
        look(&files).unwrap();
        format_log(&files);
        confirm(&files, Path::new(FOLDER)).unwrap();
        files.take_moments();
        let begun = VoterFile { lost: vec![NodeId(1)], is_recovering: true, ..voter() };
        rewrite(&files, Path::new(FOLDER), &begun).unwrap();
        files.set_mark(1);
        rewrite(&files, Path::new(FOLDER), &VoterFile { is_recovering: false, ..begun }).unwrap();
        files.set_mark(2);
        let (mut interrupted, mut ended) = (0, 0);
        for moment in files.take_moments() {
            for bits in 0..1u32 << moment.pending() {
                let fate = |at: usize| if bits >> at & 1 == 1 { Fate::Kept } else { Fate::Lost };
                let crashed = moment.crash(&(0..moment.pending()).map(fate).collect::<Vec<_>>());
                match look(&crashed) {
                    Ok(LogPlan::Open(VoterFile { lost, .. })) if lost.is_empty() => {
                        assert_eq!(moment.mark, 0, "begun and forgotten")
                    }
                    Ok(LogPlan::Open(VoterFile { lost, .. })) => {
                        ended += 1;
                        assert_eq!(lost, [NodeId(1)]);
                        assert!(moment.mark > 0, "it has not ended");
                    }
                    Err(MetaError::Stopped(text)) => {
                        interrupted += 1;
                        assert!(text.contains("plinth raft recover") && moment.mark < 2, "{text}");
                    }
                    other => panic!("{:?} at {}", other.err(), moment.mark),
                }
            }
        }
        assert!(interrupted > 0 && ended > 0, "{interrupted} and {ended} states");
    }

    fn look(files: &SimFiles) -> Result<LogPlan, MetaError> {
        plan(files, Path::new(FOLDER), Path::new(LOG), CLUSTER, NODE, 0x22)
    }

    /// Makes a log as the journal does: durable on return.
    fn format_log(files: &SimFiles) {
        files.create_folder(Path::new(LOG)).unwrap();
        let file = Path::new(LOG).join("segments");
        files.write_at(&file, 0, b"log").unwrap();
        files.sync_file(&file).unwrap();
        files.sync_folder(Path::new(LOG)).unwrap();
        files.sync_folder(Path::new(FOLDER)).unwrap();
    }

    #[test]
    fn no_crash_of_the_first_start_leaves_a_voter_without_its_log() {
        let files = SimFiles::empty();
        files.create_folder(Path::new("/data")).unwrap();
        files.sync_folder(Path::new("/")).unwrap();
        assert!(matches!(look(&files), Ok(LogPlan::Format(0x22))));
        format_log(&files);
        confirm(&files, Path::new(FOLDER)).unwrap();
        files.set_mark(1);
        let mut states = 0;
        for moment in files.take_moments() {
            for bits in 0..1u32 << moment.pending() {
                let fate = |at: usize| if bits >> at & 1 == 1 { Fate::Kept } else { Fate::Lost };
                let crashed = moment.crash(&(0..moment.pending()).map(fate).collect::<Vec<_>>());
                states += 1;
                match look(&crashed) {
                    Ok(LogPlan::Open { .. }) => {
                        let log = crashed.read(&Path::new(LOG).join("segments")).unwrap();
                        assert_eq!(log.as_deref(), Some(&b"log"[..]), "a voter that counts has its log");
                    }
                    Ok(LogPlan::Format(_)) => assert_eq!(moment.mark, 0, "a voter that has started is still there"),
                    Err(error) => panic!("fates {bits:b} of {}: {error}", moment.pending()),
                }
            }
        }
        assert!(states > 20, "{states} states");
    }

    #[test]
    fn lost_log_and_lost_voter_file_are_damage() {
        let files = SimFiles::empty();
        look(&files).unwrap();
        format_log(&files);
        confirm(&files, Path::new(FOLDER)).unwrap();
        files.rename(&Path::new(FOLDER).join(VOTER), Path::new("/data/aside")).unwrap();
        assert!(matches!(look(&files), Err(MetaError::Damaged { .. })), "the voter file is gone");
        files.rename(Path::new("/data/aside"), &Path::new(FOLDER).join(VOTER)).unwrap();
        assert!(matches!(look(&files), Ok(LogPlan::Open { .. })));
        files.remove(Path::new(LOG)).unwrap();
        assert!(matches!(look(&files), Err(MetaError::Damaged { .. })), "the log is gone");
        let other = plan(&files, Path::new(FOLDER), Path::new(LOG), ClusterId(9), NODE, 1);
        assert!(matches!(other, Err(MetaError::Invalid(_))));
    }
}
