//! The grants of backup agents (`domain` in the code): each agent's permission and limits, its progress through the
//! group's archive, and the dropping of agents that exceed their limits.
//!
//! | family | key                       | row                                  |
//! |--------|---------------------------|--------------------------------------|
//! | state  | 220, node 8, big-endian   | `archive::GrantRow`                  |
//! | state  | 221, node 8, big-endian   | [`RevokedGrant`], in the system group |
//!
//! An operator sets an agent's limits, and the group itself counts the agent's usage. So an agent can't hold back more
//! data by lying.

use super::archive::entry_key;
use crate::StateError;
use crate::machine::apply::{Apply, Decided, decided, refusal, refuse};
use crate::object::version_lookup::Rows;
use crate::store::row_keys;
use crate::store::row_keys::{GRANT, REVOKED_GRANT};
use crate::store::rows::{self, ArchiveRow, RevokedGrant, ShardRow};
use crate::store::{Family, KeyRange, View};
use plinth_protocol::backup::archive::*;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{Outcome, RULES_SITE_CHECKS, RULES_SPLIT_SAFE, RefusalKind};
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, HybridTime, NodeId, Role};

/// Most archived entries that one command removes; few in unit tests.
pub(crate) const TRIM_ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 4_000 };
/// How long a domain is taken to borrow keys after its grant was revoked, in milliseconds.
const REVOCATION_MS: u64 = 60_000;

fn key(tag: u8, domain: NodeId) -> Vec<u8> {
    [&[tag][..], &domain.0.to_be_bytes()].concat()
}

fn tagged<T: Wire>(rows: &impl Rows, tag: u8) -> Result<Vec<T>, StateError> {
    let found = rows.first(Family::State, &KeyRange::of_prefix(&[tag]), usize::MAX)?;
    found.iter().map(|(_, row)| rows::decode(Family::State, row)).collect()
}

/// Returns all grants, and the extent of the archive.
pub(crate) fn all<V: View>(view: &V) -> Result<Grants, StateError> {
    let shard: Option<ShardRow> = view.record(Family::State, row_keys::SHARD)?;
    Ok(Grants { rows: tagged(view, GRANT)?, archive: shard.and_then(|shard| shard.archive).unwrap_or_default() })
}

/// Returns for how long an agent has copied nothing, and whether deleted data stays for that reason alone.
fn lag(following: &Following, shard: &ShardRow, now: HybridTime) -> (u64, bool) {
    let lag_ms = shard.calendar().between_ms(following.copied, now.before(shard.expiry_held_ms.unwrap_or(0)));
    (lag_ms, shard.safe_point.as_ref().is_some_and(|point| lag_ms > point.periods.retention_ms))
}

/// Returns why a domain must be dropped at this time of the group. A jump of time that nobody has confirmed drops none.
fn excess(row: &GrantRow, shard: &ShardRow, now: HybridTime) -> Option<String> {
    let following = row.following?;
    let (lag_ms, holds) = lag(&following, shard, now);
    let mut backlog = following.backlog(shard.archive?.totals);
    if !holds {
        backlog.deleted_bytes = 0;
    }
    row.grant.limits.excess(lag_ms, backlog)
}

/// Returns whether [`ArchiveCommand::TrimArchive`] would change anything at the group's present time.
pub(crate) fn has_work<V: View>(view: &V, now: impl FnOnce() -> HybridTime) -> Result<bool, StateError> {
    let Some(shard) = view.record::<ShardRow>(Family::State, row_keys::SHARD)? else { return Ok(false) };
    let Some(archive) = shard.archive else { return Ok(false) };
    let now = now();
    Ok(archive.first_entry < archive.needed.unwrap_or(archive.next_entry)
        || tagged(view, GRANT)?.iter().any(|row| excess(row, &shard, now).is_some()))
}

