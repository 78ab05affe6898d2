//! Admission control for bodies: a memory budget for the request bodies and large responses in flight. A body is
//! admitted or refused before it is read. Documents count in full until their operation ends, and large responses until
//! they are sent.
//!
//! A streamed body is charged for the memory that it holds, not for its length: a fixed amount on admission, then the
//! bytes that its client has sent recently. Whenever the gateway has waited half a second for the client, the charge returns
//! to the fixed amount, because the received bytes have been passed on; so many slow uploads hold little. The share of a
//! source address or an account depends on the free budget, so that a later client always finds room.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::error::{Code, S3Error, S3Result};
use crate::http::chunked::SIGNED_CHUNK_BYTES_MAX;
use http::{HeaderValue, header};
use plinth_client::Tenant;

/// What one body may hold in memory while it streams, beside signed chunks: buffers of the socket, pieces that wait for
/// their MD5, and its part of what waits for stripes.
pub const BODY_RESERVE_BYTES_MAX: u64 = 4 << 20;
/// What a body counts with when it is admitted, and while its sender is silent.
pub const BODY_ENTRY_BYTES: u64 = 64 << 10;
/// Budget of a gateway whose operator sets none.
pub const BODY_BYTES_IN_FLIGHT: u64 = 1 << 30;
/// Least budget that admits a body of any kind: one with the largest signed chunks is held up to a whole chunk.
pub const BODY_BYTES_IN_FLIGHT_MIN: u64 = 32 << 20;
/// Bodies grow in such steps, so that not every piece asks for the lock.
const GROWTH_BYTES: u64 = 256 << 10;
/// A document counts so many times its length: its bytes, and what is parsed of them.
pub const DOCUMENT_TIMES_LENGTH: u64 = 2;
/// Answers up to this size count nothing: like a request's head, they are bounded by the number of connections.
pub const ANSWER_FREE_BYTES_MAX: usize = 16 << 10;
/// A source may hold so many times what is free: alone four fifths of the budget.
const SOURCE_TIMES_FREE: u64 = 4;
/// An account may hold so many times what is free: alone eight ninths of the budget.
const ACCOUNT_TIMES_FREE: u64 = 8;
/// Beyond the budget there is a reserve of this part of it, for accounts that hold little. Others may hold their share for long.
pub const BODY_RESERVE_PART: u64 = 6;
/// Bodies that were admitted may grow until their sender holds so many times more, compared with what is free.
const GROWING_TIMES_SHARE: u64 = 4;

const _: () = assert!(BODY_BYTES_IN_FLIGHT_MIN >= BODY_RESERVE_BYTES_MAX + SIGNED_CHUNK_BYTES_MAX + GROWTH_BYTES);

/// The budget of one gateway.
#[derive(Clone)]
pub struct Admission {
    inner: Arc<Inner>,
}

struct Inner {
    held: Mutex<Usage>,
    max: u64,
}

#[derive(Default)]
struct Usage {
    all: u64,
    sources: HashMap<IpAddr, u64>,
    accounts: HashMap<Arc<str>, u64>,
}

/// A share of the budget; given back when dropped.
pub struct Reservation {
    inner: Arc<Inner>,
    sender: Tenant,
    bytes: u64,
}

/// Returns the answer to a sender that asks for too much.
pub fn slow_down() -> S3Error {
    S3Error::from(Code::SlowDown).header(header::RETRY_AFTER, HeaderValue::from_static("1"))
}

fn add<K: Hash + Eq>(holders: &mut HashMap<K, u64>, holder: K, bytes: u64) {
    let held = holders.entry(holder).or_default();
    *held = held.saturating_add(bytes);
}

