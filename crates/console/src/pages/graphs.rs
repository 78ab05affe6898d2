//! Draws the console's graphs of traffic and capacity, as lines in a box of 600 by 200.

use super::context::{View, items, word};
use crate::page::{Block, Graph, Link, Series, bytes_text};
use crate::refusal::Refusal;
use crate::traffic::Period;
use serde_json::{Value, json};

/// A line breaks where more than so many intervals lie between two samples.
const GAP_INTERVALS_MAX: f64 = 2.5;

/// Whose traffic graphs show.
#[derive(Clone, Copy)]
pub enum Source {
    /// That of S3.
    Gateways,
    /// That of a node's disks.
    Disks,
}

/// The ends of a graph's axes. Times are seconds since 1970.
#[derive(Clone, Copy)]
struct Frame {
    from: f64,
    to: f64,
    top: f64,
    /// The longest time that a line bridges.
    gap_max: f64,
}

/// What a graph's figures count.
#[derive(Clone, Copy)]
enum Unit {
    Requests,
    Bytes,
    Seconds,
}

impl Unit {
    fn text(self, value: f64) -> String {
        let short = |value: f64| format!("{value:.*}", usize::from(value < 10.0 && value.fract() != 0.0));
        match self {
            Unit::Requests => format!("{}/s", short(value)),
            Unit::Bytes => format!("{}/s", bytes_text(value)),
            Unit::Seconds => format!("{} ms", short(value * 1e3)),
        }
    }

    /// Returns a round figure that is not below the highest one.
    fn top(self, highest: f64) -> f64 {
        let round = |value: f64| {
            let power = 10f64.powf(value.max(1.0).log10().floor());
            [1.0, 2.0, 5.0].into_iter().find(|step| step * power >= value).unwrap_or(10.0) * power
        };
        match self {
            Unit::Requests => round(highest),
            Unit::Bytes => highest.max(1024.0).log2().ceil().exp2(),
            Unit::Seconds => round(highest * 1e3) / 1e3,
        }
    }
}

fn seconds(time: &Value) -> f64 {
    plinth_remote::parse_date(word(time)).unwrap_or(0) as f64 / 1e3
}

/// Returns the points of the lines through one field of the samples. No line crosses a time without a figure.
fn lines(samples: &[Value], field: &str, frame: Frame) -> Vec<String> {
    let joins = |one: &Value, next: &Value| {
        one[field].is_number() && next[field].is_number() && seconds(&next["at"]) - seconds(&one["at"]) <= frame.gap_max
    };
    let point = |sample: &Value| {
        let across = (seconds(&sample["at"]) - frame.from) / (frame.to - frame.from).max(1.0);
        let height = (sample[field].as_f64()? / frame.top).min(1.0);
        Some(format!("{:.1},{:.1} ", across * 600.0, 199.0 - height * 198.0))
    };
    let line = |run: &[Value]| {
        let points: String = run.iter().map(point).collect::<Option<_>>()?;
        // A line from a point to itself is drawn as a dot.
        Some(points.repeat(if run.len() == 1 { 2 } else { 1 }))
    };
    samples.chunk_by(joins).filter_map(line).collect()
}

/// Asks for the traffic of a node, or of the cluster if `node` is empty, in the page's period. If none is chosen, that is
/// an hour, or five minutes while the console knows no more.
pub async fn history(view: &View, node: &str) -> Result<(Value, Period), Refusal> {
    let history = view.ask("traffic", &[("period", view.get("period")), ("node", node)]).await?;
    let begins = seconds(&history["until"]) - Period::MINUTES.seconds as f64;
    let has_older = |field: &str| items(&history[field]).first().is_some_and(|it| seconds(&it["at"]) < begins);
    let usual = if has_older("samples") || has_older("disk_samples") { Period::HOUR } else { Period::MINUTES };
    Ok((history, Period::named(view.get("period")).unwrap_or(usual)))
}

