//! The state of a pair of sites, for operators' commands, the verdict and the metrics. Comments become descriptions in the JSON
//! Schema.

#![allow(missing_docs, reason = "most fields say by their names what they hold")]

use crate::answer::Time;
use crate::metrics::gauge;
use crate::wording::{count_text, span_text};
use plinth_client::Client;
use plinth_protocol::Failure;
use plinth_protocol::bucket::lifecycle::{Expiration, Lifecycle, LifecycleRule};
use plinth_protocol::site::SiteRole;
use plinth_protocol::site::gaps::{Gap, GapKind};
use plinth_protocol::site::state::{Destruction, SiteView, WaitingChange};
use plinth_protocol::wire::Wire;
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::Serialize;

/// How long the sites may be out of touch before `plinth status` warns, in seconds. No revocation arrives meanwhile.
const SILENCE_SECONDS_MAX: u64 = 60;
/// How far the standby may be behind before `plinth status` warns, in seconds.
const LAG_SECONDS_MAX: u64 = 15 * 60;

/// A cluster's pair.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct SitePair {
    pub peer: String,
    pub url: String,
    /// Of this site.
    #[schemars(extend("enum" = ["active", "yielding", "standby", "claiming"]))]
    pub role: &'static str,
    pub generation: u64,
    pub accounts: Vec<String>,
    /// The standby has a complete copy of everything that is replicated, as of complete_until.
    pub can_take_over: bool,
    /// The standby has every change that the active site made before this time, except for the gaps.
    pub complete_until: Option<Time>,
    /// How long ago that is.
    pub lag_seconds: Option<u64>,
    /// The time since the sites last had contact. The counts and the gaps date from that contact.
    pub silent_seconds: u64,
    pub error: Option<String>,
    pub buckets: u64,
    /// Buckets whose existing versions are still being copied.
    pub copying: u64,
    pub pending_versions: u64,
    pub pending_bytes: u64,
    pub gaps: Vec<SiteGap>,
    /// The changes that wait for this site's operator.
    pub changes: Vec<SiteChange>,
    /// Commits that this site has hidden after failovers, and delete markers that it has removed, because it had not sent them.
    pub unsent_count: u64,
    /// Their names, with --keys.
    pub unsent: Vec<String>,
    /// The error, if it says why neither site accepts writes.
    #[serde(skip)]
    stoppage: Option<String>,
}

/// Something that is not replicated to the standby.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct SiteGap {
    /// A bucket or an account.
    pub subject: String,
    pub text: String,
    /// The standby lacks data or identities because of it, or serves other data.
    pub is_loss: bool,
    /// Its reason, as the manual's table of gaps names it.
    pub kind: String,
    /// How many keys or versions it concerns at most.
    pub count: Option<u64>,
}

/// A change at the other site that could destroy versions here.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct SiteChange {
    pub id: u64,
    pub bucket: String,
    #[schemars(extend("enum" = ["expiry", "lock", "deletion", "erasure", "shred", "removal"]))]
    pub kind: &'static str,
    pub text: String,
}

fn rule_text(rule: &LifecycleRule) -> Option<String> {
    let current = rule.expiration.as_ref().map(|due| match due {
        Expiration::Days(days) => format!("objects after {days} days"),
        Expiration::Date(at_ms) => format!("objects from {} on", Time(*at_ms)),
        Expiration::Markers(_) => "lone delete markers".into(),
    });
    let noncurrent = rule.noncurrent.map(|due| format!("old versions after {} days", due.days));
    let all: Vec<String> = current.into_iter().chain(noncurrent).collect();
    (!all.is_empty()).then(|| format!("below {:?}, {}", rule.filter.prefix(), all.join(" and ")))
}

