//! The `Driver` trait, which injects faults into a cluster and heals them. Whichever driver it is, a fault ends by
//! itself without the process that ordered it.
//!
//! | driver | acts by | a fault is ended by |
//! | --- | --- | --- |
//! | `local` | requests to the keeper, the process that runs the cluster | the keeper, the kernel, the disk's server |
//! | `ssh` | a script on the node's machine | a timer on that machine |
//! | `admin` | nothing: scenarios give operator's commands | the cluster |

pub(crate) mod founding;
pub(crate) mod keeper;
pub(crate) mod local;
mod script;
mod supervisor;

use crate::cluster::{Cluster, DriverName};
use crate::error::Result;
use crate::fault::{Fault, Healed};
use std::time::Duration;

pub(crate) trait Driver {
    /// Refuses machines that are not those of the cluster.
    fn check_machines(&self) -> Result<()> {
        Ok(())
    }

    /// Begins a fault that ends after `lasts` at the latest, and returns its number.
    fn inject(&mut self, fault: &Fault, lasts: Duration) -> Result<u64>;

    /// Returns how many packets or requests a fault has hit so far, if the driver can tell.
    fn hits(&self, _number: u64) -> Option<u64> {
        None
    }

    /// Ends a fault. One that has expired is no error.
    fn heal(&mut self, number: u64) -> Result<Healed>;

    /// Ends every fault, also those of other processes.
    fn heal_all(&mut self) -> Result<()>;

    /// Describes the faults that are in force.
    fn faults(&mut self) -> Result<Vec<String>>;
}

/// Returns the driver of a cluster. For a local one, the calling thread moves into its network for good.
pub(crate) fn open(cluster: &Cluster) -> Result<Box<dyn Driver>> {
    Ok(match cluster.driver {
        DriverName::Local => Box::new(local::Local::enter(&cluster.folder)?),
        DriverName::Ssh | DriverName::Admin => Box::new(script::Scripts::new(cluster)),
    })
}
