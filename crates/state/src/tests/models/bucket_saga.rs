//! Tests that the system group and the shards decide the steps of a bucket's changes as the model does
//! (`crates/models/src/bucket_saga.rs`), on random paths through the model.

use crate::tests::*;
use plinth_models::bucket_saga::{Action, Answer, BucketSaga, Guard, Row, SHARDS, Stage, State};
use plinth_models::explorer::walk;

const NAME: &str = "photos";
const KEY: &str = "key";

/// The code beside the model.
struct Twin {
    system: Replica<MemoryStore>,
    shards: [Replica<MemoryStore>; SHARDS],
    /// Group 0's numbers of the changes that the model counts.
    attempts: Vec<u64>,
}

fn bucket_id(bucket: usize) -> BucketId {
    BucketId(1 + bucket as u64)
}

impl Twin {
    fn new() -> Self {
        let open = |group| Replica::new(MemoryStore::new(), GroupId(group));
        Twin { system: open(0), shards: [open(1), open(2)], attempts: Vec::new() }
    }

    /// Sends the command of a step, and tells the answer in the model's words. None where nothing is sent.
    fn send(&mut self, before: &State, action: Action) -> Option<Answer> {
        let attempt = |change: usize| BucketAttempt {
            bucket: bucket_id(before.changes[change - 1].bucket),
            attempt: self.attempts[change - 1],
        };
        let (shard, command) = match action {
            Action::Crash | Action::Resume => return None,
            Action::Create => {
                let (bucket, name, owner) = (bucket_id(before.buckets.len()), NAME.into(), "me".into());
                let create = CreateBucket {
                    bucket,
                    name,
                    owner,
                    location: None,
                    numbered: true,
                    access: None,
                    changes: Vec::new(),
                };
                (None, Command::Bucket(BucketCommand::CreateBucket(create)))
            }
            Action::BeginDelete { bucket } => {
                (None, Command::Bucket(BucketCommand::BeginDeleteAttempt(bucket_id(bucket))))
            }
            Action::Open { change, shard } => {
                (Some(shard), Command::Bucket(BucketCommand::OpenAttempt(attempt(change))))
            }
            Action::Close { change, shard } => {
                (Some(shard), Command::Bucket(BucketCommand::CloseAttempt(attempt(change))))
            }
            Action::Activate { change } => (None, Command::Bucket(BucketCommand::ActivateAttempt(attempt(change)))),
            Action::Remove { change } => (None, Command::Bucket(BucketCommand::RemoveAttempt(attempt(change)))),
            Action::Reopen { change } => (None, Command::Bucket(BucketCommand::ReopenBucket(attempt(change)))),
            Action::Put { bucket, shard } => {
                let put = PutObject { bucket: bucket_id(bucket), ..put_inline(KEY, b"x") };
                (Some(shard), Command::Object(ObjectCommand::PutObject(put)))
            }
            Action::DeleteObject { bucket, shard } => {
                let delete = DeleteObject { bucket: bucket_id(bucket), ..delete(KEY) };
                (Some(shard), Command::Object(ObjectCommand::DeleteObject(delete)))
            }
        };
        let outcome = match shard {
            Some(shard) => self.shards[shard].run(command),
            None => self.system.run(command),
        };
        Some(self.answer(outcome))
    }

    fn answer(&mut self, outcome: Outcome) -> Answer {
        match outcome {
            Outcome::Done | Outcome::Object(_) | Outcome::Deleted(_) => Answer::Done,
            Outcome::Bucket(row) => Answer::Row(self.row(row)),
            Outcome::Refused(refusal) => match refusal.kind {
                RefusalKind::BucketOwnedByYou => Answer::Taken,
                RefusalKind::NoSuchBucket => Answer::NoBucket,
                RefusalKind::StaleAttempt => Answer::Overtaken,
                RefusalKind::BucketNotEmpty => Answer::NotEmpty,
                RefusalKind::Invalid => Answer::Unfit,
                kind => panic!("{kind:?}: {}", refusal.text),
            },
            other => panic!("{other:?}"),
        }
    }

