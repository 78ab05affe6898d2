//! Commands for the keys that wrap DEKs.

use super::{Command, JobCommand, ObjectChange, ObjectCommand, Step};
use crate::choice;
use crate::encryption::{AddKek, Envelope, KekFloor};
use crate::ids::BucketId;

choice! {
    /// A change of a KEK. Only metadata nodes send these: they alone reach the KMS.
    pub enum KeyCommand {
        310 => AddKek(AddKek),
        /// From this commit on, a shard refuses envelopes of older versions as `KekTooOld`.
        311 => RaiseKekFloor(KekFloor),
    }
}

/// Declares a method that shows each envelope which a command brings into a shard.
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
                Command::Job(JobCommand::Reseal(reseal)) => show(reseal.bucket, &$($mut)? reseal.content.envelope),
                _ => {}
            }
        }
    };
}

impl Command {
    each_envelope! {
        /// Shows each envelope that the command brings into a shard, with its bucket.
        each_envelope
    }

    each_envelope! {
        /// As [`Command::each_envelope`], to change them.
        each_envelope_mut, mut
    }
}
