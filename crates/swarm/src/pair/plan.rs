//! The plan of a run of two sites: some episodes, each with a fault, a failover, work at both sites, a return and an ending.

use super::line::{Condition, Replicas};
use super::steps::{ObjectWork, Step, TableWork};
use crate::dice::Dice;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// The seeds whose runs have two sites.
pub const PAIR_SEEDS: Range<u64> = 2_000_000_000..3_000_000_000;
/// The first of them whose episodes are collisions.
const FIRST_COLLISION_SEED: u64 = 2_100_000_000;
/// The names of the sites. The first one is the source at first.
pub(super) const NAMES: [&str; 2] = ["hanoi", "saigon"];
/// The folders of the toy tables.
pub(super) const TABLES: [&str; 3] = ["delta/", "ice/", "db/log/"];

/// Everything that a run of two sites consists of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PairPlan {
    pub(super) seed: u64,
    /// By how many milliseconds each site's clocks are ahead.
    pub(super) skews_ms: [u64; 2],
    /// Whether a lifecycle rule deletes noncurrent versions and lone delete markers after a day.
    pub(super) has_rule: bool,
    /// Whether the bucket has object lock, and an object whose tags and legal hold change.
    pub(super) has_tagged: bool,
    /// The steps with their numbers.
    pub(super) steps: Vec<(usize, Step)>,
}

/// Draws steps. It knows which site should be active, but not whether the steps will succeed.
pub(super) struct Author {
    pub(super) dice: Dice,
    pub(super) steps: Vec<Step>,
    pub(super) active: usize,
    pub(super) has_tagged: bool,
    /// The kinds of work that this run draws. Few kinds meet each other more often.
    table_work: Vec<TableWork>,
}

impl PairPlan {
    /// Draws the plan of a seed.
    pub fn draw(seed: u64) -> PairPlan {
        use TableWork::*;
        let dice = Dice::new(seed, 0);
        let mut skews_ms = [0; 2];
        skews_ms[dice.below(2) as usize] = dice.pick([0, 0, 2_000, 30_000, 200_000]);
        let has_rule = !dice.one_in(3);
        let mut table_work = vec![Append, Append, Append, Compact, Compact, Vacuum, Vacuum];
        let rarer = [Purge, TrimLog, Recreate, Restore, Restore, Erase, Erase, Reload, RollBack];
        table_work.extend(rarer.into_iter().filter(|_| dice.one_in(3)));
        let has_tagged = seed >= FIRST_COLLISION_SEED && dice.one_in(4);
        let mut author = Author { dice, steps: Vec::new(), active: 0, has_tagged, table_work };
        if seed >= FIRST_COLLISION_SEED {
            author.collisions();
            if author.dice.one_in(3) {
                author.add_catalog_work(&Dice::new(seed, 4));
            }
        } else {
            for _ in 0..author.dice.within(1..4) {
                author.episode();
            }
        }
        PairPlan { seed, skews_ms, has_rule, has_tagged, steps: author.steps.into_iter().enumerate().collect() }
    }

    /// Returns the numbers of its steps.
    pub fn step_numbers(&self) -> Vec<usize> {
        self.steps.iter().map(|(number, _)| *number).collect()
    }

    /// Removes the steps with these numbers.
    pub fn leave_out(&mut self, numbers: &[usize]) {
        self.steps.retain(|(number, _)| !numbers.contains(number));
    }
}

impl Author {
    pub(super) fn maybe(&mut self, one_in: u64, step: Step) {
        self.steps.extend(self.dice.one_in(one_in).then_some(step));
    }

    /// Adds a pause that lasts a moment, a few rounds of the pair, or some days of the lifecycle rule.
    pub(super) fn pause(&mut self) {
        let ms = self.dice.pick([0..100, 100..1_500, 1_500..6_000, 9_000..16_000]);
        self.steps.push(Step::Wait(Duration::from_millis(self.dice.within(ms))));
    }

    fn work(&mut self, site: usize, count: Range<u64>) {
        use ObjectWork::*;
        for _ in 0..self.dice.within(count) {
            let table = self.dice.pick([0, 0, 1, 1, 2]);
            let work = self.dice.choose(&self.table_work).expect("every run appends");
            match self.dice.below(20) {
                0..13 => {
                    self.steps.push(Step::Table { site, table, work });
                    if work == TableWork::Compact {
                        self.maybe(2, Step::Table { site, table, work: TableWork::Vacuum });
                    }
                }
                13..18 => {
                    let work = self.dice.pick([
                        Create,
                        Create,
                        Overwrite,
                        Overwrite,
                        Delete,
                        Delete,
                        DeleteLatest,
                        DeleteEarlier,
                        Erase,
                    ]);
                    self.steps.push(Step::Object { site, work });
                }
                _ => self.aside(),
            }
        }
    }

    /// Adds something that may happen at any time and at either site.
    pub(super) fn aside(&mut self) {
        let site = self.dice.below(2) as usize;
        match self.dice.below(8) {
            0 | 1 => self.steps.push(Step::Crash { site, is_gateway: self.dice.one_in(2) }),
            2 => self.steps.push(Step::Split(site)),
            3 => self.steps.push(Step::Snapshot(site)),
            4 => self.steps.push(Step::Accept(site)),
            _ => self.pause(),
        }
    }

    pub(super) fn lines(&mut self, from_active: Condition, from_standby: Condition) {
        self.steps.push(Step::Line { from: self.active, condition: from_active });
        self.steps.push(Step::Line { from: 1 - self.active, condition: from_standby });
    }

