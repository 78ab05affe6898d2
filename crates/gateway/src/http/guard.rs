//! A wrapper around a connection's byte stream that validates each request head before hyper's HTTP parser sees it.
//!
//! It gives three guarantees that the parser alone does not: ambiguous framing is refused (H4), every refusal is an S3
//! error with a request id, and time limits apply to the head, to idle time and to stalled writes. A refused head is
//! replaced by a synthetic one. The service then gets the error from [`Watch::refusal`] and sends it, and nothing more
//! is read.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::error::{Code, S3Error};
use crate::http::head::{HEADER_COUNT_MAX, HEADER_SECTION_BYTES_MAX, REQUEST_LINE_BYTES_MAX};
use crate::http::pace::{Pace, Patience};

/// From the first byte of a head to its last; also from connecting to the first byte.
pub const HEAD_TIME_MAX: Duration = Duration::from_secs(20);
/// Between two requests of a connection.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(75);

/// What the parser is shown instead of a refused head.
const SYNTHETIC: &[u8] = b"GET / HTTP/1.1\r\nhost: refused\r\nconnection: close\r\n\r\n";
const READ_BYTES: usize = 8 << 10;

/// What the service and the stream tell each other.
#[derive(Default)]
pub struct Watch {
    busy: AtomicBool,
    /// Whether bytes of the current request's body are still to come.
    in_body: AtomicBool,
    refusal: AtomicU8,
}

/// Why a head is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Refusal {
    Ambiguous = 1,
    LineTooLong = 2,
    SectionTooLarge = 3,
    Malformed = 4,
}

impl Watch {
    /// Says that a request is being answered: idle time does not run.
    pub fn set_busy(&self, busy: bool) {
        self.busy.store(busy, Ordering::Relaxed);
    }

    /// Returns whether bytes of the current request's body are still to come: then its connection cannot
    /// go on after an answer that nobody read the body for.
    pub fn is_in_body(&self) -> bool {
        self.in_body.load(Ordering::Relaxed)
    }

    /// Returns why the request that has just arrived is refused; it is the connection's last.
    pub fn refusal(&self) -> Option<S3Error> {
        let error = match self.refusal.load(Ordering::Relaxed) {
            0 => return None,
            n if n == Refusal::Ambiguous as u8 => Code::InvalidRequest
                .with("The length of the body is ambiguous: Content-Length stands twice, or beside Transfer-Encoding."),
            n if n == Refusal::LineTooLong as u8 => Code::InvalidURI.with("The request line is too long."),
            n if n == Refusal::SectionTooLarge as u8 => Code::RequestHeaderSectionTooLarge
                .with("Your request header section exceeds the maximum allowed size.")
                .element("MaxSizeAllowed", HEADER_SECTION_BYTES_MAX.to_string()),
            _ => Code::InvalidRequest.with("The request's head is not well-formed HTTP."),
        };
        Some(error.closing())
    }
}

enum Mode {
    /// Reading a head; counts what the parser has been shown.
    Head,
    /// Inside a body of known length.
    Body(u64),
    /// Inside a chunked body.
    Chunks(ChunkScanner),
    /// A head was refused: nothing more is read.
    Refused,
}

/// A stream that shows the parser one judged head at a time.
pub struct Guarded<T> {
    stream: T,
    watch: Arc<Watch>,
    mode: Mode,
    /// Received and not yet shown.
    held: Vec<u8>,
    /// How much of `held` may be shown.
    shown: usize,
    /// How much of `held` has been judged and found to be no whole head.
    judged: usize,
    /// An error that came after bytes which the parser gets first.
    late_error: Option<io::Error>,
    read_timer: Pin<Box<Sleep>>,
    read_timer_runs: bool,
    is_first: bool,
    silent_max: Duration,
    write_timer: Option<Pin<Box<Sleep>>>,
    /// Since when the client takes nothing.
    waiting_since: Option<Instant>,
    /// How fast the client takes what it asked for.
    pace: Pace,
}

