//! Runs the plan of two sites: the set-up, the steps, and an ending in which the operators make the sites equal.

use super::line::{Condition, Line};
use super::objects;
use super::plan::{NAMES, PairPlan, TABLES};
use super::sides::{BUCKET, Pair, Side, within};
use super::steps::{ObjectWork, Step, TableWork};
use super::tables::Table;
use super::tagged::TAGGED_KEY;
use super::whole_tables::Warning;
use crate::commands::text;
use crate::dice::{Dice, seed_secrets};
use crate::findings::Oracle;
use crate::plan::START_MS;
use crate::run::Outcome;
use crate::s3::{Door, Request};
use crate::site::Site;
use plinth_protocol::ClusterId;
use plinth_protocol::stripe::Code;
use plinth_sigv4::Signer;
use plinth_sim::{CLIENT_NODE, Setup, Shape, Speed, Trace, World};
use std::rc::Rc;
use std::time::Duration;

/// How long a run may take in simulated time.
const RUN_TIME_MAX: Duration = Duration::from_secs(2_400);
/// The length of a day for the lifecycle rule, in milliseconds.
const DAY_MS: u64 = 4_000;
/// How long two sound sites may take to become equal.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(120);
/// The pause between two looks at the sites during a wait.
const WATCH_EVERY: Duration = Duration::from_secs(2);
/// The rule that the manual recommends for a warehouse with versioning.
const RULE: &str = "<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter></Filter>\
    <NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>\
    <Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration></Rule></LifecycleConfiguration>";
const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";

impl PairPlan {
    /// Runs the plan. The same plan gives the same trace, in a new process.
    pub fn run(&self, trace: Trace) -> Outcome {
        seed_secrets(self.seed);
        plinth_sim::listening(&trace.clone(), || self.run_on(&trace))
    }

    /// Starts the smallest cluster that has stripes.
    fn start_side(&self, site: usize, doors: &[Door; 2], trace: &Trace) -> (World, Side) {
        let seed = Dice::new(self.seed, 10 + site as u64).draw();
        let line = Line::to(doors[1 - site].clone(), seed);
        let shape = Shape { metas: 1, storages: 3, code: Code::new(2, 1), ..Shape::default() };
        let mut setup = Setup::new(shape, Speed::FLASH);
        setup.cluster = ClusterId(setup.cluster.0 + site as u128);
        setup.start_ms = START_MS;
        setup.day_ms = DAY_MS;
        setup.limits.flush_ms = 10_000;
        setup.site_dialer = Some(line.dialer());
        let (world, started) =
            Site::start_behind(doors[site].clone(), seed, setup, false, trace.of_cluster(NAMES[site]));
        for node in world.nodes().into_iter().chain([CLIENT_NODE]) {
            world.set_skew(node, self.skews_ms[site] as i64);
        }
        (world, Side { site: started, line, is_lost: false.into(), snapshots: Default::default() })
    }

    fn run_on(&self, trace: &Trace) -> Outcome {
        let doors = [Door::default(), Door::default()];
        let (mut first_world, first) = self.start_side(0, &doors, trace);
        let (mut second_world, second) = self.start_side(1, &doors, trace);
        let pair = Rc::new(Pair {
            plan: self.clone(),
            sides: [first, second],
            history: Default::default(),
            findings: Default::default(),
            exemptions: Default::default(),
            events: Default::default(),
            folder: tempfile::tempdir().expect("a temporary folder can be made"),
        });
        let mut sites = [(&*pair.sides[0].site, &mut first_world), (&*pair.sides[1].site, &mut second_world)];
        let running = pair.clone();
        if !Site::drive_together(&mut sites, async move { running.go().await }, RUN_TIME_MAX) {
            pair.find(Oracle::WayOut, format!("the run has not ended after {RUN_TIME_MAX:?}"));
        }
        for broken in sites.iter_mut().flat_map(|(_, world)| world.take_broken()) {
            pair.find(Oracle::Invariants, broken);
        }
        for line in plinth_sim::take_logged_errors() {
            pair.find(Oracle::Invariants, format!("V15: {line}"));
        }
        Outcome {
            findings: pair.findings.take(),
            exemptions: pair.exemptions.take(),
            events: pair.events.take(),
            seconds: first_world.elapsed().as_secs(),
            trace: trace.hash().0,
            ..Outcome::default()
        }
    }
}

