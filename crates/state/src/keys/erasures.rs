//! Erasures in the system group. A gateway deletes the versions, and reports. Fragments carry their envelopes, so each bucket's
//! KEK is then rotated, and the old versions are destroyed after a short wait. The key manager does both, as for any rotation.
//!
//! | family   | key                     | row            |
//! |----------|-------------------------|----------------|
//! | registry | 248, id 8, big-endian   | [`ErasureRow`] |
//! | registry | 249                     | [`ErasureIds`] |

use crate::StateError;
use crate::backup::restores::History;
use crate::machine::apply::{Apply, Decided, count_up, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row, read};
use crate::store::row_keys::{self, registry};
use crate::store::{Family, KeyRange, View, rows};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{Edit, EntityKind};
use plinth_protocol::keys::destruction::{APPROVED_ERASURE_WAIT_MS, ERASED_KEKS_WAIT_MS, KEY_LEASE_MS_MAX};
use plinth_protocol::keys::encryption::KekScope;
use plinth_protocol::keys::erasure::*;
use plinth_protocol::keys::rotation::{KeyTarget, RekeyCursor};
use plinth_protocol::meta::{CreateJob, JobChange, JobKind, LIST_ENTRIES_MAX, Outcome, RefusalKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::usage::HOUR_MS;
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, HybridTime, record};

/// Pause between two rotations of a bucket for erasures, by the key clock. Each adds a version to the KEK, which has room for few.
const ROTATION_EVERY_MS: u64 = 6 * HOUR_MS;
/// Versions of a KEK up to which a new erasure has it rotated at once. Beyond them, erasures wait and share a rotation.
const KEKS_FEW: usize = 8;

record! {
    /// The last id, and the erasures that are not done.
    #[derive(Default)]
    pub struct ErasureIds {
        1 => last: u64,
        2 => open: Vec<u64>,
    }
}

fn row_key(id: u64) -> Vec<u8> {
    [&[registry::ERASURE][..], &id.to_be_bytes()].concat()
}

/// Tells the second person what each selector matches, in the order of the statement.
pub(crate) fn findings_text(start: &StartErasure) -> Option<String> {
    let mut all = Vec::from_iter(start.selectors.iter().zip(&start.found));
    all.sort_by_key(|(it, _)| (!it.is_prefix, it.key.len()));
    let counts = all.iter().map(|(_, it)| format!("{}{}", it.versions, if it.is_partial { "+" } else { "" }));
    let (counts, empty) = (Vec::from_iter(counts).join(" "), all.iter().filter(|(_, it)| it.is_empty()).count());
    let tables = match &start.tables[..] {
        [] => String::new(),
        [first, others @ ..] => {
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            format!("; it erases files of the table {first:?}{more}: a file that is in use has other people's rows too")
        }
    };
    (!all.is_empty()).then(|| format!("entries that match nothing: {empty}; versions of each: {counts}{tables}"))
}

/// Says why a snapshot may show data that an erasure was to delete.
fn why_shown(erasure: &ErasureRow, snapshot: &BucketRow) -> Option<&'static str> {
    let Findings { remnants, unnamed, .. } = &erasure.findings;
    let is_of_erased = erasure.buckets.iter().any(|of| of.bucket == snapshot.labelled_id());
    let named = || remnants.iter().filter(|it| matches!(it.kind, RemnantKind::Snapshot | RemnantKind::Source));
    // A later snapshot can have the name of a deleted one.
    if erasure.account != snapshot.owner || erasure.deleted.is_some_and(|deleted| deleted < snapshot.created) {
        None
    } else if named().any(|it| it.name == snapshot.name) {
        Some("has found erased data in it: use a new snapshot")
    } else if is_of_erased && erasure.deleted.is_none() {
        Some("is still deleting in its source: try again after that")
    } else if is_of_erased && *unnamed > 0 && named().count() >= REMNANTS_MAX {
        Some("has found erased data in more snapshots than it names: use a new snapshot")
    } else {
        None
    }
}

/// Answers [`ErasuresQuery`].
pub(crate) fn page<V: View>(view: &V, query: &ErasuresQuery) -> Result<Vec<ErasureRow>, StateError> {
    let ids: ErasureIds = read(view, Family::Registry, &[registry::ERASURES])?.unwrap_or_default();
    let first = if query.is_open { ids.open.into_iter().find(|id| *id >= query.from) } else { Some(query.from) };
    let Some(first) = first else { return Ok(Vec::new()) };
    let (range, mut page) =
        (KeyRange { start: row_key(first), ..KeyRange::of_prefix(&[registry::ERASURE]) }, Vec::new());
    let history = History::read(view)?;
    each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
        let mut row: ErasureRow = rows::decode(Family::Registry, row)?;
        if query.is_open && row.done.is_some() {
            return Ok(Taken::End);
        }
        history.note_copies(view, &mut row)?;
        page.push(row);
        Ok(Taken::Line)
    })?;
    Ok(page)
}

