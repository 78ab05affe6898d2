//! Tests that old images, copies and other nodes' disks are refused, with real disks and the system group's real rules.

use super::{config, identity, load, open};
use crate::config::Config;
use crate::disks::folder::{disk_in, require_accepted};
use crate::disks::{Memory, Reporter, Starts};
use crate::service::fake;
use plinth_journal::Host;
use plinth_local::files;
use plinth_protocol::cluster::map::NodeRecord;
use plinth_protocol::meta::{ClusterCommand, Command, Founding, Mutation, Outcome, Query, Reply};
use plinth_protocol::{DiskId, GROUP_SYSTEM, HybridTime, NodeId, RequestId};
use plinth_state::{LogPosition, Machine, MemoryStore};
use plinth_storage::StorageNode;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};

const OTHER: NodeId = NodeId(2);

/// The system group of a cluster with two storage nodes.
#[derive(Clone)]
struct Cluster(Arc<Mutex<(Machine<MemoryStore>, u64)>>);

impl Cluster {
    fn new() -> Cluster {
        let cluster = Cluster(Arc::new(Mutex::new((Machine::open(MemoryStore::new(), GROUP_SYSTEM).unwrap(), 0))));
        let mut map = fake::map(vec![]);
        for (node, name) in [(fake::ASKER, "s1"), (OTHER, "s2")] {
            map.nodes.push(NodeRecord { node, name: name.into(), ..map.nodes[0].clone() });
        }
        let found = Command::Cluster(ClusterCommand::Found(Box::new(Founding::new(map, vec![]))));
        assert_eq!(cluster.decide(found), Outcome::Done);
        cluster
    }

    fn decide(&self, command: Command) -> Outcome {
        let (machine, index) = &mut *self.0.lock().unwrap();
        *index += 1;
        let at = LogPosition { term: 1, leader: fake::VOTER, index: *index };
        let request = RequestId(u128::from(*index));
        let mutation = Mutation {
            group: GROUP_SYSTEM,
            request,
            writer: None,
            token: None,
            command,
            issued: None,
            seen: None,
            actor: None,
            is_room_sought: false,
        };
        machine.apply(at, HybridTime(*index << 16), &[mutation]).unwrap().remove(0)
    }

    fn boot(&self, disk: DiskId) -> u64 {
        match self.0.lock().unwrap().0.query(&Query::Disk(disk)).unwrap() {
            Reply::Disk(history) => history.boot.unwrap().boot,
            other => panic!("{other:?}"),
        }
    }

    /// Starts a storage node, which reports its disks once.
    async fn start(&self, config: &Config, node: NodeId) -> (StorageNode, Arc<Memory>) {
        let memory = load(config);
        let storage = open(config, &identity(), &memory).await.unwrap();
        let group = self.clone();
        let client = fake::client(vec![], move |command| Ok(group.decide(command))).await;
        let name = if node == OTHER { "s2" } else { "s1" };
        let reporter = Reporter { client, storage: storage.clone(), memory: memory.clone(), node, name: name.into() };
        let session = u64::from_le_bytes(plinth_iam::secret::draw());
        reporter.report(&mut BTreeSet::new(), &mut Starts::new(session)).await.unwrap();
        (storage, memory)
    }

    async fn start_and_stop(&self, config: &Config) {
        self.start(config, fake::ASKER).await.0.shutdown().await;
    }
}

#[tokio::test]
async fn new_disks_are_numbered_in_the_order_of_their_folders() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path(), &["f", "e", "absent", "c", "b", "a"]);
    files::remove_tree(&config.storage.disks[2]).unwrap();
    let cluster = Cluster::new();
    let (storage, _) = cluster.start(&config, fake::ASKER).await;
    let Reply::Map(map) = cluster.0.lock().unwrap().0.query(&Query::Map(None)).unwrap() else { panic!() };
    assert_eq!(storage.metrics().len(), 5);
    for open in storage.metrics() {
        let position = config.storage.disks.iter().position(|path| *path == open.path).unwrap();
        assert_eq!(map.disk(open.disk).unwrap().name, format!("s1/d{position}"));
    }
    storage.shutdown().await;
}

