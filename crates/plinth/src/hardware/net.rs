//! `plinth bench net`: measures round trips and throughput between two machines.
//!
//! Each connection begins with a greeting and a letter for its task. The listener repeats the greeting, so no load is
//! sent to any other service.

use crate::answers;
use clap::Args;
use plinth_admin::report::Report;
use plinth_diagnostics::error::{Error, ErrorCode, Exit};
use plinth_diagnostics::wording::bytes_text;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

const GREETING: &[u8; 16] = b"plinth bench 1\r\n";
/// The tasks of a listener: to repeat bytes, to take them, to send them, and to end.
const ECHO: u8 = b'e';
const TAKE: u8 = b't';
const SEND: u8 = b's';
const QUIT: u8 = b'q';
/// How long a listener runs at most.
const LISTEN_TIME_MAX: Duration = Duration::from_secs(600);
/// How long the other side may be silent.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Most connections of one measurement. A listener serves twice as many, as those of the last one may linger.
const STREAMS_MAX: u8 = 32;
const BUFFER_BYTES: usize = 256 << 10;
const ROUND_TRIPS_MAX: usize = 100_000;

/// Options of `plinth bench net`.
#[derive(Debug, Args)]
pub struct NetArgs {
    /// Where the other machine listens: ADDRESS:PORT.
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    peer: Option<SocketAddr>,
    /// Waits here for one measurement, for ten minutes at most. It asks for no credentials: ADDRESS:PORT.
    #[arg(long, value_name = "SOCKET")]
    listen: Option<SocketAddr>,
    /// Connections at once.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=STREAMS_MAX as i64))]
    streams: u8,
    /// How long round trips and each direction are measured.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = super::span::parse)]
    time: Duration,
}

/// Sends until a moment, or until the other side closes.
async fn send(stream: &mut TcpStream, until: Instant) -> io::Result<()> {
    let buffer = vec![0x5a; BUFFER_BYTES];
    while Instant::now() < until {
        stream.write_all(&buffer).await?;
    }
    stream.shutdown().await
}

/// Receives until a moment, or until the other side closes, and returns the bytes.
async fn take(stream: &mut TcpStream, until: Instant) -> io::Result<u64> {
    let (mut buffer, mut total) = (vec![0; BUFFER_BYTES], 0);
    while Instant::now() < until {
        match stream.read(&mut buffer).await? {
            0 => break,
            bytes => total += bytes as u64,
        }
    }
    Ok(total)
}

/// Serves one connection, and returns its task.
async fn serve(mut stream: TcpStream, until: Instant) -> io::Result<u8> {
    let mut hello = [0; GREETING.len() + 1];
    timeout(ANSWER_TIME_MAX, stream.read_exact(&mut hello)).await??;
    let Some(&[task]) = hello.strip_prefix(GREETING) else { return Err(io::ErrorKind::InvalidData.into()) };
    stream.set_nodelay(true)?;
    stream.write_all(GREETING).await?;
    match task {
        ECHO => {
            let (mut from, mut to) = stream.split();
            tokio::io::copy(&mut from, &mut to).await?;
        }
        TAKE => {
            let total = take(&mut stream, until).await?;
            stream.write_u64(total).await?;
        }
        SEND => send(&mut stream, until).await?,
        _ => {}
    }
    Ok(task)
}

async fn listen(address: SocketAddr) -> Result<Report, Error> {
    let failed = |error| Error::new(ErrorCode::Listen, format!("can't listen on {address}: {error}"));
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    eprintln!("On the other machine: plinth bench net {}", listener.local_addr().map_err(failed)?);
    let (until, mut served) = (Instant::now() + LISTEN_TIME_MAX, JoinSet::new());
    loop {
        tokio::select! {
            accepted = listener.accept(), if served.len() < 2 * usize::from(STREAMS_MAX) => {
                served.spawn(serve(accepted.map_err(failed)?.0, until));
            }
            Some(done) = served.join_next() => if matches!(done, Ok(Ok(QUIT))) {
                return Ok(Report::printed(Exit::Done));
            },
            () = tokio::time::sleep_until(until) => {
                return Err(Error::new(ErrorCode::Unreachable, "no measurement has ended within ten minutes"));
            }
        }
    }
}

async fn open(peer: SocketAddr, task: u8) -> io::Result<TcpStream> {
    let opening = async {
        let (mut stream, mut answer) = (TcpStream::connect(peer).await?, [0; GREETING.len()]);
        stream.set_nodelay(true)?;
        stream.write_all(&[&GREETING[..], &[task]].concat()).await?;
        stream.read_exact(&mut answer).await?;
        if answer == *GREETING { Ok(stream) } else { Err(io::Error::other("another service listens there")) }
    };
    timeout(ANSWER_TIME_MAX, opening).await?
}

/// Returns the bytes a second that arrive over all streams together.
async fn throughput(peer: SocketAddr, task: u8, args: &NetArgs) -> io::Result<u64> {
    let (start, mut streams) = (Instant::now(), JoinSet::new());
    let until = start + args.time;
    for _ in 0..args.streams {
        streams.spawn(timeout_at(until + ANSWER_TIME_MAX, async move {
            let mut stream = open(peer, task).await?;
            if task == SEND {
                return take(&mut stream, until).await;
            }
            send(&mut stream, until).await?;
            stream.read_u64().await
        }));
    }
    let mut total = 0.0;
    while let Some(bytes) = streams.join_next().await {
        total += bytes??? as f64;
    }
    Ok((total / (Instant::now() - start).as_secs_f64()) as u64)
}

async fn measure(peer: SocketAddr, args: &NetArgs) -> io::Result<answers::NetBench> {
    let (mut stream, mut times, start) = (open(peer, ECHO).await?, Vec::new(), Instant::now());
    while times.is_empty() || (times.len() < ROUND_TRIPS_MAX && Instant::now() < start + args.time) {
        let sent = Instant::now();
        stream.write_u8(0).await?;
        timeout(ANSWER_TIME_MAX, stream.read_u8()).await??;
        times.push((Instant::now() - sent).as_micros() as u64);
    }
    times.sort_unstable();
    let found = answers::NetBench {
        round_trip_us: times[times.len() / 2],
        round_trip_p99_us: times[times.len() * 99 / 100],
        sent_bytes_per_second: throughput(peer, TAKE, args).await?,
        received_bytes_per_second: throughput(peer, SEND, args).await?,
    };
    open(peer, QUIT).await.map(|_| found)
}

/// Carries out `plinth bench net`.
pub async fn run(args: NetArgs) -> Result<Report, Error> {
    let peer = match (args.peer, args.listen) {
        (Some(peer), _) => peer,
        (None, address) => return listen(address.expect("clap demands one of the two")).await,
    };
    let found = measure(peer, &args).await.map_err(|error| {
        Error::new(
            ErrorCode::Unreachable,
            format!("{peer}: {error}. There, run first: plinth bench net --listen {peer}"),
        )
    })?;
    let text = format!(
        "ROUND TRIP  {} µs; 99 % within {} µs\nSEND        {}/s\nRECEIVE     {}/s\n",
        found.round_trip_us,
        found.round_trip_p99_us,
        bytes_text(found.sent_bytes_per_second),
        bytes_text(found.received_bytes_per_second),
    );
    Ok(Report::of(found, text))
}
