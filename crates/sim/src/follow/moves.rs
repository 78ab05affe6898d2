//! Checks the placement groups and the rows of a run against the model `slot_move`.

use crate::rows::{self, Place};
use plinth_models::slot_move::{Disks, Group, Known, Moved, Row, SlotMove};
use plinth_protocol::cluster::map::{DiskRecord, MovedSlot, PlacementGroup, State};
use plinth_protocol::meta::{ClusterCommand, Command, FilledIn, JobCommand, ObjectCommand, Outcome, SlotMoves};
use plinth_protocol::object::Body;
use plinth_protocol::repair::MarkMissing;
use plinth_protocol::repair::damage::{RecordDamage, WriteOff, bits_of};
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, GROUP_SYSTEM, GroupId, PgId, StripeId};
use plinth_state::store::row_keys;
use plinth_state::store::rows::{MissingFragments, ShardRow};
use plinth_state::{Family, KeyRange, MemoryStore};
use std::collections::BTreeMap;

/// The code's rules, all of them.
const MODEL: SlotMove = SlotMove { changes: u8::MAX, requests: 0, without: None };

/// What the map and the rows of all shards have shown.
#[derive(Default)]
pub(super) struct Moves {
    /// Disks by the small numbers that the model gives them.
    numbers: Vec<DiskId>,
    groups: BTreeMap<PgId, Group>,
    disks: Disks,
    shards: BTreeMap<GroupId, Shard>,
}

#[derive(Clone, Default)]
struct Shard {
    /// The moves that the shard knows of; none before it has heard of any.
    moves: Option<u64>,
    /// Those that it has settled.
    settled: Option<u64>,
    groups: BTreeMap<PgId, Known>,
    stripes: BTreeMap<StripeId, StripeRef>,
    /// Entries since all rows were compared.
    entries: u32,
}

/// After how many entries all rows of a shard are compared. In between only those are that an entry concerns, so that runs
/// stay fast.
const ALL_ROWS_EVERY: u32 = 100;

/// What an entry may do to the rows of a shard.
#[derive(Default)]
struct Step {
    /// For each stripe that it concerns the rows that the model allows.
    allowed: BTreeMap<StripeId, Vec<Row>>,
    /// Where these rows are.
    places: Vec<Place>,
    /// All rows may change.
    searches: bool,
    settles: bool,
}

fn generation(generation: u32) -> u8 {
    u8::try_from(generation).expect("a run has few moves")
}

/// Returns the bits of fragments as bits of their slots.
fn by_slot(stripe: &StripeRef, is_one: impl Fn(u8) -> bool) -> u32 {
    stripe.indexes().filter(|index| is_one(*index)).fold(0, |bits, index| bits | 1 << stripe.slot(index))
}

fn row_of(stripe: &StripeRef) -> Row {
    Row {
        stored: by_slot(stripe, |_| true),
        generation: generation(stripe.generation),
        missing: by_slot(stripe, |index| stripe.is_missing(index)),
        away: by_slot(stripe, |index| stripe.is_away(index)),
    }
}

impl Moves {
    /// Takes the step of an entry, by the commands that it has decided.
    pub(super) fn follow(
        &mut self,
        group: GroupId,
        decided: &[(&Command, &Outcome)],
        rows: &MemoryStore,
        broken: &mut Vec<String>,
    ) {
        let done = decided.iter().filter(|(_, outcome)| {
            !matches!(outcome, Outcome::Refused(_) | Outcome::Replayed(_) | Outcome::Changed(0))
        });
        let done: Vec<&Command> = done.map(|(command, _)| *command).collect();
        if group == GROUP_SYSTEM {
            self.follow_map(&done, rows, broken);
        } else {
            let numbers = &mut self.numbers;
            let shard = self.shards.entry(group).or_default();
            shard.follow(&done, rows, |slots| slots.iter().map(|slot| moved(numbers, slot)).collect(), broken);
        }
    }

    pub(super) fn split(&mut self, split: &plinth_protocol::cluster::ranges::Split) {
        self.shards.insert(split.child, self.shards.get(&split.parent).cloned().unwrap_or_default());
    }

