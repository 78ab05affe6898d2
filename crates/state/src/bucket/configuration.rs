//! Stores and changes the configuration of buckets in the system group.
//!
//! Each change raises the revision of the bucket's rules and marks its row as unsettled. The sender then copies the
//! rules to the shards, and marks the row as settled. Any node that finds an unsettled row may do the same.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::machine::paging::read;
use crate::store::row_keys;
use crate::store::rows::{self, BucketName};
use crate::store::{Cursor, Family, KeyRange, View};
use plinth_protocol::bucket::{
    BucketChange, BucketRules, DOCUMENT_BYTES_MAX, DOCUMENTS_MAX, DocumentKind, DocumentsPage, DocumentsQuery,
    Versioning,
};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ConfigureBucket, Outcome, Refusal, RefusalKind, Reply, SettleRules};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::replication::ReplicationChange;
use plinth_protocol::{BucketId, HybridTime};

/// Changes the rules, or refuses to. Documents only count as a revision.
fn change_rules(rules: &mut BucketRules, change: &BucketChange) -> Result<(), Refusal> {
    let wrong = |text: &str| Err(refusal(RefusalKind::WrongBucketState, text));
    super::snapshots::check_change(rules, change)?;
    match change {
        BucketChange::Versioning(_) if rules.atomic => return wrong("An atomic bucket cannot have versions."),
        BucketChange::Versioning(Versioning::Suspended) if rules.lock.is_some() => {
            return wrong("The bucket has object lock, so its versioning state cannot be changed.");
        }
        BucketChange::Versioning(Versioning::Suspended) if rules.replication.is_some() => {
            return wrong("The bucket has a replication configuration, so its versioning state cannot be changed.");
        }
        BucketChange::Replication(change) => crate::replication::replicas::change_rules(rules, change)?,
        BucketChange::Versioning(versioning) => rules.versioning = Some(*versioning),
        BucketChange::Lock(_) if rules.versioning != Some(Versioning::Enabled) => {
            return wrong("Versioning must be enabled on the bucket to apply an object lock configuration.");
        }
        BucketChange::Lock(rule) => rules.lock = Some(*rule),
        BucketChange::Atomic if rules.versioning.is_some() => return wrong("An atomic bucket cannot have versions."),
        BucketChange::Atomic => rules.atomic = true,
        BucketChange::Origin(origin) => rules.origin = Some(*origin),
        BucketChange::Notifications(new) => {
            rules.notifications = (!new.rules.is_empty()).then(|| Box::new(new.clone()))
        }
        BucketChange::PutDocument(_) | BucketChange::DeleteDocument(_) => {}
    }
    rules.revision = rules.revision.saturating_add(1);
    Ok(())
}

/// Records the time of a change. A restore's change is not recorded, and is refused if the setting has a newer one.
fn order_change(row: &mut BucketRow, configure: &ConfigureBucket, now: HybridTime) -> Result<(), Refusal> {
    let Some(setting) = configure.change.setting() else { return Ok(()) };
    let Some(before) = configure.over else {
        row.changed.retain(|(other, _)| *other != setting);
        row.changed.push((setting, now));
        return Ok(());
    };
    match row.changed.iter().any(|&(other, time)| other == setting && time >= before) {
        true => Err(refusal(RefusalKind::PreconditionFailed, "the setting is newer than the restore")),
        false => Ok(()),
    }
}

