//! The system group's rules for a pair of sites: pairing, changes of the site's role, and the changes that a standby
//! accepts from its source.
//!
//! A standby trusts its source with the followed accounts and with nothing else. Gateways relay what the source sends,
//! so the limits are enforced here and in `guards`, where every such command is checked again.
//!
//! | family   | key | row           |
//! |----------|-----|---------------|
//! | registry | 252 | [`SiteState`] |
//!
//! The [`SiteRow`] is an entity of the directory.

mod guards;

use crate::StateError;
use crate::machine::apply::{Apply, Decided, count_up, decided, refusal, refuse};
use crate::machine::paging::read;
use crate::store::row_keys::{self, registry};
use crate::store::rows::{self, BucketName, DirectoryStamp};
use crate::store::{Family, KeyRange, View};
use bytes::Bytes;
use plinth_protocol::bucket::BucketRules;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::{
    ACCOUNT_NONE, AccountState, DirectoryRow, Edit, Entity, EntityKey, EntityKind, breach_of_profile,
};
use plinth_protocol::meta::{FollowAccount, Outcome, RefusalKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::replication::SiteBucket;
use plinth_protocol::site::rewind::Rewind;
use plinth_protocol::site::state::{
    CopyStamp, Destruction, Drill, SITE_REPORT_BYTES_MAX, SiteReport, SiteState, SiteView, WaitingChange,
};
use plinth_protocol::site::{MoveSite, Position, SiteRole, SiteRow};

const STATE: &[u8] = &[registry::SITE];

fn site_key() -> EntityKey {
    EntityKey { account: ACCOUNT_NONE.into(), kind: EntityKind::Site, name: String::new() }
}

/// Returns the pair without its secret. Object keys are left out too, unless `with_keys` is set.
pub(crate) fn view<V: View>(view: &V, with_keys: bool) -> Result<SiteView, StateError> {
    let stamp: Option<DirectoryStamp> = read(view, Family::Registry, &row_keys::directory_stamp(&site_key()))?;
    let Some(stamp) = stamp else { return Ok(SiteView::default()) };
    let row: Option<DirectoryRow> = read(view, Family::Registry, &row_keys::directory_row(stamp.number))?;
    let Some(Entity::Site(site)) = row.and_then(|row| row.entity) else { return Ok(SiteView::default()) };
    let mut state: SiteState = read(view, Family::Registry, STATE)?.unwrap_or_default();
    if !with_keys {
        state.unsent.clear();
        for change in &mut state.changes {
            if let Destruction::Erasure((_, selectors)) = &mut change.what {
                selectors.clear();
            }
        }
    }
    Ok(SiteView { site: Some(SiteRow { wrapped_secret: Bytes::new().into(), ..site }), state })
}

/// Replaces one part of the list of waiting changes: the removals if `are_removals` is set, and otherwise all other
/// changes. A change keeps its id and its acceptance only if it is exactly the change that was listed before.
fn replace_changes(state: &mut SiteState, changes: &[WaitingChange], are_removals: bool) {
    let old: Vec<WaitingChange> = state.changes.extract_if(.., |it| it.what.is_removal() == are_removals).collect();
    for new in changes.iter().filter(|it| it.what.is_removal() == are_removals) {
        let change = match old.iter().find(|old| old.bucket == new.bucket && old.what == new.what) {
            Some(known) => WaitingChange { until: new.until, ..known.clone() },
            None => {
                count_up(&mut state.last_change, 1);
                WaitingChange { id: state.last_change, is_accepted: false, ..new.clone() }
            }
        };
        state.changes.push(change);
    }
}

impl<V: View> Apply<'_, V> {
    pub(crate) fn site(&self) -> Result<Option<SiteRow>, StateError> {
        Ok(if let Some(Entity::Site(site)) = self.entity(&site_key())? { Some(site) } else { None })
    }

    fn paired(&self) -> Decided<SiteRow> {
        Ok(self.site()?.ok_or_else(|| refusal(RefusalKind::NoSuchAccess, "the cluster is not paired")))
    }

    fn site_state(&self) -> Result<SiteState, StateError> {
        Ok(self.read(Family::Registry, STATE)?.unwrap_or_default())
    }

    fn put_site_state(&mut self, state: &SiteState) -> Result<Outcome, StateError> {
        self.put(Family::Registry, STATE.to_vec(), state);
        Ok(Outcome::Done)
    }

    /// Pairs the cluster, or changes its pair's address, secret or accounts.
    pub(crate) fn pair_site(&mut self, new: &SiteRow) -> Result<Outcome, StateError> {
        let old = self.site()?;
        let conflict = |text: String| Ok(refuse(RefusalKind::AlreadyExists, text));

        // An existing pair keeps its peer, its side and all its accounts.
        if let Some(old) = &old {
            if (&old.peer, old.is_home) != (&new.peer, new.is_home) {
                let side = if old.is_home { "source" } else { "standby" };
                return conflict(format!("the cluster is paired with {}, as the {side}", old.peer));
            }
            if let Some(left) = old.accounts.iter().find(|account| !new.has(account)) {
                return conflict(format!("name {left} too: an account leaves a pair only by plinth site unpair"));
            }
        }

        // It also keeps its position and its time of pairing.
        let first = Position::first(if new.is_home { SiteRole::Active } else { SiteRole::Standby });
        let position = old.as_ref().map_or(first, |old| old.position);
        let paired_s = old.as_ref().map_or(self.date_ms() / 1000, |old| old.paired_s);

        // Check the accounts that join the pair now.
        for account in new.accounts.iter().filter(|account| old.as_ref().is_none_or(|old| !old.has(account))) {
            let state = self.account(account)?.map(|row| row.state);
            if state == Some(AccountState::Closed) || (state.is_none() && position.role.leads()) {
                return Ok(refuse(RefusalKind::NoSuchAccount, format!("there is no account {account}")));
            }
            // A standby copies the account's access keys from its peer. If a local account had the same name, those
            // keys would gain access to its buckets.
            if !position.role.leads() && self.has_buckets(account, 1)? && !self.was_paired(account)? {
                return conflict(format!("the name {account} is taken here, by an account that has buckets"));
            }
        }
        decided!(self.check_new_secrets(std::slice::from_ref(&new.wrapped_secret)));
        self.write_entity(site_key(), Some(Entity::Site(SiteRow { position, paired_s, ..new.clone() })))?;
        let mut state = self.site_state()?;
        if old.is_none() {
            state.heard_ms = self.date_ms();
        }
        self.put_site_state(&state)
    }

    /// Returns whether any bucket of an account has belonged to a pair. In that case the account may be paired again.
    /// The standby's gateway then checks that the new source has one of these buckets, before it copies the source's
    /// access keys.
    fn was_paired(&self, account: &str) -> Result<bool, StateError> {
        let mut was_paired = false;
        if self.has_feature(Feature::SiteChecks)? {
            self.each(Family::Registry, &KeyRange::of_prefix(&row_keys::bucket_of_account(account, "")), |_, name| {
                let BucketName { name } = rows::decode(Family::Registry, name)?;
                let row: Option<BucketRow> = self.read(Family::Registry, &row_keys::bucket_name(&name))?;
                was_paired = row.is_some_and(|row| row.rules().may_have_been_paired());
                Ok(!was_paired)
            })?;
        }
        Ok(was_paired)
    }

    /// Completes the `new` rules of a bucket that joins the pair at the site's position. The bucket gets a mark if it becomes a
    /// standby without a handover: through a failover of the other site, or a new pairing.
    pub(crate) fn note_return(
        &self,
        old: &BucketRules,
        join: &SiteBucket,
        new: &mut BucketRules,
    ) -> Result<(), StateError> {
        if join.is_empty || !self.has_feature(Feature::Rewinds)? {
            return Ok(());
        }
        let is_new_pair = old.site_rule().is_none_or(|rule| rule.destination != join.destination);
        if is_new_pair {
            new.rewind = None;
            new.earlier_twin = old.twin.and_then(|twin| twin.peer_id).or(old.earlier_twin);
        }
        let standing = old.standing();
        let returns = is_new_pair || !standing.is_standby || join.generation > standing.generation;
        // A bucket that still has its mark has taken no writes since it got it, and keeps it.
        if returns && self.site()?.is_some_and(|site| !site.position.role.leads()) {
            new.rewind.get_or_insert(Rewind::Asking);
        }
        Ok(())
    }

    pub(crate) fn unpair_site(&mut self) -> Result<Outcome, StateError> {
        decided!(self.paired());
        self.write_entity(site_key(), None)?;
        self.batch.delete(Family::Registry, STATE.to_vec());
        Ok(Outcome::Done)
    }

    /// Changes the site's position. Only an operator can make a standby claim the writes or take them over.
    pub(crate) fn move_site(&mut self, command: &MoveSite, by_operator: bool) -> Result<Outcome, StateError> {
        use SiteRole::*;
        let site = decided!(self.paired());
        let &MoveSite { from, to } = command;
        if site.position != from {
            return Ok(refuse(RefusalKind::PreconditionFailed, format!("the site is {}", site.position.role.name())));
        }

        // Check that the sender may make this move. Neither the generation nor the fence ever decreases.
        let is_later = to.generation > from.generation;
        let is_allowed = match (from.role, to.role) {
            // An operator fails over, or makes or withdraws a claim.
            (_, Active) if by_operator => is_later,
            (Standby | Claiming, Standby | Claiming) if by_operator => !is_later,
            _ if by_operator => false,
            // A gateway makes the moves of `Position::after_deadline` and `Position::next`.
            (Claiming, Claiming) => to.has_lapsed() && !is_later,
            (Claiming, Standby) if from.has_lapsed() => true,
            (_, Standby) | (Claiming, Active) => is_later,
            (Active, Yielding) | (Yielding, Active) => true,
            _ => false,
        };
        if !is_allowed || to.generation < from.generation || to.fence < from.fence {
            return Ok(refuse(RefusalKind::Forbidden, "the site can't take that position"));
        }
        self.write_entity(site_key(), Some(Entity::Site(SiteRow { position: to, ..site })))?;

        // Drop the state that the new role has no use for. Erasures and shreds go on waiting at a site that leads.
        let mut state = self.site_state()?;
        if to.role.leads() {
            state.changes.retain(|change| change.what.is_order());
            state.own_gaps.clear();
            state.last_inherited = None;
        } else {
            state.drill = state.drill.filter(|drill| drill.ended_ms.is_some());
        }
        // A failover reverses the direction of replication, so the old progress says nothing about what the new standby
        // lacks.
        let is_failover = to.fence > from.fence;
        let checks_keys = self.has_feature(Feature::SiteChecks)?;
        match (is_failover, checks_keys) {
            (true, true) if to.role.leads() => state.progress.complete_ms = None,
            (true, true) => state.progress = Default::default(),
            (true, false) if !to.role.leads() => {
                (state.progress, state.unsent, state.unsent_count) = Default::default()
            }
            _ => {}
        }
        self.put_site_state(&state)
    }

    /// Refuses a copy of the accounts that is out of date: this site leads, a failover has changed the generation, or a
    /// later copy has arrived.
    fn check_copy(&self, site: &SiteRow, stamp: CopyStamp) -> Decided<()> {
        let follows = !site.position.role.leads() && site.position.generation == stamp.generation;
        Ok(match follows && self.site_state()?.copy <= stamp {
            true => Ok(()),
            false => Err(refusal(RefusalKind::StaleGeneration, "a failover or a later copy has come between")),
        })
    }

    /// Applies the source's changes of one account's IAM entities at a standby.
    pub(crate) fn follow_account(&mut self, follow: &FollowAccount) -> Result<Outcome, StateError> {
        let site = decided!(self.paired());
        decided!(self.check_copy(&site, follow.copy));
        let security = self.security()?;
        // The source may not breach the standby's security profile, close an account (which can't be undone), or change
        // a publication.
        let is_allowed = |edit: &Edit| match edit {
            Edit::Put(entity) if breach_of_profile(&security, entity, self.date_ms()).is_some() => false,
            Edit::Put(Entity::Account(row)) => row.state != AccountState::Closed,
            _ => edit.key(ACCOUNT_NONE).kind != EntityKind::Publication,
        };
        if !site.has(&follow.change.account) || !follow.change.edits.iter().all(is_allowed) {
            return Ok(refuse(RefusalKind::Forbidden, "the standby does not follow that"));
        }
        self.change_directory(&follow.change)
    }

    /// Stores a gateway's report in the pair's state.
    pub(crate) fn report_site(&mut self, report: &SiteReport) -> Result<Outcome, StateError> {
        let site = decided!(self.paired());
        let mut state = self.site_state()?;
        match report {
            SiteReport::Progress(progress) => {
                state.progress = progress.clone();
                if progress.error.is_none() {
                    state.heard_ms = self.date_ms();
                }
            }
            SiteReport::BeginCopy(stamp) => {
                decided!(self.check_copy(&site, *stamp));
                state.copy = *stamp;
            }
            SiteReport::Changes((stamp, changes)) => {
                decided!(self.check_copy(&site, *stamp));
                replace_changes(&mut state, changes, false);
                if self.has_feature(Feature::Rewinds)? {
                    state.last_inherited.get_or_insert(state.last_change);
                }
            }
            SiteReport::Own(_) if site.position.role.leads() => {
                return Ok(refuse(RefusalKind::StaleGeneration, "the site does not follow any more"));
            }
            SiteReport::Own((gaps, removals)) => {
                state.own_gaps = gaps.clone();
                replace_changes(&mut state, removals, true);
            }
            SiteReport::Unsent(names) => {
                let mut bytes: usize = state.unsent.iter().map(String::len).sum();
                // A gateway that was interrupted may report some names a second time.
                for name in names.iter().filter(|name| !state.unsent.contains(name)).collect::<Vec<_>>() {
                    count_up(&mut state.unsent_count, 1);
                    bytes += name.len();
                    state.unsent.extend((bytes <= SITE_REPORT_BYTES_MAX).then(|| name.clone()));
                }
            }
            SiteReport::Met(paired_s) => state.peer_paired_s = state.peer_paired_s.or(Some(*paired_s)),
            SiteReport::Drill(drill) => match &state.drill {
                Some(own) if own.started_ms == drill.started_ms && own.ended_ms.is_none() => {
                    state.drill = Some(drill.clone());
                }
                _ => return Ok(refuse(RefusalKind::JobConflict, "the drill has ended")),
            },
        }
        self.put_site_state(&state)
    }

    pub(crate) fn accept_change(&mut self, id: u64) -> Result<Outcome, StateError> {
        let mut state = self.site_state()?;
        let Some(change) = state.changes.iter_mut().find(|change| change.id == id) else {
            return Ok(refuse(RefusalKind::NoSuchAccess, format!("no change {id} waits")));
        };
        change.is_accepted = true;
        count_up(&mut state.accepted, 1);
        self.put_site_state(&state)
    }

    /// Starts a drill. A running drill continues instead, unless it reads only a sample and all bytes are now asked
    /// for.
    pub(crate) fn start_drill(&mut self, reads_all: bool) -> Result<Outcome, StateError> {
        let site = decided!(self.paired());
        let mut state = self.site_state()?;
        if site.position.role != SiteRole::Active {
            return Ok(refuse(RefusalKind::JobConflict, format!("run the drill at {}, which leads", site.peer)));
        }
        let running = state.drill.take().filter(|drill| drill.ended_ms.is_none() && drill.reads_all >= reads_all);
        state.drill = running.or(Some(Drill { started_ms: self.date_ms(), reads_all, ..Drill::default() }));
        self.put_site_state(&state)
    }
}