fn remove<K: Hash + Eq>(holders: &mut HashMap<K, u64>, holder: &K, bytes: u64) {
    if let Some(held) = holders.get_mut(holder) {
        *held = held.saturating_sub(bytes);
        if *held == 0 {
            holders.remove(holder);
        }
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Usage {
    /// Returns whether a sender holds more than its share, with so many bytes free.
    fn is_over_share(&self, sender: &Tenant, free: u64) -> bool {
        let of_source = self.sources.get(&sender.source).copied().unwrap_or(0);
        let of_account = self.accounts.get(&sender.account).copied().unwrap_or(0);
        // Behind a proxy all accounts have one source: an account answers only for what it holds itself.
        of_source.min(of_account) > free.saturating_mul(SOURCE_TIMES_FREE)
            || of_account > free.saturating_mul(ACCOUNT_TIMES_FREE)
    }

    /// Returns what the other accounts hold, if the sender's may take `bytes` from the reserve beyond a budget of `max`.
    fn others_if_light(&self, sender: &Tenant, bytes: u64, max: u64) -> Option<u64> {
        let own = self.accounts.get(&sender.account).copied().unwrap_or(0);
        let reserve = max / BODY_RESERVE_PART;
        let others = self.all - own;
        let fits =
            own.saturating_add(bytes) <= reserve && self.all.saturating_add(bytes) <= max.saturating_add(reserve);
        (own < others && fits).then_some(others)
    }

    fn take(&mut self, sender: &Tenant, bytes: u64) {
        self.all = self.all.saturating_add(bytes);
        add(&mut self.sources, sender.source, bytes);
        add(&mut self.accounts, Arc::clone(&sender.account), bytes);
    }

    fn give(&mut self, sender: &Tenant, bytes: u64) {
        self.all = self.all.saturating_sub(bytes);
        remove(&mut self.sources, &sender.source, bytes);
        remove(&mut self.accounts, &sender.account, bytes);
    }
}

impl Admission {
    /// Makes a budget of this many bytes.
    pub fn new(max: u64) -> Self {
        Admission { inner: Arc::new(Inner { held: Mutex::default(), max }) }
    }

    /// Admits a body of this length.
    ///
    /// # Errors
    /// `SlowDown` where the budget, or the sender's share of it, is spent.
    pub fn admit(&self, length: u64, sender: &Tenant) -> S3Result<Reservation> {
        let bytes = length.min(BODY_ENTRY_BYTES);
        let mut held = self.inner.lock();
        let max = self.inner.max;
        let has_share =
            max.checked_sub(held.all).is_some_and(|free| free >= bytes && !held.is_over_share(sender, free));
        if !has_share && held.others_if_light(sender, bytes, max).is_none_or(|others| others + bytes > max) {
            return Err(slow_down());
        }
        held.take(sender, bytes);
        drop(held);
        Ok(Reservation { inner: Arc::clone(&self.inner), sender: sender.clone(), bytes })
    }

    /// Reserves the bytes of an answer.
    ///
    /// # Errors
    /// `SlowDown` where the budget, or the sender's share of it, is spent.
    pub fn admit_answer(&self, bytes: u64, sender: &Tenant) -> S3Result<Reservation> {
        let mut reservation = self.admit(bytes, sender)?;
        reservation.grow_to(0, bytes)?;
        reservation.cut_to(bytes);
        Ok(reservation)
    }

    /// Returns the bytes reserved now.
    pub fn held_bytes(&self) -> u64 {
        self.inner.lock().all
    }
}

impl Reservation {
    /// Makes the share cover a body that has sent `received` bytes since it last stalled, and of which `waiting` bytes
    /// wait for a signature.
    ///
    /// # Errors
    /// `SlowDown` where the budget, or the sender's share of it, is spent.
    pub fn grow_to(&mut self, received: u64, waiting: u64) -> S3Result<()> {
        let bytes = received.min(BODY_RESERVE_BYTES_MAX).saturating_add(waiting);
        if bytes <= self.bytes {
            return Ok(());
        }
        let more = if bytes > BODY_ENTRY_BYTES { bytes.next_multiple_of(GROWTH_BYTES) } else { bytes } - self.bytes;
        let mut held = self.inner.lock();
        let free = self.inner.max.saturating_sub(held.all);
        let has_share = more <= free && !held.is_over_share(&self.sender, free.saturating_mul(GROWING_TIMES_SHARE));
        if !has_share && held.others_if_light(&self.sender, more, self.inner.max).is_none() {
            return Err(slow_down());
        }
        held.take(&self.sender, more);
        self.bytes += more;
        Ok(())
    }

    /// Gives back all beyond these bytes. Returns whether the share covers them.
    pub fn cut_to(&mut self, bytes: u64) -> bool {
        let Some(less) = self.bytes.checked_sub(bytes) else { return false };
        self.inner.lock().give(&self.sender, less);
        self.bytes = bytes;
        true
    }

    /// Makes the share that of a body whose sender is silent; `waiting` bytes wait for a signature.
    pub fn shrink(&mut self, waiting: u64) {
        self.cut_to(waiting.saturating_add(BODY_ENTRY_BYTES));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.inner.lock().give(&self.sender, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sender(source: u8, account: &str) -> Tenant {
        Tenant { source: IpAddr::from([10, 0, 0, source]), account: account.into() }
    }

    #[test]
    fn bodies_beyond_the_budget_are_refused_before_they_are_read() {
        let admission = Admission::new(MIB);
        let mut first = admission.admit(u64::MAX, &sender(1, "a")).expect("fits");
        assert_eq!(admission.held_bytes(), BODY_ENTRY_BYTES);
        first.grow_to(MIB, 0).expect("fits");
        assert_eq!(admission.admit(5 * MIB, &sender(2, "b")).err().expect("does not fit").code(), Code::SlowDown);
        assert_eq!(admission.held_bytes(), MIB, "a refused body holds nothing");
        assert_eq!(first.grow_to(MIB, 1).expect_err("does not fit").code(), Code::SlowDown);
        first.shrink(0);
        assert_eq!(admission.held_bytes(), BODY_ENTRY_BYTES);
        drop(first);
        assert_eq!(admission.held_bytes(), 0);
        let held = admission.inner.lock();
        assert!(held.sources.is_empty() && held.accounts.is_empty());
    }

    #[test]
    fn thousands_of_silent_uploads_hold_little() {
        let admission = Admission::new(BODY_BYTES_IN_FLIGHT);
        let slow: Vec<_> = (0..1_000)
            .map(|_| {
                let mut body = admission.admit(5 << 30, &sender(1, "a")).expect("fits");
                body.grow_to(20 * MIB, 0).expect("fits");
                body.shrink(0);
                body
            })
            .collect();
        assert!(admission.held_bytes() <= 64 * MIB);
        admission.admit(5 << 30, &sender(1, "a")).expect("also of the same source and account");
        drop(slow);
    }

    #[test]
    fn bodies_that_grow_after_their_admission_leave_room_for_another_account_of_the_same_source() {
        let admission = Admission::new(BODY_BYTES_IN_FLIGHT);
        let mut flood: Vec<_> = (0..1_000).map(|_| admission.admit(5 << 30, &sender(1, "a")).expect("fits")).collect();
        assert!(flood.iter_mut().filter_map(|body| body.grow_to(4 * MIB, 0).err()).count() > 0);
        admission.admit(5 << 30, &sender(1, "b")).expect("admitted").grow_to(4 * MIB, 0).expect("and may grow");
    }

    #[test]
    fn a_light_account_uploads_in_parallel_while_another_holds_all_that_it_can() {
        let admission = Admission::new(320 * MIB);
        let mut flood: Vec<_> = (0..400).map(|_| admission.admit(MIB, &sender(1, "a")).expect("fits")).collect();
        assert!(flood.iter_mut().filter_map(|body| body.grow_to(0, 2 * MIB).err()).count() > 0);
        let upload = |account| {
            let mut body = admission.admit(8 * MIB, &sender(2, account))?;
            (1..=32).try_for_each(|step| body.grow_to(step * MIB / 4, 0)).map(|()| body)
        };
        let parts: Vec<_> = (0..10).map(|_| upload("b").expect("as many as boto3 sends at once")).collect();
        let more: Vec<_> =
            ["a", "b", "c", "d"].repeat(10).into_iter().filter_map(|account| upload(account).ok()).collect();
        assert!(admission.held_bytes() <= 320 * MIB + 320 * MIB / BODY_RESERVE_PART);
        drop((parts, more));
    }

    #[test]
    fn neither_a_source_nor_an_account_takes_everything() {
        let admission = Admission::new(100 * MIB);
        let fill = |sender: &Tenant| {
            let mut bodies = Vec::new();
            while let Ok(mut body) = admission.admit(5 << 30, sender) {
                if body.grow_to(4 * MIB, 0).is_err() {
                    break;
                }
                bodies.push(body);
            }
            bodies
        };
        let greedy = fill(&sender(1, "a"));
        assert!((76..=86).contains(&(admission.held_bytes() / MIB)), "{}", admission.held_bytes());
        // Another source of the account still comes in, up to the account's share.
        let second = fill(&sender(2, "a"));
        assert!(!second.is_empty());
        assert!((86..=94).contains(&(admission.held_bytes() / MIB)), "{}", admission.held_bytes());
        assert!(admission.admit(1, &sender(3, "a")).is_err(), "the account's share is spent");
        admission.admit(5 << 30, &sender(3, "b")).expect("another account finds a place");
        drop((greedy, second));
        assert_eq!(admission.held_bytes(), 0);
    }
}
