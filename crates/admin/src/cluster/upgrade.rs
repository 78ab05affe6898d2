//! `plinth upgrade`: restarts nodes with the newly installed program, and raises the cluster's feature level.
//!
//! The command itself drives the job, with the operator's rights. It keeps no state that another run needs: the
//! remaining work is the set of nodes whose program file has been replaced since they started.

use super::answers;
use crate::cluster::requests::Conditions;
use crate::cluster::requests::StartUpgrade;
use crate::columns::table;
use crate::health::status;
use crate::inspection::findings::Severity::{Advice, Problem};
use crate::inspection::findings::{Finding, Findings};
use crate::inspection::questions::{INSPECTION_TIME_MAX, Inspected};
use crate::jobs::answers::JobChange;
use crate::jobs::control;
use crate::jobs::control::job_of;
use crate::jobs::requests::JobName;
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{COMMAND_TIME_MAX, Operator, deadline};
use crate::repair::stripes;
use crate::report::Report;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::health::verdict;
use plinth_diagnostics::health::view::{self, StatusView};
use plinth_diagnostics::inspection::facts::{Programs, SettingsState, Version};
use plinth_protocol::cluster::inspection::Inspection;
use plinth_protocol::cluster::map::{Feature, NodeRecord};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, CreateJob, JobCommand, JobEnd, JobKind, JobProgress, JobRequest, JobRow, JobState,
    ReportJob,
};
use plinth_protocol::{JobId, Role};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// For how long a report keeps the job, in milliseconds.
const LEASE_MS: u64 = 60_000;
/// Pause between two looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often the job is reported while its step stays the same.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// How long `finalize` waits for the nodes to write the new level down.
const WRITTEN_TIME_MAX: Duration = Duration::from_secs(20);
/// Characters of a step that the job keeps.
const STEP_CHARACTERS_MAX: usize = 500;

/// Checks whether an upgrade may start.
pub(crate) async fn check(
    operator: &Operator,
    conditions: &Conditions,
) -> Result<Report<answers::UpgradeCheck>, Error> {
    Ok(findings(operator, conditions).await?.report(|ok, items| answers::UpgradeCheck { ok, items }))
}

/// Has the upgrade stop after its present step.
pub(crate) async fn pause(operator: &Operator, reason: &str) -> Result<Report<JobChange>, Error> {
    control::steer(operator, JobName::Kind(JobKind::Upgrade), JobRequest::Pause, reason).await
}

async fn programs<'a>(operator: &Operator, look: &'a Look) -> Inspected<'a, Programs> {
    operator.inspect_all(look, INSPECTION_TIME_MAX, |_| Inspection::Program).await
}

/// Returns the reasons of a verdict that hold an upgrade up, each with its remedy.
fn obstacles(status: &StatusView, conditions: &Conditions) -> Vec<(String, String)> {
    // A dead disk whose data is rebuilt, a weak layout and keys that end get no worse by an upgrade.
    // Nor may a warning that only the new nodes give stop it half-way.
    let harmless = [
        "M113", "D208", "L402", "A901", "A904", "A907", "A908", "A909", "B806", "D210", "D211", "J602", "J603", "M116",
        "M117", "M120", "R307", "B809", "B810", "L406", "D213", "J604",
    ];
    let counts = |code: &String| !harmless.contains(&code.as_str()) && !conditions.accept.contains(code);
    let reasons = status.reasons.iter().filter(|reason| counts(&reason.code));
    let mut found: Vec<_> = reasons.map(|it| (format!("{} {}", it.code, it.text), it.next.clone())).collect();
    if found.is_empty() && status.owed_stripes != Some(0) {
        found.push(("the repair queue is not empty".into(), "plinth job watch repair".into()));
    }
    found
}

async fn findings(operator: &Operator, conditions: &Conditions) -> Result<Findings, Error> {
    let (look, status) = status::judge(operator).await?;
    let mut found = Findings::default();
    ["health", "programs", "no outage", "backup"].into_iter().for_each(|check| found.ran(check));
    for (text, fix) in obstacles(&status, conditions) {
        found.add(Problem, "health", "", text, &fix);
    }
    check_programs(&mut found, &programs(operator, &look).await, look.map.feature_level, conditions);
    for node in view::nodes(&look.collected(None)).iter().filter(|node| !node.safe_to_stop) {
        let severity = if conditions.allow_outage { Advice } else { Problem };
        found.add(severity, "no outage", &node.name, node.reason.clone(), "add a node, or pass --allow-outage");
    }
    let persons = must_sign_in(&look.map, plinth_protocol::cluster::map::FEATURE_LEVEL);
    if !persons.is_empty() {
        found.add(Advice, "no outage", "", persons.trim().into(), "have them sign in before plinth upgrade finalize");
    }
    if status.backups.is_empty() {
        found.add(Advice, "backup", "", "the cluster is not backed up".into(), "plinth backup grant --help");
    }
    Ok(found)
}

