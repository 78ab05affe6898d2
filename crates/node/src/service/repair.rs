//! A storage node's part in repair: it rebuilds fragments for its own disks, and serves the reads of other repairing
//! nodes if their repair tokens allow them.

use plinth_client::Client;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::repair::{
    Foreground, RebuildFragment, Rebuilt, RepairRequest, RepairToken, RequestWithToken, TokenAction,
};
use plinth_protocol::storage::{IoClass, StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime, NodeId, Role};
use plinth_storage::StorageNode;
use plinth_transport::{Request, Response};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Fragments that a node rebuilds at a time, whatever gateways request. Each takes 4 MiB, and 1 MiB for each source.
const REBUILDS_MAX: usize = 4;

/// The last repair token that is known of a worker; locked while the system group is asked for it.
type KnownToken = Arc<tokio::sync::Mutex<Option<RepairToken>>>;

/// Answers [`RepairRequest`]s.
pub(super) struct RepairService {
    rebuilds: Semaphore,
    tokens: Mutex<BTreeMap<NodeId, KnownToken>>,
}

impl Default for RepairService {
    fn default() -> Self {
        RepairService { rebuilds: Semaphore::new(REBUILDS_MAX), tokens: Mutex::default() }
    }
}

impl RepairService {
    pub(super) async fn serve(
        &self,
        client: &Client,
        storage: &StorageNode,
        call: Request,
    ) -> Result<Response, Failure> {
        match RepairRequest::decode(&call.header)? {
            RepairRequest::Rebuild(request) if call.caller.roles.contains(&Role::Gateway) => {
                let rebuilt = self.rebuild(client, storage, request, call.deadline).await?;
                Ok(Response { header: rebuilt.to_bytes(), payload: Vec::new() })
            }
            RepairRequest::Rebuild(_) => Err(Failure::new(FailureKind::Denied, "only gateways order repair")),
            RepairRequest::WithToken(asked) => {
                self.check_token(client, call.caller.node, &asked, call.deadline).await?;
                let (reply, payload) = storage.handle(asked.request, call.payload, call.deadline).await?;
                Ok(Response { header: reply.to_bytes(), payload })
            }
        }
    }

    async fn rebuild(
        &self,
        client: &Client,
        storage: &StorageNode,
        request: RebuildFragment,
        deadline: Instant,
    ) -> Result<Rebuilt, Failure> {
        let busy = |_| Failure::new(FailureKind::Busy, "the node rebuilds as many fragments as it may");
        let _turn = self.rebuilds.try_acquire().map_err(busy)?;
        let (frames, damaged) = client.frames_for(&request).await?;
        let RebuildFragment { disk, incarnation, header, .. } = request;
        let put = StorageRequest { disk, incarnation, class: IoClass::Repair, action: StorageAction::Put(header) };
        storage.handle(put, frames, deadline).await?;
        Ok(Rebuilt { damaged, foreground: foreground(storage) })
    }

    /// Fails with `Denied` unless the system group has given the worker a token for this request.
    async fn check_token(
        &self,
        client: &Client,
        worker: NodeId,
        asked: &RequestWithToken,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let known = self.tokens.lock().unwrap_or_else(PoisonError::into_inner).entry(worker).or_default().clone();
        let mut known = known.lock().await;
        let now = || client.group_time(GROUP_SYSTEM).unwrap_or(HybridTime(u64::MAX));
        if known.as_ref().is_none_or(|token| token.fence < asked.fence || token.until <= now()) {
            *known = match client.query(GROUP_SYSTEM, Query::Token(worker), deadline).await? {
                Reply::Token(token) => Some(token),
                _ => None,
            };
        }
        judge(known.as_ref(), asked, now())
            .map_err(|why| Failure::new(FailureKind::Denied, format!("ticket {} of {worker} {why}", asked.fence)))
    }
}

/// Says why a worker's last repair token does not allow a request.
fn judge(token: Option<&RepairToken>, asked: &RequestWithToken, now: HybridTime) -> Result<(), &'static str> {
    let token = token.filter(|token| token.fence >= asked.fence).ok_or("was never issued")?;
    match (token.scope.action, asked.request.class, &asked.request.action) {
        _ if token.fence > asked.fence => Err("has been replaced by a later one"),
        _ if token.until <= now => Err("has expired"),
        (TokenAction::Read, IoClass::Repair, StorageAction::Read(read)) => {
            token.scope.names(read.fragment.stripe).then_some(()).ok_or("does not name this stripe")
        }
        _ => Err("allows reads for repair only"),
    }
}

/// Returns what the node's disks have done for clients.
fn foreground(storage: &StorageNode) -> Foreground {
    let mut totals = Foreground { requests: 0, sum_us: 0 };
    for disk in storage.metrics() {
        for (class, times) in IoClass::ALL.iter().zip(&disk.stats.operations) {
            if matches!(class, IoClass::Read | IoClass::Write) {
                totals.requests = totals.requests.saturating_add(times.count());
                totals.sum_us = totals.sum_us.saturating_add(times.sum);
            }
        }
    }
    totals
}
