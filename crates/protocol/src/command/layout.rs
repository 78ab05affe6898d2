//! Records of layout plans, which change the cluster's disks or erasure code, and of repacking, which rewrites stored
//! data with another code.

use crate::bucket::lifecycle::Transition;
use crate::cluster::map::ShardStart;
use crate::cluster::pools::{POOL_NAME_BYTES_MAX, PoolId, Pools};
use crate::ids::{HybridTime, StripeId};
use crate::jobs::{JOB_TEXT_BYTES_MAX, JobChange, StripesPlace};
use crate::object::Body;
use crate::record;
use crate::stripe::{Code, Owner};
use crate::wire::WireError;
use std::fmt;

/// How long a plan can be applied, in milliseconds of the system group's time.
pub const PLAN_VALID_MS: u64 = 60 * 60 * 1000;
/// How many applied plans are kept, and how many unapplied ones. The oldest are removed.
pub const PLANS_KEPT_MAX: usize = 50;
/// Most bytes of disk and node names in one request. With [`PLANS_KEPT_MAX`] it keeps a list of plans within one
/// message.
pub const PLAN_NAMES_BYTES_MAX: usize = 4 << 10;

record! {
    /// An operator's request for a layout plan. With nothing set, it plans placement groups over all disks, for new
    /// objects.
    #[derive(Default)]
    pub struct PlanRequest {
        /// This code instead of the one that the cluster would choose.
        1 => code: Option<Code>,
        /// Leave disks that are down out of new placement groups.
        2 => skip_down: bool,
        /// Allow a code for new objects that tolerates fewer losses than the current one.
        3 => less_redundancy: bool,
        /// Disks to drain, by their names or those of their nodes.
        4 => drain: Vec<String>,
        /// Disks to declare lost, named in the same way.
        5 => replace: Vec<String>,
        /// Move stored data until each disk has its share.
        6 => rebalance: bool,
        /// Rewrite stored data that has another code than new objects get.
        7 => repack: bool,
        /// Who wants it, and why.
        8 => by: String,
        9 => reason: String,
        /// The pool that gets placement groups, a code or a repack. Absent: the default one.
        10 => pool: Option<String>,
    }
}

record! {
    /// The result of a layout change, or of its dry run.
    pub struct LayoutOutcome {
        /// Whether anything changes: false where the groups are over these disks with this code already.
        1 => changed: bool,
        /// Placement groups added.
        2 => added: u64,
        /// Placement groups closed.
        3 => closed: u64,
        /// The code of new stripes.
        4 => code: Code,
        /// The code before.
        5 => code_before: Code,
        /// Names of the disks that the open groups are over.
        6 => disks: Vec<String>,
        /// Those of them that are down or on a node that is down.
        7 => kept_down: Vec<String>,
        /// Names of disks that are in no open group: failed, draining, or down and left out on request.
        8 => left_out: Vec<String>,
        9 => dry_run: bool,
    }
}

record! {
    /// The effect of a plan on one node, in bytes on its disks.
    #[derive(Default)]
    pub struct NodeForecast {
        1 => name: String,
        2 => before: u64,
        3 => incoming: u64,
        4 => outgoing: u64,
    }
}

record! {
    /// The consequences of a plan. Bytes are estimated from what the disks reported last.
    pub struct Forecast {
        /// The change to the placement groups for new objects; absent if the plan only moves slots.
        1 => groups: Option<LayoutOutcome>,
        2 => nodes: Vec<NodeForecast>,
        /// Slots that go to other disks, and their bytes.
        3 => moved_slots: u64,
        4 => moved_bytes: u64,
        /// Rounds of a rebalance: each lasts at least the retention period.
        5 => rounds: u64,
        /// Bytes that a repack writes.
        6 => repacked_bytes: u64,
        /// How full the fullest disk gets, in percent of its size.
        7 => peak_percent: u64,
        /// How many more disk losses the weakest placement group tolerates meanwhile.
        8 => losses_borne: u64,
    }
}

record! {
    /// A plan as the system group keeps it.
    pub struct LayoutPlan {
        1 => name: PlanName,
        /// The layout version that the plan was made at. It starts at 1 and rises with each applied plan.
        2 => version: u64,
        /// A hash of that layout and of the plan's steps.
        3 => basis: u64,
        4 => request: PlanRequest,
        /// Absent in lists.
        5 => forecast: Option<Forecast>,
        6 => created: HybridTime,
        7 => expires: HybridTime,
        8 => applied: Option<JobChange>,
    }
}

