//! The oracle of restores: every time that the status or the repositories call restorable restores to the shadow history.

use super::{data, erasure};
use crate::agents::Coverage;
use crate::findings::{Exemption, Oracle};
use crate::objects::{REQUESTS_AT_ONCE, Seen};
use crate::s3::Answer;
use crate::scene::Scene;
use crate::shadow::key::{CLOCK_SLACK_MS, Stack, current};
use crate::shadow::{Bucket, Entry, Kind};
use crate::site::Site;
use futures_util::{StreamExt, stream};
use plinth_admin::backup::grants::{self, GrantRequest};
use plinth_backup::replay::Scratch;
use plinth_backup::repository::Repository;
use plinth_backup::restore::{PartError, Restore, RestoreError, RestoreRequest, Scope, Several, When};
use plinth_client::Client;
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::{GroupId, Role};
use plinth_state::{Database, MemoryStore};
use std::rc::Rc;
use std::sync::Arc;

/// The name of the grant for restores.
pub(crate) const RESTORER: &str = "restorer";

/// Returns what `--at` makes of a millisecond.
pub(crate) fn at(time_ms: u64) -> When {
    When::at_ms(time_ms)
}

/// Runs a restore with one command if its time is an even millisecond, and otherwise on each agent. Returns the names of what the
/// backups have lost.
pub(crate) async fn restore(
    target: &Site,
    repositories: &[Repository],
    request: &RestoreRequest,
) -> Result<Vec<String>, RestoreError> {
    let grant = GrantRequest::new(RESTORER, grant_id(RESTORER), Role::Restore);
    let refused = |error: plinth_diagnostics::error::Error| {
        plinth_protocol::Failure::new(plinth_protocol::FailureKind::Unavailable, error.text)
    };
    grants::grant(&target.operator(), &grant, |_| Ok(())).await.map_err(refused)?;
    let scratch = |_: GroupId| Ok(Database::Memory(MemoryStore::new()));
    if repositories.len() > 1 && matches!(request.when, When::At(time) if time.millis() % 2 == 0) {
        let client = target.connect(grant.domain, Role::Restore).await?;
        target.trace.note(format_args!("restore {:?} at {:?} with one command", request.scope, request.when));
        return restore_from_all(&client, repositories, &scratch, request.clone()).await.map_err(|part| part.error);
    }
    let (mut lost, mut is_unfinished) = (Vec::new(), false);
    // The agent that knows the latest erasures may have to come again, to finish.
    for (place, repository) in repositories.iter().chain(repositories).enumerate() {
        let client = target.connect(grant.domain, Role::Restore).await?;
        let (mut request, progress) = (request.clone(), Arc::<plinth_backup::restore::Progress>::default());
        target.trace.note(format_args!("restore {:?} at {:?}", request.scope, request.when));
        let mut restore = match Restore::prepare(repository, &client, &scratch, request.clone(), progress.clone()).await
        {
            // The message sends the operator to the other agents.
            Err(error) if place + 1 < repositories.len() && is_elsewhere(&error) => continue,
            Err(error) if is_unfinished && is_elsewhere(&error) => continue,
            prepared => prepared?,
        };
        if restore.forecast.lost > 0 {
            lost.extend(restore.forecast.lost_names.clone());
            request.accepted_loss = restore.forecast.lost;
            restore = Restore::prepare(repository, &client, &scratch, request, progress.clone()).await?;
        }
        restore.run().await?;
        is_unfinished = progress.joint.get().is_some_and(|joint| !joint.has_ended);
        if !is_unfinished {
            break;
        }
    }
    match is_unfinished {
        true => {
            Err(RestoreError::Damaged("the joint restore is not complete after each agent has run it twice".into()))
        }
        false => Ok(lost),
    }
}

async fn restore_from_all(
    client: &Client,
    repositories: &[Repository],
    scratch: &Scratch,
    mut request: RestoreRequest,
) -> Result<Vec<String>, PartError> {
    let progress = Vec::from_iter(repositories.iter().map(|_| Arc::default()));
    let mut several = Several::prepare(repositories, client, scratch, request.clone(), false, &progress).await?;
    let lost = Vec::from_iter(several.parts.iter().flat_map(|part| part.restore.forecast.lost_names.clone()));
    request.accepted_loss = several.parts.iter().map(|part| part.restore.forecast.lost).sum();
    if request.accepted_loss > 0 {
        several = Several::prepare(repositories, client, scratch, request, false, &progress).await?;
    }
    match several.run().await? {
        Some(outcome) if !outcome.is_complete() => {
            Err(RestoreError::Damaged("one command has not completed the joint restore".into()).into())
        }
        _ => Ok(lost),
    }
}

fn is_elsewhere(error: &RestoreError) -> bool {
    error.to_string().contains("nothing of what you have named is in them")
}

fn is_restored(stack: &Stack, seen: &[Seen], all_versions: bool) -> bool {
    match all_versions {
        true => stack.iter().map(|it| (it.content, it.is_held)).eq(seen.iter().map(|it| (it.content, it.is_held))),
        false => current(stack) == seen.last().and_then(|seen| seen.content),
    }
}

