//! The health verdict's findings about placement groups: whether the loss of one machine would lose data, which
//! machines have no rack, and which disks are unused.

use super::*;
use crate::wording::names_text;
use plinth_state::cluster::exposure::{self, Exposure, Loss};
use plinth_state::cluster::racks;

impl Collected<'_> {
    /// Returns the smallest single loss that would lose data. It needs the finished jobs too.
    pub fn exposure(&self) -> Option<Exposure> {
        exposure::judge(self.map, exposure::repacked(self.map, self.jobs))
    }

    /// Warns of a machine whose loss would lose data. An only machine, and a code chosen wider than the failure
    /// domains, are what the operator has set up: they get a note instead.
    pub(super) fn layout_reasons(&self, found: &mut Found) {
        // Who has not asked the shards has not asked for the jobs either, and needs only what stops the service.
        let exposure = self.shards.and_then(|_| self.exposure());
        if let Some(exposure) = exposure.filter(|exposure| exposure.loss == Loss::Machine) {
            let next = exposure.command.as_ref().map_or_else(|| exposure.remedy(), |words| self.command(words));
            found.warn("L402", exposure.text, next);
        }
        let unnamed = self.shards.map(|_| racks::unnamed(self.map)).unwrap_or_default();
        if let Some(first) = unnamed.first() {
            let text = format!(
                "no rack is named for {}, although other machines share racks. Such a machine counts as a failure domain of \
                 its own, so the loss of its real rack can lose data",
                names_text(unnamed.iter().map(|node| &*node.name))
            );
            found.warn("L405", text, self.command(&racks::naming_command(first)));
        }
        if let Some((one, other)) = racks::twins(self.map) {
            let nodes = self.map.nodes.iter().filter(|node| node.domain == other && node.state != State::Retired);
            let text = format!(
                "the racks {one:?} and {other:?} look alike, but count as two. If they are one, its loss can lose data. The \
                 second has {}",
                names_text(nodes.map(|node| &*node.name))
            );
            found.warn("L406", text, "plinth explain L406".into());
        }
    }

    /// Returns what is worth knowing about the layout, and is no reason of the verdict.
    pub fn layout_notes(&self) -> Vec<String> {
        let exposure = self.shards.and_then(|_| self.exposure()).filter(|exposure| exposure.loss != Loss::Machine);
        let mut notes = Vec::from_iter(exposure.map(|exposure| exposure.text));
        let open = self.map.pgs.iter().filter(|pg| self.map.is_open(pg));
        let used: BTreeSet<DiskId> = open.flat_map(|pg| pg.disks.iter().copied()).collect();
        let pools = self.map.pools();
        for pool in pools.ids().filter(|_| !used.is_empty()) {
            let usable =
                self.map.disks.iter().filter(|disk| disk.pool == pool && self.disk_serves(disk) && !disk.leaving);
            let (busy, idle): (Vec<_>, Vec<_>) = usable.partition(|disk| used.contains(&disk.disk));
            if !idle.is_empty() {
                let disks =
                    if idle.len() == 1 { "1 disk takes".to_owned() } else { format!("{} disks take", idle.len()) };
                let plan = self.command(&format!("layout plan{}", pools.option(pool)));
                notes.push(format!("{disks} no new objects yet: {plan}"));
            }
            let mut classes = busy.iter().filter_map(|disk| disk.class);
            if classes.next().is_some_and(|first| classes.any(|class| class != first)) {
                let name = pools.name(pool);
                notes.push(format!(
                    "the pool {name} has rotating disks and flash, and is as slow as its rotating disks"
                ));
            }
        }
        notes
    }
}
