//! A census in parts, so that the gateways share it, and a gateway that stops loses only the part that it was counting.
//!
//! 1. [`divide`] cuts the stripe ids into ranges with about as many fragments each. The first and the last range are open, so
//!    every id is in exactly one part. Ids don't depend on shards, so a split changes no part.
//! 2. [`count`] counts and heals one part as a whole census would, and stores its findings in the part's cursor. It condemns
//!    nothing: a few orphans in each part may be too many for the cluster.
//! 3. [`sum_up`] adds the findings up, and applies the guard against too many orphans to the sum.
//!
//! A cursor has no room for the orphans themselves, only for ranges of ids that hold them. So the last step counts these ranges
//! again, and condemns only what it has itself found to be orphans. No stripe is condemned on the word of a cursor.

use super::compare::Batch;
use super::orphans::{OrphanSpan, Referred, may_condemn};
use super::report::{CensusReport, UncountedDisk};
use super::sample::{self, Sampled};
use super::{Census, CensusLimits, DISKS_AT_A_TIME, fragment_counts, list};
use crate::runner::Parts;
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{JOB_CURSOR_BYTES_MAX, JOB_PARTS_MAX, JobProgress};
use plinth_protocol::storage::LIST_FRAGMENTS_MAX;
use plinth_protocol::wire::Wire;
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, StripeId, record};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// What the progress of a census counts.
pub(super) const UNIT: &str = "fragments";
/// Disks that are tried, one after the other, for the list by which a census is divided.
const DIVIDING_DISKS_MAX: usize = 3;
/// Most fragments that are read from that list, whatever the disk claims to have.
const DIVIDING_FRAGMENTS_MAX: u64 = 64 << 20;
/// Most disks with the mark `Incomplete` that one cursor holds. Further disks keep their marks until the next census.
const INCOMPLETE_DISKS_MAX: usize = 32;
/// Most disks that have not answered that one cursor holds.
const SILENT_DISKS_MAX: usize = 128;
/// Most disks for which one cursor says why they have not answered.
const SILENT_REASONS_MAX: usize = 4;
/// Bytes by which the lengths in an encoded cursor may grow when the report is put in.
const LENGTH_BYTES_MAX: usize = 16;
/// How long the last step looks for the orphans again. One gateway does that, and repeats it after a restart.
const RECOUNT_TIME_MAX: Duration = Duration::from_secs(3600);

record! {
    /// The cursor of a part.
    pub struct PartCursor {
        /// Its first stripe id, and the first one of the next part.
        1 => from: StripeId,
        2 => to: Option<StripeId>,
        /// When the census began, in milliseconds since 1970.
        3 => started_ms: u64,
        /// An estimate of its fragments.
        4 => fragments: u64,
        /// Some of the disks that were marked as incomplete before any part began, each with the damage it had found by then.
        5 => incomplete: Vec<(DiskId, u64)>,
        /// Absent until the part has been counted.
        6 => findings: Option<Findings>,
    }
}

record! {
    /// What the count of a part has found.
    pub struct Findings {
        /// Its [`CensusReport`] as JSON, with as many names as fit.
        1 => report: String,
        /// The stripes that objects and parts of uploads refer to, and those that were condemned before.
        2 => needed: u64,
        3 => condemned: u64,
        4 => orphans: Vec<OrphanSpan>,
        /// The short ids of the disks that have not answered.
        5 => silent: Vec<u32>,
        /// Further disks have not answered.
        6 => has_more_silent: bool,
        /// The time of the recovery that it has checked, in milliseconds.
        7 -> recovered_ms: Option<u64>,
    }
}

/// Returns the end of a disk's id, which is random. If two disks share it, both count as silent, which is safe.
fn short_id(disk: DiskId) -> u32 {
    disk.0 as u32
}

