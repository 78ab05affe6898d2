//! Tests of fairness between accounts: simulated clients, the real meters and a model of a cluster, on virtual time.

use super::*;
use crate::error::Code;
use std::net::IpAddr;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

const MIB: u64 = 1 << 20;
/// The model serves so many requests at a time, first come, first served; a unit of work takes 2 ms on average.
const SERVERS: usize = 8;
const MEASURED: Duration = Duration::from_secs(10);

/// Clients of one tenant, each of which sends its next request when it has an answer.
#[derive(Clone, Copy)]
struct Load {
    account: &'static str,
    source: u8,
    clients: u64,
    bytes: u64,
    rates: Rates,
}

fn load(account: &'static str, clients: u64) -> Load {
    Load { account, source: 1, clients, bytes: 0, rates: Rates::default() }
}

#[derive(Default)]
struct Seen {
    latencies: Vec<Duration>,
    bytes: u64,
    refused: u64,
}

impl Seen {
    fn p99(&mut self) -> Duration {
        self.latencies.sort();
        self.latencies[self.latencies.len() * 99 / 100]
    }

    fn per_second(&self) -> u64 {
        self.latencies.len() as u64 / MEASURED.as_secs()
    }
}

fn gateway(protects_latency: bool) -> Arc<Fairness> {
    Fairness::new(if protects_latency { 1 } else { 100 }, Counter::new("waited", "Waited.").unwrap())
}

async fn client(fairness: Arc<Fairness>, servers: Arc<Semaphore>, load: Load, first: u64, seen: Arc<Mutex<Seen>>) {
    let tenant = Tenant { account: load.account.into(), source: IpAddr::from([10, 0, 0, load.source]) };
    for number in first.. {
        let came = Instant::now();
        let mut meter = match fairness.admit(came, tenant.clone(), load.rates, load.bytes).await {
            Ok(meter) => meter,
            Err(error) => {
                assert_eq!(error.code(), Code::SlowDown);
                assert!((REQUEST_DELAY_MAX..=WAIT_MAX + REQUEST_DELAY_MAX).contains(&came.elapsed()));
                seen.lock().unwrap().refused += 1;
                continue;
            }
        };
        let (began, mut moved) = (Instant::now(), 0);
        loop {
            let bytes = meter.step(moved, load.bytes).await.min(load.bytes - moved);
            let _server = servers.acquire().await;
            sleep(Duration::from_millis(1 + number % 3 + 2 * bytes / UNIT_BYTES)).await;
            seen.lock().unwrap().bytes += bytes;
            moved += bytes;
            if moved == load.bytes {
                break;
            }
        }
        meter.finish(Instant::now(), moved, Some(Sample { kind: Kind::Write, bytes: moved, latency: began.elapsed() }));
        seen.lock().unwrap().latencies.push(came.elapsed());
    }
}

/// Runs the loads side by side, and returns what each has seen after a warm-up.
async fn run<const N: usize>(fairness: &Arc<Fairness>, loads: [Load; N]) -> [Seen; N] {
    let (servers, mut tasks) = (Arc::new(Semaphore::new(SERVERS)), JoinSet::new());
    let seen = loads.map(|load| {
        let seen = Arc::new(Mutex::new(Seen::default()));
        for first in 0..load.clients {
            tasks.spawn(client(fairness.clone(), servers.clone(), load, first, seen.clone()));
        }
        seen
    });
    let take = || seen.each_ref().map(|seen| std::mem::take(&mut *seen.lock().unwrap()));
    sleep(MEASURED).await;
    take();
    sleep(MEASURED).await;
    assert!(tasks.try_join_next().is_none(), "a client has failed");
    tasks.shutdown().await;
    take()
}

