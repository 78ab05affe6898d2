//! The rows of a comparison: each is a kind of request, a size and a number of clients.

use crate::cluster::Scheme;
use crate::endpoint::Endpoint;
use crate::load::{Operation, Plan};
use crate::report::Report;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// What the clients of a row do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Put,
    /// Multipart uploads in parts of so many bytes.
    PutParts(u64),
    Get,
    /// Reads of so many bytes from random places.
    GetRange(u64),
    Head,
    List,
    /// DuckDB reads all columns of a Parquet file.
    Scan,
}

/// The state of the clusters during a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    Healthy,
    NodeKilled,
    Https,
    AllInTls,
}

/// One row.
#[derive(Debug)]
pub struct Row {
    pub name: &'static str,
    pub work: Work,
    /// Bytes of an object.
    pub size: u64,
    pub clients: usize,
    pub setting: Setting,
}

const fn row(name: &'static str, work: Work, size: u64, clients: usize) -> Row {
    Row { name, work, size, clients, setting: Setting::Healthy }
}

/// All rows, in the order of their measurement.
pub static ROWS: [Row; 21] = [
    row("PUT 4 KiB", Work::Put, 4 * KIB, 16),
    row("GET 4 KiB", Work::Get, 4 * KIB, 16),
    row("HEAD", Work::Head, 4 * KIB, 16),
    row("LIST", Work::List, 4 * KIB, 4),
    row("PUT 64 KiB", Work::Put, 64 * KIB, 16),
    row("GET 64 KiB", Work::Get, 64 * KIB, 16),
    row("PUT 1 MiB", Work::Put, MIB, 8),
    row("GET 1 MiB", Work::Get, MIB, 8),
    row("PUT 64 MiB", Work::Put, 64 * MIB, 4),
    row("PUT 64 MiB in parts of 8", Work::PutParts(8 * MIB), 64 * MIB, 4),
    row("GET 64 MiB", Work::Get, 64 * MIB, 4),
    row("GET 64 MiB, one reader", Work::Get, 64 * MIB, 1),
    row("range of 16 KiB", Work::GetRange(16 * KIB), 64 * MIB, 16),
    row("range of 1 MiB", Work::GetRange(MIB), 64 * MIB, 8),
    row("DuckDB scans Parquet", Work::Scan, 0, 1),
    Row { setting: Setting::NodeKilled, ..row("GET 64 MiB, a node killed", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..row("GET 4 KiB, HTTPS", Work::Get, 4 * KIB, 16) },
    Row { setting: Setting::Https, ..row("PUT 64 MiB, HTTPS", Work::Put, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..row("GET 64 MiB, HTTPS", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::AllInTls, ..row("PUT 64 MiB, as vn-l3", Work::Put, 64 * MIB, 4) },
    Row { setting: Setting::AllInTls, ..row("GET 64 MiB, as vn-l3", Work::Get, 64 * MIB, 4) },
];

impl Row {
    /// Returns how its clients reach the clusters.
    pub fn scheme(&self) -> Scheme {
        match self.setting {
            Setting::Healthy | Setting::NodeKilled => Scheme::Http,
            Setting::Https => Scheme::Https,
            Setting::AllInTls => Scheme::AllInTls,
        }
    }

    /// Returns whether it needs objects. Rows of one size share theirs.
    pub fn reads(&self) -> bool {
        !matches!(self.work, Work::Put | Work::PutParts(_))
    }

    /// Returns its requests to one endpoint.
    pub fn plan(&self, endpoint: &Endpoint, bucket: &str) -> Plan {
        let (operation, part_bytes, range_bytes) = match self.work {
            Work::Put => (Operation::Put, 0, 0),
            Work::PutParts(bytes) => (Operation::Put, bytes, 0),
            Work::Get | Work::Scan => (Operation::Get, 0, 0),
            Work::GetRange(bytes) => (Operation::Get, 0, bytes),
            Work::Head => (Operation::Head, 0, 0),
            Work::List => (Operation::List, 0, 0),
        };
        let keys = if self.reads() { (64 * MIB / self.size.max(1)).clamp(4, 2_000) } else { 1_000_000 };
        let prefix = format!("{}-{}/", if self.reads() { "read" } else { "written" }, self.size);
        Plan {
            prefix,
            part_bytes,
            range_bytes,
            ..Plan::new(operation, endpoint, bucket, keys, self.size, self.clients)
        }
    }

    /// Returns the units of its cost and of its rate.
    pub fn units(&self) -> (&'static str, &'static str) {
        match self.work {
            Work::List => ("µs a key", "keys/s"),
            _ if self.is_large() => ("s/GiB", "MiB/s"),
            _ => ("ms", "1/s"),
        }
    }

    /// Returns the server CPU time and the rate of one round, in its units.
    pub fn cost_and_rate(&self, report: &Report) -> (f64, f64) {
        match self.work {
            Work::List => (report.server_cpu_seconds * 1e6 / report.keys.max(1) as f64, report.keys_per_second()),
            _ if self.is_large() => (report.cpu_seconds_per_gib(), report.mib_per_second()),
            _ => (report.cpu_seconds_per_thousand(), report.operations_per_second()),
        }
    }

    fn is_large(&self) -> bool {
        MIB <= if let Work::GetRange(bytes) = self.work { bytes } else { self.size }
    }
}
