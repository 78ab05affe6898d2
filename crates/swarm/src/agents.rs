//! The backup agents of a run. Each has its own key, two repositories in memory, and the real schedule.

mod routine;
mod routine_state;
mod target;
mod upkeep;

use crate::findings::{Exemption, Oracle};
use crate::oracle::room;
use crate::scene::Scene;
use plinth_admin::backup::grants::{self, GrantRequest};
use plinth_backup::coverage::{Window, latest_common_ms, windows};
use plinth_backup::pull::{PullError, PullOptions, Pulled, pull};
use plinth_backup::repository::{Memory, Options, Repository, RepositoryError};
use plinth_backup::schedule::{Schedule, Turn};
use plinth_diagnostics::error::Error;
use plinth_iam::kms::SecretKey;
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::Role;
use plinth_protocol::backup::span::{ShardSpan, SpanName};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The size of a repository's packs: small, so that a prune has some to rewrite.
const PACK_BYTES: usize = 1 << 20;
/// How often a scheduled backup is a full one.
const FULL_EVERY: Duration = Duration::from_secs(70);

/// A repository with its files.
#[derive(Clone)]
pub(crate) struct Store {
    files: Arc<Memory>,
    pub(crate) repository: Repository,
}

impl Store {
    async fn new(key: &SecretKey, options: &Options) -> Store {
        let files = Arc::<Memory>::default();
        let target = Arc::new(target::Distant::new(files.clone()));
        let repository = Repository::create_with(target, key, options.clone()).await;
        Store { files, repository: repository.expect("a repository in memory can be made") }
    }
}

/// One backup agent.
pub(crate) struct Agent {
    pub(crate) name: String,
    key: SecretKey,
    options: Options,
    /// The repository that it pulls into, and the one for copies.
    stores: RefCell<[Store; 2]>,
    /// One pull of an agent runs at a time.
    turn: tokio::sync::Mutex<()>,
    /// When its last backup began, unless one has failed since.
    last_began_ms: Cell<Option<u64>>,
    /// When the last backup began that has succeeded.
    saved_ms: Cell<Option<u64>>,
    first_ended_ms: Cell<Option<u64>>,
    /// Whether something has happened that may leave a gap before its next full backup.
    may_have_gap: Cell<bool>,
    hold_bytes: Cell<u64>,
    /// The higher limit that the operator has given it for a rewrite.
    raised_hold_bytes: Cell<Option<u64>>,
    /// Whether it has left its first repositories, and their times with them.
    pub(crate) has_new_stores: Cell<bool>,
    /// The range of its last grant.
    range: Cell<Option<SpanName>>,
    /// After what time its next backup is killed.
    pub(crate) killed_after: Cell<Option<Duration>>,
    routine: routine_state::State,
}

/// All agents of a run.
#[derive(Default)]
pub(crate) struct Agents {
    all: RefCell<Vec<Rc<Agent>>>,
    /// Held while an agent is added, so that two steps don't add one name twice.
    adding: tokio::sync::Mutex<()>,
    /// Whether the schedules have ended.
    pub(crate) are_stopped: Cell<bool>,
    /// How many prunes have begun, and how many of them the cluster was told of.
    pub(crate) prunes: Cell<(u64, u64)>,
    /// A time that the status has called restorable, and how many prunes had begun then.
    pub(crate) noted: Cell<Option<(u64, u64)>>,
    /// In a run of the routine: the midnights that the agents have had in common.
    midnights_ms: RefCell<BTreeSet<u64>>,
    has_routine_ended: Cell<bool>,
}

impl Agent {
    async fn new(scene: &Scene, name: &str) -> Agent {
        let key = SecretKey::draw();
        let options = Options { clock: scene.site.clock.clone(), pack_bytes: PACK_BYTES, ..Options::default() };
        let stores = RefCell::new([Store::new(&key, &options).await, Store::new(&key, &options).await]);
        Agent {
            name: name.into(),
            key,
            options,
            stores,
            turn: tokio::sync::Mutex::new(()),
            last_began_ms: Cell::new(None),
            saved_ms: Cell::new(None),
            first_ended_ms: Cell::new(None),
            may_have_gap: Cell::new(false),
            hold_bytes: Cell::new(0),
            raised_hold_bytes: Cell::new(None),
            range: Cell::new(None),
            has_new_stores: Cell::new(false),
            killed_after: Cell::new(None),
            routine: routine_state::State::default(),
        }
    }

