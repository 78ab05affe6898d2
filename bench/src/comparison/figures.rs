//! The figures of a comparison: medians and spreads of the rounds, and Plinth's ratios to the best other server.

use super::rows::Row;
use crate::report::Report;

/// The median of several rounds, with the least and the greatest.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    pub least: f64,
    pub median: f64,
    pub greatest: f64,
}

/// What one server has reached in one row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    pub cost: Spread,
    pub rate: Spread,
}

/// A row with the figures of each server, Plinth's first. A server that has failed has the reason instead.
pub struct Measured {
    pub row: &'static Row,
    pub cells: Vec<Result<Figures, String>>,
    /// The least cost that Plinth's design allows, if the row has a floor.
    pub floor: Option<f64>,
}

/// Fails with the first error of a report: refusals are cheap, so figures with errors in them prove nothing.
pub fn without_errors(report: &Report) -> Result<(), String> {
    match report.errors.first_key_value() {
        Some((error, count)) => Err(format!("{count} × {error}")),
        None if report.operations == 0 => Err("no request was answered".into()),
        None => Ok(()),
    }
}

impl Spread {
    fn of(mut values: Vec<f64>) -> Spread {
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        Spread { least: values[0], median: values[last / 2].midpoint(values[last.div_ceil(2)]), greatest: values[last] }
    }
}

impl Figures {
    /// Sums up one round or more.
    pub fn of(row: &Row, rounds: &[Report]) -> Result<Figures, String> {
        rounds.iter().try_for_each(without_errors)?;
        let (costs, rates) = rounds.iter().map(|report| row.cost_and_rate(report)).unzip();
        Ok(Figures { cost: Spread::of(costs), rate: Spread::of(rates) })
    }
}

impl Measured {
    /// Returns the median cost in a column, if that server has figures.
    pub fn cost(&self, column: usize) -> Option<f64> {
        Some(self.cells[column].as_ref().ok()?.cost.median)
    }

    /// Returns Plinth's median divided by the best of the other servers that have figures.
    pub fn ratio(&self, figure: fn(&Figures) -> Spread, better: fn(f64, f64) -> f64) -> Option<f64> {
        let best = self.cells[1..].iter().flatten().map(|other| figure(other).median).reduce(better)?;
        Some(figure(self.cells[0].as_ref().ok()?).median / best)
    }
}
