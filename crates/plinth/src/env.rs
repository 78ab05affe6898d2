//! The real environment in which this binary runs its nodes: the system's clock, disks, threads, files and databases.

use plinth_meta::Env;
use plinth_node::clock::wall_clock_ms;
use plinth_node::config::Config;
use std::sync::Arc;

/// Returns the system's clock, disks, threads, files and databases, as a node's configuration bounds them.
pub fn system(config: &Config) -> Env {
    Env::system(Arc::new(wall_clock_ms), config.meta.cache_bytes as usize)
}
