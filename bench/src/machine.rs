//! The machine of a bench: its name, and a yardstick of what one of its cores does with a GiB.

use crate::cluster::read;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use md5::{Digest, Md5};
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

/// Measures the seconds that one core needs for a GiB of each kind of work.
pub async fn yardstick() -> io::Result<String> {
    let frames = || 0..RUN_BYTES / FRAME_BYTES;
    let (source, mut target, mut frame) = (vec![1u8; RUN_BYTES], vec![2u8; RUN_BYTES], vec![3u8; FRAME_BYTES]);
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[4; 32]).expect("a key of 32 bytes"));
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
    let memcpy = seconds_per_gib(async || black_box(&mut target).copy_from_slice(&source)).await;
    let aes = seconds_per_gib(async || {
        for _ in frames() {
            let tag = key.seal_in_place_separate_tag(Nonce::assume_unique_for_key([0; 12]), Aad::empty(), &mut frame);
            black_box(tag.is_ok());
        }
    })
    .await;
    let md5 = seconds_per_gib(async || {
        for _ in frames() {
            black_box(Md5::digest(black_box(&frame)));
        }
    })
    .await;
    Ok(format!(
        "One core needs for a GiB: loopback TCP, both sides, {tcp:.2} s; memcpy {memcpy:.2} s; AES-256-GCM {aes:.2} s; \
         MD5 of one stream {md5:.2} s."
    ))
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
