//! `plinth layout`: makes plans that change the placement of data, shows their consequences, and applies a plan by its
//! hash.

use crate::operator::client::{Operator, deadline, unexpected};
use crate::operator::command::{LayoutArgs, LayoutCommand};
use crate::operator::jobs::{self, who};
use crate::operator::leader::unexpected_answer;
use crate::operator::look::{Look, mark};
use crate::operator::report::{Report, table};
use plinth_client::RETENTION;
use plinth_jobs::REPACK_RATE_BYTES;
use plinth_node::admin::disk_loss::{repair_rate, span_text};
use plinth_node::admin::error::{Error, ErrorCode};
use plinth_node::admin::view;
use plinth_node::admin::waits::Waits;
use plinth_node::admin::wording::{bytes_text, time_text};
use plinth_protocol::GROUP_SYSTEM;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{
    AdminReply, AdminRequest, Forecast, JobKind, LayoutOutcome, LayoutPlan, NodeForecast, PlanAnswer, PlanApproval,
    PlanList, PlanName, PlanRequest, Query, Reply,
};
use plinth_state::cluster::exposure;
use plinth_state::cluster::plans::find;
use serde_json::{Value, json};

/// Carries out a layout command.
pub(crate) async fn run(operator: &Operator, command: &LayoutCommand) -> Result<Report, Error> {
    match command {
        LayoutCommand::Show { plan: None } => shares(operator).await,
        LayoutCommand::Show { plan: Some(name) } => {
            let look = look(operator).await?;
            let list = plans(operator, Some(name.id)).await?;
            describe(operator, &look, find(&list.plans, *name)?, list.version).await
        }
        LayoutCommand::Plan(args) => plan(operator, args).await,
        LayoutCommand::Apply { plan: Some(name), reason } => apply(operator, *name, reason).await,
        LayoutCommand::Apply { plan: None, reason } => plan_and_apply(operator, reason).await,
        LayoutCommand::History => history(operator).await,
    }
}

async fn shares(operator: &Operator) -> Result<Report, Error> {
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
    let value = serde_json::to_value(&layout).expect("a layout has a JSON form");
    let (value, text) = mark(&look, value, text);
    Ok(Report::done("Layout", value, text))
}

/// Looks at the cluster; fails where it has no plans yet.
async fn look(operator: &Operator) -> Result<Look, Error> {
    let mut look = operator.look_confirmed().await?;
    look.jobs = jobs::known(operator, &look).await;
    if !look.map.has(Feature::LayoutPlans) {
        let text = "some metadata nodes run a version that knows no layout plans; upgrade them all, see plinth status";
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    Ok(look)
}

/// Returns a warning if the loss of one machine or failure domain would lose data once a request is carried out.
fn warning(look: &Look, request: &PlanRequest) -> Option<String> {
    let after = plinth_meta::map_after_plan(&look.map, request)?;
    exposure::judge(&after, request.repack || exposure::is_repacked(&after, &look.jobs)).map(|exposure| exposure.line())
}

fn warning_text(warning: &Option<String>) -> String {
    warning.as_ref().map(|warning| format!("WARNING: {warning}\n")).unwrap_or_default()
}

/// Returns what the moves of a plan will wait for.
async fn waits(operator: &Operator, look: &Look, rounds: u64) -> Vec<String> {
    let (shards, backups) = tokio::join!(operator.shard_stats(look), operator.backups(look));
    let collected = plinth_node::admin::verdict::Collected { backups: &backups, ..look.collected(Some(&shards)) };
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
        AdminReply::Plan(answer) => Ok(*answer),
        _ => Err(unexpected_answer()),
    }
}

async fn plan(operator: &Operator, args: &LayoutArgs) -> Result<Report, Error> {
    let (look, by) = (look(operator).await?, who(operator).await?);
    let LayoutArgs { code, skip_down, less_redundancy, drain, replace, rebalance, repack, reason, apply: _ } =
        args.clone();
    let request = PlanRequest { code, skip_down, less_redundancy, drain, replace, rebalance, repack, by, reason };
    let PlanAnswer { plan, changed } = ask(operator, AdminRequest::MakePlan(request)).await?;
    if changed && args.apply {
        return apply(operator, plan.name, &args.reason).await;
    }
    if changed {
        return describe(operator, &look, &plan, plan.version).await;
    }
    let groups = plan.forecast.and_then(|forecast| forecast.groups);
    let warning = warning(&look, &plan.request);
    let text = groups.as_ref().map(groups_text).unwrap_or_default() + &warning_text(&warning);
    let value = json!({"plan": null, "groups": groups.as_ref().map(groups_value), "warning": warning});
    Ok(Report::done("LayoutPlan", value, text + "nothing to do: no plan was made"))
}

