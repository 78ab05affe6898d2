//! The accounting for fairness: tracks each account's load on a gateway, and decides when the account may start more
//! work.

use super::control::{Control, Sample};
use plinth_client::Tenant;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The account that callers without valid credentials count as. No real account has such a name.
pub const ANONYMOUS: &str = "*anonymous";
/// The same for those among them who read open data.
pub const OPEN_DATA: &str = "*open-data";
/// Bytes of bodies that cost the cluster about as much as one small request, which is the unit of work.
pub(super) const UNIT_BYTES: u64 = 32 << 10;
/// How long a request waits for its account's configured request rate. A refusal takes as long.
pub(super) const REQUEST_DELAY_MAX: Duration = Duration::from_secs(1);
/// An account with no more requests in progress is light.
const LIGHT_REQUESTS_MAX: f64 = 8.0;
/// So is one with no more than this part of the busiest account's.
const LIGHT_PART_MAX: f64 = 0.25;
/// How often the averages are updated.
const TICK: Duration = Duration::from_millis(50);
/// What a tick keeps of an average.
const DECAY: f64 = 0.75;
/// How much of a configured rate may be used in advance.
const CONFIGURED_BURST: Duration = Duration::from_secs(1);
/// The same for the rate of busy accounts. It only makes up for timers that are late.
const BUSY_BURST: Duration = Duration::from_millis(2);
/// Longest pause of a busy account. Answers that were under way when its rate fell would stop it for many seconds.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The rates that an operator has set for an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Requests a second.
    pub requests_per_s: Option<u64>,
    /// Bytes of bodies a second, both directions together.
    pub bytes_per_s: Option<u64>,
}

/// Work that is counted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub requests: u64,
    pub bytes: u64,
}

/// A token bucket, kept as the time until which its rate has been used up.
#[derive(Default)]
struct Spent(Option<Instant>);

impl Spent {
    fn delay(&self, now: Instant, burst: Duration) -> Duration {
        self.0.map_or(Duration::ZERO, |until| (until - now).saturating_sub(burst))
    }

    fn add(&mut self, now: Instant, amount: f64, rate: f64) {
        self.0 = Some(self.0.map_or(now, |until| until.max(now)) + Duration::from_secs_f64(amount / rate.max(1.0)));
    }
}

/// A queue: Tokio's mutex is first come, first served.
pub(super) type Queue = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
struct Account {
    rates: Rates,
    /// Requests in progress, by their weights; those that wait too.
    present: u32,
    /// The most of them in this tick, and the average of that over the last ticks.
    peak: u32,
    average: f64,
    /// Units of work in this tick, and their average in a second.
    work: f64,
    work_per_s: f64,
    requests: Spent,
    bytes: Spent,
    share: Spent,
    queue: Queue,
    sources: BTreeMap<(IpAddr, usize), Queue>,
    /// For small work, and for steps of large bodies.
    sizes: [Queue; 2],
}

impl Account {
    fn demand(&self) -> f64 {
        self.average.max(self.present.into())
    }

    fn is_busy(&self, top_demand: f64) -> bool {
        self.demand() > LIGHT_REQUESTS_MAX.max(top_demand * LIGHT_PART_MAX)
    }
}

/// The accounts with requests in the last seconds.
#[derive(Default)]
pub(super) struct Shares {
    accounts: BTreeMap<Arc<str>, Account>,
    control: Control,
    ticked: Option<Instant>,
    /// The highest demand of any account, and the most work in a second.
    top_demand: f64,
    top_work: f64,
}

impl Shares {
    pub(super) fn new(busy_keeps_percent: u8) -> Self {
        Shares { control: Control::new(busy_keeps_percent), ..Shares::default() }
    }

    /// Counts a new request. Returns how long its account's request rate delays it, or nothing if it is refused.
    pub(super) fn handle_request(&mut self, now: Instant, name: &Arc<str>, rates: Rates) -> Option<Duration> {
        self.tick(now);
        let account = self.accounts.entry(Arc::clone(name)).or_default();
        if account.rates != rates {
            (account.rates, account.requests, account.bytes) = (rates, Spent::default(), Spent::default());
        }
        let Some(rate) = rates.requests_per_s else { return Some(Duration::ZERO) };
        let delay = account.requests.delay(now, CONFIGURED_BURST);
        (delay <= REQUEST_DELAY_MAX).then(|| {
            account.requests.add(now, 1.0, rate as f64);
            delay
        })
    }

