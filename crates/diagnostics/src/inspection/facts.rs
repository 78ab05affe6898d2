//! The facts that a node tells an operator about itself: its program, its machine and its traffic. They travel as JSON.

use plinth_protocol::cluster::inspection::LinesQuery;
use plinth_protocol::cluster::map::FEATURE_LEVEL;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The commit that this program was built from, where `make` has told it.
pub const COMMIT: &str = match option_env!("PLINTH_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};
/// Bytes of lines in one answer: with its brackets and commas it fits into a reply.
pub const ANSWER_BYTES_MAX: usize = 6 << 20;

/// A version of the program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// Its number, such as 0.1.0.
    pub version: String,
    /// The commit that it was built from; empty if it does not tell.
    #[serde(default)]
    pub commit: String,
    /// The highest feature level that it knows.
    pub feature_level: u32,
}

crate::kinds!(Version);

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
    /// The feature level that it has written down: programs of lower ones don't start on its data. 0 for none.
    pub written_level: u32,
    /// Whether the files of its settings have changed since its start. Absent from an older program.
    pub settings: Option<SettingsState>,
}

/// What a restart would do to a node's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingsState {
    /// It runs with those in its files.
    Current,
    /// It would take new ones.
    Changed,
    /// It would not start with them, for this reason.
    Unsound(String),
}

/// A node's machine and settings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// The kernel's release.
    pub kernel: String,
    /// How far the wall clock is ahead of the cluster's time.
    pub clock_offset_ms: Option<i64>,
    /// Files that the process may have open.
    pub open_files_max: Option<u64>,
    /// Memory that programs could still get.
    pub memory_available_bytes: Option<u64>,
    /// The metadata nodes of its configuration.
    pub routes: Vec<Route>,
    /// The data folder of a metadata node, and the disks of a storage node.
    pub folders: Vec<Folder>,
    /// Its certificates.
    pub certificates: Vec<Certificate>,
    /// The address at which a gateway speaks plain HTTP, unless that is loopback or it has trusted proxies.
    pub plain_s3: Option<String>,
    /// A gateway's URL, with the address that it listens on, and its region. Absent from an older program.
    pub s3: Option<(String, String)>,
    /// The name and the key id of the CA that has signed a gateway's certificate. Absent from an older program.
    pub s3_issuer: Option<(String, String)>,
    /// What an enforced profile of level 3 would forbid. Absent from an older program.
    pub breaches: Option<Vec<Breach>>,
    /// What fails the compliance report, but stops no node. Absent from an older program.
    pub weaknesses: Option<Vec<Breach>>,
    /// The edition of the profile's demands by which it has judged itself; 0 from an older program.
    pub edition: u8,
    /// The level of its `security.profile`; 0 for none.
    pub profile: u8,
    /// Its settings attest self-encrypting drives.
    pub has_attested_drives: bool,
    /// The length of a round of its scrub; 0 from an older program.
    pub scrub_every_seconds: u64,
    /// It is a gateway that could have a cache, and has none.
    pub lacks_cache: bool,
}

/// The purpose of the observability socket's certificate, in metrics and in `plinth doctor`.
pub const HEALTH_PURPOSE: &str = "health";

/// Something of a node that a profile forbids.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Breach {
    /// The demand: `profile`, `syslog`, `health`, `tls`, `lockout`, `public` or `drives`.
    pub topic: String,
    /// What to change.
    pub text: String,
}

impl Breach {
    /// The topic of a lockout that is too short.
    pub const LOCKOUT_TIME: &str = "lockout-time";
    /// The topic of a folder in the node's settings that is not on an encrypted drive.
    pub const DRIVES: &str = "drives";
    /// The same for a disk that was added by command.
    pub const ADDED_DRIVES: &str = "added-drives";

    /// Returns whether a node refuses to start with it. Released nodes have started with a short lockout, and with plain added drives.
    pub fn stops_start(&self) -> bool {
        ![Breach::LOCKOUT_TIME, Breach::ADDED_DRIVES].contains(&&*self.topic)
    }

    /// Returns whether it is a drive that is not encrypted.
    pub fn is_of_drive(&self) -> bool {
        [Breach::DRIVES, Breach::ADDED_DRIVES].contains(&&*self.topic)
    }
}

/// The way to a metadata node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Host and port.
    pub to: String,
    /// The largest packet in bytes; absent for this machine itself.
    pub mtu: Option<u32>,
    /// Why the name has no address, or the address no route.
    pub error: Option<String>,
}

/// A folder, and the file system that it is on.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Folder {
    /// Its path.
    pub path: PathBuf,
    /// Whether it is a disk of a storage node.
    pub is_disk: bool,
    /// Its file system; absent if it can't be read.
    pub mount: Option<Mount>,
    /// Whether the operating system is on that file system too.
    pub is_on_root: bool,
    /// Free space in percent.
    pub free_percent: Option<u64>,
}

/// A mounted file system.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Mount {
    /// Where it is mounted.
    pub point: PathBuf,
    /// The device's major and minor number, such as `8:17`.
    pub numbers: String,
    /// The device's name.
    pub device: String,
    /// Its type, such as `xfs`.
    pub kind: String,
    /// The options of the mount, then those of the file system.
    pub options: Vec<String>,
}

/// When a certificate is valid.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    /// `node` or `s3`.
    pub purpose: String,
    /// Seconds until its end; negative after it.
    pub left_seconds: i64,
    /// Seconds from its beginning to its end.
    pub life_seconds: u64,
}

/// The requests of one operation on one bucket, each second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// The operation.
    pub api: String,
    /// The bucket; empty for none.
    pub bucket: String,
    /// The sender's account; empty for an anonymous one.
    #[serde(default)]
    pub account: String,
    /// Requests that have ended.
    pub requests: f64,
    /// Those with a status of 500 or more.
    pub errors: f64,
    /// Bytes of their bodies.
    pub received_bytes: f64,
    /// Bytes of their answers.
    pub sent_bytes: f64,
    /// The sum of their durations in seconds.
    pub seconds: f64,
}

/// Returns the bytes that the lines of an answer have at most. Its reader holds a node to that.
pub fn answer_bytes_max(query: &LinesQuery) -> usize {
    (query.limit as usize).saturating_mul(1 << 10).clamp(16 << 10, ANSWER_BYTES_MAX)
}
