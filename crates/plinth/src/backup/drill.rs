//! `plinth backup drill`: tests a backup by restoring it into a scratch cluster in this process, and reports the
//! outcome to the source cluster.

use super::agent::Agent;
use super::answers;
use super::inspection::record_damage;
use super::restore::watched;
use super::settings::invalid;
use super::work::WorkFolder;
use crate::demo::nodes::{self, Demo};
use crate::init::{self, Plan, PlannedNode};
use clap::Args;
use plinth_admin::report::Report;
use plinth_backup::drill::{Drilled, drill};
use plinth_backup::repository::BackupId;
use plinth_backup::restore::Progress;
use plinth_client::Client;
use plinth_diagnostics::backup::restores::exact_text;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::bytes_text;
use plinth_keys::kms::settings::KmsSection;
use plinth_node::clock::wall_clock_ms;
use plinth_node::config::inheritance::Inheritance;
use plinth_node::config::{MetaSection, RoleName, ScrubSection};
use plinth_protocol::backup::archive::{ArchiveCommand, Grant};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::stripe::Code;
use plinth_protocol::{GROUP_SYSTEM, NodeId, Role};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time after a scheduled drill before another one, also if it has failed.
const DRILL_PAUSE_MIN: Duration = Duration::from_secs(3600);

/// What `plinth backup drill` is told.
#[derive(Debug, Clone, Default, Args)]
pub struct DrillArgs {
    /// The backup [default: the newest].
    id: Option<BackupId>,
    /// Where the scratch cluster lives. It needs space for the metadata and the sample [default: the settings' state folder].
    #[arg(long, value_name = "DIR")]
    work: Option<PathBuf>,
}

/// Founds a cluster of one node without parity. It has no gateway, so nobody can use the access keys that it is given.
fn found(folder: &Path) -> Result<init::Laid, Error> {
    let any_port = nodes::loopback(0);
    let (roles, disks) = (vec![RoleName::Meta, RoleName::Storage], vec![folder.join("d0")]);
    init::lay(&Plan {
        name: "drill".into(),
        folder: folder.into(),
        nodes: vec![PlannedNode {
            name: "n1".into(),
            roles,
            listen: any_port,
            s3: None,
            health: any_port,
            disks,
            nvme_disks: Default::default(),
        }],
        shards: 1,
        code: Code::for_domains(1),
        fragment_bytes_max: 1 << 20,
        cache_bytes: MetaSection::CACHE_BYTES_EMBEDDED,
        segment_bytes: init::SEGMENT_BYTES_EMBEDDED,
        capacity_bytes: 0,
        deferred_delete_seconds: nodes::DEFERRED_DELETE_SECONDS,
        certificate_life: nodes::CERTIFICATE_LIFE,
        keys: Inheritance { kms: KmsSection::of_root_file(), ..Inheritance::default() },
        https: Default::default(),
        domains: Default::default(),
        safeguards: Default::default(),
    })
}

async fn connect(cluster: &Demo) -> Result<Client, Error> {
    let (name, role) = ("drill", Role::Restore);
    let domain = plinth_node::certificates::membership::grant_id(name);
    let operator = cluster.client(NodeId(plinth_protocol::meta::OPERATOR_NODE_MIN), Role::Admin).await?;
    operator
        .tell_all_groups(ArchiveCommand::Grant(Grant {
            domain,
            name: name.into(),
            role,
            limits: Default::default(),
            recipient: None,
            shards: None,
            skips_handover: false,
        }))
        .await?;
    cluster.client(domain, role).await
}

async fn source(agent: &Agent) -> Result<Client, Error> {
    let profile = agent.settings.source.as_ref().ok_or_else(|| invalid("the settings name no source"))?;
    crate::grants::connect(profile, Role::Backup).await
}

async fn drill_in_scratch(agent: &Agent, args: &DrillArgs) -> Result<Drilled, Error> {
    let repository = agent.repository().await?;
    let work = WorkFolder::make(args.work.as_ref().unwrap_or(&agent.settings.state))?;
    let cluster = Demo::start(&found(&work.0.join("cluster"))?, ScrubSection::default().every_seconds).await?;
    let drilled = async {
        let (target, scratch, progress) = (connect(&cluster).await?, work.scratch(), Arc::<Progress>::default());
        let line = || format!("drill: {} versions checked, {} restored", progress.checked.get(), progress.done.get());
        watched(drill(&repository, &target, &*scratch, args.id, progress.clone()), line).await
    };
    let drilled = Box::pin(drilled).await;
    cluster.stop().await;
    match drilled {
        Err(error) => Err(Error::new(error.code, error.text + &record_damage(agent, &repository).await)),
        passed => passed,
    }
}

/// Makes a drill, and tells the source how it has ended. A drill that fails is a report with exit 8.
pub async fn run(agent: &Agent, args: &DrillArgs) -> Result<Report, Error> {
    let began_ms = wall_clock_ms();
    let drilled = drill_in_scratch(agent, args).await;
    let shards = drilled.as_ref().ok().and_then(|drilled| drilled.whole.shards.clone());
    let (mut report, failure) = match drilled {
        Ok(drilled) => (passed(&drilled, began_ms), None),
        Err(error) if error.code == ErrorCode::Interrupted => return Err(error),
        Err(error) => {
            let failed =
                answers::DrillOutcome::Failed { passed: false, code: error.code.text(), failure: error.text.clone() };
            let report = Report::done(failed, format!("Drill FAILED: {error}\n"));
            // The whole text may name an object, and would be in the source's logs.
            let told = format!("{} in the repository {}", error.code.text(), agent.section.name);
            (Report { exit: Exit::Problem, ..report }, Some(told))
        }
    };
    let told = tell_source(agent, shards, failure.as_deref()).await;
    let reported = told.is_ok();
    report.text.extend(told.err().map(|error| format!("note: the source was not told: {error}\n")));
    Ok(report.map(|outcome| answers::Drill { outcome, reported }).untyped())
}

