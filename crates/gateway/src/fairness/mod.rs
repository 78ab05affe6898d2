//! Fairness between accounts, in requests and bandwidth. Each request has a [`Meter`], which delays it while its
//! account is over a rate.
//!
//! An account has the rate limits that an operator has set, if any. In addition, accounts with many requests in
//! progress (*busy* ones) are limited while they slow down accounts with few (*light* ones). `control` finds that
//! limit, and `shares` does the accounting. A running request holds no slot, so a slow client delays nobody. A waiting
//! request holds its connection but no body, so the limits on connections bound the queues.

pub(crate) mod body_budget;
mod control;
pub(crate) mod limits;
mod shares;
#[cfg(test)]
mod tests;

pub use control::{Kind, Sample};
pub use shares::{ANONYMOUS, OPEN_DATA, Rates};

use crate::error::S3Result;
use body_budget::slow_down;
use plinth_client::Tenant;
use prometheus::Counter;
use shares::{Cost, Queue, REQUEST_DELAY_MAX, Shares, UNIT_BYTES};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits to begin before it is answered with `SlowDown`.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How often the first in a queue looks whether a rate has changed.
const SLEEP_MAX: Duration = Duration::from_millis(250);
/// Bodies are counted in steps of at most so many bytes, each before it moves.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Steps in a second of a configured bandwidth, at least.
const STEPS_PER_SECOND_MIN: u64 = 16;
/// A request with a larger body weighs [`LARGE_WEIGHT`] requests in progress.
const LARGE_BYTES: u64 = 256 << 10;
const LARGE_WEIGHT: i32 = 4;
/// Items of a batch that count as one request: they share their commits.
const ITEMS_PER_UNIT: usize = 4;

/// The shares of one gateway.
pub struct Fairness {
    shares: Mutex<Shares>,
    protects_latency: bool,
    waited_s: Counter,
}

/// Counts one request as its tenant's, until it is dropped.
pub struct Meter {
    fairness: Arc<Fairness>,
    tenant: Tenant,
    weight: i32,
    step_bytes: u64,
    /// Bytes of its bodies that have been counted.
    counted: u64,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl Fairness {
    /// Makes the shares. If busy accounts keep 100 percent, only configured rates hold.
    pub fn new(busy_keeps_percent: u8, waited_s: Counter) -> Arc<Self> {
        let shares = Mutex::new(Shares::new(busy_keeps_percent));
        Arc::new(Fairness { shares, protects_latency: busy_keeps_percent < 100, waited_s })
    }

    fn lock(&self) -> MutexGuard<'_, Shares> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a request with a body of this length may begin.
    ///
    /// # Errors
    /// `SlowDown`. It never comes at once, so that clients which retry without a pause cause little work.
    pub async fn admit(self: &Arc<Self>, now: Instant, tenant: Tenant, rates: Rates, length: u64) -> S3Result<Meter> {
        let step_bytes = (rates.bytes_per_s.unwrap_or(u64::MAX) / STEPS_PER_SECOND_MIN).clamp(1, STEP_BYTES_MAX);
        let weight = if length > LARGE_BYTES { LARGE_WEIGHT } else { 1 };
        let cost = Cost { requests: 1, bytes: length.min(step_bytes) };
        let (delay, has_begun) = {
            let mut shares = self.lock();
            let delay = shares.handle_request(now, &tenant.account, rates);
            shares.handle_weight(&tenant.account, weight);
            (delay, delay == Some(Duration::ZERO) && shares.poll_arrival(now, &tenant, cost).is_none())
        };
        let meter =
            Meter { fairness: Arc::clone(self), tenant, weight, step_bytes, counted: cost.bytes, waiting: None };
        if !has_begun {
            Box::pin(meter.begin_later(delay, cost, rates)).await?;
        }
        Ok(meter)
    }

    /// Counts a bucket's document that was fetched for a request, as a download of its size. The next request waits for it.
    pub fn handle_fetch(&self, tenant: &Tenant, bytes: u64) {
        self.lock().handle_work(Instant::now(), &tenant.account, Cost { requests: 1, bytes });
    }

    async fn wait(self: Arc<Self>, account: Arc<str>, [of_source, of_size, of_account]: [Queue; 3], cost: Cost) {
        let came = Instant::now();
        let _first = (of_source.lock().await, of_size.lock().await, of_account.lock().await);
        loop {
            let now = Instant::now();
            let Err(delay) = self.lock().poll_start(now, &account, cost) else {
                return self.waited_s.inc_by((now - came).as_secs_f64());
            };
            tokio::time::sleep(delay.min(SLEEP_MAX)).await;
        }
    }
}

impl Meter {
    async fn begin_later(&self, delay: Option<Duration>, cost: Cost, rates: Rates) -> S3Result<()> {
        if delay != Some(Duration::ZERO) {
            tokio::time::sleep(delay.unwrap_or(REQUEST_DELAY_MAX)).await;
        }
        self.fairness.waited_s.inc_by(delay.ok_or_else(|| slow_down().over_rate())?.as_secs_f64());
        // An account with a bandwidth of its own queues for that. If the gateway is overloaded, other accounts show it.
        let gave_up = |_| if rates.bytes_per_s.is_some() { slow_down().over_rate() } else { slow_down() };
        match self.start(cost) {
            Some(turn) => tokio::time::timeout(WAIT_MAX, turn).await.map_err(gave_up),
            None => Ok(()),
        }
    }