/// Returns whether a node is still to be restarted.
fn is_due(programs: &Programs, conditions: &Conditions) -> bool {
    let has_new_settings = programs.settings.as_ref().is_some_and(|state| *state != SettingsState::Current);
    programs.staged.is_some() || programs.obstacle.is_some() || (conditions.settings && has_new_settings)
}

fn check_programs(found: &mut Findings, nodes: &Inspected<'_, Programs>, level: u32, conditions: &Conditions) {
    let target = nodes.iter().find_map(|(_, it)| it.as_ref().ok()?.staged.as_ref());
    let install = "install the same package on every machine";
    if nodes.iter().all(|(_, it)| it.as_ref().is_ok_and(|it| !is_due(it, conditions))) {
        let (text, fix) = match conditions.settings {
            true => ("nothing to restart: every node runs with the settings in its files", "change the files first"),
            false => (
                "nothing to upgrade: every node runs the program that is installed",
                "install the new package on every machine first. For changed settings, add --settings",
            ),
        };
        found.add(Problem, "programs", "", text.into(), fix);
    }
    for (node, programs) in nodes {
        let (text, fix) = match programs {
            Err(error) if error.exit() == Exit::Unreachable => {
                found.add(Problem, "health", &node.name, error.text.clone(), "plinth status");
                continue;
            }
            Err(error) => (error.text.clone(), "restart it by hand"),
            Ok(Programs { obstacle: Some(obstacle), .. }) => (obstacle.clone(), "correct the package or the settings"),
            Ok(Programs { settings: Some(SettingsState::Unsound(why)), .. }) if conditions.settings => {
                (why.clone(), "correct the settings")
            }
            Ok(Programs { settings: None, staged: None, .. }) if conditions.settings => {
                ("its program can't tell whether its settings have changed".into(), "restart it by hand")
            }
            Ok(Programs { running, staged, .. }) => match staged.as_ref().unwrap_or(running) {
                next if next.feature_level < level => {
                    (format!("{next} is installed, and feature level {level} is final"), "install a newer package")
                }
                next if target.is_some_and(|target| target != next) => {
                    (format!("{next} is installed, and another version elsewhere"), install)
                }
                next if conditions.version.as_ref().is_some_and(|wanted| *wanted != next.version) => {
                    (format!("{next} is installed"), install)
                }
                _ => continue,
            },
        };
        found.add(Problem, "programs", &node.name, text, fix);
    }
}

/// Returns the latest upgrade.
async fn job(operator: &Operator, look: &Look) -> Result<Option<JobRow>, Error> {
    if !look.confirmed || !look.map.has(Feature::ManagedUpgrades) {
        return Ok(None);
    }
    Ok(control::rows(operator, true, deadline()).await?.into_iter().rev().find(|row| row.kind == JobKind::Upgrade))
}

/// Shows the program of each node, and the latest upgrade.
pub(crate) async fn show(operator: &Operator) -> Result<Report<answers::UpgradeStatus>, Error> {
    let look = operator.look().await?;
    let (nodes, level, job) = (programs(operator, &look).await, look.map.feature_level, job(operator, &look).await?);
    let (mut rows, mut items) = (Vec::new(), Vec::new());
    for (node, answer) in &nodes {
        let (running, staged) = answer.as_ref().map_or((None, None), |it| (Some(&it.running), it.staged.as_ref()));
        let note = answer.as_ref().map_or_else(|error| Some(&error.text), |it| it.obstacle.as_ref());
        let [runs, has] = [running, staged].map(|version| version.map_or("-".into(), Version::to_string));
        rows.push(vec![node.name.clone(), node.domain.clone(), runs, has, note.cloned().unwrap_or_default()]);
        items.push(answers::NodePrograms {
            name: node.name.clone(),
            domain: node.domain.clone(),
            running: running.cloned(),
            staged: staged.cloned(),
            note: note.cloned(),
        });
    }
    let known = nodes.iter().map(|(_, it)| it.as_ref().map_or(0, |it| it.running.feature_level)).min().unwrap_or(0);
    let mut text = format!("FEATURE LEVEL  {level}");
    text += &if known > level { format!("; all nodes know {known}: plinth upgrade finalize\n") } else { "\n".into() };
    let job = job.map(|job| {
        let is_driven = job.lease.as_ref().is_some_and(|lease| lease.until.millis() > operator.cluster_ms());
        let step = job.result.clone().or(job.cursor.as_ref().map(|step| String::from_utf8_lossy(step).into()));
        let what =
            if is_driven || job.state.is_finished() { step.as_deref() } else { Some("to go on: plinth upgrade start") };
        let reason = if job.changed.reason.is_empty() {
            String::new()
        } else {
            format!(" ({})", plinth_protocol::text::one_line(&job.changed.reason))
        };
        text += &format!(
            "UPGRADE        {} {} by {}{reason}: {}\n",
            job.id,
            job.state,
            job.changed.by,
            what.unwrap_or("-")
        );
        answers::UpgradeJob {
            id: job.id.to_string(),
            state: job.state.to_string(),
            by: job.changed.by,
            reason: job.changed.reason,
            step,
            driven: is_driven,
        }
    });
    text += &table(&["NODE", "DOMAIN", "RUNS", "AFTER A RESTART", "NOTE"], &rows);
    Ok(Report::done(answers::UpgradeStatus { feature_level: level, can_finalize: known > level, job, items }, text))
}

