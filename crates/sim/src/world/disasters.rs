//! Accidents for which a cluster needs its operator: a drive that dies, and the loss of a majority of the voters.

use super::World;
use crate::computer::Image;
use crate::disk::FOLDER;
use crate::node::meta_config;
use plinth_meta::survivor;
use plinth_protocol::{GroupId, NodeId};
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// How long the offline work of `plinth raft recover` may take.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);

impl World {
    /// Loses a machine for good. Nothing starts it again.
    pub fn lose(&mut self, node: NodeId) {
        self.crash(node);
        self.lost_machines.push(node);
    }

    /// Destroys all drives of a storage node. The node starts again without them.
    pub fn destroy_drives(&mut self, node: NodeId) {
        self.kill(node);
        self.trace.note(format_args!("the drives of {} die", self.name(node)));
        self.machines[&node].disks.destroy();
        self.restart(node);
    }

    /// Copies all that a stopped node's machine stores.
    pub fn image(&self, node: NodeId) -> Image {
        self.machines[&node].image()
    }

    /// Starts a node again from an earlier image of its machine.
    pub fn set_back(&mut self, node: NodeId, image: Image) {
        self.crash(node);
        self.trace.note(format_args!("{} is set back", self.name(node)));
        self.machines[&node].set_back(image);
        *self.set_backs.entry(node).or_default() += 1;
        self.restart(node);
    }

    /// Runs `plinth raft recover` on a metadata node that is stopped. The invariants about Raft and the models end here: they
    /// take the logs for one history, and a recovery abandons its newest part.
    pub fn recover_from(&mut self, node: NodeId) -> Result<(), String> {
        self.trace.note(format_args!("raft recover on {}", self.name(node)));
        self.has_recovered = true;
        self.trace.stop_following();
        let env = self.machines[&node].env(&self.wall_ms);
        let seed = self.draw();
        let config = meta_config(node, (*self.map).clone(), env, Path::new(FOLDER), seed, self.setup.limits.clone());
        let (cluster, outcome) = (self.map.name.clone(), Rc::new(RefCell::new(None)));
        let (told, taken) = (outcome.clone(), self.shards_left_to(node));
        self.spawn(async move {
            let recovered = survivor::recover_taking(&config, &cluster, &taken).await;
            told.replace(Some(recovered.map(drop).map_err(|error| error.to_string())));
        });
        let end = self.elapsed() + RECOVERY_TIME_MAX;
        while outcome.borrow().is_none() && self.elapsed() < end {
            self.run(super::STEP);
        }
        // The command's process ends.
        self.machines[&node].kill();
        outcome.take().unwrap_or_else(|| Err("it does not end".into()))
    }

    /// Returns the shards that an operator names with `--take`: those that no running node has without this one as a voter.
    fn shards_left_to(&self, survivor: NodeId) -> Vec<GroupId> {
        let is_served = |group: &GroupId| {
            let mut seen = self.machines.keys().filter_map(|node| self.raft_status(*node, *group));
            seen.any(|status| !status.voters.contains(&survivor))
        };
        let shards = self.current_map().into_iter().flat_map(|map| map.shards);
        shards.map(|shard| shard.group).filter(|group| !is_served(group)).collect()
    }
}
