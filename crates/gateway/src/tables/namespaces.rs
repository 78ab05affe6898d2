//! The endpoints of namespaces. A change of one needs the right to write the key of its folder.

use http::StatusCode;
use plinth_iam::Action;
use plinth_tables::json::field;
use plinth_tables::{Error, Index, Namespace, Properties};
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

/// Authorises a change of a namespace.
pub(super) async fn authorise_change(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<()> {
    warehouse.authorise(Action::PutObject, &namespace.folder(), None).await?;
    Ok(())
}

/// Returns whether the caller may use a namespace, one below it, or anything in them.
async fn is_visible(warehouse: &mut Warehouse<'_>, index: &Index, namespace: &Namespace) -> CatalogResult<bool> {
    let family: Vec<&Namespace> = index.within(namespace).collect();
    for member in family {
        let folder = member.folder();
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

fn described(warehouse: &Warehouse<'_>, namespace: &Namespace, mut properties: Properties) -> Value {
    // Old Trino makes the locations of its tables from this.
    properties.entry("location".into()).or_insert_with(|| warehouse.url(namespace.folder().trim_end_matches('/')));
    json!({ "namespace": namespace.levels(), "properties": properties })
}

/// Returns a namespace with its properties.
pub(super) async fn load(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<Value> {
    let stored = warehouse.index().await?;
    let properties = stored.index.properties(namespace)?.clone();
    if !is_visible(warehouse, &stored.index, namespace).await? {
        return Err(S3Error::from(Code::AccessDenied).into());
    }
    Ok(described(warehouse, namespace, properties))
}

/// Creates a namespace.
pub(super) async fn create(warehouse: &mut Warehouse<'_>, request: &Value) -> CatalogResult<Value> {
    let namespace = named_in(request)?;
    let properties = field::<Option<Properties>>(request, "properties")?.unwrap_or_default();
    warehouse.name_subject(namespace.folder());
    authorise_change(warehouse, &namespace).await?;
    warehouse.change_index(|index| index.add_namespace(&namespace, properties.clone())).await?;
    Ok(described(warehouse, &namespace, properties))
}

/// Drops an empty namespace.
pub(super) async fn remove(warehouse: &mut Warehouse<'_>, namespace: &Namespace) -> CatalogResult<()> {
    authorise_change(warehouse, namespace).await?;
    warehouse.change_index(|index| index.remove_namespace(namespace)).await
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
    warehouse.change_index(change).await
}
