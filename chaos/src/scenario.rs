//! The table of chaos scenarios, with one row and one function for each. A function gets a cluster under steady load
//! and leaves it healed.

mod clients;
mod machines;
mod metadata;
mod network;
mod power;
mod processes;
mod racks;
mod storage;
mod tenants;

use crate::cluster::{Cluster, DriverName, Node, Role};
use crate::driver::founding::{INJECT, Shape};
use crate::error::{Error, Result};
use crate::run::Run;
use crate::run::options::Options;
use std::fmt::Write;

/// Groups of scenarios.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Tag {
    /// The twelve that matter most
    Ci,
    /// All that need no second program
    Release,
    /// Those that can run on other machines
    Sre,
    /// Faults of disks
    Disk,
    /// Faults of the network
    Net,
    /// Power cuts
    Power,
    /// Those that need --binary-old
    Upgrade,
    /// Every one
    All,
}

/// The least that a scenario needs. Each level has what those before it have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Needs {
    Admin,
    Ssh,
    Local,
    /// A local cluster whose disks are images.
    Images,
    /// It changes the cluster for good, or needs a special one, and so makes it.
    Own,
}

impl Needs {
    fn word(self) -> &'static str {
        match self {
            Needs::Admin => "admin",
            Needs::Ssh => "ssh",
            Needs::Local => "local",
            Needs::Images => "images",
            Needs::Own => "own",
        }
    }
}

pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) play: fn(&mut Run) -> Result<()>,
    /// What it does, and to how much of the cluster at a time.
    does: &'static str,
    pub(crate) proves: &'static str,
    needs: Needs,
    tags: &'static [Tag],
    /// How a cluster of its own differs from the usual one.
    shape: fn(&mut Shape),
}

fn usual(_: &mut Shape) {}

fn images(shape: &mut Shape) {
    shape.images = true;
}

fn two_sets(shape: &mut Shape) {
    images(shape);
    shape.meta = 5;
}

fn quick_scrub(shape: &mut Shape) {
    shape.set("SCRUB__EVERY_SECONDS", 5);
}

