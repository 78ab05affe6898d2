//! Converts between the stamps of log entries and dates.
//!
//! Stamps never go back, because the order of versions, leases and garbage collection rest on them. So if wrong clocks have made
//! the stamps jump ahead, a [`Correction`] leaves that jump out of the dates instead. Whatever shows a time, accepts one, or
//! compares one with another machine's goes through the cluster's [`Calendar`]. Without corrections, a stamp is its own date.

use crate::ids::HybridTime;
use crate::record;
use crate::wire::{Wire, WireError};
use std::borrow::Cow;

/// Most corrections of one cluster.
pub const CORRECTIONS_MAX: usize = 64;
/// A longer time between two entries of a log counts as a gap. A shard's leader writes an entry each minute.
pub const GAP_MS_MIN: u64 = 10 * 60 * 1000;
/// From this difference on, the cluster's time is reported as ahead of the voters' clocks.
pub const AHEAD_MS_MIN: u64 = 60 * 1000;
/// The dates that are left for skipped stamps. Replicas and restored versions can have such stamps, and must keep their order.
const SQUEEZED_MS: u64 = 1000;
/// The end of all dates that a calendar accepts, so that no sum overflows: the year 6429.
const DATE_MS_MAX: u64 = 1 << 47;

/// Returns the difference of two clocks in hours and minutes: `7 h 0 min`.
pub fn hours_text(milliseconds: u64) -> String {
    let minutes = milliseconds.saturating_add(30_000) / 60_000;
    format!("{} h {} min", minutes / 60, minutes % 60)
}

record! {
    /// A time in which a group's log has no entry: its voters were down, or their clocks have jumped.
    #[derive(Copy)]
    pub struct LogGap {
        /// The stamp before it, in milliseconds. It is 0 for the time before the cluster's founding.
        1 => from_ms: u64,
        2 => to_ms: u64,
    }
}

record! {
    /// A range of stamps that dates leave out. It lies within a [`LogGap`].
    #[derive(Copy)]
    pub struct Correction {
        /// The first stamp, in milliseconds.
        1 => from_ms: u64,
        /// By how much the dates of all later stamps go back.
        2 => skipped_ms: u64,
    }
}

record! {
    /// What a group's leader knows about the time. Locks depend on it, so it must reach all replicas through the log.
    #[derive(Default)]
    pub struct ClockNote {
        1 => calendar: Calendar,
        /// How far the stamps are ahead of the voters' clocks, if the calendar does not explain that.
        2 => lead_ms: Option<u64>,
    }
}

impl LogGap {
    /// Returns its length.
    pub fn length_ms(self) -> u64 {
        self.to_ms.saturating_sub(self.from_ms)
    }

    /// Returns the longest part that it has in common with one of another log's gaps.
    pub fn shared_with(self, others: &[LogGap]) -> Option<LogGap> {
        let shared =
            |other: &LogGap| LogGap { from_ms: self.from_ms.max(other.from_ms), to_ms: self.to_ms.min(other.to_ms) };
        others.iter().map(shared).filter(|gap| gap.length_ms() > 0).max_by_key(|gap| gap.length_ms())
    }

    /// Returns whether a correction lies within it.
    pub fn contains(self, correction: &Correction) -> bool {
        self.from_ms <= correction.from_ms && correction.end_ms() <= self.to_ms
    }
}

impl Correction {
    /// Returns the first stamp after it, in milliseconds.
    fn end_ms(&self) -> u64 {
        self.from_ms.saturating_add(self.skipped_ms).saturating_add(SQUEEZED_MS)
    }

    /// Returns its first stamp, its length in stamps, and its length in dates.
    fn extent(&self) -> (u64, u64, u64) {
        let [from, end, squeezed] = [self.from_ms, self.end_ms(), SQUEEZED_MS].map(|ms| HybridTime::from_millis(ms).0);
        (from, end.saturating_sub(from).max(squeezed), squeezed)
    }

    fn date(&self, stamp: HybridTime) -> HybridTime {
        let (from, stamps, dates) = self.extent();
        match stamp.0.checked_sub(from) {
            None => stamp,
            Some(since) if since >= stamps => stamp.before(self.skipped_ms),
            Some(since) => HybridTime(from + (u128::from(since) * u128::from(dates) / u128::from(stamps)) as u64),
        }
    }

    fn stamp(&self, date: HybridTime) -> HybridTime {
        let (from, stamps, dates) = self.extent();
        match date.0.checked_sub(from) {
            None => date,
            Some(since) if since >= dates => date.after(self.skipped_ms),
            Some(since) => {
                let scaled = (u128::from(since) * u128::from(stamps)).div_ceil(u128::from(dates));
                HybridTime(from.saturating_add(scaled as u64))
            }
        }
    }
}

/// One type for both directions, so that the walk through a record is compiled once.
type Convert<'a> = dyn Fn(u64) -> u64 + 'a;

/// The corrections of a cluster's time, in the order of their stamps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Calendar(pub Vec<Correction>);

