//! The steps of backup agents, and restores into the running cluster.

use super::actor::Actor;
use super::buckets::RollBack;
use crate::agents::Coverage;
use crate::commands::is_unanswered;
use crate::findings::Oracle;
use crate::names::{KEPT, LAKE, PLAIN};
use crate::oracle::restores::{self, judge_key};
use crate::plan::Act;
use crate::shadow::key::{CLOCK_SLACK_MS, Ending, Version, around};
use crate::shadow::{Bucket, Kind, Standing};
use plinth_backup::repository::{Keep, Repository, RepositoryError};
use plinth_backup::restore::{RestoreError, RestoreRequest, Scope};
use plinth_protocol::backup::span::ShardSpan;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How often a grant or a restore is tried while the cluster does not answer, and the pause between two tries.
const TRIES_MAX: usize = 12;
const TRY_PAUSE: Duration = Duration::from_secs(4);

/// How often a restore over a bucket is tried. Each try that fails multiplies the states that its keys can be in.
const ROLL_BACKS_MAX: usize = 3;

pub(super) async fn prune(actor: &Actor) {
    let Some(agent) = actor.dice.choose(&actor.agents.all()) else { return };
    let keep = Keep { last: actor.dice.within(1..4) as usize, purges: actor.dice.one_in(2), ..Keep::default() };
    if actor.dice.one_in(2) {
        agent.await_backup(&actor.scene).await;
    }
    let (before, prunes) = (Coverage::of(actor.agents.fork(0).await).await, actor.agents.prunes.get());
    actor.interruptible(agent.prune(&actor.scene, &actor.agents, &keep)).await;
    if prunes.0 == prunes.1 && actor.agents.prunes.get().0 == prunes.0 + 1 {
        let own = Coverage::of(vec![agent.store(0).repository]).await;
        restores::judge_prune(&actor.scene, &before, &Coverage::of(actor.agents.fork(0).await).await, &own);
    }
}

pub(super) async fn copy(actor: &Actor) {
    for agent in actor.agents.all() {
        let prunes = actor.agents.prunes.get();
        if let Some(Err(error)) = actor.interruptible(agent.copy(&actor.scene)).await
            && (prunes.0, prunes.0) == actor.agents.prunes.get()
            && !matches!(error, RepositoryError::Unavailable(_))
        {
            actor.scene.find(Oracle::Restores, format!("the copy by {} fails: {error}", agent.name));
        }
    }
}

pub(super) async fn verify(actor: &Actor) {
    if let Some(agent) = actor.dice.choose(&actor.agents.all()) {
        agent.verify(&actor.scene).await;
    }
}

pub(super) fn kill(actor: &Actor) {
    if let Some(agent) = actor.dice.choose(&actor.agents.all()) {
        agent.killed_after.set(Some(Duration::from_millis(actor.dice.within(100..1_500))));
    }
}

pub(super) async fn disturb_routine(actor: &Actor, act: Act) {
    let Actor { scene, agents, dice, .. } = actor;
    let Some(agent) = dice.choose(&agents.all()) else { return };
    match act {
        Act::FillRepository => agent.cramp(scene, dice).await,
        Act::RotPack => agent.rot(scene, dice),
        _ => agent.kill_routine(dice),
    }
}

pub(super) async fn cut_off(actor: &Actor) {
    let Actor { agents, dice, .. } = actor;
    if let Some(agent) = dice.choose(&agents.all()) {
        agent.cut_off(dice.pick([0, 0, 1]), dice.within(1..8), dice.seconds(10..25)).await;
    }
}

pub(super) async fn delay(actor: &Actor) {
    if let Some(agent) = actor.dice.choose(&actor.agents.all()) {
        agent.delay(actor.dice.seconds(10..70)).await;
    }
}

/// Notes the time that the status calls restorable. The run restores it at its end, unless a prune has dropped it.
pub(super) async fn note_coverage(actor: &Actor) {
    let prunes = actor.agents.prunes.get();
    let time_ms = actor.agents.restorable_ms(&actor.scene).await;
    if let Some(time_ms) = time_ms.filter(|_| (prunes.0, prunes.0) == actor.agents.prunes.get()) {
        actor.agents.noted.set(Some((time_ms, prunes.0)));
    }
}

