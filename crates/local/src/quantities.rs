//! Parses sizes, durations and times as people type them, with one grammar for all commands and settings.
//!
//! `parse-size`, `humantime` and `time` do the arithmetic. This module refuses the spellings at which they would guess.

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _};
use std::ops::RangeInclusive;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Most digits of a size: those of the largest `u64`.
const SIZE_DIGITS_MAX: usize = 20;

/// Reads a number of bytes: `4096`, `10GB`, `10 GiB`, `1.5TiB`, `10Gi`.
pub fn size(text: &str) -> Result<u64, String> {
    let text = unsigned(text)?;
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (number, wanted) = (number.trim_end(), || "expected a size such as 500MB, 10GiB or 1.5TB".to_owned());
    let digits = number.bytes().filter(u8::is_ascii_digit).count();
    let prefix = unit.chars().next().unwrap_or_default().to_ascii_uppercase();
    let base = if unit.contains(['i', 'I']) { "i" } else { "" };
    match unit.to_ascii_lowercase().as_bytes() {
        _ if digits == 0 => return Err(wanted()),
        [] | b"b" if number.contains('.') => return Err("a fraction needs a unit such as GB or GiB".into()),
        [] | b"b" => {}
        [letter, ..] if !b"kmgtpe".contains(letter) => return Err(wanted()),
        [_] => {
            return Err(format!(
                "{text} is ambiguous: write {number}{prefix}B for powers of 1000, or {number}{prefix}iB for powers of 1024"
            ));
        }
        [_, b'b'] | [_, b'i', b'b'] if unit.starts_with(prefix) && unit.ends_with('b') => {
            return Err(format!("{text} may mean bits or bytes: write {number}{prefix}{base}B for bytes"));
        }
        [_, b'b' | b'i'] | [_, b'i', b'b'] => {}
        _ => return Err(wanted()),
    }
    // The zero lets the number begin with its point.
    match parse_size::parse_size(format!("0{number}{unit}")) {
        Ok(bytes) if digits <= SIZE_DIGITS_MAX => Ok(bytes),
        Ok(_) | Err(parse_size::Error::PosOverflow) => Err("the size is too large, or has too many digits".into()),
        Err(_) => Err(wanted()),
    }
}

/// Reads bytes a second: a size, with or without `/s`.
pub fn rate(text: &str) -> Result<u64, String> {
    size(text.trim_end().strip_suffix("/s").unwrap_or(text))
}

/// Reads whole seconds: `90s`, `1.5h`, `1d12h`, `7 days`, `1w`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = unsigned(text)?;
    if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M is ambiguous: write min for minutes, or months".into());
    }
    match humantime::parse_duration(&text.to_lowercase()) {
        // Commands and settings count in seconds, and would drop the rest.
        Ok(span) if span.subsec_nanos() == 0 => Ok(span),
        Ok(_) => Err("expected whole seconds".into()),
        Err(humantime::DurationError::NumberOverflow) => Err("the time is too long, or not whole seconds".into()),
        Err(humantime::DurationError::UnknownUnit { unit, value, .. }) if unit.is_empty() => {
            Err(format!("{value} needs a unit: {value}s, {value}m, {value}h or {value}d"))
        }
        Err(_) => Err("expected a time such as 90s, 30m, 1d12h or 2 weeks".into()),
    }
}

/// Returns a quantity without blanks and a plus sign around it. Commas and blanks in a number are refused: `1,500` is one
/// and a half in much of the world.
fn unsigned(text: &str) -> Result<&str, String> {
    let text = text.trim();
    let is_between_digits = |separator: fn(char) -> bool| {
        let parts: Vec<&str> = text.split(separator).filter(|part| !part.is_empty()).collect();
        parts.windows(2).any(|pair| pair[0].ends_with(char::is_numeric) && pair[1].starts_with(char::is_numeric))
    };
    if is_between_digits(|letter| letter == ',' || letter.is_whitespace()) {
        return Err(format!("{text} is ambiguous: write a fraction as 1.5, and thousands as 1500"));
    }
    Ok(text.strip_prefix('+').unwrap_or(text))
}

