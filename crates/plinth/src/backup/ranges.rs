//! `plinth backup ranges`: proposes a balanced range of shards for each of several backup agents, and prints the
//! commands that put the proposal in force.

use super::answers::{BackupRanges, ProposedRange};
use crate::operate::Session;
use crate::output::OutputFormat;
use clap::Args;
use plinth_admin::cluster::requests::SplitShard;
use plinth_admin::columns::table;
use plinth_admin::operations::Operation;
use plinth_admin::operator::{Operator, deadline};
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::{bytes_text, count_text};
use plinth_protocol::backup::archive::{GRANTS_MAX, GrantLimits, GrantRow};
use plinth_protocol::backup::span::ShardSpan;
use plinth_protocol::cluster::map::{Feature, ShardRecord};
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::rpc::OPERATOR_NAME_BYTES_MAX;
use plinth_protocol::{GROUP_SYSTEM, Role};
use std::ops::Range;
use std::path::Path;

/// What an object weighs beside its data, in bytes. With objects of about this size, a repository reaches its limits
/// for rows and for data at the same time.
const OBJECT_WEIGHT_BYTES: u64 = 128 << 10;
/// Room in a grant's name for a dash and the number of an agent.
const NUMBER_BYTES_MAX: usize = 4;

/// What `plinth backup ranges` is told.
#[derive(Debug, Args)]
pub struct RangesArgs {
    /// How many backup agents are to share the cluster, including the present ones.
    #[arg(value_parser = clap::value_parser!(u16).range(1..=GRANTS_MAX as i64))]
    agents: u16,
    /// If the cluster has fewer shards than that, first split its largest shards. A split can't be undone.
    #[arg(long)]
    split: bool,
}

/// What a shard or a range holds.
#[derive(Clone, Copy, Default)]
struct Load {
    objects: u64,
    bytes: u64,
}

impl Load {
    fn sum(loads: &[Load]) -> Load {
        loads.iter().fold(Load::default(), |sum, load| Load {
            objects: sum.objects.saturating_add(load.objects),
            bytes: sum.bytes.saturating_add(load.bytes),
        })
    }

    /// An empty shard weighs 1, so that an empty cluster is divided evenly too.
    fn weight(&self) -> u128 {
        u128::from(self.bytes) + u128::from(self.objects) * u128::from(OBJECT_WEIGHT_BYTES) + 1
    }
}

/// Proposes ranges under the operator's profile in `file`.
pub async fn run(file: &Path, args: &RangesArgs) -> Result<Report, Error> {
    let session = Session::open(file, false, OutputFormat::Table)?;
    let done = propose(&session.operator, args).await;
    session.close().await;
    done
}

async fn propose(operator: &Operator, args: &RangesArgs) -> Result<Report, Error> {
    plinth_admin::cluster::feature::require(&operator.map().await?, Feature::BackupRanges)?;
    let agents = usize::from(args.agents);
    let (mut shards, mut loads) = measure(operator).await?;
    while shards.len() < agents {
        if !args.split {
            let has = count_text(shards.len() as u64, "shard");
            let text = format!(
                "each agent needs a shard, and the cluster has {has}. To split the largest: plinth backup ranges {agents} --split"
            );
            return Err(Error::new(ErrorCode::Invalid, text));
        }
        let largest = shards.iter().zip(&loads).max_by_key(|(_, load)| load.weight()).map(|(shard, _)| shard.group);
        eprintln!(
            "backup: splitting {}, and waiting until each half has only its own rows",
            largest.unwrap_or(GROUP_SYSTEM)
        );
        SplitShard { shard: largest.map(|group| group.0), bucket: None, key: None, wait: true }.run(operator).await?;
        (shards, loads) = measure(operator).await?;
    }
    let rows = operator.client.grants(GROUP_SYSTEM, deadline()).await?.rows;
    let answer = plan(&shards, &loads, &rows, agents);
    let text = describe(&answer);
    Ok(Report::of(answer, text))
}

/// Returns all shards in the order of their keys, and what each holds. Fails if a shard does not answer.
async fn measure(operator: &Operator) -> Result<(Vec<ShardRecord>, Vec<Load>), Error> {
    let shards = operator.client.current_map(deadline()).await?.shards.clone();
    let mut loads = Vec::new();
    for shard in &shards {
        let Reply::ShardStat(stat) = operator.client.query(shard.group, Query::ShardStat, deadline()).await? else {
            return Err(Error::new(ErrorCode::Unreachable, format!("{} has not told its size", shard.group)));
        };
        loads.push(Load { objects: stat.objects, bytes: stat.object_bytes });
    }
    Ok((shards, loads))
}

