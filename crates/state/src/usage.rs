//! Usage: the system group's sums of requests and stored bytes, and each shard's count of bytes by storage class.
//!
//! | family   | key                                                     | row            |
//! |----------|---------------------------------------------------------|----------------|
//! | registry | 243, day 8, account, 00, bucket, 00, class 1            | [`UsageRow`]   |
//! | registry | 244, account, 00, bucket, 00, class 1                   | [`Stored`]     |
//! | registry | 245, stream 16                                          | [`LastReport`] |
//! | registry | 246, the share's name in the directory                  | [`ShareUse`]   |
//! | state    | 239, bucket id 8, class 1                               | [`ClassBytes`] |
//!
//! Numbers are big-endian. Backups have none of these rows: they change every few seconds, also in an idle cluster.

use crate::StateError;
use crate::machine::apply::Apply;
use crate::machine::paging::{Taken, each_row, read};
use crate::store::row_keys::{self, registry};
use crate::store::{Cursor, Family, KeyRange, View, rows};
use plinth_protocol::iam::{EntityKey, EntityKind};
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Outcome, RULES_METERED};
use plinth_protocol::object::class::StorageClass;
use plinth_protocol::usage::*;
use plinth_protocol::{BucketId, record};

/// Old rows that one command removes at most: more than it usually adds.
const TRIM_ROWS_MAX: usize = 2 * USAGE_LINES_MAX;
/// The longest time without a sample that is counted. It bounds what a jump of the clock can add to a bill.
const GAP_MS_MAX: u64 = 3 * DAY_HOURS * HOUR_MS;

record! {
    /// The last sample of a key that stores bytes.
    pub struct Stored {
        1 => key: UsageKey,
        2 => bytes: u64,
        3 => since_ms: u64,
    }
}

record! {
    /// The last report of a stream.
    pub struct LastReport {
        1 => number: u64,
        2 => day: u64,
    }
}

fn key_bytes(key: &UsageKey) -> Vec<u8> {
    [key.account.as_bytes(), &[0], key.bucket.as_bytes(), &[0, key.class as u8]].concat()
}

fn day_key(day: u64, rest: &[u8]) -> Vec<u8> {
    [&[registry::USAGE][..], &day.to_be_bytes(), rest].concat()
}

fn stored_key(key: &UsageKey) -> Vec<u8> {
    [&[registry::STORED][..], &key_bytes(key)].concat()
}

pub(crate) fn share_use_key(name: &str) -> Vec<u8> {
    [&[registry::SHARE_USE], name.as_bytes()].concat()
}

