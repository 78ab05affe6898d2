//! `plinth layout`: makes plans that change the placement of data, shows their consequences, and applies a plan by its
//! hash.

use super::answers;
use crate::cluster::feature::require;
use crate::cluster::requests::PlanLayout;
use crate::columns::table;
use crate::health::disk_loss::repair_rate;
use crate::jobs::control::{self};
use crate::operator::leader::unexpected_answer;
use crate::operator::look::Look;
use crate::operator::{Operator, deadline, unexpected};
use crate::report::Report;
use plinth_client::RETENTION;
use plinth_diagnostics::answer::{Change, Either};
use plinth_diagnostics::error::Error;
use plinth_diagnostics::health::verdict::planned_writes_warning;
use plinth_diagnostics::health::view;
use plinth_diagnostics::jobs::waits::Waits;
use plinth_diagnostics::wording::{bytes_text, span_text, time_text};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::cluster::pools::PoolId;
use plinth_protocol::meta::REPACK_RATE_BYTES;
use plinth_protocol::meta::{
    AdminReply, AdminRequest, Forecast, JobKind, LayoutOutcome, LayoutPlan, NodeForecast, PlanAnswer, PlanApproval,
    PlanList, PlanName, PlanRequest, Query, Reply,
};
use plinth_state::cluster::exposure;
use plinth_state::cluster::layout::expected_candidates;
use plinth_state::cluster::plans::find;
use plinth_state::cluster::racks;

/// Shows each disk's share of the placement groups, or a plan.
pub(crate) async fn show(
    operator: &Operator,
    plan: Option<PlanName>,
) -> Result<Report<Either<answers::Layout, answers::LayoutPlan>>, Error> {
    let Some(name) = plan else { return shares(operator).await.map(Report::first) };
    let look = look(operator).await?;
    let list = plans(operator, Some(name.id)).await?;
    describe(operator, &look, find(&list.plans, name)?, list.version).await.map(Report::second)
}

async fn shares(operator: &Operator) -> Result<Report<answers::Layout>, Error> {
    let look = operator.look().await?;
    let layout = view::layout(&look.map);
    let rows: Vec<Vec<String>> = layout
        .disks
        .iter()
        .map(|share| vec![share.disk.clone(), share.open_groups.to_string(), share.closed_groups.to_string()])
        .collect();
    let text = format!(
        "code {} for new stripes, {} open and {} closed placement groups, map epoch {}\n{}",
        layout.code,
        layout.open,
        layout.closed,
        layout.epoch,
        table(&["DISK", "OPEN GROUPS", "CLOSED GROUPS"], &rows)
    );
    Ok(Report::done(answers::Layout { layout, authoritative: look.confirmed }, look.marked(text)))
}

/// Looks at the cluster; fails where it has no plans yet.
async fn look(operator: &Operator) -> Result<Look, Error> {
    let mut look = operator.look_confirmed().await?;
    look.jobs = control::known(operator, &look).await;
    require(&look.map, Feature::LayoutPlans)?;
    Ok(look)
}

