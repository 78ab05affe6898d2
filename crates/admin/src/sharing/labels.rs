//! `plinth label`: sets, lists and clears the labels of buckets.

use super::requests::SetLabel;
use super::{answers, places};
use crate::bucket::list::find_of_account;
use crate::bucket::snapshots::clones_of;
use crate::columns;
use crate::iam::calls::{self, find_account, invalid, not_found};
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::audit::AUDIT_BUCKET;
use plinth_protocol::iam::{Edit, Entity, EntityKind};
use plinth_protocol::object::BucketRow;
use plinth_protocol::sharing::{BucketLabel, PLACES_MAX};

fn answer(row: &BucketRow, label: Option<&BucketLabel>) -> answers::LabelledBucket {
    answers::LabelledBucket {
        name: row.name.clone(),
        account: row.owner.clone(),
        class: label.map(|it| it.class.name()),
        agency: label.map(|it| it.agency.clone()),
        personal: label.map(|it| it.is_personal),
        places: label.map(|it| it.places.clone()).unwrap_or_default(),
    }
}

async fn find(operator: &Operator, name: &str) -> Result<BucketRow, Error> {
    let row = Some(find_of_account(operator, name).await?).filter(|row| !row.rules().is_snapshot());
    row.ok_or_else(|| invalid(format!("{name} is a snapshot, and has the label of its source")))
}

/// Returns the label that a request makes of the present one. What the request leaves out stays.
fn changed(row: &BucketRow, old: Option<&BucketLabel>, args: &SetLabel) -> Result<BucketLabel, Error> {
    let lacking = || invalid("a new label needs --class, --agency and --personal");
    let is_any = |place: &String| place.eq_ignore_ascii_case("any");
    Ok(BucketLabel {
        bucket: row.bucket,
        class: args.class.or(old.map(|it| it.class)).ok_or_else(lacking)?,
        agency: args.agency.clone().or(old.map(|it| it.agency.clone())).ok_or_else(lacking)?,
        is_personal: args.personal.or(old.map(|it| it.is_personal)).ok_or_else(lacking)?,
        places: match &args.places[..] {
            [] => old.map(|it| it.places.clone()).unwrap_or_default(),
            [only] if is_any(only) => Vec::new(),
            all if all.len() <= PLACES_MAX && !all.iter().any(is_any) => all.to_vec(),
            _ => return Err(invalid(format!("--places has up to {PLACES_MAX} places, or the word any alone"))),
        },
    })
}

/// Labels a bucket. Its clones hold the same data, so each that the new label would not lower gets it too.
pub(crate) async fn set(operator: &Operator, args: &SetLabel) -> Result<Report<answers::LabelledBucket>, Error> {
    let (row, seen) = (find(operator, &args.bucket).await?, calls::read(operator).await?);
    let (old, clones) = (seen.label(&row), clones_of(operator, &row).await?);
    let label = changed(&row, old, args)?;
    let (mut rows, others): (Vec<_>, Vec<_>) =
        clones.into_iter().partition(|clone| seen.label(clone).is_none_or(|own| !label.is_below(own)));
    rows.insert(0, row.clone());
    if !label.places.is_empty() && old.is_none_or(|old| old.places != label.places) {
        places::check(operator, &label, &rows, args.restrict_backups).await?;
    }
    let put = |row: &BucketRow| Edit::Put(Entity::Label(BucketLabel { bucket: row.bucket, ..label.clone() }));
    calls::change(operator, &row.owner, |now| match rows.iter().all(|row| now.label(row) == seen.label(row)) {
        true => Ok((rows.iter().map(put).collect(), ())),
        false => Err(Error::new(ErrorCode::Conflict, "somebody has changed the label meanwhile")),
    })
    .await?;
    let mut report = columns::one(answer(&row, Some(&label)));
    report.text.extend(rows[1..].iter().map(|clone| format!("Its clone {} has this label too.\n", clone.name)));
    report.text.extend(others.iter().map(|clone| format!("Its clone {} keeps its own label.\n", clone.name)));
    report
        .text
        .extend(old.is_none().then_some("From now on only a share admits another account, and no policy or ACL.\n"));
    Ok(report)
}

/// Shows a bucket's label.
pub(crate) async fn show(operator: &Operator, name: &str) -> Result<Report<answers::LabelledBucket>, Error> {
    let row = find_of_account(operator, name).await?;
    Ok(columns::one(answer(&row, calls::read(operator).await?.label(&row))))
}

/// Removes a bucket's label.
pub(crate) async fn clear(operator: &Operator, name: &str) -> Result<Report<answers::LabelledBucket>, Error> {
    let row = find(operator, name).await?;
    calls::change(operator, &row.owner, |directory| {
        directory.label(&row).ok_or_else(|| not_found("label on", name))?;
        Ok((vec![Edit::Remove((EntityKind::Label, row.bucket.0.to_string()))], ()))
    })
    .await?;
    Ok(Report::done(
        answer(&row, None),
        format!("{name} has no label. Its policy and ACLs admit other accounts again."),
    ))
}

/// Lists the buckets of accounts, also those without a label.
pub(crate) async fn list(operator: &Operator, account: Option<&str>) -> Result<Report<answers::LabelList>, Error> {
    let directory = calls::read(operator).await?;
    account.map(|name| find_account(&directory, name)).transpose()?;
    let is_wanted = |row: &BucketRow| {
        row.owner != AUDIT_BUCKET && !row.rules().is_snapshot() && account.is_none_or(|name| name == row.owner)
    };
    let rows = operator.client.all_buckets(account.map(Into::into)).filter(is_wanted).await?;
    let items = Vec::from_iter(rows.iter().map(|row| answer(row, directory.label(row))));
    let text = columns::many(&["name", "account", "class", "personal", "places", "agency"], &items);
    Ok(Report::done(answers::LabelList { items }, text))
}
