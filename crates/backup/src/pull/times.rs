//! Checks the timestamps that the source cluster reports during a backup. The source may be hostile, so the backup
//! agent judges them by its own clock.

use crate::repository::{Summary, calendar_of};
use plinth_protocol::cluster::calendar::Calendar;
use plinth_protocol::{Failure, FailureKind, HybridTime};
use plinth_remote::date_text;

/// How far the source's time may be from the domain's clock: as far as that of a signed S3 request.
const SKEW_MAX_MS: u64 = 15 * 60_000;

fn skewed(time: HybridTime, side: &str) -> Failure {
    let (time, minutes) = (date_text(time.millis()), SKEW_MAX_MS / 60_000);
    let text = format!(
        "the cluster's time, {time}, is more than {minutes} minutes {side} the backup agent's clock: check the clocks of both"
    );
    Failure::new(FailureKind::Conflict, text)
}

/// Refuses a mark of the future. It would be the repository's latest time until that has come.
pub(super) fn check_mark(mark: HybridTime, now_ms: u64) -> Result<(), Failure> {
    if mark.millis() > now_ms.saturating_add(SKEW_MAX_MS) { Err(skewed(mark, "ahead of")) } else { Ok(()) }
}

/// Refuses a full backup that claims to restore a time before its run began.
pub(super) fn check_earliest(earliest: HybridTime, began_ms: u64) -> Result<(), Failure> {
    if earliest.millis() < began_ms.saturating_sub(SKEW_MAX_MS) { Err(skewed(earliest, "behind")) } else { Ok(()) }
}

/// Refuses a calendar that gives stored backups other dates, unless the agent's own clock bears that out. Otherwise the source
/// could make a restore to an earlier time bring back a later state.
pub(super) fn check_calendar(calendar: &Calendar, backups: &[Summary], now_ms: u64) -> Result<(), Failure> {
    let known = calendar_of(backups);
    let is_borne_out = |backup: &Summary| {
        let [old_ms, new_ms] = [&known, calendar].map(|it| it.date_ms(backup.latest).abs_diff(backup.created_ms));
        // A backup from the future shows that this machine's clock was ahead too.
        known.date(backup.latest) == calendar.date(backup.latest) || new_ms < old_ms || backup.created_ms > now_ms
    };
    if calendar.offset_ms() <= known.offset_ms() || backups.iter().all(is_borne_out) {
        return Ok(());
    }
    let text = "the cluster's time was corrected in a way that changes the dates of stored backups, and the backup agent's \
                clock does not bear that out. Unless the cluster is compromised, go on with a new repository";
    Err(Failure::new(FailureKind::Conflict, text))
}

/// Refuses a change that is dated into the backup that is being extended: that one was complete up to `sealed`.
pub(super) fn check_entry(entry: HybridTime, sealed: Option<HybridTime>) -> Result<(), Failure> {
    let text = "the cluster has sent a change of a time that is backed up already: it may be compromised";
    if Some(entry) <= sealed { Err(Failure::new(FailureKind::Conflict, text)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn a_correction_may_move_stored_backups_only_towards_the_agents_clock() {
        use plinth_protocol::cluster::calendar::Correction;
        let backup = |latest_ms, created_ms| Summary {
            id: crate::repository::BackupId([0; 8]),
            root: [0; 32],
            created_ms,
            earliest: HybridTime(1),
            latest: HybridTime::from_millis(latest_ms),
            blobs: 0,
            bytes: 0,
            manifest: String::new(),
            manifest_hash: [0; 32],
            lock_ms: None,
            shards: None,
            calendar: Calendar::default(),
        };
        let then_ms = NOW_MS - 60_000;
        let jump_ms = 12 * 60_000;
        let is_taken = |from_ms, backup| {
            let calendar = Calendar(vec![Correction { from_ms, skipped_ms: jump_ms }]);
            check_calendar(&calendar, &[backup], NOW_MS).is_ok()
        };
        assert!(is_taken(then_ms + 1, backup(then_ms, then_ms)), "a later jump");
        assert!(is_taken(then_ms - 5_000, backup(then_ms + jump_ms, then_ms)), "a backup after the jump");
        assert!(
            is_taken(then_ms - 5_000, backup(then_ms + jump_ms, then_ms + jump_ms)),
            "the agent's clock was wrong too"
        );
        assert!(!is_taken(then_ms - 5_000, backup(then_ms, then_ms)), "a jump that never was");
    }

    #[test]
    fn a_mark_of_the_future_is_refused() {
        let check = |ms| check_mark(HybridTime::from_millis(ms), NOW_MS);
        assert!(check(1).is_ok() && check(NOW_MS + SKEW_MAX_MS).is_ok());
        assert!(check(NOW_MS + SKEW_MAX_MS + 1).unwrap_err().text.contains("ahead of"));
        assert!(check_mark(HybridTime(u64::MAX), NOW_MS).is_err());
    }

    #[test]
    fn a_full_backup_of_the_past_is_refused() {
        let check = |ms| check_earliest(HybridTime::from_millis(ms), NOW_MS);
        assert!(check(NOW_MS - SKEW_MAX_MS).is_ok() && check(2 * NOW_MS).is_ok());
        assert!(check(NOW_MS - SKEW_MAX_MS - 1).unwrap_err().text.contains("behind"));
    }

    #[test]
    fn a_change_within_the_last_backup_is_refused() {
        let check = |entry, sealed: Option<u64>| check_entry(HybridTime(entry), sealed.map(HybridTime)).is_ok();
        assert_eq!([check(0, None), check(11, Some(10)), check(10, Some(10))], [true, true, false]);
    }
}
