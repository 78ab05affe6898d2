//! The `Client` type and its start-up. A process has one client, which all its tasks share.

use crate::bucket::cache::BucketCache;
use crate::cluster::health::{ExtraShare, Uptime};
use crate::cluster::patience::Patience;
use crate::cluster::view::ClusterView;
use crate::config::{ClientConfig, META_CALLS_MAX, REBUILD_BYTES_MAX};
use crate::counters::{CounterSnapshot, Counters};
use crate::iam::directory_copy::DirectoryCopy;
use crate::keys::kek_cache::{Entry, Keks};
use crate::read::cache::FrameCache;
use crate::read::readers::Readers;
use crate::read::shared::SharedReads;
use crate::rewrites::attempts::Abandoned;
use crate::rewrites::tally::Tally;
use crate::rng::SharedRng;
use crate::route::axis::Axis;
use crate::route::group_times::GroupTimes;
use crate::share::{Shared, Tenant};
use crate::write::writer_lease::WriterSlot;
use crossbeam_utils::sync::ShardedLock;
use plinth_memory::classes::Pool;
use plinth_protocol::access::ActorDetails;
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::iam::Actor;
use plinth_protocol::meta::{Command, ObjectCommand};
use plinth_protocol::storage::DeviceClass;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{
    BucketId, Failure, FailureKind, FragmentId, GROUP_SYSTEM, GroupId, HybridTime, NodeId, VersionId,
};
use plinth_transport::{BoxFuture, Link, Peer};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How often idle buffers are looked at.
const POOL_TRIM_EVERY: Duration = Duration::from_secs(2);

/// Puts and gets objects across the cluster's meta and storage nodes. Clones are cheap and share
/// everything: connections, map, budgets, counters.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    /// Whose work this clone does.
    pub(crate) tenant: Tenant,
    /// The fencing number of the token that this clone shows to disks, if it is a repair worker's.
    pub(crate) token: Option<u64>,
    /// The principal that this clone's mutations are recorded for, and its address.
    pub(crate) actor: Option<(Arc<str>, IpAddr)>,
    /// The id and the operation of that principal's request.
    pub(crate) request: Option<(u64, &'static str)>,
    /// The operator for whom a metadata node's clone commits.
    pub(crate) operator: Option<Arc<Actor>>,
    pub(crate) axis: Axis,
}

/// What all clones share. What every request reads and few change is in a `ShardedLock`, whose readers on different
/// threads mostly take different locks.
pub(crate) struct Inner {
    pub(crate) config: ClientConfig,
    pub(crate) link: Arc<dyn Link>,
    pub(crate) bootstrap: Vec<Arc<Peer>>,
    pub(crate) rng: SharedRng,
    pub(crate) uptime: Uptime,
    pub(crate) counters: Counters,
    view: ShardedLock<Arc<ClusterView>>,
    pub(crate) leaders: ShardedLock<HashMap<GroupId, NodeId>>,
    /// Groups that nobody answered for, and when that was last seen.
    pub(crate) away: ShardedLock<HashMap<GroupId, Instant>>,
    pub(crate) majority: Majority,
    /// The home of each bucket, as far as it has been needed. It never changes.
    pub(crate) homes: ShardedLock<HashMap<BucketId, BucketId>>,
    /// Held during a round that finds room in a quota.
    pub(crate) room_rounds: tokio::sync::Mutex<Option<crate::bucket::free_room::FullRound>>,
    /// Held while the map is refreshed; when the last refresh began and ended.
    pub(crate) refreshing: tokio::sync::Mutex<Option<Range<Instant>>>,
    pub(crate) times: GroupTimes,
    pub(crate) meta_calls: Shared,
    /// Calls of the metadata that are answered at a time, as far as they are answered soon.
    pub(crate) meta_turns: Shared,
    pub(crate) buckets: BucketCache,
    pub(crate) directory: DirectoryCopy,
    pub(crate) keks: Keks,
    pub(crate) writer: WriterSlot,
    /// Until when the last answer holds, and whether every backup agent can read stripes that skip slots.
    pub(crate) agents_read_skips: tokio::sync::Mutex<Option<(Instant, bool)>>,
    pub(crate) rewrites: Mutex<Tally>,
    /// Held while the cluster is surveyed for rewrites.
    pub(crate) surveying: tokio::sync::Mutex<()>,
    pub(crate) abandoned: Arc<Mutex<Abandoned>>,
    pub(crate) write_budget: Shared,
    pub(crate) gather_budget: Shared,
    pub(crate) read_budget: Shared,
    /// Bytes that are being fetched at a time.
    pub(crate) fetch_turns: Shared,
    pub(crate) readers: Readers,
    pub(crate) shared_reads: Arc<SharedReads>,
    pub(crate) cache: Option<FrameCache>,
    /// Disks that have failed a delete, and not answered since.
    pub(crate) silent_disks: Mutex<BTreeSet<plinth_protocol::DiskId>>,
    /// Inputs of ranges that are being rebuilt, beside what their readers hold.
    pub(crate) rebuild_budget: Shared,
    pub(crate) pool: Arc<Pool>,
    /// With flash drives, and with rotating ones.
    patience: [Patience; 2],
    pub(crate) extra_reads: ExtraShare,
    /// Damaged fragments that reads have come across, each with its stripe.
    pub(crate) damaged: Mutex<BTreeMap<FragmentId, StripeRef>>,
    /// Stripes whose damage a failed read is having recorded.
    pub(crate) unreadable: Mutex<std::collections::BTreeSet<plinth_protocol::StripeId>>,
}

