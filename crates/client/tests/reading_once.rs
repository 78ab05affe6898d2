//! Tests of what spares the disks a read: the cache of frames, shared reads, and the kept reads of a degraded stripe.

use crate::fakes::{self, BUCKET, Cluster, GATEWAY, Mood, Shape, identity, noise};
use crate::sealing::{Object, kek};
use futures_util::FutureExt;
use futures_util::future::join_all;
use plinth_client::{Client, ClientConfig, Protection};
use plinth_protocol::frame::{FRAME_PAYLOAD_BYTES, frame_count};
use plinth_protocol::{Failure, Role};
use plinth_transport::{BoxFuture, Call, Link, Peer, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const MIB: usize = 1 << 20;

fn cluster() -> Cluster {
    Cluster::new(Shape { fragment_bytes_max: 4 << 20, ..Shape::default() })
}

fn with_cache(cluster: &Cluster) -> ClientConfig {
    ClientConfig { cache_bytes: 32 * MIB, ..cluster.config() }
}

async fn object(client: &Client, size: usize) -> Object {
    Object::write(client, &kek().new_key(1, &Protection::Bucket), noise(1, size), false, true).await
}

/// Returns how many frames the disks have read for some work.
async fn frames_read(cluster: &Cluster, work: impl Future<Output = Result<(), Failure>>) -> usize {
    let count = || cluster.disks.values().map(|disk| disk.frames.load(Relaxed)).sum::<usize>();
    let before = count();
    work.await.unwrap();
    count() - before
}

#[tokio::test(start_paused = true)]
async fn a_footer_is_fetched_once_and_a_whole_object_twice() {
    let cluster = cluster();
    let client = cluster.client_with(with_cache(&cluster)).await;
    let size = 48 * FRAME_PAYLOAD_BYTES;
    let object = object(&client, size).await;
    for expected in [1, 0] {
        assert_eq!(frames_read(&cluster, object.read(&client, size - 8..size)).await, expected);
    }
    for expected in [frame_count(size) - 1, frame_count(size) - 1, 0] {
        assert_eq!(frames_read(&cluster, object.read_all(&client)).await, expected);
    }
    assert_eq!(frames_read(&cluster, object.read_ranges(&client).map(Ok)).await, 0);
    let uncached = async {
        let mut reader = client.open(BUCKET, "key", &object.view, 0..9, Some(object.key.clone()));
        reader.next().await.unwrap().map(drop)
    };
    assert_eq!(frames_read(&cluster, uncached).await, 1, "a job reads the disk");
}

#[tokio::test(start_paused = true)]
async fn cached_and_fetched_frames_make_one_piece() {
    let cluster = cluster();
    let client = cluster.client_with(with_cache(&cluster)).await;
    let object = object(&client, 3 * MIB).await;
    for frame in [0, 1, 4, 7] {
        object.read(&client, frame * FRAME_PAYLOAD_BYTES..frame * FRAME_PAYLOAD_BYTES + 1).await.unwrap();
    }
    assert_eq!(frames_read(&cluster, object.read(&client, 5..8 * FRAME_PAYLOAD_BYTES - 5)).await, 5);
}

#[tokio::test(start_paused = true)]
async fn concurrent_readers_share_one_fetch_also_if_the_first_gives_up() {
    let cluster = cluster();
    let client = cluster.client().await;
    let object = object(&client, MIB).await;
    cluster.disks.values().for_each(|disk| disk.set_mood(Mood::Slow(Duration::from_millis(4))));
    let together = || async { join_all((0..8).map(|_| object.read_all(&client))).await.into_iter().collect() };
    assert_eq!(frames_read(&cluster, together()).await, frame_count(MIB));
    let impatient = tokio::time::timeout(Duration::from_millis(1), object.read_all(&client));
    let (gave_up, others): (_, Result<(), Failure>) = tokio::join!(impatient, together());
    assert!(gave_up.is_err() && others.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_degraded_read_fetches_each_range_once() {
    let pairs = (11..17).flat_map(|one| (one..17).map(move |other| [one, other]));
    for (size, dead) in pairs.flat_map(|dead| [(MIB, dead), (14 * MIB, dead)]) {
        let cluster = cluster();
        let client = cluster.client().await;
        let (sealed, plain) = (object(&client, size).await, noise(2, size));
        fakes::put(&client, "plain", &plain).await.unwrap();
        dead.into_iter().for_each(|node| cluster.kill(node));
        let both = async || {
            assert!(fakes::get(&client, "plain").await? == plain);
            sealed.read_all(&client).await
        };
        // The client learns of the dead nodes.
        both().await.unwrap();
        let frames = frames_read(&cluster, both()).await;
        // Parity is as long as a stripe's first fragment, and the last one may be shorter by k - 1 frames.
        assert!(frames <= 2 * (frame_count(size) + 2), "{frames} frames for twice {size} bytes without {dead:?}");
        assert_eq!(client.counters().read_bytes_held, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn kept_reads_stay_within_the_read_budget() {
    let cluster = cluster();
    let client = cluster.client_with(ClientConfig { read_bytes_max: 16 * MIB, ..cluster.config() }).await;
    let object = object(&client, 11 * MIB).await;
    let holder = cluster.holder(object.stripes()[0].fragment(2)).unwrap();
    cluster.kill((11..17).find(|node| fakes::disk_of(*node) == holder).unwrap());
    object.read_all(&client).await.unwrap();
    let mut reader = client.open(BUCKET, "key", &object.view, 0..11 * MIB as u64, Some(object.key.clone()));
    let mut peak = 0;
    while reader.next().await.transpose().unwrap().is_some() {
        peak = peak.max(client.counters().read_bytes_held as usize);
    }
    assert!((4 * MIB..=12 * MIB).contains(&peak), "{peak} bytes");
}

/// A network that flips a bit in every payload that nothing checks.
struct Flipping<L>(L);

impl<L: Link> Link for Flipping<L> {
    fn call<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        self.0.call(peer, call)
    }

    fn call_unchecked<'a>(&'a self, peer: &'a Peer, call: Call) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            let reply = self.0.call(peer, call).await?;
            let mut payload = reply.payload.to_vec();
            payload[17] ^= 4;
            Ok(Reply { payload: payload.into(), ..reply })
        })
    }
}

#[tokio::test(start_paused = true)]
async fn damage_on_the_network_reaches_no_reader_and_no_cache_and_blames_no_disk() {
    let cluster = cluster();
    let link = Flipping(cluster.network.link(identity(GATEWAY, Role::Gateway)));
    let client = Client::connect(with_cache(&cluster), Arc::new(link)).await.unwrap();
    let object = object(&client, MIB).await;
    fakes::put(&client, "plain", &noise(2, MIB)).await.unwrap();
    for expected in [2 * frame_count(MIB), 2 * frame_count(MIB), 0] {
        assert_eq!(frames_read(&cluster, object.read_all(&client)).await, expected);
    }
    assert!(fakes::get(&client, "plain").await.unwrap() == noise(2, MIB));
    let counters = client.counters();
    assert_eq!((counters.fragment_reads_repeated, counters.fragments_corrupt, counters.seals_broken), (6, 0, 0));
    assert_eq!(client.strikes(), 0);
}
