//! The format of transport frames: the messages that two nodes exchange inside a TLS connection.
//!
//! A frame is a prefix of 32 bytes, a header and a payload, one after the other:
//!
//! | offset | bytes | content                                                                  |
//! |--------|-------|--------------------------------------------------------------------------|
//! | 0      | 1     | frame version: 1                                                         |
//! | 1      | 1     | kind: 1 hello, 2 request, 3 response, 4 failure, 5 cancel, 6 ping, 7 goodbye |
//! | 2      | 1     | method of a request, else 0                                              |
//! | 3      | 1     | flags: bits 0–3 must be understood, bits 4–7 may be ignored              |
//! | 4      | 4     | deadline of a request: milliseconds that the caller still waits, else 0  |
//! | 8      | 8     | request id; 0 in hello, ping and goodbye                                 |
//! | 16     | 4     | header bytes, at most 1 MiB                                              |
//! | 20     | 4     | payload bytes, at most 8 MiB; 0 unless request or response               |
//! | 24     | 4     | CRC-32 of the payload                                                    |
//! | 28     | 4     | CRC-32 of bytes [0, 28) and of the header                                |
//! | 32     | …     | header, then payload                                                     |
//!
//! Integers are little-endian; the CRC is that of IEEE 802.3 (`crc32fast`). The header of a hello is
//! a [`Hello`] record, that of a failure and of a goodbye a [`Failure`] record; requests and
//! responses carry the method's own record. The first frame of each side is its hello.
//!
//! Flag bit 0, in requests, from feature level 10 on: the header begins with a trace context of [`CONTEXT_BYTES`], which
//! count as the header's.
//!
//! Flag bit 1, in requests and responses, if both hellos have a key: the payload is [bare](crate::bare), and its CRC is 0.
//! Its tag follows the header and ends a TLS record. The payload follows that record on the socket.
//!
//! Flag bit 4, in requests: the caller authenticates the answer's payload itself, so it may come unchecked. Older nodes
//! ignore the flag.
//!
//! Flag bit 2, in the responses to such requests: the payload is unchecked. Its CRC is 0, and a bare one has no tag.
//!
//! Flag bit 2, in requests to disks, if the callee's hello allows it: the payload's CRC is 0. TLS authenticates the payload, and the
//! disk verifies the checksum of each of its frames, which the writer has computed before. Such a payload is never bare.
//!
//! The decoder allocates only what a checked length asks for: the header grows as its bytes arrive,
//! the payload's buffer is made after the checksum of prefix and header has been verified.

use crate::bare::{BareKey, TAG_BYTES, Tags};
use crate::trace::{CONTEXT_BYTES, Context};
use bytes::Bytes;
use plinth_memory::buffer::AlignedBuf;
use plinth_memory::pool::BufferPool;
use plinth_wire::wire::Wire;
use plinth_wire::{ClusterId, Failure, Incarnation, Method, NodeId, numbered, record};
use std::sync::Arc;

/// The version of the frame format that this code speaks.
pub const FRAME_VERSION: u8 = 1;
/// The version of the conversation that this code speaks: hello, kinds and their meaning.
pub const HELLO_VERSION: u32 = 1;
/// Bytes of a frame before its header.
pub const PREFIX_BYTES: usize = 32;
/// Largest header of a request or a reply in bytes.
pub const HEADER_BYTES_MAX: usize = 1 << 20;
/// Largest payload of a request or a reply in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// Largest header of a hello, cancel, ping or goodbye in bytes.
pub const CONTROL_HEADER_BYTES_MAX: usize = 4096;
/// Bytes that a header may claim at once; beyond it grows with what arrives.
const HEADER_BYTES_AT_ONCE: usize = 16 << 10;
/// The flags that a reader must understand.
const FLAGS_REQUIRED: u8 = 0x0f;
/// The flag of a request that is traced.
const FLAG_TRACED: u8 = 0x01;
/// The flag of a frame whose payload is bare.
const FLAG_BARE: u8 = 0x02;
/// The flag of a frame whose payload has neither a CRC nor a tag.
const FLAG_UNCHECKED: u8 = 0x04;
/// The flag of a request that accepts such a response.
const FLAG_ACCEPTS_UNCHECKED: u8 = 0x10;

