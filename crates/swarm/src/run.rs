//! Runs a plan: the set-up, the active part, the healing, the oracles' last judgements, and the restores into new clusters.

use crate::acts::{Actor, perform};
use crate::agents::{Agents, Coverage};
use crate::commands::text;
use crate::dice::{Dice, seed_secrets};
use crate::feature::Feature;
use crate::findings::{Exemption, Finding, Oracle};
use crate::oracle::erasure::{Forbidden, Orders, without_kept};
use crate::oracle::restores::Trial;
use crate::oracle::{claims, data, drives, in_place, way_out};
use crate::plan::{Plan, Woe};
use crate::reached::Logs;
use crate::scene::Scene;
use crate::site::Site;
use crate::{ambush, clients, nemesis};
use futures_util::future::join_all;
use plinth_backup::pull::PullOptions;
use plinth_protocol::ClusterId;
use plinth_protocol::stripe::Code;
use plinth_sigv4::Signer;
use plinth_sim::{Fault, Setup, Shape, Speed, Trace, Weather};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a run may take in simulated time, and a restore into a new cluster.
const RUN_TIME_MAX: Duration = Duration::from_secs(1_800);
const RESTORE_TIME_MAX: Duration = Duration::from_secs(300);
/// How long a new cluster takes for its own first entries. A restore that finds nothing to do ends sooner.
const FOUNDING_TIME: Duration = Duration::from_secs(2);
/// How long the steps may go on after the last incident, before the operator begins to follow the advice.
const STEPS_TIME_MAX: Duration = Duration::from_secs(30);

/// The errors in a node's log that tell of something which an oracle judges, or which a client has caused.
const JUDGED_EVENTS: [&str; 3] = ["backup_dropped", "shred_refused", "the bucket is to be shredded"];

/// What a run has found and reached.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The broken promises, known failures among them.
    pub findings: Vec<Finding>,
    /// How often each exemption was used.
    pub exemptions: BTreeMap<Exemption, u64>,
    /// The kinds of metadata command that were applied.
    pub kinds: BTreeSet<String>,
    /// The pairs of features that overlapped in time.
    pub pairs: BTreeSet<(Feature, Feature)>,
    /// How often a run of two sites has reached each of [`PAIR_EVENTS`](crate::PAIR_EVENTS).
    pub events: BTreeMap<String, u64>,
    /// The restores into new clusters.
    pub restores: u64,
    /// Simulated seconds.
    pub seconds: u64,
    /// The hash of the trace.
    pub trace: u64,
}

/// The parts of a run that the steps change.
#[derive(Clone)]
struct Run {
    scene: Rc<Scene>,
    agents: Rc<Agents>,
    orders: Rc<Orders>,
    /// The restores that are done after this cluster has ended.
    trials: Rc<RefCell<Vec<Trial>>>,
}

/// Returns whether a line of the log says that a rotation has met an object whose KEK a recovery has lost.
fn tells_of_lost_kek(scene: &Scene, line: &str) -> bool {
    let bucket = line.split_once("event=\"rekey_failed\" bucket=\"").and_then(|(_, rest)| rest.split('"').next());
    line.contains("does not open") && bucket.is_some_and(|bucket| scene.without_kek.borrow().contains(bucket))
}

impl Plan {
    /// Runs the plan. The same plan gives the same trace, in a new process.
    pub fn run(&self, trace: Trace) -> Outcome {
        seed_secrets(self.seed);
        plinth_sim::listening(&trace.clone(), || self.run_on(trace))
    }

