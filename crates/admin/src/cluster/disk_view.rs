//! The details of one disk, as `plinth disk show` presents them.

use plinth_diagnostics::health::verdict::Collected;
use plinth_diagnostics::health::view;
use plinth_diagnostics::wording::{bytes_text, time_text};
use plinth_protocol::DiskId;
use plinth_protocol::cluster::map::{ClusterMap, DiskRecord, MovedSlot, PlacementGroup, State};
use plinth_protocol::meta::{Cause, DiskDetails, DiskHistory};
use plinth_protocol::stripe::StripeRef;
use schemars::JsonSchema;
use serde::Serialize;

const DAY_SECONDS: u64 = 24 * 3600;

/// The fragments that a disk should hold, and lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingCount {
    /// Those that were found.
    pub fragments: u64,
    /// Whether all stripes that lack any were looked at: where there are many, only the first ones are.
    pub complete: bool,
}

/// Returns how many fragments a stripe still has to write to a disk.
pub fn missing_on(map: &ClusterMap, disk: DiskId, stripe: &StripeRef) -> u64 {
    let Some(pg) = map.pg(stripe.pg) else { return 0 };
    let is_lacking = |index: &u8| {
        let belongs = pg.disks.get(stripe.slot(*index)) == Some(&disk);
        belongs && (stripe.is_missing(*index) || stripe.is_away(*index))
    };
    stripe.indexes().filter(is_lacking).count() as u64
}

/// What is known of a disk beside the map and the nodes' reports; each part where it could be asked for.
#[derive(Debug, Clone, Default)]
pub struct DiskFacts {
    /// What its node knows of it.
    pub details: Option<DiskDetails>,
    /// What the system group knows of it.
    pub history: Option<DiskHistory>,
    /// When and why it came into the state that is shown.
    pub cause: Option<Cause>,
    /// The fragments that it lacks.
    pub lacking: Option<MissingCount>,
}

/// A disk as `disk show` shows it. What nobody could be asked for is absent.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct DiskShow {
    /// The disk's name.
    pub name: String,
    /// The disk's id.
    pub id: String,
    /// The node that holds it.
    pub node: String,
    /// Its folder on that node.
    pub path: Option<String>,
    /// Its state.
    pub state: &'static str,
    /// Why it is in that state, where it does not simply serve.
    pub reason: Option<String>,
    /// What the system group recorded when that state began.
    pub cause: Option<String>,
    /// Since when it is in that state.
    #[schemars(with = "Option<plinth_diagnostics::answer::Time>")]
    pub since: Option<String>,
    /// Its incarnation.
    pub incarnation: u64,
    /// How often it has been started.
    pub boot: Option<u64>,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// Its used bytes.
    pub used_bytes: Option<u64>,
    /// Used bytes from which on it takes no new objects.
    pub write_stop_bytes: u64,
    /// Fragments that it holds.
    pub fragments: Option<u64>,
    /// Fragments that stripes still have to write to it.
    pub owed_fragments: Option<u64>,
    /// Whether that is all of them.
    pub owed_complete: bool,
    /// Open placement groups that it is a member of.
    pub groups: usize,
    /// Closed placement groups that it is a member of.
    pub closed_groups: usize,
    /// Slots that it has taken over, and does not hold all fragments of yet.
    pub moves_in: usize,
    /// Slots that it has given away, and whose fragments are still being copied from it.
    pub moves_out: usize,
    /// Damaged fragments and other damage kept aside.
    pub quarantined: Option<u64>,
    /// Reads and writes that the device failed since the disk was opened.
    pub device_errors: Option<u64>,
    /// Frames that failed their check since then.
    pub checksum_errors: Option<u64>,
    /// Fragments that the scrub found damaged since then.
    pub scrub_corruptions: Option<u64>,
    /// Seconds since the scrub came to the part of the disk that it verified least recently.
    pub oldest_unverified_seconds: Option<u64>,
}