/// Divides the shards among so many agents, or among those that there are if they are more.
pub(super) async fn divide(actor: &Actor, count: usize) {
    let Actor { scene, agents, dice, .. } = actor;
    let count = count.max(agents.all().len());
    for _ in 0..TRIES_MAX {
        let shards = scene.site.operator().map().await.map(|map| map.shards.clone()).unwrap_or_default();
        if shards.len() < count {
            super::cluster::split(actor).await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        }
        let mut bounds = BTreeSet::from([0, shards.len()]);
        while bounds.len() <= count {
            bounds.insert(dice.below(shards.len() as u64) as usize);
        }
        for (place, pair) in Vec::from_iter(bounds).windows(2).enumerate() {
            let agent = agents.get_or_add(scene, place).await;
            let range = ShardSpan::of_positions(&shards, pair[0]..pair[1]).name();
            let mut skips_handover = false;
            while let Err(error) = agent.grant(scene, Some(range), skips_handover).await {
                if !is_unanswered(&error) && std::mem::replace(&mut skips_handover, true) {
                    break;
                }
                tokio::time::sleep(TRY_PAUSE).await;
            }
        }
        return;
    }
}

/// Draws one of these buckets, and a time to which the agents can restore it. Returns those agents' repositories too.
async fn draw_source(actor: &Actor, names: &[&str]) -> Option<(Rc<Bucket>, u64, Vec<Repository>)> {
    let Actor { scene, agents, dice, .. } = actor;
    let bucket = dice.choose(&Vec::from_iter(
        names.iter().filter_map(|name| scene.shadow.get(name)).filter(|it| it.standing.get() == Standing::Open),
    ))?;
    // A fork, so that no prune drops the backup in the middle of the restore.
    let coverage = Coverage::of(agents.fork(0).await).await;
    let at_ms =
        coverage.latest_ms(dice.within(coverage.earliest_ms()?.max(bucket.made_ms.get().1)..scene.now_ms() + 1))?;
    let id = scene.logs.applied().bucket_id(bucket.source.as_ref().unwrap_or(&bucket.name))?;
    let repositories = coverage.at(at_ms, |shards| shards.meets(id));
    (bucket.made_ms.get().1 + CLOCK_SLACK_MS <= at_ms).then_some((bucket, at_ms, repositories))
}

/// Tries a restore once. Returns whether it is complete, or none if it must be repeated.
async fn try_restore(actor: &Actor, repositories: &[Repository], request: &RestoreRequest) -> Option<bool> {
    let restored = actor.interruptible(restores::restore(&actor.scene.site, repositories, request)).await;
    actor.scene.site.trace.note(format_args!("step {}: the restore ends with {restored:?}", actor.number));
    match restored {
        Some(Ok(lost)) => Some(lost.is_empty()),
        Some(Err(error @ (RestoreError::Repository(_) | RestoreError::Damaged(_)))) => {
            actor.scene.find(
                Oracle::Restores,
                format!("the restore of {:?} at {:?} fails: {error}", request.scope, request.when),
            );
            Some(false)
        }
        None | Some(Err(RestoreError::Failed(_))) => {
            tokio::time::sleep(TRY_PAUSE).await;
            // Some restores are left unfinished, for the operator to abandon.
            actor.dice.one_in(TRIES_MAX as u64).then_some(false)
        }
    }
}

fn request(bucket: &Bucket, prefix: &str, at_ms: u64, new_name: Option<String>) -> RestoreRequest {
    let keys = Some(plinth_backup::replay::Keys { prefix: prefix.into(), is_exact: false });
    let confirm = new_name.is_none().then(|| bucket.name.clone());
    let scope = Scope::Bucket { name: bucket.name.clone(), keys, new_name, new_owner: None };
    RestoreRequest { when: restores::at(at_ms), confirm, ..RestoreRequest::new(scope) }
}