/// Returns a time for scripts and people: RFC 3339 in UTC, whole seconds.
pub fn time_text(milliseconds: u64) -> String {
    let moment =
        OffsetDateTime::from_unix_timestamp((milliseconds / 1000) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    moment.format(&Rfc3339).unwrap_or_default()
}

/// Reads a date alone, as the start of that day in UTC.
fn day(text: &str) -> Option<u64> {
    u64::try_from(OffsetDateTime::parse(&format!("{}T00:00:00Z", text.trim()), &Rfc3339).ok()?.unix_timestamp() * 1000)
        .ok()
}

/// As [`moment`], for the end of a period: a date alone includes that day.
pub fn last_moment(text: &str, now_ms: u64) -> Result<u64, String> {
    const DAY_MS: u64 = 86_400_000;
    day(text).map_or_else(|| moment(text, now_ms), |start_ms| Ok(start_ms + DAY_MS - 1))
}

/// As [`last_moment`], for an end that is to come: a duration counts from now on.
pub fn deadline(text: &str, now_ms: u64) -> Result<u64, String> {
    duration(text)
        .map(|span| now_ms.saturating_add(span.as_secs().saturating_mul(1000)))
        .or_else(|_| last_moment(text, now_ms))
}

/// Reads a time as milliseconds since 1970: a date and time with its zone, `@` and seconds since 1970, `5m` or `5m ago`.
/// A date alone is the start of that day in UTC.
pub fn moment(text: &str, now_ms: u64) -> Result<u64, String> {
    const WANTED: &str =
        "expected a time such as 2031-05-04, 2031-05-04T09:30:00Z, \"2031-05-04 16:30 +0700\" or \"5m ago\"";
    let text = text.trim();
    let early = || "the time is before 1970".to_owned();
    if let Some(span) = text.strip_suffix("ago").or(text.strip_suffix("AGO")).or(duration(text).is_ok().then_some(text))
    {
        return now_ms.checked_sub(duration(span)?.as_secs().saturating_mul(1000)).ok_or_else(early);
    }
    if let Some(start_ms) = day(text) {
        return Ok(start_ms);
    }
    if text.parse::<u64>().is_ok() {
        return Err(format!("{text} may be a date or seconds since 1970: write 2031-05-04T09:30Z, or @{text}"));
    }
    let time = match (text.strip_prefix('@'), OffsetDateTime::parse(text, &Rfc3339)) {
        (Some(seconds), _) => {
            seconds.parse().ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok()).ok_or(WANTED)?
        }
        (None, Ok(time)) => time,
        (None, Err(_)) => {
            let (date, clock, zone) = date_clock_zone(text).ok_or(WANTED)?;
            let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
            let Some(offset) = offset(zone) else {
                return Err(format!(
                    "expected the zone as an offset: \"{date} {clock} UTC\", or for example \"{date} {clock} +07:00\""
                ));
            };
            let whole = format!("{date}T{clock}{seconds}{offset}");
            OffsetDateTime::parse(&whole, &Rfc3339).map_err(|error| format!("{error}; {WANTED}"))?
        }
    };
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).map_err(|_| early())
}

fn date_clock_zone(text: &str) -> Option<(&str, &str, &str)> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let rest = rest.trim_start();
    let zone = rest.trim_start_matches(|letter: char| letter.is_ascii_digit() || ":.".contains(letter));
    let clock = &rest[..rest.len() - zone.len()];
    (date.matches('-').count() == 2 && clock.contains(':')).then_some((date, clock, zone.trim_start()))
}

/// Returns a zone as RFC 3339 writes it. Other names than UTC's are not unique: CST is in China, Cuba and Chicago.
fn offset(zone: &str) -> Option<String> {
    let zone = zone.to_ascii_uppercase();
    // The last one is how Go programs, such as mc, print UTC.
    if ["Z", "UTC", "GMT", "+0000 UTC"].contains(&zone.as_str()) {
        return Some("Z".into());
    }
    let (sign, digits) = zone.strip_prefix("UTC").or(zone.strip_prefix("GMT")).unwrap_or(&zone).split_at_checked(1)?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    (["+", "-"].contains(&sign) && hours.parse::<u8>().is_ok()).then(|| format!("{sign}{hours:0>2}:{minutes}"))
}

