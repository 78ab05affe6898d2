//! Tests that the deduplication table decides as its model does (`crates/models/src/late_retry.rs`), on random paths
//! through the model.

use crate::machine::deduplication::{REQUESTS_MAX, limit_requests};
use crate::store::View;
use crate::store::row_keys::OutcomeKind;
use crate::store::rows::{self, ShardRow};
use crate::tests::*;
use plinth_models::explorer::walk;
use plinth_models::late_retry::{Action, Answer, Command as Asked, Guard, LateRetry, State};
use plinth_models::late_retry::{COMMANDS, OUTCOMES_MAX, RETENTION};

/// A step of the model's time.
const TICK_MS: u64 = REQUEST_RETENTION_MS / RETENTION as u64;
/// Entries between two rounds of expiry, as the table has them.
const EXPIRY_INTERVAL: u64 = 16;
const KEY: &str = "key";

/// The code beside the model.
struct Twin {
    shard: Replica<MemoryStore>,
    start_ms: u64,
}

fn request_id(request: usize) -> RequestId {
    RequestId(1_000 + request as u128)
}

impl Twin {
    fn new() -> Self {
        let mut twin = Twin { shard: shard(), start_ms: START_MS + 2 * REQUEST_RETENTION_MS };
        twin.shard.now_ms = twin.start_ms;
        // What founded the shard is forgotten, so the table begins empty.
        twin.forget();
        twin
    }

    fn time(&self, tick: u8) -> HybridTime {
        HybridTime::from_millis(self.start_ms + u64::from(tick) * TICK_MS)
    }

    fn forget(&mut self) {
        self.shard.index = self.shard.index.next_multiple_of(EXPIRY_INTERVAL) + EXPIRY_INTERVAL - 1;
        self.shard.apply(vec![]);
    }

    fn arrive(&mut self, request: usize, issued: Option<u8>) -> Answer {
        let put = PutObject { expectation: None, ..put_inline(KEY, b"x") };
        let command = match COMMANDS[request] {
            Asked::Put => ObjectCommand::PutObject(put),
            Asked::Create => {
                ObjectCommand::PutObject(PutObject { expectation: expect(ExpectationKind::Absent, None), ..put })
            }
            Asked::Delete => ObjectCommand::DeleteObject(delete(KEY)),
        };
        let issued = issued.map(|tick| self.time(tick));
        let mutation = self.shard.mutation(Command::Object(command));
        if (self.shard.index + 1).is_multiple_of(EXPIRY_INTERVAL) {
            self.shard.index += 1;
        }
        match self.shard.apply_one(Mutation { request: request_id(request), issued, ..mutation }) {
            Outcome::Object(row) if row.request == request_id(request) => Answer::Stored,
            Outcome::Deleted(existed) => Answer::Deleted(existed),
            Outcome::Refused(Refusal { kind: RefusalKind::PreconditionFailed, .. }) => Answer::Exists,
            Outcome::Refused(Refusal { kind: RefusalKind::Expired, .. }) => Answer::TooOld,
            Outcome::Refused(Refusal { kind: RefusalKind::IssuedInFuture, .. }) => Answer::FromFuture,
            other => panic!("{other:?}"),
        }
    }

    /// Compares what the shard has with what the model has.
    fn differs(&self, model: &State) -> Option<String> {
        let view = self.shard.machine.store().view();
        let row = view.get(Family::State, row_keys::SHARD).unwrap().unwrap();
        let forgotten = rows::decode::<ShardRow>(Family::State, &row).unwrap().forgotten;
        let remembered = |request: &usize| {
            let key = row_keys::outcome(OutcomeKind::Request, request_id(*request).0);
            view.get(Family::Tokens, &key).unwrap().is_some()
        };
        let here = (
            self.shard.object(KEY).map(|view| view.row.request),
            forgotten,
            (0..COMMANDS.len()).filter(remembered).collect::<Vec<_>>(),
        );
        let there = (
            model.stored.map(request_id),
            model.forgotten.map(|tick| self.time(tick)),
            (0..COMMANDS.len()).filter(|request| model.requests[*request].remembered.is_some()).collect(),
        );
        (here != there).then(|| format!("the shard has {here:?}, the model {there:?}"))
    }
}

/// Goes one random way through a model with the code beside it. Returns the first difference, after the way to it.
fn replay(model: LateRetry, seed: u64, answers: &mut Vec<Answer>) -> Result<(), String> {
    let (mut twin, mut story, mut result) = (Twin::new(), Vec::new(), Ok(()));
    walk(&model, 40, super::draws(seed), |before, action, after| {
        if result.is_err() {
            return;
        }
        let mut difference = None;
        match action {
            Action::Issue { .. } => {}
            Action::Tick => twin.shard.now_ms += TICK_MS,
            Action::Forget => twin.forget(),
            Action::Arrive(request) => {
                let expected = model.arrive(&mut before.clone(), request);
                let answer = twin.arrive(request, before.requests[request].issued);
                answers.push(answer);
                difference = (answer != expected).then(|| format!("the shard says {answer:?}, the model {expected:?}"));
            }
        }
        story.push(format!("{action:?}"));
        if let Some(difference) = difference.or_else(|| twin.differs(after)) {
            result = Err(format!("{}\n{difference}", story.join("\n")));
        }
    });
    result
}

#[test]
fn the_table_decides_as_its_model() {
    limit_requests(OUTCOMES_MAX as u64);
    let mut answers = Vec::new();
    plinth_tests::seed::each(1_000, |seed| {
        if let Err(difference) = replay(LateRetry::default(), seed, &mut answers) {
            panic!("{difference}");
        }
    });
    let all = [Answer::Stored, Answer::Deleted(true), Answer::Exists, Answer::TooOld, Answer::FromFuture];
    if plinth_tests::seed::sequences(1_000) >= 1_000 {
        assert!(all.iter().all(|answer| answers.contains(answer)), "every kind of answer was compared");
    }
    limit_requests(REQUESTS_MAX);
}

#[test]
fn the_table_is_told_from_a_model_without_one_of_its_rules() {
    limit_requests(OUTCOMES_MAX as u64);
    for rule in [Guard::Watermark, Guard::CountsUntilRemoved, Guard::EveryRemovalCounts, Guard::NoFuture] {
        let model = LateRetry { without: Some(rule) };
        let told = (0..1_000).any(|seed| replay(model, seed, &mut Vec::new()).is_err());
        assert!(told, "the replay does not notice that {rule:?} is missing");
    }
    limit_requests(REQUESTS_MAX);
}
