//! The durability model behind `plinth durability`: computes the mean time to data loss from failure rates and rebuild
//! times.
//!
//! A placement group of code k+m loses data when m+1 of its n = k+m fragments are missing at the same time. Its disks
//! fail independently, each at the rate λ. The fragments of a lost disk are rebuilt on another after the *window* W, on
//! average. This is a Markov chain over the number of missing fragments:
//!
//! ```text
//!      nλ         (n−1)λ             (n−m)λ
//!   0 ─────▶ 1 ─────────▶ 2  …  m ─────────▶ data loss
//!     ◀─────   ◀─────────
//!      1/W         2/W
//! ```
//!
//! The mean time until it reaches its end is the mean time to data loss (MTTDL). For m = 1 it is that of Gibson and
//! Patterson, "Designing Disk Arrays for High Data Reliability", Journal of Parallel and Distributed Computing 17,
//! 1993. For larger m the lost disks are rebuilt side by side, as in Angus, "On Computing MTBF for a k-out-of-n:G
//! Repairable System", IEEE Transactions on Reliability 37, 1988.
//!
//! The window is longer than the time to notice and the time to rebuild together, since a disk on which a lost one is
//! being rebuilt may fail, too. That must be noticed in its turn, and the rebuild begins anew.
//!
//! # Limits
//!
//! - Disks fail independently. Fires, faulty batches, operators' mistakes and bugs of Plinth are not in these
//!   figures, and lose more data than the figures predict.
//! - All of a disk counts as missing until its last fragment is rebuilt, and stripes that bear no further loss count as
//!   waiting for their turn like all others. Plinth rebuilds them first, so the real figures are better.
//! - The chain takes the time of a rebuild as exponentially distributed. If all rebuilds take equally long, more is
//!   lost: a tenth at the edge of the range that [`estimate`] accepts, and nothing that matters where rebuilds take
//!   days.
//!
//! `durability/simulation.rs` checks the formula against simulated clusters that use the real placement planner.

use plinth_protocol::stripe::Code;
use std::time::Duration;

/// Seconds of a year.
const YEAR_SECONDS: f64 = 365.25 * 24.0 * 3600.0;
/// Failures of a disk in a year that are believed: one disk of 10,000, and every disk.
const FAILURES_PER_YEAR_MIN: f64 = 0.000_1;
const FAILURES_PER_YEAR_MAX: f64 = 1.0;
/// Disks of a placement group that may fail in one window, on average, for the formula to hold.
const FAILURES_PER_WINDOW_MAX: f64 = 0.25;
/// No disk is noticed and rebuilt sooner, however little it holds.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// The highest durability that is told: nobody can check such a figure.
const NINES_MAX: f64 = 99.0;

/// What durability follows from.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Assumptions {
    /// The code of the placement groups.
    pub code: Code,
    /// Placement groups with that code.
    pub groups: u32,
    /// Disks that they are spread over.
    pub disks: u32,
    /// Failure domains of these disks.
    pub domains: u32,
    /// Failures of one disk in a year, on average.
    pub failures_per_year: f64,
    /// Time from the loss of a disk until it is being rebuilt.
    pub notice: Duration,
    /// Time from then until all that it held is on other disks.
    pub rebuild: Duration,
}

/// How often data is lost.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Durability {
    /// Losses of one placement group in a year, on average: the chance that an object of one stripe is lost.
    pub group_losses_per_year: f64,
    /// Times in a year that any placement group is lost, at most. Groups that have m+1 disks in common are lost
    /// together.
    pub losses_per_year: f64,
}

/// Why no durability can be told.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum DurabilityError {
    /// No such disk was ever sold.
    #[error(
        "disks don't fail {0} times a year: expected {min} to {max}",
        min = FAILURES_PER_YEAR_MIN,
        max = FAILURES_PER_YEAR_MAX
    )]
    FailureRate(f64),
    /// Nothing is stored in such a cluster.
    #[error(
        "{groups} placement groups with code {code} can't be spread over {disks} disks in {domains} failure domains"
    )]
    Spread {
        /// The code.
        code: Code,
        /// Placement groups.
        groups: u32,
        /// Disks.
        disks: u32,
        /// Failure domains.
        domains: u32,
    },
    /// The chain does not hold, and neither would the data.
    #[error(
        "a lost disk's data would be missing for {days:.0} days: by then others of the same placement group fail, too"
    )]
    Window {
        /// From the loss to the end of the rebuild, on average.
        days: f64,
    },
}

