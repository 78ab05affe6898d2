//! The Iceberg REST catalog, which shares the S3 endpoint. `crates/tables/DESIGN.md` explains its objects.
//!
//! `request` takes a request from its route to its answer. The endpoints reach objects only through a `Warehouse`,
//! which asks for the same grants as an S3 request.

mod commits;
mod creations;
mod current;
mod entries;
mod error;
pub(crate) mod index_cache;
mod namespaces;
mod overtaken;
mod ownership;
mod request;
mod routes;
mod tokens;
pub(crate) mod turns;
mod walk;
mod warehouse;

pub(crate) use request::answer;
pub(crate) use routes::is_for_catalog;
