//! Exports a stopped metadata node's input for an offline census: the cluster map, the buckets, and the rows that refer
//! to stripes.

use plinth_jobs::census::StripeFileWriter;
use plinth_local::files;
use plinth_meta::Env;
use plinth_meta::fsck::{NodeCheck, open_rows};
use plinth_protocol::cluster::map::{ClusterMap, ShardRecord};
use plinth_protocol::cluster::sets::FIRST_SET;
use plinth_protocol::meta::{BucketsQuery, LIST_ENTRIES_MAX, Query, Reply, StripesQuery};
use plinth_protocol::{GROUP_SYSTEM, NodeId, StripeId};
use std::io::{self, Error, Write};
use std::path::Path;

/// Writes the file, unless the rows would mislead a census. It names objects, so only its owner may read it.
pub(super) fn write(folder: &Path, check: &NodeCheck, file: &Path, env: &Env) -> io::Result<()> {
    if files::is_within(file, folder)? {
        return Err(Error::other("it is in the folder that is checked"));
    }
    if let Some(problem) = check.problems.first() {
        return Err(Error::other(format!("the node is damaged ({}): use another one", problem.text)));
    }
    if let Some(behind) = check.groups.iter().find(|group| group.applied < group.committed) {
        let remedy = "use another metadata node, or start this one and stop it with SIGTERM";
        return Err(Error::other(format!(
            "the rows of {} are behind the log, as after a crash: {remedy}",
            behind.group
        )));
    }
    files::write_secret_by(file, |out| write_rows(folder, check.node, out, env))
}

/// Returns the shards of a node's set.
fn own_shards(map: &ClusterMap, node: Option<NodeId>) -> io::Result<Vec<ShardRecord>> {
    if let Some(shard) = map.shards.iter().find(|shard| shard.moving.is_some()) {
        return Err(Error::other(format!("{} was moving: start the cluster, and let the move end", shard.group)));
    }
    let set = node.and_then(|node| map.set_of(node)).unwrap_or(FIRST_SET);
    Ok(map.shards.iter().filter(|shard| shard.set() == set).cloned().collect())
}

fn write_rows(folder: &Path, node: Option<NodeId>, out: &mut dyn Write, env: &Env) -> io::Result<()> {
    let mut writer = StripeFileWriter::begin(out)?;
    let open = |group| open_rows(folder, group, env.files.as_ref(), env.databases.as_ref()).map_err(Error::other);
    let mut keep = |reply: Result<Reply, plinth_protocol::Failure>| {
        let reply = reply.map_err(|failure| Error::other(failure.text))?;
        writer.add(&reply).map(|()| reply)
    };
    let unexpected = || Error::other("the rows gave an unexpected answer");
    let system = open(GROUP_SYSTEM)?;
    let Reply::Map(map) = keep(system.query(&Query::Map(None)))? else { return Err(unexpected()) };
    let (shards, mapped) = (own_shards(&map, node)?, Vec::from_iter(map.shards.iter().map(|shard| shard.group)));
    if !map.sets.is_empty() {
        // A second map says which shards the file has.
        let (nodes, disks, pgs) = Default::default();
        keep(Ok(Reply::Map(ClusterMap { nodes, disks, pgs, shards: shards.clone(), ..map })))?;
    }
    let mut next = Some(None);
    while let Some(after) = next {
        let query = BucketsQuery { prefix: String::new(), after, limit: LIST_ENTRIES_MAX, account: None };
        let Reply::Buckets(mut page) = keep(system.query(&Query::Buckets(query)))? else { return Err(unexpected()) };
        next = page.buckets.pop().map(|last| Some(last.name));
    }
    let mut groups = std::collections::BTreeSet::from_iter(shards.iter().map(|shard| shard.group));
    while let Some(group) = groups.pop_first() {
        let (rows, mut next) = (open(group)?, Some(None));
        // The voter may have stopped before its map had the new shard of a split.
        groups.extend(rows.child().filter(|child| !mapped.contains(child)));
        while let Some(after) = next {
            let query = StripesQuery { after, from: StripeId(0), to: None, groups: Vec::new() };
            let Reply::Stripes(page) = keep(rows.query(&Query::Stripes(query)))? else { return Err(unexpected()) };
            next = page.next.map(Some);
        }
    }
    writer.finish()
}