fn period_texts(view: &View) -> [(Period, &'static str); 4] {
    [
        (Period::MINUTES, view.t("5 minutes", "5 phút")),
        (Period::HOUR, view.t("1 hour", "1 giờ")),
        (Period::DAY, view.t("24 hours", "24 giờ")),
        (Period::WEEK, view.t("7 days", "7 ngày")),
    ]
}

/// Returns the choice of the period.
pub fn periods(view: &View, chosen: Period) -> Block {
    let tabs = period_texts(view).map(|(period, text)| {
        (Link { text: text.into(), to: format!("{}?period={}", view.path, period.name) }, period == chosen)
    });
    Block::Tabs(tabs.into())
}

/// Returns the graphs of requests, throughput and latency, from the API's history of traffic.
pub fn traffic(view: &View, history: &Value, period: Period, source: Source) -> Vec<Graph> {
    let (field, errors, sent, received) = match source {
        Source::Gateways => (
            "samples",
            view.t("server errors", "lỗi máy chủ"),
            view.t("sent", "gửi đi"),
            view.t("received", "nhận vào"),
        ),
        Source::Disks => ("disk_samples", view.t("errors", "lỗi"), view.t("read", "đọc"), view.t("written", "ghi")),
    };
    let (samples, to) = (items(&history[field]), seconds(&history["until"]));
    let gap_max = history["every_seconds"].as_f64().unwrap_or(0.0) * GAP_INTERVALS_MAX;
    let span = period_texts(view).into_iter().find(|it| it.0 == period).map_or("", |it| it.1);
    let present = samples.last().filter(|last| to - seconds(&last["at"]) <= gap_max);
    let graph = |title: &'static str, unit: Unit, fields: &[(&'static str, &str)]| {
        let figures = fields.iter().flat_map(|(_, field)| samples.iter().filter_map(move |it| it[*field].as_f64()));
        let frame = Frame { from: to - period.seconds as f64, to, top: unit.top(figures.fold(0.0, f64::max)), gap_max };
        let series = fields.iter().map(|&(name, field)| Series {
            name,
            latest: present.and_then(|it| it[field].as_f64()).map_or("–".into(), |value| unit.text(value)),
            lines: lines(samples, field, frame),
        });
        Graph {
            title,
            top: unit.text(frame.top),
            from: format!("{span} {}", view.t("ago", "trước")),
            to: view.t("now", "hiện tại").into(),
            series: series.collect(),
        }
    };
    let requests = [(view.t("all", "tất cả"), "requests"), (errors, "errors")];
    let bytes = [(sent, "sent_bytes"), (received, "received_bytes")];
    let latency = [(view.t("mean", "trung bình"), "mean_seconds"), ("p99", "p99_seconds")];
    vec![
        graph(view.t("Requests", "Yêu cầu"), Unit::Requests, &requests),
        graph(view.t("Throughput", "Thông lượng"), Unit::Bytes, &bytes),
        graph(view.t("Latency", "Độ trễ"), Unit::Seconds, &latency),
    ]
}

/// Returns the graph of the used capacity, from empty to full, over the last `days` of its samples. With `now`, its line
/// goes on to the present figure.
pub fn capacity(view: &View, found: &Value, now: Option<&Value>, days: u32) -> Graph {
    let present = now.map(|now| json!({"at": now, "used_bytes": found["used_bytes"]}));
    let mut samples: Vec<Value> = items(&found["samples"]).iter().cloned().chain(present).collect();
    let to = samples.last().map_or(0.0, |last| seconds(&last["at"]));
    let from = to - f64::from(days) * 86_400.0;
    samples.retain(|it| seconds(&it["at"]) >= from);
    let [used, usable] = ["used_bytes", "usable_bytes"].map(|field| found[field].as_f64().unwrap_or(0.0));
    let frame = Frame { from, to, top: usable.max(1.0), gap_max: f64::INFINITY };
    let used = Series {
        name: view.t("used", "đã dùng"),
        latest: bytes_text(used),
        lines: lines(&samples, "used_bytes", frame),
    };
    Graph {
        title: view.t("Capacity", "Dung lượng"),
        top: bytes_text(usable),
        from: format!("{days} {}", view.t("days ago", "ngày trước")),
        to: view.t("now", "hiện tại").into(),
        series: vec![used],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_crosses_a_time_without_a_figure() {
        let sample =
            |second: u8, value: Option<u8>| json!({"at": format!("1970-01-01T00:00:{second:02}Z"), "x": value});
        let samples = [(0, Some(0)), (5, Some(2)), (10, None), (15, Some(1)), (55, Some(1)), (59, Some(2))];
        let frame = Frame { from: 0.0, to: 60.0, top: 2.0, gap_max: 12.0 };
        assert_eq!(
            lines(&samples.map(|(second, value)| sample(second, value)), "x", frame),
            ["0.0,199.0 50.0,1.0 ", "150.0,100.0 150.0,100.0 ", "550.0,100.0 590.0,1.0 "]
        );
    }

    #[test]
    fn an_axis_ends_at_a_round_figure() {
        let end = |unit: Unit, highest| unit.text(unit.top(highest));
        assert_eq!([0.0, 2.0, 731.0].map(|it| end(Unit::Requests, it)), ["1/s", "2/s", "1000/s"]);
        assert_eq!([0.0, 3e6].map(|it| end(Unit::Bytes, it)), ["1.0 KiB/s", "4.0 MiB/s"]);
        assert_eq!([0.0, 0.0131].map(|it| end(Unit::Seconds, it)), ["1 ms", "20 ms"]);
    }
}
