//! Starts the background work of a simulated node, by the functions that start it on a real one.

use crate::world::setup::Setup;
use plinth_client::Client;
use plinth_env::WallClock;
use plinth_jobs::site::SiteSettings;
use plinth_node::background::{DiskWork, GatewayWork, NodeWork};
use plinth_node::disks::{Memory, ReportRequest};
use plinth_node::metrics::measure::Measures;
use plinth_node::service::NodeService;
use plinth_protocol::Role;
use plinth_protocol::cluster::map::NodeRecord;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How often a voter takes the counters for its reports. A real one does that more often, to answer probes of readiness.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// A simulated node that has started its roles.
pub(crate) struct Work<'a> {
    pub(crate) setup: &'a Setup,
    pub(crate) record: &'a NodeRecord,
    pub(crate) service: &'a NodeService,
    pub(crate) clock: WallClock,
    /// Operators' requests for a report of the disks.
    pub(crate) requests: mpsc::Receiver<ReportRequest>,
}

impl Work<'_> {
    /// Answers `plinth status`, and does the node's background work from when it is connected. Never returns.
    pub(crate) async fn run(self, connecting: impl Future<Output = Client>) {
        let Work { setup, record, service, clock, requests } = self;
        let measures = Measures::of_roles(&record.roles, &record.name, record.node, service.clone());
        let measures = measures.expect("a new registry takes the node's metrics");
        let client = connecting.await;
        service.parts.peers.get().expect("every node judges its peers").set_client(client.clone());
        measures.set_client(client.clone());
        // A simulated node never stops in order: it is killed.
        let (_running, stop) = watch::channel(false);
        let memory = Arc::new(Memory::blank());
        let disks = DiskWork { name: record.name.clone(), memory, requests, has_folders: false };
        let disks = setup.reports_disks.then_some(disks);
        let work = NodeWork { client: client.clone(), parts: service.parts.clone(), key_speed: setup.key_speed, disks };
        tokio::spawn(work.run(stop.clone()));
        if record.roles.contains(&Role::Gateway) {
            let _work = gateway_work(setup, &client, clock).start(stop);
            (setup.serve)(client).await;
            return std::future::pending().await;
        }
        loop {
            measures.look_at_groups(false).await;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Returns the work of a gateway that has no targets for events and replicas.
fn gateway_work(setup: &Setup, client: &Client, clock: WallClock) -> GatewayWork {
    GatewayWork {
        client: client.clone(),
        day_ms: setup.day_ms,
        census: setup.census,
        region: String::new(),
        event_targets: Vec::new(),
        replication_targets: Vec::new(),
        location: String::new(),
        site: SiteSettings {
            location: "other-site".into(),
            allowed_places: None,
            wrapping_key: None,
            clock,
            dialer: setup.site_dialer.clone(),
        },
    }
}