numbered! {
    /// What a frame is for.
    pub enum FrameKind {
        /// Who I am and whom I meant; first frame of each side.
        Hello = 1,
        /// A call.
        Request = 2,
        /// The answer of a call that succeeded.
        Response = 3,
        /// The answer of a call that failed.
        Failure = 4,
        /// The caller no longer waits.
        Cancel = 5,
        /// I am alive.
        Ping = 6,
        /// I take no new requests on this connection, and why.
        Goodbye = 7,
    }
}

numbered! {
    /// What a connection is for: each kind of work has its own, so that bulk never delays a vote.
    pub enum Lane {
        /// Small calls: namespace, Raft, pings.
        Small = 1,
        /// Fragments and snapshots.
        Bulk = 2,
    }
}

record! {
    /// The first frame of each side. Node and roles are proved by the certificate; a hello that
    /// claims another node is refused.
    pub struct Hello {
        /// The conversation's version: [`HELLO_VERSION`].
        1 => version: u32,
        /// The cluster that the sender belongs to, 0 for a joining node that does not know it.
        2 => cluster: ClusterId,
        /// The sender's node id, 0 for one that joins.
        3 => node: NodeId,
        /// The sender's incarnation, 0 for one that joins.
        4 => incarnation: Incarnation,
        /// What the connection is for.
        5 => lane: Lane,
        /// The incarnation that the sender means to talk to, where it knows it.
        6 => peer_incarnation: Option<Incarnation>,
        /// The key of the sender's bare payloads, if it is willing to send and to receive such.
        7 -> bare_key: Option<BareKey>,
        /// Whether the sender takes requests to its disks without a CRC of their payload.
        8 -> takes_puts_without_crc: bool,
    }
}

/// Why bytes are no frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The other side speaks a newer format.
    #[error("frame version {0}")]
    Version(u8),
    /// The kind is not known.
    #[error("frame kind {0}")]
    Kind(u8),
    /// The method is not known.
    #[error("method {0}")]
    Method(u8),
    /// A flag that must be understood is not known.
    #[error("flags {0:#04x}")]
    Flags(u8),
    /// A length is above its bound.
    #[error("length above the bound")]
    Length,
    /// Prefix or header fail their checksum.
    #[error("header checksum mismatch")]
    HeaderChecksum,
    /// The payload of this request or response fails its checksum.
    #[error("payload checksum mismatch in request {0}")]
    PayloadChecksum(u64),
    /// A bare payload is not the one that was sent.
    #[error("a bare payload does not fit its tag")]
    Tag,
    /// The frame is valid but does not belong here.
    #[error("unexpected {0}")]
    Unexpected(&'static str),
}

impl FrameError {
    /// Returns whether bytes have changed on their way.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, FrameError::HeaderChecksum | FrameError::PayloadChecksum(_) | FrameError::Tag)
    }
}

/// The fields of a prefix, lengths and checksums apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHead {
    /// What the frame is for.
    pub kind: FrameKind,
    /// The method, in requests only.
    pub method: Option<Method>,
    /// Milliseconds that the caller still waits, in requests.
    pub deadline_ms: u32,
    /// The request that the frame belongs to.
    pub id: u64,
}

/// A frame that arrived whole and, but for an unchecked payload, verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The fields of the prefix.
    pub head: FrameHead,
    /// The header.
    pub header: Bytes,
    /// The payload in an aligned buffer.
    pub payload: Bytes,
    /// The context of a request that is traced.
    pub trace: Option<Context>,
    /// For a response, whether its payload is unchecked. For a request, whether it accepts such a response.
    pub is_unchecked: bool,
}

/// A frame ready to leave: nothing but the prefix is copied.
#[derive(Debug)]
pub struct OutFrame {
    /// The encoded prefix.
    pub prefix: [u8; PREFIX_BYTES],
    /// The header.
    pub header: Bytes,
    /// The payload's parts.
    pub payload: Vec<Bytes>,
}

impl OutFrame {
    /// Makes a frame. Header and payload must be within their bounds.
    pub fn new(head: FrameHead, header: Bytes, payload: Vec<Bytes>) -> Self {
        let mut payload_sum = crc32fast::Hasher::new();
        payload.iter().for_each(|part| payload_sum.update(part));
        Self::with(head, 0, payload_sum.finalize(), header, payload)
    }

