//! `Reader`: finds the streams of a cluster, and fetches their segments and their writers' pages.

use crate::cluster::feature::require;
use crate::operator::Operator;
use crate::operator::leader::unexpected_answer;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use plinth_audit::chain;
use plinth_audit::segment::{self, STORED_BYTES_MAX};
use plinth_diagnostics::error::{Error, ErrorCode};
use plinth_protocol::audit::*;
use plinth_protocol::cluster::map::{ClusterMap, Feature, NodeRecord, State};
use plinth_protocol::wire::Wire;
use plinth_protocol::{GROUP_SYSTEM, NodeId, Role};
use std::collections::{BTreeMap, VecDeque};

/// Nodes and groups that are asked at once.
const AT_ONCE_MAX: usize = 16;

/// A stream, as the system group and its writer know it.
pub struct Stream {
    pub row: StreamRow,
    /// The writer's figures, if it has answered and still has the stream.
    pub live: Option<RecordsPage>,
    /// Its writer has not answered.
    pub is_silent: bool,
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
    pub operator: &'a Operator,
    pub map: ClusterMap,
}

/// Fails unless the cluster keeps a trail and knows operators. Returns its map.
pub async fn map_with_trail(operator: &Operator) -> Result<ClusterMap, Error> {
    let map = operator.map().await?;
    operator.client.refresh_map().await?;
    // Scripts know this refusal by its released code, E1010.
    require(&map, Feature::Audit).map_err(|error| Error::new(ErrorCode::UnexpectedAnswer, error.text))?;
    Ok(map)
}

impl<'a> Reader<'a> {
    /// Learns the cluster's map.
    pub async fn open(operator: &'a Operator) -> Result<Self, Error> {
        Ok(Reader { operator, map: map_with_trail(operator).await? })
    }

    fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.map.nodes.iter().filter(|node| node.state != State::Retired)
    }

    /// Returns the node that takes the calls for another. Only the metadata nodes of a demo have sockets.
    fn via(&self, node: NodeId) -> NodeId {
        let meta = self.nodes().find(|it| it.roles.contains(&Role::Meta) && it.state == State::Up);
        meta.filter(|_| self.operator.demo).map_or(node, |meta| meta.node)
    }

    /// Returns the name of a writer for people.
    pub fn name_of(&self, writer: Writer) -> String {
        match writer {
            Writer::Group(group) => group_stream(group),
            Writer::Node(node) => self.map.node(node).map_or_else(|| format!("node {node}"), |it| it.name.clone()),
        }
    }

    /// Has all nodes sign their streams, the gateways last. Returns those that have not.
    pub async fn sign(&self, closes: bool) -> Result<Vec<String>, Error> {
        let mut silent = Vec::new();
        for is_gateway in [false, true] {
            let nodes: Vec<NodeId> =
                self.nodes().filter(|it| it.roles.contains(&Role::Gateway) == is_gateway).map(|it| it.node).collect();
            let ask = |node| async move {
                (
                    node,
                    self.operator
                        .client
                        .call_audit(self.via(node), &AuditCall { node, request: AuditRequest::Sign(closes) })
                        .await,
                )
            };
            for (node, done) in stream::iter(nodes).map(ask).buffered(AT_ONCE_MAX).collect::<Vec<_>>().await {
                silent.extend(
                    unless_denied(done.map_err(Error::from))?
                        .err()
                        .map(|why| format!("{}: {why}", self.name_of(Writer::Node(node)))),
                );
            }
        }
        Ok(silent)
    }

    /// Returns all streams, and the writers that do not answer.
    pub async fn streams(&self) -> Result<(Vec<Stream>, Vec<String>), Error> {
        let groups = [GROUP_SYSTEM].into_iter().chain(self.map.shards.iter().map(|shard| shard.group));
        let writers: Vec<Writer> =
            groups.map(Writer::Group).chain(self.nodes().map(|node| Writer::Node(node.node))).collect();
        // The rows come first, so that no writer seems to be behind its checkpoint.
        let rows = self.operator.client.audit_streams().await?.into_iter();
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
                    silent.push(format!("{}: {why}", self.name_of(writer)));
                }
            }
        }
        Ok((all.into_values().collect(), silent))
    }

    async fn page(&self, writer: Writer, after: u64) -> Result<RecordsPage, Error> {
        let via = if let Writer::Node(node) = writer { Some(self.via(node)) } else { None };
        Ok(self.operator.client.audit_records(writer, after, via).await?)
    }

    /// Returns the writer's next records of a stream, unless they lie beyond the head that it had at first.
    pub async fn lines(&self, stream: &Stream, after: u64) -> Result<Option<RecordsPage>, Error> {
        let writer =
            Writer::of(&stream.row.stream).filter(|_| stream.live.as_ref().is_some_and(|it| after < it.head.number));
        let Some(writer) = writer else { return Ok(None) };
        Ok(Some(self.page(writer, after).await?).filter(|page| page.stream == stream.row.stream))
    }

    async fn ask_gateway(&self, request: AuditRequest) -> Result<plinth_transport::Reply, Error> {
        let mut last = Error::new(ErrorCode::Unreachable, "no gateway is up to read the archive");
        for gateway in self.nodes().filter(|it| it.roles.contains(&Role::Gateway) && it.state == State::Up) {
            let call = AuditCall { node: gateway.node, request: request.clone() };
            match self.operator.client.call_audit(self.via(gateway.node), &call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => last = failure.into(),
            }
        }
        Err(last)
    }

    /// Returns the segments of a stream that have not expired, in their order.
    pub async fn segments(&self, stream: &Stream) -> Result<Vec<Segment>, Error> {
        let mut all: Vec<Segment> = Vec::new();
        loop {
            let after = StreamPlace { stream: stream.row.stream.clone(), number: all.last().map_or(0, |it| it.first) };
            match AuditReply::decode(&self.ask_gateway(AuditRequest::Segments(after)).await?.header) {
                Ok(AuditReply::Segments(page)) if page.is_empty() => break,
                Ok(AuditReply::Segments(page)) => all.extend(page),
                _ => return Err(unexpected_answer()),
            }
        }
        all.retain(|segment| segment.last > stream.row.expired);
        Ok(all)
    }

    /// Fetches a segment.
    pub async fn fetch(&self, segment: Segment) -> Result<Part, Error> {
        let (wanted, mut bytes) = (segment.bytes.min(STORED_BYTES_MAX), Vec::new());
        while (bytes.len() as u64) < wanted {
            let piece = self.ask_gateway(AuditRequest::Read((segment.clone(), bytes.len() as u64))).await?.payload;
            if piece.is_empty() {
                return Err(unexpected_answer());
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(Part::Stored(segment, bytes))
    }
}

/// Ends the command if its operator lacks the right, and else turns an error into its text.
pub fn unless_denied<T>(done: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match done {
        Err(error) if error.code == ErrorCode::Denied => Err(error),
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
    pub async fn checkpoints(&mut self) -> Result<Bytes, Error> {
        let (row, mut lines) = (&self.stream.row, Vec::new());
        if self.stream.is_silent || row.signed.number <= row.archived {
            return Ok(Bytes::new());
        }
        let (text, mut last) = (self.reader.operator.client.checkpoints(&row.stream).await?, 0);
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
    pub async fn next(&mut self) -> Result<Option<(Part, u64)>, Error> {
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
