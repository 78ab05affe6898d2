//! Key-encryption keys (KEKs): stores their versions in the system group, and enforces a bucket's minimum version
//! in the shards.

use crate::StateError;
use crate::machine::apply::{Apply, Decided, refusal, refuse};
use crate::object::version_lookup::Rows;
use crate::store::row_keys;
use crate::store::rows::BucketName;
use crate::store::{Family, View};
use plinth_env::{InjectedFault, injected};
use plinth_protocol::keys::encryption::{ALL_VERSIONS, AddKek, KEK_VERSIONS_MAX, KekRing, KekScope, KekVersion};
use plinth_protocol::meta::{Command, Outcome, RefusalKind};
use plinth_protocol::object::BucketRow;

/// Returns the versions of a KEK; nothing if it has none and its bucket does not exist.
pub(crate) fn ring(rows: &impl Rows, scope: KekScope) -> Result<Option<KekRing>, StateError> {
    if let Some(ring) = rows.record(Family::Registry, &row_keys::kek_ring(scope))? {
        return Ok(Some(ring));
    }
    let (account, bucket) = match scope {
        KekScope::Secrets => Default::default(),
        KekScope::Bucket(id) => {
            let name: Option<BucketName> = rows.record(Family::Registry, &row_keys::bucket_id(id))?;
            let row = name.map(|name| rows.record::<BucketRow>(Family::Registry, &row_keys::bucket_name(&name.name)));
            let Some(row) = row.transpose()?.flatten() else { return Ok(None) };
            (row.owner, row.name)
        }
    };
    Ok(Some(KekRing::new(scope, account, bucket)))
}

/// Returns why a KEK can't get another version.
pub fn why_not_to_grow(ring: &KekRing) -> Option<(RefusalKind, &'static str)> {
    match ring.versions.len() {
        _ if ring.is_deleted => Some((RefusalKind::NoSuchBucket, "the bucket has been deleted")),
        _ if ring.is_destroyed() => Some((RefusalKind::NoSuchKek, "the bucket was shredded")),
        1.. if ring.shred.is_some() => Some((RefusalKind::JobConflict, "the bucket is to be shredded")),
        KEK_VERSIONS_MAX.. => Some((RefusalKind::LimitExceeded, "too many versions wait for their destruction")),
        _ => None,
    }
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn add_kek(&mut self, add: &AddKek) -> Result<Outcome, StateError> {
        let Some(mut ring) = ring(self, add.scope)? else {
            return Ok(refuse(RefusalKind::NoSuchBucket, "the bucket does not exist"));
        };
        if ring.versions.last().map_or(0, |last| last.number).checked_add(1) != Some(add.version.number) {
            return Ok(refuse(RefusalKind::AlreadyExists, "the version does not follow the last one"));
        }
        if let Some((kind, why)) = why_not_to_grow(&ring) {
            return Ok(refuse(kind, why));
        }
        ring.versions.push(KekVersion { created: self.now, ..add.version.clone() });
        self.put(Family::Registry, row_keys::kek_ring(add.scope), &ring);
        Ok(Outcome::Done)
    }

    /// Refuses a command with an envelope below its bucket's minimum version. The rotation may have passed its row
    /// already, and the old version is destroyed afterwards.
    pub(crate) fn check_min_kek_version(&mut self, command: &Command) -> Decided<()> {
        let mut lowest = None;
        command.each_envelope(|bucket, envelope| {
            lowest = Some((bucket, lowest.map_or(envelope.kek, |(_, kek)| envelope.kek.min(kek))));
        });
        let Some((bucket, kek)) = lowest else { return Ok(Ok(())) };
        // The command itself refuses a bucket that is not open.
        let min_version = self.bucket(bucket)?.ok().and_then(|row| row.record.min_kek_version).unwrap_or(0);
        // Release 0.4.0 has created a standby's bucket again under the id of a deleted one, whose floor refuses every version.
        if min_version == ALL_VERSIONS && self.site_queue(bucket)?.is_some() {
            return self.forget_min_kek_version(bucket).map(Ok);
        }
        Ok(match kek < min_version && !injected(InjectedFault::IgnoreMinKekVersion) {
            true => Err(refusal(
                RefusalKind::KekTooOld,
                format!("version {kek} of the KEK is below the floor {min_version}"),
            )),
            false => Ok(()),
        })
    }
}
