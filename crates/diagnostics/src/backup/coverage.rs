//! Whether the backup agents together cover every shard, and the latest time to which they can restore the whole
//! cluster. Both rest on what the agents report: the cluster can't look into a repository.

use super::agents::{Agent, Period};
use super::restores::exact_text;
use crate::answer::Time;
use crate::metrics::gauge;
use plinth_protocol::HybridTime;
use plinth_protocol::backup::span::ShardSpan;
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;

/// What all backup agents together have of the cluster.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct BackupCoverage {
    /// Whether every shard has an agent that has completed a backup of it.
    pub complete: bool,
    /// The ranges of shards that no agent is granted.
    pub without_agent: Vec<String>,
    /// The ranges of shards whose agents have not completed a backup of them yet.
    pub without_backup: Vec<String>,
    /// The latest time to which all shards can be restored. Null if no such time is known. It has
    /// milliseconds, because a repository may cover less than a second.
    #[serde(serialize_with = "exactly")]
    pub restorable_to: Option<Time>,
    /// Whether an agent's last backup lacks data that the cluster had lost (B802). A restore to that time lacks it too.
    pub lacks_lost_data: bool,
    /// Whether some agent has only a range of the shards.
    #[serde(skip)]
    has_ranges: bool,
    /// The agents whose first backups would close a gap.
    #[serde(skip)]
    awaited: Vec<String>,
}

fn exactly<S: Serializer>(time: &Option<Time>, serializer: S) -> Result<S::Ok, S::Error> {
    time.map(|Time(ms)| exact_text(HybridTime::from_millis(ms))).serialize(serializer)
}

/// Returns the latest time that all shards have in some period. Such a time is the end of one of them.
fn latest_common_time(periods: &[&Period]) -> Option<HybridTime> {
    let has_all_shards = |time: &HybridTime| {
        let at_that_time = periods.iter().filter(|period| period.times.contains(time));
        ShardSpan::WHOLE.gaps(at_that_time.map(|period| &period.span)).is_empty()
    };
    BTreeSet::from_iter(periods.iter().map(|period| *period.times.end())).into_iter().rfind(has_all_shards)
}

impl BackupCoverage {
    /// Sums up the agents. Returns `None` if there is no grant for backups.
    pub fn of(agents: &[Agent]) -> Option<BackupCoverage> {
        let agents = Vec::from_iter(agents.iter().filter(|agent| agent.is_backup()));
        let covered = Vec::from_iter(agents.iter().flat_map(|agent| agent.covered()));
        let gaps = ShardSpan::WHOLE.gaps(&covered);
        let granted = || agents.iter().filter_map(|agent| agent.span());
        let without_agent = Vec::from_iter(gaps.iter().flat_map(|gap| gap.gaps(granted())));
        let without_backup = Vec::from_iter(gaps.iter().flat_map(|gap| gap.gaps(&without_agent)));
        let is_awaited = |span: &ShardSpan| without_backup.iter().any(|gap| gap.intersection(span).is_some());
        let awaited = agents.iter().filter(|agent| agent.span().is_some_and(is_awaited));
        let periods = Vec::from_iter(agents.iter().flat_map(|agent| agent.periods()));
        let names = |spans: &[ShardSpan]| spans.iter().map(ToString::to_string).collect();
        (!agents.is_empty()).then(|| BackupCoverage {
            complete: gaps.is_empty(),
            without_agent: names(&without_agent),
            without_backup: names(&without_backup),
            restorable_to: latest_common_time(&periods).map(Time::from),
            lacks_lost_data: agents.iter().any(|agent| agent.lacks_stripes()),
            has_ranges: agents.iter().any(|agent| agent.is_partial()),
            awaited: awaited.map(|agent| agent.name().to_owned()).collect(),
        })
    }

    /// Says which shards are not covered, or that all are.
    pub fn shards_text(&self) -> String {
        let part = |ranges: &[String], lack: &str| match ranges {
            [] => None,
            [only] if only == "all" => Some(format!("all shards {lack}")),
            _ => Some(format!("the shards {} {lack}", ranges.join(" and "))),
        };
        let parts =
            [part(&self.without_agent, "have no backup agent"), part(&self.without_backup, "have no backup yet")];
        let gaps = Vec::from_iter(parts.into_iter().flatten());
        if self.complete { "every shard is backed up".into() } else { gaps.join(", and ") }
    }

    /// Returns its line of `plinth status`.
    pub fn line(&self) -> String {
        let time = match self.restorable_to {
            Some(Time(ms)) if self.lacks_lost_data => {
                format!(
                    "all but the data that B802 names can be restored to {}",
                    exact_text(HybridTime::from_millis(ms))
                )
            }
            Some(Time(ms)) => {
                format!("the whole cluster can be restored to {}", exact_text(HybridTime::from_millis(ms)))
            }
            None => "no time is known to which the whole cluster can be restored".into(),
        };
        format!("COVERAGE   {}   {time}\n", self.shards_text())
    }

