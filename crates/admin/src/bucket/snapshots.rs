//! `plinth bucket snapshot`, `clone` and `recover`: snapshots and clones of buckets, and recovery to a point in time.

use super::answers;
use super::list::find;
use crate::bucket::requests::CloneSnapshot;
use crate::bucket::requests::RecoverBucket;
use crate::cluster::feature::require;
use crate::columns::table;
use crate::jobs::answers::JobChange;
use crate::jobs::control::begin;
use crate::operator::{Operator, refused};
use crate::report::Report;
use bytes::Bytes;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::time_text;
use plinth_protocol::bucket::snapshots::{Derivation, Moment, OriginKind, RecoverKeys, RecoveryState};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{CreateJob, JobKind, JobsQuery, Query, Reply};
use plinth_protocol::object::{BucketRow, KEY_BYTES_MAX};
use plinth_protocol::wire::Wire;
use plinth_protocol::{BucketId, GROUP_SYSTEM, HybridTime};

/// Makes a snapshot of a bucket.
pub(crate) async fn create(operator: &Operator, bucket: &str, name: &str) -> Result<Report<answers::Snapshot>, Error> {
    let (_, snapshot) = derive(operator, bucket, OriginKind::Snapshot, name).await?;
    let taken = snapshot.moment.map(|moment| time_text(moment.at.millis())).unwrap_or_default();
    let text = format!("The bucket {name} shows {bucket} as it is now, {taken}.\n{}", only_root(name));
    Ok(Report::done(answers::Snapshot::Created { name: name.into(), bucket: bucket.into(), taken }, text))
}

/// Makes a clone, and requests the job that fills it.
pub(crate) async fn clone(operator: &Operator, args: &CloneSnapshot) -> Result<Report<JobChange>, Error> {
    // Otherwise the bucket would be left without its job.
    let jobs = Query::Jobs(JobsQuery::new(false));
    if let Reply::Jobs(list) = operator.client.query(GROUP_SYSTEM, jobs, crate::operator::deadline()).await?
        && let Some(job) = list.jobs.iter().find(|job| job.kind == JobKind::Clone)
    {
        return Err(Error::new(ErrorCode::Conflict, format!("clone {} is not finished: it is {}", job.id, job.state)));
    }
    let (clone, _) = derive(operator, &args.snapshot, OriginKind::Clone, &args.name).await?;
    let note = format!("\n{}", only_root(&args.name));
    request(operator, JobKind::Clone, clone.to_bytes(), &args.reason, args.wait, &note).await
}

/// Returns the moment that a recovery goes back to.
pub async fn moment_of(operator: &Operator, args: &RecoverBucket) -> Result<Moment, Error> {
    if args.prefix.len() > KEY_BYTES_MAX {
        return Err(Error::new(ErrorCode::Invalid, "--prefix is longer than any key"));
    }
    check_level(operator).await?;
    let bucket = find(operator, &args.bucket).await?.bucket;
    Ok(match &args.snapshot {
        None => {
            let at = HybridTime::from_millis(args.at.unwrap_or_default());
            operator.client.check_named_date(at).await?;
            Moment { bucket, at, reach: None }
        }
        Some(name) => {
            let snapshot = find(operator, name).await?;
            let shown = operator.client.derivation(snapshot.bucket).await?.and_then(|derived| derived.moment);
            let wrong = || Error::new(ErrorCode::Invalid, format!("{name} is not a snapshot of {}", args.bucket));
            shown.filter(|moment| moment.bucket == bucket && snapshot.rules().is_snapshot()).ok_or_else(wrong)?
        }
    })
}

/// Requests the recovery of a bucket to a time.
pub(crate) async fn recover(operator: &Operator, args: &RecoverBucket) -> Result<Report<JobChange>, Error> {
    let first = RecoverKeys {
        moment: moment_of(operator, args).await?,
        prefix: args.prefix.clone(),
        after: None,
        began: None,
        is_dry_run: args.dry_run,
        from: None,
        erased: Default::default(),
    };
    let state = operator.client.recover_keys(first).await?.map_err(|refusal| refused(&refusal))?;
    let state =
        operator.client.map().calendar.stamped(RecoveryState { are_tables_checked: args.are_tables_checked, ..state });
    request(operator, JobKind::Recover, state.to_bytes(), &args.reason, args.wait || args.dry_run, "").await
}

fn only_root(name: &str) -> String {
    format!("Only the root of its account may use {name}, until that replaces or deletes the bucket policy.")
}

/// Fails where the cluster has no snapshots yet.
pub(crate) async fn check_level(operator: &Operator) -> Result<(), Error> {
    require(&operator.map().await?, Feature::Snapshots)?;
    operator.client.refresh_map().await?;
    Ok(())
}

