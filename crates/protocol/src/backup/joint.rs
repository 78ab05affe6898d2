//! The record of a joint restore, in which several backup agents each restore their own range of shards.
//!
//! The agents do not talk to each other. Each one reports its range to the target's system group, which merges the
//! reports. The agent whose report leaves no range missing ends the restore. All ranges and bucket ids here are those of
//! the source cluster, because the target has its own shards and gives the buckets new ids.

use super::span::{ShardSpan, SpanName};
use crate::cluster::ranges::SHARDS_MAX;
use crate::ids::{BucketId, HybridTime};
use crate::object::KEY_BYTES_MAX;
use crate::record;

/// Most buckets that a [`Places`] lists. A restore of more buckets needs all shards.
pub const HOMES_MAX: usize = 10_000;
/// Most agents, and most separate ranges, that a joint restore records.
pub const RANGES_MAX: usize = SHARDS_MAX;
/// Most incomplete clones that a joint restore names.
pub const CLONES_MAX: usize = 1_000;
/// Longest name of an agent or a clone, in bytes.
const NAME_BYTES_MAX: usize = 255;

record! {
    /// A backup agent, by the name of its grant, and the shards that it backs up.
    pub struct AgentRange {
        1 => name: String,
        2 => shards: ShardSpan,
    }
}

record! {
    /// The part of the source that a restore needs. The default is everything.
    #[derive(Default)]
    pub struct Places {
        /// The homes of the restored buckets. Empty if all shards are needed.
        1 => homes: Vec<BucketId>,
        /// The prefix of the restored keys.
        2 => prefix: String,
    }
}

record! {
    /// The progress of a joint restore.
    #[derive(Default)]
    pub struct JointRestore {
        1 => needed: Places,
        /// The source's agents, as far as the backups name them. They serve only to tell the operator who is missing.
        2 => agents: Vec<AgentRange>,
        /// A digest of the ids of the target's buckets. Present once an agent has created all accounts and buckets.
        3 => buckets: Option<u128>,
        /// The ranges that have been restored into those buckets, merged.
        4 => restored: Vec<ShardSpan>,
        /// The latest erasure that any of the repositories knows.
        5 => last_erasure: Option<LastErasure>,
        /// The clones that some agent has left out, because they were not complete in its range.
        6 => incomplete_clones: Vec<String>,
        /// Some agent has left out versions that its backup has lost.
        7 => has_losses: bool,
    }
}

record! {
    /// The latest erasure in a repository. Repositories end at different times, so they may know different erasures.
    #[derive(Copy)]
    pub struct LastErasure {
        1 => ordered: HybridTime,
        /// The range of an agent that knows it.
        2 => known_by: SpanName,
    }
}

record! {
    /// An agent's report to a joint restore: first that the buckets exist, and later that its range is restored.
    pub struct RangeReport {
        /// The id of the restore.
        1 => restore: u128,
        /// When the restore began. A later restore of the same things has the same id, and refuses this report.
        2 => began: HybridTime,
        /// A digest of the ids of the buckets that the agent writes to.
        3 => buckets: u128,
        4 => restored: Option<ShardSpan>,
        5 => incomplete_clones: Vec<String>,
        6 => has_losses: bool,
    }
}

impl Places {
    /// Returns whether a range of shards has any of these places.
    pub fn meet(&self, span: &ShardSpan) -> bool {
        let (first_home, first_key) = span.start();
        let has_keys = |home: &BucketId| {
            span.contains((*home, &self.prefix)) || first_home == *home && first_key.starts_with(&self.prefix)
        };
        self.homes.is_empty() || self.homes.iter().any(has_keys)
    }

    /// Returns the ranges that have some of these places and lie outside the given ranges.
    pub fn outside<'a>(&self, spans: impl IntoIterator<Item = &'a ShardSpan>) -> Vec<ShardSpan> {
        ShardSpan::WHOLE.gaps(spans).into_iter().filter(|gap| self.meet(gap)).collect()
    }
}

fn has_valid_keys(span: &ShardSpan) -> bool {
    span.from.iter().chain(&span.to).all(|bound| bound.start.key.len() <= KEY_BYTES_MAX)
}

impl RangeReport {
    /// Returns whether a cluster accepts its sizes.
    pub fn is_within_limits(&self) -> bool {
        self.restored.iter().all(has_valid_keys)
            && self.incomplete_clones.len() <= CLONES_MAX
            && self.incomplete_clones.iter().all(|name| name.len() <= NAME_BYTES_MAX)
    }
}

impl JointRestore {
    /// Returns whether a cluster accepts it in the command that begins or joins a restore.
    pub fn is_within_limits(&self) -> bool {
        self.needed.homes.len() <= HOMES_MAX
            && self.needed.prefix.len() <= KEY_BYTES_MAX
            && self.agents.len() <= RANGES_MAX
            && self.agents.iter().all(|agent| agent.name.len() <= NAME_BYTES_MAX && has_valid_keys(&agent.shards))
    }