/// Cuts the shards into consecutive parts. Each part comes as near as it can to an equal share of what is left.
fn balance(loads: &[Load], parts: usize) -> Vec<Range<usize>> {
    let weight = |positions: Range<usize>| loads[positions].iter().map(Load::weight).sum::<u128>();
    let mut ranges = Vec::new();
    let mut start = 0;
    for later_parts in (0..parts).rev() {
        let share = weight(start..loads.len()) / (later_parts as u128 + 1);
        let ends = start + 1..=loads.len() - later_parts;
        let end = ends.min_by_key(|end| weight(start..*end).abs_diff(share)).expect("each part has a shard");
        ranges.push(start..end);
        start = end;
    }
    ranges
}

/// Gives each present agent the free range of which it has the most already, so that little is copied again.
///
/// An agent whose range overlaps that of an earlier one is a second copy of those shards, and is left as it is.
fn assign<'a>(
    shards: &[ShardRecord],
    loads: &[Load],
    present: &[&'a GrantRow],
    parts: &[Range<usize>],
) -> Vec<Option<&'a GrantRow>> {
    let mut owners = vec![None; parts.len()];
    let mut assigned: Vec<ShardSpan> = Vec::new();
    for row in present {
        let is_first_copy = |span: &ShardSpan| assigned.iter().all(|other| other.intersection(span).is_none());
        let Some(span) = row.span(shards).filter(is_first_copy) else { continue };
        let kept = |part: usize| -> u128 {
            parts[part].clone().filter(|at| span.has_shard(&shards[*at])).map(|at| loads[at].weight()).sum()
        };
        let free = (0..parts.len()).filter(|part| owners[*part].is_none() && kept(*part) > 0);
        if let Some(part) = free.max_by_key(|part| (kept(*part), std::cmp::Reverse(*part))) {
            owners[part] = Some(*row);
            assigned.push(span);
        }
    }
    owners
}

/// Returns the options that give a new agent the same time limits as a present one.
fn limit_options(limits: &GrantLimits) -> String {
    let default = GrantLimits::DEFAULT;
    let options = [
        ("hold", limits.hold_ms, default.hold_ms),
        ("warn-lag", limits.lag_ms, default.lag_ms),
        ("warn-drill", limits.drill_ms, default.drill_ms),
    ];
    let chosen = options.into_iter().filter(|(_, ms, default_ms)| ms != default_ms);
    chosen.map(|(name, ms, _)| format!(" --{name} {}s", ms.div_ceil(1000))).collect()
}

fn plan(shards: &[ShardRecord], loads: &[Load], rows: &[GrantRow], agents: usize) -> BackupRanges {
    let mut present = Vec::from_iter(rows.iter().filter(|row| row.grant.role == Role::Backup));
    present.sort_by_key(|row| (row.granted, &row.grant.name));
    let parts = balance(loads, agents);
    let owners = assign(shards, loads, &present, &parts);
    // New agents are named after the oldest one. Names of grants are ASCII.
    let stem = present.first().map_or("vault", |row| row.grant.name.as_str());
    let stem = stem.trim_end_matches(|it: char| it.is_ascii_digit()).trim_matches('-');
    let stem =
        if stem.is_empty() { "vault" } else { &stem[..stem.len().min(OPERATOR_NAME_BYTES_MAX - NUMBER_BYTES_MAX)] };
    let first_number = if present.is_empty() { 1 } else { 2 };
    let names = (first_number..).map(|number| format!("{stem}-{number}"));
    let mut names = names.filter(|name| rows.iter().all(|row| row.grant.name != *name));
    let limits = present.first().map(|row| limit_options(&row.grant.limits)).unwrap_or_default();
    let mut items = Vec::new();
    for (part, owner) in parts.into_iter().zip(&owners) {
        let span = ShardSpan::of_positions(shards, part.clone());
        let name = owner.map(|row| row.grant.name.clone()).or_else(|| names.next()).unwrap_or_default();
        let grant = format!("plinth backup grant {name} --shards {span}");
        let (cluster_commands, agent_commands) = match owner {
            Some(row) if row.span(shards).as_ref() == Some(&span) => (Vec::new(), Vec::new()),
            Some(_) => (vec![grant], Vec::new()),
            None => (vec![format!("{grant}{limits} --out {name}-grant")], set_up_commands(&name)),
        };
        let Load { objects, bytes } = Load::sum(&loads[part.clone()]);
        items.push(ProposedRange {
            name,
            new: owner.is_none(),
            shards: span.to_string(),
            shard_count: part.len(),
            objects,
            bytes,
            cluster_commands,
            agent_commands,
        });
    }
    let is_unassigned = |name: &String| items.iter().all(|item| item.name != *name);
    let unassigned = present.iter().map(|row| row.grant.name.clone()).filter(is_unassigned).collect();
    BackupRanges { items, unassigned }
}

fn set_up_commands(name: &str) -> Vec<String> {
    let settings = format!("--settings {name}/backup.toml");
    vec![
        format!("plinth backup init {settings} --folder {name}-backups --source {name}-grant/profile.toml"),
        format!("plinth backup schedule {settings}"),
    ]
}