/// What a client knows of its contact with the majority of the metadata nodes.
#[derive(Default)]
pub(crate) struct Majority {
    pub(crate) is_watched: AtomicBool,
    pub(crate) is_cut_off: AtomicBool,
    /// When the system group's leader last answered, in milliseconds of the client's uptime.
    pub(crate) answered_ms: AtomicU64,
}

impl Client {
    /// Learns the map from one of the configured meta peers and starts to keep it fresh. Fails with
    /// `Unavailable` when no peer answers within the configured time.
    pub fn connect(config: ClientConfig, link: Arc<dyn Link>) -> BoxFuture<'static, Result<Client, Failure>> {
        Box::pin(async move {
            let client = Client::unconnected(config, link);
            let deadline = Instant::now() + client.inner.config.connect_timeout;
            client.fetch_map(deadline).await?;
            client.start_hinting();
            tokio::spawn(keep_map_fresh(Arc::downgrade(&client.inner)));
            client.start_rechecks();
            client.start_holds();
            Ok(client)
        })
    }

    /// Makes a client that knows no map yet: [`Client::refresh_map`] learns it. For callers that want to say more than
    /// that nobody answered.
    pub fn unconnected(config: ClientConfig, link: Arc<dyn Link>) -> Client {
        Client::own(Arc::new(Inner::new(config, link)))
    }

    pub(crate) fn own(inner: Arc<Inner>) -> Client {
        Client {
            inner,
            tenant: Tenant::own(),
            token: None,
            actor: None,
            request: None,
            operator: None,
            axis: Axis::Stamps,
        }
    }

    /// Returns a clone that works for a tenant: what its readers and writers need of memory and of turns counts as the
    /// tenant's.
    pub fn on_behalf_of(&self, tenant: Tenant) -> Client {
        let inner = self.inner.clone();
        let axis = self.axis.clone();
        Client { inner, tenant, token: None, actor: None, request: None, operator: None, axis }
    }

    /// Has every mutation of this clone name the ARN of the principal that has asked for it, and its address.
    pub fn acting_as(self, principal: Arc<str>, address: IpAddr) -> Client {
        Client { actor: Some((principal, address)), ..self }
    }

    /// Has the audit records of this clone's mutations name a request of S3 or IAM.
    pub fn in_request(self, id: u64, operation: &'static str) -> Client {
        Client { request: Some((id, operation)), ..self }
    }

    /// Has every mutation of this clone count as an operator's act. Only metadata nodes are believed.
    pub fn for_operator(&self, operator: Actor) -> Client {
        Client { operator: Some(Arc::new(operator)), ..self.clone() }
    }

    /// Returns the originator of a command.
    pub(crate) fn actor_of(&self, command: &Command) -> Option<Actor> {
        if let Some(operator) = self.operator.as_ref().filter(|_| self.has_feature(Feature::Audit)) {
            return Some(Actor::clone(operator));
        }
        let (principal, address) = self.actor.as_ref()?;
        let may_be_act = match command {
            Command::Object(ObjectCommand::DeleteObject(delete)) => delete.version.is_some(),
            Command::Object(command) => matches!(command, ObjectCommand::ChangeObject(_)),
            _ => true,
        };
        let request = self.request.filter(|_| may_be_act && self.has_feature(Feature::Audit));
        let details =
            request.map(|(id, operation)| ActorDetails { request: Some((id, operation.into())), ..Default::default() });
        let (principal, source) = (Some(String::from(&**principal)), Some(address.to_string()));
        Some(Actor { principal, source, node: None, details: details.map(Box::new) })
    }

    /// Returns the configuration that the client was made with.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// Draws a time between half of `around` and one and a half of it, so that many clients do not act at once.
    pub fn jitter(&self, around: Duration) -> Duration {
        self.inner.rng.jitter(around)
    }

    /// Returns the map as last learned.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.view().map.clone()
    }

    /// Returns how often this client has found a disk failing or stalled.
    pub fn strikes(&self) -> u64 {
        self.view().strikes()
    }

    /// Returns the counters as they stand.
    pub fn counters(&self) -> CounterSnapshot {
        let mut snapshot = self.inner.counters.snapshot();
        snapshot.write_bytes_held = self.inner.write_budget.held_bytes();
        snapshot.gathered_bytes_held = self.inner.gather_budget.held_bytes();
        snapshot.read_bytes_held = self.inner.read_budget.held_bytes();
        snapshot.cache_bytes_held = self.inner.cache.as_ref().map_or(0, FrameCache::bytes);
        snapshot
    }

    /// Draws 128 random bits, for upload ids and request ids.
    pub fn draw(&self) -> u128 {
        self.inner.rng.u128()
    }

    /// Draws the id of an object that is about to be written; none while the cluster can't have versions.
    pub fn draw_version(&self) -> Option<VersionId> {
        self.has_feature(Feature::Versions).then(|| VersionId(self.draw().max(1)))
    }

    /// Returns wall time by the configured clock: for signatures and people, never for what is stored.
    pub fn now(&self) -> HybridTime {
        HybridTime::from_millis((self.inner.config.clock)())
    }

    /// Returns what the wall clocks of the system group's voters say now, in milliseconds; nothing before its first answer.
    pub fn voters_wall_ms(&self) -> Option<u64> {
        Some(self.inner.times.now(GROUP_SYSTEM)?.millis().saturating_add_signed(self.inner.times.stray_ms()))
    }

    /// Returns whether some group of the metadata took nothing that grows when it answered last: uploads get 507.
    pub fn is_growth_refused(&self) -> bool {
        self.inner.times.is_any_full()
    }

    /// Returns the time to be written into the headers of new fragments.
    pub(crate) fn made(&self) -> u64 {
        self.inner.times.now(GROUP_SYSTEM).unwrap_or_else(|| self.now()).0
    }

    /// Returns by how many milliseconds this machine's wall clock is ahead of the cluster's time, behind it where
    /// negative; nothing before the system group's first answer. If that time is away from the voters' wall clocks, the nearer
    /// of the two counts: nothing says which is right.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        let own_ms = (self.inner.config.clock)() as i64;
        let offsets_ms = [self.group_date_ms(GROUP_SYSTEM)?, self.voters_wall_ms()?].map(|ms| own_ms - ms as i64);
        offsets_ms.into_iter().min_by_key(|ms| ms.unsigned_abs())
    }

    pub(crate) fn patience(&self, class: DeviceClass) -> &Patience {
        &self.inner.patience[usize::from(class == DeviceClass::Hdd)]
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.inner.view.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes a map over, unless a newer one is known.
    pub(crate) fn take_map(&self, map: ClusterMap, revision: u64) {
        let mut view = self.inner.view.write().unwrap_or_else(PoisonError::into_inner);
        if (map.epoch, revision) > (view.map.epoch, view.revision) {
            self.inner.counters.maps_taken.add(1);
            // A recovery may have lost a borrowed KEK, and nothing that is written under such a one could ever be read.
            if map.epoch.0 - view.map.epoch.0 > plinth_protocol::meta::Recovery::EPOCHS_SKIPPED / 2 {
                self.inner.keks.lock().retain(|_, entry| matches!(entry, Entry::Asking(_)));
            }
            let mut next = ClusterView::new(map, Some(&view));
            next.revision = revision;
            *view = Arc::new(next);
        }
    }

    /// Returns how to reach a node that the map or the configuration knows.
    pub(crate) fn find_peer(&self, view: &ClusterView, node: NodeId) -> Option<Arc<Peer>> {
        let configured = || self.inner.bootstrap.iter().find(|peer| peer.node == node).cloned();
        view.peer(node).or_else(configured)
    }
}

