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

mod backup;
mod bucket;
mod bucket_cache;
mod bucket_encryption;
mod census;
mod chance;
mod checking;
mod client;
mod cluster_view;
mod compression;
mod config;
mod configuration;
mod copies;
mod counters;
mod damage;
mod decode;
mod delete;
mod deliver;
mod directory;
mod directory_copy;
mod disk;
mod examine;
mod fetch;
mod fill_in;
mod filling;
mod health;
mod hints;
mod holds;
mod import;
mod kek_cache;
mod keks;
mod layout;
mod list;
mod majority;
mod map_changes;
mod opening;
mod outbox;
mod read;
mod readers;
mod repack;
mod repair;
mod reseal;
mod route;
#[doc(hidden)]
pub mod saga;
mod sealing;
mod secrets;
mod send;
mod share;
mod snapshots;
mod streak;
mod task;
mod times;
mod unknown_buckets;
mod write;
mod writer_id;
mod writer_lease;

pub use bucket::BucketWalk;
pub use bucket_encryption::BucketEncryption;
pub use checking::{CheckedStripe, StripeKey};
pub use client::Client;
pub use config::{
    CHUNK_BYTES_MAX, ClientConfig, Clock, META_CALLS_MAX, POOL_BYTES_MAX, READ_AHEAD_BYTES_MAX, READ_BYTES_MAX,
    READ_LEAN_BYTES_MAX, REBUILD_BYTES_MAX, RETENTION, SHORT_STRIPES_MAX, SPLIT_BYTES_MIN, STAGED_BYTES_MAX,
    STRIPES_IN_FLIGHT_MAX, WRITE_BYTES_MAX, WRITER_AGE_MAX, WRITER_ROTATION,
};
pub use counters::{CALL_TIME_BOUNDS_US, CallTimes, CounterSnapshot};
pub use damage::MendedPage;
pub use decode::decode_stripe;
pub use deliver::Delivery;
pub use directory::DIRECTORY_AGE_MAX;
pub use examine::Examined;
pub use fill_in::{Unfilled, Worker};
pub use import::StoredWriter;
pub use keks::{KEK_DESTROYED, KEK_KEEP_MAX};
pub use list::BUCKET_NOT_READY;
pub use read::ObjectReader;
pub use reseal::Resealing;
pub use sealing::{CustomerKey, DataKey, Kek, Protection};
pub use share::Tenant;
pub use snapshots::for_root_alone;
pub use write::{ObjectWriter, Storing};
