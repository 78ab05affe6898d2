//! Judges which erasure codes suit a set of racks, for `plinth init` and `plinth size`.
//!
//! The default code gives each fragment a rack of its own, so three racks get three copies. A wider code puts several
//! fragments into each rack. It can tolerate the same losses in much less space, if the racks have enough disks.

use plinth_diagnostics::health::verdict::planned_writes_warning;
use plinth_diagnostics::wording::count_text;
use plinth_protocol::stripe::Code;
use plinth_state::cluster::placement::{Candidate, Spread};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The codes that are proposed, as k and m, narrowest first. None is wider than the widest default, because a rebuild
/// reads k fragments.
const PROPOSED: [(u8, u8); 11] =
    [(1, 1), (1, 2), (2, 2), (3, 2), (3, 3), (4, 2), (5, 3), (5, 4), (6, 3), (7, 3), (8, 3)];

/// What a code gives on certain disks.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Fit {
    /// The code.
    pub code: Code,
    /// How its fragments are spread.
    pub spread: Spread,
    /// The share of the disks that can be filled. It is below 1 if the small racks are full before the large ones.
    pub filled_share: f64,
    /// How many more disks may be lost after any one rack; none if the loss of a rack loses data.
    pub spare_disks: Option<usize>,
    /// Whether writes go on without any one rack.
    pub writes_go_on: bool,
}

impl Fit {
    /// Returns what a code gives on these disks; none if no layout could be made with it.
    pub fn of(disks: &[Candidate], code: Code) -> Option<Fit> {
        let spread = Spread::of(disks, code).filter(|spread| spread.is_allowed(code))?;
        let spare_disks = usize::from(code.m).checked_sub(spread.per_domain);
        let writes_go_on = spare_disks.is_some() && planned_writes_warning(disks, code).is_none();
        Some(Fit { code, spread, filled_share: filled_share(disks, code, spread), spare_disks, writes_go_on })
    }

    /// Returns the share of the raw capacity that holds the data of large objects, in whole percent.
    pub fn usable_percent(&self) -> u32 {
        (100.0 * self.filled_share * f64::from(self.code.k) / self.code.width() as f64).round() as u32
    }

    /// Says which losses the code survives.
    pub fn survives(&self) -> String {
        match self.spare_disks {
            None => format!("{}, but no rack", count_text(self.code.m.into(), "disk")),
            Some(0) => "1 rack".into(),
            Some(_) if self.racks_survived() > 1 => format!("{} racks", self.racks_survived()),
            Some(disks) => format!("1 rack and {}", count_text(disks as u64, "more disk")),
        }
    }

    fn racks_survived(&self) -> usize {
        usize::from(self.code.m) / self.spread.per_domain
    }

    /// Returns whether the fragments still spread as widely without one disk of any rack, so that repair needs no new drive.
    pub fn heals(&self, disks: &[Candidate]) -> bool {
        // Racks of one size are alike, so a large cluster needs few tries.
        let sizes = rack_sizes(disks);
        let mut tried = BTreeSet::new();
        let mut losses = disks.iter().filter(|disk| tried.insert(sizes[disk.domain.as_str()]));
        losses.all(|lost| self.holds_without(disks, |disk| disk.disk == lost.disk))
    }

    /// Returns whether the fragments still spread as widely without some disks.
    pub fn holds_without(&self, disks: &[Candidate], is_lost: impl Fn(&Candidate) -> bool) -> bool {
        let left = Vec::from_iter(disks.iter().filter(|disk| !is_lost(disk)).cloned());
        Spread::of(&left, self.code).is_some_and(|spread| {
            spread.per_domain <= self.spread.per_domain && spread.per_machine <= self.spread.per_machine
        })
    }
}

fn rack_sizes(disks: &[Candidate]) -> BTreeMap<&str, u64> {
    let mut sizes = BTreeMap::new();
    for disk in disks {
        *sizes.entry(disk.domain.as_str()).or_default() += disk.weight;
    }
    sizes
}

