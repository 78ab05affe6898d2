//! Writes one fragment to the disk where it belongs: a missing fragment, or one that is still on the former
//! disk of a slot that has moved.
//!
//! A gateway asks the storage node of the destination disk to do the work, so that the data does not pass through
//! gateways. A node that is busy is asked again later. Only if the node fails does the gateway bypass it, and do the
//! work itself. Either way the gateway records the result.

use crate::client::{Client, unexpected};
use crate::cluster::view::{ClusterView, Location};
use crate::config::piece_frames;
use crate::read::check_stripe;
use bytes::Bytes;
use futures_util::future::join_all;
use plinth_env::{RarePath, reached};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::frame::{FRAME_BYTES, fragment_bytes};
use plinth_protocol::meta::{Command, FILL_INS_MAX, FilledIn, JobCommand, Outcome, RefusalKind};
use plinth_protocol::repair::{
    Foreground, MarkMissing, RebuildFragment, Rebuilt, RepairRequest, TokenAction, TokenScope,
};
use plinth_protocol::storage::IoClass;
use plinth_protocol::stripe::{FragmentHeader, Owner, StripeRef};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, GroupId, Method, NodeId, PgId, StripeId};
use plinth_transport::{BoxFuture, Call};
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// How long one request to a shard may take.
const META_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a worker may take to answer a ping, and the system group to issue its repair token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a worker may take for one fragment.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(10);

/// A storage node that has a repair token to rebuild fragments for this gateway.
#[derive(Debug)]
pub struct Worker {
    node: NodeId,
    fence: u64,
    /// Set once it has failed at something that the gateway could do: it is not asked again under this token.
    is_bypassed: AtomicBool,
}

/// A fragment that is durable where it belongs, and that its shard has yet to record.
#[derive(Debug)]
pub struct Filled {
    record: FilledIn,
    /// What the worker has told of its load, if a worker has rebuilt the fragment.
    pub load: Option<Foreground>,
}

/// Why a fragment was not filled in.
#[derive(Debug)]
pub enum Unfilled {
    /// The worker has no room for it now, and should be asked again.
    Busy,
    /// Its disk does not take it, and would not take others.
    Disk(Failure),
    /// The reason concerns this stripe.
    Stripe(Failure),
}

impl Client {
    /// Gets a storage node a repair token for these stripes.
    ///
    /// Fails with `Conflict` if another gateway directs the node. After any other failure the caller may do the work itself.
    pub async fn engage(&self, node: NodeId, stripes: BTreeMap<PgId, Vec<StripeId>>) -> Result<Worker, Failure> {
        let unable = |text: &str| Failure::new(FailureKind::Unavailable, format!("{node} {text}"));
        let peer = self.view().peer(node).ok_or_else(|| unable("is not on the map"))?;
        // An older node would close the connection, with the requests of clients on it.
        let ping = Call { method: Method::Ping, header: Bytes::new(), payload: Vec::new(), deadline: TOKEN_TIMEOUT };
        let answer = self.inner.link.call(&peer, ping).await.map_err(|failure| unable(&failure.text))?;
        if !self.has_feature(Feature::RepairTokens)
            || u32::decode(&answer.header).unwrap_or(0) < Feature::RepairTokens.level()
        {
            return Err(unable("or the metadata nodes run an older version"));
        }
        let scope = TokenScope { gateway: self.config().node, worker: node, action: TokenAction::Read, stripes };
        let issue = Command::Job(JobCommand::IssueToken(scope));
        match self.mutate(GROUP_SYSTEM, issue, None, Instant::now() + TOKEN_TIMEOUT).await? {
            Outcome::Token(fence) => Ok(Worker { node, fence, is_bypassed: AtomicBool::new(false) }),
            Outcome::Refused(refusal) if refusal.kind == RefusalKind::JobConflict => {
                Err(Failure::new(FailureKind::Conflict, refusal.text))
            }
            Outcome::Refused(refusal) => Err(Failure::new(FailureKind::Unavailable, refusal.text)),
            _ => Err(unexpected("IssueTicket")),
        }
    }

