//! The commands for Iceberg tables. They read and write a warehouse as its owner does, over S3.

mod check;
mod clean;
mod enable;
mod erasure;
mod inspection;
mod listing;
mod recovery;
mod warehouse;

use super::invocation::{Invocation, Run, commands};
use crate::answers;
use check::{CheckTables, RepairTable};
use clean::CleanTables;
use enable::EnableTables;
use plinth_admin::columns;
use plinth_admin::operations::AnyOperation;
use plinth_admin::report::Report;
use plinth_admin::sharing::requests::CreateShare;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_tables::{Entry, Index, Kind, Metadata, Name};
use recovery::RecoverTable;
use warehouse::{S3Options, Warehouse};

pub use erasure::{AcceptInTables, ConfirmOrCheckCopy, StartErasureInTables};
pub use recovery::RecoverBucketWithTables;

commands! {
    /// Table commands.
    pub enum TableCommand {
        /// Makes a bucket a warehouse, which the Iceberg catalog serves, and protects its index by the bucket's policy.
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
        /// Checks that every retained snapshot has its files, and counts the files that nothing uses. Exit 8: a table is broken.
        ///
        /// Example: plinth table check lake sales.orders
        Check(CheckTables),
        /// Expires snapshots by the tables' history.expire properties, and deletes the files that nothing uses any more.
        ///
        /// Example: plinth table clean lake --confirm lake
        Clean(CleanTables),
        /// Corrects a table's timestamps that a writer with a wrong clock has put into the future. No row changes.
        ///
        /// Example: plinth table repair lake sales.orders
        Repair(RepairTable),
        /// Returns one table to its state at an earlier time, by adding new versions. Stop its writers first.
        ///
        /// It first checks that all files of that time still exist. Otherwise it changes nothing, and names a time that works.
        ///
        /// Example: plinth table recover lake sales.orders --at 2026-03-01T12:00:00Z --wait
        Recover(RecoverTable),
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
            let index = warehouse.index().await?;
            let mut items = Vec::new();
            for (name, entry) in index.named() {
                warehouse.progress(|| format!("{} tables read", items.len()));
                items.push(describe(&warehouse, &index, &name, entry).await?);
            }
            let mut text = columns::many(&["name", "view", "rows", "bytes", "files", "snapshots", "problem"], &items);
            text.extend(
                items.iter().filter_map(|it| Some(format!("WARNING: {}: {}.\n", it.name, it.warning.as_ref()?))),
            );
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
            let index = warehouse.index().await?;
            let (name, entry) = warehouse.find(&index, &self.table)?;
            Ok(columns::one(describe(&warehouse, &index, &name, &entry).await?).untyped())
        })
    }
}

/// Describes a table or a view, also one whose metadata is damaged. Fails only if the endpoint does not answer.
async fn describe(warehouse: &Warehouse, index: &Index, name: &Name, entry: &Entry) -> Result<answers::Table, Error> {
    let head = inspection::of_one_table(warehouse.head(entry.kind, &entry.location, None).await)?;
    let metadata = head.as_ref().ok().map(|head| &head.metadata);
    let total = |name: &str| metadata?.total(name);
    Ok(answers::Table {
        name: name.to_string(),
        view: entry.kind == Kind::View,
        uuid: entry.uuid.clone(),
        location: entry.location.url(&warehouse.bucket),
        metadata: head
            .as_ref()
            .ok()
            .map(|it| format!("s3://{}/{}", warehouse.bucket, entry.location.file_key(&it.pointer))),
        format: metadata.map(Metadata::format),
        rows: total("total-records"),
        bytes: total("total-files-size"),
        files: total("total-data-files"),
        snapshots: metadata.filter(|_| entry.kind == Kind::Table).map(Metadata::snapshots),
        problem: head.and_then(|head| inspection::require_same_table(entry, &head)).err().map(|error| error.text),
        warning: warehouse.namespace_warning(index, name, entry),
    })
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
            let (_, entry) = warehouse.find(&warehouse.index().await?, table)?;
            // Tenants choose locations, so this one may be a folder that holds other data.
            if !entry.has_own_folder() {
                let url = entry.location.url(&warehouse.bucket);
                let text =
                    format!("{url} does not end in the table's UUID: see what it holds, and share it with --prefix");
                return Err(Error::new(ErrorCode::Invalid, text));
            }
            let prefix = entry.location.prefix();
            if let Some(key) = listing::foreign_object(&warehouse.files(&prefix).await?, &prefix) {
                let text =
                    format!("{key:?} is older than the table: see what its folder holds, and share that with --prefix");
                return Err(Error::new(ErrorCode::Invalid, text));
            }
            let share = CreateShare { prefix, ..self.share.clone() };
            share.run_untyped(&session.operator).await
        })
    }
}
