//! Sends audit records and checkpoints to a syslog server: messages of RFC 5424, framed by RFC 5425 over TLS.
//!
//! Syslog confirms nothing. A record counts as delivered once its connection has lived for `CONFIRMED_AFTER` after it,
//! and a new connection begins with the first record that does not. The spool keeps records until then, and the node its checkpoints.

use super::keeper::Keeper;
use super::settings::AuditSection;
use super::trail::blocking;
use plinth_audit::chain::{self, Link};
use plinth_protocol::audit::{Writer, group_stream};
use plinth_protocol::cluster::map::Feature;
use plinth_remote::connection::{self, AnyError, Stream};
use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// See the module's text.
const CONFIRMED_AFTER: Duration = Duration::from_secs(60);
/// How long the server may leave bytes unacknowledged. It must be shorter than [`CONFIRMED_AFTER`].
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Pause when there is nothing to send, and before a new connection.
const PAUSE: Duration = Duration::from_secs(1);
/// Pause after a few records, so that more can gather.
const SHORT_PAUSE: Duration = Duration::from_millis(10);
/// Bytes in one round from which more records are likely to wait, so that the next round follows without a pause.
const BACKLOG_BYTES: usize = 256 << 10;
/// How often a mark is sent. Proxies close a connection that is idle for less than [`CONFIRMED_AFTER`].
const MARK_EVERY: Duration = Duration::from_secs(5);
/// The facility "log audit" with the severity "informational", and the version.
const START: &str = "<110>1";

/// The last record of each stream, and under [`signed_key`] that of its last checkpoint.
type Places = BTreeMap<String, u64>;

fn signed_key(stream: &str) -> String {
    format!("{stream} signed")
}

/// A node's sender.
pub struct Syslog {
    keeper: Keeper,
    section: AuditSection,
    /// The node's name.
    host: String,
}

/// Appends a line as a framed message.
fn frame(host: &str, line: &[u8], out: &mut Vec<u8>) {
    let (time, kind) = Link::read(line).map_or(("-", "checkpoint"), |link| (link.time, "record"));
    // Filters for the application `plinth` drop the marks.
    let (application, kind) = if line == chain::MARK { ("plinth-mark", "mark") } else { ("plinth", kind) };
    let header = format!("{START} {time} {host} {application} - {kind} - ");
    let _ = write!(out, "{} {header}", header.len() + line.len());
    out.extend_from_slice(line);
}

/// Returns how long the sender waits after a round in which it has sent so many bytes.
fn pause_after(sent_bytes: usize) -> Duration {
    match sent_bytes {
        0 => PAUSE,
        1..BACKLOG_BYTES => SHORT_PAUSE,
        _ => Duration::ZERO,
    }
}

impl Syslog {
    /// Starts the sender, if the section names a server. From then on, records are kept until it has them.
    pub fn start(keeper: &Keeper, section: &AuditSection, name: &str) -> Option<tokio::task::AbortHandle> {
        section.syslog.as_ref()?;
        keeper.audit.work().exported = Some(Places::new());
        let host = name.chars().map(|one| if one.is_ascii_graphic() { one } else { '_' }).take(255).collect();
        let task = tokio::spawn(Syslog { keeper: keeper.clone(), section: section.clone(), host }.run());
        Some(keeper.audit.work().sender.insert(task).abort_handle())
    }

