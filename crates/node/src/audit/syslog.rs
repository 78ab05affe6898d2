//! Sends audit records and checkpoints to a syslog server: messages of RFC 5424, framed by RFC 5425 over TLS.
//!
//! Syslog confirms nothing. A record counts as delivered once its connection has lived for `CONFIRMED_AFTER` after it,
//! and a new connection begins with the first record that does not. The spool keeps records until then.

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
/// The facility "log audit" with the severity "informational", and the version.
const START: &str = "<110>1";

/// The last record of each stream.
type Places = BTreeMap<String, u64>;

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
    let header = format!("{START} {time} {host} plinth - {kind} - ");
    let _ = write!(out, "{} {header}", header.len() + line.len());
    out.extend_from_slice(line);
}

impl Syslog {
    /// Makes the sender, if the section names a server. From then on, records are kept until it has them.
    pub fn of(keeper: &Keeper, section: &AuditSection, name: &str) -> Option<Syslog> {
        section.syslog.as_ref()?;
        keeper.audit.work().exported = Some(Places::new());
        let host = name.chars().map(|one| if one.is_ascii_graphic() { one } else { '_' }).take(255).collect();
        Some(Syslog { keeper: keeper.clone(), section: section.clone(), host })
    }

    /// Sends for ever.
    pub async fn run(&self) {
        loop {
            let Err(error) = self.send().await;
            let failure = format!("{}: {error}", self.section.syslog.as_deref().unwrap_or_default());
            if self.keeper.audit.work().syslog_failure.replace(failure).is_none() {
                tracing::warn!(%error, "the syslog server gets no audit records");
            }
            tokio::time::sleep(PAUSE).await;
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

    /// Sends until the connection fails.
    async fn send(&self) -> Result<std::convert::Infallible, AnyError> {
        let (mut server, audit) = (timeout(SILENCE_MAX, self.connect()).await??, &self.keeper.audit);
        let mut sent = audit.work().exported.clone().unwrap_or_default();
        // What had been sent at each time.
        let (mut history, began) = (VecDeque::<(Instant, Places)>::new(), Instant::now());
        loop {
            let mut has_sent = false;
            for writer in self.keeper.writers().into_iter().filter(|_| self.keeper.client.map().has(Feature::Audit)) {
                let messages = self.next_messages(writer, &mut sent).await;
                has_sent |= !messages.is_empty();
                timeout(SILENCE_MAX, async { server.write_all(&messages).await.and(server.flush().await) }).await??;
            }
            // A server that refuses the certificate, or closes, says so only to a reader.
            if let Ok(read) = timeout(if has_sent { PAUSE / 100 } else { PAUSE }, server.read(&mut [0; 256])).await
                && read? == 0
            {
                return Err("the server has closed the connection".into());
            }
            if history.back().is_none_or(|(at, _)| at.elapsed() >= PAUSE) {
                history.push_back((Instant::now(), sent.clone()));
            }
            let mut work = audit.work();
            work.syslog_failure.take_if(|_| began.elapsed() >= PAUSE);
            while let Some((_, places)) = history.pop_front_if(|(at, _)| at.elapsed() >= CONFIRMED_AFTER) {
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
        audit.work().checkpoints.retain(|checkpoint| {
            let is_due = checkpoint.stream == stream && checkpoint.head.number <= *reached;
            if is_due {
                frame(&self.host, checkpoint.line.as_bytes(), &mut out);
            }
            !is_due
        });
        out
    }
}