    /// Makes a fragment durable where it belongs. The shard lists it as missing until [`Client::record_fill_ins`].
    pub fn fill_in<'a>(
        &'a self,
        (owner, stripe): &'a (Owner, StripeRef),
        index: u8,
        worker: Option<&'a Worker>,
    ) -> BoxFuture<'a, Result<Filled, Unfilled>> {
        Box::pin(async move {
            check_stripe(stripe).map_err(Unfilled::Stripe)?;
            let view = self.view();
            let nowhere = || Unfilled::Disk(Failure::new(FailureKind::Unavailable, "the disk does not serve"));
            let location = view.fragment_place(stripe, index).filter(|location| location.up).ok_or_else(nowhere)?;
            let fragment = stripe.fragment(index);
            let mut load = None;
            // The put that the writer gave up may have arrived after all.
            if !self.has_fragment(location, fragment).await.map_err(Unfilled::Disk)? {
                let whole = StripeRef { missing: None, away: None, ..stripe.clone() };
                let header = FragmentHeader {
                    fragment,
                    stripe: whole,
                    owner: Some(owner.clone()),
                    made: self.made(),
                    envelope: None,
                    is_compressed: false,
                    kek: None,
                };
                let worker =
                    worker.filter(|worker| worker.node == location.peer.node && !worker.is_bypassed.load(Relaxed));
                if let Some(worker) = worker {
                    match self.request_rebuild(&view, location, worker, stripe, header.clone()).await {
                        Ok(told) => load = Some(told),
                        Err(failure) if failure.kind == FailureKind::Busy => return Err(Unfilled::Busy),
                        Err(failure) => tracing::info!(%fragment, worker = %worker.node, %failure, "a worker failed"),
                    }
                }
                if load.is_none() {
                    self.write_fragment(&view, location, stripe, header).await?;
                    worker.inspect(|worker| worker.is_bypassed.store(true, Relaxed));
                    self.inner.counters.workers_bypassed.add(1);
                }
                self.inner.counters.fill_in_bytes.add(fragment_bytes(stripe.fragment_payload(index)) as u64);
            }
            Ok(Filled { record: record_of(&view, owner, stripe, 1 << index), load })
        })
    }

    /// Records in a shard that fragments are durable, in as few commits as the cluster's feature level allows. Returns
    /// how many were recorded. The next round of repair finds the others on their disks, and records them then.
    pub fn record_fill_ins(&self, group: GroupId, filled: Vec<Filled>) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            let each = if self.has_feature(Feature::SharedFillIns) { FILL_INS_MAX } else { 1 };
            let mut commits = Vec::new();
            for some in filled.chunks(each) {
                commits.push(self.commit_fill_ins(group, some));
            }
            join_all(commits).await.into_iter().sum()
        })
    }

    async fn commit_fill_ins(&self, group: GroupId, filled: &[Filled]) -> usize {
        let command = match filled {
            [one] => JobCommand::FillIn(one.record.clone()),
            _ => JobCommand::FillInMany(filled.iter().map(|one| one.record.clone()).collect()),
        };
        if let Err(failure) = self.mutate(group, Command::Job(command), None, Instant::now() + META_TIMEOUT).await {
            tracing::debug!(%group, %failure, "rebuilt fragments are not recorded yet");
            return 0;
        }
        reached(RarePath::FragmentFilledIn);
        let by_workers = filled.iter().filter(|one| one.load.is_some()).count();
        self.inner.counters.fragments_filled_in.add(filled.len() as u64);
        self.inner.counters.fragments_by_workers.add(by_workers as u64);
        filled.len()
    }

    async fn request_rebuild(
        &self,
        view: &ClusterView,
        location: &Location,
        worker: &Worker,
        stripe: &StripeRef,
        header: FragmentHeader,
    ) -> Result<Foreground, Failure> {
        let request = RepairRequest::Rebuild(RebuildFragment {
            fence: worker.fence,
            disk: location.disk,
            incarnation: location.incarnation,
            generation: view.map.pg(stripe.pg).map_or(0, |pg| pg.generation),
            stripe: stripe.clone(),
            header,
        });
        let call =
            Call { method: Method::Repair, header: request.to_bytes(), payload: Vec::new(), deadline: REBUILD_TIMEOUT };
        let rebuilt = Rebuilt::decode(&self.inner.link.call(&location.peer, call).await?.header)?;
        for index in stripe.indexes().filter(|index| rebuilt.damaged >> index & 1 == 1) {
            self.note_damage(stripe, index, &Failure::new(FailureKind::Corrupt, "as a worker says"));
        }
        reached(RarePath::RebuiltByWorker);
        Ok(rebuilt.foreground)
    }

    /// Does a worker's work in this process.
    async fn write_fragment(
        &self,
        view: &ClusterView,
        location: &Location,
        stripe: &StripeRef,
        header: FragmentHeader,
    ) -> Result<(), Unfilled> {
        let fragment = header.fragment;
        let frames = self.fragment_for(view, stripe, fragment.index).await.map_err(Unfilled::Stripe)?;
        let Err(failure) = self.put_fragment(location, IoClass::Repair, header, frames).await else { return Ok(()) };
        match failure.kind {
            // Somebody else filled it in meanwhile, or deleted the object.
            FailureKind::Conflict if self.has_fragment(location, fragment).await.map_err(Unfilled::Disk)? => Ok(()),
            FailureKind::Conflict | FailureKind::Invalid | FailureKind::Corrupt => Err(Unfilled::Stripe(failure)),
            _ => Err(Unfilled::Disk(failure)),
        }
    }

    /// Records that fragments, as bits, are durable where this view has their places.
    pub(crate) async fn record_filled(
        &self,
        view: &ClusterView,
        group: GroupId,
        owner: &Owner,
        stripe: &StripeRef,
        fragments: u32,
    ) -> Result<(), Failure> {
        let done = record_of(view, owner, stripe, fragments);
        self.mutate(group, Command::Job(JobCommand::FillIn(done)), None, Instant::now() + META_TIMEOUT).await.map(drop)
    }

    /// Records a fragment as missing if its own disk confirms that it is damaged or absent. Returns the shard and the
    /// owner if it was recorded.
    pub(crate) async fn mark_missing(
        &self,
        location: &Location,
        owner: Option<&Owner>,
        stripe: &StripeRef,
        index: u8,
    ) -> Option<(GroupId, Owner)> {
        let is_place = self.view().fragment_place(stripe, index).is_some_and(|place| place.disk == location.disk);
        let owner = owner.filter(|_| is_place && self.has_feature(Feature::RepairQueue))?;
        if self.has_fragment(location, stripe.fragment(index)).await.ok()? {
            return None;
        }
        let group = self.group_of(owner.bucket, &owner.key);
        let mark = JobCommand::MarkMissing(MarkMissing { owner: owner.clone(), stripe: stripe.clone(), index });
        let outcome = self.mutate(group, Command::Job(mark), None, Instant::now() + META_TIMEOUT).await;
        (outcome == Ok(Outcome::Changed(1))).then(|| (group, owner.clone()))
    }

    /// Returns the bytes that a worker holds at most while it rebuilds a fragment: the fragment, a piece of each source,
    /// and the piece that is computed from these.
    pub fn rebuild_bytes(&self, stripe: &StripeRef) -> Result<u64, Failure> {
        check_stripe(stripe)?;
        let whole = fragment_bytes(stripe.fragment_payload(0));
        let piece = whole.min(piece_frames(self.view().class_of(stripe)) * FRAME_BYTES);
        Ok((whole + (usize::from(stripe.data_count()) + 1) * piece) as u64)
    }

    /// A worker's part: reads from other disks by its token. Returns the frames of the fragment, and as bits the other
    /// fragments that it found damaged.
    pub fn frames_for<'a>(&'a self, request: &'a RebuildFragment) -> BoxFuture<'a, Result<(Bytes, u32), Failure>> {
        Box::pin(async move {
            let (stripe, fragment) = (&request.stripe, request.header.fragment);
            check_stripe(stripe)?;
            if !stripe.indexes().any(|index| stripe.fragment(index) == fragment) {
                return Err(Failure::new(FailureKind::Invalid, format!("{fragment} is not of {}", stripe.stripe)));
            }
            if self.map().pg(stripe.pg).is_none_or(|pg| pg.generation < request.generation) {
                self.refresh_map().await?;
            }
            let worker = Client { token: Some(request.fence), ..self.clone() };
            let frames = worker.fragment_for(&self.view(), stripe, fragment.index).await;
            let mut noted = self.inner.damaged.lock().unwrap_or_else(PoisonError::into_inner);
            let damaged = stripe.indexes().filter(|index| noted.remove(&stripe.fragment(*index)).is_some());
            let damaged = damaged.fold(0, |bits, index| bits | 1 << index);
            Ok((frames?, damaged))
        })
    }
}

/// Returns the statement that fragments, as bits, are durable where this view has their places.
fn record_of(view: &ClusterView, owner: &Owner, stripe: &StripeRef, fragments: u32) -> FilledIn {
    let generation = view.map.pg(stripe.pg).map(|pg| pg.generation);
    FilledIn { owner: owner.clone(), stripe: stripe.stripe, fragments, generation }
}
