//! A self-test of the chaos scenarios: each bug that `plinth` can switch on here must break a promise, and the right
//! one.

use crate::error::{Error, Result};
use crate::report::Verdict;
use crate::run::options::Options;
use crate::run::series::{self, Output};
use crate::scenario;

/// A bug of `plinth_env::InjectedFault`, the scenario that notices it, and words of the finding that it must give.
const BUGS: &[(&str, &str, &str)] = &[
    ("SkipSync", "power-cut-all", "has ended unasked"),
    ("ReadWithoutConfirmation", "partition-leader", "read after"),
    ("CountFragmentsUnderWay", "power-cut-one", "fragments missing"),
    ("DeleteMovedStripe", "rebalance-storm", "fragments missing"),
    ("ForgetOrphans", "crashed-uploads", "nothing is left"),
    ("IgnoreFence", "crashed-uploads", "fragments missing"),
    ("TrustWallClock", "clock-chaos", "has followed the clock"),
    ("DeleteWithoutRetention", "slow-reader", "cut short"),
    ("LeakBytesInFlight", "node-loss", "holds no memory"),
    ("ForgetRequests", "partition-leader", "read after"),
    ("CacheKeysForEver", "stolen-key", "refuses the key"),
    ("AckFragmentBeforeDurable", "power-cut-all", "fragments missing"),
    ("AckEntriesBeforeDurable", "power-cut-all", "an acknowledged object was not there"),
    ("IgnoreFrameChecksum", "bitrot", "fragment is found"),
    ("IgnoreObjectLock", "clock-chaos", "locked for an hour"),
];

/// Runs the scenario of each bug, or of the named ones. Returns 2 unless each was noticed.
pub(crate) fn run(only: &[String], options: &Options, output: &Output) -> Result<u8> {
    if options.against.is_some() || options.inject.is_some() || options.tamper {
        return Err(Error::Tool("this command takes no --against, --inject or --tamper".into()));
    }
    if let Some(unknown) = only.iter().find(|name| BUGS.iter().all(|(bug, ..)| bug != name)) {
        let all: Vec<&str> = BUGS.iter().map(|(bug, ..)| *bug).collect();
        return Err(Error::Tool(format!("there is no bug {unknown}, only {}", all.join(" "))));
    }
    let bugs: Vec<_> = BUGS.iter().filter(|(bug, ..)| only.is_empty() || only.iter().any(|name| name == bug)).collect();
    let mut runs = Vec::new();
    for (bug, name, _) in &bugs {
        runs.push((scenario::named(name)?, Options { inject: Some(bug.to_string()), ..options.clone() }));
    }
    let mut missed = 0;
    for ((bug, name, words), ended) in bugs.iter().zip(series::perform(&runs, output)?) {
        let findings = ended.report.into_iter().flatten().flat_map(|report| report.findings);
        let mut broken = findings.filter(|finding| finding.verdict == Verdict::Broken).map(|finding| finding.text);
        let caught = broken.find(|text| text.contains(words));
        missed += usize::from(caught.is_none());
        let how = caught.map_or("NOT CAUGHT".into(), |text| text.chars().take(110).collect::<String>());
        println!("{bug:<25} {name:<21} {:4.0} s  {how}", ended.seconds);
    }
    println!("{} of {} bugs are caught", bugs.len() - missed, bugs.len());
    Ok(if missed == 0 { Verdict::Pass } else { Verdict::NotMeaningful }.exit_code())
}
