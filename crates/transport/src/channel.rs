//! A channel: sends and receives transport frames over TLS on one socket.
//!
//! A read takes all bytes that the socket has, decrypts the TLS records in place and decodes the frames. A payload is
//! copied once, from the decrypted record into its aligned buffer. A write gathers small frames into one record and
//! many records into one system call; payloads are encrypted straight from their buffers. The read and write buffers
//! grow with traffic up to a bound, and shrink when traffic ends.
//!
//! A [bare](crate::bare) payload passes by both buffers: the socket takes it from its own buffer, and fills the receiver's.

use crate::bare::{BareKey, Tags, may_be_bare};
use crate::error::TransportError;
use crate::framing::{Bounds, Decoder, Frame, FrameHead, Hello, OutFrame, PREFIX_BYTES};
use crate::tls_session::{Output, Progress, RECORD_PLAINTEXT_MAX, Session};
use bytes::{Buf, Bytes};
use plinth_memory::pool::BufferPool;
use plinth_wire::Method;
use rustls::pki_types::CertificateDer;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::IoSlice;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Most bytes that one connection reads at once.
pub(crate) const INCOMING_BYTES_MAX: usize = 256 << 10;
/// Encrypted bytes of one connection beyond which nothing more is encrypted until the socket takes some.
pub(crate) const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Either buffer of a connection at rest. A record fits.
const BUFFER_BYTES_MIN: usize = 32 << 10;
/// Pieces up to this size are gathered into a common record; larger ones are encrypted where they lie.
const GATHER_BYTES_MAX: usize = 4 << 10;
/// Most bytes of the read after a bare payload. Another one is likely to follow, and what this read brings of it is copied.
const AFTER_BARE_BYTES_MAX: usize = 4 << 10;

/// A connection of either side.
pub(crate) struct Channel {
    socket: TcpStream,
    session: Session,
    incoming: Vec<u8>,
    start: usize,
    end: usize,
    output: Output,
    decoder: Decoder,
    /// Frames that arrived and wait to be looked at; bounded by what one read brings.
    inbox: VecDeque<Frame>,
    /// Plaintext of the record that is being gathered.
    record: Vec<u8>,
    /// What is left of the frame that is being encrypted.
    pieces: VecDeque<Bytes>,
    /// Present if payloads may leave bare.
    tags: Option<Tags>,
    /// Whether the callee takes requests to its disks without a CRC of their payload.
    puts_without_crc: bool,
    leaving: Option<Leaving>,
    /// Whether the last read ended with a bare payload.
    is_after_bare: bool,
    activity: Activity,
    pool: Arc<BufferPool>,
}

/// A bare payload on its way into the socket.
struct Leaving {
    /// Bytes of the output that come before it. Records that TLS adds meanwhile come after it.
    bytes_before: usize,
    rest: Bytes,
}

/// What happened since the last look.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Activity {
    /// Bytes arrived.
    pub(crate) heard: bool,
    /// A frame was queued.
    pub(crate) sent: bool,
    /// The socket took bytes.
    pub(crate) wrote: bool,
}

impl Channel {
    pub(crate) fn new(
        socket: TcpStream,
        session: Session,
        bounds: Bounds,
        pool: Arc<BufferPool>,
    ) -> Result<Self, TransportError> {
        // Head and body of a call leave in one write; nothing is gained by waiting for more.
        socket.set_nodelay(true)?;
        Ok(Channel {
            socket,
            session,
            incoming: vec![0; BUFFER_BYTES_MIN],
            start: 0,
            end: 0,
            output: Output::default(),
            decoder: Decoder::new(bounds, pool.clone()),
            inbox: VecDeque::new(),
            record: Vec::with_capacity(RECORD_PLAINTEXT_MAX),
            pieces: VecDeque::new(),
            tags: None,
            puts_without_crc: false,
            leaving: None,
            is_after_bare: false,
            activity: Activity::default(),
            pool,
        })
    }

