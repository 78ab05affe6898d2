//! Measures, in simulated time, how much faster four agents back up and restore than one.

use super::*;
use crate::objects;
use bytes::Bytes;
use futures_util::future::join_all;
use plinth_backup::repository::{Options, Removal, Stored, Target};
use plinth_client::ClientConfig;
use plinth_node::certificates::membership::grant_id;
use plinth_protocol::backup::archive::{ArchiveCommand, Grant};
use plinth_protocol::backup::span::SpanName;
use plinth_protocol::meta::OPERATOR_NODE_MIN;
use plinth_protocol::{Incarnation, NodeId};
use plinth_sim::{Speed, Trace, World};
use plinth_transport::{Identity, LocalNetwork};
use std::ops::Range;

const SHARDS: u64 = 8;
const OBJECTS_PER_SHARD: u64 = 8;
const OBJECT_BYTES: usize = 200_000;
/// The objects are small, to save processor time, so the line to a repository is slow too. Its time for one object is
/// that of a stripe of 32 MiB at 100 MB/s.
const LINE_BYTES_PER_S: f64 = 600_000.0;
const LINE_DELAY: Duration = Duration::from_millis(10);

/// A repository's files behind a line that transfers one file at a time.
#[derive(Default)]
struct Distant {
    files: Memory,
    line: tokio::sync::Mutex<()>,
}

impl Distant {
    async fn transfer(&self, bytes: u64) {
        tokio::time::sleep(LINE_DELAY).await;
        let _busy = self.line.lock().await;
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / LINE_BYTES_PER_S)).await;
    }

    fn stored_bytes(&self) -> usize {
        self.files.files("packs/").iter().map(|(_, bytes)| bytes.len()).sum()
    }
}

type Done<'a, T> = BoxFuture<'a, Result<T, RepositoryError>>;