fn describe(BackupRanges { items, unassigned }: &BackupRanges) -> String {
    let cells = |item: &ProposedRange| {
        let name = if item.new { format!("{} (new)", item.name) } else { item.name.clone() };
        vec![name, item.shards.clone(), item.shard_count.to_string(), item.objects.to_string(), bytes_text(item.bytes)]
    };
    let indented = |command: &String| format!("  {command}\n");
    let mut text = table(&["AGENT", "RANGE", "SHARDS", "OBJECTS", "SIZE"], &Vec::from_iter(items.iter().map(cells)));
    let grants = String::from_iter(items.iter().flat_map(|item| &item.cluster_commands).map(indented));
    text += &match grants.is_empty() {
        true => "\nThe agents have these ranges already.\n".into(),
        false => format!(
            "\nNo grant was changed. An agent keeps backing up the shards that it gives up until their new agent has them.\n\
             Every agent must run release 0.5.0 or later.\n\
             Run here:\n{grants}"
        ),
    };
    for ProposedRange { name, agent_commands, .. } in items.iter().filter(|item| item.new) {
        text += &format!("\nMove the folder {name}-grant to the machine of {name}, and run there:\n");
        text.extend(agent_commands.iter().map(indented));
    }
    if items.iter().any(|item| item.new) {
        text += "\nFor a repository in a bucket, see plinth backup init --help. Under residency rules, add --place to init.\n\
            Each new agent has its own backup key. Keep a copy of it somewhere else.\n";
    }
    if !unassigned.is_empty() {
        text += &format!(
            "\nThese agents stay as they are: {}. To remove one, wait until the others have backed up their new ranges. Then \
             run plinth backup create on it once more, and only then revoke it. Otherwise some times can't be restored.\n",
            unassigned.join(", ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::backup::archive::Grant;
    use plinth_protocol::cluster::map::ShardStart;
    use plinth_protocol::{BucketId, GroupId, HybridTime, NodeId};

    fn loads(bytes: &[u64]) -> Vec<Load> {
        bytes.iter().map(|bytes| Load { objects: 0, bytes: *bytes }).collect()
    }

    /// Plans for six equal shards, and for agents with these names and ranges.
    fn planned(present: &[(&str, &str)], agents: usize) -> BackupRanges {
        let shards = Vec::from_iter((1..=6).map(|number| ShardRecord {
            group: GroupId(number),
            start: ShardStart { bucket: BucketId(number - 1), key: String::new() },
            voters: Vec::new(),
            parent: None,
            split: None,
            set: None,
            moving: None,
        }));
        let row = |(number, (name, range)): (u64, &(&str, &str))| GrantRow {
            grant: Grant {
                domain: NodeId(number),
                name: (*name).into(),
                role: Role::Backup,
                limits: GrantLimits { hold_ms: 60_000, ..GrantLimits::default() },
                recipient: None,
                shards: Some(range.parse().unwrap()),
                skips_handover: false,
            },
            granted: HybridTime(number),
            following: None,
            marked: None,
            dropped: None,
            backups: Default::default(),
            drills: Default::default(),
            level: None,
            repository: None,
            range_changed: None,
        };
        plan(&shards, &loads(&[100; 6]), &Vec::from_iter((1..).zip(present).map(row)), agents)
    }

    fn grants(plan: &BackupRanges) -> Vec<&str> {
        plan.items
            .iter()
            .flat_map(|item| &item.cluster_commands)
            .map(|it| &it["plinth backup grant ".len()..])
            .collect()
    }

    #[test]
    fn every_agent_gets_a_shard_and_about_an_equal_share() {
        assert_eq!(balance(&loads(&[0; 8]), 4), [0..2, 2..4, 4..6, 6..8]);
        assert_eq!(balance(&loads(&[900, 100, 100, 100, 100]), 3), [0..1, 1..3, 3..5]);
        assert_eq!(balance(&loads(&[1, 1, u64::MAX]), 3), [0..1, 1..2, 2..3]);
        let small_objects = [Load { objects: 1 << 20, bytes: 0 }, Load::default(), Load { objects: 1, bytes: 1 << 37 }];
        assert_eq!(balance(&small_objects, 2), [0..2, 2..3]);
    }

    #[test]
    fn present_agents_keep_most_of_their_shards_and_a_second_copy_is_left_alone() {
        let second = ["vault --shards ..g4", "vault-2 --shards g4.. --hold 60s --out vault-2-grant"];
        assert_eq!(grants(&planned(&[("vault", "all")], 2)), second);
        let third =
            ["vault --shards ..g3", "vault-3 --shards g3..g5 --hold 60s --out vault-3-grant", "vault-2 --shards g5.."];
        assert_eq!(grants(&planned(&[("vault", "..g4"), ("vault-2", "g4..")], 3)), third);
        assert!(grants(&planned(&[("vault", "..g4"), ("vault-2", "g4..")], 2)).is_empty());
        let twice = planned(&[("vault", "all"), ("offsite", "all")], 2);
        assert_eq!((grants(&twice), &twice.unassigned), (second.to_vec(), &vec!["offsite".to_owned()]));
    }
}
