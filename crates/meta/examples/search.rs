//! Measures how fast a shard finds the stripes of moved slots by a scan, without an index by placement group.
//!
//! `cargo run -p plinth-meta --example search [OBJECTS]`. The rows are in RocksDB, and each object has one stripe.

// A measurement reads the real clock.
#![allow(clippy::disallowed_methods)]

use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::*;
use plinth_state::{LogPosition, Machine, RocksMemory, RocksStore};
use std::error::Error;
use std::time::Instant;

const SHARD: GroupId = GroupId(1);
const BUCKET: BucketId = BucketId(1);
const GROUPS: u32 = 100;
const PUTS_PER_ENTRY: u64 = 1_000;

fn apply(shard: &mut Machine<RocksStore>, commands: impl IntoIterator<Item = Command>) -> Result<(), Box<dyn Error>> {
    let index = shard.position().map_or(1, |position| position.index + 1);
    let mutation = |(number, command): (u128, Command)| {
        let request = RequestId(u128::from(index) << 64 | number);
        Mutation { group: SHARD, request, writer: None, token: None, command, issued: None, seen: None, actor: None }
    };
    let mutations: Vec<Mutation> = (0..).zip(commands).map(mutation).collect();
    let outcomes =
        shard.apply(LogPosition { term: 1, leader: NodeId(1), index }, HybridTime::from_millis(index), &mutations)?;
    assert!(!outcomes.iter().any(|outcome| matches!(outcome, Outcome::Refused(_))));
    Ok(())
}

fn put(number: u64) -> Command {
    let stripe = StripeRef {
        stripe: StripeId::new(WriterId(1), number, 0),
        pg: PgId(number as u32 % GROUPS),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: 60_000,
        fragment_payload_bytes: 20_000,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        away: None,
    };
    Command::Object(ObjectCommand::PutObject(PutObject {
        bucket: BUCKET,
        key: format!("table/part-{:04}/file-{number:08}.parquet", number / 1_000),
        size_bytes: stripe.payload_bytes,
        etag: Etag { md5: [7; 16], parts: None },
        checksum: None,
        body: ObjectBody {
            headers: StoredHeaders { standard: vec![], user: vec![] },
            body: Body::Stripes(vec![stripe]),
            compression: None,
            envelope: None,
        },
        expectation: None,
        acl: None,
        lock: None,
        tags: Vec::new(),
        version: None,
        via: None,
        replica: None,
        class: Default::default(),
    }))
}

fn main() -> Result<(), Box<dyn Error>> {
    let objects: u64 = std::env::args().nth(1).map_or(Ok(500_000), |count| count.parse())?;
    let folder = tempfile::tempdir()?;
    let mut shard = Machine::open(RocksStore::open(&folder.path().join("db"), &RocksMemory::default())?, SHARD)?;
    apply(&mut shard, [BucketCommand::OpenBucket(BUCKET).into()])?;
    for first in (0..objects).step_by(PUTS_PER_ENTRY as usize) {
        apply(&mut shard, (first..objects.min(first + PUTS_PER_ENTRY)).map(put))?;
    }
    // With 3+2, one disk of 500 is in 1 % of the placement groups, and one of six in 83 %.
    for (moves, groups) in [(1, 0..1), (2, 1..84)] {
        shard.flush()?;
        let slots = vec![MovedSlot { slot: 0, since: 2, from: None, settled: false }];
        let groups: Vec<_> =
            groups.map(|pg| MovedGroup { pg: PgId(pg), slots: slots.clone(), generation: 2 }).collect();
        let percent = groups.len();
        apply(&mut shard, [JobCommand::LearnMoves(SlotMoves { moves, groups, complete: true }).into()])?;
        let began = Instant::now();
        while shard.reader().background()?.searches {
            apply(&mut shard, [JobCommand::ScanMoved.into()])?;
        }
        let rate = objects as f64 / began.elapsed().as_secs_f64();
        let Reply::ShardStat(stat) = shard.query(&Query::ShardStat)? else { return Err("no counters".into()) };
        println!("{percent} % of the groups have moved: {rate:.0} rows/s; {} of {objects} stripes owe", stat.fill_ins);
    }
    Ok(())
}