    pub(crate) fn store(&self, which: usize) -> Store {
        self.stores.borrow()[which].clone()
    }

    /// Opens one of its repositories anew, as each step of a routine does.
    async fn open_store(&self, which: usize) -> Result<Repository, RepositoryError> {
        let target = Arc::new(target::Distant::new(self.store(which).files));
        Repository::open_with(target, &self.key, self.options.clone()).await
    }

    /// Makes or changes its grant.
    pub(crate) async fn grant(
        &self,
        scene: &Scene,
        shards: Option<SpanName>,
        skips_handover: bool,
    ) -> Result<(), Error> {
        let request = GrantRequest {
            shards,
            skips_handover,
            hold_bytes: self.raised_hold_bytes.get().or(scene.plan.hold_bytes),
            ..GrantRequest::new(&self.name, grant_id(&self.name), Role::Backup)
        };
        let granted = grants::grant(&scene.site.operator(), &request, |_| Ok(())).await;
        scene.site.trace.note(format_args!(
            "grant {} {shards:?} → {:?}",
            self.name,
            granted.as_ref().map(|it| &it.handing_over)
        ));
        self.may_have_gap.set(self.may_have_gap.get() || shards.is_some());
        self.hold_bytes.set(granted?.grant.limits.hold_bytes);
        self.range.set(shards);
        Ok(())
    }

    /// Repeats its last grant, which a recovery has forgotten.
    pub(crate) async fn grant_again(&self, scene: &Scene) {
        // The recovery may have lost the shards of the range too.
        if self.grant(scene, self.range.get(), true).await.is_err() {
            let _ = self.grant(scene, None, true).await;
        }
    }

    /// Grants it the same range with a higher limit on held data.
    pub(crate) async fn raise_limit(&self, scene: &Scene, hold_bytes: u64) {
        self.raised_hold_bytes.set(self.raised_hold_bytes.get().max(Some(hold_bytes)));
        let _ = self.grant(scene, self.range.get(), false).await;
    }

    /// Keeps it from backing up for a while.
    pub(crate) async fn delay(&self, time: Duration) {
        let _turn = self.turn.lock().await;
        tokio::time::sleep(time).await;
    }

