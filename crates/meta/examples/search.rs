//! Measures what a shard reads for a lost disk and for a census, with and without its index of stripes.
//!
//! `cargo run -p plinth-meta --example search [OBJECTS]`. The rows are in RocksDB, and each object has one stripe. There are
//! 6,500 placement groups, and a disk is in 0.15 % of them, as one of 7,200 disks is with the code 8+3.

// A measurement reads the real clock.
#![allow(clippy::disallowed_methods)]

use plinth_protocol::cluster::map::MovedSlot;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::stripe::{Code, StripeRef};
use plinth_protocol::*;
use plinth_state::{LogPosition, Machine, RocksMemory, RocksStore, StateError};
use std::error::Error;
use std::time::{Duration, Instant};

const SHARD: GroupId = GroupId(1);
const BUCKET: BucketId = BucketId(1);
const GROUPS: u32 = 6_500;
const GROUPS_OF_DISK: u32 = 10;
/// Distance between the groups of lost disks. Neighbouring groups would find each other's rows in the cache.
const GROUPS_APART: u32 = 90;
/// Stripes in one part of a census: 4 million fragments of the code 8+3.
const PART_STRIPES: u64 = 380_000;
const PUTS_PER_ENTRY: u64 = 1_000;

fn apply(shard: &mut Machine<RocksStore>, commands: impl IntoIterator<Item = Command>) -> Result<(), Box<dyn Error>> {
    let index = shard.position().map_or(1, |position| position.index + 1);
    let mutation = |(number, command): (u128, Command)| {
        let request = RequestId(u128::from(index) << 64 | number);
        Mutation {
            group: SHARD,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        }
    };
    let mutations: Vec<Mutation> = (0..).zip(commands).map(mutation).collect();
    let outcomes = loop {
        match shard.apply(LogPosition { term: 1, leader: NodeId(1), index }, HybridTime::from_millis(index), &mutations)
        {
            Err(StateError::Stalled) => std::thread::sleep(Duration::from_millis(10)),
            applied => break applied?,
        }
    };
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
        skipped: None,
        is_narrow: false,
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
    shard.flush()?;
    lose_disk(&mut shard, 0, "all rows")?;
    let began = Instant::now();
    count(&shard, 0..PART_STRIPES)?;
    println!(
        "one part of a census by all rows: {:.2?}, and it has {}",
        began.elapsed(),
        objects.div_ceil(PART_STRIPES)
    );
    let began = Instant::now();
    while !shard.reader().background()?.is_indexed {
        apply(&mut shard, [JobCommand::IndexStripes.into()])?;
    }
    println!("filling the index: {:.2?}", began.elapsed());
    shard.flush()?;
    // The first search by the index goes through the groups of the first disk again.
    lose_disk(&mut shard, 1, "the index, first")?;
    peak_memory()?;
    for disk in 2..7 {
        lose_disk(&mut shard, disk, "the index")?;
    }
    println!("{}", peak_memory()?);
    let (began, mut found) = (Instant::now(), 0);
    for first in (0..objects).step_by(PART_STRIPES as usize) {
        found += count(&shard, first..first + PART_STRIPES)?;
    }
    println!("a whole census by the index: {found} stripes in {:.2?}", began.elapsed());
    println!("{}", peak_memory()?);
    Ok(())
}

/// Returns the kernel's line about the peak of this process's memory, and starts a new peak.
fn peak_memory() -> Result<String, Box<dyn Error>> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    std::fs::write("/proc/self/clear_refs", "5")?;
    Ok(status.lines().find(|line| line.starts_with("VmHWM")).ok_or("no peak")?.into())
}

fn lose_disk(shard: &mut Machine<RocksStore>, disk: u32, how: &str) -> Result<(), Box<dyn Error>> {
    let slots = vec![MovedSlot { slot: 0, since: 2, from: None, settled: false }];
    let groups = (0..(disk + 1) * GROUPS_OF_DISK).map(|number| PgId(number * GROUPS_APART));
    let groups = groups.map(|pg| MovedGroup { is_open: false, pg, slots: slots.clone(), generation: 2 });
    let moves = SlotMoves { moves: u64::from(disk) + 1, groups: groups.collect(), complete: true };
    apply(shard, [JobCommand::LearnMoves(moves).into()])?;
    let (began, mut commands) = (Instant::now(), 0);
    while shard.reader().background()?.searches {
        apply(shard, [JobCommand::ScanMoved.into()])?;
        commands += 1;
    }
    let Reply::ShardStat(stat) = shard.query(&Query::ShardStat)? else { return Err("no counters".into()) };
    println!(
        "a lost disk by {how}: {commands} commands in {:.2?}; {} stripes lack a fragment",
        began.elapsed(),
        stat.fill_ins
    );
    Ok(())
}

/// Reads the stripes with these numbers as a census does, and returns how many there are.
fn count(shard: &Machine<RocksStore>, numbers: std::ops::Range<u64>) -> Result<usize, Box<dyn Error>> {
    let id = |number| StripeId::new(WriterId(1), number, 0);
    let mut query =
        StripesQuery { after: None, from: id(numbers.start), to: Some(id(numbers.end)), groups: Vec::new() };
    let mut found = 0;
    loop {
        let Reply::Stripes(page) = shard.query(&Query::Stripes(query.clone()))? else { return Err("no page".into()) };
        (found, query.after) = (found + page.rows.len(), page.next);
        if query.after.is_none() {
            return Ok(found);
        }
    }
}
