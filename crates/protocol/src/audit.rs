//! The commands, rows and requests of the audit trail. The records themselves are lines of JSON (`plinth_audit`).
//!
//! Each Raft group and each node writes one *stream* of numbered records. Its node signs a *checkpoint* of the stream
//! every minute, which the system group keeps. A gateway then moves records and checkpoints into a *segment*, which is a
//! locked object in [`AUDIT_BUCKET`].

use crate::ids::{GroupId, HybridTime, NodeId};
use crate::{choice, record};
use bytes::Bytes;

/// The bucket of the segments, and its owner. S3 allows no such name, so no S3 request reaches it.
pub const AUDIT_BUCKET: &str = "_audit";
/// Days for which segments are locked and kept.
pub const RETENTION_DAYS: u32 = 400;
/// Most streams that the system group knows. Their list fits into one reply.
pub const STREAMS_MAX: usize = 8_000;
/// Longest line of a checkpoint in bytes.
pub const CHECKPOINT_BYTES_MAX: usize = 4 << 10;

/// Most flaws that the cluster map lists.
pub const FLAWS_MAX: usize = 64;
/// The query parameter or form field by which the holder of an access key names the person that it acts for.
pub const ON_BEHALF_OF: &str = "x-on-behalf-of";

/// The writer of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// A Raft group: the stream is called `group-0`.
    Group(GroupId),
    /// A node: `node-7-3fa2c1d0`. The last part is drawn, so a node that loses its folder begins another stream.
    Node(NodeId),
}

impl Writer {
    /// Returns the writer that the name of a stream stands for.
    pub fn of(stream: &str) -> Option<Writer> {
        let number = |digits: &str| digits.parse::<u64>().ok().filter(|number| number.to_string() == digits);
        if let Some(group) = stream.strip_prefix("group-") {
            return Some(Writer::Group(GroupId(number(group)?)));
        }
        let (node, drawn) = stream.strip_prefix("node-")?.split_once('-')?;
        let is_drawn = drawn.len() == 8 && drawn.bytes().all(|byte| byte.is_ascii_hexdigit());
        number(node).filter(|_| is_drawn).map(|node| Writer::Node(NodeId(node)))
    }
}

/// Returns the name of a group's stream.
pub fn group_stream(group: GroupId) -> String {
    format!("group-{}", group.0)
}

/// Returns the name of a new stream of a node.
pub fn node_stream(node: NodeId, drawn: u32) -> String {
    format!("node-{}-{drawn:08x}", node.0)
}

choice! {
    /// A step in the keeping of the audit trail.
    pub enum AuditCommand {
        /// Keeps a checkpoint until a segment has it.
        600 => AddCheckpoint(Checkpoint),
        /// Says that segments have a stream up to this record.
        601 => NoteArchived(StreamPlace),
        /// Says that the segments up to this record are deleted, because their retention has ended.
        602 => NoteExpired(StreamPlace),
        /// Removes a bounded number of a group's own records up to this one. Its leader sends it.
        603 => TrimRecords(u64),
        /// As `NoteArchived`, with the hash by which the next segment's first record is checked.
        828 => NoteChecked((String, Head)),
        /// Raises the alarm about records that are not as they were signed.
        829 => NoteFlaw(TrailFlaw),
    }
}

record! {
    /// A record of a stream.
    pub struct StreamPlace {
        1 => stream: String,
        2 => number: u64,
    }
}

record! {
    /// A run of records of which some are edited or lost.
    pub struct TrailFlaw {
        1 => stream: String,
        2 => first: u64,
        3 => last: u64,
        /// A security officer has ended its alarm.
        4 => is_acknowledged: bool,
    }
}

impl TrailFlaw {
    /// Returns whether a record is among them.
    pub fn covers(&self, stream: &str, number: u64) -> bool {
        self.stream == stream && (self.first..=self.last).contains(&number)
    }
}

record! {
    /// The last record of a stream.
    #[derive(Default, Copy)]
    pub struct Head {
        /// 0 before the first record.
        1 => number: u64,
        2 => hash: [u8; 32],
    }
}

