//! `plinth bucket create`, `show` and `delete`. A bucket's objects and its other settings belong to S3 clients.

use super::answers::Bucket;
use super::list::{check_new_name, find, find_of_account, usage};
use super::requests::CreateBucket;
use crate::cluster::feature::require;
use crate::columns;
use crate::iam::calls::{self, find_account};
use crate::operator::{Operator, refused};
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};

use plinth_protocol::bucket::{BucketChange, Versioning};
use plinth_protocol::cluster::map::Feature;

use plinth_protocol::meta::{Outcome, RefusalKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::object::lock::LockRule;

async fn describe(operator: &Operator, row: &BucketRow) -> Result<Report<Bucket>, Error> {
    let ((usage, silent), shards, rules) =
        (usage(operator).await?, operator.client.shards_of_row(row).await?, row.rules());
    let is_counted = !shards.iter().any(|group| silent.contains(group));
    let (objects, bytes) =
        is_counted.then(|| usage.get(&row.bucket).map_or((0, 0), |it| (it.objects, it.bytes))).unzip();
    let bucket = Bucket {
        name: row.name.clone(),
        id: row.bucket.to_string(),
        owner: row.owner.clone(),
        created: row.created.into(),
        objects,
        bytes,
        versioning: rules
            .versioning
            .map_or("off", |it| if it == Versioning::Enabled { "enabled" } else { "suspended" }),
        object_lock: rules.lock.is_some(),
        is_snapshot: rules.is_snapshot(),
        is_replicated: rules.replication.iter().flat_map(|it| &it.rules).any(|rule| rule.enabled),
        shards: shards.iter().map(|group| group.0).collect(),
    };
    Ok(Report { exit: if is_counted { Exit::Done } else { Exit::Partial }, ..columns::one(bucket) })
}

pub(crate) async fn show(operator: &Operator, name: &str) -> Result<Report<Bucket>, Error> {
    operator.map().await?;
    describe(operator, &find(operator, name).await?).await
}

pub(crate) async fn create(operator: &Operator, args: &CreateBucket) -> Result<Report<Bucket>, Error> {
    let (name, map) = (&args.bucket, operator.map().await?);
    check_new_name(name)?;
    require(&map, Feature::OperatorBuckets)?;
    operator.client.refresh_map().await?;
    find_account(&*calls::read(operator).await?, &args.account)?;
    let has_versions = args.versioning || args.object_lock || map.security().profile.is_some();
    let mut changes = Vec::from_iter(has_versions.then_some(BucketChange::Versioning(Versioning::Enabled)));
    changes.extend(args.object_lock.then(|| BucketChange::Lock(LockRule::default())));

    if let Outcome::Refused(refusal) = operator.client.create_bucket(name, &args.account, None, None, changes).await? {
        return Err(match refusal.kind {
            RefusalKind::BucketExists | RefusalKind::BucketOwnedByYou => {
                Error::new(ErrorCode::Conflict, format!("there is a bucket {name} already"))
            }
            _ => refused(&refusal),
        });
    }
    let mut report = show(operator, name).await?;
    report.text += "Objects and further settings go through S3: see plinth connect --help\n";
    Ok(report)
}

pub(crate) async fn delete(operator: &Operator, name: &str) -> Result<Report<Bucket>, Error> {
    require(&operator.map().await?, Feature::OperatorBuckets)?;
    operator.client.refresh_map().await?;
    let row = find_of_account(operator, name).await?;
    let bucket = describe(operator, &row).await?.answer;
    let is_left =
        || Error::new(ErrorCode::Conflict, format!("{name} has objects, versions or snapshots: delete them first"));
    match bucket.objects {
        _ if bucket.is_snapshot => {
            Err(Error::new(ErrorCode::Invalid, format!("{name} is a snapshot: plinth bucket snapshot delete {name}")))
        }
        None => {
            Err(Error::new(ErrorCode::Unreachable, format!("a shard of {name} does not answer: see plinth status")))
        }
        Some(1..) => Err(is_left()),
        Some(0) => match operator.client.delete_unlisted_bucket(name, row.bucket).await? {
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::BucketNotEmpty => Err(is_left()),
            Outcome::Refused(refusal) => Err(refused(&refusal)),
            _ => Ok(Report::done(bucket, format!("{name} is deleted."))),
        },
    }
}
