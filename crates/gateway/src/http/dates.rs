//! Dates as S3 writes and reads them: HTTP dates, XML timestamps, signature dates.
//!
//! All are whole seconds since 1970 (UTC). Milliseconds of commit times are cut off, so that headers, XML and
//! conditions name the same instant.

use plinth_protocol::HybridTime;
use plinth_protocol::cluster::calendar::Calendar;
use time::format_description::StaticFormatDescription;
use time::macros::format_description;
use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time};

/// Seconds since 1970 (UTC).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seconds(pub i64);

const HTTP: StaticFormatDescription =
    format_description!("[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
const LOG: StaticFormatDescription =
    format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");
const AMZ: StaticFormatDescription = format_description!("[year][month][day]T[hour][minute][second]Z");

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// The first second of the year 0 and the last of 9999: dates outside have no printed form.
const PRINTABLE: (i64, i64) = (-62_167_219_200, 253_402_300_799);

impl Seconds {
    /// Returns the date of one of the cluster's stamps.
    pub fn of_stamp(stamp: HybridTime, calendar: &Calendar) -> Self {
        Seconds::from_millis(calendar.date_ms(stamp))
    }

    /// Cuts milliseconds since 1970 to seconds.
    pub fn from_millis(milliseconds: u64) -> Self {
        Seconds((milliseconds / 1000) as i64)
    }

    /// Returns the date and time of day; times outside the years 0 to 9999 do not occur.
    fn date_time(self) -> OffsetDateTime {
        let seconds = self.0.clamp(PRINTABLE.0, PRINTABLE.1);
        OffsetDateTime::from_unix_timestamp(seconds).expect("the years 0 to 9999 are in range")
    }

    fn format(self, form: StaticFormatDescription) -> String {
        let mut out = Vec::with_capacity(32);
        self.date_time().format_into(&mut out, form).expect("the form asks for date and time alone");
        String::from_utf8(out).expect("a date is ASCII")
    }

    /// Writes `Wed, 21 Oct 2015 07:28:00 GMT` (RFC 9110, IMF-fixdate).
    pub fn header(self) -> http::HeaderValue {
        let mut out = [0; 29];
        self.date_time().format_into(&mut &mut out[..], HTTP).expect("the form has 29 bytes");
        http::HeaderValue::from_bytes(&out).expect("a date is a valid header value")
    }

    /// Writes the same as text.
    pub fn http(self) -> String {
        self.format(HTTP)
    }

    /// Writes `2015-10-21T07:28:00.000Z` as S3's XML does. A listing has one for each key, and the general formatter takes several
    /// times as long.
    pub fn xml(self) -> [u8; 24] {
        let (at, mut out) = (self.date_time(), *b"0000-00-00T00:00:00.000Z");
        let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.to_hms());
        let pairs = [(year / 100) as u8, (year % 100) as u8, month.into(), day, hour, minute, second];
        for (place, pair) in [0, 2, 5, 8, 11, 14, 17].into_iter().zip(pairs) {
            (out[place], out[place + 1]) = (b'0' + pair / 10, b'0' + pair % 10);
        }
        out
    }

    /// Writes `21/Oct/2015:07:28:00 +0000` as access logs do.
    pub fn log(self) -> String {
        self.format(LOG)
    }

    /// Writes `20151021T072800Z` as signatures do.
    pub fn amz(self) -> String {
        self.format(AMZ)
    }

    /// Returns the instant; none where the calendar or the clock has no such one. A leap second counts as the one before.
    fn checked(year: i64, month: i64, day: i64, hour: i64, minute: i64, second: i64) -> Option<Self> {
        let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
        let date = Date::from_calendar_date(i32::try_from(year).ok()?, month, u8::try_from(day).ok()?).ok()?;
        let second = if second == 60 { 59 } else { second };
        let clock = (u8::try_from(hour).ok()?, u8::try_from(minute).ok()?, u8::try_from(second).ok()?);
        let time = Time::from_hms(clock.0, clock.1, clock.2).ok()?;
        Some(Seconds(PrimitiveDateTime::new(date, time).assume_utc().unix_timestamp()))
    }

    /// Reads a signature date, `20151021T072800Z`.
    pub fn parse_amz(text: &str) -> Option<Self> {
        let b = text.as_bytes();
        if b.len() != 16 || b[8] != b'T' || b[15] != b'Z' {
            return None;
        }
        let n = |from: usize, to: usize| number(&b[from..to]);
        Self::checked(n(0, 4)?, n(4, 6)?, n(6, 8)?, n(9, 11)?, n(11, 13)?, n(13, 15)?)
    }

    /// Reads an HTTP date in any of the three forms of RFC 9110, section 5.6.7. For GMT, s3cmd writes `+0000` and
    /// botocore `-0000`.
    pub fn parse_http(text: &str) -> Option<Self> {
        let text = text.replace(" -0000", " GMT");
        let words: Vec<&str> = text.split([' ', '-', ',']).filter(|word| !word.is_empty()).collect();
        let month = |word: &str| MONTHS.iter().position(|name| name.eq_ignore_ascii_case(word)).map(|at| at as i64 + 1);
        let clock = |word: &str| {
            let mut fields = word.split(':').map(|field| number(field.as_bytes()));
            let three = (fields.next()??, fields.next()??, fields.next()??);
            fields.next().is_none().then_some(three)
        };
        match words.as_slice() {
            [_, day, name, year, time, "GMT" | "UTC" | "+0000"] => {
                let short = number(year.as_bytes())?;
                let year = match year.len() {
                    4 => short,
                    2 if short < 70 => short + 2000,
                    2 => short + 1900,
                    _ => return None,
                };
                let (hour, minute, second) = clock(time)?;
                Self::checked(year, month(name)?, number(day.as_bytes())?, hour, minute, second)
            }
            [_, name, day, time, year] if year.len() == 4 => {
                let (hour, minute, second) = clock(time)?;
                let (year, day) = (number(year.as_bytes())?, number(day.as_bytes())?);
                Self::checked(year, month(name)?, day, hour, minute, second)
            }
            _ => None,
        }
    }
}