    /// Sends until the node stops.
    async fn run(self) {
        while let Err(error) = self.send().await {
            if self.keeper.audit.work().is_closing {
                return;
            }
            let failure = format!("{}: {error}", self.section.syslog.as_deref().unwrap_or_default());
            if self.keeper.audit.work().syslog_failure.replace(failure).is_none() {
                tracing::warn!(%error, "the syslog server gets no audit records");
            }
            let _ = timeout(PAUSE, self.keeper.audit.wake_sender.notified()).await;
        }
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, AnyError> {
        let (section, (chain, key)) = (self.section.clone(), self.keeper.audit.signer.clone());
        let tls = blocking(move || section.connector((&chain, &key))).await?;
        let (host, port) = self.section.server().ok_or("no address")?;
        let socket = TcpStream::connect((host, port)).await?;
        rustix::net::sockopt::set_tcp_user_timeout(&socket, SILENCE_MAX.as_millis() as u32)?;
        Ok(connection::secure(host, socket, tls.as_ref()).await?)
    }

    /// Sends until the connection fails, or the node stops and everything is sent.
    async fn send(&self) -> Result<(), AnyError> {
        let (mut server, audit) = (timeout(SILENCE_MAX, self.connect()).await??, &self.keeper.audit);
        let mut sent = audit.work().exported.clone().unwrap_or_default();
        // What had been sent at each time.
        let (mut history, began) = (VecDeque::<(Instant, Places)>::new(), Instant::now());
        let mut marked_at = began;
        loop {
            let is_closing = audit.work().is_closing;
            let mut sent_bytes = 0;
            for writer in self.keeper.writers().into_iter().filter(|_| self.keeper.client.map().has(Feature::Audit)) {
                let messages = self.next_messages(writer, &mut sent).await;
                sent_bytes += messages.len();
                timeout(SILENCE_MAX, async { server.write_all(&messages).await.and(server.flush().await) }).await??;
            }
            if is_closing && sent_bytes == 0 {
                server.shutdown().await?;
                // A socket that is closed with unread bytes is reset, and the server may then drop what it has not read.
                while server.read(&mut [0; 256]).await? > 0 {}
                return Ok(());
            }
            if marked_at.elapsed() >= MARK_EVERY {
                marked_at = Instant::now();
                let mut mark = Vec::new();
                frame(&self.host, chain::MARK, &mut mark);
                timeout(SILENCE_MAX, async { server.write_all(&mark).await.and(server.flush().await) }).await??;
            }
            // A server that refuses the certificate, or closes, says so only to a reader.
            let mut ignored = [0; 256];
            let is_closed = tokio::select! {
                read = server.read(&mut ignored) => read? == 0,
                _ = timeout(pause_after(sent_bytes), audit.wake_sender.notified()) => false,
            };
            if is_closed {
                return Err("the server has closed the connection".into());
            }
            if history.back().is_none_or(|(at, _)| at.elapsed() >= PAUSE) {
                history.push_back((Instant::now(), sent.clone()));
            }
            let mut work = audit.work();
            work.syslog_failure.take_if(|_| began.elapsed() >= PAUSE);
            while let Some((_, places)) = history.pop_front_if(|(at, _)| at.elapsed() >= CONFIRMED_AFTER) {
                work.checkpoints
                    .retain(|it| places.get(&signed_key(&it.stream)).is_none_or(|sent| it.head.number > *sent));
                work.exported = Some(places);
            }
        }
    }

    /// Returns the next records of a writer and the checkpoints that they complete, framed.
    async fn next_messages(&self, writer: Writer, sent: &mut Places) -> Vec<u8> {
        let (Keeper { audit, client, .. }, mut out) = (&self.keeper, Vec::new());
        let stream = if let Writer::Group(group) = writer { group_stream(group) } else { audit.spool.stream().into() };
        let reached = sent.entry(stream.clone()).or_default();
        // A group without a majority is asked again in the next round.
        if let Ok(Ok(page)) = timeout(PAUSE, audit.records(client, writer, *reached)).await {
            chain::lines(&page.lines).for_each(|line| frame(&self.host, line, &mut out));
            *reached = chain::last(&page.lines).map_or(page.trimmed.max(*reached), |link| link.head.number);
        }
        let reached = *reached;
        let signed = sent.entry(signed_key(&stream)).or_default();
        for checkpoint in audit.work().checkpoints.iter().filter(|it| it.stream == stream && it.head.number <= reached)
        {
            if checkpoint.head.number > *signed {
                frame(&self.host, checkpoint.line.as_bytes(), &mut out);
                *signed = checkpoint.head.number;
            }
        }
        out
    }
}
