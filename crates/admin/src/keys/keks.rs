//! `plinth kms` and `plinth rekey`: the key-encryption keys (KEKs) of buckets, their rotation, and vetoes against their
//! destruction.

use super::answers;
use super::requests::Target;
use super::targets::{self, date_of};
use crate::cluster::feature::require;
use crate::columns::table;
use crate::jobs::control::begin;
use crate::keys::requests::RotateKeks;
use crate::operator::Operator;
use crate::operator::leader::unexpected_answer;
use crate::report::Report;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode, Exit, file_error};
use plinth_iam::secret::{draw, sha256};
use plinth_keys::queries;
use plinth_local::files;
use plinth_protocol::HybridTime;
use plinth_protocol::cluster::map::{Feature, NodeRecord};
use plinth_protocol::keys::destruction::{Destructions, LiftVeto, Veto};
use plinth_protocol::keys::encryption::{KekRing, KekScope, KekVersion};
use plinth_protocol::keys::rotation::{KeyTarget, RekeyCursor};
use plinth_protocol::meta::{AdminReply, AdminRequest, CreateJob, JobChange, JobKind, KeyCommand};
use plinth_protocol::object::lock::DAY_MS;
use plinth_protocol::wire::Wire;
use std::path::Path;
use std::time::Duration;

/// How long a node may take to call its KMS.
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);

/// Fails where the cluster encrypts nothing yet.
pub(crate) async fn check_level(operator: &Operator) -> Result<(), Error> {
    require(&operator.map().await?, Feature::Encryption)
}

/// Starts the job that rotates KEKs. A dry run lists their buckets.
pub(crate) async fn rekey(
    operator: &Operator,
    args: &RotateKeks,
) -> Result<Report<Either<answers::Rekey, crate::jobs::answers::JobChange>>, Error> {
    let target = targets::find(operator, &args.target).await?;
    let age_ms = args.older_than.map_or(0, |age| age.as_millis() as u64);
    if args.dry_run {
        let rings = queries::rings(&operator.client, &target).await?;
        let old = rings.iter().filter(|ring| ring.age_ms(operator.cluster_ms()) >= Some(age_ms));
        let names: Vec<String> = old.map(|ring| ring.bucket.clone()).collect();
        let text = format!("Buckets that would get a new version: {}.\n{}", names.len(), names.join("\n"));
        return Ok(Report::done(answers::Rekey { buckets: names, dry_run: true }, text).first());
    }
    let (by, cursor) = (operator.name(), Some(RekeyCursor::new(target, age_ms).to_bytes()));
    let create = CreateJob { kind: JobKind::Rekey, by, reason: args.reason.clone(), idle_ms: None, cursor };
    begin(operator, create, args.wait, "").await.map(Report::second)
}

/// Places a veto, whose secret it writes to `file`.
pub(crate) async fn veto(
    operator: &Operator,
    name: &str,
    target: &Target,
    lasts: Option<Duration>,
    file: &Path,
    reason: &str,
) -> Result<Report<answers::VetoChange>, Error> {
    let target = targets::find(operator, target).await?;
    let placed = JobChange { by: operator.name(), at: HybridTime(0), reason: reason.into() };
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
    Ok(Report::done(answers::VetoChange { name: name.into(), stands: true }, text))
}

/// Lifts a veto by the secret in `file`.
pub(crate) async fn lift(operator: &Operator, name: &str, file: &Path) -> Result<Report<answers::VetoChange>, Error> {
    let secret = <[u8; 32]>::try_from(files::read_secret(file).map_err(|error| file_error(file, error))?);
    let other = || Error::new(ErrorCode::Invalid, format!("{} does not hold the secret of a veto", file.display()));
    let secret = secret.map_err(|_| other())?;
    operator.change(KeyCommand::LiftVeto(LiftVeto { name: name.into(), secret: secret.into() }).into()).await?;
    Ok(Report::done(answers::VetoChange { name: name.into(), stands: false }, "The veto is lifted."))
}

/// A line of a table, and the same for programs.
type Line<T> = (Vec<String>, T);

