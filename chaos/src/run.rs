//! `Run`: the interface through which a scenario injects and heals faults, waits for promised behaviour, checks that a
//! fault was seen, and measures.

pub(crate) mod abort;
pub(crate) mod conduct;
pub(crate) mod options;
pub(crate) mod safety;
pub(crate) mod series;

use crate::clock::{lock, poll};
use crate::cluster::census::{self, Count};
use crate::cluster::operator::{Operator, each, summary, text};
use crate::cluster::{Cluster, Node, Role};
use crate::disk::Proof;
use crate::driver::keeper::Request;
use crate::driver::local::Local;
use crate::driver::{Driver, founding};
use crate::error::{Error, Result};
use crate::fault::Fault;
use crate::figures::{Requests, percentile};
use crate::net::Network;
use crate::report::{Behaviour, Note, Report, Span};
use crate::s3::Access;
use crate::workload::{Client, Clients, Load, Manner, Recorder};
use abort::Watch;
use options::Options;
use rand::RngExt;
use rand::rngs::StdRng;
use safety::unsteady;
use std::collections::BTreeSet;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Faults of a cluster that ends with the run need no early expiry.
const OWN_EXPIRY: Duration = Duration::from_secs(24 * 3600);
const ABORT_CHECK_EVERY: Duration = Duration::from_millis(100);
const STEP_ATTEMPTS: u32 = 10;
/// Repair yields to clients. On a busy machine it may not catch up with them, so the load pauses after this time.
const SETTLES_UNDER_LOAD_SECONDS: f64 = 20.0;
/// Clients that read everything back.
const READERS: usize = 8;

/// Where the lines of a run go: to the terminal, or to a text while other runs go on beside it.
#[derive(Clone)]
pub(crate) struct Say(pub(crate) Option<Arc<Mutex<String>>>);

impl Say {
    pub(crate) fn line(&self, text: &str) {
        match &self.0 {
            Some(kept) => lock(kept).extend([text, "\n"]),
            // A closed output must not keep a run from healing.
            None => drop(writeln!(std::io::stdout(), "{text}")),
        }
    }
}

/// A fault that is in force.
#[must_use]
pub(crate) struct Held {
    number: u64,
    span: usize,
    /// When the driver had carried it out.
    pub(crate) since: f64,
}

pub(crate) struct Run {
    pub(crate) say: Say,
    /// Whether the cluster goes on when this process is dead.
    pub(crate) outlives: bool,
    pub(crate) options: Options,
    pub(crate) cluster: Cluster,
    pub(crate) operator: Operator,
    pub(crate) driver: Box<dyn Driver>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) access: Access,
    pub(crate) report: Report,
    /// Draws targets and times. Nothing that depends on timing draws from it.
    pub(crate) rng: StdRng,
    pub(crate) watch: Option<Watch>,
    pub(crate) clients: Option<Clients>,
    pub(crate) clients_made: u32,
    pub(crate) was_paused: bool,
    /// When the load was steady and the scenario began.
    pub(crate) began: f64,
    /// Faults that a probe has seen.
    pub(crate) seen: u32,
    pub(crate) proofs: Vec<Proof>,
    /// Nodes that the scenario's faults may make end by themselves.
    pub(crate) may_exit: BTreeSet<String>,
    /// Disks, by their folders, whose drives have lied. Their journals keep gaps, which `plinth fsck` names.
    pub(crate) with_gaps: Vec<std::path::PathBuf>,
    /// Codes of `plinth status` that don't make the cluster unsteady for now.
    pub(crate) expected: Vec<&'static str>,
}

impl Run {
    pub(crate) fn now(&self) -> f64 {
        self.recorder.clock.seconds()
    }

    pub(crate) fn patience(&self) -> Duration {
        Duration::from_secs(self.options.patience)
    }

    fn print(&self, text: &str) {
        self.say.line(&format!("{:9.3}  {text}", self.now()));
    }

    pub(crate) fn note(&mut self, text: impl Into<String>) {
        let note = Note { at: self.now(), text: text.into() };
        self.print(&note.text);
        self.report.notes.push(note);
    }

    /// Whether a round with this number, from 0, is to be made: the first `least` always are.
    pub(crate) fn goes_on(&self, round: usize, least: usize) -> bool {
        round < least.max(self.options.rounds.unwrap_or(0).into())
            || self.now() - self.began < self.options.duration as f64
    }

