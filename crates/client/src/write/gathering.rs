//! Holds the bytes of an upload until there are enough for its next stripe.
//!
//! An open stripe reserves all its fragments, however slowly they fill. When stripe buffers are scarce, an upload therefore gathers
//! its bytes in small chunks, and opens the stripe once it can fill it at once. That costs one more copy.
//!
//! The chunks have a budget of their own, for which nobody waits: an upload that gets no further chunk waits for its stripe
//! instead. So whoever holds stripe buffers never waits for memory, and uploads can't block each other in a circle.

use crate::client::Client;
use crate::share::Share;
use plinth_memory::buffer::AlignedBuf;

/// The size of a chunk, which is one of the buffer pool's classes.
const CHUNK_BYTES: usize = 256 << 10;
/// The chunks of one account take at most so many times what is free: alone eight ninths of the budget.
const ACCOUNT_TIMES_FREE: usize = 8;

/// Gathered bytes. All chunks but the last are full.
#[derive(Default)]
pub(crate) struct Gathered {
    chunks: Vec<(AlignedBuf, Share)>,
    length: usize,
}

impl Gathered {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Takes as many bytes as the budget allows, and returns the rest.
    pub(crate) fn take<'a>(&mut self, client: &Client, mut bytes: &'a [u8]) -> &'a [u8] {
        while !bytes.is_empty() {
            let index = self.length / CHUNK_BYTES;
            let at = self.length % CHUNK_BYTES;
            if index == self.chunks.len() {
                let budget = &client.inner.gather_budget;
                let share = budget.try_acquire_if(&client.tenant, CHUNK_BYTES, |then| {
                    then.own <= then.free.saturating_mul(ACCOUNT_TIMES_FREE)
                });
                let Some(share) = share else { break };
                self.chunks.push((client.inner.pool.take(CHUNK_BYTES), share));
            }
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - at));
            self.chunks[index].0[at..][..now.len()].copy_from_slice(now);
            self.length += now.len();
            bytes = later;
        }
        bytes
    }

    /// Returns the bytes in order, each chunk with its share of the budget.
    pub(crate) fn into_chunks(mut self) -> Vec<(AlignedBuf, Share)> {
        let before_last = self.chunks.len().saturating_sub(1) * CHUNK_BYTES;
        if let Some((last, _)) = self.chunks.last_mut() {
            last.set_len(self.length - before_last);
        }
        self.chunks
    }
}