/// Has each metadata node call its KMS, and lists KEKs and vetoes.
pub(crate) async fn show(operator: &Operator, account: Option<String>) -> Result<Report<answers::Kms>, Error> {
    let map = operator.client.map();
    let voters = map.voters.iter().filter_map(|voter| map.node(*voter));
    let nodes = futures_util::future::join_all(voters.map(|node| provider_line(operator, node))).await;
    let state = queries::destructions(&operator.client).await?;
    let mut rings = queries::rings(&operator.client, &account.map_or(KeyTarget::All, KeyTarget::Account)).await?;
    rings.sort_by(|one, other| (&one.account, &one.bucket).cmp(&(&other.account, &other.bucket)));
    let keks = rings.iter().map(|ring| ring_line(ring, &state, operator.cluster_ms()));
    let (kek_cells, keks): (Vec<_>, Vec<_>) = keks.unzip();
    let (veto_cells, vetoes): (Vec<_>, Vec<_>) =
        state.vetoes.iter().map(|veto| veto_line(veto, &state, &rings)).unzip();
    let (node_cells, nodes): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
    let exit = if nodes.iter().any(|node| node.up == Some(false)) { Exit::Problem } else { Exit::Done };
    let tables: [(&[&str], _); 3] = [
        (&["NODE", "PROVIDER", "KEYS", "KMS"], node_cells),
        (&["BUCKET", "ACCOUNT", "VERSION", "AGE", "PROVIDER", "FLOOR", "DESTRUCTION"], kek_cells),
        (&["VETO", "OF", "BY", "UNTIL", "REASON"], veto_cells),
    ];
    let texts = tables.iter().filter(|(_, cells)| !cells.is_empty()).map(|(header, cells)| table(header, cells));
    Ok(Report { exit, ..Report::done(answers::Kms { nodes, keks, vetoes }, Vec::from_iter(texts).join("\n")) })
}

async fn provider_line(operator: &Operator, node: &NodeRecord) -> Line<answers::KmsNode> {
    let answer = operator.ask(node, &AdminRequest::ProbeKms, PROBE_TIME_MAX).await.and_then(|reply| match reply {
        AdminReply::Kms(state) => Ok(state),
        _ => Err(unexpected_answer()),
    });
    match answer {
        Ok(kms) => {
            let keys = if kms.has_own_keys { "one for each version" } else { "shared" };
            let state = kms.error.as_ref().map_or("UP".into(), |error| format!("DOWN: {error}"));
            let value = answers::KmsNode {
                node: node.name.clone(),
                provider: Some(kms.name.clone()),
                own_keys: Some(kms.has_own_keys),
                up: Some(kms.error.is_none()),
                error: kms.error,
            };
            (vec![node.name.clone(), kms.name, keys.into(), state], value)
        }
        Err(error) => (
            vec![node.name.clone(), "-".into(), "-".into(), "the node does not answer".into()],
            answers::KmsNode {
                node: node.name.clone(),
                provider: None,
                own_keys: None,
                up: None,
                error: Some(error.to_string()),
            },
        ),
    }
}

fn ring_line(ring: &KekRing, state: &Destructions, now_ms: u64) -> Line<answers::Kek> {
    let due = |number: u32| {
        let retired = ring.retired.iter().filter(|retired| number < retired.below);
        retired.map(|retired| retired.due_ms).min().map(|due_ms| date_of(state, due_ms))
    };
    let version = |version: &KekVersion| {
        let key = &version.kms_key;
        answers::KekVersion {
            number: version.number,
            created: version.created.into(),
            provider: key.provider.clone(),
            key: key.name.clone(),
            own_key: key.is_own,
            destruction: due(version.number),
        }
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
        (ring.versions.last(), (!ring.is_deleted && !ring.is_destroyed()).then(|| ring.min_version()));
    let cells = [
        Some(name),
        Some(ring.account.clone()).filter(|account| !account.is_empty()),
        last.map(|last| last.number.to_string()),
        last.map(|last| format!("{} d", now_ms.saturating_sub(last.created.millis()) / DAY_MS)),
        last.map(|last| last.kms_key.provider.clone()),
        min_version.map(|min_version| min_version.to_string()),
        Some(destruction),
    ];
    let value = answers::Kek {
        bucket: ring.bucket.clone(),
        id,
        account: ring.account.clone(),
        floor: min_version,
        deleted: ring.is_deleted,
        destroyed: ring.is_destroyed(),
        shared_key: ring.is_shared(),
        shred: ring.shred.map(|job| job.to_string()),
        held_by: obstacle,
        versions: ring.versions.iter().map(version).collect(),
    };
    (cells.map(|cell| cell.unwrap_or_else(|| "-".into())).into(), value)
}

fn veto_line(veto: &Veto, state: &Destructions, rings: &[KekRing]) -> Line<answers::Veto> {
    let of: String = match &veto.target {
        KeyTarget::All => "all".into(),
        KeyTarget::Account(account) => format!("account {account}"),
        KeyTarget::Bucket(id) => {
            let ring = rings.iter().find(|ring| ring.scope == KekScope::Bucket(*id));
            format!("bucket {}", ring.map_or_else(|| id.to_string(), |ring| ring.bucket.clone()))
        }
    };
    let (until, JobChange { by, at, reason }) = (veto.until_ms.map(|due_ms| date_of(state, due_ms)), &veto.placed);
    let value = answers::Veto {
        name: veto.name.clone(),
        of: of.clone(),
        by: by.clone(),
        at: (*at).into(),
        until: until.clone(),
        reason: reason.clone(),
    };
    (vec![veto.name.clone(), of, by.clone(), until.unwrap_or_else(|| "lifted".into()), reason.clone()], value)
}
