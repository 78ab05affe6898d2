//! Tests of `plinth fsck` on real folders: a sound one passes, each kind of damage is named, and nothing is written.

// Real files are damaged here.
#![allow(clippy::disallowed_methods)]

use super::*;
use bytes::Bytes;
use plinth_jobs::census::FragmentList;
use plinth_journal::Host;
use plinth_meta::{MetaConfig, MetaLimits, MetaNode};
use plinth_protocol::cluster::map::{ClusterMap, FEATURE_LEVEL, NodeRecord, ShardRecord, ShardStart, State};
use plinth_protocol::frame::{FRAME_BYTES, FRAME_PAYLOAD_BYTES, fragment_bytes, write_trailer};
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, Etag, ObjectBody, StoredHeaders};
use plinth_protocol::storage::{DeleteFragments, IoClass, StorageAction, StorageRequest};
use plinth_protocol::stripe::{Code, FragmentHeader, Owner, StripeRef};
use plinth_protocol::*;
use plinth_storage::{DiskConfig, FormatConfig, StorageConfig, StorageNode, format_disk};
use plinth_transport::{Identity, LocalNetwork};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CLUSTER: ClusterId = ClusterId(7);
const DISK: DiskId = DiskId(9);
const SHARD: GroupId = GroupId(1);
const BUCKET: BucketId = BucketId(5);
/// Bytes of data in each fragment: two frames.
const PAYLOAD: usize = 70_000;
/// Fragments that are put, and how many of them are deleted again.
const FRAGMENTS: (u64, u64) = (20, 5);
/// How long a test waits for anything.
const PATIENCE: Duration = Duration::from_secs(60);
/// Records begin at whole blocks, with these bytes; their kind follows after two bytes of version.
const RECORD_MAGIC: &[u8] = b"PLNREC1\n";
const BLOCK: usize = 4096;
const KIND_FRAGMENT: u8 = 16;
const KIND_CHECKPOINT_ROOT: u8 = 19;
/// Where the body of a record begins.
const BODY: u64 = 128;

fn env() -> Env {
    Env::system(Arc::new(|| 0), 1 << 20)
}

/// Checks away from the test's own thread, as the command does.
async fn check_now(path: &Path, list: Option<&Path>) -> Result<Checked, Error> {
    let (path, list) = (path.to_owned(), list.map(Path::to_owned));
    tokio::task::spawn_blocking(move || check(&path, list.as_deref(), &env())).await.unwrap()
}

/// Every file below a folder with its bytes.
fn content(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        match entry.is_dir() {
            true => files.extend(content(&entry)),
            false => drop(files.insert(entry.clone(), fs::read(&entry).unwrap())),
        }
    }
    files
}

/// Flips a bit of a file while a test looks.
async fn with_flipped(file: &Path, offset: u64, path: &Path) -> Checked {
    let flip = || {
        let handle = fs::OpenOptions::new().read(true).write(true).open(file).unwrap();
        let mut byte = [0];
        handle.read_exact_at(&mut byte, offset).unwrap();
        handle.write_all_at(&[byte[0] ^ 4], offset).unwrap();
        handle.sync_all().unwrap();
    };
    flip();
    let checked = check_now(path, None).await.unwrap();
    flip();
    assert!(
        !checked.is_sound && !checked.text.contains("Nothing is wrong"),
        "{}+{offset}: {}",
        file.display(),
        checked.text
    );
    checked
}

/// The parts that problems are about.
fn parts(checked: &Checked) -> Vec<&str> {
    checked.value["problems"].as_array().unwrap().iter().map(|problem| problem["part"].as_str().unwrap()).collect()
}

/// The first record of a kind: its file, and where it begins.
fn find_record(folder: &Path, kind: u8) -> (PathBuf, u64) {
    let found = content(folder).into_iter().find_map(|(file, bytes)| {
        let is_it = |block: &[u8]| block.starts_with(RECORD_MAGIC) && block[10] == kind;
        let block = bytes.chunks(BLOCK).position(is_it)?;
        file.extension().is_some_and(|extension| extension == "seg").then_some((file, (block * BLOCK) as u64))
    });
    found.unwrap_or_else(|| panic!("{} has no record of kind {kind}", folder.display()))
}

