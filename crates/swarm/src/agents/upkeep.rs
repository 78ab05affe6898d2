//! What a backup agent does beside its backups: prunes, copies, verifications, and the purge after an erasure.

use super::{Agent, Agents};
use crate::findings::Oracle;
use crate::scene::Scene;
use plinth_admin::backup::grants;
use plinth_backup::pull::{PullOptions, report_prune};
use plinth_backup::repository::{Keep, RepositoryError};
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::Role;
use plinth_protocol::keys::encryption::KekScope;

/// How often a last backup is tried.
const BACKUP_TRIES: usize = 3;

impl Agent {
    /// Prunes its first repository, and tells the cluster.
    pub(crate) async fn prune(&self, scene: &Scene, agents: &Agents, keep: &Keep) {
        agents.prunes.update(|(begun, told)| (begun + 1, told));
        self.may_have_gap.set(true);
        let repository = &self.stores[0].repository;
        let pruned = repository.prune(keep, false).await;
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
        let [from, to] = [0, 1].map(|which| &self.stores[which].repository);
        let backups = from.state().await?.backups;
        let Some(newest) = backups.last() else { return Ok(()) };
        for backup in [newest].into_iter().chain(newest.before_handovers(&backups)) {
            from.copy(backup.id, to).await?;
        }
        scene.site.trace.note(format_args!("copy by {}", self.name));
        Ok(())
    }

    /// Reads every byte of its repositories. Nothing in a run damages them.
    pub(crate) async fn verify(&self, scene: &Scene) {
        for store in &self.stores {
            if let Some(problem) =
                store.repository.verify(None).await.ok().and_then(|it| it.problems.into_iter().next())
            {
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
        let keep = Keep { purges: true, unfinished: std::time::Duration::ZERO, ..Keep::default() };
        let mut is_complete = true;
        for agent in self.all() {
            agent.copy(scene).await?;
            for store in &agent.stores {
                store.repository.forget(shredded).await?;
                let pruned = store.repository.prune(&keep, false).await?;
                is_complete &= pruned.unpurged + pruned.unpurged_keks == 0;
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