fn scrubbed_images(shape: &mut Shape) {
    images(shape);
    quick_scrub(shape);
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "power-cut-all",
        play: power::cut_all,
        does: "cuts the power of all nodes and their drives at once, until 60 drives have lost a block",
        proves: "what is acknowledged is durable",
        needs: Needs::Images,
        tags: &[Tag::Ci, Tag::Power],
        shape: images,
    },
    Scenario {
        name: "kill-loop",
        play: processes::kill_loop,
        does: "kills one node at a time with SIGKILL, every second time the leader",
        proves: "a node of any role may die at any moment",
        needs: Needs::Ssh,
        tags: &[Tag::Ci],
        shape: usual,
    },
    Scenario {
        name: "partition-leader",
        play: network::partition_leader,
        does: "cuts the leader off: from all, in each direction alone, from one voter, from both, from a gateway, and together with one",
        proves: "a minority decides nothing, and the majority goes on",
        needs: Needs::Ssh,
        tags: &[Tag::Ci, Tag::Net],
        shape: usual,
    },
    Scenario {
        name: "fsync-eio",
        play: power::fsync_eio,
        does: "fails the flushes of a storage disk, then those of the leader's Raft log",
        proves: "nothing is acknowledged after a failed flush",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: images,
    },
    Scenario {
        name: "bitrot",
        play: storage::bitrot,
        does: "flips bits in fragments, an index, a superblock, a database and a Raft log",
        proves: "damage is found and repaired, and never returned",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: quick_scrub,
    },
    Scenario {
        name: "stale-disk-returns",
        play: storage::stale_disk_returns,
        does: "brings back an old image of a disk, then a disk that was given up, after deletes and overwrites",
        proves: "what is deleted stays deleted",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: usual,
    },
    Scenario {
        name: "pause-leader",
        play: processes::pause_leader,
        does: "stops the leader with SIGSTOP for 1 to 30 s",
        proves: "a leader that wakes up serves nothing stale",
        needs: Needs::Ssh,
        tags: &[Tag::Ci],
        shape: usual,
    },
    Scenario {
        name: "gateway-crash-matrix",
        play: clients::gateway_crashes,
        does: "kills one gateway at each step of a PUT and of an upload in parts",
        proves: "an object is whole or absent",
        needs: Needs::Ssh,
        tags: &[Tag::Ci],
        shape: usual,
    },
    Scenario {
        name: "disk-replace",
        play: storage::disk_replace,
        does: "empties a disk and replaces it; then kills two other storage nodes and reads everything",
        proves: "what is called healed has its full redundancy",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: usual,
    },
    Scenario {
        name: "repair-race",
        play: storage::repair_race,
        does: "deletes, overwrites, kills and repacks while a lost disk is rebuilt",
        proves: "the cluster's own work does no harm",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: usual,
    },
    Scenario {
        name: "disk-full",
        play: storage::disk_full,
        does: "fills all storage disks with objects, then the file systems of all metadata nodes",
        proves: "a full cluster reads and deletes, and recovers by itself",
        needs: Needs::Own,
        tags: &[Tag::Ci, Tag::Disk],
        shape: storage::small_disks,
    },
    Scenario {
        name: "rolling-restart",
        play: processes::rolling_restart,
        does: "stops and starts every node in turn",
        proves: "clients don't notice a restart",
        needs: Needs::Ssh,
        tags: &[Tag::Ci],
        shape: usual,
    },
    Scenario {
        name: "power-cut-one",
        play: power::cut_one,
        does: "cuts the power of one node at a time, with and without its drive's cache",
        proves: "a node comes back from a power cut by itself",
        needs: Needs::Images,
        tags: &[Tag::Power],
        shape: images,
    },
    Scenario {
        name: "power-cut-recovery",
        play: power::cut_recovery,
        does: "cuts the power of all nodes, and four times more while they start",
        proves: "a recovery may itself be cut short",
        needs: Needs::Images,
        tags: &[Tag::Power],
        shape: images,
    },
    Scenario {
        name: "power-cut-split",
        play: power::cut_split,
        does: "cuts the power of all nodes while a shard splits",
        proves: "a split that is cut short ends by itself, and loses nothing",
        needs: Needs::Images,
        tags: &[Tag::Power],
        shape: images,
    },
    Scenario {
        name: "power-cut-pack",
        play: power::cut_pack,
        does: "cuts the power of all nodes while small objects are packed, switched and rewritten",
        proves: "packing that is cut short loses nothing, and leaves no pack unused",
        needs: Needs::Own,
        tags: &[Tag::Power],
        shape: |shape| {
            images(shape);
            shape.retention_seconds = 3;
        },
    },
    Scenario {
        name: "power-cut-move",
        play: power::cut_move,
        does: "cuts the power of all nodes but one while a shard moves between two sets of metadata nodes",
        proves: "a move that is cut short ends by itself, and loses nothing",
        needs: Needs::Images,
        tags: &[Tag::Power],
        shape: two_sets,
    },
    Scenario {
        name: "node-loss",
        play: processes::node_loss,
        does: "keeps one storage node dead, then one paused",
        proves: "reads and writes go around a storage node",
        needs: Needs::Ssh,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "hung-drive",
        play: machines::hung_drive,
        does: "holds back the flushes of the leader's drive for 20 s each, then those of a storage node's",
        proves: "a drive counts only while it finishes writes",
        needs: Needs::Images,
        tags: &[Tag::Disk],
        shape: images,
    },
    Scenario {
        name: "slow-disk",
        play: power::slow_disk,
        does: "adds 1 s to every request of one drive, then to one in ten, then to those of one region",
        proves: "one slow disk does not slow the cluster",
        needs: Needs::Images,
        tags: &[Tag::Disk],
        shape: images,
    },
    Scenario {
        name: "disk-errors",
        play: power::disk_errors,
        does: "has one storage drive fail reads, then change what is read",
        proves: "a drive's errors and lies reach no client",
        needs: Needs::Own,
        tags: &[Tag::Disk],
        shape: images,
    },
    Scenario {
        name: "disk-lies",
        play: power::disk_lies,
        does: "has one storage drive lose, tear and misplace writes, and misplace reads",
        proves: "what a drive has written wrongly is never returned, and is rebuilt",
        needs: Needs::Own,
        tags: &[Tag::Disk],
        shape: scrubbed_images,
    },
    Scenario {
        name: "disk-vanishes",
        play: power::disk_vanishes,
        does: "has one storage drive fail its writes, then everything",
        proves: "a disk that fails is taken out of service, and can come back",
        needs: Needs::Own,
        tags: &[Tag::Disk],
        shape: images,
    },
    Scenario {
        name: "read-only-disk",
        play: storage::read_only_disk,
        does: "restarts one storage node with its disk's file system read-only",
        proves: "a disk that takes no writes is left out",
        needs: Needs::Ssh,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "lying-flush",
        play: power::lying_flush,
        does: "has one storage drive at a time ignore flushes, and then cuts its power",
        proves: "what a drive has lied about is found and rebuilt",
        needs: Needs::Own,
        tags: &[Tag::Disk, Tag::Power],
        shape: scrubbed_images,
    },
    Scenario {
        name: "disk-identity",
        play: storage::disk_identity,
        does: "swaps the disks of two nodes, then gives one a copy of the other's",
        proves: "a disk serves only in its own node",
        needs: Needs::Own,
        tags: &[Tag::Disk],
        shape: usual,
    },
    Scenario {
        name: "meta-rollback",
        play: metadata::rollback,
        does: "starts a voter from an old copy of its data, then replaces it",
        proves: "a voter that has forgotten does not vote",
        needs: Needs::Own,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "meta-wipe",
        play: metadata::wipe,
        does: "starts a voter without its data, then replaces it",
        proves: "a voter that has forgotten does not vote",
        needs: Needs::Own,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "meta-majority-loss",
        play: metadata::majority_loss,
        does: "destroys two of three voters while nothing is written, and follows the runbook",
        proves: "one voter is enough to recover everything that it knew",
        needs: Needs::Own,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "snapshot-interrupt",
        play: metadata::snapshot_interrupt,
        does: "kills a voter, its leader or its power while it receives a snapshot",
        proves: "a snapshot is installed whole or not at all",
        needs: Needs::Own,
        tags: &[],
        shape: metadata::short_log,
    },
    Scenario {
        name: "membership-churn",
        play: metadata::membership_churn,
        does: "adds and removes voters while another one is cut off",
        proves: "a change of voters loses nothing",
        needs: Needs::Own,
        tags: &[Tag::Net],
        shape: usual,
    },
    Scenario {
        name: "rolling-upgrade",
        play: processes::rolling_upgrade,
        does: "upgrades all nodes but one voter, takes them back, then upgrades all",
        proves: "two versions work side by side",
        needs: Needs::Own,
        tags: &[Tag::Upgrade],
        shape: usual,
    },
    Scenario {
        name: "rack-loss",
        play: storage::rack_loss,
        does: "kills three storage nodes of one rack, and then one elsewhere",
        proves: "a rack holds one fragment of a stripe",
        needs: Needs::Own,
        tags: &[],
        shape: |shape| shape.retention_seconds = 3,
    },
    Scenario {
        name: "racks-in-turn",
        play: racks::racks_in_turn,
        does: "kills the storage nodes and the voter of one of three racks under 5+4, returns them, and kills another rack",
        proves: "writes go on without a rack, with full parity",
        needs: Needs::Own,
        tags: &[],
        shape: racks::three_racks,
    },
    Scenario {
        name: "rebalance-storm",
        play: storage::rebalance_storm,
        does: "adds three storage nodes, drains two and kills one",
        proves: "moving data loses none",
        needs: Needs::Own,
        tags: &[Tag::Disk],
        shape: |shape| shape.retention_seconds = 3,
    },
    Scenario {
        name: "wrong-clock-at-boot",
        play: machines::wrong_clock_at_boot,
        does: "starts all metadata nodes with clocks that are 7 hours ahead, and then corrects the clocks",
        proves: "a cluster whose time has run ahead serves, and says so",
        needs: Needs::Own,
        tags: &[],
        shape: |shape| shape.loopback = true,
    },
    Scenario {
        name: "clock-chaos",
        play: processes::clock_chaos,
        does: "has the clock of one node at a time jump by minutes to a day, drift, or run backwards",
        proves: "clocks decide nothing",
        needs: Needs::Own,
        tags: &[],
        shape: |shape| shape.loopback = true,
    },
    Scenario {
        name: "resources-out",
        play: processes::resources_out,
        does: "leaves one node at a time without descriptors, and a gateway without memory",
        proves: "a node refuses, or restarts clean",
        needs: Needs::Local,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "lossy-net",
        play: network::lossy,
        does: "loses, doubles, reorders and delays packets between all nodes",
        proves: "a bad network is slower, with the same results",
        needs: Needs::Local,
        tags: &[Tag::Net],
        shape: usual,
    },
    Scenario {
        name: "corrupt-net",
        play: network::corrupt,
        does: "changes bytes between all nodes, with valid TCP checksums",
        proves: "changed bytes are never taken",
        needs: Needs::Local,
        tags: &[Tag::Net],
        shape: usual,
    },
    Scenario {
        name: "list-race",
        play: clients::list_race,
        does: "lists page by page while one leader after the other is stopped or killed",
        proves: "LIST sees every finished write, once and in order",
        needs: Needs::Ssh,
        tags: &[],
        shape: |shape| shape.shards = 4,
    },
    Scenario {
        name: "crashed-uploads",
        play: clients::crashed_uploads,
        does: "kills a gateway under 1,000 PUTs, with days of one second, and ends one PUT very late",
        proves: "what failed uploads leave is destroyed, and nothing else",
        needs: Needs::Own,
        tags: &[],
        shape: clients::short_days,
    },
    Scenario {
        name: "overload-recover",
        play: clients::overload,
        does: "adds five times as many clients, without a limit on their rate",
        proves: "the cluster is as before when an overload ends",
        needs: Needs::Admin,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "slowloris-and-bombs",
        play: clients::slowloris,
        does: "holds 300 connections to one gateway with requests that never end, and sends malformed ones",
        proves: "hostile clients are dropped, and others are served",
        needs: Needs::Admin,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "slow-reader",
        play: tenants::slow_reader,
        does: "deletes a large object that is being read, and reads on after the retention period",
        proves: "a read that has begun comes to its end",
        needs: Needs::Local,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "noisy-tenant",
        play: tenants::noisy_tenant,
        does: "has another account flood the gateways, and leave 200 downloads unread",
        proves: "one tenant can't stop another, or exhaust a gateway",
        needs: Needs::Own,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "stolen-key",
        play: tenants::stolen_key,
        does: "uses a second access key on all gateways, and revokes it",
        proves: "a revoked key works nowhere",
        needs: Needs::Admin,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "stolen-certificate",
        play: tenants::stolen_certificate,
        does: "gives orders and starts a second node with a storage node's certificate, then follows the runbook",
        proves: "a storage node's certificate opens nothing else, and can be shut out",
        needs: Needs::Own,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "cordon-and-deny",
        play: network::cordon_and_deny,
        does: "cordons one storage node, then denies it, as after the theft of its certificate",
        proves: "a storage node can be shut out under load",
        needs: Needs::Admin,
        tags: &[],
        shape: usual,
    },
    Scenario {
        name: "random",
        play: processes::random,
        does: "gives one node at a time a fault of the kinds in --faults",
        proves: "no single fault breaks a promise",
        needs: Needs::Ssh,
        tags: &[],
        shape: usual,
    },
];