    /// Makes a frame whose payload is bare.
    pub(crate) fn bare(head: FrameHead, header: Bytes, payload: Vec<Bytes>) -> Self {
        Self::with(head, FLAG_BARE, 0, header, payload)
    }

    /// Makes a response whose payload is unchecked.
    pub fn unchecked(head: FrameHead, is_bare: bool, header: Bytes, payload: Vec<Bytes>) -> Self {
        Self::with(head, if is_bare { FLAG_UNCHECKED | FLAG_BARE } else { FLAG_UNCHECKED }, 0, header, payload)
    }

    /// Makes a request to a disk whose payload has no CRC.
    pub(crate) fn without_crc(head: FrameHead, header: Bytes, payload: Vec<Bytes>) -> Self {
        Self::with(head, FLAG_UNCHECKED, 0, header, payload)
    }

    /// Makes a request accept an unchecked response.
    pub(crate) fn accepting_unchecked(mut self) -> Self {
        self.prefix[3] |= FLAG_ACCEPTS_UNCHECKED;
        let sum = head_sum(&self.prefix, &self.header);
        self.prefix[28..32].copy_from_slice(&sum.to_le_bytes());
        self
    }

    pub(crate) fn is_bare(&self) -> bool {
        self.prefix[3] & FLAG_BARE != 0
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.prefix[3] & FLAG_UNCHECKED != 0
    }

    fn with(head: FrameHead, flags: u8, payload_sum: u32, header: Bytes, payload: Vec<Bytes>) -> Self {
        let payload_bytes: usize = payload.iter().map(Bytes::len).sum();
        assert!(header.len() <= HEADER_BYTES_MAX && payload_bytes <= PAYLOAD_BYTES_MAX, "bounds are checked before");
        let mut prefix = [0; PREFIX_BYTES];
        prefix[0] = FRAME_VERSION;
        prefix[1] = head.kind as u8;
        prefix[2] = head.method.map_or(0, |method| method as u8);
        prefix[3] = flags;
        prefix[4..8].copy_from_slice(&head.deadline_ms.to_le_bytes());
        prefix[8..16].copy_from_slice(&head.id.to_le_bytes());
        prefix[16..20].copy_from_slice(&(header.len() as u32).to_le_bytes());
        prefix[20..24].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
        prefix[24..28].copy_from_slice(&payload_sum.to_le_bytes());
        let sum = head_sum(&prefix, &header);
        prefix[28..32].copy_from_slice(&sum.to_le_bytes());
        OutFrame { prefix, header, payload }
    }

    /// Adds a trace context to a request, unless its header has no room for one.
    pub fn traced(mut self, context: Option<Context>) -> Self {
        if let Some(context) = context.filter(|_| self.header.len() + CONTEXT_BYTES <= HEADER_BYTES_MAX) {
            self.header = [&context.encode()[..], &self.header].concat().into();
            self.prefix[3] |= FLAG_TRACED;
            self.prefix[16..20].copy_from_slice(&(self.header.len() as u32).to_le_bytes());
            let sum = head_sum(&self.prefix, &self.header);
            self.prefix[28..32].copy_from_slice(&sum.to_le_bytes());
        }
        self
    }

    /// Makes a frame without request, header or payload: a ping.
    pub fn ping() -> Self {
        Self::control(FrameKind::Ping, 0, Bytes::new())
    }

    /// Makes a cancel for a request.
    pub fn cancel(id: u64) -> Self {
        Self::control(FrameKind::Cancel, id, Bytes::new())
    }

    /// Makes a hello.
    pub fn hello(hello: &Hello) -> Self {
        Self::control(FrameKind::Hello, 0, hello.to_bytes())
    }

    /// Makes a goodbye with its reason.
    pub fn goodbye(reason: &Failure) -> Self {
        Self::control(FrameKind::Goodbye, 0, reason.to_bytes())
    }

    /// Makes the answer of a failed request.
    pub fn failure(id: u64, failure: &Failure) -> Self {
        Self::control(FrameKind::Failure, id, failure.to_bytes())
    }