/// Returns the warnings about a request, one a line.
fn warning(look: &Look, request: &PlanRequest) -> Option<String> {
    let lines = Vec::from_iter(loss_warning(look, request).into_iter().chain(racks::unnamed_warning(&look.map)));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Returns a warning if the loss of one machine or failure domain would lose data, or stop writes, once a request is carried out.
fn loss_warning(look: &Look, request: &PlanRequest) -> Option<String> {
    let after = plinth_meta::map_after_plan(&look.map, request)?;
    let pool = super::pools::find(&after, request.pool.as_deref()).ok();
    let repacked = pool.filter(|_| request.repack).or(exposure::repacked(&after, &look.jobs));
    let of_pool = || {
        let needed = plinth_diagnostics::health::verdict::pools_in_one_domain(&after).into_iter().next()?;
        Some(format!("{}. To fix it: {}", needed.text, needed.remedy))
    };
    exposure::judge(&after, repacked).map(|exposure| exposure.line()).or_else(of_pool).or_else(|| {
        let map = after.of_pool(pool?);
        planned_writes_warning(&expected_candidates(&map), map.code)
    })
}

fn warning_text(warning: &Option<String>) -> String {
    warning.iter().flat_map(|all| all.lines()).map(|line| format!("WARNING: {line}\n")).collect()
}

/// Returns what the moves of a plan will wait for.
async fn waits(operator: &Operator, look: &Look, rounds: u64) -> Vec<String> {
    let (shards, backups) = tokio::join!(operator.shard_stats(look), operator.backups(look));
    let collected =
        plinth_diagnostics::health::verdict::Collected { backups: &backups, ..look.collected(Some(&shards)) };
    Waits { collected, retention_ms: RETENTION.as_millis() as u64, now_ms: operator.cluster_ms() }.of_moves(rounds)
}

async fn plans(operator: &Operator, id: Option<u64>) -> Result<PlanList, Error> {
    match operator.client.query(GROUP_SYSTEM, Query::Plans(id), deadline()).await? {
        Reply::Plans(list) => Ok(list),
        other => Err(unexpected(&other)),
    }
}

async fn ask(operator: &Operator, request: AdminRequest) -> Result<PlanAnswer, Error> {
    match operator.ask_leader(request).await? {
        AdminReply::Plan(answer) => Ok(operator.client.map().calendar.dated(*answer)),
        _ => Err(unexpected_answer()),
    }
}

/// Makes a plan, and applies it at once if the request says so.
pub(crate) async fn plan(
    operator: &Operator,
    args: &PlanLayout,
) -> Result<Report<Either<answers::LayoutPlan, answers::LayoutChange>>, Error> {
    let (look, by) = (look(operator).await?, operator.name());
    let PlanLayout { pool, code, skip_down, less_redundancy, drain, replace, rebalance, repack, reason, apply: _ } =
        args.clone();
    // Voters of an older version can't read a pool's name, not even that of the default pool.
    let is_default = super::pools::find(&look.map, pool.as_deref())? == PoolId::DEFAULT;
    let pool = pool.filter(|_| !is_default || look.map.has(Feature::Pools));
    let request = PlanRequest { pool, code, skip_down, less_redundancy, drain, replace, rebalance, repack, by, reason };
    let PlanAnswer { plan, changed } = ask(operator, AdminRequest::MakePlan(request)).await?;
    if changed && args.apply {
        return apply_plan(operator, plan.name, &args.reason).await.map(Report::second);
    }
    if changed {
        return describe(operator, &look, &plan, plan.version).await.map(Report::first);
    }
    let groups = plan.forecast.and_then(|forecast| forecast.groups);
    let warning = warning(&look, &plan.request);
    let text = groups.as_ref().map(groups_text).unwrap_or_default() + &warning_text(&warning);
    let (made, groups) = (answers::Planned::Nothing { plan: () }, groups.as_ref().map(groups_change));
    Ok(Report::done(answers::LayoutPlan { made, groups, warning }, text + "nothing to do: no plan was made").first())
}

async fn apply_plan(operator: &Operator, name: PlanName, reason: &str) -> Result<Report<answers::LayoutChange>, Error> {
    let look = look(operator).await?;
    let approval = PlanApproval { name, by: operator.name(), reason: reason.into() };
    let PlanAnswer { plan, changed } = ask(operator, AdminRequest::ApplyPlan(approval)).await?;
    let version = plan.version.saturating_add(1);
    let text = match changed {
        true => format!("{name} is applied: the layout is at version {version}. To follow the work: plinth job list"),
        false => format!("{name} was applied before: nothing was changed"),
    };
    let warning = changed.then(|| warning(&look, &plan.request)).flatten();
    let text = warning_text(&warning) + &text;
    Ok(Report::done(
        answers::LayoutChange { plan: Some(name.to_string()), changed, version, warning, message: None },
        text,
    ))
}

/// Applies a plan; without one, makes one first. For that case, scripts for the first release expect a `LayoutChange`
/// with a `message`, also when there is nothing to do.
pub(crate) async fn apply(
    operator: &Operator,
    name: Option<PlanName>,
    reason: &str,
) -> Result<Report<answers::LayoutChange>, Error> {
    if let Some(name) = name {
        return apply_plan(operator, name, reason).await;
    }
    let args = PlanLayout { apply: true, reason: reason.into(), ..PlanLayout::default() };
    let Report { answer, text, .. } = plan(operator, &args).await?;
    let change = match answer {
        Either::First(answers::LayoutPlan { warning, .. }) => {
            let version = plans(operator, None).await?.version;
            answers::LayoutChange { plan: None, changed: false, version, warning, message: None }
        }
        Either::Second(change) => change,
    };
    Ok(Report::done(answers::LayoutChange { message: Some(text.clone()), ..change }, text))
}

/// Lists the plans that were made.
pub(crate) async fn history(operator: &Operator) -> Result<Report<answers::LayoutHistory>, Error> {
    look(operator).await?;
    let PlanList { plans, version } = plans(operator, None).await?;
    let cells = |plan: &LayoutPlan| {
        let (at, by) = plan.applied.as_ref().map_or((plan.created, &plan.request.by), |change| (change.at, &change.by));
        let reason = plan.applied.as_ref().map(|change| &change.reason).filter(|reason| !reason.is_empty());
        vec![
            plan.name.to_string(),
            plan.version.to_string(),
            state(operator, plan, version).into(),
            request_text(&plan.request),
            time_text(at.millis()),
            by.clone(),
            reason.unwrap_or(&plan.request.reason).clone(),
        ]
    };
    let rows: Vec<Vec<String>> = plans.iter().map(cells).collect();
    let items = plans.iter().map(|plan| plan_answer(plan, state(operator, plan, version))).collect();
    let text = table(&["PLAN", "BASE", "STATE", "ORDER", "TIME", "BY", "REASON"], &rows);
    Ok(Report::done(answers::LayoutHistory { version, items }, text))
}

fn state(operator: &Operator, plan: &LayoutPlan, version: u64) -> &'static str {
    match plan.applied {
        Some(_) => "applied",
        None if plan.version != version => "stale",
        None if plan.expires.millis() <= operator.cluster_ms() => "expired",
        None => "planned",
    }
}