    /// Adds a fault, unsent work, a failover, and work at both sites.
    fn part(&mut self) {
        use Condition::*;
        let old = self.active;
        let condition = self.dice.pick([
            Cut,
            Cut,
            Cut,
            Breaks(Replicas::All),
            Breaks(Replicas::All),
            HoldsCalls,
            Slow,
            LosesAnswers,
            Sound,
        ]);
        self.lines(condition, self.dice.pick([Cut, Sound]));
        self.work(old, 1..7);
        self.pause();
        self.maybe(2, Step::Accept(1 - old));
        self.lines(Cut, Cut);
        self.maybe(2, Step::Lose(old));
        self.active = 1 - old;
        self.steps.push(Step::FailOver(self.active));
        self.maybe(2, Step::Accept(self.active));
        self.work(self.active, 0..5);
        self.work(old, 0..3);
        self.steps.push(Step::Start(old));
        self.pause();
    }

    /// Lets the standby follow again, with a line that may still be faulty.
    fn reunite(&mut self) {
        use Condition::*;
        let standby = 1 - self.active;
        self.lines(self.dice.pick([Sound, Sound, Sound, Slow, Breaks(Replicas::All), Cut]), Sound);
        self.steps.push(Step::AwaitFollowing(standby));
        if self.dice.one_in(2) {
            self.pause();
        }
        self.maybe(3, Step::Line { from: standby, condition: Cut });
        self.work(self.active, 0..3);
        self.pause();
    }

    fn pair_again(&mut self) {
        self.steps.extend([Step::Unpair(0), Step::Unpair(1)]);
        self.work(self.active, 1..6);
        self.work(1 - self.active, 0..4);
        self.pause();
        self.active = if self.dice.one_in(4) { 1 - self.active } else { self.active };
        self.lines(self.dice.pick([Condition::Sound, Condition::Slow]), Condition::Sound);
        self.steps.push(Step::Pair { source: self.active });
        self.work(self.active, 0..3);
        self.pause();
    }

    /// Adds a fault of the line without a failover. The standby falls behind in one way, and its operator accepts what arrives.
    fn lag(&mut self) {
        use {Condition::*, TableWork::*};
        let site = self.active;
        let table = self.dice.pick([0, 1]);
        self.steps.extend([Compact, Vacuum].map(|work| Step::Table { site, table, work }));
        self.steps.push(Step::CatchUp);
        self.lines(self.dice.pick([Breaks(Replicas::All), Breaks(Replicas::All), HoldsCalls, Slow]), Sound);
        self.steps.push(Step::Table { site, table, work: self.dice.pick([Restore, Erase, Purge, Compact]) });
        self.maybe(2, Step::Object { site, work: ObjectWork::DeleteEarlier });
        self.work(site, 0..3);
        self.steps.push(Step::Wait(Duration::from_secs(4)));
        self.steps.push(Step::Accept(1 - site));
        self.lines(Sound, Sound);
    }

    /// Adds a return that ends just after the active site has changed a table with unsent commits.
    pub(super) fn hasty_return(&mut self, table: usize) {
        let standby = 1 - self.active;
        self.lines(Condition::Sound, Condition::Sound);
        self.steps.extend([Step::AwaitFollowing(standby), Step::CatchUp]);
        let work = self.dice.pick([TableWork::Append, TableWork::Compact]);
        self.steps.extend([Step::Table { site: self.active, table, work }, Step::AwaitReplicas(standby)]);
        if self.dice.one_in(3) {
            self.steps.push(Step::Unpair(standby));
            return self.pair_again();
        }
        self.steps.push(Step::FailOver(standby));
        self.active = standby;
        self.reunite();
    }

    fn episode(&mut self) {
        if self.dice.one_in(3) {
            self.lag();
        }
        self.work(self.active, 1..6);
        if !self.dice.one_in(6) {
            self.steps.push(Step::CatchUp);
        }
        self.part();
        match self.dice.below(8) {
            0 => self.pair_again(),
            1 | 2 => {
                self.reunite();
                self.pair_again();
            }
            3 | 4 => {
                let table = self.dice.pick([0, 1]);
                self.steps.push(Step::Table { site: 1 - self.active, table, work: TableWork::Append });
                self.hasty_return(table);
            }
            _ => self.reunite(),
        }
        let standby = 1 - self.active;
        match self.dice.below(6) {
            0 | 1 => {
                self.maybe(2, Step::Lose(self.active));
                self.steps.push(Step::FailOver(standby));
                self.work(standby, 0..4);
                self.steps.push(Step::Start(self.active));
                self.active = standby;
                self.reunite();
            }
            2..5 => {
                self.lines(Condition::Sound, Condition::Sound);
                self.steps.push(Step::CatchUp);
                self.maybe(2, Step::Accept(standby));
                self.work(self.active, 0..3);
                self.steps.push(Step::FailBack { site: standby, may_leave_gaps: self.dice.one_in(2) });
                self.active = standby;
            }
            _ => {}
        }
        self.lines(Condition::Sound, Condition::Sound);
    }
}

impl fmt::Display for PairPlan {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let rule = if self.has_rule { "a" } else { "no" };
        writeln!(out, "seed {}: the sites {NAMES:?}, with the tables {TABLES:?} and {rule} lifecycle rule", self.seed)?;
        writeln!(out, "  their clocks are {:?} ms ahead", self.skews_ms)?;
        if self.has_tagged {
            writeln!(out, "  an object has tags and a legal hold")?;
        }
        self.steps.iter().try_for_each(|(number, step)| writeln!(out, "  step {number}: {step:?}"))
    }
}
