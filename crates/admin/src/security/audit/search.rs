//! `plinth audit search` and `plinth audit tail`: the latest records that match, from all streams.

use super::answers::{AuditRecord, AuditRecords};
use super::reader::{Reader, Stream, unless_denied};
use super::requests::{TailAudit, Wanted};
use crate::columns::table;
use crate::operator::Operator;
use crate::report::Report;
use plinth_audit::chain;
use plinth_audit::search::{Filter, Search};
use plinth_client::audit::latest::{self, Found, Start};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_local::quantities::{last_moment, moment};
use plinth_protocol::audit::{AuditCall, AuditRequest};
use plinth_protocol::cluster::map::Feature;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often `--follow` asks.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// How long a search waits for one metadata node to record it.
const NOTE_TIME_MAX: Duration = Duration::from_secs(2);

impl Wanted {
    /// Returns the options as they were given.
    pub(super) fn words(&self) -> String {
        let Wanted { resource, prefix, actor, account, action, outcome, request_id, share, since, until } = self;
        let names = "resource prefix actor account action outcome request-id share since until".split(' ');
        let given = names.zip([resource, prefix, actor, account, action, outcome, request_id, share, since, until]);
        given.filter_map(|(name, value)| Some(format!(", {name} {}", value.as_ref()?))).collect()
    }

    pub(super) fn filter(&self, now_ms: u64) -> Result<Filter, Error> {
        let time = |name: &str, text: &Option<String>, read: fn(&str, u64) -> Result<u64, String>| {
            let read = text.as_deref().map(|text| read(text, now_ms)).transpose();
            read.map_err(|why| Error::new(ErrorCode::Invalid, format!("{name}: {why}")))
        };
        let period_ms = (time("since", &self.since, moment)?, time("until", &self.until, last_moment)?);
        if matches!(period_ms, (Some(since), Some(until)) if since > until) {
            return Err(Error::new(ErrorCode::Invalid, "since is later than until"));
        }
        let Wanted { resource, prefix, actor, account, action, outcome, request_id, share, .. } = self;
        let [resource, prefix, actor, account, action, outcome, request_id, share] =
            [resource, prefix, actor, account, action, outcome, request_id, share]
                .map(|text| text.clone().unwrap_or_default());
        Ok(Filter { resource, prefix, actor, account, action, outcome, request_id, share, period_ms })
    }
}

fn cells(record: &AuditRecord) -> Vec<String> {
    let named = [
        ("via ", &record.via),
        ("for ", &record.on_behalf_of),
        ("from ", &record.source),
        ("approved by ", &record.approved_by),
        ("because ", &record.reason),
    ];
    let notes =
        [("", &record.error), ("", &record.detail)].into_iter().chain(named).filter(|(_, text)| !text.is_empty());
    let count = (record.count > 0).then(|| format!("{} times", record.count));
    let doubt = record.is_doubtful.then(|| "MAY BE EDITED (A909)".into());
    let note = doubt
        .into_iter()
        .chain(notes.map(|(name, text)| format!("{name}{text}")))
        .chain(count)
        .collect::<Vec<_>>()
        .join("; ");
    let AuditRecord { time, actor, address, action, resource, outcome, .. } = record;
    [time, actor, address, action, resource, outcome, &note].map(String::clone).into()
}

/// Adds to a report what could not be read. The exit code then says that it is partial.
pub(super) fn with_silent<A>(mut report: Report<A>, silent: &[String]) -> Report<A> {
    report.text.extend(silent.iter().map(|why| format!("NOT READ  {}\n", plinth_protocol::text::one_line(why))));
    if report.exit == Exit::Done && !silent.is_empty() {
        report.exit = Exit::Partial;
    }
    report
}