/// The unit that the name of an option or a setting states, as `--days` and `cache_bytes` do. A bare number counts in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Bytes a second.
    BytesPerSecond,
    /// 1,048,576 bytes.
    Mib,
    /// Seconds.
    Seconds,
    /// Minutes.
    Minutes,
    /// Days of 24 hours.
    Days,
}

impl Unit {
    /// Returns the unit in a setting's name.
    pub fn of_setting(key: &str) -> Option<Unit> {
        let units = [("bytes_per_second", Unit::BytesPerSecond), ("bytes", Unit::Bytes), ("seconds", Unit::Seconds)];
        units.into_iter().find(|(word, _)| key.contains(word)).map(|(_, unit)| unit)
    }

    /// Reads a bare number, or a size or duration that is a whole number of this unit.
    pub fn read(self, text: &str) -> Result<u64, String> {
        if let Ok(count) = text.trim().parse() {
            return Ok(count);
        }
        let (name, factor) = self.name_and_factor();
        let amount = match self {
            Unit::Bytes | Unit::Mib => size(text)?,
            Unit::BytesPerSecond => rate(text)?,
            Unit::Seconds | Unit::Minutes | Unit::Days => duration(text)?.as_secs(),
        };
        let count = amount / factor;
        match amount % factor {
            0 => Ok(count),
            _ => Err(format!("expected whole {name}, and {text} is between {count} and {}", count + 1)),
        }
    }

    /// Returns a parser for an option that counts in this unit.
    pub fn within<T: TryFrom<u64>>(
        self,
        range: RangeInclusive<u64>,
    ) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
        move |text| {
            let count = Some(self.read(text)?).filter(|count| range.contains(count));
            let wanted = || format!("expected {} to {} {}", range.start(), range.end(), self.name_and_factor().0);
            count.and_then(|count| count.try_into().ok()).ok_or_else(wanted)
        }
    }

    fn name_and_factor(self) -> (&'static str, u64) {
        match self {
            Unit::Bytes | Unit::BytesPerSecond => ("bytes", 1),
            Unit::Mib => ("MiB", 1 << 20),
            Unit::Seconds => ("seconds", 1),
            Unit::Minutes => ("minutes", 60),
            Unit::Days => ("days", 24 * 3600),
        }
    }

    fn setting<'de, D: Deserializer<'de>, T: DeserializeOwned>(self, from: D) -> Result<T, D::Error> {
        number_or_text(from, |text| self.read(text))
    }
}

/// Deserialises a plain number, also one in quotation marks.
pub fn count<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    number_or_text(from, |text| text.trim().parse().map_err(|_| format!("expected a number, not {text:?}")))
}

fn number_or_text<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
    read: impl Fn(&str) -> Result<u64, String>,
) -> Result<T, D::Error> {
    let value = match toml::Value::deserialize(from)? {
        toml::Value::String(text) => {
            let count = read(&text).map_err(D::Error::custom)?;
            toml::Value::Integer(count.try_into().map_err(|_| D::Error::custom(format!("{text} is too large")))?)
        }
        other => other,
    };
    value.try_into().map_err(|error: toml::de::Error| D::Error::custom(error.message()))
}

/// Deserialises a setting in bytes from a number or a size.
pub fn bytes<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    Unit::Bytes.setting(from)
}

/// Deserialises a setting in bytes a second from a number or a rate.
pub fn bytes_per_second<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    Unit::BytesPerSecond.setting(from)
}

/// Deserialises a setting in seconds from a number or a duration.
pub fn seconds<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    Unit::Seconds.setting(from)
}

/// Deserialises a setting in days from a number or a duration.
pub fn days<'de, D: Deserializer<'de>, T: DeserializeOwned>(from: D) -> Result<T, D::Error> {
    Unit::Days.setting(from)
}

#[cfg(test)]
mod tests;
