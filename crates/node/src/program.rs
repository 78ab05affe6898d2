//! The program that a node runs, and the one that is installed in its place: what an upgrade goes by.

use crate::config::Config;
use crate::files;
use plinth_protocol::map::FEATURE_LEVEL;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The commit that this program was built from, where `make` has told it.
pub const COMMIT: &str = match option_env!("PLINTH_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};
/// The file in the data folder that tells what the node last started with.
const LAST_START: &str = "last-start";

/// A version of the program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Its number, such as 0.1.0.
    pub version: String,
    /// The commit that it was built from; empty if it does not tell.
    #[serde(default)]
    pub commit: String,
    /// The highest feature level that it knows.
    pub feature_level: u32,
}

impl Version {
    /// Returns that of this program.
    pub fn own() -> Version {
        Version { version: env!("CARGO_PKG_VERSION").into(), commit: COMMIT.into(), feature_level: FEATURE_LEVEL }
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let commit =
            if ["", "unknown"].contains(&&*self.commit) { String::new() } else { format!("{}, ", self.commit) };
        write!(f, "{} ({commit}level {})", self.version, self.feature_level)
    }
}

/// What a node tells of its program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Programs {
    /// What runs.
    pub running: Version,
    /// Differs after each start.
    pub start: u64,
    /// What would run after a restart, if the program's file has been replaced.
    pub staged: Option<Version>,
    /// Why the node would not start again.
    pub obstacle: Option<String>,
}

/// How a node's process was started.
#[derive(Debug, Clone)]
pub struct Launch {
    /// The program's file.
    pub program: PathBuf,
    /// The configuration file.
    pub config: PathBuf,
    stamp: Option<Stamp>,
    start: u64,
}

/// Inode, size and time of change of a file.
type Stamp = (u64, u64, i64);

fn stamp_of(file: &Path) -> Option<Stamp> {
    file.metadata().ok().map(|found| (found.ino(), found.size(), found.mtime()))
}

impl Launch {
    /// Describes this process. To be called at its start, while its file is still in place.
    pub fn own(config: &Path) -> std::io::Result<Launch> {
        let (program, config) = (std::env::current_exe()?, std::path::absolute(config)?);
        Ok(Launch {
            stamp: stamp_of(&program),
            program,
            config,
            start: u64::from(u32::from_le_bytes(plinth_iam::secret::draw())),
        })
    }

    /// Returns what runs, without a look at what is installed.
    pub fn running(&self) -> Programs {
        Programs { running: Version::own(), start: self.start, staged: None, obstacle: None }
    }

    /// Looks at what is installed. Another program is asked for its version, and whether it can read the configuration. Blocks.
    pub fn look(&self) -> Programs {
        if stamp_of(&self.program) == self.stamp {
            return self.running();
        }
        let version = self.ask(&["version".as_ref()]);
        let version = version.and_then(|answer| serde_json::from_value(answer).map_err(|error| error.to_string()));
        let settings = self.ask(&["config".as_ref(), "show".as_ref(), "--config".as_ref(), self.config.as_ref()]);
        let obstacle = version.as_ref().err().or(settings.as_ref().err());
        let obstacle = obstacle.map(|why| format!("{}: {why}", self.program.display()));
        Programs { staged: version.ok(), obstacle, ..self.running() }
    }

    fn ask(&self, words: &[&OsStr]) -> Result<Value, String> {
        let mut command = Command::new(&self.program);
        let done = command.args(["--output", "json"]).args(words).stdin(Stdio::null()).output();
        let done = done.map_err(|error| error.to_string())?;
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
        let last = files::read_text(&file).unwrap_or_default();
        let differing = last.lines().zip(&now).zip(["program", "settings"]).filter(|((last, now), _)| last != now);
        let changed: Vec<&str> = differing.map(|(_, what)| what).collect();
        tracing::info!(event = "node_started", version = %Version::own(), changed = changed.join(", "), "node started");
        if last.is_empty() || !changed.is_empty() {
            // Only the next line of this kind depends on it.
            let _ = files::write_secret(&file, now.join("\n").as_bytes());
        }
    }
}
