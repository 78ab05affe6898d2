//! `plinth audit search` and `plinth audit tail`: the latest records that match, from all streams.

use super::answers::{AuditRecord, AuditRecords};
use super::reader::{Part, Reader, Stream, unless_denied};
use super::requests::{TailAudit, Wanted};
use crate::columns::table;
use crate::operator::Operator;
use crate::report::Report;
use futures_util::{StreamExt, stream};
use plinth_audit::chain;
use plinth_audit::search::{Filter, Search, time_text};
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Segments that are fetched and searched at once.
const SEGMENTS_AT_ONCE_MAX: usize = 3;
/// How often `--follow` asks.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);
/// How far the clocks of two nodes are taken to differ at most, in milliseconds.
pub(super) const CLOCK_SLACK_MS: u64 = 60_000;

impl Wanted {
    pub(super) fn filter(&self, now_ms: u64) -> Result<Filter, Error> {
        let time = |name: &str, text: &Option<String>| {
            let read = text.as_deref().map(|text| plinth_local::quantities::moment(text, now_ms)).transpose();
            read.map_err(|why| Error::new(ErrorCode::Invalid, format!("{name}: {why}")))
        };
        let period_ms = (time("since", &self.since)?, time("until", &self.until)?);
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

/// The latest matches so far, by time, stream and number.
struct Latest {
    search: Search,
    since_ms: u64,
    /// One more than is shown, to tell whether there are more.
    keeps: usize,
    found: Mutex<BTreeMap<(String, String, u64), Vec<u8>>>,
}

impl Latest {
    fn found(&self) -> MutexGuard<'_, BTreeMap<(String, String, u64), Vec<u8>>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a record of this time would be kept.
    fn takes(&self, time: &str) -> bool {
        let found = self.found();
        found.len() < self.keeps || found.first_key_value().is_some_and(|((oldest, ..), _)| **oldest <= *time)
    }

    fn handle(&self, part: &Part) -> std::io::Result<()> {
        part.each(|text| {
            self.search.each(text, |link, line| {
                if self.takes(link.time) {
                    let mut found = self.found();
                    found.insert((link.time.into(), link.stream.into(), link.head.number), line.into());
                    if found.len() > self.keeps {
                        found.pop_first();
                    }
                }
            });
        })
    }
}

/// Searches a stream from its end: first what the writer has, then the segments as long as they can have a later match.
async fn search_stream(reader: &Reader<'_>, stream: &Stream, latest: &Arc<Latest>) -> Result<(), Error> {
    let (mut after, mut has_segments) = (stream.row.archived, stream.row.archived > stream.row.expired);
    while let Some(page) = reader.lines(stream, after).await? {
        has_segments |= page.trimmed > after;
        let Some(last) = chain::last(&page.lines).map(|link| link.head.number).filter(|last| *last > after) else {
            break;
        };
        after = last;
        let _ = latest.handle(&Part::Lines(page.lines));
    }
    let segments = if has_segments { reader.segments(stream).await? } else { Vec::new() };
    let search = |segment: plinth_protocol::audit::Segment| async move {
        let (last_ms, name) =
            (segment.stored.millis() + CLOCK_SLACK_MS, format!("the segment {}-{}", segment.first, segment.last));
        if last_ms < latest.since_ms || !latest.takes(&time_text(last_ms)) {
            return Ok(());
        }
        let (part, latest) = (reader.fetch(segment).await?, latest.clone());
        let done =
            tokio::task::spawn_blocking(move || latest.handle(&part)).await.unwrap_or_else(|error| Err(error.into()));
        done.map_err(|error| Error::new(ErrorCode::Corrupt, format!("{name}: {error}")))
    };
    let done: Vec<_> =
        stream::iter(segments.into_iter().rev()).map(search).buffered(SEGMENTS_AT_ONCE_MAX).collect().await;
    done.into_iter().collect()
}

fn cells(record: &AuditRecord) -> Vec<String> {
    let named = [("via ", &record.via), ("approved by ", &record.approved_by), ("because ", &record.reason)];
    let notes =
        [("", &record.error), ("", &record.detail)].into_iter().chain(named).filter(|(_, text)| !text.is_empty());
    let count = (record.count > 0).then(|| format!("{} times", record.count));
    let note = notes.map(|(name, text)| format!("{name}{text}")).chain(count).collect::<Vec<_>>().join("; ");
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
    let (since_ms, keeps) = (filter.period_ms.0.unwrap_or(0), limit as usize + 1);
    let latest = Arc::new(Latest { search: Search::new(filter), since_ms, keeps, found: Mutex::default() });
    let (streams, mut silent) = reader.streams().await?;
    for stream in &streams {
        let done = unless_denied(search_stream(reader, stream, &latest).await)?;
        silent.extend(done.err().map(|why| format!("{}: {why}", stream.row.stream)));
    }
    let mut found = std::mem::take(&mut *latest.found());
    let is_cut = found.len() == keeps && found.pop_first().is_some();
    let items: Vec<AuditRecord> = found.into_values().filter_map(|line| serde_json::from_slice(&line).ok()).collect();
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

/// Carries out `plinth audit search`.
pub(crate) async fn search(operator: &Operator, wanted: &Wanted, limit: u32) -> Result<Report<AuditRecords>, Error> {
    let filter = wanted.filter(operator.now_ms)?;
    Ok(find(&Reader::open(operator).await?, filter, limit).await?.0)
}

/// Carries out `plinth audit tail`.
pub(crate) async fn tail(operator: &Operator, args: &TailAudit) -> Result<Report<AuditRecords>, Error> {
    let (filter, mut reader) = (args.wanted.filter(operator.now_ms)?, Reader::open(operator).await?);
    let (mut report, streams) = find(&reader, filter.clone(), args.limit).await?;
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
        reader = Reader::open(operator).await.unwrap_or(reader);
        for stream in unless_denied(reader.streams().await)?.map(|(streams, _)| streams).unwrap_or_default() {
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
