//! The options of a chaos run. A report keeps them, so that the run can be repeated.

use crate::workload::Load;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The options of one run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, clap::Args)]
pub struct Options {
    /// Draws targets, times and requests
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// How long faults go on, such as 60s or 30m. A scenario always finishes its steps
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = seconds)]
    pub duration: u64,
    /// How many rounds a scenario makes at least, if it has rounds: power cuts, kills, partitions
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds: Option<u16>,
    /// The file that describes a cluster that runs. Without it, the run makes a cluster of its own
    #[arg(long, value_name = "FILE")]
    pub against: Option<PathBuf>,
    /// The program of a cluster that the run makes
    #[arg(long, value_name = "PROGRAM", env = "PLINTH", default_value = "plinth")]
    pub binary: PathBuf,
    /// An earlier version of the program, for rolling-upgrade
    #[arg(long, value_name = "PROGRAM", env = "PLINTH_OLD")]
    pub binary_old: Option<PathBuf>,
    /// The load.
    #[command(flatten)]
    pub load: Load,
    /// Requests a second that must succeed before the first fault, or the run proves nothing
    #[arg(long, default_value_t = 50)]
    pub rate_min: u32,
    /// How long the run waits for anything that the cluster promises to do by itself
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = seconds)]
    pub patience: u64,
    /// With --against: after this time a fault ends by itself, whatever has become of this program
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = seconds)]
    pub expiry: u64,
    /// With --against: aborts when more than this share of the requests of 30 s have failed
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub abort_errors: u8,
    /// With --against: aborts when a stripe bears fewer further losses than this
    #[arg(long, value_name = "FRAGMENTS", default_value_t = 1)]
    pub abort_spare: u8,
    /// For the scenario random: the kinds of faults
    #[arg(long, value_delimiter = ',', default_value = "kill,pause,net")]
    pub faults: Vec<Kind>,
    /// For the scenario random: the share of the time with a fault, from 0.05 to 1
    #[arg(long, default_value_t = 0.3, value_parser = intensity)]
    pub intensity: f64,
    /// Deletes an acknowledged object without telling the history. The run must then fail: this tests the tool
    #[arg(long)]
    pub tamper: bool,
    /// Switches on a bug in the nodes of a cluster that the run makes. It needs a `plinth` with debug assertions
    #[arg(long, value_name = "BUG", conflicts_with = "against")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inject: Option<String>,
}

/// The kinds of faults that the scenario `random` draws from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// kill -9
    Kill,
    /// SIGTERM
    Stop,
    /// SIGSTOP
    Pause,
    /// A node is cut off from the others
    Net,
}

/// Reads a time such as `90s`, `5m` or `2h`.
fn seconds(text: &str) -> Result<u64, String> {
    let read = |(unit, seconds): (char, u64)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds);
    let time = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(read);
    time.filter(|time| *time > 0).ok_or_else(|| "a time is written as 90s, 5m or 2h".to_string())
}

fn intensity(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|share| (0.05..=1.0).contains(share)).ok_or_else(|| "from 0.05 to 1".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_unit() {
        assert_eq!(["90s", "5m", "2h"].map(seconds), [90, 300, 7200].map(Ok));
        assert!(["90", "0s", "-1s", "s", "1.5m"].into_iter().all(|text| seconds(text).is_err()));
    }
}
