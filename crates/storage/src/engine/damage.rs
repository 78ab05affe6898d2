//! Lists a disk's quarantined fragments for repair, each with its header if the header is intact.

use super::Engine;
use super::progress::{Admitted, DamageList, ReadWork, Waiter};
use super::read::{header_of, waiter_of};
use super::request::Responder;
use crate::index::IndexEntry;
use bytes::Bytes;
use plinth_journal::{DiskError, Refused};
use plinth_wire::storage::{DAMAGED_FRAGMENTS_MAX, DamagedFragment, DamagedPage, StorageAction, StorageReply};
use plinth_wire::{Failure, FailureKind};
use std::time::Instant;

impl<T: Responder> Engine<T> {
    pub(super) fn begin_damaged(&mut self, now: Instant, admitted: Admitted<T>) {
        let StorageAction::Damaged(list) = &admitted.request.action else { unreachable!("only these lists come here") };
        if list.limit == 0 || list.limit > DAMAGED_FRAGMENTS_MAX {
            let text = format!("a page has 1 to {DAMAGED_FRAGMENTS_MAX} damaged fragments");
            return self.answer(now, admitted.request, Err(Failure::new(FailureKind::Invalid, text)));
        }
        let mut fragments = self.index.quarantined_after(list.after);
        let first = fragments.by_ref().take(list.limit as usize);
        let left = first.filter_map(|fragment| self.index.get(fragment)).collect();
        let page = DamagedPage { fragments: Vec::new(), more: fragments.next().is_some() };
        drop(fragments);
        self.read_damaged(now, waiter_of(admitted.request), DamageList { left, page });
    }

    /// Reads the next header of the list, or answers with what there is.
    fn read_damaged(&mut self, now: Instant, waiter: Waiter<T>, mut list: DamageList) {
        while let Some(entry) = list.left.front() {
            let length = entry.place.head_bytes();
            match self.submit_read(entry.place, 0, length) {
                Ok(token) => {
                    self.reads.insert(token, (length as u64, ReadWork::Damaged { waiter, list }));
                    return;
                }
                Err(refused @ Refused::Busy) if list.page.fragments.is_empty() => {
                    return self.finish(now, waiter, Err(Failure::from(refused)));
                }
                // The rest comes with the next page.
                Err(Refused::Busy) => {
                    list.page.more = true;
                    break;
                }
                // Its segment is gone.
                Err(_) => {
                    list.page.fragments.push(DamagedFragment { fragment: entry.fragment, header: None });
                    list.left.pop_front();
                }
            }
        }
        self.finish(now, waiter, Ok((StorageReply::Damaged(list.page), Bytes::new())));
    }

    /// A header of the list has been read, or can't be.
    pub(super) fn finish_damaged(
        &mut self,
        now: Instant,
        waiter: Waiter<T>,
        mut list: DamageList,
        result: Result<Bytes, DiskError>,
    ) {
        if let Some(IndexEntry { fragment, place, .. }) = list.left.pop_front() {
            let header = result.ok().and_then(|head| header_of(&head, place, fragment));
            list.page.fragments.push(DamagedFragment { fragment, header });
        }
        self.read_damaged(now, waiter, list);
    }
}
