//! A closed-loop load generator for any S3 server, and the bench tables of Plinth.
//!
//! `plinth-bench run` keeps a number of clients busy with one operation and prints rates, latencies, errors and what
//! the servers' processes cost meanwhile. `plinth-bench table` starts two clusters of separate processes and measures
//! every row of bench/RESULTS.md. `plinth-bench peers` measures Plinth in turn with other servers, or with another build.
//! The generator stays cheap: one thread, kept connections, and bodies that are slices of one pool of random bytes.

mod cluster;
mod comparison;
mod endpoint;
mod first_fill;
mod latency;
mod load;
mod machine;
mod meter;
mod payload;
mod peers;
mod report;
mod results_table;
mod threads;

use clap::{Parser, Subcommand};
use endpoint::Endpoint;
use load::{Operation, Plan};
use meter::Servers;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Parser)]
#[command(name = "plinth-bench", version, about = "Load generator for S3 servers, and Plinth's bench table")]
struct Arguments {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Keeps clients busy with one operation and reports.
    Run(RunOptions),
    /// Starts two clusters, measures every row of the table and writes bench/RESULTS.md.
    Table(results_table::TableOptions),
    /// Measures Plinth in turn with MinIO and SeaweedFS, or with another build, and writes a table and a plot.
    Peers(comparison::ComparisonOptions),
}

