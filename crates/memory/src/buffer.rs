//! Block-aligned buffers, which can be written with O_DIRECT without a copy.
//!
//! A payload is received, erasure-coded and written from one aligned buffer. [`AlignedBuf::freeze`] turns the buffer
//! into [`Bytes`] without a copy, so that all code between socket and disk passes `Bytes`.

use bytes::Bytes;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::{NonNull, null_mut};
use std::sync::Weak;

/// The unit of device I/O in bytes: every buffer starts and ends at a multiple of it.
pub const BLOCK_BYTES: usize = 4096;

/// The size of a huge page on x86-64, and on ARM with pages of 4 KiB. Buffers from this size on are mapped by themselves.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Rounds `length` up to whole blocks.
pub const fn round_up_to_block(length: usize) -> usize {
    length.div_ceil(BLOCK_BYTES) * BLOCK_BYTES
}

/// Takes buffers back that are dropped: a pool.
pub trait Home: Send + Sync + 'static {
    /// Takes back a buffer that no longer has a home.
    fn give(&self, buffer: AlignedBuf);
}

/// A block-aligned buffer of whole blocks, all of them initialised. One that came from a pool goes back
/// there when it is dropped, also as [`Bytes`].
pub struct AlignedBuf {
    start: NonNull<u8>,
    capacity: usize,
    length: usize,
    home: Option<Weak<dyn Home>>,
}

// SAFETY: the buffer owns its memory alone; nothing in it is tied to a thread, its home neither.
unsafe impl Send for AlignedBuf {}
// SAFETY: shared access is read-only through `Deref`.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// Allocates `length` zero bytes; the capacity is rounded up to whole blocks (at least one).
    pub fn zeroed(length: usize) -> Self {
        let capacity = round_up_to_block(length).max(BLOCK_BYTES);
        let start = match capacity >= HUGE_PAGE_BYTES {
            true => map_huge_pages(capacity),
            // SAFETY: the layout's size is never zero.
            false => unsafe { alloc_zeroed(Self::layout(capacity)) },
        };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(Self::layout(capacity)));
        AlignedBuf { start, capacity, length, home: None }
    }

    fn layout(capacity: usize) -> Layout {
        Layout::from_size_align(capacity, BLOCK_BYTES)
            .expect("a block is a power of two and buffers are far below isize::MAX")
    }

    /// Bytes that the buffer can hold: whole blocks.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the visible length, at most the capacity.
    pub fn set_len(&mut self, length: usize) {
        assert!(length <= self.capacity);
        self.length = length;
    }

    /// Has the buffer go to a pool when it is dropped.
    pub(crate) fn set_home(&mut self, home: Weak<dyn Home>) {
        self.home = Some(home);
    }

    /// Turns the buffer into shareable bytes without a copy.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if let Some(home) = self.home.as_ref().and_then(Weak::upgrade) {
            let AlignedBuf { start, capacity, .. } = *self;
            // The memory's new owner: this one is gone, and frees nothing.
            home.give(AlignedBuf { start, capacity, length: capacity, home: None });
            return;
        }
        if self.capacity >= HUGE_PAGE_BYTES {
            // SAFETY: mapped in `zeroed` with this length, and given to no pool.
            unsafe { libc::munmap(self.start.as_ptr().cast(), self.capacity.next_multiple_of(HUGE_PAGE_BYTES)) };
        } else {
            // SAFETY: allocated in `zeroed` with this very layout, and given to no pool.
            unsafe { dealloc(self.start.as_ptr(), Self::layout(self.capacity)) }
        }
    }
}

/// Maps `bytes` of zeros at the start of a huge page, and asks for transparent huge pages. One fault then brings 512 times as much,
/// and a direct write pins fewer pages. The mapping is rounded up to whole huge pages, but a partly used one stays in small
/// pages, which take no memory until they are touched. Returns null if the system refuses.
fn map_huge_pages(bytes: usize) -> *mut u8 {
    let length = bytes.next_multiple_of(HUGE_PAGE_BYTES);
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: a new anonymous mapping aliases nothing. It is one huge page too long, so that an aligned part lies within it, and
    // only the ends around that part are unmapped. A kernel without huge pages refuses the advice, which is harmless.
    unsafe {
        let all = libc::mmap(null_mut(), length + HUGE_PAGE_BYTES, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0);
        if all == libc::MAP_FAILED {
            return null_mut();
        }
        let before = all.addr().next_multiple_of(HUGE_PAGE_BYTES) - all.addr();
        let start = all.byte_add(before);
        if before > 0 {
            libc::munmap(all, before);
        }
        libc::munmap(start.byte_add(length), HUGE_PAGE_BYTES - before);
        libc::madvise(start, bytes / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES, libc::MADV_HUGEPAGE);
        start.cast()
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: `length` ≤ `capacity` initialised bytes.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` is the only access.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.length) }
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} of {} bytes)", self.length, self.capacity)
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Whether a device can take these bytes as they are: aligned start, whole blocks.
pub fn is_block_aligned(bytes: &[u8]) -> bool {
    (bytes.as_ptr() as usize).is_multiple_of(BLOCK_BYTES) && bytes.len().is_multiple_of(BLOCK_BYTES)
}

/// Returns the bytes as they are where a device can take them, else an aligned, zero-padded copy.
pub fn into_aligned(bytes: Bytes) -> Bytes {
    if is_block_aligned(&bytes) {
        return bytes;
    }
    let mut copy = AlignedBuf::zeroed(round_up_to_block(bytes.len()));
    copy[..bytes.len()].copy_from_slice(&bytes);
    copy.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_buffers_stay_aligned() {
        let mut buf = AlignedBuf::zeroed(5000);
        buf[4999] = 7;
        assert_eq!(buf.capacity(), 8192);
        buf.set_len(8192);
        let bytes = buf.freeze();
        assert!(is_block_aligned(&bytes));
        assert_eq!(bytes[4999], 7);
        assert!(is_block_aligned(&into_aligned(bytes.slice(1..10))));
    }
}
