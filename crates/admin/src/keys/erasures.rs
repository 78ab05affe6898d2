//! `plinth erasure`: erases object keys with all their versions, shows what still holds a copy, and certifies that.

use super::answers::{Erasure, ErasureCertificateFiles, ErasureCheck, ErasureList, MatchedEntry};
use super::{key_lists, requests, shreds};
use crate::bucket::list::find_of_account;
use crate::bucket::snapshots::clones_of;
use crate::cluster::feature::require;
use crate::columns::{self, table};
use crate::iam::calls::invalid;
use crate::operator::{Operator, unexpected};
use crate::report::Report;
use plinth_diagnostics::answer::Either;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::{bytes_text, count_text};
use plinth_keys::erasure::{RemainingCopy, describe};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::keys::erasure::{
    ConfirmErasure, ERASURE_BUCKETS_MAX, ERASURE_TABLES_MAX, Matches, SELECTORS_MAX, Selector, StartErasure,
};
use plinth_protocol::meta::{AdminRequest, ErasureCommand, JOB_TEXT_BYTES_MAX, Outcome, Reply};
use plinth_protocol::object::{BucketRow, KEY_BYTES_MAX, check_key};
use std::collections::BTreeSet;

fn selectors(args: &requests::StartErasure) -> Result<Vec<Selector>, Error> {
    let given = args.key.iter().map(|key| (key, false)).chain(args.prefix.iter().map(|prefix| (prefix, true)));
    let all = BTreeSet::from_iter(given.map(|(key, is_prefix)| Selector { key: key.clone(), is_prefix }));
    Err(invalid(match () {
        () if all.len() > SELECTORS_MAX => format!(
            "one erasure has at most {SELECTORS_MAX} keys and prefixes: divide a longer list with split -l {SELECTORS_MAX}"
        ),
        () if all.iter().any(|it| check_key(&it.key).is_err()) => {
            format!("a key or a prefix has 1 to {KEY_BYTES_MAX} bytes. For a whole bucket: plinth shred bucket")
        }
        () if args.prefix.iter().any(|prefix| prefix.ends_with('*')) => {
            "a prefix has no wildcard: leave out the *".into()
        }
        () if args.confirm.as_ref().is_some_and(|name| *name != args.bucket) => {
            format!("--confirm must repeat {}. Nothing was changed", args.bucket)
        }
        () => return Ok(all.into_iter().collect()),
    }))
}

fn bounded(reason: &str) -> Result<String, Error> {
    let fits = reason.len() <= JOB_TEXT_BYTES_MAX;
    fits.then(|| reason.into()).ok_or_else(|| invalid(format!("--reason has at most {JOB_TEXT_BYTES_MAX} bytes")))
}

/// Counts what each selector matches. The text warns of those that match nothing, or have another spelling.
async fn count(
    operator: &Operator,
    rows: &[BucketRow],
    all: &[Selector],
) -> Result<(Vec<MatchedEntry>, String), Error> {
    let (client, buckets, mut entries, mut text) =
        (&operator.client, Vec::from_iter(rows.iter().map(|it| it.bucket)), Vec::new(), String::new());
    client.refresh_map().await?;
    if !client.map().has(Feature::CountedErasures) {
        return Ok((entries, "The entries are not counted: that needs plinth upgrade finalize.\n".into()));
    }
    for selector @ Selector { key, is_prefix } in all {
        let (found, others) =
            (client.matches(&buckets, selector).await?, client.other_spellings(&buckets, selector, all).await?);
        let hint = if key.ends_with('/') && !is_prefix { " It is a key, not a prefix." } else { "" };
        text.extend(found.is_empty().then(|| format!("WARNING: nothing matches {key:?}.{hint}\n")));
        text.extend(
            others
                .iter()
                .map(|(other, how)| format!("WARNING: objects have the name {other:?}, {how}, which is not erased.\n")),
        );
        let (Matches { versions, uploads, is_partial }, other_spellings) =
            (found, others.into_iter().map(|it| it.0).collect());
        entries.push(MatchedEntry {
            key: key.clone(),
            is_prefix: *is_prefix,
            versions,
            uploads,
            is_partial,
            other_spellings,
        });
    }
    Ok((entries, text))
}