    fn control(kind: FrameKind, id: u64, header: Bytes) -> Self {
        OutFrame::new(FrameHead { kind, method: None, deadline_ms: 0, id }, header, Vec::new())
    }

    /// Returns the frame's bytes on the wire.
    pub fn bytes(&self) -> usize {
        PREFIX_BYTES + self.header.len() + self.payload.iter().map(Bytes::len).sum::<usize>()
    }
}

fn head_sum(prefix: &[u8; PREFIX_BYTES], header: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&prefix[..28]);
    sum.update(header);
    sum.finalize()
}

/// What a decoder takes beyond plain frames, because the hellos have agreed on it.
#[derive(Clone, Copy)]
struct Agreed {
    bare: bool,
    puts_without_crc: bool,
}

/// A prefix whose fields and lengths have been checked.
#[derive(Debug, Clone, Copy)]
struct Prefix {
    raw: [u8; PREFIX_BYTES],
    head: FrameHead,
    header_bytes: usize,
    payload_bytes: usize,
}

impl Prefix {
    fn decode(raw: [u8; PREFIX_BYTES], bounds: Bounds, agreed: Agreed) -> Result<Self, FrameError> {
        let word = |at: usize| u32::from_le_bytes([raw[at], raw[at + 1], raw[at + 2], raw[at + 3]]);
        if raw[0] != FRAME_VERSION {
            return Err(FrameError::Version(raw[0]));
        }
        let kind = FrameKind::try_from(raw[1]).map_err(|_| FrameError::Kind(raw[1]))?;
        let method = match (kind, raw[2]) {
            (FrameKind::Request, method) => Some(Method::try_from(method).map_err(|_| FrameError::Method(method))?),
            (_, 0) => None,
            (_, method) => return Err(FrameError::Method(method)),
        };
        // Outside TLS and without a tag, a forged fragment would be stored.
        let may_lack_crc = agreed.puts_without_crc && method == Some(Method::Storage) && raw[3] & FLAG_BARE == 0;
        let known = match kind {
            FrameKind::Request if may_lack_crc => FLAG_TRACED | FLAG_UNCHECKED,
            FrameKind::Request => FLAG_TRACED,
            FrameKind::Response => FLAG_UNCHECKED,
            _ => 0,
        };
        let known = if agreed.bare && word(20) > 0 { known | FLAG_BARE } else { known };
        if raw[3] & FLAGS_REQUIRED & !known != 0 {
            return Err(FrameError::Flags(raw[3]));
        }
        let (header_max, payload_max) = match kind {
            FrameKind::Request | FrameKind::Response => (bounds.header_bytes_max, bounds.payload_bytes_max),
            FrameKind::Failure => (bounds.header_bytes_max, 0),
            _ => (CONTROL_HEADER_BYTES_MAX, 0),
        };
        let (header_bytes, payload_bytes) = (word(16) as usize, word(20) as usize);
        if header_bytes > header_max || payload_bytes > payload_max {
            return Err(FrameError::Length);
        }
        let id = u64::from(word(12)) << 32 | u64::from(word(8));
        let head = FrameHead { kind, method, deadline_ms: word(4), id };
        Ok(Prefix { raw, head, header_bytes, payload_bytes })
    }

    /// Makes the frame of this prefix, once all of it has been verified.
    fn frame(&self, mut header: Bytes, payload: Bytes) -> Result<Frame, FrameError> {
        let mut trace = None;
        if self.raw[3] & FLAG_TRACED != 0 {
            trace = Some(Context::decode(&header).ok_or(FrameError::Unexpected("end of a trace context"))?);
            header = header.slice(CONTEXT_BYTES..);
        }
        let flag = if self.head.kind == FrameKind::Request { FLAG_ACCEPTS_UNCHECKED } else { FLAG_UNCHECKED };
        Ok(Frame { head: self.head, header, payload, trace, is_unchecked: self.raw[3] & flag != 0 })
    }

    fn is_checked(&self) -> bool {
        self.raw[3] & FLAG_UNCHECKED == 0
    }

    fn is_bare(&self) -> bool {
        self.raw[3] & FLAG_BARE != 0
    }

    /// Returns the bytes between prefix and payload: the header, and the tag of a bare payload.
    fn bytes_before_payload(&self) -> usize {
        self.header_bytes + if self.is_bare() && self.is_checked() { TAG_BYTES } else { 0 }
    }