impl Calendar {
    /// Returns by how much new stamps are ahead of their dates. Each correction raises it.
    pub fn offset_ms(&self) -> u64 {
        self.0.iter().map(|it| it.skipped_ms).fold(0, u64::saturating_add)
    }

    /// Returns the date of a stamp. A later stamp never has an earlier date. The last stamp stands for "never", and stays.
    pub fn date(&self, stamp: HybridTime) -> HybridTime {
        if stamp.0 == u64::MAX { stamp } else { self.0.iter().rev().fold(stamp, |time, it| it.date(time)) }
    }

    /// Returns the date of a stamp in milliseconds since 1970.
    pub fn date_ms(&self, stamp: HybridTime) -> u64 {
        self.date(stamp).millis()
    }

    /// Returns the first stamp that has a date.
    pub fn stamp(&self, date: HybridTime) -> HybridTime {
        self.0.iter().fold(date, |time, it| it.stamp(time))
    }

    /// Returns the stamp whose date is so much earlier than that of another one.
    pub fn before(&self, stamp: HybridTime, milliseconds: u64) -> HybridTime {
        self.stamp(self.date(stamp).before(milliseconds)).min(stamp)
    }

    /// Returns the milliseconds that have really passed between two stamps, or 0 if the second is the earlier one.
    pub fn between_ms(&self, from: HybridTime, to: HybridTime) -> u64 {
        self.date_ms(to).saturating_sub(self.date_ms(from))
    }

    /// Replaces every stamp in a record by its date, for people or for another cluster.
    pub fn dated<T: Wire>(&self, mut record: T) -> T {
        if !self.0.is_empty() {
            record.map_times::<Convert<'_>>(&|stamp| self.date(HybridTime(stamp)).0);
        }
        record
    }

    /// As [`Calendar::dated`], but copies the record only if there are corrections.
    pub fn as_dated<'a, T: Wire + Clone>(&self, record: &'a T) -> Cow<'a, T> {
        if self.0.is_empty() { Cow::Borrowed(record) } else { Cow::Owned(self.dated(record.clone())) }
    }

    /// Replaces every date in a record that comes from outside by its stamp.
    pub fn stamped<T: Wire>(&self, mut record: T) -> T {
        if !self.0.is_empty() {
            record.map_times::<Convert<'_>>(&|date| self.stamp(HybridTime(date)).0);
        }
        record
    }

    /// Returns whether it has all corrections of another calendar.
    pub fn includes(&self, other: &Calendar) -> bool {
        other.0.iter().all(|it| self.0.contains(it))
    }

    /// Returns this calendar with up to `ahead_ms` more left out. It skips only what lies within the gaps, which are oldest first.
    ///
    /// Nothing says which gap was the jump, so it takes the latest ones first. That never reaches an outage before the jump, whose
    /// dates were right. What is too short to have left a gap of its own is left to the steering of the clock.
    pub fn corrected(&self, ahead_ms: u64, gaps: &[LogGap]) -> Calendar {
        let mut calendar = self.clone();
        let mut left_ms = ahead_ms;
        for gap in gaps.iter().rev().map(|gap| self.unused_part(*gap)) {
            let skipped_ms = left_ms.min(gap.length_ms().saturating_sub(SQUEEZED_MS));
            if left_ms > GAP_MS_MIN && skipped_ms > 0 && calendar.0.len() < CORRECTIONS_MAX {
                // The range ends with its gap, so the dates before it go on to the true time of the voters' start.
                calendar.0.push(Correction { from_ms: gap.to_ms - SQUEEZED_MS - skipped_ms, skipped_ms });
                left_ms -= skipped_ms;
            }
        }
        calendar.0.sort_by_key(|it| it.from_ms);
        calendar
    }

    /// Returns the part of a gap that lies before the corrections in it.
    fn unused_part(&self, gap: LogGap) -> LogGap {
        let first = self.0.iter().find(|it| it.end_ms() > gap.from_ms);
        LogGap { to_ms: first.map_or(gap.to_ms, |it| it.from_ms.min(gap.to_ms)), ..gap }
    }

    /// Checks the limits, and that the corrections are in order and apart.
    pub fn check(&self) -> Result<(), WireError> {
        let are_apart = self.0.windows(2).all(|pair| pair[0].end_ms() <= pair[1].from_ms);
        let are_in_range = self.0.iter().all(|it| it.skipped_ms > 0 && it.end_ms() <= DATE_MS_MAX);
        match self.0.len() <= CORRECTIONS_MAX && are_apart && are_in_range {
            true => Ok(()),
            false => Err(WireError::OutOfRange("calendar")),
        }
    }
}

impl Wire for Calendar {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn decode(input: &[u8]) -> Result<Self, WireError> {
        let calendar = Calendar(Wire::decode(input)?);
        calendar.check().map(|()| calendar)
    }

    fn is_absent(&self) -> bool {
        self.0.is_empty()
    }

