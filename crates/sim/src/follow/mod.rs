//! Follows the Raft logs of all groups, entry by entry, and compares each step with the model of its protocol
//! (`plinth_models`), so that models and code cannot drift apart.
//!
//! All replicas apply the same entries, and apply them again after a crash. Only the first application of an entry is
//! compared.
//!
//! | | model | compared |
//! | --- | --- | --- |
//! | `requests` | `late_retry` | whether a request is decided, answered as before, or refused for its age; what is forgotten |
//! | `moves` | `slot_move` | to which disks slots go; what each row says of its stripes' fragments; when moves are settled, and end |
//! | `garbage` | `garbage` | which commits a fence refuses; that a stripe without a row is queued; which stripes are condemned |
//! | `buckets` | `bucket_saga` | which steps of a creation or deletion are sent, and how each is answered |

mod buckets;
mod garbage;
mod moves;
mod requests;
#[cfg(test)]
mod tests;

use buckets::Buckets;
use garbage::Stripes;
use moves::Moves;
use plinth_protocol::GroupId;
use plinth_protocol::cluster::ranges::{ShardCommand, Split};
use plinth_protocol::meta::{Command, Mutation, Outcome};
use plinth_state::{AppliedBatch, Database, MemoryStore};
use requests::Requests;
use std::collections::BTreeMap;

/// What the logs have shown so far.
#[derive(Default)]
pub(crate) struct Follower {
    /// The last entry of each group that some replica has applied.
    applied: BTreeMap<GroupId, u64>,
    requests: BTreeMap<GroupId, Requests>,
    moves: Moves,
    buckets: Buckets,
    stripes: BTreeMap<GroupId, Stripes>,
}

impl Follower {
    /// Takes the step of one half of a split. The first half that is seen gives the new shard all that its parent has shown.
    fn split(&mut self, split: &Split, half: GroupId, rows: &MemoryStore) {
        let Split { parent, child, .. } = *split;
        if !self.requests.contains_key(&child) {
            self.requests.insert(child, self.requests.get(&parent).cloned().unwrap_or_default());
            self.stripes.insert(child, self.stripes.get(&parent).cloned().unwrap_or_default());
            self.moves.split(split);
            self.buckets.split(split);
        }
        self.stripes.entry(half).or_default().keep_own(rows);
    }

    /// Takes the step of an entry that a replica has applied. Returns what the models do not allow.
    pub(crate) fn follow(&mut self, applied: &AppliedBatch) -> Vec<String> {
        let last = self.applied.entry(applied.group).or_default();
        if applied.index <= *last {
            return Vec::new();
        }
        *last = applied.index;
        let Database::Memory(rows) = applied.rows else { return Vec::new() };
        if let ([Mutation { command: Command::Shard(ShardCommand::Split(split)), .. }], [outcome]) =
            (applied.mutations, applied.outcomes)
        {
            if *outcome == Outcome::Done {
                self.split(split, applied.group, rows);
            }
            return Vec::new();
        }
        let mut broken = Vec::new();
        let decided = self.requests.entry(applied.group).or_default().follow(applied, rows, &mut broken);
        let answered = applied.mutations.iter().map(|mutation| &mutation.command).zip(applied.outcomes);
        // A repeated request changes nothing.
        let decided: Vec<_> = answered.zip(decided).filter_map(|(step, is_new)| is_new.then_some(step)).collect();
        self.moves.follow(applied.group, &decided, rows, &mut broken);
        broken.extend(self.stripes.entry(applied.group).or_default().follow(&decided, rows).err());
        for (command, outcome) in decided {
            broken.extend(self.buckets.follow(applied.group, command, outcome, rows).err());
        }
        let place = |text| format!("{}, entry {}: {text}", applied.group, applied.index);
        broken.into_iter().map(place).collect()
    }
}
