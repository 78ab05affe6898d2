//! Checks the life of each stripe in a shard against the model `garbage`.
//!
//! The model has one key and few stripes, so each stripe of a run gets its own model state. The model counts time in
//! steps, so invariant V11 checks instead whether a deferred delete has waited long enough.

use crate::rows;
use plinth_models::Protocol;
use plinth_models::garbage::{Action, Garbage, Purpose, State};
use plinth_protocol::meta::{ClusterCommand, Command, JobCommand, ObjectCommand, Outcome, RefusalKind};
use plinth_protocol::object::Body;
use plinth_protocol::{StripeId, WriterId};
use plinth_state::store::row_keys;
use plinth_state::store::rows::{CondemnedStripe, DeferredDelete};
use plinth_state::{Family, KeyRange, MemoryStore};
use std::collections::{BTreeMap, BTreeSet};

/// The code's rules, all of them.
const MODEL: Garbage = Garbage { without: None };
/// The model's number of the stripe that a state is about.
const STRIPE: usize = 0;
/// The steps by which a writer is fenced.
const FENCE: [Action; 2] = [Action::CloseWriter, Action::RaiseFence];
/// The steps of both audits.
const AUDIT: [Action; 3] =
    [Action::Condemn { stripe: STRIPE }, Action::Look { stripe: STRIPE }, Action::LookAgain { stripe: STRIPE }];
/// The steps by which a deferred delete becomes due and is carried out.
const COLLECT: [Action; 4] = [Action::Tick, Action::Tick, Action::PublishSafePoint, Action::Collect { stripe: STRIPE }];

/// What has become of the stripes that a shard has heard of.
#[derive(Clone, Default)]
pub(super) struct Stripes {
    fence: Option<WriterId>,
    states: BTreeMap<StripeId, State>,
    /// Those that have lost their row and are not destroyed yet.
    deferred: BTreeSet<StripeId>,
}

/// Takes steps in the model. Fails at the first one that it does not allow.
fn take(stripe: StripeId, state: &mut State, actions: &[Action]) -> Result<(), String> {
    for action in actions {
        if !MODEL.actions(state).contains(action) {
            return Err(format!("{stripe}: the model of garbage does not allow {action:?} in {state:?}"));
        }
        MODEL.step(state, *action);
    }
    Ok(())
}

impl Stripes {
    /// Takes the step of an entry, by the commands that it has decided.
    pub(super) fn follow(&mut self, decided: &[(&Command, &Outcome)], rows: &MemoryStore) -> Result<(), String> {
        let (mut orphans, mut collects) = (Vec::new(), false);
        let earlier_fence = self.fence;
        for (command, outcome) in decided {
            match command {
                Command::Object(ObjectCommand::PutObject(put)) => self.commit(&put.body.body, outcome)?,
                Command::Object(ObjectCommand::PutPart(put)) => self.commit(&put.part.body, outcome)?,
                // A repack that has lost never refers to its stripes.
                Command::Job(JobCommand::Repack(repack)) if **outcome != Outcome::Changed(0) => {
                    self.commit(&repack.body, outcome)?
                }
                _ if matches!(outcome, Outcome::Refused(_)) => {}
                Command::Cluster(ClusterCommand::RaiseFence(fence)) => self.raise_fence(*fence)?,
                Command::Job(JobCommand::Condemn(condemn)) => orphans.extend(&condemn.orphans),
                Command::Job(JobCommand::FinishDeletes(_)) => collects = true,
                _ => {}
            }
        }
        self.compare_rows(rows, collects, earlier_fence)?;
        let is_condemned = |stripe: &StripeId| {
            rows::row::<CondemnedStripe>(rows, Family::State, &row_keys::condemned(*stripe)).is_some()
        };
        orphans.iter().map(|orphan| orphan.stripe.stripe).filter(is_condemned).try_for_each(|stripe| self.audit(stripe))
    }

    /// Forgets the stripes that a split has given to the other half.
    pub(super) fn keep_own(&mut self, rows: &MemoryStore) {
        let deletes = rows::records::<DeferredDelete>(rows, Family::Deletes, &KeyRange::default());
        let stripes = deletes.into_iter().flat_map(|(_, row)| row.stripes).chain(rows::live_stripes(rows));
        let own: BTreeSet<StripeId> = stripes.map(|stripe| stripe.stripe).collect();
        self.states.retain(|stripe, state| own.contains(stripe) || !state.is_referenced(STRIPE));
        self.deferred.retain(|stripe| own.contains(stripe));
    }