    /// Returns the certificates that the peer showed, leaf first.
    pub(crate) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.session.peer_certificates()
    }

    /// Changes what is accepted from the next frame on.
    pub(crate) fn set_bounds(&mut self, bounds: Bounds) {
        self.decoder.set_bounds(bounds);
    }

    /// Lets payloads travel bare in both directions, if both hellos have a key.
    pub(crate) fn agree_on_bare(&mut self, own: Option<&BareKey>, peer: Option<&BareKey>) {
        if let Some((own, peer)) = own.zip(peer) {
            self.tags = Some(Tags::new(own));
            self.decoder.accept_bare(peer);
        }
    }

    /// Lets requests to disks travel without a CRC of their payload, if the callee's hello allows that.
    pub(crate) fn agree_on_crc(&mut self, callee: &Hello) {
        self.puts_without_crc = callee.takes_puts_without_crc;
        if self.puts_without_crc {
            self.decoder.accept_puts_without_crc();
        }
    }

    /// Makes the frame of a call of `method`, or of its answer.
    pub(crate) fn frame(&self, method: Method, head: FrameHead, header: Bytes, payload: Vec<Bytes>) -> OutFrame {
        if self.tags.is_some() && may_be_bare(method, &header, &payload) {
            return OutFrame::bare(head, header, payload);
        }
        if self.puts_without_crc && head.method == Some(Method::Storage) && !payload.is_empty() {
            return OutFrame::without_crc(head, header, payload);
        }
        OutFrame::new(head, header, payload)
    }

    /// Makes the answer to a call of `method` that accepts an unchecked payload.
    pub(crate) fn unchecked(&self, method: Method, head: FrameHead, header: Bytes, payload: Vec<Bytes>) -> OutFrame {
        let is_bare = self.tags.is_some() && may_be_bare(method, &header, &payload);
        OutFrame::unchecked(head, is_bare, header, payload)
    }

    /// Drives the TLS handshake to its end.
    pub(crate) async fn handshake(&mut self) -> Result<(), TransportError> {
        loop {
            let progress = self.open();
            // An alert that says why is worth sending, also when it is the last thing.
            let flushed = poll_fn(|cx| self.poll_flush(cx)).await;
            match progress? {
                Progress::Open => return flushed,
                Progress::PeerClosed => return Err(TransportError::Closed("peer ended the handshake")),
                Progress::Handshake => flushed?,
            }
            poll_fn(|cx| self.poll_fill(cx)).await?;
        }
    }

    /// Sends a frame whole.
    pub(crate) async fn send(&mut self, frame: OutFrame) -> Result<(), TransportError> {
        self.push(frame)?;
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    /// Waits for the next frame.
    pub(crate) async fn receive(&mut self) -> Result<Frame, TransportError> {
        loop {
            if let Some(frame) = self.inbox.pop_front() {
                return Ok(frame);
            }
            poll_fn(|cx| self.poll_read(cx)).await?;
        }
    }

    /// Returns the next frame that has arrived.
    pub(crate) fn next_frame(&mut self) -> Option<Frame> {
        self.inbox.pop_front()
    }

    /// Reads once and opens what has come.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        if let Some(room) = self.decoder.bare_room() {
            let count = ready!(poll_some(&mut self.socket, cx, room))?;
            self.activity.heard = true;
            return Poll::Ready(self.take_bare(count));
        }
        ready!(self.poll_fill(cx))?;
        Poll::Ready(match self.open()? {
            Progress::PeerClosed if self.inbox.is_empty() => Err(TransportError::Closed("peer closed the connection")),
            _ => Ok(()),
        })
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        if self.end == self.incoming.len() {
            if self.start > 0 {
                self.incoming.copy_within(self.start..self.end, 0);
                (self.start, self.end) = (0, self.end - self.start);
            } else if self.incoming.len() < INCOMING_BYTES_MAX {
                self.incoming.resize((self.incoming.len() * 2).min(INCOMING_BYTES_MAX), 0);
            } else {
                return Poll::Ready(Err(TransportError::Closed("a handshake message is too large")));
            }
        }
        let room = self.incoming.len() - self.end;
        let wanted = if self.is_after_bare { room.min(AFTER_BARE_BYTES_MAX) } else { room };
        let count = ready!(poll_some(&mut self.socket, cx, &mut self.incoming[self.end..][..wanted]))?;
        self.is_after_bare = false;
        self.end += count;
        self.activity.heard = true;
        if count == room && self.start == 0 && self.incoming.len() < INCOMING_BYTES_MAX {
            // There was more than the buffer could take: next time it takes more.
            self.incoming.resize(self.incoming.len() * 2, 0);
        }
        Poll::Ready(Ok(()))
    }

    fn take_bare(&mut self, count: usize) -> Result<(), TransportError> {
        let frame = self.decoder.take_bare(count)?;
        self.is_after_bare = frame.is_some();
        self.inbox.extend(frame);
        Ok(())
    }

    /// Takes all that has been read, apart from an unfinished record.
    fn open(&mut self) -> Result<Progress, TransportError> {
        loop {
            let progress = self.open_records()?;
            let Some(room) = self.decoder.bare_room() else { return Ok(progress) };
            let count = room.len().min(self.end - self.start);
            room[..count].copy_from_slice(&self.incoming[self.start..][..count]);
            self.start += count;
            self.take_bare(count)?;
            if self.start == self.end {
                (self.start, self.end) = (0, 0);
                return Ok(progress);
            }
        }
    }

    /// Opens records up to the next bare payload.
    fn open_records(&mut self) -> Result<Progress, TransportError> {
        let Channel { session, incoming, start, end, output, decoder, inbox, .. } = self;
        let mut sink = |mut plaintext: &[u8]| {
            while let Some(frame) = decoder.decode(&mut plaintext)? {
                inbox.push_back(frame);
            }
            Ok(if decoder.bare_room().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let (used, progress) = session.open(&mut incoming[*start..*end], output, &mut sink);
        *start += used;
        if *start == *end {
            (*start, *end) = (0, 0);
        } else if *start > 0 && decoder.bare_room().is_none() && incoming.len() - *end < BUFFER_BYTES_MIN / 2 {
            // Keep the unfinished record at the front, so that the next read is a large one.
            incoming.copy_within(*start..*end, 0);
            (*start, *end) = (0, *end - *start);
        }
        progress
    }

    /// Returns whether another frame may be pushed.
    pub(crate) fn wants_frame(&self) -> bool {
        self.pieces.is_empty() && self.leaving.is_none() && self.output.pending().len() < OUTPUT_BYTES_MAX
    }

    /// Takes a frame for sending. Its payload stays where it is until the socket has room.
    pub(crate) fn push(&mut self, frame: OutFrame) -> Result<(), TransportError> {
        self.activity.sent = true;
        self.gather(&frame.prefix)?;
        assert!(self.pieces.is_empty() && self.leaving.is_none(), "frames leave one after the other");
        if frame.is_bare() {
            return self.push_bare(frame);
        }
        self.pieces.extend(std::iter::once(frame.header).chain(frame.payload).filter(|piece| !piece.is_empty()));
        self.encrypt_pieces()
    }

    fn push_bare(&mut self, mut frame: OutFrame) -> Result<(), TransportError> {
        let rest = frame.payload.pop().expect("a bare payload has one part");
        self.gather(&frame.header)?;
        if !frame.is_unchecked() {
            let tag = self.tags.as_mut().expect("this channel has made the frame").make(&rest);
            self.gather(&tag)?;
        }
        self.encrypt_record()?;
        self.leaving = Some(Leaving { bytes_before: self.output.pending().len(), rest });
        Ok(())
    }

    fn gather(&mut self, plaintext: &[u8]) -> Result<(), TransportError> {
        const { assert!(PREFIX_BYTES <= GATHER_BYTES_MAX && GATHER_BYTES_MAX <= RECORD_PLAINTEXT_MAX) }
        if self.record.len() + plaintext.len() > RECORD_PLAINTEXT_MAX {
            self.encrypt_record()?;
        }
        self.record.extend_from_slice(plaintext);
        Ok(())
    }

    fn encrypt_record(&mut self) -> Result<(), TransportError> {
        if !self.record.is_empty() {
            self.session.encrypt(&self.record, &mut self.incoming[self.start..self.end], &mut self.output)?;
            self.record.clear();
        }
        Ok(())
    }

    /// Encrypts what is left of the current frame, as far as the output's bound allows.
    fn encrypt_pieces(&mut self) -> Result<(), TransportError> {
        while let Some(mut piece) = self.pieces.pop_front() {
            if piece.len() <= GATHER_BYTES_MAX {
                self.gather(&piece)?;
                continue;
            }
            self.encrypt_record()?;
            while !piece.is_empty() {
                if self.output.pending().len() >= OUTPUT_BYTES_MAX {
                    self.pieces.push_front(piece);
                    return Ok(());
                }
                let count = piece.len().min(RECORD_PLAINTEXT_MAX);
                self.session.encrypt(&piece[..count], &mut self.incoming[self.start..self.end], &mut self.output)?;
                piece.advance(count);
            }
        }
        Ok(())
    }

    /// Writes until everything that was pushed has been taken by the socket.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        while let Some(Leaving { bytes_before, rest }) = &mut self.leaving {
            let both = [IoSlice::new(&self.output.pending()[..*bytes_before]), IoSlice::new(rest)];
            let count = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &both))?;
            let of_output = count.min(*bytes_before);
            self.activity.wrote = true;
            self.output.written(of_output);
            *bytes_before -= of_output;
            rest.advance(count - of_output);
            self.leaving.take_if(|leaving| leaving.rest.is_empty());
        }
        loop {
            self.encrypt_pieces()?;
            if self.pieces.is_empty() {
                self.encrypt_record()?;
            }
            if self.output.pending().is_empty() {
                return Poll::Ready(Ok(()));
            }
            while !self.output.pending().is_empty() {
                let count = ready!(Pin::new(&mut self.socket).poll_write(cx, self.output.pending()))?;
                self.activity.wrote = true;
                self.output.written(count);
            }
        }
    }

    /// Says that this side ends, as far as the socket takes it at once.
    pub(crate) fn close(&mut self) {
        let closed = self.session.close(&mut self.incoming[self.start..self.end], &mut self.output);
        if closed.is_ok() && self.pieces.is_empty() && self.leaving.is_none() {
            // What the socket does not take now is lost with the connection; the peer sees it break.
            let _ = self.socket.try_write(self.output.pending());
        }
    }

    /// Returns whether more waits for the socket than frames can have put there: the peer makes TLS answer (key
    /// updates) and takes no answers.
    pub(crate) fn is_clogged(&self) -> bool {
        self.output.pending().len() > 2 * OUTPUT_BYTES_MAX
    }

    /// Returns whether bytes wait for the socket.
    pub(crate) fn has_output(&self) -> bool {
        !self.output.pending().is_empty() || self.leaving.is_some()
    }

    /// Returns what happened since the last call; a connection on which nothing did gives memory back.
    pub(crate) fn take_activity(&mut self, now: Instant) -> Activity {
        self.pool.trim(now.into_std());
        let activity = std::mem::take(&mut self.activity);
        if !activity.heard && self.start == self.end && self.incoming.len() > BUFFER_BYTES_MIN {
            self.incoming = vec![0; BUFFER_BYTES_MIN];
        }
        if !activity.wrote {
            self.output.shrink(BUFFER_BYTES_MIN);
        }
        activity
    }
}

/// Reads at least one byte into `room`, and returns how many.
fn poll_some(socket: &mut TcpStream, cx: &mut Context<'_>, room: &mut [u8]) -> Poll<std::io::Result<usize>> {
    let mut buffer = ReadBuf::new(room);
    ready!(Pin::new(socket).poll_read(cx, &mut buffer))?;
    Poll::Ready(match buffer.filled().len() {
        0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
        count => Ok(count),
    })
}