impl<V: View> Apply<'_, V> {
    fn today(&self) -> u64 {
        self.date_ms() / HOUR_MS / DAY_HOURS
    }

    pub(crate) fn report_traffic(&mut self, report: &TrafficReport) -> Result<Outcome, StateError> {
        let place = [&[registry::USAGE_STREAM][..], &report.stream.to_be_bytes()].concat();
        match self.read::<LastReport>(Family::Registry, &place)? {
            Some(last) if last.number >= report.number => return Ok(Outcome::Done),
            Some(_) => {}
            None => self.forget_streams(place.clone())?,
        }
        self.put(Family::Registry, place, &LastReport { number: report.number, day: self.today() });
        for TrafficLine { hour, key, share, usage } in &report.lines {
            // A gateway's clock may be ahead.
            let hour = (*hour).min(self.date_ms() / HOUR_MS);
            self.add_usage(hour, key, &Usage { byte_ms: 0, ..*usage })?;
            let Some(name) = share else { continue };
            let share = EntityKey { account: key.account.clone(), kind: EntityKind::Share, name: name.clone() };
            if self.entity(&share)?.is_some() {
                let old: ShareUse = self.read(Family::Registry, &share_use_key(name))?.unwrap_or_default();
                let (requests, bytes) =
                    (old.requests.saturating_add(usage.reads), old.bytes.saturating_add(usage.bytes_out));
                let new = ShareUse { requests, bytes, last_hour: old.last_hour.max(Some(hour)) };
                self.put(Family::Registry, share_use_key(name), &new);
            }
        }
        self.trim_usage()
    }

    pub(crate) fn sample_storage(&mut self, sizes: &[(UsageKey, u64)]) -> Result<Outcome, StateError> {
        let now_ms = self.date_ms();
        for (key, bytes) in sizes {
            if let Some(last) = self.read::<Stored>(Family::Registry, &stored_key(key))? {
                let mut from_ms = last.since_ms.max(now_ms.saturating_sub(GAP_MS_MAX));
                while from_ms < now_ms {
                    let hour = from_ms / HOUR_MS;
                    let to_ms = now_ms.min((hour + 1) * HOUR_MS);
                    let byte_ms = u128::from(last.bytes) * u128::from(to_ms - from_ms);
                    self.add_usage(hour, key, &Usage { byte_ms, ..Usage::default() })?;
                    from_ms = to_ms;
                }
            }
            match *bytes {
                0 => self.batch.delete(Family::Registry, stored_key(key)),
                bytes => {
                    self.put(Family::Registry, stored_key(key), &Stored { key: key.clone(), bytes, since_ms: now_ms })
                }
            }
        }
        self.trim_usage()
    }

    fn add_usage(&mut self, hour: u64, key: &UsageKey, usage: &Usage) -> Result<(), StateError> {
        let place = day_key(hour / DAY_HOURS, &key_bytes(key));
        let empty = || UsageRow { key: key.clone(), hours: Default::default() };
        let mut row = self.read(Family::Registry, &place)?.unwrap_or_else(empty);
        row.hours.entry((hour % DAY_HOURS) as u8).or_default().add(usage);
        self.put(Family::Registry, place, &row);
        Ok(())
    }

    /// Returns the first day whose usage is kept. Nothing expires while a jump of the clock is not confirmed.
    fn first_kept_day(&self) -> u64 {
        if self.shard.record.expiry_held_ms.is_some() { 0 } else { self.today().saturating_sub(USAGE_DAYS) }
    }

    fn trim_usage(&mut self) -> Result<Outcome, StateError> {
        let old = KeyRange { start: vec![registry::USAGE], end: Some(day_key(self.first_kept_day(), &[])) };
        for (place, _) in self.scan(Family::Registry, &old, TRIM_ROWS_MAX)? {
            self.batch.delete(Family::Registry, place);
        }
        Ok(Outcome::Done)
    }

    /// Removes old streams near a new one. Ids are random, so each stream gets its turn.
    fn forget_streams(&mut self, start: Vec<u8>) -> Result<(), StateError> {
        let near = KeyRange { start, ..KeyRange::of_prefix(&[registry::USAGE_STREAM]) };
        for (place, row) in self.scan(Family::Registry, &near, TRIM_ROWS_MAX)? {
            if rows::decode::<LastReport>(Family::Registry, &row)?.day < self.first_kept_day() {
                self.batch.delete(Family::Registry, place);
            }
        }
        Ok(())
    }

    /// Adds to a bucket's bytes of a class, modulo 2⁶⁴. `STANDARD` is the rest of the bucket's bytes, and costs no row.
    pub(crate) fn count_class(&mut self, bucket: BucketId, class: StorageClass, by: u64) -> Result<(), StateError> {
        if class == StorageClass::Standard || !self.follows(RULES_METERED) {
            return Ok(());
        }
        let place = [&[row_keys::CLASS_BYTES][..], &bucket.0.to_be_bytes(), &[class as u8]].concat();
        match self.read::<ClassBytes>(Family::State, &place)?.map_or(0, |row| row.bytes).wrapping_add(by) {
            0 => self.batch.delete(Family::State, place),
            bytes => self.put(Family::State, place, &ClassBytes { bucket, class, bytes }),
        }
        Ok(())
    }

    /// Leaves all counts to the other half of a split, so that the sum over all shards stays as it is.
    pub(crate) fn leave_class_bytes(&mut self) -> Result<(), StateError> {
        for (place, _) in self.scan(Family::State, &KeyRange::of_prefix(&[row_keys::CLASS_BYTES]), usize::MAX)? {
            self.batch.delete(Family::State, place);
        }
        Ok(())
    }
}

/// Answers [`UsageQuery`].
pub(crate) fn page<V: View>(view: &V, query: &UsageQuery) -> Result<UsagePage, StateError> {
    let (day, first) = (query.from_hour / DAY_HOURS, query.from_hour % DAY_HOURS);
    let wanted = first..query.to_hour.saturating_sub(day * DAY_HOURS);
    let account = query.account.as_ref().map(|name| [name.as_bytes(), &[0]].concat());
    let mut range = KeyRange::of_prefix(&day_key(day, &account.unwrap_or_default()));
    if let Some(after) = &query.after {
        range.start = range.start.max([day_key(day, &key_bytes(after)), vec![0]].concat());
    }
    let mut rows = Vec::new();
    let more = range.contains(&range.start)
        && each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
            let UsageRow { key, hours } = rows::decode(Family::Registry, row)?;
            let mut row = UsageRow { key, hours: Default::default() };
            for (hour, usage) in hours.iter().filter(|(hour, _)| wanted.contains(&u64::from(**hour))) {
                row.hours.entry(if query.is_hourly { *hour } else { first as u8 }).or_default().add(usage);
            }
            rows.push(row);
            Ok(Taken::Line)
        })?;
    Ok(UsagePage { rows, more })
}

pub(crate) fn stored_keys<V: View>(view: &V, after: Option<&UsageKey>) -> Result<Vec<UsageKey>, StateError> {
    let (mut range, mut keys) = (KeyRange::of_prefix(&[registry::STORED]), Vec::new());
    range.start = after.map_or(range.start, |after| [stored_key(after), vec![0]].concat());
    each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
        keys.push(rows::decode::<Stored>(Family::Registry, row)?.key);
        Ok(Taken::Line)
    })?;
    Ok(keys)
}

pub(crate) fn share_uses<V: View>(view: &V, names: &[String]) -> Result<Vec<ShareUse>, StateError> {
    let one = |name: &String| Ok(read(view, Family::Registry, &share_use_key(name))?.unwrap_or_default());
    names.iter().take(USAGE_LINES_MAX).map(one).collect()
}

pub(crate) fn class_bytes<V: View>(view: &V) -> Result<Vec<ClassBytes>, StateError> {
    let (mut cursor, mut all) =
        (view.cursor(Family::State, &KeyRange::of_prefix(&[row_keys::CLASS_BYTES]))?, Vec::new());
    while let Some((_, row)) = cursor.item() {
        all.push(rows::decode(Family::State, row)?);
        cursor.step()?;
    }
    Ok(all)
}
