//! Tests a storage node with many more segment files than it may keep open. The limit applies to the whole process, so
//! the test runs in a process of its own.

use crate::sim::Content;
use bytes::Bytes;
use plinth_journal::Host;
use plinth_storage::{DiskConfig, FormatConfig, StorageConfig, StorageNode, format_disk};
use plinth_wire::storage::{IoClass, ReadFrames, StorageAction, StorageRequest};
use plinth_wire::{ClusterId, DiskId, Failure, FailureKind, Incarnation};
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Open files, disks, and fragments, each of which fills more than half of a segment. With `PLINTH_FULL`, a real server's.
static SIZE: LazyLock<(u64, u64, u64)> =
    LazyLock::new(|| match std::env::var("PLINTH_FULL").is_ok_and(|it| it == "1") {
        true => (1024, 24, 48_000),
        false => (256, 4, 2_000),
    });
const FRAGMENT_BYTES: usize = 60 << 10;
const SEGMENT_BYTES: u32 = 128 << 10;
const PATIENCE: Duration = Duration::from_secs(120);

fn formatted(root: &Path, number: u64) -> DiskConfig {
    let (path, disk, incarnation) = (root.join(number.to_string()), DiskId(number.into()), Incarnation(1));
    let (cluster, segment_bytes) = (ClusterId(7), SEGMENT_BYTES);
    let config = FormatConfig { path, cluster, disk, incarnation, segment_bytes, size_bytes: 1 << 30, stamp: 5 };
    format_disk(&Host::system(), &config).unwrap();
    DiskConfig {
        path: config.path,
        expected: Some((disk, incarnation)),
        class: plinth_wire::storage::DeviceClass::Nvme,
    }
}

async fn ask(node: &StorageNode, number: u64, action: StorageAction, payload: Bytes) -> Result<Vec<u8>, Failure> {
    let disk = DiskId((number % SIZE.1).into());
    let request = StorageRequest { disk, incarnation: Incarnation(1), class: IoClass::Write, action };
    Ok(node.handle(request, payload, Instant::now() + PATIENCE).await?.1.concat())
}

async fn put(node: StorageNode, number: u64) -> Result<(), Failure> {
    let content = Content::new(number, FRAGMENT_BYTES);
    ask(&node, number, StorageAction::Put(content.header()), content.frames()).await.map(drop)
}

async fn read(node: StorageNode, number: u64) -> Result<(), Failure> {
    let content = Content::new(number, FRAGMENT_BYTES);
    let read = StorageAction::Read(ReadFrames { fragment: content.id(), first: 0, count: 64 });
    assert!(ask(&node, number, read, Bytes::new()).await? == content.frames(), "fragment {number}");
    Ok(())
}

/// Does something for these fragments, for more at a time than a disk keeps segments open.
async fn for_all<F>(node: &StorageNode, numbers: Range<u64>, work: fn(StorageNode, u64) -> F)
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    for some in Vec::from_iter(numbers).chunks(200) {
        let tasks: Vec<_> = some.iter().map(|number| tokio::spawn(work(node.clone(), *number))).collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
    }
}

fn segments(config: &StorageConfig) -> Vec<PathBuf> {
    let files = config.disks.iter().flat_map(|disk| std::fs::read_dir(&disk.path).unwrap());
    files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|it| it == "seg")).collect()
}

fn limit_open_files(soft: u64) {
    let limit = libc::rlimit { rlim_cur: soft, rlim_max: SIZE.0 };
    // SAFETY: the call reads a live rlimit, and changes a property of this process alone.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) }, 0);
}

#[test]
fn with_256_open_files_a_node_writes_reads_restarts_and_scrubs_2000_segments() {
    plinth_tests::in_own_process(use_2000_segments);
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn use_2000_segments() {
    let (open_files_max, disk_count, fragments) = *SIZE;
    limit_open_files(open_files_max);
    let root = tempfile::tempdir().unwrap();
    let disks = (0..disk_count).map(|number| formatted(root.path(), number)).collect();
    let mut config = StorageConfig::new(ClusterId(7), disks, Host::system());
    let node = StorageNode::open(config.clone()).await.unwrap();
    for_all(&node, 0..fragments, put).await;
    assert!(segments(&config).len() as u64 >= fragments);

    // Without any descriptor, requests wait, and nothing is fenced or taken for damage.
    limit_open_files(3);
    let lifted = async {
        sleep(Duration::from_millis(300)).await;
        limit_open_files(open_files_max);
    };
    tokio::join!(for_all(&node, fragments..fragments + 20, put), for_all(&node, 0..fragments, read), lifted);
    assert!(node.metrics().iter().all(|disk| disk.stats.errors_eio == 0));
    node.shutdown().await;

    config.engine.scrub_every = Duration::from_secs(1);
    let (node, deadline) = (StorageNode::open(config.clone()).await.unwrap(), Instant::now() + PATIENCE);
    let share_bytes = (fragments + 20) / disk_count * (FRAGMENT_BYTES as u64 + 8192);
    while node.metrics().iter().any(|disk| disk.stats.scrub_verified_bytes < share_bytes) {
        assert!(Instant::now() < deadline, "the scrub reads everything");
        sleep(Duration::from_millis(20)).await;
    }
    for_all(&node, 0..fragments + 20, read).await;
    assert!(node.metrics().iter().all(|disk| disk.stats.scrub_corruptions + disk.stats.errors_eio == 0));
    node.shutdown().await;

    // Closed segments that are removed or cut short are damage of their fragments.
    config.engine.scrub_every = Duration::from_secs(1 << 20);
    let node = StorageNode::open(config.clone()).await.unwrap();
    for_all(&node, fragments / 2..fragments, read).await;
    let [gone, cut] = ["00000100.seg", "00000101.seg"].map(|name| config.disks[0].path.join(name));
    std::fs::remove_file(&gone).unwrap();
    File::create(&cut).unwrap();
    let mut failures = Vec::new();
    for number in (0..fragments).step_by(disk_count as usize) {
        failures.extend(read(node.clone(), number).await.err().map(|failure| failure.kind));
    }
    assert_eq!(failures, [FailureKind::Corrupt; 2]);
    node.shutdown().await;
    assert!(!gone.exists());
}
