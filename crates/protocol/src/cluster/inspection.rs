//! Operators' queries about a single node, such as its recent log lines, metrics and settings. The node answers from
//! memory or from its own machine, without the cluster.
//!
//! An answer is a JSON document in the reply's payload. It is read only by people and their tools, and is never stored.

use crate::{choice, numbered, record};

choice! {
    /// A question about one node.
    pub enum Inspection {
        /// Lines of its log that it still has in memory.
        1 => Lines(LinesQuery),
        /// Totals of the S3 requests in the last given number of milliseconds.
        2 => Traffic(u64),
        /// Its metrics, as Prometheus reads them.
        3 => Metrics,
        /// The configuration that it runs with.
        4 => Settings,
        /// Its limits, mounts, routes and clock.
        5 => Machine,
        /// The program that it runs, and the one that is installed.
        6 => Program,
    }
}

numbered! {
    /// The kinds of lines that a node keeps apart, so that many of one kind don't push out the others.
    pub enum LineKind {
        /// S3 requests and spans.
        Request = 1,
        /// Slow S3 requests, with their stages.
        Slow = 2,
        /// Operators' commands, starts and stops, states of nodes, and the verdict.
        Change = 3,
        /// All others.
        Event = 4,
    }
}

record! {
    /// A filter for log lines.
    pub struct LinesQuery {
        1 => kinds: Vec<LineKind>,
        /// Only lines after the one with this number, taken from an earlier answer.
        2 => after: u64,
        /// Only lines that contain this text.
        3 => containing: String,
        /// Most lines to return; the newest are chosen.
        4 => limit: u32,
    }
}
