//! The argument types of the operators' commands for background jobs.
//!
//! The comment of a field is the help of its option.

use crate::reason;
use clap::Args;
use clap::ValueEnum;
use plinth_local::quantities::rate;
use plinth_protocol::JobId;
use plinth_protocol::meta::JobKind;
use std::str::FromStr;

/// The request of `plinth job list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ListJobs;

/// The request of `plinth job start`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct StartJob {
    /// What to do.
    pub job: StartedJob,
    /// Only for this bucket. Its weekly reports are then written whether or not they are due.
    #[arg(long)]
    pub bucket: Option<String>,
    /// With encrypt and --bucket: only keys that begin with this.
    #[arg(long, requires = "bucket")]
    pub prefix: Option<String>,
    /// With encrypt: also rewrites encrypted objects, under new keys. Use it if keys have leaked.
    #[arg(long)]
    pub new_keys: bool,
    /// With pack: rewrites every pack that holds a deleted object, and packs no further objects.
    #[arg(long)]
    pub rewrite: bool,
    /// The reason, which `job list` shows.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth job show`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShowJob {
    /// Kind or id.
    pub job: JobName,
}

/// The request of `plinth job watch`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct WatchJob {
    /// Kind or id.
    pub job: JobName,
}

/// The request of `plinth job pause`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PauseJob {
    /// Kind or id.
    pub job: JobName,
    /// The reason, which `job list` and `status` show.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth job resume`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ResumeJob {
    /// Kind or id.
    pub job: JobName,
    /// Lets the job rewrite stored data without waiting for backups or garbage collection. Backup agents may then be dropped,
    /// which loses restore points, and clients' writes may be refused. Resuming without this option takes it back.
    #[arg(long)]
    pub urgent: bool,
    /// Why.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The request of `plinth job cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CancelJob {
    /// Kind or id.
    pub job: JobName,
    /// Why.
    #[arg(long, value_parser = reason::required)]
    pub reason: String,
}

/// The request of `plinth job throttle`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ThrottleJob {
    /// Kind or id.
    pub job: JobName,
    /// Bytes a second, 64KiB at least, such as 500KiB, 50MiB or 1GiB; `none` lifts the limit.
    pub rate: Rate,
    /// Why.
    #[arg(long, default_value = "", value_parser = reason::any)]
    pub reason: String,
}

/// The jobs that `job start` starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum StartedJob {
    /// Expires versions and aborts uploads by the rules of their buckets.
    Lifecycle,
    /// Writes inventory reports.
    Inventory,
    /// Encrypts the objects and uploads that are stored as plaintext.
    Encrypt,
    /// Packs small objects of any age, and rewrites packs that have become sparse.
    Pack,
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
        id.map_err(|_| format!("expected {} or an id such as j100", kinds.join(", ")))
    }
}

/// Bytes a second, or no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate(pub Option<u64>);

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        (text != "none")
            .then(|| rate(text))
            .transpose()
            .map(Rate)
            .map_err(|why| format!("{why}; use none for no limit"))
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
}
