//! `Line`: the connections by which one site calls the other, and their faults.

use crate::s3::Door;
use plinth_journal::sim::SeededRng;
use plinth_remote::Dialer;
use plinth_remote::connection::Stream;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// Bytes that a connection buffers in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// Longest delay of a replica on a slow line, in milliseconds.
const DELAY_MS_MAX: u64 = 3_000;

/// How a line treats requests. Those for replicas are told from the pair's own calls by their paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Sound,
    /// Nothing passes.
    Cut,
    /// The calls pass, and no replica does.
    HoldsReplicas,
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
                let is_cut = line.state().0 == Condition::Cut;
                let far = line.door.connect().filter(|_| !is_cut).ok_or(io::ErrorKind::ConnectionRefused)?;
                let (caller, near) = tokio::io::duplex(PIPE_BYTES);
                tokio::spawn(line.relay(near, far));
                Ok(Box::new(caller) as Box<dyn Stream>)
            })
        })
    }

    /// Carries one connection's bytes until either end or a fault closes it.
    async fn relay(self, mut near: DuplexStream, mut far: DuplexStream) -> io::Result<()> {
        let mut request = vec![0; PIPE_BYTES];
        let mut answer = vec![0; PIPE_BYTES];
        let mut is_replica = false;
        let mut is_call = false;
        loop {
            tokio::select! {
                biased;
                count = near.read(&mut request) => {
                    let bytes = &request[..count?];
                    let is_head = ["PUT /", "POST /", "DELETE /", "GET /"].iter().any(|it| bytes.starts_with(it.as_bytes()));
                    if is_head {
                        is_call = bytes.starts_with(b"PUT /_site");
                        is_replica = !bytes.starts_with(b"GET /") && !is_call;
                    }
                    let condition = self.state().0;
                    match condition {
                        _ if bytes.is_empty() => return Ok(()),
                        Condition::Cut => return Ok(()),
                        Condition::HoldsReplicas if is_replica => return Ok(()),
                        Condition::HoldsCalls if is_call => return Ok(()),
                        Condition::Slow if is_replica && is_head => {
                            let delay_ms = self.state().1.below(DELAY_MS_MAX);
                            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                        }
                        _ => {}
                    }
                    far.write_all(bytes).await?;
                }
                count = far.read(&mut answer) => {
                    let bytes = &answer[..count?];
                    let condition = self.state().0;
                    if bytes.is_empty() || condition == Condition::Cut || condition == Condition::LosesAnswers && is_replica {
                        return Ok(());
                    }
                    near.write_all(bytes).await?;
                }
            }
        }
    }
}
