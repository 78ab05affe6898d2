//! Samples for the golden files: the commands of a restore from backup (feature level 8).

use super::Samples;
use super::encryption::envelope;
use super::object::*;
use plinth_protocol::backup::joint::{AgentRange, JointRestore, LastErasure, Places, RangeReport};
use plinth_protocol::backup::span::{ShardSpan, SpanBound};
use plinth_protocol::bucket::{BucketChange, DocumentKind, DocumentName, Setting};
use plinth_protocol::cluster::map::ShardStart;
use plinth_protocol::meta::*;
use plinth_protocol::object::{Body, BucketRow, ObjectRow};
use plinth_protocol::stripe::Owner;
use plinth_protocol::{ClusterId, Epoch, GroupId, StripeId, VersionId};

pub fn restore_row() -> RestoreRow {
    RestoreRow {
        id: 0x1d,
        source: ClusterId(0x50),
        source_name: "hanoi".into(),
        subject: "the cluster".into(),
        at: TIME,
        began: TIME.after(1),
        ended: Some(TIME.after(2)),
        succeeds: Some(Epoch(41)),
        erased_until: None,
        unsettled: Vec::new(),
        joint: None,
        directory: None,
        is_opened: false,
        is_announcement: false,
    }
}

/// Adds the records of a joint restore (feature level 20).
pub fn joint(samples: &mut Samples) {
    let bound = SpanBound { group: GroupId(3), start: ShardStart { bucket: BUCKET, key: "m".into() } };
    let shards = ShardSpan { from: Some(bound), to: None };
    let agent = AgentRange { name: "vault-2".into(), shards: shards.clone() };
    let needed = Places { homes: vec![BUCKET], prefix: "2031/".into() };
    let last_erasure = LastErasure { ordered: TIME, known_by: shards.name() };
    let joint = JointRestore {
        needed: needed.clone(),
        agents: vec![agent.clone()],
        buckets: Some(0xb1),
        restored: vec![shards.clone()],
        last_erasure: Some(last_erasure),
        incomplete_clones: vec!["copy".into()],
        has_losses: true,
    };
    let report = RangeReport {
        restore: 0x1d,
        began: TIME,
        buckets: 0xb1,
        restored: Some(shards),
        incomplete_clones: vec!["copy".into()],
        has_losses: true,
    };
    samples.record([agent]);
    samples.record([needed]);
    samples.record([last_erasure]);
    samples.record([joint.clone()]);
    samples.record([report.clone()]);
    samples.grown("of several agents", RestoreRow { joint: Some(Box::new(joint)), ..restore_row() });
    samples.families([Command::from(ImportCommand::ReportRange(Box::new(report)))]);
}

/// Adds the times by which a restore tells newer changes from older ones (feature level 22).
pub fn add_times_of_changes(samples: &mut Samples) {
    let change = BucketChange::DeleteDocument(DocumentName { kind: DocumentKind::Lifecycle, id: String::new() });
    samples.grown("that is amended", ObjectRow { amended: Some(TIME), ..bare_object_row() });
    samples.choice([Setting::Documents(DocumentKind::Lifecycle), Setting::Notifications, Setting::Replication]);
    samples.grown("with changed settings", BucketRow { changed: vec![(Setting::Replication, TIME)], ..bucket_row() });
    samples.grown("that is announced", RestoreRow { is_announcement: true, ..restore_row() });
    samples.grown("of a restore", ConfigureBucket { bucket: BUCKET, change, revision: None, over: Some(TIME) });
}

pub fn samples(samples: &mut Samples) {
    let version = ImportedVersion {
        key: key(),
        row: bare_object_row(),
        body: Some(object_body()),
        over: Some(TIME),
        parts: Some([5; 16]),
    };
    let import = Import { bucket: BUCKET, versions: vec![version.clone()] };
    let (upload, envelope, part) = (UPLOAD, envelope(), part_row());
    let part = ImportPart { bucket: BUCKET, key: key(), upload, envelope, number: 3, part };
    let restore = restore_row();
    samples.numbered(Imported::ALL);
    samples.record([version]);
    samples.record([import.clone()]);
    samples.record([part.clone()]);
    samples.record([restore.clone()]);
    samples.family::<ImportCommand>();
    let commands = [
        ImportCommand::Import(import),
        ImportCommand::ImportPart(Box::new(part)),
        ImportCommand::BeginRestore(restore.clone()),
        ImportCommand::EndRestore(0x1d),
    ];
    samples.families(commands.map(Command::from));
    samples.choice([Outcome::Imported(vec![Imported::Written]), Outcome::Restore(Box::new(restore.clone()))]);
    samples.choice([Query::Restores]);
    samples.choice([Reply::Restores(vec![restore])]);

    let owner = Owner { bucket: BUCKET, key: key(), upload: None, part: None, ordinal: 0, offset: 0, version: None };
    let lost = Repack { owner, old: vec![StripeId(9)], size_bytes: 0, body: Body::Stripes(vec![]), transition: None };
    let tombstone = Tombstone { key: key(), version: VersionId(0x7b), modified: TIME, until: TIME.after(3) };
    let tombstones = ImportTombstones { bucket: BUCKET, tombstones: vec![tombstone.clone()] };
    samples.record([tombstone]);
    samples.record([tombstones.clone()]);
    samples
        .families([ImportCommand::ReplaceLost(lost), ImportCommand::ImportTombstones(tombstones)].map(Command::from));
}