/// Returns the share of the disks that can be filled. However large some racks are, each takes only `per_domain` fragments
/// of a stripe, and the other racks must hold the rest.
fn filled_share(disks: &[Candidate], code: Code, spread: Spread) -> f64 {
    let mut sizes = Vec::from_iter(rack_sizes(disks).into_values());
    sizes.sort_unstable_by_key(|size| Reverse(*size));
    let total: u64 = sizes.iter().sum();
    let mut room_left = total;
    let mut slot_room = f64::MAX;
    for (size, fragments_left) in sizes.into_iter().zip((1..=code.width()).rev().step_by(spread.per_domain)) {
        slot_room = slot_room.min(room_left as f64 / fragments_left as f64);
        room_left -= size;
    }
    (slot_room * code.width() as f64 / total as f64).min(1.0)
}

/// Returns the proposed codes that survive the loss of one rack, narrowest first.
pub fn surviving(disks: &[Candidate]) -> Vec<Fit> {
    let fits = PROPOSED.iter().filter_map(|(k, m)| Fit::of(disks, Code::new(*k, *m)));
    fits.filter(|fit| fit.spare_disks.is_some()).collect()
}

/// Returns the code with the most usable capacity that survives a rack and one more disk, if it has more than `present`.
///
/// It also takes writes without a rack, is repaired without a new drive, and tolerates as many lost disks as `present`.
pub fn cheaper(disks: &[Candidate], present: &Fit) -> Option<Fit> {
    let is_safe = |fit: &Fit| fit.spare_disks >= Some(1) && fit.writes_go_on && fit.code.m >= present.code.m;
    let is_cheaper = |fit: &Fit| fit.usable_percent() > present.usable_percent();
    let better = surviving(disks).into_iter().filter(|fit| is_safe(fit) && is_cheaper(fit) && fit.heals(disks));
    better.min_by_key(|fit| Reverse(fit.usable_percent()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::init::spread::candidates;

    /// Racks with so many machines, of two disks each.
    fn racks(machines: &[usize]) -> Vec<Candidate> {
        let each = machines.iter().enumerate().flat_map(|(rack, count)| vec![(format!("rack{rack}"), 2); *count]);
        candidates(each)
    }

    fn proposed(disks: &[Candidate], present: Code) -> Option<String> {
        cheaper(disks, &Fit::of(disks, present).unwrap()).map(|fit| fit.code.to_string())
    }

    #[test]
    fn three_racks_take_the_codes_of_the_manual() {
        let disks = racks(&[2, 2, 2]);
        for (k, m, percent, survives) in [
            (1, 2, 33, "2 racks"),
            (3, 2, 60, "1 rack"),
            (4, 2, 67, "1 rack"),
            (5, 4, 56, "1 rack and 1 more disk"),
            (8, 3, 73, "3 disks, but no rack"),
        ] {
            let fit = Fit::of(&disks, Code::new(k, m)).unwrap();
            assert_eq!((fit.usable_percent(), fit.survives().as_str()), (percent, survives), "{k}+{m}");
            assert_eq!(fit.writes_go_on, k != 8, "{k}+{m}");
        }
    }

    #[test]
    fn the_smallest_racks_limit_the_capacity() {
        let disks = racks(&[4, 2, 2]);
        assert_eq!(Fit::of(&disks, Code::new(4, 2)).unwrap().usable_percent(), 50);
        assert_eq!(Fit::of(&disks, Code::new(3, 2)).unwrap().usable_percent(), 50);
    }

    #[test]
    fn a_cheaper_code_is_proposed_only_if_it_survives_a_rack_and_a_disk_and_can_heal() {
        assert_eq!(proposed(&racks(&[2, 2, 2]), Code::new(1, 2)).as_deref(), Some("5+4"));
        assert_eq!(proposed(&racks(&[2, 2, 2]), Code::new(3, 2)), None);
        assert_eq!(proposed(&racks(&[1, 1, 1]), Code::new(1, 2)), None, "3+3 would need every disk");
        assert_eq!(proposed(&racks(&[2, 2, 2, 2]), Code::new(2, 2)).as_deref(), Some("5+3"));
    }
}