    fn run_on(&self, trace: Trace) -> Outcome {
        let (mut world, site) = Site::start(self.seed, self.setup(), self.writes_plaintext, trace.clone());
        let logs = Logs::default();
        logs.follow(&trace, site.clock.clone());
        let scene = Rc::new(Scene::new(self.clone(), site.clone(), logs));
        let run = Run { scene: scene.clone(), agents: Rc::default(), orders: Rc::default(), trials: Rc::default() };
        if !site.drive(&mut world, run.clone().go(), RUN_TIME_MAX) {
            scene.find(Oracle::WayOut, format!("the run has not ended after {RUN_TIME_MAX:?}"));
        }
        world.take_broken().into_iter().for_each(|text| scene.find(Oracle::Invariants, text));
        let weaker_rewrites = std::mem::take(&mut scene.logs.applied().weaker_rewrites);
        weaker_rewrites.into_iter().for_each(|text| scene.find(Oracle::Invariants, format!("V7: {text}")));
        let errors = plinth_sim::take_logged_errors();
        let is_explained = |line: &String| {
            JUDGED_EVENTS.iter().any(|event| line.contains(event))
                || self.wrong_clocks.is_some() && ["clock_jump", "time_gap"].iter().any(|event| line.contains(event))
                || self.incidents.iter().any(|it| explains(it.woe, self, line))
                || tells_of_lost_kek(&scene, line)
        };
        for line in errors.into_iter().filter(|line| !is_explained(line)) {
            scene.find(Oracle::Invariants, format!("V15: {line}"));
        }
        let (mut seconds, now_ms) = (world.elapsed().as_secs(), world.now_ms());
        drop(world);
        let trials = run.trials.take();
        let restores = trials.len() as u64;
        for (trial, number) in trials.into_iter().zip(1..) {
            seconds += restore_into_new_cluster(&scene, trial, number, now_ms);
        }
        let applied = scene.logs.applied();
        Outcome {
            findings: scene.findings.take(),
            exemptions: scene.exemptions.take(),
            kinds: applied.kinds.iter().map(ToString::to_string).collect(),
            pairs: applied.pairs(),
            events: BTreeMap::new(),
            restores,
            seconds,
            trace: trace.hash().0,
        }
    }
}

/// Returns whether an incident explains an error that a node logs.
fn explains(woe: Woe, plan: &Plan, line: &str) -> bool {
    let expected: &[&str] = match woe {
        Woe::Fault(fault) if plinth_sim::explains(fault, line) => return true,
        // A failing disk keeps its damage until another takes its place, so an outage on top of it can fail a read.
        Woe::Fault(Fault::BitRot(_)) if line.contains("object cannot be read") => &["quarantined"],
        Woe::Fault(Fault::BitRot(_) | Fault::SickDisk(..)) => &["disk_failing", "disk_given_up"],
        Woe::KmsOutage => &["kms_failed"],
        Woe::DeadDisk(_) | Woe::LostDisks => {
            &["disk_given_up", "disk is missing", "backup_lacks_stripe", "object cannot be read"]
        }
        Woe::DisplacedStorage(_) => {
            &["disk_refused", "disk is missing", "disk_given_up", "backup_lacks_stripe", "object cannot be read"]
        }
        Woe::DisplacedVoter(_) => &["voter_refused"],
        Woe::WideOutage => &["disk_given_up"],
        Woe::LostMajority(_) => &["the KMS has no key", "kek_needed", "backup_lacks_stripe", "object cannot be read"],
        Woe::Fault(_) | Woe::RackOutage(_) | Woe::CheckedStop | Woe::HungDrive(_) if plan.gives_disks_up => {
            &["disk_given_up"]
        }
        _ => &[],
    };
    expected.iter().any(|text| line.contains(text))
}

/// Does a trial in a small new cluster. Returns its simulated seconds.
fn restore_into_new_cluster(scene: &Rc<Scene>, trial: Trial, number: u64, now_ms: u64) -> u64 {
    let mut setup =
        Setup::new(Shape { metas: 1, storages: 3, code: Code::new(2, 1), ..Shape::default() }, Speed::FLASH);
    setup.cluster = ClusterId(setup.cluster.0 + u128::from(number));
    setup.start_ms = now_ms;
    let trace = scene.site.trace.of_cluster(&format!("restore-{number}"));
    let (mut world, target) = Site::start(scene.plan.seed ^ number, setup, false, trace.clone());
    scene.logs.follow(&trace, target.clock.clone());
    target.signer.replace(scene.site.signer.borrow().clone());
    target.attributes.replace(scene.site.attributes.borrow().clone());
    let (judged, site) = (scene.clone(), target.clone());
    let work = async move {
        tokio::time::sleep(FOUNDING_TIME).await;
        trial.run(&judged, &site).await
    };
    if !target.drive(&mut world, work, RESTORE_TIME_MAX) {
        scene.find(Oracle::Restores, format!("restore {number} has not ended after {RESTORE_TIME_MAX:?}"));
    }
    world
        .take_broken()
        .into_iter()
        .for_each(|text| scene.find(Oracle::Invariants, format!("restore {number}: {text}")));
    world.elapsed().as_secs()
}

