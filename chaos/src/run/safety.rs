//! The rules that keep a run from harming a cluster that matters. `docs/chaos.md` tells them to the user.
//!
//! A cluster allows chaos by having an account of a fixed name, which only an operator can create. All requests of a
//! run are made with a key of that account, so the cluster itself keeps them out of everybody else's buckets.

use crate::clock::unix_ms;
use crate::cluster::Cluster;
use crate::cluster::operator::{Operator, each, summary, text};
use crate::error::{Error, Result};
use crate::figures::Requests;
use crate::s3::{Access, Request, S3, code_of, elements};
use serde_json::Value;
use std::time::Duration;

/// The account by which a cluster allows chaos.
pub(crate) const ACCOUNT: &str = "chaos-allowed";
const BUCKET_PREFIX: &str = "chaos-run-";
const LOCK_BUCKET: &str = "/chaos-lock";
const LOCK: &str = "/chaos-lock/lock";
/// How long the tool repeats one of its own requests.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);
/// The stretch over which failures are counted for an abort.
const ERRORS_SECONDS: f64 = 30.0;

/// Refuses a cluster that has another name than its file says, or does not allow chaos. Changes nothing.
pub(crate) fn check_allowed(cluster: &Cluster) -> Result<()> {
    let operator = Operator::of(cluster);
    let unreachable = |error: Error| Error::Refused(format!("the cluster does not answer: {error}"));
    let name = text(&operator.insist(&["status"]).map_err(unreachable)?["cluster"]);
    if name != cluster.name {
        return Err(Error::Refused(format!("the profile leads to the cluster {name}, not to {}", cluster.name)));
    }
    let accounts = operator.insist(&["account", "list"]).map_err(unreachable)?;
    let account = each(&accounts["items"]).find(|row| row["name"] == ACCOUNT);
    if account.is_none_or(|row| row["state"] != "ACTIVE") {
        let verb = if account.is_some() { "resume" } else { "create" };
        let remedy = format!(
            "If it may lose service and data: plinth --profile {} account {verb} {ACCOUNT}",
            cluster.profile.display()
        );
        return Err(Error::Refused(format!("the cluster {name} does not allow chaos. {remedy}")));
    }
    Ok(())
}

/// Says why a cluster is not steady: something is down, missing or full. Reasons with the codes `expected` don't count.
pub(crate) fn unsteady(status: &Value, expected: &[&str]) -> Option<String> {
    let all_up = ["voters", "storage", "gateways"].iter().all(|kind| status[kind] == status[format!("{kind}_up")]);
    // The keys of a run end soon on purpose (A901), and a dead disk whose data is rebuilt only waits to be retired (D208).
    let is_healthy = each(&status["reasons"])
        .all(|reason| expected.iter().chain(&["A901", "D208"]).any(|code| reason["code"] == *code));
    let is_steady = is_healthy && status["owed_stripes"] == 0 && all_up;
    (!is_steady).then(|| format!("{}; {} stripes are missing fragments", summary(status), status["owed_stripes"]))
}

/// Says why a run must be aborted for its failures. `requests` are those that have ended.
pub(crate) fn too_many_errors(requests: &Requests, now: f64, percent_max: u8) -> Option<String> {
    let recent = requests.that(|sample| sample.ended > now - ERRORS_SECONDS);
    // No answer at all is the worst case, not a good one.
    let failed = 100.0 - recent.success_percent().unwrap_or(if now > ERRORS_SECONDS { 0.0 } else { 100.0 });
    (failed > f64::from(percent_max)).then(|| format!("{failed:.0} % of the requests of {ERRORS_SECONDS} s failed"))
}

