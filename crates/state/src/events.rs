//! The outbox: a shard's queues of event notifications that await delivery. An event is written in the same commit as
//! the change that it reports.
//!
//! | key in the outbox                                         | row        |
//! |-----------------------------------------------------------|------------|
//! | 1, target, 00, account, 00                                | `QueueRow` |
//! | 2, target, 00, account, 00, number 8, big-endian          | `Event`    |
//!
//! A handler calls [`Apply::announce`] before it changes anything. The rows are written once the whole command has been
//! decided, so one that is refused or aborted leaves no event.

use super::StateError;
use super::store::{Family, KeyRange, View};
use crate::machine::apply::{Apply, Decided, count_up, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::store::{row_keys, rows};
use plinth_env::Backoff;
use plinth_protocol::events::*;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Outcome, RefusalKind};
use plinth_protocol::object::ObjectRow;
use plinth_protocol::wire::WireError;
use plinth_protocol::{BucketId, GroupId, HybridTime, RequestId, VersionId};

/// What the keys of queues begin with.
pub(crate) const QUEUE: u8 = 1;
/// What the keys of events begin with.
pub(crate) const EVENT: u8 = 2;
/// Most events that one command removes: more than a page, so that removal keeps up with delivery.
pub(crate) const TRIM_ROWS_MAX: usize = 2 * LIST_ENTRIES_MAX as usize;
/// Pauses between failed deliveries.
const RETRY_BACKOFF: Backoff = Backoff { first_ms: 250, max_ms: 16_000 };

fn name_key(tag: u8, name: &QueueName) -> Vec<u8> {
    [&[tag], name.target.as_bytes(), &[0], name.account.as_bytes(), &[0]].concat()
}

fn event_key(name: &QueueName, number: u64) -> Vec<u8> {
    [&name_key(EVENT, name)[..], &number.to_be_bytes()].concat()
}

/// What an event says of its object.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// The version as it is now.
    Object(&'a ObjectRow),
    /// The version that is gone, or the new delete marker.
    Removed(Option<VersionId>),
}

