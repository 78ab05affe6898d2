//! A storage node's part in repair: it rebuilds fragments for its own disks, and serves the reads of other repairing
//! nodes if their repair tokens allow them.

use plinth_client::Client;
use plinth_protocol::meta::{Query, Reply};
use plinth_protocol::repair::{
    Foreground, RebuildFragment, Rebuilt, RepairRequest, RepairToken, RequestWithToken, TokenAction,
};
use plinth_protocol::storage::{DeviceClass, IoClass, StorageAction, StorageRequest};
use plinth_protocol::wire::Wire;
use plinth_protocol::{Failure, FailureKind, GROUP_SYSTEM, HybridTime, NodeId, Role};
use plinth_storage::StorageNode;
use plinth_transport::{Request, Response};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Fragments that a node rebuilds at a time for each rotating disk, and for all its flash drives together, where the
/// processor is the limit.
const REBUILDS_PER_DISK: usize = 4;
/// Rebuilds may hold one part in so many of the node's bytes in flight, on top of these. That bound follows the node's
/// rotating disks and its memory.
const MEMORY_PARTS: u64 = 2;
/// How long a rebuilt fragment waits for room in its disk's queue, and the pause between two tries.
const PUT_WAIT_MAX: Duration = Duration::from_secs(2);
const PUT_PAUSE: Duration = Duration::from_millis(50);
/// The words with which an unknown repair token is denied. The self-test looks for them.
pub(super) const UNKNOWN_TOKEN: &str = "was never issued";

/// The last repair token that is known of a worker; locked while the system group is asked for it.
type KnownToken = Arc<tokio::sync::Mutex<Option<RepairToken>>>;

/// Answers [`RepairRequest`]s.
#[derive(Default)]
pub(super) struct RepairService {
    rebuilds: Mutex<Rebuilds>,
    tokens: Mutex<BTreeMap<NodeId, KnownToken>>,
}

/// A number of rebuilds, and the memory that they hold.
#[derive(Debug, Default, Clone, Copy)]
struct Rebuilds {
    count: usize,
    bytes: u64,
}

impl Rebuilds {
    /// Returns the most that a node with these disks admits, whatever gateways request.
    fn limit(classes: &[DeviceClass], bytes_in_flight_max: u64) -> Rebuilds {
        let rotating = classes.iter().filter(|class| **class == DeviceClass::Hdd).count();
        let has_flash = rotating < classes.len();
        Rebuilds {
            count: REBUILDS_PER_DISK * (rotating + usize::from(has_flash)),
            bytes: bytes_in_flight_max / MEMORY_PARTS,
        }
    }
}

/// A rebuild that counts against the node's limit until it is dropped.
struct Admitted<'a> {
    rebuilds: &'a Mutex<Rebuilds>,
    bytes: u64,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut rebuilds = self.rebuilds.lock().unwrap_or_else(PoisonError::into_inner);
        rebuilds.count -= 1;
        rebuilds.bytes -= self.bytes;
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
        let classes: Vec<_> = storage.metrics().iter().map(|disk| disk.class).collect();
        let limit = Rebuilds::limit(&classes, storage.bytes_in_flight_max());
        let _admitted = self.admit(client.rebuild_bytes(&request.stripe)?, limit)?;
        let (frames, damaged) = client.frames_for(&request).await?;
        let RebuildFragment { disk, incarnation, header, .. } = request;
        let put = StorageRequest { disk, incarnation, class: IoClass::Repair, action: StorageAction::Put(header) };
        // Waiting for the disk is cheaper than reading all sources again.
        let until = deadline.min(Instant::now() + PUT_WAIT_MAX);
        while let Err(failure) = storage.handle(put.clone(), frames.clone(), deadline).await {
            if failure.kind != FailureKind::Busy || Instant::now() + PUT_PAUSE >= until {
                return Err(failure);
            }
            tokio::time::sleep(PUT_PAUSE).await;
        }
        Ok(Rebuilt { damaged, foreground: foreground(storage) })
    }

    /// Admits a rebuild that holds so many bytes, or fails with `Busy`. A single rebuild is admitted however large it is.
    fn admit(&self, bytes: u64, limit: Rebuilds) -> Result<Admitted<'_>, Failure> {
        let mut rebuilds = self.rebuilds.lock().unwrap_or_else(PoisonError::into_inner);
        if rebuilds.count > 0 && (rebuilds.count >= limit.count || rebuilds.bytes + bytes > limit.bytes) {
            return Err(Failure::new(FailureKind::Busy, "the node rebuilds as many fragments as it may"));
        }
        rebuilds.count += 1;
        rebuilds.bytes += bytes;
        Ok(Admitted { rebuilds: &self.rebuilds, bytes })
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
    let token = token.filter(|token| token.fence >= asked.fence).ok_or(UNKNOWN_TOKEN)?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use DeviceClass::{Hdd, Nvme};

    const MIB: u64 = 1 << 20;

    /// Returns how many rebuilds of one size a node with 384 MiB in flight admits at a time.
    fn admitted(service: &RepairService, classes: &[DeviceClass], bytes: u64) -> usize {
        let limit = Rebuilds::limit(classes, 384 * MIB);
        let held: Vec<_> = std::iter::from_fn(|| service.admit(bytes, limit).ok()).collect();
        assert_eq!(service.admit(bytes, limit).err().map(|failure| failure.kind), Some(FailureKind::Busy));
        held.len()
    }

    #[test]
    fn a_node_admits_rebuilds_by_its_disks_and_their_bytes() {
        let service = RepairService::default();
        assert_eq!(admitted(&service, &[Nvme; 8], MIB), 4);
        assert_eq!(admitted(&service, &[Hdd; 8], MIB), 32);
        assert_eq!(admitted(&service, &[Hdd, Hdd, Nvme], MIB), 12);
        assert_eq!(admitted(&service, &[Hdd; 8], 20 * MIB), 9, "whole fragments of 3+2");
        assert_eq!(admitted(&service, &[Hdd; 8], 40 * MIB), 4, "whole fragments of 8+3");
        assert_eq!(admitted(&service, &[Hdd; 8], 400 * MIB), 1);
    }
}
