//! `Reader`: finds the streams of a cluster, and fetches their segments and their writers' pages.

use crate::client::{Client, unexpected};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use plinth_audit::chain;
use plinth_audit::segment::{self, STORED_BYTES_MAX};

use plinth_protocol::audit::*;
use plinth_protocol::cluster::map::{ClusterMap, NodeRecord, State};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, NodeId, Role};
use std::collections::{BTreeMap, VecDeque};

/// Nodes and groups that are asked at once.
const AT_ONCE_MAX: usize = 16;

/// A stream, as the system group and its writer know it.
pub struct Stream {
    /// The system group's row.
    pub row: StreamRow,
    /// The writer's figures, if it has answered and still has the stream.
    pub live: Option<RecordsPage>,
    /// Its writer has not answered.
    pub is_silent: bool,
}

impl Stream {
    /// Returns whether its writer has been removed, or has lost the folder.
    fn is_orphaned(&self) -> bool {
        self.live.is_none() && !self.is_silent
    }
}

/// A part of a stream.
pub enum Part {
    /// A segment, with its compressed bytes.
    Stored(Segment, Vec<u8>),
    /// Whole lines from the writer.
    Lines(Bytes),
}

impl Part {
    /// Shows its lines in pieces.
    pub fn each(&self, mut visit: impl FnMut(&[u8])) -> std::io::Result<()> {
        match self {
            Part::Stored(_, bytes) => segment::unpack(&bytes[..], visit),
            Part::Lines(lines) => {
                visit(lines);
                Ok(())
            }
        }
    }
}

/// The trail of one cluster.
pub struct Reader<'a> {
    /// Who asks.
    pub client: &'a Client,
    /// The nodes and groups to ask.
    pub map: ClusterMap,
    /// Whether the nodes are those of a demo, seen from outside.
    pub is_demo: bool,
    /// Whether the client is a gateway's, which reads the archive itself.
    pub is_gateway: bool,
}

