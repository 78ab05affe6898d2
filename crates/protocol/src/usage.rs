//! Records of usage: what each bucket has stored and served, by hour. The system group keeps them.
//!
//! Hours and days count from 1970 in UTC.

use crate::ids::BucketId;
use crate::object::class::StorageClass;
use crate::wire::WireError;
use crate::{choice, record};
use std::collections::BTreeMap;

/// Milliseconds of an hour.
pub const HOUR_MS: u64 = 3_600_000;
/// Hours of a day.
pub const DAY_HOURS: u64 = 24;
/// Days for which usage, and the row of a share that has ended, are kept.
pub const USAGE_DAYS: u64 = 400;
/// Most lines of one command, and most shares of one query.
pub const USAGE_LINES_MAX: usize = 250;
/// Longest name in a line, in bytes.
const NAME_BYTES_MAX: usize = 512;

choice! {
    /// A gateway's report of usage.
    pub enum UsageCommand {
        800 => ReportTraffic(TrafficReport),
        /// States the bytes that are stored now. The bytes of the last sample count for the time since, so a repeat adds nothing.
        801 => SampleStorage(Vec<(UsageKey, u64)>),
    }
}

record! {
    /// What usage is counted for.
    #[derive(Default, PartialOrd, Ord)]
    pub struct UsageKey {
        /// The bucket's owner; without a bucket, the sender's account.
        1 => account: String,
        /// Empty for requests without an existing bucket.
        2 => bucket: String,
        3 => class: StorageClass,
    }
}

record! {
    /// The usage of some time.
    #[derive(Default, Copy)]
    pub struct Usage {
        /// Requests with GET or HEAD.
        1 => reads: u64,
        /// All other requests.
        2 => writes: u64,
        3 => bytes_in: u64,
        4 => bytes_out: u64,
        /// Stored bytes times milliseconds.
        5 => byte_ms: u128,
    }
}

impl Usage {
    /// Adds another usage.
    pub fn add(&mut self, other: &Usage) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.bytes_in = self.bytes_in.saturating_add(other.bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(other.bytes_out);
        self.byte_ms = self.byte_ms.saturating_add(other.byte_ms);
    }

    /// Returns the stored bytes times hours, to three decimals.
    pub fn byte_hours(&self) -> f64 {
        (self.byte_ms / u128::from(HOUR_MS / 1000)) as f64 / 1e3
    }
}

record! {
    /// The requests of one key in one hour.
    pub struct TrafficLine {
        1 => hour: u64,
        2 => key: UsageKey,
        /// The directory's name of the share that has admitted them.
        3 => share: Option<String>,
        4 => usage: Usage,
    }
}

record! {
    /// Requests that a gateway has counted. A report is ignored unless its number is above all earlier ones of its stream.
    pub struct TrafficReport {
        /// Drawn at each start of a gateway.
        1 => stream: u128,
        2 => number: u64,
        3 => lines: Vec<TrafficLine>,
    }
}

record! {
    /// The usage of one key on one day.
    pub struct UsageRow {
        1 => key: UsageKey,
        /// By the hour of the day.
        2 => hours: BTreeMap<u8, Usage>,
    }
}

record! {
    /// Asks for a page of the rows of one day.
    pub struct UsageQuery {
        1 => from_hour: u64,
        /// The first hour that is left out. The query ends with the day of `from_hour` in any case.
        2 => to_hour: u64,
        3 => account: Option<String>,
        4 => after: Option<UsageKey>,
        /// Otherwise the hours of a row are summed under the first one that was asked for.
        5 => is_hourly: bool,
    }
}

record! {
    /// Rows in the order of their keys.
    pub struct UsagePage {
        1 => rows: Vec<UsageRow>,
        2 => more: bool,
    }
}

record! {
    /// All use of a share.
    #[derive(Default, Copy)]
    pub struct ShareUse {
        1 => requests: u64,
        2 => bytes: u64,
        3 => last_hour: Option<u64>,
    }
}

record! {
    /// A shard's part of a bucket's bytes in one class other than `STANDARD`. Only the sum over all shards, modulo 2⁶⁴, is a size.
    pub struct ClassBytes {
        1 => bucket: BucketId,
        2 => class: StorageClass,
        3 => bytes: u64,
    }
}

impl UsageCommand {
    /// Validates the fields that need no state.
    pub fn check(&self) -> Result<(), WireError> {
        let is_name = |name: &String| name.len() <= NAME_BYTES_MAX && !name.contains('\0');
        let is_key = |key: &UsageKey| is_name(&key.account) && is_name(&key.bucket);
        let is_sound = match self {
            UsageCommand::ReportTraffic(TrafficReport { lines, .. }) => {
                lines.len() <= USAGE_LINES_MAX && lines.iter().all(|it| is_key(&it.key) && it.share.iter().all(is_name))
            }
            UsageCommand::SampleStorage(sizes) => {
                sizes.len() <= USAGE_LINES_MAX && sizes.iter().all(|it| is_key(&it.0))
            }
        };
        is_sound.then_some(()).ok_or(WireError::OutOfRange("lines"))
    }
}
