//! The routine of a backup agent over weeks of short days, with the real [`Routine`], and the times that its retention promises.

use super::routine_state::WEEK;
use super::upkeep::damage_file;
use super::{Agent, Agents, Coverage};
use crate::dice::Dice;
use crate::findings::Oracle;
use crate::plan::ROUTINE_DAY;
use crate::scene::Scene;
use plinth_backup::pull::{report_prune, report_quarantine};
use plinth_backup::repository::{Keep, RepositoryError};
use plinth_backup::routine::{Ending, Others, Routine, Step, Work};
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::Role;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const DAY_MS: u64 = ROUTINE_DAY.as_millis() as u64;
const KEEP: Keep = Keep {
    last: 1,
    within: ROUTINE_DAY,
    daily: 5,
    weekly: 4,
    monthly: 0,
    step: ROUTINE_DAY,
    slowest_ms: None,
    unfinished: ROUTINE_DAY.saturating_mul(7),
    purges: false,
    day_ms: DAY_MS,
};
/// The names of an agent's two repositories.
const NAMES: [&str; 2] = ["first", "copy"];
/// Pause between two looks at routines that are finishing.
const LOOK_EVERY: Duration = Duration::from_millis(200);

impl Agent {
    /// Tells the routine how a backup has ended.
    pub(super) fn tell_routine(&self, tell: impl FnOnce(&Routine)) {
        if let Some(routine) = &*self.routine.running.borrow() {
            tell(routine);
        }
    }

    /// Runs its routine, and starts that again after each kill.
    pub(super) async fn keep_routine(&self, scene: &Scene, agents: &Agents) {
        let state = &self.routine;
        while !agents.has_routine_ended.get() {
            let routine = Rc::new(Routine::new(KEEP, WEEK, NAMES[0], &NAMES[1..], state.records.borrow().clone()));
            state.running.replace(Some(routine.clone()));
            let carry_out = async |step: &Step| {
                state.is_at_work.set(true);
                let done = self.carry_out(scene, &routine, step).await;
                state.is_at_work.set(false);
                scene.site.trace.note(format_args!("{} by {} → {done:?}", step.name(), self.name));
                done.unwrap_or_else(|error| self.judge_failure(scene, step, &error))
            };
            tokio::select! {
                biased;
                () = state.kill.notified() => state.is_at_work.set(false),
                () = routine.run(carry_out, |records| drop(state.records.replace(records.clone()))) => {}
            }
        }
    }

    /// Only a rotten pack may keep a step from its work, or a lack of room a copy. A prune needs no room.
    fn judge_failure(&self, scene: &Scene, step: &Step, error: &RepositoryError) -> Ending {
        let is_explained = match error {
            RepositoryError::Damaged(_) => self.routine.has_rot.get() && step.work == Work::Copy,
            RepositoryError::Full(_) => step.work == Work::Copy,
            _ => false,
        };
        if !is_explained {
            scene.find(Oracle::WayOut, format!("{} by {} fails: {error}", step.name(), self.name));
        }
        Ending::Failed(error.to_string())
    }

