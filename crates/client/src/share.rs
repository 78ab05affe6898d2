//! Memory budgets that are shared fairly among tenants: a tenant that arrives late gets as much as the earlier ones.
//!
//! A [`Shared`] is a budget of bytes with a queue for each tenant. Freed bytes go to the waiting account that holds
//! least, and within it to the source address that holds least, first come, first served. So an account with a thousand
//! requests, from one address or from many, delays another account's only request by its requests in progress, not by
//! its whole queue.

use bytes::Bytes;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long work keeps its turn at most: what waits for a disk or a voter that hangs keeps nobody else.
const TURN_TIME_MAX: Duration = Duration::from_millis(500);
/// The reserve is this part of a budget; one account may use half of it.
pub const RESERVE_PART: usize = 6;

/// Whose request it is that needs memory or a turn.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tenant {
    /// The account that asks; empty for the client's own work.
    pub account: Arc<str>,
    /// The address that it asks from.
    pub source: IpAddr,
}

impl Tenant {
    /// The client itself: maintenance, and callers that name nobody.
    pub fn own() -> Self {
        Tenant { account: Arc::from(""), source: IpAddr::V4(Ipv4Addr::UNSPECIFIED) }
    }
}

/// A budget that tenants share; clones share it too.
#[derive(Clone)]
pub(crate) struct Shared {
    inner: Arc<Inner>,
}

struct Inner {
    state: Mutex<State>,
    max: usize,
    /// How many wait for bytes.
    waiting: AtomicUsize,
}

#[derive(Default)]
struct State {
    held: usize,
    tickets: u64,
    accounts: HashMap<Arc<str>, Account>,
}

#[derive(Default)]
struct Account {
    held: usize,
    sources: HashMap<IpAddr, Source>,
}

#[derive(Default)]
struct Source {
    held: usize,
    queue: VecDeque<Waiter>,
}

struct Waiter {
    ticket: u64,
    bytes: usize,
    may_use_reserve: bool,
    answer: oneshot::Sender<Share>,
}

/// The bytes of a budget that are free, that are held, and that one account holds.
pub(crate) struct Standing {
    pub(crate) free: usize,
    pub(crate) held: usize,
    pub(crate) own: usize,
}

/// Bytes held; given back when dropped.
pub(crate) struct Share {
    inner: Arc<Inner>,
    tenant: Tenant,
    bytes: usize,
}

impl Share {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let mut state = self.inner.lock();
            state.give(&self.tenant, self.bytes);
            self.inner.grant(&mut state);
        }
    }
}

/// Counts one that waits, until dropped.
struct Waits<'a>(&'a AtomicUsize);