impl<V: View> Apply<'_, V> {
    /// Returns the grant of a domain, which must be for one of these roles.
    pub(crate) fn grant_of(&self, domain: NodeId, roles: &[Role]) -> Decided<GrantRow> {
        let row: Option<GrantRow> = self.read(Family::State, &key(GRANT, domain))?;
        let absent =
            || refusal(RefusalKind::NoSuchNode, format!("{} has no such grant; see plinth status", self.group));
        Ok(row.filter(|row| roles.contains(&row.grant.role)).ok_or_else(absent))
    }

    /// Stores a grant, and sums up what those need that follow.
    fn put_grant(&mut self, row: &GrantRow) -> Result<Outcome, StateError> {
        self.put(Family::State, key(GRANT, row.grant.domain), row);
        self.sum_up_followers()
    }

    fn sum_up_followers(&mut self) -> Result<Outcome, StateError> {
        let rows: Vec<GrantRow> = tagged(self, GRANT)?;
        let followers = || rows.iter().filter_map(|row| row.following);
        if let Some(archive) = &mut self.shard.record.archive {
            archive.needed = followers().map(|following| following.next_entry).min();
            archive.copied = followers().map(|following| following.copied).min();
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn grant(&mut self, grant: &Grant) -> Result<Outcome, StateError> {
        let rows: Vec<GrantRow> = tagged(self, GRANT)?;
        // A shard does not know the feature level, but it follows these rules from the same level on.
        let has_ranges = self.has_feature(Feature::BackupRanges)? || self.follows(RULES_SITE_CHECKS);
        let grants_max = if has_ranges { GRANTS_MAX } else { EARLY_GRANTS_MAX };
        match rows.iter().find(|row| row.grant.domain == grant.domain) {
            Some(row) if row.grant.role != grant.role => {
                Ok(refuse(RefusalKind::AlreadyExists, format!("{} is a {} grant already", grant.name, row.grant.role)))
            }
            Some(row) => {
                let grant = Grant { recipient: grant.recipient.or(row.grant.recipient), ..grant.clone() };
                let range_changed = if grant.shards == row.grant.shards { row.range_changed } else { Some(self.now) };
                self.put_grant(&GrantRow { grant, range_changed, ..row.clone() })
            }
            None if rows.len() >= grants_max => {
                Ok(refuse(RefusalKind::LimitExceeded, format!("there are {grants_max} grants already")))
            }
            None => self.put_grant(&GrantRow {
                grant: grant.clone(),
                granted: self.now,
                following: None,
                marked: None,
                dropped: None,
                backups: Attempts::default(),
                drills: Attempts::default(),
                level: None,
                repository: None,
                range_changed: None,
            }),
        }
    }

    pub(crate) fn bind_grant(&mut self, bind: &BindGrant) -> Result<Outcome, StateError> {
        let mut row = decided!(self.grant_of(bind.domain, &[Role::Backup]));
        if *row.grant.recipient.get_or_insert(bind.recipient) != bind.recipient {
            let text = format!("the grant {} is bound to another backup key", row.grant.name);
            return Ok(refuse(RefusalKind::AlreadyExists, text));
        }
        self.put_grant(&row)
    }

    pub(crate) fn revoke_grant(&mut self, domain: NodeId) -> Result<Outcome, StateError> {
        if let Ok(row) = self.grant_of(domain, &[Role::Backup])?
            && self.group == GROUP_SYSTEM
        {
            self.put(Family::State, key(REVOKED_GRANT, domain), &RevokedGrant { name: row.grant.name, at: self.now });
        }
        self.batch.delete(Family::State, key(GRANT, domain));
        self.sum_up_followers()
    }

    /// Returns the names of the backup agents that could borrow a KEK which was made at this time.
    pub(crate) fn borrowers_since(&self, made: HybridTime) -> Result<Vec<String>, StateError> {
        let (rows, revoked): (Vec<GrantRow>, Vec<RevokedGrant>) = (tagged(self, GRANT)?, tagged(self, REVOKED_GRANT)?);
        let present = rows.into_iter().filter(|row| row.grant.role == Role::Backup).map(|row| row.grant.name);
        // Certificates are revoked after their grant.
        let former = revoked.into_iter().filter(|row| row.at.after(REVOCATION_MS) >= made).map(|row| row.name);
        Ok(present.chain(former).collect::<std::collections::BTreeSet<_>>().into_iter().collect())
    }

    pub(crate) fn follow_archive(&mut self, domain: NodeId) -> Result<Outcome, StateError> {
        let row = decided!(self.grant_of(domain, &[Role::Backup]));
        let ArchiveState { next_entry, totals, .. } = *self.shard.record.archive.get_or_insert_default();
        let following = Some(Following { since: self.now, next_entry, totals, copied: self.now });
        self.set_mark(GrantRow { following, ..row })
    }

    pub(crate) fn mark_archive(&mut self, domain: NodeId) -> Result<Outcome, StateError> {
        let (row, _) = decided!(self.follower(domain));
        self.set_mark(row)
    }

    fn set_mark(&mut self, row: GrantRow) -> Result<Outcome, StateError> {
        self.put_grant(&GrantRow { marked: Some(self.now), ..row })?;
        let next_entry = self.shard.record.archive.unwrap_or_default().next_entry;
        Ok(Outcome::Marked(ArchiveMark { next_entry, time: self.now }))
    }

    fn follower(&self, domain: NodeId) -> Decided<(GrantRow, Following)> {
        Ok(self.grant_of(domain, &[Role::Backup])?.and_then(|row| match (row.following, &row.dropped) {
            (Some(following), _) => Ok((row, following)),
            (None, Some(dropped)) => {
                let text = format!("{} has dropped {}: {}", self.group, row.grant.name, dropped.reason);
                Err(refusal(RefusalKind::StaleAttempt, text))
            }
            (None, None) => Err(refusal(RefusalKind::StaleAttempt, format!("it does not follow {}", self.group))),
        }))
    }

    pub(crate) fn confirm_copy(&mut self, confirm: &ConfirmCopy) -> Result<Outcome, StateError> {
        let (row, known) = decided!(self.follower(confirm.domain));
        let (archive, mark) = (self.shard.record.archive.unwrap_or_default(), confirm.mark);
        if mark.next_entry > archive.next_entry || Some(mark.time) > row.marked {
            return Ok(refuse(RefusalKind::Invalid, "the group has made no such mark"));
        }
        if mark.next_entry < known.next_entry || mark.time < known.since {
            return Ok(refuse(RefusalKind::StaleAttempt, "another run of this domain has gone further"));
        }
        let next: Option<ArchiveRow> = self.read(Family::Outbox, &entry_key(mark.next_entry))?;
        let totals = next.map_or(archive.totals, |row| row.before);
        let following = Following { next_entry: mark.next_entry, totals, copied: known.copied.max(mark.time), ..known };
        self.put_grant(&GrantRow { following: Some(following), dropped: None, ..row })
    }

    pub(crate) fn report_backup(&mut self, report: &BackupReport) -> Result<Outcome, StateError> {
        let mut row = decided!(self.grant_of(report.domain, &[Role::Backup, Role::Restore]));
        let attempts = if report.is_drill { &mut row.drills } else { &mut row.backups };
        attempts.failed = report.failure.clone().map(|reason| Setback { at: self.now, reason });
        if attempts.failed.is_none() {
            attempts.succeeded = Some(self.now);
        }
        self.put_grant(&row)
    }

    pub(crate) fn report_level(&mut self, (domain, level): (NodeId, u32)) -> Result<Outcome, StateError> {
        let row = decided!(self.grant_of(domain, &[Role::Backup]));
        self.put_grant(&GrantRow { level: Some(level), ..row })
    }

    pub(crate) fn report_repository(
        &mut self,
        domain: NodeId,
        report: &RepositoryReport,
    ) -> Result<Outcome, StateError> {
        let row = decided!(self.grant_of(domain, &[Role::Backup]));
        // A run that fails early has not seen how full the repository is, which must not end a warning.
        let used_percent = report.used_percent.or(row.repository.as_ref().and_then(|known| known.used_percent));
        let known_failure = row.repository.as_ref().and_then(|known| known.routine_failure.clone());
        let routine_failure = report.routine_failure.clone().or(known_failure).filter(|steps| !steps.is_empty());
        let repository = Some(RepositoryReport { used_percent, routine_failure, ..report.clone() });
        self.put_grant(&GrantRow { repository, ..row })
    }

    pub(crate) fn trim_archive(&mut self) -> Result<Outcome, StateError> {
        for row in tagged::<GrantRow>(self, GRANT)? {
            if let Some(reason) = excess(&row, &self.shard.record, self.now) {
                self.drop_follower(row, reason)?;
            }
        }
        let Some(archive) = &mut self.shard.record.archive else { return Ok(Outcome::Changed(0)) };
        let first = archive.first_entry;
        let end = archive.needed.unwrap_or(archive.next_entry).min(first.saturating_add(TRIM_ENTRIES_MAX as u64));
        archive.first_entry = first.max(end);
        (first..end).for_each(|number| self.batch.delete(Family::Outbox, entry_key(number)));
        Ok(Outcome::Changed(end.saturating_sub(first)))
    }

    pub(crate) fn drop_agent(&mut self, (domain, bytes_max): (NodeId, u64)) -> Result<Outcome, StateError> {
        let (row, following) = decided!(self.follower(domain));
        if let (_, true) = lag(&following, &self.shard.record, self.now) {
            self.drop_follower(
                row,
                format!("more than {bytes_max} bytes of deleted objects waited for it over all shards"),
            )?;
        }
        Ok(Outcome::Done)
    }

    /// Leaves the count of held bytes to the other half of a split, so that the sum over all shards stays as it is.
    pub(crate) fn leave_held_bytes(&mut self) -> Result<(), StateError> {
        let Some(archive) = self.shard.record.archive.filter(|_| self.follows(RULES_SPLIT_SAFE)) else { return Ok(()) };
        for mut row in tagged::<GrantRow>(self, GRANT)? {
            row.following.iter_mut().for_each(|it| it.totals.deleted_bytes = archive.totals.deleted_bytes);
            self.put_grant(&row)?;
        }
        Ok(())
    }

    /// Has every domain begin anew after a recovery: entries that it has may be lost here, and their numbers used again.
    pub(crate) fn drop_followers(&mut self) -> Result<(), StateError> {
        for row in tagged::<GrantRow>(self, GRANT)?.into_iter().filter(|row| row.marked.is_some()) {
            let reason = "the cluster was recovered from one metadata node".into();
            self.drop_follower(GrantRow { marked: None, ..row }, reason)?;
        }
        Ok(())
    }

    fn drop_follower(&mut self, row: GrantRow, reason: String) -> Result<(), StateError> {
        let (group, domain) = (self.group, &row.grant.name);
        tracing::error!(event = "backup_dropped", %group, domain, reason, "a backup domain must begin anew");
        self.put_grant(&GrantRow { following: None, dropped: Some(Setback { at: self.now, reason }), ..row }).map(drop)
    }
}
