//! `plinth erasure start` and `confirm`, and `plinth site accept`, with the checks of Iceberg tables that a tenant's key allows.

use super::clean::is_hidden;
use super::inspection::Inspected;
use super::listing::Version;
use super::warehouse::{S3Options, Warehouse};
use crate::commands::invocation::{Invocation, Run};
use crate::operate::Session;
use plinth_admin::keys::requests::{ConfirmErasure, ShowErasure, StartErasure};
use plinth_admin::operations::{AnyOperation, Operation};
use plinth_admin::report::Report;
use plinth_admin::site::changes::erasure_in_tables;
use plinth_admin::site::requests::AcceptSiteChange;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_diagnostics::wording::count_text;
use plinth_remote::parse_date;
use plinth_tables::{Kind, Location, NamedFile, TABLE_FOLDERS};

const DELTA_LOG: &str = "_delta_log/";

/// The keys and prefixes of an erasure.
struct Selected {
    keys: Vec<String>,
    prefixes: Vec<String>,
}

impl Selected {
    fn contains(&self, key: &str) -> bool {
        self.keys.iter().any(|it| it == key) || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// Opens the bucket of a table that an erasure names as `BUCKET/FOLDER/`.
async fn open(
    table: &str,
    s3: &S3Options,
    invocation: &Invocation,
    session: &Session,
) -> Result<(Warehouse, String), Error> {
    let (bucket, folder) = table.split_once('/').unwrap_or((table, ""));
    Ok((Warehouse::open(bucket, s3, invocation, session).await?, folder.into()))
}

fn is_delta() -> Error {
    Error::new(ErrorCode::Invalid, "it has a log of Delta, which this command can't read")
}

/// The options of `plinth erasure start`.
#[derive(Debug, clap::Args)]
pub struct StartErasureInTables {
    #[command(flatten)]
    erasure: StartErasure,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for StartErasureInTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        let asked = &self.erasure;
        if asked.allow_in_use || !Warehouse::has_key() {
            return Run::run(asked, invocation);
        }
        invocation.on_cluster(async |session| {
            let mut preview =
                Operation::run(&StartErasure { confirm: None, ..asked.clone() }, &session.operator).await?;
            let Either::First(found) = &preview.answer else {
                unreachable!("without a confirmation nothing is erased")
            };
            let selected = Selected { keys: found.keys.clone(), prefixes: found.prefixes.clone() };
            let check =
                Check { bucket: &asked.bucket, s3: &self.s3, invocation, session, is_preview: asked.confirm.is_none() };
            let findings = check.run(&found.tables, &selected).await?;
            if asked.confirm.is_none() {
                preview.text.insert_str(0, &findings);
                return Ok(preview.untyped());
            }
            // The lists are not read again: a file may be a pipe, or have changed since the check.
            let checked = StartErasure {
                allow_in_use: !found.tables.is_empty(),
                key: selected.keys,
                prefix: selected.prefixes,
                file: None,
                prefix_file: None,
                ..asked.clone()
            };
            checked.run_untyped(&session.operator).await.map(|it| Report { text: findings + &it.text, ..it })
        })
    }
}

/// The options of `plinth site accept`.
#[derive(Debug, clap::Args)]
pub struct AcceptInTables {
    #[command(flatten)]
    acceptance: AcceptSiteChange,
    #[command(flatten)]
    s3: S3Options,
}

impl Run for AcceptInTables {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        let asked = &self.acceptance;
        if !Warehouse::has_key() {
            return Run::run(asked, invocation);
        }
        invocation.on_cluster(async |session| {
            // The search for tables finds its shards by the client's map.
            session.operator.client.refresh_map().await?;
            let Some(erasure) = erasure_in_tables(&session.operator, asked).await? else {
                return asked.run_untyped(&session.operator).await;
            };
            let Either::First(found) = Operation::run(&erasure.preview, &session.operator).await?.answer else {
                unreachable!("without a confirmation nothing is erased")
            };
            let check = Check { bucket: &asked.confirm, s3: &self.s3, invocation, session, is_preview: false };
            let findings = check.run(&found.tables, &Selected { keys: found.keys, prefixes: found.prefixes }).await?;
            let checked = AcceptSiteChange { allow_in_use: true, ..asked.clone() };
            checked.run_untyped(&session.operator).await.map(|it| Report { text: findings + &it.text, ..it })
        })
    }
}

/// The check that no table uses the keys of an erasure.
struct Check<'a> {
    bucket: &'a str,
    s3: &'a S3Options,
    invocation: &'a Invocation,
    session: &'a Session,
    /// A refusal is then a finding, and no error.
    is_preview: bool,
}

