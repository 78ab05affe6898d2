//! The operator who follows what `plinth status` and the manual advise.

use crate::agents::{Agents, Coverage};
use crate::clients::buckets::{delete_ballast, set_versioning};
use crate::commands::{Printed, operation, text};
use crate::dice::Dice;
use crate::findings::{Exemption, Oracle};
use crate::lost::{entries_of, lost_objects};
use crate::names::{KEPT, MIXED, PLAIN};
use crate::oracle::restores::{self, RESTORER};
use crate::plan::Act;
use crate::s3::Request;
use crate::scene::Scene;
use crate::shadow::Standing;
use plinth_admin::backup::{grants, restores::abandon};
use plinth_backup::pull::PullOptions;
use plinth_backup::restore::{RestoreError, RestoreRequest, Scope, When};
use plinth_node::certificates::membership::grant_id;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// An operator acts on a warning about disks only once it has lasted for so many looks, and again after as many.
const PATIENCE_LOOKS: u64 = 3;
/// The most disks that the operator adds. The model of moves numbers 32.
const ADDED_DISKS_MAX: u64 = 17;
/// From this share of its write stop on, a disk counts as nearly full.
const FULL_SHARE: f64 = 0.7;

/// Puts a new drive into a node.
pub(crate) async fn add_disk(scene: &Scene, node: &str, bay: &str) {
    let _ = scene.site.insist(&format!("disk add {node} {}/{node}-{bay}", plinth_sim::FOLDER)).await;
}

/// Notes the keys that the cluster names as lost, after drives have died.
pub(crate) async fn note_lost(scene: &Scene) -> Option<BTreeSet<String>> {
    let lost = lost_objects(scene).await?;
    entries_of(scene, &lost).iter().for_each(|entry| entry.was_lost.set(true));
    Some(lost)
}

/// Notes which of some keys the cluster names as lost, after a recovery has missed their rewrite.
pub(crate) async fn note_lost_among(scene: &Scene, keys: &BTreeSet<String>) {
    let lost = entries_of(scene, &lost_objects(scene).await.unwrap_or_default());
    lost.iter().filter(|entry| keys.contains(&entry.key)).for_each(|entry| entry.was_lost.set(true));
}

/// Restores the lost data that the backups have, and deletes the objects that are still lost.
pub(crate) async fn restore_or_delete_lost(scene: &Scene, agents: &Agents) {
    note_lost(scene).await;
    let request = RestoreRequest {
        only_lost: true,
        when: When::Latest,
        ..RestoreRequest::new(Scope::Cluster { is_beside: false })
    };
    for repository in agents.fork(0).await {
        if Coverage::of(vec![repository.clone()]).await.earliest_ms().is_some() {
            let restored = restores::restore(&scene.site, &[repository], &request).await;
            scene.site.trace.note(format_args!("the restore of lost data ends with {restored:?}"));
            if let Err(error @ (RestoreError::Damaged(_) | RestoreError::Repository(_))) = restored {
                scene.find(Oracle::Restores, format!("the restore of lost data fails: {error}"));
            }
        }
    }
    let Some(lost) = note_lost(scene).await else { return };
    for entry in entries_of(scene, &lost) {
        entry.is_given_up.set(true);
        scene.count_freed(entry.history.borrow_mut().bytes_max(scene.now_ms()));
    }
    // Snapshots keep versions from being deleted.
    if lost.iter().any(|path| [KEPT, MIXED, "doomed"].iter().any(|it| path.starts_with(it))) {
        give_up_buckets(scene, is_derived).await;
    }
    for bucket in BTreeSet::from_iter(lost.iter().filter_map(|path| Some(path.split_once('/')?.0))) {
        let _ = scene.site.wipe(bucket, |key| lost.contains(&format!("{bucket}/{key}"))).await;
    }
}

/// Returns whether a bucket is a snapshot or a clone.
fn is_derived(name: &str) -> bool {
    name.starts_with("snapshot-") || name.starts_with("clone-")
}

