//! Buffers, buffer pools and byte budgets for payloads on their way between sockets and disks.
//!
//! A [`buffer::AlignedBuf`] can be written directly to a device, and becomes `Bytes` without a copy. A
//! [`budget::Budget`] bounds the bytes in flight. Two pools reuse buffers, because they bound different things.
//! [`pool`] serves connections and disks, and bounds only idle buffers, of any size. [`classes`] serves the stripes of
//! uploads, and also counts buffers in use. Its sizes are powers of two, so a gateway can charge an upload for a buffer
//! before it takes one.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod budget;
pub mod buffer;
pub mod classes;
pub mod pool;
