//! The cluster's client library: it puts and gets objects across metadata nodes and storage nodes.
//!
//! A [`Client`] keeps a current copy of the cluster map, finds the leader of the Raft group that owns a key, and
//! retries a request under one id until it is answered. An [`ObjectWriter`] turns an object's bytes into stripes: it
//! copies them once into frames, erasure-codes them while they are in the processor's cache, sends the fragments to the
//! disks of a placement group, and returns at the write quorum. An [`ObjectReader`] reads only the frames of a range
//! and verifies each. It rebuilds a missing, slow or corrupt fragment from any k others.
//!
//! Read `route` for requests to the metadata, `layout` and `filling` for how a stripe is laid out and built, `sealing`
//! and `keks` for encryption, `send` for the write quorum, `fetch` for degraded and hedged reads, and `share` for the
//! memory budgets.

pub mod audit;
mod backup;
mod bucket;
mod census;
mod client;
mod cluster;
mod config;
mod counters;
mod events;
mod gc;
mod geometry;
mod iam;
mod keys;
mod packs;
mod read;
mod repair;
mod replication;
pub mod rewrites;
mod rng;
mod route;
mod share;
mod site;
mod task;
mod usage;
mod write;

pub use crate::iam::directory::DIRECTORY_AGE_MAX;
pub use crate::keys::bucket_encryption::BucketEncryption;
pub use crate::keys::keks::{KEK_DESTROYED, KEK_KEEP_MAX};
pub use crate::keys::reseal::Resealing;
pub use crate::keys::sealing::{CustomerKey, DataKey, Kek, Protection};
pub use backup::checking::{CheckedStripe, StripeKey};
pub use backup::import::StoredWriter;
pub use bucket::BucketWalk;
pub use bucket::forgotten::Forgotten;
pub use bucket::list::BUCKET_NOT_READY;
#[doc(hidden)]
pub use bucket::saga;
pub use bucket::snapshots::for_root_alone;
pub use client::Client;
pub use config::{
    CHUNK_BYTES_MAX, ClientConfig, Clock, META_CALLS_MAX, POOL_BYTES_MAX, READ_AHEAD_BYTES_MAX, READ_BYTES_MAX,
    READ_LEAN_BYTES_MAX, REBUILD_BYTES_MAX, RETENTION, SHORT_STRIPES_MAX, STAGED_BYTES_MAX, STRIPES_IN_FLIGHT_MAX,
    WRITE_BYTES_MAX, WRITER_AGE_MAX, WRITER_ROTATION,
};
pub use counters::{CALL_TIME_BOUNDS_US, CallTimes, CounterSnapshot};
pub use geometry::stripe_disk_bytes;
pub use packs::{Copied, Listed, PackPlan, RowlessPack};
pub use plinth_iam::secret::WrappingKey;
pub use read::ObjectReader;
pub use read::decode::decode_stripe;
pub use repair::damage::MendedPage;
pub use repair::examine::Examined;
pub use repair::fill_in::{Filled, Unfilled, Worker};
pub use share::{RESERVE_PART, Tenant};
pub use site::follow::Standby;
pub use site::read::{CopyReader, ReadCopy};
pub use usage::{Grain, Month};
pub use write::deliver::Delivery;
pub use write::{ObjectWriter, Storing};
