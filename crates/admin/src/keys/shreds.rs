//! `plinth shred`: requests, shows and cancels shreds, which make data unreadable by destroying its keys, and fetches
//! their certificates.

use super::answers;
use super::targets::{self, date_of};
use crate::columns::table;
use crate::keys::requests::ShredArgs;
use crate::operator::leader::unexpected_answer;
use crate::operator::{Operator, unexpected};
use crate::report::Report;
use plinth_diagnostics::answer::{Either, Time};
use plinth_diagnostics::error::{Error, ErrorCode, file_error};
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_keys::queries;
use plinth_local::files;
use plinth_protocol::keys::destruction::{
    CancelShred, Destructions, SHRED_BUCKETS_MAX, ShredRow, ShredState, StartShred,
};
use plinth_protocol::keys::encryption::{KekRing, KekScope};
use plinth_protocol::keys::rotation::KeyTarget;
use plinth_protocol::meta::{AdminReply, AdminRequest, KeyCommand, Outcome, Reply};
use plinth_protocol::{BucketId, JobId};
use std::collections::BTreeMap;
use std::path::Path;

/// Calls a shred off.
pub(crate) async fn cancel(operator: &Operator, job: JobId, reason: &str) -> Result<Report<answers::Shred>, Error> {
    let cancel = CancelShred { job, by: operator.name(), reason: reason.into() };
    operator.change(KeyCommand::CancelShred(cancel).into()).await?;
    show(operator, job).await
}

fn refuse(why: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Conflict, format!("{why}. Nothing was changed"))
}

/// Returns the KEKs that a request is for, those without a version among them.
async fn rings(operator: &Operator, name: &str, is_account: bool) -> Result<BTreeMap<BucketId, KekRing>, Error> {
    let (target, buckets) = match is_account {
        true => (KeyTarget::Account(name.into()), targets::buckets_of(operator, name).await?),
        false => {
            crate::bucket::list::find(operator, name).await.map(|row| (KeyTarget::Bucket(row.bucket), vec![row]))?
        }
    };
    let bare = buckets.into_iter().map(|row| KekRing::new(KekScope::Bucket(row.bucket), row.owner, row.name));
    let by_id = |ring: KekRing| if let KekScope::Bucket(id) = ring.scope { Some((id, ring)) } else { None };
    let mut rings: BTreeMap<_, _> = bare.filter_map(by_id).collect();
    rings.extend(queries::rings(&operator.client, &target).await?.into_iter().filter_map(by_id));
    rings.retain(|_, ring| !is_account || !ring.is_destroyed());
    match rings.len() {
        0 => Err(Error::new(ErrorCode::NotFound, format!("no bucket that has keys belongs to an account {name}"))),
        1..=SHRED_BUCKETS_MAX => Ok(rings),
        _ => Err(refuse(format!("one shred has at most {SHRED_BUCKETS_MAX} buckets: shred some one by one first"))),
    }
}

/// Starts a shred. Without a confirmation it tells what would be lost.
pub(crate) async fn request(
    operator: &Operator,
    args: &ShredArgs,
    is_account: bool,
) -> Result<Report<Either<answers::ShredCheck, answers::Shred>>, Error> {
    let ShredArgs { name, confirm, erasure_request, reason } = args;
    if confirm.as_ref().is_some_and(|confirm| confirm != name) {
        return Err(Error::new(ErrorCode::Invalid, format!("--confirm must repeat {name}. Nothing was changed")));
    }
    let rings = rings(operator, name, is_account).await?;
    let (mut cells, mut items, mut account) = (Vec::new(), Vec::new(), String::new());
    for (id, ring) in &rings {
        if let Some(why) = ring.why_not_to_shred() {
            return Err(refuse(why));
        }
        let survey = queries::survey(&operator.client, *id).await?;
        if let Some(why) = survey.why_not_to_shred(&ring.bucket) {
            return Err(refuse(why));
        }
        let (objects, keys) = (survey.objects, ring.versions.len());
        cells.push(vec![ring.bucket.clone(), objects.to_string(), bytes_text(survey.bytes), keys.to_string()]);
        items.push(answers::ShredSurvey { name: ring.bucket.clone(), objects, bytes: survey.bytes, keys });
        account.clone_from(&ring.account);
    }
    let Some(reason) = reason.clone().filter(|_| confirm.is_some()) else {
        let (table, of) = (table(&["BUCKET", "OBJECTS", "BYTES", "KEYS"], &cells), ["bucket", "account"]);
        let command = format!("plinth shred {} {name} --confirm {name} --reason TEXT", of[usize::from(is_account)]);
        let text = format!(
            "{table}This would become permanently unreadable, in the cluster {}. To order that: {command}",
            operator.client.map().name
        );
        return Ok(Report::done(answers::ShredCheck { account, buckets: items }, text).first());
    };
    let (bucket, buckets) = ((!is_account).then(|| name.clone()), rings.into_keys().collect());
    let request = StartShred { account, bucket, buckets, is_erasure: *erasure_request, by: operator.name(), reason };
    match operator.change(KeyCommand::StartShred(request).into()).await? {
        Outcome::Job(job) => show(operator, job.id).await.map(Report::second),
        other => Err(unexpected(&Reply::Outcome(other))),
    }
}