/// Expects nothing more of some buckets that clients have used so far.
fn distrust(scene: &Scene, is_meant: impl Fn(&str) -> bool) {
    for bucket in scene.shadow.all().iter().filter(|bucket| is_meant(&bucket.name)) {
        bucket.standing.set(Standing::Uncertain);
        bucket.is_given_up.set(true);
        for entry in bucket.entries("") {
            entry.is_given_up.set(true);
            scene.count_freed(entry.history.borrow_mut().bytes_max(scene.now_ms()));
        }
    }
}

/// Deletes some buckets that clients have used so far.
async fn give_up_buckets(scene: &Scene, is_meant: impl Fn(&str) -> bool) {
    distrust(scene, &is_meant);
    let is_newer = |name: &str| scene.shadow.all().iter().any(|it| it.name == name && !it.is_given_up.get());
    let _ = remove_buckets(scene, |name| is_meant(name) && !is_newer(name)).await;
}

/// Returns whether a bucket may need the KEK of another one, or is that one.
fn shares_kek(name: &str, owner: &str) -> bool {
    name == owner || owner != PLAIN && is_derived(name)
}

/// Expects nothing more of a bucket whose KEK a recovery has lost.
pub(crate) fn distrust_bucket(scene: &Scene, owner: &str) {
    distrust(scene, |name| shares_kek(name, owner));
}

/// Deletes such a bucket, with the snapshots and clones that keep it.
pub(crate) async fn remove_without_kek(scene: &Scene, owner: &str) {
    scene.excuse(Exemption::KekLostByRecovery, owner);
    scene.without_kek.borrow_mut().insert(owner.into());
    give_up_buckets(scene, |name| shares_kek(name, owner)).await;
}

/// Repeats the change of versioning that snapshots have made, which a recovery of one set may have missed.
pub(crate) async fn repeat_versioning(scene: &Scene) {
    if scene.shadow.all().iter().any(|bucket| bucket.source.as_deref() == Some(MIXED)) {
        set_versioning(scene, "Suspended").await;
    }
}

/// Fills the clones again of which a recovery has lost a part.
pub(crate) async fn refill_clones(scene: &Scene) {
    let Ok(snapshots) = scene.site.insist("bucket snapshot list").await else { return };
    for snapshot in snapshots.list("items") {
        for clone in snapshot["clones"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let _ = scene.site.insist(&format!("bucket clone {} {clone} --wait", text(snapshot, "name"))).await;
        }
    }
}

/// Tries once to delete some buckets with all that they have. Returns what has refused.
pub(crate) async fn remove_buckets(scene: &Scene, is_meant: impl Fn(&str) -> bool) -> Result<(), String> {
    let list = scene.site.plinth("bucket list").await.map_err(|error| error.to_string())?;
    let mut names =
        Vec::from_iter(list.list("items").iter().map(|bucket| text(bucket, "name")).filter(|name| is_meant(name)));
    // Clones go before their snapshots, and these before their source.
    names.sort_by_key(|name| (!name.starts_with("clone-"), !name.starts_with("snapshot-")));
    if scene.forgotten_ms.get().is_some() && names.first().is_some_and(|name| name.starts_with("clone-")) {
        refill_clones(scene).await;
    }
    let mut outcome = Ok(());
    for name in names {
        let refusal = if name.starts_with("snapshot-") {
            scene.site.plinth(&format!("bucket snapshot delete {name}")).await.err().map(|error| error.to_string())
        } else {
            let wiped = scene.site.wipe(name, |_| true).await;
            let deleted = scene.site.s3(&Request::new("DELETE", format!("/{name}"))).await;
            (!deleted.is_done()).then(|| wiped.err().unwrap_or(deleted).summary())
        };
        outcome = outcome.and(refusal.map_or(Ok(()), |refusal| Err(format!("{name} can't be deleted: {refusal}"))));
    }
    outcome
}

/// Follows the advice of one status after the other.
pub(crate) struct Advisor<'a> {
    scene: &'a Scene,
    agents: &'a Agents,
    /// How many statuses have had each code.
    looks: RefCell<BTreeMap<String, u64>>,
    added_disks: Cell<u64>,
    /// The buckets whose KEK a recovery has lost. A shred may freeze one, so its deletion is repeated.
    without_kek: RefCell<BTreeSet<String>>,
}

