//! The support table: says how the gateway treats each S3 operation, header, query parameter and XML element.
//!
//! Each of these is listed as implemented, harmless or refused. The principle is to refuse anything unimplemented that
//! a client could rely on, and to accept anything harmless. The router, the checks and the published matrix all read
//! the same rows. An unlisted name that looks like part of the API (`x-amz-*`, `x-plinth-*`, an XML element) is refused
//! too.

mod documents;
mod ignored;
mod table;
mod vocabulary;

use http::{HeaderName, HeaderValue, header};
use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use crate::error::{Code, S3Error, S3Result};
use crate::http::head::{Entry, Head};
use crate::xml::Element;
pub use documents::*;
pub use ignored::without_ignored;
pub use table::{
    CONTROL_OPERATIONS, HEADERS, HeaderRow, OPERATIONS, OperationRow, PARAMETERS, ParameterRow, SUBRESOURCES,
};
pub use vocabulary::{Authentication, Level, Needs, Operation, ResourceKind, Support, Values};

impl Operation {
    /// Returns the name as in S3's API reference; also the `api` label of metrics.
    pub fn name(self) -> &'static str {
        OPERATIONS
            .iter()
            .chain(CONTROL_OPERATIONS)
            .find(|row| row.operation == Some(self))
            .map_or("Unknown", |row| row.name)
    }
}

/// Finds the row of a request's operation.
///
/// # Errors
/// `InvalidArgument` for several subresources at once (A2), `MethodNotAllowed` for a method that
/// the resource does not have.
pub fn route(head: &Head) -> S3Result<&'static OperationRow> {
    if head.entry == Entry::Control {
        let found = CONTROL_OPERATIONS.iter().find(|row| head.target.bucket.is_some() && row.method == head.method);
        return found
            .ok_or_else(|| Code::NotImplemented.with("Of S3 Control, only the tags of buckets are implemented."));
    }
    let level = match (&head.target.bucket, &head.target.key) {
        (None, _) => Level::Service,
        (Some(_), None) => Level::Bucket,
        (Some(_), Some(_)) => Level::Object,
    };
    // A preflight has the URL of the request that it asks about.
    let subresource = if head.method == http::Method::OPTIONS { None } else { subresource(head)? };
    let method = head.method.as_str();
    let candidates = OPERATIONS.iter().filter(|row| {
        row.level == level
            && row.method == method
            && row.subresource == subresource
            && row.header.is_none_or(|name| head.has(name))
            && row.parameter.is_none_or(|(name, value)| head.query.get(name) == Some(value))
    });
    // The row with the most conditions wins: a copy is a PUT with one header more.
    let found = candidates.max_by_key(|row| (row.header.is_some(), row.parameter.is_some()));
    match (found, subresource) {
        (Some(row), _) => Ok(row),
        (None, Some(name @ ("uploads" | "versions"))) if level == Level::Object && method == "GET" => {
            Code::InvalidRequest.fail(format!("The listing of {name} belongs to a bucket; the path must name no key."))
        }
        (None, Some(name)) if !table::is_used_at(name, level) => {
            Err(S3Error::not_implemented(&format!("The subresource {name} on this resource")))
        }
        (None, _) => Err(S3Error::from(Code::MethodNotAllowed)
            .header(header::ALLOW, allowed_methods(level, subresource))
            .element("Method", method.to_owned())
            .element("ResourceType", format!("{level:?}").to_uppercase())),
    }
}

/// Lists the methods of a resource, as every 405 must (RFC 9110, section 15.5.6).
fn allowed_methods(level: Level, subresource: Option<&str>) -> HeaderValue {
    let rows = OPERATIONS.iter().filter(|row| row.level == level && row.subresource == subresource);
    let methods: BTreeSet<&str> = rows.map(|row| row.method).collect();
    HeaderValue::try_from(Vec::from_iter(methods).join(", ")).expect("methods are tokens")
}

fn subresource(head: &Head) -> S3Result<Option<&'static str>> {
    let mut found: Option<&'static str> = None;
    for (name, _) in head.query.pairs() {
        let Some(name) = table::SUBRESOURCES.iter().find(|known| **known == name) else { continue };
        match found {
            Some(first) if first != *name => {
                return Err(S3Error::argument(
                    "ResourceType",
                    name,
                    format!("Conflicting query string parameters: {first}, {name}"),
                ));
            }
            _ => found = Some(name),
        }
    }
    Ok(found)
}

