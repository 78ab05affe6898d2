//! Draws the features and the cluster of a plan from its seed.

use super::{
    ACTIVE, Act, FRAGMENT_BYTES, Plan, ROUTINE_DAY, ROUTINE_DAYS, ROUTINE_SEEDS, SEGMENT_BYTES, Step, VOTERS,
    incidents, steps,
};
use crate::dice::Dice;
use crate::feature::Feature;
use plinth_protocol::NodeId;
use plinth_protocol::stripe::Code;
use plinth_sim::{SecondPool, Shape, Sizes, Speed, Weather};
use std::collections::BTreeSet;
use std::time::Duration;

/// Of the runs without `raft recover`, one in so many loses more disks than its code tolerates.
const DISASTER_ONE_IN: u64 = 6;

/// One seed in so many is crowded: two of the jobs that rewrite stored data run on unequal disks that are 40 to 90 % full, beside
/// an agent that has the default limits and is late.
const CROWDED_ONE_IN: u64 = 8;
const REWRITERS: [Feature; 5] =
    [Feature::Packs, Feature::Repacks, Feature::Transitions, Feature::NarrowStripes, Feature::Reencryption];

/// A limit of agents that is beyond what the disks of any run hold.
const HOLD_BYTES: u64 = 256 << 20;
/// How many features a run draws, before their neighbours and those that they need.
const FEATURES: std::ops::Range<u64> = 3..7;

impl Plan {
    /// Draws a run.
    pub fn draw(seed: u64) -> Plan {
        let dice = Dice::new(seed, 0);
        if ROUTINE_SEEDS.contains(&seed) {
            return Plan::draw_routine(seed, &dice);
        }
        let mut features = draw_features(seed, &dice);
        let has_disaster = dice.one_in(DISASTER_ONE_IN) && !features.contains(&Feature::RaftRecover);
        features.extend(has_disaster.then_some(Feature::Replacements));
        let is_crowded = seed % CROWDED_ONE_IN == 1;
        let crowding = Dice::new(seed, 7);
        if is_crowded {
            let first = crowding.pick(REWRITERS);
            let others = Vec::from_iter(REWRITERS.into_iter().filter(|other| *other != first));
            features.extend([first, Feature::Backups].into_iter().chain(crowding.choose(&others)));
        }
        let mut plan = Plan::draw_cluster(seed, features, &dice);
        if is_crowded {
            plan.sizes.disk_bytes = crowding.pick([[10, 12, 11], [10, 10, 16]]).map(|mib| mib << 20).into();
            plan.fill_percent = crowding.within(40..91);
            plan.hold_bytes = None;
        }
        plan.incidents = incidents::draw(&mut plan, has_disaster, &dice);
        plan.steps = steps::draw(&plan, &dice);
        if is_crowded {
            let (number, begins) = (plan.incidents.len() + plan.steps.len(), crowding.seconds(0..40));
            let (feature, act) = (Feature::Backups, Act::DelayAgent);
            plan.steps.push(Step { number, feature, awaits: None, begins, cut_off_after: None, act });
        }
        plan
    }

    /// Draws weeks of three agents' routine, with splits, handovers, kills, full repositories and rotten packs.
    fn draw_routine(seed: u64, dice: &Dice) -> Plan {
        let features = BTreeSet::from([Feature::Backups, Feature::SeveralAgents, Feature::Splits]);
        let drawn = Plan::draw_cluster(seed, features, dice);
        let mut plan = Plan {
            active: ROUTINE_DAY * ROUTINE_DAYS,
            has_routine: true,
            backup_every: ROUTINE_DAY / 2,
            backup_rate: None,
            hold_bytes: Some(HOLD_BYTES),
            fill_percent: 10,
            clients: 1,
            // A run costs its nodes times its seconds, so the cluster is the smallest one.
            shape: Shape { metas: VOTERS, storages: 4, code: Code::new(2, 1), ..drawn.shape },
            second_set: Vec::new(),
            speed: Speed::FLASH,
            ..drawn
        };
        plan.incidents = incidents::draw(&mut plan, false, dice);
        let days = [
            (Act::Ranges(3), 0..2),
            (Act::Ranges(3), 8..18),
            (Act::Ranges(3), 22..36),
            (Act::Split, 4..20),
            (Act::Split, 20..38),
            (Act::KillRoutine, 3..15),
            (Act::KillRoutine, 15..28),
            (Act::KillRoutine, 28..39),
            (Act::FillRepository, 5..35),
            (Act::RotPack, 6..20),
            (Act::RotPack, 20..34),
        ];
        let day_ms = ROUTINE_DAY.as_millis() as u64;
        let step = |(number, (act, days)): (usize, (Act, std::ops::Range<u64>))| Step {
            number,
            feature: if act == Act::Split { Feature::Splits } else { Feature::SeveralAgents },
            begins: Duration::from_millis(dice.within(days.start * day_ms..days.end * day_ms)),
            awaits: None,
            cut_off_after: None,
            act,
        };
        plan.steps = (plan.incidents.len()..).zip(days).map(step).collect();
        plan
    }

