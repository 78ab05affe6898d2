//! Gives up the repair of lost stripes, when an operator accepts their loss.
//!
//! A stripe that waits for repair keeps the moves of slots from ending, and with them every drain and rebalance. A lost one waits
//! until its object is restored or deleted, which a lock may forbid for years. Once written off, it still counts as lost, and a
//! census still copies its fragments back from a disk that returns.

use super::patience::{META_TIMEOUT, patiently};
use crate::bucket_scan::shard_stat;
use futures_util::future::join_all;
use plinth_client::Client;
use plinth_protocol::meta::{DueQuery, Query, Reply};
use plinth_protocol::{Failure, FailureKind, GroupId, HybridTime};
use tokio::time::Instant;

/// Stripes whose disks are asked at a time.
const STRIPES_AT_A_TIME: u32 = 32;

/// Writes off the lost stripes of all shards that wait for repair.
pub(super) async fn write_off(client: &Client) -> Result<(), Failure> {
    for group in client.each_shard() {
        let stat = patiently(|| shard_stat(client, group)).await?;
        if stat.lost.max(stat.damaged_lost) > Some(0) {
            write_off_in(client, group).await?;
        }
    }
    Ok(())
}

async fn write_off_in(client: &Client, group: GroupId) -> Result<(), Failure> {
    let mut query =
        DueQuery { before: HybridTime(u64::MAX), after: None, limit: STRIPES_AT_A_TIME, age_ms: None, lane: None };
    loop {
        let ask = || client.query(group, Query::FillIns(query.clone()), Instant::now() + META_TIMEOUT);
        let Reply::FillIns(page) = patiently(ask).await? else {
            return Err(Failure::new(FailureKind::Internal, "unexpected answer: FillIns"));
        };
        let each = page.rows.iter().map(|row| patiently(|| client.write_off(&row.owner, &row.stripe)));
        for (row, is_written_off) in page.rows.iter().zip(join_all(Vec::from_iter(each)).await) {
            if is_written_off? {
                tracing::warn!(stripe = %row.stripe.stripe, "the repair of a lost stripe is given up");
            }
        }
        query.after = page.rows.last().filter(|_| page.more).map(|row| row.row.clone());
        if query.after.is_none() {
            return Ok(());
        }
    }
}
