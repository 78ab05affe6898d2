//! `plinth backup`: the commands of the backup agent, a separate machine with its own key, settings and
//! repositories.

mod abandon;
pub mod agent;
pub mod answers;
mod copies;
mod coverage;
mod create;
mod drill;
mod init;
mod inspection;
mod ranges;
mod removal;
mod restore;
mod routine;
mod schedule;
pub mod settings;
mod settle;
mod work;

use crate::grants;
use crate::output::OutputFormat;
use crate::profile::Choice;
use agent::{Agent, AgentArgs};
use clap::{Args, Subcommand};
use plinth_admin::report::Report;
use plinth_backup::repository::BackupId;
use plinth_diagnostics::error::{Error, ErrorCode};

/// The command line of `plinth backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    agent: AgentArgs,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Run by the cluster's operator: creates the credential of a backup agent, which READS ALL DATA, or of a restore.
    ///
    /// Both kinds can also read the secrets of all access keys, so whoever steals one can act as any account.
    ///
    /// Example: plinth backup grant vault --out vault-grant
    Grant(grants::GrantArgs),
    /// Run by the cluster's operator: proposes a balanced range of shards for each of several backup agents, and prints
    /// their commands.
    ///
    /// Example: plinth backup ranges 2
    Ranges(ranges::RangesArgs),
    /// Run by the cluster's operator: revokes a grant and its certificates.
    Revoke(grants::RevokeArgs),
    /// Run by the cluster's operator: abandons a restore that was interrupted. What it has written stays.
    Abandon(abandon::AbandonArgs),
    /// Accepts that the controls or keys which a restore has left out stay out, and ends the warning about them.
    Settle(settle::SettleArgs),
    /// Creates the backup key, the settings and a repository. Run it again to add a repository, or to use one that
    /// exists.
    ///
    /// Example: plinth backup init --folder /backups --source grant/profile.toml
    Init(Box<init::InitArgs>),
    /// Pulls one backup from the cluster: the changes since the last one, or all of it. Exit 9: the cluster has lost stripes.
    ///
    /// If it is interrupted, the next one keeps what it has stored.
    ///
    /// Example: plinth backup create --full
    Create(create::CreateArgs),
    /// Pulls one backup after the other, until SIGTERM or Ctrl-C. With `[routine]` in the settings, it also copies, prunes and
    /// verifies.
    ///
    /// Example: plinth backup schedule --every 60s --full-every 7d
    Schedule(schedule::ScheduleArgs),
    /// Lists the backups of a repository, oldest first.
    ///
    /// Example: plinth backup list
    List,
    /// Shows a backup: what times it restores, its Merkle root and its lock.
    Show {
        /// The backup [default: the newest].
        id: Option<BackupId>,
    },
    /// Reads every byte that backups need, and recomputes their Merkle roots. Exit 8: a file is refused, and named.
    ///
    /// Damaged volumes are put in quarantine: later backups and copies store their blobs again.
    ///
    /// Example: plinth backup verify --repository vault
    Verify(inspection::VerifyArgs),
    /// Restores a bucket, some of its keys, an account or the cluster, to any time that a backup covers.
    ///
    /// The backup is checked before the target is touched. After a failure the same command resumes. Exit 9: something was
    /// left out, and the answer says what. With several agents, give it the --settings of all. Or run the same
    /// command with the same --at on each; all but the last to finish then exit with 9.
    ///
    /// Example: plinth backup restore bucket photos --to grant/profile.toml
    Restore(Box<restore::RestoreArgs>),
    /// Shows which shards a repository restores at which times, and the latest time that several agents can restore.
    ///
    /// It does not need the cluster. Give it the --settings of all agents, or files with its JSON output on each. Exit 8: the files lack
    /// shards.
    ///
    /// Example: plinth backup coverage vault-1.json vault-2.json
    Coverage(coverage::CoverageArgs),
    /// Restores the metadata and a sample of the objects into a scratch cluster, and compares them. Exit 8: it has failed.
    ///
    /// The source is told, so that plinth status shows drills that have failed or are overdue.
    Drill(drill::DrillArgs),
    /// Copies backups to another repository, where they have the same id and Merkle root. Only the data that the other
    /// repository lacks is transferred.
    ///
    /// Example: plinth backup copy --to vault
    Copy(copies::CopyArgs),
    /// The catalogue: which repositories have a backup. Exit 8: no recent one has 3 copies, on 2 media, 1 of them offsite.
    Copies(copies::CopiesArgs),
    /// Drops the backups that no rule keeps, and frees their space. The newest one and those that are locked always stay.
    ///
    /// Example: plinth backup prune --keep-within 7d --keep-monthly 12 --confirm local
    Prune(removal::PruneArgs),
    /// Makes a bucket or an account unreadable in all backups of all repositories, by destroying its keys there.
    #[command(subcommand)]
    Forget(removal::ForgetCommand),
}

/// The options that every command of `plinth` has.
pub struct Global {
    /// Which cluster is meant.
    pub choice: Choice,
    /// How answers are printed.
    pub output: OutputFormat,
}

/// Carries out a command.
pub async fn run(args: BackupArgs, global: Global, environment: &[(String, String)]) -> Result<Report, Error> {
    let agent = || Agent::load(&args.agent, environment);
    let profile = || match global.choice.demo {
        true => Err(Error::new(ErrorCode::FixedInDemo, "a demo's storage nodes can't be reached from outside")),
        false => global.choice.file(),
    };
    let has_several = args.agent.settings.len() > 1;
    if has_several && !matches!(args.command, BackupCommand::Restore(_) | BackupCommand::Coverage(_)) {
        return Err(Error::new(ErrorCode::CommandLine, "only restore and coverage take --settings more than once"));
    }
    match &args.command {
        BackupCommand::Restore(restore) if has_several => {
            Box::pin(restore::several::run(&Agent::load_each(&args.agent, environment)?, restore)).await
        }
        BackupCommand::Grant(grant) => grants::grant(&profile()?, grant).await,
        BackupCommand::Ranges(ranges) => ranges::run(&profile()?, ranges).await,
        BackupCommand::Revoke(revoke) => grants::revoke(&profile()?, revoke).await,
        BackupCommand::Settle(settle) => settle::run(&profile()?, settle).await,
        BackupCommand::Abandon(abandon) => abandon::run(&profile()?, abandon).await,
        BackupCommand::Create(create) => create::create(&agent()?, create).await,
        BackupCommand::Schedule(args) => schedule::run(&agent()?, args, global.output).await,
        BackupCommand::Init(init) => init::run(&args.agent, init, environment).await,
        BackupCommand::List => inspection::list(&agent()?).await,
        BackupCommand::Show { id } => inspection::show(&agent()?, *id).await,
        BackupCommand::Verify(verify) => inspection::verify(&args.agent, verify, environment).await,
        BackupCommand::Restore(restore) => Box::pin(restore::run(&agent()?, restore)).await,
        BackupCommand::Coverage(coverage) => coverage::run(&args.agent, coverage, environment).await,
        BackupCommand::Drill(drill) => Box::pin(drill::run(&agent()?, drill)).await,
        BackupCommand::Copy(copy) => copies::copy(&agent()?, copy).await,
        BackupCommand::Copies(copies) => copies::catalogue(&agent()?, copies).await,
        BackupCommand::Prune(prune) => removal::prune(&agent()?, prune).await,
        BackupCommand::Forget(forget) => removal::forget(&agent()?, forget).await,
    }
}
