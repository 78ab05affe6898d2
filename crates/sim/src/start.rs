//! Starts a `World` under the watch of the invariants, so that scripted tests are judged as seeded runs are.

use crate::cluster::{SecondPool, Shape};
use crate::disk::Speed;
use crate::invariant::Watch;
use crate::run_log::Trace;
use crate::world::World;
use crate::world::setup::Setup;
use plinth_meta::MetaLimits;
use plinth_protocol::NodeId;

impl World {
    /// Founds a cluster, and starts all its nodes with their background work.
    ///
    /// The invariants look at it while it runs. If they have found something that nobody has taken by
    /// [`World::take_broken`], dropping the world panics.
    pub fn start_as(seed: u64, setup: Setup, trace: Trace) -> World {
        World::found(seed, setup, trace, Box::new(Watch::default()))
    }

    /// As [`World::start_as`], for the default setup on machines with disks of this speed.
    pub fn start(seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::start_as(seed, Setup::new(shape, speed), trace)
    }

    /// As [`World::start`], with other limits of the metadata nodes.
    pub fn start_with(seed: u64, shape: Shape, speed: Speed, trace: Trace, change: fn(&mut MetaLimits)) -> World {
        let mut setup = Setup::new(shape, speed);
        change(&mut setup.limits);
        World::start_as(seed, setup, trace)
    }

    /// As [`World::start`], with a node whose disk is in no placement group yet.
    pub fn start_grown(unplaced: Option<NodeId>, seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::start_as(seed, Setup { unplaced, ..Setup::new(shape, speed) }, trace)
    }

    /// As [`World::start`], with a second pool.
    pub fn start_pooled(second: SecondPool, seed: u64, shape: Shape, speed: Speed, trace: Trace) -> World {
        World::start_as(seed, Setup { second_pool: Some(second), ..Setup::new(shape, speed) }, trace)
    }
}