    /// Returns the needed ranges that no agent has restored yet.
    pub fn missing(&self) -> Vec<ShardSpan> {
        self.needed.outside(&self.restored)
    }

    /// Returns the agents that have a needed part of a missing range.
    pub fn awaited(&self) -> Vec<&AgentRange> {
        let missing = self.missing();
        let is_awaited = |agent: &&AgentRange| {
            missing.iter().filter_map(|gap| gap.intersection(&agent.shards)).any(|part| self.needed.meet(&part))
        };
        self.agents.iter().filter(is_awaited).collect()
    }

    /// Describes the missing ranges and names their agents. Returns nothing if no range is missing.
    pub fn missing_text(&self) -> Option<String> {
        let missing = Vec::from_iter(self.missing().iter().map(ToString::to_string));
        if missing.is_empty() {
            return None;
        }
        Some(format!("the shards {}{}", missing.join(", "), agents_text(self.awaited())))
    }

    /// Applies an agent's report.
    pub fn handle_report(&mut self, report: &RangeReport) {
        if self.buckets != Some(report.buckets) {
            // A bucket was deleted and created again. What the other agents had restored into it is gone.
            self.buckets = Some(report.buckets);
            self.restored.clear();
        }
        self.restored = ShardSpan::union(self.restored.iter().chain(&report.restored));
        // To forget a range is safe: it counts as missing.
        self.restored.truncate(RANGES_MAX);
        self.incomplete_clones.extend_from_slice(&report.incomplete_clones);
        self.incomplete_clones.sort_unstable();
        self.incomplete_clones.dedup();
        self.incomplete_clones.truncate(CLONES_MAX);
        self.has_losses |= report.has_losses;
    }

    /// Drops the ranges and the prefix when the restore ends, because they are large and contain object keys. Afterwards
    /// either no range or every range is missing.
    pub fn end(&mut self) {
        self.restored = Vec::from_iter(self.missing().is_empty().then_some(ShardSpan::WHOLE));
        self.needed = Places::default();
        self.agents.clear();
    }
}

/// Names some agents in parentheses, after a space. The text is empty if there are none.
pub fn agents_text<'a>(agents: impl IntoIterator<Item = &'a AgentRange>) -> String {
    // The source cluster has chosen the names.
    let named = |agent: &AgentRange| format!("{} with {}", agent.name.escape_debug(), agent.shards);
    match &Vec::from_iter(agents.into_iter().map(named))[..] {
        [] => String::new(),
        [only] => format!(" (the agent {only})"),
        several => format!(" (the agents {})", several.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::span::SpanBound;
    use crate::cluster::map::ShardStart;
    use crate::ids::GroupId;

    /// Returns three agents. The ranges of the first two meet inside bucket 5, at the key `m/5`.
    fn agents() -> Vec<AgentRange> {
        let bound = |group, bucket, key: &str| {
            Some(SpanBound { group: GroupId(group), start: ShardStart { bucket: BucketId(bucket), key: key.into() } })
        };
        let agent = |name: &str, from, to| AgentRange { name: name.into(), shards: ShardSpan { from, to } };
        vec![
            agent("a", None, bound(2, 5, "m/5")),
            agent("b", bound(2, 5, "m/5"), bound(3, 9, "")),
            agent("c", bound(3, 9, ""), None),
        ]
    }

    #[test]
    fn a_restore_waits_only_for_the_agents_that_have_its_keys() {
        let awaited = |homes: &[u64], prefix: &str| {
            let needed = Places { homes: homes.iter().copied().map(BucketId).collect(), prefix: prefix.into() };
            let joint = JointRestore { needed, agents: agents(), ..JointRestore::default() };
            String::from_iter(joint.awaited().iter().map(|agent| &*agent.name))
        };
        assert_eq!(awaited(&[], ""), "abc");
        assert_eq!(awaited(&[5], ""), "ab");
        assert_eq!(awaited(&[5], "m/"), "ab");
        assert_eq!(awaited(&[5], "m/4"), "a");
        assert_eq!(awaited(&[5], "m/5"), "b");
        assert_eq!(awaited(&[5], "m/55"), "b");
        assert_eq!(awaited(&[4, 9], ""), "ac");
    }

    #[test]
    fn the_missing_ranges_are_named_with_their_agents() {
        let mut joint = JointRestore { agents: agents(), ..JointRestore::default() };
        joint.restored.push(agents()[1].shards.clone());
        assert_eq!(joint.missing_text().unwrap(), "the shards ..g2, g3.. (the agents a with ..g2, c with g3..)");
        joint.restored = vec![ShardSpan::WHOLE];
        assert_eq!(joint.missing_text(), None);
    }
}
