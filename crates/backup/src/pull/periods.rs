//! Sums up which shards and times the backups of a repository can restore, for the agent's report to the cluster.

use plinth_protocol::backup::archive::{PERIODS_MAX, SavedPeriod};

/// Joins the periods of backups that have the same range and overlap, and returns the newest ones. The backups must be
/// in the order in which they were made. The last period then has the newest backup.
pub(super) fn merged(backups: impl IntoIterator<Item = SavedPeriod>) -> Vec<SavedPeriod> {
    let mut backups = Vec::from_iter(backups);
    // A copy from another repository can add an old backup after a newer one.
    backups.sort_by_key(|backup| backup.latest);
    let mut periods: Vec<SavedPeriod> = Vec::new();
    for mut newer in backups {
        while let Some(position) =
            periods.iter().position(|it| it.shards == newer.shards && newer.earliest <= it.latest)
        {
            newer.earliest = newer.earliest.min(periods.remove(position).earliest);
        }
        periods.push(newer);
    }
    periods.split_off(periods.len().saturating_sub(PERIODS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::backup::span::SpanName;
    use plinth_protocol::{GroupId, HybridTime};

    fn period(to: Option<u64>, earliest: u64, latest: u64) -> SavedPeriod {
        let shards = SpanName { from: None, to: to.map(GroupId) };
        SavedPeriod { shards, earliest: HybridTime(earliest), latest: HybridTime(latest) }
    }

    #[test]
    fn only_overlapping_backups_of_one_range_are_joined() {
        let backups = [period(None, 1, 2), period(None, 1, 5), period(None, 4, 6), period(None, 8, 9)];
        assert_eq!(merged(backups), [period(None, 1, 6), period(None, 8, 9)]);
        let narrowed = [period(None, 1, 5), period(Some(2), 1, 7), period(Some(3), 6, 7)];
        assert_eq!(merged(narrowed), narrowed);
        let many = merged((0..20).map(|number| period(None, 10 * number, 10 * number + 1)));
        assert_eq!((many.len(), many.last()), (PERIODS_MAX, Some(&period(None, 190, 191))));
    }
}
