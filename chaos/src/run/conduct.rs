//! The phases of one chaos run, in order: safety checks, steady state, the scenario, healing, the checks, the report.

use crate::clock::{Clock, lock, unix_ms};
use crate::cluster::census;
use crate::cluster::logs;
use crate::cluster::operator::{Operator, text};
use crate::cluster::{Cluster, DriverName};
use crate::driver::founding::locate;
use crate::driver::keeper::Request;
use crate::driver::local::Made;
use crate::error::{Doing, Error, Result};
use crate::report::{self, Finding, Report, Verdict};
use crate::run::abort::{self, Watch};
use crate::run::options::Options;
use crate::run::safety::{self, Tenant};
use crate::run::{Run, Say};
use crate::s3::S3;
use crate::scenario::Scenario;
use crate::workload::Recorder;
use plinth_history::{Bounds, History, Violation};
use rand::SeedableRng;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long the load runs before the first fault. Figures "before" come from this time.
const STEADY_SECONDS: f64 = 5.0;
/// What nodes hold for requests. Without requests each is 0.
const HELD_BYTES: [&str; 3] =
    ["plinth_storage_in_flight_bytes", "plinth_client_write_bytes_held", "plinth_client_read_bytes_held"];
/// What a run may take beyond three times its duration, for its key and its lock.
const LOCK_MARGIN: Duration = Duration::from_secs(3600);

/// What belongs to one call of the program and not to the run that it makes.
pub(crate) struct Call<'c> {
    pub(crate) folder: &'c Path,
    /// Act on a cluster that is not local.
    pub(crate) yes: bool,
    /// Leave the run's own cluster running.
    pub(crate) keep: bool,
    pub(crate) say: Say,
}

/// Makes a run. There is no report if it was refused before it began, or was a dry run.
pub(crate) fn conduct(scenario: &Scenario, mut options: Options, call: &Call) -> Result<Option<Report>> {
    let (cluster, _made) = match &options.against {
        Some(file) => (Cluster::read(file)?, None),
        None => {
            options.binary = locate(&options.binary)?;
            options.binary_old = options.binary_old.as_deref().map(locate).transpose()?;
            let name = call.folder.file_name().unwrap_or_default().display();
            let folder = std::env::temp_dir().join(format!("plinth-chaos-{}-{name}", std::process::id()));
            let made = Made::up(&folder, &scenario.shape(&options)?, call.keep, Duration::from_secs(options.patience))?;
            if call.keep {
                call.say.line(&format!("The cluster stays. To remove it: plinth-chaos down {}", folder.display()));
            }
            (made.cluster.clone(), Some(made))
        }
    };
    if options.against.is_some() {
        scenario.check_fits(&cluster)?;
        options.against = options.against.map(std::path::absolute).transpose()?;
    }
    let mut driver = crate::driver::open(&cluster)?;
    safety::check_allowed(&cluster)?;
    let operator = Operator::of(&cluster);
    if let Some(fault) = driver.faults()?.first() {
        return Err(Error::Refused(format!("a fault is in force: {fault}. To end it: plinth-chaos heal")));
    }
    driver.check_machines()?;
    let status = operator.insist(&["status"])?;
    if let Some(reason) = safety::unsteady(&status, &[]).filter(|_| options.against.is_some()) {
        return Err(Error::Refused(format!("the cluster is not steady: {reason}")));
    }
    if cluster.driver != DriverName::Local && !call.yes {
        println!("{}", scenario.plan(&cluster, &options));
        return Ok(None);
    }
    std::fs::create_dir_all(call.folder).doing(format!("make {}", call.folder.display()))?;
    let mut tenant = Tenant::enter(&cluster, Duration::from_secs(3 * options.duration) + LOCK_MARGIN)?;
    let owner = format!("the scenario {} of process {}", scenario.name, std::process::id());
    let bucket = match tenant.lock(&owner).and_then(|()| tenant.make_bucket(unix_ms())) {
        Ok(bucket) => bucket,
        Err(error) => return tenant.leave(true).and(Err(error)),
    };
    let clock = Clock::start();
    let mut run = Run {
        say: call.say.clone(),
        outlives: options.against.is_some() || call.keep,
        report: empty_report(scenario, &options, &cluster, &text(&status["version"]), clock),
        rng: SeedableRng::seed_from_u64(options.seed),
        recorder: Arc::new(Recorder::new(clock, &bucket)),
        access: tenant.access.clone(),
        options,
        cluster,
        operator,
        driver,
        watch: None,
        clients: None,
        clients_made: 0,
        was_paused: false,
        began: 0.0,
        seen: 0,
        proofs: Vec::new(),
        may_exit: Default::default(),
        with_gaps: Vec::new(),
        expected: Vec::new(),
    };
    perform(&mut run, scenario, tenant, call);
    run.report.seconds = run.now();
    run.report.write(call.folder)?;
    Ok(Some(run.report))
}

