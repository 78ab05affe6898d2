//! The table of a comparison, in Markdown.

use super::figures::{Figures, Measured, Spread};
use crate::peers::Peer;
use std::fmt::Write;

/// Characters of a server's error that are shown.
const REASON_CHARACTERS_MAX: usize = 160;

/// Returns the table, and below it why cells have no figures.
pub fn of(names: &[&str], rows: &[Measured]) -> String {
    let alike = names.iter().position(|name| *name == Peer::MinioEncrypted.name());
    let mut text = format!(
        "A cell has the median of the servers' CPU time with its spread, and below it the median rate. Ratios that Plinth loses are bold.\n\n\
         | row | clients | units | {} | CPU ÷ cheapest other | rate ÷ fastest other |{} CPU ÷ floor |\n| --- | --: | --- |{}\n",
        names.join(" | "),
        if alike.is_some() { " CPU ÷ MinIO with SSE-S3 |" } else { "" },
        " --: |".repeat(names.len() + 3 + usize::from(alike.is_some()))
    );
    text.extend(rows.iter().map(|measured| line(measured, alike)));
    let mut failures = String::new();
    for measured in rows {
        for (why, name) in
            measured.cells.iter().zip(names).filter_map(|(cell, name)| Some((cell.as_ref().err()?, name)))
        {
            let last = why.lines().last().unwrap_or_default().chars().filter(|one| *one != '`');
            let why = String::from_iter(last.take(REASON_CHARACTERS_MAX));
            let _ = writeln!(failures, "- {}, {name}: `{why}`", measured.row.name);
        }
    }
    if failures.is_empty() { text } else { format!("{text}\nThese do not count:\n\n{failures}") }
}

/// Returns one row of the table. `alike` is the column of the peer that does the same work as Plinth, if there is one.
pub fn line(measured: &Measured, alike: Option<usize>) -> String {
    let (row, (cost_unit, rate_unit)) = (measured.row, measured.row.units());
    let cells = String::from_iter(measured.cells.iter().map(|cell| match cell {
        Ok(Figures { cost: Spread { least, median, greatest }, rate }) => {
            let [least, median, greatest, rate] = [least, median, greatest, &rate.median].map(|it| rounded(*it));
            format!(" {median} ({least}–{greatest})<br>{rate} |")
        }
        Err(_) => " errors |".into(),
    }));
    let cost = ratio(measured.ratio(|it| it.cost, f64::min), |ratio| ratio > 1.0);
    let rate = ratio(measured.ratio(|it| it.rate, f64::max), |ratio| ratio < 1.0);
    let times = |other: Option<f64>| Some(measured.cost(0)? / other?);
    let alike = alike
        .map_or_else(String::new, |column| format!(" {} |", ratio(times(measured.cost(column)), |ratio| ratio > 1.0)));
    let floor = ratio(times(measured.floor), |_| false);
    format!(
        "| {} | {} | {cost_unit}<br>{rate_unit} |{cells} {cost} | {rate} |{alike} {floor} |\n",
        row.name, row.clients
    )
}

fn ratio(ratio: Option<f64>, is_lost: fn(f64) -> bool) -> String {
    match ratio {
        Some(ratio) if is_lost(ratio) => format!("**{ratio:.2}**"),
        Some(ratio) => format!("{ratio:.2}"),
        None => "–".into(),
    }
}

fn rounded(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::super::rows::ROWS;
    use super::*;
    use crate::report::Report;

    /// Rounds of 1,000 small requests in a second, with the given milliseconds of CPU time for each.
    fn cell(costs: &[f64], error: Option<&str>) -> Result<Figures, String> {
        let round =
            |cost: &f64| Report { operations: 1000, seconds: 1.0, server_cpu_seconds: *cost, ..Report::default() };
        let mut rounds = Vec::from_iter(costs.iter().map(round));
        rounds[0].errors.extend(error.map(|error| (error.to_owned(), 3)));
        Figures::of(&ROWS[0], &rounds)
    }

    fn text(cells: Vec<Result<Figures, String>>) -> String {
        of(&["Plinth", "A", "B"], &[Measured { row: &ROWS[0], cells, floor: None }])
    }

    #[test]
    fn a_lost_row_is_shown_with_its_median_and_spread() {
        let text = text(vec![cell(&[9.0, 2.0, 3.0], None), cell(&[1.0, 3.0], None), cell(&[20.0], None)]);
        let cells =
            "| 3.00 (2.00–9.00)<br>1000 | 2.00 (1.00–3.00)<br>1000 | 20.0 (20.0–20.0)<br>1000 | **1.50** | 1.00 |";
        assert!(text.contains(cells), "{text}");
    }

    #[test]
    fn the_peer_that_encrypts_and_the_floor_have_ratios_of_their_own() {
        let cells = vec![cell(&[6.0], None), cell(&[2.0], None), cell(&[4.0], None)];
        let text = of(&["Plinth", "MinIO", "MinIO, SSE-S3"], &[Measured { row: &ROWS[0], cells, floor: Some(3.0) }]);
        assert!(
            text.contains("| CPU ÷ MinIO with SSE-S3 | CPU ÷ floor |")
                && text.ends_with("| **3.00** | 1.00 | **1.50** | 2.00 |\n"),
            "{text}"
        );
    }

    #[test]
    fn a_server_with_errors_in_one_round_does_not_count() {
        let peer = text(vec![cell(&[2.0], None), cell(&[0.1, 0.1], Some("SlowDown")), cell(&[4.0], None)]);
        assert!(peer.contains("| errors | 4.00 (4.00–4.00)<br>1000 | 0.50 | 1.00 |"), "{peer}");
        assert!(peer.contains("- PUT 4 KiB, A: `3 × SlowDown`"), "{peer}");
        let own = text(vec![cell(&[0.1], Some("SlowDown")), cell(&[1.0], None), cell(&[1.0], None)]);
        assert!(own.contains("| – | – |"), "{own}");
    }
}