#[derive(clap::Args)]
struct RunOptions {
    /// What the clients do.
    #[arg(value_enum)]
    operation: Operation,
    /// An S3 endpoint, http://HOST:PORT or https://HOST:PORT; several are used in turn.
    #[arg(long, required = true)]
    endpoint: Vec<String>,
    /// The CA that has signed the certificate of an https endpoint, PEM.
    #[arg(long)]
    ca_file: Option<PathBuf>,
    /// Access key id.
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    access_key: String,
    /// Secret key.
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret_key: String,
    /// Region to sign for.
    #[arg(long, env = "AWS_DEFAULT_REGION", default_value = "us-east-1")]
    region: String,
    /// Bucket; made when it is missing.
    #[arg(long, default_value = "bench")]
    bucket: String,
    /// What every key begins with.
    #[arg(long, default_value = "k/")]
    prefix: String,
    /// Keys in the key space (`fill` writes each of them once).
    #[arg(long, default_value_t = 1000)]
    keys: u64,
    /// Size of an object: bytes, or with KiB, MiB, GiB.
    #[arg(long, default_value = "4KiB", value_parser = parse_size)]
    size: u64,
    /// Writes objects above this size in parts of it (multipart); 0: never.
    #[arg(long, default_value = "0", value_parser = parse_size)]
    part_size: u64,
    /// Has each GET ask for a range of this size, from a random place; 0: for the whole object.
    #[arg(long, default_value = "0", value_parser = parse_size)]
    range: u64,
    /// Requests under way at a time.
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Seconds to measure.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Seconds before the measurement begins.
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
    /// Ends after this many requests.
    #[arg(long)]
    count: Option<u64>,
    /// Compares every byte read with what `fill` wrote under the same seed.
    #[arg(long)]
    verify: bool,
    /// Signs the SHA-256 of every body instead of UNSIGNED-PAYLOAD.
    #[arg(long)]
    signed_payload: bool,
    /// Has each client send its bodies at so many bytes a second; 0: as fast as it can.
    #[arg(long, default_value = "0", value_parser = parse_size, conflicts_with = "signed_payload")]
    rate: u64,
    /// Writes objects with SSE-KMS.
    #[arg(long)]
    sse_kms: bool,
    /// Also prints the CPU time of the servers' busiest threads, and the rate at which each would be saturated. There is no warm-up.
    #[arg(long, conflicts_with_all = ["json", "warm_up"])]
    threads: bool,
    /// Decides keys, order and bytes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// A server process to measure, by id.
    #[arg(long)]
    server_pid: Vec<u32>,
    /// A file with ids of server processes, apart by white space.
    #[arg(long)]
    server_pid_file: Vec<PathBuf>,
    /// Measures every process whose command has this name.
    #[arg(long)]
    server_name: Vec<String>,
    /// Prints one line of JSON instead of text.
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // One thread: the generator must leave the cores to the servers that it measures.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime of one thread");
    let work = async {
        match arguments.command {
            Verb::Run(options) => run(options).await,
            Verb::Table(options) => results_table::table(options).await,
            Verb::Peers(options) => comparison::compare(options).await,
        }
    };
    // A signal drops the work, so that its clusters end and their gigabytes are removed.
    let outcome = runtime.block_on(async {
        let [mut interrupt, mut terminate] =
            [SignalKind::interrupt(), SignalKind::terminate()].map(|kind| signal(kind).expect("a signal's handler"));
        tokio::select! {
            outcome = work => outcome,
            _ = interrupt.recv() => Err("interrupted".into()),
            _ = terminate.recv() => Err("terminated".into()),
        }
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("plinth-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: RunOptions) -> Result<(), String> {
    let servers = servers(&options)?;
    let json = options.json;
    let ca_pem = options.ca_file.as_deref().map(cluster::read).transpose()?;
    let endpoint = |url: &String| Endpoint {
        region: options.region.clone(),
        ..Endpoint::new(url, ca_pem.clone(), &options.access_key, &options.secret_key)
    };
    let plan = Plan {
        operation: options.operation,
        endpoints: options.endpoint.iter().map(endpoint).collect(),
        bucket: options.bucket,
        prefix: options.prefix,
        keys: options.keys,
        size: options.size,
        part_bytes: options.part_size,
        range_bytes: options.range,
        clients: options.clients.max(1),
        duration: Duration::try_from_secs_f64(options.seconds).map_err(|error| format!("--seconds: {error}"))?,
        warm_up: Duration::try_from_secs_f64(options.warm_up).map_err(|error| format!("--warm-up: {error}"))?,
        count_max: options.count,
        verify: options.verify,
        signed_payload: options.signed_payload,
        bytes_per_second: options.rate,
        with_kms: options.sse_kms,
        seed: options.seed,
    };
    let threads = options.threads.then(|| servers.read_threads());
    let warm_up = if options.threads { Duration::ZERO } else { plan.warm_up };
    let report = load::run(Plan { warm_up, ..plan }, &servers).await?;
    if json {
        println!("{}", report.json());
    } else {
        print!("{report}");
    }
    if let Some(before) = threads {
        print!("{}", threads::table(&servers.read_threads().since(&before), &report));
    }
    match report.failed() {
        0 => Ok(()),
        failed => Err(format!("{failed} requests failed")),
    }
}

fn servers(options: &RunOptions) -> Result<Servers, String> {
    let mut pids = options.server_pid.clone();
    for file in &options.server_pid_file {
        for word in cluster::read(file)?.split_whitespace() {
            pids.push(word.parse().map_err(|_| format!("{}: `{word}` is not a process id", file.display()))?);
        }
    }
    let mut servers = Servers::of(pids);
    options.server_name.iter().for_each(|name| servers.add_named(name));
    Ok(servers)
}

/// Reads 4096, 4KiB, 64MiB, 1GiB.
fn parse_size(text: &str) -> Result<u64, String> {
    let units = [("KiB", 10), ("MiB", 20), ("GiB", 30)];
    let (digits, shift) =
        units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, *shift))).unwrap_or((text, 0));
    let number: u64 =
        digits.trim().parse().map_err(|_| format!("`{text}`: wanted bytes, or a number with KiB, MiB or GiB"))?;
    number.checked_mul(1 << shift).ok_or_else(|| format!("`{text}` is more than 64 bits hold"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!(parse_size("4096"), Ok(4096));
        assert_eq!(parse_size("64MiB"), Ok(64 << 20));
        assert!(parse_size("64MB").is_err());
        assert!(parse_size("99999999999GiB").is_err());
    }
}