/// Returns a request as its options.
fn request_text(request: &PlanRequest) -> String {
    let mut words = Vec::from_iter(request.pool.iter().map(|name| format!("--pool {name}")));
    words.extend(request.code.map(|code| format!("--code {code}")));
    words.extend(request.drain.iter().map(|name| format!("--drain {name}")));
    words.extend(request.replace.iter().map(|name| format!("--replace {name}")));
    let flags = [
        (request.skip_down, "--skip-down"),
        (request.less_redundancy, "--less-redundancy"),
        (request.rebalance, "--rebalance"),
        (request.repack, "--repack"),
    ];
    words.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned()));
    if words.is_empty() { "use all disks".into() } else { words.join(" ") }
}

fn plan_answer(plan: &LayoutPlan, state: &str) -> answers::Plan {
    let created = Change { by: plan.request.by.clone(), at: plan.created.into(), reason: plan.request.reason.clone() };
    answers::Plan {
        plan: plan.name.to_string(),
        state: state.into(),
        base_version: plan.version,
        order: request_text(&plan.request),
        expires: plan.expires.into(),
        created,
        applied: plan.applied.as_ref().map(Change::from),
    }
}

/// Returns a node's bytes before and after, and those that come and go.
fn node_bytes(node: &NodeForecast) -> [u64; 4] {
    [node.before, node.before.saturating_add(node.incoming).saturating_sub(node.outgoing), node.incoming, node.outgoing]
}