#[tokio::test(start_paused = true)]
async fn a_flood_at_most_doubles_the_p99_of_another_account_and_keeps_half_of_the_cluster() {
    let light = load("b", 1);
    let large = |clients, bytes| Load { bytes, ..load("a", clients) };
    for flood in [load("a", 500), load(ANONYMOUS, 100), large(100, MIB), large(32, 1000 * MIB)] {
        let [all, mut unprotected] = run(&gateway(false), [flood, light]).await;
        let fairness = gateway(true);
        let [mut quiet] = run(&fairness, [light]).await;
        let [kept, mut protected] = run(&fairness, [flood, light]).await;
        let work = |seen: &Seen| seen.latencies.len() as u64 + seen.bytes / UNIT_BYTES;
        let (quiet, protected, unprotected) = (quiet.p99(), protected.p99(), unprotected.p99());
        let told = format!("p99 {quiet:?}, {protected:?}, {unprotected:?}; work {} of {}", work(&kept), work(&all));
        assert!(unprotected > 5 * quiet && protected <= 2 * quiet, "{told}");
        assert!(work(&kept) >= work(&all) / 2, "{told}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_account_that_comes_after_the_flood_is_protected_too() {
    let [mut quiet] = run(&gateway(true), [load("b", 1)]).await;
    let [flood, mut late] = run(&gateway(true), [load("a", 200), load("b", 1)]).await;
    assert!(late.p99() <= 2 * quiet.p99(), "{:?}", late.p99());
    assert!(flood.per_second() > 2_000, "{}", flood.per_second());
}

#[tokio::test(start_paused = true)]
async fn nothing_waits_for_an_account_alone_for_two_busy_ones_or_for_anonymous_callers() {
    let fairness = gateway(true);
    for clients in [1, 300, 2] {
        run(&fairness, [load("a", clients)]).await;
    }
    run(&fairness, [load("a", 200), load("b", 100)]).await;
    run(&fairness, [load("a", 200), load(ANONYMOUS, 1)]).await;
    assert_eq!(fairness.waited_s.get(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn unequal_accounts_keep_the_cluster_busy_and_the_limit_ends_with_its_reason() {
    let fairness = gateway(true);
    let [alone] = run(&fairness, [load("a", 400)]).await;
    let [a, b] = run(&fairness, [load("a", 400), load("b", 16)]).await;
    assert!(a.per_second() + b.per_second() >= alone.per_second() * 9 / 10);
    assert!(a.per_second() as f64 >= control::RATE_MIN && b.per_second() >= alone.per_second() / 3);
    let [again] = run(&fairness, [load("a", 400)]).await;
    assert!(again.per_second() >= alone.per_second() * 99 / 100);
    run(&fairness, [load("c", 1)]).await;
    assert_eq!(fairness.lock().entries(), 1, "idle accounts and sources are forgotten");
}

#[tokio::test(start_paused = true)]
async fn a_request_rate_delays_a_few_clients_and_refuses_many() {
    let rates = Rates { requests_per_s: Some(50), bytes_per_s: None };
    let [few, many] = run(&gateway(false), [Load { rates, ..load("a", 5) }, Load { rates, ..load("b", 300) }]).await;
    assert!([&few, &many].iter().all(|seen| (49..=51).contains(&seen.per_second())));
    assert!(few.refused == 0 && many.refused > 1_000);
}

#[tokio::test(start_paused = true)]
async fn a_bandwidth_is_shared_equally_by_sources_and_no_request_waits_for_ever() {
    let rates = Rates { requests_per_s: None, bytes_per_s: Some(2 * MIB) };
    let one = Load { rates, bytes: 50 * MIB, ..load("a", 1) };
    let [one, many] = run(&gateway(true), [one, Load { source: 2, clients: 300, bytes: 128 << 10, ..one }]).await;
    assert!(
        [&one, &many].iter().all(|seen| (9 * MIB..=11 * MIB).contains(&seen.bytes)),
        "{} {}",
        one.bytes,
        many.bytes
    );
    let [crowd] = run(&gateway(true), [Load { rates, bytes: MIB, ..load("a", 1_000) }]).await;
    assert!(crowd.refused > 0 && crowd.bytes <= 21 * MIB);
}

#[tokio::test(start_paused = true)]
async fn answers_that_were_under_way_pause_a_busy_account_for_a_second_at_most() {
    let (fairness, now) = (gateway(true), Instant::now());
    let admit = |name: &str| {
        fairness.admit(now, Tenant { account: name.into(), source: [10, 0, 0, 1].into() }, Rates::default(), 0)
    };
    let mut downloads = Vec::new();
    for _ in 0..500 {
        downloads.push(admit("a").await.unwrap());
    }
    admit("b").await.unwrap().finish(now, 0, Some(Sample { kind: Kind::Read, bytes: 0, latency: MEASURED }));
    downloads.iter_mut().for_each(|meter| meter.handle_answer(MIB));
    admit("a").await.unwrap();
    assert!((900..=1_000).contains(&now.elapsed().as_millis()));
}

#[tokio::test(start_paused = true)]
async fn a_rare_request_of_an_unknown_class_costs_nothing_and_ever_slower_ones_leave_the_kept_part() {
    let (mut control, mut now) = (control::Control::new(10), Instant::now());
    for ms in (0..20).map(|_| 30).chain((1..100).map(|step| 100 * step)) {
        now += Duration::from_millis(500);
        let sample = Sample { kind: Kind::Read, bytes: 0, latency: Duration::from_millis(ms) };
        control.handle_contended(now, sample, control.rate(now).unwrap_or(f64::MAX).min(32_000.0));
        assert_eq!(control.rate(now).map(|rate| rate >= 3_200.0), (ms > 100).then_some(true), "at {ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn small_requests_do_not_queue_behind_all_large_bodies_of_their_account() {
    let small = Load { rates: Rates { requests_per_s: None, bytes_per_s: Some(2 * MIB) }, ..load("a", 1) };
    let [mut small, _] = run(&gateway(true), [small, Load { clients: 100, bytes: 100 * MIB, ..small }]).await;
    assert!(small.p99() < Duration::from_millis(200), "{:?}", small.p99());
}

#[tokio::test(start_paused = true)]
async fn a_rate_that_is_removed_leaves_no_debt() {
    let (fairness, now) = (gateway(true), Instant::now());
    let admit = |bytes_per_s| {
        fairness.admit(
            now,
            Tenant { account: "a".into(), source: [10, 0, 0, 1].into() },
            Rates { requests_per_s: None, bytes_per_s },
            0,
        )
    };
    admit(Some(MIB)).await.unwrap().finish(now, 1_000 * MIB, None);
    assert!(admit(Some(MIB)).await.is_err() && admit(None).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn the_limit_holds_while_a_request_of_a_light_account_takes_seconds() {
    let (mut control, mut now, latency) = (control::Control::default(), Instant::now(), Duration::from_secs(2));
    for _ in 0..3 {
        control.handle_contended(now, Sample { kind: Kind::Read, bytes: 0, latency }, 32_000.0);
        now += latency;
    }
    assert_eq!(control.rate(now), Some(8_000.0));
}
