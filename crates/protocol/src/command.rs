//! The commands that change the metadata, with one enum for each family of commands.
//!
//! On the wire a command is its number and its record; all families share one space of numbers. One table,
//! `plinth_state::machine::commands`, names each command's group, permitted senders and handler.

mod bucket;
mod cluster;
mod erasure;
mod iam;
mod import;
mod job;
mod key;
mod layout;
mod object;
mod scope;
mod state;

pub use bucket::*;
pub use cluster::*;
pub use erasure::*;
pub use iam::*;
pub use import::*;
pub use job::*;
pub use key::*;
pub use layout::*;
pub use object::*;
pub use state::*;

use crate::access::AccessCommand;
use crate::audit::AuditCommand;
use crate::backup::archive::ArchiveCommand;
use crate::cluster::ranges::ShardCommand;
use crate::usage::UsageCommand;
use crate::wire::{Choice, Wire, WireError, decode_varint};

/// Declares the enum of families. All share one space of numbers, so the bytes do not say which family a command is of.
macro_rules! families {
    ($($(#[$about:meta])* $family:ident($commands:ident),)*) => {
        /// A change that one Raft commit decides.
        #[derive(Debug, PartialEq, Eq)]
        #[allow(clippy::large_enum_variant)]
        pub enum Command { $($(#[$about])* $family($commands),)* }

        // A derived `clone` is inline, so each code unit that calls it would compile the clone of every command again.
        impl Clone for Command {
            #[inline(never)]
            fn clone(&self) -> Self {
                match self { $(Command::$family(command) => Command::$family(command.clone()),)* }
            }
        }

        impl Choice for Command {
            const TAGS: &'static [u64] = &joined::<{ 0 $(+ $commands::TAGS.len())* }>(&[$($commands::TAGS),*]);
        }

        impl Wire for Command {
            fn encode(&self, out: &mut Vec<u8>) {
                match self { $(Command::$family(command) => command.encode(out),)* }
            }

            fn map_times<F: Fn(u64) -> u64 + ?Sized>(&mut self, convert: &F) {
                match self { $(Command::$family(command) => command.map_times(convert),)* }
            }

            fn decode(input: &[u8]) -> Result<Self, WireError> {
                let tag = decode_varint(&mut &*input)?;
                $(if $commands::TAGS.contains(&tag) {
                    return $commands::decode(input).map(Command::$family);
                })*
                Err(WireError::UnknownVariant(tag))
            }
        }

        $(impl From<$commands> for Command {
            fn from(command: $commands) -> Self {
                Command::$family(command)
            }
        })*
    };
}

families! {
    /// Objects and uploads.
    Object(ObjectCommand),
    /// Buckets.
    Bucket(BucketCommand),
    /// Nodes, disks, placement, voters, certificates.
    Cluster(ClusterCommand),
    /// Accounts, identities, policies, access keys.
    Iam(IamCommand),
    /// Backup agents, and the archive that they follow.
    Archive(ArchiveCommand),
    /// The writes of a restore.
    Import(ImportCommand),
    /// Reports of background work.
    Job(JobCommand),
    /// KEKs.
    Key(KeyCommand),
    /// Checkpoints and segments of the audit trail.
    Audit(AuditCommand),
    /// Operators, proposals, security settings.
    Access(AccessCommand),
    /// Ranges and splits of shards.
    Shard(ShardCommand),
    /// Reports of requests and stored bytes.
    Usage(UsageCommand),
    /// Erasures of object keys.
    Erasure(ErasureCommand),
}

/// Joins lists of numbers into one in ascending order. Fails to compile where a number is taken twice.
const fn joined<const N: usize>(lists: &[&[u64]]) -> [u64; N] {
    let (mut all, mut count, mut list) = ([0; N], 0, 0);
    while list < lists.len() {
        let mut at = 0;
        while at < lists[list].len() {
            let (number, mut place) = (lists[list][at], count);
            while place > 0 && all[place - 1] >= number {
                assert!(all[place - 1] != number, "two commands have one number");
                all[place] = all[place - 1];
                place -= 1;
            }
            all[place] = number;
            (count, at) = (count + 1, at + 1);
        }
        list += 1;
    }
    all
}
