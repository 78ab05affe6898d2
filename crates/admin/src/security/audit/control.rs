//! `plinth audit status`, `archive`, `exempt` and `acknowledge`, and the report of a console's events.

use super::answers::{AuditStatus, AuditStream};
use super::reader::Reader;
pub(crate) use super::reader::map_with_trail;
use super::requests::{ExemptReads, ExportAudit};
use super::search::with_silent;
use crate::columns;
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::access::AccessCommand;
use plinth_protocol::audit::{AuditCall, AuditRequest, ConsoleEvent, RETENTION_DAYS, Writer};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use std::time::Duration;
use tokio::time::Instant;

/// How long `archive` waits without any progress.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);
/// How often it looks.
const LOOK_EVERY: Duration = Duration::from_millis(250);

async fn describe(reader: &Reader<'_>, mut silent: Vec<String>) -> Result<Report<AuditStatus>, Error> {
    let (streams, unanswered) = reader.streams().await?;
    silent.extend(unanswered);
    let item = |super::reader::Stream { row, live, .. }| AuditStream {
        writer: match Writer::of(&row.stream) {
            Some(writer @ Writer::Node(_)) => reader.name_of(writer),
            _ => "group".into(),
        },
        last: live.as_ref().map(|page| page.head.number),
        held_bytes: live.map(|page| page.held_bytes),
        signed: row.signed.number,
        archived: row.archived,
        expired: row.expired,
        signed_at: row.signed_at.map(Into::into),
        stream: row.stream,
    };
    let items: Vec<AuditStream> =
        streams.into_iter().map(item).filter(|it| it.last != Some(0) || it.signed > 0).collect();
    let exempt_buckets: Vec<String> =
        reader.map.security().exempt_buckets.iter().map(|(name, _)| name.clone()).collect();
    let mut text =
        columns::many(&["stream", "writer", "last", "signed", "archived", "held_bytes", "signed_at"], &items);
    text += &format!("Archived records are locked for {RETENTION_DAYS} days.\n");
    text.extend(
        (!exempt_buckets.is_empty()).then(|| format!("Reads are not recorded in: {}\n", exempt_buckets.join(", "))),
    );
    let answer =
        AuditStatus { items, retention_days: RETENTION_DAYS, exempt_buckets, silent: silent.clone(), forecast: None };
    Ok(with_silent(Report::done(answer, text), &silent))
}

/// Carries out `plinth audit status`.
pub(crate) async fn status(operator: &Operator) -> Result<Report<AuditStatus>, Error> {
    let mut report = describe(&super::reader::open(operator).await?, Vec::new()).await?;
    match super::forecast::of_archive(operator).await {
        Ok(forecast) => {
            report.text.extend(forecast.iter().map(|it| format!("Forecast: {}.\n", it.text())));
            report.answer.forecast = forecast;
        }
        Err(error) => report.text += &format!("No forecast: {}.\n", error.text),
    }
    Ok(report)
}

/// Has all records so far signed and archived, and waits for that.
pub(crate) async fn archive(operator: &Operator) -> Result<Report<AuditStatus>, Error> {
    let reader = super::reader::open(operator).await?;
    let mut silent = reader.sign(true).await?;
    let (streams, _) = reader.streams().await?;
    let (mut left_before, mut moved_at) = (u64::MAX, Instant::now());
    loop {
        let rows = operator.client.audit_streams().await?;
        let archived = |stream: &str| rows.iter().find(|row| row.stream == stream).map_or(u64::MAX, |row| row.archived);
        let left: u64 = streams
            .iter()
            .filter(|it| !it.is_silent)
            .map(|it| it.row.closed.saturating_sub(archived(&it.row.stream)))
            .sum();
        if left < left_before {
            (left_before, moved_at) = (left, Instant::now());
            operator.observer.step(&format!("{left} records are left to archive"));
        }
        if left == 0 || moved_at.elapsed() > STALL_TIME_MAX {
            silent.extend((left > 0).then(|| format!("{left} records are not archived: see plinth status")));
            return describe(&reader, silent).await;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Carries out `plinth audit exempt`.
pub(crate) async fn exempt(operator: &Operator, args: &ExemptReads) -> Result<Report<AuditStatus>, Error> {
    map_with_trail(operator).await?;
    operator.change(AccessCommand::ExemptReads((args.bucket.clone(), !args.undo)).into()).await?;
    // The change is made, whichever node is silent.
    Ok(Report { exit: plinth_diagnostics::error::Exit::Done, ..status(operator).await? })
}

/// Carries out `plinth audit acknowledge`.
pub(crate) async fn acknowledge(operator: &Operator, reason: &str) -> Result<Report<AuditStatus>, Error> {
    crate::cluster::feature::require(&operator.map().await?, Feature::CheckedTrail)?;
    operator.change(AccessCommand::AcknowledgeFlaws(reason.into()).into()).await?;
    Ok(Report { exit: plinth_diagnostics::error::Exit::Done, ..status(operator).await? })
}

/// Has a metadata node record a console's events. A cluster below feature level 12 keeps no trail.
pub async fn report(operator: &Operator, events: Vec<ConsoleEvent>) -> Result<(), Error> {
    let map = operator.look().await?.map;
    if map.has(Feature::Audit) {
        tell_a_voter(&operator.client, &map, AuditRequest::Report(events)).await
    } else {
        Ok(())
    }
}

/// Puts an export on record before it begins.
pub(super) async fn note_export(reader: &Reader<'_>, args: &ExportAudit) -> Result<(), Error> {
    if !reader.map.has(Feature::CheckedTrail) {
        return Ok(());
    }
    let format = clap::ValueEnum::to_possible_value(&args.format).unwrap_or_default();
    let words = format!("format {}{}", format.get_name(), args.wanted.words());
    tell_a_voter(reader.client, &reader.map, AuditRequest::NoteExport(words)).await
}

async fn tell_a_voter(client: &plinth_client::Client, map: &ClusterMap, request: AuditRequest) -> Result<(), Error> {
    let mut last = Error::new(ErrorCode::Unreachable, "no metadata node is known");
    for node in map.voters.iter().copied() {
        match client.call_audit(node, &AuditCall { node, request: request.clone() }).await {
            Ok(_) => return Ok(()),
            Err(failure) => last = failure.into(),
        }
    }
    Err(last)
}
