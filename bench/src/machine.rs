//! The machine of a bench: its name, and a yardstick of what one of its cores does with a GiB.

use crate::cluster::read;
use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use md5::{Digest, Md5};
use plinth_erasure::{Codec, MATRIX_VANDERMONDE, Shape};
use std::fmt;
use std::hint::black_box;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// Bytes of one run of a yardstick: more than a cache holds.
const RUN_BYTES: usize = 256 << 20;
/// Bytes that are sealed or hashed at a time: a frame, which stays in the cache.
const FRAME_BYTES: usize = 64 << 10;
/// Bytes of a write to a socket.
const WRITE_BYTES: usize = 1 << 20;
/// Runs of each yardstick; the median counts.
const RUNS: usize = 5;

/// Names the processor and the kernel.
pub fn description() -> String {
    let file = |path: &str| read(path.as_ref()).unwrap_or_default();
    let (processors, kernel) = (file("/proc/cpuinfo"), file("/proc/sys/kernel/osrelease"));
    let field = |name| processors.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim()));
    let model = field("model name").unwrap_or("an unnamed processor");
    let flags = field("flags").unwrap_or_default().split(' ');
    let flags = Vec::from_iter(flags.filter(|flag| ["avx2", "avx512f", "vaes", "gfni", "sha_ni"].contains(flag)));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let (flags, kernel) = (flags.join(", "), kernel.trim());
    format!("{cores} cores of {model} ({flags}), Linux {kernel}, load generator on the same machine.")
}

/// The seconds that one core needs for a GiB of each kind of work.
#[derive(Clone, Copy, Debug, Default)]
pub struct Yardstick {
    /// Both ends of a connection over the loopback.
    pub tcp: f64,
    pub memcpy: f64,
    pub aes_256: f64,
    pub aes_128: f64,
    pub gmac: f64,
    pub crc: f64,
    /// Two fragments of parity, for a GiB of data in three.
    pub parity: f64,
    /// Of one stream.
    pub md5: f64,
}

impl fmt::Display for Yardstick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Yardstick { tcp, memcpy, aes_256, aes_128, gmac, crc, parity, md5 } = self;
        write!(
            f,
            "One core needs for a GiB: loopback TCP, both sides, {tcp:.2} s; memcpy {memcpy:.2} s; AES-256-GCM {aes_256:.2} s; \
             AES-128-GCM {aes_128:.2} s; GMAC {gmac:.2} s; CRC-32 {crc:.2} s; the parity of 3+2 {parity:.2} s; \
             MD5 of one stream {md5:.2} s."
        )
    }
}

/// Measures this machine's yardstick.
pub async fn yardstick() -> io::Result<Yardstick> {
    let source = vec![1u8; RUN_BYTES];
    let mut target = vec![2u8; RUN_BYTES];
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut sender = TcpStream::connect(listener.local_addr()?).await?;
    let mut receiver = listener.accept().await?.0;
    let tcp = seconds_per_gib(async || {
        for _ in 0..RUN_BYTES / WRITE_BYTES {
            let (from, to) = (&source[..WRITE_BYTES], &mut target[..WRITE_BYTES]);
            tokio::try_join!(sender.write_all(from), receiver.read_exact(to)).expect("loopback carries bytes");
        }
    })
    .await;

    let long_key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[4; 32]).expect("a key of 32 bytes"));
    let short_key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[4; 16]).expect("a key of 16 bytes"));
    let seal = |key: &LessSafeKey, associated: &[u8], text: &mut [u8]| {
        key.seal_in_place_separate_tag(Nonce::assume_unique_for_key([0; 12]), Aad::from(associated), text).is_ok()
    };
    let codec = Codec::get(Shape { matrix: MATRIX_VANDERMONDE, k: 3, m: 2 }).map_err(io::Error::other)?;
    let mut parity = [vec![0; FRAME_BYTES], vec![0; FRAME_BYTES]];
    let code_row = |frame: &mut [u8]| codec.encode(&[&*frame; 3], &mut parity.each_mut().map(Vec::as_mut_slice));
    Ok(Yardstick {
        tcp,
        memcpy: seconds_per_gib(async || black_box(&mut target).copy_from_slice(&source)).await,
        aes_256: of_frames(|frame| seal(&long_key, &[], frame)).await,
        aes_128: of_frames(|frame| seal(&short_key, &[], frame)).await,
        gmac: of_frames(|frame| seal(&long_key, frame, &mut [])).await,
        crc: of_frames(|frame| crc32fast::hash(frame)).await,
        parity: of_frames(code_row).await / 3.0,
        md5: of_frames(|frame| Md5::digest(frame)).await,
    })
}

/// Returns the seconds for a GiB of work that is done on one frame again and again.
async fn of_frames<T>(mut work: impl FnMut(&mut [u8]) -> T) -> f64 {
    let mut frame = vec![3u8; FRAME_BYTES];
    seconds_per_gib(async || {
        for _ in 0..RUN_BYTES / FRAME_BYTES {
            black_box(work(black_box(&mut frame)));
        }
    })
    .await
}

async fn seconds_per_gib(mut run: impl AsyncFnMut()) -> f64 {
    let mut times = Vec::new();
    for _ in 0..RUNS {
        let began = Instant::now();
        run().await;
        times.push(began.elapsed());
    }
    times.sort();
    times[RUNS / 2].as_secs_f64() * (1u64 << 30) as f64 / RUN_BYTES as f64
}
