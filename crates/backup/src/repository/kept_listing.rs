//! The listing of packs that a running schedule keeps, so that an incremental backup costs what has changed.
//!
//! Only a prune removes packs, and only after a link has condemned them. So a listing stays true while this process alone
//! extends the chain. A pack that vanishes otherwise is missed by the next listing, verification or renewal of locks.

use super::chain::Chain;
use super::error::Result;
use super::handle::{KeptListing, Repository, held};
use super::pack::{self, PackId};
use super::target::{Listing, REQUESTS_MAX, gather};
use plinth_protocol::object::lock::DAY_MS;
use std::sync::Arc;

/// How long a listing is used at most.
const LISTING_MS_MAX: u64 = DAY_MS;

impl Repository {
    /// Has the next backup list all packs.
    pub(crate) fn forget_listing(&self) {
        *held(&self.0.kept_listing) = None;
    }

    /// Returns the packs that a writer may use after this chain. It lists them unless it knows them.
    pub(super) async fn kept_listing(&self, chain: &Chain) -> Result<Arc<Listing>> {
        let head = chain.head().hash;
        let is_current =
            |kept: &KeptListing| kept.head == head && self.now_ms().abs_diff(kept.listed_ms) < LISTING_MS_MAX;
        let kept = held(&self.0.kept_listing).take().filter(is_current);
        let mut kept = match kept {
            Some(kept) => kept,
            None => {
                let listed_ms = self.now_ms();
                KeptListing { head, listed_ms, listing: Arc::new(self.pack_listing().await?), written: Vec::new() }
            }
        };
        let names = Vec::from_iter(kept.written.drain(..).map(|id| pack::name_of(&id)));
        let found = gather(names.iter().map(|name| self.target().find(name)).collect(), REQUESTS_MAX).await?;
        for (name, versions) in names.into_iter().zip(found).filter(|(_, versions)| !versions.is_empty()) {
            Arc::make_mut(&mut kept.listing).insert(name, versions);
        }
        let listing = kept.listing.clone();
        *held(&self.0.kept_listing) = Some(kept);
        Ok(listing)
    }

    /// Adds a pack that this process has just written.
    pub(super) fn note_written(&self, id: PackId) {
        if let Some(kept) = &mut *held(&self.0.kept_listing) {
            kept.written.push(id);
        }
    }

    /// Keeps the listing across the link of this process's own backup, unless another link has followed.
    pub(super) fn note_published(&self, before: &Chain, after: &Chain) {
        if let Some(kept) = &mut *held(&self.0.kept_listing)
            && kept.head == before.head().hash
            && after.head().number == before.next_number()
        {
            kept.head = after.head().hash;
        }
    }
}
