//! The integration tests of whole simulated clusters, in one program.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)]

mod bucket_saga;
mod clocks;
mod cluster;
mod garbage;
mod keks;
mod links;
mod moves;
mod objects;
mod packs;
mod pull;
mod recoveries;
mod rewrites;
mod rotating;
mod s3;
mod scale;
mod swarm;
mod tokens;
mod world;
