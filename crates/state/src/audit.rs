//! The audit trail in the state machine: each group's own stream, and the system group's list of all streams.
//!
//! A mutation whose actor has details gets a record in the batch that applies it, also if it is refused. So act and
//! record survive a crash together, or not at all.
//!
//! | family   | key                                         | row            |
//! |----------|---------------------------------------------|----------------|
//! | state    | 240                                         | `GroupTrail`   |
//! | outbox   | 240, number 8, big-endian                   | a line         |
//! | registry | 240, the stream's name                      | `StreamRow`    |
//! | registry | 241, the stream's name, 00, number 8        | `Checkpoint`   |

pub mod acts;
mod details;
pub mod requests;

use crate::StateError;
use crate::machine::apply::{Apply, Decided, count_down, count_up, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::store::row_keys::{self, registry};
use crate::store::{Family, KeyRange, View, rows};
use plinth_audit::{Entry, Outcome as Ending, chain};
use plinth_protocol::GroupId;
use plinth_protocol::access::ActorDetails;
use plinth_protocol::audit::*;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{LIST_ENTRIES_MAX, Outcome, RefusalKind};

/// What the keys of a group's records begin with in the outbox family.
pub(crate) const RECORD: u8 = 240;
/// Most rows that one command removes.
pub(crate) const TRIM_ROWS_MAX: usize = 4_000;
/// Bytes of its records that a group keeps for the archive. Beyond them, it refuses the acts of S3 and IAM.
pub const GROUP_BYTES_MAX: u64 = 1 << 30;
/// Checkpoints that are kept of one stream: those of three days.
const CHECKPOINTS_MAX: u64 = TRIM_ROWS_MAX as u64;
/// Numbers that a stream leaves out at a recovery: the lost voters may have used them.
const NUMBERS_SKIPPED: u64 = 100_000_000;

fn record_key(number: u64) -> Vec<u8> {
    [&[RECORD][..], &number.to_be_bytes()].concat()
}

fn stream_key(stream: &str) -> Vec<u8> {
    [&[registry::STREAM][..], stream.as_bytes()].concat()
}

fn checkpoint_key(stream: &str, number: u64) -> Vec<u8> {
    [&[registry::CHECKPOINT][..], stream.as_bytes(), &[0], &number.to_be_bytes()].concat()
}

/// Returns the keys from the one after `after` up to that of `last`.
fn between(key: impl Fn(u64) -> Vec<u8>, after: u64, last: u64) -> KeyRange {
    KeyRange { start: key(after.saturating_add(1)), end: Some(key(last.max(after).saturating_add(1))) }
}

/// Returns who has acted, and through which console.
pub fn name_actor(actor: &Actor, details: &ActorDetails) -> (String, String) {
    let via = details.certified.clone().filter(|_| details.behalf.person.is_some()).unwrap_or_default();
    match (&actor.principal, details.person(), &details.certified, actor.node) {
        (Some(principal), ..) => (principal.clone(), String::new()),
        (_, Some(person), ..) => (format!("operator/{person}"), via),
        (_, _, Some(grant), _) => (format!("grant/{grant}"), String::new()),
        (.., Some(node)) => (format!("node/{}", node.0), String::new()),
        _ => ("cluster".into(), String::new()),
    }
}

impl<V: View> Apply<'_, V> {
    fn trail(&self) -> Result<GroupTrail, StateError> {
        Ok(self.read(Family::State, row_keys::TRAIL)?.unwrap_or_default())
    }

    /// Returns whether the key of a record is among those of the group's stream. A new shard has inherited others.
    pub(crate) fn is_in_own_stream(&self, key: &[u8]) -> Result<bool, StateError> {
        let trail = self.trail()?;
        Ok(between(record_key, trail.trimmed, trail.head.number).contains(key))
    }

    /// Refuses an act of S3 or IAM while the group has no room for its record. Operators must be able to repair.
    pub(crate) fn check_trail_room(&self, actor: &Actor) -> Decided<()> {
        let is_full = actor.principal.is_some() && self.trail()?.bytes >= GROUP_BYTES_MAX;
        Ok(if is_full { Err(refusal(RefusalKind::QueueFull, "The audit trail is full.")) } else { Ok(()) })
    }

    /// Writes the record of an act.
    pub(crate) fn record_act(
        &mut self,
        (actor, details): (&Actor, &ActorDetails),
        outcome: &Outcome,
        (reason, approved_by): (&str, &str),
    ) -> Result<(), StateError> {
        use RefusalKind::*;
        let (ending, error) = match outcome {
            // The sender repeats the act at once, and that try gets the record.
            Outcome::Refused(refusal) if matches!(refusal.kind, StaleEpoch | KekTooOld | TryAgain) => return Ok(()),
            Outcome::Refused(refusal) if matches!(refusal.kind, NeedsApproval | Forbidden | ObjectLocked) => {
                (Ending::Denied, &*refusal.text)
            }
            Outcome::Refused(refusal) => (Ending::Failed, &*refusal.text),
            _ => (Ending::Done, ""),
        };
        let ((name, via), act) = (name_actor(actor, details), &details.act);
        let request_id = details.request.as_ref().map(|(id, _)| format!("{id:016X}")).unwrap_or_default();
        let entry = Entry {
            time_ms: self.date_ms(),
            actor: &name,
            address: actor.source.as_deref().unwrap_or_default(),
            via: &via,
            action: &act.action,
            resource: &act.resource,
            version: &act.version,
            owner: &act.owner,
            outcome: ending,
            error,
            request_id: &request_id,
            detail: &act.detail,
            reason,
            approved_by,
            ..Entry::default()
        };
        entry.parts().try_for_each(|part| self.append_record(&part))
    }

    fn append_record(&mut self, entry: &Entry<'_>) -> Result<(), StateError> {
        let (mut trail, mut fields, mut line) = (self.trail()?, Vec::new(), Vec::new());
        entry.write(&mut fields);
        chain::append(&group_stream(self.group), &mut trail.head, &fields, &mut line);
        let row = rows::encode(&bytes::Bytes::from(line));
        count_up(&mut trail.bytes, row.len() as u64);
        self.batch.put(Family::Outbox, record_key(trail.head.number), row);
        self.put(Family::State, row_keys::TRAIL.to_vec(), &trail);
        Ok(())
    }

    /// Records a recovery from one voter, in a group that has a stream.
    pub(crate) fn record_recovery(&mut self) -> Result<(), StateError> {
        let Some(mut trail) = self.read::<GroupTrail>(Family::State, row_keys::TRAIL)? else { return Ok(()) };
        count_up(&mut trail.head.number, NUMBERS_SKIPPED);
        self.put(Family::State, row_keys::TRAIL.to_vec(), &trail);
        let detail = "records that only the lost voters had are gone, and their numbers are left out";
        let time_ms = self.date_ms();
        self.append_record(&Entry { time_ms, actor: "cluster", action: "Recover", detail, ..Entry::default() })
    }

    pub(crate) fn trim_records(&mut self, number: u64) -> Result<Outcome, StateError> {
        let mut trail = self.trail()?;
        let last = number.min(trail.head.number);
        let found = self.scan(Family::Outbox, &between(record_key, trail.trimmed, last), TRIM_ROWS_MAX)?;
        let reached = found.last().filter(|_| found.len() == TRIM_ROWS_MAX).and_then(|(key, _)| key.last_chunk());
        trail.trimmed = reached.map_or(last.max(trail.trimmed), |number| u64::from_be_bytes(*number));
        for (key, row) in found {
            count_down(&mut trail.bytes, row.len() as u64);
            self.batch.delete(Family::Outbox, key);
        }
        self.put(Family::State, row_keys::TRAIL.to_vec(), &trail);
        Ok(Outcome::Changed(trail.trimmed))
    }

    /// Keeps a checkpoint. One that is not beyond the stream's last checkpoint can only close a segment, or end the stream.
    pub(crate) fn add_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<Outcome, StateError> {
        let (stream, number) = (&checkpoint.stream, checkpoint.head.number);
        let mut row = match self.read::<StreamRow>(Family::Registry, &stream_key(stream))? {
            Some(row) => row,
            None if self.make_room_for_stream(stream)? => StreamRow { stream: stream.clone(), ..StreamRow::default() },
            None => return Ok(refuse(RefusalKind::LimitExceeded, "the cluster has too many audit streams")),
        };
        if number > row.signed.number {
            if row.checkpoints >= CHECKPOINTS_MAX {
                self.batch.delete(Family::Registry, checkpoint_key(stream, row.signed.number));
                count_down(&mut row.checkpoints, 1);
            }
            self.put(Family::Registry, checkpoint_key(stream, number), checkpoint);
            count_up(&mut row.checkpoints, 1);
            (row.signed, row.signed_at) = (checkpoint.head, Some(self.now));
        }
        if number == row.signed.number {
            row.is_open = checkpoint.is_open;
        }
        row.closed = if checkpoint.closes { row.signed.number } else { row.closed };
        self.put(Family::Registry, stream_key(stream), &row);
        Ok(Outcome::Done)
    }

    /// Forgets a stream that has expired wholly if the list is full. One node can't fill the list.
    fn make_room_for_stream(&mut self, stream: &str) -> Result<bool, StateError> {
        const OF_ONE_WRITER_MAX: usize = STREAMS_MAX / 8;
        let all: Vec<StreamRow> = self.registered(registry::STREAM)?;
        let own = || all.iter().filter(|row| Writer::of(&row.stream) == Writer::of(stream));
        let is_over = |row: &&StreamRow| row.expired >= row.signed.number;
        let gone = match (all.len() >= STREAMS_MAX, own().count() >= OF_ONE_WRITER_MAX) {
            (false, false) => return Ok(true),
            (_, true) => own().find(is_over),
            (true, false) => all.iter().find(is_over),
        };
        gone.iter().for_each(|row| self.batch.delete(Family::Registry, stream_key(&row.stream)));
        Ok(gone.is_some())
    }

    /// Moves the mark of a stream's archived records, and keeps the hash of the last one.
    pub(crate) fn note_checked(&mut self, stream: &str, head: Head) -> Result<Outcome, StateError> {
        let outcome = self.note_segments(&StreamPlace { stream: stream.into(), number: head.number }, false)?;
        let row = self.read::<StreamRow>(Family::Registry, &stream_key(stream))?;
        if let Some(row) = row.filter(|row| row.archived == head.number) {
            self.put(Family::Registry, stream_key(stream), &StreamRow { archived_hash: Some(head.hash), ..row });
        }
        Ok(outcome)
    }

    /// Lists a flaw in the map, unless it is known. In a full list it replaces one that is acknowledged.
    pub(crate) fn note_flaw(&mut self, flaw: &TrailFlaw) -> Result<Outcome, StateError> {
        let (mut header, mut security) = (decided!(self.header()), self.security()?);
        let flaws = &mut security.flaws;
        // A flaw beyond the stream's end, once acknowledged, would silence those of later records.
        let signed =
            self.read::<StreamRow>(Family::Registry, &stream_key(&flaw.stream))?.map_or(0, |row| row.signed.number);
        let new = TrailFlaw { last: flaw.last.min(signed.max(flaw.first)), is_acknowledged: false, ..flaw.clone() };
        if flaws.iter().any(|it| it.covers(&new.stream, new.first) && new.last <= it.last) {
            return Ok(Outcome::Done);
        }
        if flaws.len() >= FLAWS_MAX {
            let Some(oldest) = flaws.iter().position(|it| it.is_acknowledged) else { return Ok(Outcome::Done) };
            flaws.remove(oldest);
        }
        flaws.push(new);
        header.record.security = Some(Box::new(security));
        self.bump_epoch(header);
        Ok(Outcome::Done)
    }

    /// Moves the mark of a stream's archived records, or that of its expired ones.
    pub(crate) fn note_segments(&mut self, place: &StreamPlace, have_expired: bool) -> Result<Outcome, StateError> {
        let StreamPlace { stream, number } = place;
        let row = self.read::<StreamRow>(Family::Registry, &stream_key(stream))?;
        let bound = |row: &StreamRow| if have_expired { row.archived } else { row.signed.number };
        let Some(mut row) = row.filter(|row| *number <= bound(row)) else {
            return Ok(refuse(RefusalKind::Invalid, "the stream is unknown, or has not come so far"));
        };
        if have_expired {
            row.expired = row.expired.max(*number);
        } else {
            let range = between(|number| checkpoint_key(stream, number), row.archived, *number);
            for (key, _) in self.scan(Family::Registry, &range, TRIM_ROWS_MAX)? {
                self.batch.delete(Family::Registry, key);
                count_down(&mut row.checkpoints, 1);
            }
            row.archived_hash.take_if(|_| *number > row.archived);
            row.archived = row.archived.max(*number);
        }
        self.put(Family::Registry, stream_key(stream), &row);
        Ok(Outcome::Done)
    }
}