/// Returns whether a recovery had left a key unreadable at some time, until a census rescued it.
fn awaited_rescue(scene: &Scene, entry: &Entry, at_ms: u64) -> bool {
    let is_after_recovery = scene.forgotten_ms.get().is_some_and(|(_, recovered_ms)| recovered_ms <= at_ms);
    is_after_recovery && scene.logs.applied().was_rescued_after(&entry.key, at_ms)
}

/// Judges what a restore to a time has made of a key.
pub(crate) fn judge_key(scene: &Scene, seen: Result<Vec<Seen>, Answer>, entry: &Entry, at_ms: u64) {
    let stacks = entry.history.borrow_mut().stacks_at(at_ms, scene.now_ms());
    if let Ok(seen) = &seen {
        let is_part = |stack: &Stack| {
            seen.iter().all(|it| it.content.is_none() || stack.iter().any(|known| known.content == it.content))
        };
        if stacks.iter().any(|stack| is_restored(stack, seen, entry.is_versioned)) {
            return;
        } else if entry.erased_ms.get().is_some() && stacks.iter().any(is_part) {
            return scene.excuse(Exemption::ErasedSince, &entry.path());
        } else if stacks.iter().any(is_part) && data::excuse_loss(scene, entry) {
            return;
        } else if stacks.iter().any(is_part) && awaited_rescue(scene, entry, at_ms) {
            return scene.excuse(Exemption::NotRescuedYet, &entry.path());
        }
    }
    if !entry.is_given_up.get() {
        let seen = seen.map_err(|answer| answer.summary());
        let text = format!(
            "restored to {:.3} s, {} is {seen:?}, but was one of {stacks:?}",
            scene.seconds(at_ms),
            entry.path()
        );
        scene.find(Oracle::Restores, text);
    }
}

/// Demands that a prune has left no time in part: what its repository (`own`) still has must still be there in all shards.
pub(crate) fn judge_prune(scene: &Scene, before: &Coverage, after: &Coverage, own: &Coverage) {
    let has = |coverage: &Coverage, time_ms| coverage.latest_ms(time_ms) == Some(time_ms);
    let mut kept = (own.earliest_ms().unwrap_or(u64::MAX)..scene.now_ms())
        .step_by(1_000)
        .filter(|it| !own.at(*it, |_| true).is_empty());
    if let Some(time_ms) = kept.find(|time_ms| has(before, *time_ms) && !has(after, *time_ms)) {
        scene.find(
            Oracle::Restores,
            format!("a prune has kept {:.3} s, but only for some shards", scene.seconds(time_ms)),
        );
    }
}

/// A restore into a new cluster.
pub(crate) struct Trial {
    /// Who has called the time restorable.
    pub(crate) claim: &'static str,
    pub(crate) repositories: Vec<Repository>,
    pub(crate) at_ms: u64,
    /// Whether it asks for erased versions too.
    pub(crate) includes_erased: bool,
    /// The objects that it must not yield.
    pub(crate) forbidden: erasure::Forbidden,
}

impl Trial {
    /// Restores the whole cluster into an empty one, and compares.
    pub(crate) async fn run(self, scene: &Scene, target: &Site) {
        let Trial { claim, repositories, at_ms, includes_erased, forbidden } = self;
        let request = RestoreRequest {
            when: at(at_ms),
            includes_erased,
            ..RestoreRequest::new(Scope::Cluster { is_beside: true })
        };
        let lost = match restore(target, &repositories, &request).await {
            Ok(lost) => lost,
            Err(error) => {
                let text = format!("{claim} says that {:.3} s can be restored, but: {error}", scene.seconds(at_ms));
                return scene.find(Oracle::Restores, text);
            }
        };
        target.await_access().await;
        // Snapshots are not restored, and the keys of a shredded bucket may be gone.
        let is_whole =
            |it: &Rc<Bucket>| it.kind != Kind::Snapshot && it.made_ms.get().1.saturating_add(CLOCK_SLACK_MS) <= at_ms;
        let entries = scene.shadow.open().into_iter().filter(is_whole).flat_map(|bucket| bucket.entries(""));
        let judge = async |entry: Rc<Entry>| {
            let subject = format!("{}: ", entry.path());
            if lost.iter().any(|loss| loss.starts_with(&subject) && scene.excuse_struck_stripe(loss)) {
                return;
            }
            judge_key(scene, target.fetch(&entry.bucket, &entry.key, entry.is_versioned).await, &entry, at_ms);
        };
        stream::iter(entries).for_each_concurrent(REQUESTS_AT_ONCE, judge).await;
        for banned in forbidden {
            if banned.is_yielded(target).await {
                let text = format!(
                    "a restore to {:.3} s from {claim} yields the erased {}",
                    scene.seconds(at_ms),
                    banned.entry.path()
                );
                scene.find(Oracle::Erasure, text);
            }
        }
    }
}
