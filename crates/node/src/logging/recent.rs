//! An in-memory buffer of this process's latest log lines, which `plinth events`, `slow list` and `request show` read.

use plinth_diagnostics::inspection::facts::answer_bytes_max;
use plinth_protocol::cluster::inspection::{LineKind, LinesQuery};
use std::collections::VecDeque;
use std::sync::{LazyLock, Mutex, PoisonError};

/// The events that tell of a change, and outlast the others.
const CHANGES: [&str; 7] = [
    "operator_command",
    "node_started",
    "node_stopping",
    "node_state",
    "feature_level",
    "reason_began",
    "reason_ended",
];

/// Numbers of lines begin at the time in microseconds, so that they go on rising after a restart.
static HISTORY: LazyLock<Mutex<History>> =
    LazyLock::new(|| Mutex::new(History { last: crate::clock::wall_clock_ms() * 1000, kept: Default::default() }));

struct History {
    last: u64,
    kept: [Kept; LineKind::ALL.len()],
}

/// The lines of one kind with their numbers, the oldest first.
#[derive(Default)]
struct Kept {
    lines: VecDeque<(u64, String)>,
    bytes: usize,
    /// Whether older ones have given way.
    has_dropped: bool,
}

/// Returns the memory that lines of a kind may take, in bytes.
fn bytes_max(kind: LineKind) -> usize {
    match kind {
        LineKind::Request => 8 << 20,
        LineKind::Slow | LineKind::Change | LineKind::Event => 1 << 20,
    }
}

/// Returns the kind of a line with this `event`.
pub(super) fn kind_of(event: &str) -> LineKind {
    match event {
        "s3_slow" => LineKind::Slow,
        _ if event.starts_with("s3_") || event.starts_with("admin_") || event == "span" => LineKind::Request,
        _ if CHANGES.contains(&event) => LineKind::Change,
        _ => LineKind::Event,
    }
}

impl History {
    fn keep(&mut self, kind: LineKind, line: String) {
        self.last += 1;
        let kept = &mut self.kept[kind as usize - 1];
        kept.bytes += line.capacity();
        kept.lines.push_back((self.last, line));
        while kept.bytes > bytes_max(kind)
            && let Some((_, oldest)) = kept.lines.pop_front()
        {
            kept.bytes -= oldest.capacity();
            kept.has_dropped = true;
        }
    }

    fn find(&self, query: &LinesQuery) -> Vec<String> {
        let kinds = LineKind::ALL.iter().zip(&self.kept).filter(|(kind, _)| query.kinds.contains(kind));
        let newest = kinds.flat_map(|(_, kept)| {
            let later = kept.lines.iter().rev().take_while(|(number, _)| *number > query.after);
            later.filter(|(_, line)| line.contains(&query.containing)).take(query.limit as usize)
        });
        let mut found: Vec<&(u64, String)> = newest.collect();
        found.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
        let mut bytes = 0;
        let fitting = found.into_iter().take(query.limit as usize).take_while(|(_, line)| {
            bytes += line.len();
            bytes <= answer_bytes_max(query)
        });
        let mut lines: Vec<String> = fitting.map(|(_, line)| line.clone()).collect();
        lines.reverse();
        lines
    }

    fn latest_requests(&self, limit: usize) -> (Vec<String>, bool) {
        let kept = &self.kept[LineKind::Request as usize - 1];
        let mut requests = kept.lines.iter().rev().filter(|(_, line)| line.contains("\"event\":\"s3_request\""));
        let lines = requests.by_ref().take(limit).map(|(_, line)| line.clone()).collect();
        (lines, kept.has_dropped || requests.next().is_some())
    }
}

/// Keeps a line, which is one JSON object.
pub(super) fn keep(kind: LineKind, line: String) {
    HISTORY.lock().unwrap_or_else(PoisonError::into_inner).keep(kind, line);
}

/// Returns the lines that a query asks for, the oldest first, and the number to go on after.
pub fn find(query: &LinesQuery) -> (Vec<String>, u64) {
    let history = HISTORY.lock().unwrap_or_else(PoisonError::into_inner);
    (history.find(query), history.last)
}

/// Returns the lines of the latest S3 requests, the newest first, and whether there may have been earlier ones.
pub(super) fn latest_requests(limit: usize) -> (Vec<String>, bool) {
    HISTORY.lock().unwrap_or_else(PoisonError::into_inner).latest_requests(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_known_to_be_incomplete_whichever_bound_has_cut_them() {
        let mut history = History { last: 0, kept: Default::default() };
        let mut cut_after = |lines: usize, limit: usize| {
            (0..lines).for_each(|_| history.keep(LineKind::Request, format!("\"event\":\"s3_request\"{:2000}", "")));
            history.latest_requests(limit).1
        };
        assert_eq!([cut_after(10, 10), cut_after(0, 9), cut_after(5_000, 8_192)], [false, true, true]);
    }

    #[test]
    fn a_flood_of_requests_is_bounded_and_pushes_out_no_change() {
        let mut history = History { last: 0, kept: Default::default() };
        history.keep(kind_of("node_started"), "started".into());
        for number in 0..100_000 {
            history.keep(kind_of("s3_request"), format!("{number:0500}"));
        }
        history.keep(kind_of("ready"), "ready".into());
        assert!(history.kept.iter().map(|kept| kept.bytes).sum::<usize>() < 9 << 20);
        let find = |kinds: &[LineKind], after, containing: &str, limit| {
            history.find(&LinesQuery { kinds: kinds.to_vec(), after, containing: containing.into(), limit })
        };
        assert_eq!(find(&[LineKind::Event, LineKind::Change], 0, "", 9), ["started", "ready"]);
        assert_eq!(find(&[LineKind::Event, LineKind::Change], 1, "", 9), ["ready"]);
        assert_eq!(find(LineKind::ALL, 0, "", 2), [format!("{:0500}", 99_999), "ready".into()]);
        assert_eq!(find(LineKind::ALL, 0, "99998", 9).len(), 1);
        assert!(
            find(LineKind::ALL, 0, "", u32::MAX).concat().len()
                <= plinth_diagnostics::inspection::facts::ANSWER_BYTES_MAX
        );
    }
}
