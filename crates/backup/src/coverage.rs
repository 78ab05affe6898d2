//! Finds the latest time to which the repositories of several agents can restore a whole cluster together.
//!
//! The cluster knows that time while it runs. After its loss, the time must come from the repositories, which are on
//! different machines and have different keys. So each agent describes its repository as a list of [`Window`]s, and
//! [`latest_common_ms`] compares the lists.

use crate::repository::{Repository, RepositoryError, Summary, calendar_of};
use plinth_protocol::HybridTime;
use plinth_protocol::backup::span::{ShardSpan, SpanName};
use std::collections::BTreeSet;

/// The times at which a repository can restore a range of shards. Both ends are included, and are valid for `--at`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Window {
    /// The range.
    pub shards: ShardSpan,
    /// The first time, in milliseconds since 1970.
    pub from_ms: u64,
    /// The last time.
    pub to_ms: u64,
}

/// Returns the last millisecond that lies wholly before or at a time. `--at` takes all of the millisecond that it names.
pub(crate) fn last_whole_ms(time: HybridTime) -> u64 {
    HybridTime(time.0.saturating_add(1)).millis().saturating_sub(1)
}

/// Returns the windows of a repository's undamaged backups, in their order. This reads one manifest for each range of shards.
pub async fn windows(repository: &Repository) -> Result<Vec<Window>, RepositoryError> {
    let undamaged = repository.undamaged(&repository.state().await?).await?;
    let undamaged = BTreeSet::from_iter(undamaged.iter().map(|backup| backup.id));
    windows_of(repository, |backup| undamaged.contains(&backup.id)).await
}

/// As [`windows`], for the backups that count.
pub(crate) async fn windows_of(
    repository: &Repository,
    counts: impl Fn(&Summary) -> bool,
) -> Result<Vec<Window>, RepositoryError> {
    let mut spans: Vec<(Option<SpanName>, ShardSpan)> = vec![(None, ShardSpan::WHOLE)];
    let mut windows: Vec<Window> = Vec::new();
    let summaries = repository.summaries().await?;
    for summary in calendar_of(&summaries).dated(summaries).into_iter().filter(counts) {
        let shards = match spans.iter().find(|(name, _)| *name == summary.shards) {
            Some((_, shards)) => shards.clone(),
            None => {
                let shards = repository.backup(summary.id).await?.contents.span().clone();
                spans.push((summary.shards, shards.clone()));
                shards
            }
        };
        let window = Window { shards, from_ms: summary.earliest.millis(), to_ms: last_whole_ms(summary.latest) };
        match windows.last_mut() {
            _ if window.from_ms > window.to_ms => {}
            Some(last) if last.shards == window.shards && last.has(window.from_ms) => {
                last.to_ms = last.to_ms.max(window.to_ms);
            }
            _ => windows.push(window),
        }
    }
    Ok(windows)
}

impl Window {
    fn has(&self, time_ms: u64) -> bool {
        (self.from_ms..=self.to_ms).contains(&time_ms)
    }
}

/// Returns the range that a restore to a time takes from a repository: the oldest one, or a later one that includes it.
pub fn shards_at(windows: &[Window], time_ms: u64) -> Option<&ShardSpan> {
    let covering = windows.iter().filter(|window| window.has(time_ms)).map(|window| &window.shards);
    covering.reduce(|widest, other| if other.includes(widest) { other } else { widest })
}

/// Returns the latest time at which the repositories together have all shards.
pub fn latest_common_ms(repositories: &[Vec<Window>]) -> Option<u64> {
    latest_ms(repositories, |spans| ShardSpan::WHOLE.gaps(spans.iter().copied()).is_empty())
}

/// Returns the latest time at which the ranges of the repositories suffice.
pub(crate) fn latest_ms(repositories: &[Vec<Window>], suffice: impl Fn(&[&ShardSpan]) -> bool) -> Option<u64> {
    let has_all = |time_ms: &u64| {
        suffice(&Vec::from_iter(repositories.iter().filter_map(|windows| shards_at(windows, *time_ms))))
    };
    // The ranges change only where a window begins or ends.
    let ends = repositories.iter().flatten().flat_map(|window| [window.to_ms, window.from_ms.saturating_sub(1)]);
    ends.filter(has_all).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::backup::span::SpanBound;
    use plinth_protocol::cluster::map::ShardStart;
    use plinth_protocol::{BucketId, GroupId};

    /// The shards run from 0 to 9.
    fn window(shards: std::ops::Range<u64>, from_ms: u64, to_ms: u64) -> Window {
        let bound = |id: u64| {
            let start = ShardStart { bucket: BucketId(id), key: String::new() };
            (1..9).contains(&id).then_some(SpanBound { group: GroupId(id as _), start })
        };
        Window { shards: ShardSpan { from: bound(shards.start), to: bound(shards.end) }, from_ms, to_ms }
    }

    #[test]
    fn the_agent_that_ends_first_decides_unless_another_one_has_its_shards() {
        let mut all = vec![vec![window(0..4, 10, 90)], vec![window(4..9, 20, 70)]];
        assert_eq!(latest_common_ms(&all), Some(70));
        all.push(vec![window(3..9, 75, 80)]);
        assert_eq!(latest_common_ms(&all), Some(80));
    }

    #[test]
    fn a_gap_in_time_or_in_shards_is_not_covered() {
        let with_pause = vec![window(4..9, 10, 30), window(4..9, 80, 90)];
        assert_eq!(latest_common_ms(&[vec![window(0..4, 10, 70)], with_pause]), Some(30));
        assert_eq!(latest_common_ms(&[vec![window(0..4, 10, 70)], vec![window(5..9, 10, 70)]]), None);
        assert_eq!(latest_common_ms(&[vec![window(0..4, 10, 20)], vec![window(4..9, 21, 70)]]), None);
        assert_eq!(latest_common_ms(&[]), None);
    }

    #[test]
    fn an_agent_that_was_narrowed_still_restores_everything_up_to_then() {
        assert_eq!(latest_common_ms(&[vec![window(0..9, 10, 40), window(0..4, 10, 90)]]), Some(40));
        assert_eq!(latest_common_ms(&[vec![window(0..4, 10, 50), window(0..9, 45, 50)]]), Some(50));
    }
}
