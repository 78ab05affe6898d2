//! Simulates bit rot in a demo: changes single bytes in a node's files without the node's knowledge.

// The point is to bypass the code that owns these files.
#![allow(clippy::disallowed_methods)]

use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_journal::HEAD_BYTES;
use plinth_journal::record::Head;
use plinth_journal::segment::RECORDS_START;
use plinth_local::files;
use plinth_node::config::{Config, RoleName};
use plinth_protocol::frame::BLOCK_BYTES;
use plinth_protocol::repair::scrub::{CorruptRequest, ScrubPart};
use plinth_protocol::stripe::FragmentHeader;
use plinth_protocol::wire::Wire;
use plinth_storage::checkpoint::KIND_CHECKPOINT_PART;
use plinth_storage::tombstone::{KIND_FRAGMENT, KIND_TOMBSTONE, TombstoneBody};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A file, and the offset of a byte in it.
type Target = (PathBuf, u64);

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

/// Carries out a request; returns in how many places.
pub async fn damage(config: &Config, request: &CorruptRequest) -> Result<usize, Error> {
    use ScrubPart::{Database, Fragment, Index, Log, Superblock};
    let (part, count, meta) = (request.part, usize::from(request.count), config.node.data.join("meta"));
    let invalid = |text: String| Err(Error::new(ErrorCode::Invalid, text));
    let folder = match (part, config.storage.disks.first(), config.has_role(RoleName::Meta)) {
        _ if count != 1 && part != Fragment => return invalid("--count is for fragments".to_owned()),
        (Fragment | Index | Superblock, Some(disk), _) => disk.clone(),
        (Log | Superblock, _, true) => plinth_meta::fsck::log_folder(&meta),
        (Database, _, true) => meta.join("groups").join("1"),
        _ => return invalid(format!("{} stores no {}: see --part", request.name, part.name())),
    };
    let damaging = tokio::task::spawn_blocking(move || {
        let mut targets = match part {
            Superblock => vec![(folder.join("superblock"), 100)],
            Database => return damage_tables(&folder).map(usize::from),
            Fragment | Index | Log => records(&folder, part)?,
        };
        targets.truncate(count);
        targets.iter().try_for_each(|target| change_byte(target, true)).map(|()| targets.len())
    });
    let done = damaging.await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| file_error(&config.node.data, error))
}

fn with_extension(folder: &Path, wanted: &str) -> io::Result<Vec<PathBuf>> {
    Ok(files::list(folder)?.into_iter().filter(|file| file.extension().is_some_and(|found| found == wanted)).collect())
}

/// Damages all tables of a group's database: a compaction may be about to replace any single one. Returns whether there
/// was one.
fn damage_tables(group: &Path) -> io::Result<bool> {
    let database = group.join(files::read_verbatim(&group.join("CURRENT"))?.trim());
    let mut has_tables = false;
    for file in with_extension(&database, "sst")? {
        match change_byte(&(file, 0), false) {
            Ok(()) => has_tables = true,
            // It has just been replaced, or begun.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(has_tables)
}

/// Returns a byte of each record of this part, the newest first. Fragments that are deleted are left out.
fn records(folder: &Path, part: ScrubPart) -> io::Result<Vec<Target>> {
    let mut all = Vec::new();
    for path in with_extension(folder, "seg")? {
        let (file, mut offset, mut block) = (File::open(&path)?, u64::from(RECORDS_START), [0; BLOCK_BYTES]);
        while let Some(head) = file.read_exact_at(&mut block, offset).ok().and_then(|()| Head::decode(&block).ok()) {
            let mut body = vec![0; if part == ScrubPart::Fragment { head.body_bytes as usize } else { 0 }];
            file.read_exact_at(&mut body, offset + HEAD_BYTES as u64)?;
            let inside = if head.payload_bytes > 0 { head.payload_offset() } else { HEAD_BYTES as u32 };
            all.push((head, body, (path.clone(), offset + u64::from(inside))));
            offset += u64::from(head.record_bytes());
        }
    }
    all.sort_by_key(|(head, ..)| std::cmp::Reverse(head.sequence));
    let mut seen = BTreeSet::new();
    all.retain(|(head, body, _)| match (part, head.kind) {
        (ScrubPart::Fragment, KIND_FRAGMENT) => FragmentHeader::decode(body).is_ok_and(|it| seen.insert(it.fragment)),
        (ScrubPart::Fragment, KIND_TOMBSTONE) => {
            seen.extend(TombstoneBody::decode(body).into_iter().flat_map(|body| body.fragments));
            false
        }
        (ScrubPart::Log, kind) => kind >= plinth_journal::KIND_CONSUMER_MIN,
        (_, kind) => part == ScrubPart::Index && kind == KIND_CHECKPOINT_PART,
    });
    Ok(all.into_iter().map(|(_, _, target)| target).collect())
}

/// Changes a byte. A journal's file is written past the page cache, which might write stale neighbours back with it.
fn change_byte((path, offset): &Target, is_direct: bool) -> io::Result<()> {
    let (flags, length) = if is_direct { (libc::O_DIRECT, BLOCK_BYTES) } else { (0, 1) };
    let file = File::options().read(true).write(true).custom_flags(flags).open(path)?;
    let (mut block, inside) = (Block([0; BLOCK_BYTES]), offset % length as u64);
    let bytes = &mut block.0[..length];
    file.read_exact_at(bytes, offset - inside)?;
    // Not a flipped bit: a second request would undo the first.
    bytes[inside as usize] = bytes[inside as usize].wrapping_add(1);
    file.write_all_at(bytes, offset - inside)?;
    file.sync_data()
}
