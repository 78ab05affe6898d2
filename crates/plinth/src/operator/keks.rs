//! `plinth kms` and `plinth rekey`: the key-encryption keys (KEKs) of buckets, their rotation, and vetoes against their
//! destruction.

pub mod command;
mod shreds;
mod targets;

use crate::operator::client::{Operator, unexpected};
use crate::operator::jobs::command::JobName;
use crate::operator::jobs::{watch, who};
use crate::operator::leader::unexpected_answer;
use crate::operator::report::{Report, table};
use command::{KekCommand, KmsCommand, RekeyArgs, Target};
use plinth_iam::secret::{draw, sha256};
use plinth_keys::queries;
use plinth_local::files;
use plinth_node::admin::error::{Error, ErrorCode, Exit, file_error};
use plinth_node::admin::wording::time_text;
use plinth_protocol::HybridTime;
use plinth_protocol::cluster::map::{ClusterMap, Feature, NodeRecord};
use plinth_protocol::keys::destruction::{Destructions, LiftVeto, Veto};
use plinth_protocol::keys::encryption::{KekRing, KekScope, KekVersion};
use plinth_protocol::keys::rotation::{KeyTarget, RekeyCursor};
use plinth_protocol::meta::{
    AdminReply, AdminRequest, CreateJob, JobChange, JobCommand, JobKind, KeyCommand, Outcome, Reply,
};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use targets::date_of;

/// How long a node may take to call its KMS.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);