pub(crate) fn named(name: &str) -> Result<&'static Scenario> {
    let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
    found.ok_or_else(|| Error::Tool(format!("there is no scenario {name}: see plinth-chaos list")))
}

pub(crate) fn tagged(tag: Tag) -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().filter(move |scenario| match tag {
        Tag::All => true,
        Tag::Release => !scenario.tags.contains(&Tag::Upgrade),
        Tag::Sre => scenario.needs <= Needs::Ssh,
        _ => scenario.tags.contains(&tag),
    })
}

pub(crate) fn list(tag: Option<Tag>) -> String {
    let mut text = format!("{:<22}{:<8}PROVES\n", "SCENARIO", "NEEDS");
    for Scenario { name, needs, does, proves, .. } in tagged(tag.unwrap_or(Tag::All)) {
        let _ = writeln!(text, "{name:<22}{:<8}{proves}\n{:32}{does}", needs.word(), "");
    }
    text + "\nEach runs without --against. With it, NEEDS is the least: admin, ssh, local, images (a local cluster with\n\
            such disks); own always makes a cluster.\n"
}

impl Scenario {
    /// Returns the cluster that a run makes for it.
    pub(crate) fn shape(&self, options: &Options) -> Result<Shape> {
        let mut shape = Shape::new(&options.binary);
        (self.shape)(&mut shape);
        if let Some(bug) = &options.inject {
            shape.set(INJECT, bug);
        }
        if self.tags.contains(&Tag::Upgrade) {
            let old = options.binary_old.clone();
            shape.binary = old.ok_or_else(|| Error::Refused(format!("{} needs --binary-old", self.name)))?;
        }
        Ok(shape)
    }

