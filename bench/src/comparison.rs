//! A comparison of Plinth with other S3 servers, or with another build: the same rows on each, in turn, for several rounds.

mod figures;
mod floor;
mod plot;
mod rows;
mod table;

use crate::cluster::{Cluster, Scheme, printed, write};
use crate::load::{self, Operation, Plan};
use crate::machine;
use crate::peers::{BUCKET, Peer};
use crate::report::Report;
use figures::{Figures, Measured};
use rows::{ROWS, Row, Setting, Work};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Ports between two clusters.
const PORTS_APART: u16 = 100;
/// How long the clusters get to notice a killed node.
const NOTICE_TIME: Duration = Duration::from_secs(10);

/// How often a peer gets the objects of a row before its cell counts as failed. SeaweedFS fails a few writes of some runs, and
/// without its cell the ratios would flatter Plinth.
const PEER_FILLS_MAX: usize = 3;

/// How a comparison is made.
#[derive(Clone, Debug, clap::Args)]
pub struct ComparisonOptions {
    /// The program under test.
    #[arg(long)]
    plinth: PathBuf,
    /// The folder with the programs `minio` and `weed`.
    #[arg(long, required_unless_present = "compare")]
    programs: Option<PathBuf>,
    /// Another build of Plinth, which is measured instead of the peers.
    #[arg(long, value_name = "PROGRAM")]
    compare: Option<PathBuf>,
    /// A Python with boto3, duckdb, duckdb-extension-httpfs and tests/requirements/bench.txt. Without it, their rows are left out.
    #[arg(long)]
    python: Option<PathBuf>,
    /// Measures only the row of this name; repeatable. Without "first" or "repeated", a name stands for both rows.
    #[arg(long, value_parser = clap::builder::PossibleValuesParser::new(BTreeSet::from_iter(ROWS.iter().flat_map(Row::names))))]
    row: Vec<String>,
    /// The page to write, with its plot beside it. Unless told: bench/PEERS.md, but with --compare or --row,
    /// comparison.md beside the program.
    #[arg(long)]
    page: Option<PathBuf>,
    /// The folder in which the clusters get theirs meanwhile. That of the program unless told.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// First port of the first cluster; each further one's are a hundred higher.
    #[arg(long, default_value_t = 19_100, value_parser = clap::value_parser!(u16).range(1024..=20_000))]
    base_port: u16,
    /// Milliseconds for which a round begins requests. It ends with their last answer. A first read takes as long as it needs.
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    round_ms: u64,
    /// Rounds of each row; the median counts.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
}

/// A column of the table.
enum Contender<'a> {
    Plinth { name: &'static str, program: &'a Path },
    Peer { peer: Peer, programs: &'a Path },
}

impl Contender<'_> {
    fn name(&self) -> &'static str {
        match self {
            Contender::Plinth { name, .. } => name,
            Contender::Peer { peer, .. } => peer.name(),
        }
    }

    fn version(&self) -> Result<String, String> {
        match self {
            Contender::Plinth { program, .. } => {
                let answer = printed(Command::new(program).arg("--version"))?;
                Ok(answer.lines().next().unwrap_or_default().trim_start_matches("plinth ").into())
            }
            Contender::Peer { peer, programs } => peer.version(programs),
        }
    }

    async fn start(&self, folder: &Path, port: u16, scheme: Scheme) -> Result<Cluster, String> {
        eprintln!("Starting {}", self.name());
        let started = match self {
            Contender::Plinth { program, .. } => Cluster::start(program, folder, port, scheme).await,
            Contender::Peer { peer, programs } => peer.start(programs, folder, port, scheme).await,
        };
        started.map_err(|error| format!("{}: {error}", self.name()))
    }
}

