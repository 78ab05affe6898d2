//! The retention and the copies of three agents through three years of the calendar, without a cluster or a repository.

use super::*;
use plinth_protocol::backup::span::SpanName;

const HOUR_MS: u64 = 3_600_000;
const KEEP: Keep = Keep {
    last: 1,
    within: Duration::ZERO,
    daily: 7,
    weekly: 8,
    monthly: 24,
    step: Duration::from_millis(DAY_MS),
    slowest_ms: None,
    unfinished: Duration::ZERO,
    purges: false,
    day_ms: DAY_MS,
};

/// The lists of backups in an agent's two repositories.
#[derive(Default)]
struct Agent {
    local: Vec<Summary>,
    copies: Vec<Summary>,
}

fn prune(backups: &mut Vec<Summary>, now_ms: u64) {
    let mut reasons = KEEP.reasons(backups, now_ms).into_iter();
    backups.retain(|_| reasons.next().unwrap().is_some());
}

impl Agent {
    fn add(&mut self, number: u64, earliest_ms: u64, now_ms: u64) {
        self.local.push(Summary {
            id: BackupId((now_ms + self.local.len() as u64).to_be_bytes()),
            root: [0; 32],
            created_ms: now_ms,
            earliest: HybridTime::from_millis(earliest_ms),
            latest: HybridTime::from_millis(now_ms + 1),
            blobs: 0,
            bytes: 0,
            manifest: String::new(),
            manifest_hash: [0; 32],
            lock_ms: None,
            shards: Some(SpanName { from: Some(GroupId(number + 1)), to: Some(GroupId(number + 2)) }),
            calendar: Default::default(),
        });
    }

    /// Extends the last backup, makes a full one every five to seven days, and then copies and prunes.
    fn take_turn(&mut self, number: u64, now_ms: u64) {
        let earliest_ms = self.local.last().map_or(now_ms, |last| last.earliest.millis());
        self.add(number, earliest_ms, now_ms);
        if now_ms - earliest_ms > (5 + number) * DAY_MS {
            self.add(number, now_ms, now_ms);
        }
        let wanted = KEEP.wanted(&self.local, now_ms);
        let mut copies = State { backups: std::mem::take(&mut self.copies), ..State::default() };
        let is_lacking = |it: &&Summary| wanted.contains(&it.id) && copies.backup(it.id).is_err();
        Vec::from_iter(self.local.iter().filter(is_lacking).cloned()).into_iter().for_each(|it| copies.add(it));
        self.copies = copies.backups;
        prune(&mut self.local, now_ms);
        prune(&mut self.copies, now_ms);
    }
}

/// Returns the last midnights whose dates pass a test, newest first.
fn midnights(now_ms: u64, count: usize, is_meant: impl Fn(u64) -> bool) -> Vec<u64> {
    let days = START_MS / DAY_MS + 1..=now_ms / DAY_MS;
    days.rev().map(|day| day * DAY_MS).filter(|ms| is_meant(*ms)).take(count).collect()
}

#[test]
fn three_agents_keep_and_copy_every_promised_time_for_three_years() {
    let mut agents: [Agent; 3] = Default::default();
    for hour in 0..3 * 365 * 24 {
        let now_ms = START_MS + hour * HOUR_MS + 1234;
        for (number, agent) in (0..).zip(&mut agents) {
            if hour % (9 + 2 * number) == number {
                agent.take_turn(number, now_ms);
            }
        }
        if hour % 31 != 30 {
            continue;
        }
        let slowest_ms = agents.iter().map(|agent| agent.local.last().unwrap().created_ms).min().unwrap();
        let promised = [
            midnights(slowest_ms, KEEP.daily, |_| true),
            midnights(slowest_ms, KEEP.weekly, |ms| (ms - START_MS).is_multiple_of(7 * DAY_MS)),
            midnights(slowest_ms, KEEP.monthly, |ms| &plinth_remote::date_text(ms)[8..10] == "01"),
        ];
        for backups in agents.iter().flat_map(|agent| [&agent.local, &agent.copies]) {
            assert!(backups.len() <= 2 * (KEEP.daily + KEEP.weekly + KEEP.monthly) + 3);
            for ms in promised.concat() {
                let restores = |it: &Summary| (it.earliest.millis()..it.latest.millis()).contains(&ms);
                assert!(backups.iter().any(restores), "{} at hour {hour}", plinth_remote::date_text(ms));
            }
        }
    }
}

#[test]
fn the_last_times_of_an_agent_that_has_stopped_stay_with_the_others() {
    let stopped_ms = START_MS + 10 * DAY_MS + 5 * HOUR_MS;
    let restored = |slowest_ms| {
        let mut agent = Agent::default();
        for now_ms in (0..40 * 24).map(|hour| START_MS + hour * HOUR_MS) {
            agent.add(0, now_ms - HOUR_MS, now_ms);
            let keep = Keep { daily: 2, weekly: 0, monthly: 0, slowest_ms, ..KEEP };
            let mut reasons = keep.reasons(&agent.local, now_ms).into_iter();
            agent.local.retain(|_| reasons.next().unwrap().is_some());
        }
        assert!(agent.local.len() < 10);
        let restores = |ms| agent.local.iter().any(|it| (it.earliest.millis()..it.latest.millis()).contains(&ms));
        [stopped_ms, START_MS + 10 * DAY_MS, START_MS + 9 * DAY_MS].map(restores)
    };
    assert_eq!((restored(None), restored(Some(stopped_ms))), ([false; 3], [true; 3]));
}

#[test]
fn the_backups_of_a_range_age_after_the_agent_has_got_all_shards() {
    let mut agent = Agent::default();
    for day in 1..40 {
        let now_ms = START_MS + day * DAY_MS + HOUR_MS;
        agent.add(0, now_ms - DAY_MS, now_ms);
        agent.local.last_mut().unwrap().shards.take_if(|_| day > 10);
    }
    let kept = Keep { weekly: 0, monthly: 0, ..KEEP }.reasons(&agent.local, START_MS + 40 * DAY_MS);
    assert!(agent.local.iter().zip(kept).all(|(backup, reason)| backup.shards.is_none() || reason.is_none()));
}
