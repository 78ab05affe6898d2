//! Checks the creations and deletions of buckets in a run against the model `bucket_saga`.
//!
//! The model has one bucket name and two shards. So each name in a run gets one model state for each real shard, in
//! which both of the model's shards mirror that shard. The steps of the system group are taken in all these states.

use crate::rows;
use plinth_models::Protocol;
use plinth_models::bucket_saga::{Action, Answer, BucketSaga, Row, SHARDS, Stage, State};
use plinth_protocol::meta::{
    BucketAttempt, BucketCommand, ClusterCommand, Command, ObjectCommand, Outcome, RefusalKind,
};
use plinth_protocol::object::BucketState;
use plinth_protocol::{BucketId, GroupId};
use plinth_state::MemoryStore;
use std::collections::{BTreeMap, BTreeSet};

/// The code's rules, all of them.
const MODEL: BucketSaga = BucketSaga { creations: usize::MAX, deletions: usize::MAX, without: None };

/// What the logs have shown of buckets.
#[derive(Default)]
pub(super) struct Buckets {
    shards: Vec<GroupId>,
    names: BTreeMap<String, Name>,
}

/// The buckets that one name has had.
#[derive(Default)]
struct Name {
    states: BTreeMap<GroupId, State>,
    /// Buckets, and the system group's numbers of their changes, in the order in which the model counts them.
    buckets: Vec<BucketId>,
    attempts: Vec<u64>,
    /// The keys of the objects in each shard.
    keys: BTreeMap<GroupId, BTreeSet<String>>,
}

/// Returns the place of an item in a list; a new one is appended.
fn number<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|known| *known == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

impl Buckets {
    /// Gives a new shard the states of its parent, and each half its own keys.
    pub(super) fn split(&mut self, split: &plinth_protocol::cluster::ranges::Split) {
        self.shards.push(split.child);
        for name in self.names.values_mut() {
            let Some(state) = name.states.get(&split.parent).cloned() else { continue };
            name.states.insert(split.child, state);
            let keys = name.keys.remove(&split.parent).filter(|keys| !keys.is_empty());
            let Some((keys, &id)) = keys.zip(name.buckets.last()) else { continue };
            let halves = keys.into_iter().partition(|key| (id, key.as_str()) < split.at.place());
            for (group, keys) in [split.parent, split.child].into_iter().zip(<[BTreeSet<String>; 2]>::from(halves)) {
                let (state, bucket) =
                    (name.states.get_mut(&group).expect("both halves have a state"), name.buckets.len() - 1);
                if keys.is_empty() {
                    (0..SHARDS).for_each(|shard| _ = MODEL.decide(state, Action::DeleteObject { bucket, shard }));
                }
                name.keys.insert(group, keys);
            }
        }
    }

    /// Takes the step of a command that a group has decided now.
    pub(super) fn follow(
        &mut self,
        group: GroupId,
        command: &Command,
        outcome: &Outcome,
        rows: &MemoryStore,
    ) -> Result<(), String> {
        if let Command::Bucket(BucketCommand::CloseAttempt(step)) = command {
            self.names.values_mut().for_each(|name| name.look_at_rows(group, step.bucket, outcome, rows));
        }
        match command {
            Command::Cluster(ClusterCommand::Found(founding)) => {
                self.shards = founding.map.shards.iter().map(|shard| shard.group).collect();
                Ok(())
            }
            // The model has no limits of accounts, and no rules about what may be cloned.
            Command::Bucket(BucketCommand::CreateBucket(_)) if matches!(outcome, Outcome::Refused(refusal) if refusal.kind != RefusalKind::BucketOwnedByYou) => {
                Ok(())
            }
            // Nor does it have snapshots and clones, which keep a bucket from being deleted.
            Command::Bucket(BucketCommand::BeginDeleteAttempt(_)) if matches!(outcome, Outcome::Refused(refusal) if refusal.kind == RefusalKind::WrongBucketState) => {
                Ok(())
            }
            Command::Bucket(BucketCommand::CreateBucket(create)) => {
                let states = self.shards.iter().map(|shard| (*shard, MODEL.start())).collect();
                let name = self.names.entry(create.name.clone()).or_insert(Name { states, ..Name::default() });
                name.in_system_group(Action::Create, outcome)
            }
            Command::Bucket(step) => self.names.values_mut().try_for_each(|name| name.step(group, step, outcome)),
            Command::Object(write) => self.names.values_mut().try_for_each(|name| name.write(group, write, outcome)),
            _ => Ok(()),
        }
    }
}

impl Name {
    fn bucket(&self, bucket: BucketId) -> Option<usize> {
        self.buckets.iter().position(|known| *known == bucket)
    }

    fn change(&self, step: &BucketAttempt) -> Option<usize> {
        self.attempts.iter().position(|known| *known == step.attempt).map(|place| place + 1)
    }

