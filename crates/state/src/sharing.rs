//! The rules of labels, shares and publications that the system group checks itself, and their statements for four eyes.
//!
//! | family   | key                          | row                                                     |
//! |----------|------------------------------|---------------------------------------------------------|
//! | registry | 247, bucket id in decimal    | a copy of each [`BucketLabel`] that names places        |

use crate::StateError;
use crate::machine::apply::{Apply, Decided, refusal};
use crate::store::row_keys::{self, registry};
use crate::store::rows::{self, BucketName, DirectoryStamp};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::BucketId;
use plinth_protocol::backup::archive::Location;
use plinth_protocol::bucket::snapshots::{Origin, OriginKind};
use plinth_protocol::iam::{DirectoryChange, DirectoryRow, Entity, EntityKey, EntityKind};
use plinth_protocol::meta::RefusalKind;
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{BucketLabel, Publication, Share};

fn label_key(account: &str, bucket: BucketId) -> EntityKey {
    EntityKey { account: account.into(), kind: EntityKind::Label, name: bucket.0.to_string() }
}

/// Returns the places that all labels allow. A backup holds every bucket, so it may go only there.
pub(crate) fn common_places(labels: Vec<BucketLabel>) -> Location {
    let mut location = Location::default();
    labels.iter().for_each(|label| location.narrow(&label.places));
    location
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn bucket_with_id(&self, bucket: BucketId) -> Result<Option<BucketRow>, StateError> {
        match self.read::<BucketName>(Family::Registry, &row_keys::bucket_id(bucket))? {
            Some(BucketName { name }) => self.read(Family::Registry, &row_keys::bucket_name(&name)),
            None => Ok(None),
        }
    }

    fn label_of(&self, bucket: &BucketRow) -> Result<Option<BucketLabel>, StateError> {
        let entity = self.entity(&label_key(&bucket.owner, bucket.labelled_id()))?;
        Ok(if let Some(Entity::Label(label)) = entity { Some(label) } else { None })
    }

    /// Checks a label, a share or a publication against its bucket.
    pub(crate) fn check_sharing(&self, account: &str, bucket: BucketId, entity: &Entity) -> Decided<()> {
        let Some(row) = self.bucket_with_id(bucket)?.filter(|row| row.owner == account) else {
            return Ok(Err(refusal(RefusalKind::NoSuchBucket, "the account has no such bucket")));
        };
        let why_not = match entity {
            Entity::Label(_) if row.rules().is_snapshot() => "a snapshot has the label of its source: label that",
            Entity::Share(Share { bucket_name, .. }) | Entity::Publication(Publication { bucket_name, .. })
                if *bucket_name != row.name =>
            {
                "the bucket has another name"
            }
            Entity::Share(new) => match self.entity(&entity.key(account))? {
                Some(Entity::Share(old))
                    if *new != (Share { ended_ms: old.ended_ms.or(new.ended_ms), ..old.clone() }) =>
                {
                    "a share can only be ended"
                }
                None => return self.check_shows_nothing_erased(&row),
                _ => return Ok(Ok(())),
            },
            Entity::Publication(it) if !row.rules().is_snapshot() || row.labelled_id() != it.source => {
                "only a snapshot can be published, so that later writes stay private: plinth bucket snapshot create"
            }
            Entity::Publication(_) => match self.label_of(&row)? {
                Some(label) if label.is_personal => "its source holds personal data",
                Some(label) if label.is_publishable() && self.security()?.has_roles => {
                    return self.check_shows_nothing_erased(&row);
                }
                Some(label) if label.is_publishable() => {
                    "a publication takes two persons, so roles must be enforced: plinth access enforce"
                }
                _ => "its source needs a label of the class public: plinth label set",
            },
            _ => return Ok(Ok(())),
        };
        Ok(Err(refusal(RefusalKind::WrongBucketState, format!("{}: {why_not}", row.name))))
    }

    /// Returns what a change publishes, what core or personal data it shares, and which labels it lowers.
    pub(crate) fn sharing_statements(&self, change: &DirectoryChange) -> Result<Vec<String>, StateError> {
        let mut all = Vec::new();
        for edit in &change.edits {
            match (edit.entity(), self.entity(&edit.key(&change.account))?) {
                // Nobody is asked to approve a publication that would be refused.
                (Some(new @ Entity::Publication(it)), _)
                    if self.check_sharing(&change.account, it.bucket, new)?.is_ok() =>
                {
                    let Publication { bucket, bucket_name, title, description, licence, publisher, endpoint, .. } = it;
                    // With the id, since another snapshot can get the name.
                    all.push(format!(
                        "publish the snapshot {bucket_name} ({bucket}) at {endpoint} as \"{title}\" \
                         of \"{publisher}\" under {licence}, described as \"{description}\""
                    ));
                }
                (Some(Entity::Share(it)), None) if self.security()?.is_strict => {
                    let label = self.bucket_with_id(it.bucket)?.map(|row| self.label_of(&row)).transpose()?.flatten();
                    if let Some(label) = label
                        .filter(|label| label.is_personal || label.class == plinth_protocol::sharing::DataClass::Core)
                    {
                        let Share { bucket_name, prefix, receiver, purpose, legal_basis, .. } = it;
                        let (label, life) = (label.words(), self.days_until(it.until_ms));
                        all.push(format!(
                            "let {receiver} read {bucket_name} ({label}) for {life}, below \"{prefix}\", \
                             for \"{purpose}\" under \"{legal_basis}\""
                        ));
                    }
                }
                (new, Some(Entity::Label(old))) => {
                    let name = self.bucket_with_id(old.bucket)?.map(|row| row.name).unwrap_or_default();
                    all.extend(match new {
                        Some(Entity::Label(new)) => {
                            new.is_below(&old).then(|| format!("lower the label of {name} to {}", new.words()))
                        }
                        _ => Some(format!("remove the label of {name}")),
                    });
                }
                _ => {}
            }
        }
        Ok(all)
    }

    /// Keeps the rows that depend on a label or a share in step with the directory.
    pub(crate) fn follow_sharing(&mut self, key: &EntityKey, entity: Option<&Entity>) {
        let places = || [&[registry::LABEL_PLACES], key.name.as_bytes()].concat();
        match (key.kind, entity) {
            (_, Some(Entity::Label(label))) if !label.places.is_empty() => self.put(Family::Registry, places(), label),
            (EntityKind::Label, _) => self.batch.delete(Family::Registry, places()),
            (EntityKind::Share, None) => self.batch.delete(Family::Registry, crate::usage::share_use_key(&key.name)),
            _ => {}
        }
    }

    /// Gives a new clone the label of its source.
    pub(crate) fn inherit_label(&mut self, bucket: BucketId, origin: Origin) -> Result<(), StateError> {
        let snapshot = self.bucket_with_id(origin.parent)?.filter(|_| origin.kind == OriginKind::Clone);
        let Some(snapshot) = snapshot else { return Ok(()) };
        let label = self.label_of(&snapshot)?.map(|label| Entity::Label(BucketLabel { bucket, ..label }));
        self.write_entity(label_key(&snapshot.owner, bucket), label)
    }

    /// Removes the label and the publication of a bucket that is being removed, and ends its shares.
    pub(crate) fn end_sharing(&mut self, row: &BucketRow) -> Result<(), StateError> {
        let key = |kind, name| EntityKey { account: row.owner.clone(), kind, name };
        let now_ms = self.date_ms();
        self.write_entity(label_key(&row.owner, row.bucket), None)?;
        self.write_entity(key(EntityKind::Publication, row.name.clone()), None)?;
        let shares = row_keys::directory_stamp(&key(EntityKind::Share, format!("{}/", row.bucket.0)));
        for (_, stamp) in self.scan(Family::Registry, &KeyRange::of_prefix(&shares), usize::MAX)? {
            let place = row_keys::directory_row(rows::decode::<DirectoryStamp>(Family::Registry, &stamp)?.number);
            if let Some(DirectoryRow { key, entity: Some(Entity::Share(share)), .. }) =
                self.read(Family::Registry, &place)?
                && share.is_active(now_ms)
            {
                self.write_entity(key, Some(Entity::Share(Share { ended_ms: Some(now_ms), ..share })))?;
            }
        }
        Ok(())
    }
}
