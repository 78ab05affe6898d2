//! `Entry`: the fields of one audit record, and their JSON form.
//!
//! Raft groups write this form while they apply a command, so all voters must write the same bytes. A change of the form
//! needs a feature level.

use plinth_protocol::text::is_deceptive;
use std::io::Write;

/// Longest line of a record in bytes. Escapes make a text at most six times as long.
pub const RECORD_BYTES_MAX: usize = 63 << 10;
/// Bytes that are kept of a free text.
pub const TEXT_BYTES_MAX: usize = 512;
/// Bytes of the detail in one record, with its escapes.
const DETAIL_BYTES_MAX: usize = 28 << 10;
/// Bytes that are kept of a resource, and of any other field.
const RESOURCE_BYTES_MAX: usize = 1_100;
const NAME_BYTES_MAX: usize = 200;

/// How an act has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Outcome {
    /// It was carried out.
    #[default]
    Done,
    /// It was permitted, and is about to be carried out.
    Begun,
    /// The sender lacks the permission, or has not proved who it is.
    Denied,
    /// It was refused for another reason, or has failed.
    Failed,
    /// It has ended without an answer, and may have taken effect.
    Unknown,
}

impl Outcome {
    /// Returns the word in a record.
    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Begun => "begun",
            Outcome::Denied => "denied",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        }
    }
}

/// One thing that has happened. Empty fields are left out of the record. No field holds a secret.
#[derive(Debug, Clone, Copy, Default)]
pub struct Entry<'a> {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// An ARN, `anonymous`, `operator/NAME`, `grant/NAME` or `node/ID`. It comes from a credential.
    pub actor: &'a str,
    /// The account of the actor.
    pub account: &'a str,
    /// The access key that has signed, or is said to have.
    pub access_key: &'a str,
    /// If that is a session's: the access key that has obtained the session.
    pub parent_key: &'a str,
    /// The address of the actor.
    pub address: &'a str,
    /// The console through which an operator has acted.
    pub via: &'a str,
    /// The person for whom the holder of the access key says that it acts.
    pub on_behalf_of: &'a str,
    /// The operation.
    pub action: &'a str,
    /// What was acted on: `BUCKET`, `BUCKET/KEY`, `user/NAME` and so on.
    pub resource: &'a str,
    /// Of a read in a snapshot or a clone: the buckets that it descends from, with spaces between them.
    pub source: &'a str,
    /// The version of an object.
    pub version: &'a str,
    /// The account that owns the resource.
    pub owner: &'a str,
    /// The id of the share that has admitted the actor. Only gateways name one.
    pub share: &'a str,
    /// How it has ended.
    pub outcome: Outcome,
    /// Why it was refused.
    pub error: &'a str,
    /// The HTTP status, or 0.
    pub status: u16,
    /// The id of the S3 or IAM request.
    pub request_id: &'a str,
    /// The particulars of the act.
    pub detail: &'a str,
    /// The reason that the actor has given.
    pub reason: &'a str,
    /// The second person.
    pub approved_by: &'a str,
    /// The number of refusals that the record stands for, or 0.
    pub count: u64,
    /// From 1 on, if the detail takes several records; else 0.
    pub part: u64,
}

/// Returns a text of at most so many bytes. One that was longer ends with `…`.
pub fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        text.into()
    } else {
        format!("{}…", &text[..text.floor_char_boundary(bytes_max - '…'.len_utf8())])
    }
}

/// Returns how many bytes of a detail fit into one record.
fn fitting_bytes(detail: &str) -> usize {
    let mut escaped_bytes = 0;
    let is_beyond = |one: char| {
        escaped_bytes +=
            if is_deceptive(one) { r"\u0000".len() } else { one.len_utf8() + usize::from(matches!(one, '"' | '\\')) };
        escaped_bytes > DETAIL_BYTES_MAX
    };
    detail.find(is_beyond).unwrap_or(detail.len())
}