fn fragment(number: u64) -> FragmentId {
    FragmentId { stripe: StripeId::new(WriterId(2), number, 77), index: 1 }
}

fn header(number: u64) -> FragmentHeader {
    let stripe = StripeRef {
        stripe: fragment(number).stripe,
        pg: PgId(1),
        generation: 1,
        code: Code::new(3, 2),
        payload_bytes: 3 * PAYLOAD as u64,
        fragment_payload_bytes: PAYLOAD as u32,
        missing: None,
        plain_bytes: None,
        sealing: None,
        pack_offset: None,
        skipped: None,
        is_narrow: false,
        away: None,
    };
    let owner = Owner {
        bucket: BUCKET,
        key: format!("key-{number}"),
        upload: None,
        part: None,
        ordinal: 0,
        offset: 0,
        version: None,
    };
    FragmentHeader {
        fragment: fragment(number),
        stripe,
        owner: Some(owner),
        made: 1,
        envelope: None,
        is_compressed: false,
        kek: None,
    }
}

fn frames(number: u64) -> Bytes {
    let mut frames = vec![0; fragment_bytes(PAYLOAD)];
    for (at, frame) in frames.chunks_mut(FRAME_BYTES).enumerate() {
        let count = (PAYLOAD - at * FRAME_PAYLOAD_BYTES).min(FRAME_PAYLOAD_BYTES);
        frame[..count].fill(number as u8);
        write_trailer(frame, fragment(number), at as u16);
    }
    frames.into()
}

async fn ask(node: &StorageNode, action: StorageAction, payload: Bytes) {
    let request = StorageRequest { disk: DISK, incarnation: Incarnation(1), class: IoClass::Write, action };
    node.handle(request, payload, Instant::now() + PATIENCE).await.unwrap();
}

/// A disk in use, with fragments of which some were deleted.
async fn disk_in_use(path: &Path) -> StorageNode {
    let format = FormatConfig {
        path: path.to_owned(),
        cluster: CLUSTER,
        disk: DISK,
        incarnation: Incarnation(1),
        segment_bytes: 1 << 20,
        size_bytes: 16 << 20,
        stamp: 5,
    };
    format_disk(&Host::system(), &format).unwrap();
    let disk = DiskConfig { path: path.to_owned(), expected: None, class: plinth_protocol::storage::DeviceClass::Nvme };
    let node = StorageNode::open(StorageConfig::new(CLUSTER, vec![disk], Host::system())).await.unwrap();
    for number in 0..FRAGMENTS.0 {
        ask(&node, StorageAction::Put(header(number)), frames(number)).await;
    }
    let fragments = (0..FRAGMENTS.1).map(fragment).collect();
    ask(&node, StorageAction::Delete(DeleteFragments { fragments, generations: vec![] }), Bytes::new()).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_of_a_disk_is_named_and_nothing_is_written() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("d0");
    let node = disk_in_use(&path).await;
    let refused = check_now(&path, None).await.unwrap_err();
    assert!(refused.code == ErrorCode::NotChecked && refused.text.contains("is in use"), "{refused}");
    node.shutdown().await;

    let before = content(&path);
    let list = root.path().join("d0.fragments");
    let checked = check_now(&path, Some(&list)).await.unwrap();
    assert!(checked.is_sound && checked.text.ends_with("Nothing is wrong.\n"), "{}", checked.text);
    let whole = FRAGMENTS.0 - FRAGMENTS.1;
    let counts = ["fragments", "damaged_fragments", "unowned_fragments"].map(|count| checked.value[count].as_u64());
    assert_eq!(counts, [Some(whole), Some(0), Some(0)]);
    let mut listed = FragmentList::open(io::BufReader::new(fs::File::open(&list).unwrap())).unwrap();
    assert_eq!(listed.disk, ListedDisk { cluster: CLUSTER, disk: DISK, incarnation: Incarnation(1) });
    let page = listed.page(FragmentId { stripe: StripeId(0), index: 0 }, 100).unwrap();
    let ids: Vec<FragmentId> = page.fragments.iter().map(|entry| entry.fragment).collect();
    assert_eq!(ids, (FRAGMENTS.1..FRAGMENTS.0).map(fragment).collect::<Vec<_>>());
    assert!(check_now(&path, Some(&path.join("list"))).await.unwrap_err().text.contains("on the disk"));

    let copy = with_flipped(&path.join("superblock"), (512 << 10) + 100, &path).await;
    assert!(parts(&copy) == ["superblock"] && copy.text.contains("copy 3 of 4"), "{}", copy.text);
    let (file, record) = find_record(&path, KIND_CHECKPOINT_ROOT);
    let index = with_flipped(&file, record + BODY + 1, &path).await;
    assert!(parts(&index).contains(&"index"), "{}", index.text);
    // The last frame of the last fragment: the first ones are deleted.
    let last = content(&path).into_iter().find_map(|(file, bytes)| {
        let needle = [FRAGMENTS.0 as u8 - 1; 64];
        let at = bytes.chunks(BLOCK).position(|block| block.starts_with(&needle))?;
        Some((file, (at * BLOCK) as u64))
    });
    let (file, frames) = last.expect("it is on the disk");
    let frame = with_flipped(&file, frames + FRAME_BYTES as u64 + 9, &path).await;
    let problem = &frame.value["problems"][0];
    assert_eq!(parts(&frame), ["fragment"], "{}", frame.text);
    assert_eq!(problem["fragment"].as_str(), Some(&*fragment(FRAGMENTS.0 - 1).to_string()));
    assert_eq!(problem["offset"].as_u64(), Some(frames + FRAME_BYTES as u64));
    assert!(frame.text.contains("frame 1: checksum mismatch"), "{}", frame.text);
    assert!(content(&path) == before, "the disk is as it was");
}