/// Returns the rules of a bucket that is created with these changes; none without any.
pub(crate) fn first_rules(changes: &[BucketChange]) -> Result<Option<Box<BucketRules>>, Refusal> {
    let mut rules = BucketRules::default();
    changes.iter().try_for_each(|change| change_rules(&mut rules, change))?;
    Ok((!changes.is_empty()).then(|| Box::new(rules)))
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn configure_bucket(&mut self, configure: &ConfigureBucket) -> Result<Outcome, StateError> {
        let mut row = decided!(self.bucket_row(configure.bucket));
        if row.record.state != BucketState::Active {
            return Ok(refuse(RefusalKind::NoSuchBucket, "the bucket is being created or deleted"));
        }
        if matches!(configure.change, BucketChange::Atomic | BucketChange::Origin(_)) {
            return Ok(refuse(
                RefusalKind::Invalid,
                "a bucket is atomic, a snapshot or a clone from its creation or never",
            ));
        }
        let mut rules = row.record.rules().clone();
        if configure.revision.is_some_and(|revision| revision != rules.revision) {
            return Ok(refuse(RefusalKind::PreconditionFailed, "the bucket's configuration has changed"));
        }
        if self.has_feature(Feature::GuardedRestores)?
            && let Err(refusal) = order_change(&mut row.record, configure, self.now)
        {
            return Ok(Outcome::Refused(refusal));
        }
        // Shards of other sets may know revisions that a recovery has lost, and would ignore a change with the same number.
        if self.has_feature(Feature::SkippedCounters)? {
            rules.revision = rules.revision.max(self.shard.record.indexes_skipped.unwrap_or(0));
        }
        if let Err(refusal) = change_rules(&mut rules, &configure.change) {
            return Ok(Outcome::Refused(refusal));
        }
        if let BucketChange::Replication(ReplicationChange::Join(join)) = &configure.change {
            self.note_return(row.record.rules(), join, &mut rules)?;
        }
        decided!(self.change_documents(&mut row.record, &configure.change));
        (row.record.rules, row.record.unsettled) = (Some(Box::new(rules)), true);
        Ok(self.put_bucket(row))
    }

    /// Puts or deletes the document that a change names, and notes in the row which kinds there are.
    pub(crate) fn change_documents(&mut self, row: &mut BucketRow, change: &BucketChange) -> Decided<()> {
        let (name, new) = match change {
            BucketChange::PutDocument(document) => (&document.name, Some(document)),
            BucketChange::DeleteDocument(name) => (name, None),
            _ => return Ok(Ok(())),
        };
        let place = row_keys::document(row.bucket, name.kind, &name.id);
        let (mut others, mut exists) = (0, false);
        self.each(Family::Registry, &of_kind(row.bucket, name.kind), |key, _| {
            exists |= key == place;
            others += usize::from(key != place);
            Ok(true)
        })?;
        match new {
            Some(_) if others >= DOCUMENTS_MAX => {
                return Ok(Err(refusal(RefusalKind::TooManyDocuments, "the bucket has too many such configurations")));
            }
            Some(document) => self.put(Family::Registry, place, document),
            None if !exists && !name.id.is_empty() => {
                return Ok(Err(refusal(RefusalKind::NoSuchDocument, "the bucket has no such configuration")));
            }
            None => self.batch.delete(Family::Registry, place),
        }
        row.documents.retain(|kind| *kind != name.kind);
        row.documents.extend((others > 0 || new.is_some()).then_some(name.kind));
        row.documents.sort_unstable();
        Ok(Ok(()))
    }

    pub(crate) fn settle_rules(&mut self, settle: &SettleRules) -> Result<Outcome, StateError> {
        let mut row = decided!(self.bucket_row(settle.bucket));
        // A later change has its own sender.
        row.record.unsettled &= settle.revision != row.record.rules().revision;
        Ok(self.put_bucket(row))
    }

    /// Removes all documents of a bucket that goes.
    pub(crate) fn drop_documents(&mut self, row: &BucketRow) -> Result<(), StateError> {
        for kind in &row.documents {
            for (place, _) in self.scan(Family::Registry, &of_kind(row.bucket, *kind), DOCUMENTS_MAX)? {
                self.batch.delete(Family::Registry, place);
            }
        }
        Ok(())
    }
}

fn of_kind(bucket: BucketId, kind: DocumentKind) -> KeyRange {
    KeyRange::of_prefix(&row_keys::document(bucket, kind, ""))
}

/// Answers with a page of documents.
pub(crate) fn documents<V: View>(view: &V, query: &DocumentsQuery) -> Result<Reply, StateError> {
    let name: Option<BucketName> = read(view, Family::Registry, &row_keys::bucket_id(query.bucket))?;
    let row = name.map(|name| read::<V, BucketRow>(view, Family::Registry, &row_keys::bucket_name(&name.name)));
    let Some(row) = row.transpose()?.flatten() else { return Ok(Reply::Absent(RefusalKind::NoSuchBucket)) };
    let mut page = DocumentsPage { documents: Vec::new(), more: false, revision: row.rules().revision };
    let start = row_keys::document(query.bucket, query.from.kind, &query.from.id);
    let mut cursor = view.cursor(Family::Registry, &KeyRange { start, ..of_kind(query.bucket, query.from.kind) })?;
    let mut bytes = 0;
    while let Some((_, row)) = cursor.item() {
        page.more = page.documents.len() >= query.limit as usize || bytes > 0 && bytes + row.len() > DOCUMENT_BYTES_MAX;
        if page.more {
            break;
        }
        bytes += row.len();
        page.documents.push(rows::decode(Family::Registry, row)?);
        cursor.step()?;
    }
    Ok(Reply::Documents(page))
}
