//! Samples for the golden files: the reasons for disk and node states, the marks of disks, and the commands that set
//! them.

use super::Samples;
use super::object::TIME;
use plinth_protocol::cluster::map::{DiskMark, State};
use plinth_protocol::meta::*;
use plinth_protocol::{DiskId, NodeId};

pub const PACE: RepairPace = RepairPace { stripes: 300, within_ms: 20_000 };

pub fn samples(samples: &mut Samples) {
    let (disk, node) = (DiskId(5), NodeId(7));
    let decide = DecideState { member: Member::Disk(disk), state: State::Failed, reason: "by order".into() };
    let hint = DiskHint { node, disk, fails: true };
    let cordon = Cordon { node, reason: Some("mai: new fans".into()) };
    let cause = Cause { at: TIME, reason: "by order".into() };
    let ejection = Ejection { mark: DiskMark::Slow, hold_ms: 30_000, until: TIME };
    let (changed, cordoned) = (Some(cause.clone()), Some(cause.clone()));
    let note = StateNote { changed, cordon: cordoned, ejection: Some(ejection.clone()), ..StateNote::default() };
    let restrict = Restrict { node, cordon: Some("mai: new fans".into()), lasts_ms: 120_000 };
    let retire = RetireRequest { disk, dry_run: true };
    let [mount_point, device, model, serial] = ["/disks/0", "/dev/sdb1", "ST16", "ZR5"].map(|text| Some(text.into()));
    let place = DiskPlace { path: "/disks/0/plinth".into(), mount_point, device, model, serial };
    samples.numbered(&DiskMark::ALL[..3]);
    samples.choice([Member::Disk(disk), Member::Node(node)]);
    samples.record([decide.clone()]);
    samples.record([hint.clone()]);
    samples.record([cordon.clone()]);
    samples.record([cause]);
    samples.record([ejection]);
    samples.record([note.clone(), StateNote { cordon_ends: Some(TIME), denial_ends: Some(TIME), ..note.clone() }]);
    samples.record([restrict.clone()]);
    samples.record([retire.clone()]);
    samples.record([place.clone()]);
    samples.record([PACE]);
    let commands = [
        ClusterCommand::DecideState(decide),
        ClusterCommand::HintDisk(hint),
        ClusterCommand::EndEjection(disk),
        ClusterCommand::Cordon(cordon),
        ClusterCommand::Restrict(restrict),
        ClusterCommand::EndRestrictions(node),
    ];
    samples.families(commands.map(Command::Cluster));
    samples.choice([Query::State(Member::Node(node))]);
    samples.choice([Reply::State(note)]);
    samples.choice([AdminRequest::RetireDisk(retire), AdminRequest::LocateDisk(disk)]);
    samples.choice([AdminReply::Place(place)]);
}