    async fn carry_out(&self, scene: &Scene, routine: &Routine, step: &Step) -> Result<Ending, RepositoryError> {
        let is_first = step.repository == NAMES[0];
        let repository = &self.open_store(usize::from(!is_first)).await?;
        let client = async || scene.site.connect(grant_id(&self.name), Role::Backup).await.ok().filter(|_| is_first);
        match step.work {
            Work::Copy => {
                let packs = Vec::from_iter(self.store(0).files.files("packs/").into_iter().map(|(name, _)| name));
                let first = self.open_store(0).await?;
                let newest = first.state().await?.backups.last().map(|backup| backup.id);
                let lacked = routine.lacked(&first, repository).await?;
                for id in lacked.iter().rev() {
                    let copied = first.copy(*id, repository).await;
                    if copied.is_err() && !first.record_damage().await?.is_empty() {
                        self.handle_damage(scene, true).await?;
                    }
                    copied?;
                }
                repository.mend().await?;
                if newest.is_some_and(|id| lacked.contains(&id)) {
                    self.routine.copied_packs.replace(packs);
                }
            }
            Work::Prune => {
                let Some(others) = self.ask_for_others(scene).await else {
                    return Ok(Ending::Failed("the cluster does not answer".into()));
                };
                let pruned = repository.prune(&routine.keep_for(step, &others)?, false).await?;
                if let Some(client) = client().await {
                    let _ = report_prune(&client, repository).await;
                }
                if !pruned.damaged.is_empty() {
                    return self.handle_damage(scene, is_first).await;
                }
            }
            Work::Verify => {
                let verified = repository.verify(None).await?;
                repository.record_verdicts(&verified.backups).await?;
                if repository.quarantine(&verified.problems).await? > 0 {
                    if let Some(client) = client().await {
                        let _ = report_quarantine(&client, repository).await;
                    }
                    return self.handle_damage(scene, is_first).await;
                }
            }
        }
        Ok(Ending::Done)
    }

    async fn ask_for_others(&self, scene: &Scene) -> Option<Others> {
        Others::ask(&scene.site.connect(grant_id(&self.name), Role::Backup).await.ok()?).await.ok()
    }

    /// Does what `backup verify` advises. The routine itself repairs a copy.
    async fn handle_damage(&self, scene: &Scene, is_first: bool) -> Result<Ending, RepositoryError> {
        if !self.routine.has_rot.get() {
            scene.find(Oracle::Restores, format!("a repository of {} is damaged without a cause", self.name));
        }
        if is_first {
            self.may_have_gap.set(true);
            self.routine.found_damaged_ms.borrow_mut().push(scene.now_ms());
            let [first, copy] = [self.open_store(0).await?, self.open_store(1).await?];
            for backup in copy.state().await?.backups.iter().rev() {
                match copy.copy(backup.id, &first).await {
                    // The operator tries again when there is room.
                    Err(RepositoryError::Full(_)) => return Ok(Ending::Failed("it is full".into())),
                    copied => drop(copied?),
                }
            }
            first.mend().await?;
        }
        Ok(Ending::Damaged("a pack is rotten".into()))
    }

    /// Kills the process of its routine, and its next backup.
    pub(crate) fn kill_routine(&self, dice: &Dice) {
        self.routine.kill.notify_one();
        self.killed_after.set(Some(Duration::from_millis(dice.within(100..1_500))));
    }

    /// Leaves one of its repositories no room for backups, for some days.
    pub(crate) async fn cramp(&self, scene: &Scene, dice: &Dice) {
        let files = self.store(dice.pick([0, 0, 1])).files;
        let used_bytes: u64 = files.files("").iter().map(|(_, bytes)| bytes.len() as u64).sum();
        scene.site.trace.note(format_args!("a repository of {} is full at {used_bytes} bytes", self.name));
        self.routine.is_cramped.set(true);
        // Backups leave a twentieth free.
        files.limit_bytes(used_bytes + used_bytes / 19);
        sleep(ROUTINE_DAY * dice.within(1..4) as u32).await;
        files.limit_bytes(u64::MAX / 2);
    }

    /// Lets a pack rot of which the other repository has the data. One agent suffers that once.
    pub(crate) fn rot(&self, scene: &Scene, dice: &Dice) {
        let which = dice.below(2) as usize;
        let files = self.store(which).files;
        let mut packs = files.files("packs/");
        packs.retain(|(name, _)| which == 1 || self.routine.copied_packs.borrow().contains(name));
        if let Some((name, bytes)) = dice.choose(&packs).filter(|_| !self.routine.has_rot.replace(true)) {
            scene.site.trace.note(format_args!("{name} rots in the {} repository of {}", NAMES[which], self.name));
            damage_file(&files, &name, &bytes, dice.one_in(4), dice);
        }
    }
}