/// Raises the feature level; without a confirmation it only checks.
pub(crate) async fn finalize(
    operator: &Operator,
    confirm: Option<&str>,
) -> Result<Report<answers::UpgradeChange>, Error> {
    let look = operator.look_confirmed().await?;
    let (name, level, nodes) = (&look.map.name, look.map.feature_level, programs(operator, &look).await);
    let refuse = |text: String| Err(Error::new(ErrorCode::Conflict, format!("{text}. Nothing was changed")));
    let highest = nodes.iter().flat_map(|(_, it)| it).map(|it| it.running.feature_level).max().unwrap_or(0);
    // Whether a node that is silent holds it up is for the leader to say.
    let is_older = |answer: &Result<Programs, Error>| match answer {
        Ok(it) => it.staged.iter().chain([&it.running]).any(|version| version.feature_level < highest),
        Err(error) => error.code == ErrorCode::UnexpectedAnswer,
    };
    let older: Vec<&str> = nodes.iter().filter(|(_, it)| is_older(it)).map(|(node, _)| &*node.name).collect();
    if !older.is_empty() {
        return refuse(format!(
            "{}: an older version runs or is installed there; see plinth upgrade status",
            older.join(", ")
        ));
    }
    let text = match confirm {
        Some(given) if given != name => return refuse(format!("this cluster is {name}, not {given}")),
        _ if highest <= level => format!("{name} is at feature level {level} already"),
        None => format!(
            "{name} would rise from feature level {level} to {highest}, and older programs would not start any more.\n\
             Nothing was changed. To do it: plinth upgrade finalize --confirm {name}"
        ),
        Some(_) => match operator.ask_leader(AdminRequest::FinalizeUpgrade).await? {
            AdminReply::Done(text) => text + &unprotected(operator, &look, highest).await,
            _ => return Err(unexpected_answer()),
        },
    };
    let text = text + &must_sign_in(&look.map, highest);
    let now = if confirm.is_some() { highest.max(level) } else { level };
    Ok(Report::done(answers::UpgradeChange { feature_level: now, changed: now > level, message: text.clone() }, text))
}

/// Returns a sentence about the persons whose older certificates end with the step to a level, or nothing.
fn must_sign_in(map: &plinth_protocol::cluster::map::ClusterMap, level: u32) -> String {
    let persons = map.security().operators.iter().filter(|row| row.needs_login && !row.is_revoked);
    let names = Vec::from_iter(persons.map(|row| &*row.name)).join(", ");
    match map.has(Feature::StrictAccess) || level < Feature::StrictAccess.level() || names.is_empty() {
        true => String::new(),
        false => format!("\nAt level {level}, only certificates from plinth login work for: {names}"),
    }
}