async fn apply(operator: &Operator, name: PlanName, reason: &str) -> Result<Report, Error> {
    let look = look(operator).await?;
    let approval = PlanApproval { name, by: who(operator).await?, reason: reason.into() };
    let PlanAnswer { plan, changed } = ask(operator, AdminRequest::ApplyPlan(approval)).await?;
    let version = plan.version.saturating_add(1);
    let text = match changed {
        true => format!("{name} is applied: the layout is at version {version}. To follow the work: plinth job list"),
        false => format!("{name} was applied before: nothing was changed"),
    };
    let warning = changed.then(|| warning(&look, &plan.request)).flatten();
    let value = json!({"plan": name.to_string(), "changed": changed, "version": version, "warning": warning});
    Ok(Report::done("LayoutChange", value, warning_text(&warning) + &text))
}

/// Carries out `layout apply` without a plan. Scripts for the first release expect a `LayoutChange` with a `message`,
/// also when there is nothing to do.
async fn plan_and_apply(operator: &Operator, reason: &str) -> Result<Report, Error> {
    let args = LayoutArgs { apply: true, reason: reason.into(), ..LayoutArgs::default() };
    let Report { kind, mut value, text, .. } = plan(operator, &args).await?;
    if kind != "LayoutChange" {
        let version = plans(operator, None).await?.version;
        value = json!({"plan": null, "changed": false, "version": version, "warning": value["warning"]});
    }
    value["message"] = text.as_str().into();
    Ok(Report::done("LayoutChange", value, text))
}

async fn history(operator: &Operator) -> Result<Report, Error> {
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
    let items: Vec<Value> = plans.iter().map(|plan| plan_value(plan, state(operator, plan, version))).collect();
    let text = table(&["PLAN", "BASE", "STATE", "ORDER", "TIME", "BY", "REASON"], &rows);
    Ok(Report::done("LayoutHistory", json!({"version": version, "items": items}), text))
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
    let mut words = Vec::from_iter(request.code.map(|code| format!("--code {code}")));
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

fn plan_value(plan: &LayoutPlan, state: &str) -> Value {
    let applied = plan.applied.as_ref();
    json!({"plan": plan.name.to_string(), "state": state, "base_version": plan.version,
        "order": request_text(&plan.request), "expires": time_text(plan.expires.millis()),
        "created": {"by": plan.request.by, "at": time_text(plan.created.millis()), "reason": plan.request.reason},
        "applied": applied.map(|it| json!({"by": it.by, "at": time_text(it.at.millis()), "reason": it.reason}))})
}

/// Returns a node's bytes before and after, and those that come and go.
fn node_bytes(node: &NodeForecast) -> [u64; 4] {
    [node.before, node.before.saturating_add(node.incoming).saturating_sub(node.outgoing), node.incoming, node.outgoing]
}

/// Tells a plan and its consequences. The duration goes by the present rate of repair.
async fn describe(operator: &Operator, look: &Look, plan: &LayoutPlan, version: u64) -> Result<Report, Error> {
    let Forecast { groups, nodes, moved_slots, moved_bytes, rounds, repacked_bytes, peak_percent, losses_borne } =
        plan.forecast.clone().ok_or_else(unexpected_answer)?;
    let repair = look.jobs.iter().find(|job| job.kind == JobKind::Repair);
    let (rate, source) = repair_rate(&look.map, &look.answers, repair);
    let code = groups.as_ref().map_or(look.map.code, |groups| groups.code);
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
    } else if code != look.map.code {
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
    let node = |node: &NodeForecast| {
        let [before, after, comes, goes] = node_bytes(node);
        json!({"node": node.name, "before_bytes": before, "after_bytes": after, "in_bytes": comes, "out_bytes": goes})
    };
    let mut value = plan_value(plan, state);
    value["groups"] = groups.as_ref().map(groups_value).into();
    value["warning"] = warning.into();
    value["forecast"] = json!({"nodes": nodes.iter().map(node).collect::<Vec<_>>(), "moved_slots": moved_slots,
        "moved_bytes": moved_bytes, "rounds": rounds, "repacked_bytes": repacked_bytes,
        "seconds": moving.max(repacking), "peak_extra_bytes": extra, "peak_percent": peak_percent,
        "losses_borne": losses_borne, "waits_for": waits});
    Ok(Report::done("LayoutPlan", value, text))
}

fn groups_value(groups: &LayoutOutcome) -> Value {
    json!({"added": groups.added, "closed": groups.closed, "code": groups.code.to_string(),
        "code_before": groups.code_before.to_string(), "disks": groups.disks, "down_and_kept": groups.kept_down,
        "left_out": groups.left_out})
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
        text += &format!("code {code_before} -> {code}: new objects bear {m} lost fragments, {before} before\n");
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
