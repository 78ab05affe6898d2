//! The health verdict's reasons about damaged stripes, and about disks that are damaged, failing or dead.

use super::*;

impl Collected<'_> {
    /// Says that a dead disk is still part of the cluster.
    pub(super) fn dead_reason(&self, disk: &DiskRecord, found: &mut Found) {
        let name = &disk.name;
        if self.endangered().1 > 0 {
            let text = format!(
                "disk {name} is declared lost. Keep its drive, which may hold the last fragments of lost stripes"
            );
            return found.warn_about(self.domain_of(disk.node), "D208", text, self.command("repair queue --below 0"));
        }
        let text = format!(
            "disk {name} is dead, and its data has been rebuilt on other disks. Retire it once its drive is replaced. Until \
             then, plinth disk locate {name} shows its folder and serial number"
        );
        found.warn_about(
            self.domain_of(disk.node),
            "D208",
            text,
            self.command(&format!("disk retire {name} --confirm {name}")),
        );
    }

    /// Returns whether all stripes were counted, and each can be read.
    pub(super) fn is_no_stripe_lost(&self) -> bool {
        self.stripes.is_some_and(|stripes| stripes.complete && stripes.lost == 0)
    }

    /// Returns the command that declares a disk lost whose group can't be read, once no stripe is lost with it. A disk
    /// whose node is down is more likely to come back.
    pub(super) fn replace_unneeded(&self) -> Option<String> {
        if !self.is_no_stripe_lost() {
            return None;
        }
        let is_dead = |disk: &&DiskRecord| {
            disk.state != State::Up && self.map.node(disk.node).is_some_and(|node| self.serves(node))
        };
        let disk = self.map.disks.iter().filter(is_dead).find(|disk| self.map.groups_of(disk.disk) > 0)?;
        Some(self.command(&format!("disk replace {}", disk.name)))
    }

    /// Returns whether the rows may be wrong about fragments, because no census has checked what a recovery has missed.
    pub fn has_unchecked_recovery(&self) -> bool {
        self.shards.into_iter().flatten().any(|shard| shard.unchecked_recovery_ms.is_some())
    }

    /// Says why storage nodes must not stop while a recovery is being checked, or the damage of another node's disk is being counted.
    pub(super) fn uncounted_damage(&self, stopping: &BTreeSet<NodeId>) -> Option<(&'static str, String)> {
        let serving = || self.map.disks.iter().filter(|disk| self.disk_serves(disk));
        if self.has_unchecked_recovery() && serving().any(|disk| stopping.contains(&disk.node)) {
            return Some(("reads", "no census has finished checking what a recovery has missed".into()));
        }
        let mut damaged = self.map.disks.iter().filter(|disk| disk.has_uncounted_damage() && self.disk_serves(disk));
        let damaged = damaged.find(|disk| !stopping.contains(&disk.node))?;
        serving().find(|disk| stopping.contains(&disk.node))?;
        Some(("reads", format!("the damage on {} is not counted yet", damaged.name)))
    }

    pub(super) fn damage_reasons(&self, found: &mut Found) {
        let damaged = self.shards.into_iter().flatten().filter_map(|shard| shard.damaged).fold(0, u64::saturating_add);
        if damaged > 0 {
            let (how, next) = match jobs::is_repair_paused(self.jobs) {
                true => ("repair is paused", "job resume repair"),
                false => ("repair rebuilds those that it can", "repair queue"),
            };
            found.warn(
                "R306",
                format!("{damaged} stripes have damaged or absent fragments; {how}"),
                self.command(next),
            );
        }
        for disk in self.map.disks.iter().filter(|disk| self.disk_serves(disk)) {
            let name = &disk.name;
            if disk.has_uncounted_damage() {
                let text = format!(
                    "disk {name} has damage that is still being counted: more stripes may lack fragments than are shown"
                );
                found.warn("D207", text, self.command(&format!("disk show {name}")));
            }
            if disk.is_failing() {
                self.failing_reason(disk, found);
            }
        }
    }

    fn failing_reason(&self, disk: &DiskRecord, found: &mut Found) {
        let text = format!("disk {} is failing: it takes no writes, and is read until no stripe needs it", disk.name);
        let (how, next) = match self.map.pgs.iter().filter(|pg| pg.disks.contains(&disk.disk)).count() {
            0 => ("Leave it running".into(), format!("disk show {}", disk.name)),
            groups => (
                format!("{groups} placement groups wait for another disk in its place"),
                format!("disk add {} PATH", self.name(disk.node)),
            ),
        };
        found.warn("D209", format!("{text}. {how}"), self.command(&next));
    }
}
