//! Commands for key-encryption keys (KEKs), which wrap the data keys (DEKs) of objects: rotation, destruction and
//! shredding.

use super::{Command, ImportCommand, JobCommand, JobEnd, ObjectChange, ObjectCommand, Step};
use crate::ids::{BucketId, JobId, NodeId};
use crate::jobs::JobProgress;
use crate::keys::destruction::{CancelShred, KeyTick, LiftVeto, OldKeks, SetGate, StartShred, StepShred, Veto};
use crate::keys::encryption::{AddKek, Envelope, MinKekVersion};
use crate::keys::rotation::Rewrap;
use crate::{choice, record};
use bytes::Bytes;

choice! {
    /// A change of a KEK. No gateway sends these: metadata nodes alone reach the KMS.
    pub enum KeyCommand {
        310 => AddKek(AddKek),
        /// From this commit on, a shard refuses envelopes of older versions as `KekTooOld`.
        311 => RaiseMinKekVersion(MinKekVersion),
        312 => Rewrap(Rewrap),
        313 => ReportRekey(ReportRekey),
        314 => TickKeys(KeyTick),
        /// Starts or restarts the waiting time of versions that no row needs.
        315 => RetireKeks(OldKeks),
        /// Stops leasing retired versions. Refused as `NotDue` before their waiting time ends, and under a veto.
        316 => CondemnKeks(OldKeks),
        /// Removes condemned versions whose keys the KMS has destroyed.
        317 => ForgetKeks(OldKeks),
        318 => PlaceVeto(Veto),
        319 => LiftVeto(LiftVeto),
        320 => StartShred(StartShred),
        321 => CancelShred(CancelShred),
        322 => StepShred(StepShred),
        323 => SetGate(SetGate),
    }
}

record! {
    /// The progress of a key rotation, reported by the leader of the system group. The outcome is the job.
    pub struct ReportRekey {
        1 => job: JobId,
        2 => node: NodeId,
        3 => progress: JobProgress,
        4 => cursor: Bytes,
        5 => end: Option<JobEnd>,
    }
}

/// Declares a method that visits each envelope which a command brings into a shard.
macro_rules! each_envelope {
    ($(#[$about:meta])* $name:ident $(, $mut:tt)?) => {
        $(#[$about])*
        pub fn $name(&$($mut)? self, mut visit: impl FnMut(BucketId, &$($mut)? Envelope)) {
            let mut show = |bucket: BucketId, envelope: &$($mut)? Option<Box<Envelope>>| {
                if let Some(envelope) = envelope {
                    visit(bucket, envelope);
                }
            };
            match self {
                Command::Object(ObjectCommand::PutObject(put)) => show(put.bucket, &$($mut)? put.body.envelope),
                Command::Object(ObjectCommand::CreateUpload(create)) => show(create.bucket, &$($mut)? create.envelope),
                Command::Object(ObjectCommand::PutPart(put)) => show(put.bucket, &$($mut)? put.part.envelope),
                Command::Object(ObjectCommand::AppendObject(append)) => {
                    if let Some(head) = &$($mut)? append.head {
                        show(append.bucket, &$($mut)? head.envelope);
                    }
                    show(append.bucket, &$($mut)? append.part.envelope);
                }
                Command::Object(ObjectCommand::Transact(transaction)) => {
                    for step in &$($mut)? transaction.steps {
                        if let Step::Copy(copy) = step {
                            show(transaction.bucket, &$($mut)? copy.envelope);
                        }
                    }
                }
                Command::Object(ObjectCommand::ChangeObject(change)) => {
                    if let ObjectChange::Envelope(envelope) = &$($mut)? change.change {
                        visit(change.bucket, envelope);
                    }
                }
                Command::Import(ImportCommand::Import(import)) => {
                    for version in &$($mut)? import.versions {
                        if let Some(body) = &$($mut)? version.body {
                            show(import.bucket, &$($mut)? body.envelope);
                        }
                    }
                }
                Command::Import(ImportCommand::ImportPart(import)) => {
                    show(import.bucket, &$($mut)? import.envelope);
                    show(import.bucket, &$($mut)? import.part.envelope);
                }
                Command::Job(JobCommand::Reseal(reseal)) => show(reseal.bucket, &$($mut)? reseal.content.envelope),
                _ => {}
            }
        }
    };
}

impl Command {
    each_envelope! {
        /// Visits each envelope that the command brings into a shard, with its bucket.
        each_envelope
    }

    each_envelope! {
        /// As [`Command::each_envelope`], to change them.
        each_envelope_mut, mut
    }
}