/// Returns the parts of a census, or none if it is to run as a whole.
pub(super) async fn divide(client: &Client, limits: CensusLimits) -> Parts {
    if !client.map().has(Feature::CensusParts) {
        return Vec::new();
    }
    let started_ms = client.now().millis();
    let counts = fragment_counts(client).await;
    let total = counts.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
    let wanted = total.div_ceil(limits.fragments_max.max(1) as u64).min(JOB_PARTS_MAX as u64);
    let bounds = if wanted > 1 { bounds(client, counts, wanted).await } else { Vec::new() };
    if bounds.is_empty() {
        return Vec::new();
    }
    let incomplete = sample::verify(client, DISKS_AT_A_TIME).await.entries();
    let mut incomplete = incomplete.chunks(INCOMPLETE_DISKS_MAX);
    let fragments = total / (bounds.len() as u64 + 1);
    let mut parts = Vec::new();
    let mut from = StripeId(0);
    for to in bounds.into_iter().map(Some).chain([None]) {
        let incomplete = incomplete.next().unwrap_or_default().to_vec();
        let cursor = PartCursor { from, to, started_ms, fragments, incomplete, findings: None };
        parts.push((cursor.to_bytes(), JobProgress { done: 0, total: Some(fragments), unit: UNIT.into() }));
        from = to.unwrap_or(from);
    }
    parts
}

/// Returns ascending ids that cut the stripes into at most so many parts of about equal size.
///
/// Stripes are spread over the disks at random, so the list of the fullest disk is a sample of them. A poor sample makes the
/// parts unequal, and does no other harm.
async fn bounds(client: &Client, mut counts: Vec<(DiskId, u64)>, parts: u64) -> Vec<StripeId> {
    counts.sort_by_key(|(_, count)| Reverse(*count));
    for (disk, count) in counts.into_iter().take(DIVIDING_DISKS_MAX) {
        match bounds_by(client, disk, count.min(DIVIDING_FRAGMENTS_MAX), parts).await {
            Ok(bounds) if !bounds.is_empty() => return bounds,
            other => tracing::info!(%disk, ?other, "a census is not divided by this disk's list"),
        }
    }
    Vec::new()
}

/// As [`bounds`], by the list of a disk that has about `count` fragments.
async fn bounds_by(client: &Client, disk: DiskId, count: u64, parts: u64) -> Result<Vec<StripeId>, Failure> {
    let mut bounds: Vec<StripeId> = Vec::new();
    let mut first = StripeId(0);
    let mut passed = 0;
    while passed < count {
        let page = list(client, disk, FragmentId { stripe: first, index: 0 }, LIST_FRAGMENTS_MAX).await?;
        for entry in &page.fragments {
            let stripe = entry.fragment.stripe;
            let next_part = bounds.len() as u64 + 1;
            let is_due = next_part < parts && passed * parts >= next_part * count;
            if is_due && stripe > bounds.last().copied().unwrap_or(StripeId(0)) {
                bounds.push(stripe);
            }
            passed += 1;
        }
        match page.fragments.last().filter(|_| page.more) {
            Some(last) => first = last.fragment.stripe,
            None => break,
        }
    }
    Ok(bounds)
}

/// Counts and heals a part, and returns its cursor with the findings.
pub(super) async fn count(
    client: &Client,
    limits: CensusLimits,
    part: PartCursor,
    report: &mut (dyn FnMut(u64, Option<u64>) + Send),
) -> Result<PartCursor, Failure> {
    let mut census = Census::new(client, limits);
    census.total = part.fragments;
    let recovered_ms = census.count_and_check(part.from, part.to, report).await?;
    report(census.done, Some(census.done));
    let findings = Findings {
        report: String::new(),
        needed: census.referred.needed,
        condemned: census.referred.condemned,
        orphans: census.orphans.spans().to_vec(),
        silent: census.silent.keys().take(SILENT_DISKS_MAX).map(|disk| short_id(*disk)).collect(),
        has_more_silent: census.silent.len() > SILENT_DISKS_MAX,
        recovered_ms,
    };
    Ok(with_findings(part, findings, census.finish().await?))
}

/// Puts findings and their report into a cursor.
fn with_findings(part: PartCursor, findings: Findings, mut report: CensusReport) -> PartCursor {
    // The findings name the silent disks too. Their reasons must leave room for the names of lost objects.
    report.disks_not_counted.truncate(SILENT_REASONS_MAX);
    let without_report = PartCursor { findings: Some(findings.clone()), ..part };
    let room = JOB_CURSOR_BYTES_MAX.saturating_sub(without_report.to_wire().len() + LENGTH_BYTES_MAX);
    PartCursor { findings: Some(Findings { report: report.into_json(room), ..findings }), ..without_report }
}