impl Pair {
    /// Does the whole run, up to the first step that breaks a promise.
    async fn go(&self) {
        if self.set_up().await.is_none() {
            return self.find(Oracle::WayOut, "the set-up fails".into());
        }
        for (number, step) in &self.plan.steps {
            self.sides[0].site.trace.note(format_args!("STEP {number}: {step:?}"));
            self.perform(*step, &Dice::new(self.plan.seed, 1_000 + *number as u64)).await;
            // These steps take no time, so that the next one can meet what has just begun.
            if !matches!(step, Step::Line { .. } | Step::AwaitFollowing(_) | Step::AwaitReplicas(_)) {
                self.look().await;
            }
            if !self.findings.borrow().is_empty() {
                return;
            }
        }
        if let Err(what) = self.end().await {
            let status = self.status(self.standby().await.unwrap_or(0)).await.map(|it| it.0.to_string());
            self.find(Oracle::WayOut, format!("{what}; the status is {}", status.unwrap_or_default()));
        }
    }

    async fn look(&self) {
        for site in (0..2).filter(|site| !self.sides[*site].is_lost.get()) {
            self.check_tables(site, Warning::default()).await;
            self.check_status(site).await;
            self.check_standby_tables(site).await;
            self.read_tagged(site).await;
        }
    }

    /// Lets time pass, and looks at the sites in between.
    async fn wait(&self, time: Duration) {
        let end = tokio::time::Instant::now() + time;
        while tokio::time::Instant::now() + WATCH_EVERY < end {
            tokio::time::sleep(WATCH_EVERY).await;
            self.look().await;
        }
        tokio::time::sleep_until(end).await;
    }

    async fn set_up(&self) -> Option<()> {
        let source = &self.sides[0].site;
        let key = source.insist("key create --yes").await.ok()?;
        for side in &self.sides {
            side.site.signer.replace(Signer::new(
                text(&key.json, "access_key"),
                text(&key.json, "secret_key"),
                "us-east-1",
            ));
        }
        source.await_access().await;
        let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        let mut requests = vec![("", ""), ("?versioning", versioning)];
        requests.extend(self.plan.has_rule.then_some(("?lifecycle", RULE)));
        requests.extend(self.plan.has_tagged.then_some(("?object-lock", LOCK)));
        for (query, body) in requests {
            let request = Request::new("PUT", format!("/{BUCKET}{query}")).body(body).with_md5();
            source.s3_insisting(&request).await.is_done().then_some(())?;
        }
        let dice = Dice::new(self.plan.seed, 2);
        for folder in &TABLES[..2] {
            Table { pair: self, site: 0, folder }.work(&dice, TableWork::Append).await?;
        }
        for work in [ObjectWork::Create, ObjectWork::Create, ObjectWork::Overwrite] {
            objects::work(self, &dice, 0, work).await?;
        }
        if self.plan.has_tagged {
            self.write(0, TAGGED_KEY, objects::content(&dice)).await?;
            self.hold(0, true).await?;
        }
        self.pair(0).await?;
        self.await_complete(1, SETTLE_TIME_MAX).await.then_some(())?;
        if !dice.one_in(3) {
            self.accept(1, false).await;
        }
        Some(())
    }

