//! Finds a bucket by its name, and lists all buckets with their usage.

use super::answers;
use crate::columns::table;
use crate::operator::{COMMAND_TIME_MAX, Operator, deadline};
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::bytes_text;
use plinth_protocol::backup::restored_ids::has_made;
use plinth_protocol::bucket::names::is_name_for_new_bucket;
use plinth_protocol::cluster::shard_usage::{BucketUsage, usage_of};
use plinth_protocol::meta::BucketsQuery;
use plinth_protocol::object::BucketRow;
use plinth_protocol::{BucketId, GroupId};
use std::collections::BTreeMap;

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

/// Returns what each bucket holds in the shards that answer, and the shards that don't.
pub(super) async fn usage(operator: &Operator) -> Result<(BTreeMap<BucketId, BucketUsage>, Vec<GroupId>), Error> {
    if let Ok(usage) = operator.client.bucket_usage(deadline()).await {
        return Ok((usage, Vec::new()));
    }
    let look = operator.look_confirmed().await?;
    let stats = operator.stat_of_each_shard(&look).await;
    let silent = look.map.shards.iter().zip(&stats).filter(|(_, stat)| stat.is_none()).map(|(shard, _)| shard.group);
    Ok((usage_of(stats.iter().flatten()), silent.collect()))
}

/// Lists all buckets.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::BucketList>, Error> {
    operator.map().await?;
    let (usage, silent) = usage(operator).await?;
    let restores = plinth_diagnostics::backup::restores::unfinished(&operator.client, deadline()).await?;
    let (mut items, mut rows, mut notes) = (Vec::new(), Vec::new(), String::new());
    let mut buckets = operator.client.all_buckets(None).patience(COMMAND_TIME_MAX);
    while let Some(bucket) = buckets.next().await? {
        let (objects, bytes) = usage.get(&bucket.bucket).map_or((0, 0), |it| (it.objects, it.bytes));
        let created = Time::from(bucket.created);
        let shards = operator.client.shards_of_row(&bucket).await?;
        let (shard, more) = (shards.first().copied(), shards.len().saturating_sub(1));
        let is_unfinished = restores.iter().any(|restore| has_made(restore, &bucket));
        if is_unfinished {
            notes += &format!("{}: its restore is unfinished; see plinth status\n", bucket.name);
        }
        let counted = !shards.iter().any(|group| silent.contains(group));
        notes
            .extend((!counted).then(|| format!("{}: a shard of it does not answer; see plinth status\n", bucket.name)));
        let known = |text: String| if counted { text } else { "?".into() };
        rows.push(vec![
            bucket.name.clone(),
            bucket.owner.clone(),
            known(objects.to_string()),
            known(bytes_text(bytes)),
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
            counted,
        });
    }
    let exit = if items.iter().all(|item| item.counted) { Exit::Done } else { Exit::Partial };
    let text = table(&["BUCKET", "OWNER", "OBJECTS", "BYTES", "SHARD", "CREATED"], &rows) + &notes;
    Ok(Report { exit, ..Report::done(answers::BucketList { items }, text) })
}

pub(super) fn check_new_name(name: &str) -> Result<(), Error> {
    if is_name_for_new_bucket(name) {
        return Ok(());
    }
    let text = format!("{name} can't be a bucket's name: 3 to 63 lower-case letters, digits, hyphens and dots");
    Err(Error::new(ErrorCode::Invalid, text))
}
