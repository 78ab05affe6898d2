//! The real environment in which this binary runs its nodes: the system's clock, disks, threads, files and databases.

use plinth_meta::Env;
use plinth_node::clock::wall_clock_ms;
use plinth_node::config::Config;
use plinth_state::RocksDatabases;
use plinth_state::store::rocks::WRITE_BUFFERS_BYTES;
use std::sync::Arc;

/// The unflushed rows of many shards may take one part in so many of the node's memory.
const BUFFERS_SHARE: u64 = 16;

/// Returns the system's clock, disks, threads, files and databases, as a node's configuration bounds them.
pub fn system(config: &Config) -> Env {
    let cache_bytes = config.meta.cache_bytes as usize;
    let buffers_bytes = WRITE_BUFFERS_BYTES.max((plinth_node::machine_facts::memory_bytes() / BUFFERS_SHARE) as usize);
    let databases = Arc::new(RocksDatabases::new(cache_bytes, buffers_bytes));
    Env { databases, ..Env::system(Arc::new(wall_clock_ms), cache_bytes) }
}
