//! Invariants V1 to V5: clients got only responses that a correct store could give. `plinth_history` checks that, and
//! this file maps each violation to its invariant.

use super::evidence::Evidence;
use plinth_history::{Breach, Verdict};

/// What the errors of reads begin with that no fault explains: enough fragments are always there.
const DAMAGE: [&str; 3] = ["Corrupt", "NotFound", "Internal"];

/// Returns the invariant that a breach breaks.
fn invariant(breach: Breach) -> &'static str {
    match breach {
        Breach::LostWrite => "V1",
        Breach::DeletedReturned => "V2",
        Breach::StaleRead
        | Breach::NeverWritten
        | Breach::ReadBeforeWrite
        | Breach::RefusedTookEffect
        | Breach::RepeatedEffect
        | Breach::RetryAnsweredDifferently
        | Breach::ConditionIgnored
        | Breach::WrongRefusal => "V3",
        Breach::ListMissesObject
        | Breach::ListOutdated
        | Breach::ListDisorder
        | Breach::ListDuplicate
        | Breach::ListOutsidePrefix => "V4",
        Breach::WrongBytes | Breach::WrongEtag => "V5",
    }
}

pub(super) fn judge(evidence: &Evidence) -> Vec<String> {
    let broken = evidence.report.violations.iter();
    let broken = broken.map(|violation| {
        format!("{}: {}: {}", invariant(violation.breach), violation.key, violation.breach.sentence())
    });
    let unknown =
        (evidence.report.verdict == Verdict::Unknown).then(|| "V3: no order of the answers was found".to_string());
    let reads = evidence.history.operations().iter().filter(|operation| !operation.verb.writes());
    let damaged = reads.filter_map(|read| {
        let error = read.output.error.as_ref()?;
        let is_damage = DAMAGE.iter().any(|kind| error.starts_with(kind));
        is_damage.then(|| format!("V1: {:?} {} is answered with damage: {error}", read.verb, read.key))
    });
    broken.chain(unknown).chain(damaged).collect()
}
