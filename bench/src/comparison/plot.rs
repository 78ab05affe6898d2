//! The plot of a comparison, as SVG: each server's CPU time in each row, as a multiple of Plinth's, with its spread.

use super::figures::Measured;
use std::fmt::Write;

/// Colours that stay apart for readers who are colour-blind.
const COLOURS: [&str; 4] = ["#000000", "#d55e00", "#e69f00", "#0072b2"];
/// The least and the greatest multiple on the axis, as powers of two.
const AXIS: (i32, i32) = (-2, 7);
/// Pixels left of the axis, of a doubling, above the first row, and of a row.
const LEFT: f64 = 240.0;
const DOUBLING: f64 = 64.0;
const TOP: f64 = 76.0;
const ROW: f64 = 30.0;

fn x_of(multiple: f64) -> f64 {
    LEFT + DOUBLING * (multiple.log2().clamp(AXIS.0.into(), AXIS.1.into()) - f64::from(AXIS.0))
}

/// Returns the plot.
pub fn of(names: &[&str], rows: &[Measured]) -> String {
    let (width, height) = (x_of(f64::MAX) + 30.0, TOP + ROW * rows.len() as f64 + 10.0);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' font-family='sans-serif' font-size='12'>\n\
         <rect width='100%' height='100%' fill='white'/>\n\
         <text x='10' y='20' font-weight='bold'>Server CPU as a multiple of Plinth's: left of 1 ×, the other is cheaper</text>\n"
    );
    for ((name, colour), number) in names.iter().zip(COLOURS).zip(0u8..) {
        let x = LEFT + 140.0 * f64::from(number);
        let _ =
            writeln!(svg, "<circle cx='{x}' cy='40' r='4' fill='{colour}'/><text x='{}' y='44'>{name}</text>", x + 9.0);
    }
    for (measured, number) in rows.iter().zip(0u8..) {
        let (top, name) = (TOP + ROW * f64::from(number), measured.row.name);
        if number % 2 == 0 {
            let _ = writeln!(svg, "<rect y='{top}' width='100%' height='{ROW}' fill='#f2f2f2'/>");
        }
        let _ = writeln!(svg, "<text x='10' y='{}'>{name}</text>", top + 19.0);
        let Ok(own) = &measured.cells[0] else { continue };
        for ((cell, colour), place) in measured.cells.iter().zip(COLOURS).zip(1u8..) {
            let Ok(figures) = cell else { continue };
            let y = top + 6.0 * f64::from(place);
            let [from, x, to] =
                [figures.cost.least, figures.cost.median, figures.cost.greatest].map(|it| x_of(it / own.cost.median));
            let _ = write!(svg, "<path d='M{from:.1} {y}H{to:.1}' stroke='{colour}' stroke-width='2'/>");
            let _ = writeln!(svg, "<circle cx='{x:.1}' cy='{y}' r='3.5' fill='{colour}'/>");
        }
    }
    for multiple in (AXIS.0..=AXIS.1).map(|power| 2f64.powi(power)) {
        let (x, opacity) = (x_of(multiple), if multiple == 1.0 { 0.7 } else { 0.12 });
        let _ = write!(svg, "<path d='M{x} {TOP}V{}' stroke='black' opacity='{opacity}'/>", height - 10.0);
        let _ = writeln!(svg, "<text x='{x}' y='{}' text-anchor='middle'>{multiple} ×</text>", TOP - 6.0);
    }
    svg + "</svg>\n"
}
