//! The leader's part in the audit trail: it marks the mutations that get a record, and puts their acts into words.

use super::voter::Inner;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::Mutation;
use plinth_state::audit::acts;

tokio::task_local! {
    /// The operator for whose request this task works. The voter's own commands are that operator's acts.
    pub static OPERATOR: Actor;
}

impl Inner {
    /// Returns the mutation as the log must have it, if that differs: with details exactly if it gets a record.
    pub(super) fn fit_audit(&self, mutation: &Mutation) -> Option<Mutation> {
        let details = mutation.actor.as_ref().and_then(|actor| actor.details.as_deref());
        let registry = |key: &[u8]| self.group(GROUP_SYSTEM).ok()?.raft.shard().reader().registry_row(key);
        let act = acts::describe(&mutation.command, details.is_some_and(|it| it.is_operator), &registry);
        let act = act.filter(|_| self.level() >= Feature::Audit.level());
        if act.is_none() && details.is_none() {
            return None;
        }
        let details = act.map(|mut act| {
            let details = details.cloned().unwrap_or_default();
            if let Some((_, operation)) = &details.request {
                act.action = format!("{operation}:{}", act.action);
            }
            Box::new(plinth_protocol::access::ActorDetails { act, ..details })
        });
        Some(Mutation {
            actor: Some(Actor { details, ..mutation.actor.clone().unwrap_or_default() }),
            ..mutation.clone()
        })
    }
}
