//! Corruption faults: flips bits in a stopped node's data or metadata files. It knows only how a record of the journal
//! begins.

use crate::error::{Error, Result};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MAGIC: &[u8] = b"PLNREC1\n";
const KIND_OFFSET: usize = 10;
const BLOCK_BYTES: usize = 4096;
const HEAD_BYTES: u64 = 128;
const KIND_FRAGMENT: u8 = 16;
const KIND_ENTRIES: u8 = 16;
const KIND_CHECKPOINT_PART: u8 = 18;
/// Fragments that are damaged. Some may belong to deleted objects.
const FRAGMENTS: usize = 8;

/// What is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    /// Fragments on a storage node
    Data,
    /// The checkpoints of a storage node's index
    Index,
    /// The oldest entries in a metadata node's Raft log
    Raftlog,
    /// The largest file of a metadata node's first object shard
    Sst,
    /// One copy of a superblock
    Superblock,
}

impl Part {
    /// Returns the name that `plinth fsck` and `plinth status` have for it.
    pub(crate) fn name_in_plinth(self) -> &'static str {
        match self {
            Part::Data => "fragment",
            Part::Index => "index",
            Part::Raftlog => "log",
            Part::Sst => "database",
            Part::Superblock => "superblock",
        }
    }
}

/// Returns the entries of a folder whose names end so.
pub(crate) fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = all.filter(|path| path.to_string_lossy().ends_with(ending)).collect();
    files.sort();
    files
}

/// Returns the place that lies `offset` bytes into each record of a kind.
fn records(folder: &Path, kind: u8, offset: u64) -> Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for file in files(folder, ".seg") {
        for (index, block) in fs::read(&file)?.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            if block.starts_with(MAGIC) && block[KIND_OFFSET] == kind {
                found.push((file.clone(), (index * BLOCK_BYTES) as u64 + offset));
            }
        }
    }
    Ok(found)
}

/// Damages a part of the disk or the metadata in a folder, and says where.
pub(crate) fn corrupt(store: &Path, part: Part, seed: u64) -> Result<String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let is_meta = store.join("voter").exists();
    let journal = if is_meta { store.join("log") } else { store.to_path_buf() };
    let mut places = match (part, is_meta) {
        (Part::Data, false) => records(&journal, KIND_FRAGMENT, BLOCK_BYTES as u64 + rng.random_range(0..16))?,
        (Part::Index, false) => records(&journal, KIND_CHECKPOINT_PART, BLOCK_BYTES as u64 + 1)?,
        (Part::Raftlog, true) => records(&journal, KIND_ENTRIES, HEAD_BYTES + 3)?.into_iter().take(1).collect(),
        (Part::Superblock, _) => files(&journal, "superblock").into_iter().map(|file| (file, 100)).collect(),
        (Part::Sst, true) => {
            let tables = files(&store.join("groups/1"), "").into_iter().flat_map(|database| files(&database, ".sst"));
            let largest = tables.max_by_key(|file| fs::metadata(file).map_or(0, |file| file.len()));
            largest.into_iter().map(|file| (file, rng.random_range(0..64))).collect()
        }
        _ => Vec::new(),
    };
    if part == Part::Data {
        places.shuffle(&mut rng);
        places.truncate(FRAGMENTS);
    }
    for (path, offset) in &places {
        let (file, mut byte) = (OpenOptions::new().read(true).write(true).open(path)?, [0]);
        file.read_exact_at(&mut byte, *offset)?;
        file.write_all_at(&[byte[0] ^ 1 << rng.random_range(0..8)], *offset)?;
        file.sync_all()?;
    }
    let name = part.name_in_plinth();
    let (file, offset) = places.first().ok_or_else(|| Error::Unproved(format!("{} has no {name}", store.display())))?;
    let file = file.strip_prefix(store).unwrap_or(file).display();
    Ok(format!("{name}: flipped a bit in {file} at offset {offset}, and {} more", places.len() - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_changes_in_the_payload_of_the_part_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let mut before = vec![0; 4 * BLOCK_BYTES];
        for (block, kind) in [(0, KIND_CHECKPOINT_PART), (2, KIND_FRAGMENT)] {
            before[block * BLOCK_BYTES..][..MAGIC.len()].copy_from_slice(MAGIC);
            before[block * BLOCK_BYTES + KIND_OFFSET] = kind;
        }
        let file = folder.path().join("00000000.seg");
        fs::write(&file, &before).unwrap();
        corrupt(folder.path(), Part::Data, 7).unwrap();
        let changed = fs::read(&file).unwrap().into_iter().zip(before).enumerate().filter(|(_, (new, old))| new != old);
        let bits: Vec<_> = changed.map(|(at, (new, old))| (at / BLOCK_BYTES, (new ^ old).count_ones())).collect();
        assert_eq!(bits, [(3, 1)]);
        assert!(matches!(corrupt(folder.path(), Part::Raftlog, 7), Err(Error::Unproved(_))));
    }
}
