//! The scrub of the superblock: each copy is read, and rewritten if it differs from the superblock in memory.
//!
//! One copy is touched at a time, and never during an update. So a crash leaves the other three as they were.

use super::{Journal, Purpose};
use crate::disk::{Action, Area, Done};
use crate::superblock::{COPY_OFFSETS, Superblock};
use plinth_memory::buffer::{AlignedBuf, BLOCK_BYTES};

impl Journal {
    /// Verifies the copies of the superblock, unless they are being written. [`Journal::stats`] counts the damaged ones.
    pub fn verify_superblock(&mut self) {
        if !self.is_verifying && self.super_update.is_none() {
            self.verify_from(0);
        }
    }

    pub(crate) fn note_repaired_by_mount(&mut self, copies: u64) {
        (self.stats.superblocks_damaged, self.stats.superblocks_repaired) = (copies, copies);
    }

    fn verify_from(&mut self, copy: u8) {
        let offset = COPY_OFFSETS.get(usize::from(copy)).filter(|_| self.fenced.is_none());
        self.is_verifying = offset.is_some();
        // After the last copy, an update that has waited begins.
        let Some(&offset) = offset else { return self.step_super_update() };
        let buffer = AlignedBuf::zeroed(BLOCK_BYTES);
        self.submit(Purpose::VerifyCopy(copy), Action::Read { area: Area::Super, offset, buffer });
    }

    pub(super) fn handle_copy_read(&mut self, copy: u8, done: Option<Done>) {
        let found = match done {
            Some(Done::Read(block)) => Superblock::decode(&block, copy),
            _ => None,
        };
        if self.fenced.is_some() || found.as_ref() == Some(&self.superblock) {
            return self.verify_from(copy + 1);
        }
        tracing::warn!(disk = %self.superblock.identity.disk, copy, "a copy of the superblock is damaged: written anew");
        self.stats.superblocks_damaged += 1;
        let (offset, parts) = (COPY_OFFSETS[usize::from(copy)], vec![self.superblock.encode(copy).freeze()]);
        self.submit(Purpose::RepairCopy(copy), Action::Write { area: Area::Super, offset, parts, durable: true });
    }

    pub(super) fn handle_copy_repaired(&mut self, copy: u8) {
        self.stats.superblocks_repaired += 1;
        self.verify_from(copy + 1);
    }
}