    fn draw_cluster(seed: u64, features: BTreeSet<Feature>, dice: &Dice) -> Plan {
        let has = |feature| features.contains(&feature);
        let racks = if has(Feature::NarrowStripes) { 3 } else { 0 };
        let (storages, code, other_code) = match racks {
            0 => dice.pick([
                (4, Code::new(2, 1), Code::new(3, 1)),
                (5, Code::new(2, 1), Code::new(2, 2)),
                (5, Code::new(2, 2), Code::new(3, 2)),
                (6, Code::new(3, 2), Code::new(2, 2)),
            ]),
            _ => (6, Code::new(4, 2), Code::new(3, 3)),
        };
        let cold = SecondPool { storages: 3, speed: Speed::HARD_DISK, code: Code::new(2, 1), is_cold: true };
        let cold = has(Feature::Transitions).then_some(cold);
        let set_nodes = if has(Feature::Splits) && (dice.one_in(2) || has(Feature::RaftRecover)) { VOTERS } else { 0 };
        let storages = storages + cold.map_or(0, |pool| pool.storages);
        let sizes = dice.pick([&[10][..], &[10], &[10, 12, 11], &[10, 10, 16]]).iter().map(|mib| mib << 20);
        Plan {
            seed,
            shape: Shape {
                metas: VOTERS + set_nodes,
                storages,
                code,
                fragment_bytes_max: FRAGMENT_BYTES,
                shards: 1,
                racks,
            },
            other_code,
            sizes: Sizes { segment_bytes: SEGMENT_BYTES, disk_bytes: sizes.collect() },
            speed: dice.pick([Speed::FLASH, Speed::FLASH, Speed::FLASH, Speed::HARD_DISK]),
            cold,
            second_set: (1..=set_nodes).map(|number| NodeId(VOTERS + number)).collect(),
            spares: Vec::new(),
            fill_percent: dice.within(dice.pick([10..30, 10..30, 30..55, 55..70, 55..70, 70..96])),
            gives_disks_up: dice.one_in(3),
            writes_plaintext: has(Feature::Reencryption) && dice.one_in(3),
            compresses: dice.one_in(3),
            active: ACTIVE,
            has_routine: false,
            backup_every: dice.seconds(dice.pick([8..20, 8..20, 20..45])),
            backup_rate: Dice::new(seed, 3).pick([None, None, Some(500_000)]),
            hold_bytes: Dice::new(seed, 6).pick([None, Some(HOLD_BYTES), Some(HOLD_BYTES)]),
            has_ambush: !Dice::new(seed, 4).one_in(4),
            clients: 2,
            weather: Weather {
                delay_max: Duration::from_micros(dice.below(12_000)),
                lost: dice.pick([0, 0, 0, 1_000]),
            },
            steps: Vec::new(),
            incidents: Vec::new(),
            wrong_clocks: None,
            features,
        }
    }
}

/// Draws a few features, and adds some of their neighbours, and those that they need. Consecutive seeds begin with consecutive pairs, so that a few
/// hundred have all of them.
fn draw_features(seed: u64, dice: &Dice) -> BTreeSet<Feature> {
    /// It has no factor in common with the number of pairs, so that a short range of seeds has many different features.
    const STRIDE: u64 = 101;
    let pairs = Feature::pairs();
    let count = pairs.len() as u64;
    let mut features = BTreeSet::from(<[Feature; 2]>::from(pairs[(seed % count * STRIDE % count) as usize]));
    let wanted = dice.within(FEATURES) as usize;
    while features.len() < wanted {
        features.extend(dice.choose(Feature::all()));
    }
    let neighbours =
        features.iter().filter(|_| !dice.one_in(4)).filter_map(|feature| dice.choose(feature.neighbours()));
    features.extend(Vec::from_iter(neighbours));
    features.extend(Vec::from_iter(features.iter().filter_map(|feature| feature.needs())));
    // Backups meet every other feature in a real cluster, and only they let the oracle of restores judge.
    features.extend(dice.one_in(3).then_some(Feature::Backups));
    features
}
