//! A process's local inputs: its own small files, such as settings, secrets and CA certificates, and the text, sizes and
//! durations that people type into them.
//!
//! The key providers, the node and the command line share this code, so that all of them check permissions and accept
//! spellings in the same way.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod files;
pub mod quantities;
pub mod tls;
pub mod typed_text;