    /// Returns the code, the text and the remedy of its warning. If every agent has all shards, B801 says enough.
    pub fn warning(&self) -> Option<(&'static str, String, String)> {
        if !self.has_ranges || self.complete && self.restorable_to.is_some() {
            return None;
        }
        if self.complete {
            let text = "the backups of the agents have no time in common, so the whole cluster can't be restored";
            return Some(("B808", text.into(), "on each backup agent: plinth backup create".into()));
        }
        let next = match self.without_agent.first() {
            Some(range) => format!("plinth backup grant NAME --shards {range} --out FOLDER"),
            None => format!("on {}: plinth backup create", self.awaited.join(", ")),
        };
        Some(("B808", self.shards_text(), next))
    }
}

/// Returns whether every shard was in a restore drill that its agent has passed.
pub fn is_drilled(agents: &[Agent]) -> bool {
    ShardSpan::WHOLE.gaps(&Vec::from_iter(agents.iter().filter_map(Agent::drilled))).is_empty()
}

/// Exports the latest time to which the whole cluster can be restored, if it has a backup agent.
pub fn family(agents: &[Agent]) -> MetricFamily {
    let seconds = BackupCoverage::of(agents).map(|coverage| coverage.restorable_to.map_or(0, |Time(ms)| ms / 1000));
    gauge(
        "plinth_backup_restorable_timestamp_seconds",
        "The latest time to which the whole cluster can be restored; 0 if none is known.",
        Vec::from_iter(seconds.map(|seconds| (Vec::new(), seconds as f64))),
    )
}

#[cfg(test)]
mod tests {
    use super::super::agents::tests::with_ranges;
    use super::*;

    /// Returns the warning, and the second to which the cluster can be restored.
    fn judged(agents: &[Agent]) -> (Option<String>, Option<u64>) {
        let coverage = BackupCoverage::of(agents).unwrap();
        (coverage.warning().map(|(_, text, _)| text), coverage.restorable_to.map(|Time(ms)| ms / 1000))
    }

    #[test]
    fn the_cluster_restores_to_the_latest_time_that_all_ranges_have() {
        let left = ("..g2", &[("..g2", 10, 50)][..], &[1][..]);
        let right = |saved| with_ranges(&[left, ("g2..", saved, &[2, 3])]);
        assert_eq!(judged(&right(&[("g2..", 20, 70)])), (None, Some(50)));
        assert_eq!(judged(&right(&[("g2..", 20, 30), ("g2..", 60, 70)])), (None, Some(30)));
        let (warning, time) = judged(&right(&[("g2..", 60, 70)]));
        assert!(warning.unwrap().contains("no time in common") && time.is_none());
    }

    #[test]
    fn a_drill_counts_only_for_the_shards_that_the_agent_had_then() {
        let is_drilled_at = |second, agent| is_drilled(&[with_ranges(&[agent]).remove(0).with_drill(second)]);
        assert!(!is_drilled_at(30, ("all", &[("..g2", 10, 50)], &[1, 2, 3])));
        let widened = ("all", &[("..g2", 10, 50), ("all", 45, 50)][..], &[1, 2, 3][..]);
        assert!(!is_drilled_at(30, widened) && is_drilled_at(60, widened));
        let pruned = ("all", &[("all", 70, 80)][..], &[1, 2, 3][..]);
        assert!(!is_drilled_at(30, pruned) && is_drilled_at(60, pruned));
    }

    #[test]
    fn a_shard_without_an_agent_or_without_a_first_backup_is_a_gap() {
        let agents = with_ranges(&[("..g2", &[("..g2", 10, 50)], &[1]), ("g3..", &[], &[3])]);
        let text = "the shards g2..g3 have no backup agent, and the shards g3.. have no backup yet";
        assert_eq!(judged(&agents), (Some(text.into()), None));
        let widened = with_ranges(&[("all", &[("..g2", 10, 50)], &[1, 2, 3])]);
        assert!(judged(&widened).0.is_some(), "it has no backup of its new shards");
        let first = with_ranges(&[("all", &[], &[1, 2, 3])]);
        assert_eq!(judged(&first), (None, None));
        assert!(!BackupCoverage::of(&first).unwrap().complete);
    }

    #[test]
    fn a_narrowed_agent_covers_its_old_shards_only_while_it_hands_them_over() {
        let narrowed = |copies| with_ranges(&[("..g2", &[("all", 10, 50)], copies), ("g2..", &[], &[2, 3])]);
        assert_eq!(judged(&narrowed(&[1, 2, 3])), (None, Some(50)));
        assert_eq!(narrowed(&[1, 2, 3])[0].view().handing_over, ["g2.."]);
        assert_eq!(judged(&narrowed(&[1])), (Some("the shards g2.. have no backup yet".into()), Some(50)));
    }
}
