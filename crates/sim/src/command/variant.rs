//! Command-line options that make a run differ from the plan that its seed generates, such as leaving a fault out.

use clap::Args;
use plinth_env::InjectedFault;
use plinth_sim::{Plan, Weather};

/// One seed in so many has moves of shards without being asked: such a run takes three times as long.
const MOVES_EVERY: u64 = 50;
/// The same for racks that lose power.
const RACKS_EVERY: u64 = 50;

/// How a run differs from what its seed draws.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Variant {
    /// Leaves out these faults, by their numbers.
    #[arg(long, value_delimiter = ',')]
    pub(crate) without: Vec<usize>,
    /// Messages are neither delayed nor lost by chance.
    #[arg(long)]
    pub(crate) calm: bool,
    /// The cluster has a cold pool, and every object moves there.
    #[arg(long)]
    pub(crate) transitions: bool,
    /// The clients' bucket is split, whether the seed draws that or not.
    #[arg(long)]
    pub(crate) splits: bool,
    /// The cluster has a second set of metadata nodes, and shards move there and back.
    #[arg(long, conflicts_with = "transitions")]
    pub(crate) moves: bool,
    /// The cluster has three racks and the code 5+4, and one rack after another loses power.
    #[arg(long, conflicts_with_all = ["transitions", "moves"])]
    pub(crate) racks: bool,
    /// How many clients work.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: Option<u32>,
    /// How many keys they share.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: Option<u64>,
    /// Switches on a bug of ours, to see whether the invariants notice it; a wrong name lists them all.
    #[arg(long, value_name = "FAULT")]
    pub(crate) inject: Option<InjectedFault>,
}

impl Variant {
    /// Returns a fault that is to be left out of a plan without it.
    pub(super) fn unknown_fault(&self, plan: &Plan) -> Option<usize> {
        self.without.iter().copied().find(|number| *number >= plan.events.len())
    }

    pub(super) fn apply(&self, plan: &mut Plan) {
        if self.transitions {
            plan.add_cold_pool();
        } else if self.racks || (plan.seed % RACKS_EVERY == RACKS_EVERY / 2 && !self.moves) {
            plan.add_racks();
        } else if self.moves || plan.seed % MOVES_EVERY == MOVES_EVERY - 1 {
            plan.add_moves();
        }
        if self.splits {
            plan.add_splits();
        }
        plan.events.retain(|event| !self.without.contains(&event.number));
        if self.calm {
            plan.weather = Weather::default();
        }
        plan.workload.clients = self.clients.unwrap_or(plan.workload.clients);
        plan.workload.keys = self.keys.unwrap_or(plan.workload.keys);
    }

    /// Returns the command that runs a seed so.
    pub(super) fn command(&self, seed: u64) -> String {
        match self.options().join(" ") {
            options if options.is_empty() => format!("make sim SEED={seed}"),
            options => format!("make sim SEED={seed} ARGS='{options}'"),
        }
    }

    /// Returns the options as one types them.
    pub(super) fn options(&self) -> Vec<String> {
        let mut options = Vec::new();
        if !self.without.is_empty() {
            let numbers: Vec<String> = self.without.iter().map(usize::to_string).collect();
            options.extend(["--without".to_string(), numbers.join(",")]);
        }
        options.extend(self.transitions.then(|| "--transitions".to_string()));
        options.extend(self.splits.then(|| "--splits".to_string()));
        options.extend(self.moves.then(|| "--moves".to_string()));
        options.extend(self.racks.then(|| "--racks".to_string()));
        options.extend(self.calm.then(|| "--calm".to_string()));
        options.extend(self.clients.iter().flat_map(|clients| ["--clients".to_string(), clients.to_string()]));
        options.extend(self.keys.iter().flat_map(|keys| ["--keys".to_string(), keys.to_string()]));
        options.extend(self.inject.iter().flat_map(|fault| ["--inject".to_string(), format!("{fault:?}")]));
        options
    }
}