/// Tells a plan and its consequences. The duration goes by the present rate of repair.
async fn describe(
    operator: &Operator,
    look: &Look,
    plan: &LayoutPlan,
    version: u64,
) -> Result<Report<answers::LayoutPlan>, Error> {
    let Forecast { groups, nodes, moved_slots, moved_bytes, rounds, repacked_bytes, peak_percent, losses_borne } =
        plan.forecast.clone().ok_or_else(unexpected_answer)?;
    let repair = look.jobs.iter().find(|job| job.kind == JobKind::Repair);
    let (rate, source) = repair_rate(&look.map, &look.answers, repair);
    let (code, code_before) = groups.as_ref().map_or((look.map.code, look.map.code), |it| (it.code, it.code_before));
    let repack_rate = REPACK_RATE_BYTES * code.width() as u64 / u64::from(code.k);
    let moving = moved_bytes.div_ceil(rate.max(1)).saturating_add(rounds.saturating_mul(RETENTION.as_secs()));
    let repacking = repacked_bytes.div_ceil(repack_rate);
    let extra = moved_bytes.saturating_add(repacked_bytes.min(repack_rate * RETENTION.as_secs()));
    let (name, state, expires) = (plan.name, state(operator, plan, version), time_text(plan.expires.millis()));
    let mut text = format!("PLAN {name} for {}: {}\n", look.map.name, request_text(&plan.request));
    text += &format!("version {} -> {}, valid until {expires}\n", plan.version, plan.version.saturating_add(1));
    text += &groups.as_ref().map(groups_text).unwrap_or_default();
    let cells = |node: &NodeForecast| [node.name.clone()].into_iter().chain(node_bytes(node).map(bytes_text)).collect();
    text += &table(&["NODE", "BEFORE", "AFTER", "IN", "OUT"], &nodes.iter().map(cells).collect::<Vec<_>>());
    if moved_slots > 0 {
        let (bytes, time, rate) = (bytes_text(moved_bytes), span_text(moving), bytes_text(rate));
        text += &format!("moves {moved_slots} slots with about {bytes} in about {time} at {rate}/s ({source})\n");
    }
    let waits = if moved_slots > 0 { waits(operator, look, rounds).await } else { Vec::new() };
    text.extend(waits.iter().map(|reason| format!("beyond that time, it waits for {reason}\n")));
    if plan.request.repack {
        text += &format!(
            "writes about {} with code {code} in about {}\n",
            bytes_text(repacked_bytes),
            span_text(repacking)
        );
    } else if code != code_before {
        text += "stored objects keep their code; to rewrite them, add --repack\n";
    }
    text += &format!("peak: {} of extra space, the fullest disk at {peak_percent} %\n", bytes_text(extra));
    text += &format!("lowest redundancy meanwhile: {losses_borne} more disks may be lost\n");
    let warning = (state == "planned").then(|| warning(look, &plan.request)).flatten();
    text += &warning_text(&warning);
    text += &match state {
        "planned" => format!("Nothing has been changed. To apply it: plinth layout apply {name}"),
        _ => format!("This plan is {state}."),
    };
    let nodes = nodes.iter().map(node_forecast).collect();
    let forecast = answers::Forecast {
        nodes,
        moved_slots,
        moved_bytes,
        rounds,
        repacked_bytes,
        seconds: moving.max(repacking),
        peak_extra_bytes: extra,
        peak_percent,
        waits_for: waits,
        losses_borne,
    };
    let made = answers::Planned::Plan { plan: Box::new(plan_answer(plan, state)), forecast };
    Ok(Report::done(answers::LayoutPlan { made, groups: groups.as_ref().map(groups_change), warning }, text))
}

fn node_forecast(node: &NodeForecast) -> answers::NodeForecast {
    let [before_bytes, after_bytes, in_bytes, out_bytes] = node_bytes(node);
    answers::NodeForecast { node: node.name.clone(), before_bytes, after_bytes, in_bytes, out_bytes }
}

fn groups_change(groups: &LayoutOutcome) -> answers::GroupsChange {
    let LayoutOutcome { added, closed, code, code_before, disks, kept_down, left_out, .. } = groups.clone();
    let (code, code_before) = (code.to_string(), code_before.to_string());
    answers::GroupsChange { added, closed, code, code_before, disks, down_and_kept: kept_down, left_out }
}

/// Tells what happens to the placement groups of new objects.
fn groups_text(groups: &LayoutOutcome) -> String {
    let LayoutOutcome { added, closed, code, code_before, .. } = groups;
    let count = groups.disks.len();
    let mut text = match groups.changed {
        false => format!("the placement groups are over these {count} disks with code {code} already\n"),
        true => format!("adds {added} placement groups over {count} disks with code {code}, and closes {closed}\n"),
    };
    if code != code_before {
        let (m, before) = (code.m, code_before.m);
        text += &format!("code {code_before} -> {code}: new objects tolerate {m} lost fragments, {before} before\n");
    }
    if code.width() > code_before.width() {
        let width = code.width();
        text += &format!(
            "the cluster can then never shrink below the failure domains that {width} fragments are spread over; "
        );
        text += &format!("to keep the present code: --code {code_before}\n");
    }
    if !groups.kept_down.is_empty() {
        text += &format!("down, keeps its place: {}. To plan without: --skip-down\n", groups.kept_down.join(", "));
    }
    if !groups.left_out.is_empty() {
        text += &format!("left out: {}\n", groups.left_out.join(", "));
    }
    text
}
