//! Renders a chaos run's report as one HTML page without scripts: faults, throughput, errors and latency over one axis
//! of time.

use super::{Report, Verdict};
use crate::figures::Point;
use std::fmt::Write;

const WIDTH: f64 = 1000.0;
const LEFT: f64 = 60.0;
const PLOT_WIDTH: f64 = WIDTH - LEFT - 20.0;
const PANEL_HEIGHT: f64 = 100.0;
/// Between panels, for their titles.
const GAP: f64 = 36.0;
const FAULT_ROW_HEIGHT: f64 = 18.0;
/// The latency axis spans 1 ms to 10 s.
const LATENCY_DECADES: f64 = 4.0;

const STYLE: &str = "body{font:15px/1.45 system-ui,sans-serif;max-width:1000px;margin:2em auto;padding:0 1em;color:#1c2430}\
    table{border-collapse:collapse;width:100%}td,th{text-align:left;vertical-align:top;padding:3px 12px 3px 0;\
    border-bottom:1px solid #e1e5ea}pre{background:#f6f7f9;padding:1em;overflow:auto}svg{width:100%}";

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

pub(super) fn page(report: &Report) -> String {
    let colour = if report.verdict == Verdict::Pass { "#1a7f37" } else { "#c62828" };
    let (verdict, scenario) = (report.verdict.word(), escaped(&report.scenario));
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{verdict}: {scenario}</title>\
         <style>{STYLE}</style>\n<h1><span style=\"color:{colour}\">{verdict}</span> {scenario}</h1>\n\
         <p>{}<br>Proves: {}.</p>\n",
        escaped(&report.headline()),
        escaped(&report.proves)
    );
    if !report.findings.is_empty() {
        let _ = writeln!(page, "<pre>{}</pre>", escaped(&report.findings_text()));
    }
    page += &timeline(report);
    for (title, head, rows) in report.tables() {
        let _ = writeln!(page, "<h2>{title}</h2>\n<table><tr><th>{}</tr>", head.join("<th>"));
        for row in rows {
            let cells: Vec<String> = row.iter().map(|cell| escaped(cell)).collect();
            let _ = writeln!(page, "<tr><td>{}</tr>", cells.join("<td>"));
        }
        page += "</table>\n";
    }
    page + "</html>\n"
}

/// Returns the smallest of 1, 2, 5, 10, 20 and so on that is not below a value.
fn round_up(value: f64) -> f64 {
    let power = 10f64.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|step| step * power).find(|round| *round >= value).unwrap_or(10.0 * power)
}

/// A drawing whose panels are added from the top down.
struct Drawing<'r> {
    report: &'r Report,
    seconds: f64,
    top: f64,
    svg: String,
}