    /// Waits until a backup is under way.
    pub(crate) async fn await_backup(&self, scene: &Scene) {
        while self.turn.try_lock().is_ok() && scene.is_active.get() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Has a repository fail after a few more changes, until so much time has passed.
    pub(crate) async fn cut_off(&self, which: usize, changes: u64, time: Duration) {
        self.store(which).files.fail_after(Some(changes));
        tokio::time::sleep(time).await;
        self.store(which).files.fail_after(None);
    }

    /// Makes one backup. Returns whether that has succeeded.
    pub(crate) async fn back_up(&self, scene: &Scene, options: PullOptions) -> bool {
        let _turn = self.turn.lock().await;
        let began_ms = scene.now_ms();
        let lifetime = self.killed_after.take().filter(|_| scene.is_active.get()).unwrap_or(Duration::MAX);
        let killed = |_| Err(RepositoryError::Unavailable("the agent is killed".into()).into());
        let pulled = tokio::time::timeout(lifetime, self.pull(scene, options)).await.unwrap_or_else(killed);
        let told = pulled.as_ref().map(|it| {
            (scene.seconds(it.manifest.contents.calendar.date_ms(it.manifest.contents.latest)), &it.why_full)
        });
        scene.site.trace.note(format_args!("backup by {} → {told:?}", self.name));
        let why = match &pulled {
            Ok(pulled) => pulled.why_full.clone().unwrap_or_default(),
            Err(error) => error.to_string(),
        };
        // A backup that has failed may have heard of a drop, and the cluster tells that only once.
        if why.contains("has dropped") || why.contains("has not kept") && self.last_began_ms.get().is_none() {
            self.judge_drop(scene, &why);
        }
        match &pulled {
            Ok(pulled) => {
                let contents = &pulled.manifest.contents;
                self.tell_routine(|routine| routine.handle_backup(contents.calendar.date_ms(contents.latest)));
                self.first_ended_ms.set(self.first_ended_ms.get().or(Some(scene.now_ms())));
                let is_excused = self.may_have_gap.get() || scene.forgotten_ms.get().is_some();
                if let Some(end) = pulled.gap_from.filter(|_| !is_excused).map(|end| scene.seconds(end.millis())) {
                    scene.find(
                        Oracle::Restores,
                        format!("{} was not dropped, but can't restore the times after {end:.3} s: {why}", self.name),
                    );
                }
            }
            Err(PullError::Cluster(_)) => {}
            Err(PullError::Repository(RepositoryError::Full(_))) if self.routine.is_cramped.get() => {
                self.tell_routine(|routine| routine.handle_full_repository(scene.now_ms()));
            }
            Err(PullError::Repository(RepositoryError::Conflict(_) | RepositoryError::Unavailable(_))) => {}
            Err(error) => scene.find(Oracle::Restores, format!("the backup by {} fails: {error}", self.name)),
        }
        self.last_began_ms.set(pulled.is_ok().then_some(began_ms));
        self.saved_ms.set(self.last_began_ms.get().or(self.saved_ms.get()));
        pulled.is_ok()
    }

    async fn pull(&self, scene: &Scene, options: PullOptions) -> Result<Pulled, PullError> {
        let client = scene.site.connect(grant_id(&self.name), Role::Backup).await?;
        let options = PullOptions { bytes_per_s: options.bytes_per_s.filter(|_| scene.is_active.get()), ..options };
        match pull(&client, &self.store(0).repository, options).await {
            // The manual's step after `raft recover`.
            Err(PullError::Refused(_)) if scene.forgotten_ms.get().is_some() => {
                pull(&client, &self.store(0).repository, PullOptions { is_anew: true, ..options }).await
            }
            // The recovery has lost a rotation, and the next one has reused its number. The message says what to do.
            Err(PullError::Repository(RepositoryError::Conflict(text)))
                if text.contains("holds another key") && scene.forgotten_ms.get().is_some() =>
            {
                let stores = [Store::new(&self.key, &self.options).await, Store::new(&self.key, &self.options).await];
                self.stores.replace(stores);
                self.has_new_stores.set(true);
                pull(&client, &self.store(0).repository, PullOptions { is_anew: true, ..options }).await
            }
            // The recovery has lost its grant, and the message says to make that again.
            Err(PullError::Cluster(failure))
                if failure.text.contains("no such grant") && scene.forgotten_ms.get().is_some() =>
            {
                // The new grant protects nothing of the earlier backups.
                self.saved_ms.set(None);
                self.grant_again(scene).await;
                Err(failure.into())
            }
            pulled => pulled,
        }
    }

    /// Judges a drop of which a backup has heard.
    fn judge_drop(&self, scene: &Scene, reason: &str) {
        self.may_have_gap.set(true);
        if ["recovered", "meanwhile"].iter().any(|word| reason.contains(word)) && scene.forgotten_ms.get().is_some() {
            return scene.excuse(Exemption::ForgottenByRecovery, &self.name);
        }
        room::judge_drop(
            scene,
            room::Drop { name: &self.name, reason, saved_ms: self.saved_ms.get(), hold_bytes: self.hold_bytes.get() },
        );
    }
}

impl Agents {
    pub(crate) fn all(&self) -> Vec<Rc<Agent>> {
        self.all.borrow().clone()
    }

