//! `plinth raft recover`: lets a cluster continue from one metadata node after the majority was lost permanently. It
//! works on the files of that stopped node, and contacts no other node.

use crate::answers;
use plinth_admin::columns::table;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::time_text;
use plinth_meta::survivor::{self, HeldGroup, OtherVoter, Survivor};
use plinth_meta::{Env, MetaError};
use plinth_node::certificates::identity::load_certificate;
use plinth_node::cluster::voters::Voters;
use plinth_node::config::{Config, RoleName};
use plinth_node::node::meta_config;
use plinth_protocol::{GroupId, Incarnation, NodeId};
use std::path::Path;

/// Looks at a stopped metadata node or, where the cluster's name confirms it, has the cluster go on from it.
pub async fn run(
    file: &Path,
    config: &Config,
    env: Env,
    confirm: Option<&str>,
    taken: &[GroupId],
) -> Result<Report, Error> {
    if !config.has_role(RoleName::Meta) {
        let text = format!("{} does not have the role meta: name a metadata node's configuration", file.display());
        return Err(Error::new(ErrorCode::NotRecovered, text));
    }
    let (security, incarnation) = (&config.security, Incarnation(config.node.incarnation));
    let (_, identity) = load_certificate(&security.certificate, &security.private_key, incarnation)
        .map_err(|error| Error::new(ErrorCode::Secrets, error.to_string()))?;
    let meta = meta_config(config, &identity, &Voters::of_node(&config.node.data), env)?;
    if !taken.is_empty() {
        check_taken(&survivor::look(&meta).await.map_err(failed)?, taken)?;
    }
    let found = match confirm {
        None => survivor::look(&meta).await,
        Some(cluster) => survivor::recover_taking(&meta, cluster, taken).await,
    };
    let found = found.map_err(failed)?;
    let is_changed = confirm.is_some() && !found.is_alone;
    let text = match is_changed {
        true => recovered_text(&found, file),
        false => survey_text(&found, file),
    };
    Ok(Report::of(answer(&found, is_changed), text))
}

/// Refuses a shard of which the node has no copy. An interrupted recovery may have taken one already.
fn check_taken(found: &Survivor, taken: &[GroupId]) -> Result<(), Error> {
    let is_here =
        |group: &&GroupId| found.moving.contains(group) || found.groups.iter().any(|held| held.group == **group);
    let Some(absent) = taken.iter().find(|group| !is_here(group)) else { return Ok(()) };
    Err(Error::new(ErrorCode::NotRecovered, format!("{} has no copy of {absent}. Nothing was changed", found.name)))
}

/// Tells what the operator must find out about the shards that were moving.
fn moving_text(found: &Survivor) -> String {
    let of_shard = |group: &GroupId| {
        format!(
            "- {group} was moving between sets. See plinth raft status while the other set runs. If its nodes no longer have \
             {group}, or name {0} as a voter of it, add --take {group}: otherwise nobody will serve it. If they have it without \
             {0} as a voter, do not: they have its later writes.\n",
            found.name
        )
    };
    found.moving.iter().map(of_shard).collect()
}

fn failed(error: MetaError) -> Error {
    let damaged = |reason: String| {
        let text = format!("this node can't be recovered from: {reason}. Try the other metadata nodes that are left");
        Error::new(ErrorCode::NotRecovered, text)
    };
    match error {
        MetaError::Locked(reason) => {
            let text = format!("the node runs, or is still stopping ({reason}): stop it first. Nothing was changed");
            Error::new(ErrorCode::NodeRuns, text)
        }
        MetaError::Damaged { reason, .. } => damaged(format!("its Raft log is damaged: {reason}")),
        error @ MetaError::DatabaseDamaged { .. } => damaged(error.to_string()),
        error => Error::new(ErrorCode::NotRecovered, error.to_string()),
    }
}

