//! A gateway's work for a pair of sites.
//!
//! While the site leads, every gateway sends replicas to the peer. The first gateway also exchanges positions with the peer in
//! `rounds`, and does the work of its site's role there:
//!
//! | role | module | work |
//! | --- | --- | --- |
//! | active | `leading` | sends the accounts, has keys compared (`checks`, `current`), and works out the `progress` |
//! | active | `drill` | compares both sites for an operator |
//! | standby | `following` | reports its own gaps, and carries out the deletions that its operator has accepted |
//! | standby | `unsent`, `tables` | settles what the site had not sent when its peer took over |
//!
//! All of that begins anew whenever the pair's row changes, so none of it sees the position move.

mod checks;
mod current;
mod drill;
mod following;
mod leading;
mod peer;
mod progress;
mod queue;
mod rounds;
mod tables;
mod unsent;

pub use peer::SiteSettings;
pub use progress::queue_gaps;

use futures_util::future::BoxFuture;
use peer::Peer;
use plinth_client::Client;
use plinth_protocol::cluster::map::Feature;
use plinth_protocol::site::SiteRow;
use plinth_protocol::site::state::{SiteProgress, SiteReport};
use std::time::Duration;

/// How often a gateway looks at its copy of the pair's row.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause after the peer's settings were found unusable.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// Works for the cluster's pair, whenever it has one, until the future is dropped.
pub fn serve(client: Client, settings: SiteSettings) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut site: Option<SiteRow> = None;
        let mut reviewed = unsent::Reviewed::default();
        loop {
            let working = async {
                match &site {
                    Some(site) => {
                        tokio::select! {
                            () = work(&client, site, &settings, &mut reviewed) => {}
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

/// Returns the pair's row, once it is another one.
async fn changed(client: &Client, old: Option<&SiteRow>) -> Option<SiteRow> {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        if client.map().has(Feature::Sites)
            && let Ok(directory) = client.directory().await
            && directory.site() != old
        {
            return directory.site().cloned();
        }
    }
}

async fn work(client: &Client, site: &SiteRow, settings: &SiteSettings, reviewed: &mut unsent::Reviewed) {
    let peer = match Peer::open(client, site, settings).await {
        Ok(peer) => peer,
        Err(error) => {
            tracing::warn!(event = "site_unusable", name = site.peer, error, "the other site can't be called");
            if let Ok(view) = client.site(false).await {
                let progress = SiteProgress { error: Some(error), ..view.state.progress };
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
    tokio::join!(rounds::run(&peer, reviewed), leading);
}
