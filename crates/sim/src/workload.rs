//! The workload of a simulated run: clients whose requests are generated from the run's seed.

use crate::World;
use crate::cluster::{SET_NODES, WAREHOUSE, key_name};
use crate::invariant::v06_write_quorum::Durability;
use crate::recorder::{BUCKET, Condition, Recorder, Records, content};
use plinth_client::Client;
use plinth_client::saga::{self, Groups};
use plinth_history::Verb;
use plinth_journal::sim::SeededRng;
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::cluster::ranges::SplitRequest;
use plinth_protocol::cluster::sets::{PlanMove, SetMember};
use plinth_protocol::meta::{AdminRequest, Command, CreateBucket, Outcome};
use plinth_protocol::object::{BucketRow, BucketState};
use plinth_protocol::{BucketId, Failure, GroupId, Role};
use std::time::Duration;
use tokio::time::Instant;

/// Sizes of objects: in their row, in one frame, and in stripes of several fragments.
const SIZES: [usize; 8] = [0, 100, 100, 4_097, 4_097, 60_000, 60_000, 400_000];
/// Size of the objects that are written at the end.
const SIZE_AT_END: usize = 60_000;
/// How long one step of a bucket change may take.
const STEP_MAX: Duration = Duration::from_secs(10);

/// What the clients of a run do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// How many clients there are.
    pub clients: u32,
    /// Keys that they share.
    pub keys: u64,
    /// How long they work.
    pub lasts: Duration,
    /// Longest pause between two requests of a client.
    pub pause_max: Duration,
}

impl World {
    /// Founds the bucket and has clients work on its keys. Their records are complete when [`World::run`] says that all
    /// are done.
    pub(crate) fn start_workload(&mut self, workload: Workload, records: &Records, durability: &Durability) {
        for number in 1..=workload.clients {
            let seed = self.draw();
            self.recording(number, records, durability, async move |recorder| {
                recorder.work(workload, SeededRng::new(seed)).await;
            });
        }
    }

    /// Has one client read all keys: what the others were promised must be there. Then it writes them anew: the cluster
    /// must take writes again, too.
    pub(crate) fn read_back(&mut self, workload: Workload, records: &Records, durability: &Durability) {
        self.recording(0, records, durability, async move |recorder| {
            for key in 0..workload.keys {
                recorder.get(&key_name(key), Verb::Get).await;
            }
            recorder.list().await;
            for key in 0..workload.keys {
                recorder.put(&key_name(key), &content(0, key + 1, SIZE_AT_END), Condition::None, false).await;
                recorder.get(&key_name(key), Verb::Get).await;
            }
        });
    }

    /// Has an operator ask for splits at some of the clients' keys, each at its time.
    pub(crate) fn start_splits(&mut self, splits: &[(Duration, u64)]) {
        for &(begins, key) in splits {
            let at = ShardStart { bucket: WAREHOUSE, key: key_name(key) };
            self.request_after(begins.saturating_sub(self.elapsed()), AdminRequest::SplitShard(SplitRequest::At(at)));
        }
    }

    /// Has an operator make a second set of the spare metadata nodes, and ask for moves, each at its time.
    pub(crate) fn start_moves(&mut self, moves: &[(Duration, PlanMove)]) {
        for node in self.nodes_with(Role::Meta).into_iter().skip(SET_NODES as usize) {
            self.request(AdminRequest::AddToSet(SetMember { node, set: 2 }));
        }
        for (begins, plan) in moves {
            self.request_after(begins.saturating_sub(self.elapsed()), AdminRequest::MoveShard(plan.clone()));
        }
    }

    /// Has one client read the first key, outside the run's history.
    pub(crate) fn read_first_key(&mut self) -> Records {
        let (records, durability) = (Records::default(), Durability::new(self.machines.clone(), self.map.clone()));
        self.recording(0, &records, &durability, async |recorder| {
            recorder.get(&key_name(0), Verb::Get).await;
            // A gateway lives on after a request, and so does what the request has left to the background.
            tokio::time::sleep(Duration::from_secs(1)).await;
        });
        records
    }

    /// Has a client work that writes down its requests.
    fn recording<W>(
        &mut self,
        number: u32,
        records: &Records,
        durability: &Durability,
        work: impl FnOnce(Recorder) -> W + 'static,
    ) where
        W: Future<Output = ()> + 'static,
    {
        let (records, durability) = (records.clone(), durability.clone());
        let (clock, trace) = (self.clock(), self.trace.clone());
        self.client(async move |client| {
            let bucket = bucket(&client).await;
            work(Recorder { client, number, bucket, records, clock, trace, durability }).await;
        });
    }
}

/// Returns the bucket; whoever comes first makes it.
async fn bucket(client: &Client) -> BucketId {
    loop {
        let (name, owner) = (BUCKET.to_string(), "root".to_string());
        let create = CreateBucket {
            bucket: WAREHOUSE,
            name,
            owner,
            location: None,
            numbered: true,
            access: None,
            changes: Vec::new(),
        };
        match saga::create(&Shards(client), create).await {
            Ok(Outcome::Bucket(row)) => return row.bucket,
            _ => match client.bucket_now(BUCKET).await {
                Ok(Some(row)) => return row.bucket,
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            },
        }
    }
}

/// The groups as the change of a bucket sees them.
struct Shards<'a>(&'a Client);

impl Groups for Shards<'_> {
    async fn mutate(&self, group: GroupId, command: Command) -> Result<Outcome, Failure> {
        self.0.mutate(group, command, None, Instant::now() + STEP_MAX).await
    }

    async fn bucket_row(&self, name: &str) -> Result<Option<BucketRow>, Failure> {
        let row = self.0.bucket_now(name).await?;
        Ok(row.map(|row| (*row).clone()).filter(|row| row.state == BucketState::Active))
    }

    fn shard_groups(&self) -> Vec<GroupId> {
        self.0.map().shards.iter().map(|shard| shard.group).collect()
    }
}

impl Recorder {
    async fn work(&self, workload: Workload, mut rng: SeededRng) {
        let end = Instant::now() + workload.lasts;
        let mut serial = 0;
        while Instant::now() < end {
            serial += 1;
            self.request(&key_name(rng.below(workload.keys)), serial, &mut rng).await;
            // As the background work of a gateway does with the damage that its reads have met.
            self.client.mend().await;
            let pause_us = rng.below(workload.pause_max.as_micros() as u64 + 1);
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
        }
    }

    async fn request(&self, key: &str, serial: u64, rng: &mut SeededRng) {
        let conditions = [Condition::None, Condition::None, Condition::Absent, Condition::Matches];
        let condition = conditions[rng.below(4) as usize];
        let size = SIZES[rng.below(SIZES.len() as u64) as usize];
        let bytes = || content(self.number, serial, size);
        match rng.below(20) {
            0..7 => self.put(key, &bytes(), condition, rng.below(3) == 0).await,
            7 => self.upload(key, &bytes(), condition).await,
            8..11 => self.delete(key, condition).await,
            11..18 => self.get(key, Verb::Get).await,
            18 => self.get(key, Verb::Head).await,
            _ => self.list().await,
        }
    }
}