fn answer(found: &Survivor, is_changed: bool) -> answers::RaftRecovery {
    let group = |held: &HeldGroup| answers::HeldGroup {
        group: held.group.0,
        term: held.term,
        last: held.last,
        time: held.time.into(),
        voters: held.voters.iter().map(|voter| name_of(found, *voter)).collect(),
    };
    let other = |other: &OtherVoter| answers::OtherVoter {
        node: other.name.clone(),
        id: other.node.0,
        address: other.address.clone(),
        has_other_roles: other.has_other_roles,
    };
    answers::RaftRecovery {
        cluster: found.cluster.clone(),
        node: found.name.clone(),
        changed: is_changed,
        interrupted: found.is_interrupted,
        only_voter: found.is_alone || is_changed,
        groups: found.groups.iter().map(group).collect(),
        moving: found.moving.iter().map(|group| group.0).collect(),
        others: found.others.iter().map(other).collect(),
    }
}

fn name_of(found: &Survivor, node: NodeId) -> String {
    let other = found.others.iter().find(|other| other.node == node);
    other.map_or_else(|| found.name.clone(), |other| other.name.clone())
}

fn names<'a>(others: impl Iterator<Item = &'a OtherVoter>) -> String {
    others.map(|other| other.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Tells what there is, and what a recovery would mean.
fn survey_text(found: &Survivor, file: &Path) -> String {
    let Survivor { name, cluster, .. } = found;
    let rows = found.groups.iter().map(|held| {
        let voters: Vec<String> = held.voters.iter().map(|voter| name_of(found, *voter)).collect();
        let time = time_text(held.time.millis());
        vec![held.group.to_string(), held.term.to_string(), held.last.to_string(), time, voters.join(",")]
    });
    let groups = table(&["GROUP", "TERM", "LAST", "TIME", "VOTERS"], &rows.collect::<Vec<_>>());
    let set = found.set.map(|set| format!(", set {set}: other sets stay as they are")).unwrap_or_default();
    let head =
        format!("Metadata node {name} of cluster {cluster}{set}. Its Raft log and databases are sound.\n{groups}");
    if found.is_alone {
        return format!(
            "{head}{name} is the only voter of all groups: there is nothing to recover, nothing was changed\n"
        );
    }
    let state = match found.is_interrupted {
        true => "A recovery has begun and not ended: the node does not start before it is repeated.",
        false => "Nothing was changed.",
    };
    let addresses = found.others.iter().map(|other| format!("{} ({})", other.name, other.address));
    format!(
        "{head}Other metadata nodes: {others}\n\n{state} If you can bring back a majority of the voters, do that instead: \
         nothing is lost then.\nOtherwise {name} can go on alone:\n\
         - What only the others have acknowledged is lost. {name} can't know whether there is any.\n\
         - If another metadata node is left, run this command there, too, and compare. Recover from the one with the \
         highest TERM and, if these are equal, the highest LAST.\n\
         - The others are never accepted again under their old ids. Make sure that they do not run.\n{moving}\n\
         plinth raft recover --config {file} --confirm {cluster}\n",
        moving = moving_text(found),
        others = addresses.collect::<Vec<_>>().join(", "),
        file = file.display(),
    )
}

/// Tells what was done, and what comes next.
fn recovered_text(found: &Survivor, file: &Path) -> String {
    let (name, groups) = (&found.name, found.groups.len());
    let mut text = format!(
        "{name} is the only voter of {groups} groups now. Next:\n\
         1. Never start {others} again as they are. Join new metadata nodes in their place.\n\
         2. Restart the gateways, and start {name}: systemctl start plinth@{name}, or plinth server --config {file}\n\
         3. Add voters: plinth cluster token create --roles meta, then plinth raft add{set}\n\
         4. Bring back what only some shards remember: plinth bucket rediscover\n\
         5. Check the data, until the status no longer shows M118: plinth census run --wait\n\
         6. Nothing that was deleted is destroyed until: plinth clock confirm\n",
        others = names(found.others.iter()),
        set = found.set.map(|set| format!(" NAME --set {set}")).unwrap_or_default(),
        file = file.display(),
    );
    let mixed = names(found.others.iter().filter(|other| other.has_other_roles));
    if !mixed.is_empty() {
        text.push_str(&format!(
            "{mixed}: denied, although not only a metadata node. If its disks are sound, take the role meta out of its \
             plinth.toml, start it, and admit it again: plinth node undeny\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests;
