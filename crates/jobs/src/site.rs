//! A gateway's work for a pair of sites.
//!
//! While the site leads, every gateway sends replicas to the other site, its *peer*. The cluster's first gateway also
//! calls the peer every few seconds (`rounds`). In each round it learns the peer's position, and does the work of its
//! own site's role:
//!
//! | role | module | work |
//! | --- | --- | --- |
//! | active | `leading` | sends the accounts, compares keys with the standby (`checks`, `current`), and works out the `progress` |
//! | active | `drill` | compares both sites for an operator |
//! | standby | `following` | reports its own gaps, and carries out the deletions that its operator has accepted |
//! | standby | `rewind`, `unsent`, `tables` | handles the versions that the site had not replicated when its peer took over |
//!
//! All this work is cancelled and restarted whenever the pair's row changes. So each module can treat the site's
//! position as constant.

mod checks;
mod current;
mod drill;
mod following;
mod leading;
mod peer;
mod progress;
mod queue;
mod rewind;
mod rounds;
mod tables;
mod unsent;

pub use peer::SiteSettings;
pub use progress::queue_gaps;
pub use rewind::ResyncAndLeave;

use futures_util::future::BoxFuture;
use peer::Peer;
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::state::{SiteProgress, SiteReport};
use std::time::Duration;

/// How often a gateway checks whether the pair's row has changed.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// Pause after the peer's settings were found unusable.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// Works for the cluster's pair, whenever it has one, until the future is dropped.
pub fn serve(client: Client, settings: SiteSettings) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut site: Option<SiteRow> = None;
        let mut memory = rewind::Memory::default();
        loop {
            let working = async {
                match &site {
                    Some(site) => {
                        tokio::select! {
                            () = work(&client, site, &settings, &mut memory) => {}
                            () = rounds::keep_deadline(&client, site) => {}
                        }
                    }
                    None => std::future::pending().await,
                }
            };
            let next = tokio::select! {
                () = working => continue,
                next = changed(&client, site.as_ref()) => next,
            };
            site = next;
        }
    })
}

/// Waits until the pair's row differs from `old`, and returns the new row.
async fn changed(client: &Client, old: Option<&SiteRow>) -> Option<SiteRow> {
    loop {
        tokio::time::sleep(POLL_EVERY).await;
        if client.map().has(Feature::Sites)
            && let Ok(directory) = client.directory().await
            && directory.site() != old
        {
            return directory.site().cloned();
        }
    }
}

/// Does this gateway's work for one version of the pair's row. It returns only if the peer's settings are unusable.
async fn work(client: &Client, site: &SiteRow, settings: &SiteSettings, memory: &mut rewind::Memory) {
    let peer = match Peer::open(client, site, settings).await {
        Ok(peer) => peer,
        Err(error) => {
            tracing::warn!(event = "site_unusable", name = site.peer, error, "the other site can't be called");
            if let Ok(view) = client.site(false).await {
                let progress = SiteProgress { error: Some(error), are_writes_stopped: false, ..view.state.progress };
                let _ = client.report_site(SiteReport::Progress(progress)).await;
            }
            return tokio::time::sleep(RETRY_EVERY).await;
        }
    };
    let leading = async {
        if site.position.role.leads() {
            unsent::renew(&peer).await;
            let targets = [peer.target.clone()];
            tokio::join!(crate::replication::send(client, &targets, &settings.location), drill::run(&peer));
        }
    };
    tokio::join!(rounds::run(&peer, memory), leading);
}