/// Says what a shred is of.
fn subject(shred: &ShredRow) -> String {
    match shred.buckets.first().filter(|_| !shred.is_account) {
        Some(only) => format!("bucket {}", only.name),
        None => format!("account {}", shred.account),
    }
}

/// Says what a shred waits for, or how it has ended.
fn outlook(shred: &ShredRow, state: &Destructions) -> String {
    match (shred.state, shred.obstacle(state)) {
        (ShredState::Waiting, Some(obstacle)) => format!("held by {obstacle}"),
        (ShredState::Waiting, None) => format!("keys are destroyed after {}", date_of(state, shred.due_ms)),
        (ShredState::Checking, _) => "its buckets are frozen, and checked for locks".into(),
        (ShredState::Destroying, _) => "waits for the KMS; it can't be cancelled".into(),
        (ShredState::Evicting, _) => format!("the last key lease expires by {}", date_of(state, shred.due_ms)),
        (ShredState::Done, _) => format!("plinth shred certificate {} --to FILE", shred.job),
        (ShredState::Cancelled | ShredState::Refused, _) => {
            shred.ended.as_ref().map_or_else(String::new, |ended| format!("by {}: {}", ended.by, ended.reason))
        }
    }
}

fn answer(shred: &ShredRow, state: &Destructions) -> answers::Shred {
    let is_waiting = shred.state == ShredState::Waiting;
    let due = state.clock.date_of(shred.due_ms).filter(|_| is_waiting).map(Time);
    answers::Shred { shred: shred.into(), due, held_by: shred.obstacle(state).filter(|_| is_waiting) }
}

/// Lists all shreds.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::ShredList>, Error> {
    let state = queries::destructions(&operator.client).await?;
    let shreds = queries::shreds(&operator.client).await?;
    let cells = |shred: &ShredRow| {
        let (by, state_name) = (shred.ordered.by.clone(), shred.state.name().into());
        vec![shred.job.to_string(), subject(shred), by, state_name, outlook(shred, &state)]
    };
    let text = table(&["ID", "OF", "BY", "STATE", "NOTE"], &shreds.iter().map(cells).collect::<Vec<_>>());
    let items = shreds.iter().map(|shred| answer(shred, &state)).collect();
    Ok(Report::done(answers::ShredList { items }, text))
}

/// Shows one shred.
pub(crate) async fn show(operator: &Operator, job: JobId) -> Result<Report<answers::Shred>, Error> {
    let shred = queries::shred(&operator.client, job).await?;
    let state = queries::destructions(&operator.client).await?;
    let names: Vec<&str> = shred.buckets.iter().map(|of| of.name.as_str()).collect();
    let ordered = &shred.ordered;
    let lines = [
        ("SHRED", format!("{job} of {}", subject(&shred))),
        ("STATE", format!("{}: {}", shred.state.name(), outlook(&shred, &state))),
        ("ORDERED", format!("{} by {}: {}", time_text(ordered.at.millis()), ordered.by, ordered.reason)),
        ("BUCKETS", names.join(", ")),
    ];
    let text: String = lines.iter().map(|(name, text)| format!("{name:<8} {text}\n")).collect();
    Ok(Report::done(answer(&shred, &state), text))
}

/// Writes the certificate of a shred or an erasure, and its signature beside it.
pub(crate) async fn certificate(
    operator: &Operator,
    request: AdminRequest,
    file: &Path,
) -> Result<Report<answers::ShredCertificateFiles>, Error> {
    let AdminReply::Signed(signed) = operator.ask_leader(request).await? else {
        return Err(unexpected_answer());
    };
    let beside = file.with_added_extension("sig");
    for (file, content) in [(file, signed.text.as_bytes()), (&*beside, &signed.signature[..])] {
        files::write_public(file, content).map_err(|error| file_error(file, error))?;
    }
    let chain = file.with_added_extension("crt");
    if let Some(pem) = &signed.signer {
        files::write_public(&chain, pem.as_bytes()).map_err(|error| file_error(&chain, error))?;
    }
    let signer = signed.signer.map(|_| chain.display().to_string());
    let (file, beside) = (file.display().to_string(), beside.display().to_string());
    let text = format!("The certificate is in {file}, its signature in {beside}.");
    let text = text + &signer.iter().map(|chain| format!(" The signer's chain is in {chain}.")).collect::<String>();
    Ok(Report::done(answers::ShredCertificateFiles { certificate: file, signature: beside, signer }, text))
}
