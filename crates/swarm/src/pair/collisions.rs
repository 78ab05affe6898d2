//! Draws *collisions*: episodes in which all work goes to one table and a few objects, so that the two sites' changes meet.
//!
//! The episodes of `plan.rs` spread their work as ordinary users do. These also draw faults that concern only files or only commits,
//! and takeovers at the worst moments of a return.

use super::line::Condition::{self, *};
use super::line::Replicas::{All, Commits, Files};
use super::plan::Author;
use super::steps::{ObjectWork, Step, TableWork};
use crate::dice::Dice;
use std::ops::Range;
use std::time::Duration;

/// Long enough for a lifecycle rule to delete what has just become noncurrent.
const EXPIRY_TIME: Duration = Duration::from_secs(11);

impl Author {
    /// Adds all episodes of a run.
    pub(super) fn collisions(&mut self) {
        for site in 0..2 {
            self.maybe(2, Step::Split(site));
        }
        for _ in 0..self.dice.within(2..5) {
            self.collision();
        }
        // An erasure that a snapshot has held up is repeated at the end, and would then take a rewritten key.
        if self.steps.iter().any(|step| matches!(step, Step::Snapshot(_))) {
            self.steps.retain(|step| !matches!(step, Step::Object { work: ObjectWork::EraseAndRewrite, .. }));
        }
    }

    /// Adds a creation before some of the waits for the standby, and a purge among the later work on tables.
    pub(super) fn add_catalog_work(&mut self, dice: &Dice) {
        let mut site = 0;
        let mut is_listed = false;
        for step in std::mem::take(&mut self.steps) {
            match step {
                Step::Table { site: writer, .. } => site = writer,
                Step::CatchUp if dice.one_in(2) => {
                    self.steps.push(Step::Object { site, work: ObjectWork::CreateListed });
                    is_listed = true;
                }
                _ => {}
            }
            self.steps.push(step);
            if matches!(step, Step::Table { .. }) && is_listed && dice.one_in(2) {
                self.steps.push(Step::Object { site, work: ObjectWork::PurgeListed });
                is_listed = false;
            }
        }
    }

    fn collision(&mut self) {
        let table = self.dice.pick([0, 1]);
        // A deleted file gives an undelete and a purge something to work on.
        let first: &[TableWork] =
            if self.dice.one_in(2) { &[TableWork::Compact, TableWork::Vacuum] } else { &[TableWork::Append] };
        self.steps.extend(first.iter().map(|&work| Step::Table { site: self.active, table, work }));
        self.objects(self.active, 1..2);
        self.steps.push(Step::CatchUp);
        match self.dice.below(10) {
            0..3 => self.fall_behind(table),
            3 => self.separate(table),
            _ => {
                self.diverge(table);
                self.come_back(table);
            }
        }
        self.lines(Sound, Sound);
        self.steps.push(Step::Retry(self.active));
    }

    fn wait(&mut self, ms: Range<u64>) {
        self.steps.push(Step::Wait(Duration::from_millis(self.dice.within(ms))));
    }

    /// Adds work on one table.
    fn burst(&mut self, site: usize, table: usize, count: Range<u64>) {
        use TableWork::*;
        for _ in 0..self.dice.within(count) {
            let all: &[TableWork] = match self.dice.below(16) {
                0..4 => &[Append],
                4..7 => &[Compact, Vacuum],
                7 | 8 => &[Restore],
                9 | 10 => &[Erase],
                11 => &[Compact, Vacuum, Purge],
                12 => &[Append, TrimLog],
                13 => &[Recreate],
                14 => &[RollBack],
                _ => &[Reload],
            };
            self.steps.extend(all.iter().map(|&work| Step::Table { site, table, work }));
        }
    }

    /// Adds work on plain objects.
    fn objects(&mut self, site: usize, count: Range<u64>) {
        use ObjectWork::*;
        for _ in 0..self.dice.within(count) {
            let work = match self.dice.below(12) {
                _ if self.has_tagged && self.dice.one_in(2) => self.dice.pick([Tag, ToggleHold]),
                0 | 1 => Create,
                2..5 => Overwrite,
                5 | 6 => Delete,
                7 | 8 => DeleteLatest,
                9 => DeleteEarlier,
                10 => Erase,
                _ => EraseAndRewrite,
            };
            self.steps.push(Step::Object { site, work });
        }
    }

    /// Draws a fault that lets some of the traffic pass.
    fn partial_fault(&self) -> Condition {
        let some = self.dice.pick([Files, Files, Commits, Commits, All]);
        self.dice.pick([Stalls(some), Stalls(some), Breaks(some), Breaks(some), Refuses(some), Flaky, Slow, HoldsCalls])
    }

    fn perhaps_faulty(&self) -> Condition {
        if self.dice.one_in(2) { Sound } else { self.partial_fault() }
    }

