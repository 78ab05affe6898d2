//! The endpoints of the catalog, and what a request's path names.

use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use plinth_tables::Kind::{self, Table, View};
use plinth_tables::{Index, Name, Namespace};

use super::error::{CatalogError, CatalogResult};
use crate::http::head::{Entry, Head, decode};

/// What the paths of the catalog begin with. No bucket can have this name.
const ROOT: &str = "/_iceberg/";

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Token,
    Config,
    ListNamespaces,
    CreateNamespace,
    LoadNamespace,
    DropNamespace,
    SetProperties,
    List(Kind),
    Create(Kind),
    Register(Kind),
    Load(Kind),
    Exists(Kind),
    Commit(Kind),
    Drop(Kind),
    Rename(Kind),
    Credentials,
    Metrics,
}

/// An endpoint, its name in logs, metrics and the audit trail, and its method and path in the specification.
type Row = (Endpoint, &'static str, &'static str);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    (Endpoint::Token, "IcebergGetToken", "POST /v1/oauth/tokens"),
    (Endpoint::Config, "IcebergGetConfig", "GET /v1/config"),
    (Endpoint::ListNamespaces, "IcebergListNamespaces", "GET /v1/{prefix}/namespaces"),
    (Endpoint::CreateNamespace, "IcebergCreateNamespace", "POST /v1/{prefix}/namespaces"),
    (Endpoint::LoadNamespace, "IcebergLoadNamespace", "GET /v1/{prefix}/namespaces/{namespace}"),
    (Endpoint::LoadNamespace, "IcebergNamespaceExists", "HEAD /v1/{prefix}/namespaces/{namespace}"),
    (Endpoint::DropNamespace, "IcebergDropNamespace", "DELETE /v1/{prefix}/namespaces/{namespace}"),
    (Endpoint::SetProperties, "IcebergUpdateProperties", "POST /v1/{prefix}/namespaces/{namespace}/properties"),
    (Endpoint::List(Table), "IcebergListTables", "GET /v1/{prefix}/namespaces/{namespace}/tables"),
    (Endpoint::Create(Table), "IcebergCreateTable", "POST /v1/{prefix}/namespaces/{namespace}/tables"),
    (Endpoint::Register(Table), "IcebergRegisterTable", "POST /v1/{prefix}/namespaces/{namespace}/register"),
    (Endpoint::Load(Table), "IcebergLoadTable", "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}"),
    (Endpoint::Exists(Table), "IcebergTableExists", "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}"),
    (Endpoint::Commit(Table), "IcebergUpdateTable", "POST /v1/{prefix}/namespaces/{namespace}/tables/{table}"),
    (Endpoint::Drop(Table), "IcebergDropTable", "DELETE /v1/{prefix}/namespaces/{namespace}/tables/{table}"),
    (Endpoint::Rename(Table), "IcebergRenameTable", "POST /v1/{prefix}/tables/rename"),
    (Endpoint::Credentials, "IcebergLoadCredentials", "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}/credentials"),
    (Endpoint::Metrics, "IcebergReportMetrics", "POST /v1/{prefix}/namespaces/{namespace}/tables/{table}/metrics"),
    (Endpoint::List(View), "IcebergListViews", "GET /v1/{prefix}/namespaces/{namespace}/views"),
    (Endpoint::Create(View), "IcebergCreateView", "POST /v1/{prefix}/namespaces/{namespace}/views"),
    (Endpoint::Register(View), "IcebergRegisterView", "POST /v1/{prefix}/namespaces/{namespace}/register-view"),
    (Endpoint::Load(View), "IcebergLoadView", "GET /v1/{prefix}/namespaces/{namespace}/views/{view}"),
    (Endpoint::Exists(View), "IcebergViewExists", "HEAD /v1/{prefix}/namespaces/{namespace}/views/{view}"),
    (Endpoint::Commit(View), "IcebergReplaceView", "POST /v1/{prefix}/namespaces/{namespace}/views/{view}"),
    (Endpoint::Drop(View), "IcebergDropView", "DELETE /v1/{prefix}/namespaces/{namespace}/views/{view}"),
    (Endpoint::Rename(View), "IcebergRenameView", "POST /v1/{prefix}/views/rename"),
];

/// Says whether a request is for the catalog. Below a bucket's own host, the same path is a key.
pub(crate) fn is_for_catalog(head: &Head) -> bool {
    head.raw_path.starts_with(ROOT) && !head.is_virtual_host && head.entry == Entry::Api
}