    /// Takes a step of a change, if that is of this name.
    fn step(&mut self, group: GroupId, command: &BucketCommand, outcome: &Outcome) -> Result<(), String> {
        let action = match command {
            BucketCommand::BeginDeleteAttempt(id) => self.bucket(*id).map(|bucket| Action::BeginDelete { bucket }),
            BucketCommand::ActivateAttempt(step) => self.change(step).map(|change| Action::Activate { change }),
            BucketCommand::RemoveAttempt(step) => self.change(step).map(|change| Action::Remove { change }),
            BucketCommand::ReopenBucket(step) => self.change(step).map(|change| Action::Reopen { change }),
            BucketCommand::OpenAttempt(step) if let Some(change) = self.change(step) => {
                return self.in_shard(group, |shard| Action::Open { change, shard }, outcome);
            }
            BucketCommand::OpenWithRules(open) if let Some(change) = self.change(&open.change) => {
                return self.in_shard(group, |shard| Action::Open { change, shard }, outcome);
            }
            BucketCommand::CloseAttempt(step) if let Some(change) = self.change(step) => {
                return self.in_shard(group, |shard| Action::Close { change, shard }, outcome);
            }
            _ => None,
        };
        action.map_or(Ok(()), |action| self.in_system_group(action, outcome))
    }

    /// Tells the model what a shard has of a bucket that it is asked to close. Jobs, restores and versions add and remove rows
    /// by commands that the model does not have.
    fn look_at_rows(&mut self, group: GroupId, id: BucketId, outcome: &Outcome, rows: &MemoryStore) {
        let Some((bucket, state)) = self.bucket(id).zip(self.states.get_mut(&group)) else { return };
        for shard in 0..SHARDS {
            let action = match rows::has_bucket(rows, id) {
                true => Action::Put { bucket, shard },
                false if *outcome == Outcome::Done => Action::DeleteObject { bucket, shard },
                false => return,
            };
            MODEL.decide(state, action);
        }
    }

    /// Follows the first object that a bucket of this name gets in a shard, and the last one that it loses.
    fn write(&mut self, group: GroupId, command: &ObjectCommand, outcome: &Outcome) -> Result<(), String> {
        let (bucket, key) = match command {
            ObjectCommand::PutObject(put) => (put.bucket, &put.key),
            ObjectCommand::CompleteUpload(complete) => (complete.bucket, &complete.key),
            ObjectCommand::DeleteObject(delete) => (delete.bucket, &delete.key),
            _ => return Ok(()),
        };
        let Some(bucket) = self.bucket(bucket) else { return Ok(()) };
        let keys = self.keys.entry(group).or_default();
        match outcome {
            Outcome::Object(_) => drop(keys.insert(key.clone())),
            Outcome::Deleted(_) => drop(keys.remove(key)),
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::NoSuchBucket => {}
            _ => return Ok(()),
        }
        match keys.is_empty() {
            true => self.in_shard(group, |shard| Action::DeleteObject { bucket, shard }, outcome),
            false => self.in_shard(group, |shard| Action::Put { bucket, shard }, outcome),
        }
    }

    fn in_shard(&mut self, group: GroupId, action: impl Fn(usize) -> Action, outcome: &Outcome) -> Result<(), String> {
        let answer = self.answer(outcome);
        let state = self.states.get_mut(&group).ok_or("the step of a bucket is in no shard")?;
        if !MODEL.actions(state).contains(&action(0)) {
            return Err(format!("the model of buckets does not allow {:?}", action(0)));
        }
        (0..SHARDS).try_for_each(|shard| compare(state, action(shard), answer))
    }

    fn in_system_group(&mut self, action: Action, outcome: &Outcome) -> Result<(), String> {
        let answer = self.answer(outcome);
        let allowing = self.states.values().filter(|state| MODEL.actions(state).contains(&action)).count();
        // One shard with objects turns a deletion round.
        let needed = if matches!(action, Action::Reopen { .. }) { 1 } else { self.states.len() };
        if allowing < needed {
            return Err(format!("the model of buckets does not allow {action:?}"));
        }
        self.states.values_mut().try_for_each(|state| compare(state, action, answer))
    }

    /// Returns an outcome in the model's words.
    fn answer(&mut self, outcome: &Outcome) -> Answer {
        match outcome {
            Outcome::Bucket(row) => Answer::Row(Row {
                bucket: number(&mut self.buckets, row.bucket),
                change: number(&mut self.attempts, row.attempt.unwrap_or(0)) + 1,
                stage: match (row.state, row.reopening) {
                    (BucketState::Opening, _) => Stage::Opening,
                    (BucketState::Active, _) => Stage::Active,
                    (BucketState::Closing, false) => Stage::Closing,
                    (BucketState::Closing, true) => Stage::Reopening,
                },
            }),
            Outcome::Refused(refusal) => match refusal.kind {
                RefusalKind::BucketOwnedByYou => Answer::Taken,
                RefusalKind::NoSuchBucket => Answer::NoBucket,
                RefusalKind::StaleAttempt => Answer::Overtaken,
                RefusalKind::BucketNotEmpty => Answer::NotEmpty,
                _ => Answer::Unfit,
            },
            _ => Answer::Done,
        }
    }
}

/// Takes a step in the model. Fails if the code has answered it differently.
fn compare(state: &mut State, action: Action, answer: Answer) -> Result<(), String> {
    match MODEL.decide(state, action) {
        expected if expected == answer => Ok(()),
        expected => Err(format!("{action:?} is answered with {answer:?}; by the model of buckets it is {expected:?}")),
    }
}
