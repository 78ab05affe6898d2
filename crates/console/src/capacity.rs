//! The history of the cluster's used capacity, and a linear forecast of when the cluster will be full.

use crate::answers::{Capacity, CapacitySample};
use plinth_diagnostics::answer::Time;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Milliseconds between two samples.
pub const SAMPLE_EVERY_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * 3_600_000;
/// The samples that are kept, and those that the forecast goes by.
const KEPT_MS: u64 = 90 * DAY_MS;
const TREND_MS: u64 = 30 * DAY_MS;
/// The time that samples must cover for a forecast: a day has its own ups and downs.
const TREND_MS_MIN: u64 = DAY_MS;

/// Times in milliseconds with the bytes that were used then, the oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct History(Vec<(u64, u64)>);

/// Returns the bytes that a status has as used, and as usable. Both are without parity.
pub fn figures(status: &Value) -> Option<(u64, u64)> {
    let without_parity = |pool: &Value| {
        let (k, m) = pool["code"].as_str()?.split_once('+')?;
        let (k, m): (u64, u64) = (k.parse().ok()?, m.parse().ok()?);
        Some(pool["used_bytes"].as_u64()?.checked_div(k + m)? * k)
    };
    let pools = status["pools"].as_array().map_or(std::slice::from_ref(status), Vec::as_slice);
    Some((pools.iter().map(without_parity).sum::<Option<u64>>()?, status["usable_bytes"].as_u64()?))
}

impl History {
    /// Adds a sample if one is due, and returns whether it was.
    pub fn note(&mut self, now_ms: u64, used: u64) -> bool {
        let is_due = self.0.last().is_none_or(|(at, _)| now_ms.abs_diff(*at) >= SAMPLE_EVERY_MS);
        if is_due {
            self.0.retain(|(at, _)| (now_ms.saturating_sub(KEPT_MS)..now_ms).contains(at));
            self.0.push((now_ms, used));
        }
        is_due
    }

    /// Returns the slope of the line that fits the latest samples best, in bytes a day.
    fn growth(&self, now_ms: u64) -> Option<f64> {
        let recent = self.0.iter().filter(|(at, _)| now_ms.saturating_sub(*at) <= TREND_MS);
        let points: Vec<(f64, f64)> = recent.map(|(at, used)| (*at as f64 / DAY_MS as f64, *used as f64)).collect();
        let days = points.last()?.0 - points.first()?.0;
        let mean = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / points.len() as f64;
        let (day, used) = (mean(|point| point.0), mean(|point| point.1));
        let spread: f64 = points.iter().map(|point| (point.0 - day).powi(2)).sum();
        let together: f64 = points.iter().map(|point| (point.0 - day) * (point.1 - used)).sum();
        (days * DAY_MS as f64 >= TREND_MS_MIN as f64).then(|| together / spread)
    }

    /// Returns the answer of the API.
    pub fn forecast(&self, now_ms: u64, used: u64, usable: u64) -> Capacity {
        let growth = self.growth(now_ms);
        let days =
            growth.filter(|growth| *growth >= 1.0).map(|growth| (usable.saturating_sub(used) as f64 / growth) as u64);
        let samples = self.0.iter().map(|&(at, used_bytes)| CapacitySample { at: Time(at), used_bytes }).collect();
        let daily_growth_bytes = growth.map(|it| it.round() as i64);
        Capacity {
            used_bytes: used,
            usable_bytes: usable,
            daily_growth_bytes,
            full_in_days: days,
            samples,
            packing: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_needs_a_day_and_goes_by_the_last_month() {
        let mut history = History::default();
        let mut days_after = |hours: std::ops::Range<u64>, used: fn(u64) -> u64| {
            hours.clone().for_each(|hour| assert!(history.note(hour * 3_600_000, used(hour))));
            assert!(!history.note(hours.end * 3_600_000 - 1, 0) && history.0.len() <= 90 * 24 + 1);
            Value::from(history.forecast(hours.end * 3_600_000, 0, 2_410_000).full_in_days)
        };
        assert_eq!(days_after(0..20, |hour| hour * 1000), Value::Null);
        assert_eq!(days_after(20..48, |hour| hour * 1000), 100);
        assert_eq!(days_after(48..2400, |_| 48_000), Value::Null);
    }
}
