//! Replaces the system's `getrandom`, so that runs are deterministic. Hash maps and tokio's `select!` get their seeds
//! from that function. The standard library calls it by name, and finds this program's version first.

use std::cell::Cell;

thread_local! {
    static STATE: Cell<u64> = const { Cell::new(0) };
}

/// Fills a buffer as getrandom(2) does, with the same bytes in every process.
///
/// # Safety
/// `buffer` points to `length` bytes that can be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    // SAFETY: the caller's promise.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    for chunk in bytes.chunks_mut(8) {
        STATE.set(STATE.get().wrapping_add(1));
        let drawn = plinth_journal::sim::SeededRng::new(STATE.get()).draw().to_le_bytes();
        chunk.copy_from_slice(&drawn[..chunk.len()]);
    }
    length as isize
}