impl<'a> Waits<'a> {
    fn begin(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Relaxed);
        Waits(waiting)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl State {
    fn take(&mut self, tenant: &Tenant, bytes: usize) {
        self.held += bytes;
        let account = self.accounts.entry(tenant.account.clone()).or_default();
        account.held += bytes;
        account.sources.entry(tenant.source).or_default().held += bytes;
    }

    fn give(&mut self, tenant: &Tenant, bytes: usize) {
        self.held = self.held.saturating_sub(bytes);
        let Entry::Occupied(mut account) = self.accounts.entry(tenant.account.clone()) else { return };
        account.get_mut().held = account.get().held.saturating_sub(bytes);
        if let Entry::Occupied(mut source) = account.get_mut().sources.entry(tenant.source) {
            source.get_mut().held = source.get().held.saturating_sub(bytes);
            if source.get().held == 0 && source.get().queue.is_empty() {
                source.remove();
            }
        }
        if account.get().sources.is_empty() {
            account.remove();
        }
    }

    fn held_by(&self, tenant: &Tenant) -> usize {
        self.accounts.get(&tenant.account).map_or(0, |account| account.held)
    }

    /// Returns whether a tenant may take bytes from the reserve beyond a budget of `max`. An account that holds nothing gets one
    /// share of any size, since the stripe of a wide code may be larger than the reserve.
    fn has_reserve_for(&self, tenant: &Tenant, bytes: usize, max: usize) -> bool {
        let own = self.held_by(tenant);
        let reserve = max / RESERVE_PART;
        own < self.held
            && (own == 0 || own.saturating_add(bytes) <= reserve / 2)
            && self.held + bytes <= max.saturating_add(reserve.max(bytes))
    }

    /// Returns whose turn it is, how many bytes the first of its queue wants, and whether it may use the reserve; forgets those
    /// that gave up.
    fn next(&mut self) -> Option<(Tenant, (usize, bool))> {
        let mut best: Option<((usize, usize, u64), Tenant, _)> = None;
        self.accounts.retain(|name, account| {
            let held = account.held;
            account.sources.retain(|address, source| {
                while source.queue.pop_front_if(|waiter| waiter.answer.is_closed()).is_some() {}
                if let Some(waiter) = source.queue.front() {
                    let order = (held, source.held, waiter.ticket);
                    if best.as_ref().is_none_or(|(first, ..)| order < *first) {
                        best = Some((
                            order,
                            Tenant { account: name.clone(), source: *address },
                            (waiter.bytes, waiter.may_use_reserve),
                        ));
                    }
                }
                source.held > 0 || !source.queue.is_empty()
            });
            !account.sources.is_empty()
        });
        best.map(|(_, tenant, wish)| (tenant, wish))
    }

    fn pop(&mut self, tenant: &Tenant) -> Option<Waiter> {
        self.accounts.get_mut(&tenant.account)?.sources.get_mut(&tenant.source)?.queue.pop_front()
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives what is free to those that wait.
    fn grant(self: &Arc<Self>, state: &mut State) {
        if self.waiting.load(Relaxed) == 0 {
            return;
        }
        while let Some((tenant, (bytes, may_use_reserve))) = state.next() {
            // Whoever is next waits until it fits: smaller ones after it would keep it waiting for ever.
            let fits = bytes <= self.max - state.held.min(self.max);
            if !(fits || may_use_reserve && state.has_reserve_for(&tenant, bytes, self.max)) {
                return;
            }
            let Some(waiter) = state.pop(&tenant) else { return };
            state.take(&tenant, bytes);
            let share = Share { inner: self.clone(), tenant, bytes };
            if let Err(mut unwanted) = waiter.answer.send(share) {
                // It gave up just now. What it would have held goes back here: its drop would wait for this lock.
                let bytes = std::mem::take(&mut unwanted.bytes);
                state.give(&unwanted.tenant, bytes);
            }
        }
    }
}

impl Shared {
    /// Makes a budget of this many bytes.
    pub(crate) fn new(max: usize) -> Self {
        Shared { inner: Arc::new(Inner { state: Mutex::default(), max: max.max(1), waiting: AtomicUsize::new(0) }) }
    }

    /// Waits until it is the tenant's turn for so many bytes, and takes them. What exceeds the whole budget can still go
    /// alone.
    pub(crate) async fn acquire(&self, tenant: &Tenant, bytes: usize) -> Share {
        match self.try_acquire(tenant, bytes) {
            Some(share) => share,
            None => self.wait_for(tenant, bytes, false).await,
        }
    }

    async fn wait_for(&self, tenant: &Tenant, bytes: usize, may_use_reserve: bool) -> Share {
        let bytes = bytes.clamp(1, self.inner.max);
        // Counted before it is queued: a share that comes back in between looks for those that wait.
        let _waits = Waits::begin(&self.inner.waiting);
        let (answer, answered) = oneshot::channel();
        {
            let mut state = self.inner.lock();
            state.tickets += 1;
            let ticket = state.tickets;
            let account = state.accounts.entry(tenant.account.clone()).or_default();
            let source = account.sources.entry(tenant.source).or_default();
            source.queue.push_back(Waiter { ticket, bytes, may_use_reserve, answer });
            self.inner.grant(&mut state);
        }
        answered.await.expect("queues are emptied by answering")
    }

    /// As [`Shared::acquire`], but an account that holds little does not wait for others that hold everything: it takes
    /// from a reserve beyond the budget, at once or when it has given enough back. For memory that the others may keep for long.
    pub(crate) async fn acquire_or_reserve(&self, tenant: &Tenant, bytes: usize) -> Share {
        let bytes = bytes.clamp(1, self.inner.max);
        {
            let mut state = self.inner.lock();
            if state.has_reserve_for(tenant, bytes, self.inner.max) {
                state.take(tenant, bytes);
                return Share { inner: self.inner.clone(), tenant: tenant.clone(), bytes };
            }
        }
        match self.try_acquire(tenant, bytes) {
            Some(share) => share,
            None => self.wait_for(tenant, bytes, true).await,
        }
    }

    /// Does a tenant's work when it is its turn for so many bytes. Work that takes long goes on without its turn.
    pub(crate) async fn in_turn<T>(&self, tenant: &Tenant, bytes: usize, work: impl Future<Output = T>) -> T {
        let turn = self.acquire(tenant, bytes).await;
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = tokio::time::sleep(TURN_TIME_MAX) => {}
        }
        drop(turn);
        work.await
    }

    /// Takes bytes where they are free at once and nobody waits for them.
    pub(crate) fn try_acquire(&self, tenant: &Tenant, bytes: usize) -> Option<Share> {
        self.try_acquire_if(tenant, bytes.clamp(1, self.inner.max), |_| true)
    }

    /// As [`Shared::try_acquire`], if the caller also accepts how the budget would then stand.
    pub(crate) fn try_acquire_if(
        &self,
        tenant: &Tenant,
        bytes: usize,
        accepts: impl Fn(Standing) -> bool,
    ) -> Option<Share> {
        let mut state = self.inner.lock();
        let free = self.inner.max.checked_sub(state.held.saturating_add(bytes))?;
        let own = state.held_by(tenant) + bytes;
        if self.is_wanted() || !accepts(Standing { free, held: state.held + bytes, own }) {
            return None;
        }
        state.take(tenant, bytes);
        Some(Share { inner: self.inner.clone(), tenant: tenant.clone(), bytes })
    }

    /// Returns whether anybody waits for bytes.
    pub(crate) fn is_wanted(&self) -> bool {
        self.inner.waiting.load(Relaxed) > 0
    }

    /// Returns whether an account waits that holds nothing, or less than this tenant's would without `bytes`. Accounts that hold
    /// about as much as each other would only take turns.
    pub(crate) fn is_wanted_by_lighter(&self, tenant: &Tenant, bytes: usize) -> bool {
        let mut state = self.inner.lock();
        let next = state.next();
        let theirs = next.map(|(waiting, _)| state.held_by(&waiting));
        theirs.is_some_and(|theirs| theirs == 0 || theirs + bytes < state.held_by(tenant))
    }

    /// Returns the bytes that nobody holds, and those that the account of a tenant holds.
    pub(crate) fn free_and_own(&self, tenant: &Tenant) -> (usize, usize) {
        let state = self.inner.lock();
        (self.inner.max.saturating_sub(state.held), state.held_by(tenant))
    }

    /// Returns the bytes that are held now.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.inner.lock().held as u64
    }
}