/// Computes how often data is lost under these assumptions; refuses those that make no sense, and those under which the
/// formula does not hold.
pub fn estimate(assumptions: &Assumptions) -> Result<Durability, DurabilityError> {
    let Assumptions { code, groups, disks, domains, failures_per_year, notice, rebuild } = *assumptions;
    if !(FAILURES_PER_YEAR_MIN..=FAILURES_PER_YEAR_MAX).contains(&failures_per_year) {
        return Err(DurabilityError::FailureRate(failures_per_year));
    }
    if code.k == 0 || groups == 0 || domains > disks || (domains as usize) < code.width() {
        return Err(DurabilityError::Spread { code, groups, disks, domains });
    }
    let window = window_years(failures_per_year, notice, rebuild);
    if window * failures_per_year * code.width() as f64 > FAILURES_PER_WINDOW_MAX {
        return Err(DurabilityError::Window { days: window * YEAR_SECONDS / (24.0 * 3600.0) });
    }
    let tolerated = usize::from(code.m);
    let losses = |width| 1.0 / years_to_loss(width, tolerated, failures_per_year, window);
    let group_losses_per_year = losses(code.width());
    // However many groups there are, each loss takes m+1 disks in different domains.
    let sets = sets_of_disks(disks, domains, tolerated + 1);
    let losses_per_year = (f64::from(groups) * group_losses_per_year).min(sets * losses(tolerated + 1));
    Ok(Durability { group_losses_per_year, losses_per_year })
}

impl Durability {
    /// Returns the durability of an object of one stripe as a number of nines: 11 if one of 10¹¹ such objects is lost
    /// in a year.
    pub fn nines(&self) -> f64 {
        let chance = -(-self.group_losses_per_year).exp_m1();
        (-chance.log10()).min(NINES_MAX)
    }
}

/// Returns how long it takes to write so many bytes at a rate in bytes a second.
pub fn rebuild_time(bytes: u64, rate: u64) -> Duration {
    let ms = u128::from(bytes) * 1_000 / u128::from(rate.max(1));
    Duration::from_millis(u64::try_from(ms).unwrap_or(u64::MAX))
}

/// Returns the time, in years, for which what a disk held is missing, on average. During a rebuild of time R the disk
/// that is written to fails λR times; each of these failures must be noticed.
fn window_years(failures_per_year: f64, notice: Duration, rebuild: Duration) -> f64 {
    let years = |time: Duration| time.as_secs_f64() / YEAR_SECONDS;
    let window = years(notice) * (1.0 + failures_per_year * years(rebuild)) + years(rebuild);
    window.max(years(WINDOW_MIN))
}

/// Returns the mean time in years until more than `tolerated` of `width` fragments are missing at once, from when none
/// is.
fn years_to_loss(width: usize, tolerated: usize, failures_per_year: f64, window_years: f64) -> f64 {
    let (mut years, mut step) = (0.0, 0.0);
    for missing in 0..=tolerated {
        let fails = (width - missing) as f64 * failures_per_year;
        let returns = missing as f64 / window_years;
        // The next fragment to go may be preceded by one that returns, after which the last step is taken again.
        step = (1.0 + returns * step) / fails;
        years += step;
    }
    years
}

/// Returns how many sets of so many disks there are with each disk in another failure domain. Domains count as equally
/// large: then there are most.
fn sets_of_disks(disks: u32, domains: u32, size: usize) -> f64 {
    let disks_each = f64::from(disks) / f64::from(domains);
    (0..size).map(|taken| (f64::from(domains) - taken as f64) / (taken + 1) as f64 * disks_each).product()
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
