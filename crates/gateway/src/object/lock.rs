//! Reads and writes the headers and XML documents of S3 Object Lock: retention, legal hold, and a bucket's default
//! rule.

use http::{HeaderMap, HeaderValue};
use plinth_protocol::object::lock::{DefaultRetention, LegalHold, LockRule, ObjectLock, Retention, RetentionMode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::{S3Error, S3Result};
use crate::http::dates::Seconds;
use crate::http::head::Head;
use crate::xml::{Element, Writer};

const MODE_HEADER: &str = "x-amz-object-lock-mode";
const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";
const HOLD_HEADER: &str = "x-amz-object-lock-legal-hold";
/// Longest default retention in years (S3), and in days.
const DEFAULT_YEARS_MAX: i64 = 100;
const DEFAULT_DAYS_MAX: i64 = 365 * DEFAULT_YEARS_MAX;
/// The last millisecond of the year 9999: a later date could not be written.
const UNTIL_MS_MAX: u64 = 253_402_300_799_999;

pub(crate) fn mode_name(mode: RetentionMode) -> &'static str {
    match mode {
        RetentionMode::Governance => "GOVERNANCE",
        RetentionMode::Compliance => "COMPLIANCE",
    }
}

pub(crate) fn hold_name(hold: LegalHold) -> &'static str {
    match hold {
        LegalHold::On => "ON",
        LegalHold::Off => "OFF",
    }
}

fn parse_mode(text: &str) -> Option<RetentionMode> {
    RetentionMode::ALL.iter().copied().find(|mode| mode_name(*mode) == text)
}

fn parse_hold(text: &str) -> Option<LegalHold> {
    LegalHold::ALL.iter().copied().find(|hold| hold_name(*hold) == text)
}

/// Reads a date of RFC 3339 as milliseconds since 1970, rounded up; an earlier one is 0.
fn parse_date(text: &str) -> Option<u64> {
    let nanoseconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
    u64::try_from(u128::try_from(nanoseconds).unwrap_or(0).div_ceil(1_000_000)).ok().filter(|ms| *ms <= UNTIL_MS_MAX)
}

/// Writes the end of a retention, to the millisecond: a client that sends it back must not shorten it.
pub(crate) fn show_date(until_ms: u64) -> String {
    let seconds = Seconds::from_millis(until_ms).xml();
    format!("{}{:03}Z", String::from_utf8_lossy(&seconds[..seconds.len() - "000Z".len()]), until_ms % 1000)
}

/// Reads the lock that a request names for a new object.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn from_headers(head: &Head) -> S3Result<Option<ObjectLock>> {
    let retention = match (head.header(MODE_HEADER)?, head.header(UNTIL_HEADER)?) {
        (None, None) => None,
        (Some(mode), Some(until)) => Some(Retention {
            mode: parse_mode(&mode)
                .ok_or_else(|| S3Error::argument(MODE_HEADER, &mode, "Unknown wormMode directive."))?,
            until_ms: parse_date(&until).ok_or_else(|| {
                S3Error::argument(UNTIL_HEADER, &until, "The retain until date must be provided in ISO 8601 format")
            })?,
        }),
        (mode, _) => {
            let missing = if mode.is_some() { UNTIL_HEADER } else { MODE_HEADER };
            return Err(S3Error::argument(
                missing,
                "",
                format!("{UNTIL_HEADER} and {MODE_HEADER} must both be supplied"),
            ));
        }
    };
    let legal_hold = head.header(HOLD_HEADER)?.map(|text| {
        parse_hold(&text)
            .ok_or_else(|| S3Error::argument(HOLD_HEADER, &text, "Legal Hold must be either of 'ON' or 'OFF'"))
    });
    let lock = ObjectLock { retention, legal_hold: legal_hold.transpose()?, jumped_ms: None };
    Ok(Some(lock).filter(|lock| *lock != ObjectLock::default()))
}

/// Puts a lock into the answer of a read.
pub(crate) fn write_headers(out: &mut HeaderMap, retention: Option<Retention>, legal_hold: Option<LegalHold>) {
    if let Some(retention) = retention {
        out.insert(MODE_HEADER, HeaderValue::from_static(mode_name(retention.mode)));
        let until = HeaderValue::try_from(show_date(retention.until_ms));
        out.insert(UNTIL_HEADER, until.expect("a date is a valid header value"));
    }
    if let Some(hold) = legal_hold {
        out.insert(HOLD_HEADER, HeaderValue::from_static(hold_name(hold)));
    }
}

fn value<T>(parent: &Element, name: &str, parse: fn(&str) -> Option<T>) -> S3Result<T> {
    parent.child_text(name)?.map(str::trim).and_then(parse).ok_or_else(|| S3Error::wrong_element(name))
}

/// Reads a `Retention` document. An empty one asks for none.
pub(crate) fn read_retention(root: &Element) -> S3Result<Option<Retention>> {
    if root.children.is_empty() {
        return Ok(None);
    }
    Ok(Some(Retention {
        mode: value(root, "Mode", parse_mode)?,
        until_ms: value(root, "RetainUntilDate", parse_date)?,
    }))
}

/// Reads a `LegalHold` document.
pub(crate) fn read_hold(root: &Element) -> S3Result<LegalHold> {
    value(root, "Status", parse_hold)
}

/// Reads an `ObjectLockConfiguration` document.
pub(crate) fn read_rule(root: &Element) -> S3Result<LockRule> {
    value(root, "ObjectLockEnabled", |text| (text == "Enabled").then_some(()))?;
    let Some(rule) = root.child("Rule")? else { return Ok(LockRule::default()) };
    let default = rule.child("DefaultRetention")?.ok_or_else(|| S3Error::wrong_element("DefaultRetention"))?;
    let mode = value(default, "Mode", parse_mode)?;
    let (name, in_years, most) = match (default.child("Days")?, default.child("Years")?) {
        (Some(_), None) => ("Days", false, DEFAULT_DAYS_MAX),
        (None, Some(_)) => ("Years", true, DEFAULT_YEARS_MAX),
        _ => return Err(S3Error::wrong_element("Days or Years")),
    };
    let count: i64 = value(default, name, |text| text.parse().ok())?;
    let invalid = || {
        let why = if count > most { "too large" } else { "must be a positive integer value" };
        S3Error::argument(name, &count.to_string(), format!("Default retention period {why}."))
    };
    let count = u32::try_from(count).ok().filter(|_| (1..=most).contains(&count)).ok_or_else(invalid)?;
    Ok(LockRule { default: Some(DefaultRetention { mode, count, in_years }) })
}

/// Writes the content of an `ObjectLockConfiguration` document.
pub(crate) fn write_rule(xml: &mut Writer, rule: &LockRule) {
    xml.text("ObjectLockEnabled", "Enabled");
    let Some(default) = rule.default else { return };
    xml.open("Rule");
    xml.open("DefaultRetention");
    xml.text("Mode", mode_name(default.mode));
    xml.number(if default.in_years { "Years" } else { "Days" }, default.count.into());
    xml.close("DefaultRetention");
    xml.close("Rule");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_never_read_as_an_earlier_one() {
        assert_eq!(parse_date("1970-01-01T00:00:01.0001Z"), Some(1_001));
        assert_eq!(parse_date("1970-01-01T07:00:01+07:00"), Some(1_000));
        assert_eq!(parse_date("1969-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse_date("9999-12-31T23:59:59-01:00"), None);
        for ms in [1_001, 1_893_456_000_123, UNTIL_MS_MAX] {
            assert_eq!(parse_date(&show_date(ms)), Some(ms));
        }
    }
}