impl Check<'_> {
    /// Checks the tables in whose folders the keys are, and those that may borrow them. Returns the findings.
    async fn run(&self, tables: &[String], selected: &Selected) -> Result<String, Error> {
        let Check { bucket, s3, invocation, session, is_preview } = *self;
        let mut findings = String::new();
        let borrowed =
            async { borrowed_file(&Warehouse::open(bucket, s3, invocation, session).await?, selected).await };
        // The bucket may be no warehouse, or the key may be meant for another one.
        if let Ok(Some(why)) = borrowed.await {
            if !is_preview {
                let text = format!("{why}. Nothing was changed. To erase it anyway, add --allow-in-use");
                return Err(Error::new(ErrorCode::Conflict, text));
            }
            findings += &format!("REFUSED: {why}.\n");
        }
        for table in tables {
            let checked = async {
                let (warehouse, folder) = open(table, s3, invocation, session).await?;
                require_unused(&warehouse, &folder, selected).await
            };
            match checked.await {
                Ok(note) => findings += &format!("Checked: the table {table:?} uses none of these files.{note}\n"),
                Err(error) if is_preview => findings += &format!("REFUSED in {table:?}: {}.\n", error.text),
                Err(error) => {
                    let text = format!(
                        "the keys are files of the table {table:?}, and {}. Nothing was changed. To erase them anyway, with all \
                         other rows in them, add --allow-in-use",
                        error.text
                    );
                    return Err(Error::new(ErrorCode::Conflict, text));
                }
            }
        }
        Ok(findings)
    }
}

async fn inspect(warehouse: &Warehouse, folder: &str) -> Result<Inspected, Error> {
    let location = Location::try_from(folder.trim_end_matches('/').to_owned());
    let location = location.map_err(|_| Error::new(ErrorCode::Invalid, "its folder is no location of the catalog"))?;
    warehouse.inspect_now(Kind::Table, &location, |_| Ok(())).await
}

/// Says which table uses a selected key that is outside its location, if any does.
async fn borrowed_file(warehouse: &Warehouse, selected: &Selected) -> Result<Option<String>, Error> {
    let borrowers = warehouse.borrowers(&warehouse.index().await?).await?;
    borrowers.warn_of_unreadable(None);
    for prefix in selected.keys.iter().chain(&selected.prefixes).filter(|_| !borrowers.known.is_empty()) {
        for version in
            warehouse.versions(prefix).await?.iter().filter(|it| it.stored.is_some() && selected.contains(&it.key))
        {
            if let Some(name) = borrowers.of(&version.key, None) {
                return Ok(Some(format!("the table {name} uses {:?}, or a file with that name", version.key)));
            }
        }
    }
    Ok(None)
}

/// Fails unless the Iceberg table in a folder needs none of the selected keys. Returns a warning if it still describes one.
async fn require_unused(warehouse: &Warehouse, folder: &str, selected: &Selected) -> Result<&'static str, Error> {
    let unknown =
        |error: Error| Error::new(error.code, format!("it is not known whether they are in use: {}", error.text));
    let table = inspect(warehouse, folder).await.map_err(unknown)?;
    if table.files.keys().any(|key| key[folder.len()..].starts_with(DELTA_LOG)) {
        return Err(unknown(is_delta()));
    }
    // A needed file may have only a noncurrent version, which a recovery could bring back.
    let versions = warehouse.versions(folder).await.map_err(unknown)?;
    let mut keys = versions.iter().filter(|it| it.stored.is_some()).map(|it| &it.key);
    if let Some(key) = keys.find(|key| selected.contains(key) && table.references.needs(key)) {
        return Err(Error::new(ErrorCode::Conflict, format!("it uses {key:?}")));
    }
    Ok(match table.references.still_described().any(|key| selected.contains(key)) {
        true => {
            " WARNING: its manifests still have the least and greatest values of some. Rewrite them, and erase the old ones."
        }
        false => "",
    })
}

/// The options of `plinth erasure confirm`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("reason", unless_check))]
pub struct ConfirmOrCheckCopy {
    #[command(flatten)]
    confirmation: ConfirmErasure,
    /// For a copy `table:` of Iceberg: reads its manifests with a tenant's key, as `plinth table` does, and confirms only if none
    /// names an erased file, and no unused data file from before the erasure is stored. Exit 8 otherwise.
    #[arg(long, conflicts_with = "reason")]
    check: bool,
    #[command(flatten)]
    s3: S3Options,
}

fn unless_check(reason: clap::Arg) -> clap::Arg {
    reason.required(false).required_unless_present("check").default_value("checked").hide_default_value(true)
}