/// Says why a run must be aborted for the redundancy that is left.
pub(crate) fn below_spare_min(status: &Value, spare_min: u8) -> Option<String> {
    let lost = status["stripes"]["lost"].as_u64().unwrap_or(0);
    let by_spare = status["stripes"]["remaining"].as_object().into_iter().flatten();
    let low = by_spare.filter(|(spare, _)| spare.parse().is_ok_and(|spare: u8| spare < spare_min));
    let count = lost + low.filter_map(|(_, count)| count.as_u64()).sum::<u64>();
    (count > 0).then(|| format!("{count} stripes bear fewer than {spare_min} further losses"))
}

/// A key of the account for one run. It ends by itself.
pub(crate) struct Tenant {
    pub(crate) access: Access,
    operator: Operator,
    key: String,
    ends_unix_ms: u64,
    s3: S3,
    holds_lock: bool,
}

impl Tenant {
    pub(crate) fn enter(cluster: &Cluster, lasts: Duration) -> Result<Tenant> {
        let operator = Operator::of(cluster);
        let hours = format!("{}h", lasts.as_secs().div_ceil(3600));
        let key = operator.insist(&["key", "create", "--account", ACCOUNT, "--expires-in", &hours])?;
        let access = Access::of(cluster, &key);
        let (s3, ends_unix_ms) = (S3::new(&access, 0), unix_ms() + lasts.as_millis() as u64);
        Ok(Tenant { access, operator, key: text(&key["access_key"]), ends_unix_ms, s3, holds_lock: false })
    }

    fn send(&mut self, request: &Request, allowed_codes: &[&str]) -> Result<String> {
        let answer = self.s3.insist(request, REQUEST_WITHIN)?;
        let code = code_of(&answer);
        if answer.status < 300 || allowed_codes.contains(&code.as_str()) {
            return Ok(answer.text());
        }
        Err(Error::Tool(format!("{} {}: {} {code}", request.method, request.path, answer.status)))
    }

    /// Takes the cluster's one lock: an object that holds its end and its owner, written by compare-and-set.
    pub(crate) fn lock(&mut self, owner: &str) -> Result<()> {
        self.send(&Request::new("PUT", LOCK_BUCKET), &["BucketAlreadyOwnedByYou"])?;
        let held = self.s3.insist(&Request::new("GET", LOCK), REQUEST_WITHIN)?;
        let ours = format!("{} {owner}, key {}", self.ends_unix_ms, self.key);
        let request = Request::new("PUT", LOCK).body(ours.clone());
        let request = match held.header("etag").filter(|_| held.status == 200) {
            Some(etag) if holder(&held.text(), unix_ms()).is_none() => request.header("if-match", etag),
            _ => request.header("if-none-match", "*"),
        };
        self.send(&request, &["PreconditionFailed", "NoSuchKey"])?;
        let found = self.send(&Request::new("GET", LOCK), &["NoSuchKey"])?;
        self.holds_lock = found == ours;
        if !self.holds_lock {
            let holder = holder(&found, unix_ms()).unwrap_or("another run");
            return Err(Error::Refused(format!("the cluster is locked by {holder}. If it is dead: plinth-chaos heal")));
        }
        Ok(())
    }

    /// Takes the lock whoever holds it, and revokes their keys.
    pub(crate) fn evict_others(&mut self) -> Result<()> {
        let keys = self.operator.ask(&["key", "list", "--account", ACCOUNT])?;
        for key in each(&keys["items"]).map(|row| text(&row["access_key"])).filter(|key| *key != self.key) {
            self.operator.ask(&["key", "revoke", &key])?;
        }
        self.holds_lock = true;
        Ok(())
    }

    pub(crate) fn make_bucket(&mut self, run: u64) -> Result<String> {
        let bucket = format!("{BUCKET_PREFIX}{run}");
        self.send(&Request::new("PUT", format!("/{bucket}")), &["BucketAlreadyOwnedByYou"])?;
        Ok(bucket)
    }

