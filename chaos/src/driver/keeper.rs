//! The keeper: the process that runs a local test cluster. It takes one request for each connection to a socket in the
//! cluster's folder.
//!
//! It is a process of its own so that faults expire, and nodes restart, when the run that ordered them is dead.

use super::founding::Shape;
use super::supervisor::Supervisor;
use crate::error::{Doing, Result};
use crate::fault::Fault;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(200);
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// Connections that wait for their turn.
const WAITING_MAX: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Inject(Fault, Duration),
    Hits(u64),
    Heal(u64),
    HealAll,
    Faults,
    /// Returns the nodes that have ended unasked since the last such request.
    TakeExits,
    /// Starts a node that has joined.
    Adopt(String),
    /// Kills a node for good.
    Abandon(String),
    Down,
}

/// The path of a socket is limited to 108 bytes, so it is named through its open folder.
pub(super) fn socket_in(folder: &File) -> PathBuf {
    format!("/proc/self/fd/{}/keeper.socket", folder.as_raw_fd()).into()
}

/// Makes the cluster, prints one line, and serves. Unless it `stays`, it removes the cluster when its input ends.
pub(crate) fn keep(folder: &Path, shape: Shape, stays: bool) -> Result<()> {
    let mut supervisor = Supervisor::found(folder, shape)?;
    let listener = UnixListener::bind(socket_in(&File::open(&supervisor.cluster.folder)?))?;
    std::fs::write(supervisor.cluster.folder.join("keeper.pid"), format!("{}\n", std::process::id()))?;
    let (connections, waiting) = mpsc::sync_channel(WAITING_MAX);
    if !stays {
        let end = connections.clone();
        std::thread::Builder::new().name("input".into()).spawn(move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            let _ = end.send(None);
        })?;
    }
    std::thread::Builder::new().name("socket".into()).spawn(move || {
        let _ = listener.incoming().flatten().try_for_each(|stream| connections.send(Some(stream)));
    })?;
    supervisor.tick()?;
    writeln!(io::stdout(), "up")?;
    loop {
        match waiting.recv_timeout(TICK) {
            Ok(None) => return supervisor.remove(),
            Ok(Some(stream)) => match read_request(&stream) {
                Ok(Request::Down) => {
                    reply(stream, supervisor.remove().map(|()| Value::Null));
                    return Ok(());
                }
                request => reply(stream, request.and_then(|request| obey(&mut supervisor, request))),
            },
            Err(_) => {
                if let Err(error) = supervisor.tick() {
                    let _ = writeln!(io::stderr(), "{error}");
                }
            }
        }
    }
}

fn read_request(stream: &UnixStream) -> Result<Request> {
    stream.set_read_timeout(Some(REQUEST_WITHIN))?;
    serde_json::from_reader(io::BufReader::new(stream)).doing("read the order")
}

fn reply(mut stream: UnixStream, answer: Result<Value>) {
    // Who sent the request may be dead.
    let _ = stream.write_all(json!(answer).to_string().as_bytes());
}

fn obey(supervisor: &mut Supervisor, request: Request) -> Result<Value> {
    supervisor.tick()?;
    let answer = match request {
        Request::Inject(fault, lasts) => json!(supervisor.inject(fault, lasts)?),
        Request::Hits(number) => json!(supervisor.hits_so_far(number)),
        Request::Heal(number) => json!(supervisor.heal(number)?),
        Request::HealAll => json!(supervisor.heal_all()?),
        Request::Faults => json!(supervisor.faults()),
        Request::TakeExits => json!(std::mem::take(&mut supervisor.exits)),
        Request::Adopt(node) => {
            supervisor.adopt(node);
            Value::Null
        }
        Request::Abandon(node) => json!(supervisor.abandon(&node)?),
        Request::Down => Value::Null,
    };
    supervisor.tick().map(|()| answer)
}
