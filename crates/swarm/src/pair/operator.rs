//! The steps of the two sites' operators, and the accidents of their machines.

use super::history::Listing;
use super::plan::{NAMES, TABLES};
use super::sides::{BUCKET, Pair, Status, within};
use crate::commands::text;
use crate::dice::Dice;
use crate::findings::Oracle;
use plinth_protocol::Role;
use plinth_sim::{CLIENT_NODE, World};
use std::time::Duration;
use tokio::time::sleep;

/// How long a step waits for something that a fault may prevent.
pub(super) const PATIENCE: Duration = Duration::from_secs(25);
/// How long a site may take to start, or to accept writes after it was told to.
pub(super) const START_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a step waits for replicas on a sound line.
const REPLICA_TIME_MAX: Duration = Duration::from_secs(6);
/// How long the shards may take to let go of a deleted snapshot.
const RELEASE_TIME: Duration = Duration::from_secs(6);

fn machines(world: &World) -> Vec<plinth_protocol::NodeId> {
    world.nodes().into_iter().chain([CLIENT_NODE]).collect()
}

impl Pair {
    pub(super) async fn lose(&self, site: usize) {
        if !self.sides[site].is_lost.replace(true) {
            self.sides[site].site.with_world(|world| machines(world).into_iter().for_each(|it| world.crash(it))).await;
        }
    }

    pub(super) async fn start(&self, site: usize) {
        if self.sides[site].is_lost.replace(false) {
            self.sides[site]
                .site
                .with_world(|world| machines(world).into_iter().for_each(|it| world.restart(it)))
                .await;
            self.await_answers(site).await;
        }
    }

    pub(super) async fn crash(&self, site: usize, is_gateway: bool) {
        let restart = move |world: &mut World| {
            let node = if is_gateway { CLIENT_NODE } else { world.nodes_with(Role::Meta)[0] };
            world.crash(node);
            world.restart(node);
        };
        self.sides[site].site.with_world(restart).await;
        self.await_answers(site).await;
    }

    async fn await_answers(&self, site: usize) {
        if !within(START_TIME_MAX, async || self.list(site).await.is_some()).await {
            self.find(Oracle::WayOut, format!("{} does not answer after its start", NAMES[site]));
        }
    }

    /// Waits a while until a site is the standby of the other one, and has all that was written so far.
    pub(super) async fn await_complete(&self, site: usize, time: Duration) -> bool {
        let now_ms = self.now_ms();
        let is_complete = |it: Status| self.complete_ms(site, &it) > Some(now_ms) && it.counted("comparing") == 0;
        within(time, async || self.status(site).await.is_some_and(is_complete)).await
    }

    /// Returns the site that calls itself the standby, if one does.
    pub(super) async fn standby(&self) -> Option<usize> {
        for site in 0..2 {
            if self.status(site).await.is_some_and(|it| it.role() == "standby") {
                return Some(site);
            }
        }
        None
    }

    pub(super) async fn catch_up(&self) -> Option<()> {
        self.await_complete(self.standby().await?, PATIENCE).await.then_some(())
    }

    pub(super) async fn await_following(&self, site: usize) {
        within(PATIENCE, async || self.status(site).await.is_none_or(|it| it.role() == "standby")).await;
    }

    pub(super) async fn await_replicas(&self, site: usize) {
        let Some(wanted) = self.list(1 - site).await else { return };
        let has_latest = |own: Listing| {
            let ids = own.ids();
            wanted.keys("").into_iter().all(|key| wanted.served(key).is_none_or(|id| ids.contains(id)))
        };
        within(REPLICA_TIME_MAX, async || self.list(site).await.is_none_or(has_latest)).await;
    }