    /// Changes the weight of an account's requests in progress.
    pub(super) fn handle_weight(&mut self, name: &str, change: i32) {
        let Some(account) = self.accounts.get_mut(name) else { return };
        account.present = account.present.saturating_add_signed(change);
        account.peak = account.peak.max(account.present);
        self.top_demand = self.top_demand.max(account.demand());
    }

    /// Counts work that starts now, or has been done.
    pub(super) fn handle_work(&mut self, now: Instant, name: &str, cost: Cost) {
        let Some(account) = self.accounts.get_mut(name) else { return };
        let units = cost.requests as f64 + cost.bytes as f64 / UNIT_BYTES as f64;
        account.work += units;
        if let Some(rate) = account.rates.bytes_per_s {
            account.bytes.add(now, cost.bytes as f64, rate as f64);
        }
        if let Some(rate) = self.control.rate(now).filter(|_| account.is_busy(self.top_demand)) {
            account.share.add(now, units, rate);
            account.share.0 = account.share.0.min(Some(now + BUSY_PAUSE_MAX));
        }
    }

    /// Takes the latency of a request. That of anonymous callers slows nobody down.
    pub(super) fn handle_sample(&mut self, now: Instant, name: &str, sample: Sample) {
        if self.top_demand <= LIGHT_REQUESTS_MAX {
            self.control.handle_quiet(sample);
        } else if ![ANONYMOUS, OPEN_DATA].contains(&name)
            // Its own burst, which is just ending, is no other account.
            && self.accounts.get(name).is_some_and(|own| !own.is_busy(self.top_demand) && f64::from(own.peak) < self.top_demand)
        {
            self.control.handle_contended(now, sample, self.top_work);
        }
    }

    /// Starts work if the account's rates allow it; else returns when to ask again.
    pub(super) fn poll_start(&mut self, now: Instant, name: &str, cost: Cost) -> Result<(), Duration> {
        self.tick(now);
        let delay = self.accounts.get(name).map_or(Duration::ZERO, |account| {
            account.bytes.delay(now, CONFIGURED_BURST).max(account.share.delay(now, BUSY_BURST))
        });
        if !delay.is_zero() {
            return Err(delay);
        }
        self.handle_work(now, name, cost);
        Ok(())
    }

    /// As [`Shares::poll_start`] for work that has not queued yet. Returns the queues that it must pass: that of its
    /// source, of its size, and of its account. So sources take turns, and so do small requests with all large bodies.
    pub(super) fn poll_arrival(&mut self, now: Instant, tenant: &Tenant, cost: Cost) -> Option<[Queue; 3]> {
        let is_first = Arc::strong_count(&self.accounts.get(&tenant.account)?.queue) == 1;
        if is_first && self.poll_start(now, &tenant.account, cost).is_ok() {
            return None;
        }
        let account = self.accounts.get_mut(&tenant.account)?;
        let size = usize::from(cost.bytes > UNIT_BYTES);
        let of_source = account.sources.entry((tenant.source, size)).or_default();
        Some([&*of_source, &account.sizes[size], &account.queue].map(Arc::clone))
    }

    fn tick(&mut self, now: Instant) {
        let passed = now - *self.ticked.get_or_insert(now);
        if passed < TICK {
            return;
        }
        let kept = DECAY.powf(passed.div_duration_f64(TICK));
        (self.ticked, self.top_demand, self.top_work) = (Some(now), 0.0, 0.0);
        self.accounts.retain(|_, account| {
            // A peak stands for one tick, however long nobody has asked since.
            account.average = (account.average * DECAY + f64::from(account.peak) * (1.0 - DECAY)) * kept / DECAY;
            account.work_per_s = account.work_per_s * kept + account.work / passed.as_secs_f64() * (1.0 - kept);
            (account.peak, account.work) = (account.present, 0.0);
            account.sources.retain(|_, queue| Arc::strong_count(queue) > 1);
            self.top_demand = self.top_demand.max(account.demand());
            self.top_work = self.top_work.max(account.work_per_s);
            let spent = [&account.requests, &account.bytes, &account.share];
            account.demand() >= 1.0 || spent.iter().any(|spent| spent.0 > Some(now))
        });
    }

    /// Returns how many accounts and sources are remembered.
    #[cfg(test)]
    pub(super) fn entries(&self) -> usize {
        self.accounts.values().map(|account| 1 + account.sources.len()).sum()
    }
}
