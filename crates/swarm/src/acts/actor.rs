//! `Actor`: whoever does one step of a plan, and how that gives commands that may be interrupted or unanswered.

use crate::agents::Agents;
use crate::commands::{Printed, is_unanswered, text};
use crate::dice::Dice;
use crate::feature::Feature;
use crate::oracle::erasure::Orders;
use crate::plan::Step;
use crate::scene::Scene;
use plinth_diagnostics::error::ErrorCode;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Pause between two looks at a job.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Does one step.
pub(crate) struct Actor {
    pub(super) scene: Rc<Scene>,
    pub(super) agents: Rc<Agents>,
    pub(super) orders: Rc<Orders>,
    pub(super) dice: Dice,
    /// The step's number, which also makes the names of what it creates unique.
    pub(super) number: usize,
    cut_off_after: Cell<Option<Duration>>,
}

/// How a command has ended.
pub(super) enum Told {
    Done(Printed),
    /// It has had no effect, unless its message says so.
    Refused(String),
    /// It may have had its effect.
    Doubt,
}

impl Actor {
    pub(crate) fn new(scene: &Rc<Scene>, agents: &Rc<Agents>, orders: &Rc<Orders>, step: &Step) -> Actor {
        Actor {
            scene: scene.clone(),
            agents: agents.clone(),
            orders: orders.clone(),
            dice: Dice::new(scene.plan.seed, 1_000 + step.number as u64),
            number: step.number,
            cut_off_after: Cell::new(step.cut_off_after),
        }
    }

    /// Waits a while for the next log entry of a feature, but not beyond the active part.
    pub(crate) async fn await_entry(&self, feature: Option<Feature>) {
        let Some(feature) = feature.filter(|feature| self.scene.plan.has(*feature)) else { return };
        tokio::select! {
            biased;
            () = self.scene.until_healing() => {}
            () = self.scene.await_entry(feature) => {}
        }
    }

    /// Does some work, unless the step is one that is interrupted, and the work takes longer than that.
    pub(super) async fn interruptible<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let Some(time) = self.cut_off_after.take() else { return Some(work.await) };
        let done = tokio::time::timeout(time, work).await.ok();
        if done.is_none() {
            self.scene.site.trace.note(format_args!("step {} is interrupted", self.number));
        }
        done
    }

    /// Gives a command, and gives it again if it was interrupted or not answered.
    pub(super) async fn give(&self, line: &str) -> Told {
        match self.interruptible(self.scene.site.plinth(line)).await {
            Some(Ok(printed)) => Told::Done(printed),
            Some(Err(error)) if !is_unanswered(&error) => Told::Refused(error.text),
            _ => self.scene.site.insist(line).await.map_or(Told::Doubt, Told::Done),
        }
    }

    /// Waits for the end of a job, or of the newest one of a kind. Returns whether it has done all its work.
    pub(super) async fn await_job(&self, job: &str) -> bool {
        loop {
            match self.scene.site.plinth(&format!("job show {job}")).await {
                Ok(shown) if shown.json["state"] == "done" => return !text(&shown.json, "result").contains("left"),
                Ok(shown) if ["failed", "cancelled"].contains(&text(&shown.json, "state")) => return false,
                Err(error) if error.code == ErrorCode::NotFound => return false,
                _ => tokio::time::sleep(LOOK_EVERY).await,
            }
        }
    }
}
