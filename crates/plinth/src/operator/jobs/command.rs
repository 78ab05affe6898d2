//! The command line of `plinth job`, `plinth gc` and `plinth census`, as types.

use crate::operator::reason;
use clap::Subcommand;
use plinth_local::quantities::rate;
use plinth_protocol::meta::JobKind;
use plinth_protocol::{JobId, StripeId};
use std::path::PathBuf;
use std::str::FromStr;

/// Job commands. A job is named by its kind (repair, census, repack …) or by its id, as `job list` shows them.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum JobCommand {
    /// Lists standing work and one-off jobs with state, progress and who changed them last.
    List,
    /// Applies lifecycle rules or writes inventory reports now, as gateways do after each midnight UTC; or encrypts objects.
    ///
    /// Example: plinth job start inventory --bucket sales
    Start {
        /// What to do.
        job: StartedJob,
        /// Only for this bucket. Its weekly reports are then written whether or not they are due.
        #[arg(long)]
        bucket: Option<String>,
        /// With encrypt and --bucket: only keys that begin with this.
        #[arg(long, requires = "bucket")]
        prefix: Option<String>,
        /// With encrypt: what is encrypted already is written again too, under new keys. For keys that have leaked.
        #[arg(long)]
        new_keys: bool,
        /// Why: `job list` shows it.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Shows a job: who wants it and why, which node has it, how far it is, and what came of it.
    Show {
        /// Kind or id.
        job: JobName,
    },
    /// Follows a job until it ends; standing work until nothing is left to do.
    ///
    /// With --output json it prints a line of JSON for each change. Exits 1 where the job has failed or is cancelled.
    Watch {
        /// Kind or id.
        job: JobName,
    },
    /// Has a job rest within seconds, until it is resumed. It stays paused when nodes restart.
    ///
    /// Example: plinth job pause repair --reason "network maintenance until 14:00"
    Pause {
        /// Kind or id.
        job: JobName,
        /// Why: `job list` and `status` show it.
        #[arg(long, value_parser = reason::required)]
        reason: String,
    },
    /// Has a paused job go on from where it was.
    Resume {
        /// Kind or id.
        job: JobName,
        /// Why.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Ends a one-off job for good. Standing work can only be paused.
    Cancel {
        /// Kind or id.
        job: JobName,
        /// Why.
        #[arg(long, value_parser = reason::required)]
        reason: String,
    },
    /// Limits how many bytes a second repair or a one-off job moves.
    ///
    /// The rate of repair holds for each gateway: three gateways repair three times as much.
    ///
    /// Example: plinth job throttle repair 50MiB
    Throttle {
        /// Kind or id.
        job: JobName,
        /// Bytes a second, 64KiB at least, such as 500KiB, 50MiB or 1GiB; `none` lifts the limit.
        rate: Rate,
        /// Why.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
}

/// The jobs that `job start` orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StartedJob {
    /// Expires versions and aborts uploads by the rules of their buckets.
    Lifecycle,
    /// Writes inventory reports.
    Inventory,
    /// Encrypts the objects and uploads that are stored in clear.
    Encrypt,
}

/// Garbage collection commands. Pause and resume are short for `job … garbage`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum GcCommand {
    /// Shows how many deleted objects wait, the safe point, and what holds garbage collection back.
    Status,
    /// Has the whole cluster stop within seconds to destroy what was deleted.
    Pause {
        /// Why: `status` shows it.
        #[arg(long, value_parser = reason::required)]
        reason: String,
    },
    /// Has deleted objects destroyed again once their retention period is over.
    Resume {
        /// Why.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Lists what failed uploads have left and a census has condemned: it is destroyed 14 days later.
    Condemned {
        /// What to do with them; `list` by default.
        #[command(subcommand)]
        command: Option<CondemnedCommand>,
    },
    /// Keeps condemned stripes: short for `gc condemned restore`.
    Restore(Restored),
}

/// Commands for condemned stripes.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum CondemnedCommand {
    /// Lists condemned stripes.
    List,
    /// Keeps condemned stripes. The next census looks at them again.
    Restore(Restored),
}

