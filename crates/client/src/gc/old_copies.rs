//! Keeps the old copy of a moved fragment until the disk that has its slot now confirms the new copy.
//!
//! That disk may have died since the move. The old copy is then the only one, and a census can rescue a lost stripe with it. The
//! model `old_copies` checks this rule.

use crate::client::Client;
use crate::cluster::view::ClusterView;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use plinth_protocol::meta::DueDelete;
use plinth_protocol::stripe::StripeRef;
use plinth_protocol::{DiskId, FailureKind};

/// How many rows of a page are checked at a time.
const ROWS_AT_A_TIME: usize = 16;

/// What the disks say of the new copies of a row's fragments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewCopies {
    /// They exist, or nothing needs them.
    Confirmed,
    /// One waits for a repair or for a further move.
    Absent,
    /// This disk does not answer.
    Unknown(DiskId),
}

impl Client {
    /// Asks for the new copies of each row. The answers are in the order of the rows.
    pub(super) fn find_new_copies<'a>(
        &'a self,
        view: &'a ClusterView,
        rows: &'a [DueDelete],
    ) -> BoxFuture<'a, Vec<NewCopies>> {
        let questions = Vec::from_iter(rows.iter().map(|row| self.find_new_copies_of(view, row)));
        Box::pin(stream::iter(questions).buffered(ROWS_AT_A_TIME).collect())
    }

    async fn find_new_copies_of(&self, view: &ClusterView, row: &DueDelete) -> NewCopies {
        let Some(left) = row.copies.as_ref().filter(|_| row.is_in_use) else { return NewCopies::Confirmed };
        for stripe in &row.stripes {
            let copies = view.left_copies(stripe, left).unwrap_or_default();
            for (_, fragment) in copies.into_iter().filter(|(location, _)| !location.declared_lost) {
                let found = self.find_new_copy(view, stripe, fragment.index).await;
                if found != NewCopies::Confirmed {
                    return found;
                }
            }
        }
        NewCopies::Confirmed
    }

    /// Asks the disk of a fragment's slot and, if the slot has moved on, the disk that it is leaving. Only later disks count, so
    /// two old copies never confirm each other.
    async fn find_new_copy(&self, view: &ClusterView, stripe: &StripeRef, index: u8) -> NewCopies {
        let mut later = Vec::from_iter(view.fragment_place(stripe, index));
        later.extend(view.fragment_location(stripe, index));
        later.dedup_by_key(|location| location.disk);
        let mut found = NewCopies::Absent;
        for location in later.into_iter().filter(|location| !location.declared_lost) {
            if self.blocks_deletes(location.disk) {
                found = NewCopies::Unknown(location.disk);
                continue;
            }
            match self.has_fragment(location, stripe.fragment(index)).await {
                Ok(true) => return NewCopies::Confirmed,
                Ok(false) => {}
                Err(failure) if failure.kind == FailureKind::Busy => {}
                Err(_) => {
                    self.silent_disks().insert(location.disk);
                    found = NewCopies::Unknown(location.disk);
                }
            }
        }
        found
    }
}
