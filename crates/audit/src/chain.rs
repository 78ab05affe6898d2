//! The lines of a stream: chained records, and signed checkpoints.
//!
//! | line | form |
//! | --- | --- |
//! | record | `{"stream":"S","number":N,FIELDS,"hash":"H"}` |
//! | checkpoint | `{"checkpoint":STATEMENT,"signature":"BASE64","certificate":"BASE64"}` |
//! | statement | `{"cluster":"ID","stream":"S","number":N,"hash":"H","time":"T"}` |
//!
//! `H` is the SHA-256, in hexadecimal, of the 32 bytes of the hash before and of the line up to the end of `FIELDS`. The
//! first record follows 32 zeros. The signature covers the bytes of the statement.

use crate::entry::write_time;
use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use plinth_protocol::ClusterId;
use plinth_protocol::audit::Head;
use serde::Deserialize;
use std::io::Write;

pub(crate) const RECORD_START: &str = "{\"stream\":\"";
pub(crate) const CHECKPOINT_START: &str = "{\"checkpoint\":";
/// What a node sends to keep a quiet connection to a syslog server open. It belongs to no stream.
pub const MARK: &[u8] = br#"{"mark":true}"#;
const HASH_START: &[u8] = b",\"hash\":\"";
const HASH_DIGITS: usize = 64;

pub(crate) fn hash(before: &[u8; 32], covered: &[u8]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    context.update(before);
    context.update(covered);
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Appends the next record of a stream, with its line feed, and moves the head. `fields` are those of an entry.
pub fn append(stream: &str, head: &mut Head, fields: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    head.number = head.number.saturating_add(1);
    let _ = write!(out, "{RECORD_START}{stream}\",\"number\":{},", head.number);
    out.extend_from_slice(fields);
    head.hash = hash(&head.hash, &out[start..]);
    let mut digits = [0; HASH_DIGITS];
    HEXLOWER.encode_mut(&head.hash, &mut digits);
    [HASH_START, &digits, b"\"}\n"].iter().for_each(|part| out.extend_from_slice(part));
}

/// The frame of a record.
#[derive(Debug, Clone, Copy)]
pub struct Link<'a> {
    /// Its stream.
    pub stream: &'a str,
    /// Its number, and the hash that it states.
    pub head: Head,
    /// Its time, or nothing.
    pub time: &'a str,
    /// The bytes that the hash covers.
    pub(crate) covered: &'a [u8],
}

impl<'a> Link<'a> {
    /// Reads a line without its line feed. The fields are not looked at.
    pub fn read(line: &'a [u8]) -> Option<Self> {
        let until = |bytes: &'a [u8], end: u8| {
            let (text, rest) = bytes.split_at(memchr::memchr(end, bytes)?);
            Some((str::from_utf8(text).ok()?, rest))
        };
        let (stream, rest) = until(line.strip_prefix(RECORD_START.as_bytes())?, b'"')?;
        let (number, rest) = until(rest.strip_prefix(b"\",\"number\":")?, b',')?;
        let time = rest.strip_prefix(b",\"time\":\"").and_then(|rest| until(rest, b'"')).map_or("", |(time, _)| time);
        let (front, digits) = line.strip_suffix(b"\"}")?.split_last_chunk::<HASH_DIGITS>()?;
        let mut hash = [0; 32];
        HEXLOWER.decode_mut(digits, &mut hash).ok()?;
        Some(Link {
            stream,
            head: Head { number: number.parse().ok()?, hash },
            time,
            covered: front.strip_suffix(HASH_START)?,
        })
    }
}

/// Returns the lines of a text that are not empty, without their line feeds.
pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let ends = memchr::memchr_iter(b'\n', text).chain([text.len()]);
    ends.map(move |end| &text[std::mem::replace(&mut start, end + 1)..end]).filter(|line| !line.is_empty())
}

/// Returns the last record among whole lines.
pub fn last(text: &[u8]) -> Option<Link<'_>> {
    text.rsplit(|byte| *byte == b'\n').find_map(Link::read)
}

/// Returns the statement that a checkpoint signs.
pub fn statement(cluster: ClusterId, stream: &str, head: &Head, time_ms: u64) -> String {
    let (mut time, number, hash) = (Vec::new(), head.number, HEXLOWER.encode(&head.hash));
    write_time(time_ms, &mut time);
    let time = String::from_utf8_lossy(&time);
    format!(r#"{{"cluster":"{cluster}","stream":"{stream}","number":{number},"hash":"{hash}","time":"{time}"}}"#)
}

/// Returns the line of a checkpoint, without its line feed.
pub fn checkpoint(statement: &str, signature: &str, certificate: &str) -> String {
    format!(r#"{CHECKPOINT_START}{statement},"signature":"{signature}","certificate":"{certificate}"}}"#)
}

/// A checkpoint as its line claims it.
#[derive(Debug, Clone)]
pub struct Claim<'a> {
    /// The signed bytes.
    pub statement: &'a str,
    /// The signature, in Base64.
    pub signature: &'a str,
    /// The signer's certificate, in Base64.
    pub certificate: &'a str,
    /// The cluster's id.
    pub cluster: &'a str,
    /// The stream.
    pub stream: &'a str,
    /// Its head.
    pub head: Head,
}

impl<'a> Claim<'a> {
    /// Reads a line without its line feed.
    pub fn read(line: &'a [u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Statement<'a> {
            cluster: &'a str,
            stream: &'a str,
            number: u64,
            hash: &'a str,
        }
        let rest = str::from_utf8(line).ok()?.strip_prefix(CHECKPOINT_START)?.strip_suffix("\"}")?;
        let (statement, rest) = rest.split_once(",\"signature\":\"")?;
        let (signature, certificate) = rest.split_once("\",\"certificate\":\"")?;
        let Statement { cluster, stream, number, hash } = serde_json::from_str(statement).ok()?;
        let hash = HEXLOWER.decode(hash.as_bytes()).ok()?.try_into().ok()?;
        Some(Claim { statement, signature, certificate, cluster, stream, head: Head { number, hash } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;

    /// `printf` of 32 zeros and the covered bytes into `sha256sum` gives the hash.
    #[test]
    fn a_record_has_the_bytes_of_the_format() {
        let (mut head, mut fields, mut out) = (Head::default(), Vec::new(), Vec::new());
        Entry { actor: "operator/mai", action: "Cordon", ..Entry::default() }.write(&mut fields);
        append("group-0", &mut head, &fields, &mut out);
        let expected = concat!(
            r#"{"stream":"group-0","number":1,"time":"1970-01-01T00:00:00.000Z","actor":"operator/mai","#,
            r#""action":"Cordon","outcome":"done","hash":"3198358456e7ccdfb6931849917014e4139e29676df3735c9f83c16d90cf4c38"}"#,
            "\n"
        );
        assert_eq!(String::from_utf8_lossy(&out), expected);
        assert_eq!(last(&out).unwrap().head, head);
        let line = checkpoint(&statement(ClusterId(5), "group-0", &head, 0), "c2ln", "Y2VydA==");
        let claim = Claim::read(line.as_bytes()).unwrap();
        assert_eq!(
            (claim.stream, claim.head, claim.signature, claim.certificate),
            ("group-0", head, "c2ln", "Y2VydA==")
        );
    }
}
