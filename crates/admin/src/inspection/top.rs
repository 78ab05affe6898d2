//! `plinth top`: shows the current S3 traffic by operation, bucket, account or gateway, and the load of disks.

use super::answers;
use crate::columns::table;
use crate::inspection::questions::{INSPECTION_TIME_MAX, silent, silent_line};
use crate::inspection::requests::Grouping;
use crate::inspection::requests::ShowTop;
use crate::operator::Operator;
use crate::operator::look::Look;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::inspection::facts::Traffic;
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::cluster::inspection::Inspection;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Rates by the name of their row.
type Rows = BTreeMap<String, Traffic>;

/// Carries out `plinth top`.
pub(crate) async fn run(operator: &Operator, args: &ShowTop) -> Result<Report<answers::Top>, Error> {
    if operator.demo && args.by == Grouping::Disk {
        let text = "the storage nodes of a demo take no questions; their figures are at their /metrics";
        return Err(Error::new(ErrorCode::FixedInDemo, text));
    }
    loop {
        let (look, next) = (operator.look().await?, Instant::now() + args.every);
        let (rows, silent) = match args.by {
            Grouping::Disk => disks(operator, &look, next).await,
            _ => requests(operator, &look, args).await,
        };
        let report = report(rows, silent, args);
        if args.once {
            return Ok(report);
        }
        if !operator.observer.replace(&Report::of(report.answer.clone(), &report.text)) {
            return Ok(Report { is_shown: true, ..report });
        }
        tokio::time::sleep_until(next).await;
    }
}

fn add(sum: &mut Traffic, part: &Traffic, factor: f64) {
    sum.requests += part.requests * factor;
    sum.errors += part.errors * factor;
    sum.received_bytes += part.received_bytes * factor;
    sum.sent_bytes += part.sent_bytes * factor;
    sum.seconds += part.seconds * factor;
}

async fn requests(operator: &Operator, look: &Look, args: &ShowTop) -> (Rows, Vec<String>) {
    let question = |_: &_| Inspection::Traffic(args.every.as_millis() as u64);
    let (answers, mut rows) =
        (operator.inspect_all::<Vec<Traffic>>(look, INSPECTION_TIME_MAX, question).await, Rows::new());
    for (node, parts) in &answers {
        for part in parts.iter().flatten() {
            let name = match args.by {
                Grouping::Api => &part.api,
                Grouping::Bucket if part.bucket.is_empty() => "-",
                Grouping::Bucket => &part.bucket,
                Grouping::Account if part.account.is_empty() => "-",
                Grouping::Account => &part.account,
                _ if operator.demo => "demo",
                _ => &node.name,
            };
            add(rows.entry(name.into()).or_default(), part, 1.0);
        }
    }
    (rows, silent(&answers))
}

/// Reads the disks' counters now and at `end`.
async fn disks(operator: &Operator, look: &Look, end: Instant) -> (Rows, Vec<String>) {
    let count = async || {
        let begun = Instant::now();
        let answers = operator.inspect_all::<String>(look, INSPECTION_TIME_MAX, |_| Inspection::Metrics).await;
        let counters: Rows = answers.iter().flat_map(|(_, page)| page).flat_map(|page| disk_counters(page)).collect();
        (begun, counters, silent(&answers))
    };
    let (from, before, _) = count().await;
    tokio::time::sleep_until(end).await;
    let (to, after, silent) = count().await;
    let rates = after.into_iter().filter_map(|(disk, after)| {
        // Counters begin anew when their node does.
        let (before, mut rate) = (before.get(&disk).filter(|it| it.requests <= after.requests)?, Traffic::default());
        add(&mut rate, &after, 1.0 / (to - from).as_secs_f64());
        add(&mut rate, before, -1.0 / (to - from).as_secs_f64());
        Some((disk, rate))
    });
    (rates.collect(), silent)
}

/// Reads the counters of disks from a page of metrics.
fn disk_counters(page: &str) -> Rows {
    let mut rows = Rows::new();
    let lines = page.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("plinth_disk_")?.split_once('{')?;
        let (labels, value) = rest.rsplit_once("} ")?;
        Some((name, labels, labels.split_once("disk=\"")?.1.split('"').next()?, value.parse::<f64>().ok()?))
    });
    for (name, labels, disk, value) in lines {
        let row = rows.entry(disk.into()).or_default();
        match name {
            "operation_duration_seconds_count" => row.requests += value,
            "operation_duration_seconds_sum" => row.seconds += value,
            "errors_total" => row.errors += value,
            "bytes_total" if labels.contains("\"written\"") => row.received_bytes += value,
            "bytes_total" if labels.contains("\"read\"") => row.sent_bytes += value,
            _ => {}
        }
    }
    rows
}

fn report(rows: Rows, silent: Vec<String>, args: &ShowTop) -> Report<answers::Top> {
    let mut rows: Vec<(String, Traffic)> = rows.into_iter().collect();
    rows.sort_by(|(_, one), (_, other)| other.requests.total_cmp(&one.requests));
    rows.truncate(args.limit);
    let (cells, items): (Vec<Vec<String>>, Vec<_>) = rows
        .into_iter()
        .map(|(name, Traffic { requests, errors, received_bytes, sent_bytes, seconds, .. })| {
            let mean = if requests > 0.0 { seconds / requests } else { 0.0 };
            let [received, sent] = [received_bytes, sent_bytes].map(|bytes| bytes as u64);
            let item = answers::TopRow {
                name: name.clone(),
                requests,
                errors,
                received_bytes: received,
                sent_bytes: sent,
                mean_seconds: mean,
            };
            let [requests, errors, mean] = [requests, errors, mean * 1e3].map(|figure| format!("{figure:.1}"));
            (vec![name, requests, errors, bytes_text(received), bytes_text(sent), mean], item)
        })
        .unzip();
    let by = format!("{:?}", args.by).to_lowercase();
    let text = table(&[&by.to_uppercase(), "REQUESTS/S", "ERRORS/S", "IN/S", "OUT/S", "MEAN MS"], &cells);
    let text = text + &silent_line(&silent);
    Report::done(answers::Top { by, items, silent }, text)
}
