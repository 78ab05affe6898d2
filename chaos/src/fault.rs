//! `Fault`: the description of a fault that a scenario asks a driver to inject.

use crate::disk::{self, Grade, Proof};
use crate::net::Impairment;
use serde::{Deserialize, Serialize};
use std::fmt;

type Names = Vec<String>;

/// Every fault lasts until it is healed or has expired.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Fault {
    /// SIGKILL. The nodes start again when the fault ends.
    Kill(Names),
    /// The same with SIGTERM.
    Stop(Names),
    /// SIGSTOP.
    Pause(String),
    /// The node's wall clock jumps by so many milliseconds, then gains so many in each second, and jumps back at the end.
    Clock(String, i64, i64),
    /// The node can open no more files or sockets.
    Descriptors(String),
    /// The node can map no more memory.
    Memory(String),
    /// Packets from the first nodes to the second are dropped; with `true`, in both directions.
    Partition(Names, Names, bool),
    /// What happens to packets between the first nodes and the second; with a seed.
    Packets(Names, Names, Impairment, u64),
    /// What the nodes' drives do with this share of requests; with a seed.
    Drive(Names, disk::Fault, f64, u64),
    /// The same for the requests to the segments that a node has now. ext4's own blocks are spared.
    Segments(String, disk::Fault, f64, u64),
    /// The node is restarted with its disk read-only, and again at the end.
    ReadOnly(String),
    /// The nodes' file systems have so many bytes left.
    Full(Names, u64),
    /// The nodes and their disks lose power; with a seed.
    PowerCut(Names, Grade, u64),
}

/// What a driver knows of a fault once it is healed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Healed {
    /// Packets or requests that the fault has hit, where they are counted.
    pub(crate) hits: Option<u64>,
    /// What a power cut did to each disk.
    pub(crate) proofs: Vec<Proof>,
}

impl Fault {
    /// Returns the nodes that don't run during the fault.
    pub(crate) fn ends(&self) -> &[String] {
        match self {
            Fault::Kill(nodes) | Fault::Stop(nodes) | Fault::PowerCut(nodes, ..) => nodes,
            _ => &[],
        }
    }
}

fn impairment_text(impairment: &Impairment) -> String {
    let Impairment { delay, jitter, loss, duplication, reordering, corruption, bits_per_second } = *impairment;
    let shares = [(loss, "lost"), (duplication, "doubled"), (reordering, "reordered"), (corruption, "changed")];
    let shares = shares.iter().filter(|(share, _)| *share > 0.0);
    let mut parts: Vec<String> = shares.map(|(share, what)| format!("{:.1} % {what}", share * 100.0)).collect();
    parts.extend((!(delay + jitter).is_zero()).then(|| format!("{delay:?} to {:?} late", delay + jitter)));
    parts.extend(bits_per_second.map(|rate| format!("{rate} bit/s")));
    parts.join(", ")
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let list = |nodes: &Names| nodes.join(" ");
        match self {
            Fault::Kill(nodes) => write!(out, "kill -9 {}", list(nodes)),
            Fault::Stop(nodes) => write!(out, "stop {}", list(nodes)),
            Fault::Pause(node) => write!(out, "pause {node}"),
            Fault::Clock(node, ms, 0) => write!(out, "clock of {node} {:+} s", ms / 1000),
            Fault::Clock(node, ms, drift) => {
                write!(out, "clock of {node} {:+} s, and {drift:+} ms a second", ms / 1000)
            }
            Fault::Descriptors(node) => write!(out, "no descriptors for {node}"),
            Fault::Memory(node) => write!(out, "no memory for {node}"),
            Fault::Partition(one, other, true) => write!(out, "cut {} from {}", list(one), list(other)),
            Fault::Partition(from, to, false) => write!(out, "drop from {} to {}", list(from), list(to)),
            Fault::Packets(one, other, impairment, _) => {
                let others = if one == other { String::new() } else { format!(" and {}", list(other)) };
                write!(out, "packets {} between {}{others}", impairment_text(impairment), list(one))
            }
            Fault::Drive(nodes, fault, share, _) => {
                write!(out, "{fault:?} for {:.0} % of the requests to the drive of {}", share * 100.0, list(nodes))
            }
            Fault::Segments(node, fault, share, _) => {
                write!(out, "{fault:?} for {:.0} % of the requests to the segments of {node}", share * 100.0)
            }
            Fault::ReadOnly(node) => write!(out, "disk of {node} read-only"),
            Fault::Full(nodes, left) => write!(out, "file system of {} full but for {left} bytes", list(nodes)),
            Fault::PowerCut(nodes, grade, _) => write!(out, "power cut {grade:?} of {}", list(nodes)),
        }
    }
}