/// Measures the rows, prints the table, and writes the page and the plot.
///
/// # Errors
/// When a cluster does not start, a file can't be written, or Plinth has answered with errors.
pub async fn compare(options: ComparisonOptions) -> Result<(), String> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()));
    let programs = absolute(options.programs.as_deref().unwrap_or(Path::new(".")))?;
    let beside = absolute(&options.plinth)?.with_file_name("");
    let mut contenders = vec![Contender::Plinth { name: "Plinth", program: &options.plinth }];
    match &options.compare {
        Some(program) => contenders.push(Contender::Plinth { name: "the other build", program }),
        None => contenders.extend(Peer::ALL.map(|peer| Contender::Peer { peer, programs: &programs })),
    }
    let versions = contenders.iter().map(|one| Ok(format!("{} `{}`", one.name(), one.version()?)));
    let versions = versions.collect::<Result<Vec<_>, String>>()?.join("; ");
    let is_chosen =
        |row: &&Row| options.row.is_empty() || options.row.iter().any(|name| row.names().contains(&&**name));
    let can_run = |row: &&Row| !row.needs_python() || options.python.is_some();
    let rows = Vec::from_iter(ROWS.iter().filter(is_chosen).filter(can_run));
    if rows.len() < ROWS.iter().filter(is_chosen).count() && !options.row.is_empty() {
        return Err("the rows of DuckDB and boto3 need --python".into());
    }

    let yardstick = machine::yardstick().await.map_err(|error| format!("the yardstick: {error}"))?;
    let folder = absolute(options.dir.as_ref().unwrap_or(&beside))?;
    let outcomes = measure_all(&contenders, &rows, &folder, &options).await?;
    let sum_up = |Outcome { row, cells }| {
        let cells = cells.into_iter().map(|cell| Figures::of(row, &cell?)).collect();
        Measured { row, cells, floor: floor::of(row, &yardstick) }
    };
    let mut measured = Vec::from_iter(outcomes.into_iter().map(sum_up));
    measured.sort_by_key(|done| ROWS.iter().position(|row| row.name == done.row.name));

    let is_headline = options.compare.is_none() && options.row.is_empty();
    let page = options.page.clone();
    let page = page.unwrap_or_else(|| if is_headline { "bench/PEERS.md".into() } else { beside.join("comparison.md") });
    let (names, picture) = (Vec::from_iter(contenders.iter().map(Contender::name)), page.with_extension("svg"));
    let (machine, ComparisonOptions { rounds, round_ms, .. }) = (machine::description(), &options);
    let text = format!(
        "# Plinth beside {}\n\nWritten by `make bench-peers`, whose method is in RESULTS.md. Rounds: {rounds}, of {round_ms} ms.\n\n\
         - {versions}.\n- {machine}\n- {yardstick}\n\n![Server CPU of each row, relative to Plinth]({})\n\n{}",
        if options.compare.is_some() { "another build" } else { "its peers" },
        picture.file_name().unwrap_or_default().display(),
        table::of(&names, &measured),
    );
    print!("{text}");
    write(&picture, &plot::of(&names, &measured))?;
    write(&page, &text)?;
    eprintln!("Written: {} and {}", page.display(), picture.display());
    match measured.iter().find(|row| row.cells[0].is_err()) {
        Some(row) => Err(format!("Plinth answered with errors in the row {}", row.row.name)),
        None => Ok(()),
    }
}

/// The rounds of one row on each contender, or why a contender has failed.
struct Outcome {
    row: &'static Row,
    cells: Vec<Result<Vec<Report>, String>>,
}

impl Outcome {
    /// Adds further rounds of the same row.
    fn extend(&mut self, later: Outcome) {
        for (cell, later) in self.cells.iter_mut().zip(later.cells) {
            match (cell.as_mut(), later) {
                (Ok(reports), Ok(more)) => reports.extend(more),
                (Ok(_), Err(error)) => *cell = Err(error),
                (Err(_), _) => {}
            }
        }
    }
}

