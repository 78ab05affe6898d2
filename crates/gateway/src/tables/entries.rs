//! The endpoints that list, load, rename and drop tables and views. The rights to one are those to its pointer.

use plinth_iam::principal::Folder;
use plinth_iam::{Action, Grant};
use plinth_tables::json::field;
use plinth_tables::{Entry, Index, Kind, Location, Metadata, Name, Namespace};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::error::{CatalogError, CatalogResult};
use super::walk::Walk;
use super::warehouse::Warehouse;
use super::{current, namespaces, ownership, routes, tokens};
use crate::error::{Code, S3Error};
use crate::ops::object::whole;

const DELEGATION_HEADER: &str = "x-iceberg-access-delegation";
/// Keys that a purge lists and deletes at a time.
const PURGED_AT_ONCE: u32 = 64;

/// Lists the tables or the views of a namespace that the caller may load, on one page.
pub(super) async fn list(warehouse: &mut Warehouse<'_>, kind: Kind, namespace: &Namespace) -> CatalogResult<Value> {
    let stored = warehouse.index().await?;
    let _reservation = warehouse.reserve(stored.bytes)?;
    let mut identifiers = Vec::new();
    for (name, entry) in stored.index.entries(namespace)? {
        if entry.kind == kind && warehouse.allows(Action::GetObject, &entry.location.pointer_key()).await? {
            identifiers.push(json!({ "namespace": namespace.levels(), "name": name }));
        }
    }
    Ok(Value::from_iter([("identifiers", identifiers)]))
}

/// Finds a table or a view, and checks that the caller may load it.
pub(super) async fn readable(warehouse: &mut Warehouse<'_>, kind: Kind, name: &Name) -> CatalogResult<Entry> {
    let entry = warehouse.find(kind, name).await?;
    warehouse.authorise(Action::GetObject, &entry.location.pointer_key(), None).await?;
    Ok(entry)
}

/// Loads a table or a view.
pub(super) async fn load(warehouse: &mut Warehouse<'_>, kind: Kind, name: &Name) -> CatalogResult<Value> {
    let entry = warehouse.find(kind, name).await?;
    let loaded = current::read(warehouse, name, &entry).await?.loaded;
    let mut answer = settings(warehouse, name, &entry).await?;
    add_metadata(&mut answer, loaded.metadata, Some(loaded.url));
    Ok(answer)
}

/// Adds metadata to an answer, and the URL of its file unless it is only staged.
pub(super) fn add_metadata(answer: &mut Value, metadata: Metadata, url: Option<String>) {
    answer["metadata"] = metadata.into_json();
    if let Some(url) = url {
        answer["metadata-location"] = url.into();
    }
}

fn origin(warehouse: &Warehouse<'_>) -> String {
    format!("{}://{}", warehouse.head.scheme(), warehouse.head.host())
}

/// Adds the settings with which clients reach this endpoint. Without a region PyIceberg would ask AWS, and ClickHouse
/// needs the last slash.
fn with_endpoint(warehouse: &Warehouse<'_>, mut config: Value) -> Value {
    config["s3.endpoint"] = format!("{}/", origin(warehouse)).into();
    config["s3.path-style-access"] = "true".into();
    for name in ["s3.region", "client.region"] {
        config[name] = warehouse.inner.config.region.as_str().into();
    }
    config
}

/// Returns the answer of the endpoint `credentials` for a location that the caller may use.
pub(super) async fn credentials(warehouse: &Warehouse<'_>, location: &Location) -> CatalogResult<Value> {
    let folder = Folder { bucket: warehouse.bucket.to_owned(), prefix: location.prefix() };
    let config = with_endpoint(warehouse, tokens::vend(warehouse.inner, warehouse.bearer, folder).await?);
    Ok(json!({ "storage-credentials": [{ "prefix": location.url(warehouse.bucket), "config": config }] }))
}

/// Returns what the answer for a table or a view has beside its metadata: credentials too, if the client asks for them.
pub(super) async fn settings(warehouse: &Warehouse<'_>, name: &Name, entry: &Entry) -> CatalogResult<Value> {
    let is_asked = warehouse.head.header(DELEGATION_HEADER)?.is_some_and(|it| it.contains("vended-credentials"));
    if entry.kind == Kind::View || !is_asked {
        return Ok(json!({ "config": with_endpoint(warehouse, json!({})) }));
    }
    let mut answer = credentials(warehouse, &entry.location).await?;
    // Older clients look only here.
    answer["config"] = answer["storage-credentials"][0]["config"].clone();
    // Without this, Java keeps its first credentials until they have expired.
    let renewal = origin(warehouse) + &routes::credentials_path(warehouse.bucket, name);
    answer["config"]["client.refresh-credentials-endpoint"] = renewal.into();
    Ok(answer)
}

