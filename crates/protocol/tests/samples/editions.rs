//! Samples of what the second edition of the profiles has added.

use super::Samples;
use super::registry::{certificate, founding, join_token};
use plinth_protocol::access::{AccessCommand, ConsoleRow, OperatorRole, OperatorRow, Security};
use plinth_protocol::audit::{Checkpoint, StreamRow};
use plinth_protocol::backup::archive::RepositoryReport;
use plinth_protocol::cluster::map::DiskMark;
use plinth_protocol::meta::{Command, Control, Founding, JoinRequest, JoinTokenRow, RestoreRow};
use plinth_protocol::repair::damage::MarkDisk;
use plinth_protocol::site::calls::Greeting;
use plinth_protocol::site::state::SiteProgress;
use plinth_protocol::{DiskId, NodeId};

pub fn add(samples: &mut Samples) {
    const WHEN: &str = "with editions of profiles";
    samples.grown(WHEN, Security { profile: Some(3), edition: Some(2), ..Security::NONE });
    samples.grown("with allowed wipes", Security { wipes: vec![(DiskId(5), 900)], ..Security::NONE });
    let script = OperatorRow {
        name: "ansible".into(),
        role: OperatorRole::Automation,
        key: [7; 32],
        ends_ms: 900,
        needs_login: false,
        is_revoked: false,
    };
    samples.grown(WHEN, script);
    samples.grown(WHEN, ConsoleRow { is_encrypted: Some(false), ..ConsoleRow::default() });
    samples.grown(WHEN, RepositoryReport { is_encrypted: Some(true), ..Default::default() });
    samples.grown("with a routine", RepositoryReport { routine_failure: Some("a copy".into()), ..Default::default() });
    samples.grown(WHEN, SiteProgress { standby_profile: Some(3), ..SiteProgress::default() });
    samples.grown(WHEN, Greeting { profile: Some(3), ..super::sites::greeting() });
    let disk = DiskId(5);
    let node = Some(NodeId(4));
    samples.grown(WHEN, MarkDisk { disk, mark: DiskMark::Erased, is_set: true, node, reason: "drive A1".into() });
    samples.families([Command::Access(AccessCommand::AllowWipe(disk))]);
    samples.grown(WHEN, Founding { keys_end_ms: Some(900), certificates: vec![certificate()], ..founding() });
    let admitted = Vec::from_iter(join_token().used.map(|used| ("s7".into(), used)));
    samples.grown(WHEN, JoinTokenRow { used: None, names: vec!["s7".into()], admitted, ..join_token() });
    samples.grown(WHEN, JoinRequest { breaches: vec!["no TLS".into()], ..super::admin::join_request() });
    let row = StreamRow { is_open: true, ..StreamRow::default() };
    let checkpoint =
        Checkpoint { stream: "node-7".into(), head: row.signed, line: "{}".into(), closes: false, is_open: true };
    samples.grown("with open streams", row);
    samples.grown("with open streams", checkpoint);
    super::repair::add_present_keys(samples);
    samples
        .grown("that is guarded", RestoreRow { directory: Some(40), is_opened: true, ..super::import::restore_row() });
    samples.choice([Control::MissingKeys("lake".into())]);
    super::import::add_times_of_changes(samples);
}