impl Target for Distant {
    fn create<'a>(&'a self, name: &'a str, bytes: Bytes, lock_ms: Option<u64>) -> Done<'a, bool> {
        Box::pin(async move {
            self.transfer(bytes.len() as u64).await;
            self.files.create(name, bytes, lock_ms).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Done<'a, Vec<Stored>> {
        Box::pin(async move {
            self.transfer(0).await;
            self.files.list(prefix).await
        })
    }

    fn read<'a>(&'a self, file: &'a Stored, range: Range<u64>) -> Done<'a, Bytes> {
        Box::pin(async move {
            self.transfer(range.end - range.start).await;
            self.files.read(file, range).await
        })
    }

    fn remove<'a>(&'a self, file: &'a Stored) -> Done<'a, Removal> {
        self.files.remove(file)
    }

    fn lock<'a>(&'a self, file: &'a Stored, until_ms: u64) -> Done<'a, ()> {
        self.files.lock(file, until_ms)
    }
}

/// Connects further clients to the simulated cluster.
struct Site {
    gateway: Client,
    network: LocalNetwork,
}

impl Site {
    async fn connect(&self, node: NodeId, role: Role) -> Client {
        let cluster = self.gateway.map().cluster;
        let link = self.network.link(Identity { cluster, node, roles: vec![role], incarnation: Incarnation(1) });
        let known = self.gateway.config();
        let seed = std::array::from_fn(|_| self.gateway.draw() as u8);
        Client::connect(ClientConfig { node, seed, ..known.clone() }, Arc::new(link)).await.unwrap()
    }

    async fn operator(&self) -> Client {
        self.connect(NodeId(OPERATOR_NODE_MIN), Role::Admin).await
    }

    async fn granted(&self, name: &str, role: Role, shards: Option<SpanName>) -> Client {
        let domain = grant_id(name);
        let limits = Default::default();
        let grant = Grant { domain, name: name.into(), role, limits, recipient: None, shards, skips_handover: false };
        let operator = self.operator().await;
        let span = shards.unwrap_or_default().resolve(&operator.map().shards).unwrap();
        operator.tell_groups_in(&span, ArchiveCommand::Grant(grant)).await.unwrap();
        self.connect(domain, role).await
    }

    /// Fills a bucket, and cuts it into shards with equal parts. Returns the shard at which each part but the first begins.
    async fn fill(&self) -> Vec<Option<GroupId>> {
        let operator = self.operator().await;
        let account = vec![Edit::Put(Entity::Account(AccountRow::new(1)))];
        operator.change_directory("root", |_| Ok::<_, RestoreError>((account.clone(), ()))).await.unwrap();
        let bucket = objects::bucket(&self.gateway).await;
        for number in 0..SHARDS * OBJECTS_PER_SHARD {
            objects::put(&self.gateway, bucket, &key(number), &objects::content(number, OBJECT_BYTES)).await;
        }
        let cluster = self.gateway.map().cluster;
        let node = NodeId(OPERATOR_NODE_MIN);
        let link = self.network.link(Identity { cluster, node, roles: vec![Role::Admin], incarnation: Incarnation(1) });
        let mut starts = vec![None];
        for first in (1..SHARDS).map(|shard| key(shard * OBJECTS_PER_SHARD)) {
            plinth_sim::split_shard(&operator, &link, bucket, &first).await.unwrap();
            starts.push(operator.map().shard(bucket, &first).map(|shard| shard.group));
        }
        starts
    }

    /// Has some agents back the bucket up, and restore it as a copy. Returns both times, and the bytes of all packs.
    async fn measure(&self, ranges: &[SpanName]) -> (Duration, Duration, usize) {
        let copy = format!("copy-of-{}", ranges.len());
        let mut agents = Vec::new();
        for (number, range) in ranges.iter().enumerate() {
            let name = format!("agent-{number}-of-{}", ranges.len());
            let files = Arc::new(Distant::default());
            let options = Options { clock: self.gateway.config().clock.clone(), ..Options::default() };
            let repository = Repository::create_with(files.clone(), &SecretKey::draw(), options).await.unwrap();
            let puller = self.granted(&name, Role::Backup, (ranges.len() > 1).then_some(*range)).await;
            let restorer = self.granted(&format!("{name}-restores"), Role::Restore, None).await;
            agents.push((files, repository, puller, restorer));
        }
        let back_up = async || {
            let pulls =
                agents.iter().map(|(_, repository, puller, _)| pull(puller, repository, PullOptions::default()));
            join_all(pulls).await.into_iter().map(|pulled| pulled.unwrap().manifest.contents.latest).min().unwrap()
        };
        let began = Instant::now();
        back_up().await;
        let backup_time = began.elapsed();
        // The first backups each cover only a moment. The second ones overlap.
        let when = When::At(back_up().await);
        let stored_bytes = agents.iter().map(|(files, ..)| files.stored_bytes()).sum();

        let scope =
            Scope::Bucket { name: "warehouse".into(), keys: None, new_name: Some(copy.clone()), new_owner: None };
        let request = RestoreRequest { when, ..RestoreRequest::new(scope) };
        let began = Instant::now();
        let restores = agents.iter().map(async |(_, repository, _, restorer)| {
            let restore = Restore::prepare(repository, restorer, &scratch, request.clone(), Arc::default()).await;
            restore.unwrap().run().await.unwrap();
        });
        join_all(restores).await;
        let restore_time = began.elapsed();

        let bucket = self.gateway.bucket_now(&copy).await.unwrap().unwrap().bucket;
        for number in 0..SHARDS * OBJECTS_PER_SHARD {
            let restored = objects::get(&self.gateway, bucket, &key(number)).await;
            assert!(restored == Some(objects::content(number, OBJECT_BYTES)), "{copy}/{}", key(number));
        }
        (backup_time, restore_time, stored_bytes)
    }
}

fn key(number: u64) -> String {
    format!("{number:03}")
}

/// Measures in a new cluster, because a restored copy would be backed up too.
fn measured(agents: usize) -> (Duration, Duration, usize) {
    let mut world = World::start(1, Shape { metas: 1, ..Shape::default() }, Speed::HARD_DISK, Trace::default());
    let network = world.network.clone();
    let result = std::rc::Rc::new(std::cell::Cell::new(None));
    let told = result.clone();
    world.client(async move |gateway| {
        let site = Site { gateway, network };
        let starts = site.fill().await;
        let bounds = Vec::from_iter(starts.into_iter().step_by(SHARDS as usize / agents).chain([None]));
        let ranges = Vec::from_iter(bounds.windows(2).map(|pair| SpanName { from: pair[0], to: pair[1] }));
        told.set(Some(site.measure(&ranges).await));
    });
    assert!(world.run(Duration::from_secs(1200)));
    result.get().unwrap()
}

#[test]
fn four_agents_back_up_and_restore_eight_shards_three_times_as_fast_as_one() {
    let (backup_of_one, restore_of_one, _) = measured(1);
    let (backup_of_four, restore_of_four, stored_bytes) = measured(4);
    println!("backup: {backup_of_one:?} and {backup_of_four:?}; restore: {restore_of_one:?} and {restore_of_four:?}");
    assert!(backup_of_four * 3 <= backup_of_one && restore_of_four * 3 <= restore_of_one);
    let object_bytes = (SHARDS * OBJECTS_PER_SHARD) as usize * OBJECT_BYTES;
    assert!(stored_bytes < object_bytes + OBJECT_BYTES, "a stripe is stored twice: {stored_bytes}");
}