impl<V: View> Apply<'_, V> {
    /// Notes what the present command is about to do, or refuses it because the event would find its queue full.
    pub(crate) fn announce(
        &mut self,
        bucket: BucketId,
        key: &str,
        kind: EventKind,
        subject: Subject<'_>,
    ) -> Decided<()> {
        if let Err(refusal) = self.check_outbox(bucket, key, kind)? {
            return Ok(Err(refusal));
        }
        self.raise(bucket, key, kind, subject).map(Ok)
    }

    /// Refuses a change whose event would find its queue full.
    pub(crate) fn check_outbox(&mut self, bucket: BucketId, key: &str, kind: EventKind) -> Decided<()> {
        let Some((name, _)) = self.asks_for(bucket, key, kind)? else { return Ok(Ok(())) };
        self.check_room(&name)
    }

    /// Notes what the present command has done, if the bucket asks for it.
    pub(crate) fn raise(
        &mut self,
        bucket: BucketId,
        key: &str,
        kind: EventKind,
        subject: Subject<'_>,
    ) -> Result<(), StateError> {
        let Some((name, event)) = self.asks_for(bucket, key, kind)? else { return Ok(()) };
        let (version, size_bytes, etag) = match subject {
            Subject::Object(row) => (row.version, Some(row.size_bytes), Some(row.etag.to_string())),
            Subject::Removed(version) => (version.filter(|version| *version != VersionId::NULL), None, None),
        };
        self.raised.push((name, Event { key: key.to_owned(), version, size_bytes, etag, ..event }));
        Ok(())
    }

    /// Writes the events of a command that has taken effect, and forgets those of any other.
    pub(crate) fn write_raised(
        &mut self,
        request: RequestId,
        actor: Option<&Actor>,
        outcome: &Outcome,
    ) -> Result<(), StateError> {
        let pending = std::mem::take(&mut self.raised);
        if matches!(outcome, Outcome::Refused(_) | Outcome::Aborted(_)) {
            return Ok(());
        }
        for (name, event) in pending {
            let principal = actor.and_then(|actor| actor.principal.clone());
            // Without a principal the address is that of a node, which is not the tenant's to know.
            let source = actor.filter(|_| principal.is_some()).and_then(|actor| actor.source.clone());
            self.enqueue(name, Event { request, principal, source, ..event })?;
        }
        Ok(())
    }

    fn asks_for(
        &mut self,
        bucket: BucketId,
        key: &str,
        kind: EventKind,
    ) -> Result<Option<(QueueName, Event)>, StateError> {
        let (at, rules) = (self.now, self.rules(bucket)?);
        let Some(asked) = rules.notifications.as_deref() else { return Ok(None) };
        let event = |rule: &EventRule| Event { rule: rule.id.clone(), ..bare_event(kind, at, &asked.bucket) };
        Ok(asked.rule(kind, key).map(|rule| (asked.queue(rule), event(rule))))
    }

    fn check_room(&self, name: &QueueName) -> Decided<()> {
        let row: Option<QueueRow> = self.read(Family::Outbox, &name_key(QUEUE, name))?;
        Ok(match row.is_some_and(|row| row.is_full()) {
            true => Err(refusal(RefusalKind::QueueFull, format!("Too many events wait for {}.", name.target))),
            false => Ok(()),
        })
    }

    fn enqueue(&mut self, name: QueueName, event: Event) -> Result<QueueRow, StateError> {
        let key = name_key(QUEUE, &name);
        let mut row = self.read_kept(Family::Outbox, &key)?.unwrap_or_else(|| rows::Kept::new(QueueRow::new(name)));
        let queue = &mut row.record;
        let bytes = rows::encode(&Event { offset: queue.end.offset, ordinal: self.events, ..event });
        self.events = self.events.saturating_add(1);
        for place in [&mut queue.kept, &mut queue.next] {
            place.at.get_or_insert(self.now);
        }
        let place = event_key(&queue.name, queue.end.number);
        count_up(&mut queue.end.number, 1);
        count_up(&mut queue.end.offset, bytes.len() as u64);
        self.batch.put(Family::Outbox, place, bytes);
        self.batch.put(Family::Outbox, key, row.encode());
        Ok(row.record)
    }

    /// Leaves all events to the shard that this one is split from. Later events wait for those that are not delivered.
    pub(crate) fn leave_events(&mut self, parent: GroupId) -> Result<(), StateError> {
        for (key, row) in self.scan(Family::Outbox, &KeyRange::of_prefix(&[QUEUE]), usize::MAX)? {
            let mut old: QueueRow = rows::decode(Family::Outbox, &row)?;
            if old.backlog() > 0 {
                old.waits_for.push((parent, self.now));
            }
            let QueueRow { name, backlog_bytes_max, waits_for, .. } = old;
            match waits_for.is_empty() {
                true => self.batch.delete(Family::Outbox, key),
                false => {
                    self.put(Family::Outbox, key, &QueueRow { backlog_bytes_max, waits_for, ..QueueRow::new(name) })
                }
            }
        }
        Ok(())
    }

    /// Returns whether a queue counts the event under a key.
    pub(crate) fn is_in_its_queue(&self, key: &[u8]) -> Result<bool, StateError> {
        let (name, number) = row_keys::untagged(key).split_last_chunk().ok_or_else(gap)?;
        let queue: Option<QueueRow> = self.read(Family::Outbox, &[&[QUEUE], name].concat())?;
        Ok(queue.is_some_and(|queue| (queue.kept.number..queue.end.number).contains(&u64::from_be_bytes(*number))))
    }

    pub(crate) fn change_queue(&mut self, request: RequestId, command: &ChangeQueue) -> Result<Outcome, StateError> {
        if let QueueChange::Test(bucket) = &command.change {
            decided!(self.check_room(&command.queue));
            let event = Event { request, ..bare_event(EventKind::Test, self.now, bucket) };
            return Ok(Outcome::Queue(Box::new(self.enqueue(command.queue.clone(), event)?)));
        }
        let key = name_key(QUEUE, &command.queue);
        let Some(mut row) = self.read_kept::<QueueRow>(Family::Outbox, &key)? else {
            return Ok(refuse(RefusalKind::NoSuchQueue, format!("there are no events for {}", command.queue.target)));
        };
        let queue = &mut row.record;
        match &command.change {
            QueueChange::Lease(take) if queue.is_free(take.node, self.now) => {
                let until = self.now.after(QUEUE_LEASE_MS);
                queue.lease = Some(QueueLease { node: take.node, fence: self.index, until });
                queue.backlog_bytes_max = take.backlog_bytes_max;
                // Its gateway has seen that those shards are through.
                queue.waits_for.clear();
            }
            QueueChange::Lease(_) => return Ok(refuse(RefusalKind::JobConflict, "the queue is not free")),
            QueueChange::Report(report) => decided!(self.take_report(queue, report)),
            QueueChange::Trim | QueueChange::Test(_) => self.trim(queue)?,
            // These end the lease: its holder would go on from where it was.
            QueueChange::Replay(since) => (queue.next, queue.lease) = (self.first_since(queue, *since)?, None),
            QueueChange::ReplayAfter((since, ancestors)) => {
                (queue.next, queue.lease) = (self.first_since(queue, *since)?, None);
                if let Some(first) = queue.next.at.filter(|_| queue.backlog() > 0) {
                    queue.waits_for = ancestors.iter().map(|ancestor| (*ancestor, first)).collect();
                }
            }
            QueueChange::Drop => {
                queue.dropped = queue.dropped.saturating_add(queue.backlog());
                (queue.next, queue.lease, queue.error) = (queue.end, None, None);
            }
        }
        match queue.kept.number == queue.end.number && queue.waits_for.is_empty() {
            true => self.batch.delete(Family::Outbox, key),
            false => self.batch.put(Family::Outbox, key, row.encode()),
        }
        Ok(Outcome::Queue(Box::new(row.record)))
    }

    fn take_report(&mut self, queue: &mut QueueRow, report: &QueueReport) -> Decided<()> {
        let Some(lease) = queue.lease.clone().filter(|lease| lease.fence == report.fence) else {
            return Ok(Err(refusal(RefusalKind::JobConflict, "the lease has ended")));
        };
        if !(queue.next.number..=queue.end.number).contains(&report.delivered) {
            return Ok(Err(refusal(RefusalKind::Invalid, "the event is not in the backlog")));
        }
        if report.delivered > queue.next.number {
            (queue.next, queue.error) = (self.place(queue, report.delivered)?, None);
        }
        queue.lease = Some(QueueLease { until: self.now.after(QUEUE_LEASE_MS), ..lease });
        if let Some(reason) = &report.error {
            queue.error = Some(next_error(queue.error.take(), reason, self.now));
            // Another gateway may reach the target.
            queue.lease = None;
        }
        self.trim(queue).map(Ok)
    }

    fn trim(&mut self, queue: &mut QueueRow) -> Result<(), StateError> {
        for _ in 0..TRIM_ROWS_MAX {
            if !queue.has_surplus(self.expiry_now) {
                break;
            }
            self.batch.delete(Family::Outbox, event_key(&queue.name, queue.kept.number));
            queue.kept = self.place(queue, queue.kept.number + 1)?;
        }
        Ok(())
    }

    /// Returns the place of the first delivered event that is not older than `since`, or else where the backlog begins.
    fn first_since(&self, queue: &QueueRow, since: HybridTime) -> Result<QueuePlace, StateError> {
        let (mut low, mut high) = (queue.kept.number, queue.next.number);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.place(queue, middle)?.at < Some(since) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        self.place(queue, low)
    }

    fn place(&self, queue: &QueueRow, number: u64) -> Result<QueuePlace, StateError> {
        if number == queue.end.number {
            return Ok(queue.end);
        }
        // Events come and go in one batch with their queue's row: a gap is damage.
        let event: Event = self.read(Family::Outbox, &event_key(&queue.name, number))?.ok_or_else(gap)?;
        Ok(QueuePlace { number, offset: event.offset, at: Some(event.at) })
    }
}