/// Ends a census whose parts have ended: adds up their findings, removes the marks of the disks that every part has counted,
/// and has orphans condemned.
pub(super) async fn sum_up(
    client: &Client,
    limits: CensusLimits,
    parts: Vec<PartCursor>,
) -> Result<CensusReport, Failure> {
    let started_ms = parts.first().map_or(0, |part| part.started_ms);
    let sampled = Sampled::of(parts.iter().flat_map(|part| part.incomplete.iter().copied()));
    let mut found = CensusReport { started_ms, ..CensusReport::default() };
    let mut referred = Referred::default();
    let mut silent = SilentDisks::default();
    let mut spans = Vec::new();
    let mut recoveries = Vec::new();
    for mut part in parts {
        if part.findings.is_none() {
            // A gateway of release 0.4.0 ends a part without findings. Its stripes must not pass for counted.
            part = count(client, limits, part, &mut |_, _| {}).await?;
        }
        let findings = part.findings.expect("the part has been counted");
        let report: CensusReport = serde_json::from_str(&findings.report)
            .map_err(|error| Failure::new(FailureKind::Internal, format!("a part's report can't be read: {error}")))?;
        found.add(&report, limits.examples_max);
        referred.needed = referred.needed.saturating_add(findings.needed);
        referred.condemned = referred.condemned.saturating_add(findings.condemned);
        recoveries.push(findings.recovered_ms);
        silent.add(&findings, report.disks_not_counted);
        spans.extend(findings.orphans.iter().map(|span| (*span, findings.silent.clone())));
    }
    sampled.unmark(client, |disk| silent.has_answered(*disk)).await;
    silent.report(client, &mut found);
    // A part that began before the recovery has not checked it.
    super::recovery::settle(client, recoveries.into_iter().min().flatten(), limits.accepts_losses, &mut found).await?;
    if may_condemn(limits.orphans_percent_max, referred, &mut found) {
        condemn(client, limits, referred, spans, &mut found).await?;
    }
    found.finished_ms = client.now().millis();
    Ok(found)
}

/// Finds the orphans in some spans again, and has them condemned. Each span comes with the disks that did not answer its part.
async fn condemn(
    client: &Client,
    limits: CensusLimits,
    referred: Referred,
    mut spans: Vec<(OrphanSpan, Vec<u32>)>,
    found: &mut CensusReport,
) -> Result<(), Failure> {
    spans.sort_by_key(|(span, _)| Reverse(span.count));
    let mut spans = spans.into_iter().peekable();
    let mut recount = Census::new(client, limits);
    let until = Instant::now() + RECOUNT_TIME_MAX;
    while Instant::now() < until
        && recount.orphans.confirmed() < limits.condemned_max
        && let Some((span, silent)) = spans.next()
    {
        tracing::info!(first = %span.first, orphans = span.count, "orphans are counted again before they are condemned");
        let map = client.map();
        recount.left_out =
            map.disks.iter().map(|it| it.disk).filter(|disk| silent.contains(&short_id(*disk))).collect();
        let before = recount.orphans.count();
        recount.count(span.first, span.last.0.checked_add(1).map(StripeId), &mut |_, _| {}).await?;
        // The guard has not judged further orphans, and rows may have been lost since the part was counted.
        if recount.orphans.count() - before > span.count {
            found.not_condemned =
                Some("more have appeared since they were counted; the next census judges them".into());
            break;
        }
    }
    let is_out_of_time = spans.peek().is_some() && recount.orphans.confirmed() < limits.condemned_max;
    found.restored += recount.found.restored;
    found.not_condemned = found.not_condemned.take().or(recount.found.not_condemned);
    let mut orphans = recount.orphans;
    orphans.set_count(found.orphan_stripes);
    orphans.condemn(client, limits.orphans_percent_max, referred, found).await;
    if is_out_of_time {
        found
            .not_condemned
            .get_or_insert_with(|| "not all were checked within an hour; the next census goes on".into());
    }
    Ok(())
}

/// The disks that have not answered some part.
#[derive(Default)]
struct SilentDisks {
    short_ids: BTreeSet<u32>,
    /// Some part had no room for all of them, so any disk may be one.
    is_incomplete: bool,
    /// What they answered last, by their names, as far as the parts had room for that.
    reasons: BTreeMap<String, String>,
}

