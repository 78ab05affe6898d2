//! Runs the operators' commands of `plinth` against the cluster under test, and reads their JSON output.

use crate::cluster::Cluster;
use crate::error::{Doing, Error, Result};
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// After this a command is ended. The longest ones read a whole disk.
const COMMAND_SECONDS_MAX: u32 = 900;
/// Of a command that must work before a run can begin.
const ATTEMPTS: usize = 3;

#[derive(Debug, Clone)]
pub(crate) struct Operator {
    pub(crate) plinth: PathBuf,
    pub(crate) profile: Option<PathBuf>,
}

/// Returns the members of an array; none for anything else.
pub(crate) fn each(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_string)
}

/// Whether `plinth status` gives a reason with this code.
pub(crate) fn has_code(status: &Value, code: &str) -> bool {
    each(&status["reasons"]).any(|reason| reason["code"] == code)
}

/// Returns the health of a status with its reasons, in one line.
pub(crate) fn summary(status: &Value) -> String {
    let reasons =
        each(&status["reasons"]).map(|reason| format!("; {} {}", text(&reason["code"]), text(&reason["text"])));
    text(&status["health"]) + &reasons.collect::<String>()
}

impl Operator {
    pub(crate) fn of(cluster: &Cluster) -> Operator {
        Operator { plinth: cluster.plinth.clone(), profile: Some(cluster.profile.clone()) }
    }

    /// Returns the answer of a command, also one whose exit code says that something is wrong with the cluster.
    pub(crate) fn ask(&self, words: &[&str]) -> Result<Value> {
        self.ask_within(words, COMMAND_SECONDS_MAX)
    }

    /// The same with a few attempts.
    pub(crate) fn insist(&self, words: &[&str]) -> Result<Value> {
        (1..ATTEMPTS).fold(self.ask(words), |answer, _| answer.or_else(|_| self.ask(words)))
    }

    pub(crate) fn ask_within(&self, words: &[&str], seconds: u32) -> Result<Value> {
        let mut command = Command::new("timeout");
        command.arg(seconds.to_string()).arg(&self.plinth).args(["--output", "json"]).env_remove("PLINTH_PROFILE");
        // For `init`. A variable, since earlier versions know no such option.
        command.env("PLINTH_PLAIN_HTTP", "true");
        if let Some(profile) = &self.profile {
            command.arg("--profile").arg(profile);
        }
        let done = command.args(words).stdin(Stdio::null()).output().doing("run timeout")?;
        serde_json::from_slice(&done.stdout).map_err(|_| {
            let error = serde_json::from_slice::<Value>(&done.stderr).map(|error| text(&error["message"]));
            let message = error.unwrap_or_else(|_| String::from_utf8_lossy(&done.stderr).trim().to_string());
            Error::Tool(format!("plinth {}: {}: {message}", words.join(" "), done.status))
        })
    }

    pub(crate) fn status(&self) -> Result<Value> {
        self.ask(&["status"])
    }

    /// Returns the row of a list that has this name.
    pub(crate) fn row(&self, kind: &str, name: &str) -> Option<Value> {
        each(&self.ask(&[kind, "list"]).ok()?["items"]).find(|row| row["name"] == name).cloned()
    }

    /// Returns the leader of a group in the latest term that any node knows, and that term.
    pub(crate) fn leader(&self, group: u64) -> Option<(String, u64)> {
        let groups = self.ask(&["raft", "status"]).ok()?;
        let rows = each(&groups["items"]).filter(|row| row["group"] == group);
        let latest = rows.max_by_key(|row| (row["term"].as_u64(), row["leader"] != "-"))?;
        Some((text(&latest["leader"]), latest["term"].as_u64()?)).filter(|(leader, _)| leader != "-")
    }
}
