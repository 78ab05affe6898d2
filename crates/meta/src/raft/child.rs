//! Makes a replica of the new shard when an entry splits its parent.
//!
//! The parent's rows are copied by a checkpoint, which consists of hard links. The copy applies the entry as the new shard, and is
//! flushed. It then moves to `groups/<child>` in one rename, and only after that does the parent apply the entry. So after a crash
//! the parent either meets the entry again, or the new replica is durable. A folder that is there already is never replaced: its
//! replica may have voted.

use super::snapshot::{FolderGuard, ShardFolder};
use crate::clock::NodeClock;
use crate::mutex::lock;
use crate::{Env, MetaError};

use plinth_env::{InjectedFault, RarePath, injected, reached};
use plinth_protocol::HybridTime;
use plinth_protocol::cluster::ranges::Split;
use plinth_protocol::meta::Mutation;
use plinth_state::{AppliedBatch, LogPosition, Machine, patiently};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc::UnboundedSender;

/// Where a voter's new replicas appear.
pub(crate) struct Nursery {
    /// The folder that has one for each group.
    pub(crate) groups: PathBuf,
    /// Held while a group's folder may come into being, whether by a split or as an empty replica.
    pub(crate) making: Mutex<()>,
    /// Takes each split whose new replica is to be opened. No more wait than there are groups.
    pub(crate) made: UnboundedSender<Split>,
    /// The voter's clocks; none while it is offline.
    pub(crate) clock: Option<Arc<NodeClock>>,
}

impl Nursery {
    /// Makes the new replica from its parent's rows before the entry, unless there is one. It works at the path `staged`, with
    /// the copy that `checkpoint` makes. Blocks.
    pub(super) fn make(
        &self,
        env: &Env,
        &Split { parent, child, .. }: &Split,
        (staged, checkpoint): (PathBuf, impl FnOnce() -> Result<FolderGuard, MetaError>),
        (at, time, mutations): (&LogPosition, HybridTime, &[Mutation]),
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), MetaError> {
        // Before the folder exists: any message for the new group may open it.
        if let Some(clock) = &self.clock {
            clock.inherit(parent, child);
        }
        let (files, target) = (&env.files, self.groups.join(child.0.to_string()));
        let io = |error| MetaError::io(format!("make {}", target.display()))(error);
        let exists = || files.list(&self.groups).map(|names| names.contains(&child.0.to_string())).map_err(io);
        if !exists()? {
            let staged = FolderGuard::new(files.clone(), staged);
            files.create_folder(staged.path()).map_err(io)?;
            let mut folder = ShardFolder::open_damaged(files.clone(), staged.path().into())?;
            let copy = folder.adopt(checkpoint()?)?;
            let mut machine = Machine::open(env.databases.open(copy.path())?, child)?;
            let outcomes = &patiently(is_stopped, || machine.apply(at.clone(), time, mutations))?;
            let (index, rows) = (at.index, machine.store().as_ref());
            env.databases.note_applied(&AppliedBatch {
                group: child,
                index,
                time: machine.time(),
                mutations,
                outcomes,
                rows,
            });
            if !injected(InjectedFault::SplitBeforeSync) {
                machine.flush()?;
            }
            drop(machine);
            folder.name(copy)?;
            let _alone = lock(&self.making);
            if !exists()? {
                files.rename(staged.path(), &target).map_err(io)?;
                reached(RarePath::ShardSplit);
            }
        }
        // Also after a crash between the rename and these.
        files.sync_folder(&self.groups).map_err(io)?;
        files.sync_folder(&self.groups.join(parent.0.to_string())).map_err(io)
    }
}