fn count_writes(actor: &Actor, bucket: &Bucket, prefix: &str, at_ms: u64) {
    for entry in bucket.entries(prefix) {
        let stacks = entry.history.borrow_mut().stacks_at(at_ms, actor.scene.now_ms());
        for content in BTreeSet::from_iter(stacks.iter().flatten().filter_map(|version| version.content)) {
            actor.scene.count_write(content.bytes);
            actor.scene.count_freed(content.bytes);
        }
    }
}

/// Restores some keys into a new bucket, and compares them.
pub(super) async fn restore_beside(actor: &Actor) {
    let scene = &actor.scene;
    let clones = scene.shadow.open_of(Kind::Clone);
    let clones = clones.iter().filter(|it| it.source.is_some()).map(|it| &*it.name);
    let names = Vec::from_iter([PLAIN, KEPT, KEPT, LAKE].into_iter().chain(clones.clone()).chain(clones));
    restore_one_of(actor, &names).await;
}

/// The same for one of these buckets.
pub(super) async fn restore_one_of(actor: &Actor, names: &[&str]) {
    let scene = &actor.scene;
    let Some((source, at_ms, repositories)) = draw_source(actor, names).await else { return };
    let prefix =
        if source.entries("people/").is_empty() { "k/" } else { actor.dice.pick(["k/", "people/", "people/"]) };
    let (name, forgotten) = (format!("beside-{}", actor.number), scene.forgotten_ms.get());
    let bucket = scene.shadow.add(&name, Kind::Clone, None, scene.now_ms());
    let request = request(&source, prefix, at_ms, Some(name.clone()));
    count_writes(actor, &source, prefix, at_ms);
    loop {
        match try_restore(actor, &repositories, &request).await {
            Some(true) => break,
            Some(false) => return,
            None => {}
        }
    }
    for entry in source.entries(prefix) {
        let mut seen = scene.site.fetch(&name, &entry.key, entry.is_versioned).await;
        while seen.as_ref().is_err_and(|answer| answer.status != 404) && scene.is_active.get() {
            // The operator is about to delete such a copy.
            let path = format!("{name}/{}", entry.key);
            if crate::lost::lost_objects(scene).await.is_some_and(|lost| lost.contains(&path)) {
                return scene.excuse(crate::findings::Exemption::LostWithDisks, &path);
            }
            tokio::time::sleep(TRY_PAUSE).await;
            seen = scene.site.fetch(&name, &entry.key, entry.is_versioned).await;
        }
        if forgotten != scene.forgotten_ms.get() || seen.as_ref().is_err_and(|answer| answer.status != 404) {
            return;
        }
        let content = seen.as_ref().ok().and_then(|seen| seen.last()?.content);
        judge_key(scene, seen, &entry, at_ms);
        let stack = Vec::from_iter(content.map(|_| Version { content, ..Version::default() }));
        bucket.add(&entry.key, None, BTreeSet::from([stack]));
    }
    bucket.made_ms.set((bucket.made_ms.get().0, scene.now_ms()));
    bucket.standing.set(Standing::Open);
}

/// Restores some keys over their bucket, while clients go on writing them.
pub(super) async fn restore_over(actor: &Actor) {
    let scene = &actor.scene;
    let Ok(_alone) = scene.roll_back.try_lock() else { return };
    let Some((bucket, at_ms, repositories)) = draw_source(actor, &[PLAIN, LAKE]).await else { return };
    let request = request(&bucket, "k/", at_ms, None);
    for earlier_tries in 0..ROLL_BACKS_MAX {
        count_writes(actor, &bucket, "k/", at_ms);
        let (roll_back, forgotten) =
            (RollBack::begin(actor, &bucket.entries("k/"), around(at_ms)), scene.forgotten_ms.get());
        let ended = try_restore(actor, &repositories, &request).await;
        // A resumed restore does not go back to the keys that it has done, so what clients wrote in between may stay.
        let is_done = ended == Some(true) && earlier_tries == 0 && forgotten == scene.forgotten_ms.get();
        roll_back.end(actor, || if is_done { Ending::Done(None) } else { Ending::Unknown });
        if ended.is_some() {
            return;
        }
    }
}
