//! Re-encryption: replaces the data of an object or part with the same bytes under a new data key (DEK), by
//! compare-and-set. Clients see the same ETag and time.

use crate::StateError;
use crate::machine::apply::{Apply, refuse};
use crate::object::objects::Stored;
use crate::object::stripe_holder::Holder;
use crate::object::version_lookup;
use crate::store::{Family, View};
use plinth_protocol::VersionId;
use plinth_protocol::keys::encryption::Envelope;
use plinth_protocol::keys::reseal::{Reseal, ResealTarget};
use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::{Body, Content, ObjectBody, ObjectRow, PartRow};

fn is_named(envelope: &Option<Box<Envelope>>, key: Option<u64>) -> bool {
    envelope.as_ref().map(|envelope| envelope.key) == key
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn reseal(&mut self, reseal: &Reseal) -> Result<Outcome, StateError> {
        let Content { body, envelope, compression } = &reseal.content;
        let Some(envelope) = envelope.as_deref() else { return Ok(refuse(RefusalKind::Invalid, "it has no envelope")) };
        let stored = Stored { body, compression: compression.as_deref(), envelope: Some(envelope) };
        if !matches!(body, Body::Parts(_))
            && let Err(refusal) = self.check_stored(stored, reseal.size_bytes)
        {
            return Ok(Outcome::Refused(refusal));
        }
        match reseal.target {
            ResealTarget::Object(version) => self.reseal_object(reseal, version, envelope),
            ResealTarget::Part((upload, number)) => {
                self.reseal_part(reseal, Holder::of_part(reseal.bucket, &reseal.key, upload, number))
            }
        }
    }

    fn reseal_object(&mut self, reseal: &Reseal, id: VersionId, envelope: &Envelope) -> Result<Outcome, StateError> {
        let Reseal { bucket, ref key, .. } = *reseal;
        let lost = |apply: &mut Self| {
            apply.discard_rewritten(Holder { bucket, key, part: None, id: Some(id) }, &reseal.content.body)
        };
        let Some(found) = version_lookup::find(self, bucket, key, Some(id))? else { return lost(self) };
        let holder = Holder::of_object(bucket, key, &found.row);
        let Some(old) = self.read::<ObjectBody>(Family::Bodies, &holder.row())? else { return lost(self) };
        if is_named(&old.envelope, Some(envelope.key)) {
            return Ok(refuse(RefusalKind::AlreadyExists, "the row has the new DEK already"));
        }
        // Somebody may have chosen another kind of encryption meanwhile.
        let is_same = (found.row.request, found.row.size_bytes) == (reseal.request, reseal.size_bytes)
            && is_named(&old.envelope, reseal.old)
            && old.envelope.as_ref().is_none_or(|old| old.kms == envelope.kms && old.customer.is_none());
        let content = match (&old.body, &reseal.content.body) {
            (Body::Parts(_), Body::Parts(_)) if is_same && old.envelope.is_none() => {
                Content { body: old.body.clone(), envelope: Some(Box::new(envelope.clone())), compression: None }
            }
            (Body::Parts(_), _) | (_, Body::Parts(_)) => return lost(self),
            _ => match self.rewritten(&old.body, &reseal.content.body)?.filter(|_| is_same) {
                Some(body) => {
                    self.free(holder, &old.body)?;
                    Content { body, ..reseal.content.clone() }
                }
                None => return lost(self),
            },
        };
        self.track_stripes(holder, &content.body);
        self.put(Family::Bodies, holder.row(), &ObjectBody::new(old.headers, content));
        let (family, place) = found.place(bucket, key);
        let checksum = reseal.checksum.clone().or(found.row.checksum.clone());
        self.put(family, place, &ObjectRow { encryption: Some(envelope.encryption()), checksum, ..found.row });
        Ok(Outcome::Changed(1))
    }

    fn reseal_part(&mut self, reseal: &Reseal, holder: Holder<'_>) -> Result<Outcome, StateError> {
        let Content { body: new, envelope, compression } = reseal.content.clone();
        let Some(old) = self.read::<PartRow>(Family::Parts, &holder.row())? else {
            return self.discard_rewritten(holder, &new);
        };
        if is_named(&old.envelope, envelope.as_ref().map(|envelope| envelope.key)) {
            return Ok(refuse(RefusalKind::AlreadyExists, "the row has the new DEK already"));
        }
        let is_same = (old.request, old.size_bytes) == (reseal.request, reseal.size_bytes)
            && is_named(&old.envelope, reseal.old)
            && !matches!(new, Body::Parts(_));
        let Some(body) = self.rewritten(&old.body, &new)?.filter(|_| is_same) else {
            return self.discard_rewritten(holder, &new);
        };
        self.free(holder, &old.body)?;
        self.track_stripes(holder, &body);
        self.put(Family::Parts, holder.row(), &PartRow { body, envelope, compression, ..old });
        Ok(Outcome::Changed(1))
    }
}