    /// Returns the agent at a place. If there is none yet, adds one and starts its schedule. Its backups fail until it has a grant.
    pub(crate) async fn get_or_add(self: &Rc<Agents>, scene: &Rc<Scene>, place: usize) -> Rc<Agent> {
        let _alone = self.adding.lock().await;
        if let Some(agent) = self.all().get(place) {
            return agent.clone();
        }
        let name = format!("vault-{}", self.all.borrow().len() + 1);
        let agent = Rc::new(Agent::new(scene, &name).await);
        self.all.borrow_mut().push(agent.clone());
        let (agents, scene, scheduled) = (self.clone(), scene.clone(), agent.clone());
        if scene.plan.has_routine {
            let (agents, scene, agent) = (agents.clone(), scene.clone(), agent.clone());
            tokio::task::spawn_local(async move { agent.keep_routine(&scene, &agents).await });
        }
        tokio::task::spawn_local(async move {
            let schedule = Schedule {
                every: scene.plan.backup_every,
                full_every: if scene.plan.has_routine { routine_state::WEEK } else { FULL_EVERY },
                prune_every: scene.plan.has_routine.then_some(crate::plan::ROUTINE_DAY),
                bytes_per_s: scene.plan.backup_rate,
            };
            let take_turn = async || match agents.are_stopped.get() {
                true => Turn::Final(()),
                false
                    if scheduled.back_up(&scene, schedule.next_backup(&scheduled.store(0).repository).await).await =>
                {
                    Turn::Done
                }
                false => Turn::Failed,
            };
            tokio::time::sleep(Duration::from_secs(1)).await;
            schedule.run(take_turn).await;
        });
        agent
    }

    /// Returns whether some agent had made a backup by a time.
    pub(crate) fn had_backup_before(&self, time_ms: u64) -> bool {
        self.all().iter().any(|agent| agent.first_ended_ms.get().is_some_and(|ended_ms| ended_ms < time_ms))
    }

    /// Returns the names of the files that begin with a prefix, in all repositories.
    pub(crate) fn files(&self, prefix: &str) -> Vec<String> {
        let of_agent = |agent: &Rc<Agent>| {
            Vec::from_iter(agent.stores.borrow().iter().flat_map(|store| store.files.files(prefix)))
        };
        self.all().iter().flat_map(of_agent).map(|(name, _)| name).collect()
    }

    /// Returns the time that the status calls restorable.
    pub(crate) async fn restorable_ms(&self, scene: &Scene) -> Option<u64> {
        let status = scene.site.insist("status").await.ok()?;
        plinth_admin::bucket::requests::milliseconds(status.json["backup_coverage"]["restorable_to"].as_str()?).ok()
    }

    /// Returns the first or the second repositories of all agents as they are now. Later changes don't reach them.
    pub(crate) async fn fork(&self, which: usize) -> Vec<Repository> {
        let mut forks = Vec::new();
        for agent in self.all() {
            let files = agent.store(which).files.fork();
            files.fail_after(None);
            let fork = Repository::open_with(Arc::new(files), &agent.key, agent.options.clone());
            forks.push(fork.await.expect("a copy of a repository opens"));
        }
        forks
    }
}

/// What some repositories say that they can restore.
pub(crate) struct Coverage(Vec<(Repository, Vec<Window>)>);

impl Coverage {
    pub(crate) async fn of(repositories: Vec<Repository>) -> Coverage {
        let mut all = Vec::new();
        for repository in repositories {
            let windows = windows(&repository).await.unwrap_or_default();
            all.push((repository, windows));
        }
        Coverage(all)
    }

    /// Returns the latest time with all shards that is not after a time, as `plinth backup coverage` finds it.
    pub(crate) fn latest_ms(&self, until_ms: u64) -> Option<u64> {
        let cut = |window: &Window| Window { to_ms: window.to_ms.min(until_ms), ..window.clone() };
        let of_one = |windows: &[Window]| windows.iter().map(cut).filter(|it| it.from_ms <= it.to_ms).collect();
        latest_common_ms(&Vec::from_iter(self.0.iter().map(|(_, windows)| of_one(windows))))
    }

    /// Returns the first time of any backup.
    pub(crate) fn earliest_ms(&self) -> Option<u64> {
        self.0.iter().flat_map(|(_, windows)| windows).map(|window| window.from_ms).min()
    }

    /// Returns the repositories that have a time, and those of their shards that `is_needed` names.
    pub(crate) fn at(&self, time_ms: u64, is_needed: impl Fn(&ShardSpan) -> bool) -> Vec<Repository> {
        let has_time =
            |window: &Window| (window.from_ms..=window.to_ms).contains(&time_ms) && is_needed(&window.shards);
        self.0
            .iter()
            .filter(|(_, windows)| windows.iter().any(has_time))
            .map(|(repository, _)| repository.clone())
            .collect()
    }
}
