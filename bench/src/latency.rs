//! Latencies in a histogram of fixed size, whose percentiles are too high by less than 1 %.

use std::time::Duration;

/// Decimal digits of a latency that the histogram keeps.
const SIGNIFICANT_DIGITS: u8 = 2;

/// Counts of latencies in microseconds.
#[derive(Clone)]
pub struct Histogram {
    counts: hdrhistogram::Histogram<u64>,
    /// Exact, unlike the maximum of `counts`.
    max_microseconds: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        let counts = hdrhistogram::Histogram::new_with_max(u64::MAX, SIGNIFICANT_DIGITS).expect("the bounds are valid");
        Histogram { counts, max_microseconds: 0 }
    }
}

impl Histogram {
    /// Counts one latency.
    pub fn record(&mut self, latency: Duration) {
        let microseconds = latency.as_micros().min(u64::MAX as u128) as u64;
        self.counts.saturating_record(microseconds);
        self.max_microseconds = self.max_microseconds.max(microseconds);
    }

    /// Adds what another histogram counted.
    pub fn merge(&mut self, other: &Histogram) {
        self.counts.add(&other.counts).expect("both have the same bounds");
        self.max_microseconds = self.max_microseconds.max(other.max_microseconds);
    }

    /// How many latencies were counted.
    pub fn count(&self) -> u64 {
        self.counts.len()
    }

    /// The latency in milliseconds that a share `quantile` (0 to 1) of all stays within; 0 when nothing was counted.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.counts.value_at_quantile(quantile).min(self.max_microseconds) as f64 / 1000.0
    }

    /// The longest latency in milliseconds.
    pub fn max_ms(&self) -> f64 {
        self.max_microseconds as f64 / 1000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_lies_in_its_bucket_within_the_promised_error() {
        for value in (0..5000).chain([1 << 20, (1 << 20) + 12345, u64::MAX / 3, u64::MAX]) {
            let mut histogram = Histogram::default();
            [value, u64::MAX].map(Duration::from_micros).into_iter().for_each(|latency| histogram.record(latency));
            let (exact, median) = (value as f64 / 1000.0, histogram.quantile_ms(0.5));
            assert!((exact..=exact * 1.01).contains(&median), "{exact} {median}");
        }
    }

    #[test]
    fn quantiles_of_a_known_spread() {
        let mut histogram = Histogram::default();
        for millisecond in 1..=100 {
            histogram.record(Duration::from_millis(millisecond));
        }
        let mut both = Histogram::default();
        assert_eq!(both.quantile_ms(0.5), 0.0);
        both.merge(&histogram);
        assert!((both.quantile_ms(0.5) - 50.0).abs() < 1.0);
        assert!((both.quantile_ms(0.99) - 99.0).abs() < 2.0);
        assert_eq!((both.count(), both.max_ms()), (100, 100.0));
    }
}
