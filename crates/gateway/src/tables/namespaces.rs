//! The endpoints of namespaces. A change of one needs the right to write the key of its folder.

use http::StatusCode;
use plinth_iam::Action;
use plinth_tables::json::field;
use plinth_tables::{Error, Index, LOCATION_PROPERTY, Namespace, Properties};
use serde_json::{Value, json};
use std::collections::BTreeSet;

use super::error::{CatalogError, CatalogResult};
use super::warehouse::Warehouse;
use crate::error::{Code, S3Error};
use crate::http::head::decode;

/// Reads the field `namespace` of a request.
pub(super) fn named_in(request: &Value) -> CatalogResult<Namespace> {
    Ok(Namespace::of(&field::<Vec<&str>>(request, "namespace")?)?)
}

/// Returns the key that stands for a namespace in policies: the folder of its new tables.
pub(super) fn folder_in(index: &Index, namespace: &Namespace) -> String {
    index.folder(namespace).unwrap_or_else(|_| namespace.folder())
}

/// Authorises a change of a namespace, which need not exist yet.
pub(super) async fn authorise_change(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<()> {
    let folder = folder_in(&warehouse.index().await?.index, namespace);
    warehouse.authorise(Action::PutObject, &folder, None).await?;
    Ok(())
}

/// Authorises the old and the new folder of each namespace that a change moves. Otherwise a caller could have other people's new
/// tables land where the caller can read them.
async fn authorise_moves<T>(
    warehouse: &mut Warehouse<'_>,
    namespace: &Namespace,
    change: impl Fn(&mut Index) -> plinth_tables::Result<T>,
) -> CatalogResult<()> {
    let before = warehouse.index().await?;
    let _reservation = warehouse.reserve(before.bytes)?;
    let mut after = before.index.clone();
    change(&mut after)?;
    for member in Vec::from_iter(after.within(namespace)) {
        let folders = [&before.index, &after].map(|index| folder_in(index, member));
        if folders[0] != folders[1] {
            for folder in &folders {
                warehouse.authorise(Action::PutObject, folder, None).await?;
            }
        }
    }
    Ok(())
}

/// Returns whether the caller may use a namespace, one below it, or anything in them.
async fn is_visible(warehouse: &mut Warehouse<'_>, index: &Index, namespace: &Namespace) -> CatalogResult<bool> {
    let family: Vec<&Namespace> = index.within(namespace).collect();
    for member in family {
        let folder = folder_in(index, member);
        if warehouse.allows(Action::GetObject, &folder).await? || warehouse.allows(Action::PutObject, &folder).await? {
            return Ok(true);
        }
        for entry in index.entries(member)?.values() {
            if warehouse.allows(Action::GetObject, &entry.location.pointer_key()).await? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Finds the namespace that the parameter `parent` names. PyIceberg encodes it twice.
fn parent_in(index: &Index, text: &str) -> CatalogResult<Namespace> {
    let found = |text: String| Namespace::try_from(text).ok().filter(|it| index.properties(it).is_ok());
    let parent = found(text.to_owned()).or_else(|| found(decode(text, false).ok()?));
    Ok(parent.ok_or_else(|| Error::NoNamespace(text.replace('\u{1f}', ".")))?)
}

/// Lists the namespaces at the top, or directly in another one. As the specification allows, there is only one page.
pub(super) async fn list(warehouse: &mut Warehouse<'_>) -> CatalogResult<Value> {
    let stored = warehouse.index().await?;
    let parent = warehouse.head.query.get("parent").filter(|text| !text.is_empty());
    let parent = parent.map(|text| parent_in(&stored.index, text)).transpose()?;
    let children: Vec<&Namespace> = stored.index.namespaces().filter(|it| it.parent() == parent).collect();
    let mut visible = Vec::new();
    for child in children {
        if is_visible(warehouse, &stored.index, child).await? {
            visible.push(child.levels());
        }
    }
    Ok(json!({ "namespaces": visible }))
}

fn described(bucket: &str, index: &Index, namespace: &Namespace) -> plinth_tables::Result<Value> {
    let mut properties = index.properties(namespace)?.clone();
    if let Ok(folder) = index.folder(namespace) {
        // Old Trino makes the locations of its tables from this.
        let url = format!("s3://{bucket}/{}", folder.trim_end_matches('/'));
        properties.entry(LOCATION_PROPERTY.into()).or_insert(url);
    }
    Ok(json!({ "namespace": namespace.levels(), "properties": properties }))
}

/// Returns the locations in ASCII for the levels of a new namespace that have other letters. A level keeps its letters if the
/// caller's rights are only for those.
async fn ascii_locations(
    warehouse: &mut Warehouse<'_>,
    namespace: &Namespace,
) -> CatalogResult<Vec<(Namespace, Properties)>> {
    let stored = warehouse.index().await?;
    let mut new = Vec::from_iter(std::iter::successors(Some(namespace.clone()), Namespace::parent));
    new.retain(|level| stored.index.properties(level).is_err());
    let mut placed = Vec::new();
    if new.iter().all(|level| level.folder().is_ascii()) {
        return Ok(placed);
    }
    let _reservation = warehouse.reserve(stored.bytes)?;
    let mut index = stored.index.clone();
    while let Some(level) = new.pop() {
        if let Some(location) = index.ascii_location(&level)
            && warehouse.allows(Action::PutObject, &location.prefix()).await?
        {
            let properties = Properties::from([(LOCATION_PROPERTY.into(), location.url(warehouse.bucket))]);
            index.add_namespace(&level, properties.clone())?;
            placed.push((level, properties));
        }
    }
    Ok(placed)
}

/// Returns a namespace with its properties.
pub(super) async fn load(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<Value> {
    let stored = warehouse.index().await?;
    let answer = described(warehouse.bucket, &stored.index, namespace)?;
    if !is_visible(warehouse, &stored.index, namespace).await? {
        return Err(S3Error::from(Code::AccessDenied).into());
    }
    Ok(answer)
}

/// Creates a namespace.
pub(super) async fn create(warehouse: &mut Warehouse<'_>, request: &Value) -> CatalogResult<Value> {
    let namespace = named_in(request)?;
    let properties = field::<Option<Properties>>(request, "properties")?.unwrap_or_default();
    warehouse.name_subject(namespace.folder());
    authorise_change(warehouse, &namespace).await?;
    let placed = ascii_locations(warehouse, &namespace).await?;
    let bucket = warehouse.bucket;
    let add = |index: &mut Index| {
        let mut own = Properties::new();
        for (level, location) in &placed {
            if *level == namespace {
                own = location.clone();
            } else if index.properties(level).is_err() {
                index.add_namespace(level, location.clone())?;
            }
        }
        own.extend(properties.clone());
        index.add_namespace(&namespace, own)?;
        described(bucket, index, &namespace)
    };
    authorise_moves(warehouse, &namespace, add).await?;
    warehouse.change_index(&namespace, add).await
}

/// Drops an empty namespace.
pub(super) async fn remove(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<()> {
    authorise_change(warehouse, namespace).await?;
    warehouse.change_index(namespace, |index| index.remove_namespace(namespace)).await
}

/// Sets and removes properties of a namespace.
pub(super) async fn set_properties(
    warehouse: &mut Warehouse<'_>,
    namespace: &Namespace,
    request: &Value,
) -> CatalogResult<Value> {
    let updates = field::<Option<Properties>>(request, "updates")?.unwrap_or_default();
    let removals = field::<Option<BTreeSet<String>>>(request, "removals")?.unwrap_or_default();
    if let Some(both) = removals.iter().find(|name| updates.contains_key(*name)) {
        let message = format!("The property {both} is both set and removed.");
        return Err(CatalogError::new(StatusCode::UNPROCESSABLE_ENTITY, "UnprocessableEntityException", &message));
    }
    authorise_change(warehouse, namespace).await?;
    let change = |index: &mut Index| -> plinth_tables::Result<Value> {
        let mut properties = index.properties(namespace)?.clone();
        let (removed, missing): (Vec<&String>, Vec<&String>) =
            removals.iter().partition(|name| properties.remove(*name).is_some());
        properties.extend(updates.clone());
        index.set_properties(namespace, properties)?;
        Ok(json!({ "updated": Vec::from_iter(updates.keys()), "removed": removed, "missing": missing }))
    };
    authorise_moves(warehouse, namespace, change).await?;
    warehouse.change_index(namespace, change).await
}
