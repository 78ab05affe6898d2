//! The leader's part in the audit trail: it marks the mutations that get a record, and puts their acts into words.

use super::voter::Inner;
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{BucketCommand, Command, Mutation, ObjectCommand, Query, Reply};
use plinth_state::audit::acts;

tokio::task_local! {
    /// The operator for whose request this task works. The voter's own commands are that operator's acts.
    pub static OPERATOR: Actor;
}

impl Inner {
    /// Returns whether a command stores a segment of the trail. That may use the room which is kept back from clients: a
    /// gateway that can't archive its records ends by refusing deletes too.
    pub(super) fn is_of_audit_bucket(&self, command: &Command) -> bool {
        let put = match command {
            Command::Bucket(BucketCommand::CreateBucket(create)) => return create.name == AUDIT_BUCKET,
            Command::Object(ObjectCommand::PutObject(put)) => put,
            _ => return false,
        };
        let found =
            self.group(GROUP_SYSTEM).and_then(|it| it.raft.shard().reader().query(&Query::Bucket(AUDIT_BUCKET.into())));
        matches!(found, Ok(Reply::Bucket(row)) if row.bucket == put.bucket)
    }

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
            acts::bound(&mut act, self.level());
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