    /// Removes the buckets of this run and of earlier ones that were killed.
    fn remove_buckets(&mut self) -> Result<()> {
        let buckets = self.send(&Request::new("GET", "/"), &[])?;
        for bucket in elements(&buckets, "Name").into_iter().filter(|name| name.starts_with(BUCKET_PREFIX)) {
            let path = format!("/{bucket}");
            while self.remove_some(&path)? > 0 {}
            self.send(&Request::new("DELETE", path), &["NoSuchBucket"])?;
        }
        Ok(())
    }

    fn remove_some(&mut self, bucket: &str) -> Result<usize> {
        let objects = self.send(&Request::new("GET", bucket).query("list-type", 2), &[])?;
        let uploads = self.send(&Request::new("GET", bucket).query("uploads", ""), &[])?;
        let delete = |key: &str| Request::new("DELETE", format!("{bucket}/{key}"));
        let open = elements(&uploads, "Key").into_iter().zip(elements(&uploads, "UploadId"));
        let mut requests: Vec<Request> = open.map(|(key, upload)| delete(key).query("uploadId", upload)).collect();
        requests.extend(elements(&objects, "Key").into_iter().map(delete));
        for request in &requests {
            self.send(request, &["NoSuchUpload"])?;
        }
        Ok(requests.len())
    }

    /// Removes all that runs have written unless it is kept, gives the lock back and revokes the key.
    pub(crate) fn leave(mut self, keeps_objects: bool) -> Result<()> {
        let mut removed = Ok(());
        if self.holds_lock {
            removed = if keeps_objects { Ok(()) } else { self.remove_buckets() };
            self.send(&Request::new("DELETE", LOCK), &["NoSuchBucket"])?;
        }
        self.operator.ask(&["key", "revoke", &self.key])?;
        removed
    }
}

/// Returns who holds a lock, unless it has ended.
fn holder(lock: &str, now_unix_ms: u64) -> Option<&str> {
    let (ends, owner) = lock.split_once(' ')?;
    (ends.parse::<u64>().ok()? > now_unix_ms).then_some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Sample;
    use serde_json::json;

    #[test]
    fn a_lock_ends_by_itself() {
        assert_eq!(holder("2000 kill-loop", 1999), Some("kill-loop"));
        assert_eq!(holder("2000 kill-loop", 2000), None);
    }

    #[test]
    fn a_cluster_is_steady_only_when_healthy_and_owing_nothing() {
        assert_eq!(unsteady(&json!({"owed_stripes": 0}), &[]), None);
        assert!(unsteady(&json!({"owed_stripes": 1}), &[]).is_some());
        assert!(unsteady(&json!({"owed_stripes": 0, "gateways": 2, "gateways_up": 1}), &[]).is_some());
        let mixed = json!({"owed_stripes": 0, "reasons": [{"code": "M113"}]});
        assert!(unsteady(&mixed, &[]).is_some() && unsteady(&mixed, &["M113"]).is_none());
    }

    #[test]
    fn the_spare_minimum_counts_stripes_below_it_and_lost_ones() {
        let status = json!({"stripes": {"lost": 0, "remaining": {"1": 5, "2": 70}}});
        assert_eq!(below_spare_min(&status, 1), None);
        assert!(below_spare_min(&status, 2).unwrap().starts_with("5 stripes"));
        assert!(below_spare_min(&json!({"stripes": {"lost": 1}}), 0).is_some());
    }

    #[test]
    fn old_failures_abort_nothing_and_silence_does() {
        let sample = |(ended, ok)| Sample {
            began: 0.0,
            ended,
            verb: plinth_history::Verb::Get,
            is_stored: false,
            retries: false,
            ok,
        };
        let requests = Requests([(1.0, false), (2.0, false), (20.0, true)].map(sample).to_vec());
        assert!(too_many_errors(&requests, 21.0, 50).is_some());
        assert_eq!(too_many_errors(&requests, 40.0, 50), None);
        assert!(too_many_errors(&requests, 60.0, 50).is_some());
    }
}