impl<'a> Advisor<'a> {
    pub(crate) fn new(scene: &'a Scene, agents: &'a Agents) -> Advisor<'a> {
        Advisor { scene, agents, looks: RefCell::default(), added_disks: Cell::new(0), without_kek: RefCell::default() }
    }

    pub(crate) async fn follow(&self, status: &Printed) {
        self.end_waits(status).await;
        let codes = BTreeSet::from_iter(status.list("reasons").iter().map(|reason| text(reason, "code")));
        for code in codes {
            let looks = *self.looks.borrow_mut().entry(code.into()).and_modify(|looks| *looks += 1).or_insert(1);
            let reasons = Vec::from_iter(status.list("reasons").iter().filter(|reason| reason["code"] == code));
            let is_due = looks.is_multiple_of(PATIENCE_LOOKS);
            match code {
                "D201" | "D208" | "D209" | "R302" | "R301" if is_due => self.mend_disks().await,
                "D203" | "D204" if looks.is_multiple_of(4 * PATIENCE_LOOKS) => {
                    delete_ballast(self.scene, &Dice::new(looks, 0), 2).await
                }
                "D203" | "D204" if is_due => self.add_room(status).await,
                "R303" if is_due => restore_or_delete_lost(self.scene, self.agents).await,
                "B801" | "B802" | "B803" | "B808" if is_due => {
                    let is_full = reasons.iter().any(|reason| text(reason, "next").contains("--full"));
                    let has_gap = reasons.iter().any(|reason| text(reason, "text").ends_with("have no backup agent"));
                    for agent in self.agents.all() {
                        if has_gap && self.scene.forgotten_ms.get().is_some() {
                            agent.grant_again(self.scene).await;
                        }
                        let is_anew = reasons
                            .iter()
                            .any(|it| text(it, "text").contains(&agent.name) && text(it, "text").contains("--anew"));
                        agent.back_up(self.scene, PullOptions { is_full, is_anew, ..PullOptions::default() }).await;
                    }
                }
                "J602" if is_due && reasons.iter().any(|it| text(it, "text").contains("room in the pool")) => {
                    self.add_room(status).await;
                    self.repeat_jobs(&reasons).await;
                }
                "J602" if is_due => self.repeat_jobs(&reasons).await,
                "J603" => self.delete_incomplete_snapshots().await,
                "M118" if is_due => self.check_recovery().await,
                "K702" => {}
                "R306" if looks.is_multiple_of(3 * PATIENCE_LOOKS) => self.drain_damaged_disks().await,
                "K703" => self.remove_buckets_without_kek(&reasons).await,
                "B805" | "B806" | "B807" => self.end_restores(&reasons).await,
                _ if is_due || code.starts_with('J') => self.paste(&reasons).await,
                _ => {}
            }
        }
    }

    /// Makes the backups that jobs wait for, and raises the limits that they wait for.
    async fn end_waits(&self, status: &Printed) {
        let waits = status.list("waiting").iter().chain(status.list("widening_waits_for"));
        let waits = Vec::from_iter(waits.filter_map(Value::as_str));
        for agent in self.agents.all() {
            let texts =
                [format!("the next backup by {},", agent.name), format!("agent {} to make its next", agent.name)];
            if waits.iter().any(|wait| texts.iter().any(|text| wait.contains(text))) {
                agent.back_up(self.scene, PullOptions::default()).await;
            }
            let of_limit = format!("a higher limit of the backup agent {},", agent.name);
            let asked = |wait: &&str| {
                let (_, rest) = wait.split_once(&of_limit)?.1.split_once("--hold-bytes ")?;
                rest.split('.').next()?.parse::<u64>().ok()
            };
            if let Some(hold_bytes) = waits.iter().filter_map(asked).max() {
                agent.raise_limit(self.scene, hold_bytes).await;
            }
        }
    }

    /// Runs a census, and another one if its report asks the operator to vouch for what failed writes have left.
    async fn check_recovery(&self) {
        let Ok(report) = self.scene.site.plinth("census run --wait").await else { return };
        if text(&report.json, "recovery_unchecked").ends_with("--any-orphans") {
            let _ = self.scene.site.plinth("census run --any-orphans --wait").await;
        }
    }

    /// Gives the commands that the advice names, as far as they can be typed as they stand.
    async fn paste(&self, reasons: &[&Value]) {
        for advice in reasons.iter().flat_map(|reason| text(reason, "next").split("plinth ").skip(1)) {
            let line = advice.split([';', ',', '(', ')']).next().unwrap_or_default().trim();
            let words = Vec::from_iter(line.split(' '));
            let longest =
                (1..=words.len()).rev().map(|count| words[..count].join(" ")).find(|line| operation(line).is_ok());
            if let Some(line) = longest {
                let _ = self.scene.site.plinth(line.trim_end_matches('.')).await;
            }
        }
    }

    /// Takes back the disks that work again, replaces those that don't, and retires those that nothing needs.
    async fn mend_disks(&self) {
        let Ok(disks) = self.scene.site.plinth("disk list").await else { return };
        for disk in disks.list("items").iter().filter(|disk| !["UP", "RETIRED"].contains(&text(disk, "state"))) {
            let (name, node) = (text(disk, "name"), text(disk, "node"));
            let has_other = disks.list("items").iter().any(|other| other["node"] == node && other["state"] == "UP");
            if !has_other {
                self.add_disk(node, text(disk, "pool")).await;
            }
            for line in [format!("disk replace {name}"), format!("disk retire {name} --confirm {name}")] {
                let _ = self.scene.site.plinth(&line).await;
            }
        }
    }

    async fn add_disk(&self, node: &str, pool: &str) {
        if self.added_disks.get() == ADDED_DISKS_MAX {
            return;
        }
        self.added_disks.update(|count| count + 1);
        let site = &self.scene.site;
        let bay = format!("added-{}", self.added_disks.get());
        if pool == "default" {
            return add_disk(self.scene, node, &bay).await;
        }
        // As the manual says: a running rebalance would put the new disk to use in the default pool.
        let is_paused = site.plinth("job pause rebalance --reason drawn").await.is_ok();
        add_disk(self.scene, node, &bay).await;
        let _ = site.plinth(&format!("pool add {pool} {node}")).await;
        if is_paused {
            let _ = site.insist("job resume rebalance").await;
        }
    }

    /// Adds a disk to each node whose disks are all nearly full, and spreads the data.
    async fn add_room(&self, status: &Printed) {
        // The weekly census, which finds what failed writes have left.
        let _ = self.scene.site.plinth("census run --any-orphans").await;
        let Ok(all) = self.scene.site.plinth("disk list").await else { return };
        let disks = Vec::from_iter(all.list("items").iter().filter(|disk| disk["state"] == "UP"));
        let is_full = |disk: &Value| {
            disk["used_bytes"].as_f64() > disk["write_stop_bytes"].as_f64().map(|stop| stop * FULL_SHARE)
        };
        for pool in BTreeSet::from_iter(disks.iter().filter(|disk| is_full(disk)).map(|disk| text(disk, "pool"))) {
            let nodes =
                BTreeSet::from_iter(disks.iter().filter(|disk| disk["pool"] == pool).map(|disk| text(disk, "node")));
            let needs_disk = |node: &&str| disks.iter().filter(|disk| disk["node"] == *node).all(|disk| is_full(disk));
            for node in nodes.into_iter().filter(needs_disk) {
                self.add_disk(node, pool).await;
            }
            let _ = self.scene.site.plinth(&format!("layout plan --pool {pool} --rebalance --apply")).await;
        }
        let awaited = status
            .list("waiting")
            .iter()
            .filter_map(|wait| wait.as_str()?.split_once("that belong there: ")?.1.split_once(". "));
        for disk in awaited.flat_map(|(names, _)| names.split(", ")).take(1) {
            if let Some(disk) = disks.iter().find(|it| it["name"] == disk) {
                self.add_disk(text(disk, "node"), text(disk, "pool")).await;
                let _ = self.scene.site.plinth(&format!("disk drain {}", text(disk, "name"))).await;
            }
        }
    }

    /// Ends the pauses and vetoes again, and fills the clones again, of which a recovery may have forgotten that.
    pub(crate) async fn repeat_forgotten(&self) {
        self.lift_vetoes().await;
        let Ok(jobs) = self.scene.site.insist("job list").await else { return };
        for job in jobs.list("items").iter().filter(|job| job["state"] == "paused") {
            let _ = self.scene.site.insist(&format!("job resume {}", text(job, "id"))).await;
        }
        refill_clones(self.scene).await;
    }

    /// Lifts the vetoes again that their steps have lifted.
    async fn lift_vetoes(&self) {
        for step in self.scene.plan.steps.iter().filter(|step| step.act == Act::Veto) {
            let file = self.scene.folder.path().join(format!("veto-{}", step.number));
            let _ = self
                .scene
                .site
                .plinth(&format!("kms lift veto-{} --secret-file {}", step.number, file.display()))
                .await;
        }
    }

    /// Replaces the drives whose damage repair has not been able to mend.
    async fn drain_damaged_disks(&self) {
        let Ok(disks) = self.scene.site.plinth("disk list").await else { return };
        for disk in
            disks.list("items").iter().filter(|disk| disk["state"] == "UP" && disk["quarantined"].as_u64() > Some(0))
        {
            self.add_disk(text(disk, "node"), text(disk, "pool")).await;
            let _ = self.scene.site.plinth(&format!("disk drain {}", text(disk, "name"))).await;
        }
    }

    async fn delete_incomplete_snapshots(&self) {
        let Ok(list) = self.scene.site.plinth("bucket snapshot list").await else { return };
        for snapshot in list.list("items").iter().filter(|snapshot| snapshot["taken"].is_null()) {
            let _ = self.scene.site.plinth(&format!("bucket snapshot delete {}", text(snapshot, "name"))).await;
        }
    }

    /// Starts the jobs again that have failed, as `plinth explain J602` says.
    async fn repeat_jobs(&self, reasons: &[&Value]) {
        for reason in reasons {
            let line = match text(reason, "text").split(' ').next().unwrap_or_default() {
                "rekey" => "rekey --all".into(),
                "census" => "census run --any-orphans".into(),
                kind @ ("encrypt" | "pack" | "lifecycle") => format!("job start {kind}"),
                _ => continue,
            };
            let _ = self.scene.site.plinth(&line).await;
        }
    }

    /// Deletes the buckets whose KEK was destroyed while the voter was down that the cluster has been recovered from.
    async fn remove_buckets_without_kek(&self, reasons: &[&Value]) {
        let names =
            reasons.iter().filter_map(|reason| text(reason, "text").split_once("of the bucket ")?.1.split(' ').next());
        for bucket in BTreeSet::from_iter(names).into_iter().filter_map(|name| self.scene.shadow.get(name)) {
            let was_destroyed = |times| self.scene.logs.applied().was_kek_condemned(&bucket.name, times);
            if self
                .scene
                .forgotten_ms
                .get()
                .is_some_and(|times| was_destroyed(times) || bucket.standing.get() == Standing::Shredding)
            {
                self.without_kek.borrow_mut().insert(bucket.name.clone());
            }
            if self.without_kek.borrow().contains(&bucket.name) {
                remove_without_kek(self.scene, &bucket.name).await;
            }
        }
    }

    /// Abandons the restores that nobody resumes, and revokes the grant for restores.
    async fn end_restores(&self, reasons: &[&Value]) {
        let operator = self.scene.site.operator();
        for (_, rest) in reasons.iter().filter_map(|reason| text(reason, "next").split_once("backup abandon ")) {
            let _ = abandon(&operator, rest.split([' ', ';', ',']).next().unwrap_or_default()).await;
        }
        let _ = grants::revoke(&operator, RESTORER, grant_id(RESTORER)).await;
    }
}
