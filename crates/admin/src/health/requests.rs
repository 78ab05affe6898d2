//! The argument types of the operators' commands for the cluster's health and durability.
//!
//! The comment of a field is the help of its option.

use clap::Args;
use plinth_local::quantities::duration;
use plinth_local::quantities::rate;
use std::str::FromStr;
use std::time::Duration;

/// The request of `plinth status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowStatus {
    /// Exits 8 if the verdict is not OK.
    #[arg(long)]
    pub exit_status: bool,
}

/// The request of `plinth durability`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EstimateDurability {
    /// The pool; without it, the default pool.
    #[arg(long)]
    pub pool: Option<String>,
    /// The percentage of disks that fail in a year: 0.01 to 100. Backblaze measured 1.57 % among about 300,000 disks in
    /// 2024.
    #[arg(long, value_name = "PERCENT", default_value = "1.6")]
    pub failure_rate: FailureRate,
    /// Time until a failed disk is declared lost, such as 30m or 2h. The default is the time that the cluster waits for
    /// an unresponsive disk.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub notice: Option<Duration>,
    /// Time until there is a new disk for a lost one. It counts only if the other disks can't take over.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub new_disk: Duration,
    /// Bytes a second that repair writes in the whole cluster, such as 200MiB, instead of what was measured.
    #[arg(long, value_name = "BYTES", value_parser = bytes_a_second)]
    pub repair_rate: Option<u64>,
}

/// The share of all disks that fail in a year, in hundredths of a percent: 1 to 10,000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureRate(u16);

/// Every disk fails once a year.
const FAILURE_RATE_MAX: u16 = 10_000;

impl FailureRate {
    /// Returns the failures of one disk in a year, on average.
    pub fn failures_per_year(self) -> f64 {
        f64::from(self.0) / f64::from(FAILURE_RATE_MAX)
    }
}

impl FromStr for FailureRate {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let percent: f64 = text.parse().map_err(|_| "expected a number of percent, such as 1.6")?;
        let hundredths = (percent * 100.0).round();
        if !(1.0..=f64::from(FAILURE_RATE_MAX)).contains(&hundredths) {
            return Err("expected 0.01 to 100 percent");
        }
        Ok(FailureRate(hundredths as u16))
    }
}

/// Reads a number of bytes a second that is not zero.
pub fn bytes_a_second(text: &str) -> Result<u64, String> {
    Some(rate(text)?).filter(|bytes| *bytes > 0).ok_or_else(|| "expected more than 0 bytes a second".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_people_write_them() {
        assert_eq!("1.6".parse::<FailureRate>().unwrap().failures_per_year(), 0.016);
        assert_eq!("100".parse::<FailureRate>().unwrap().failures_per_year(), 1.0);
        for wrong in ["", "0", "0.001", "101", "-1", "nan", "inf", "few"] {
            assert!(wrong.parse::<FailureRate>().is_err(), "{wrong}");
        }
        assert_eq!(bytes_a_second("50MiB"), Ok(50 << 20));
        for wrong in ["none", "0", "fast"] {
            assert!(bytes_a_second(wrong).is_err(), "{wrong}");
        }
    }
}