    fn follow_map(&mut self, done: &[&Command], rows: &MemoryStore, broken: &mut Vec<String>) {
        let done: Vec<&ClusterCommand> = done
            .iter()
            .filter_map(|command| match command {
                Command::Cluster(command) => Some(command),
                _ => None,
            })
            .collect();
        if done.is_empty() {
            return;
        }
        let mut is_changed = self.groups.is_empty();
        for command in &done {
            match command {
                ClusterCommand::ChangePlacement(change) => {
                    change.add.iter().for_each(|pg| self.change(pg));
                    is_changed = true;
                }
                ClusterCommand::CommitPlan(_) => is_changed = true,
                ClusterCommand::SettleRebuilt(groups) => {
                    for rebuilt in groups {
                        let group = self.groups.get_mut(&rebuilt.pg);
                        if let Some(group) = group.filter(|group| group.generation == generation(rebuilt.generation)) {
                            *group = MODEL.settle_rebuilt(group, rebuilt.slots);
                        }
                    }
                    is_changed = true;
                }
                ClusterCommand::EndMoves(moves) => {
                    for (group, _) in self.shards.iter().filter(|(_, shard)| shard.settled != Some(*moves)) {
                        broken.push(format!("moves end that {group} has not settled"));
                    }
                    self.groups.values_mut().for_each(|group| *group = MODEL.end(group));
                    is_changed = true;
                }
                _ => {}
            }
        }
        if is_changed {
            self.compare_groups(rows, broken);
        }
        self.read_disks(rows);
    }

    /// Changes a placement group as the model does, given the disks that were chosen.
    fn change(&mut self, pg: &PlacementGroup) {
        let after = group_of(&mut self.numbers, pg);
        let Some(before) = self.groups.get_mut(&pg.pg).filter(|before| **before != after) else { return };
        // To the model, a disk that gives a slot away in a rebalance is one that is emptied and taken back at once.
        let mut disks = self.disks;
        let given = before.disks.iter().zip(&after.disks).find(|(old, new)| old != new);
        disks.leaving |= given.map_or(0, |(old, _)| 1 << old);
        *before = MODEL.replace(before, disks, |next, slot| {
            let (old, new) = (before.disks[usize::from(slot)], after.disks[usize::from(slot)]);
            (old != new && MODEL.may_take(next, slot, new, disks.lost)).then_some(new)
        });
    }

    /// Compares all placement groups with those of the model. New ones are taken over.
    fn compare_groups(&mut self, rows: &MemoryStore, broken: &mut Vec<String>) {
        let range = KeyRange::of_prefix(&[row_keys::registry::PG]);
        for (_, pg) in rows::records::<PlacementGroup>(rows, Family::Registry, &range) {
            let found = group_of(&mut self.numbers, &pg);
            match self.groups.insert(pg.pg, found.clone()) {
                Some(expected) if expected != found => {
                    broken.push(format!("{} is {found:?}; by its model it is {expected:?}", pg.pg));
                }
                _ => {}
            }
        }
    }

    fn read_disks(&mut self, rows: &MemoryStore) {
        self.disks = Disks::default();
        let range = KeyRange::of_prefix(&[row_keys::registry::DISK]);
        for (_, disk) in rows::records::<DiskRecord>(rows, Family::Registry, &range) {
            let bit = 1 << number(&mut self.numbers, disk.disk);
            match disk.state {
                State::Failed | State::Retired => self.disks.lost |= bit,
                _ if disk.leaving => self.disks.leaving |= bit,
                _ => {}
            }
        }
    }
}

/// Returns the model's number of a disk.
fn number(numbers: &mut Vec<DiskId>, disk: DiskId) -> u8 {
    let known = numbers.iter().position(|known| *known == disk);
    let number = known.unwrap_or_else(|| {
        numbers.push(disk);
        numbers.len() - 1
    });
    assert!(number < 32, "a simulated cluster has few disks");
    number as u8
}

fn moved(numbers: &mut Vec<DiskId>, slot: &MovedSlot) -> Moved {
    let from = slot.from.map(|disk| number(numbers, disk));
    Moved { slot: slot.slot as u8, since: generation(slot.since), from, settled: slot.settled }
}

fn group_of(numbers: &mut Vec<DiskId>, pg: &PlacementGroup) -> Group {
    Group {
        generation: generation(pg.generation),
        disks: pg.disks.iter().map(|disk| number(numbers, *disk)).collect(),
        moved: pg.moved.iter().map(|slot| moved(numbers, slot)).collect(),
    }
}

