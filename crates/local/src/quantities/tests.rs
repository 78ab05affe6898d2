//! Tests of the parsers of sizes, durations and times.

use super::*;
use proptest::prelude::*;

const DAY: u64 = 24 * 3600;
/// 2026-03-01T12:00:00Z.
const NOON_MS: u64 = 1_772_366_400_000;

fn assert_refused<T: std::fmt::Debug>(read: impl Fn(&str) -> Result<T, String>, cases: &[(&[&str], &str)]) {
    for (text, cause) in cases.iter().flat_map(|(texts, cause)| texts.iter().map(move |text| (text, cause))) {
        let result = read(text);
        assert!(result.as_ref().is_err_and(|error| error.contains(cause)), "{text}: {result:?}");
    }
}

#[test]
fn sizes_have_decimal_and_binary_units() {
    for (texts, bytes) in [
        (&["10GB", "10 GB", "10gb", " +10GB ", "10\u{a0}GB", "10_000MB", "10000000000"][..], 10_000_000_000),
        (&["10GiB", "10 GiB", "10Gi", "10gib", "10GIB"], 10 << 30),
        (&["1.5TiB", "1536GiB"], 3 << 39),
        (&["7.68TB", "7.680TB"], 7_680_000_000_000),
        (&["500", "500B", ".5kB"], 500),
        (&["18446744073709551615"], u64::MAX),
    ] {
        texts.iter().for_each(|text| assert_eq!(size(text), Ok(bytes), "{text}"));
    }
    assert_eq!((rate("50MB/s"), rate("50MB")), (Ok(50_000_000), Ok(50_000_000)));
}

#[test]
fn a_size_with_two_readings_is_refused_with_both() {
    assert_refused(
        size,
        &[
            (&["16T", "16t", "16 T"], "16TB for powers of 1000, or 16TiB for powers of 1024"),
            (&["100Mb", "100Mib"], "bits or bytes"),
            (&["1,5GB", "1,500GB", "1 5GB"], "as 1.5, and thousands as 1500"),
            (&["1.5", "1.000"], "needs a unit"),
            (&["16EiB", "18446744073709551616", "184467440737095516159"], "too large"),
            (&["", "GB", "-1", "1e3", "10i", "10GBB", "1GB1", "1.2.3GB", "100Mbit", "5é"], "expected a size"),
        ],
    );
}

#[test]
fn durations_have_words_sums_and_fractions() {
    for (texts, seconds) in [
        (&["1w", "7d", "+7d", "168h", "7 days", "7 Days", "7D"][..], 7 * DAY),
        (&["1d12h", "1d 12h", "1.5d"], 36 * 3600),
        (&["1m", "1min", "60s"], 60),
        (&["1y"], 365 * DAY + 6 * 3600),
        (&["0", "0s"], 0),
    ] {
        texts.iter().for_each(|text| assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}"));
    }
    assert_refused(
        duration,
        &[
            (&["5M", "1H5M"], "min for minutes, or months"),
            (&["5", "1h5"], "5s, 5m, 5h or 5d"),
            (&["500ms", "1.5s"], "whole seconds"),
            (&["1,5h", "1 5m"], "as 1.5"),
            (&["999999999999999999d"], "too long"),
            (&["", "h", "-1h", "1hh", "1:30", "é"], "expected a time"),
        ],
    );
}

#[test]
fn times_need_a_zone_but_no_seconds() {
    let read = |text: &str| moment(text, NOON_MS + 300_000);
    for text in [
        "2026-03-01T12:00:00Z",
        "2026-03-01 19:00:00+07:00",
        "2026-03-01T19:00:00+0700",
        "2026-03-01T19:00+07",
        "2026-03-01 19:00 UTC+7",
        "2026-03-01 08:30 -0330",
        "2026-03-01 12:00 utc",
        "2026-03-01 12:00:00.000 +0000 UTC",
        "@1772366400",
        "5m",
        "5m ago",
        "5 minutes ago",
    ] {
        assert_eq!(read(text), Ok(NOON_MS), "{text}");
    }
    assert_eq!(read("2026-03-01"), Ok(NOON_MS - 43_200_000));
    assert_eq!(last_moment("2026-03-01", 0), Ok(NOON_MS + 43_199_999));
    assert_eq!(deadline("1s", NOON_MS), Ok(NOON_MS + 1000));
    assert_refused(
        read,
        &[
            (&["2026-03-01T12:00", "2026-03-01 12:00 CST", "2026-03-01 12:00 PM"], "\"2026-03-01 12:00 UTC\", or"),
            (&["1772366400"], "@1772366400"),
            (&["2026-02-30 12:00Z"], "day"),
            (&["1969-12-31T23:59:59Z", "100 years ago"], "before 1970"),
            (&["5M ago"], "months"),
            (&["", "01/03/2026 12:00 UTC", "2026-02-30", "@1772366400000"], "expected a time"),
        ],
    );
}

#[test]
fn a_bare_number_counts_in_the_unit_of_the_name() {
    let days = Unit::Days.within::<u32>(1..=400);
    assert_eq!((days("14"), days("2w"), Unit::Mib.read("1GiB")), (Ok(14), Ok(14), Ok(1024)));
    assert_refused(days, &[(&["36h"], "whole days, and 36h is between 1 and 2"), (&["0", "60w"], "1 to 400 days")]);
}

proptest! {
    #[test]
    fn no_text_panics(text in "(2026-03-01[T ]12:00)?[-+0-9:., @éGTMibdhZ]{0,12}") {
        let _ = (size(&text), duration(&text), moment(&text, NOON_MS));
    }
}