/// Waits until each node has written a level down. Returns a sentence about those that have not, or nothing.
async fn unprotected(operator: &Operator, look: &Look, level: u32) -> String {
    let began = Instant::now();
    loop {
        let nodes = programs(operator, look).await;
        let behind = nodes.iter().filter(|(_, it)| !it.as_ref().is_ok_and(|it| it.written_level >= level));
        let names: Vec<&str> = behind.map(|(node, _)| &*node.name).collect();
        if names.is_empty() {
            return String::new();
        }
        if began.elapsed() > WRITTEN_TIME_MAX {
            return format!(", but not yet on {}: don't start one there", names.join(", "));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Starts an upgrade or goes on with one, unless the checks find a problem.
pub(crate) async fn start(
    operator: &Operator,
    args: &StartUpgrade,
) -> Result<Report<Either<answers::UpgradeCheck, answers::UpgradeStatus>>, Error> {
    let look = operator.look_confirmed().await?;
    if !look.map.has(Feature::ManagedUpgrades) {
        let text = "below feature level 10, restart the nodes by hand or with Ansible; then: plinth upgrade finalize";
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    let unfinished = job(operator, &look).await?.filter(|job| !job.state.is_finished());
    let mut found = findings(operator, &args.conditions).await?;
    // An upgrade that goes on may have restarted its last node already. What passes with time is waited for before each
    // step.
    let lasts = |it: &Finding| it.check == "programs" && !it.nodes.is_empty();
    found.0.retain(|it| unfinished.is_none() || lasts(it));
    let checked = found.report(|ok, items| answers::UpgradeCheck { ok, items });
    if checked.exit != Exit::Done {
        return Ok(checked.first());
    }
    let is_paused = unfinished.as_ref().is_some_and(|job| job.state == JobState::Paused);
    let id = match unfinished {
        Some(job) => job.id,
        None => {
            let (by, reason) = (operator.name(), args.reason.clone());
            let create = CreateJob { kind: JobKind::Upgrade, by, reason, idle_ms: None, cursor: None };
            job_of(operator.change(JobCommand::CreateJob(create).into()).await?)?.id
        }
    };
    let progress = JobProgress { done: 0, total: None, unit: "nodes".into() };
    let fence = u64::from_le_bytes(plinth_iam::secret::draw());
    let mut driver = Driver { operator, args, id, fence, progress, step: String::new(), reported: Instant::now() };
    if is_paused {
        // First the lease: another run may be in its last step, and must find the pause at its end.
        driver.report(LEASE_MS, None).await?;
        control::steer(operator, JobName::Id(id), JobRequest::Resume, &args.reason).await?;
    }
    let ended = tokio::select! {
        ended = driver.drive() => ended,
        _ = tokio::signal::ctrl_c() => Err(Error::new(ErrorCode::Interrupted, format!("to go on: {}", repetition(args)))),
    };
    let end = matches!(ended, Ok(true)).then(|| JobEnd::Done("all nodes run the program that is installed".into()));
    // Lets go of the job, so that the next run need not wait for the lease.
    let released = driver.report(1, end).await;
    let is_done = ended?;
    released?;
    Ok(Report { exit: if is_done { Exit::Done } else { Exit::Partial }, ..show(operator).await? }.second())
}

/// Returns the command that goes on with a run.
fn repetition(args: &StartUpgrade) -> &'static str {
    if args.conditions.settings { "plinth upgrade start --settings" } else { "plinth upgrade start" }
}

/// One run of `upgrade start`.
struct Driver<'a> {
    operator: &'a Operator,
    args: &'a StartUpgrade,
    id: JobId,
    fence: u64,
    progress: JobProgress,
    /// What it does now, and when that was last reported.
    step: String,
    reported: Instant,
}

/// What an upgrade does next.
enum Next {
    Wait(String),
    Restart(Vec<NodeRecord>),
    End,
}

impl Driver<'_> {
    /// Returns whether it has come to the end; otherwise it was paused.
    async fn drive(&mut self) -> Result<bool, Error> {
        let mut waits_since = Instant::now();
        loop {
            let next = match self.choose().await {
                Err(error) if error.exit() == Exit::Unreachable => Next::Wait(error.text),
                next => next?,
            };
            match next {
                Next::End => return Ok(true),
                Next::Wait(why) if waits_since.elapsed() > self.args.patience => {
                    let text = format!("the upgrade has stopped: {why}. To go on: {}", repetition(self.args));
                    return Err(Error::new(ErrorCode::Unreachable, text));
                }
                Next::Wait(why) => match self.tell(format!("waits: {why}"), false).await {
                    Ok(JobState::Paused) => return Ok(false),
                    Err(error) if error.exit() != Exit::Unreachable => return Err(error),
                    _ => tokio::time::sleep(LOOK_EVERY).await,
                },
                Next::Restart(nodes) => {
                    let names: Vec<&str> = nodes.iter().map(|node| &*node.name).collect();
                    // The cluster confirms that this run has the job, and that nobody has paused it.
                    if self.tell(format!("restarts {}", names.join(", ")), true).await? == JobState::Paused {
                        return Ok(false);
                    }
                    self.restart(&nodes).await?;
                    waits_since = Instant::now();
                }
            }
        }
    }

    async fn choose(&mut self) -> Result<Next, Error> {
        let (operator, conditions) = (self.operator, &self.args.conditions);
        let (look, status) = status::judge(operator).await?;
        if let Some((why, _)) = obstacles(&status, conditions).into_iter().next() {
            return Ok(Next::Wait(why));
        }
        let (nodes, mut left) = (programs(operator, &look).await, Vec::new());
        for (node, answer) in &nodes {
            match answer {
                Ok(it) if is_due(it, conditions) => left.push(*node),
                Ok(_) => {}
                Err(error) => return Ok(Next::Wait(format!("{}: {}", node.name, error.text))),
            }
        }
        (self.progress.done, self.progress.total) = ((nodes.len() - left.len()) as u64, Some(nodes.len() as u64));
        left.sort_by_key(|node| [Role::Meta, Role::Storage].map(|role| !node.roles.contains(&role)));
        let Some(first) = left.first() else { return Ok(Next::End) };
        let domain: Vec<&NodeRecord> = left.iter().copied().filter(|node| node.domain == first.domain).collect();
        let mut why = String::new();
        for some in [&domain[..], &domain[..1]] {
            let names: Vec<String> = some.iter().map(|node| node.name.clone()).collect();
            let checked = stripes::stop_check(operator, &names).await?;
            // An outage is allowed where the cluster's shape leaves no other way, not where data is short of fragments.
            let by_shape = verdict::stop_together(&look.collected(None), &BTreeSet::from([first.node]));
            if checked.exit == Exit::Done || conditions.allow_outage && some.len() == 1 && !by_shape.stops.is_empty() {
                return Ok(Next::Restart(some.iter().map(|node| (*node).clone()).collect()));
            }
            why = checked.text.trim_end().into();
        }
        Ok(Next::Wait(why))
    }

    /// Restarts nodes, and waits until each answers with its new program.
    async fn restart(&mut self, nodes: &[NodeRecord]) -> Result<(), Error> {
        let operator = self.operator;
        let start_of = async |node| operator.inspect::<Programs>(node, Inspection::Program, INSPECTION_TIME_MAX).await;
        let mut starts = Vec::new();
        for node in nodes {
            starts.push(start_of(node).await?.start);
            let ordered = operator.ask(node, &AdminRequest::Restart, COMMAND_TIME_MAX).await;
            ordered.map_err(|error| Error::new(error.code, format!("{}: {}", node.name, error.text)))?;
        }
        let since = Instant::now();
        for (node, before) in nodes.iter().zip(starts) {
            while !start_of(node).await.is_ok_and(|now| now.start != before && now.start != 0) {
                if since.elapsed() > self.args.patience {
                    let text = format!("{} is not back: read its log. To go on: {}", node.name, repetition(self.args));
                    return Err(Error::new(ErrorCode::Unreachable, text));
                }
                self.pause().await;
            }
        }
        let back = Instant::now();
        while back.elapsed() < self.args.settle {
            self.pause().await;
        }
        Ok(())
    }

    /// Waits a moment within a step, which is finished whatever has become of the job.
    async fn pause(&mut self) {
        let _ = self.tell(self.step.clone(), false).await;
        tokio::time::sleep(LOOK_EVERY).await;
    }

    /// Shows a new step, and reports it if it is new or due. One that `needs_consent` is reported in any case, and
    /// shown only if it may be taken. Returns the job's state as far as it is known.
    async fn tell(&mut self, step: String, needs_consent: bool) -> Result<JobState, Error> {
        let is_new = step != self.step;
        self.step = step;
        if !is_new && !needs_consent && self.reported.elapsed() < REPORT_EVERY {
            return Ok(JobState::Running);
        }
        self.reported = Instant::now();
        let state = self.report(LEASE_MS, None).await;
        let is_taken = !needs_consent || state.as_ref().is_ok_and(|state| *state != JobState::Paused);
        if is_new && is_taken {
            self.operator.observer.step(&self.step);
        }
        state
    }

    async fn report(&self, lease_ms: u64, end: Option<JobEnd>) -> Result<JobState, Error> {
        let cursor = Some(self.step.chars().take(STEP_CHARACTERS_MAX).collect::<String>().into());
        let report = ReportJob {
            failure: None,
            is_partial: false,
            job: self.id,
            fence: self.fence,
            lease_ms,
            progress: Some(self.progress.clone()),
            cursor,
            end,
            part: None,
        };
        Ok(job_of(self.operator.change(JobCommand::ReportUpgrade(report).into()).await?)?.state)
    }
}