/// Returns the endpoints of a warehouse, as `config` lists them.
pub(super) fn listed() -> Vec<&'static str> {
    ROWS.iter().map(|(_, _, pattern)| *pattern).filter(|pattern| pattern.contains("{prefix}")).collect()
}

/// Returns the path of the endpoint that renews a table's credentials.
pub(super) fn credentials_path(bucket: &str, name: &Name) -> String {
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let namespace = encoded(&name.namespace.levels().join("\u{1f}"));
    format!("{ROOT}v1/{bucket}/namespaces/{namespace}/tables/{}/credentials", encoded(&name.name))
}

/// A request's endpoint, and the parameters in its path.
pub(super) struct Route {
    pub endpoint: Endpoint,
    pub operation: &'static str,
    /// The warehouse, the namespace and the name, as far as the path has them.
    parameters: Vec<String>,
    /// The same, with each bare plus sign as itself. Older Java clients mean a space by one, and those of Rust and Go do not.
    literal: Vec<String>,
}

impl Route {
    /// Finds the endpoint of a request for the catalog.
    pub fn find(head: &Head) -> CatalogResult<Route> {
        let sent: Vec<&str> = head.raw_path.strip_prefix(ROOT).unwrap_or_default().split('/').collect();
        for &(endpoint, operation, pattern) in ROWS {
            let (method, path) = pattern.split_once(" /").unwrap_or_default();
            let pairs = || path.split('/').zip(sent.iter().copied());
            if head.method == method
                && path.split('/').count() == sent.len()
                && pairs().all(|(wanted, part)| wanted == part || wanted.starts_with('{'))
            {
                let decoded = |plus_is_space| {
                    let parameters = pairs().filter(|(wanted, _)| wanted.starts_with('{'));
                    parameters.map(|(_, it)| decode(it, plus_is_space)).collect::<Result<_, _>>()
                };
                return Ok(Route { endpoint, operation, parameters: decoded(true)?, literal: decoded(false)? });
            }
        }
        let message = "The catalog has no such endpoint. GET /_iceberg/v1/config lists them.";
        Err(CatalogError::new(StatusCode::NOT_ACCEPTABLE, "UnsupportedOperationException", message))
    }

    /// Returns whether its path has a plus sign that may stand for a space.
    pub fn is_ambiguous(&self) -> bool {
        self.parameters != self.literal
    }

    /// Takes the reading of each plus sign under which the index has the namespace or the name.
    pub fn resolve(&mut self, index: &Index) -> CatalogResult<()> {
        let has = |parameters: &[String]| {
            let namespace = Namespace::try_from(parameters[1].clone()).ok();
            let entries = namespace.and_then(|namespace| index.entries(&namespace).ok());
            entries.is_some_and(|entries| parameters.get(2).is_none_or(|name| entries.contains_key(name)))
        };
        for at in 1..self.parameters.len() {
            let mut other = self.parameters.clone();
            other[at] = self.literal[at].clone();
            if other != self.parameters && has(&other[..=at]) {
                // Releases before 0.5.0 could create both.
                if has(&self.parameters[..=at]) {
                    return Err(CatalogError::invalid(
                        "Two names have this path. Send a space as %20, and a plus sign as %2B.",
                    ));
                }
                self.parameters = other;
            }
        }
        Ok(())
    }

    /// Returns the name of a table that does not exist yet. The identifier in the request's body says what a plus sign means.
    pub fn new_name(&self, stated: Option<&str>) -> CatalogResult<Name> {
        let literal = stated.filter(|name| self.literal.get(2).is_some_and(|literal| literal == name));
        Ok(Name::new(self.namespace()?, literal.unwrap_or(self.parameter(2)))?)
    }

    fn parameter(&self, at: usize) -> &str {
        self.parameters.get(at).map_or("", String::as_str)
    }

    /// Returns the name of the warehouse's bucket, or an empty one.
    pub fn bucket<'a>(&'a self, head: &'a Head) -> &'a str {
        match head.query.get("warehouse").filter(|_| self.endpoint == Endpoint::Config) {
            Some(warehouse) => warehouse.strip_prefix("s3://").unwrap_or(warehouse).trim_end_matches('/'),
            None => self.parameter(0),
        }
    }

    /// Returns the namespace in the path.
    pub fn namespace(&self) -> CatalogResult<Namespace> {
        Ok(Namespace::try_from(self.parameter(1).to_owned())?)
    }

    /// Returns the table or the view in the path.
    pub fn name(&self) -> CatalogResult<Name> {
        Ok(Name::new(self.namespace()?, self.parameter(2))?)
    }
}