    /// Returns a part of the run's duration, for a fault that just lasts. It ends well before it would expire.
    pub(crate) fn share(&self, parts: u32) -> f64 {
        (self.options.duration as f64 / f64::from(parts)).min(self.expiry().as_secs_f64() / 2.0)
    }

    fn expiry(&self) -> Duration {
        if self.outlives { Duration::from_secs(self.options.expiry) } else { OWN_EXPIRY }
    }

    /// Lets the load run.
    pub(crate) fn hold(&self, seconds: f64) -> Result<()> {
        let end = Instant::now() + Duration::from_secs_f64(seconds.max(0.0));
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            abort::check(self.watch.as_ref())?;
            std::thread::sleep(left.min(ABORT_CHECK_EVERY));
        }
        Ok(())
    }

    pub(crate) fn inject(&mut self, fault: Fault) -> Result<Held> {
        abort::check(self.watch.as_ref())?;
        let (ordered, span) = (self.now(), self.report.faults.len());
        self.print(&format!("FAULT {fault}"));
        self.report.faults.push(Span { what: fault.to_string(), began: ordered, ended: f64::INFINITY });
        let number = self.driver.inject(&fault, self.expiry())?;
        let since = self.now();
        for node in fault.ends() {
            if self.cluster.node(node)?.readiness().is_some() {
                return Err(Error::Unproved(format!("{node} still answers after: {fault}")));
            }
            self.seen += 1;
        }
        Ok(Held { number, span, since })
    }

    /// Waits until a fault has hit something, if the driver can tell, or for the run's patience.
    pub(crate) fn await_hit(&self, held: &Held) -> Result<()> {
        self.wait(|run| (run.driver.hits(held.number) != Some(0)).then_some(())).map(drop)
    }

    /// Repeats a step that depends on timing until it says that it has met its moment. It gets its number, from 1.
    pub(crate) fn try_until(&mut self, what: &str, mut step: impl FnMut(&mut Run, u32) -> Result<bool>) -> Result<()> {
        for attempt in 1..=STEP_ATTEMPTS {
            if step(self, attempt)? {
                return self.see(what, |_| true);
            }
        }
        Err(Error::Unproved(format!("not in {STEP_ATTEMPTS} attempts: {what}")))
    }

    /// Heals a fault once it has hit something, and returns when that began.
    pub(crate) fn heal(&mut self, held: Held) -> Result<f64> {
        self.await_hit(&held)?;
        let (began, expiry) = (self.now(), self.expiry().as_secs_f64());
        let healed = self.driver.heal(held.number)?;
        let Span { what, ended, .. } = &mut self.report.faults[held.span];
        *ended = began.min(held.since + expiry);
        let what = what.clone();
        self.proofs.extend(healed.proofs);
        match healed.hits {
            Some(0) => return Err(Error::Unproved(format!("this has hit nothing: {what}"))),
            Some(hits) => {
                self.seen += 1;
                self.note(format!("healed after {hits} hits"));
            }
            None => self.print("healed"),
        }
        Ok(began)
    }

    /// Ends a fault that another one has overtaken, such as the pause of a node that was killed since.
    pub(crate) fn dismiss(&mut self, held: Held) -> Result<()> {
        self.report.faults[held.span].ended = self.now();
        self.driver.heal(held.number).map(drop)
    }

    /// Has clients of the scenario be the fault while `work` runs. Returns when that began and ended.
    pub(crate) fn during(&mut self, what: String, work: impl FnOnce(&mut Run) -> Result<()>) -> Result<(f64, f64)> {
        let (began, span) = (self.now(), self.report.faults.len());
        self.print(&format!("FAULT {what}"));
        self.report.faults.push(Span { what, began, ended: f64::INFINITY });
        work(self)?;
        self.report.faults[span].ended = self.now();
        Ok((began, self.now()))
    }

    /// Has a fault last for some seconds.
    pub(crate) fn suffer(&mut self, fault: Fault, seconds: f64) -> Result<(f64, f64)> {
        let held = self.inject(fault)?;
        self.hold(seconds)?;
        Ok((held.since, self.heal(held)?))
    }

    /// Does something to the files of stopped nodes.
    pub(crate) fn while_stopped<T>(&mut self, nodes: &[&str], work: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let held = self.inject(Fault::Stop(nodes.iter().map(ToString::to_string).collect()))?;
        let done = work(self)?;
        self.heal(held).map(|_| done)
    }

    fn wait<T>(&self, mut ask: impl FnMut(&Run) -> Option<T>) -> Result<Option<T>> {
        let answer = poll(self.patience(), || match abort::check(self.watch.as_ref()) {
            Ok(()) => ask(self).map(Ok),
            Err(error) => Some(Err(error)),
        });
        answer.transpose()
    }

    fn in_vain(&self, what: &str) -> String {
        let status = self.operator.status().map_or_else(|error| error.to_string(), |status| summary(&status));
        format!("not within {} s: {what}. Status: {status}", self.options.patience)
    }

    /// Waits for what the cluster promises to do by itself.
    pub(crate) fn promise<T>(&self, what: &str, ask: impl FnMut(&Run) -> Option<T>) -> Result<T> {
        self.wait(ask)?.ok_or_else(|| Error::Broken(self.in_vain(what)))
    }

    /// The same for a condition, which is noted. Returns the time.
    pub(crate) fn expect(&mut self, what: &str, mut holds: impl FnMut(&Run) -> bool) -> Result<f64> {
        self.promise(what, |run| holds(run).then_some(()))?;
        self.note(what);
        Ok(self.now())
    }

    /// Waits for the sign that a fault is in force. Without it the run proves nothing.
    pub(crate) fn see(&mut self, what: &str, mut holds: impl FnMut(&Run) -> bool) -> Result<()> {
        self.wait(|run| holds(run).then_some(()))?.ok_or_else(|| Error::Unproved(self.in_vain(what)))?;
        self.seen += 1;
        self.note(format!("seen: {what}"));
        Ok(())
    }

    /// Gives an operator's command, again and again until the cluster takes it.
    pub(crate) fn request(&mut self, words: &[&str]) -> Result<serde_json::Value> {
        let mut refusal = Error::Tool(String::new());
        let answer = self.wait(|run| run.operator.ask(words).map_err(|error| refusal = error).ok())?;
        let answer = answer.ok_or_else(|| Error::Broken(self.in_vain(&refusal.to_string())))?;
        self.note(format!("plinth {}", words.join(" ")));
        Ok(answer)
    }

    /// Whether `plinth status` gives a reason with this code now.
    pub(crate) fn reports(&self, code: &str) -> bool {
        self.operator.status().is_ok_and(|status| crate::cluster::operator::has_code(&status, code))
    }

    /// Returns the state of a `node` or a `disk`.
    pub(crate) fn state(&self, kind: &str, name: &str) -> Option<String> {
        self.operator.row(kind, name).map(|row| text(&row["state"]))
    }

    /// Waits until every node says that it is ready, and returns the time.
    pub(crate) fn all_ready(&mut self) -> Result<f64> {
        for node in &self.cluster.nodes {
            self.promise(&format!("{} is ready", node.name), |_| node.readiness().filter(|is_ready| *is_ready))?;
        }
        Ok(self.now())
    }

    /// Waits until the cluster is healthy and lacks no fragment, and returns the time.
    pub(crate) fn settle(&mut self) -> Result<f64> {
        const STEADY: &str = "the cluster is healthy and owes nothing";
        self.all_ready()?;
        let is_steady =
            |run: &Run| run.operator.status().is_ok_and(|status| unsteady(&status, &run.expected).is_none());
        let until = self.now() + SETTLES_UNDER_LOAD_SECONDS;
        let is_slow = |run: &Run| if is_steady(run) { Some(false) } else { (run.now() > until).then_some(true) };
        let pauses = self.clients.is_some() && self.wait(is_slow)? != Some(false);
        if pauses {
            self.pause_load();
        }
        if self.clients.is_none() {
            self.promise(STEADY, |run| is_steady(run).then_some(()))?;
        }
        self.note(STEADY);
        if pauses {
            self.start_load()?;
        }
        Ok(self.now())
    }

    /// Between two faults. A cluster that is not the run's own gets its full redundancy back first.
    pub(crate) fn recover(&mut self) -> Result<f64> {
        if self.options.against.is_some() { self.settle() } else { self.all_ready() }
    }

    /// Has censuses rebuild what a fault has destroyed without the cluster's knowledge, until one finds nothing.
    pub(crate) fn rebuild(&mut self) -> Result<Count> {
        let count = self.promise("a census finds nothing missing", |run| {
            census::online(&run.operator).ok().filter(|count| !count.is_damaged)
        })?;
        self.note(format!("census: {}", count.text));
        Ok(count)
    }

    pub(crate) fn requests(&self) -> Requests {
        Requests(lock(&self.recorder.samples).clone())
    }

    /// The requests before the scenario began.
    pub(crate) fn healthy(&self) -> Requests {
        self.requests().begun(0.0, self.began)
    }

    /// Waits until a PUT to the storage nodes that began after a time has succeeded. Returns the seconds since then.
    pub(crate) fn writes_resume(&mut self, since: f64) -> Result<f64> {
        let is_stored = self.options.load.object_size.is_none_or(|size| size > 4096);
        self.promise("writes go on", |run| {
            run.requests()
                .that(|one| one.verb == plinth_history::Verb::Put && one.is_stored == is_stored)
                .resumed(since)
        })
    }

    /// Returns the leader of the shard with the run's bucket, and its term.
    pub(crate) fn leader(&self) -> Result<(String, u64)> {
        self.promise("the bucket's shard has a leader", Run::leader_now)
    }

    pub(crate) fn leader_now(&self) -> Option<(String, u64)> {
        self.operator.leader(self.operator.row("bucket", &self.recorder.bucket)?["shard"].as_u64()?)
    }

    pub(crate) fn pick(&mut self, role: Role) -> String {
        self.pick_but(role, "")
    }

    pub(crate) fn pick_but(&mut self, role: Role, but: &str) -> String {
        let mut nodes = self.cluster.of_role(role);
        nodes.retain(|node| node != but);
        nodes.swap_remove(self.rng.random_range(0..nodes.len()))
    }

    pub(crate) fn all_but(&self, nodes: &[String]) -> Vec<String> {
        self.cluster.names().into_iter().filter(|name| !nodes.contains(name)).collect()
    }

    pub(crate) fn seed(&mut self) -> u64 {
        self.rng.random()
    }

    /// Adds a row to the behaviour table. A target that is missed is printed, and fails no run.
    pub(crate) fn measure(&mut self, situation: &str, measured: String, target: &str, met: Option<bool>) {
        self.report.behaviour.push(Behaviour { situation: situation.into(), measured, target: target.into(), met });
    }

    /// Adds a row of times, of which the longest has a target.
    pub(crate) fn measure_times(&mut self, situation: &str, seconds: &[f64], longest_max: Option<f64>) {
        let [Some(median), Some(longest)] = [0.5, 1.0].map(|share| percentile(seconds, share)) else { return };
        let measured = match seconds.len() {
            1 => format!("{longest:.2} s"),
            count => format!("median {median:.2} s, longest {longest:.2} s of {count}"),
        };
        let target = longest_max.map(|most| format!("≤ {most} s")).unwrap_or_default();
        self.measure(situation, measured, &target, longest_max.map(|most| longest <= most));
    }

    /// Adds a row that compares the 99th percentile of some requests during a fault with that before the scenario.
    pub(crate) fn measure_p99(
        &mut self,
        situation: &str,
        of: fn(&Requests) -> Requests,
        during: (f64, f64),
        most: f64,
    ) {
        let (healthy, hurt) = (of(&self.healthy()), of(&self.requests().begun(during.0, during.1)));
        let Some((before, now)) = healthy.latency_ms(0.99).zip(hurt.latency_ms(0.99)) else { return };
        let measured = format!("{now:.0} ms, {:.1} × healthy; {} succeed", now / before, hurt.success_text());
        self.measure(situation, measured, &format!("≤ {most} ×"), Some(now <= most * before));
    }

    /// Starts more clients, which run until they are dropped.
    pub(crate) fn more_load(&mut self, load: &Load) -> Result<Clients> {
        let first = self.clients_made.next_multiple_of(4);
        self.clients_made = first + load.clients;
        Clients::start(&self.recorder, &self.access, load, first, self.options.seed)
    }

    pub(crate) fn start_load(&mut self) -> Result<()> {
        self.clients = Some(self.more_load(&self.options.load.clone())?);
        Ok(())
    }

    /// Stops the load until it is started again.
    pub(crate) fn pause_load(&mut self) {
        (self.clients, self.was_paused) = (None, true);
        self.note("the load pauses");
    }

    /// Returns a client for the scenario's own requests. They are in the history, and not measured.
    pub(crate) fn client(&mut self) -> Client {
        self.clients_made += 1;
        Client::new(&self.recorder, &self.access, self.clients_made - 1, Manner::Unmeasured, self.options.seed)
    }

    /// Reads every key that any request has named, and returns how many there are.
    pub(crate) fn read_back(&mut self) -> Result<usize> {
        let (keys, patience) = (self.recorder.keys(), self.patience());
        let readers: Vec<Client> = (0..READERS).map(|_| self.client()).collect();
        let read = |mut client: Client, share: &[String]| {
            let mut is_read =
                |key: &String| poll(patience, || client.get(key).map(drop).or(abort::check(None).err().map(drop)));
            share.iter().find(|key| is_read(key).is_none()).cloned()
        };
        let unreadable = std::thread::scope(|scope| {
            let shares = readers.into_iter().zip(keys.chunks(keys.len().div_ceil(READERS).max(1)));
            let threads: Vec<_> = shares.map(|(client, share)| scope.spawn(move || read(client, share))).collect();
            threads.into_iter().filter_map(|thread| thread.join().expect("a reader does not panic")).min()
        });
        abort::check(None)?;
        unreadable.map_or(Ok(keys.len()), |key| Err(Error::Broken(self.in_vain(&format!("{key} can be read")))))
    }

    pub(crate) fn keeper(&self) -> Local {
        Local(self.cluster.folder.clone())
    }

    /// Returns a machine of the run's own cluster that has no node.
    pub(crate) fn spare(&self) -> Result<&'static str> {
        let name = founding::SPARES.into_iter().find(|name| !self.cluster.node_folder(name).exists());
        name.ok_or_else(|| Error::Tool("no machine is left for a new node".into()))
    }

    /// Admits a new node to the run's own cluster and starts it. Without a `domain` it is its own. Returns its name.
    pub(crate) fn join(&mut self, role: Role, domain: Option<&str>) -> Result<String> {
        let name = self.spare()?;
        let address = Network::open(&self.cluster.folder)?.address(name)?;
        let roles = if role == Role::Meta { "meta" } else { "storage" };
        let token = self.request(&["cluster", "token", "create", "--roles", roles])?;
        let (folder, file) = (self.cluster.node_folder(name), self.cluster.folder.join("token"));
        std::fs::write(&file, text(&token["token"]))?;
        let (meta, health) = (text(&token["meta"]), format!("{address}:9002"));
        let options = format!(
            "join --meta {meta} --roles {roles} --name {name} --listen {address}:9001 --health {health} \
             --segment-mib 16 --domain {}",
            domain.unwrap_or(name)
        );
        let paths = ["--token-file", &file.to_string_lossy(), "--data", &folder.to_string_lossy()].map(String::from);
        let words: Vec<&str> = options.split(' ').chain(paths.iter().map(String::as_str)).collect();
        Network::open(&self.cluster.folder)?.within(name, || Ok(self.operator.ask(&words)))??;
        founding::install(&self.cluster, name, &self.cluster.plinth)?;
        self.keeper().request::<()>(&Request::Adopt(name.into()))?;
        let (name, address, data) = (name.to_string(), Some(address.into()), Some(folder));
        let node = Node {
            name: name.clone(),
            roles: vec![role],
            health,
            s3: None,
            address,
            login: None,
            unit: None,
            mount: None,
            data,
        };
        self.cluster.nodes.push(node);
        self.note(format!("{name} has joined as {roles}"));
        Ok(name)
    }

    /// Kills a node of the run's own cluster for good.
    pub(crate) fn abandon(&mut self, node: &str) -> Result<()> {
        self.keeper().request::<()>(&Request::Abandon(node.into()))?;
        self.cluster.nodes.retain(|other| other.name != node);
        self.note(format!("{node} is gone for good"));
        Ok(())
    }

    /// Makes a key of an account, which ends after an hour. Returns its id too.
    pub(crate) fn new_key(&mut self, account: &str) -> Result<(String, Access)> {
        let key = self.request(&["key", "create", "--account", account, "--expires-in", "1h"])?;
        Ok((text(&key["access_key"]), Access::of(&self.cluster, &key)))
    }

    /// Whether `plinth fsck` names damage in a part of a stopped node.
    pub(crate) fn fsck_names(&self, node: &str, part: &str) -> Result<bool> {
        let checked = self.operator.ask(&["fsck", &self.cluster.store(node)?.to_string_lossy()])?;
        Ok(each(&checked["problems"]).any(|problem| problem["part"] == part))
    }
}
