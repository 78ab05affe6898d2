//! `Pair`: what the steps and the oracles of a run of two sites share, and the requests by which they reach a site.

use super::history::{History, Listing, Written};
use super::line::Line;
use super::plan::{NAMES, PairPlan};
use crate::commands::text;
use crate::findings::{Exemption, Finding, Oracle};
use crate::plan::START_MS;
use crate::s3::{Answer, Request};
use crate::site::Site;
use bytes::Bytes;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The bucket of every run.
pub(super) const BUCKET: &str = "orders";
/// What a long series of seeds must reach.
pub const PAIR_EVENTS: [&str; 15] = [
    "failovers",
    "failovers with unsent versions",
    "failbacks",
    "failbacks with unsent versions",
    "refused takeovers",
    "pairings",
    "hidden commits",
    "removed markers",
    "accepted erasures",
    "refused erasures",
    "accepted removals",
    "judged statuses",
    "statuses with failed versions",
    "writes during failbacks",
    "lifted legal holds",
];
/// How often a step looks at something for which it waits.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// By how much the two sites' last reports from before a failback may differ, in milliseconds.
const HANDOVER_MS_MAX: u64 = 3_000;
/// Most findings of a run that are kept. The first ones say what is wrong.
const FINDINGS_MAX: usize = 6;

/// One site.
pub(super) struct Side {
    pub(super) site: Rc<Site>,
    /// The line by which it calls the other site.
    pub(super) line: Line,
    pub(super) is_lost: Cell<bool>,
    pub(super) snapshots: RefCell<Vec<String>>,
}

/// One run.
pub(super) struct Pair {
    pub(super) plan: PairPlan,
    pub(super) sides: [Side; 2],
    pub(super) history: RefCell<History>,
    pub(super) findings: RefCell<Vec<Finding>>,
    pub(super) exemptions: RefCell<BTreeMap<Exemption, u64>>,
    pub(super) events: RefCell<BTreeMap<String, u64>>,
    /// A folder for the pair's secret.
    pub(super) folder: tempfile::TempDir,
}

/// What `plinth site status` says of a pair.
pub(super) struct Status(pub(super) Value);

impl Status {
    pub(super) fn role(&self) -> &str {
        text(&self.0, "role")
    }

    pub(super) fn list(&self, field: &str) -> &[Value] {
        self.0[field].as_array().map_or(&[], Vec::as_slice)
    }

    /// Returns the time up to which the standby is complete, by the active site's clock.
    pub(super) fn complete_ms(&self) -> Option<u64> {
        plinth_remote::parse_date(self.0["complete_until"].as_str()?)
    }

    /// Returns how many of the bucket's keys the gaps of a kind count.
    pub(super) fn counted(&self, kind: &str) -> u64 {
        let gaps = self.list("gaps").iter().filter(|gap| text(gap, "subject") == BUCKET && text(gap, "kind") == kind);
        gaps.map(|gap| gap["count"].as_u64().unwrap_or(0)).sum()
    }

    /// Returns whether it tells an operator that a takeover would lose or change data.
    pub(super) fn warns(&self) -> bool {
        let is_loss = |gap: &Value| gap["is_loss"] == true && text(gap, "subject") == BUCKET;
        self.complete_ms().is_none() || self.list("gaps").iter().any(is_loss)
    }
}

/// Looks until something holds, at most for so long. Returns whether it does.
pub(super) async fn within(time: Duration, holds: impl AsyncFn() -> bool) -> bool {
    let end = Instant::now() + time;
    while !holds().await {
        if Instant::now() >= end {
            return false;
        }
        sleep(LOOK_EVERY).await;
    }
    true
}

