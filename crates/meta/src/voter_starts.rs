//! A voter's record of its own last starts, by which peers notice that its folder was set back.
//!
//! The counter of boots and the durable floor can't show a small setback, because every start raises both. The record says where
//! the log ended at each start. A peer that remembers one start of the voter finds it here, and checks that the next start
//! has found all that the peer remembers. Further starts of an old image don't change that answer.
//!
//! The file `starts` in the voter's folder is a tag-length record and its CRC-32. Tag 1 is the list, oldest first:
//!
//! | tag | field of a start                    |
//! |-----|-------------------------------------|
//! | 1   | boot counter                        |
//! | 2   | session                             |
//! | 3   | the log's end before the start      |
//! | 4   | the durable floor after the start   |
//!
//! A start that is not in the file is judged by counter and floor alone. So older programs, a full file system and a damaged file
//! never cause a refusal.

use plinth_protocol::record;
use plinth_protocol::wire::Wire;
use plinth_state::store::file_system::Files;
use std::io;
use std::path::Path;

const FILE: &str = "starts";
const FILE_NEW: &str = "starts.new";
/// Starts that are kept.
const STARTS_MAX: usize = 16;
/// The length of the CRC-32 that ends the file.
const CHECKSUM_BYTES: usize = 4;

record! {
    /// One start of a voter's process.
    pub struct Start {
        1 => boot: u64,
        2 => session: u64,
        /// The last sequence number that the log had before it.
        3 => log_end: u64,
        /// The durable floor with which it began, above the numbers that every start skips.
        4 => floor: u64,
    }
}

record! {
    /// The content of the file.
    pub struct Starts {
        1 => starts: Vec<Start>,
    }
}

/// Adds a start to the file in a folder, and returns all of them. Blocks.
pub(crate) fn record(files: &dyn Files, folder: &Path, start: Start) -> Vec<Start> {
    let mut starts = read(files, folder).unwrap_or_default();
    starts.retain(|earlier| earlier.boot < start.boot);
    starts.drain(..starts.len().saturating_sub(STARTS_MAX - 1));
    starts.push(start);
    let all = Starts { starts };
    if let Err(error) = write(files, folder, &all) {
        tracing::warn!(%error, "this start is not recorded, so peers may not notice if the folder is set back to it");
    }
    all.starts
}

fn read(files: &dyn Files, folder: &Path) -> Option<Vec<Start>> {
    let bytes = files.read(&folder.join(FILE)).ok()??;
    let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    let is_whole = crc32fast::hash(content).to_le_bytes() == *checksum;
    Starts::decode(content).ok().filter(|_| is_whole).map(|all| all.starts)
}

fn write(files: &dyn Files, folder: &Path, starts: &Starts) -> io::Result<()> {
    let mut bytes = starts.to_wire();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    let new = folder.join(FILE_NEW);
    files.write_at(&new, 0, &bytes)?;
    files.sync_file(&new)?;
    files.rename(&new, &folder.join(FILE))?;
    files.sync_folder(folder)
}

/// Checks a voter's starts against what a peer remembers: a boot, its session if that is known, and a floor that it has reached.
pub(crate) fn check(starts: &[Start], boot: u64, session: Option<u64>, floor: u64) -> Result<(), String> {
    let mut since = starts.iter().skip_while(|start| start.boot != boot);
    let Some(known) = since.next() else { return Ok(()) };
    if session.is_some_and(|session| session != known.session) {
        return Err(format!("its boot {boot} is not the one that was heard; it was rolled back"));
    }
    match since.next() {
        Some(next) if floor > known.floor && next.log_end < floor => {
            Err(format!("its log ended at {}, below {floor} which it had reached; it was rolled back", next.log_end))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden::{assert_golden, line};
    use plinth_state::store::file_system::sim::SimFiles;

    fn start(boot: u64, log_end: u64) -> Start {
        Start { boot, session: 100 + boot, log_end, floor: log_end + 1_025 }
    }

    #[test]
    fn the_file_is_that_of_the_golden_file() {
        assert_golden(
            "meta_voter_starts.hex",
            &[line("starts", &Starts { starts: vec![start(1, 0), start(2, 1_100)] })],
        );
    }

    #[test]
    fn a_small_setback_shows_however_often_the_image_starts() {
        let starts = [start(1, 0), start(2, 1_100), start(3, 2_125), start(4, 3_150)];
        assert_eq!(check(&starts, 1, Some(101), 1_100), Ok(()), "a power cut takes nothing that was durable");
        assert!(check(&starts, 1, None, 1_101).is_err());
        assert!(check(&starts, 2, Some(7), 2_125).is_err(), "the original has had a second start too");
        assert_eq!(check(&starts[2..], 1, None, 1_101), Ok(()), "an older program has recorded nothing");
    }

    #[test]
    fn the_last_starts_are_kept_and_a_damaged_file_counts_as_none() {
        let files = SimFiles::default();
        let folder = Path::new("/meta");
        files.create_folder(folder).unwrap();
        let kept = (1..=20).fold(Vec::new(), |_, boot| record(&files, folder, start(boot, boot)));
        assert_eq!(Vec::from_iter(kept.iter().map(|it| it.boot)), Vec::from_iter(5..=20));
        files.write_at(&folder.join(FILE), 9, &[0x55]).unwrap();
        assert_eq!(record(&files, folder, start(21, 21)), [start(21, 21)]);
    }
}