impl<T> Guarded<T> {
    /// Guards a fresh connection.
    pub fn new(stream: T, watch: Arc<Watch>, patience: Patience) -> Self {
        Guarded {
            stream,
            watch,
            mode: Mode::Head,
            held: Vec::new(),
            shown: 0,
            judged: 0,
            late_error: None,
            read_timer: Box::pin(tokio::time::sleep(HEAD_TIME_MAX)),
            read_timer_runs: true,
            is_first: true,
            silent_max: patience.silent_max,
            write_timer: None,
            waiting_since: None,
            pace: Pace::new(patience),
        }
    }

    /// Returns the stream below.
    pub fn into_inner(self) -> T {
        self.stream
    }

    /// Judges the head at the front of `held`. Returns whether it is whole.
    fn judge(&mut self) -> bool {
        // Only a line's end or a limit can change the judgement: a head that drips in byte by byte
        // is parsed once a line, not once a byte.
        let fresh = &self.held[self.judged..];
        let over = self.held.len() > HEADER_SECTION_BYTES_MAX + REQUEST_LINE_BYTES_MAX
            || self.held.len() > REQUEST_LINE_BYTES_MAX && !self.held.contains(&b'\n');
        if !fresh.contains(&b'\n') && !over {
            self.judged = self.held.len();
            return false;
        }
        match judge(&self.held) {
            Judgement::Partial => {
                self.judged = self.held.len();
                return false;
            }
            Judgement::Refused(refusal) => {
                self.watch.refusal.store(refusal as u8, Ordering::Relaxed);
                self.held.clear();
                self.held.extend_from_slice(SYNTHETIC);
                self.shown = SYNTHETIC.len();
                self.mode = Mode::Refused;
            }
            Judgement::Whole { bytes, body } => {
                self.shown = bytes;
                self.watch.in_body.store(!matches!(body, BodyKind::None), Ordering::Relaxed);
                self.mode = match body {
                    BodyKind::None => Mode::Head,
                    BodyKind::Length(length) => Mode::Body(length),
                    BodyKind::Chunked => Mode::Chunks(ChunkScanner::default()),
                };
            }
        }
        self.is_first = false;
        self.judged = 0;
        self.read_timer_runs = false;
        true
    }

    /// Returns whether the next bytes for the parser are those of a body, and none of a head before or after it.
    fn awaits_body(&self) -> bool {
        self.shown == 0 && matches!(self.mode, Mode::Body(1..) | Mode::Chunks(_))
    }

    fn end_chunks_if_done(&mut self) {
        if matches!(&self.mode, Mode::Chunks(scanner) if scanner.is_done()) {
            self.watch.in_body.store(false, Ordering::Relaxed);
            self.mode = Mode::Head;
        }
    }

    /// Moves shown bytes over to the parser. Returns whether there were any.
    fn show(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        let count = self.shown.min(buf.remaining());
        if count == 0 {
            return false;
        }
        buf.put_slice(&self.held[..count]);
        self.held.drain(..count);
        self.shown -= count;
        true
    }
}

impl<T: AsyncRead + Unpin> Guarded<T> {
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if !self.read_timer_runs {
            let wait = if self.held.is_empty() && !self.is_first { IDLE_TIME_MAX } else { HEAD_TIME_MAX };
            self.read_timer.as_mut().reset(Instant::now() + wait);
            self.read_timer_runs = true;
        }
        loop {
            ready!(self.read_timer.as_mut().poll(cx));
            if !self.watch.busy.load(Ordering::Relaxed) {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            // A request is being answered: the client rightly waits.
            self.read_timer.as_mut().reset(Instant::now() + IDLE_TIME_MAX);
        }
    }

