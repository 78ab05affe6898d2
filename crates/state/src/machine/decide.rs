//! The checks that every mutation passes before its command is applied: the right group, deduplication by request id
//! and client token, the range, the writer fence, and for an act the profile and four eyes.

use super::apply::{Apply, decided, refuse};
use super::commands::rule;
use crate::StateError;
use crate::store::View;
use crate::store::row_keys::OutcomeKind;
use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::meta::{Mutation, Outcome, RefusalKind};

impl<V: View> Apply<'_, V> {
    /// Decides one mutation: a known request gets its first outcome again.
    pub(crate) fn decide(&mut self, mutation: &Mutation) -> Result<Outcome, StateError> {
        if mutation.group != self.group || !rule(&mutation.command).group.is(self.group) {
            return Ok(refuse(RefusalKind::Invalid, "the command is for another group"));
        }
        // Until it is removed it counts, also after its time: only with the removal does the watermark rise.
        let known = self.remembered(OutcomeKind::Request, mutation.request.0)?;
        if let Some(first) = known.filter(|_| !injected(InjectedFault::ForgetRequests)) {
            reached(RarePath::RequestRepeated);
            return Ok(first.outcome);
        }
        // Neither refusal is remembered: the first one stands for ever, the second says nothing about the request.
        if let Err(refusal) = self.check_issued(mutation.issued) {
            return Ok(Outcome::Refused(refusal));
        }
        decided!(self.check_range(&mutation.command));
        self.is_room_sought = mutation.is_room_sought;
        let outcome = self.decide_new(mutation)?;
        let wanted = self.room_wanted.take();
        if matches!(&outcome, Outcome::Refused(refusal) if refusal.kind == RefusalKind::TryAgain) {
            return Ok(wanted.map_or(outcome, Outcome::NeedsRoom));
        }
        self.remember_request(mutation.request, &outcome, mutation.issued);
        Ok(outcome)
    }

    fn decide_new(&mut self, mutation: &Mutation) -> Result<Outcome, StateError> {
        let Some(token) = &mutation.token else {
            return self.decide_unfenced(mutation);
        };
        let known = self.remembered(OutcomeKind::Token, token.scope)?;
        if let Some(first) = self.valid(&known) {
            if first.parameters == Some(token.parameters) {
                return Ok(Outcome::Replayed(Box::new(first.outcome.clone())));
            }
            if token.strict {
                return Ok(refuse(RefusalKind::TokenMismatch, "the token came with other parameters before"));
            }
        }
        let outcome = self.decide_unfenced(mutation)?;
        self.remember_token(token, &outcome, known);
        Ok(outcome)
    }

    /// Decides a mutation, and records it if it is an act.
    fn decide_unfenced(&mut self, mutation: &Mutation) -> Result<Outcome, StateError> {
        let Some((actor, details)) = mutation.actor.as_ref().and_then(|it| Some((it, it.details.as_deref()?))) else {
            return self.decide_permitted(mutation);
        };
        // The refusal gets no record, for which there is no room. The gateway records it.
        decided!(self.check_trail_room(actor));
        let (security, command, person) = (self.security()?, &mutation.command, details.person());
        let own_reason = Some(&*details.act.reason).filter(|reason| !reason.is_empty());
        let reason = details.behalf.reason.as_deref().or(own_reason).unwrap_or_default();
        let permitted = match (self.check_profile(&security, command), person) {
            (Ok(()), Some(person)) => self.check_approval(&security, command, (person, reason))?,
            (checked, _) => checked.map(|()| None),
        };
        self.person = person.map(Into::into);
        self.approver = permitted.as_ref().ok().and_then(|it| it.as_ref()?.decided_by.clone());
        let outcome = match &permitted {
            Ok(_) => self.decide_permitted(mutation)?,
            Err(refusal) => Outcome::Refused(refusal.clone()),
        };
        (self.person, self.approver) = (None, None);
        let approval = permitted.ok().flatten();
        let enrolled = person.filter(|person| security.operator(person).is_some());
        if let Some(person) = enrolled.filter(|_| !matches!(outcome, Outcome::Refused(_))) {
            self.note_act(person, command, approval.as_ref())?;
        }
        let approved = approval.as_ref().map(|it| (&*it.reason, it.decided_by.as_deref().unwrap_or_default()));
        self.record_act((actor, details), &outcome, approved.unwrap_or((reason, "")))?;
        Ok(outcome)
    }

    fn decide_permitted(&mut self, mutation: &Mutation) -> Result<Outcome, StateError> {
        if let Some(writer) = mutation.writer
            && let Err(refusal) = self.check_fence(writer)
        {
            return Ok(Outcome::Refused(refusal));
        }
        decided!(self.check_gate(&mutation.command));
        decided!(self.check_site(mutation));
        decided!(self.check_standing(&mutation.command));
        decided!(self.check_min_kek_version(&mutation.command));
        let outcome = self.execute(mutation.request, &mutation.command)?;
        self.note_refusal(&mutation.command, &outcome)?;
        self.write_raised(mutation.request, mutation.actor.as_ref(), &outcome)?;
        Ok(outcome)
    }
}
