//! Chooses one gateway for continuous work that needs no lease: two that do it at once only waste their time.

use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use std::time::Duration;

/// Pauses, and again until the cluster has a feature and this is the first gateway that is up.
pub(crate) async fn await_turn(client: &Client, feature: Feature, pause: Duration) {
    loop {
        tokio::time::sleep(pause).await;
        let map = client.map();
        if map.has(feature) && map.first_gateway() == Some(client.config().node) {
            return;
        }
    }
}
