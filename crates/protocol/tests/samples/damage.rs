//! Samples for the golden files: damage records, and the marks of damaged disks.

use super::Samples;
use super::queries::{shard_stat, stripes_place, stripes_row};
use plinth_protocol::cluster::map::DiskMark;
use plinth_protocol::meta::*;
use plinth_protocol::repair::damage::*;
use plinth_protocol::storage::{StorageAction, StorageReply};
use plinth_protocol::{DiskId, NodeId};

const LEVEL: &str = "level 11";

pub fn samples(samples: &mut Samples) {
    let (seen, bad) = (super::repair::damaged(), BadFragment { index: 3, disk: DiskId(7) });
    let damage = StripeDamage { stripe: seen.stripe.stripe, bad: vec![bad] };
    let record = RecordDamage { owner: seen.owner, stripe: seen.stripe, bad: vec![bad], unknown: 2 };
    let mark = MarkDisk {
        disk: DiskId(7),
        mark: DiskMark::Failing,
        is_set: true,
        node: Some(NodeId(4)),
        reason: "why".into(),
    };
    let verification = Verification { is_running: true, found: 9 };
    let replace = ReplaceUnneeded { disk: DiskId(7), without: vec![DiskId(8)] };
    samples.numbered(&DiskMark::ALL[3..]);
    samples.record([bad]);
    samples.record([damage.clone()]);
    samples.record([record.clone()]);
    samples.record([mark.clone()]);
    samples.record([verification.clone()]);
    samples.record([replace.clone()]);
    samples.grown(LEVEL, StripesRow { damage: vec![damage], ..stripes_row() });
    samples.grown(LEVEL, ShardStat { damaged: Some(2), damaged_lost: Some(1), ..shard_stat() });
    samples
        .families([Command::Job(JobCommand::RecordDamage(record)), Command::Cluster(ClusterCommand::MarkDisk(mark))]);
    samples.choice([Query::DamagedStripes(Some(stripes_place()))]);
    samples.choice([AdminRequest::ReplaceUnneeded(replace)]);
    samples.choice([StorageAction::Verify(1 << 20)]);
    samples.choice([StorageReply::Verification(verification)]);
}