impl Agents {
    /// Notes each midnight that the first repositories restore together, soon after it has passed.
    pub(crate) async fn watch_midnights(&self, scene: &Scene) {
        while !self.are_stopped.get() {
            sleep(ROUTINE_DAY / 2).await;
            let coverage = Coverage::of(self.fork(0).await).await;
            let today = scene.now_ms() / DAY_MS;
            let recent = (today.saturating_sub(KEEP.daily as u64)..=today).map(|day| day * DAY_MS);
            self.midnights_ms.borrow_mut().extend(recent.filter(|ms| coverage.latest_ms(*ms) == Some(*ms)));
        }
    }

    /// Lets the routines finish. Returns the midnights that their retention promises, which both sets of repositories must have.
    pub(crate) async fn end_routines(&self, scene: &Scene) -> Vec<u64> {
        let are_idle = || self.all().iter().all(|agent| !agent.routine.is_at_work.get());
        // Each of these weeks makes every step due: in the first a routine finds damage, and in the second it repairs that.
        for weeks in 1..=2 {
            // A step that has failed pauses for a day.
            sleep(ROUTINE_DAY).await;
            let date_ms = scene.now_ms() + weeks * WEEK.as_millis() as u64;
            self.all().iter().for_each(|agent| agent.tell_routine(|routine| routine.handle_backup(date_ms)));
            sleep(LOOK_EVERY).await;
            while !are_idle() {
                sleep(LOOK_EVERY).await;
            }
        }
        self.has_routine_ended.set(true);
        self.all().iter().for_each(|agent| agent.routine.kill.notify_one());

        let seen = self.midnights_ms.take();
        let days = (scene.plan.active.as_millis() / ROUTINE_DAY.as_millis()) as usize;
        if seen.len() < days / 2 {
            scene.find(Oracle::Restores, format!("the agents had only {} of {days} midnights in common", seen.len()));
        }
        let damaged_ms = Vec::from_iter(self.all().iter().flat_map(|it| it.routine.found_damaged_ms.take()));
        // The backups since the last copy are lost with a pack that they share.
        let is_lost = |ms: u64| damaged_ms.iter().any(|found_ms| ms.abs_diff(*found_ms) <= 2 * DAY_MS);
        let last_day = seen.last().map_or(0, |ms| ms / DAY_MS);
        let is_promised = |day: u64| {
            let is_monday = (day + 3).is_multiple_of(7);
            day + KEEP.daily as u64 > last_day || is_monday && day + 7 * (KEEP.weekly as u64 - 1) > last_day
        };
        let promised = Vec::from_iter(seen.into_iter().filter(|ms| is_promised(ms / DAY_MS) && !is_lost(*ms)));
        for (which, name) in NAMES.into_iter().enumerate() {
            let coverage = Coverage::of(self.fork(which).await).await;
            for ms in promised.iter().filter(|ms| coverage.latest_ms(**ms) != Some(**ms)) {
                let text =
                    format!("the retention promises {:.3} s, which the {name} repositories lack", scene.seconds(*ms));
                scene.find(Oracle::Restores, text);
            }
        }
        self.check_pruned(scene).await;
        promised
    }

    /// Demands that the routines have dropped what the retention does not keep.
    async fn check_pruned(&self, scene: &Scene) {
        // Each period keeps the backup of its start and its newest one, for each range that the agent has had.
        let backups_max = 6 * (KEEP.daily + KEEP.weekly + 2);
        for agent in self.all() {
            for store in [0, 1].map(|which| agent.store(which)) {
                let count = store.repository.state().await.map_or(0, |state| state.backups.len());
                if count > backups_max {
                    scene.find(Oracle::WayOut, format!("a repository of {} still has {count} backups", agent.name));
                }
            }
        }
    }
}