impl Run {
    async fn go(self) {
        let scene = &self.scene;
        let dice = Dice::new(scene.plan.seed, 2);
        if let Err(failure) = self.set_up(&dice).await {
            return scene.find(Oracle::WayOut, format!("the set-up fails: {failure}"));
        }
        if let Some(wrong) = scene.plan.wrong_clocks {
            nemesis::machines::boot_with_wrong_clocks(scene, &Dice::new(scene.plan.seed, 997), wrong).await;
        }
        let watched = scene.clone();
        tokio::task::spawn_local(async move { drives::watch(&watched, Dice::new(watched.plan.seed, 5)).await });
        if scene.plan.has_routine {
            let Run { scene, agents, .. } = self.clone();
            tokio::task::spawn_local(async move { agents.watch_midnights(&scene).await });
        }
        self.be_active().await;
        let status = way_out::settle(scene, &self.agents).await;
        scene.logs.applied().is_cleaning_up = true;
        self.agents.are_stopped.set(true);
        self.orders.reopen(scene).await;
        if status.is_some() {
            self.orders.check_uploads(scene, &clients::complete_uploads(scene, &dice).await);
        }
        data::check_all(scene).await;
        let Some(status) = status else { return };
        claims::check_redundancy(scene, &status).await;
        if let Some(failure) = claims::try_write(scene, &dice).await {
            scene.find(Oracle::WayOut, format!("the status is OK, but {failure}"));
        }
        let erased = match scene.plan.has_routine {
            true => {
                self.plan_promised_restores(&dice).await;
                None
            }
            false => self.plan_restores(&dice).await,
        };
        if let Some((agent, (coverage, erased))) = dice.choose(&self.agents.all()).zip(erased) {
            agent.verify(scene).await;
            in_place::restore(scene, &self.agents, &dice, &coverage, &erased).await;
            if let Err(error) = agent.suffer_damage(scene, &dice).await {
                scene.find(Oracle::Restores, format!("a damaged pack keeps {} from its work: {error}", agent.name));
            }
        }
        self.agents.revoke(scene).await;
        way_out::empty(scene).await;
    }