impl Run for ConfirmOrCheckCopy {
    fn run(&self, invocation: &Invocation) -> Result<Report, Error> {
        if !self.check {
            return Run::run(&self.confirmation, invocation);
        }
        let ConfirmErasure { id, copy, .. } = &self.confirmation;
        invocation.on_cluster(async |session| {
            let erasure = Operation::run(&ShowErasure { id: *id }, &session.operator).await?.answer;
            let table = copy.strip_prefix("table:").filter(|_| erasure.copies.iter().any(|it| it.name == *copy));
            let no_table =
                || Error::new(ErrorCode::NotFound, format!("--check takes a copy table: of plinth erasure show {id}"));
            let (warehouse, folder) = open(table.ok_or_else(no_table)?, &self.s3, invocation, session).await?;
            if erasure.deleted.is_none() {
                return Err(Error::new(
                    ErrorCode::Conflict,
                    format!("erasure {id} is still deleting: try again after that"),
                ));
            }
            let ordered_ms = parse_date(&erasure.ordered.at).unwrap_or(u64::MAX);
            let selected = Selected { keys: erasure.keys, prefixes: erasure.prefixes };
            let count = require_undescribed(&warehouse, &folder, &selected, ordered_ms).await?;
            let reason = format!(
                "checked with a tenant's key: {} read, none names an erased file, and no older unused data file is stored",
                count_text(count, "Avro file")
            );
            ConfirmErasure { reason, ..self.confirmation.clone() }.run_untyped(&session.operator).await
        })
    }
}

/// Fails unless no version of any manifest or manifest list in a folder names a selected key, and the folder has no
/// unused data file from before the erasure. Returns how many manifests and lists there are.
async fn require_undescribed(
    warehouse: &Warehouse,
    folder: &str,
    selected: &Selected,
    ordered_ms: u64,
) -> Result<u64, Error> {
    let versions = warehouse.versions(folder).await?;
    let unknown = |error: Error| {
        let text = format!("the table can't be checked: {}. Look for yourself, and confirm with --reason", error.text);
        Error::new(if error.code == ErrorCode::Unreachable { error.code } else { ErrorCode::Unsound }, text)
    };
    if versions.iter().any(|it| it.stored.is_some() && it.key[folder.len()..].starts_with(DELTA_LOG)) {
        return Err(unknown(is_delta()));
    }
    let mut first = None;
    let visit = |manifest: &str, file: NamedFile| {
        // The bucket in a URL does not count: a clone's manifests name its source.
        let key = file.url().splitn(4, '/').nth(3).unwrap_or_default();
        first = first.take().or_else(|| selected.contains(key).then(|| (manifest.to_owned(), key.to_owned())));
    };
    let count = warehouse.visit_all_manifests(folder, &versions, visit).await.map_err(unknown)?;
    if let Some((manifest, key)) = first {
        let text = format!(
            "{manifest:?} still names the erased {key:?}. Nothing was confirmed. If a snapshot of the bucket or a lock has kept \
             it from an erasure, end that. Otherwise rewrite the table's manifests. Then erase what plinth table clean \
             --erasure-list lists"
        );
        return Err(Error::new(ErrorCode::Unsound, text));
    }
    // Only the table's metadata can tell that all its manifests are in this folder.
    if versions.iter().any(|it| it.stored.is_some()) {
        let table = inspect(warehouse, folder).await.map_err(unknown)?;
        require_no_older_copy(&table, folder, &versions, ordered_ms)?;
    }
    Ok(count)
}

/// Fails if a folder has a version of a data file that its table does not use, and that was written before a time. An earlier
/// compaction may have left the person's rows in such a file. A standby keeps it even if the other site has deleted it by its id.
fn require_no_older_copy(table: &Inspected, folder: &str, versions: &[Version], before_ms: u64) -> Result<(), Error> {
    let is_old = |version: &&Version| {
        let path = &version.key[folder.len()..];
        let is_data = !path.starts_with(TABLE_FOLDERS[1]) && !is_hidden(path) && !table.references.uses(&version.key);
        is_data && version.stored.as_ref().is_some_and(|it| it.bytes > 0 && it.modified_ms / 1000 <= before_ms / 1000)
    };
    let Some(first) = versions.iter().find(is_old) else { return Ok(()) };
    let text = format!(
        "this site still stores {} from before the erasure that the table does not use, such as {:?}. They may have the same rows. \
         Nothing was confirmed. Erase what plinth table clean --erasure-list lists here",
        count_text(versions.iter().filter(is_old).count() as u64, "data file"),
        first.key
    );
    Err(Error::new(ErrorCode::Unsound, text))
}
