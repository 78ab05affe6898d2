//! Destruction of old versions of key-encryption keys (KEKs) in the system group: waiting times, the clock that
//! measures them, and vetoes.
//!
//! A version is *retired* once no row needs it, *condemned* after its waiting time unless a veto stands, and *forgotten* once
//! the KMS has destroyed its key. Condemning is the last moment at which anything can stop it.

use super::keks;
use crate::StateError;
use crate::cluster::registry::has_feature;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::machine::paging::{Taken, each_row};
use crate::object::version_lookup::Rows;
use crate::store::row_keys;
use crate::store::rows::{self, DeletedKeks, ShardRow};
use crate::store::{Family, KeyRange, View};
use aws_lc_rs::digest::{SHA256, digest};
use plinth_protocol::BucketId;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::destruction::{
    DELETED_KEKS_MAX, DESTRUCTION_WAIT_MS, Destructions, KeyTick, LiftVeto, OldKeks, VETOES_MAX, Veto,
};
use plinth_protocol::keys::encryption::{ALL_VERSIONS, KekRing, KekScope, Retirement};
use plinth_protocol::keys::rotation::{KeyTarget, RingsPage, RingsQuery};
use plinth_protocol::meta::{JobChange, LIST_ENTRIES_MAX, Outcome, RefusalKind};

/// An account that may have so many buckets may have this many times as many deleted ones whose KEKs wait.
const DELETED_KEKS_PER_BUCKET: u64 = 10;
/// But at least so many; few in unit tests.
const DELETED_KEKS_MIN: u64 = if cfg!(test) { 10 } else { 100 };

/// Returns the key clock and the vetoes.
pub(crate) fn destructions(rows: &impl Rows) -> Result<Destructions, StateError> {
    let row: Destructions = rows.record(Family::Registry, row_keys::DESTRUCTIONS)?.unwrap_or_default();
    let shard: Option<ShardRow> = rows.record(Family::State, row_keys::SHARD)?;
    let waits = has_feature(rows, Feature::WatchedGrants)?;
    let copied = shard.as_ref().and_then(|shard| shard.archive?.copied).filter(|_| waits);
    Ok(Destructions { copied, is_recovered: shard.is_some_and(|shard| shard.recovered.is_some()), ..row })
}

/// Answers [`RingsQuery`].
pub(crate) fn rings<V: View>(view: &V, query: &RingsQuery) -> Result<RingsPage, StateError> {
    let mut range = KeyRange::of_prefix(&match query.target {
        KeyTarget::Bucket(bucket) => row_keys::kek_ring(KekScope::Bucket(bucket)),
        KeyTarget::All | KeyTarget::Account(_) => vec![row_keys::registry::KEK_RING],
    });
    if let Some(after) = query.after {
        range.start = range.start.max([&row_keys::kek_ring(after)[..], &[0]].concat());
    }
    let (mut rings, mut last, mut is_full) = (Vec::new(), None, false);
    if range.contains(&range.start) {
        is_full |= each_row(view, Family::Registry, &range, LIST_ENTRIES_MAX, |_, row| {
            if rings.len() >= query.limit.max(1) as usize {
                is_full = true;
                return Ok(Taken::End);
            }
            let ring: KekRing = rows::decode(Family::Registry, row)?;
            last = Some(ring.scope);
            rings.extend(Some(ring).filter(|ring| query.target.covers(ring.scope, &ring.account)));
            Ok(Taken::Line)
        })?;
    }
    Ok(RingsPage { rings, next: last.filter(|_| is_full) })
}

