//! Loads the context of a backup agent's commands (`Agent`): its settings, its key, and the repository that the
//! command line names.

use super::settings::{RepositorySection, Settings, invalid, secret_error};
use crate::profile::Profile;
use clap::Args;
use plinth_backup::repository::{Damage, Folder, Options, PACK_BYTES_DEFAULT, Problem, Repository, RepositoryError};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::kms::SecretKey;
use plinth_local::files;
use plinth_local::typed_text::hexadecimal;
use plinth_node::clock;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The options of every command of a backup agent.
#[derive(Debug, Clone, Args)]
pub struct AgentArgs {
    /// The backup agent's settings [default: backup.toml beside the default profile].
    #[arg(long, global = true, env = "PLINTH_BACKUP", value_name = "FILE")]
    pub settings: Vec<PathBuf>,
    /// A repository of the settings [default: the first].
    #[arg(long, global = true, value_name = "NAME")]
    pub repository: Option<String>,
    /// Continues with the intact backups if links or manifests of the repository are refused. The newest backups may be
    /// missing.
    #[arg(long, global = true)]
    pub skip_damaged: bool,
}

impl AgentArgs {
    /// Returns the settings file.
    pub fn file(&self, environment: &[(String, String)]) -> PathBuf {
        self.settings
            .first()
            .cloned()
            .unwrap_or_else(|| Profile::default_file(environment).with_file_name("backup.toml"))
    }

    /// Reads the settings.
    pub fn read(&self, environment: &[(String, String)]) -> Result<Settings, Error> {
        let file = self.file(environment);
        let text = files::read_text(&file).map_err(|error| {
            let advice = "name the settings with --settings or PLINTH_BACKUP, or make them with plinth backup init";
            invalid(format!("{}: {error}; {advice}", file.display()))
        })?;
        Settings::parse(&file, &text)
    }
}

/// A backup agent.
pub struct Agent {
    /// Its settings.
    pub settings: Settings,
    /// The repository that the command line names.
    pub section: RepositorySection,
    pub(super) key: SecretKey,
    pub(super) skip_damaged: bool,
}

/// Reads a backup key: 64 hexadecimal digits, so that it can be kept on paper.
pub(super) fn read_key(file: &Path) -> Result<SecretKey, Error> {
    let text = files::read_secret_text(file).map_err(|error| secret_error(file, error))?;
    let bytes = hexadecimal::<32>(&text).map_err(|why| secret_error(file, format!("not a backup key: {why}")))?;
    SecretKey::new(&*bytes).map_err(|error| secret_error(file, error))
}

impl Agent {
    /// Reads the settings and the key.
    pub fn load(args: &AgentArgs, environment: &[(String, String)]) -> Result<Agent, Error> {
        let settings = args.read(environment)?;
        let section = settings.repository(args.repository.as_deref())?.clone();
        Ok(Agent { key: read_key(&settings.key_file)?, settings, section, skip_damaged: args.skip_damaged })
    }

    /// Reads the settings and the key of each agent that the command line names, and returns each with its file.
    pub(super) fn load_each(
        args: &AgentArgs,
        environment: &[(String, String)],
    ) -> Result<Vec<(PathBuf, Agent)>, Error> {
        let load = |file: &PathBuf| {
            let named = AgentArgs { settings: vec![file.clone()], ..args.clone() };
            Ok((file.clone(), Agent::load(&named, environment)?))
        };
        let agents: Vec<_> = args.settings.iter().map(load).collect::<Result<_, Error>>()?;
        let mut locations = std::collections::BTreeSet::new();
        match agents.iter().find(|(_, agent)| !locations.insert(agent.section.location())) {
            Some((file, _)) => {
                Err(Error::new(ErrorCode::CommandLine, format!("{}: its repository is named twice", file.display())))
            }
            None => Ok(agents),
        }
    }

    /// Opens the repository that the command line names.
    pub async fn repository(&self) -> Result<Repository, Error> {
        self.open(&self.section).await
    }

    /// Opens a repository of the settings.
    pub async fn open(&self, section: &RepositorySection) -> Result<Repository, Error> {
        let opened = Repository::open_with(section.target()?, &self.key, self.options(section)).await;
        opened.map_err(|error| self.opening_error(section, error))
    }

    pub(super) fn opening_error(&self, section: &RepositorySection, error: RepositoryError) -> Error {
        let advice = match &error {
            RepositoryError::Damaged(Problem { damage: Damage::Foreign(_), .. }) => {
                format!(". Check {} and {}", self.settings.key_file.display(), section.location())
            }
            RepositoryError::Damaged(_) if !self.skip_damaged => {
                ". Use another copy, or continue with the intact backups by adding --skip-damaged".into()
            }
            _ => String::new(),
        };
        let error = repository_error(error);
        Error::new(error.code, format!("{}: {}{advice}", section.name, error.text))
    }

    pub(super) fn options(&self, section: &RepositorySection) -> Options {
        Options {
            clock: Arc::new(clock::wall_clock_ms),
            lock_days: section.lock_days,
            pack_bytes: section.pack_bytes.unwrap_or(PACK_BYTES_DEFAULT),
            note: Some(Arc::new(Folder::new(self.settings.state.join("repositories").join(&section.name)))),
            skip_damaged: self.skip_damaged,
            index_folder: self.settings.state.clone(),
            ..Options::default()
        }
    }
}

/// Returns a repository's error as operators meet it.
pub fn repository_error(error: RepositoryError) -> Error {
    let code = match error {
        RepositoryError::Unavailable(_) => ErrorCode::RepositoryUnreachable,
        RepositoryError::Denied(_) => ErrorCode::RepositoryDenied,
        RepositoryError::NotFound(_) => ErrorCode::NoBackup,
        RepositoryError::Conflict(_) => ErrorCode::RepositoryConflict,
        RepositoryError::Invalid(_) | RepositoryError::LongListing(_) => ErrorCode::RepositoryUnfit,
        RepositoryError::Full(_) => ErrorCode::RepositoryFull,
        RepositoryError::Damaged(_) => ErrorCode::BackupRefused,
        RepositoryError::Forgotten(_) => ErrorCode::KekForgotten,
        RepositoryError::Succeeded { .. } => ErrorCode::ClusterSucceeded,
    };
    Error::new(code, error.to_string())
}
