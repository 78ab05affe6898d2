//! The switch: the command that makes objects members of a pack, and frees the places that they had.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal};
use crate::object::stripe_holder::Holder;
use crate::store::rows::Kept;
use crate::store::{Family, View};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::{Body, ObjectBody};
use plinth_protocol::packs::{Member, PackEntry, Place, Release, SwitchMember, SwitchToPack, packed_bytes};
use plinth_protocol::stripe::StripeRef;

/// What a switch does with one entry.
enum Verdict {
    /// The row names the place that the entry has recorded, and moves to the entry.
    Wins(Kept<ObjectBody>),
    /// The row names the entry already, and only gets a new hint.
    Repeats(Kept<ObjectBody>),
    /// The row is gone or names another place. It can never name the entry, which is released.
    Loses,
}

fn holder<'a>(switch: &SwitchToPack, member: &'a SwitchMember) -> Holder<'a> {
    Holder { bucket: switch.bucket, key: &member.key, part: None, id: member.id }
}

fn entry(switch: &SwitchToPack, member: &SwitchMember) -> PackEntry {
    PackEntry { pack: switch.pack.clone(), entry: member.entry }
}

/// Returns a reference without the fragments that waited for repair when it was copied.
fn as_whole(stripe: &StripeRef) -> StripeRef {
    StripeRef { missing: None, away: None, ..stripe.clone() }
}

/// Returns the body that names an entry, for an object that has the blocks of `old`.
fn new_body(switch: &SwitchToPack, member: &SwitchMember, old: &Body) -> Body {
    let mut hint = Vec::new();
    let mut hint_offset = 0;
    let mut start = 0;
    for stripe in &switch.stripes {
        let end = start + stripe.payload_bytes;
        if end <= member.offset {
            hint_offset = end;
        } else if start < member.offset + member.bytes {
            hint.push(as_whole(stripe));
        }
        start = end;
    }
    Body::Packed(Box::new(Member {
        at: entry(switch, member),
        offset: member.offset,
        original: as_whole(&old.stored_stripes()[0]),
        digest: member.digest,
        pool: switch.pool,
        hint,
        hint_offset,
    }))
}

impl<V: View> Apply<'_, V> {
    pub(super) fn switch_to_pack(&mut self, switch: &SwitchToPack) -> Result<Outcome, StateError> {
        // An obstacle refuses the whole command before anything has changed. It must not count as a lost switch.
        for member in &switch.members {
            decided!(self.judge_switch(switch, member));
        }
        let mut switched = 0;
        for member in &switch.members {
            let holder = holder(switch, member);
            let (mut row, has_won) = match self.judge_switch(switch, member)? {
                Ok(Verdict::Wins(row)) => (row, true),
                Ok(Verdict::Repeats(row)) => (row, false),
                Ok(Verdict::Loses) if !injected(InjectedFault::KeepLostEntries) => {
                    self.defer_release(holder, Release { at: entry(switch, member), bytes: member.bytes });
                    continue;
                }
                Ok(Verdict::Loses) | Err(_) => continue,
            };
            let body = new_body(switch, member, &row.record.body);
            if has_won {
                self.free(holder, &row.record.body)?;
                self.track_stripes(holder, &body);
                switched += 1;
            }
            if row.record.body != body {
                row.record.body = body;
                self.batch.put(Family::Bodies, holder.row(), row.encode());
            }
        }
        Ok(Outcome::Changed(switched))
    }

    fn judge_switch(&self, switch: &SwitchToPack, member: &SwitchMember) -> Decided<Verdict> {
        let row: Option<Kept<ObjectBody>> = self.read_kept(Family::Bodies, &holder(switch, member).row())?;
        let Some((place, row)) = row.and_then(|row| Some((row.record.body.place()?, row))) else {
            return Ok(Ok(Verdict::Loses));
        };
        let is_repeated = place == Place::Entry(entry(switch, member)) && !injected(InjectedFault::RepeatedSwitchLoses);
        if !is_repeated && place != member.place && !injected(InjectedFault::SwitchAnyPlace) {
            return Ok(Ok(Verdict::Loses));
        }
        let body = &row.record.body;
        let has_other_digest = body.member().is_some_and(|known| known.digest != member.digest);
        if packed_bytes(&body.stored_stripes()[0]) != member.bytes || has_other_digest {
            return Ok(Err(refusal(RefusalKind::Invalid, "an entry does not have the bytes of its object")));
        }
        if is_repeated {
            return Ok(Ok(Verdict::Repeats(row)));
        }
        // An operator may have members rewritten with less parity, so that deleted objects leave their packs.
        if body.member().is_none() && switch.stripes.iter().any(|stripe| stripe.code.m < body.parity()) {
            return Ok(Err(refusal(RefusalKind::PreconditionFailed, "the pack has less parity than an object")));
        }
        Ok(Ok(Verdict::Wins(row)))
    }
}