    fn payload_sum(&self) -> u32 {
        u32::from_le_bytes([self.raw[24], self.raw[25], self.raw[26], self.raw[27]])
    }

    fn verify(&self, header: &[u8]) -> Result<(), FrameError> {
        let sum = u32::from_le_bytes([self.raw[28], self.raw[29], self.raw[30], self.raw[31]]);
        if head_sum(&self.raw, header) == sum { Ok(()) } else { Err(FrameError::HeaderChecksum) }
    }
}

/// What a decoder accepts.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Largest header of a request, response or failure in bytes.
    pub header_bytes_max: usize,
    /// Largest payload in bytes.
    pub payload_bytes_max: usize,
}

impl Bounds {
    /// The bounds between nodes that have proved who they are.
    pub const NODE: Bounds = Bounds { header_bytes_max: HEADER_BYTES_MAX, payload_bytes_max: PAYLOAD_BYTES_MAX };
    /// The bounds before that, and for nodes that join.
    pub const UNAUTHENTICATED: Bounds = Bounds { header_bytes_max: 64 << 10, payload_bytes_max: 0 };
}

enum Stage {
    Prefix { raw: [u8; PREFIX_BYTES], filled: usize },
    Header { prefix: Prefix, header: Vec<u8> },
    Payload { prefix: Prefix, header: Bytes, payload: AlignedBuf, filled: usize, sum: crc32fast::Hasher },
    Bare { prefix: Prefix, header: Bytes, payload: AlignedBuf, filled: usize, tag: Option<[u8; TAG_BYTES]> },
}

impl Stage {
    const START: Stage = Stage::Prefix { raw: [0; PREFIX_BYTES], filled: 0 };
}

/// Turns plaintext, in pieces of any size, into frames.
pub struct Decoder {
    stage: Stage,
    bounds: Bounds,
    pool: Arc<BufferPool>,
    /// Present if bare payloads are accepted.
    tags: Option<Tags>,
    takes_puts_without_crc: bool,
}

impl Decoder {
    /// Starts before a frame. Payloads come to lie in buffers of the pool.
    pub fn new(bounds: Bounds, pool: Arc<BufferPool>) -> Self {
        Decoder { stage: Stage::START, bounds, pool, tags: None, takes_puts_without_crc: false }
    }

    /// Changes what is accepted from the next frame on.
    pub fn set_bounds(&mut self, bounds: Bounds) {
        self.bounds = bounds;
    }

    /// Accepts bare payloads under the peer's key from the next frame on.
    pub(crate) fn accept_bare(&mut self, key: &BareKey) {
        self.tags = Some(Tags::new(key));
    }

    /// Accepts requests to disks without a CRC of their payload from the next frame on.
    pub(crate) fn accept_puts_without_crc(&mut self) {
        self.takes_puts_without_crc = true;
    }

    /// Returns the missing part of a bare payload, if the next bytes on the socket are that.
    pub(crate) fn bare_room(&mut self) -> Option<&mut [u8]> {
        let Stage::Bare { payload, filled, .. } = &mut self.stage else { return None };
        Some(&mut payload[*filled..])
    }

    /// Takes note that `count` bytes of [`Decoder::bare_room`] are filled. Returns the frame once it is whole and
    /// fits its tag.
    pub(crate) fn take_bare(&mut self, count: usize) -> Result<Option<Frame>, FrameError> {
        let Stage::Bare { prefix, header, payload, filled, tag } = std::mem::replace(&mut self.stage, Stage::START)
        else {
            unreachable!("there was room")
        };
        if filled + count < payload.len() {
            self.stage = Stage::Bare { prefix, header, payload, filled: filled + count, tag };
            return Ok(None);
        }
        if tag.is_some_and(|tag| !self.tags.as_mut().is_some_and(|tags| tags.check(&payload, tag))) {
            return Err(FrameError::Tag);
        }
        prefix.frame(header, payload.freeze()).map(Some)
    }

