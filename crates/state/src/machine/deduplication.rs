//! The deduplication table: remembered outcomes by request id, client token and finished upload.
//!
//! Requests are remembered for [`REQUEST_RETENTION_MS`] and tokens as long as they ask, but never
//! more of them than [`REQUESTS_MAX`] and [`TOKENS_MAX`]: beyond that the ones that expire first
//! go early. Expired rows are removed a bounded number at a time, in entries whose index is a
//! multiple of [`EXPIRY_INTERVAL`]; until then tokens count as forgotten, requests as remembered.
//!
//! Forgetting a request raises the group's watermark to the request's issue time. An unknown request that was issued at
//! or below the watermark may have been decided before, so it is refused. A late retry thus never takes effect twice,
//! however early the table had to forget.

use super::apply::{Apply, count_down, count_up, refusal};
use crate::StateError;
use crate::store::row_keys;
use crate::store::rows::{self, Expiring, Remembered};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::meta::{
    Abort, CLOCK_BOUND_MS, ClientToken, Outcome, REQUEST_RETENTION_MS, Refusal, RefusalKind, TOKEN_RETENTION_MS,
};
use plinth_protocol::{HybridTime, RequestId, UploadId};
use row_keys::OutcomeKind;

/// Most requests remembered at once by a group: at 10,000 mutations a second still 100 s.
pub(crate) const REQUESTS_MAX: u64 = 1_000_000;
/// Most client tokens remembered at once by a group.
pub(crate) const TOKENS_MAX: u64 = 4_000_000;
/// Most finished uploads remembered at once by a group.
pub(crate) const FINISHED_UPLOADS_MAX: u64 = 1_000_000;
/// Entries between two rounds of expiry.
const EXPIRY_INTERVAL: u64 = 16;
/// Rows that one round removes at most, beside two for each mutation of the entry.
const EXPIRY_ROWS_MAX: usize = 256;

