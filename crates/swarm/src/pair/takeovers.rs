//! The three ways in which a site takes the writes: a failover, a failback, and the end of its pair.

use super::objects::content;
use super::operator::{PATIENCE, START_TIME_MAX};
use super::plan::NAMES;
use super::sides::{Pair, Status, within};
use super::whole_tables::Warning;
use crate::commands::Printed;
use crate::dice::Dice;
use crate::findings::Oracle;
use std::time::Duration;
use tokio::time::sleep;

/// What the keys begin with that a client writes during a failback.
pub(super) const BUSY_PREFIX: &str = "busy/";
/// Most objects that it writes, and the pause before each.
const BUSY_WRITES_MAX: usize = 12;
const BUSY_PAUSE: Duration = Duration::from_millis(300);
/// How often a site is asked whether it accepts writes, while a command takes them.
const WATCH_EVERY: Duration = Duration::from_millis(100);

impl Pair {
    /// Returns the status of a standby that is about to take the writes, and what it warns of.
    async fn read_warning(&self, site: usize) -> Option<(Status, Warning)> {
        self.check_status(site).await;
        let status = self.status(site).await.filter(|it| it.role() != "active")?;
        let is_first_copy = !self.history.borrow().sites[site].has_been_complete && status.complete_ms().is_none();
        let warning = Warning { has_gaps: status.warns(), has_surplus: status.counted("removed") > 0, is_first_copy };
        Some((status, warning))
    }

    /// Deletes a standby's snapshots before a takeover, as the gap `conflict` advises.
    async fn prepare_takeover(&self, site: usize) -> Option<()> {
        self.status(site).await.filter(|it| it.role() != "active")?;
        self.delete_snapshots(site).await;
        Some(())
    }

    /// Demands that a site which has reported its takeover accepts writes, and judges its tables at once.
    async fn judge_takeover(&self, site: usize, warning: Warning) {
        self.history.borrow_mut().note_takeover(site);
        if !within(START_TIME_MAX, async || self.accepts_writes(site).await).await {
            self.find(Oracle::WayOut, format!("{} has taken over, but accepts no writes", NAMES[site]));
        }
        self.check_tables(site, warning).await;
        self.check_versions(site, false).await;
    }

    /// Gives a command again for as long as it only waits for a gateway.
    async fn repeat(&self, site: usize, line: &str) -> Option<Printed> {
        for _ in 0..3 {
            match self.sides[site].site.insist(line).await {
                Err(error) if error.text.contains("and repeat this command") => {}
                answer => return answer.ok(),
            }
        }
        self.find(Oracle::WayOut, format!("plinth {line} does not finish at {}", NAMES[site]));
        None
    }

    /// Gives a command that takes the writes. Clients don't wait for its end, so the tables are judged as soon as writes succeed.
    async fn take_over(&self, site: usize, line: &str, warning: Warning) -> Option<Printed> {
        let watch = async {
            loop {
                sleep(WATCH_EVERY).await;
                if self.accepts_writes(site).await {
                    self.check_tables(site, warning).await;
                }
            }
        };
        tokio::select! {
            biased;
            answer = self.repeat(site, line) => answer,
            never = watch => never,
        }
    }

    pub(super) async fn fail_over(&self, site: usize) -> Option<()> {
        self.prepare_takeover(site).await?;
        self.try_failover(site, true).await
    }

    /// Fails over. If that is refused, an operator who `insists` adds `--incomplete`.
    async fn try_failover(&self, site: usize, insists: bool) -> Option<()> {
        let (status, mut warning) = self.read_warning(site).await?;
        if let Some(answer) = self.take_over(site, "site failover", warning).await {
            if status.complete_ms().is_none() && answer.json["before"]["complete_until"].is_null() {
                self.find(Oracle::Claims, format!("{} has taken over unasked without a complete copy", NAMES[site]));
            }
        } else {
            self.count("refused takeovers", 1);
            warning.has_gaps = insists.then_some(true)?;
            self.take_over(site, "site failover --incomplete", warning).await?;
        }
        let complete_ms = self.complete_ms(site, &status);
        self.history.borrow_mut().note_failover(site, complete_ms);
        self.count("failovers", 1);
        self.count("failovers with unsent versions", u64::from(status.counted("unsent") > 0));
        self.judge_takeover(site, warning).await;
        Some(())
    }

    /// Takes the writes without any preparation, unless the command refuses.
    pub(super) async fn rush(&self, site: usize, unpairs: bool) -> Option<()> {
        if unpairs { self.try_unpair(site).await } else { self.try_failover(site, false).await }
    }

    pub(super) async fn fail_back(&self, site: usize, may_leave_gaps: bool) -> Option<()> {
        self.prepare_takeover(site).await?;
        let (status, _) = self.read_warning(site).await?;
        let before = self.list(1 - site).await?;
        let command =
            async |options: &str| self.sides[site].site.plinth(&format!("site failback --wait 30s{options}")).await;
        let mut warning = Warning { has_surplus: status.counted("removed") > 0, ..Warning::default() };
        // A command that has failed may still have moved the writes.
        let has_writes = async || self.status(site).await.is_some_and(|it| it.role() == "active");
        if command("").await.is_err() && !has_writes().await {
            warning.has_gaps = may_leave_gaps.then_some(true)?;
            (command(" --leave-gaps").await.is_ok() || has_writes().await).then_some(())?;
        }
        let handover_ms = self.status(1 - site).await.and_then(|it| it.complete_ms());
        self.history.borrow_mut().handover_ms = handover_ms;
        self.count("failbacks", 1);
        self.count("failbacks with unsent versions", u64::from(status.counted("unsent") > 0));
        self.judge_takeover(site, warning).await;
        if !warning.has_gaps {
            self.check_failback(site, &before).await;
        }
        Some(())
    }

    /// Fails back while a client writes at the other site, and demands every object that it has acknowledged.
    pub(super) async fn fail_back_busy(&self, dice: &Dice, site: usize) -> Option<()> {
        let write = async {
            let mut keys = Vec::new();
            for _ in 0..BUSY_WRITES_MAX {
                sleep(BUSY_PAUSE).await;
                let key = format!("{BUSY_PREFIX}{}", self.history.borrow_mut().next_serial());
                let Some(()) = self.write(1 - site, &key, content(dice)).await else { break };
                keys.push(key);
            }
            keys
        };
        let (outcome, keys) = tokio::join!(self.fail_back(site, false), write);
        outcome?;
        self.count("writes during failbacks", keys.len() as u64);
        let listing = self.list(site).await?;
        let key = keys.iter().find(|key| listing.served(key).is_none())?;
        self.find(Oracle::Return, format!("the failback to {} has left {key} behind", NAMES[site]));
        None
    }

    pub(super) async fn unpair(&self, site: usize) -> Option<()> {
        self.status(site).await?;
        self.prepare_takeover(site).await;
        within(PATIENCE, async || self.status(site).await.is_none_or(|it| it.counted("conflict") == 0)).await;
        if self.try_unpair(site).await.is_none() {
            self.find(Oracle::WayOut, format!("{} can't end its pair", NAMES[site]));
        }
        Some(())
    }

    async fn try_unpair(&self, site: usize) -> Option<()> {
        self.status(site).await?;
        self.count_unsent(site).await;
        let warning = self.read_warning(site).await.map(|(_, warning)| warning).unwrap_or_default();
        self.take_over(site, &format!("site unpair {}", NAMES[1 - site]), warning).await?;
        self.judge_takeover(site, warning).await;
        Some(())
    }
}
