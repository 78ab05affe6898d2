//! Finds the tables whose commits wait for a version that is deferred or has failed.

use super::answers::HeldTable;
use crate::operator::{Operator, deadline};
use plinth_diagnostics::error::Error;
use plinth_protocol::GroupId;
use plinth_protocol::replication::{CopyEntry, CopyQueue, Lane, STUCK_COPIES_MAX, table_folder};
use std::collections::BTreeSet;

/// Returns the first entries of a lane of a queue.
pub(super) async fn entries(
    operator: &Operator,
    group: GroupId,
    queue: &CopyQueue,
    lane: Lane,
) -> Result<Vec<CopyEntry>, Error> {
    // A shard below feature level 19 does not know the lanes that it has never used.
    if queue.count(lane).versions == 0 {
        return Ok(Vec::new());
    }
    Ok(operator.client.first_copies(group, &queue.name, lane, STUCK_COPIES_MAX, deadline()).await?.0)
}

/// Returns the tables that the versions of these lanes hold back, each with one such version.
pub(super) async fn held(
    operator: &Operator,
    queues: &[(GroupId, CopyQueue)],
    lanes: &[Lane],
) -> Result<Vec<HeldTable>, Error> {
    let (mut tables, mut stuck) = (BTreeSet::<(String, String)>::new(), BTreeSet::<(String, String)>::new());
    for (group, queue) in queues {
        let destination = queue.name.destination.to_string();
        for &lane in lanes.iter().chain(&[Lane::Commits]) {
            for entry in entries(operator, *group, queue, lane).await? {
                if !entry.holds_commits() {
                    continue;
                }
                tables.extend(table_folder(&entry.key).map(|table| (destination.clone(), table.to_owned())));
                if lane != Lane::Commits {
                    stuck.insert((destination.clone(), entry.key));
                }
            }
        }
    }
    let cause = |(destination, table): (String, String)| {
        let (other, key) = stuck.range((destination.clone(), table.clone())..).next()?;
        (*other == destination && key.starts_with(&table)).then(|| HeldTable { destination, table, key: key.clone() })
    };
    Ok(tables.into_iter().filter_map(cause).collect())
}

/// Lays the tables out for people, with a heading for the column of the versions.
pub(super) fn text(tables: &[HeldTable], heading: &str) -> String {
    if tables.is_empty() {
        return String::new();
    }
    let cells = |of: &HeldTable| vec![of.destination.clone(), format!("/{}", of.table), of.key.clone()];
    let rows: Vec<Vec<String>> = tables.iter().map(cells).collect();
    format!("\n{}", crate::columns::table(&["DESTINATION", "TABLE", heading], &rows))
}