/// Which condemned stripes are to be kept.
#[derive(Debug, Clone, PartialEq, Eq, clap::Args)]
pub struct Restored {
    /// The stripes, as `gc condemned` shows them.
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = stripe_id)]
    pub stripes: Vec<StripeId>,
    /// All condemned stripes.
    #[arg(long)]
    pub all: bool,
}

/// Census commands.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum CensusCommand {
    /// Has a gateway compare every fragment on the disks with the metadata, and write anew what is missing.
    ///
    /// Example: plinth census run --wait
    Run {
        /// Follows it, shows the report, and exits 8 unless everything is where it should be.
        #[arg(long)]
        wait: bool,
        /// Condemns the leftovers of failed uploads however many they are. Otherwise a census condemns none where they
        /// are more than 5 % of all stripes, since rows may be missing then.
        #[arg(long)]
        any_orphans: bool,
        /// Why: `job list` shows it.
        #[arg(long, default_value = "", value_parser = reason::any)]
        reason: String,
    },
    /// Shows the report of the last census that has ended; exits 8 unless everything was where it should be.
    Show,
    /// Counts a stopped cluster, from the files that `plinth fsck` has written of a metadata node and of each disk.
    ///
    /// Names what is missing, doubled, misplaced or orphaned, and changes nothing. Exits 8 unless every stripe is whole.
    ///
    /// Example: plinth census compare --stripes m1.stripes *.fragments
    Compare {
        /// What `plinth fsck --stripes` has written.
        #[arg(long, value_name = "FILE")]
        stripes: PathBuf,
        /// What `plinth fsck --fragments` has written, one file for each disk.
        #[arg(required = true)]
        fragments: Vec<PathBuf>,
        /// Refuses files that `plinth fsck` has not signed with the secret in this file.
        #[arg(long, value_name = "SECRET")]
        key_file: Option<PathBuf>,
    },
}

/// How an operator names a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobName {
    /// The only standing work or the newest job of a kind.
    Kind(JobKind),
    /// One job.
    Id(JobId),
}

impl FromStr for JobName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(kind) = JobKind::ALL.iter().find(|kind| kind.name() == text) {
            return Ok(JobName::Kind(*kind));
        }
        let kinds: Vec<&str> = JobKind::ALL.iter().map(|kind| kind.name()).collect();
        let id = text.strip_prefix('j').unwrap_or(text).parse().map(|id| JobName::Id(JobId(id)));
        id.map_err(|_| format!("wanted {} or an id such as j100", kinds.join(", ")))
    }
}

/// Reads a stripe's id as `plinth gc condemned` shows it.
fn stripe_id(text: &str) -> Result<StripeId, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32 && !text.starts_with('+'));
    id.map(StripeId).ok_or_else(|| "wanted a stripe's 32 digits, as `plinth gc condemned` shows them".into())
}

/// Bytes a second, or no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate(pub Option<u64>);

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        (text != "none").then(|| rate(text)).transpose().map(Rate).map_err(|why| format!("{why}; none is no limit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_and_rates_are_read_as_people_write_them() {
        assert_eq!("repair".parse(), Ok(JobName::Kind(JobKind::Repair)));
        assert_eq!("j101".parse::<JobName>(), "101".parse());
        assert!("jj1".parse::<JobName>().unwrap_err().contains("garbage"));
        assert_eq!("none".parse(), Ok(Rate(None)));
        assert_eq!("50MiB".parse(), Ok(Rate(Some(50 << 20))));
        assert_eq!("70000".parse(), Ok(Rate(Some(70_000))));
        for wrong in ["", "fast", "-1", "1T", "99999999999GiB"] {
            assert!(wrong.parse::<Rate>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn stripes_are_named_as_they_are_shown() {
        let id = StripeId(0x0102_0304);
        assert_eq!(stripe_id(&id.to_string()), Ok(id));
        for wrong in ["", "102", "+0000000000000000000000000000001", "g0000000000000000000000000000001"] {
            assert!(stripe_id(wrong).is_err(), "{wrong}");
        }
    }
}
