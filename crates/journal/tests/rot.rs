//! Tests of journal recovery on a randomly damaged disk: it never panics, never returns wrong bytes, and never skips a
//! durable record silently.

use crate::harness;
use crate::harness::{IDENTITY, World, formatted, options};
use plinth_journal::sim::SeededRng;
use plinth_journal::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Damaged disks in an ordinary run.
const CASES: u32 = 400;

/// Flips bits or fills blocks with noise at random places.
fn damage(disk: &mut SimDisk, rng: &mut SeededRng) {
    let segments = disk.segments();
    for _ in 0..1 + rng.below(4) {
        let (area, bytes) = match rng.below(8) {
            0 => (Area::Super, SUPER_BYTES),
            _ => {
                let (segment, bytes) = segments[rng.below(segments.len() as u64) as usize];
                (Area::Segment(segment), bytes)
            }
        };
        // Mostly at the front of a block, where heads are.
        let block = rng.below(bytes / 4096) * 4096;
        let within = if rng.below(3) == 0 { rng.below(4096) } else { rng.below(200) };
        for byte in 0..[1, 1, 64][rng.below(3) as usize] {
            disk.rot(area, (block + within + byte).min(bytes - 1), rng.draw() as u8);
        }
    }
}

fn check(seed: u64, steps: &[harness::Step]) -> Result<(), String> {
    let mut world = World::new(formatted(seed), seed)?;
    world.run(steps)?;
    let records = world.records.clone();
    let mut disk = world.disk.take().unwrap();
    world.journal = None;
    let floor = Recovery::start(disk.clone(), Some(IDENTITY)).map_err(|error| error.to_string())?.floor();
    damage(&mut disk, &mut SeededRng::new(seed ^ 0xbad));
    // Two rotten superblocks may outvote nothing: a refusal is an answer too.
    let Ok(mut recovery) = Recovery::start(disk, Some(IDENTITY)) else { return Ok(()) };
    let mut found = BTreeMap::new();
    while let Some(record) = recovery.next() {
        let Some(known) = records.get(&record.sequence) else {
            return Err(format!("{} was never durable", record.sequence));
        };
        if record.body != known.body || record.kind != known.kind {
            return Err(format!("{} came back with another body", record.sequence));
        }
        if let Ok((_, payload)) = recovery.read(record.position)
            && payload != known.payload
        {
            return Err(format!("{} came back with another payload", record.sequence));
        }
        found.insert(record.sequence, record);
    }
    let silent = records.keys().find(|sequence| **sequence <= floor && !found.contains_key(sequence));
    if let Some(sequence) = silent
        && recovery.damage().is_empty()
    {
        return Err(format!("{sequence} is gone and nothing was reported; floor {floor}"));
    }
    // Whatever the damage, a consumer that accepts it can go on.
    match recovery.resume(world.now, options()) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("resume over damage: {error}")),
    }
}

proptest! {
    #![proptest_config(plinth_tests::seed::cases(CASES))]

    #[test]
    fn damage_is_never_returned_and_never_silent(seed: u64, steps in harness::steps()) {
        check(seed, &steps).map_err(TestCaseError::fail)?;
    }
}
