//! `plinth backup`: the commands of the backup domain, a machine with its own key, settings and repositories.

mod copies;
pub mod domain;
mod init;
mod look;
mod removal;
pub mod settings;

use crate::operator::Report;
use clap::{Args, Subcommand};
use domain::{Domain, DomainArgs};
use plinth_backup::repository::BackupId;
use plinth_node::error::Error;

/// The command line of `plinth backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    domain: DomainArgs,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Makes the backup key, the settings and a repository. Run it again to add a repository, or to use one that exists.
    ///
    /// Example: plinth backup init --folder /backups --source grant/profile.toml
    Init(Box<init::InitArgs>),
    /// Lists the backups of a repository, oldest first.
    List,
    /// Shows a backup: what times it restores, its Merkle root and its lock.
    Show {
        /// The backup [default: the newest].
        id: Option<BackupId>,
    },
    /// Reads every byte that backups need, and recomputes their Merkle roots. Exit 8: a file is refused, and named.
    ///
    /// Damaged packs are put in quarantine: later backups and copies store their blobs again.
    ///
    /// Example: plinth backup verify --repository vault
    Verify(look::VerifyArgs),
    /// Copies backups to another repository, where they have the same id and Merkle root. Only what it lacks is moved.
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

/// Carries out a command.
pub async fn run(args: BackupArgs, environment: &[(String, String)]) -> Result<Report, Error> {
    let domain = || Domain::load(&args.domain, environment);
    match &args.command {
        BackupCommand::Init(init) => init::run(&args.domain, init, environment).await,
        BackupCommand::List => look::list(&domain()?).await,
        BackupCommand::Show { id } => look::show(&domain()?, *id).await,
        BackupCommand::Verify(verify) => look::verify(&args.domain, verify, environment).await,
        BackupCommand::Copy(copy) => copies::copy(&domain()?, copy).await,
        BackupCommand::Copies(copies) => copies::catalogue(&domain()?, copies).await,
        BackupCommand::Prune(prune) => removal::prune(&domain()?, prune).await,
        BackupCommand::Forget(forget) => removal::forget(&domain()?, forget).await,
    }
}