impl Shard {
    fn follow(
        &mut self,
        done: &[&Command],
        rows: &MemoryStore,
        moved: impl FnMut(&[MovedSlot]) -> Vec<Moved>,
        broken: &mut Vec<String>,
    ) {
        let step = self.step(done, moved, broken);
        self.entries += 1;
        let is_all = step.searches || step.settles || self.entries >= ALL_ROWS_EVERY;
        let live = match is_all {
            true => rows::live_stripes(rows),
            false => step.places.iter().flat_map(|place| rows::stripes_at(rows, place)).collect(),
        };
        for stripe in &live {
            let allowed = step.allowed.get(&stripe.stripe).cloned().unwrap_or_else(|| self.rows_of(stripe.stripe));
            let row = row_of(stripe);
            // A stripe that the model has not heard of was committed by a command that it does not have.
            if !allowed.is_empty() && !allowed.contains(&row) {
                broken.push(format!("{} is referred to by {row:?}; its model allows {allowed:?}", stripe.stripe));
            }
        }
        if step.settles && has_unsettled(rows, &live) {
            broken.push("moves are settled although stripes lack fragments since then".into());
        }
        if is_all {
            self.entries = 0;
            self.stripes.clear();
        }
        self.stripes.extend(live.into_iter().map(|stripe| (stripe.stripe, stripe)));
    }

    /// Returns the row of a stripe before the entry, if there was one.
    fn rows_of(&self, stripe: StripeId) -> Vec<Row> {
        self.stripes.get(&stripe).map(row_of).into_iter().collect()
    }

    /// Takes the steps of these commands.
    fn step(
        &mut self,
        done: &[&Command],
        mut moved: impl FnMut(&[MovedSlot]) -> Vec<Moved>,
        broken: &mut Vec<String>,
    ) -> Step {
        let mut step = Step::default();
        for command in done {
            match command {
                Command::Object(ObjectCommand::PutObject(put)) => {
                    let place = Place::object(put.bucket, &put.key);
                    self.commit(&put.body.body, place, &mut step, broken);
                }
                Command::Object(ObjectCommand::PutPart(put)) => {
                    let place = Place::object(put.bucket, &put.key);
                    self.commit(&put.part.body, place, &mut step, broken);
                }
                Command::Job(JobCommand::Repack(repack)) => {
                    self.commit(&repack.body, Place::of(&repack.owner), &mut step, broken)
                }
                Command::Job(JobCommand::LearnMoves(moves)) => self.learn(moves, &mut moved),
                Command::Job(JobCommand::ScanMoved) => self.search(&mut step),
                Command::Job(JobCommand::MarkMissing(damaged)) => self.mark_missing(damaged, &mut step),
                Command::Job(JobCommand::FillIn(filled)) => self.fill_in(filled, &mut step),
                Command::Job(JobCommand::WriteOff(lost)) => self.write_off(lost, &mut step),
                Command::Job(JobCommand::FillInMany(all)) => all.iter().for_each(|one| self.fill_in(one, &mut step)),
                Command::Job(JobCommand::SettleMoves(moves)) => {
                    if *moves != self.moves.unwrap_or(0) {
                        broken.push(format!("{moves} moves are settled; the shard knows {:?}", self.moves));
                    }
                    (self.settled, step.settles) = (Some(*moves), true);
                }
                _ => {}
            }
        }
        step
    }

    /// What the shard knows of a placement group.
    fn known(&self, pg: PgId) -> Known {
        let mut known = self.moves.and_then(|_| self.groups.get(&pg).cloned()).unwrap_or_default();
        if self.settled == self.moves {
            known.settle();
        }
        known
    }

    /// Adds the stripes of a new body.
    fn commit(&mut self, body: &Body, place: Place, step: &mut Step, broken: &mut Vec<String>) {
        let Body::Stripes(stripes) = body else { return };
        for stripe in stripes {
            // A repeated commit finds its own version, and changes nothing.
            let allowed = step.allowed.entry(stripe.stripe).or_insert_with(|| self.rows_of(stripe.stripe));
            match MODEL.commit(&self.known(stripe.pg).moved, row_of(stripe), parity(stripe)) {
                Some(row) => allowed.push(row),
                None => broken.push(format!("{} is committed, but too few of its fragments are left", stripe.stripe)),
            }
            self.stripes.entry(stripe.stripe).or_insert_with(|| stripe.clone());
        }
        step.places.push(place);
    }

    fn learn(&mut self, learned: &SlotMoves, moved: &mut impl FnMut(&[MovedSlot]) -> Vec<Moved>) {
        if self.moves.unwrap_or(0) >= learned.moves {
            return;
        }
        for group in &learned.groups {
            let known = self.groups.entry(group.pg).or_default();
            let mut next = Known { generation: generation(group.generation), moved: moved(&group.slots) };
            if known.generation > next.generation {
                continue;
            }
            if known.generation == next.generation {
                // The earlier disks of slots only ever go.
                let ended = |one: &Moved| {
                    known.moved.iter().any(|known| (known.slot, known.since, known.from) == (one.slot, one.since, None))
                };
                next.moved.iter_mut().filter(|one| ended(one)).for_each(|one| one.from = None);
            }
            *known = next;
        }
        if learned.complete {
            self.moves = Some(learned.moves);
        }
    }