    /// Takes bytes from the front of `input` until a frame is whole or the input is used up.
    ///
    /// After an error the connection can only be closed: where the next frame begins is unknown.
    pub fn decode(&mut self, input: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        loop {
            let stage = std::mem::replace(&mut self.stage, Stage::START);
            let (next, frame) = match stage {
                Stage::Prefix { raw, filled } => {
                    let agreed = Agreed { bare: self.tags.is_some(), puts_without_crc: self.takes_puts_without_crc };
                    (decode_prefix(raw, filled, input, self.bounds, agreed)?, None)
                }
                Stage::Header { prefix, header } => decode_header(prefix, header, input, &self.pool)?,
                Stage::Payload { prefix, header, payload, filled, sum } => {
                    decode_payload(prefix, header, payload, filled, sum, input)?
                }
                Stage::Bare { .. } => return Err(FrameError::Unexpected("plaintext in place of a bare payload")),
            };
            self.stage = next;
            if frame.is_some() {
                return Ok(frame);
            }
            if input.is_empty() && !self.is_complete() {
                return Ok(None);
            }
        }
    }

    /// Whether the stage needs no more bytes: an empty header after a whole prefix.
    fn is_complete(&self) -> bool {
        matches!(&self.stage, Stage::Header { prefix, header } if header.len() == prefix.bytes_before_payload())
    }
}

fn take<'a>(input: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (front, rest) = input.split_at(count.min(input.len()));
    *input = rest;
    front
}

fn decode_prefix(
    mut raw: [u8; PREFIX_BYTES],
    filled: usize,
    input: &mut &[u8],
    bounds: Bounds,
    agreed: Agreed,
) -> Result<Stage, FrameError> {
    let piece = take(input, PREFIX_BYTES - filled);
    raw[filled..filled + piece.len()].copy_from_slice(piece);
    let filled = filled + piece.len();
    if filled < PREFIX_BYTES {
        return Ok(Stage::Prefix { raw, filled });
    }
    let prefix = Prefix::decode(raw, bounds, agreed)?;
    Ok(Stage::Header { prefix, header: Vec::with_capacity(prefix.bytes_before_payload().min(HEADER_BYTES_AT_ONCE)) })
}

fn decode_header(
    prefix: Prefix,
    mut header: Vec<u8>,
    input: &mut &[u8],
    pool: &Arc<BufferPool>,
) -> Result<(Stage, Option<Frame>), FrameError> {
    header.extend_from_slice(take(input, prefix.bytes_before_payload() - header.len()));
    if header.len() < prefix.bytes_before_payload() {
        return Ok((Stage::Header { prefix, header }, None));
    }
    let tag = <[u8; TAG_BYTES]>::try_from(&header[prefix.header_bytes..]).ok();
    header.truncate(prefix.header_bytes);
    prefix.verify(&header)?;
    let header = Bytes::from(header);
    if prefix.payload_bytes == 0 {
        // Nothing was summed, so the sum must be that of nothing.
        if prefix.payload_sum() != 0 {
            return Err(FrameError::PayloadChecksum(prefix.head.id));
        }
        return Ok((Stage::START, Some(prefix.frame(header, Bytes::new())?)));
    }
    let payload = pool.take(prefix.payload_bytes);
    if prefix.is_bare() {
        return Ok((Stage::Bare { prefix, header, payload, filled: 0, tag }, None));
    }
    Ok((Stage::Payload { prefix, header, payload, filled: 0, sum: crc32fast::Hasher::new() }, None))
}

fn decode_payload(
    prefix: Prefix,
    header: Bytes,
    mut payload: AlignedBuf,
    filled: usize,
    mut sum: crc32fast::Hasher,
    input: &mut &[u8],
) -> Result<(Stage, Option<Frame>), FrameError> {
    let piece = take(input, prefix.payload_bytes - filled);
    payload[filled..filled + piece.len()].copy_from_slice(piece);
    if prefix.is_checked() {
        sum.update(piece);
    }
    let filled = filled + piece.len();
    if filled < prefix.payload_bytes {
        return Ok((Stage::Payload { prefix, header, payload, filled, sum }, None));
    }
    if sum.finalize() != prefix.payload_sum() {
        return Err(FrameError::PayloadChecksum(prefix.head.id));
    }
    Ok((Stage::START, Some(prefix.frame(header, payload.freeze())?)))
}

#[cfg(test)]
mod tests;