impl SilentDisks {
    fn add(&mut self, findings: &Findings, named: Vec<UncountedDisk>) {
        self.short_ids.extend(&findings.silent);
        self.is_incomplete |= findings.has_more_silent;
        self.reasons.extend(named.into_iter().map(|disk| (disk.name, disk.why)));
    }

    /// Returns whether a disk is known to have answered every part.
    fn has_answered(&self, disk: DiskId) -> bool {
        !self.is_incomplete && !self.short_ids.contains(&short_id(disk))
    }

    /// Fills in the disks of a report.
    fn report(mut self, client: &Client, found: &mut CensusReport) {
        let map = client.map();
        let disks = Batch::new(&map, StripeId(0)).asked();
        found.disks_counted = disks.iter().filter(|(_, disk)| self.has_answered(*disk)).count() as u64;
        for disk in map.disks.iter().filter(|disk| self.short_ids.contains(&short_id(disk.disk))) {
            self.reasons.entry(disk.name.clone()).or_insert_with(|| "it did not answer".into());
        }
        let others =
            UncountedDisk { name: "further disks".into(), why: "too many did not answer to name them all".into() };
        let named = self.reasons.into_iter().map(|(name, why)| UncountedDisk { name, why });
        found.disks_not_counted = self.is_incomplete.then_some(others).into_iter().chain(named).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::super::orphans::SPANS_MAX;
    use super::super::report::{FragmentCounts, LostObject, StripeCounts};
    use super::*;

    #[test]
    fn the_largest_findings_fit_into_a_cursor() {
        let large = u64::MAX;
        let id = StripeId(u128::MAX);
        let incomplete = vec![(DiskId(u128::MAX), large); INCOMPLETE_DISKS_MAX];
        let part =
            PartCursor { from: id, to: Some(id), started_ms: large, fragments: large, incomplete, findings: None };
        let findings = Findings {
            report: String::new(),
            needed: large,
            condemned: large,
            orphans: vec![OrphanSpan { first: id, last: id, count: large }; SPANS_MAX],
            silent: vec![u32::MAX; SILENT_DISKS_MAX],
            has_more_silent: true,
            recovered_ms: None,
        };
        let key = "\u{1}".repeat(1024);
        let lost = LostObject { bucket: "b".into(), key, part: None, stripe: id.to_string(), found: 1, needed: 3 };
        let report = CensusReport {
            stripes: StripeCounts { whole: large, owing: large, unknown: large, short: large, lost: large },
            fragments: FragmentCounts { there: large, owed: large, unknown: large, missing: large, healed: large },
            not_condemned: Some("x".repeat(100)),
            lost: vec![lost; 20],
            disks_not_counted: vec![UncountedDisk { name: "s1/d0".into(), why: "gone".repeat(20) }; 500],
            ..CensusReport::default()
        };
        let cursor = with_findings(part, findings, report.clone()).to_wire();
        assert!(cursor.len() <= JOB_CURSOR_BYTES_MAX, "{}", cursor.len());
        let kept = PartCursor::decode(&cursor).unwrap().findings.unwrap().report;
        assert_eq!(serde_json::from_str::<CensusReport>(&kept).unwrap().stripes, report.stripes);
    }

    #[test]
    fn a_cursor_keeps_its_bytes() {
        let findings = Findings {
            report: "{}".into(),
            needed: 5,
            condemned: 6,
            orphans: vec![OrphanSpan { first: StripeId(7), last: StripeId(8), count: 2 }],
            silent: vec![9],
            has_more_silent: true,
            recovered_ms: None,
        };
        let part = PartCursor {
            from: StripeId(1),
            to: Some(StripeId(10)),
            started_ms: 2,
            fragments: 3,
            incomplete: vec![(DiskId(11), 4)],
            findings: Some(findings),
        };
        let stored = "02100100000000000000000000000000000004100a000000000000000000000000000000060102080103\
            0a1413100b00000000000000000000000000000001040c3b02027b7d0401050601060828270210070000\
            000000000000000000000000000410080000000000000000000000000000000601020a0201090c0101";
        assert_eq!(plinth_sigv4::hex(&part.to_wire()), stored);
    }
}