impl Pair {
    /// Returns the true time in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> u64 {
        self.sides[0].site.now_ms()
    }

    /// Records a broken promise.
    pub(super) fn find(&self, oracle: Oracle, text: String) {
        let finding = Finding { oracle, at_s: (self.now_ms() - START_MS) / 1000, text, known: None };
        self.sides[0].site.trace.note(format_args!("{finding}"));
        let mut findings = self.findings.borrow_mut();
        if findings.len() < FINDINGS_MAX && findings.iter().all(|other| other.text != finding.text) {
            findings.push(finding);
        }
    }

    /// Counts the use of an exemption.
    pub(super) fn excuse(&self, exemption: Exemption, key: &str) {
        self.sides[0].site.trace.note(format_args!("excused as {exemption:?}: {key}"));
        *self.exemptions.borrow_mut().entry(exemption).or_default() += 1;
    }

    /// Counts one of [`PAIR_EVENTS`].
    pub(super) fn count(&self, event: &str, count: u64) {
        assert!(PAIR_EVENTS.contains(&event), "{event} is in the table");
        *self.events.borrow_mut().entry(event.into()).or_default() += count;
    }

    /// Returns a site's status, unless it is lost or not paired.
    pub(super) async fn status(&self, site: usize) -> Option<Status> {
        if self.sides[site].is_lost.get() {
            return None;
        }
        let mut printed = self.sides[site].site.plinth("site status").await.ok()?;
        Some(Status(printed.json["pair"].take())).filter(|status| !status.0.is_null())
    }

    /// Returns the true time up to which a standby's status calls it complete. Just after a failback, the status still names a
    /// time at which this site was the active one, which says nothing of the other.
    pub(super) fn complete_ms(&self, standby: usize, status: &Status) -> Option<u64> {
        let named_ms = status.complete_ms().filter(|_| status.role() == "standby")?;
        let is_earlier = |handover_ms: u64| (handover_ms - HANDOVER_MS_MAX..=handover_ms).contains(&named_ms);
        (!self.history.borrow().handover_ms.is_some_and(is_earlier)).then(|| named_ms - self.plan.skews_ms[1 - standby])
    }

    /// Lists a site's bucket, and notes what it answers.
    pub(super) async fn list(&self, site: usize) -> Option<Listing> {
        let listing = Listing::new(self.sides[site].site.list_versions(BUCKET, "").await.ok()?);
        self.history.borrow_mut().sites[site].note_listing(&listing, self.now_ms());
        Some(listing)
    }

    /// Returns whether a site accepts the writes of clients. The request deletes a version that does not exist.
    pub(super) async fn accepts_writes(&self, site: usize) -> bool {
        self.sides[site].site.s3(&Request::new("DELETE", format!("/{BUCKET}/probe?versionId=null"))).await.is_done()
    }

    pub(super) async fn get(&self, site: usize, key: &str, id: &str) -> Answer {
        self.sides[site].site.s3_insisting(&Request::new("GET", format!("/{BUCKET}/{key}?versionId={id}"))).await
    }

    /// Writes a version, or without a body a delete marker. Returns `None` unless the site has acknowledged it.
    pub(super) async fn write(&self, site: usize, key: &str, body: Option<Bytes>) -> Option<()> {
        let request = Request::new(if body.is_some() { "PUT" } else { "DELETE" }, format!("/{BUCKET}/{key}"));
        let answer = self.sides[site].site.s3(&request.body(body.clone().unwrap_or_default())).await;
        let mut history = self.history.borrow_mut();
        *history.writes.entry(key.into()).or_default() += u64::from(!answer.is_refused());
        let id = answer.header("x-amz-version-id").filter(|_| answer.is_done())?;
        self.sides[site].site.trace.explain(format_args!("    {} has written {key} as {id}", NAMES[site]));
        history.sites[site].note_answer(key, body.as_ref().map(|_| id), self.now_ms());
        history.sites[site].seen_ms.insert(id.into(), self.now_ms());
        let written = Written { site, key: key.into(), body, is_arrival_recorded: false, follows_erasure: false };
        history.written.insert(id.into(), written);
        Some(())
    }

    /// Deletes a version or a delete marker by its id. Returns `None` unless the site has acknowledged that.
    pub(super) async fn delete_version(&self, site: usize, key: &str, id: &str) -> Option<()> {
        let answer = self.sides[site].site.s3(&Request::new("DELETE", format!("/{BUCKET}/{key}?versionId={id}"))).await;
        if !answer.is_refused() {
            let mut history = self.history.borrow_mut();
            history.note_deletion(site, id, self.now_ms());
            history.changed_by_id.insert(key.into());
        }
        answer.is_done().then_some(())
    }
}
