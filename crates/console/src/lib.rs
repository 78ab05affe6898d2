//! The admin socket: the admin API, and the web console on top of it.
//!
//! A [`Console`] is a process of its own beside the cluster. It holds an operator's certificate, and lets people and services
//! use a part of what that may do. Each request of the API is a row of one table, which says its path, the role that it
//! needs and the operator's command that it runs. The OpenAPI description is made from that table, and the pages call
//! nothing else.
//!
//! Nobody gets in with a password alone: people give a one-time code too, and services show a certificate.
//!
//! Read `operations` for the API, `sign_in` for who gets a session, `pages` for what a browser is shown. The cluster, the files
//! and the clock are arguments: see [`World`].

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod accounts;
mod api;
mod capacity;
mod console;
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
mod world;

pub use console::Console;
pub use openapi::description;
pub use server::Server;
pub use world::{Commands, Files, World};
