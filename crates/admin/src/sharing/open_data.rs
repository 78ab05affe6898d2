//! `plinth open-data`: publishes snapshots, lists them, and withdraws one. The system group checks what may be published.

use super::answers;
use super::requests::Publish;
use crate::bucket::list::find_of_account;
use crate::columns;
use crate::iam::calls::{self, invalid, not_found};
use crate::operator::Operator;
use crate::report::Report;
use plinth_diagnostics::answer::Time;
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_iam::directory::Directory;
use plinth_protocol::iam::{Edit, Entity, EntityKind};
use plinth_protocol::sharing::{OPEN_DATA_BUCKET, Publication};

fn answer(directory: &Directory, snapshot: &str) -> Result<answers::Publication, Error> {
    let found = directory.publication(snapshot).ok_or_else(|| not_found("publication", snapshot))?;
    let Publication { bucket_name: name, title, description, licence, publisher, endpoint, issued_ms, .. } =
        (*found.row).clone();
    let [catalogue, page] = ["catalog.jsonld", "index.html"].map(|key| format!("{endpoint}/{OPEN_DATA_BUCKET}/{key}"));
    let (state, account) = (if directory.is_open(found) { "OPEN" } else { "CLOSED" }, found.account.to_string());
    Ok(answers::Publication {
        name,
        state,
        account,
        title,
        description,
        licence,
        publisher,
        issued: Time(issued_ms),
        catalogue,
        page,
    })
}

/// Publishes a snapshot, or changes what the catalogue says of one.
pub(crate) async fn publish(operator: &Operator, args: &Publish) -> Result<Report<answers::Publication>, Error> {
    let row = find_of_account(operator, &args.snapshot).await?;
    // An unfinished snapshot gets its content when it is finished, which could be after the approval.
    if row.rules().is_snapshot() && !operator.client.derivation(row.bucket).await?.is_some_and(|it| it.is_ready) {
        return Err(Error::new(ErrorCode::Conflict, format!("the snapshot {} is incomplete", row.name)));
    }
    calls::change(operator, &row.owner, |directory| {
        let known = directory.publication(&row.name);
        let latest = || known.or_else(|| directory.publications().max_by_key(|it| it.row.issued_ms));
        let endpoint = args.endpoint.clone().or_else(|| Some(latest()?.row.endpoint.clone()));
        let publication = Publication {
            bucket: row.bucket,
            bucket_name: row.name.clone(),
            source: row.labelled_id(),
            title: args.title.clone(),
            description: args.description.clone(),
            licence: args.licence.clone(),
            publisher: args.publisher.clone(),
            endpoint: endpoint
                .ok_or_else(|| invalid("the first publication needs --endpoint, the gateways' public URL"))?,
            issued_ms: known.map_or(operator.cluster_ms(), |it| it.row.issued_ms),
        };
        Ok((vec![Edit::Put(Entity::Publication(publication))], ()))
    })
    .await?;
    answer(&*calls::read(operator).await?, &row.name).map(columns::one)
}

/// Ends a publication. The snapshot stays.
pub(crate) async fn withdraw(operator: &Operator, snapshot: &str) -> Result<Report<answers::Publication>, Error> {
    let was = answer(&*calls::read(operator).await?, snapshot)?;
    calls::change(operator, &was.account, |_| Ok((vec![Edit::Remove((EntityKind::Publication, snapshot.into()))], ())))
        .await?;
    let text = format!("{snapshot} is withdrawn. The snapshot stays, for its account alone.");
    Ok(Report::done(answers::Publication { state: "WITHDRAWN", ..was }, text))
}

/// Lists all publications.
pub(crate) async fn list(operator: &Operator) -> Result<Report<answers::PublicationList>, Error> {
    let directory = calls::read(operator).await?;
    let items =
        directory.publications().map(|it| answer(&directory, &it.row.bucket_name)).collect::<Result<Vec<_>, _>>()?;
    let text = columns::many(&["name", "state", "account", "issued", "publisher", "title"], &items);
    Ok(Report::done(answers::PublicationList { items }, text))
}
