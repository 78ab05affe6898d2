//! Distributed traces: the context that travels with calls, and the spans that end in this process.
//!
//! A task is traced if it runs [`within`] a context. Each of its calls carries that context to the callee, whose work
//! then runs within it too. An untraced task pays one read of a thread-local variable for each call.
//!
//! The context is that of [W3C Trace Context](https://www.w3.org/TR/trace-context/). Only sampled ones exist here.

use futures_util::future::Either;
use std::borrow::Cow;
use std::fmt;
use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes of a context in a frame: the trace's id, then the span's, both big-endian.
pub const CONTEXT_BYTES: usize = 24;

tokio::task_local! {
    static CURRENT: Context;
}

type Sink = Box<dyn Fn(Ended) + Send + Sync>;

static SINK: OnceLock<Sink> = OnceLock::new();

/// A trace, and the span in it that new spans are children of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The trace's id.
    pub trace: u128,
    /// The span's id; 0 before the first span of a new trace.
    pub span: u64,
}

impl Context {
    /// Makes the context of a new trace.
    pub fn new_trace() -> Context {
        Context { trace: u128::from_le_bytes(draw()), span: 0 }
    }

    /// Reads the header `traceparent`, and returns whether its sender records the trace. A malformed one is none.
    pub fn parse(header: &str) -> Option<(Context, bool)> {
        let mut fields = header.split('-');
        let mut next = |digits: usize| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == digits).filter(is_hex)?, 16).ok()
        };
        let (version, trace, span, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Later versions may add fields.
        let is_sound = version != 0xff && trace != 0 && span != 0 && (version > 0 || fields.next().is_none());
        is_sound.then_some((Context { trace, span: span as u64 }, flags & 1 == 1))
    }

    pub(crate) fn encode(self) -> [u8; CONTEXT_BYTES] {
        let mut bytes = [0; CONTEXT_BYTES];
        bytes[..16].copy_from_slice(&self.trace.to_be_bytes());
        bytes[16..].copy_from_slice(&self.span.to_be_bytes());
        bytes
    }

    /// Reads the context that `bytes` begin with.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Context> {
        let (trace, rest) = bytes.split_first_chunk()?;
        Some(Context { trace: u128::from_be_bytes(*trace), span: u64::from_be_bytes(*rest.first_chunk()?) })
    }
}

fn draw<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system has random bytes");
    bytes
}

/// Returns the context of the running task, if it is traced.
pub fn current() -> Option<Context> {
    CURRENT.try_with(|context| *context).ok()
}

/// Has work run within a context, if there is one. A new task needs it to stay in the trace of the one that spawns it.
pub fn within<F: Future>(context: Option<Context>, work: F) -> impl Future<Output = F::Output> {
    match context {
        Some(context) => Either::Left(Box::pin(CURRENT.scope(context, work))),
        None => Either::Right(work),
    }
}

/// As [`within`], for one poll.
pub fn poll_within<T>(context: Option<Context>, poll: impl FnOnce() -> T) -> T {
    match context {
        Some(context) => CURRENT.sync_scope(context, poll),
        None => poll(),
    }
}

/// Names what gets the spans that end in this process. It must not block. The first call wins.
pub fn set_sink(sink: impl Fn(Ended) + Send + Sync + 'static) {
    let _ = SINK.set(Box::new(sink));
}

/// Which side of a call a span is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// It waits for another node.
    Caller,
    /// It serves a client or another node.
    Callee,
}

/// A span that has ended.
#[derive(Debug, Clone)]
pub struct Ended {
    /// Its trace and its own id.
    pub context: Context,
    /// The id of its parent; 0 for none.
    pub parent: u64,
    /// What was done.
    pub name: Cow<'static, str>,
    /// Which side it is.
    pub side: Side,
    /// How long it took.
    pub duration: Duration,
    /// What else is known of it.
    pub attributes: Vec<(&'static str, String)>,
    /// Why it has failed.
    pub failure: Option<String>,
}

/// A span that is under way. It ends when it is dropped, and counts as cancelled unless it has been given an outcome.
pub struct Span {
    record: Ended,
    begun: Instant,
}

impl Span {
    /// Begins a child of `parent`.
    pub fn begin(parent: Context, side: Side, name: impl Into<Cow<'static, str>>) -> Span {
        let context = Context { trace: parent.trace, span: u64::from_le_bytes(draw()).max(1) };
        let (duration, attributes, failure) = (Duration::ZERO, Vec::new(), Some("cancelled".into()));
        let record = Ended { context, parent: parent.span, name: name.into(), side, duration, attributes, failure };
        Span { record, begun: Instant::now() }
    }

    /// Returns the context of its children.
    pub fn context(&self) -> Context {
        self.record.context
    }

    /// Adds an attribute.
    pub fn with(mut self, name: &'static str, value: impl fmt::Display) -> Span {
        self.record.attributes.push((name, value.to_string()));
        self
    }

    /// Ends it under another name.
    pub fn end_as(mut self, name: &'static str, failure: Option<String>) {
        (self.record.name, self.record.failure) = (name.into(), failure);
    }

    /// Runs work within it, and ends it with the work's outcome.
    pub async fn run<T, E: fmt::Display>(mut self, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let outcome = CURRENT.scope(self.context(), work).await;
        self.record.failure = outcome.as_ref().err().map(ToString::to_string);
        outcome
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(sink) = SINK.get() {
            sink(Ended { duration: self.begun.elapsed(), ..self.record.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_followed() {
        let (trace, span) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let context = Context { trace: 0x4bf92f3577b34da6a3ce929d0e0e4736, span: 0xf067aa0ba902b7 };
        assert_eq!(Context::parse(&format!("00-{trace}-{span}-01")), Some((context, true)));
        assert_eq!(Context::parse(&format!("01-{trace}-{span}-02-more")), Some((context, false)));
        for bad in [
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}-01-more"),
            format!("00-{trace}-0000000000000000-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-+{}-{span}-01", &trace[1..]),
            format!("00-{trace}-{span}"),
        ] {
            assert_eq!(Context::parse(&bad), None, "{bad}");
        }
        assert_eq!(Context::decode(&context.encode()), Some(context));
        assert_eq!(Context::decode(&context.encode()[1..]), None);
    }
}