fn founding() -> Founding {
    let node = NodeRecord {
        node: NodeId(1),
        name: "m1".into(),
        roles: vec![Role::Meta],
        address: "m1:1".into(),
        incarnation: Incarnation(1),
        state: State::Up,
        domain: "m1".into(),
        version: None,
        public_key: None,
    };
    let start = ShardStart { bucket: BucketId(0), key: String::new() };
    let map = ClusterMap {
        cluster: CLUSTER,
        epoch: Epoch(1),
        nodes: vec![node],
        shards: vec![ShardRecord {
            group: SHARD,
            start,
            voters: vec![NodeId(1)],
            parent: None,
            split: None,
            set: None,
            moving: None,
        }],
        code: Code::new(1, 0),
        fragment_bytes_max: 1 << 20,
        name: "test".into(),
        voters: vec![NodeId(1)],
        feature_level: FEATURE_LEVEL,
        ..ClusterMap::empty()
    };
    Founding::new(map, vec![])
}

/// Sends a command to the shard until it is decided.
async fn decide(node: &MetaNode, number: u128, command: Command) -> Outcome {
    let now = u128::from(crate::clock::wall_clock_ms());
    let request = RequestId(now << 80 | number);
    let mutation = Mutation {
        group: SHARD,
        request,
        writer: None,
        token: None,
        command,
        issued: None,
        seen: None,
        actor: None,
        is_room_sought: false,
    };
    let until = Instant::now() + PATIENCE;
    loop {
        let asked = MetaRequest::Mutate(mutation.clone());
        match node.handle_meta(asked, Instant::now() + Duration::from_secs(2)).await {
            Ok(Reply::Outcome(outcome)) => return outcome,
            Ok(other) => panic!("{other:?}"),
            Err(failure) => assert!(Instant::now() < until, "{failure}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A metadata node that has decided something.
async fn voter_in_use(folder: &Path) -> MetaNode {
    let limits = MetaLimits { log_segment_bytes: 1 << 20, log_segments_max: 64, ..MetaLimits::default() };
    let config = MetaConfig {
        cluster: CLUSTER,
        node: NodeId(1),
        folder: folder.to_owned(),
        found: Some(founding()),
        peers: vec![],
        env: Env::system(Arc::new(crate::clock::wall_clock_ms), 1 << 20),
        seed: 3,
        limits,
    };
    let identity = Identity { cluster: CLUSTER, node: NodeId(1), roles: vec![Role::Meta], incarnation: Incarnation(1) };
    let node = MetaNode::start(config, Arc::new(LocalNetwork::new().link(identity))).await.unwrap();
    assert_eq!(decide(&node, 0, Command::Bucket(BucketCommand::OpenBucket(BUCKET))).await, Outcome::Done);
    for number in 1..50 {
        let headers = StoredHeaders { standard: vec![], user: vec![] };
        let put = PutObject {
            bucket: BUCKET,
            key: format!("key-{number}"),
            size_bytes: 2_000,
            etag: Etag { md5: [7; 16], parts: None },
            checksum: None,
            body: ObjectBody {
                headers,
                body: Body::Inline(vec![number as u8; 2_000].into()),
                compression: None,
                envelope: None,
            },
            expectation: None,
            acl: None,
            lock: None,
            tags: Vec::new(),
            version: None,
            via: None,
            replica: None,
            class: Default::default(),
        };
        let outcome = decide(&node, number, Command::Object(ObjectCommand::PutObject(put))).await;
        assert!(matches!(outcome, Outcome::Object(_)), "{outcome:?}");
    }
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_of_a_metadata_node_is_named_and_nothing_is_written() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("meta");
    let node = voter_in_use(&folder).await;
    let refused = check_now(root.path(), None).await.unwrap_err();
    assert!(refused.code == ErrorCode::NotChecked && refused.text.contains("is in use"), "{refused}");
    node.shutdown().await;

    let before = content(&folder);
    // The data folder that a configuration names does as well.
    for path in [&folder, root.path()] {
        let checked = check_now(path, None).await.unwrap();
        assert!(checked.is_sound, "{}", checked.text);
        let groups = checked.value["groups"].as_array().unwrap().clone();
        assert_eq!(groups.len(), 2);
        assert!(groups.iter().all(|group| group["rows"].as_u64() > Some(0) && group["applied"] == group["last"]));
    }
    assert!(check_now(&folder, Some(&root.path().join("list"))).await.unwrap_err().text.contains("only disks"));
    assert!(check_now(&folder.join("log"), None).await.unwrap_err().text.contains("is the Raft log"));

    let (file, record) = find_record(&folder.join("log"), KIND_FRAGMENT);
    let log = with_flipped(&file, record + BODY + 3, &folder).await;
    assert!(parts(&log).iter().all(|part| *part == "log"), "{}", log.text);
    assert!(log.text.contains(&format!("offset {record}")), "{}", log.text);
    let database = folder.join("groups/1");
    let tables =
        |file: &&PathBuf| file.starts_with(&database) && file.extension().is_some_and(|extension| extension == "sst");
    let table = before.keys().find(tables).expect("rows were flushed");
    let rows = with_flipped(table, 20, &folder).await;
    assert_eq!(parts(&rows), ["database"], "{}", rows.text);
    let name = table.file_stem().unwrap().to_str().unwrap();
    assert!(rows.text.contains("database of g1") && rows.text.contains(name), "{}", rows.text);
    let current = with_flipped(&database.join("CURRENT"), 0, &folder).await;
    assert!(parts(&current) == ["database"] && current.text.contains("names no database"), "{}", current.text);
    let voter = with_flipped(&folder.join("voter"), 0, &folder).await;
    assert!(parts(&voter).contains(&"voter"), "{}", voter.text);
    assert!(content(&folder) == before, "the folder is as it was");
}

#[test]
fn a_folder_that_is_neither_is_refused() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("notes"), "mine").unwrap();
    // As /var has.
    fs::create_dir(root.path().join("log")).unwrap();
    fs::write(root.path().join("log/messages"), "others'").unwrap();
    for (path, expected) in [
        (root.path().to_owned(), "neither a Plinth disk nor a metadata node"),
        (root.path().join("notes"), "is not a folder"),
        (root.path().join("absent"), "neither"),
    ] {
        let refused = check(&path, None, &env()).unwrap_err();
        assert!(refused.code == ErrorCode::NotChecked && refused.text.contains(expected), "{refused}");
        assert_eq!(refused.exit(), plinth_diagnostics::error::Exit::Usage);
    }
}

#[test]
fn a_disk_without_a_readable_superblock_is_damaged_not_misused() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("00000000.seg"), [0; BLOCK]).unwrap();
    let checked = check(root.path(), None, &env()).unwrap();
    assert!(!checked.is_sound && checked.text.contains("superblock"), "{}", checked.text);
}
