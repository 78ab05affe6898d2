//! Finds a bucket by its name, and lists all buckets with their usage.

use super::answers;
use crate::columns::table;
use crate::operator::{COMMAND_TIME_MAX, Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::meta::BucketsQuery;
use plinth_protocol::object::BucketRow;

/// Returns the row of a bucket. Operators may list buckets, but not look one up.
pub(crate) async fn find(operator: &Operator, name: &str) -> Result<BucketRow, Error> {
    let query = BucketsQuery { prefix: name.into(), after: None, limit: 1, account: None };
    let row = operator.client.buckets(query).await?.buckets.pop().filter(|row| row.name == name);
    row.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no bucket {name}; see plinth bucket list")))
}

/// The same for a bucket that must belong to an account.
pub(crate) async fn find_of_account(operator: &Operator, name: &str) -> Result<BucketRow, Error> {
    let row = Some(find(operator, name).await?).filter(|row| row.owner != plinth_protocol::audit::AUDIT_BUCKET);
    row.ok_or_else(|| Error::new(ErrorCode::Denied, format!("{name} belongs to the cluster itself")))
}

/// Lists all buckets.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::BucketList>, Error> {
    operator.map().await?;
    let usage = operator.client.bucket_usage(deadline()).await?;
    let restores = plinth_diagnostics::backup::restores::unfinished(&operator.client, deadline()).await?;
    let (mut items, mut rows, mut notes) = (Vec::new(), Vec::new(), String::new());
    let mut buckets = operator.client.all_buckets(None).patience(COMMAND_TIME_MAX);
    while let Some(bucket) = buckets.next().await? {
        let (objects, bytes) = usage.get(&bucket.bucket).map_or((0, 0), |it| (it.objects, it.bytes));
        let created = Time::from(bucket.created);
        let shards = operator.client.shards_of_row(&bucket).await?;
        let (shard, more) = (shards.first().copied(), shards.len().saturating_sub(1));
        let is_unfinished = restores.iter().any(|restore| plinth_backup::restore::has_made(restore, &bucket));
        if is_unfinished {
            notes += &format!("{}: its restore is unfinished; see plinth status\n", bucket.name);
        }
        rows.push(vec![
            bucket.name.clone(),
            bucket.owner.clone(),
            objects.to_string(),
            bytes_text(bytes),
            shard.map_or("-".into(), |group| if more > 0 { format!("{group}+{more}") } else { group.to_string() }),
            created.to_string(),
        ]);
        items.push(answers::BucketItem {
            name: bucket.name,
            id: bucket.bucket.to_string(),
            owner: bucket.owner,
            objects,
            bytes,
            shard: shard.map(|group| group.0),
            shards: shards.iter().map(|group| group.0).collect(),
            created,
            restore_unfinished: is_unfinished,
        });
    }
    Ok(Report::done(
        answers::BucketList { items },
        table(&["BUCKET", "OWNER", "OBJECTS", "BYTES", "SHARD", "CREATED"], &rows) + &notes,
    ))
}