/// Returns the tables that have selected keys among their files.
async fn tables(operator: &Operator, rows: &[BucketRow], all: &[Selector]) -> Result<Vec<String>, Error> {
    let mut tables = Vec::new();
    for row in rows.iter().filter(|_| operator.client.map().has(Feature::CountedErasures)) {
        let folders = operator.client.tables_around(row.bucket, all).await?;
        tables.extend(folders.iter().map(|folder| format!("{}/{folder}", row.name)));
    }
    Ok(tables)
}

/// Returns a table that has keys of an erasure among its files, if any has.
pub(crate) async fn first_table(operator: &Operator, args: &requests::StartErasure) -> Result<Option<String>, Error> {
    operator.client.refresh_map().await?;
    let row = find_of_account(operator, &args.bucket).await?;
    let rows = [vec![row.clone()], clones_of(operator, &row).await?].concat();
    Ok(tables(operator, &rows, &selectors(args)?).await?.into_iter().next())
}

fn table_warning(table: &str) -> String {
    format!("The keys are files of the table {table:?}. Erasing a file that it uses destroys other people's rows too.")
}

/// Refuses an erasure in tables, unless its request accepts the risk.
fn check_tables(args: &requests::StartErasure, tables: &[String]) -> Result<(), Error> {
    let Some(first) = tables.first() else { return Ok(()) };
    if tables.len() > ERASURE_TABLES_MAX {
        return Err(invalid(format!("one erasure touches at most {ERASURE_TABLES_MAX} tables: start several")));
    }
    if args.allow_in_use {
        return Ok(());
    }
    let text = format!(
        "{} Nothing was changed. Run plinth erasure start with a key of the bucket's account in AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY, so that it can check an Iceberg table. To erase without that check, add --allow-in-use",
        table_warning(first)
    );
    Err(Error::new(ErrorCode::Conflict, text))
}

fn show_check(check: ErasureCheck) -> Report<ErasureCheck> {
    let entries = match check.entries.is_empty() {
        true => format!("KEYS     {:?}\nPREFIXES {:?}\n", check.keys, check.prefixes),
        false => {
            columns::many(&["key", "is_prefix", "versions", "uploads", "is_partial", "other_spellings"], &check.entries)
        }
    };
    let text = format!("In {}, of the account {}:\n{entries}", check.buckets.join(", "), check.account);
    Report::done(check, text)
}