    /// Reads more into `held`. Returns how many bytes; 0 at the end of the stream.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut space = [0u8; READ_BYTES];
        let mut buf = ReadBuf::new(&mut space);
        match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
            Poll::Ready(Ok(())) => {
                if self.held.is_empty() {
                    // The head's own time starts with its first byte.
                    self.read_timer_runs = false;
                }
                self.held.extend_from_slice(buf.filled());
                Poll::Ready(Ok(buf.filled().len()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => match self.poll_timer(cx) {
                Poll::Ready(error) => Poll::Ready(Err(error)),
                Poll::Pending => Poll::Pending,
            },
        }
    }

    /// Gives the parser the next bytes that it may see, with at most one read of a body.
    fn poll_once(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if buf.remaining() == 0 || self.show(buf) {
                return Poll::Ready(Ok(()));
            }
            match &mut self.mode {
                // No end of the stream: the parser would take it for a client that left, and drop
                // the answer. The answer closes the connection.
                Mode::Refused => return Poll::Pending,
                Mode::Head => {
                    if !self.held.is_empty() && self.judge() {
                        continue;
                    }
                    if ready!(self.poll_fill(cx))? == 0 {
                        return Poll::Ready(Ok(()));
                    }
                }
                Mode::Body(0) => self.mode = Mode::Head,
                Mode::Body(left) if !self.held.is_empty() => {
                    let count = usize::try_from(*left).unwrap_or(usize::MAX).min(self.held.len());
                    *left -= count as u64;
                    self.shown = count;
                    self.watch.in_body.store(*left > 0, Ordering::Relaxed);
                }
                Mode::Body(left) => {
                    // Straight into the parser's buffer, and not a byte of the next head.
                    let before = buf.filled().len();
                    ready!(Pin::new(&mut (&mut self.stream).take(*left)).poll_read(cx, buf))?;
                    *left -= (buf.filled().len() - before) as u64;
                    self.watch.in_body.store(*left > 0, Ordering::Relaxed);
                    return Poll::Ready(Ok(()));
                }
                Mode::Chunks(scanner) if !self.held.is_empty() => {
                    self.shown = scanner.scan(&self.held);
                    self.end_chunks_if_done();
                }
                Mode::Chunks(scanner) => {
                    // Straight into the parser's buffer too. What follows the body is taken back, so little of it may be read.
                    let before = buf.filled().len();
                    let wanted = scanner.data_left().saturating_add(READ_BYTES as u64);
                    ready!(Pin::new(&mut (&mut self.stream).take(wanted)).poll_read(cx, buf))?;
                    let end = before + scanner.scan(&buf.filled()[before..]);
                    self.held.extend_from_slice(&buf.filled()[end..]);
                    buf.set_filled(end);
                    self.end_chunks_if_done();
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Guarded<T> {
    /// Fills `buf` with as much of a body as has arrived. TLS yields one record of 16 KiB at a time, and each piece that the
    /// parser gets costs a wake-up, two timers and a buffer on its way to the operation.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(error) = this.late_error.take() {
            return Poll::Ready(Err(error));
        }
        let was_in_body = this.awaits_body();
        let mut before = buf.filled().len();
        ready!(this.poll_once(cx, buf))?;
        while was_in_body && this.awaits_body() && buf.filled().len() > before {
            before = buf.filled().len();
            if let Poll::Ready(Err(error)) = this.poll_once(cx, buf) {
                this.late_error = Some(error);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> Guarded<T> {
    /// Ends the connection of a client that takes nothing, or too little, of an answer; `bytes` says what it took.
    fn stalled<R>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<R>>,
        bytes: impl Fn(&R) -> usize,
    ) -> Poll<io::Result<R>> {
        if let Poll::Ready(Ok(taken)) = &written {
            self.write_timer = None;
            let waited = self.waiting_since.take().map_or(Duration::ZERO, |since| since.elapsed());
            if !self.pace.handle_moved(waited, bytes(taken) as u64) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        if written.is_ready() {
            return written;
        }
        self.waiting_since.get_or_insert_with(Instant::now);
        let silent_max = self.silent_max;
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(silent_max)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Guarded<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.stalled(cx, written, |bytes| *bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.stalled(cx, written, |bytes| *bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        this.stalled(cx, flushed, |()| 0)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

enum Judgement {
    Partial,
    Refused(Refusal),
    Whole { bytes: usize, body: BodyKind },
}

enum BodyKind {
    None,
    Length(u64),
    Chunked,
}

fn judge(held: &[u8]) -> Judgement {
    let mut headers = [httparse::EMPTY_HEADER; HEADER_COUNT_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(held) {
        Err(httparse::Error::TooManyHeaders) => Judgement::Refused(Refusal::SectionTooLarge),
        Err(_) => Judgement::Refused(Refusal::Malformed),
        Ok(httparse::Status::Partial) => match (held.contains(&b'\n'), held.len()) {
            (false, length) if length > REQUEST_LINE_BYTES_MAX => Judgement::Refused(Refusal::LineTooLong),
            (true, length) if length > HEADER_SECTION_BYTES_MAX + REQUEST_LINE_BYTES_MAX => {
                Judgement::Refused(Refusal::SectionTooLarge)
            }
            _ => Judgement::Partial,
        },
        Ok(httparse::Status::Complete(bytes)) => match judge_whole(held, bytes, &request) {
            Ok(body) => Judgement::Whole { bytes, body },
            Err(refusal) => Judgement::Refused(refusal),
        },
    }
}

fn judge_whole(held: &[u8], bytes: usize, request: &httparse::Request<'_, '_>) -> Result<BodyKind, Refusal> {
    let line = held[..bytes].iter().position(|&byte| byte == b'\n').map_or(bytes, |at| at + 1);
    if line > REQUEST_LINE_BYTES_MAX {
        return Err(Refusal::LineTooLong);
    }
    if bytes - line > HEADER_SECTION_BYTES_MAX {
        return Err(Refusal::SectionTooLarge);
    }
    // A line that ends in LF alone is read in two ways along a chain of proxies (RFC 9112, section 2.2).
    let lines = held[..bytes].split_inclusive(|&byte| byte == b'\n');
    if lines.into_iter().any(|line| !line.ends_with(b"\r\n")) {
        return Err(Refusal::Malformed);
    }
    // What the parser behind us would refuse must be refused here, or it answers without our headers.
    let method = request.method.unwrap_or_default();
    let is_method = http::Method::from_bytes(method.as_bytes()).is_ok() && method != "CONNECT";
    if !is_method || http::Uri::try_from(request.path.unwrap_or_default()).is_err() {
        return Err(Refusal::Malformed);
    }
    let mut length: Option<u64> = None;
    let mut chunked = false;
    let mut hosts = 0;
    for header in request.headers.iter() {
        if header.name.eq_ignore_ascii_case("content-length") {
            let text = std::str::from_utf8(header.value).unwrap_or_default().trim();
            let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let value = text.parse().ok().filter(|_| digits).ok_or(Refusal::Ambiguous)?;
            if length.replace(value).is_some() {
                return Err(Refusal::Ambiguous);
            }
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            let once = !std::mem::replace(&mut chunked, true);
            if !once || !header.value.trim_ascii().eq_ignore_ascii_case(b"chunked") || request.version != Some(1) {
                return Err(Refusal::Ambiguous);
            }
        } else if header.name.eq_ignore_ascii_case("host") {
            hosts += 1;
        }
    }
    if hosts > 1 {
        return Err(Refusal::Malformed);
    }
    match (length, chunked) {
        (Some(_), true) => Err(Refusal::Ambiguous),
        (None, true) => Ok(BodyKind::Chunked),
        (Some(0) | None, false) => Ok(BodyKind::None),
        (Some(length), false) => Ok(BodyKind::Length(length)),
    }
}

/// Finds the end of a chunked body, so that the next head is judged too. Framing errors are the
/// parser's to report: the scanner then shows everything.
#[derive(Default)]
struct ChunkScanner {
    state: ChunkState,
    size: u64,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum ChunkState {
    /// Reading a size.
    #[default]
    Size,
    /// After the size, up to the line's end.
    Extension,
    Data,
    /// The line end after data.
    DataEnd,
    /// At the start of a trailer line.
    TrailerStart,
    /// Inside a trailer line.
    Trailer,
    Done,
    Lost,
}

impl ChunkScanner {
    fn is_done(&self) -> bool {
        self.state == ChunkState::Done
    }

    /// Returns how many bytes the current chunk still has.
    fn data_left(&self) -> u64 {
        if self.state == ChunkState::Data { self.size } else { 0 }
    }

    /// Returns how many of the bytes belong to the body.
    fn scan(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() && self.state != ChunkState::Done {
            let byte = bytes[at];
            if self.state == ChunkState::Data {
                let count = usize::try_from(self.size).unwrap_or(usize::MAX).min(bytes.len() - at);
                self.size -= count as u64;
                at += count;
                if self.size == 0 {
                    self.state = ChunkState::DataEnd;
                }
                continue;
            }
            at += 1;
            self.state = match (self.state, byte) {
                (ChunkState::Size, b'\n') | (ChunkState::Extension, b'\n') => match self.size {
                    0 => ChunkState::TrailerStart,
                    _ => ChunkState::Data,
                },
                (ChunkState::Size, digit) if digit.is_ascii_hexdigit() => {
                    let digit = u64::from((digit as char).to_digit(16).unwrap_or_default());
                    match self.size.checked_mul(16) {
                        Some(size) => {
                            self.size = size + digit;
                            ChunkState::Size
                        }
                        None => ChunkState::Lost,
                    }
                }
                (ChunkState::Size, b';' | b' ' | b'\t' | b'\r') | (ChunkState::Extension, _) => ChunkState::Extension,
                (ChunkState::DataEnd, b'\r') => ChunkState::DataEnd,
                (ChunkState::DataEnd, b'\n') => ChunkState::Size,
                (ChunkState::TrailerStart, b'\r') => ChunkState::TrailerStart,
                (ChunkState::TrailerStart, b'\n') => ChunkState::Done,
                (ChunkState::Trailer, b'\n') => ChunkState::TrailerStart,
                (ChunkState::TrailerStart | ChunkState::Trailer, _) => ChunkState::Trailer,
                _ => ChunkState::Lost,
            };
            if self.state == ChunkState::Lost {
                return bytes.len();
            }
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn refused(head: &str) -> Option<Refusal> {
        match judge(head.as_bytes()) {
            Judgement::Refused(refusal) => Some(refusal),
            Judgement::Partial | Judgement::Whole { .. } => None,
        }
    }

    #[test]
    fn h4_ambiguous_framing_is_refused() {
        let head = |headers: &str| format!("PUT /b/k HTTP/1.1\r\nhost: h\r\n{headers}\r\n");
        for bad in [
            "content-length: 1\r\ncontent-length: 2\r\n",
            "content-length: 1\r\ncontent-length: 1\r\n",
            "content-length: 1, 1\r\n",
            "content-length: +1\r\n",
            "content-length: 1\r\ntransfer-encoding: chunked\r\n",
            "transfer-encoding: chunked\r\ncontent-length: 1\r\n",
            "transfer-encoding: gzip\r\n",
            "transfer-encoding: chunked, chunked\r\n",
        ] {
            assert_eq!(refused(&head(bad)), Some(Refusal::Ambiguous), "{bad}");
        }
        assert_eq!(refused(&head("content-length: 1\r\n")), None);
        assert_eq!(refused(&head("transfer-encoding: Chunked\r\n")), None);
        assert_eq!(refused(&head("host: other\r\n")), Some(Refusal::Malformed));
    }

    #[test]
    fn h4_lines_of_a_head_end_in_crlf() {
        assert_eq!(refused("GET / HTTP/1.1\r\nhost: h\r\na: b\r\n\r\n"), None);
        for bad in [
            "GET / HTTP/1.1\nhost: h\r\n\r\n",
            "GET / HTTP/1.1\r\nhost: h\n\r\n",
            "GET / HTTP/1.1\r\nhost: h\r\n\n",
            "\nGET / HTTP/1.1\r\nhost: h\r\n\r\n",
            "PUT /b/k HTTP/1.1\r\nhost: h\r\na: b\ntransfer-encoding: chunked\r\n\r\n",
        ] {
            assert_eq!(refused(bad), Some(Refusal::Malformed), "{bad:?}");
        }
    }

    #[test]
    fn heads_have_limits() {
        assert_eq!(refused(&"a".repeat(REQUEST_LINE_BYTES_MAX + 1)), Some(Refusal::LineTooLong));
        let long = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(REQUEST_LINE_BYTES_MAX));
        assert_eq!(refused(&long), Some(Refusal::LineTooLong));
        let large = format!("GET / HTTP/1.1\r\na: {}\r\n\r\n", "b".repeat(HEADER_SECTION_BYTES_MAX));
        assert_eq!(refused(&large), Some(Refusal::SectionTooLarge));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(HEADER_COUNT_MAX + 1));
        assert_eq!(refused(&many), Some(Refusal::SectionTooLarge));
    }

    #[test]
    fn the_scanner_finds_the_end_of_a_chunked_body() {
        let body = b"5;x=y\r\nhello\r\n1\r\n\n\r\n0\r\nname: value\r\n\r\n";
        let next = b"GET / HTTP/1.1\r\n\r\n";
        let both = [&body[..], &next[..]].concat();
        for step in 1..both.len() {
            let mut scanner = ChunkScanner::default();
            let mut end = 0;
            for piece in both.chunks(step) {
                let count = scanner.scan(piece);
                end += count;
                if scanner.is_done() {
                    break;
                }
                assert_eq!(count, piece.len());
            }
            assert!(scanner.is_done());
            assert_eq!(end, body.len(), "in pieces of {step}");
        }
    }

    /// A stream that yields so many bytes at a time, as TLS does, and then an error.
    struct Records(std::collections::VecDeque<u8>, usize);

    impl AsyncRead for Records {
        fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if self.0.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            let count = self.1.min(self.0.len()).min(buf.remaining());
            buf.put_slice(&Vec::from_iter(self.0.drain(..count)));
            Poll::Ready(Ok(()))
        }
    }

    /// Returns what each read gives the parser, up to an error or a refused head.
    async fn reads_of(bytes: &[u8], record_bytes: usize, room: usize) -> Vec<Vec<u8>> {
        let stream = Records(bytes.iter().copied().collect(), record_bytes);
        let mut guarded = Guarded::new(stream, Arc::default(), Patience::default());
        let mut reads: Vec<Vec<u8>> = Vec::new();
        let mut buffer = vec![0; room];
        while reads.last().is_none_or(|last| last != SYNTHETIC)
            && let Ok(count) = guarded.read(&mut buffer).await
        {
            reads.push(buffer[..count].to_vec());
        }
        reads
    }

    #[tokio::test]
    async fn a_body_passes_in_large_reads_and_no_byte_of_the_next_head_passes_with_it() {
        const ROOM: usize = 100_000;
        let data = "d".repeat(150_000);
        let chunked = format!("{0:x}\r\n{data}\r\n3;x\r\nabc\r\n{0:x}\r\n{data}\r\n0\r\nsum: 1\r\n\r\n", data.len());
        let next = "PUT /b/k HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n";
        for (framing, body) in [("transfer-encoding: chunked", &chunked), ("content-length: 150000", &data)] {
            let head = format!("PUT /b/k HTTP/1.1\r\n{framing}\r\n\r\n");
            for record_bytes in [1, 7, 1000, 16 << 10, 1 << 20] {
                let reads = reads_of([&head, body, next].concat().as_bytes(), record_bytes, ROOM).await;
                let [first, pieces @ .., last] = &reads[..] else { panic!("{} reads", reads.len()) };
                assert!(
                    first == head.as_bytes() && pieces.concat() == body.as_bytes() && last == SYNTHETIC,
                    "{record_bytes}"
                );
                assert!(
                    pieces.len() <= body.len().div_ceil(ROOM) + 1,
                    "{} reads with records of {record_bytes}",
                    pieces.len()
                );
            }
            let broken = &[head.as_bytes(), body.as_bytes()].concat()[..50_000];
            assert!(reads_of(broken, 1000, ROOM).await.concat() == broken, "the bytes before an error pass");
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn any_head_is_judged_without_a_panic(head in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = judge(&head);
            let _ = ChunkScanner::default().scan(&head);
        }
    }
}