/// Checks a request against the tables: operation, headers, query parameters. [`without_ignored`] comes first.
///
/// # Errors
/// The code of the first row that refuses, naming the word.
pub fn check(head: &Head, row: &'static OperationRow) -> S3Result<Operation> {
    let operation = match (row.support, row.operation) {
        (Support::Refused(Code::NotImplemented), _) => return Err(S3Error::not_implemented(row.name)),
        (Support::Refused(code), _) => return Err(code.into()),
        (_, Some(operation)) => operation,
        (_, None) => return Err(S3Error::not_implemented(row.name)),
    };
    for name in head.headers.keys() {
        check_header(head, name.as_str(), operation)?;
    }
    let mut seen: Vec<&str> = Vec::new();
    for (name, value) in head.query.pairs() {
        let folded = name.to_ascii_lowercase();
        if folded.starts_with("x-amz-") {
            // A signed parameter counts as the header of its name.
            if !table::SIGNATURE_PARAMETERS.contains(&folded.as_str()) {
                check_header(head, &folded, operation)?;
            }
            continue;
        }
        let Some(row) = PARAMETERS.iter().find(|row| row.name == name) else { continue };
        if seen.contains(&name) {
            return Err(S3Error::argument(name, value, "The parameter stands twice."));
        }
        seen.push(name);
        let applies = row.operations.is_empty() || row.operations.contains(&operation);
        match row.support {
            Support::Refused(Code::NotImplemented) => return Err(not_here("parameter", name, operation)),
            Support::Refused(code) => return Err(code.into()),
            Support::Implemented if name == "partNumber" && operation == Operation::PutObject => {
                return Err(S3Error::argument(name, value, "A part needs an uploadId."));
            }
            Support::Implemented if !applies => return Err(not_here("parameter", name, operation)),
            Support::Implemented | Support::Harmless => {}
        }
    }
    Ok(operation)
}

fn not_here(kind: &str, name: &str, operation: Operation) -> S3Error {
    Code::NotImplemented
        .with(format!("The {kind} {name} is not implemented for {}.", operation.name()))
        .element("Header", name)
}

/// Exact names by hash: a request has a dozen headers, the table many dozens.
static EXACT: LazyLock<HashMap<&'static str, &'static HeaderRow>> =
    LazyLock::new(|| HEADERS.iter().filter(|row| !row.name.ends_with('*')).map(|row| (row.name, row)).collect());
static PREFIXES: LazyLock<Vec<(&'static str, &'static HeaderRow)>> =
    LazyLock::new(|| HEADERS.iter().filter_map(|row| Some((row.name.strip_suffix('*')?, row))).collect());

fn find_header(name: &str) -> Option<&'static HeaderRow> {
    let exact = EXACT.get(name).copied();
    exact.or_else(|| PREFIXES.iter().find(|(prefix, _)| name.starts_with(prefix)).map(|(_, row)| *row))
}

fn check_header(head: &Head, name: &str, operation: Operation) -> S3Result<()> {
    let Some(row) = find_header(name) else {
        let ours = name.starts_with("x-amz-") || name.starts_with("x-plinth-");
        return if ours { Err(not_here("header", name, operation)) } else { Ok(()) };
    };
    match row.support {
        // Such a client falls back to plain HTTP when it is told so.
        Support::Refused(_) if name == "x-amz-rdma-token" => Err(not_here("header", name, operation)
            .header(HeaderName::from_static("x-amz-rdma-reply"), HeaderValue::from_static("501"))),
        Support::Refused(Code::NotImplemented) => Err(not_here("header", name, operation)),
        Support::Refused(code) => {
            Err(code.with(format!("{} The header {name} is not supported.", code.text())).element("Header", name))
        }
        Support::Harmless => Ok(()),
        Support::Implemented if !row.is_known_to(operation) => Err(match row.elsewhere {
            Code::NotImplemented => not_here("header", name, operation),
            code => {
                code.with(format!("The header {name} is not valid for {}.", operation.name())).element("Header", name)
            }
        }),
        Support::Implemented => match row.values {
            Values::Any => Ok(()),
            Values::OneOf(values, code) => {
                let value = head.header(name)?.unwrap_or_default();
                if values.contains(&value.as_ref()) {
                    return Ok(());
                }
                let text = format!("The value '{value}' of {name} is not one of: {}.", values.join(", "));
                Err(match code {
                    Code::InvalidArgument => S3Error::argument(name, &value, text),

                    _ => code.with(text).element("ArgumentValue", value),
                }
                .element("Header", name))
            }
        },
    }
}

/// Checks a request document: its root, and each element by its path.
///
/// # Errors
/// `MalformedXML` for another root, `NotImplemented` naming an element that is not in the table.
pub fn check_document(root: &Element, document: &Document) -> S3Result<()> {
    if root.name != document.root && !OTHER_ROOTS.contains(&(document.root, &root.name)) {
        return Code::MalformedXML.fail(format!("The root element must be {}.", document.root));
    }
    let mut path = String::new();
    root.children.iter().try_for_each(|child| check_element(child, document, &mut path))
}

fn check_element(element: &Element, document: &Document, path: &mut String) -> S3Result<()> {
    let length = path.len();
    if length > 0 {
        path.push('/');
    }
    path.push_str(&element.name);
    let row = document.elements.iter().find(|row| row.path == path.as_str());
    match row.map(|row| row.support) {
        Some(Support::Implemented | Support::Harmless) => {}
        Some(Support::Refused(code)) if code != Code::NotImplemented => {
            return Err(code.with(format!("{} ({path})", code.text())));
        }
        _ => return Err(S3Error::not_implemented(&format!("The element {}/{path}", document.root))),
    }
    element.children.iter().try_for_each(|child| check_element(child, document, path))?;
    path.truncate(length);
    Ok(())
}

#[cfg(test)]
mod manual_page;
#[cfg(test)]
mod tests;
