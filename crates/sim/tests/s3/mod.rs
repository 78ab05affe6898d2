//! Tests of the S3 API over a real socket, against a whole cluster. A test's name begins with the id of the statement
//! in `docs/s3.md` that it proves.
//!
//! These are the gateway's tests. They are here because `plinth-gateway` can't take `plinth-sim`: it is on a lower layer.

mod acls;
mod auth;
mod callers;
mod client;
mod cluster;
mod conformance;
mod copies;
mod cors;
mod deliveries;
mod encryption;
mod events;
mod extensions;
mod forms;
mod http;
mod keys;
mod lifecycle;
mod lists;
mod locks;
mod multipart;
mod objects;
mod policies;
mod proxies;
mod remote;
mod replication;
mod resealing;
mod restores;
mod routes;
mod snapshots;
mod tags;
mod versions;
mod websites;
mod writes;