impl<V: View> Apply<'_, V> {
    /// Returns how long keys wait for an erasure: `alone_ms`, unless it has taken two persons.
    pub(crate) fn erasure_wait_ms(&self, alone_ms: u64) -> Result<u64, StateError> {
        let is_approved = self.has_feature(Feature::Erasures)? && self.security()?.has_roles;
        Ok(if is_approved { APPROVED_ERASURE_WAIT_MS } else { alone_ms })
    }

    /// Words an erasure for the second person. The counts and the widest selectors come first, since a long statement is cut.
    pub(crate) fn erasure_statement(&self, start: &StartErasure) -> Result<String, StateError> {
        let name = |id: &_| Ok(self.bucket_with_id(*id)?.map_or_else(|| format!("{id}"), |row| row.name));
        let names: Vec<String> = start.buckets.iter().map(name).collect::<Result<_, StateError>>()?;
        let mut all = Vec::from_iter(&start.selectors);
        all.sort_by_key(|it| (!it.is_prefix, it.key.len()));
        let prefixes = all.iter().filter(|it| it.is_prefix).count();
        let quoted = all.iter().map(|it| format!("\"{}\"", it.key.replace('\\', "\\\\").replace('"', "\\\"")));
        let (names, keys, quoted) = (names.join(", "), all.len() - prefixes, Vec::from_iter(quoted).join(" "));
        Ok(format!("erase all versions of {prefixes} prefixes and {keys} keys in {names}: {quoted}"))
    }

    /// Refuses a new clone, share or publication of a snapshot that may show erased data.
    pub(crate) fn check_shows_nothing_erased(&self, bucket: &BucketRow) -> Decided<()> {
        let mut found = None;
        if bucket.rules().is_snapshot() && self.has_feature(Feature::CountedErasures)? {
            self.each(Family::Registry, &KeyRange::of_prefix(&[registry::ERASURE]), |_, row| {
                let erasure: ErasureRow = rows::decode(Family::Registry, row)?;
                found = why_shown(&erasure, bucket).map(|why| (erasure.id, why));
                Ok(found.is_none())
            })?;
        }
        let Some((id, why)) = found else { return Ok(Ok(())) };
        let text = format!("{} can't be cloned, shared or published, because erasure {id} {why}", bucket.name);
        Ok(Err(refusal(RefusalKind::WrongBucketState, text)))
    }

    fn erasure_ids(&self) -> Result<ErasureIds, StateError> {
        Ok(self.read(Family::Registry, &[registry::ERASURES])?.unwrap_or_default())
    }

    fn erasure(&self, id: u64) -> Decided<ErasureRow> {
        let row = self.read(Family::Registry, &row_key(id))?;
        Ok(row.ok_or_else(|| refusal(RefusalKind::NoSuchJob, format!("there is no erasure {id}"))))
    }

    fn keep_erasure(&mut self, row: &ErasureRow) -> Result<Outcome, StateError> {
        self.put(Family::Registry, row_key(row.id), row);
        Ok(Outcome::Changed(row.id))
    }

    fn change_by_person(&self, reason: &str) -> JobChange {
        JobChange { by: self.person.as_deref().unwrap_or_default().into(), at: self.now, reason: reason.into() }
    }

    /// Returns some buckets, and after them their further clones. Those were made since the operator has listed the buckets,
    /// which may have been long before an approval.
    fn with_clones(&self, named: &[BucketId]) -> Decided<Vec<BucketId>> {
        let mut all = named.to_vec();
        if !self.has_feature(Feature::LateClones)? {
            return Ok(Ok(all));
        }
        let mut parents = named.to_vec();
        while let Some(parent) = parents.pop() {
            for (_, child) in self.scan(Family::Registry, &row_keys::children(parent), usize::MAX)? {
                let rows::BucketName { name } = rows::decode(Family::Registry, &child)?;
                let child: Option<BucketRow> = self.read(Family::Registry, &row_keys::bucket_name(&name))?;
                let Some(child) = child.filter(|child| !named.contains(&child.bucket)) else { continue };
                parents.push(child.bucket);
                all.extend((!child.rules().is_snapshot()).then_some(child.bucket));
            }
        }
        Ok(match all.len() > ERASURE_BUCKETS_MAX {
            true => Err(refusal(
                RefusalKind::LimitExceeded,
                format!("an erasure covers at most {ERASURE_BUCKETS_MAX} buckets"),
            )),
            false => Ok(all),
        })
    }

    pub(crate) fn start_erasure(&mut self, start: &StartErasure) -> Result<Outcome, StateError> {
        let mut ids = self.erasure_ids()?;
        if ids.open.len() >= ERASURES_OPEN_MAX {
            return Ok(refuse(RefusalKind::LimitExceeded, format!("{ERASURES_OPEN_MAX} erasures are not done yet")));
        }
        let (mut account, mut buckets, mut findings) = (None, Vec::new(), Findings::default());
        for bucket in decided!(self.with_clones(&start.buckets)) {
            let row = self.bucket_with_id(bucket)?.filter(|row| !row.rules().is_snapshot());
            let Some(row) = row.filter(|row| *account.get_or_insert_with(|| row.owner.clone()) == row.owner) else {
                return Ok(refuse(RefusalKind::NoSuchBucket, "a bucket is gone, a snapshot, or of another account"));
            };
            for to in row.rules().replication.iter().flat_map(|it| it.destinations()) {
                findings.note(Remnant::new(RemnantKind::Replica, to.to_string(), "the bucket replicates there"));
            }
            buckets.push(ErasedBucket { bucket, name: row.name, keks_below: 0, rotation_due_ms: 0 });
        }
        for table in &start.tables {
            let why = "its manifests or its log may keep the least and greatest values of the erased files";
            findings.note(Remnant::new(RemnantKind::Table, table, why));
        }
        count_up(&mut ids.last, 1);
        let is_counted = self.has_feature(Feature::CountedErasures)?;
        let entry = |at| EntryCounts { found: start.found.get(at).copied().unwrap_or_default(), ..Default::default() };
        ids.open.push(ids.last);
        self.put(Family::Registry, vec![registry::ERASURES], &ids);
        self.keep_erasure(&ErasureRow {
            id: ids.last,
            account: account.unwrap_or_default(),
            buckets,
            selectors: start.selectors.clone(),
            ordered: self.change_by_person(&start.reason),
            place: ErasurePlace::default(),
            findings,
            deleted: None,
            leases_end_ms: None,
            done: None,
            restored_from: None,
            counts: (0..start.selectors.len()).filter(|_| is_counted).map(entry).collect(),
            approved_by: self.approver.clone().filter(|_| is_counted),
            until: start.until,
        })
    }

    /// Takes an erasure of the cluster that is being restored. One that was open goes on here.
    pub(crate) fn import_erasure(&mut self, old: &ErasureRow) -> Result<Outcome, StateError> {
        let (restore, mut ids) = (decided!(self.cluster_restore()), self.erasure_ids()?);
        let is_later = |last: &ErasureRow| (last.ordered.at, last.id) >= (old.ordered.at, old.id);
        // They come in their order, so the last one tells how far an earlier try has got.
        if self.erasure(ids.last)?.is_ok_and(|last| last.restored_from.is_some() && is_later(&last)) {
            return Ok(Outcome::Done);
        }
        // It keeps the number that its certificate has.
        ids.last = old.id.min(u32::MAX.into()).max(ids.last.saturating_add(1));
        let name = format!("cluster-{}", restore.source);
        let mut row = ErasureRow { id: ids.last, leases_end_ms: None, ..old.clone() };
        row.restored_from.get_or_insert_with(|| name.clone());
        if row.done.is_none() {
            ids.open.push(row.id);
            row.buckets.iter_mut().for_each(|of| (of.keks_below, of.rotation_due_ms) = (0, 0));
            let why = "that cluster had not destroyed the old KEK versions, which open what is left on its disks";
            row.findings.note(Remnant::new(RemnantKind::Disks, name, why));
        }
        self.put(Family::Registry, vec![registry::ERASURES], &ids);
        self.keep_erasure(&row)
    }

    pub(crate) fn report_erasure(&mut self, report: &ReportErasure) -> Result<Outcome, StateError> {
        let mut row = decided!(self.erasure(report.id));
        if row.deleted.is_some() || row.place != report.from {
            return Ok(refuse(RefusalKind::JobConflict, "another gateway has gone on with the erasure"));
        }
        let mut findings = report.findings.clone();
        if self.has_feature(Feature::CountedErasures)? {
            self.withdraw_publications(&row.account, &mut findings)?;
        }
        if let Some(counts) = row.counts.get_mut(row.place.turn as usize % row.selectors.len().max(1)) {
            counts.deleted.add(Matches { versions: findings.versions, uploads: findings.uploads, is_partial: false });
            counts.has_kept |= findings.remnants.iter().any(|it| it.kind == RemnantKind::Version);
        }
        row.findings.add(findings);
        row.place = report.to.clone();
        if row.turn().is_none() {
            self.end_deletion(&mut row)?;
        }
        self.keep_erasure(&row)
    }

    /// Ends the publication of each snapshot that shows erased data.
    fn withdraw_publications(&mut self, account: &str, findings: &mut Findings) -> Result<(), StateError> {
        for snapshot in
            findings.remnants.iter_mut().filter(|it| matches!(it.kind, RemnantKind::Snapshot | RemnantKind::Source))
        {
            let key = Edit::Remove((EntityKind::Publication, snapshot.name.clone())).key(account);
            if self.entity(&key)?.is_some() {
                self.edit_entity(key, None)?;
                snapshot.why.insert_str(0, "IT WAS OPEN DATA, and is withdrawn now; ");
            }
        }
        Ok(())
    }

    fn end_deletion(&self, row: &mut ErasureRow) -> Result<(), StateError> {
        row.deleted = Some(self.now);
        for of in &mut row.buckets {
            let created = self.bucket_with_id(of.bucket)?.map_or(HybridTime(0), |bucket| bucket.created);
            for agent in self.borrowers_since(created)? {
                let why = "its repositories have the data until every backup from before the deletion is pruned";
                row.findings.note_backup(agent, why, self.has_feature(Feature::BackupRanges)?);
            }
            let Ok(ring) = self.ring(KekScope::Bucket(of.bucket))? else { continue };
            of.keks_below = ring.versions.last().map_or(0, |last| last.number.saturating_add(1));
            of.rotation_due_ms = if ring.versions.len() > KEKS_FEW { self.due_after(ROTATION_EVERY_MS)? } else { 0 };
            if let Some(why) = ring.why_shared() {
                row.findings.note(Remnant::new(RemnantKind::Disks, &of.name, why));
            }
        }
        History::read(self)?.note_copies(self, row)
    }

    pub(crate) fn advance_erasure(&mut self, id: u64) -> Result<Outcome, StateError> {
        let before = decided!(self.erasure(id));
        if before.deleted.is_none() || before.done.is_some() {
            return Ok(Outcome::Done);
        }
        let (mut row, clock_ms, mut are_gone) =
            (before.clone(), super::destruction::destructions(self)?.clock.run_ms, true);
        for of in &mut row.buckets {
            are_gone &= self.advance_keks(id, of, clock_ms)?;
        }
        if are_gone && *row.leases_end_ms.get_or_insert(self.due_after(KEY_LEASE_MS_MAX)?) <= clock_ms {
            let mut ids = self.erasure_ids()?;
            ids.open.retain(|open| *open != id);
            self.put(Family::Registry, vec![registry::ERASURES], &ids);
            row.done = Some(self.now);
        }
        if row == before { Ok(Outcome::Done) } else { self.keep_erasure(&row) }
    }

    /// Requests a bucket's rotation, or shortens the wait after it. Returns whether the old KEK versions are destroyed.
    fn advance_keks(&mut self, id: u64, of: &mut ErasedBucket, clock_ms: u64) -> Result<bool, StateError> {
        let ring = self.ring(KekScope::Bucket(of.bucket))?.ok();
        let Some(mut ring) = ring.filter(|ring| ring.versions.iter().any(|it| it.number < of.keks_below)) else {
            return Ok(true);
        };
        let due_ms = self.due_after(self.erasure_wait_ms(ERASED_KEKS_WAIT_MS)?)?;
        match ring.retired.iter_mut().find(|retired| retired.below >= of.keks_below) {
            Some(retired) if retired.due_ms > due_ms => {
                retired.due_ms = due_ms;
                self.put_ring(&ring)?;
            }
            None if of.rotation_due_ms <= clock_ms => {
                let cursor = Some(RekeyCursor::new(KeyTarget::Bucket(of.bucket), 0).to_bytes());
                let (by, reason) = ("the cluster".into(), format!("erasure {id}"));
                // Refused while another rotation runs.
                if let Outcome::Job(_) =
                    self.create_job(&CreateJob { kind: JobKind::Rekey, by, reason, idle_ms: None, cursor })?
                {
                    of.rotation_due_ms = self.due_after(ROTATION_EVERY_MS)?;
                }
            }
            _ => {}
        }
        Ok(false)
    }

    pub(crate) fn confirm_erasure(&mut self, confirm: &ConfirmErasure) -> Result<Outcome, StateError> {
        let (mut row, change) = (decided!(self.erasure(confirm.id)), self.change_by_person(&confirm.reason));
        History::read(self)?.note_copies(self, &mut row)?;
        let Some(remnant) = row.findings.remnants.iter_mut().find(|it| it.id() == confirm.remnant) else {
            return Ok(refuse(
                RefusalKind::NoSuchJob,
                format!("there is no such copy; see plinth erasure show {}", row.id),
            ));
        };
        let why_not = match remnant.kind.is_attested() {
            false => "the cluster can see this copy itself: remove what keeps it, and start a new erasure",
            true if row.deleted.is_none() => "the deletion has not ended, so new copies can still be made",
            true => {
                remnant.confirmed.get_or_insert(change);
                return self.keep_erasure(&row);
            }
        };
        Ok(refuse(RefusalKind::JobConflict, why_not))
    }
}