impl<V: View> Apply<'_, V> {
    fn put_destructions(&mut self, row: Destructions) -> Outcome {
        self.put(
            Family::Registry,
            row_keys::DESTRUCTIONS.to_vec(),
            &Destructions { is_recovered: false, copied: None, ..row },
        );
        Outcome::Done
    }

    /// Returns when a waiting time ends that begins now, by the key clock.
    pub(crate) fn due_after(&self, wait_ms: u64) -> Result<u64, StateError> {
        Ok(destructions(self)?.clock.ceiling_ms(self.now).saturating_add(wait_ms))
    }

    pub(crate) fn tick_keys(&mut self, tick: &KeyTick) -> Result<Outcome, StateError> {
        let mut row = destructions(self)?;
        row.clock = row.clock.after(tick, self.now);
        row.vetoes.retain(|veto| veto.until_ms.is_none_or(|until_ms| row.clock.run_ms < until_ms));
        Ok(self.put_destructions(row))
    }

    pub(crate) fn place_veto(&mut self, veto: &Veto) -> Result<Outcome, StateError> {
        let mut row = destructions(self)?;
        if row.vetoes.iter().any(|known| known.name == veto.name) {
            return Ok(refuse(RefusalKind::AlreadyExists, format!("there is a veto {} already", veto.name)));
        }
        if row.vetoes.len() >= VETOES_MAX {
            let text = format!("there are {VETOES_MAX} vetoes already, and no key is destroyed until one ends");
            return Ok(refuse(RefusalKind::LimitExceeded, text));
        }
        let until_ms = veto.until_ms.map(|lasts_ms| self.due_after(lasts_ms)).transpose()?;
        row.vetoes.push(Veto { placed: JobChange { at: self.now, ..veto.placed.clone() }, until_ms, ..veto.clone() });
        Ok(self.put_destructions(row))
    }

    pub(crate) fn lift_veto(&mut self, lift: &LiftVeto) -> Result<Outcome, StateError> {
        let mut row = destructions(self)?;
        let Some(at) = row.vetoes.iter().position(|veto| veto.name == lift.name) else {
            return Ok(refuse(RefusalKind::NoSuchVeto, "there is no veto of this name"));
        };
        if row.vetoes.remove(at).digest != digest(&SHA256, &*lift.secret).as_ref() {
            return Ok(refuse(RefusalKind::PreconditionFailed, "this is not the secret of the veto"));
        }
        Ok(self.put_destructions(row))
    }

    /// Returns a ring, which is empty if its bucket has never had a KEK.
    pub(crate) fn ring(&self, scope: KekScope) -> Decided<KekRing> {
        Ok(keks::ring(self, scope)?.ok_or_else(|| refusal(RefusalKind::NoSuchBucket, "the bucket does not exist")))
    }

    /// Stores a ring, or removes one that nothing needs any more.
    pub(crate) fn put_ring(&mut self, ring: &KekRing) -> Result<Outcome, StateError> {
        if ring.is_deleted && ring.versions.is_empty() && ring.shred.is_none() {
            self.batch.delete(Family::Registry, row_keys::kek_ring(ring.scope));
            self.count_deleted(&ring.account, -1)?;
        } else {
            self.put(Family::Registry, row_keys::kek_ring(ring.scope), ring);
        }
        Ok(Outcome::Done)
    }

    fn deleted_keks(&self, account: &str) -> Result<u64, StateError> {
        let row: Option<DeletedKeks> = self.read(Family::Registry, &row_keys::deleted_keks(account))?;
        Ok(row.map_or(0, |row| row.count))
    }

    fn count_deleted(&mut self, account: &str, by: i64) -> Result<(), StateError> {
        match self.deleted_keks(account)?.saturating_add_signed(by) {
            0 => self.batch.delete(Family::Registry, row_keys::deleted_keks(account)),
            count => self.put(Family::Registry, row_keys::deleted_keks(account), &DeletedKeks { count }),
        }
        Ok(())
    }

    /// Refuses a new bucket to an account that could fill the KMS by deleting buckets.
    pub(crate) fn check_deleted_keks(&self, account: &str, buckets_max: Option<u64>) -> Decided<()> {
        let most = buckets_max.map_or(DELETED_KEKS_MAX, |max| max.saturating_mul(DELETED_KEKS_PER_BUCKET));
        let count = self.deleted_keks(account)?;
        let text = || format!("the keys of {count} deleted buckets of the account wait for their destruction");
        Ok(match count < most.clamp(DELETED_KEKS_MIN, DELETED_KEKS_MAX) {
            true => Ok(()),
            false => Err(refusal(RefusalKind::TooManyBuckets, text())),
        })
    }

    /// Retires all versions of the KEK of a bucket that is being removed.
    pub(crate) fn retire_bucket(&mut self, bucket: BucketId) -> Result<(), StateError> {
        let place = row_keys::kek_ring(KekScope::Bucket(bucket));
        let Some(mut ring) = self.read::<KekRing>(Family::Registry, &place)? else { return Ok(()) };
        ring.is_deleted = true;
        ring.retired.push(Retirement { below: ALL_VERSIONS, due_ms: self.due_after(DESTRUCTION_WAIT_MS)? });
        self.count_deleted(&ring.account, 1)?;
        self.put_ring(&ring).map(drop)
    }

    /// Begins the waiting time of old versions, or begins it anew if they are retired already.
    pub(crate) fn retire_keks(&mut self, old: &OldKeks) -> Result<Outcome, StateError> {
        let mut ring = decided!(self.ring(old.scope));
        let due_ms = self.due_after(DESTRUCTION_WAIT_MS)?;
        match ring.retired.iter_mut().find(|retired| retired.below == old.below) {
            Some(retired) => retired.due_ms = due_ms,
            None if ring.versions.iter().all(|version| version.number != old.below) => {
                return Ok(refuse(RefusalKind::NoSuchKek, "no version takes the place of those"));
            }
            None if ring.versions.iter().all(|version| version.number >= old.below) => return Ok(Outcome::Done),
            None => ring.retired.push(Retirement { below: old.below, due_ms }),
        }
        self.put_ring(&ring)
    }

    pub(crate) fn condemn_keks(&mut self, old: &OldKeks) -> Result<Outcome, StateError> {
        let (mut ring, state) = (decided!(self.ring(old.scope)), destructions(self)?);
        if ring.due(&state).is_none_or(|below| below < old.below) {
            return Ok(refuse(RefusalKind::NotDue, "these versions may not be destroyed now"));
        }
        ring.condemned = ring.condemned.max(Some(old.below));
        self.put_ring(&ring)
    }

    pub(crate) fn forget_keks(&mut self, old: &OldKeks) -> Result<Outcome, StateError> {
        let mut ring = decided!(self.ring(old.scope));
        if ring.condemned < Some(old.below) {
            return Ok(refuse(RefusalKind::NotDue, "these versions are not condemned"));
        }
        ring.was_shared = ring.is_shared();
        ring.versions.retain(|version| version.number >= old.below);
        ring.retired.retain(|retired| retired.below > old.below);
        self.put_ring(&ring)
    }
}