fn empty_report(scenario: &Scenario, options: &Options, cluster: &Cluster, version: &str, clock: Clock) -> Report {
    let kind = format!("{:?}", cluster.driver).to_lowercase();
    Report {
        format: report::FORMAT.into(),
        version: report::VERSION,
        scenario: scenario.name.into(),
        proves: scenario.proves.into(),
        cluster: format!("cluster {} ({kind}), Plinth {version}", cluster.name),
        options: options.clone(),
        began_unix_ms: clock.began_unix_ms,
        seconds: 0.0,
        verdict: Verdict::Pass,
        findings: Vec::new(),
        faults: Vec::new(),
        notes: Vec::new(),
        checks: Vec::new(),
        behaviour: Vec::new(),
        timeline: Vec::new(),
    }
}

/// Does one step. What goes wrong becomes a finding, so that the later steps still heal and check.
fn step(run: &mut Run, work: impl FnOnce(&mut Run) -> Result<()>) -> bool {
    let began = run.now();
    let Err(error) = work(run) else { return true };
    let since = run.report.faults.last().map_or(began, |span| span.began);
    if !run.report.findings.iter().any(|finding| finding.text == error.to_string()) {
        run.report.find(Finding::new(&error, (since, run.now())));
    }
    false
}

fn perform(run: &mut Run, scenario: &Scenario, tenant: Tenant, call: &Call) {
    let is_played = step(run, warm_up) && step(run, scenario.play);
    run.watch = None;
    step(run, |run| run.driver.heal_all());
    let healed = run.now();
    run.report.faults.iter_mut().for_each(|span| span.ended = span.ended.min(healed));
    if is_played {
        step(run, cool_down);
    }
    run.clients = None;
    run.report.timeline = run.requests().timeline();
    describe_load(run, healed);
    let is_steady = !abort::is_interrupted() && step(run, |run| run.settle().map(drop));
    if !abort::is_interrupted() && step(run, read_back) && is_steady {
        step(run, count_online);
    }
    step(run, |run| judge(run, call.folder));
    let is_own = run.options.against.is_none();
    if is_own && is_steady && !abort::is_interrupted() {
        step(run, check_bounds);
    }
    if is_own && is_steady && !call.keep && !abort::is_interrupted() {
        step(run, count_offline);
    }
    if run.cluster.driver == DriverName::Local {
        step(run, |run| check_nodes(run, call.folder));
    }
    step(run, |run| check_power_cuts(run, scenario));
    if is_played && run.seen == 0 {
        step(run, |_| Err(Error::Unproved("no probe has seen a fault".into())));
    }
    // The objects of a broken promise are evidence. The next run that passes, or `heal`, removes them.
    if !is_own || call.keep {
        let keeps_objects = call.keep || run.report.verdict == Verdict::Broken;
        step(run, |_| tenant.leave(keeps_objects));
    }
}

fn warm_up(run: &mut Run) -> Result<()> {
    if run.cluster.driver == DriverName::Local {
        run.keeper().request::<Vec<(String, String)>>(&Request::TakeExits)?;
    }
    run.start_load()?;
    let mut rate = -1.0;
    while rate < f64::from(run.options.rate_min) && run.began < run.options.patience as f64 {
        let since = run.now();
        run.hold(STEADY_SECONDS)?;
        run.began = run.now();
        rate = run.requests().begun(since, run.began).succeeded() as f64 / (run.began - since);
    }
    if rate < f64::from(run.options.rate_min) {
        let least = run.options.rate_min;
        return Err(Error::Unproved(format!("{rate:.0} requests a second before any fault; --rate-min is {least}")));
    }
    if run.options.against.is_some() {
        run.watch = Some(Watch::start(run.operator.clone(), run.recorder.clone(), &run.options)?);
    }
    if run.options.tamper {
        let mut client = run.client();
        run.promise("an object is written", |_| client.put("tampered", 5000))?;
        S3::new(&run.access, 0).insist(&client.request("DELETE", "tampered"), run.patience())?;
        run.note("--tamper: the key `tampered` is deleted without the history's knowledge");
        client.get("tampered");
    }
    Ok(())
}

