//! Keeps new data off disks whose drives are not encrypted, while the cluster's profile demands that.
//!
//! Earlier releases let `plinth disk add` take such a drive. It may hold fragments that are needed, so it goes on serving reads.

use super::blocking;
use crate::certificates::peers::PeerCheck;
use crate::config::Config;
use plinth_storage::StorageNode;
use std::time::Duration;

/// Pause between two looks at the cluster's profile.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Judges the drives of all open disks, and bars the plain ones. Returns whether the profile demands that.
pub async fn bar(storage: &StorageNode, config: &Config, peers: &PeerCheck) -> bool {
    let is_demanded = peers.security().has_second_edition();
    for open in storage.metrics() {
        let config = config.clone();
        let is_plain =
            is_demanded && blocking(move || crate::compliance::check_drive(&config, &open.path)).await.is_err();
        storage.bar(open.disk, is_plain);
    }
    is_demanded
}

/// Judges the drives again whenever the profile's demand changes. Never returns.
pub async fn follow(storage: &StorageNode, config: &Config, peers: &PeerCheck, mut is_demanded: bool) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if peers.security().has_second_edition() != is_demanded {
            is_demanded = bar(storage, config, peers).await;
        }
    }
}