    /// Lets the standby fall behind in one way, while its operator accepts what arrives.
    fn fall_behind(&mut self, table: usize) {
        let standby = 1 - self.active;
        self.lines(self.partial_fault(), Sound);
        self.burst(self.active, table, 2..4);
        self.objects(self.active, 0..3);
        self.wait(3_000..6_000);
        self.maybe(2, Step::Accept(standby));
        self.maybe(6, Step::Crash { site: self.active, is_gateway: true });
        self.lines(self.perhaps_faulty(), Sound);
        self.steps.push(Step::Retry(self.active));
        self.wait(1_000..5_000);
        if self.dice.one_in(3) {
            self.fail_back(table);
        }
    }

    /// Adds unsent work, a failover, and perhaps work at both sites.
    fn diverge(&mut self, table: usize) {
        let old = self.active;
        let fault = self.dice.pick([Cut, Cut, Cut, LosesAnswers, self.partial_fault(), self.partial_fault()]);
        self.lines(fault, self.dice.pick([Cut, Sound]));
        self.burst(old, table, 1..4);
        self.objects(old, 0..3);
        self.wait(0..4_000);
        self.maybe(6, Step::Snapshot(old));
        self.maybe(3, Step::Accept(1 - old));
        self.lines(Cut, Cut);
        self.maybe(3, Step::Wait(EXPIRY_TIME));
        self.maybe(4, Step::Lose(old));
        self.active = 1 - old;
        self.steps.push(Step::FailOver(self.active));
        // The old site's replicas reach the new one, and it does not learn of the failover.
        self.maybe(4, Step::Line { from: old, condition: HoldsCalls });
        self.maybe(2, Step::Accept(self.active));
        if self.dice.one_in(2) {
            self.burst(self.active, table, 1..3);
        }
        self.objects(self.active, 0..2);
        self.burst(old, table, 0..2);
        self.steps.push(Step::Start(old));
    }

    /// Lets the old site follow, and gives it the writes at some moment of its return.
    fn come_back(&mut self, table: usize) {
        let standby = 1 - self.active;
        if self.dice.one_in(8) {
            return self.hasty_return(table);
        }
        self.lines(self.dice.pick([Sound, Sound, Cut, self.partial_fault()]), Sound);
        self.steps.push(Step::AwaitFollowing(standby));
        match self.dice.below(6) {
            0 => self.steps.push(Step::Line { from: standby, condition: Cut }),
            1 => self.steps.push(Step::AwaitReplicas(standby)),
            2 => self.wait(0..3_000),
            _ => self.wait(4_000..7_000),
        }
        if self.dice.one_in(8) {
            self.aside();
        }
        self.maybe(3, Step::Accept(standby));
        if self.dice.one_in(2) {
            self.burst(self.active, table, 1..2);
            self.steps.push(Step::AwaitReplicas(standby));
        }
        match self.dice.below(8) {
            0..4 => self.fail_over_again(),
            4 | 5 => self.fail_back(table),
            _ => {
                self.steps.push(Step::Rush { site: standby, unpairs: true });
                self.separate(table);
            }
        }
    }

    /// Adds a second failover, after which the site sends its unsent versions.
    fn fail_over_again(&mut self) {
        let lost = self.active;
        self.active = 1 - lost;
        self.maybe(3, Step::Lose(lost));
        self.steps.extend([Step::Rush { site: self.active, unpairs: false }, Step::FailOver(self.active)]);
        self.maybe(2, Step::Accept(self.active));
        self.steps.push(Step::Start(lost));
        self.lines(self.perhaps_faulty(), Sound);
        self.steps.push(Step::AwaitFollowing(lost));
        self.wait(3_000..7_000);
    }

    /// Adds a failback with writes that are still on their way, after which the site sends its unsent versions.
    fn fail_back(&mut self, table: usize) {
        let standby = 1 - self.active;
        self.lines(Sound, Sound);
        self.steps.extend([Step::Retry(self.active), Step::CatchUp]);
        self.maybe(2, Step::Accept(standby));
        let some = self.dice.pick([Files, Commits]);
        self.lines(self.dice.pick([Sound, Slow, Flaky, Stalls(some)]), self.dice.pick([Sound, Slow, Stalls(some)]));
        self.burst(self.active, table, 0..2);
        self.objects(self.active, 0..2);
        self.steps.extend([Step::BusyFailBack(standby), Step::FailBack { site: standby, may_leave_gaps: true }]);
        self.active = standby;
        self.wait(2_000..5_000);
    }

    /// Ends the pair, lets both sites work, and pairs them again.
    fn separate(&mut self, table: usize) {
        self.steps.extend([Step::Unpair(0), Step::Unpair(1)]);
        self.burst(self.active, table, 0..3);
        self.objects(self.active, 1..4);
        self.burst(1 - self.active, table, 0..2);
        self.objects(1 - self.active, 0..2);
        self.maybe(2, Step::Wait(EXPIRY_TIME));
        self.active = if self.dice.one_in(4) { 1 - self.active } else { self.active };
        self.lines(self.perhaps_faulty(), Sound);
        self.steps.push(Step::Pair { source: self.active });
        self.wait(3_000..9_000);
        match self.dice.below(4) {
            0 => self.fail_over_again(),
            1 | 2 => self.fail_back(table),
            _ => {}
        }
    }
}
