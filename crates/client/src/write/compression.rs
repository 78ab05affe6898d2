//! Compression by zstd, before sealing: each chunk of an object or part becomes one frame, so that a range can be read alone.

use bytes::Bytes;
use plinth_protocol::object::{COMPRESSED_CHUNK_BYTES, Compression};
use plinth_protocol::{Failure, FailureKind};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

/// The fastest regular level: some 300 MB of text a second.
const LEVEL: i32 = 1;
/// An object is compressed if its first chunk shrinks by one part in so many.
const WORTH_ONE_IN: usize = 8;

thread_local! {
    // Making a context costs more than a small chunk does.
    static COMPRESSOR: RefCell<zstd::bulk::Compressor<'static>> =
        RefCell::new(zstd::bulk::Compressor::new(LEVEL).expect("the level exists"));
    static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

/// Compresses an object's bytes as they come.
#[derive(Default)]
pub(crate) struct Compressing {
    chunk: Vec<u8>,
    frames: Vec<u32>,
    plain_bytes: u64,
    stored_bytes: u64,
}

/// What has become of a chunk.
pub(crate) enum Chunk {
    Frame(Vec<u8>),
    /// It was the first one and did not shrink: the object is stored as it is.
    NotWorth(Vec<u8>),
}

impl Compressing {
    /// Takes bytes up to the end of a chunk; returns the rest.
    pub(crate) fn take<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (now, later) = bytes.split_at(bytes.len().min(COMPRESSED_CHUNK_BYTES - self.chunk.len()));
        self.chunk.extend_from_slice(now);
        later
    }

    /// Returns the bytes that wait for the rest of their chunk.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.chunk.len()
    }

    /// Returns the bytes that it has taken.
    pub(crate) fn taken_bytes(&self) -> u64 {
        self.plain_bytes + self.chunk.len() as u64
    }

    /// Compresses the bytes that wait.
    pub(crate) fn close_chunk(&mut self) -> Result<Chunk, Failure> {
        let frame = COMPRESSOR.with_borrow_mut(|compressor| compressor.compress(&self.chunk));
        let frame = frame.map_err(|error| Failure::new(FailureKind::Internal, format!("zstd: {error}")))?;
        if self.frames.is_empty() && frame.len() > self.chunk.len() - self.chunk.len() / WORTH_ONE_IN {
            return Ok(Chunk::NotWorth(std::mem::take(&mut self.chunk)));
        }
        self.frames.push(frame.len() as u32);
        self.plain_bytes += self.chunk.len() as u64;
        self.stored_bytes += frame.len() as u64;
        self.chunk.clear();
        Ok(Chunk::Frame(frame))
    }

    /// Returns what an object of this size will take if the rest shrinks nearly as well as its beginning.
    pub(crate) fn estimate(&self, size_bytes: u64) -> u64 {
        let left = u128::from(size_bytes.saturating_sub(self.plain_bytes));
        let likely = (left * u128::from(self.stored_bytes) / u128::from(self.plain_bytes.max(1))) as u64;
        self.stored_bytes + likely + likely / 16
    }

    /// Returns what the row keeps.
    pub(crate) fn finish(self) -> Option<Box<Compression>> {
        (!self.frames.is_empty()).then(|| Box::new(Compression { frames: self.frames }))
    }
}

/// Turns the stored bytes of a read into those that were asked for. It is told what will come, in order.
#[derive(Default)]
pub(crate) struct Expanding {
    expected: VecDeque<Run>,
    /// Stored bytes that have come and are not used yet.
    input: Bytes,
    /// The beginning of a frame.
    frame: Vec<u8>,
}

enum Run {
    /// So many bytes that are stored as they are.
    Plain(u64),
    /// The frames of one object or part.
    Frames {
        frames: VecDeque<u32>,
        /// Its bytes from the first of these frames on.
        left_bytes: u64,
        /// Counted from there.
        wanted: Range<u64>,
    },
}

fn corrupt(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Corrupt, text)
}

impl Expanding {
    /// Expects a range, not empty, of an object or part of `size_bytes`; returns the range of stored bytes that holds it.
    pub(crate) fn expect(
        &mut self,
        compression: Option<&Compression>,
        size_bytes: u64,
        range: Range<u64>,
    ) -> Result<Range<u64>, Failure> {
        let Some(compression) = compression else {
            self.expected.push_back(Run::Plain(range.end - range.start));
            return Ok(range);
        };
        compression.stored_bytes(size_bytes).map_err(|error| corrupt(error.to_string()))?;
        let chunk = COMPRESSED_CHUNK_BYTES as u64;
        let (first, end) = ((range.start / chunk) as usize, range.end.div_ceil(chunk) as usize);
        let frames = compression.frames.get(first..end).ok_or_else(|| corrupt("the frames do not hold the range"))?;
        let sum = |frames: &[u32]| frames.iter().copied().map(u64::from).sum::<u64>();
        let (start, base) = (sum(&compression.frames[..first]), first as u64 * chunk);
        let wanted = range.start - base..range.end - base;
        self.expected.push_back(Run::Frames { frames: frames.to_vec().into(), left_bytes: size_bytes - base, wanted });
        Ok(start..start + sum(frames))
    }

    /// Takes the next stored bytes, after [`Expanding::poll`] has returned nothing.
    pub(crate) fn handle(&mut self, stored: Bytes) {
        self.input = stored;
    }

    /// Returns the next bytes that were asked for; nothing if it needs more input.
    pub(crate) fn poll(&mut self) -> Result<Option<Bytes>, Failure> {
        if self.input.is_empty() {
            return Ok(None);
        }
        let run = self.expected.front_mut().ok_or_else(|| corrupt("more bytes than the row tells of"))?;
        let (bytes, is_last) = match run {
            Run::Plain(left) => {
                let bytes = take(&mut self.input, *left);
                *left -= bytes.len() as u64;
                (bytes, *left == 0)
            }
            Run::Frames { frames, left_bytes, wanted } => {
                let missing = frames[0] as usize - self.frame.len();
                self.frame.extend_from_slice(&take(&mut self.input, missing as u64));
                if self.frame.len() < frames[0] as usize {
                    return Ok(None);
                }
                let size = (*left_bytes).min(COMPRESSED_CHUNK_BYTES as u64);
                let chunk = decompress(&std::mem::take(&mut self.frame), size as usize)?;
                let bytes = chunk.slice(wanted.start as usize..wanted.end.min(size) as usize);
                frames.pop_front();
                (*left_bytes, *wanted) = (*left_bytes - size, 0..wanted.end.saturating_sub(size));
                (bytes, frames.is_empty())
            }
        };
        if is_last {
            self.expected.pop_front();
        }
        Ok(Some(bytes))
    }
}

/// Takes at most so many bytes off the front. What is left of nothing keeps no buffer alive.
fn take(input: &mut Bytes, most: u64) -> Bytes {
    if most >= input.len() as u64 { std::mem::take(input) } else { input.split_to(most as usize) }
}

fn decompress(frame: &[u8], size: usize) -> Result<Bytes, Failure> {
    match DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress(frame, size)) {
        Ok(chunk) if chunk.len() == size => Ok(chunk.into()),
        Ok(chunk) => Err(corrupt(format!("a chunk has {} bytes, not {size}", chunk.len()))),
        Err(error) => Err(corrupt(format!("zstd: {error}"))),
    }
}