/// Returns the kind of a change, and a description of the most that it can destroy.
pub fn describe(what: &Destruction) -> (&'static str, String) {
    match what {
        Destruction::Expiry(content) => {
            let rules = Lifecycle::decode(content).map(|all| Vec::from_iter(all.enabled().filter_map(rule_text)));
            (
                "expiry",
                rules.map_or_else(|_| "rules that can't be read".into(), |all| format!("expire {}", all.join("; "))),
            )
        }
        Destruction::Lock(rule) => {
            let weaker = rule.default.map(|it| {
                let unit = if it.in_years { "years" } else { "days" };
                format!("lock new versions for only {} {unit}, in the mode {:?}", it.count, it.mode)
            });
            ("lock", weaker.unwrap_or_else(|| "no longer lock new versions by default".into()))
        }
        Destruction::Deletion => ("deletion", "delete the bucket with all its versions".into()),
        Destruction::Erasure((id, selectors)) => {
            let keys = selectors.iter().map(|it| format!(" {:?}{}", it.key, if it.is_prefix { "…" } else { "" }));
            ("erasure", format!("erase the keys of the other site's erasure {id}{}", String::from_iter(keys)))
        }
        Destruction::Shred(id) => ("shred", format!("destroy the bucket's keys, as the other site's shred j{id} does")),
        Destruction::Removal((keys, _)) => (
            "removal",
            format!("delete the current versions of {} that the other site has deleted", count_text(*keys, "key")),
        ),
    }
}

/// Returns the changes that wait for acceptance. Only the newest removal of each bucket is shown, because it includes
/// the older ones.
fn waiting(changes: &[WaitingChange]) -> Vec<SiteChange> {
    let is_included = |one: &WaitingChange| {
        one.what.is_removal()
            && changes.iter().any(|it| it.what.is_removal() && it.bucket == one.bucket && it.id > one.id)
    };
    let describe = |change: &WaitingChange| {
        let (kind, text) = describe(&change.what);
        SiteChange { id: change.id, bucket: change.name.clone(), kind, text }
    };
    changes.iter().filter(|change| !change.is_accepted && !is_included(change)).map(describe).collect()
}

/// Merges the gaps that the active site has reported with those that this site has found. Either list may be the newer
/// one, so a gap that is in both gets the higher count.
fn all_gaps(mut reported: Vec<Gap>, own: Vec<Gap>) -> Vec<SiteGap> {
    for gap in own {
        match reported.iter_mut().find(|it| it.subject == gap.subject && it.kind == gap.kind) {
            // Only the standby knows whether its operator has accepted a deletion.
            Some(known) if gap.count >= known.count || gap.is(GapKind::Deleted) => *known = gap,
            Some(_) => {}
            None => reported.push(gap),
        }
    }
    reported.sort_by_key(|gap| !gap.is_loss);
    let show = |gap: Gap| SiteGap {
        kind: gap.kind_name().into(),
        subject: gap.subject,
        text: gap.text,
        is_loss: gap.is_loss,
        count: gap.count,
    };
    reported.into_iter().map(show).collect()
}

impl SitePair {
    /// Describes the pair as the system group has stored it, or returns nothing if the cluster is not paired. `now_ms`
    /// is the system group's time.
    pub fn of(SiteView { site, state }: SiteView, now_ms: u64) -> Option<SitePair> {
        let site = site?;
        let mut progress = state.progress;
        // If an account has just been added, the stored progress does not cover it, so the standby does not count as
        // complete.
        if !progress.accounts.is_empty() {
            let is_gap = |name: &String| progress.gaps.iter().any(|gap| gap.subject == Gap::account_subject(name));
            let is_known = |name: &String| progress.accounts.contains(name) || is_gap(name);
            progress.complete_ms = progress.complete_ms.filter(|_| site.accounts.iter().all(is_known));
        }
        // Gaps from before a failover may ask the operator to accept changes that the failover has dropped. Leave those
        // gaps out.
        if site.position.role.leads() && state.heard_ms / 1000 <= site.position.fence {
            progress.gaps.retain(|gap| !gap.is(GapKind::Deleted) && !gap.is(GapKind::Removed));
        }
        let age = |then_ms: u64| now_ms.saturating_sub(then_ms).div_ceil(1000);
        Some(SitePair {
            peer: site.peer,
            url: site.url,
            role: site.position.shown().role.name(),
            generation: site.position.generation,
            accounts: site.accounts,
            can_take_over: progress.complete_ms.is_some(),
            complete_until: progress.complete_ms.map(Time),
            lag_seconds: progress.complete_ms.map(age),
            silent_seconds: age(state.heard_ms),
            stoppage: progress.why_writes_are_stopped().map(str::to_owned),
            error: progress.error,
            buckets: progress.buckets,
            copying: progress.copying,
            pending_versions: progress.pending,
            pending_bytes: progress.pending_bytes,
            gaps: all_gaps(progress.gaps, state.own_gaps),
            changes: waiting(&state.changes),
            unsent_count: state.unsent_count,
            unsent: state.unsent,
        })
    }