/// The load goes on until it works again, and the history is long enough to mean something.
fn cool_down(run: &mut Run) -> Result<()> {
    run.writes_resume(run.now())?;
    run.hold(2.0)?;
    let end = run.now() + run.options.patience as f64;
    while run.recorder.answered() < Bounds::default().answered_min && run.now() < end {
        run.hold(0.2)?;
    }
    Ok(())
}

fn describe_load(run: &mut Run, healed: f64) {
    let (all, before) = (run.requests(), run.healthy());
    let during = all.begun(run.began, healed);
    let rate = before.succeeded() as f64 / run.began.max(1.0);
    let line = format!("{} requests, {} failed; {rate:.0} a second before", all.0.len(), all.0.len() - all.succeeded());
    run.report.checks.push(("load".into(), line));
    if during.0.is_empty() {
        return;
    }
    let [with, without] = [true, false].map(|retries| during.that(|one| one.retries == retries).success_text());
    run.measure("success during the scenario", format!("{with} with SDK retries, {without} without"), "", None);
    let [writes, reads] =
        [true, false].map(|writes| all.that(|one| one.verb.writes() == writes).gap(run.began, healed));
    if !run.was_paused {
        run.measure("longest time without success", format!("writes {writes:.2} s, reads {reads:.2} s"), "", None);
    }
    let p99 = [before, during, all.begun(healed, f64::MAX)].map(|part| part.latency_ms(0.99));
    let p99 = p99.map(|ms| ms.map_or("-".into(), |ms| format!("{ms:.0} ms")));
    run.measure("p99 before, during, after", p99.join(", "), "", None);
}

fn read_back(run: &mut Run) -> Result<()> {
    let (keys, mut client) = (run.read_back()?, run.client());
    let listed = run.promise("the bucket can be listed", |_| client.list("", 1000))?.len();
    run.report.checks.push(("read back".into(), format!("{keys} keys read, {listed} objects listed")));
    // A write of unknown outcome may still take effect, so both sides are asked again.
    run.promise("the bucket's count of objects is that of its listing", |run| {
        let counted = run.operator.row("bucket", &run.recorder.bucket)?["objects"].as_u64()? as usize;
        (counted == listed || counted == client.list("", 1000)?.len()).then_some(())
    })
}

fn count_online(run: &mut Run) -> Result<()> {
    let count = run.promise("a census counts every stripe as whole", |run| {
        census::online(&run.operator).ok().filter(|count| count.is_whole || count.is_damaged)
    })?;
    run.report.checks.push(("census".into(), count.text.clone()));
    if count.is_damaged {
        return Err(Error::Broken(format!("the cluster called itself healthy, but the census says: {}", count.text)));
    }
    Ok(())
}

fn check_bounds(run: &mut Run) -> Result<()> {
    for (node, gauge) in run.cluster.nodes.iter().flat_map(|node| HELD_BYTES.map(|gauge| (node, gauge))) {
        let what = format!("{} holds no memory for requests that have ended ({gauge})", node.name);
        run.promise(&what, |_| node.metric(gauge).filter(|bytes| *bytes == 0.0))?;
    }
    run.report.checks.push(("bounds".into(), "no node holds memory for requests that have ended".into()));
    Ok(())
}

fn count_offline(run: &mut Run) -> Result<()> {
    let count = census::offline(&run.cluster, run.driver.as_mut(), &run.with_gaps)?;
    run.report.checks.push(("offline".into(), count.text.clone()));
    match count {
        _ if count.is_damaged => Err(Error::Broken(format!("the stopped cluster is damaged: {}", count.text))),
        _ if !count.is_whole => Err(Error::Unproved(format!("the offline census is not whole: {}", count.text))),
        _ => Ok(()),
    }
}