    /// Accepts each waiting change as the status advises. With `has_checked`, the operator knows that no table uses an erased
    /// file any more.
    pub(super) async fn accept(&self, site: usize, has_checked: bool) -> Option<()> {
        let command = async |line: &str| self.sides[site].site.plinth(line).await.is_ok();
        for change in self.status(site).await?.list("changes") {
            // From now on, the versions that the change concerns may be gone.
            self.check_versions(site, false).await;
            let line = format!("site accept {} --confirm {BUCKET} --reason drawn", change["id"]);
            let used = self.used_files(site).await;
            let is_unchecked = command(&line).await;
            let is_accepted = is_unchecked || has_checked && command(&format!("{line} --allow-in-use")).await;
            let kind = text(change, "kind");
            self.history.borrow_mut().sites[site].accepted.extend(is_accepted.then(|| kind.into()));
            match kind {
                "erasure" => {
                    self.count(if is_accepted { "accepted erasures" } else { "refused erasures" }, 1);
                    self.await_erasures(site).await;
                    if is_unchecked {
                        self.check_accepted_erasure(site, &used).await;
                    }
                }
                "removal" => self.count("accepted removals", is_accepted.into()),
                _ => {}
            }
        }
        Some(())
    }

    /// Queues the failed versions again, if the site is the active one.
    pub(super) async fn retry(&self, site: usize) {
        if self.status(site).await.is_some_and(|it| it.role() == "active") {
            let _ = self.sides[site].site.plinth(&format!("replication retry {BUCKET}")).await;
        }
    }

    /// Pairs two sites of which neither is paired.
    pub(super) async fn pair(&self, source: usize) -> Option<()> {
        for site in 0..2 {
            (!self.sides[site].is_lost.get() && self.status(site).await.is_none()).then_some(())?;
        }
        let offered = &self.list(source).await?.ids() - &self.list(1 - source).await.unwrap_or_default().ids();
        self.history.borrow_mut().sites[source].offered = offered;
        self.history.borrow_mut().note_return(1 - source);
        let file = self.folder.path().join(format!("secret-{}", self.now_ms()));
        for (site, side) in [(1 - source, "standby"), (source, "source")] {
            let peer = NAMES[1 - site];
            let line = format!(
                "site pair {peer} --as {side} --url http://localhost --account root --secret-file {}",
                file.display()
            );
            if let Err(error) = self.sides[site].site.insist(&line).await {
                self.find(Oracle::WayOut, format!("{} can't be paired: {}", NAMES[site], error.text));
            }
            self.history.borrow_mut().sites[site].has_been_complete = site == source;
        }
        self.count("pairings", 1);
        Some(())
    }

    /// Counts the commits that a site has hidden, and the delete markers that it has removed, since it was paired.
    pub(super) async fn count_unsent(&self, site: usize) -> Option<()> {
        let status = Status(self.sides[site].site.plinth("site status --keys").await.ok()?.json["pair"].take());
        for line in status.list("unsent").iter().filter_map(|line| line.as_str()) {
            self.count(if line.starts_with("delete marker") { "removed markers" } else { "hidden commits" }, 1);
        }
        Some(())
    }

    /// Splits a shard between a table's commits and its files, or between two tables.
    pub(super) async fn split(&self, dice: &Dice, site: usize) {
        let key = format!("{}{}", dice.pick(TABLES), dice.pick(["", "data/", "e"]));
        let _ = self.sides[site].site.plinth(&format!("shard split --bucket {BUCKET} --key {key}")).await;
    }

    pub(super) async fn snapshot(&self, site: usize) {
        let name = format!("snapshot-{}", self.history.borrow_mut().next_serial());
        if self.sides[site].site.insist(&format!("bucket snapshot create {BUCKET} {name}")).await.is_ok() {
            self.sides[site].snapshots.borrow_mut().push(name);
        }
    }

    pub(super) async fn delete_snapshots(&self, site: usize) {
        let names = self.sides[site].snapshots.borrow().clone();
        for name in &names {
            if let Err(error) = self.sides[site].site.insist(&format!("bucket snapshot delete {name}")).await {
                self.find(Oracle::WayOut, format!("{} can't delete {name}: {}", NAMES[site], error.text));
            }
        }
        if !names.is_empty() {
            sleep(RELEASE_TIME).await;
            self.sides[site].snapshots.borrow_mut().clear();
        }
    }
}
