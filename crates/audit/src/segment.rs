//! Segments: lines of one stream, compressed by zstd. The checkpoints stand first, then the records in their order.
//! `zstd -d` reads a segment too.

use crate::entry::RECORD_BYTES_MAX;
use std::io::{self, Read, Write};

/// Bytes of lines at which a segment is full.
pub const SEGMENT_BYTES: u64 = 64 << 20;
/// Largest compressed segment that a reader takes.
pub const STORED_BYTES_MAX: u64 = SEGMENT_BYTES + (4 << 20);
/// Higher levels gain little: half of a compressed record is its hash.
const LEVEL: i32 = 1;
/// Bytes that a reader looks at in one step. They stay in the processor's cache.
const PIECE_BYTES: usize = 256 << 10;

/// A segment that is being written.
pub struct Packer {
    encoder: zstd::Encoder<'static, Vec<u8>>,
    bytes: u64,
}

impl Packer {
    /// Begins an empty one.
    pub fn new() -> io::Result<Self> {
        Ok(Packer { encoder: zstd::Encoder::new(Vec::new(), LEVEL)?, bytes: 0 })
    }

    /// Adds whole lines.
    pub fn add(&mut self, lines: &[u8]) -> io::Result<()> {
        self.bytes += lines.len() as u64;
        self.encoder.write_all(lines)
    }

    /// Returns whether it takes no further lines.
    pub fn is_full(&self) -> bool {
        self.bytes >= SEGMENT_BYTES
    }

    /// Returns the compressed bytes.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        self.encoder.finish()
    }
}

/// Shows the content of a segment in pieces of whole lines.
pub fn unpack(stored: impl Read, visit: impl FnMut(&[u8])) -> io::Result<()> {
    each_piece(zstd::Decoder::new(stored)?, visit)
}

/// Shows a text in pieces of whole lines. A line that is longer than any record is cut.
pub fn each_piece(mut text: impl Read, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    let (mut buffer, mut filled) = (vec![0; PIECE_BYTES + 2 * RECORD_BYTES_MAX], 0);
    loop {
        let read = text.read(&mut buffer[filled..])?;
        filled += read;
        let whole = match memchr::memrchr(b'\n', &buffer[..filled]) {
            _ if read == 0 => filled,
            Some(end) => end + 1,
            None if filled == buffer.len() => filled,
            None => continue,
        };
        visit(&buffer[..whole]);
        buffer.copy_within(whole..filled, 0);
        filled -= whole;
        if read == 0 {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_end_with_lines_and_a_cut_segment_is_an_error() {
        let text: String = (0..100_000).map(|number| format!("line {number}\n")).collect();
        let mut packer = Packer::new().unwrap();
        packer.add(text.as_bytes()).unwrap();
        let (stored, mut read) = (packer.finish().unwrap(), Vec::new());
        unpack(&stored[..], |piece| {
            assert!(piece.is_empty() || piece.ends_with(b"\n"));
            read.extend_from_slice(piece);
        })
        .unwrap();
        assert!(read == text.as_bytes());
        assert!(unpack(&stored[..stored.len() - 9], |_| {}).is_err());
    }
}