    fn row(&mut self, row: BucketRow) -> Row {
        let attempt = row.attempt.expect("every change here has a number");
        if self.attempts.last().is_none_or(|last| *last < attempt) {
            self.attempts.push(attempt);
        }
        let stage = match row.state {
            BucketState::Opening => Stage::Opening,
            BucketState::Active => Stage::Active,
            BucketState::Closing if row.reopening => Stage::Reopening,
            BucketState::Closing => Stage::Closing,
        };
        let change = self.attempts.iter().position(|known| *known == attempt).expect("numbers only grow") + 1;
        Row { bucket: row.bucket.0 as usize - 1, stage, change }
    }

    /// Compares group 0's row, and each bucket in each shard, with the model's.
    fn differs(&mut self, model: &State) -> Option<String> {
        let row = match self.system.query(Query::Bucket(NAME.into())) {
            Reply::Bucket(row) => Some(self.row(row)),
            _ => None,
        };
        if row != model.row {
            return Some(format!("group 0 has {row:?}, the model {:?}", model.row));
        }
        for (bucket, places) in model.buckets.iter().enumerate() {
            for (shard, place) in places.iter().enumerate() {
                let query = ObjectQuery { bucket: bucket_id(bucket), key: KEY.into(), body: false, version: None };
                let reply = self.shards[shard].query(Query::Object(query));
                let open = reply != Reply::Absent(RefusalKind::NoSuchBucket);
                let object = matches!(reply, Reply::Object(_));
                if (open, object) != (place.open, place.open && place.object) {
                    return Some(format!("bucket {bucket} in shard {shard}: {reply:?}, the model has {place:?}"));
                }
            }
        }
        None
    }
}

/// Goes one random way through a model with the code beside it. Returns the first difference, after the way to it.
fn replay(model: BucketSaga, seed: u64, rows: &mut Vec<Row>) -> Result<(), String> {
    let (mut twin, mut story, mut result) = (Twin::new(), Vec::new(), Ok(()));
    walk(&model, 200, super::draws(seed), |before, action, after| {
        if result.is_err() {
            return;
        }
        let expected = model.decide(&mut before.clone(), action);
        let answer = twin.send(before, action).unwrap_or(expected);
        story.push(format!("{action:?}"));
        let difference = match answer == expected {
            true => twin.differs(after),
            false => Some(format!("the code says {answer:?}, the model {expected:?}")),
        };
        if let Some(difference) = difference {
            result = Err(format!("{}\n{difference}", story.join("\n")));
        }
        rows.extend(after.row);
    });
    result
}

fn model(without: Option<Guard>) -> BucketSaga {
    BucketSaga { creations: 3, deletions: 5, without }
}

#[test]
fn groups_decide_the_saga_as_its_model() {
    let mut rows = Vec::new();
    plinth_tests::seed::each(1_000, |seed| {
        if let Err(difference) = replay(model(None), seed, &mut rows) {
            panic!("{difference}");
        }
    });
    if plinth_tests::seed::sequences(1_000) >= 1_000 {
        for stage in [Stage::Opening, Stage::Active, Stage::Closing, Stage::Reopening] {
            assert!(rows.iter().any(|row| row.stage == stage), "no bucket was ever {stage:?}");
        }
        assert!(rows.iter().any(|row| row.bucket == 1), "no name ever had a second bucket");
    }
}

#[test]
fn groups_are_told_from_a_model_without_one_of_its_rules() {
    use Guard::*;
    for rule in [LateOpenRefused, LateCloseRefused, LateFinishRefused, EmptyFirst, TurningIsNew] {
        let told = (0..1_000).any(|seed| replay(model(Some(rule)), seed, &mut Vec::new()).is_err());
        assert!(told, "the replay does not notice that {rule:?} is missing");
    }
}
