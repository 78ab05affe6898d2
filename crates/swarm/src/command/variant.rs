//! `Variant`: what is left out of a seed's plan.

use clap::Args;
use plinth_sim::Trace;
use plinth_swarm::{Feature, Outcome, PAIR_SEEDS, PairPlan, Plan};
use std::fmt;

/// The plan of one cluster, or of two sites.
pub(super) enum AnyPlan {
    One(Box<Plan>),
    Pair(PairPlan),
}

impl AnyPlan {
    pub(super) fn run(&self, trace: Trace) -> Outcome {
        match self {
            AnyPlan::One(plan) => plan.run(trace),
            AnyPlan::Pair(plan) => plan.run(trace),
        }
    }
}

impl fmt::Display for AnyPlan {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            AnyPlan::One(plan) => plan.fmt(out),
            AnyPlan::Pair(plan) => plan.fmt(out),
        }
    }
}

/// What is left out of a plan.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct Variant {
    /// Leaves out these steps and incidents, by their numbers.
    #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
    pub(super) without: Vec<usize>,
    /// Switches these features off.
    #[arg(long, value_delimiter = ',', value_name = "FEATURES")]
    pub(super) off: Vec<Feature>,
    /// Runs no S3 clients after the set-up.
    #[arg(long)]
    pub(super) no_clients: bool,
    /// Delays and loses no messages.
    #[arg(long)]
    pub(super) no_weather: bool,
}

impl Variant {
    pub(super) fn any_plan(&self, seed: u64) -> AnyPlan {
        if !PAIR_SEEDS.contains(&seed) {
            return AnyPlan::One(Box::new(self.plan(seed)));
        }
        let mut plan = PairPlan::draw(seed);
        plan.leave_out(&self.without);
        AnyPlan::Pair(plan)
    }

    fn plan(&self, seed: u64) -> Plan {
        let mut plan = Plan::draw(seed);
        self.off.iter().for_each(|feature| plan.drop_feature(*feature));
        plan.steps.retain(|step| !self.without.contains(&step.number));
        plan.incidents.retain(|incident| !self.without.contains(&incident.number));
        if self.no_clients {
            plan.clients = 0;
        }
        if self.no_weather {
            plan.weather = Default::default();
        }
        plan
    }

    /// Returns the options that give this variant.
    pub(super) fn options(&self) -> Vec<String> {
        let list = |name: &str, all: Vec<String>| (!all.is_empty()).then(|| format!("--{name}={}", all.join(",")));
        let options = [
            list("off", self.off.iter().map(Feature::to_string).collect()),
            list("without", self.without.iter().map(usize::to_string).collect()),
            self.no_clients.then(|| "--no-clients".into()),
            self.no_weather.then(|| "--no-weather".into()),
        ];
        options.into_iter().flatten().collect()
    }
}