/// Shows one disk of the map.
pub fn disk(collected: &Collected<'_>, disk: &DiskRecord, facts: &DiskFacts) -> Option<DiskShow> {
    let listed = view::disks(collected).into_iter().find(|view| view.id == disk.disk.to_string())?;
    // A disk that is not in service has no counts.
    let details = facts.details.as_ref().filter(|details| details.stat.is_some());
    let stat = details.and_then(|details| details.stat.as_ref());
    let history = facts.history.as_ref();
    let boot = details.map(|details| details.boot);
    let has_place = |pg: &&PlacementGroup| pg.disks.contains(&disk.disk);
    let member_of = |closed| collected.map.pgs.iter().filter(has_place).filter(|pg| pg.closed == closed).count();
    let moved = |counts: &dyn Fn(&PlacementGroup, &MovedSlot) -> bool| {
        collected.map.pgs.iter().map(|pg| pg.moved.iter().filter(|moved| counts(pg, moved)).count()).sum::<usize>()
    };
    Some(DiskShow {
        path: facts.details.as_ref().map(|details| details.path.clone()),
        reason: reason(collected, disk, facts).or(listed.reason),
        cause: facts.cause.as_ref().map(|cause| cause.reason.clone()),
        since: facts
            .cause
            .as_ref()
            .map(|cause| cause.at)
            .or_else(|| history?.since)
            .map(|since| time_text(since.millis())),
        boot: boot.or_else(|| history.and_then(|history| history.boot.as_ref()).map(|boot| boot.boot)),
        used_bytes: stat.map(|stat| stat.used_bytes).or(listed.used_bytes),
        fragments: stat.map(|stat| stat.fragments),
        owed_fragments: facts.lacking.map(|lacking| lacking.fragments),
        owed_complete: facts.lacking.is_some_and(|lacking| lacking.complete),
        groups: member_of(false),
        closed_groups: member_of(true),
        moves_in: moved(&|pg, moved| !moved.settled && pg.disks.get(moved.slot as usize) == Some(&disk.disk)),
        moves_out: moved(&|_, moved| moved.from == Some(disk.disk)),
        quarantined: stat.map(|stat| stat.quarantined).or(listed.quarantined),
        device_errors: details.map(|details| details.device_errors),
        checksum_errors: details.map(|details| details.checksum_errors),
        scrub_corruptions: details.map(|details| details.scrub_corruptions),
        oldest_unverified_seconds: details.map(|details| details.oldest_unverified_seconds),
        name: listed.name,
        id: listed.id,
        node: listed.node,
        state: listed.state,
        incarnation: listed.incarnation,
        size_bytes: listed.size_bytes,
        write_stop_bytes: listed.write_stop_bytes,
    })
}

/// Says why a disk is in its state, where it does not simply serve.
fn reason(collected: &Collected<'_>, disk: &DiskRecord, facts: &DiskFacts) -> Option<String> {
    let details = facts.details.as_ref();
    if let Some(why) = details.and_then(|details| details.stat.as_ref()).and_then(|stat| stat.fenced.as_ref()) {
        return Some(format!("a write or sync has failed, and it takes no more: {why}"));
    }
    let is_replaced = collected.map.groups_of(disk.disk) == 0;
    match disk.state {
        State::Retired if facts.cause.is_some() => None,
        State::Retired => Some("an operator has drained it, or its node was removed".into()),
        State::Failed if is_replaced => Some("it was declared lost, and other disks have its place".into()),
        _ if details.is_some_and(|details| details.obstacle.is_some()) => details?.obstacle.clone(),
        State::Failed => Some("it was declared lost; no other disk can take its place yet".into()),
        State::Up if collected.is_stalled(disk) => Some("its drive finishes no writes (D212)".into()),
        State::Up if !collected.disk_serves(disk) => Some("its node does not serve".into()),
        _ if disk.leaving && disk.is_failing() => Some("it is failing, and is being emptied".into()),
        _ if disk.leaving => Some("an operator is draining it".into()),
        State::Suspect | State::Down => Some("its node does not have it in service".into()),
        _ => None,
    }
}