impl Entry<'_> {
    /// Returns the records that together have the whole detail: nearly always one.
    pub fn parts(self) -> impl Iterator<Item = Self> {
        let first = Entry { part: u64::from(fitting_bytes(self.detail) < self.detail.len()), ..self };
        std::iter::successors(Some(first), |it| {
            let detail = &it.detail[fitting_bytes(it.detail)..];
            (!detail.is_empty()).then_some(Entry { detail, part: it.part + 1, ..*it })
        })
    }

    /// Appends the fields as the members of a JSON object, without its braces.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\"time\":\"");
        write_time(self.time_ms, out);
        out.push(b'"');
        for (name, text, bytes_max) in [
            ("actor", self.actor, TEXT_BYTES_MAX),
            ("account", self.account, NAME_BYTES_MAX),
            ("access_key", self.access_key, NAME_BYTES_MAX),
            ("parent_key", self.parent_key, NAME_BYTES_MAX),
            ("address", self.address, NAME_BYTES_MAX),
            ("via", self.via, NAME_BYTES_MAX),
            ("on_behalf_of", self.on_behalf_of, NAME_BYTES_MAX),
            ("action", self.action, NAME_BYTES_MAX),
            ("resource", self.resource, RESOURCE_BYTES_MAX),
            ("source", self.source, TEXT_BYTES_MAX),
            ("version", self.version, NAME_BYTES_MAX),
            ("owner", self.owner, NAME_BYTES_MAX),
            ("share", self.share, NAME_BYTES_MAX),
            ("outcome", self.outcome.name(), NAME_BYTES_MAX),
            ("error", self.error, NAME_BYTES_MAX),
            ("request_id", self.request_id, NAME_BYTES_MAX),
            ("detail", self.detail, fitting_bytes(self.detail)),
            ("reason", self.reason, TEXT_BYTES_MAX),
            ("approved_by", self.approved_by, NAME_BYTES_MAX),
        ] {
            if !text.is_empty() {
                [b",\"", name.as_bytes(), b"\":\""].iter().for_each(|part| out.extend_from_slice(part));
                write_escaped(&text[..text.floor_char_boundary(bytes_max)], out);
                out.push(b'"');
            }
        }
        for (name, number) in [("status", u64::from(self.status)), ("count", self.count), ("part", self.part)] {
            if number > 0 {
                let _ = write!(out, ",\"{name}\":{number}");
            }
        }
    }
}

/// Appends a time as RFC 3339 in UTC, always with milliseconds. So times compare as texts.
pub(crate) fn write_time(time_ms: u64, out: &mut Vec<u8>) {
    /// The last millisecond of the year 9999.
    const LAST_MS: u64 = 253_402_300_799_999;
    let time_ms = time_ms.min(LAST_MS);
    let time = time::UtcDateTime::from_unix_timestamp((time_ms / 1000) as i64).expect("a year up to 9999");
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.as_hms());
    let parts = [(month as u8, b'-'), (day, b'T'), (hour, b':'), (minute, b':'), (second, b'.')];
    let mut digits = |number: u64, count: u32, after: u8| {
        out.extend((0..count).rev().map(|place| b'0' + (number / 10u64.pow(place) % 10) as u8));
        out.push(after);
    };
    digits(year as u64, 4, b'-');
    parts.into_iter().for_each(|(number, after)| digits(number.into(), 2, after));
    digits(time_ms % 1000, 3, b'Z');
}

/// Appends a text as the inside of a JSON string. Control and bidirectional characters become `\uXXXX`.
pub(crate) fn write_escaped(text: &str, out: &mut Vec<u8>) {
    if text
        .bytes()
        .fold(true, |is_plain, byte| is_plain & matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\'))
    {
        return out.extend_from_slice(text.as_bytes());
    }
    for one in text.chars() {
        let _ = match one {
            '"' | '\\' => write!(out, "\\{one}"),
            _ if is_deceptive(one) => write!(out, "\\u{:04x}", u32::from(one)),
            _ => write!(out, "{one}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(entry: Entry<'_>) -> String {
        let mut out = Vec::new();
        entry.write(&mut out);
        format!("{{{}}}", String::from_utf8(out).unwrap())
    }

    #[test]
    fn any_name_stays_one_line_of_text() {
        let resource = "b/\"a\"\n=\\\u{202e}Hà Nội";
        let text = json(Entry { time_ms: 1_798_502_400_007, resource, status: 200, ..Entry::default() });
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (value["resource"].as_str(), value["time"].as_str()),
            (Some(resource), Some("2026-12-29T00:00:00.007Z"))
        );
        assert!(!text.contains(is_deceptive), "{text}");
    }

    #[test]
    fn a_long_detail_is_whole_over_its_parts() {
        let detail = &*"\"ộ\u{7f}".repeat(8_000);
        let read = |part| serde_json::from_str::<serde_json::Value>(&json(part)).unwrap();
        let parts = Vec::from_iter(Entry { detail, ..Entry::default() }.parts().map(read));
        assert_eq!(String::from_iter(parts.iter().map(|it| it["detail"].as_str().unwrap())), detail);
        assert_eq!(Vec::from_iter(parts.iter().map(|it| it["part"].as_u64().unwrap())), [1, 2, 3, 4]);
    }

    #[test]
    fn the_longest_record_has_room_for_its_place_and_hash() {
        let long = &*"\u{1}".repeat(5_000);
        let entry = Entry {
            time_ms: u64::MAX,
            actor: long,
            account: long,
            access_key: long,
            parent_key: long,
            address: long,
            via: long,
            on_behalf_of: long,
            source: long,
            part: u64::MAX,
            action: long,
            resource: long,
            version: long,
            owner: long,
            share: long,
            outcome: Outcome::Unknown,
            error: long,
            status: 500,
            request_id: long,
            detail: long,
            reason: long,
            approved_by: long,
            count: u64::MAX,
        };
        assert!(json(entry).len() + 200 < RECORD_BYTES_MAX);
    }
}