impl Inner {
    fn new(config: ClientConfig, link: Arc<dyn Link>) -> Self {
        Inner {
            link,
            bootstrap: config.peers.iter().cloned().map(Arc::new).collect(),
            rng: SharedRng::new(config.seed),
            uptime: Uptime::new(),
            counters: Counters::default(),
            view: ShardedLock::new(Arc::new(ClusterView::new(ClusterMap::empty(), None))),
            leaders: ShardedLock::default(),
            away: ShardedLock::default(),
            majority: Default::default(),
            homes: ShardedLock::default(),
            room_rounds: tokio::sync::Mutex::new(None),
            refreshing: tokio::sync::Mutex::new(None),
            times: GroupTimes::default(),
            meta_calls: Shared::new(META_CALLS_MAX.max(config.meta_turns_max.saturating_mul(2))),
            meta_turns: Shared::new(config.meta_turns_max),
            buckets: BucketCache::default(),
            directory: DirectoryCopy::default(),
            keks: Keks::default(),
            writer: WriterSlot::default(),
            rewrites: Mutex::default(),
            surveying: Default::default(),
            abandoned: Arc::default(),
            agents_read_skips: Default::default(),
            write_budget: Shared::new(config.write_bytes_max),
            gather_budget: Shared::new(config.gather_bytes_max),
            read_budget: Shared::new(config.read_bytes_max),
            fetch_turns: Shared::new(config.fetch_bytes_max),
            readers: Readers::default(),
            shared_reads: Arc::default(),
            cache: FrameCache::new(config.cache_bytes),
            silent_disks: Mutex::default(),
            rebuild_budget: Shared::new(REBUILD_BYTES_MAX),
            pool: Pool::new(config.pool_bytes_max),
            patience: [DeviceClass::Nvme, DeviceClass::Hdd].map(Patience::new),
            extra_reads: ExtraShare::new(),
            damaged: Mutex::default(),
            unreadable: Mutex::default(),
            config,
        }
    }
}

/// Asks for a newer map from time to time, until the last clone of the client is gone.
async fn keep_map_fresh(inner: Weak<Inner>) {
    let mut trimmed = Instant::now();
    loop {
        let Some(pause) = inner.upgrade().map(|inner| inner.rng.jitter(inner.config.map_refresh_every)) else {
            return;
        };
        tokio::time::sleep(pause).await;
        let Some(inner) = inner.upgrade() else { return };
        if trimmed.elapsed() >= POOL_TRIM_EVERY {
            trimmed = Instant::now();
            inner.pool.trim();
            inner.keks.forget_old();
        }
        if let Err(failure) = Client::own(inner).refresh_old_map().await {
            tracing::debug!(%failure, "map not refreshed");
        }
    }
}

/// Makes the failure that says that the other side broke the protocol.
pub(crate) fn unexpected(what: &str) -> Failure {
    Failure::new(FailureKind::Internal, format!("unexpected answer: {what}"))
}