    /// Whether its power cuts are its subject, and not only a way to restart a machine.
    pub(crate) fn is_about_power(&self) -> bool {
        self.tags.contains(&Tag::Power)
    }

    /// Refuses a cluster that can't be given the faults, or can't be expected to bear them.
    pub(crate) fn check_fits(&self, cluster: &Cluster) -> Result<()> {
        let has = match cluster.driver {
            DriverName::Admin => Needs::Admin,
            DriverName::Ssh => Needs::Ssh,
            DriverName::Local if cluster.images => Needs::Images,
            DriverName::Local => Needs::Local,
        };
        if has < self.needs {
            let (name, needs, has) = (self.name, self.needs.word(), has.word());
            return Err(Error::Refused(format!(
                "{name} needs `{needs}`, this cluster is `{has}`: see `driver` in docs/chaos.md, or omit --against"
            )));
        }
        let count = |role| cluster.of_role(role).len();
        if count(Role::Meta) < 3 || count(Role::Storage) < 3 || count(Role::Gateway) < 2 {
            return Err(Error::Refused(
                "a scenario needs three metadata nodes, three storage nodes, two gateways".into(),
            ));
        }
        Ok(())
    }

    /// Returns what a dry run prints.
    pub(crate) fn plan(&self, cluster: &Cluster, options: &Options) -> String {
        let Options { duration, expiry, abort_errors, abort_spare, load, .. } = options;
        let place = |node: &Node| match node.login.as_ref().filter(|_| cluster.driver == DriverName::Ssh) {
            Some(login) => format!("{} (unit {} on {login})", node.name, node.unit()),
            None => node.name.clone(),
        };
        format!(
            "Dry run: nothing is changed. With --yes, on the cluster {}:\n\
             faults   {} {}\n\
             nodes    any of {}\n\
             time     about {duration} s; each fault ends by itself after {expiry} s at the latest\n\
             load     {} clients, up to {} requests a second, in a new bucket of the account {}; then a census\n\
             aborts   when over {abort_errors} % of requests fail, or a stripe bears fewer than {abort_spare} more losses",
            cluster.name,
            self.name,
            self.does,
            cluster.nodes.iter().map(place).collect::<Vec<_>>().join(", "),
            load.clients,
            load.rate,
            crate::run::safety::ACCOUNT,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_scenario_that_harms_disks_fits_a_cluster_that_the_tool_has_not_made() {
        let node = |name| {
            format!("[[node]]\nname='{name}'\nroles=['meta','storage','gateway']\nhealth=''\ns3=''\nlogin='a'\n")
        };
        let head = "name='c'\ndriver='ssh'\nplinth='p'\nprofile='p'\nimages=true\n".to_string();
        let mut cluster = Cluster::parse(&(head + &["a", "b", "c"].map(node).concat()), "/".as_ref()).unwrap();
        assert!(tagged(Tag::Disk).chain(tagged(Tag::Power)).all(|scenario| scenario.check_fits(&cluster).is_err()));
        assert!(tagged(Tag::Sre).all(|scenario| scenario.check_fits(&cluster).is_ok()));
        assert!(cluster.store("a").is_err());
        cluster.nodes.pop();
        assert!(tagged(Tag::All).all(|scenario| scenario.check_fits(&cluster).is_err()));
    }
}
