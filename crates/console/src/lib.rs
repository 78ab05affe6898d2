//! The admin server: the admin API, and the web console on top of it.
//!
//! A [`Console`] is a separate process beside the cluster. It holds an operator's certificate, and lets users and
//! services exercise a subset of that certificate's rights. Each operation of the API is a row of one table, with its
//! path, the role that it needs and the request of `plinth_admin` that it sends. The OpenAPI description is generated
//! from that table, and the pages call only those operations.
//!
//! A password alone never suffices: users also give a one-time code, and services present a certificate.
//!
//! Read `operations` for the API, `sign_in` for authentication, and `pages` for the web pages. The cluster, the files
//! and the clock are arguments: see [`World`].

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod accounts;
mod answers;
mod api;
mod capacity;
mod console;
mod demo;
mod env;
mod failures;
mod ldap;
mod objects;
mod oidc;
mod openapi;
mod operations;
mod page;
mod pages;
mod password;
mod refusal;
mod routes;
mod server;
mod sessions;
pub mod settings;
mod sign_in;
#[cfg(test)]
mod tests;
mod totp;
mod traffic;

pub use answers::describe as describe_answers;
pub use console::Console;
pub use env::{Commands, Files, Standing, World};
pub use openapi::description;
pub use server::Server;
