//! Requests to a disk's engine, and the reply handle (`Responder`) through which each is answered.

use bytes::Bytes;
use plinth_wire::Failure;
use plinth_wire::storage::{IoClass, StorageAction, StorageReply};
use std::time::Instant;

/// The answer to a request: the reply's header and, for a read, its frames.
pub type Answer = Result<(StorageReply, Bytes), Failure>;

/// The way back to whoever asked.
pub trait Responder {
    /// Whether nobody waits for the answer any more.
    fn is_cancelled(&self) -> bool;

    /// Takes memory for a read's bytes out of the process's budget; false where too little is left.
    fn reserve(&mut self, bytes: u64) -> bool;

    /// Gives the answer.
    fn answer(self, answer: Answer);
}

/// A request to a disk.
pub struct Request<T> {
    /// Its class: queue and share.
    pub class: IoClass,
    /// What to do.
    pub action: StorageAction,
    /// Frames of a put, empty otherwise.
    pub payload: Bytes,
    /// When it came; for the duration that metrics show.
    pub arrived: Instant,
    /// When it need not begin any more.
    pub deadline: Instant,
    /// Who asked.
    pub responder: T,
}

/// What the disk's thread is asked. Requests are moved once, into a queue: boxing them would cost more.
#[allow(clippy::large_enum_variant)]
pub enum Command<T> {
    /// Serve a request.
    Serve(Request<T>),
    /// Finish what has begun, write a checkpoint, stop.
    Shutdown,
    /// Write something, to show that the drive finishes writes.
    Probe,
}
