//! S3's XML: a writer that formats straight into a buffer, and a parser with limits.

mod read;
#[cfg(test)]
pub mod samples;
mod write;

pub use read::{Element, XmlLimits, parse};
pub use write::{UrlEncoded, Writer, escaped_bytes};
