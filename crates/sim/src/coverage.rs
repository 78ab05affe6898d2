//! Counts which kinds of requests ran during which kinds of faults, to reveal combinations that the simulator never
//! generates and so never tests.

use crate::fault::{Event, FaultKind};
use plinth_history::{History, Operation, Outcome, Verb};
use std::collections::BTreeMap;

/// The operations and conditions that the workload draws. Copies are left to `crates/sim/tests/s3`: the gateway
/// makes them of a read and a write.
const REQUESTS: [(Verb, &str); 11] = [
    (Verb::Put, ""),
    (Verb::Put, " If-None-Match"),
    (Verb::Put, " If-Match"),
    (Verb::MpuComplete, ""),
    (Verb::MpuComplete, " If-None-Match"),
    (Verb::MpuComplete, " If-Match"),
    (Verb::Del, ""),
    (Verb::Del, " If-Match"),
    (Verb::Get, ""),
    (Verb::Head, ""),
    (Verb::List, ""),
];

/// Answered requests by operation, condition and the fault that lasted meanwhile.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<String, u64>);

fn place(verb: Verb, condition: &str, fault: FaultKind) -> String {
    format!("{verb:?}{condition} × {fault:?}")
}

fn condition(operation: &Operation) -> &'static str {
    match (&operation.input.if_match, &operation.input.if_none_match) {
        (Some(_), _) => " If-Match",
        (None, Some(_)) => " If-None-Match",
        (None, None) => "",
    }
}

impl Coverage {
    /// Counts the answered requests of a history.
    pub fn of(history: &History, events: &[Event]) -> Coverage {
        let mut coverage = Coverage::default();
        for operation in history.operations().iter().filter(|operation| operation.outcome == Outcome::Ok) {
            let (began_ns, ended_ns) = (operation.began_ns, operation.ended_ns.unwrap_or(u64::MAX));
            let lasted = |event: &&Event| {
                let begins_ns = event.begins.as_nanos();
                let ends_ns = match event.fault.kind() {
                    FaultKind::Drain | FaultKind::Rebalance | FaultKind::BitRot | FaultKind::Repack => u128::MAX,
                    _ => (event.begins + event.lasts).as_nanos(),
                };
                u128::from(began_ns) < ends_ns && begins_ns < u128::from(ended_ns)
            };
            let mut faults: Vec<FaultKind> = events.iter().filter(lasted).map(|event| event.fault.kind()).collect();
            if faults.is_empty() {
                faults.push(FaultKind::None);
            }
            for fault in faults {
                *coverage.0.entry(place(operation.verb, condition(operation), fault)).or_default() += 1;
            }
        }
        coverage
    }

    /// Adds what another run has reached.
    pub fn add(&mut self, other: &Coverage) {
        for (place, count) in &other.0 {
            *self.0.entry(place.clone()).or_default() += count;
        }
    }

    /// Returns the pairs that were never reached, and how many there are in all.
    pub fn missing(&self) -> (Vec<String>, usize) {
        let all = REQUESTS
            .iter()
            .flat_map(|(verb, condition)| FaultKind::ALL.iter().map(move |fault| place(*verb, condition, *fault)));
        let missing = all.filter(|place| !self.0.contains_key(place)).collect();
        (missing, REQUESTS.len() * FaultKind::ALL.len())
    }

    /// Returns the counts by request and fault.
    pub fn counts(&self) -> &BTreeMap<String, u64> {
        &self.0
    }
}

impl FromIterator<(String, u64)> for Coverage {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(counts: I) -> Self {
        Coverage(counts.into_iter().collect())
    }
}