fn copy(from: &Path, to: &Path) {
    if files::exists(to) {
        files::remove_tree(to).unwrap();
    }
    files::make_folder(to).unwrap();
    for file in files::list(from).unwrap() {
        std::fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
    }
}

fn ids(storage: &StorageNode) -> Vec<DiskId> {
    storage.disks().iter().map(|stat| stat.disk).collect()
}

#[tokio::test]
async fn an_old_image_of_a_disk_is_refused_however_often_it_is_started() {
    let folder = tempfile::tempdir().unwrap();
    let (config, cluster) = (config(folder.path(), &["one", "two"]), Cluster::new());
    let [one, image] = ["one", "image"].map(|name| folder.path().join(name));
    cluster.start_and_stop(&config).await;
    copy(&one, &image);
    for _ in 0..3 {
        cluster.start_and_stop(&config).await;
    }
    let (storage, memory) = cluster.start(&config, fake::ASKER).await;
    assert_eq!(
        (ids(&storage).len(), memory.reasons(&storage, "s1")),
        (2, vec![]),
        "a disk that was only restarted serves"
    );
    storage.shutdown().await;
    let id: DiskId = memory.at(&one).unwrap().identity().unwrap().0;
    let known = cluster.boot(id);

    copy(&image, &one);
    // More often than the image is behind: it must not catch up.
    for start in 0..8 {
        let (storage, memory) = cluster.start(&config, fake::ASKER).await;
        assert!(ids(&storage).len() == 1 && !ids(&storage).contains(&id), "start {start}");
        let reasons = memory.reasons(&storage, "s1");
        assert_eq!(reasons.len(), 1, "{reasons:?}");
        assert!(reasons[0].text.contains("an old image") && reasons[0].text.contains(&id.to_string()), "{reasons:?}");
        assert_eq!(reasons[0].next, format!("plinth disk replace {id}"));
        let details = memory.describe(&storage, id).unwrap();
        assert!(details.stat.is_none() && details.obstacle.unwrap().contains("the cluster refuses it"));
        storage.shutdown().await;
    }
    assert_eq!(cluster.boot(id), known);
    assert_eq!(disk_in(&Host::system(), &one).unwrap(), Some(id), "what it holds is still there");
}

#[tokio::test]
async fn a_copy_of_a_disk_in_another_node_is_refused_and_the_disk_serves_on() {
    let [folder, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (own, theirs, cluster) = (config(folder.path(), &["one"]), config(other.path(), &["one"]), Cluster::new());
    cluster.start_and_stop(&own).await;
    let [one, clone] = [&folder, &other].map(|folder| folder.path().join("one"));
    copy(&one, &clone);
    let (storage, memory) = cluster.start(&theirs, OTHER).await;
    assert_eq!(ids(&storage), []);
    let reasons = memory.reasons(&storage, "s2");
    assert!(reasons.len() == 1 && reasons[0].text.contains("s1/d0, a disk of another node"), "{reasons:?}");
    assert!(reasons[0].next.contains("plinth disk add s2 "), "{reasons:?}");
    assert!(require_accepted(&clone).is_ok(), "back at its node it would serve");
    storage.shutdown().await;
    let (storage, _) = cluster.start(&own, fake::ASKER).await;
    assert_eq!(ids(&storage).len(), 1);
    storage.shutdown().await;
}

#[tokio::test]
async fn of_two_folders_with_one_disk_the_original_serves_and_the_copy_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let (mut config, cluster) = (config(folder.path(), &["one"]), Cluster::new());
    cluster.start_and_stop(&config).await;
    let [one, clone] = ["one", "clone"].map(|name| folder.path().join(name));
    copy(&one, &clone);
    cluster.start_and_stop(&config).await;
    let superblock = || std::fs::read(clone.join("superblock")).unwrap();
    let untouched = superblock();
    config.storage.disks.insert(0, clone.clone());
    let (storage, memory) = cluster.start(&config, fake::ASKER).await;
    assert_eq!(storage.metrics().into_iter().map(|open| open.path).collect::<Vec<_>>(), [one]);
    assert!(superblock() == untouched, "the copy was mounted");
    let reasons = memory.reasons(&storage, "s1");
    assert!(reasons.len() == 1 && reasons[0].text.contains("it is a copy of disk"), "{reasons:?}");
    storage.shutdown().await;
}
