//! Samples of what feature level 20 adds for writes without a rack, and for rebuilds.

use super::Samples;
use super::commands::filled_in;
use super::queries::{shard_stat, stripes_place};
use plinth_protocol::NodeId;
use plinth_protocol::backup::archive::ArchiveCommand;
use plinth_protocol::meta::{ClusterCommand, Command, JobCommand, NarrowCount, Query, SetDomain, ShardStat};

const WHEN: &str = "with narrow stripes";

pub fn samples(samples: &mut Samples) {
    let count = NarrowCount { rows: 2, bytes: 300 };
    samples.record([count]);
    samples.grown(WHEN, ShardStat { narrow: Some(count), ..shard_stat() });
    samples.choice([Query::NarrowRows(Some(stripes_place()))]);
    samples.families([
        Command::Job(JobCommand::FillInMany(vec![filled_in(), filled_in()])),
        ArchiveCommand::ReportLevel((NodeId(7), 20)).into(),
    ]);
    let set = SetDomain { nodes: vec![NodeId(7), NodeId(8)], domain: "rack-2".into() };
    samples.record([set.clone()]);
    samples.families([Command::Cluster(ClusterCommand::SetDomain(set))]);
}