/// Looks again for the keys of an erasure, also in clones that were made since.
pub(crate) async fn verify(operator: &Operator, id: u64) -> Result<Report<ErasureCheck>, Error> {
    require(&operator.map().await?, Feature::CountedErasures)?;
    let row = operator.client.erasure(id).await?;
    // By name: a restored bucket has a new id.
    let is_erased = |it: &BucketRow| it.owner == row.account && row.buckets.iter().any(|of| of.name == it.name);
    let mut rows = operator.client.all_buckets(None).filter(is_erased).await?;
    for source in rows.clone() {
        rows.extend(clones_of(operator, &source).await?);
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows.dedup_by_key(|it| it.bucket);
    let (entries, _) = count(operator, &rows, &row.selectors).await?;
    let tables = tables(operator, &rows, &row.selectors).await?;
    let (exit, verdict) = match () {
        () if entries.iter().any(|it| it.versions + it.uploads > 0 || !it.other_spellings.is_empty()) => {
            (Exit::Problem, "Objects remain")
        }
        () if entries.iter().any(|it| it.is_partial) => (Exit::Partial, "Delete markers have cut the search short"),
        () => (Exit::Done, "These buckets have none of the keys"),
    };
    let Erasure { account, keys, prefixes, .. } = describe(&operator.client, &row).await?;
    let report = show_check(ErasureCheck {
        account,
        buckets: rows.into_iter().map(|it| it.name).collect(),
        keys,
        prefixes,
        entries,
        tables,
    });
    Ok(Report { exit, text: format!("{}{verdict}. For other copies: plinth erasure show {id}", report.text), ..report })
}

/// Starts an erasure. Without a confirmation it tells what would be erased.
pub(crate) async fn start(
    operator: &Operator,
    args: &requests::StartErasure,
) -> Result<Report<Either<ErasureCheck, Erasure>>, Error> {
    start_until(operator, args, None).await
}

/// As [`start`], but versions that were written after a time stay.
pub(crate) async fn start_until(
    operator: &Operator,
    args: &requests::StartErasure,
    until: Option<plinth_protocol::HybridTime>,
) -> Result<Report<Either<ErasureCheck, Erasure>>, Error> {
    let args = &mut args.clone();
    for (file, heading, list) in [(&args.file, "key", &mut args.key), (&args.prefix_file, "prefix", &mut args.prefix)] {
        list.extend(file.as_deref().map(|file| key_lists::read(file, heading)).transpose()?.unwrap_or_default());
    }
    let (selectors, row) = (selectors(args)?, find_of_account(operator, &args.bucket).await?);
    if row.rules().is_snapshot() {
        return Err(invalid(format!("{} is a snapshot: delete it, and erase its source", row.name)));
    }
    let rows = [vec![row.clone()], clones_of(operator, &row).await?].concat();
    if rows.len() > ERASURE_BUCKETS_MAX {
        return Err(invalid(format!(
            "one erasure has at most {ERASURE_BUCKETS_MAX} buckets: delete some clones first"
        )));
    }
    let (entries, warnings) = count(operator, &rows, &selectors).await?;
    let tables = tables(operator, &rows, &selectors).await?;
    let Some(reason) = args.reason.as_deref().filter(|_| args.confirm.is_some()) else {
        let warnings =
            warnings + &String::from_iter(tables.iter().map(|it| format!("WARNING: {}\n", table_warning(it))));
        let (buckets, keys, prefixes) =
            (rows.into_iter().map(|it| it.name).collect(), args.key.clone(), args.prefix.clone());
        let mut report = show_check(ErasureCheck { account: row.owner, buckets, keys, prefixes, entries, tables });
        report.text += &warnings;
        let open = args.prefix.iter().filter(|prefix| !prefix.ends_with('/'));
        report.text.extend(open.map(|it| {
            format!("The prefix {it:?} has no slash at its end, so it also covers {:?}.\n", format!("{it}0/"))
        }));
        report.text += &format!(
            "All their versions would be permanently deleted at once. To order that, add: --confirm {} --reason TEXT",
            row.name
        );
        return Ok(report.first());
    };
    check_tables(args, &tables)?;
    let start = StartErasure {
        buckets: rows.iter().map(|it| it.bucket).collect(),
        selectors,
        reason: bounded(reason)?,
        found: Vec::new(),
        until,
        tables: Vec::new(),
    };
    match operator.change(ErasureCommand::StartErasure(start).into()).await? {
        Outcome::Changed(id) => show(operator, id).await.map(|it| Report { text: it.text + &warnings, ..it }.second()),
        other => Err(unexpected(&Reply::Outcome(other))),
    }
}

/// Shows one erasure, with all that still holds a copy.
pub(crate) async fn show(operator: &Operator, id: u64) -> Result<Report<Erasure>, Error> {
    let it = describe(&operator.client, &operator.client.erasure(id).await?).await?;
    let selected =
        it.prefixes.iter().map(|prefix| format!("{prefix:?}…")).chain(it.keys.iter().map(|key| format!("{key:?}")));
    let (versions, uploads) = (count_text(it.versions, "version"), count_text(it.uploads, "upload"));
    let lines = [
        ("ERASURE", format!("{id} in {}, of the account {}", it.buckets.join(", "), it.account)),
        ("KEYS", Vec::from_iter(selected).join(" ")),
        ("STATE", it.state.into()),
        ("ORDERED", format!("{} by {}: {}", it.ordered.at, it.ordered.by, it.ordered.reason)),
        ("DELETED", format!("{versions} with {}, and {uploads}", bytes_text(it.bytes))),
    ];
    let mut text: String = lines.iter().map(|(name, text)| format!("{name:<8} {text}\n")).collect();
    text.extend(it.approved_by.iter().map(|name| format!("APPROVED by {name}\n")));
    if it.deleted.is_some() && !it.entries.is_empty() {
        text += &format!("\n{}", columns::many(&["key", "is_prefix", "result", "versions", "uploads"], &it.entries));
    }
    let cells = |copy: &RemainingCopy| match &copy.confirmed {
        Some(step) => vec![copy.name.clone(), "GONE".into(), format!("confirmed by {}: {}", step.by, step.reason)],
        None => vec![copy.name.clone(), "OPEN".into(), copy.why.clone()],
    };
    if !it.copies.is_empty() {
        text += &format!("\n{}", table(&["COPY", "STATE", "WHY"], &Vec::from_iter(it.copies.iter().map(cells))));
    }
    text.extend((it.unnamed_copies > 0).then(|| format!("And {} more.\n", it.unnamed_copies)));
    if it.deleted.is_some() && it.versions + it.uploads == 0 && it.entries.iter().all(|it| it.result != "KEPT") {
        text += "Nothing was deleted. If that is a surprise, check the spelling of the keys.\n";
    }
    Ok(Report::done(it, text))
}

/// Lists all erasures.
pub(crate) async fn list(operator: &Operator) -> Result<Report<ErasureList>, Error> {
    let mut items = Vec::new();
    for row in operator.client.erasures(false).await? {
        items.push(describe(&operator.client, &row).await?);
    }
    let cells = |it: &Erasure| {
        let open = it.copies.iter().filter(|copy| copy.confirmed.is_none()).count() as u64 + it.unnamed_copies;
        vec![
            it.id.to_string(),
            it.state.into(),
            it.buckets.join(","),
            it.ordered.at.clone(),
            it.versions.to_string(),
            open.to_string(),
        ]
    };
    let text = table(
        &["ID", "STATE", "BUCKETS", "ORDERED", "VERSIONS", "OPEN COPIES"],
        &Vec::from_iter(items.iter().map(cells)),
    );
    Ok(Report::done(ErasureList { items }, text))
}

/// Records that a copy outside the cluster is gone.
pub(crate) async fn confirm(operator: &Operator, args: &requests::ConfirmErasure) -> Result<Report<Erasure>, Error> {
    if args.copy.starts_with("kek:") {
        return Err(invalid("the cluster destroys the old KEK versions itself"));
    }
    let confirm = ConfirmErasure { id: args.id, remnant: args.copy.clone(), reason: bounded(&args.reason)? };
    operator.change(ErasureCommand::ConfirmErasure(confirm).into()).await?;
    show(operator, args.id).await
}

/// Writes the signed certificate of an erasure as it stands.
pub(crate) async fn certificate(
    operator: &Operator,
    args: &requests::CertifyErasure,
) -> Result<Report<ErasureCertificateFiles>, Error> {
    let state = show(operator, args.id).await?.answer.state;
    let mut report = shreds::certificate(operator, AdminRequest::CertifyErasure(args.id), &args.to).await?;
    report.text.extend(
        (state != "COMPLETE").then(|| format!(" It names copies that remain: plinth erasure show {}", args.id)),
    );
    Ok(report.map(|files| ErasureCertificateFiles { files }))
}