    fn absent() -> Option<Self> {
        Some(Calendar::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::{ChangeTimes, Origin};

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 1_800_000_000_000;

    fn at(ms: u64) -> HybridTime {
        HybridTime::from_millis(ms)
    }

    fn gap(from_ms: u64, length_ms: u64) -> LogGap {
        LogGap { from_ms, to_ms: from_ms + length_ms }
    }

    #[test]
    fn dates_before_a_jump_stay_and_those_after_it_go_back() {
        let jump = gap(NOON, 7 * HOUR + 90_000);
        let calendar = Calendar::default().corrected(7 * HOUR, &[jump]);
        assert_eq!(calendar.offset_ms(), 7 * HOUR);
        assert_eq!(calendar.date(at(NOON)), at(NOON));
        assert_eq!(calendar.date(at(jump.to_ms).next()), at(NOON + 90_000).next());
        assert_eq!(calendar.stamp(at(NOON + 91_000)), at(jump.to_ms + 1000));
        assert_eq!(calendar.between_ms(at(NOON), at(jump.to_ms)), 90_000);
        assert_eq!(calendar.before(at(jump.to_ms), 100_000), at(NOON - 10_000));
        for end in [HybridTime(0), HybridTime(u64::MAX)] {
            assert_eq!((calendar.date(end), calendar.stamp(end)), (end, end));
        }
    }

    #[test]
    fn the_order_stays_and_every_date_has_a_stamp() {
        let gaps = [gap(NOON, 8 * HOUR), gap(NOON + 9 * HOUR, 2 * HOUR)];
        let calendar = Calendar::default().corrected(9 * HOUR, &gaps);
        assert_eq!((calendar.0.len(), calendar.offset_ms(), calendar.check()), (2, 9 * HOUR, Ok(())));
        let times = Vec::from_iter((0..50_000).map(|step| at(NOON - HOUR + step * 997)));
        assert!(times.windows(2).all(|pair| calendar.date(pair[0]) < calendar.date(pair[1])));
        assert!(times.iter().all(|date| calendar.date(calendar.stamp(*date)) == *date));
    }

    #[test]
    fn no_more_is_skipped_than_the_gaps_have() {
        let gaps = [gap(NOON, HOUR), gap(NOON + 2 * HOUR, 3 * HOUR)];
        assert_eq!(Calendar::default().corrected(HOUR, &[]), Calendar::default());
        let first = Calendar::default().corrected(2 * HOUR, &gaps);
        assert!(matches!(first.0[..], [only] if gaps[1].contains(&only)));
        let second = first.corrected(100 * HOUR, &gaps);
        assert!(second.includes(&first) && second.check().is_ok());
        assert_eq!(second.offset_ms(), 4 * HOUR - 3 * SQUEEZED_MS);
        assert_eq!(second.corrected(HOUR, &gaps), second);
    }

    #[test]
    fn an_outage_before_the_jumps_is_never_taken_for_one() {
        let outage = gap(NOON, 20 * HOUR);
        let first = gap(NOON + 30 * HOUR, HOUR + 5000);
        let second = gap(NOON + 32 * HOUR, HOUR + 5000);
        // Six minutes have left no gap.
        assert_eq!(Calendar::default().corrected(HOUR / 10, &[outage]), Calendar::default());
        let calendar = Calendar::default().corrected(2 * HOUR + HOUR / 10, &[outage, first, second]);
        assert!(matches!(calendar.0[..], [one, other] if first.contains(&one) && second.contains(&other)));
    }

    #[test]
    fn a_gap_shrinks_to_what_another_log_has_too() {
        let own = gap(NOON, 8 * HOUR);
        assert_eq!(own.shared_with(&[gap(0, HOUR), gap(NOON + HOUR, 6 * HOUR)]), Some(gap(NOON + HOUR, 6 * HOUR)));
        assert_eq!(own.shared_with(&[gap(0, HOUR)]), None);
    }

    #[test]
    fn all_times_of_a_record_are_converted() {
        let calendar = Calendar::default().corrected(HOUR, &[gap(NOON, 2 * HOUR)]);
        let record = |time| {
            let origin = Origin { time, location: "hanoi".into() };
            (vec![Box::new(origin)], ChangeTimes { tags: Some(time), retention: None, legal_hold: Some(at(NOON)) })
        };
        assert_eq!(calendar.dated(record(at(NOON + 3 * HOUR))), record(at(NOON + 2 * HOUR)));
        assert_eq!(calendar.stamped(record(at(NOON + 2 * HOUR))), record(at(NOON + 3 * HOUR)));
    }

    #[test]
    fn corrections_that_overlap_or_overflow_are_not_read() {
        let correction = |from_ms, skipped_ms| Correction { from_ms, skipped_ms };
        for corrections in [vec![correction(NOON, HOUR), correction(NOON + 1, HOUR)], vec![correction(NOON, u64::MAX)]]
        {
            assert!(Calendar::decode(&corrections.to_wire()).is_err());
        }
    }
}
