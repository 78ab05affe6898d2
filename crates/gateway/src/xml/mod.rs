//! XML as S3 speaks it: written by hand straight into a buffer, read with limits.

mod read;
#[cfg(test)]
pub mod samples;
#[cfg(test)]
mod tampered;
mod write;

pub use read::{Element, XmlLimits, parse};
#[cfg(test)]
pub use tampered::tampered;
pub use write::{UrlEncoded, Writer};