/// Returns a page of a group's own records after a number.
pub(crate) fn records<V: View>(view: &V, group: GroupId, after: u64) -> Result<RecordsPage, StateError> {
    let GroupTrail { head, trimmed, bytes } = read(view, Family::State, row_keys::TRAIL)?.unwrap_or_default();
    let mut lines = Vec::new();
    if after < head.number {
        let range = between(record_key, after.max(trimmed), head.number);
        each_row(view, Family::Outbox, &range, LIST_ENTRIES_MAX, |_, row| {
            lines.extend_from_slice(&rows::decode::<bytes::Bytes>(Family::Outbox, row)?);
            Ok(Taken::Line)
        })?;
    }
    Ok(RecordsPage { stream: group_stream(group), head, trimmed, held_bytes: bytes, lines: lines.into() })
}

/// Returns a page of the checkpoints of a stream after a record.
pub(crate) fn checkpoints<V: View>(view: &V, after: &StreamPlace) -> Result<Vec<Checkpoint>, StateError> {
    let (range, mut found) =
        (between(|number| checkpoint_key(&after.stream, number), after.number, u64::MAX), Vec::new());
    each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
        found.push(rows::decode(Family::Registry, row)?);
        Ok(Taken::Line)
    })?;
    Ok(found)
}

/// Returns bytes as hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