    async fn perform(&self, step: Step, dice: &Dice) {
        let is_up = |site: usize| !self.sides[site].is_lost.get();
        match step {
            Step::Table { site, table, work } if self.accepts_writes(site).await => {
                Table { pair: self, site, folder: TABLES[table] }.work(dice, work).await;
            }
            Step::Object { site, work } if self.accepts_writes(site).await => {
                _ = objects::work(self, dice, site, work).await
            }
            Step::Wait(time) => self.wait(time).await,
            Step::CatchUp => _ = self.catch_up().await,
            Step::Line { from, condition } => self.sides[from].line.set(condition),
            Step::Lose(site) => self.lose(site).await,
            Step::Start(site) => self.start(site).await,
            Step::Crash { site, is_gateway } if is_up(site) => self.crash(site, is_gateway).await,
            Step::AwaitFollowing(site) => self.await_following(site).await,
            Step::AwaitReplicas(site) => self.await_replicas(site).await,
            Step::FailOver(site) => _ = self.fail_over(site).await,
            Step::FailBack { site, may_leave_gaps } => _ = self.fail_back(site, may_leave_gaps).await,
            Step::BusyFailBack(site) => _ = self.fail_back_busy(dice, site).await,
            Step::Rush { site, unpairs } => _ = self.rush(site, unpairs).await,
            Step::Retry(site) => self.retry(site).await,
            Step::Accept(site) => _ = self.accept(site, false).await,
            Step::Unpair(site) => _ = self.unpair(site).await,
            Step::Pair { source } => _ = self.pair(source).await,
            Step::Split(site) if is_up(site) => self.split(dice, site).await,
            Step::Snapshot(site) if is_up(site) => self.snapshot(site).await,
            Step::Table { .. } | Step::Object { .. } | Step::Crash { .. } | Step::Split(_) | Step::Snapshot(_) => {}
        }
    }

    /// Heals everything, and makes sure that there is a pair. Returns its standby.
    async fn heal(&self) -> Result<usize, &'static str> {
        for site in 0..2 {
            self.sides[site].line.set(Condition::Sound);
            self.start(site).await;
            self.delete_snapshots(site).await;
        }
        if self.status(0).await.is_none() || self.status(1).await.is_none() {
            self.unpair(0).await;
            self.unpair(1).await;
            self.pair(0).await;
        }
        within(SETTLE_TIME_MAX, async || self.standby().await.is_some()).await;
        self.standby().await.ok_or("no site follows the other")
    }

    /// Moves the writes to and fro, so that each site sends what only it has. Then the operators accept what still waits, and
    /// the sites must be equal.
    async fn end(&self) -> Result<(), &'static str> {
        self.sides[0].site.trace.note(format_args!("STEP the ending"));
        let mut standby = self.heal().await?;
        let dice = Dice::new(self.plan.seed, 3);
        for round in 0..3 {
            // That closes the gaps of a legal hold which the standby has refused to lift.
            self.hold(1 - standby, true).await;
            self.retry(1 - standby).await;
            self.await_complete(standby, SETTLE_TIME_MAX).await.then_some(()).ok_or("the standby is not complete")?;
            self.look().await;
            if round > 0 {
                self.check_returned(1 - standby).await;
                // After that, no table uses a file that either site has erased.
                for folder in TABLES {
                    Table { pair: self, site: 1 - standby, folder }.work(&dice, TableWork::Compact).await;
                }
                self.accept(1 - standby, true).await;
                self.await_complete(standby, SETTLE_TIME_MAX).await;
            }
            self.accept(standby, round > 0).await;
            if round < 2 {
                self.fail_back(standby, true).await.ok_or("the failback fails")?;
                standby = 1 - standby;
            }
        }
        for site in 0..2 {
            self.repeat_erasures(site).await;
            self.erase_latecomers(site).await;
            self.erase_untold(site).await;
        }
        self.erase_spared(1 - standby).await;
        let has_no_gap = async || {
            self.accept(standby, true).await;
            self.status(standby).await.is_some_and(|it| it.list("gaps").is_empty() && it.list("changes").is_empty())
        };
        within(SETTLE_TIME_MAX, has_no_gap).await.then_some(()).ok_or("gaps remain")?;
        self.await_complete(standby, SETTLE_TIME_MAX).await.then_some(()).ok_or("the standby is not complete")?;
        self.look().await;
        for site in 0..2 {
            self.check_versions(site, true).await;
            self.check_erased(site).await;
            self.count_unsent(site).await;
        }
        Ok(())
    }
}
