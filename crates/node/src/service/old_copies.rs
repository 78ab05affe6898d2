//! Guards the deletion of old copies, the fragments that stay on a disk after their slot has moved to another. A disk
//! deletes them only in the generation of the placement group in which they were found to be old. The model
//! `old_copies` checks this protocol.
//!
//! A slot may return to a disk while a delete of its old copies is in progress. So the node first hides these fragments
//! from repairs, then asks the system group for the current generations, and unhides the fragments when the disk has
//! answered. A repair of a later generation comes either before that query, and the delete is refused, or after the
//! delete, and writes the fragment again. No state has to survive a restart.

use bytes::Bytes;
use plinth_client::Client;
use plinth_protocol::storage::{DELETE_FRAGMENTS_MAX, IoClass, StorageAction, StorageReply, StorageRequest};
use plinth_protocol::{DiskId, Failure, FailureKind, FragmentId, PgId};
use plinth_storage::StorageNode;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Most fragments of a node that are hidden at a time.
const HIDDEN_MAX: usize = 256 * DELETE_FRAGMENTS_MAX;
/// How long the system group may take to tell the generations: less than callers wait for a disk.
const CONFIRM_MAX: Duration = Duration::from_secs(3);
/// How long fragments stay hidden for a disk that does not answer. It has been given up long before.
const DELETE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// What a repair of a hidden fragment is told to wait, in milliseconds.
const RETRY_MS: u64 = 100;

/// The old copies that a node's disks are deleting.
#[derive(Clone, Default)]
pub struct OldCopyGuard {
    hidden: Arc<Mutex<BTreeSet<(DiskId, FragmentId)>>>,
}

/// The fragments of one delete. They are hidden until this is dropped.
pub(super) struct OldCopies {
    guard: OldCopyGuard,
    fragments: Vec<(DiskId, FragmentId)>,
    generations: Vec<(PgId, u32)>,
}

fn conflict(text: impl Into<String>) -> Failure {
    Failure::new(FailureKind::Conflict, text)
}

impl OldCopyGuard {
    fn hidden(&self) -> MutexGuard<'_, BTreeSet<(DiskId, FragmentId)>> {
        self.hidden.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hides the fragments of a request that deletes old copies. Fails with `Busy` for a repair of a hidden fragment.
    pub(super) fn admit(&self, request: &StorageRequest) -> Result<Option<OldCopies>, Failure> {
        let fragment = match &request.action {
            StorageAction::Delete(delete) if !delete.generations.is_empty() => {
                let fragments: Vec<_> = delete.fragments.iter().map(|fragment| (request.disk, *fragment)).collect();
                let mut hidden = self.hidden();
                if hidden.len() + fragments.len() > HIDDEN_MAX || fragments.iter().any(|one| hidden.contains(one)) {
                    return Err(conflict("these old copies, or too many others, are being deleted already"));
                }
                hidden.extend(&fragments);
                return Ok(Some(OldCopies { guard: self.clone(), fragments, generations: delete.generations.clone() }));
            }
            StorageAction::Put(header) if request.class == IoClass::Repair => header.fragment,
            StorageAction::Stat(fragment) => *fragment,
            _ => return Ok(None),
        };
        if self.hidden().contains(&(request.disk, fragment)) {
            let busy = Failure::new(FailureKind::Busy, format!("an old copy of {fragment} is being deleted"));
            return Err(Failure { retry_after_ms: Some(RETRY_MS), ..busy });
        }
        Ok(None)
    }
}

impl OldCopies {
    /// Passes the request to its disk. Fails with `Conflict` unless the system group confirms its generations.
    pub(super) async fn delete(
        self,
        storage: &StorageNode,
        client: Option<&Client>,
        request: StorageRequest,
        deadline: Instant,
    ) -> Result<(StorageReply, Vec<Bytes>), Failure> {
        let client = client.ok_or_else(|| conflict("the node does not know the cluster's map yet"))?;
        let map = client.current_map(deadline.min(Instant::now() + CONFIRM_MAX)).await;
        let map =
            map.map_err(|failure| conflict(format!("the generations of old copies are not confirmed: {failure}")))?;
        for &(pg, generation) in &self.generations {
            if map.pg(pg).is_none_or(|known| known.generation != generation) {
                return Err(conflict(format!(
                    "{pg} is not in generation {generation} any more: its copies may be needed"
                )));
            }
        }
        // A disk carries a delete out although its caller has gone, so the fragments must stay hidden without the caller.
        let storage = storage.clone();
        let deleting = tokio::spawn(async move {
            let _hidden = self;
            storage.handle(request, Bytes::new(), Instant::now() + DELETE_MAX).await
        });
        match tokio::time::timeout_at(deadline, deleting).await {
            Ok(Ok(answer)) => answer,
            _ => Err(Failure::new(FailureKind::Unknown, "the disk has not answered the delete in time")),
        }
    }
}

impl Drop for OldCopies {
    fn drop(&mut self) {
        let mut hidden = self.guard.hidden();
        for fragment in &self.fragments {
            hidden.remove(fragment);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use plinth_protocol::storage::DeleteFragments;
    use plinth_protocol::{Incarnation, StripeId};

    #[test]
    fn a_repair_does_not_find_a_copy_that_is_being_deleted() {
        let (guard, fragment) = (OldCopyGuard::default(), FragmentId { stripe: StripeId(1), index: 0 });
        let admit = |disk, action| {
            let request =
                StorageRequest { disk: DiskId(disk), incarnation: Incarnation(1), class: IoClass::Repair, action };
            guard.admit(&request).map_err(|failure| failure.kind)
        };
        let delete =
            StorageAction::Delete(DeleteFragments { fragments: vec![fragment], generations: vec![(PgId(0), 2)] });
        let copies = admit(1, delete.clone()).unwrap();
        assert_eq!(admit(1, delete).err(), Some(FailureKind::Conflict));
        assert_eq!(admit(1, StorageAction::Stat(fragment)).err(), Some(FailureKind::Busy));
        assert_eq!(admit(2, StorageAction::Stat(fragment)).err(), None);
        drop(copies);
        assert_eq!(admit(1, StorageAction::Stat(fragment)).err(), None);
    }
}