impl Reader<'_> {
    fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.map.nodes.iter().filter(|node| node.state != State::Retired)
    }

    /// Returns the node that takes the calls for another. Only the metadata nodes of a demo have sockets.
    fn via(&self, node: NodeId) -> NodeId {
        let meta = self.nodes().find(|it| it.roles.contains(&Role::Meta) && it.state == State::Up);
        meta.filter(|_| self.is_demo).map_or(node, |meta| meta.node)
    }

    /// Returns the name of a writer for people.
    pub fn name_of(&self, writer: Writer) -> String {
        match writer {
            Writer::Group(group) => group_stream(group),
            Writer::Node(node) => self.map.node(node).map_or_else(|| format!("node {node}"), |it| it.name.clone()),
        }
    }

    /// Has all nodes sign their streams, the gateways last. Returns those that have not.
    pub async fn sign(&self, closes: bool) -> Result<Vec<String>, Failure> {
        let mut silent = Vec::new();
        for is_gateway in [false, true] {
            let nodes: Vec<NodeId> =
                self.nodes().filter(|it| it.roles.contains(&Role::Gateway) == is_gateway).map(|it| it.node).collect();
            let ask = |node| async move {
                (
                    node,
                    self.client
                        .call_audit(self.via(node), &AuditCall { node, request: AuditRequest::Sign(closes) })
                        .await,
                )
            };
            for (node, done) in stream::iter(nodes).map(ask).buffered(AT_ONCE_MAX).collect::<Vec<_>>().await {
                silent.extend(
                    unless_denied(done)?.err().map(|why| format!("{}: {why}", self.name_of(Writer::Node(node)))),
                );
            }
        }
        Ok(silent)
    }

    /// Returns all streams, and the writers that do not answer.
    pub async fn streams(&self) -> Result<(Vec<Stream>, Vec<String>), Failure> {
        let groups = [GROUP_SYSTEM].into_iter().chain(self.map.shards.iter().map(|shard| shard.group));
        let writers: Vec<Writer> =
            groups.map(Writer::Group).chain(self.nodes().map(|node| Writer::Node(node.node))).collect();
        // The rows come first, so that no writer seems to be behind its checkpoint.
        let rows = self.client.audit_streams().await?.into_iter();
        let mut all: BTreeMap<_, _> =
            rows.map(|row| (row.stream.clone(), Stream { row, live: None, is_silent: false })).collect();
        let ask = |writer| async move { (writer, self.page(writer, u64::MAX).await) };
        let mut silent = Vec::new();
        for (writer, page) in stream::iter(writers).map(ask).buffered(AT_ONCE_MAX).collect::<Vec<_>>().await {
            match unless_denied(page)? {
                Ok(page) => {
                    let row = StreamRow { stream: page.stream.clone(), ..StreamRow::default() };
                    let stream = all.entry(row.stream.clone()).or_insert(Stream { row, live: None, is_silent: false });
                    stream.live = Some(page);
                }
                Err(why) => {
                    all.values_mut()
                        .filter(|it| Writer::of(&it.row.stream) == Some(writer))
                        .for_each(|it| it.is_silent = true);
                    silent.push(self.silence_text(writer, &why));
                }
            }
        }
        Ok((all.into_values().collect(), silent))
    }

    /// Names the signed records that have gone with their node's folder, until a security officer has acknowledged that.
    pub fn lost_ends(&self, streams: &[Stream]) -> Vec<String> {
        let orphaned = streams.iter().filter(|it| it.is_orphaned());
        let ends = orphaned.map(|Stream { row, .. }| (&row.stream, row.archived + 1, row.signed.number));
        ends.filter(|(stream, first, last)| {
            first <= last && !self.map.security().has_acknowledged(stream, *first, *last)
        })
        .map(|(stream, first, last)| format!("{stream}: the records {first}-{last} are lost; see plinth audit verify"))
        .collect()
    }

    /// Names the streams whose node was killed and has not come back with its folder. Nobody knows how many records they lack.
    pub fn unsigned_ends(&self, streams: &[Stream]) -> Vec<String> {
        let orphaned = streams.iter().filter(|it| it.is_orphaned()).map(|it| &it.row);
        let text = |row: &StreamRow| {
            let name = Writer::of(&row.stream).map(|writer| self.name_of(writer)).unwrap_or_default();
            format!(
                "{}: {name} has not signed its end, so any records after {} are only in its folder and at the SIEM",
                row.stream, row.signed.number
            )
        };
        orphaned.filter(|row| row.is_open && row.expired < row.signed.number).map(text).collect()
    }

    /// Says what a writer's silence means. The transport knows a node only by its id, which people don't.
    fn silence_text(&self, writer: Writer, why: &str) -> String {
        let name = self.name_of(writer);
        let Writer::Node(node) = writer else { return format!("{name}: {why}") };
        let why = why.replace(&format!("{node} "), &format!("{name} "));
        format!("{name}: the node does not answer, so the records that it has not archived yet are missing ({why})")
    }

    async fn page(&self, writer: Writer, after: u64) -> Result<RecordsPage, Failure> {
        let via = if let Writer::Node(node) = writer { Some(self.via(node)) } else { None };
        self.client.audit_records(writer, after, via).await
    }

    /// Returns the writer's next records of a stream, unless they lie beyond the head that it had at first.
    pub async fn lines(&self, stream: &Stream, after: u64) -> Result<Option<RecordsPage>, Failure> {
        let writer =
            Writer::of(&stream.row.stream).filter(|_| stream.live.as_ref().is_some_and(|it| after < it.head.number));
        let Some(writer) = writer else { return Ok(None) };
        Ok(Some(self.page(writer, after).await?).filter(|page| page.stream == stream.row.stream))
    }

    async fn ask_gateway(&self, request: AuditRequest) -> Result<plinth_transport::Reply, Failure> {
        let mut last = Failure::new(FailureKind::Unavailable, "no gateway is up to read the archive");
        for gateway in self.nodes().filter(|it| it.roles.contains(&Role::Gateway) && it.state == State::Up) {
            let call = AuditCall { node: gateway.node, request: request.clone() };
            match self.client.call_audit(self.via(gateway.node), &call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    /// Returns the segments of a stream that have not expired, in their order.
    pub async fn segments(&self, stream: &Stream) -> Result<Vec<Segment>, Failure> {
        let mut all: Vec<Segment> = Vec::new();
        loop {
            let after = StreamPlace { stream: stream.row.stream.clone(), number: all.last().map_or(0, |it| it.first) };
            let reply = match self.is_gateway {
                true => Ok(AuditReply::Segments(self.client.segments(&after).await?)),
                false => AuditReply::decode(&self.ask_gateway(AuditRequest::Segments(after)).await?.header),
            };
            match reply {
                Ok(AuditReply::Segments(page)) if page.is_empty() => break,
                Ok(AuditReply::Segments(page)) => all.extend(page),
                _ => return Err(unexpected("Segments")),
            }
        }
        all.retain(|segment| segment.last > stream.row.expired);
        Ok(all)
    }

    /// Fetches a segment.
    pub async fn fetch(&self, segment: Segment) -> Result<Part, Failure> {
        let (wanted, mut bytes) = (segment.bytes.min(STORED_BYTES_MAX), Vec::new());
        while (bytes.len() as u64) < wanted {
            let offset = bytes.len() as u64;
            let piece: Bytes = match self.is_gateway {
                true => self.client.read_segment(&segment, offset).await?.concat().into(),
                false => self.ask_gateway(AuditRequest::Read((segment.clone(), offset))).await?.payload,
            };
            if piece.is_empty() {
                return Err(unexpected("Segments"));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(Part::Stored(segment, bytes))
    }
}

/// Ends the command if its operator lacks the right, and else turns an error into its text.
pub(super) fn unless_denied<T>(done: Result<T, Failure>) -> Result<Result<T, String>, Failure> {
    match done {
        Err(error) if error.kind == FailureKind::Denied => Err(error),
        done => Ok(done.map_err(|error| error.text)),
    }
}

/// A pass over a stream from its beginning: the segments, then the writer's records.
pub struct Walk<'a> {
    reader: &'a Reader<'a>,
    stream: &'a Stream,
    /// Segments that were stored before this time are left out.
    since_ms: u64,
    /// The last record that has been covered, and the last one that segments are known to have.
    reached: u64,
    archived: u64,
    listed: Option<VecDeque<Segment>>,
}

impl<'a> Walk<'a> {
    /// Begins before the first record that has not expired.
    pub fn new(reader: &'a Reader<'a>, stream: &'a Stream, since_ms: u64) -> Self {
        Walk { reader, stream, since_ms, reached: stream.row.expired, archived: stream.row.archived, listed: None }
    }

    /// Returns the lines of the checkpoints that no segment has, up to the one in the stream's row. Call it first.
    pub async fn checkpoints(&mut self) -> Result<Bytes, Failure> {
        let (row, mut lines) = (&self.stream.row, Vec::new());
        if self.stream.is_silent || row.signed.number <= row.archived {
            return Ok(Bytes::new());
        }
        let (text, mut last) = (self.reader.client.checkpoints(&row.stream).await?, 0);
        for (line, claim) in chain::lines(text.as_bytes()).filter_map(|line| Some((line, chain::Claim::read(line)?))) {
            if claim.head.number <= row.signed.number {
                lines.extend([line, b"\n"].concat());
                last = claim.head.number;
            }
        }
        // It has moved into a segment since the row was read.
        self.archived = if last < row.signed.number { row.signed.number } else { self.archived };
        Ok(lines.into())
    }

    /// Returns the next part, and the number up to which earlier parts have had its records.
    pub async fn next(&mut self) -> Result<Option<(Part, u64)>, Failure> {
        loop {
            if self.listed.is_none() && self.reached < self.archived {
                self.listed = Some(self.reader.segments(self.stream).await?.into());
            }
            while let Some(segment) = self.listed.as_mut().and_then(VecDeque::pop_front) {
                let after = self.reached;
                self.reached = after.max(segment.last);
                if segment.last > after && segment.stored.millis() >= self.since_ms {
                    return Ok(Some((self.reader.fetch(segment).await?, after)));
                }
            }
            let Some(page) = self.reader.lines(self.stream, self.reached).await? else { return Ok(None) };
            // The records were archived and removed meanwhile.
            if page.trimmed > self.reached.max(self.archived) {
                (self.archived, self.listed) = (page.trimmed, None);
                continue;
            }
            let Some(last) = chain::last(&page.lines).map(|link| link.head.number).filter(|last| *last > self.reached)
            else {
                return Ok(None);
            };
            return Ok(Some((Part::Lines(page.lines), std::mem::replace(&mut self.reached, last))));
        }
    }
}
