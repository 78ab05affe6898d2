//! Reports usage to the system group, and sums it up by month.

use crate::client::{Client, unexpected};
use plinth_protocol::meta::{Outcome, Query, Reply};
use plinth_protocol::usage::*;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;
use time::{Date, UtcDateTime};
use tokio::time::Instant;

/// How long one page or one commit may take.
const USAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Most lines of a month's usage.
const LINES_MAX: usize = 200_000;
/// The hours by which the time zones of the world are ahead of UTC.
const OFFSETS: RangeInclusive<i8> = -12..=14;

/// A month of the calendar in some time zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Month {
    /// Such as `2027-01`.
    pub name: String,
    /// Its hours since 1970.
    pub hours: Range<u64>,
}

impl Month {
    /// Reads a month such as `2027-01`; without one, it returns the present month. Fails with a text for people.
    pub fn read(text: Option<&str>, utc_offset: i8, now_ms: u64) -> Result<Month, String> {
        if !OFFSETS.contains(&utc_offset) {
            return Err("the offset from UTC is -12 to 14 hours".into());
        }
        let named = |text: &str| {
            let (year, month) = text.trim().split_once('-').filter(|(year, _)| year.len() == 4)?;
            Date::from_calendar_date(year.parse().ok()?, month.parse::<u8>().ok()?.try_into().ok()?, 1).ok()
        };
        let now = UtcDateTime::from_unix_timestamp((now_ms / 1000) as i64 + 3600 * i64::from(utc_offset));
        let month = text.map_or_else(|| now.ok()?.date().replace_day(1).ok(), named).and_then(|first| {
            let start =
                u64::try_from(first.midnight().as_utc().unix_timestamp() / 3600 - i64::from(utc_offset)).ok()?;
            let end = start + DAY_HOURS * u64::from(first.month().length(first.year()));
            Some(Month { name: format!("{}-{:02}", first.year(), first.month() as u8), hours: start..end })
        });
        month.ok_or_else(|| "write a month as its year and its number, such as 2027-01".into())
    }
}

/// The time that one line of usage covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grain {
    /// The whole month.
    Month,
    /// A day in the month's time zone.
    Day,
    /// An hour.
    Hour,
}

impl Client {
    /// Commits a report. After a failure, the same report can be sent again.
    pub async fn report_usage(&self, command: UsageCommand) -> Result<(), Failure> {
        match self.mutate(GROUP_SYSTEM, command.into(), None, Instant::now() + USAGE_TIMEOUT).await? {
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Conflict, refusal.text)),
            _ => Ok(()),
        }
    }

    /// Returns the usage of a month, by its key and the first hour of each line.
    pub async fn usage(
        &self,
        month: &Month,
        account: Option<&str>,
        grain: Grain,
    ) -> Result<BTreeMap<(UsageKey, u64), Usage>, Failure> {
        let (Range { start, end }, mut lines) = (month.hours.clone(), BTreeMap::<_, Usage>::new());
        let (account, is_hourly) = (account.map(Into::into), grain != Grain::Month);
        let mut query = UsageQuery { from_hour: start, to_hour: end, account, after: None, is_hourly };
        while query.from_hour < end {
            let reply = self.query(GROUP_SYSTEM, Query::Usage(query.clone()), Instant::now() + USAGE_TIMEOUT).await?;
            let Reply::Usage(page) = reply else { return Err(unexpected("Usage")) };
            let midnight = query.from_hour - query.from_hour % DAY_HOURS;
            for (key, (hour, usage)) in page.rows.iter().flat_map(|row| row.hours.iter().map(|it| (&row.key, it))) {
                let hour = midnight + u64::from(*hour);
                let first = match grain {
                    Grain::Month => start,
                    Grain::Day => hour - hour.saturating_sub(start) % DAY_HOURS,
                    Grain::Hour => hour,
                };
                lines.entry((key.clone(), first)).or_default().add(usage);
            }
            if lines.len() > LINES_MAX {
                let text = format!("that is more than {LINES_MAX} lines: ask for one account, or for longer periods");
                return Err(Failure::new(FailureKind::Invalid, text));
            }
            query.after = page.rows.last().filter(|_| page.more).map(|last| last.key.clone());
            if query.after.is_none() {
                query.from_hour = midnight + DAY_HOURS;
            }
        }
        Ok(lines)
    }

    /// Returns the use of each of some shares, which have their names in the directory.
    pub async fn share_uses(&self, names: &[String]) -> Result<Vec<ShareUse>, Failure> {
        let mut all = Vec::new();
        for some in names.chunks(USAGE_LINES_MAX) {
            match self.query(GROUP_SYSTEM, Query::ShareUses(some.to_vec()), Instant::now() + USAGE_TIMEOUT).await? {
                Reply::ShareUses(uses) => all.extend(uses),
                _ => return Err(unexpected("ShareUses")),
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_month_begins_at_the_midnight_of_its_zone() {
        let new_year = 1_798_761_600_000 / HOUR_MS;
        let at = |text, offset| Month::read(text, offset, (new_year - 1) * HOUR_MS);
        assert_eq!(at(None, 0), Ok(Month { name: "2026-12".into(), hours: new_year - 744..new_year }));
        assert_eq!(at(None, 7), Ok(Month { name: "2027-01".into(), hours: new_year - 7..new_year + 737 }));
        assert_eq!(at(Some("2028-2"), 0).map(|it| (it.name, it.hours.count())), Ok(("2028-02".into(), 29 * 24)));
        assert!(["2027-13", "27-01", "01-2027", "2027-01-01", "1969-12", ""].iter().all(|it| at(Some(it), 0).is_err()));
        assert!(at(None, 15).is_err());
    }
}
