//! What packing saves and what waits for it, summed over the shards. Comments become descriptions in the JSON Schema.

use crate::metrics::gauge;
use crate::wording::{bytes_text, count_text};
use plinth_protocol::cluster::map::{ClusterMap, Feature};
use plinth_protocol::meta::ShardStat;
use plinth_protocol::packs::PackCounts;
use prometheus::proto::MetricFamily;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Packing is advised if it would free more than one part in so many of the used space.
const ADVISED_PARTS: u64 = 10;

/// The packs of small objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackingView {
    /// Whether the daily job packs small objects.
    pub daily: bool,
    /// Whether every shard has answered, and has counted all its rows. Otherwise the figures are those of a part.
    pub complete: bool,
    /// The objects that are in packs.
    pub packed_objects: u64,
    /// Their stored bytes, without parity.
    pub packed_bytes: u64,
    /// How many packs there are.
    pub packs: u64,
    /// What the packs take on disks, with parity.
    pub pack_disk_bytes: u64,
    /// How much more the packed objects would take on disks as stripes of their own. Those stripes remain until garbage
    /// collection has destroyed them.
    pub saved_bytes: u64,
    /// The packs that are written, and whose objects have not all been switched to them yet.
    pub unswitched_packs: u64,
    /// The bytes of deleted objects that stay in packs until those are rewritten, without parity.
    pub released_bytes: u64,
    /// The small objects that are not packed.
    pub unpacked_objects: u64,
    /// An estimate of the bytes on disks that packing them would free.
    pub freeable_bytes: u64,
}

impl PackingView {
    /// Sums the counts of the shards that have answered. Returns nothing below the feature level of packs.
    pub fn of(map: &ClusterMap, shards: &[ShardStat]) -> Option<PackingView> {
        let counts = || shards.iter().filter_map(|shard| shard.packs);
        let total = |of: fn(PackCounts) -> u64| counts().map(of).fold(0, u64::saturating_add);
        let pack_disk_bytes = total(|it| it.packs.disk_bytes);
        map.has(Feature::Packs).then(|| PackingView {
            daily: map.pools().packs_daily,
            complete: counts().filter(|it| it.is_complete).count() >= map.shards.len(),
            packed_objects: total(|it| it.members.count),
            packed_bytes: total(|it| it.members.bytes),
            packs: total(|it| it.packs.count),
            pack_disk_bytes,
            saved_bytes: total(|it| it.members.disk_bytes).saturating_sub(pack_disk_bytes),
            unswitched_packs: total(|it| it.unswitched),
            released_bytes: total(|it| it.released_bytes),
            unpacked_objects: total(|it| it.unpacked.count),
            freeable_bytes: total(|it| it.freeable_bytes),
        })
    }

    /// Returns whether packing would free enough of the bytes that are used on disks to be worth advice.
    pub fn is_advised(&self, used_bytes: u64) -> bool {
        self.freeable_bytes > used_bytes / ADVISED_PARTS
    }

    /// Returns the lines of `plinth status`; none while there are neither packs nor small objects.
    pub fn lines(&self) -> String {
        let mut lines = Vec::new();
        if self.packs > 0 || self.packed_objects > 0 {
            let objects = count_text(self.packed_objects, "object");
            let packs = count_text(self.packs, "pack");
            let mut line = format!("{objects} in {packs}, which saves {}", bytes_text(self.saved_bytes));
            if self.unswitched_packs > 0 {
                line += &format!("; {} not yet in use", count_text(self.unswitched_packs, "pack"));
            }
            if self.released_bytes > 0 {
                line += &format!("; {} of deleted objects wait for a rewrite", bytes_text(self.released_bytes));
            }
            lines.push(line);
        }
        if self.unpacked_objects > 0 {
            let objects = count_text(self.unpacked_objects, "small object");
            let freed = bytes_text(self.freeable_bytes);
            let daily = if self.daily { "on" } else { "off" };
            lines.push(format!("packing {objects} would free about {freed}; daily packing is {daily}"));
        }
        let doubt = if self.complete { "" } else { "   (not all shards are counted)" };
        lines.iter().map(|line| format!("PACKS      {line}{doubt}\n")).collect()
    }
}

/// Exports the figures. They have no values while they are incomplete.
pub fn families(view: Option<&PackingView>) -> [MetricFamily; 7] {
    let family = |name, help, of: fn(&PackingView) -> u64| {
        gauge(name, help, view.iter().filter(|it| it.complete).map(|it| (vec![], of(it) as f64)).collect())
    };
    [
        family("plinth_packs", "Packs of small objects.", |it| it.packs),
        family("plinth_packs_unswitched", "Packs whose objects have not all been switched.", |it| it.unswitched_packs),
        family("plinth_packed_objects", "Objects that are stored in packs.", |it| it.packed_objects),
        family("plinth_pack_saved_bytes", "Bytes on disks that packs save.", |it| it.saved_bytes),
        family("plinth_pack_released_bytes", "Bytes of deleted objects that stay in packs.", |it| it.released_bytes),
        family("plinth_unpacked_objects", "Small objects that are not packed.", |it| it.unpacked_objects),
        family("plinth_pack_freeable_bytes", "Bytes on disks that packing would free.", |it| it.freeable_bytes),
    ]
}