    /// A search looks through some of the rows: each stripe is judged, or not yet.
    fn search(&self, step: &mut Step) {
        step.searches = true;
        for (id, stripe) in &self.stripes {
            let known = self.known(stripe.pg);
            let allowed = step.allowed.entry(*id).or_insert_with(|| vec![row_of(stripe)]);
            let judged = allowed.iter().filter_map(|row| MODEL.judge(&known.moved, *row, parity(stripe)));
            let judged: Vec<Row> = judged.collect();
            allowed.extend(judged);
        }
    }

    fn fill_in(&self, filled: &FilledIn, step: &mut Step) {
        let Some(stripe) = self.stripes.get(&filled.stripe) else { return };
        let fragments = by_slot(stripe, |index| filled.fragments >> index & 1 == 1);
        let (known, placed) = (self.known(stripe.pg), generation(filled.generation.unwrap_or(1)));
        let allowed = step.allowed.entry(filled.stripe).or_insert_with(|| vec![row_of(stripe)]);
        // A stripe that is whole again is left alone.
        let before = allowed.clone();
        let degraded = allowed.iter_mut().filter(|row| row.missing | row.away != 0);
        degraded.for_each(|row| *row = MODEL.fill_in(&known, *row, parity(stripe), fragments, placed));
        // Fragments of a lost stripe may have been copied back.
        let lost = before.iter().filter(|row| MODEL.judge(&known.moved, **row, parity(stripe)).is_none());
        allowed.extend(lost.map(|row| MODEL.fill_in(&known, *row, parity(stripe), fragments, placed)));
        // A fragment's header names a version even where its row has none. The command then finds no row, and repair repeats it.
        allowed.extend(before.into_iter().filter(|_| filled.owner.version.is_some()));
        step.places.push(Place::of(&filled.owner));
    }

    /// The row of a lost stripe may change as if what it lacks had been written. Its damage record then tells the truth.
    fn write_off(&self, lost: &WriteOff, step: &mut Step) {
        let RecordDamage { owner, stripe, bad, .. } = &lost.found;
        let Some(known) = self.stripes.get(&stripe.stripe).filter(|_| bad.len() as u32 > parity(stripe)) else {
            return;
        };
        let unchanged = step.allowed.get(&stripe.stripe).cloned().unwrap_or_else(|| vec![row_of(known)]);
        let generation = Some(lost.generation);
        self.fill_in(
            &FilledIn { owner: owner.clone(), stripe: stripe.stripe, fragments: bits_of(bad), generation },
            step,
        );
        step.allowed.entry(stripe.stripe).or_default().extend(unchanged);
    }

    /// A damaged fragment may become missing, as far as the code bears it.
    fn mark_missing(&self, damaged: &MarkMissing, step: &mut Step) {
        let Some(stripe) = self.stripes.get(&damaged.stripe.stripe) else { return };
        let bit = by_slot(stripe, |index| index == damaged.index);
        let allowed = step.allowed.entry(stripe.stripe).or_insert_with(|| vec![row_of(stripe)]);
        let in_place = allowed.iter().filter(|row| row.away & bit == 0 && row.missing.count_ones() < parity(stripe));
        let degraded: Vec<Row> = in_place.map(|row| Row { missing: row.missing | bit, ..*row }).collect();
        allowed.extend(degraded);
        step.places.push(Place::of(&damaged.owner));
    }
}

/// Returns how many fragments of a stripe may be gone.
fn parity(stripe: &StripeRef) -> u32 {
    u32::from(stripe.code.m)
}

/// Whether stripes still lack fragments since slots have moved, by the rows and not by the shard's counters.
fn has_unsettled(rows: &MemoryStore, live: &[StripeRef]) -> bool {
    let searched = rows::row::<ShardRow>(rows, Family::State, row_keys::SHARD).and_then(|shard| shard.searched);
    let lacking = rows::records::<MissingFragments>(rows, Family::FillIns, &KeyRange::default());
    live.iter().any(|stripe| row_of(stripe).away != 0) || lacking.iter().any(|(_, row)| Some(row.at) <= searched)
}
