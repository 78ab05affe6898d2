//! Starts a node's background work on the cluster's data, keys and disks. A real node and the simulator both start it here,
//! so new work of this kind is simulated without a further step.

use crate::disks::{self, Memory, ReportRequest, Reporter};
use crate::service::Parts;
use crate::stopping::unless_stopped;
use plinth_client::Client;
use plinth_jobs::site::SiteSettings;
use plinth_jobs::{Maintenance, Runner};
use plinth_keys::manager::KeyManager;
use plinth_transport::BoxFuture;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// The background work of the roles meta and storage.
pub struct NodeWork {
    /// The node's client.
    pub client: Client,
    /// The node's parts, which say what roles it has.
    pub parts: Arc<Parts>,
    /// How many times as fast as usual the waiting times of keys pass.
    pub key_speed: u64,
    /// What the work on the disks needs. Without it, the node tells the cluster nothing about them.
    pub disks: Option<DiskWork>,
}

/// What a storage node needs to watch and report its disks.
pub struct DiskWork {
    /// The node's name, which stands in front of the names of its disks.
    pub name: String,
    /// What the node knows of its disks.
    pub memory: Arc<Memory>,
    /// Operators' requests for a report or a wipe.
    pub requests: mpsc::Receiver<ReportRequest>,
    /// Whether the disks are folders of this machine, whose files can vanish. Simulated disks are not.
    pub has_folders: bool,
}

impl NodeWork {
    /// Does the work until the node stops.
    pub fn run(self, stop: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
        let NodeWork { client, parts, key_speed, disks } = self;
        Box::pin(async move {
            tokio::join!(keep_keys(&client, &parts, key_speed, stop.clone()), keep_disks(&client, &parts, disks, stop));
        })
    }
}

/// Has a metadata node probe its KMS, and look after keys and backup grants while it leads.
async fn keep_keys(client: &Client, parts: &Parts, speed: u64, mut stop: watch::Receiver<bool>) {
    let Some((meta, keys)) = parts.meta.get().zip(parts.keys.get()) else { return };
    tokio::select! {
        () = KeyManager { meta: meta.clone(), keys: keys.clone(), client: client.clone(), speed }.run() => {}
        () = parts.kms_probe.watch(keys, meta, client) => {}
        () = crate::backup_grants::watch(meta, client) => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

/// Has a storage node watch its disks for damage and stalls, and report them.
async fn keep_disks(client: &Client, parts: &Parts, work: Option<DiskWork>, stop: watch::Receiver<bool>) {
    let Some((storage, DiskWork { name, memory, requests, has_folders })) = parts.storage.get().zip(work) else {
        return;
    };
    let node = client.config().node;
    let watch = disks::Watch { client: client.clone(), storage: storage.clone(), node, has_folders };
    let reporter = Reporter { client: client.clone(), storage: storage.clone(), memory, node, name };
    let mut stop_of_writes = stop.clone();
    let writes = unless_stopped(&mut stop_of_writes, storage.watch_writes());
    tokio::join!(watch.run(stop.clone()), reporter.run(requests, stop), writes);
}

/// The background work of the role gateway.
pub struct GatewayWork {
    /// The gateway's client.
    pub client: Client,
    /// The length of a day for the daily jobs, in milliseconds.
    pub day_ms: u64,
    /// The limits of a census.
    pub census: plinth_jobs::census::CensusLimits,
    /// The region that events name.
    pub region: String,
    /// Where events go.
    pub event_targets: Vec<plinth_jobs::events::Target>,
    /// Where replicas go.
    pub replication_targets: Vec<plinth_jobs::replication::Target>,
    /// The name of the cluster's location; empty if it has none.
    pub location: String,
    /// What the exchange with a paired site needs.
    pub site: SiteSettings,
}

/// The running background work of a gateway. Another gateway repeats what its stop cuts off.
pub struct RunningWork {
    /// Repair, garbage collection and the other continuous work.
    pub maintenance: Maintenance,
    /// The one-off jobs.
    pub runner: Runner,
    /// The delivery of events and replicas, and the work of the first gateway. It ends when the node stops.
    pub delivery: JoinHandle<()>,
}

impl GatewayWork {
    /// Starts the work.
    pub fn start(self, mut stop: watch::Receiver<bool>) -> RunningWork {
        let GatewayWork { client, day_ms, census, region, event_targets, replication_targets, location, site } = self;
        let maintenance = Maintenance::start(&client);
        let runner = Runner::start(&client, plinth_jobs::workers(day_ms, census));
        let events = plinth_jobs::events::deliver(client.clone(), event_targets, region);
        let replication = plinth_jobs::replication::replicate(client.clone(), replication_targets, location);
        let site = plinth_jobs::site::serve(client.clone(), site);
        let first = plinth_jobs::first_gateway_work(client);
        let delivery = tokio::spawn(async move {
            unless_stopped(&mut stop, async { tokio::join!(events, replication, site, first) }).await;
        });
        RunningWork { maintenance, runner, delivery }
    }
}