    /// Counts work. Returns what to wait for if it can't start at once.
    fn start(&self, cost: Cost) -> Option<impl Future<Output = ()> + use<>> {
        let queues = self.fairness.lock().poll_arrival(Instant::now(), &self.tenant, cost)?;
        Some(Arc::clone(&self.fairness).wait(Arc::clone(&self.tenant.account), queues, cost))
    }

    /// Returns a meter of the same tenant for the bytes of a copy.
    pub fn for_copy(&self, length: u64) -> Meter {
        let (fairness, tenant) = (Arc::clone(&self.fairness), self.tenant.clone());
        let weight = if length > LARGE_BYTES { LARGE_WEIGHT - 1 } else { 0 };
        fairness.lock().handle_weight(&tenant.account, weight);
        Meter { fairness, tenant, weight, step_bytes: self.step_bytes, counted: 0, waiting: None }
    }

    /// Waits until the request may commit so many items, of which so many at a time.
    pub async fn batch(&mut self, items: usize, at_once: usize) {
        let weight = (items.min(at_once) / ITEMS_PER_UNIT) as i32;
        self.weight += weight;
        self.fairness.lock().handle_weight(&self.tenant.account, weight);
        if let Some(turn) = self.start(Cost { requests: (items / ITEMS_PER_UNIT) as u64, bytes: 0 }) {
            Box::pin(turn).await;
        }
    }

    /// Counts the first step of an answer, which has been read already and so does not wait.
    pub fn handle_answer(&mut self, length: u64) {
        let bytes = length.min(self.step_bytes);
        if bytes < UNIT_BYTES.min(self.step_bytes) {
            return;
        }
        self.counted += bytes;
        let mut shares = self.fairness.lock();
        shares.handle_work(Instant::now(), &self.tenant.account, Cost { requests: 0, bytes });
        if length > LARGE_BYTES {
            shares.handle_weight(&self.tenant.account, LARGE_WEIGHT - self.weight);
            self.weight = LARGE_WEIGHT;
        }
    }

    /// Is ready when a body of `length` bytes may go on after `moved` of them. Returns the most bytes to move at once.
    pub fn poll_step(&mut self, cx: &mut Context<'_>, moved: u64, length: u64) -> Poll<u64> {
        loop {
            if let Some(waiting) = &mut self.waiting {
                ready!(waiting.as_mut().poll(cx));
                self.waiting = None;
            }
            if self.counted > moved || self.counted >= length {
                return Poll::Ready(self.step_bytes);
            }
            let bytes = (length - self.counted).min(self.step_bytes);
            self.counted += bytes;
            self.waiting = self.start(Cost { requests: 0, bytes }).map(|turn| Box::pin(turn) as _);
        }
    }

    /// As [`Meter::poll_step`]. A wait that is cancelled keeps its place for the next call.
    pub async fn step(&mut self, moved: u64, length: u64) -> u64 {
        std::future::poll_fn(|cx| self.poll_step(cx, moved, length)).await
    }

    /// Returns the bytes that may move without a further wait, with those that have moved.
    pub fn counted_bytes(&self) -> u64 {
        self.counted
    }

    /// Ends a request whose bodies had so many bytes.
    pub fn finish(mut self, now: Instant, bytes: u64, sample: Option<Sample>) {
        let (mut shares, account) = (self.fairness.lock(), &self.tenant.account);
        if bytes > self.counted {
            shares.handle_work(now, account, Cost { requests: 0, bytes: bytes - self.counted });
        }
        if let Some(sample) = sample.filter(|_| self.fairness.protects_latency) {
            shares.handle_sample(now, account, sample);
        }
        shares.handle_weight(account, -std::mem::take(&mut self.weight));
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.weight != 0 {
            self.fairness.lock().handle_weight(&self.tenant.account, -self.weight);
        }
    }
}