    /// Returns the accounts whose writes this site refuses.
    pub fn read_only_accounts(&self) -> &[String] {
        if self.role == SiteRole::Active.name() { &[] } else { &self.accounts }
    }

    /// Says why no site takes the writes of the pair, if none does.
    fn why_stopped(&self) -> Option<String> {
        let is_moving = [SiteRole::Yielding, SiteRole::Claiming].iter().any(|role| role.name() == self.role);
        let moving =
            || format!("the writes of the pair with {} are stopped, because a failback is in progress", self.peer);
        self.stoppage.clone().or_else(|| is_moving.then(moving))
    }

    /// Returns the code, the text and the next command of each warning.
    pub fn warnings(&self) -> Vec<(&'static str, (String, String))> {
        let peer = &self.peer;
        let late = match self.lag_seconds {
            _ if self.silent_seconds >= SILENCE_SECONDS_MAX => {
                Some(format!("no exchange with the site {peer} for {}", span_text(self.silent_seconds)))
            }
            None => Some(format!("the standby of the pair with {peer} has no complete copy yet")),
            Some(lag) if lag >= LAG_SECONDS_MAX => Some(format!("the standby is {} behind", span_text(lag))),
            Some(_) => None,
        };
        let gaps = self.gaps.first().map(|gap| {
            format!("the standby has {}; {}: {}", count_text(self.gaps.len() as u64, "gap"), gap.subject, gap.text)
        });
        let changes = (!self.changes.is_empty()).then(|| {
            format!("an operator has yet to accept {} of {peer}", count_text(self.changes.len() as u64, "change"))
        });
        let all = [("R736", self.why_stopped()), ("R733", late), ("R734", gaps), ("R735", changes)];
        all.into_iter().filter_map(|(code, text)| Some((code, (text?, "site status".into())))).collect()
    }
}

/// Asks the system group for the cluster's pair. Object keys are included only if `with_keys` is set.
pub async fn ask(client: &Client, with_keys: bool) -> Result<Option<SitePair>, Failure> {
    Ok(SitePair::of(client.site(with_keys).await?, client.system_ms()))
}

/// Exports the pair. Without one, all values are 0.
pub fn families(pair: Option<&SitePair>) -> [MetricFamily; 5] {
    let one = |value: fn(&SitePair) -> u64| vec![(vec![], pair.map_or(0, value) as f64)];
    let role = |role: &SiteRole| {
        (vec![("role", role.name().to_owned())], f64::from(pair.is_some_and(|pair| pair.role == role.name())))
    };
    let roles = SiteRole::ALL.iter().map(role).collect();
    [
        gauge("plinth_site_role", "The site's role in its pair: 1 for the current role.", roles),
        gauge("plinth_site_ready", "Whether the standby has a complete copy.", one(|it| it.can_take_over.into())),
        gauge("plinth_site_lag_seconds", "Age of the standby's complete copy.", one(|it| it.lag_seconds.unwrap_or(0))),
        gauge(
            "plinth_site_gaps",
            "Gaps: things that are not replicated to the standby.",
            one(|it| it.gaps.len() as u64),
        ),
        gauge("plinth_site_waiting_changes", "Changes that wait for acceptance.", one(|it| it.changes.len() as u64)),
    ]
}
