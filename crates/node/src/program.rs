//! The versions of the program that a node runs and of the one that is installed in its place. An upgrade compares the
//! two.

use crate::config::Config;
use crate::release::Demand;
use plinth_diagnostics::inspection::facts::{Programs, SettingsState, Version};
use plinth_local::files;
use plinth_protocol::cluster::map::Feature;
use serde::Deserialize;
use serde_json::Value;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// The file in the data folder that tells what the node last started with.
const LAST_START: &str = "last-start";
/// How long the installed program may take for all its answers: less than an operator's command waits for the node.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(8);
/// Bytes of each answer that are read.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// Pause between two looks at whether it has ended.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How a node's process was started.
#[derive(Debug, Clone)]
pub struct Launch {
    /// The program's file.
    pub program: PathBuf,
    /// The configuration file.
    pub config: PathBuf,
    stamp: Option<Stamp>,
    /// What the files of the settings held.
    settings: Option<Layers>,
    start: u64,
}

/// Inode, size and time of change of a file.
type Stamp = (u64, u64, i64);

type Layers = Vec<(String, toml::Table)>;

fn settings_of(config: &Path) -> Option<Layers> {
    crate::config::layers(config, &[]).ok()
}

/// Takes the release key from the settings as they are now, if they have one. The node could not restart to learn a new key,
/// because that would run the unchecked program. Blocks.
fn refreshed(demand: Demand, config: &Path) -> Demand {
    let written = crate::config::Config::load(config, &crate::config::environment()).ok();
    written.and_then(|it| Demand::of(it.security.release_key, it.security.release_checksums, false)).unwrap_or(demand)
}

fn stamp_of(file: &Path) -> Option<Stamp> {
    file.metadata().ok().map(|found| (found.ino(), found.size(), found.mtime()))
}

impl Launch {
    /// Describes this process. To be called at its start, while its file is still in place.
    pub fn own(config: &Path) -> io::Result<Launch> {
        let (program, config) = (std::env::current_exe()?, std::path::absolute(config)?);
        Ok(Launch {
            stamp: stamp_of(&program),
            settings: settings_of(&config),
            program,
            config,
            start: u64::from(u32::from_le_bytes(plinth_iam::secret::draw())),
        })
    }

    /// Returns what runs, without a look at what is installed.
    pub fn running(&self) -> Programs {
        Programs {
            running: Version::own(),
            start: self.start,
            staged: None,
            obstacle: None,
            written_level: 0,
            settings: None,
        }
    }

    /// Looks at what is installed. Another program is asked for its version, and whether the node would start with it.
    /// One that does not meet a `demand` is not run at all.
    pub async fn look(&self, demand: Option<Demand>) -> Programs {
        let program = self.program.clone();
        let config = self.config.clone();
        let has_settings = spawn_blocking(move || settings_of(&config)).await.is_ok_and(|now| now == self.settings);
        if spawn_blocking(move || stamp_of(&program)).await.is_ok_and(|stamp| stamp == self.stamp) {
            let settings = match has_settings {
                true => SettingsState::Current,
                false => self
                    .check_settings(Instant::now() + ANSWER_TIME_MAX)
                    .await
                    .map_or(SettingsState::Changed, SettingsState::Unsound),
            };
            return Programs { settings: Some(settings), ..self.running() };
        }
        let program = self.program.clone();
        let config = self.config.clone();
        let checked = spawn_blocking(move || demand.map_or(Ok(()), |it| refreshed(it, &config).check(&program))).await;
        if let Err(why) = checked.unwrap_or_else(|error| Err(error.to_string())) {
            return Programs { obstacle: Some(format!("{}: {why}", self.program.display())), ..self.running() };
        }
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        let version = self.ask(&["version".as_ref()], deadline).await;
        let version = version.and_then(|answer| Version::deserialize(answer).map_err(|error| error.to_string()));
        let obstacle = match &version {
            Err(why) => Some(why.clone()),
            // It does not know the question, and is never started on request.
            Ok(staged) if staged.feature_level < Feature::ManagedUpgrades.level() => None,
            Ok(_) => self.check_settings(deadline).await,
        };
        let obstacle = obstacle.map(|why| format!("{}: {why}", self.program.display()));
        let settings = Some(if has_settings { SettingsState::Current } else { SettingsState::Changed });
        Programs { staged: version.ok(), obstacle, settings, ..self.running() }
    }

    /// Returns why the installed program would not start with the files of the settings.
    async fn check_settings(&self, deadline: Instant) -> Option<String> {
        let words = ["config", "check", "--offline", "--config"].map(OsStr::new);
        self.ask(&[&words[..], &[self.config.as_ref()]].concat(), deadline).await.err()
    }

    async fn ask(&self, words: &[&OsStr], deadline: Instant) -> Result<Value, String> {
        let mut command = Command::new(&self.program);
        command.args(["--output", "json"]).args(words);
        let done = output_by(command, deadline).await.map_err(|error| error.to_string())?;
        if !done.status.success() {
            let error: Value = serde_json::from_slice(&done.stderr).unwrap_or_default();
            return Err(error["message"].as_str().map_or_else(|| done.status.to_string(), str::to_owned));
        }
        serde_json::from_slice(&done.stdout).map_err(|_| "it does not answer as Plinth does".into())
    }

    /// Logs the start, with what is different from the last one. Blocks.
    pub fn log_start(&self, config: &Config) {
        let settings = plinth_iam::secret::sha256(toml::to_string(config).unwrap_or_default().as_bytes());
        let now = [
            format!("{} {:?}", Version::own(), self.stamp.map(|(_, size, time)| (size, time))),
            format!("{settings:x?}"),
        ];
        let file = config.node.data.join(LAST_START);
        let last = files::read_verbatim(&file).unwrap_or_default();
        let differing = last.lines().zip(&now).zip(["program", "settings"]).filter(|((last, now), _)| last != now);
        let changed: Vec<&str> = differing.map(|(_, what)| what).collect();
        tracing::info!(event = "node_started", version = %Version::own(), changed = changed.join(", "), "node started");
        if last.is_empty() || !changed.is_empty() {
            // Only the next line of this kind depends on it.
            let _ = files::write_secret(&file, now.join("\n").as_bytes());
        }
    }
}

/// As [`Command::output`], but kills the process at a deadline, also if nobody waits for it any more.
async fn output_by(mut command: Command, deadline: Instant) -> io::Result<Output> {
    let run = async move {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = spawn_blocking(move || command.spawn()).await??;
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (stdout, stderr) = (spawn_blocking(|| read_all(stdout)), spawn_blocking(|| read_all(stderr)));
        while child.try_wait()?.is_none() {
            if Instant::now() >= deadline {
                child.kill()?;
                spawn_blocking(move || child.wait());
                return Err(io::Error::other(format!("it does not answer within {} s", ANSWER_TIME_MAX.as_secs())));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(Output { status: child.wait()?, stdout: stdout.await??, stderr: stderr.await?? })
    };
    tokio::spawn(run).await?
}

fn read_all(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.map(|pipe| pipe.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes)).transpose()?;
    Ok(bytes)
}