/// Carries out a command for keys.
pub async fn run(operator: &Operator, command: &KekCommand) -> Result<Report, Error> {
    let map = operator.map().await?;
    if !map.has(Feature::Encryption) {
        let text = "some nodes run a version that encrypts nothing; upgrade them all, see plinth status";
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    match command {
        KekCommand::Kms(KmsCommand::Show { account }) => show(operator, &map, account.clone()).await,
        KekCommand::Kms(KmsCommand::Veto { name, target, lasts, secret_file, reason }) => {
            veto(operator, name, target, *lasts, secret_file, reason).await
        }
        KekCommand::Kms(KmsCommand::Lift { name, secret_file }) => lift(operator, name, secret_file).await,
        KekCommand::Kms(KmsCommand::RekeySecrets) => super::secrets::rekey(operator).await,
        KekCommand::Rekey(args) => rekey(operator, args).await,
        KekCommand::Shred(command) => shreds::run(operator, &map, command).await,
    }
}

async fn rekey(operator: &Operator, args: &RekeyArgs) -> Result<Report, Error> {
    let target = targets::find(operator, &args.target).await?;
    let age_ms = args.older_than.map_or(0, |age| age.as_millis() as u64);
    if args.dry_run {
        let rings = queries::rings(&operator.client, &target).await?;
        let old = rings.iter().filter(|ring| ring.age_ms(operator.cluster_ms()) >= Some(age_ms));
        let names: Vec<&str> = old.map(|ring| ring.bucket.as_str()).collect();
        let text = format!("Buckets that would get a new version: {}.\n{}", names.len(), names.join("\n"));
        return Ok(Report::done("Rekey", json!({"buckets": names, "dry_run": true}), text));
    }
    let (by, cursor) = (who(operator).await?, Some(RekeyCursor::new(target, age_ms).to_bytes()));
    let create = CreateJob { kind: JobKind::Rekey, by, reason: args.reason.clone(), idle_ms: None, cursor };
    match operator.change(JobCommand::CreateJob(create).into()).await? {
        Outcome::Job(row) if args.wait => watch(operator, JobName::Id(row.id)).await,
        Outcome::Job(row) => {
            let text = format!("rekey {} begins within seconds; to follow it: plinth job watch rekey", row.id);
            Ok(Report::done("JobChange", json!({"id": row.id.to_string()}), text))
        }
        other => Err(unexpected(&Reply::Outcome(other))),
    }
}

async fn veto(
    operator: &Operator,
    name: &str,
    target: &Target,
    lasts: Option<Duration>,
    file: &Path,
    reason: &str,
) -> Result<Report, Error> {
    let target = targets::find(operator, target).await?;
    let placed = JobChange { by: who(operator).await?, at: HybridTime(0), reason: reason.into() };
    if files::exists(file) {
        return Err(Error::new(ErrorCode::Conflict, format!("{} exists: it may lift another veto", file.display())));
    }
    // The file comes first: there must be no veto whose secret nobody has.
    let secret: [u8; 32] = draw();
    files::write_secret(file, &secret).map_err(|error| file_error(file, error))?;
    let until_ms = lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
    let veto = Veto { name: name.into(), target, digest: sha256(&secret), placed, until_ms };
    operator.change(KeyCommand::PlaceVeto(veto).into()).await?;
    let text = format!("The veto stands. To end it: plinth kms lift {name} --secret-file {}", file.display());
    Ok(Report::done("VetoChange", json!({"name": name, "stands": true}), text))
}

async fn lift(operator: &Operator, name: &str, file: &Path) -> Result<Report, Error> {
    let secret = <[u8; 32]>::try_from(files::read_secret(file).map_err(|error| file_error(file, error))?);
    let other = || Error::new(ErrorCode::Invalid, format!("{} does not hold the secret of a veto", file.display()));
    let secret = secret.map_err(|_| other())?;
    operator.change(KeyCommand::LiftVeto(LiftVeto { name: name.into(), secret: secret.into() }).into()).await?;
    Ok(Report::done("VetoChange", json!({"name": name, "stands": false}), "The veto is lifted."))
}

/// A line of a table, and the same as JSON.
type Line = (Vec<String>, Value);

async fn show(operator: &Operator, map: &ClusterMap, account: Option<String>) -> Result<Report, Error> {
    let voters = map.voters.iter().filter_map(|voter| map.node(*voter));
    let nodes = futures_util::future::join_all(voters.map(|node| provider_line(operator, node))).await;
    let state = queries::destructions(&operator.client).await?;
    let mut rings = queries::rings(&operator.client, &account.map_or(KeyTarget::All, KeyTarget::Account)).await?;
    rings.sort_by(|one, other| (&one.account, &one.bucket).cmp(&(&other.account, &other.bucket)));
    let keks: Vec<Line> = rings.iter().map(|ring| ring_line(ring, &state, operator.cluster_ms())).collect();
    let vetoes: Vec<Line> = state.vetoes.iter().map(|veto| veto_line(veto, &state, &rings)).collect();
    let exit = if nodes.iter().any(|(_, node)| node["up"] == false) { Exit::Problem } else { Exit::Done };
    let tables: [(&str, &[&str], Vec<Line>); 3] = [
        ("nodes", &["NODE", "PROVIDER", "KEYS", "KMS"], nodes),
        ("keks", &["BUCKET", "ACCOUNT", "VERSION", "AGE", "PROVIDER", "FLOOR", "DESTRUCTION"], keks),
        ("vetoes", &["VETO", "OF", "BY", "UNTIL", "REASON"], vetoes),
    ];
    let (mut value, mut texts) = (json!({}), Vec::new());
    for (name, header, lines) in tables {
        let (cells, items): (Vec<_>, Vec<_>) = lines.into_iter().unzip();
        texts.extend((!cells.is_empty()).then(|| table(header, &cells)));
        value[name] = items.into();
    }
    Ok(Report { kind: "Kms", value, text: texts.join("\n"), exit })
}

async fn provider_line(operator: &Operator, node: &NodeRecord) -> Line {
    let answer = operator.ask(node, &AdminRequest::ProbeKms, PROBE_TIME_MAX).await.and_then(|reply| match reply {
        AdminReply::Kms(state) => Ok(state),
        _ => Err(unexpected_answer()),
    });
    match answer {
        Ok(kms) => {
            let keys = if kms.has_own_keys { "one for each version" } else { "shared" };
            let state = kms.error.as_ref().map_or("UP".into(), |error| format!("DOWN: {error}"));
            let value = json!({"node": node.name, "provider": kms.name, "own_keys": kms.has_own_keys,
                "up": kms.error.is_none(), "error": kms.error});
            (vec![node.name.clone(), kms.name, keys.into(), state], value)
        }
        Err(error) => (
            vec![node.name.clone(), "-".into(), "-".into(), "the node does not answer".into()],
            json!({"node": node.name, "provider": null, "own_keys": null, "up": null, "error": error.to_string()}),
        ),
    }
}

fn ring_line(ring: &KekRing, state: &Destructions, now_ms: u64) -> Line {
    let due = |number: u32| {
        let retired = ring.retired.iter().filter(|retired| number < retired.below);
        retired.map(|retired| retired.due_ms).min().map(|due_ms| date_of(state, due_ms))
    };
    let version = |version: &KekVersion| {
        let key = &version.kms_key;
        json!({"number": version.number, "created": time_text(version.created.millis()), "provider": key.provider,
            "key": key.name, "own_key": key.is_own, "destruction": due(version.number)})
    };
    let obstacle = state.obstacle(ring.scope, &ring.account);
    let first = ring.versions.first().and_then(|first| Some((first.number, due(first.number)?)));
    let destruction = match (ring.shred, first, &obstacle) {
        _ if ring.has_condemned() => "under way".into(),
        // Until the shred has ended, gateways may hold a lease of the KEK.
        (Some(job), _, _) => format!("shred {job}"),
        _ if ring.is_destroyed() => "done".into(),
        (None, Some((number, _)), Some(obstacle)) => format!("version {number} is held by {obstacle}"),
        (None, Some((number, date)), None) => format!("version {number} after {date}"),
        (None, None, _) => "-".into(),
    };
    let (name, id) = match ring.scope {
        KekScope::Secrets => ("(secrets of access keys)".into(), None),
        KekScope::Bucket(id) if ring.is_deleted => (format!("{} (deleted)", ring.bucket), Some(id.to_string())),
        KekScope::Bucket(id) => (ring.bucket.clone(), Some(id.to_string())),
    };
    let (last, min_version) =
        (ring.versions.last(), Some(ring.min_version()).filter(|_| !ring.is_deleted && !ring.is_destroyed()));
    let cells = [
        Some(name),
        Some(ring.account.clone()).filter(|account| !account.is_empty()),
        last.map(|last| last.number.to_string()),
        last.map(|last| format!("{} d", now_ms.saturating_sub(last.created.millis()) / DAY_MS)),
        last.map(|last| last.kms_key.provider.clone()),
        min_version.map(|min_version| min_version.to_string()),
        Some(destruction),
    ];
    let value = json!({"bucket": ring.bucket, "id": id, "account": ring.account, "floor": min_version,
        "deleted": ring.is_deleted, "destroyed": ring.is_destroyed(), "shared_key": ring.is_shared(),
        "shred": ring.shred.map(|job| job.to_string()), "held_by": obstacle,
        "versions": ring.versions.iter().map(version).collect::<Vec<_>>()});
    (cells.map(|cell| cell.unwrap_or_else(|| "-".into())).into(), value)
}

fn veto_line(veto: &Veto, state: &Destructions, rings: &[KekRing]) -> Line {
    let of = match &veto.target {
        KeyTarget::All => "all".into(),
        KeyTarget::Account(account) => format!("account {account}"),
        KeyTarget::Bucket(id) => {
            let ring = rings.iter().find(|ring| ring.scope == KekScope::Bucket(*id));
            format!("bucket {}", ring.map_or_else(|| id.to_string(), |ring| ring.bucket.clone()))
        }
    };
    let (until, JobChange { by, at, reason }) = (veto.until_ms.map(|due_ms| date_of(state, due_ms)), &veto.placed);
    let value = json!({"name": veto.name, "of": of, "by": by, "at": time_text(at.millis()), "until": until,
        "reason": reason});
    (vec![veto.name.clone(), of, by.clone(), until.unwrap_or_else(|| "lifted".into()), reason.clone()], value)
}
