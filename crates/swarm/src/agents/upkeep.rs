//! What a backup agent does beside its backups: prunes, copies, verifications, and the purge after an erasure.

use super::{Agent, Agents, Store};
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::scene::Scene;
use plinth_admin::backup::grants;
use plinth_backup::pull::{PullOptions, report_prune};
use plinth_backup::repository::{Keep, Memory, Repository, RepositoryError};
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::Role;
use plinth_protocol::keys::encryption::KekScope;
use std::sync::Arc;
use std::time::Duration;

/// How often a last backup is tried.
const BACKUP_TRIES: usize = 3;

/// What the manual's purge keeps.
const PURGE: Keep = Keep {
    last: 1,
    within: Duration::ZERO,
    daily: 0,
    weekly: 0,
    monthly: 0,
    step: Duration::ZERO,
    slowest_ms: None,
    unfinished: Duration::ZERO,
    purges: true,
    day_ms: plinth_protocol::object::lock::DAY_MS,
};

/// Flips a bit in a file of a folder, or removes the file. Returns its name.
fn damage(files: &Memory, folder: &str, removes: bool, dice: &Dice) -> Option<String> {
    // Of the chain, only the newest link is needed.
    let mut all = files.files(folder);
    let (name, bytes) = if folder == "chain/" { all.pop() } else { dice.choose(&all) }?;
    damage_file(files, &name, &bytes, removes, dice);
    Some(name)
}

pub(super) fn damage_file(files: &Memory, name: &str, bytes: &[u8], removes: bool, dice: &Dice) {
    let mut flipped = bytes.to_vec();
    flipped[dice.below(bytes.len() as u64) as usize] ^= 1;
    files.damage(name, (!removes).then(|| flipped.into()));
}

impl Agent {
    /// Prunes its first repository, and tells the cluster.
    pub(crate) async fn prune(&self, scene: &Scene, agents: &Agents, keep: &Keep) {
        agents.prunes.update(|(begun, told)| (begun + 1, told));
        self.may_have_gap.set(true);
        let repository = &self.store(0).repository;
        let count = async || repository.state().await.ok().map(|state| state.backups.len());
        let (before, others) = (count().await, agents.prunes.get());
        let pruned = repository.prune(keep, false).await;
        if let Some((before, after)) =
            before.zip(count().await).filter(|(before, after)| *after < keep.last.min(*before))
            && others == (others.1 + 1, others.1)
            && others == agents.prunes.get()
        {
            scene.find(Oracle::Restores, format!("a prune has kept {after} of {before} backups, not {}", keep.last));
        }
        scene.site.trace.note(format_args!("prune by {} → {:?}", self.name, pruned.as_ref().map(|it| it.freed_bytes)));
        let Ok(client) = scene.site.connect(grant_id(&self.name), Role::Backup).await else { return };
        // A backup that runs meanwhile may report the periods that it has read before the prune.
        let _turn = self.turn.lock().await;
        if report_prune(&client, repository).await.is_ok() {
            agents.prunes.update(|(begun, told)| (begun, told + 1));
        }
    }

    /// Copies its newest backup to its second repository, with those from before its handovers.
    pub(crate) async fn copy(&self, scene: &Scene) -> Result<(), RepositoryError> {
        let [from, to] = [0, 1].map(|which| self.store(which).repository);
        let backups = from.state().await?.backups;
        let Some(newest) = backups.last() else { return Ok(()) };
        for backup in [newest].into_iter().chain(newest.before_handovers(&backups)) {
            from.copy(backup.id, &to).await?;
        }
        scene.site.trace.note(format_args!("copy by {}", self.name));
        Ok(())
    }