/// Finds a table or a view, and checks that the caller may drop it.
pub(super) async fn droppable(warehouse: &mut Warehouse<'_>, kind: Kind, name: &Name) -> CatalogResult<Entry> {
    let entry = warehouse.find(kind, name).await?;
    warehouse.authorise(Action::DeleteObject, &entry.location.pointer_key(), None).await?;
    Ok(entry)
}

/// Removes a name, unless it has meanwhile been given to something else than what was authorised.
pub(super) fn take(index: &mut Index, name: &Name, authorised: &Entry) -> plinth_tables::Result<()> {
    let removed = index.remove(authorised.kind, name)?;
    if removed == *authorised { Ok(()) } else { Err(authorised.kind.missing(name)) }
}

/// Renames a table or a view. Its location stays, and so do the rights to it.
pub(super) async fn rename(warehouse: &mut Warehouse<'_>, kind: Kind, request: &Value) -> CatalogResult<()> {
    let named = |identifier: &Value| -> CatalogResult<Name> {
        Ok(Name::new(namespaces::named_in(identifier)?, field(identifier, "name")?)?)
    };
    let (source, destination) = (named(&request["source"])?, named(&request["destination"])?);
    let entry = droppable(warehouse, kind, &source).await?;
    let (bucket, new) = (warehouse.bucket, destination.namespace.folder() + &destination.name);
    warehouse.trace.audit(|record| record.handle_other("IcebergNewName", (bucket, new.as_str()), None, None));
    namespaces::authorise_change(warehouse, &destination.namespace).await?;
    let change =
        |index: &mut Index| take(index, &source, &entry).and_then(|()| index.add_renamed(&destination, entry.clone()));
    warehouse.change_index(&destination.namespace, change).await
}

/// Drops a table or a view. A purge then deletes its files.
pub(super) async fn remove(warehouse: &mut Warehouse<'_>, kind: Kind, name: &Name) -> CatalogResult<()> {
    let purges = warehouse.head.query.get("purgeRequested").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    let entry = droppable(warehouse, kind, name).await?;
    let prefix = entry.location.prefix();
    if purges {
        Box::pin(ownership::check_purge(warehouse, name, &entry)).await?;
    }
    warehouse.change_index(&name.namespace, |index| take(index, name, &entry)).await?;
    if !purges {
        return Ok(());
    }
    let bucket = warehouse.bucket;
    warehouse.trace.audit(|record| record.handle_other("IcebergPurge", (bucket, prefix.as_str()), None, None));
    purge(warehouse, &prefix).await.map_err(|error| CatalogError {
        message: format!("The table is dropped, but files remain in {prefix}: {}", error.message),
        ..error
    })
}

/// Deletes the current objects below a prefix, each with the caller's grant.
async fn purge(warehouse: &mut Warehouse<'_>, prefix: &str) -> CatalogResult<()> {
    let mut walk = Walk::new(prefix, PURGED_AT_ONCE);
    while let Some(objects) = walk.next(warehouse).await? {
        let mut grants: Vec<Grant> = Vec::new();
        for (key, _) in &objects {
            grants.push(warehouse.authorise(Action::DeleteObject, key, None).await?);
        }
        if let Some(meter) = &mut warehouse.trace.meter {
            meter.batch(grants.len(), 0).await;
        }
        let mut deletes = JoinSet::new();
        for grant in grants {
            let store = warehouse.store.clone();
            deletes.spawn(async move { (whole::delete(&store, &grant, None).await, grant) });
        }
        let mut outcome = Ok(());
        while let Some(ended) = deletes.join_next().await {
            let (deleted, grant) = ended.map_err(|error| S3Error::from(Code::InternalError).because(error))?;
            warehouse.record_deletion(grant.key().unwrap_or_default(), deleted.as_ref().err());
            outcome = outcome.and(deleted);
        }
        outcome?;
    }
    Ok(())
}
