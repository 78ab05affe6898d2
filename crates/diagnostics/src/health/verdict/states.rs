//! The health verdict's reasons about endangered stripes, avoided disks, and the pause after a mass failure.

use super::*;
use plinth_protocol::cluster::map::DiskMark;

impl Collected<'_> {
    /// Returns the disks that don't serve.
    pub fn gone_disks(&self) -> BTreeSet<DiskId> {
        self.map.disks.iter().filter(|disk| !self.disk_serves(disk)).map(|disk| disk.disk).collect()
    }

    /// Returns how many stripes bear no further loss and how many are lost, at least.
    pub fn endangered(&self) -> (u64, u64) {
        let total = |of: fn(&ShardStat) -> Option<u64>| {
            self.shards.into_iter().flatten().filter_map(of).fold(0, u64::saturating_add)
        };
        let (exposed, lost) = (total(|shard| shard.exposed), total(|shard| shard.lost.max(shard.damaged_lost)));
        let Some(stripes) = self.stripes else { return (exposed, lost) };
        let counted = stripes.remaining.get(&0).copied().unwrap_or(0);
        // The counters include the lost packs that no object uses.
        let lost = if stripes.complete { lost.saturating_sub(stripes.unused) } else { lost };
        (if stripes.complete { counted } else { counted.max(exposed) }, stripes.lost.max(lost))
    }

    pub(super) fn stripe_reasons(&self, next: &str, found: &mut Found) {
        let (exposed, lost) = self.endangered();
        let least = if self.stripes.is_some_and(|stripes| !stripes.complete) { "at least " } else { "" };
        if lost > 0 {
            let mut text = format!(
                "{least}{lost} stripes have too few fragments: their objects can't be read whole unless disks come back, \
                 or a backup restores them"
            );
            if self.map.pgs.iter().flat_map(|pg| &pg.moved).any(|moved| moved.from.is_none() && !moved.settled) {
                let census = self.command("census run");
                text += &format!(". After you return a disk that was declared lost, copy its fragments back: {census}");
            }
            found.critical("R303", text, self.command("repair queue --below 0"), Stops::Nothing);
        }
        if exposed > 0 {
            let text = format!("{least}{exposed} stripes have no redundancy left. They are rebuilt first");
            found.critical("R302", text, next.into(), Stops::Nothing);
        }
    }

    pub(super) fn state_reasons(&self, found: &mut Found) {
        let map = self.map;
        for disk in map.disks.iter().filter(|disk| disk.ejection().is_some() && self.disk_serves(disk)) {
            let (name, state) = (&disk.name, crate::wording::disk_state_text(disk));
            let text =
                format!("disk {name} is {state}: new stripes avoid it, and it is read last. It recovers automatically");
            found.warn("D206", text, self.command(&format!("disk show {name}")));
        }
        let cordoned =
            map.disks.iter().filter(|disk| disk.marks.contains(&DiskMark::Cordoned) && disk.state != State::Retired);
        for name in cordoned.map(|disk| self.name(disk.node)).collect::<BTreeSet<_>>() {
            let text = format!("node {name} is cordoned: new stripes avoid its disks");
            found.warn("N203", text, self.command(&format!("node uncordon {name}")));
        }
        let down = plinth_meta::mass_failure(map);
        if let Some(first) = down.iter().map(|disk| &disk.name).min() {
            let text = format!(
                "{} disks in several failure domains are down, so none is declared lost and rebuilt automatically. \
             The pause ends when they are back. Declare each one lost that will not come back",
                down.len()
            );
            found.warn("R305", text, self.command(&format!("disk replace {first}")));
        }
    }
}
