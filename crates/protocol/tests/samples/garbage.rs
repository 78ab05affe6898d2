//! Samples for the golden files: garbage collection's safe point, holds, and deletes that wait for a disk.

use super::Samples;
use super::object::TIME;
use bytes::Bytes;
use plinth_protocol::meta::*;
use plinth_protocol::{BucketId, DiskId, NodeId, UploadId};

pub fn samples(samples: &mut Samples) {
    let (bucket, disk, row) = (BucketId(9), DiskId(7), Bytes::from_static(b"\x00row 1"));
    let periods = GarbagePeriods { retention_ms: 900_000, condemned_ms: 300 };
    let hold = ReadHold { bucket, key: "k".into(), version: TIME, node: NodeId(3), read: 300, since: TIME };
    let park = ParkDeletes { disk, rows: vec![row.clone()] };
    let parked = ParkedQuery { disk, after: Some(row), limit: 64, lane: None };
    let parts = PartsQuery { bucket, key: "k".into(), upload: UploadId(5), from: 2, limit: 10 };
    let stat = GarbageStat {
        safe_point: Some(TIME),
        retention_ms: Some(900_000),
        pending_bytes: 300,
        holds: 1,
        first_holds: vec![hold.clone()],
        parked: vec![(disk, 300)],
    };
    samples.record([periods.clone()]);
    samples.record([hold.clone()]);
    samples.record([park.clone()]);
    samples.record([parked.clone()]);
    samples.record([stat.clone()]);
    let commands = [
        JobCommand::AdvanceSafePoint(periods),
        JobCommand::HoldRead(hold.clone()),
        JobCommand::ReleaseRead(hold),
        JobCommand::ParkDeletes(park),
    ];
    samples.families(commands.map(Command::Job));
    samples.choice([Query::Garbage, Query::ParkedDeletes(parked), Query::KeptParts(parts)]);
    samples.choice([Reply::Garbage(stat)]);
    samples.choice([Outcome::Held(900_000)]);
}