/// Returns the error of a queue after one more failure.
pub(crate) fn next_error(before: Option<QueueError>, reason: &str, now: HybridTime) -> QueueError {
    let before = before.map_or(0, |error| error.tries);
    let retry_at = now.after(RETRY_BACKOFF.pause_ms(before));
    QueueError { reason: reason.to_owned(), tries: before.saturating_add(1), retry_at }
}

fn gap() -> StateError {
    StateError::Row { family: Family::Outbox.name(), source: WireError::Truncated }
}

fn bare_event(kind: EventKind, at: HybridTime, bucket: &str) -> Event {
    Event {
        offset: 0,
        kind,
        at,
        ordinal: 0,
        bucket: bucket.to_owned(),
        rule: String::new(),
        key: String::new(),
        version: None,
        size_bytes: None,
        etag: None,
        request: RequestId(0),
        principal: None,
        source: None,
    }
}

/// Answers with a page of the shard's queues.
pub(crate) fn queues<V: View>(view: &V, query: &QueuesQuery) -> Result<QueuesPage, StateError> {
    let mut range = KeyRange::of_prefix(&[QUEUE]);
    if let Some(after) = &query.after {
        range.start = [&name_key(QUEUE, after)[..], &[0]].concat();
    }
    let mut queues = Vec::new();
    let more = each_row(view, Family::Outbox, &range, LIST_ENTRIES_MAX, |_, row| {
        queues.push(rows::decode(Family::Outbox, row)?);
        Ok(Taken::Line)
    })?;
    Ok(QueuesPage { queues, more })
}

/// Answers with the beginning of a queue's backlog.
pub(crate) fn events<V: View>(view: &V, name: &QueueName) -> Result<EventsPage, StateError> {
    let row: Option<QueueRow> = read(view, Family::Outbox, &name_key(QUEUE, name))?;
    // The holder of a lease from before a replay must not overtake the shards that the replay waits for.
    let (first, end) =
        row.filter(|row| row.waits_for.is_empty()).map_or((0, 0), |row| (row.next.number, row.end.number));
    let mut events = Vec::new();
    if first < end {
        let range = KeyRange { start: event_key(name, first), end: Some(event_key(name, end)) };
        each_row(view, Family::Outbox, &range, LIST_ENTRIES_MAX, |key, row| {
            if !key.ends_with(&(first + events.len() as u64).to_be_bytes()) {
                return Err(gap());
            }
            events.push(rows::decode(Family::Outbox, row)?);
            Ok(Taken::Line)
        })?;
    }
    Ok(EventsPage { first, events })
}