async fn find(reader: &Reader<'_>, filter: Filter, limit: u32) -> Result<(Report<AuditRecords>, Vec<Stream>), Error> {
    let start: Start = Box::new(|work| drop(tokio::task::spawn_blocking(work)));
    let Found { lines, is_cut, silent, streams } = latest::find(reader, filter, limit as usize, None, start).await?;
    let mut items: Vec<AuditRecord> =
        lines.into_values().filter_map(|line| serde_json::from_slice(&line).ok()).collect();
    for item in &mut items {
        item.is_doubtful = reader.map.security().flaws.iter().any(|flaw| flaw.covers(&item.stream, item.number));
    }
    let heads = ["TIME", "ACTOR", "ADDRESS", "ACTION", "RESOURCE", "OUTCOME", "NOTE"];
    let mut text = if items.is_empty() {
        "No record matches.\n".into()
    } else {
        table(&heads, &items.iter().map(cells).collect::<Vec<_>>())
    };
    text.extend(is_cut.then(|| {
        format!("These are the latest {limit}. For earlier ones: --limit, --until, or plinth audit export\n")
    }));
    Ok((with_silent(Report::done(AuditRecords { items, is_cut, silent: silent.clone() }, text), &silent), streams))
}

/// Puts a search on record, if some metadata node can: a damaged or full cluster must not keep an auditor from the evidence.
async fn note_search(reader: &Reader<'_>, wanted: &Wanted, limit: u32) {
    if !reader.map.has(Feature::CheckedTrail) {
        return;
    }
    let words = format!("limit {limit}{}", wanted.words());
    for node in reader.map.voters.iter().copied() {
        let call = AuditCall { node, request: AuditRequest::NoteSearch(words.clone()) };
        if matches!(tokio::time::timeout(NOTE_TIME_MAX, reader.client.call_audit(node, &call)).await, Ok(Ok(_))) {
            return;
        }
    }
}

/// Carries out `plinth audit search`.
pub(crate) async fn search(operator: &Operator, wanted: &Wanted, limit: u32) -> Result<Report<AuditRecords>, Error> {
    let (filter, reader) = (wanted.filter(operator.now_ms)?, super::reader::open(operator).await?);
    let (report, _) = find(&reader, filter, limit).await?;
    // Before anything is shown, but so late that a search does not find itself.
    note_search(&reader, wanted, limit).await;
    Ok(report)
}

/// Carries out `plinth audit tail`.
pub(crate) async fn tail(operator: &Operator, args: &TailAudit) -> Result<Report<AuditRecords>, Error> {
    let (filter, mut reader) = (args.wanted.filter(operator.now_ms)?, super::reader::open(operator).await?);
    let (mut report, streams) = find(&reader, filter.clone(), args.limit).await?;
    note_search(&reader, &args.wanted, args.limit).await;
    if !args.follow {
        return Ok(report);
    }
    let heads = streams.into_iter().map(|it| (it.live.map_or(it.row.signed, |page| page.head).number, it.row.stream));
    let mut reached: BTreeMap<String, u64> = heads.map(|(number, stream)| (stream, number)).collect();
    let (search, mut new) = (Search::new(filter), std::mem::take(&mut report.answer.items));
    let show = |new: Vec<AuditRecord>, reached: &mut BTreeMap<String, u64>| {
        new.into_iter().all(|record| {
            reached.entry(record.stream.clone()).and_modify(|number| *number = record.number.max(*number));
            let text = plinth_protocol::text::one_line(&cells(&record).join("  ")).to_string();
            operator.observer.append(&Report::of(record, text))
        })
    };
    while show(std::mem::take(&mut new), &mut reached) {
        tokio::time::sleep(FOLLOW_EVERY).await;
        // While the cluster does not answer there is nothing new; it is asked again.
        reader = super::reader::open(operator).await.unwrap_or(reader);
        for stream in
            unless_denied(reader.streams().await.map_err(Error::from))?.map(|(streams, _)| streams).unwrap_or_default()
        {
            loop {
                let after = reached.get(&stream.row.stream).copied().unwrap_or(0);
                let Ok(Some(page)) = reader.lines(&stream, after).await else { break };
                let Some(last) = chain::last(&page.lines).map(|link| link.head.number) else { break };
                search.each(&page.lines, |_, line| new.extend(serde_json::from_slice::<AuditRecord>(line)));
                reached.insert(stream.row.stream.clone(), last);
                if !show(std::mem::take(&mut new), &mut reached) {
                    return Ok(Report { is_shown: true, ..report });
                }
            }
        }
    }
    Ok(Report { is_shown: true, ..report })
}
