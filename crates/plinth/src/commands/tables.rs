//! The commands for Iceberg tables. They read and write a warehouse as its owner does, over S3.

mod warehouse;

use super::invocation::{Invocation, Run, commands};
use crate::answers;
use plinth_admin::bucket::requests::{RecoverBucket, milliseconds};
use plinth_admin::columns;
use plinth_admin::operations::AnyOperation;
use plinth_admin::report::Report;
use plinth_admin::sharing::requests::CreateShare;
use plinth_diagnostics::error::{Error, ErrorCode};
use warehouse::{S3Options, Warehouse};

commands! {
    /// Table commands.
    pub enum TableCommand {
        /// Makes a bucket a warehouse, which the Iceberg catalog serves.
        ///
        /// All table commands take a key of the bucket's account from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
        ///
        /// Example: plinth table enable lake
        Enable(EnableTables),
        /// Lists the tables and views of a warehouse with their rows, bytes, files and snapshots.
        ///
        /// Example: plinth table list lake
        List(ListTables),
        /// Shows a table's location, format and size.
        ///
        /// Example: plinth table show lake sales.orders
        Show(ShowTable),
        /// Gives one table the state that it had at a time, by new versions. Stop its writers first.
        ///
        /// Example: plinth table recover lake sales.orders --at 2026-03-01T12:00:00Z --wait
        Recover(RecoverTable),
    }
}

/// The options of `plinth table enable`.
#[derive(Debug, clap::Args)]
pub struct EnableTables {
    /// The bucket.
    bucket: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for EnableTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let (bucket, created) = (self.bucket.clone(), warehouse.enable().await?);
            let catalog = format!("{}/_iceberg", warehouse.endpoint);
            let text =
                format!("{bucket} is a warehouse at {catalog}.\nNext: plinth connect duckdb --warehouse {bucket}\n");
            Ok(Report::of(answers::Warehouse { bucket, catalog, created }, text))
        })
    }
}

/// The options of `plinth table list`.
#[derive(Debug, clap::Args)]
pub struct ListTables {
    /// The warehouse's bucket.
    bucket: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for ListTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let mut items = Vec::new();
            for (name, entry) in warehouse.entries().await? {
                items.push(warehouse.describe(name, entry).await?);
            }
            let text = columns::many(&["name", "view", "rows", "bytes", "files", "snapshots", "problem"], &items);
            Ok(Report::of(answers::TableList { items }, text))
        })
    }
}

/// The options of `plinth table show`.
#[derive(Debug, clap::Args)]
pub struct ShowTable {
    /// The warehouse's bucket.
    bucket: String,
    /// The table with its namespace, such as sales.orders.
    table: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for ShowTable {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let entry = warehouse.find(&self.table).await?;
            Ok(columns::one(warehouse.describe(self.table.clone(), entry).await?).untyped())
        })
    }
}

/// The options of `plinth table recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverTable {
    /// The warehouse's bucket. It must have versioning enabled.
    bucket: String,
    /// The table with its namespace, such as sales.orders.
    table: String,
    /// The time to go back to, such as 2026-03-01T12:00:00Z or "5m ago".
    #[arg(long, value_name = "TIME", value_parser = milliseconds, required_unless_present = "snapshot")]
    at: Option<u64>,
    /// Go back to the time of this snapshot of the bucket.
    #[arg(long, value_name = "NAME", conflicts_with = "at")]
    snapshot: Option<String>,
    /// Count what would change, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Follow the job until it ends.
    #[arg(long)]
    wait: bool,
    /// Why: `job list` shows it.
    #[arg(long, default_value = "", value_parser = plinth_admin::reason::any)]
    reason: String,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for RecoverTable {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.bucket, &self.s3, invocation, session).await?;
            let recovery = RecoverBucket {
                bucket: self.bucket.clone(),
                at: self.at,
                snapshot: self.snapshot.clone(),
                prefix: warehouse.find(&self.table).await?.location.prefix(),
                dry_run: self.dry_run,
                wait: self.wait,
                reason: self.reason.clone(),
            };
            recovery.run_untyped(&session.operator).await
        })
    }
}

/// The options of `plinth share create`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("prefix", unless_table))]
pub struct SharePrefixOrTable {
    #[command(flatten)]
    share: CreateShare,
    /// Shares the location of this Iceberg table. That takes a key, as `plinth table` does.
    #[arg(long, value_name = "NAME", conflicts_with = "prefix")]
    table: Option<String>,
    #[command(flatten)]
    s3: S3Options,
}

fn unless_table(prefix: clap::Arg) -> clap::Arg {
    prefix.required(false).required_unless_present("table").default_value("").hide_default_value(true)
}

impl Run for SharePrefixOrTable {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        let Some(table) = &self.table else { return Run::run(&self.share, invocation) };
        invocation.on_cluster(async |session| {
            let warehouse = Warehouse::open(&self.share.bucket, &self.s3, invocation, session).await?;
            let entry = warehouse.find(table).await?;
            // Tenants choose locations, so this one may be a folder that holds other data.
            if !entry.has_own_folder() {
                let url = entry.location.url(&warehouse.bucket);
                let text =
                    format!("{url} does not end in the table's UUID: see what it holds, and share it with --prefix");
                return Err(Error::new(ErrorCode::Invalid, text));
            }
            let share = CreateShare { prefix: entry.location.prefix(), ..self.share.clone() };
            share.run_untyped(&session.operator).await
        })
    }
}
