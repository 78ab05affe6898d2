//! The erasures of two sites, and the oracle that no version of an erased key remains.

use super::plan::NAMES;
use super::sides::{BUCKET, Pair, within};
use crate::commands::text;
use crate::findings::{Exemption, Oracle};
use plinth_diagnostics::error::Exit;
use serde_json::Value;
use std::time::Duration;

impl Pair {
    /// Erases keys that no table of this site uses, and waits until they are deleted.
    pub(super) async fn erase(&self, site: usize, keys: &[&str]) {
        if keys.is_empty() {
            return;
        }
        if self.status(site).await.is_none() {
            self.note_unpaired_erasure(site, keys).await;
        }
        let named = String::from_iter(keys.iter().map(|key| format!(" --key {key}")));
        let line = format!("erasure start {BUCKET}{named} --confirm {BUCKET} --reason drawn --allow-in-use");
        if self.sides[site].site.insist(&line).await.is_ok() {
            for key in keys {
                self.history.borrow_mut().sites[site].erased.insert((*key).into(), self.now_ms());
                self.history.borrow_mut().changed_by_id.insert((*key).into());
            }
            self.await_erasures(site).await;
        }
    }

    async fn note_unpaired_erasure(&self, site: usize, keys: &[&str]) -> Option<()> {
        let listing = self.list(site).await?;
        let history = &mut *self.history.borrow_mut();
        let is_shared = |id: &str| {
            history.written.get(id).is_some_and(|it| it.body.is_some() && (it.site != site || it.is_arrival_recorded))
        };
        if !keys.iter().flat_map(|key| listing.versions(key)).any(|version| is_shared(&version.id)) {
            history.sites[site].erased_alone.extend(keys.iter().map(|key| (*key).to_owned()));
        }
        Some(())
    }

    /// Erases the keys that the other site has erased between two pairs without telling this one, as the manual says to do.
    pub(super) async fn erase_untold(&self, site: usize) -> Option<()> {
        let listing = self.list(site).await?;
        let mut keys = listing.keys("");
        keys.retain(|key| {
            let history = self.history.borrow();
            let is_old = |id: &str| history.written.get(id).is_some_and(|it| it.body.is_some() && !it.follows_erasure);
            history.sites[1 - site].erased_alone.contains(*key) && listing.versions(key).iter().any(|it| is_old(&it.id))
        });
        keys.iter().for_each(|key| self.excuse(Exemption::ErasedBetweenPairs, key));
        self.erase(site, &keys).await;
        Some(())
    }

    /// Erases again the keys of which a site's erasures have listed a version as kept, as the manual says to do.
    pub(super) async fn repeat_erasures(&self, site: usize) -> Option<()> {
        let plinth = async |line: &str| self.sides[site].site.plinth(line).await.ok();
        for erasure in plinth("erasure list").await?.list("items") {
            let shown = plinth(&format!("erasure show {}", erasure["id"])).await?;
            if shown.list("copies").iter().any(|copy| text(copy, "name").starts_with("version:")) {
                self.erase(site, &Vec::from_iter(shown.list("keys").iter().filter_map(Value::as_str))).await;
            }
        }
        Some(())
    }

    /// Waits until a site's erasures have deleted their versions.
    pub(super) async fn await_erasures(&self, site: usize) {
        let has_deleted = async || {
            let listed = self.sides[site].site.plinth("erasure list").await;
            listed.is_ok_and(|it| it.list("items").iter().all(|erasure| !erasure["deleted"].is_null()))
        };
        if !within(Duration::from_secs(120), has_deleted).await {
            self.find(Oracle::WayOut, format!("an erasure at {} does not delete its versions", NAMES[site]));
        }
    }

    /// Erases again the keys of which a version has come from the other site only after this site's erasure. The manual says to look
    /// for those with `erasure verify`, which must therefore report them.
    pub(super) async fn erase_latecomers(&self, site: usize) -> Option<()> {
        let listing = self.list(site).await?;
        let is_late = |key: &str, id: &str| {
            let history = self.history.borrow();
            let own = &history.sites[site];
            history.written.get(id).is_some_and(|it| it.site != site && it.body.is_some())
                && own.erased.get(key).is_some_and(|erased_ms| own.seen_ms[id] > *erased_ms)
        };
        let mut keys = listing.keys("");
        keys.retain(|key| listing.versions(key).iter().any(|version| is_late(key, &version.id)));
        keys.first()?;
        let mut is_reported = false;
        for erasure in self.sides[site].site.plinth("erasure list").await.ok()?.list("items") {
            let verified = self.sides[site].site.plinth(&format!("erasure verify {}", erasure["id"])).await;
            is_reported |= verified.is_ok_and(|it| it.exit == Exit::Problem);
        }
        is_reported.then_some(())?;
        keys.iter().for_each(|key| self.excuse(Exemption::ArrivedAfterErasure, key));
        self.erase(site, &keys).await;
        Some(())
    }

    /// Demands that a site stores no version of a key that either operator has erased.
    pub(super) async fn check_erased(&self, site: usize) -> Option<()> {
        let listing = self.list(site).await?;
        for key in listing.keys("").into_iter().filter(|key| self.history.borrow().is_erased(key)) {
            let is_later = |id: &str| self.history.borrow().written.get(id).is_some_and(|it| it.follows_erasure);
            for version in listing.versions(key).iter().filter(|version| !version.is_marker && !is_later(&version.id)) {
                match self.seems_later_than_erasure(site, key, &version.id) {
                    true => self.excuse(Exemption::DatedAfterErasure, key),
                    false => self.find(Oracle::Erasure, format!("{} still stores the erased {key}", NAMES[site])),
                }
            }
        }
        Some(())
    }

    /// Erases the keys that the active site still serves because its fast clocks have dated them after the standby's erasure. The
    /// gap `erased` asks for that.
    pub(super) async fn erase_spared(&self, active: usize) -> Option<()> {
        let listing = self.list(active).await?;
        let is_spared =
            |key: &&str| listing.served(key).is_some_and(|id| self.seems_later_than_erasure(active, key, id));
        let erased = listing.keys("").into_iter().filter(|key| self.history.borrow().is_erased(key));
        let spared = Vec::from_iter(erased.filter(is_spared));
        spared.iter().for_each(|key| self.excuse(Exemption::DatedAfterErasure, key));
        self.erase(active, &spared).await;
        Some(())
    }

    /// Returns whether only the other site has erased a key, and a site's own version has a later time by its fast clocks.
    fn seems_later_than_erasure(&self, site: usize, key: &str, id: &str) -> bool {
        let history = self.history.borrow();
        let [own, other] = [site, 1 - site].map(|it| &history.sites[it]);
        let is_own = history.written.get(id).is_some_and(|it| it.site == site) && !own.erased.contains_key(key);
        let dated_ms = own.seen_ms.get(id).map(|ms| ms + self.plan.skews_ms[site]);
        is_own && dated_ms > other.erased.get(key).map(|ms| ms + self.plan.skews_ms[1 - site])
    }
}