fn number(digits: &[u8]) -> Option<i64> {
    if digits.is_empty() || digits.len() > 4 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(digits.iter().fold(0, |value, digit| value * 10 + i64::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const AT: Seconds = Seconds(1_445_412_480);

    #[test]
    fn the_xml_form_is_that_of_the_general_formatter() {
        let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].000Z");
        for time in (PRINTABLE.0..PRINTABLE.1).step_by(30_000_001).chain([PRINTABLE.1, i64::MIN, i64::MAX]).map(Seconds)
        {
            assert_eq!(time.xml(), time.format(form).as_bytes());
        }
    }

    #[test]
    fn t1_headers_and_xml_show_the_same_instant() {
        assert_eq!(AT.http(), "Wed, 21 Oct 2015 07:28:00 GMT");
        assert_eq!(&AT.xml(), b"2015-10-21T07:28:00.000Z");
        assert_eq!(AT.amz(), "20151021T072800Z");
        assert_eq!(Seconds::from_millis(1_445_412_480_999), AT);
    }

    #[test]
    fn all_three_http_forms_are_read() {
        for text in ["Wed, 21 Oct 2015 07:28:00 GMT", "Wednesday, 21-Oct-15 07:28:00 GMT", "Wed Oct 21 07:28:00 2015"] {
            assert_eq!(Seconds::parse_http(text), Some(AT), "{text}");
        }
        for (zone, wanted) in [("+0000", Some(AT)), ("-0000", Some(AT)), ("-0700", None), ("0000", None)] {
            assert_eq!(Seconds::parse_http(&format!("Wed, 21 Oct 2015 07:28:00 {zone}")), wanted, "{zone}");
        }
        for text in ["", "yesterday", "Wed, 31 Feb 2015 07:28:00 GMT", "Wed, 21 Oct 2015 24:28:00 GMT"] {
            assert_eq!(Seconds::parse_http(text), None, "{text}");
        }
    }

    proptest! {
        #![proptest_config(plinth_tests::seed::cases(256))]

        #[test]
        fn dates_survive_their_printed_forms(seconds in 0i64..253_402_300_799) {
            let at = Seconds(seconds);
            prop_assert_eq!(Seconds::parse_http(&at.http()), Some(at));
            prop_assert_eq!(Seconds::parse_amz(&at.amz()), Some(at));
            // The reference: the `time` crate.
            let reference = time::OffsetDateTime::from_unix_timestamp(seconds).expect("in range");
            let xml = String::from_utf8(at.xml().to_vec()).expect("ASCII");
            let want = format!("{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.000Z", reference.year(), u8::from(reference.month()),
                reference.day(), reference.hour(), reference.minute(), reference.second());
            prop_assert_eq!(xml, want);
        }

        #[test]
        fn any_text_is_a_date_or_none(text in ".{0,40}") {
            let _ = (Seconds::parse_http(&text), Seconds::parse_amz(&text));
        }
    }
}
