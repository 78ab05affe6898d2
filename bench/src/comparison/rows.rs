//! The rows of a comparison: each is a kind of request, a size and a number of clients.

use crate::cluster::Scheme;
use crate::endpoint::Endpoint;
use crate::load::{Operation, Plan};
use crate::report::Report;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// Bytes that a round of first reads gets at least.
const FIRST_BYTES_MIN: u64 = 128 * MIB;

/// What the clients of a row do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Put,
    /// Multipart uploads in parts of so many bytes.
    PutParts(u64),
    /// Each client sends one object, at so many bytes a second.
    PutSlowly(u64),
    /// Uploads with SSE-KMS.
    PutWithKms,
    /// Uploads by boto3 itself, which sends chunks and a trailing checksum over HTTPS (`uploads.py`).
    Boto3,
    Get,
    /// Reads of so many bytes from scattered places.
    GetRange(u64),
    Head,
    List,
    Copy,
    /// A copy to the same key, with new metadata.
    CopyToItself,
    /// DuckDB runs the queries of this workload of `queries.py` over Parquet files.
    DuckDb(&'static str),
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
    /// Whether each round reads objects of its own, once, that are in no cache.
    pub is_first: bool,
}

const fn row(name: &'static str, work: Work, size: u64, clients: usize) -> Row {
    Row { name, work, size, clients, setting: Setting::Healthy, is_first: false }
}

const fn first(name: &'static str, work: Work, size: u64, clients: usize) -> Row {
    Row { is_first: true, ..row(name, work, size, clients) }
}