record! {
    /// How an operator names a plan: `p42-9b1f03c2a7d45e68`.
    #[derive(Copy)]
    pub struct PlanName {
        /// From 1 on.
        1 => id: u64,
        /// The first bytes of the SHA-256 of the plan, without this field and before it was applied.
        2 => hash: u64,
    }
}

impl fmt::Display for PlanName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}-{:016x}", self.id, self.hash)
    }
}

impl std::str::FromStr for PlanName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = || {
            let (id, hash) = text.strip_prefix('p')?.split_once('-').filter(|(_, hash)| hash.len() == 16)?;
            Some(PlanName { id: id.parse().ok()?, hash: u64::from_str_radix(hash, 16).ok()? })
        };
        read()
            .ok_or("expected a plan's number and hash as plinth layout plan prints them, such as p42-9b1f03c2a7d45e68")
    }
}

record! {
    /// Plans by their numbers.
    pub struct PlanList {
        1 => plans: Vec<LayoutPlan>,
        /// The present version of the layout.
        2 => version: u64,
    }
}

record! {
    /// A plan that was just made or applied.
    pub struct PlanAnswer {
        1 => plan: LayoutPlan,
        /// False for a new plan that has nothing to do, which is not kept, and for one that was applied before.
        2 => changed: bool,
    }
}

record! {
    /// An operator's request to apply a plan.
    pub struct PlanApproval {
        1 => name: PlanName,
        /// Who gives it, and why.
        2 => by: String,
        3 => reason: String,
    }
}

record! {
    /// Replaces the stripes of an object or part with new ones that hold the same bytes.
    pub struct Repack {
        /// The object or part; ordinal and offset are 0.
        1 => owner: Owner,
        /// All stripes that the row referred to when its bytes were read.
        2 => old: Vec<StripeId>,
        3 => size_bytes: u64,
        /// The new stripes, each with the generation of its placement group that the writer saw.
        4 => body: Body,
        /// The stripes move to the pool of another storage class, whose code may have less parity.
        5 => transition: Option<Box<Transition>>,
    }
}

record! {
    /// The cursor of a repack job. The job repeats its pass over all shards until a pass finds nothing to rewrite.
    pub struct RepackCursor {
        /// The code that stored data gets.
        1 => code: Code,
        /// Shards that this pass has finished, and its place in the next one.
        2 => shards: u64,
        3 => after: Option<StripesPlace>,
        /// Rows of the page at that place that could not be rewritten.
        4 => skipped: u64,
        /// Bytes of all objects when the job began, and bytes that it has rewritten.
        5 => total: Option<u64>,
        6 => bytes: u64,
        /// Whether this pass has found anything to rewrite.
        7 => found: bool,
        /// Passes that have ended since a row was last rewritten.
        8 => fruitless: u64,
        /// The last row that could not be rewritten, and why.
        9 => obstacle: Option<String>,
        /// The pool whose stripes are rewritten.
        10 => pool: PoolId,
        /// In a part of a job: where its first shard starts, and where the first shard of the next part does.
        11 => from: Option<ShardStart>,
        12 => to: Option<ShardStart>,
    }
}

/// Bytes of objects that a repack rewrites in a second, on all gateways together, unless an operator sets another rate.
pub const REPACK_RATE_BYTES: u64 = 50 << 20;

impl RepackCursor {
    /// Returns the result text of a job that has rewritten everything. `plinth status` matches this text in stored
    /// jobs, so it must not change.
    pub fn result(pools: &Pools, pool: PoolId, code: Code) -> String {
        let place = pools.get(pool).map(|record| format!(" in the pool {}", record.name)).unwrap_or_default();
        format!("all objects and parts{place} have code {code}, or one that bears more losses")
    }

    /// Returns the cursor of a new job.
    pub fn new(pool: PoolId, code: Code) -> Self {
        RepackCursor {
            pool,
            code,
            shards: 0,
            after: None,
            skipped: 0,
            total: None,
            bytes: 0,
            found: false,
            fruitless: 0,
            obstacle: None,
            from: None,
            to: None,
        }
    }
}

pub(super) fn check_that(holds: bool, field: &'static str) -> Result<(), WireError> {
    if holds { Ok(()) } else { Err(WireError::OutOfRange(field)) }
}

impl PlanRequest {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let names: usize = self.drain.iter().chain(&self.replace).map(|name| name.len() + 1).sum();
        check_that(names <= PLAN_NAMES_BYTES_MAX, "names")?;
        check_that(self.pool.as_ref().is_none_or(|name| name.len() <= POOL_NAME_BYTES_MAX), "pool")?;
        check_that(self.by.len() <= JOB_TEXT_BYTES_MAX, "by")?;
        check_that(self.reason.len() <= JOB_TEXT_BYTES_MAX, "reason")
    }
}
