//! What a group knows about its own time: the gaps in its log, and the corrections that leave some of them out of the dates.

use crate::StateError;
use crate::machine::TIME_GAP_MS_MAX;
use crate::machine::apply::{Apply, decided, refuse};
use crate::store::View;
use crate::store::rows::{ClockRow, ShardRow};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::calendar::{CORRECTIONS_MAX, Calendar, ClockNote, GAP_MS_MIN, LogGap};
use plinth_protocol::meta::{Outcome, RefusalKind};

/// Most gaps that a group remembers.
const GAPS_MAX: usize = 8;
/// How much earlier than the system group a shard may be founded, or jump.
const SYSTEM_SLACK_MS: u64 = 60_000;
/// The most that a lead counts as a jump without a gap in the log. Clocks that are behind look the same, and must not prolong all
/// locks by years.
const PRESUMED_JUMP_MS_MAX: u64 = 24 * 3_600_000;

/// The calendar of a group that has heard of no correction.
static UNCORRECTED: Calendar = Calendar(Vec::new());

impl ShardRow {
    /// Returns the corrections that the group knows.
    pub fn calendar(&self) -> &Calendar {
        self.clock.as_ref().map_or(&UNCORRECTED, |clock| &clock.note.calendar)
    }

    /// Returns how far the group's stamps are known to be ahead of the true time.
    pub(crate) fn ahead_ms(&self) -> u64 {
        self.calendar().offset_ms().max(self.clock.as_ref().and_then(|clock| clock.note.lead_ms).unwrap_or(0))
    }

    /// Returns the length of a jump that is known to be false, and is not corrected yet. Clocks that are behind look the same, so
    /// no more counts than the log has gaps.
    pub(crate) fn false_jump_ms(&self) -> u64 {
        let gaps_ms = self.clock.iter().flat_map(|clock| &clock.gaps).map(|gap| gap.length_ms()).sum();
        self.uncorrected_lead_ms().min(gaps_ms)
    }

    /// Returns how far the group's dates are ahead of the voters' clocks, if that is as long as a jump.
    pub(crate) fn uncorrected_lead_ms(&self) -> u64 {
        let lead_ms = self.ahead_ms() - self.calendar().offset_ms();
        if lead_ms > GAP_MS_MIN { lead_ms } else { 0 }
    }

    /// Returns the part of that lead which retentions wait for although the log has no gap: a cluster can be founded under wrong
    /// clocks.
    pub(crate) fn presumed_jump_ms(&self) -> u64 {
        self.uncorrected_lead_ms().min(PRESUMED_JUMP_MS_MAX)
    }

    /// Returns how much of the latest jumps a new retention must wait for: they are unconfirmed, or known to be false.
    pub(crate) fn doubted_jumps_ms(&self) -> u64 {
        self.false_jump_ms().max(self.presumed_jump_ms()).max(self.expiry_held_ms.unwrap_or(0))
    }

    /// Returns how much of the jumps since a lock was set has been corrected. `jumped_ms` is the sum of jumps at that time.
    pub(crate) fn corrected_since_ms(&self, jumped_ms: u64) -> u64 {
        let corrections = self.clock.iter().flat_map(|clock| &clock.corrections);
        corrections.map(|(then_ms, skipped_ms)| then_ms.saturating_sub(jumped_ms).min(*skipped_ms)).sum()
    }
}

