//! The body of an outgoing S3 request. It is sent in pieces, so that the sender can observe progress, and in
//! `aws-chunked` encoding if it has a trailer.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

/// Bytes of a piece, and of a chunk.
const PIECE_BYTES: u64 = 256 << 10;

/// The header or trailer that carries a CRC-32.
pub(crate) const CRC32_HEADER: &str = "x-amz-checksum-crc32";

pub(crate) type Pieces = BoxStream<'static, Result<Bytes, String>>;

/// What the sender learns about a body that the connection has taken over.
#[derive(Default)]
pub(crate) struct Progress {
    pub bytes: AtomicU64,
    pub is_complete: AtomicBool,
    pub failure: OnceLock<String>,
}

pub(crate) struct Outgoing {
    pieces: Pieces,
    held: Bytes,
    /// Bytes of the payload that are still to be sent.
    left: u64,
    /// Present if the body is sent in chunks.
    checksum: Option<crc32fast::Hasher>,
    /// Bytes that the present chunk still lacks.
    chunk_left: u64,
    has_begun: bool,
    wire_left: u64,
    progress: Arc<Progress>,
}

pub(crate) fn crc32_text(checksum: u32) -> String {
    STANDARD.encode(checksum.to_be_bytes())
}

fn trailer(checksum: u32) -> String {
    format!("0\r\n{CRC32_HEADER}:{}\r\n\r\n", crc32_text(checksum))
}

/// Returns the length on the wire of a payload in chunks.
pub(crate) fn chunked_bytes(payload: u64) -> u64 {
    let framed = |bytes: u64| if bytes == 0 { 0 } else { format!("{bytes:x}").len() as u64 + bytes + 4 };
    payload / PIECE_BYTES * framed(PIECE_BYTES) + framed(payload % PIECE_BYTES) + trailer(0).len() as u64
}

impl Outgoing {
    pub(crate) fn new(pieces: Pieces, bytes: u64, is_chunked: bool, progress: Arc<Progress>) -> Self {
        let (checksum, wire_left) =
            if is_chunked { (Some(crc32fast::Hasher::new()), chunked_bytes(bytes)) } else { (None, bytes) };
        progress.is_complete.store(wire_left == 0, Ordering::Relaxed);
        let held = Bytes::new();
        Outgoing { pieces, held, left: bytes, checksum, chunk_left: 0, has_begun: false, wire_left, progress }
    }

    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Bytes, String>> {
        if let Some(checksum) = self.checksum.as_ref().filter(|_| self.chunk_left == 0) {
            let end = if std::mem::replace(&mut self.has_begun, true) { "\r\n" } else { "" };
            self.chunk_left = self.left.min(PIECE_BYTES);
            return Poll::Ready(Ok(match self.chunk_left {
                0 => format!("{end}{}", trailer(checksum.clone().finalize())).into(),
                bytes => format!("{end}{bytes:x}\r\n").into(),
            }));
        }
        while self.held.is_empty() {
            self.held = ready!(self.pieces.as_mut().poll_next(context)).ok_or("it ends too soon")??;
            if self.held.len() as u64 > self.left {
                return Poll::Ready(Err("it is longer than it was said to be".into()));
            }
        }
        let room = if self.checksum.is_some() { self.chunk_left } else { PIECE_BYTES };
        let piece = self.held.split_to(self.held.len().min(room as usize));
        self.left -= piece.len() as u64;
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&piece);
            self.chunk_left -= piece.len() as u64;
        }
        Poll::Ready(Ok(piece))
    }
}

impl http_body::Body for Outgoing {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        if self.wire_left == 0 {
            return Poll::Ready(None);
        }
        let piece = ready!(self.poll_piece(context));
        match &piece {
            Ok(piece) => {
                self.wire_left -= piece.len() as u64;
                self.progress.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
                self.progress.is_complete.store(self.wire_left == 0, Ordering::Relaxed);
            }
            Err(failure) => drop(self.progress.failure.set(failure.clone())),
        }
        Poll::Ready(Some(piece.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.wire_left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.wire_left)
    }
}