fn judge(run: &mut Run, folder: &Path) -> Result<()> {
    let mut operations = lock(&run.recorder.operations).clone();
    operations.sort_by_key(|operation| operation.began_ns);
    let history = History::new(operations).doing("make a history")?;
    std::fs::write(folder.join("history.jsonl"), history.to_lines()).doing("write the history")?;
    let checked = plinth_history::check(&history, &Bounds { start_ns: Some(0), ..Bounds::default() });
    run.report.checks.push(("history".into(), checked.to_string().lines().last().unwrap_or_default().into()));
    let (whole_run, flaws) = ((0.0, run.now()), lock(&run.recorder.flaws).clone());
    let broken = checked.violations.len() + flaws.len();
    run.measure("lost, resurrected, wrong, stale", broken.to_string(), "0", Some(broken == 0));
    let mut findings: Vec<Finding> =
        checked.violations.iter().map(|violation| finding_of(violation, &history)).collect();
    findings.sort_by(|one, other| one.between.1.total_cmp(&other.between.1));
    let others = flaws.into_iter().map(Error::Broken).chain(checked.doubts.into_iter().take(3).map(Error::Unproved));
    findings.extend(others.map(|error| Finding::new(&error, whole_run)));
    findings.into_iter().for_each(|finding| run.report.find(finding));
    Ok(())
}

fn finding_of(violation: &Violation, history: &History) -> Finding {
    // The first line of the file is its header.
    let operations = violation.evidence.iter().filter_map(|evidence| history.operations().get(evidence.line - 2));
    let times = operations.flat_map(|operation| [operation.began_ns, operation.ended_ns.unwrap_or(operation.began_ns)]);
    let seconds = |ns: Option<u64>| ns.unwrap_or(0) as f64 / 1e9;
    Finding {
        verdict: Verdict::Broken,
        text: format!("{}: {}", violation.key, violation.breach.sentence()),
        between: (seconds(times.clone().min()), seconds(times.max())),
        evidence: violation
            .evidence
            .iter()
            .map(|evidence| format!("line {} {}", evidence.line, evidence.text))
            .collect(),
    }
}

/// Keeps the logs. No node may have panicked, or have ended unless the fault leaves it no choice.
fn check_nodes(run: &mut Run, folder: &Path) -> Result<()> {
    let kept = folder.join("logs");
    std::fs::create_dir_all(&kept)?;
    for log in std::fs::read_dir(run.cluster.folder.join("logs"))?.flatten() {
        std::fs::copy(log.path(), kept.join(log.file_name()))?;
    }
    let lines = logs::read_all(&kept, run.report.began_unix_ms);
    let exits: Vec<(String, String)> = run.keeper().request(&Request::TakeExits)?;
    let errors: Vec<&logs::Line> = lines.iter().filter(|line| line.level == "error").collect();
    let first = errors.iter().min_by(|one, other| one.at.total_cmp(&other.at));
    let first = first.map(|line| format!(", the first of {}: {:.80}", line.node, line.text)).unwrap_or_default();
    let line = format!("{} ended unasked; {} errors in their logs{first}", exits.len(), errors.len());
    run.report.checks.push(("nodes".into(), line));
    let mut panicked = std::collections::BTreeSet::new();
    for line in lines.iter().filter(|line| line.is_panic() && panicked.insert(line.node.clone())) {
        let error = Error::Broken(format!("{} has panicked: {}", line.node, line.text));
        run.report.find(Finding::new(&error, (line.at, line.at)));
    }
    match exits.iter().find(|(node, _)| !run.may_exit.contains(node)) {
        Some((node, how)) => Err(Error::Broken(format!("{node} has ended unasked: {how}"))),
        None => Ok(()),
    }
}

/// A power cut that loses what was flushed, or never loses anything, tests nothing.
fn check_power_cuts(run: &mut Run, scenario: &Scenario) -> Result<()> {
    let cuts = run.proofs.len();
    if cuts == 0 {
        return Ok(());
    }
    let survived = run.proofs.iter().filter(|proof| proof.flushed_survived).count();
    let vanished = run.proofs.iter().filter(|proof| proof.unflushed_vanished).count();
    let volatile: u64 = run.proofs.iter().map(|proof| proof.writes_volatile).sum();
    let line = format!(
        "{cuts} restarts of a disk: the flushed block survived {survived}, the unflushed one vanished in {vanished}; \
         {volatile} writes of the nodes were in the drives' caches"
    );
    run.report.checks.push(("power cuts".into(), line));
    match () {
        () if survived < cuts => Err(Error::Broken("a block that was flushed did not survive a power cut".into())),
        () if vanished == 0 && scenario.is_about_power() => {
            Err(Error::Unproved("no power cut has lost a block that was not flushed".into()))
        }
        () => Ok(()),
    }
}
