//! Samples of what wrong clocks and copied machines have added.

use super::Samples;
use plinth_protocol::cluster::calendar::{Calendar, ClockNote, Correction, LogGap};
use plinth_protocol::cluster::map::ClusterMap;
use plinth_protocol::meta::{ClusterCommand, Command, ShardStat, VoterRecord};
use plinth_protocol::replication::Replica;

pub fn add(samples: &mut Samples) {
    const WHEN: &str = "with corrections of the time";
    let gap = LogGap { from_ms: 300, to_ms: 900_000 };
    let correction = Correction { from_ms: 400, skipped_ms: 800_000 };
    let calendar = Calendar(vec![correction]);
    let note = ClockNote { calendar: calendar.clone(), lead_ms: Some(900_000) };
    samples.record([gap]);
    samples.record([correction]);
    samples.record([note.clone()]);
    samples.families(
        [ClusterCommand::NoteClock(note), ClusterCommand::CorrectTime(calendar.clone())].map(Command::Cluster),
    );
    samples.grown(WHEN, ClusterMap { calendar, ..super::registry::map() });
    samples.grown(WHEN, ShardStat { gaps: vec![gap], offset_ms: Some(800_000), ..super::queries::shard_stat() });
    samples.grown(WHEN, VoterRecord { session: Some(77), ..super::registry::voter() });
    let replica = Replica::parse("1,9,19660800,north,8,,,").unwrap();
    samples.grown(WHEN, Replica { offset_ms: Some(800_000), ..replica });
}