impl Drawing<'_> {
    fn x(&self, seconds: f64) -> f64 {
        LEFT + PLOT_WIDTH * seconds / self.seconds
    }

    fn text(&mut self, x: f64, y: f64, anchor: &str, text: &str) {
        let _ = writeln!(self.svg, r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{text}</text>"#);
    }

    fn bar(&mut self, (from, to): (f64, f64), top: f64, height: f64, colour: &str, title: &str) {
        let (x, width) = (self.x(from), (self.x(to) - self.x(from)).max(1.5));
        let place = format!(r#"x="{x:.1}" y="{top:.1}" width="{width:.1}" height="{height:.1}""#);
        let _ = writeln!(self.svg, r#"<rect {place} fill="{colour}"><title>{}</title></rect>"#, escaped(title));
    }

    /// Faults that overlap get rows of their own. The numbers are those of the table.
    fn faults(&mut self) {
        self.text(LEFT, self.top - 8.0, "start", "Faults");
        let mut row_ends = vec![0.0];
        for (number, span) in (1..).zip(&self.report.faults) {
            let row = row_ends.iter().position(|end| *end <= span.began).unwrap_or(row_ends.len());
            row_ends.resize(row_ends.len().max(row + 1), 0.0);
            row_ends[row] = span.ended;
            let top = self.top + row as f64 * FAULT_ROW_HEIGHT;
            self.bar((span.began, span.ended), top, FAULT_ROW_HEIGHT - 2.0, "#f2b45c", &span.what);
            let room = ((self.x(span.ended) - self.x(span.began)) / 6.5) as usize;
            let labels = [format!("{number} {}", span.what), format!("{number}")];
            if let Some(label) = labels.iter().find(|label| label.len() <= room) {
                self.text(self.x(span.began) + 2.0, top + 12.0, "start", &escaped(label));
            }
        }
        self.top += row_ends.len() as f64 * FAULT_ROW_HEIGHT + GAP;
    }

    /// Draws a panel's title, the faults behind it, and lines at equal distances, from the bottom up.
    fn frame(&mut self, title: &str, labels: &[String]) {
        self.text(LEFT, self.top - 8.0, "start", title);
        for span in &self.report.faults {
            self.bar((span.began, span.ended), self.top, PANEL_HEIGHT, "#fdf0dc", &span.what);
        }
        for (index, label) in labels.iter().enumerate() {
            let y = self.top + PANEL_HEIGHT * (1.0 - index as f64 / (labels.len() - 1) as f64);
            let _ = writeln!(self.svg, r##"<path d="M{LEFT} {y:.1}h{PLOT_WIDTH}" stroke="#d5dae1"/>"##);
            self.text(LEFT - 6.0, y + 4.0, "end", label);
        }
    }

    fn counts(&mut self, title: &str, colour: &str, count: fn(&Point) -> u32) {
        let rate = |point: &Point| f64::from(count(point)) / point.seconds;
        let most = round_up(self.report.timeline.iter().map(rate).fold(2.0, f64::max));
        self.frame(title, &[0.0, most / 2.0, most].map(|value| value.to_string()));
        for point in self.report.timeline.iter().filter(|point| count(point) > 0) {
            let (height, title) = (PANEL_HEIGHT * rate(point) / most, format!("{} s: {:.0}", point.at, rate(point)));
            self.bar(
                (point.at, point.at + 0.9 * point.seconds),
                self.top + PANEL_HEIGHT - height,
                height,
                colour,
                &title,
            );
        }
        self.top += PANEL_HEIGHT + GAP;
    }

    /// A line breaks off where no request succeeded.
    fn line(&mut self, colour: &str, value: fn(&Point) -> Option<f64>) {
        let (mut path, mut is_broken) = (String::new(), true);
        for point in &self.report.timeline {
            if let Some(ms) = value(point) {
                let y = self.top + PANEL_HEIGHT * (1.0 - (ms.log10() / LATENCY_DECADES).clamp(0.0, 1.0));
                let x = self.x(point.at + point.seconds / 2.0);
                let _ = write!(path, "{}{x:.1} {y:.1}h0", if is_broken { 'M' } else { 'L' });
            }
            is_broken = value(point).is_none();
        }
        let stroke = format!(r#"stroke="{colour}" stroke-width="2" stroke-linecap="round" stroke-linejoin="round""#);
        let _ = writeln!(self.svg, r#"<path d="{path}" fill="none" {stroke}/>"#);
    }
}

fn timeline(report: &Report) -> String {
    let ends = report.timeline.iter().map(|point| point.at + point.seconds);
    let seconds = ends.chain(report.faults.iter().map(|span| span.ended)).fold(1.0, f64::max);
    let mut drawing = Drawing { report, seconds, top: 24.0, svg: String::new() };
    drawing.faults();
    drawing.counts("Requests that succeeded, a second", "#4a86c5", |point| point.ok);
    drawing.counts("Requests that failed, a second", "#c62828", |point| point.failed);
    let title = r##"Latency: <tspan fill="#7b3fa0">99th percentile</tspan> and <tspan fill="#1a7f37">median</tspan>"##;
    drawing.frame(title, &["1 ms", "10 ms", "100 ms", "1 s", "10 s"].map(String::from));
    drawing.line("#7b3fa0", |point| point.p99_ms);
    drawing.line("#1a7f37", |point| point.p50_ms);
    let (step, bottom) = (round_up(seconds / 12.0), drawing.top + PANEL_HEIGHT + 18.0);
    for at in (0..).map(|index| f64::from(index) * step).take_while(|at| *at <= seconds) {
        drawing.text(drawing.x(at), bottom, "middle", &format!("{at} s"));
    }
    let view = format!(r#"viewBox="0 0 {WIDTH} {}" font-family="sans-serif" font-size="12""#, bottom + 8.0);
    format!("<svg xmlns=\"http://www.w3.org/2000/svg\" role=\"img\" {view}>\n{}</svg>\n", drawing.svg)
}