/// Ties bytes to the budget that they were counted in: it is given back when the last slice goes.
pub(crate) fn with_held(bytes: Bytes, held: Option<Share>) -> Bytes {
    struct Counted {
        bytes: Bytes,
        _held: Share,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    let Some(held) = held else { return bytes };
    Bytes::from_owner(Counted { bytes, _held: held })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    fn tenant(account: &str, source: u8) -> Tenant {
        Tenant { account: account.into(), source: IpAddr::from([10, 0, 0, source]) }
    }

    /// Queues one; it must not be granted yet.
    fn queued(shared: &Shared, tenant: Tenant, bytes: usize) -> BoxFuture<'static, Share> {
        let shared = shared.clone();
        let mut waiting = async move { shared.acquire(&tenant, bytes).await }.boxed();
        assert!((&mut waiting).now_or_never().is_none(), "granted at once");
        waiting
    }

    fn granted(waiting: &mut BoxFuture<'static, Share>) -> Option<Share> {
        waiting.now_or_never()
    }

    #[tokio::test]
    async fn an_account_that_holds_nothing_gets_one_stripe_that_is_larger_than_the_reserve() {
        let shared = Shared::new(120);
        let take = |account, bytes| shared.acquire_or_reserve(&tenant(account, 1), bytes).now_or_never();
        let shares = [("a", 120), ("b", 44), ("b", 44), ("c", 44)].map(|(who, bytes)| take(who, bytes));
        assert_eq!(shares.each_ref().map(Option::is_some), [true, true, false, false]);
    }

    #[tokio::test]
    async fn a_stripe_that_is_larger_than_the_budget_leaves_the_reserve_to_others() {
        let shared = Shared::new(120);
        let _small = shared.acquire_or_reserve(&tenant("b", 1), 2).await;
        let _wide = shared.acquire_or_reserve(&tenant("a", 1), 150).await;
        assert!(shared.acquire_or_reserve(&tenant("c", 1), 1).now_or_never().is_some());
    }

    #[tokio::test]
    async fn an_only_stripe_gives_way_to_an_account_that_holds_nothing_but_not_to_its_equal() {
        let shared = Shared::new(60);
        let [one, two, three] = ["a", "b", "c"].map(|account| tenant(account, 1));
        let _held = [shared.acquire_or_reserve(&one, 44).await, shared.acquire_or_reserve(&two, 44).await];
        let mut equal = shared.acquire_or_reserve(&two, 44).boxed();
        assert!((&mut equal).now_or_never().is_none() && !shared.is_wanted_by_lighter(&one, 44));
        let mut empty = shared.acquire_or_reserve(&three, 1).boxed();
        assert!((&mut empty).now_or_never().is_none() && shared.is_wanted_by_lighter(&one, 44));
    }

    #[tokio::test]
    async fn a_waiting_account_gets_the_reserve_when_it_has_given_its_share_back() {
        let shared = Shared::new(120);
        let [heavy, light] = [tenant("a", 1), tenant("b", 1)];
        let _all = shared.acquire_or_reserve(&heavy, 120).await;
        let first = shared.acquire_or_reserve(&light, 10).await;
        let mut second = shared.acquire_or_reserve(&light, 10).boxed();
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[tokio::test]
    async fn the_reserve_is_bounded_and_only_for_accounts_that_hold_little() {
        let shared = Shared::new(120);
        let take = |account, bytes| shared.acquire_or_reserve(&tenant(account, 1), bytes).now_or_never();
        let shares =
            [("a", 120), ("a", 1), ("b", 10), ("b", 1), ("c", 10), ("d", 1)].map(|(who, bytes)| take(who, bytes));
        assert_eq!(shares.each_ref().map(Option::is_some), [true, false, true, false, true, false]);
    }

    #[tokio::test]
    async fn whoever_holds_least_is_next_whatever_the_queue_of_the_others() {
        let shared = Shared::new(4);
        let mut held: Vec<Share> = Vec::new();
        for source in 0..4 {
            held.push(shared.acquire(&tenant("greedy", source), 1).await);
        }
        let mut greedy: Vec<_> = (0..1000).map(|n| queued(&shared, tenant("greedy", (n % 200) as u8), 1)).collect();
        let mut other = [queued(&shared, tenant("other", 1), 1), queued(&shared, tenant("other", 2), 1)];
        held.pop();
        let first = granted(&mut other[0]).expect("the account that holds nothing is next");
        held.pop();
        let second = granted(&mut other[1]).expect("two of four are half");
        held.pop();
        assert!(greedy.iter_mut().any(|waiting| granted(waiting).is_some()), "nobody else waits");
        drop((first, second));
        assert!(shared.is_wanted());
        drop((greedy, held));
        assert_eq!((shared.held_bytes(), shared.is_wanted()), (0, false));
        assert!(shared.try_acquire(&tenant("other", 1), 4).is_some());
        assert!(shared.inner.lock().accounts.is_empty(), "nothing is remembered of those that are gone");
    }

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_gives_its_turn_back() {
        let (shared, a, b) = (Shared::new(1), tenant("a", 1), tenant("b", 1));
        let mut hangs = std::pin::pin!(shared.in_turn(&a, 1, std::future::pending::<()>()));
        assert!((&mut hangs).now_or_never().is_none());
        let started = tokio::time::Instant::now();
        tokio::select! {
            () = hangs => unreachable!("it hangs"),
            () = shared.in_turn(&b, 1, std::future::ready(())) => {}
        }
        assert_eq!(started.elapsed().as_millis() / 10, TURN_TIME_MAX.as_millis() / 10);
    }

    #[tokio::test]
    async fn sources_of_an_account_share_what_it_gets() {
        let shared = Shared::new(2);
        let mut held = vec![shared.acquire(&tenant("a", 1), 1).await, shared.acquire(&tenant("a", 1), 1).await];
        let _many: Vec<_> = (0..100).map(|_| queued(&shared, tenant("a", 1), 1)).collect();
        let mut one = queued(&shared, tenant("a", 2), 1);
        held.pop();
        assert!(granted(&mut one).is_some());
    }

    #[tokio::test]
    async fn whoever_gave_up_is_passed_over_and_large_wants_are_not_starved() {
        let shared = Shared::new(4);
        let held = shared.acquire(&tenant("a", 1), 2).await;
        let mut large = queued(&shared, tenant("b", 1), 4);
        let gone = queued(&shared, tenant("b", 1), 4);
        let mut small = queued(&shared, tenant("b", 1), 1);
        assert!(shared.try_acquire(&tenant("c", 1), 1).is_none(), "others wait");
        drop(gone);
        drop(held);
        let large = granted(&mut large).expect("all is free");
        assert!(granted(&mut small).is_none());
        drop(large);
        assert!(granted(&mut small).is_some());
        assert!(shared.acquire(&tenant("c", 1), usize::MAX).now_or_never().is_some(), "what exceeds it goes alone");
    }

    #[tokio::test]
    async fn a_slice_keeps_what_its_bytes_are_counted_in() {
        let (budget, tenant) = (Shared::new(1 << 20), Tenant::own());
        let bytes = with_held(Bytes::from_static(b"abc"), budget.try_acquire(&tenant, 1 << 20));
        let slice = bytes.slice(1..2);
        drop(bytes);
        assert_eq!(budget.held_bytes(), 1 << 20, "a slice keeps the whole");
        drop(slice);
        assert_eq!(budget.held_bytes(), 0);
    }
}
