//! Reports disks that keep stalling or failing to the system group. The reports are only hints: the system group
//! decides on any action.

use crate::client::{Client, Inner};
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::meta::{ClusterCommand, DiskHint};
use plinth_protocol::{GROUP_SYSTEM, Role};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at the disks, and how long the hints of one look may take.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// If more than one disk in so many has a streak, the cause is the load, the network or this gateway.
const STRUCK_PARTS: usize = 4;

/// Sends hints until the last clone of the client is gone.
async fn keep_hinting(inner: Weak<Inner>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(client) = inner.upgrade().map(Client::own) else { return };
        let deadline = Instant::now() + LOOK_EVERY;
        for hint in client.due_hints() {
            tracing::warn!(event = "disk_hint", disk = %hint.disk, fails = hint.fails, "disk keeps stalling or failing");
            if let Err(failure) =
                client.mutate(GROUP_SYSTEM, ClusterCommand::HintDisk(hint).into(), None, deadline).await
            {
                tracing::debug!(%failure, "hint not taken; the next strike repeats it");
            }
        }
    }
}

impl Client {
    pub(crate) fn start_hinting(&self) {
        tokio::spawn(keep_hinting(Arc::downgrade(&self.inner)));
    }

    fn due_hints(&self) -> Vec<DiskHint> {
        let (view, node, now_ms) = (self.view(), self.inner.config.node, self.inner.uptime.ms());
        let is_gateway = view.map.node(node).is_some_and(|own| own.roles.contains(&Role::Gateway));
        if !is_gateway || !view.map.has(Feature::SlowDisks) {
            return Vec::new();
        }
        let (mut up, mut struck, mut hints) = (0, 0, Vec::new());
        for location in view.map.disks.iter().filter_map(|disk| view.location(disk.disk)) {
            let streak = &location.health.streak;
            if !location.up {
                // The system group knows already.
                streak.end();
                continue;
            }
            up += 1;
            if streak.is_on(now_ms) {
                struck += 1;
                hints.extend(streak.take_hint().map(|fails| DiskHint { node, disk: location.disk, fails }));
            }
        }
        if struck < up && struck <= (up / STRUCK_PARTS).max(1) { hints } else { Vec::new() }
    }
}
