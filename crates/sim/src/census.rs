//! Runs censuses, which compare the disks with the metadata, during a simulated run: several while faults occur, and
//! one at the end.

use crate::World;
use plinth_jobs::census::{self, CensusLimits, CensusReport};
use plinth_protocol::Failure;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// What the censuses of a run have reported, oldest first. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Censuses(Rc<RefCell<Vec<Result<CensusReport, Failure>>>>);

impl Censuses {
    pub(crate) fn reports(&self) -> Vec<Result<CensusReport, Failure>> {
        self.0.borrow().clone()
    }
}

impl World {
    /// Has a client run a census after each of these pauses.
    pub(crate) fn start_censuses(&mut self, pauses: Vec<Duration>, censuses: &Censuses) {
        // So little memory that a census has several parts. Conditions refuse many writes of a run, which leave orphans.
        let limits = CensusLimits { fragments_max: 200, orphans_percent_max: 100, ..CensusLimits::default() };
        let (censuses, trace) = (censuses.clone(), self.trace.clone());
        self.client(async move |client| {
            for pause in pauses {
                tokio::time::sleep(pause).await;
                let report = census::run(&client, &mut |_, _| {}, limits).await;
                trace.explain(format_args!("census: {report:?}"));
                censuses.0.borrow_mut().push(report);
            }
        });
    }
}
