//! The CPU time of single threads. A thread can use one core at most, so the inverse of its time for a request is a ceiling that more
//! cores don't lift.

use crate::report::Report;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Kinds of threads that the table shows.
const KINDS_MAX: usize = 16;

/// The name and the CPU seconds of each thread, by the ids of its process and of itself.
#[derive(Debug, Default)]
pub struct ThreadTimes(pub BTreeMap<(u32, u32), (String, f64)>);

impl ThreadTimes {
    /// Returns what each thread has used since an earlier reading.
    pub fn since(mut self, earlier: &ThreadTimes) -> ThreadTimes {
        for (id, (_, seconds)) in &mut self.0 {
            *seconds -= earlier.0.get(id).map_or(0.0, |(_, before)| *before);
        }
        self
    }
}

/// Returns a line for each kind of thread, that is, for those whose names differ only in a final number. It describes the busiest one.
pub fn table(times: &ThreadTimes, report: &Report) -> String {
    let kind_of = |name: &str| name.trim_end_matches(|one: char| one.is_ascii_digit()).trim_end_matches('-').to_owned();
    let mut busiest =
        Vec::from_iter(times.0.iter().map(|((process, _), (name, seconds))| (*seconds, kind_of(name), *process)));
    busiest.sort_by(|one, other| other.0.total_cmp(&one.0));
    let mut text =
        String::from("thread           µs a request  s a GiB  requests/s at most  share of its kind in its process\n");
    let mut shown = Vec::new();
    for (seconds, kind, process) in busiest.iter().filter(|(seconds, ..)| *seconds > 0.0) {
        if shown.len() == KINDS_MAX || shown.contains(&kind) {
            continue;
        }
        shown.push(kind);
        let of_kind: f64 =
            busiest.iter().filter(|other| other.1 == *kind && other.2 == *process).map(|other| other.0).sum();
        let each = seconds / report.operations.max(1) as f64;
        let per_gib = seconds * (1u64 << 30) as f64 / report.bytes.max(1) as f64;
        let percent = 100.0 * seconds / of_kind;
        let _ = writeln!(text, "{kind:16} {:12.1} {per_gib:8.2} {:19.0}  {percent:.0} %", each * 1e6, 1.0 / each);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_thread_of_a_kind_is_shown_with_its_ceiling_and_its_share() {
        let times = |threads: &[((u32, u32), &str, f64)]| {
            ThreadTimes(threads.iter().map(|(id, name, seconds)| (*id, (name.to_string(), *seconds))).collect())
        };
        let before = times(&[((1, 1), "md5-0", 5.0)]);
        let after =
            times(&[((1, 1), "md5-0", 6.0), ((1, 2), "md5-1", 4.0), ((2, 3), "md5-0", 3.0), ((2, 4), "idle", 0.0)]);
        let report = Report { operations: 1000, bytes: 1 << 30, ..Report::default() };
        let text = table(&after.since(&before), &report);
        let lines = Vec::from_iter(text.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
        assert_eq!(lines, ["md5 4000.0 4.00 250 80 %"]);
    }
}
