//! Storage classes in requests: a cluster takes those that its operators have mapped to a pool.

use crate::error::{Code, S3Result};
use plinth_protocol::cluster::pools::Pools;
use plinth_protocol::object::class::StorageClass;

/// The header that names an object's class.
pub(crate) const HEADER: &str = "x-amz-storage-class";

/// Reads the name of a class.
///
/// # Errors
/// `InvalidStorageClass` unless the cluster offers it.
pub(crate) fn offered(pools: &Pools, name: &str) -> S3Result<StorageClass> {
    name.parse().ok().filter(|class| pools.mapping(*class).is_some()).ok_or_else(|| {
        let names: Vec<&str> = pools.mappings().map(|mapping| mapping.class.name()).collect();
        let text = format!(
            "The storage classes of this cluster, for x-amz-storage-class and for rules, are: {}.",
            names.join(", ")
        );
        Code::InvalidStorageClass.with(text).element("StorageClassRequested", name)
    })
}