    /// Returns the state of a stripe. One that the shard has not heard of is on the disks, with its commit on the way.
    fn state(&mut self, stripe: StripeId) -> &mut State {
        self.states.entry(stripe).or_insert_with(|| {
            let mut state = MODEL.start();
            MODEL.step(&mut state, Action::Write { stripe: STRIPE, purpose: Purpose::Object });
            if Some(stripe.writer()) < self.fence {
                FENCE.into_iter().for_each(|action| MODEL.step(&mut state, action));
            }
            state
        })
    }

    fn commit(&mut self, body: &Body, outcome: &Outcome) -> Result<(), String> {
        let Body::Stripes(stripes) = body else { return Ok(()) };
        let is_accepted = match outcome {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::WriterFenced => false,
            // For the model this is a commit that never arrives.
            Outcome::Refused(_) | Outcome::Replayed(_) => return Ok(()),
            _ => true,
        };
        let mut is_allowed = true;
        for stripe in stripes.iter().map(|stripe| stripe.stripe) {
            let mut state = self.state(stripe).clone();
            take(stripe, &mut state, &[Action::Commit { stripe: STRIPE }])?;
            is_allowed &= state.is_referenced(STRIPE);
            if is_accepted {
                self.states.insert(stripe, state);
            }
        }
        if is_accepted == is_allowed {
            return Ok(());
        }
        let writers: BTreeSet<WriterId> = stripes.iter().map(|stripe| stripe.stripe.writer()).collect();
        let answer = if is_accepted { "accepted" } else { "refused" };
        Err(format!("a commit of {writers:?} is {answer} with the fence at {:?}", self.fence.unwrap_or(WriterId(0))))
    }

    fn raise_fence(&mut self, fence: WriterId) -> Result<(), String> {
        let fenced = self.fence..Some(fence);
        self.fence = self.fence.max(Some(fence));
        let mut states = self.states.iter_mut().filter(|(stripe, _)| fenced.contains(&Some(stripe.writer())));
        states.try_for_each(|(stripe, state)| take(*stripe, state, &FENCE))
    }

    /// Follows stripes from their rows to deferred deletes, and from there to their end.
    fn compare_rows(
        &mut self,
        rows: &MemoryStore,
        collects: bool,
        earlier_fence: Option<WriterId>,
    ) -> Result<(), String> {
        let live: BTreeSet<StripeId> = rows::live_stripes(rows).iter().map(|stripe| stripe.stripe).collect();
        // Appends, packs, restores and others commit stripes too. The fence holds for them all, but this entry may have raised it
        // only after their commits.
        let fence = std::mem::replace(&mut self.fence, earlier_fence);
        for stripe in Vec::from_iter(live.iter().filter(|stripe| !self.states.contains_key(stripe))) {
            take(*stripe, self.state(*stripe), &[Action::Commit { stripe: STRIPE }])?;
            if (earlier_fence..fence).contains(&Some(stripe.writer())) {
                take(*stripe, self.state(*stripe), &FENCE)?;
            }
        }
        self.fence = fence;
        if let Some(stripe) = live.iter().find(|stripe| !self.state(**stripe).is_referenced(STRIPE)) {
            return Err(format!("a row refers to {stripe}; by the model of garbage none does"));
        }
        let referenced = self.states.iter().filter(|(_, state)| state.is_referenced(STRIPE));
        let freed: Vec<StripeId> = referenced.map(|(stripe, _)| *stripe).filter(|id| !live.contains(id)).collect();
        if freed.is_empty() && !collects {
            return Ok(());
        }
        let deletes = rows::records::<DeferredDelete>(rows, Family::Deletes, &KeyRange::default());
        let whole = deletes.iter().filter(|(_, row)| row.copies.is_none());
        let queued: BTreeSet<StripeId> = whole.flat_map(|(_, row)| &row.stripes).map(|stripe| stripe.stripe).collect();
        let collected: Vec<StripeId> = self.deferred.extract_if(.., |stripe| !queued.contains(stripe)).collect();
        for stripe in collected {
            take(stripe, self.state(stripe), &COLLECT)?;
        }
        for stripe in freed {
            take(stripe, self.state(stripe), &[Action::Delete])?;
            if !queued.contains(&stripe) {
                return Err(format!("{stripe} has lost its row and has no deferred delete"));
            }
            self.deferred.insert(stripe);
        }
        Ok(())
    }

    /// Takes the steps of a stripe that the shard has condemned: the model's audits must destroy it, too.
    fn audit(&mut self, stripe: StripeId) -> Result<(), String> {
        let state = self.state(stripe);
        // Condemned before, or a fragment has outlived the deletion of its stripe.
        if state.is_destroyed(STRIPE) {
            return Ok(());
        }
        take(stripe, state, &AUDIT)?;
        match state.is_destroyed(STRIPE) {
            true => Ok(()),
            false => Err(format!("{stripe} is condemned; the model of garbage keeps it: {state:?}")),
        }
    }
}