/// All rows, in the order of the table. Those that share clusters are measured in this order too.
pub static ROWS: [Row; 36] = [
    row("PUT 4 KiB", Work::Put, 4 * KIB, 16),
    row("GET 4 KiB", Work::Get, 4 * KIB, 16),
    row("HEAD", Work::Head, 4 * KIB, 16),
    row("LIST", Work::List, 4 * KIB, 4),
    row("PUT 64 KiB", Work::Put, 64 * KIB, 16),
    row("GET 64 KiB", Work::Get, 64 * KIB, 16),
    row("PUT 1 MiB", Work::Put, MIB, 8),
    first("GET 1 MiB, first", Work::Get, MIB, 8),
    row("GET 1 MiB, repeated", Work::Get, MIB, 8),
    row("PUT 64 MiB", Work::Put, 64 * MIB, 4),
    row("PUT 64 MiB in parts of 8", Work::PutParts(8 * MIB), 64 * MIB, 4),
    row("PUT 64 MiB, SSE-KMS", Work::PutWithKms, 64 * MIB, 4),
    row("PUT 8 MiB at 0.25 MiB/s", Work::PutSlowly(256 * KIB), 8 * MIB, 200),
    first("GET 64 MiB, first", Work::Get, 64 * MIB, 4),
    row("GET 64 MiB, repeated", Work::Get, 64 * MIB, 4),
    first("GET 64 MiB, one reader, first", Work::Get, 64 * MIB, 1),
    row("GET 64 MiB, one reader, repeated", Work::Get, 64 * MIB, 1),
    row("range of 16 KiB", Work::GetRange(16 * KIB), 64 * MIB, 16),
    first("range of 1 MiB, first", Work::GetRange(MIB), 64 * MIB, 8),
    row("range of 1 MiB, repeated", Work::GetRange(MIB), 64 * MIB, 8),
    row("copy of 128 MiB", Work::Copy, 128 * MIB, 1),
    row("copy of 128 MiB to itself", Work::CopyToItself, 128 * MIB, 1),
    first("DuckDB scans Parquet, first", Work::DuckDb("scan"), 0, 1),
    row("DuckDB scans Parquet, repeated", Work::DuckDb("scan"), 0, 1),
    first("TPC-H query, first", Work::DuckDb("tpch"), 0, 1),
    row("TPC-H query, repeated", Work::DuckDb("tpch"), 0, 1),
    Row { setting: Setting::NodeKilled, ..first("GET 64 MiB, a node killed, first", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::NodeKilled, ..row("GET 64 MiB, a node killed, repeated", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..row("GET 4 KiB, HTTPS", Work::Get, 4 * KIB, 16) },
    Row { setting: Setting::Https, ..row("PUT 64 MiB, HTTPS", Work::Put, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..row("PUT 64 MiB, HTTPS, boto3", Work::Boto3, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..first("GET 64 MiB, HTTPS, first", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::Https, ..row("GET 64 MiB, HTTPS, repeated", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::AllInTls, ..row("PUT 64 MiB, as vn-l3", Work::Put, 64 * MIB, 4) },
    Row { setting: Setting::AllInTls, ..first("GET 64 MiB, as vn-l3, first", Work::Get, 64 * MIB, 4) },
    Row { setting: Setting::AllInTls, ..row("GET 64 MiB, as vn-l3, repeated", Work::Get, 64 * MIB, 4) },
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

    /// Returns the names that choose it: its own, and the one that it shares with its twin.
    pub fn names(&self) -> [&'static str; 2] {
        [self.name, self.name.trim_end_matches(", first").trim_end_matches(", repeated")]
    }

    /// Returns whether it needs objects.
    pub fn reads(&self) -> bool {
        !matches!(self.work, Work::Put | Work::PutParts(_) | Work::PutSlowly(_) | Work::PutWithKms | Work::Boto3)
    }

    /// Returns whether its client is a Python program.
    pub fn needs_python(&self) -> bool {
        matches!(self.work, Work::DuckDb(_) | Work::Boto3)
    }

    /// Returns whether each round has new clusters, because all rounds together would need too much disk space.
    pub fn has_clusters_for_each_round(&self) -> bool {
        matches!(self.work, Work::PutSlowly(_))
    }

    /// Returns what the keys of a round begin with. Rows with the same prefix share their objects.
    pub fn prefix(&self, round: u64) -> String {
        match self.work {
            _ if self.is_first => format!("{}-{round}/", self.name.replace(',', "").replace(' ', "-")),
            Work::DuckDb(workload) => format!("{workload}/"),
            _ => format!("{}-{}/", if self.reads() { "read" } else { "written" }, self.size),
        }
    }

    /// Returns the requests of a round to one endpoint.
    pub fn plan(&self, endpoint: &Endpoint, bucket: &str, round: u64) -> Plan {
        let get = if self.is_first { Operation::GetOnce } else { Operation::Get };
        let (operation, part_bytes, range_bytes) = match self.work {
            Work::Put | Work::PutSlowly(_) | Work::PutWithKms | Work::Boto3 => (Operation::Put, 0, 0),
            Work::PutParts(bytes) => (Operation::Put, bytes, 0),
            Work::Get | Work::DuckDb(_) => (get, 0, 0),
            Work::GetRange(bytes) => (get, 0, bytes),
            Work::Head => (Operation::Head, 0, 0),
            Work::List => (Operation::List, 0, 0),
            Work::Copy => (Operation::Copy, 0, 0),
            Work::CopyToItself => (Operation::CopyToItself, 0, 0),
        };
        let size = self.size.max(1);
        let keys = match self.work {
            _ if !self.reads() => 1_000_000,
            Work::Copy | Work::CopyToItself => 1,
            Work::Get if self.is_first => (FIRST_BYTES_MIN / size).max(self.clients as u64),
            _ if self.is_first => FIRST_BYTES_MIN / size,
            _ => (64 * MIB / size).clamp(4, 2_000),
        };
        Plan {
            prefix: self.prefix(round),
            part_bytes,
            range_bytes,
            bytes_per_second: if let Work::PutSlowly(rate) = self.work { rate } else { 0 },
            with_kms: self.work == Work::PutWithKms,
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
        match self.work {
            Work::Copy | Work::CopyToItself => false,
            Work::GetRange(bytes) => bytes >= MIB,
            _ => self.size >= MIB,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_round_or_row_has_the_objects_of_a_first_read() {
        let prefixes = Vec::from_iter(ROWS.iter().flat_map(|row| [row.prefix(0), row.prefix(1)]));
        for row in ROWS.iter().filter(|row| row.is_first) {
            let own = row.prefix(0);
            assert_eq!(prefixes.iter().filter(|prefix| **prefix == own).count(), 1, "{own}");
        }
    }
}