/// Measures all rows, each on the clusters that it needs.
async fn measure_all(
    contenders: &[Contender<'_>],
    rows: &[&'static Row],
    folder: &Path,
    options: &ComparisonOptions,
) -> Result<Vec<Outcome>, String> {
    let start = async |scheme| {
        let mut clusters = Vec::new();
        for (contender, number) in contenders.iter().zip(0..) {
            let own = folder.join(format!("bench-{}-{number}", std::process::id()));
            clusters.push(contender.start(&own, options.base_port + PORTS_APART * number, scheme).await?);
        }
        Ok::<_, String>(clusters)
    };
    let (alone, sharing): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| row.has_clusters_for_each_round());
    let mut outcomes = Vec::new();
    // First reads need much disk space, so they get clusters of their own.
    let schemes = [Scheme::Http, Scheme::Https, Scheme::AllInTls];
    for (scheme, is_first) in schemes.into_iter().flat_map(|scheme| [(scheme, false), (scheme, true)]) {
        let rows =
            Vec::from_iter(sharing.iter().copied().filter(|row| row.scheme() == scheme && row.is_first == is_first));
        if !rows.is_empty() {
            outcomes.extend(measure(&mut start(scheme).await?, &rows, options).await);
        }
    }
    let one_round = ComparisonOptions { rounds: 1, ..options.clone() };
    for row in alone {
        let mut outcome = Outcome { row, cells: contenders.iter().map(|_| Ok(Vec::new())).collect() };
        for _ in 0..options.rounds {
            measure(&mut start(row.scheme()).await?, &[row], &one_round)
                .await
                .into_iter()
                .for_each(|round| outcome.extend(round));
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

/// Measures rows that need the same scheme. Only the last one may have a killed node.
async fn measure(clusters: &mut [Cluster], rows: &[&'static Row], options: &ComparisonOptions) -> Vec<Outcome> {
    let (mut measured, mut filled) = (Vec::new(), BTreeSet::new());
    for &row in rows {
        let mut cells: Vec<Result<Vec<Report>, String>> = clusters.iter().map(|_| Ok(Vec::new())).collect();
        for number in 0..options.rounds {
            if row.reads() && filled.insert(row.prefix(number)) {
                eprintln!("{}: writing the objects", row.name);
                for (column, (cluster, cell)) in clusters.iter().zip(&mut cells).enumerate() {
                    let is_peer = column > 0 && options.compare.is_none();
                    let mut outcome = fill(cluster, row, number, options).await;
                    for _ in (1..PEER_FILLS_MAX).filter(|_| is_peer) {
                        let Err(error) = &outcome else { break };
                        eprintln!("{}: {error}; writing the objects again", row.name);
                        outcome = fill(cluster, row, number, options).await;
                    }
                    if let Err(error) = outcome {
                        *cell = Err(error);
                    }
                }
            }
        }
        if row.setting == Setting::NodeKilled {
            clusters.iter_mut().for_each(Cluster::kill_storage_node);
            tokio::time::sleep(NOTICE_TIME).await;
        }
        for number in 0..options.rounds {
            eprintln!("{}: round {} of {}", row.name, number + 1, options.rounds);
            for (cluster, cell) in clusters.iter().zip(&mut cells) {
                let Ok(reports) = cell else { continue };
                match round(cluster, row, number, options).await {
                    Ok(report) => reports.push(report),
                    Err(error) => *cell = Err(error),
                }
            }
        }
        let figures = cells.iter().map(|cell| Figures::of(row, cell.as_ref().map_err(Clone::clone)?)).collect();
        eprint!("{}", table::line(&Measured { row, cells: figures, floor: None }, None));
        measured.push(Outcome { row, cells });
    }
    measured
}

/// Writes the objects that a round reads.
async fn fill(cluster: &Cluster, row: &Row, number: u64, options: &ComparisonOptions) -> Result<(), String> {
    if let Work::DuckDb(workload) = row.work {
        return duckdb(cluster, options, &[workload, &row.prefix(number), "write"]).map(drop);
    }
    let plan = Plan { operation: Operation::Fill, ..row.plan(&cluster.endpoint, BUCKET, number) };
    figures::without_errors(&load::run(plan, &cluster.servers("")).await?)
}

/// Measures one round. Before it, the caches are emptied for a first read, or filled for the first round of a repeated one.
async fn round(cluster: &Cluster, row: &Row, number: u64, options: &ComparisonOptions) -> Result<Report, String> {
    if row.is_first {
        cluster.drop_page_cache()?;
    }
    let duration = Duration::from_millis(options.round_ms);
    // Plinth's cache, like the kernel's active list, takes data at its second read.
    let warming_passes = if row.is_first || number > 0 { 0 } else { 2 };
    if let Work::DuckDb(workload) = row.work {
        let query = |seconds: f64| duckdb(cluster, options, &[workload, &row.prefix(number), &seconds.to_string()]);
        for _ in 0..warming_passes {
            query(0.0)?;
        }
        return query(if row.is_first { 0.0 } else { duration.as_secs_f64() });
    }
    let plan = row.plan(&cluster.endpoint, BUCKET, number);
    if row.work == Work::Boto3 {
        load::make_bucket(&plan).await?;
        let prefix = format!("{}{number}-", plan.prefix);
        let arguments =
            [&*prefix, &row.size.to_string(), &row.clients.to_string(), &duration.as_secs_f64().to_string()];
        let report = python(cluster, options, include_str!("../uploads.py"), &arguments)?;
        return Ok(Report { bytes: report.operations * row.size, ..report });
    }
    for _ in (0..warming_passes).filter(|_| plan.operation == Operation::Get) {
        let pass = Plan { operation: Operation::GetOnce, range_bytes: 0, ..plan.clone() };
        figures::without_errors(&load::run(pass, &cluster.servers("")).await?)?;
    }
    // With a count, the last requests are waited for: a round may be hardly longer than one of them.
    let count = if plan.bytes_per_second > 0 { row.clients as u64 } else { u64::MAX };
    load::run(Plan { duration, count_max: Some(count), seed: 1 + number, ..plan }, &cluster.servers("")).await
}

fn duckdb(cluster: &Cluster, options: &ComparisonOptions, arguments: &[&str]) -> Result<Report, String> {
    python(cluster, options, include_str!("../queries.py"), arguments)
}

/// Runs a script that prints a count and its seconds, and measures the servers meanwhile.
fn python(cluster: &Cluster, options: &ComparisonOptions, script: &str, arguments: &[&str]) -> Result<Report, String> {
    let (servers, endpoint) = (cluster.servers(""), &cluster.endpoint);
    let mut python = Command::new(options.python.as_ref().expect("without a Python the row is left out"));
    python.args(["-c", script]).args(arguments).envs(endpoint.ca_pem.iter().map(|pem| ("CA_PEM", pem)));
    python.envs([("AWS_ACCESS_KEY_ID", &endpoint.access_key), ("AWS_SECRET_ACCESS_KEY", &endpoint.secret_key)]);
    let before = servers.read();
    let answer = printed(python.env("ENDPOINT", &endpoint.url).env("BUCKET", BUCKET))?;
    let server_cpu_seconds = servers.read().seconds_since(&before);
    let numbers =
        answer.split_once(' ').and_then(|(count, seconds)| Some((count.parse().ok()?, seconds.parse().ok()?)));
    let (operations, seconds) = numbers.ok_or_else(|| format!("the script printed {answer}"))?;
    Ok(Report { operations, seconds, server_cpu_seconds, ..Report::default() })
}
