//! `Line`: the connections by which one site calls the other, and their faults.

use crate::s3::Door;
use plinth_journal::sim::SeededRng;
use plinth_remote::Dialer;
use plinth_remote::connection::Stream;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep};

/// Bytes that a connection buffers in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// Longest delay of a replica on a slow line, in milliseconds.
const DELAY_MS_MAX: u64 = 3_000;
/// How long a line that stalls keeps a replica, and how often it looks whether it may let go.
const STALL_TIME_MAX: Duration = Duration::from_secs(10);
const STALL_STEP: Duration = Duration::from_millis(50);
/// The answer of a proxy that forbids a request.
const REFUSAL: &[u8] = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// The replicas that a fault concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replicas {
    All,
    /// The objects that are no commits.
    Files,
    /// The commits of tables, and their delete markers.
    Commits,
}

impl Replicas {
    /// Returns whether a replica's request, given by its first line, is among them.
    fn include(self, request_line: &str) -> bool {
        let is_commit = request_line.contains("/_delta_log/") || request_line.contains("/metadata/");
        match self {
            Replicas::All => true,
            Replicas::Files => !is_commit && !request_line.starts_with("DELETE"),
            Replicas::Commits => is_commit,
        }
    }
}

/// How a line treats requests. Those for replicas are told from the pair's own calls by their paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Sound,
    /// Nothing passes.
    Cut,
    /// The connections of some replicas break, so that the sender defers those.
    Breaks(Replicas),
    /// Some replicas get an error that the sender does not retry.
    Refuses(Replicas),
    /// Some replicas stay in flight for a while, or until the condition changes.
    Stalls(Replicas),
    /// The connection of every third replica breaks.
    Flaky,
    /// Replicas pass, and no call does.
    HoldsCalls,
    /// Each replica is delayed by another time.
    Slow,
    /// Replicas arrive, and their answers don't.
    LosesAnswers,
}

/// One direction between the sites. Clones are the same.
#[derive(Clone)]
pub(super) struct Line {
    door: Door,
    state: Arc<Mutex<(Condition, SeededRng)>>,
}

impl Line {
    /// Makes a sound line to a gateway.
    pub(super) fn to(door: Door, seed: u64) -> Line {
        Line { door, state: Arc::new(Mutex::new((Condition::Sound, SeededRng::new(seed)))) }
    }

    pub(super) fn set(&self, condition: Condition) {
        self.state().0 = condition;
    }

    fn state(&self) -> MutexGuard<'_, (Condition, SeededRng)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what makes connections on this line. They end with the calling gateway.
    pub(super) fn dialer(&self) -> Dialer {
        let line = self.clone();
        Arc::new(move || {
            let line = line.clone();
            Box::pin(async move {
                let is_cut = line.condition() == Condition::Cut;
                let far = line.door.connect().filter(|_| !is_cut).ok_or(io::ErrorKind::ConnectionRefused)?;
                let (caller, near) = tokio::io::duplex(PIPE_BYTES);
                tokio::spawn(line.relay(near, far));
                Ok(Box::new(caller) as Box<dyn Stream>)
            })
        })
    }

    fn condition(&self) -> Condition {
        self.state().0
    }

    /// Delays a replica whose request has just begun, if the line does that.
    async fn delay(&self, request_line: &str) {
        let end = Instant::now() + STALL_TIME_MAX;
        while matches!(self.condition(), Condition::Stalls(some) if some.include(request_line)) && Instant::now() < end
        {
            sleep(STALL_STEP).await;
        }
        if self.condition() == Condition::Slow {
            let delay_ms = self.state().1.below(DELAY_MS_MAX);
            sleep(Duration::from_millis(delay_ms)).await;
        }
    }

    /// Carries one connection's bytes until either end or a fault closes it.
    async fn relay(self, mut near: DuplexStream, mut far: DuplexStream) -> io::Result<()> {
        let mut request = vec![0; PIPE_BYTES];
        let mut answer = vec![0; PIPE_BYTES];
        let mut request_line = String::new();
        let is_call = |line: &str| line.starts_with("PUT /_site");
        let is_replica = |line: &str| !line.starts_with("GET /") && !is_call(line);
        loop {
            tokio::select! {
                biased;
                count = near.read(&mut request) => {
                    let bytes = &request[..count?];
                    let is_head = ["PUT /", "POST /", "DELETE /", "GET /"].iter().any(|it| bytes.starts_with(it.as_bytes()));
                    if is_head {
                        request_line = String::from_utf8_lossy(bytes).lines().next().unwrap_or_default().into();
                    }
                    let begins_replica = is_head && is_replica(&request_line);
                    if begins_replica {
                        self.delay(&request_line).await;
                    }
                    match self.condition() {
                        _ if bytes.is_empty() => return Ok(()),
                        Condition::Cut => return Ok(()),
                        Condition::HoldsCalls if is_call(&request_line) => return Ok(()),
                        Condition::Breaks(some) if is_replica(&request_line) && some.include(&request_line) => return Ok(()),
                        Condition::Flaky if begins_replica && self.state().1.below(3) == 0 => return Ok(()),
                        Condition::Refuses(some) if begins_replica && some.include(&request_line) => {
                            near.write_all(REFUSAL).await?;
                            return tokio::io::copy(&mut near, &mut tokio::io::sink()).await.map(drop);
                        }
                        _ => far.write_all(bytes).await?,
                    }
                }
                count = far.read(&mut answer) => {
                    let bytes = &answer[..count?];
                    let condition = self.condition();
                    let is_lost = condition == Condition::LosesAnswers && is_replica(&request_line);
                    if bytes.is_empty() || condition == Condition::Cut || is_lost {
                        return Ok(());
                    }
                    near.write_all(bytes).await?;
                }
            }
        }
    }
}
