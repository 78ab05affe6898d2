//! Bounds the memory of IAM and STS requests, which are read before their senders are authenticated.
//!
//! A small form takes less memory than a request head may, so the limits on connections bound small forms, and nobody
//! can crowd them out. A form needs one of a limited number of slots only once it has grown beyond that size.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// Bytes of a form that need no slot.
pub(crate) const SMALL_FORM_BYTES_MAX: usize = 16 << 10;
/// Larger forms that are being read or answered.
const LARGE_FORMS_MAX: usize = 256;
/// Of these, from one source.
const LARGE_FORMS_PER_SOURCE_MAX: usize = 16;

/// The source of each large form.
#[derive(Default)]
pub(crate) struct LargeForms(Mutex<Vec<IpAddr>>);

/// Room for one large form, until it is dropped.
pub(crate) struct FormSlot<'a>(&'a LargeForms, IpAddr);

impl LargeForms {
    /// Takes a slot, if there is one for this source.
    pub fn admit(&self, source: IpAddr) -> Option<FormSlot<'_>> {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let of_source = held.iter().filter(|holder| **holder == source).count();
        (held.len() < LARGE_FORMS_MAX && of_source < LARGE_FORMS_PER_SOURCE_MAX).then(|| {
            held.push(source);
            FormSlot(self, source)
        })
    }
}

impl Drop for FormSlot<'_> {
    fn drop(&mut self) {
        let mut held = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = held.iter().position(|holder| *holder == self.1) {
            held.swap_remove(index);
        }
    }
}
