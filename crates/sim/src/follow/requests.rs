//! Checks a group's deduplication table against the model `late_retry`.

use crate::rows;
use plinth_models::late_retry::{Known, LateRetry};
use plinth_protocol::meta::{CLOCK_BOUND_MS, Outcome, REQUEST_RETENTION_MS, RefusalKind};
use plinth_protocol::{HybridTime, RequestId};
use plinth_state::store::row_keys::{self, OutcomeKind};
use plinth_state::store::rows::ShardRow;
use plinth_state::{AppliedBatch, Family, MemoryStore, Store, View};
use std::collections::BTreeMap;

#[derive(Clone)]
struct Remembered {
    outcome: Outcome,
    issued: Option<HybridTime>,
    expires: HybridTime,
}

/// The requests that a group remembers, and its watermark.
#[derive(Clone, Default)]
pub(super) struct Requests {
    remembered: BTreeMap<RequestId, Remembered>,
    forgotten: Option<HybridTime>,
}

impl Requests {
    /// Takes the step of an entry. Returns for each of its mutations whether it was decided now.
    pub(super) fn follow(&mut self, applied: &AppliedBatch, rows: &MemoryStore, broken: &mut Vec<String>) -> Vec<bool> {
        let answered = applied.mutations.iter().zip(applied.outcomes);
        let decided = answered.map(|(mutation, outcome)| {
            // What is for another group is refused without a trace.
            if mutation.group != applied.group {
                return false;
            }
            self.decide(applied.time, mutation.request, mutation.issued, outcome).unwrap_or_else(|text| {
                broken.push(text);
                false
            })
        });
        let decided = decided.collect();
        broken.extend(self.forget(applied.time, rows).err());
        decided
    }

    /// Compares how a request was answered. Returns whether it was decided now.
    fn decide(
        &mut self,
        now: HybridTime,
        request: RequestId,
        issued: Option<HybridTime>,
        outcome: &Outcome,
    ) -> Result<bool, String> {
        let refused = match outcome {
            Outcome::Refused(refusal) => Some(refusal.kind),
            _ => None,
        };
        let remembered = self.remembered.get(&request).map(|row| (&row.outcome, row.expires));
        // Clocks of clients may be ahead by this much.
        let known = LateRetry::default().look_up(remembered, issued, self.forgotten, now.after(CLOCK_BOUND_MS));
        let is_allowed = match known {
            Known::First(first) => first == outcome,
            Known::TooOld => refused == Some(RefusalKind::Expired),
            Known::FromFuture => refused == Some(RefusalKind::IssuedInFuture),
            Known::New => !matches!(refused, Some(RefusalKind::Expired | RefusalKind::IssuedInFuture)),
        };
        if !is_allowed {
            return Err(format!("request {request} is answered with {outcome:?}; by its model it is {known:?}"));
        }
        let is_undecided = matches!(refused, Some(RefusalKind::WrongShard | RefusalKind::TryAgain))
            || matches!(outcome, Outcome::NeedsRoom(_));
        let is_new = known == Known::New && !is_undecided;
        if is_new {
            let expires = HybridTime::from_millis(now.millis() + REQUEST_RETENTION_MS);
            self.remembered.insert(request, Remembered { outcome: outcome.clone(), issued, expires });
        }
        Ok(is_new)
    }

    /// Compares what the group has forgotten with the entry.
    fn forget(&mut self, now: HybridTime, rows: &MemoryStore) -> Result<(), String> {
        let Some(shard) = rows::row::<ShardRow>(rows, Family::State, row_keys::SHARD) else { return Ok(()) };
        let mut early = None;
        if shard.requests != self.remembered.len() as u64 {
            let view = rows.view();
            self.remembered.retain(|request, row| {
                let key = row_keys::outcome(OutcomeKind::Request, request.0);
                let stays = view.get(Family::Tokens, &key).expect("rows in memory can be read").is_some();
                if !stays {
                    self.forgotten = self.forgotten.max(row.issued);
                    early = early.or((row.expires > now).then_some(*request));
                }
                stays
            });
        }
        if let Some(request) = early {
            return Err(format!("request {request} is forgotten before its time"));
        }
        if shard.forgotten != self.forgotten {
            let (found, expected) = (shard.forgotten, self.forgotten);
            self.forgotten = found;
            return Err(format!("the watermark of forgotten requests is {found:?}, by its model {expected:?}"));
        }
        Ok(())
    }
}
