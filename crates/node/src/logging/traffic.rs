//! Summarises the latest S3 requests for `plinth top`, from the log lines that are kept in memory.

use crate::logging::recent;
use plinth_diagnostics::inspection::facts::Traffic;
use serde::Deserialize;
use std::collections::BTreeMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

#[derive(Deserialize)]
struct Line {
    ts: String,
    operation: String,
    bucket: String,
    #[serde(default)]
    account: String,
    status: u16,
    received_bytes: f64,
    sent_bytes: f64,
    duration_s: f64,
}

/// Lines that are read for one answer. Under a heavy load they cover less than the time that was asked for.
const LINES_MAX: usize = 8192;

/// Sums up the requests that have ended in the last so many milliseconds. Takes some milliseconds of a processor.
pub fn latest(window_ms: u64) -> Vec<Traffic> {
    let (lines, has_earlier) = recent::latest_requests(LINES_MAX);
    sum(&lines, has_earlier, crate::clock::wall_clock().into(), window_ms as f64 / 1e3)
}

/// Sums up lines, the newest first.
fn sum(lines: &[String], has_earlier: bool, now: OffsetDateTime, window_s: f64) -> Vec<Traffic> {
    let aged = lines.iter().filter_map(|line| {
        let line: Line = serde_json::from_str(line).ok()?;
        Some(((now - OffsetDateTime::parse(&line.ts, &Rfc3339).ok()?).as_seconds_f64(), line))
    });
    let recent: Vec<(f64, Line)> = aged.take_while(|(age, _)| *age <= window_s).collect();
    let is_cut = has_earlier && recent.len() == lines.len();
    let covered_s = recent.last().filter(|_| is_cut).map_or(window_s, |(age, _)| *age).max(1e-3);
    let mut sums: BTreeMap<(String, String, String), Traffic> = BTreeMap::new();
    for (_, line) in recent {
        let sum = sums.entry((line.operation, line.bucket, line.account)).or_default();
        sum.requests += 1.0 / covered_s;
        sum.errors += f64::from(u8::from(line.status >= 500)) / covered_s;
        sum.received_bytes += line.received_bytes / covered_s;
        sum.sent_bytes += line.sent_bytes / covered_s;
        sum.seconds += line.duration_s / covered_s;
    }
    sums.into_iter().map(|((api, bucket, account), sum)| Traffic { api, bucket, account, ..sum }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_time_that_the_lines_cover() {
        let line = |second: u8, status: u16| {
            serde_json::json!({"ts": format!("1970-01-01T00:00:{second:02}Z"), "operation": "GetObject", "bucket": "b",
                "status": status, "received_bytes": 0, "sent_bytes": 100, "duration_s": 0.5})
            .to_string()
        };
        let now = OffsetDateTime::from_unix_timestamp(10).unwrap();
        let [few] = &sum(&[line(9, 503), line(8, 200), line(1, 200)], true, now, 4.0)[..] else { panic!() };
        assert_eq!((few.requests, few.errors, few.sent_bytes), (0.5, 0.25, 50.0));
        let rate = |has_earlier| sum(&vec![line(9, 200); 100], has_earlier, now, 4.0)[0].requests;
        assert_eq!((rate(false), rate(true)), (25.0, 100.0), "earlier ones are not in memory any more");
    }
}