    /// Damages a pack of its first repository. A verification must find that, and the next backup must be sound again.
    pub(crate) async fn suffer_damage(&self, scene: &Scene, dice: &Dice) -> Result<(), RepositoryError> {
        let Store { files, repository } = &self.store(0);
        // Afterwards the only backup needs every pack.
        repository.prune(&PURGE, false).await?;
        // The first repository has to go on, so a copy of it takes the damage that only another repository could mend.
        let copy = Arc::new(files.fork());
        if let Some(name) = damage(&copy, dice.pick(["manifests/", "keks/", "chain/"]), false, dice)
            && let Ok(opened) = Repository::open_with(copy, &self.key, self.options.clone()).await
            && opened.verify(None).await.is_ok_and(|verified| verified.problems.is_empty())
        {
            scene.find(Oracle::Restores, format!("verify does not find the damage of {name}"));
        }
        let Some(name) = damage(files, "packs/", dice.one_in(3), dice) else { return Ok(()) };
        let problems = repository.verify(None).await?.problems;
        if problems.is_empty() {
            scene.find(Oracle::Restores, format!("verify does not find the damage of {name}"));
        }
        repository.quarantine(&problems).await?;
        self.may_have_gap.set(true);
        if !self.back_up(scene, PullOptions::default()).await {
            scene.find(Oracle::WayOut, format!("{} can't back up after {name} was damaged", self.name));
        }
        let newest = repository.state().await?.backups.last().map(|backup| backup.id);
        if let Some(problem) = repository.verify(newest).await?.problems.first() {
            scene.find(Oracle::Restores, format!("the first backup after a damage is not sound: {problem}"));
        }
        Ok(())
    }

    /// Reads every byte of its repositories, before anything has damaged them.
    pub(crate) async fn verify(&self, scene: &Scene) {
        for store in [0, 1].map(|which| self.store(which)) {
            let Ok(mut verified) = store.repository.verify(None).await else { continue };
            if !scene.has_had_disaster() && !scene.is_active.get() {
                let _ = plinth_backup::seals::verify_seals(&store.repository, &mut verified).await;
            }
            if let Some(problem) = verified.problems.iter().find(|it| !scene.excuse_struck_stripe(&it.to_string())) {
                scene.find(Oracle::Restores, format!("a repository of {} is damaged: {problem}", self.name));
            }
        }
    }
}

impl Agents {
    /// Has each agent make a backup, and demands that it can.
    pub(crate) async fn back_up_all(&self, scene: &Scene, options: PullOptions) {
        'agents: for agent in self.all() {
            for _ in 0..BACKUP_TRIES {
                if agent.back_up(scene, options).await {
                    continue 'agents;
                }
            }
            scene.find(Oracle::WayOut, format!("{} can't back up a healthy cluster", agent.name));
        }
    }

    /// Does what the manual asks for after erasures and shreds. Returns whether every purge says that it is complete.
    pub(crate) async fn purge(&self, scene: &Scene, shredded: &[KekScope]) -> Result<bool, RepositoryError> {
        self.back_up_all(scene, PullOptions { is_full: true, ..PullOptions::default() }).await;
        // Full backups of several agents have no time in common.
        self.back_up_all(scene, PullOptions::default()).await;
        let mut is_complete = true;
        for agent in self.all() {
            agent.copy(scene).await?;
            for store in [0, 1].map(|which| agent.store(which)) {
                store.repository.forget(shredded).await?;
                let pruned = store.repository.prune(&PURGE, false).await?;
                is_complete &= pruned.unpurged + pruned.unpurged_keks == 0;
            }
        }
        if !shredded.is_empty() {
            self.back_up_all(scene, PullOptions { is_full: true, ..PullOptions::default() }).await;
            self.back_up_all(scene, PullOptions::default()).await;
        }
        for scope in shredded {
            if let KekScope::Bucket(id) = scope
                && let Some(file) = self.files(&format!("keks/{id}-")).first()
            {
                scene.find(Oracle::Erasure, format!("a repository has {file} of a bucket that it was to forget"));
            }
        }
        Ok(is_complete)
    }

    /// Revokes the grants of all agents.
    pub(crate) async fn revoke(&self, scene: &Scene) {
        for agent in self.all() {
            let _ = grants::revoke(&scene.site.operator(), &agent.name, grant_id(&agent.name)).await;
        }
    }
}