impl DiskShow {
    /// Returns the disk for people, one subject a line.
    pub fn text(&self) -> String {
        let count = |count: Option<u64>| count.map_or_else(|| "?".into(), |count| count.to_string());
        let since = self.since.as_ref().map_or(String::new(), |since| format!(" since {since}"));
        let cause = self.cause.iter().filter(|_| self.cause != self.reason);
        let reason: String = self.reason.iter().chain(cause).map(|reason| format!(": {reason}")).collect();
        let place = self.path.as_ref().map_or(String::new(), |path| format!(" at {path}"));
        let lacking = if self.owed_complete { "" } else { "at least " };
        let unverified = match self.oldest_unverified_seconds {
            Some(seconds) if seconds >= 2 * DAY_SECONDS => format!("{} days", seconds / DAY_SECONDS),
            Some(seconds) => format!("{} hours", seconds / 3600),
            None => "?".into(),
        };
        let lines = [
            ("DISK", format!("{} on {}{place}", self.name, self.node)),
            ("ID", format!("{}, incarnation {}, start {}", self.id, self.incarnation, count(self.boot))),
            ("STATE", format!("{}{since}{reason}", self.state)),
            (
                "CAPACITY",
                format!(
                    "{}, {} used, no new objects from {} on",
                    bytes_text(self.size_bytes),
                    self.used_bytes.map_or("?".into(), bytes_text),
                    bytes_text(self.write_stop_bytes)
                ),
            ),
            (
                "FRAGMENTS",
                match self.owed_fragments {
                    Some(fragments) => {
                        format!("{} held, {lacking}{fragments} to be rebuilt on it", count(self.fragments))
                    }
                    None => format!("{} held, ? to be rebuilt on it", count(self.fragments)),
                },
            ),
            (
                "SLOTS",
                format!(
                    "{} in open placement groups, {} in closed ones; {} being filled, {} being copied away",
                    self.groups, self.closed_groups, self.moves_in, self.moves_out
                ),
            ),
            (
                "ERRORS",
                format!(
                    "{} of the device, {} checksums, {} damaged fragments kept aside",
                    count(self.device_errors),
                    count(self.checksum_errors),
                    count(self.quarantined)
                ),
            ),
            (
                "SCRUB",
                format!("oldest unverified {unverified}, {} fragments found damaged", count(self.scrub_corruptions)),
            ),
        ];
        lines.iter().map(|(subject, text)| format!("{subject:<10} {text}\n")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests as fake;
    use plinth_diagnostics::health::verdict::Answers;
    use plinth_protocol::cluster::map::NodeRecord;
    use plinth_protocol::meta::DiskBoot;
    use plinth_protocol::storage::DiskStat;
    use plinth_protocol::stripe::Code;
    use plinth_protocol::{HybridTime, Incarnation, PgId, StripeId, WriterId};

    const NODE: plinth_protocol::NodeId = plinth_protocol::NodeId(1);
    const DISK: DiskId = DiskId(5);

    fn record() -> DiskRecord {
        DiskRecord {
            disk: DISK,
            node: NODE,
            incarnation: Incarnation(1),
            state: State::Up,
            name: "s1/d0".into(),
            size_bytes: 1 << 40,
            used_bytes: Some(1 << 30),
            quarantined: None,
            write_stop_bytes: None,
            leaving: false,
            marks: vec![],
            class: None,
            pool: Default::default(),
        }
    }

    fn details() -> DiskDetails {
        let stat = DiskStat {
            disk: DISK,
            incarnation: Incarnation(1),
            size_bytes: 1 << 40,
            used_bytes: 2 << 30,
            fragments: 70,
            fenced: None,
            quarantined: 1,
            write_stop_bytes: None,
        };
        DiskDetails {
            path: "/disks/0".into(),
            stat: Some(stat),
            obstacle: None,
            boot: 12,
            device_errors: 3,
            checksum_errors: 4,
            scrub_corruptions: 5,
            oldest_unverified_seconds: 9 * DAY_SECONDS,
        }
    }

    /// A group of 1+1 whose second slot the disk has taken over from a lost one.
    fn group(disks: [u128; 2]) -> PlacementGroup {
        PlacementGroup {
            pg: PgId(0),
            generation: 2,
            code: Code::new(1, 1),
            disks: disks.map(DiskId).to_vec(),
            closed: false,
            moved: vec![MovedSlot { slot: 1, since: 2, from: None, settled: false }],
            pool: Default::default(),
        }
    }

    fn show(record: DiskRecord, pgs: Vec<PlacementGroup>, facts: &DiskFacts) -> DiskShow {
        let mut map = ClusterMap { disks: vec![record.clone()], ..fake::map() };
        map.nodes.push(NodeRecord { node: NODE, name: "s1".into(), ..map.nodes[0].clone() });
        map.pgs = pgs;
        let answers = Answers::new();
        let collected = Collected {
            map: &map,
            confirmed: true,
            answers: &answers,
            shards: None,
            jobs: &[],
            backlogs: &[],
            backups: &[],
            restores: &[],
            demo: false,
            stripes: None,
            replication: &[],
            site: None,
        };
        disk(&collected, &record, facts).unwrap()
    }

    #[test]
    fn a_disk_that_serves_is_shown_with_all_that_is_known() {
        let boot = DiskBoot { disk: DISK, node: NODE, incarnation: Incarnation(1), boot: 11, session: 1, floor: 2 };
        let facts = DiskFacts {
            details: Some(details()),
            cause: None,
            history: Some(DiskHistory {
                boot: Some(boot),
                since: Some(HybridTime::from_millis(86_400_000)),
                restarted: None,
            }),
            lacking: Some(MissingCount { fragments: 6, complete: false }),
        };
        let shown = show(record(), vec![group([4, 5])], &facts);
        assert_eq!((shown.boot, shown.reason.as_deref(), shown.moves_in, shown.moves_out), (Some(12), None, 1, 0));
        assert_eq!(
            shown.text(),
            "DISK       s1/d0 on s1 at /disks/0\n\
             ID         00000000000000000000000000000005, incarnation 1, start 12\n\
             STATE      UP since 1970-01-02T00:00:00Z\n\
             CAPACITY   1.0 TiB, 2.0 GiB used, no new objects from 870.4 GiB on\n\
             FRAGMENTS  70 held, at least 6 to be rebuilt on it\n\
             SLOTS      1 in open placement groups, 0 in closed ones; 1 being filled, 0 being copied away\n\
             ERRORS     3 of the device, 4 checksums, 1 damaged fragments kept aside\n\
             SCRUB      oldest unverified 9 days, 5 fragments found damaged\n"
        );
    }

    #[test]
    fn a_disk_that_does_not_serve_says_why() {
        let refused = DiskDetails { stat: None, obstacle: Some("an old image".into()), ..details() };
        let mut fenced = details();
        fenced.stat.as_mut().unwrap().fenced = Some("sync failed".into());
        let cases = [
            (State::Down, false, Some(refused.clone()), "an old image"),
            (State::Failed, false, Some(refused), "an old image"),
            (State::Failed, false, Some(fenced), "it takes no more: sync failed"),
            (State::Failed, false, None, "no other disk can take its place yet"),
            (State::Down, false, None, "does not have it in service"),
            (State::Up, true, Some(details()), "an operator is draining it"),
            (State::Retired, true, None, "an operator has drained it"),
        ];
        for (state, leaving, details, why) in cases {
            let facts = DiskFacts { details, ..DiskFacts::default() };
            let shown = show(DiskRecord { state, leaving, ..record() }, vec![group([4, 5])], &facts);
            assert!(shown.reason.as_ref().is_some_and(|reason| reason.contains(why)), "{state:?}: {:?}", shown.reason);
        }
        let replaced = show(DiskRecord { state: State::Failed, ..record() }, vec![], &DiskFacts::default());
        assert!(replaced.reason.unwrap().contains("other disks have its place"));
    }

    #[test]
    fn fragments_are_missing_on_the_present_disk_of_their_slot() {
        let mut map = ClusterMap { disks: vec![record()], ..fake::map() };
        map.pgs = vec![group([4, 5])];
        let stripe = |missing| StripeRef {
            stripe: StripeId::new(WriterId(1), 0, 0),
            pg: PgId(0),
            generation: 1,
            code: Code::new(1, 1),
            payload_bytes: 100,
            fragment_payload_bytes: 100,
            missing,
            plain_bytes: None,
            sealing: None,
            pack_offset: None,
            skipped: None,
            is_narrow: false,
            away: None,
        };
        let lacking = |stripe: &StripeRef| [4, 5].map(|disk| missing_on(&map, DiskId(disk), stripe));
        assert_eq!(lacking(&stripe(Some(0b10))), [0, 1]);
        assert_eq!(lacking(&stripe(Some(0b01))), [1, 0]);
        assert_eq!(lacking(&stripe(None)), [0, 0]);
        assert_eq!(lacking(&StripeRef { away: Some(0b10), ..stripe(None) }), [0, 1]);
    }
}