impl<V: View> Apply<'_, V> {
    /// Returns the group's calendar.
    pub(crate) fn calendar(&self) -> &Calendar {
        self.shard.record.calendar()
    }

    /// Returns the entry's date in milliseconds since 1970.
    pub(crate) fn date_ms(&self) -> u64 {
        self.calendar().date_ms(self.now)
    }

    /// Returns the earliest date that the entry may have, if the jumps that nobody has confirmed are wrong.
    pub(crate) fn earliest_date_ms(&self) -> u64 {
        let unconfirmed_ms = self.expiry_now.before(self.calendar().offset_ms()).millis();
        unconfirmed_ms.min(self.now.before(self.shard.record.ahead_ms()).millis())
    }

    /// Remembers the time since the entry before, if that was long. Of too many gaps, the shortest is forgotten.
    pub(crate) fn remember_gap(&mut self, gap_ms: u64) {
        let Some(clock) = self.shard.record.clock.as_mut().filter(|_| gap_ms > GAP_MS_MIN) else { return };
        let shortest = clock.gaps.iter().enumerate().min_by_key(|(_, gap)| gap.length_ms()).map(|(place, _)| place);
        if let Some(place) = shortest.filter(|_| clock.gaps.len() >= GAPS_MAX) {
            clock.gaps.remove(place);
        }
        // The system group may keep the true time for a moment, until its shards' jump draws it along. Their gaps bound a correction.
        let slack_ms = if self.group == GROUP_SYSTEM { SYSTEM_SLACK_MS } else { 0 };
        clock.gaps.push(LogGap {
            from_ms: self.now.millis().saturating_sub(gap_ms + slack_ms).max(1),
            to_ms: self.now.millis(),
        });
    }

    /// Remembers that no entry lies before this one, since a cluster can be founded under wrong clocks too.
    pub(crate) fn remember_founding(&mut self) {
        let gap = LogGap { from_ms: 0, to_ms: self.now.before(SYSTEM_SLACK_MS).millis() };
        self.shard.record.clock = Some(ClockRow { gaps: vec![gap], ..ClockRow::default() });
    }

    /// Takes a leader's note. From the first one on, the group remembers its gaps.
    pub(crate) fn note_clock(&mut self, note: &ClockNote) -> Outcome {
        self.shard.record.clock.get_or_insert_default().note.lead_ms = note.lead_ms;
        self.adopt(&note.calendar);
        self.count_presumed_jump();
        Outcome::Done
    }

    /// Corrects the cluster's time. The shards' leaders pass the new calendar on.
    pub(crate) fn correct_time(&mut self, calendar: &Calendar) -> Result<Outcome, StateError> {
        let mut header = decided!(self.header());
        let known = &header.record.calendar;
        if !calendar.includes(known) {
            return Ok(refuse(RefusalKind::StaleEpoch, "the time has been corrected meanwhile; see plinth status"));
        }
        let gaps = self.shard.record.clock.as_ref().map_or(&[][..], |clock| &clock.gaps);
        let is_allowed = |correction| known.0.contains(correction) || gaps.iter().any(|gap| gap.contains(correction));
        if !calendar.0.iter().all(is_allowed) {
            return Ok(refuse(RefusalKind::Invalid, "only a jump of the cluster's time can be corrected"));
        }
        if calendar != known {
            header.record.calendar = calendar.clone();
            self.bump_epoch(header);
            self.adopt(calendar);
        }
        Ok(Outcome::Done)
    }

    /// Takes a calendar, unless its dates are no earlier: a date that goes forward again could end a lock early.
    fn adopt(&mut self, calendar: &Calendar) {
        let shard = &mut self.shard.record;
        let skipped_ms = calendar.offset_ms().saturating_sub(shard.calendar().offset_ms());
        let Some(clock) = shard.clock.as_mut().filter(|_| skipped_ms > 0) else { return };
        clock.note.calendar = calendar.clone();
        if let Some(jumped_ms) = shard.jumped_ms.filter(|_| clock.corrections.len() < CORRECTIONS_MAX) {
            clock.corrections.push((jumped_ms, skipped_ms));
        }
        // The corrected part of a jump needs no confirmation any more.
        let held_ms = shard.expiry_held_ms.map(|held_ms| held_ms.saturating_sub(skipped_ms));
        shard.expiry_held_ms = held_ms.filter(|held_ms| *held_ms > TIME_GAP_MS_MAX);
        self.expiry_now = self.now.before(shard.expiry_held_ms.unwrap_or(0));
    }
}