impl<V: View> Apply<'_, V> {
    /// Returns what is remembered under an id. Whether it still counts is [`Apply::valid`]'s to say.
    pub(crate) fn remembered(&self, kind: OutcomeKind, id: u128) -> Result<Option<Remembered>, StateError> {
        self.read(Family::Tokens, &row_keys::outcome(kind, id))
    }

    /// Returns what is remembered where it has not expired.
    pub(crate) fn valid<'r>(&self, row: &'r Option<Remembered>) -> Option<&'r Remembered> {
        row.as_ref().filter(|row| row.expires > self.expiry_now)
    }

    /// Refuses what may have been decided and forgotten, and what claims to come from the future: forgetting that
    /// would refuse everybody else. Without an issue time neither can be told.
    pub(crate) fn check_issued(&self, issued: Option<HybridTime>) -> Result<(), Refusal> {
        let Some(issued) = issued else { return Ok(()) };
        if self.shard.record.forgotten.is_some_and(|forgotten| issued <= forgotten) {
            let text = "the request is as old as outcomes that are forgotten: it may have been decided before";
            return Err(refusal(RefusalKind::Expired, text));
        }
        if issued > self.now.after(CLOCK_BOUND_MS) {
            let ahead = issued.millis().saturating_sub(self.now.millis());
            return Err(refusal(RefusalKind::IssuedInFuture, format!("issued {ahead} ms after the group's time")));
        }
        Ok(())
    }

    /// Remembers what a request came to.
    pub(crate) fn remember_request(&mut self, request: RequestId, outcome: &Outcome, issued: Option<HybridTime>) {
        let expiring = issued.map(|_| rows::encode(&Expiring { issued })).unwrap_or_default();
        self.remember(
            OutcomeKind::Request,
            request.0,
            None,
            REQUEST_RETENTION_MS,
            Fresh { outcome, parameters: None, expiring },
        );
    }

    /// Remembers what a token's request came to, where that was decided: success, 404 or 412.
    pub(crate) fn remember_token(&mut self, token: &ClientToken, outcome: &Outcome, old: Option<Remembered>) {
        if let Outcome::Refused(refusal) | Outcome::Aborted(Abort { refusal, .. }) = outcome {
            use RefusalKind::*;
            if !matches!(refusal.kind, PreconditionFailed | NoSuchKey | NoSuchBucket | NoSuchUpload) {
                return;
            }
        }
        let retention_ms = token.retention_ms.min(TOKEN_RETENTION_MS);
        self.remember(OutcomeKind::Token, token.scope, old, retention_ms, Fresh::of(outcome, token.parameters));
    }

    /// Remembers a finished upload with the hash of the part list that finished it (M5).
    pub(crate) fn remember_upload(
        &mut self,
        upload: UploadId,
        list: u128,
        outcome: &Outcome,
    ) -> Result<(), StateError> {
        let old = self.remembered(OutcomeKind::Upload, upload.0)?;
        self.remember(OutcomeKind::Upload, upload.0, old, TOKEN_RETENTION_MS, Fresh::of(outcome, list));
        Ok(())
    }

    fn remember(&mut self, kind: OutcomeKind, id: u128, old: Option<Remembered>, retention_ms: u64, fresh: Fresh<'_>) {
        match old {
            Some(old) => self.batch.delete(Family::TokenExpiry, row_keys::expiry(kind, old.expires, id)),
            None => count_up(self.counters(kind).count, 1),
        }
        let expires = HybridTime::from_millis(self.now.millis().saturating_add(retention_ms));
        let row = Remembered { expires, outcome: fresh.outcome.clone(), parameters: fresh.parameters };
        self.put(Family::Tokens, row_keys::outcome(kind, id), &row);
        self.batch.put(Family::TokenExpiry, row_keys::expiry(kind, expires, id), fresh.expiring);
        let due = self.counters(kind).due;
        *due = Some(due.map_or(expires, |due| due.min(expires)));
    }

    fn counters(&mut self, kind: OutcomeKind) -> OutcomeCounters<'_> {
        let shard = &mut self.shard.record;
        let (count, due, max) = match kind {
            OutcomeKind::Request => (&mut shard.requests, &mut shard.requests_due, requests_max()),
            OutcomeKind::Token => (&mut shard.tokens, &mut shard.tokens_due, TOKENS_MAX),
            OutcomeKind::Upload => (&mut shard.finished_uploads, &mut shard.uploads_due, FINISHED_UPLOADS_MAX),
        };
        OutcomeCounters { count, due, max }
    }

    /// Removes expired rows, a bounded number of each kind.
    pub(crate) fn forget_expired(&mut self, mutations: usize) -> Result<(), StateError> {
        if !self.index.is_multiple_of(EXPIRY_INTERVAL) && (mutations as u64) < EXPIRY_INTERVAL {
            return Ok(());
        }
        for kind in [OutcomeKind::Request, OutcomeKind::Token, OutcomeKind::Upload] {
            self.forget_kind(kind, EXPIRY_ROWS_MAX + 2 * mutations)?;
        }
        Ok(())
    }

    fn forget_kind(&mut self, kind: OutcomeKind, limit: usize) -> Result<(), StateError> {
        let now = self.expiry_now;
        let OutcomeCounters { count, due, max } = self.counters(kind);
        let mut surplus = count.saturating_sub(max);
        let Some(first) = due.filter(|due| *due <= now || surplus > 0) else {
            return Ok(());
        };
        // The walk starts at the first row that can be there, not at RocksDB's tombstones of earlier ones.
        let range = KeyRange { start: row_keys::expiry(kind, first, 0), end: Some(vec![kind as u8 + 1]) };
        let rows = self.scan(Family::TokenExpiry, &range, limit + 1)?;
        let (mut next, mut forgotten) = (None, self.shard.record.forgotten);
        for (at, (key, value)) in rows.into_iter().enumerate() {
            let (expires, id) =
                row_keys::parse_expiry(&key).map_err(crate::store::rows::unreadable(Family::TokenExpiry))?;
            if at == limit || (expires > now && surplus == 0) {
                next = Some(expires);
                break;
            }
            surplus = surplus.saturating_sub(1);
            if kind == OutcomeKind::Request && !value.is_empty() {
                forgotten = forgotten.max(rows::decode::<Expiring>(Family::TokenExpiry, &value)?.issued);
            }
            self.batch.delete(Family::Tokens, row_keys::outcome(kind, id));
            self.batch.delete(Family::TokenExpiry, key);
            count_down(self.counters(kind).count, 1);
        }
        *self.counters(kind).due = next;
        self.shard.record.forgotten = forgotten;
        Ok(())
    }
}

#[cfg(not(test))]
const fn requests_max() -> u64 {
    REQUESTS_MAX
}

/// What is new about an outcome to be remembered.
struct Fresh<'a> {
    outcome: &'a Outcome,
    parameters: Option<u128>,
    /// The value of its expiry row.
    expiring: Vec<u8>,
}

impl<'a> Fresh<'a> {
    fn of(outcome: &'a Outcome, parameters: u128) -> Self {
        Fresh { outcome, parameters: Some(parameters), expiring: Vec::new() }
    }
}

struct OutcomeCounters<'a> {
    count: &'a mut u64,
    due: &'a mut Option<HybridTime>,
    max: u64,
}

#[cfg(test)]
pub(crate) use limited::{limit_requests, requests_max};

/// Lets a test fill the table.
#[cfg(test)]
mod limited {
    use std::cell::Cell;

    thread_local! {
        static LIMIT: Cell<u64> = const { Cell::new(super::REQUESTS_MAX) };
    }

    pub(crate) fn requests_max() -> u64 {
        LIMIT.get()
    }

    /// Sets how many requests are remembered at once, for this thread.
    pub(crate) fn limit_requests(count: u64) {
        LIMIT.set(count);
    }
}