/// Reports a drill's result. The source counts a passed drill for the agent's whole range, so it is not told of one that had
/// only some of those `shards`.
async fn tell_source(agent: &Agent, shards: Option<ShardSpan>, failure: Option<&str>) -> Result<(), Error> {
    let client = source(agent).await?;
    // A repository that does not open fails the drill, and the source must hear of that.
    let held = async { agent.repository().await.ok()?.state().await.ok()?.cluster };
    let held = held.await;
    if held != Some(client.map().cluster) && (held.is_some() || failure.is_none()) {
        return Err(Error::new(ErrorCode::Conflict, "the repository does not hold its backups"));
    }
    if let Some(drilled) = shards {
        let grants = client.grants(GROUP_SYSTEM, plinth_admin::operator::deadline()).await?;
        client.refresh_map().await?;
        let own = grants.rows.iter().find(|row| row.grant.domain == client.config().node);
        if own.is_some_and(|row| !row.span(&client.map().shards).is_some_and(|granted| drilled.includes(&granted))) {
            let text = "the agent has more shards now than this backup. Drill again after its next backup";
            return Err(Error::new(ErrorCode::Conflict, text));
        }
    }
    Ok(client.report_drill(failure).await?)
}

/// Returns whether so much time has gone by since the source has heard of a drill that passed, and there is a backup.
async fn is_due(agent: &Agent, every: Duration) -> Result<bool, Error> {
    let client = source(agent).await?.in_dates();
    let grants = client.grants(GROUP_SYSTEM, plinth_admin::operator::deadline()).await?;
    let own =
        grants.rows.iter().find(|row| row.grant.domain == client.config().node && row.backups.succeeded.is_some());
    let last_ms = own.map(|row| row.drills.succeeded.unwrap_or(row.granted).millis());
    Ok(last_ms.is_some_and(|last_ms| u128::from(wall_clock_ms().saturating_sub(last_ms)) >= every.as_millis()))
}

/// Makes a drill whenever one is due, until Ctrl-C. The source remembers the last one, so a restart changes nothing. A
/// source that lies can't put them off for longer than `every`.
pub async fn keep_drilling(
    agent: &Agent,
    every: Duration,
    pause: Duration,
    pruning: &tokio::sync::Mutex<()>,
    print: impl Fn(&Result<Report, Error>),
) {
    let mut last = Instant::now();
    loop {
        tokio::time::sleep(pause.min(every)).await;
        // The backups say what is wrong with the source.
        if last.elapsed() < every && !is_due(agent, every).await.unwrap_or(false) {
            continue;
        }
        let outcome = {
            let _no_prune = pruning.lock().await;
            Box::pin(run(agent, &DrillArgs::default())).await
        };
        if outcome.as_ref().is_err_and(|error| error.code == ErrorCode::Interrupted) {
            return;
        }
        print(&outcome);
        last = Instant::now();
        tokio::time::sleep(every.min(DRILL_PAUSE_MIN)).await;
    }
}

fn passed(drilled: &Drilled, began_ms: u64) -> Report<answers::DrillOutcome> {
    let Drilled { backup, whole, objects, bytes, unopened, .. } = drilled;
    let (at, rpo_s) = (exact_text(drilled.at), began_ms.saturating_sub(drilled.at.millis()) as f64 / 1000.0);
    let (rto_s, all_s) =
        ((drilled.metadata_time + drilled.sample_time).as_secs_f64(), drilled.estimated_time().as_secs_f64());
    let mut text = format!(
        "Drill passed: backup {backup} at {at}.\n\
         Checked: {} accounts, {} buckets, {} versions ({}).\n\
         Restored and compared: {objects} objects ({}); {unopened} of SSE-C without opening them.\n\
         RPO {rpo_s:.1} s   RTO {rto_s:.1} s for the sample, about {all_s:.0} s for everything at that rate\n",
        whole.accounts,
        whole.buckets,
        whole.versions,
        bytes_text(whole.bytes),
        bytes_text(*bytes)
    );
    let shards = whole.shards.as_ref().map(ToString::to_string);
    if let Some(shards) = &shards {
        text +=
            &format!("This drill covers only the shards {shards}. Each of the other agents drills its own range.\n");
    }
    let outcome = answers::DrillOutcome::Passed {
        passed: true,
        backup: backup.to_string(),
        at,
        accounts: whole.accounts,
        buckets: whole.buckets,
        versions: whole.versions,
        bytes: whole.bytes,
        sample_objects: *objects,
        sample_bytes: *bytes,
        unopened: *unopened,
        rpo_seconds: rpo_s,
        rto_seconds: rto_s,
        estimated_rto_seconds: all_s,
        shards,
    };
    Report::done(outcome, text)
}
