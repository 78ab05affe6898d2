//! Finds the latest audit records that match, in all streams.

use super::reader::{Part, Reader, Stream, unless_denied};
use futures_util::{StreamExt, stream};
use plinth_audit::chain;
use plinth_audit::search::{Filter, Search, time_text};
use plinth_protocol::{Failure, FailureKind};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Segments that are fetched and searched at once.
const SEGMENTS_AT_ONCE_MAX: usize = 3;
/// How far the clocks of two nodes are taken to differ at most, in milliseconds.
pub const CLOCK_SLACK_MS: u64 = 60_000;

/// A record's place among all records: its time, its stream and its number.
pub type Place = (String, String, u64);

/// The result of a search.
pub struct Found {
    /// The lines of the records.
    pub lines: BTreeMap<Place, Vec<u8>>,
    /// Whether earlier records match too.
    pub is_cut: bool,
    /// What could not be read.
    pub silent: Vec<String>,
    /// The streams that were searched.
    pub streams: Vec<Stream>,
}

/// Starts the search of one segment, which unpacks up to 64 MiB without yielding.
pub type Start = Box<dyn Fn(plinth_env::Work) + Send + Sync>;

/// Returns the latest matches, or the latest ones before a place.
pub async fn find(
    reader: &Reader<'_>,
    filter: Filter,
    limit: usize,
    before: Option<Place>,
    start: Start,
) -> Result<Found, Failure> {
    let (since_ms, keeps) = (filter.period_ms.0.unwrap_or(0), limit + 1);
    let latest =
        Arc::new(Latest { search: Search::new(filter), since_ms, before, keeps, start, found: Mutex::default() });
    let (streams, mut silent) = reader.streams().await?;
    silent.extend(reader.lost_ends(&streams));
    for stream in &streams {
        let done = unless_denied(search_stream(reader, stream, &latest).await)?;
        silent.extend(done.err().map(|why| format!("{}: {why}", stream.row.stream)));
    }
    let mut lines = std::mem::take(&mut *latest.found());
    let is_cut = lines.len() == keeps && lines.pop_first().is_some();
    Ok(Found { lines, is_cut, silent, streams })
}

/// The latest matches so far, by time, stream and number.
struct Latest {
    search: Search,
    since_ms: u64,
    before: Option<Place>,
    /// One more than is shown, to tell whether there are more.
    keeps: usize,
    start: Start,
    found: Mutex<BTreeMap<Place, Vec<u8>>>,
}

impl Latest {
    fn found(&self) -> MutexGuard<'_, BTreeMap<Place, Vec<u8>>> {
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
                let is_before = |(time, stream, number): &Place| {
                    (link.time, link.stream, link.head.number) < (time.as_str(), stream.as_str(), *number)
                };
                if self.before.as_ref().is_none_or(is_before) && self.takes(link.time) {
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
async fn search_stream(reader: &Reader<'_>, stream: &Stream, latest: &Arc<Latest>) -> Result<(), Failure> {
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
        let (part, shared) = (reader.fetch(segment).await?, latest.clone());
        let (sender, done) = tokio::sync::oneshot::channel();
        (latest.start)(Box::new(move || drop(sender.send(shared.handle(&part)))));
        let done = done.await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        done.map_err(|error| Failure::new(FailureKind::Corrupt, format!("{name}: {error}")))
    };
    let done: Vec<_> =
        stream::iter(segments.into_iter().rev()).map(search).buffered(SEGMENTS_AT_ONCE_MAX).collect().await;
    done.into_iter().collect()
}
