//! Samples for the golden files: the commands of a restore from backup (feature level 8).

use super::Samples;
use super::encryption::envelope;
use super::object::*;
use plinth_protocol::meta::*;
use plinth_protocol::object::Body;
use plinth_protocol::stripe::Owner;
use plinth_protocol::{ClusterId, Epoch, StripeId, VersionId};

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
    let restore = RestoreRow {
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
    };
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