    async fn set_up(&self, dice: &Dice) -> Result<(), String> {
        let (scene, site) = (&self.scene, &self.scene.site);
        let key = site.insist("key create --yes").await.map_err(|error| error.to_string())?;
        site.signer.replace(Signer::new(text(&key.json, "access_key"), text(&key.json, "secret_key"), "us-east-1"));
        for node in &scene.plan.second_set {
            site.insist(&format!("raft add {} --set 2", site.name(*node))).await.map_err(|error| error.to_string())?;
        }
        site.await_access().await;
        clients::buckets::set_up(scene, dice).await?;
        if scene.plan.has(Feature::Backups) {
            self.agents
                .get_or_add(scene, 0)
                .await
                .grant(scene, None, false)
                .await
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Has clients, steps and incidents go on side by side.
    async fn be_active(&self) {
        let Run { scene, agents, orders, .. } = self;
        let (start, weather) = (Instant::now(), scene.plan.weather);
        scene.site.trace.note(format_args!("the active part begins"));
        scene.site.with_world(move |world| world.set_weather(weather)).await;
        let steps = scene.plan.steps.iter().map(|step| {
            let (actor, step) = (Actor::new(scene, agents, orders, step), *step);
            tokio::task::spawn_local(async move {
                sleep_until(start + step.begins).await;
                actor.await_entry(step.awaits).await;
                perform(&actor, step.act).await;
            })
        });
        let steps = join_all(Vec::from_iter(steps));
        let incidents = async {
            tokio::join!(nemesis::strike(scene, agents, start), sleep_until(start + scene.plan.active));
            scene.site.with_world(|world| world.set_weather(Weather::default())).await;
            scene.is_active.set(false);
        };
        let clients =
            (0..scene.plan.clients).map(|client| clients::work(scene, Dice::new(scene.plan.seed, 100 + client)));
        let ambush = (scene.plan.has_ambush && scene.plan.clients > 0)
            .then(|| ambush::lie_in_wait(scene, Dice::new(scene.plan.seed, 99)));
        tokio::join!(incidents, join_all(clients), join_all(ambush));
        // A step that still waits for a paused job or for room goes on beside the operator's remedies.
        let _ = tokio::time::timeout(STEPS_TIME_MAX, steps).await;
        scene.site.trace.note(format_args!("the active part has ended"));
    }

    /// Chooses three restores of times that the retention promises: one from the first repositories, and two from the copies alone.
    async fn plan_promised_restores(&self, dice: &Dice) {
        let Run { scene, agents, trials, .. } = self;
        let promised = agents.end_routines(scene).await;
        for (which, claim) in
            [(0, "the retention"), (1, "the retention of the copies"), (1, "the retention of the copies")]
        {
            let Some(at_ms) = dice.choose(&promised) else {
                return scene.find(Oracle::Restores, "the retention promises no time".into());
            };
            let repositories = agents.fork(which).await;
            trials.borrow_mut().push(Trial {
                claim,
                repositories,
                at_ms,
                includes_erased: false,
                forbidden: Vec::new(),
            });
        }
    }

    /// Judges erasures and shreds, and chooses up to three restores: of a drawn time, of a time that the status has named,
    /// and of what is left after a purge. Returns the backups from before the purge, and what no restore may yield.
    async fn plan_restores(&self, dice: &Dice) -> Option<(Coverage, Forbidden)> {
        let Run { scene, agents, orders, trials } = self;
        let erased = orders.check_erasures(scene, agents).await;
        let (shredded, scopes) = orders.check_shreds(scene).await;
        if agents.all().is_empty() {
            return None;
        }
        agents.back_up_all(scene, PullOptions::default()).await;
        let coverage = Coverage::of(agents.fork(0).await).await;
        let trial = |claim, coverage: &Coverage, at_ms, forbidden| Trial {
            claim,
            repositories: coverage.at(at_ms, |_| true),
            at_ms,
            includes_erased: false,
            forbidden,
        };
        let copies = Coverage::of(agents.fork(1).await).await;
        let drawn_ms =
            coverage.earliest_ms().and_then(|from_ms| coverage.latest_ms(dice.within(from_ms..scene.now_ms())));
        match (copies.latest_ms(u64::MAX).filter(|_| dice.one_in(2)), drawn_ms) {
            (Some(at_ms), _) => trials.borrow_mut().push(trial("the copies", &copies, at_ms, Vec::new())),
            (None, Some(at_ms)) => {
                trials.borrow_mut().push(trial("the repositories", &coverage, at_ms, erased.clone()))
            }
            (None, None) => {}
        }
        let noted_ms =
            agents.noted.get().filter(|(_, prunes)| *prunes == agents.prunes.get().0).map(|(at_ms, _)| at_ms);
        let noted_ms = noted_ms.filter(|_| agents.all().iter().all(|agent| !agent.has_new_stores.get()));
        match noted_ms.or(agents.restorable_ms(scene).await) {
            Some(at_ms) => trials.borrow_mut().push(trial("the status", &coverage, at_ms, erased.clone())),
            None => scene.find(
                Oracle::WayOut,
                "the status names no restorable time, although each agent has just backed up".into(),
            ),
        }
        if erased.is_empty() && shredded.is_empty() {
            return Some((coverage, erased));
        }
        match agents.purge(scene, &scopes).await {
            Ok(true) => orders.confirm_purge(scene, agents).await,
            failed => {
                scene.find(Oracle::WayOut, format!("the purge is not complete: {failed:?}"));
                return None;
            }
        }
        let purged = Coverage::of(agents.fork(dice.below(2) as usize).await).await;
        if let Some(at_ms) = purged.latest_ms(u64::MAX) {
            let trial = trial("purged repositories", &purged, at_ms, [without_kept(&erased), shredded].concat());
            trials.borrow_mut().push(Trial { includes_erased: true, ..trial });
        }
        Some((coverage, erased))
    }
}