record! {
    /// A signed statement about the head of a stream.
    pub struct Checkpoint {
        1 => stream: String,
        2 => head: Head,
        /// The statement with its signature, as it stands in segments.
        3 => line: String,
        /// The records up to here are to be archived now.
        4 => closes: bool,
        /// From feature level 22 on: the node that has signed it goes on running, and may write further records.
        5 -> is_open: bool,
    }
}

record! {
    /// The system group's record of a stream.
    #[derive(Default)]
    pub struct StreamRow {
        1 => stream: String,
        /// The head of its last checkpoint, and when that came.
        2 => signed: Head,
        3 => signed_at: Option<HybridTime>,
        /// The records up to these numbers are to be archived now, are archived, and have expired.
        4 => closed: u64,
        5 => archived: u64,
        6 => expired: u64,
        /// Checkpoints that no segment has yet.
        7 => checkpoints: u64,
        /// The hash of the last archived record, if it is known.
        8 -> archived_hash: Option<[u8; 32]>,
        /// Its node has not signed its end, so there may be records after the last checkpoint.
        9 -> is_open: bool,
    }
}

record! {
    /// A group's record of its own stream.
    #[derive(Default, Copy)]
    pub struct GroupTrail {
        1 => head: Head,
        /// The records up to this one are removed.
        2 => trimmed: u64,
        /// Bytes of the others.
        3 => bytes: u64,
    }
}

record! {
    /// Records of a stream that its writer still has.
    pub struct RecordsPage {
        1 => stream: String,
        2 => head: Head,
        /// The writer no longer has the records up to this one.
        3 => trimmed: u64,
        /// Bytes of all records that it has.
        4 => held_bytes: u64,
        /// Whole lines, each with its line feed. None after the last record.
        5 => lines: Bytes,
    }
}

record! {
    /// An archived part of a stream.
    pub struct Segment {
        1 => stream: String,
        /// The numbers that it covers.
        2 => first: u64,
        3 => last: u64,
        /// Its size, compressed.
        4 => bytes: u64,
        /// When it was stored: none of its records is later.
        5 => stored: HybridTime,
    }
}

record! {
    /// The header of [`Method::Audit`](crate::Method::Audit).
    pub struct AuditCall {
        /// The node that is meant. In a demo, a metadata node passes the call on.
        1 => node: NodeId,
        2 => request: AuditRequest,
    }
}

choice! {
    /// A request about the audit trail to one node.
    pub enum AuditRequest {
        /// The node's own records after this number.
        1 => Records(u64),
        /// Of a gateway: the segments of a stream that begin after a number.
        2 => Segments(StreamPlace),
        /// Of a gateway: the bytes of a segment from an offset on, as the reply's payload.
        3 => Read((Segment, u64)),
        /// Signs checkpoints now. With `true`, they close their segments.
        4 => Sign(bool),
        /// Records what a console reports.
        5 => Report(Vec<ConsoleEvent>),
        /// Records that the caller begins an export, which these words describe.
        6 => NoteExport(String),
        /// Records that the caller has searched the trail, as these words describe.
        7 => NoteSearch(String),
    }
}

choice! {
    /// The answer to an [`AuditRequest`].
    pub enum AuditReply {
        1 => Done,
        2 => Records(RecordsPage),
        /// None after the last one.
        3 => Segments(Vec<Segment>),
    }
}

record! {
    /// Something that has happened at a console. The node adds whose certificate has reported it.
    #[derive(Default)]
    pub struct ConsoleEvent {
        1 => at_ms: u64,
        2 => person: String,
        3 => address: String,
        4 => action: String,
        /// The parameters of the request.
        5 => detail: String,
        /// Empty unless it was refused.
        6 => refusal: String,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_names_its_writer_in_one_spelling() {
        assert_eq!(Writer::of(&group_stream(GroupId(3))), Some(Writer::Group(GroupId(3))));
        assert_eq!(Writer::of(&node_stream(NodeId(7), 0xab)), Some(Writer::Node(NodeId(7))));
        for bad in ["", "group-03", "group-+3", "node-7", "node-7-../../..", "node-x-000000ab"] {
            assert_eq!(Writer::of(bad), None, "{bad}");
        }
    }
}
