//! The checks of `plinth doctor` for buckets that take replicas or export data under the rules of older releases.

use crate::inspection::findings::Findings;
use crate::inspection::findings::Severity::Advice;
use crate::operator::Operator;
use plinth_diagnostics::error::Error;
use plinth_protocol::bucket::inventory::Inventory;
use plinth_protocol::bucket::{DocumentKind, DocumentName, DocumentsQuery, Versioning};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::LIST_ENTRIES_MAX;
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::wire::Wire;

/// The name of the check.
const CHECK: &str = "buckets";
/// Buckets that one finding names.
const NAMED_MAX: usize = 10;

/// Adds what is found in all buckets.
pub async fn check(operator: &Operator, map: &ClusterMap, found: &mut Findings) {
    found.ran(CHECK);
    let [open, replicating, listing] = match find(operator, map).await {
        Ok(names) => names,
        Err(error) => return found.add(Advice, CHECK, "", format!("not checked: {}", error.text), "plinth status"),
    };
    let reread = "have somebody who may read the bucket put its configuration again, once upgrades are finalized";
    for (names, what, fix) in [
        (
            open,
            "whoever has s3:ReplicateObject can write backdated versions into",
            "plinth replication accept BUCKET --from ARN, or --nobody",
        ),
        (replicating, "nobody has checked that their author may read what the replication rules send of", reread),
        (listing, "nobody has checked that their author may list what the inventories report of", reread),
    ] {
        let more =
            if names.len() > NAMED_MAX { format!(" and {} more", names.len() - NAMED_MAX) } else { String::new() };
        if !names.is_empty() {
            found.add(
                Advice,
                CHECK,
                "",
                format!("{what} {}{more}", names[..names.len().min(NAMED_MAX)].join(", ")),
                fix,
            );
        }
    }
}

/// Returns the buckets that take anybody's replicas, those with unchecked replication, and those with unchecked
/// inventories.
async fn find(operator: &Operator, map: &ClusterMap) -> Result<[Vec<String>; 3], Error> {
    let mut names: [Vec<String>; 3] = Default::default();
    let mut buckets = operator.client.all_buckets(None);
    while let Some(row) = buckets.next().await? {
        if row.state == BucketState::Active && !row.rules().is_snapshot() {
            let rules = row.rules();
            let holds = [
                !map.guards_replicas && rules.senders.is_none() && rules.versioning == Some(Versioning::Enabled),
                rules.replication.as_ref().is_some_and(|replication| !replication.is_checked),
                row.documents.contains(&DocumentKind::Inventory) && has_unchecked_inventory(operator, &row).await?,
            ];
            names.iter_mut().zip(holds).for_each(|(names, holds)| names.extend(holds.then(|| row.name.clone())));
        }
    }
    Ok(names)
}

async fn has_unchecked_inventory(operator: &Operator, row: &BucketRow) -> Result<bool, Error> {
    let mut next = Some(String::new());
    while let Some(id) = next {
        let from = DocumentName { kind: DocumentKind::Inventory, id };
        let page =
            operator.client.documents(DocumentsQuery { bucket: row.bucket, from, limit: LIST_ENTRIES_MAX }).await?;
        if page.documents.iter().any(|document| !Inventory::decode(&document.content).is_ok_and(|it| it.is_checked)) {
            return Ok(true);
        }
        next = page.documents.last().filter(|_| page.more).map(|last| format!("{}\0", last.name.id));
    }
    Ok(false)
}