/// Returns the buckets that are snapshots or clones, or can have snapshots.
async fn all_buckets(operator: &Operator, account: Option<String>) -> Result<Vec<BucketRow>, Error> {
    let may_matter = |row: &BucketRow| row.rules().origin.is_some() || row.rules().versioning.is_some();
    Ok(operator.client.all_buckets(account).filter(may_matter).await?)
}

/// Returns the clones of a bucket's snapshots, and their clones in turn.
pub(crate) async fn clones_of(operator: &Operator, bucket: &BucketRow) -> Result<Vec<BucketRow>, Error> {
    let mut rest = all_buckets(operator, Some(bucket.owner.clone())).await?;
    let (mut parents, mut clones) = (vec![bucket.bucket], Vec::new());
    while let Some(parent) = parents.pop() {
        for child in rest.extract_if(.., |row| row.rules().origin.is_some_and(|origin| origin.parent == parent)) {
            parents.push(child.bucket);
            clones.extend(Some(child).filter(|child| !child.rules().is_snapshot()));
        }
    }
    Ok(clones)
}

fn children(all: &[BucketRow], parent: BucketId) -> Vec<&str> {
    let is_child = |row: &&BucketRow| row.rules().origin.is_some_and(|origin| origin.parent == parent);
    all.iter().filter(is_child).map(|row| row.name.as_str()).collect()
}

async fn derive(
    operator: &Operator,
    parent: &str,
    kind: OriginKind,
    name: &str,
) -> Result<(BucketId, Derivation), Error> {
    super::list::check_new_name(name)?;
    let parent = find(operator, parent).await?;
    operator.client.derive_bucket(&parent, kind, name).await?.map_err(|refusal| refused(&refusal))
}

/// Lists all snapshots, or those of one bucket.
pub(crate) async fn list(operator: &Operator, of: Option<&str>) -> Result<Report<answers::SnapshotList>, Error> {
    let only = match of {
        Some(name) => Some(find(operator, name).await?),
        None => None,
    };
    let all = all_buckets(operator, only.as_ref().map(|row| row.owner.clone())).await?;
    let (mut items, mut rows) = (Vec::new(), Vec::new());
    for row in all.iter().filter(|row| row.rules().is_snapshot()) {
        let source = all.iter().find(|source| row.rules().origin.is_some_and(|origin| origin.parent == source.bucket));
        let Some(source) = source.filter(|source| of.is_none_or(|name| name == source.name)) else { continue };
        let moment = operator.client.derivation(row.bucket).await?.and_then(|derived| derived.moment);
        let (taken, clones) = (moment.map(|moment| Time::from(moment.at)), children(&all, row.bucket));
        items.push(answers::SnapshotItem {
            name: row.name.clone(),
            bucket: source.name.clone(),
            owner: row.owner.clone(),
            taken,
            clones: clones.iter().map(ToString::to_string).collect(),
        });
        let clones = if clones.is_empty() { "-".into() } else { clones.join(",") };
        let taken = taken.map_or_else(|| "INCOMPLETE".into(), |time| time.to_string());
        rows.push(vec![row.name.clone(), source.name.clone(), row.owner.clone(), taken, clones]);
    }
    let text = table(&["SNAPSHOT", "BUCKET", "OWNER", "TAKEN", "CLONES"], &rows);
    Ok(Report::done(answers::SnapshotList { items }, text))
}

/// Deletes a snapshot that has no clones.
pub(crate) async fn delete(operator: &Operator, name: &str) -> Result<Report<answers::Snapshot>, Error> {
    let row = find(operator, name).await?;
    if !row.rules().is_snapshot() {
        return Err(Error::new(
            ErrorCode::Invalid,
            format!("{name} is not a snapshot; see plinth bucket snapshot list"),
        ));
    }
    let all = all_buckets(operator, Some(row.owner.clone())).await?;
    if let clones @ [_, ..] = &children(&all, row.bucket)[..] {
        let text = format!("{name} has clones, which must be deleted first: {}", clones.join(", "));
        return Err(Error::new(ErrorCode::Conflict, text));
    }
    operator.client.delete_snapshot(&row).await?.map_err(|refusal| refused(&refusal))?;
    let text = format!("{name} is deleted. The versions that it has kept can be deleted now.");
    Ok(Report::done(answers::Snapshot::Deleted { name: name.into(), deleted: true }, text))
}

async fn request(
    operator: &Operator,
    kind: JobKind,
    cursor: Bytes,
    reason: &str,
    waits: bool,
    note: &str,
) -> Result<Report<JobChange>, Error> {
    let create = CreateJob { kind, by: operator.name(), reason: reason.into(), idle_ms: None, cursor: Some(cursor) };
    begin(operator, create, waits, note).await
}
